//! Guards against a cluster that was bootstrapped twice, and speeds up the first election after a start.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_consensus::{Consensus, Membership};
use quorate_ids::{Incarnation, MemberId, Monotonic};
use quorate_models::ModelId;

use super::{LogLoopConfig, envelope_of};
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::peering::MembershipState;
use crate::peering::initial_members::BootstrapCheck;
use crate::peering::introductions::Introductions;
use crate::peering::quorums::quorum;

/// Decides when this member starts to take part in Raft, and with which peers.
///
/// Invariants, if the bootstrap check is enabled:
///
/// - While the member waits for initial members that it has never met, Raft receives neither messages nor
///   ticks.
/// - Raft receives no message from a peer whose member list shows that it belongs to another bootstrap of the
///   cluster.
pub(super) struct Startup {
    local_id: MemberId,
    election_timeout_nanos: u64,
    verify_bootstrap: bool,
    early_first_election: bool,
    /// The wait for initial members, while it lasts. See [`crate::peering::initial_members`].
    bootstrap_wait: Option<BootstrapCheck>,
    introductions: Introductions,
    /// The peers that have connected since the start, or `None` once they have formed a quorum.
    connected: Option<BTreeSet<MemberId>>,
}

impl Startup {
    pub fn new(
        config: &LogLoopConfig,
        membership_state: &MembershipState,
        consensus: &Consensus,
        now: Monotonic,
    ) -> Self {
        let identity = config.identity.member;
        let bootstrap_wait = (config.verify_bootstrap && membership_state.membership.is_voter(identity))
            .then(|| unmet_initial_members(membership_state, consensus))
            .filter(|unmet| !unmet.is_empty())
            .map(|unmet| BootstrapCheck::new(unmet, now.plus(config.election_timeout_nanos)));
        Self {
            local_id: identity,
            election_timeout_nanos: config.election_timeout_nanos,
            verify_bootstrap: config.verify_bootstrap,
            early_first_election: config.early_first_election,
            bootstrap_wait,
            introductions: Introductions::default(),
            connected: Some(BTreeSet::new()),
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.bootstrap_wait.is_some()
    }

    /// Stops waiting for `peer`, which has accepted this member's handshake.
    pub fn stop_waiting_for(&mut self, peer: MemberId) {
        if let Some(wait) = &mut self.bootstrap_wait {
            wait.on_admitted_by(peer);
        }
    }

    /// Ends the wait if every initial member has responded or the time is up, and returns the Raft messages
    /// that it held.
    pub fn finish_wait(&mut self, now: Monotonic) -> Option<Vec<(MemberId, Bytes)>> {
        self.bootstrap_wait.take_if(|wait| wait.is_over(now)).map(BootstrapCheck::into_held)
    }

    /// Returns whether Raft may receive `message` now. Otherwise the message is held for later, or dropped.
    pub fn admit_message(&mut self, from: MemberId, message: &Bytes, now: Monotonic) -> bool {
        if let Some(wait) = &mut self.bootstrap_wait {
            wait.hold(from, message);
            return false;
        }
        !self.verify_bootstrap
            || planted!(IgnoreBootstrapMismatch)
            || self.introductions.may_deliver(from, message, now, self.election_timeout_nanos)
    }

    /// Compares the member list of `peer` with the local one. If they agree, returns the peer's held Raft
    /// messages.
    pub fn compare_member_lists(
        &mut self,
        peer: MemberId,
        local: &MemberList,
        remote: &MemberList,
    ) -> Vec<Bytes> {
        let Some(lost) = local.find_incarnation_conflict(remote) else {
            return self.introductions.mark_agreed(peer);
        };
        if self.introductions.mark_contradicted(peer) {
            tracing::error!(
                %peer, %lost,
                "the cluster was bootstrapped twice: this member and the peer have recorded different \
                 data directories for the member that lost its data. They will not communicate, and each \
                 may hold writes that the other lacks. Start the member whose data you want to keep with \
                 --force-new-cluster, and add the others to it again"
            );
        }
        Vec::new()
    }

    pub fn record_connection(&mut self, peer: MemberId) {
        if let Some(connected) = &mut self.connected {
            connected.insert(peer);
        }
    }

    /// Shortens the first election timeout once a quorum is connected.
    ///
    /// If a quorum is reachable and no leader has made contact, there probably is none. If there is one,
    /// pre-vote keeps the early election from disturbing it.
    pub fn elect_early_if_ready(&mut self, membership: &Membership, consensus: &mut Consensus) {
        let Some(connected) = self.connected.as_ref().filter(|_| !self.is_waiting()) else { return };
        let voters = &membership.voters;
        let has_lowest_id = voters.iter().all(|id| *id >= self.local_id || !connected.contains(id));
        let reachable = voters.iter().filter(|id| **id == self.local_id || connected.contains(id)).count();
        if membership.is_voter(self.local_id) && reachable >= quorum(voters.len()) {
            self.connected = None;
            if self.early_first_election {
                consensus.shorten_election_timeout(has_lowest_id);
            }
        }
    }
}

/// Returns the other members whose incarnation is recorded neither in the member list nor in the log.
fn unmet_initial_members(membership_state: &MembershipState, consensus: &Consensus) -> BTreeSet<MemberId> {
    let unrecorded = membership_state.others().filter(|member| member.incarnation == Incarnation::ZERO);
    let mut unmet: BTreeSet<MemberId> = unrecorded.map(|member| member.id).collect();
    if unmet.is_empty() {
        return unmet;
    }
    for entry in consensus.log().1 {
        if let Some(Ok(envelope)) = envelope_of(&entry)
            && envelope.model == ModelId::MEMBER
            && let Ok(MembershipRequest::RecordIncarnation { id, .. } | MembershipRequest::Remove { id }) =
                MembershipRequest::decode(&envelope.command)
        {
            unmet.remove(&id);
        }
    }
    unmet
}
