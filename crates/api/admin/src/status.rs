//! A member's view of its cluster. It needs no quorum: the other members are asked directly.

use quorate_admin_wire::{Alarm, ClusterStatus, ErrorCode, MemberReport, MemberState, MemberStatus};
use quorate_ids::MemberId;
use quorate_models::keys;
use quorate_replica::Member;
use quorate_replica::joining::PeerStatus;

use crate::alarms::{alarm_name, local_alarms};
use crate::api::AdminState;
use crate::health::confirm_quorum;

/// Returns the URLs at which a member serves HTTP. It also publishes other attributes as URLs.
pub(crate) fn client_urls(member: &Member) -> Vec<String> {
    let is_http = |url: &&String| {
        ["http://", "https://", "unix:///", "unixs://"].iter().any(|start| url.starts_with(start))
    };
    member.client_urls.iter().filter(is_http).cloned().collect()
}

fn member_report(status: PeerStatus) -> MemberReport {
    MemberReport {
        version: status.version,
        problem: Some(status.problem).filter(|problem| !problem.is_empty()),
        commit_index: status.committed,
        applied_index: status.applied,
        data_bytes: status.data_bytes,
        free_disk_bytes: Some(status.free_bytes).filter(|bytes| *bytes < u64::MAX),
    }
}

impl AdminState {
    /// Describes a member without asking it.
    pub(crate) fn member_status(&self, member: &Member) -> MemberStatus {
        let state = match (self.handle.is_connected(member.id), member.client_urls.is_empty()) {
            (true, _) => MemberState::Up,
            (false, true) => MemberState::NotStarted,
            (false, false) => MemberState::Unreachable,
        };
        MemberStatus {
            id: member.id.to_string(),
            name: member.name.clone(),
            peer_urls: member.peer_urls.clone(),
            client_urls: client_urls(member),
            is_learner: member.is_learner,
            is_leader: self.handle.status().leader == Some(member.id),
            state,
            report: None,
        }
    }

    fn reported_status(&self, member: &Member, report: Option<MemberReport>) -> MemberStatus {
        let state = match (&report, member.client_urls.is_empty()) {
            (Some(_), _) => MemberState::Up,
            (None, true) => MemberState::NotStarted,
            (None, false) => MemberState::Unreachable,
        };
        MemberStatus { report, state, ..self.member_status(member) }
    }

    pub(crate) async fn cluster_status(&self) -> ClusterStatus {
        let quorum = confirm_quorum(&self.handle).await;
        let listed = self.handle.members();
        let (mut reports, own) =
            tokio::join!(self.peer_reports.collect(&self.handle, &listed), self.handle.status_report());
        reports.insert(self.handle.identity().member, Some(own));
        let describe = |member: &Member| {
            self.reported_status(member, reports.remove(&member.id).flatten().map(member_report))
        };
        let mut members: Vec<_> = listed.iter().map(describe).collect();
        members.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        let (identity, status) = (self.handle.identity(), self.handle.status());
        let replicated = self.handle.try_read_tables(keys::alarms).await.unwrap_or_default();
        let replicated = replicated.into_iter().map(|(member, alarm)| Alarm {
            member_id: MemberId(member).to_string(),
            kind: alarm_name(alarm).to_owned(),
            description: String::new(),
        });
        let local = local_alarms(&status).map(|alarm| Alarm {
            member_id: identity.member.to_string(),
            kind: alarm.name.to_owned(),
            description: alarm.description,
        });
        ClusterStatus {
            cluster_id: identity.cluster.to_string(),
            member_id: identity.member.to_string(),
            mode: self.config.mode,
            has_quorum: match quorum {
                Ok(()) => true,
                // A paused or stalled member cannot run the check, but it still follows a leader.
                Err(error) => {
                    status.leader.is_some() && (error.code != ErrorCode::NoQuorum || status.paused.is_some())
                }
            },
            leader_id: status.leader.map(|leader| leader.to_string()),
            term: status.term.0,
            is_auth_enabled: self.handle.feed().auth_check().enabled,
            members,
            alarms: replicated.chain(local).collect(),
        }
    }
}
