//! The log loop's part in moving a member to a new address. See `docs/decisions/0065-moving-a-member.md`.

use quorate_consensus::EntryKind;
use quorate_ids::{Incarnation, MemberId};

use super::{LogLoop, envelope_of};
use crate::membership::{MemberList, MembershipRequest, MoveKind};
use crate::mutants::planted;
use crate::peering::shares_address;
use crate::pipeline::LogInput;

/// Returns the entry that a leader proposes for `request`. A change of address becomes a move of the kind that
/// fits the member's role. An update that keeps an address does not: both addresses stay admitted, so a demotion
/// would not separate two processes.
pub(super) fn resolve_move(request: MembershipRequest, members: &MemberList) -> MembershipRequest {
    let (MembershipRequest::Update { id, peer_urls }
    | MembershipRequest::Move { id, peer_urls, kind: MoveKind::Voter | MoveKind::Learner }) = &request
    else {
        return request;
    };
    let Some(member) = members.get(*id) else { return request };
    let has_started = member.incarnation != Incarnation::ZERO;
    let may_be_other_process =
        has_started && !members.is_sole_voter(*id) && !shares_address(&member.peer_urls, peer_urls);
    if matches!(request, MembershipRequest::Update { .. }) && !may_be_other_process {
        return request;
    }
    let kind = if member.is_learner { MoveKind::Learner } else { MoveKind::Voter };
    let kind = if planted!(MoveWithoutDemotion) { MoveKind::Confirmed } else { kind };
    MembershipRequest::Move { id: *id, peer_urls: peer_urls.clone(), kind }
}

impl LogLoop {
    /// Sets the peer URLs at which this process runs. Call this before the first iteration.
    pub fn set_advertised_urls(&mut self, urls: Vec<String>) {
        self.advertised_urls = urls;
    }

    /// Keeps this process from starting an election. Call this before the first iteration, and turn off
    /// `early_first_election` too.
    pub fn disable_campaigns(&mut self) {
        self.may_campaign = false;
    }

    /// After a committed move, forgets what the process at the old address had acknowledged, and ignores its
    /// queued acknowledgements. The new one may run on an older copy. Call this after publishing the member list.
    pub(super) fn forget_old_process(&mut self, request: &MembershipRequest) {
        if let MembershipRequest::Move { id, kind: MoveKind::Voter | MoveKind::Learner, .. } = request
            && self.is_leader()
            && !planted!(KeepProgressOfOldAddress)
        {
            self.consensus.reset_progress(*id);
            // A delayed heartbeat carries a commit index that only the old process had acknowledged.
            self.transport.discard_delayed(*id);
            self.replaced_peers.push(*id);
            self.out.push(LogInput::OldProcessDisconnected { member: *id });
        }
    }

    pub(super) fn on_old_process_disconnected(&mut self, member: MemberId) {
        if let Some(position) = self.replaced_peers.iter().position(|peer| *peer == member) {
            self.replaced_peers.swap_remove(position);
        }
    }

    /// Returns whether the log has an uncommitted move of this member to the address of this process. It must
    /// not campaign then: it would count its own vote, and peers that know of the commit would add theirs, while
    /// the process at the old address does the same with the other peers.
    pub(super) fn awaits_own_move(&self) -> bool {
        let (local_id, urls) = (self.config.identity.member, &self.advertised_urls);
        let is_listed_here =
            || self.membership.members().get(local_id).is_none_or(|own| shares_address(&own.peer_urls, urls));
        if self.has_leader() || urls.is_empty() || is_listed_here() || planted!(CampaignDuringMove) {
            return false;
        }
        let (_, entries) = self.consensus.log();
        let uncommitted = entries.iter().filter(|entry| entry.index > self.backlog.committed());
        let changes = uncommitted.filter(|entry| entry.kind == EntryKind::Membership);
        changes.filter_map(|entry| MembershipRequest::decode(&envelope_of(entry)?.ok()?.command).ok()).any(
            |request| {
                matches!(request, MembershipRequest::Move { id, peer_urls, .. }
                if id == local_id && shares_address(&peer_urls, urls))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::LogIndex;

    use super::*;
    use crate::pipeline::leaving_tests::{IDS, TwoMembers};

    #[test]
    fn acknowledgements_are_ignored_until_the_old_process_is_disconnected() {
        let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
        let has_acknowledged = |cluster: &TwoMembers, at: usize| {
            let status = cluster.members[at].log_loop.consensus.status();
            status.progress.get(&IDS[1 - at]).is_some_and(|progress| progress.matched > LogIndex::ZERO)
        };
        let id = IDS[follower];
        let request = MembershipRequest::Move { id, peer_urls: Vec::new(), kind: MoveKind::Learner };
        cluster.members[leader].log_loop.forget_old_process(&request);
        // The harness does not deliver what the log loop sends to itself.
        for _ in 0..8 {
            cluster.tick();
            assert!(!has_acknowledged(&cluster, leader));
        }
        cluster.members[leader].log_loop.on_old_process_disconnected(id);
        cluster.run_until("acknowledgements count again", |cluster| {
            cluster.leader().is_some_and(|at| has_acknowledged(cluster, at))
        });
    }
}
