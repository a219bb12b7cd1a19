//! The cluster as this member sees it, and how each member was during the last hour.
//!
//! Invariant: the others are asked at a pace of their own, however many look; a request waits for none of them.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_admin::alarms::alarm_name;
use quorate_ids::MemberId;
use quorate_member::MemberHandle;
use quorate_models::keys;
use quorate_net::listener::{Body, outgoing};
use quorate_replica::Member;
use quorate_replica::joining::PeerStatus;
use serde_json::{Value, json};

/// Between two samples; the first ones follow each other sooner.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const KEPT_MILLIS: i64 = 60 * 60 * 1000;

/// Samples as JSON behind a comma, oldest first, by their milliseconds since 1970.
#[derive(Default)]
pub(super) struct Hour(Mutex<VecDeque<(i64, Bytes)>>);

/// Goes on for as long as the hour is there.
pub(super) async fn sample(handle: MemberHandle, hour: Weak<Hour>) {
    // Times only go forward, whatever is done to the wall clock.
    let (began, began_at) = (Instant::now(), jiff::Timestamp::now().as_millisecond());
    let mut pause = PAUSE_MIN;
    loop {
        let members = ask_all(&handle).await;
        let at = began_at + began.elapsed().as_millis() as i64;
        match hour.upgrade() {
            Some(hour) => hour.add(at, &members),
            None => return,
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// By id, those that answer. A member lags by what was known to be committed before it was asked.
async fn ask_all(handle: &MemberHandle) -> Value {
    let (members, own, committed) = (handle.members(), handle.identity().member, handle.status().committed.0);
    let peers: Vec<&Member> =
        members.iter().filter(|peer| peer.id != own && handle.is_connected(peer.id)).collect();
    let answers = join_all(peers.iter().map(|peer| handle.peer_status_report(peer))).await;
    let newest = answers.iter().flatten().map(|vitals| vitals.committed).fold(committed, u64::max);
    let own = shown(own, &handle.status_report().await, newest);
    let peers =
        peers.iter().zip(answers).filter_map(|(peer, vitals)| Some(shown(peer.id, &vitals?, committed)));
    Value::Object(peers.chain([own]).collect())
}

fn shown(id: MemberId, vitals: &PeerStatus, committed: u64) -> (String, Value) {
    let figures = json!({
        "version": vitals.version,
        "trouble": vitals.problem,
        "applied": vitals.applied,
        "lag": committed.saturating_sub(vitals.applied),
        "data": vitals.data_bytes,
        "free": Some(vitals.free_bytes).filter(|bytes| *bytes < u64::MAX),
        "memory": Some(vitals.resident_bytes).filter(|bytes| *bytes > 0),
        "syncs": vitals.syncs,
        "syncMicros": vitals.sync_micros,
    });
    (id.to_string(), figures)
}

impl Hour {
    fn add(&self, at: i64, members: &Value) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.retain(|(then, _)| at - then < KEPT_MILLIS);
        samples.push_back((at, format!(",{}", json!({ "at": at, "members": members })).into()));
    }

    fn after(&self, time: i64) -> Vec<Bytes> {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.iter().filter(|(at, _)| *at > time).map(|(_, sample)| sample.clone()).collect()
    }

    /// How the cluster is now, and the samples that are newer than `after`.
    pub fn page(&self, handle: &MemberHandle, after: i64) -> Body {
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
        // In pieces that all answers share: who asks and does not read holds no copy of the hour.
        let (out, body) = outgoing();
        out.push(format!(r#"{{"cluster":{cluster},"samples":["#).into());
        for (place, sample) in self.after(after).iter().enumerate() {
            out.push(sample.slice(usize::from(place == 0)..));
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
    fn an_hour_is_kept_and_no_more() {
        let hour = Hour::default();
        (1..=1000).for_each(|number| hour.add(number * 5000, &Value::Null));
        assert_eq!((hour.after(0).len(), hour.after(998 * 5000).len()), (720, 2));
    }
}
