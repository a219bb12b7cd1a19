//! The cluster overview: this member's view of the cluster, and samples of each member's status over the last
//! hour.
//!
//! Invariant: the other members are polled at a fixed pace, regardless of the number of viewers. A request
//! never waits for them.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_admin::alarms::alarm_name;
use quorate_ids::MemberId;
use quorate_member::MemberHandle;
use quorate_models::keys;
use quorate_net::listener::{Body, body_channel};
use quorate_replica::Member;
use quorate_replica::joining::PeerStatus;
use serde_json::{Value, json};

/// The interval between samples starts at this minimum and doubles up to the maximum.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(500);
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(5);
const RETENTION_MILLIS: i64 = 60 * 60 * 1000;

/// The samples of the last hour, oldest first. Each is a Unix timestamp in milliseconds and a JSON object
/// prefixed with a comma.
#[derive(Default)]
pub(super) struct StatusHistory(Mutex<VecDeque<(i64, Bytes)>>);

/// Records samples until `history` is dropped.
pub(super) async fn sample(handle: MemberHandle, history: Weak<StatusHistory>) {
    // Derive timestamps from the monotonic clock, so that they never go backward when the wall clock is
    // adjusted.
    let (started, started_at_ms) = (Instant::now(), jiff::Timestamp::now().as_millisecond());
    let mut interval = SAMPLE_INTERVAL_MIN;
    loop {
        let members = poll_members(&handle).await;
        let timestamp_ms = started_at_ms + started.elapsed().as_millis() as i64;
        match history.upgrade() {
            Some(history) => history.add(timestamp_ms, &members),
            None => return,
        }
        tokio::time::sleep(interval).await;
        interval = (interval * 2).min(SAMPLE_INTERVAL_MAX);
    }
}

/// Returns the status of each member that responds, keyed by ID. A member's lag is measured against the
/// commit index known before it was polled.
async fn poll_members(handle: &MemberHandle) -> Value {
    let (members, local, committed) =
        (handle.members(), handle.identity().member, handle.status().committed.0);
    let peers: Vec<&Member> =
        members.iter().filter(|peer| peer.id != local && handle.is_connected(peer.id)).collect();
    let responses = join_all(peers.iter().map(|peer| handle.peer_status_report(peer))).await;
    let newest = responses.iter().flatten().map(|status| status.committed).fold(committed, u64::max);
    let local = status_json(local, &handle.status_report().await, newest);
    let peers = peers
        .iter()
        .zip(responses)
        .filter_map(|(peer, status)| Some(status_json(peer.id, &status?, committed)));
    Value::Object(peers.chain([local]).collect())
}

fn status_json(id: MemberId, status: &PeerStatus, committed: u64) -> (String, Value) {
    let json = json!({
        "version": status.version,
        "trouble": status.problem,
        "applied": status.applied,
        "lag": committed.saturating_sub(status.applied),
        "data": status.data_bytes,
        "free": Some(status.free_bytes).filter(|bytes| *bytes < u64::MAX),
        "memory": Some(status.resident_bytes).filter(|bytes| *bytes > 0),
        "syncs": status.syncs,
        "syncMicros": status.sync_micros,
    });
    (id.to_string(), json)
}

impl StatusHistory {
    fn add(&self, timestamp_ms: i64, members: &Value) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.retain(|(sampled_at, _)| timestamp_ms - sampled_at < RETENTION_MILLIS);
        samples.push_back((
            timestamp_ms,
            format!(",{}", json!({ "at": timestamp_ms, "members": members })).into(),
        ));
    }

    fn samples_after(&self, time: i64) -> Vec<Bytes> {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples
            .iter()
            .filter(|(timestamp_ms, _)| *timestamp_ms > time)
            .map(|(_, sample)| sample.clone())
            .collect()
    }

    /// Returns the current cluster state and the samples newer than `samples_after`.
    pub fn overview_body(&self, handle: &MemberHandle, samples_after: i64) -> Body {
        let (identity, status) = (handle.identity(), handle.status());
        let member = |member: &Member| {
            json!({
                "id": member.id.to_string(),
                "name": member.name,
                "peerUrls": member.peer_urls,
                "isLearner": member.is_learner,
                "isConnected": handle.is_connected(member.id),
            })
        };
        let alarm =
            |(member, alarm)| json!({ "member": MemberId(member).to_string(), "kind": alarm_name(alarm) });
        let alarms = keys::alarms(&handle.store().read());
        let cluster = json!({
            "id": identity.cluster.to_string(),
            "own": identity.member.to_string(),
            "leader": status.leader.map(|leader| leader.to_string()),
            "term": status.term.0,
            "committed": status.committed.0,
            "members": handle.members().iter().map(member).collect::<Vec<_>>(),
            "alarms": alarms.into_iter().map(alarm).collect::<Vec<_>>(),
        });
        // Send the samples as shared chunks, so that a client that does not read its response holds no
        // private copy of the history.
        let (out, body) = body_channel();
        out.push(format!(r#"{{"cluster":{cluster},"samples":["#).into());
        for (index, sample) in self.samples_after(samples_after).iter().enumerate() {
            out.push(sample.slice(usize::from(index == 0)..));
        }
        out.push("]}".into());
        out.close();
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_retains_exactly_one_hour() {
        let history = StatusHistory::default();
        (1..=1000).for_each(|number| history.add(number * 5000, &Value::Null));
        assert_eq!((history.samples_after(0).len(), history.samples_after(998 * 5000).len()), (720, 2));
    }
}
