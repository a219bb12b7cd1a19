//! Maintains the membership state: committed changes, joining members, provisional peers and this member's
//! removal.

use std::sync::Arc;

use quorate_consensus::{Consensus, Membership, Role};
use quorate_ids::{Incarnation, MemberId, Monotonic};

use super::outbox::Outbox;
use super::{LogLoopConfig, is_leader};
use crate::frame::{Frame, Priority};
use crate::joining::{MemberDescription, MembershipOffer, MergeRejection};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::peering::MembershipState;
use crate::peering::initial_members::LOST_DATA_DIR_MESSAGE;
use crate::peering::joins::{JoinAction, has_caught_up};
use crate::peering::leaving::LeavingMember;
use crate::pipeline::{Effect, TransferInput};
use crate::request::MembershipRejection;

/// An action that the leader takes for a learner.
pub(super) enum LearnerAction {
    Propose(MembershipRequest),
    Invite { urls: Vec<String>, offer: MembershipOffer },
}

/// Owns the [`MembershipState`], makes every change to it, and notifies peers and other stages of those
/// changes.
///
/// Invariants:
///
/// - Peers are sent only a member list whose commit is durable here, so what it says about removed members
///   survives a crash.
/// - A removed member serves no clients, but responds to Raft until enough of the other members know of its
///   removal.
pub(super) struct MembershipManager {
    membership_state: MembershipState,
    election_timeout_nanos: u64,
    verify_bootstrap: bool,
    promote_learners: bool,
}

impl MembershipManager {
    /// Creates the manager and publishes the initial member list.
    pub fn new(
        config: &LogLoopConfig,
        members: MemberList,
        membership: Membership,
        out: &mut Outbox,
    ) -> Self {
        let manager = Self {
            membership_state: MembershipState::new(config.identity, members, membership),
            election_timeout_nanos: config.election_timeout_nanos,
            verify_bootstrap: config.verify_bootstrap,
            promote_learners: config.promote_learners,
        };
        let members = manager.publish(out);
        out.push(Effect::MembersDurable(members));
        manager
    }

    pub fn membership_state(&self) -> &MembershipState {
        &self.membership_state
    }

    pub fn members(&self) -> &MemberList {
        &self.membership_state.members
    }

    /// Returns the voters and learners as Raft sees them.
    pub fn raft_membership(&self) -> &Membership {
        &self.membership_state.membership
    }

    // Committed changes.

    /// Applies a committed request to the member list. Every member reaches the same result.
    pub fn apply(&mut self, request: &MembershipRequest) -> Result<(), MembershipRejection> {
        self.membership_state.members.apply(request)?;
        self.membership_state.joins.retain_members(&self.membership_state.members);
        Ok(())
    }

    pub fn set_raft_membership(&mut self, membership: Membership) {
        self.membership_state.membership = membership;
    }

    /// Replaces the member list with that of an installed snapshot.
    pub fn restore(&mut self, members: MemberList) {
        self.membership_state.members = members;
    }

    /// Publishes the current member list to the member's runtime and to the transfer stage, and returns it.
    pub fn publish(&self, out: &mut Outbox) -> Arc<MemberList> {
        let members = Arc::new(self.membership_state.members.clone());
        out.push(Effect::Members(members.clone()));
        out.push(TransferInput::Peers(self.membership_state.others().map(|member| member.id).collect()));
        members
    }

    /// Records that the commit of `members` is durable, and sends the list to the peers in it.
    pub fn mark_durable(&mut self, members: Arc<MemberList>, out: &mut Outbox) {
        self.membership_state.durable_members = members.clone();
        let peers = members.iter().filter(|member| member.id != self.membership_state.identity.member);
        peers.for_each(|peer| self.send_member_list(peer.id, out));
        out.push(Effect::MembersDurable(members));
    }

    /// Sends the durable member list, which `peer` checks before it accepts Raft messages. See
    /// [`crate::peering::introductions`].
    pub fn send_member_list(&self, peer: MemberId, out: &mut Outbox) {
        if self.verify_bootstrap {
            let frame = Frame::Members {
                cluster: self.membership_state.identity.cluster,
                list: self.membership_state.durable_members.encode(),
            };
            out.send(peer, Priority::Control, &frame);
        }
    }

    // The leader's duties.

    pub fn role_changed(&mut self, role: Role, now: Monotonic) {
        self.membership_state.joins.set_leader_since((role == Role::Leader).then_some(now));
        if role == Role::Leader {
            self.membership_state.proposed_incarnations.clear();
        }
    }

    pub fn record_contact(&mut self, peer: MemberId, now: Monotonic) {
        self.membership_state.joins.record_contact(peer, now);
    }

    /// On the leader, decides which learners to promote, and which interrupted joins to resume or roll back.
    pub fn review_learners(&mut self, consensus: &Consensus, now: Monotonic) -> Vec<LearnerAction> {
        let mut actions = Vec::new();
        if self.membership_state.membership.learners.is_empty() || !is_leader(consensus) {
            return actions;
        }
        let status = consensus.status();
        if !status.committed_in_term || status.transferring_to.is_some() {
            return actions;
        }
        for learner in self.membership_state.members.iter().filter(|member| member.is_learner) {
            let id = learner.id;
            let is_ready =
                status.progress.get(&id).is_some_and(|progress| has_caught_up(progress, status.last_index));
            if is_ready && (learner.auto_promote || self.promote_learners) {
                actions.push(LearnerAction::Propose(MembershipRequest::Promote { id }));
            }
            if !learner.is_joining {
                continue;
            }
            match self.membership_state.joins.next_action(learner, now) {
                JoinAction::Wait => {}
                JoinAction::Invite => {
                    let offer = self.build_offer(learner, self.membership_state.members.clone());
                    actions.push(LearnerAction::Invite { urls: learner.peer_urls.clone(), offer });
                }
                JoinAction::Remove => {
                    tracing::warn!(member = %id, name = learner.name, "a joining member never connected; removing it");
                    actions.push(LearnerAction::Propose(MembershipRequest::Remove { id }));
                }
            }
        }
        actions
    }

    fn build_offer(&self, member: &Member, members: MemberList) -> MembershipOffer {
        MembershipOffer {
            cluster: self.membership_state.identity.cluster,
            member: member.id,
            incarnation: member.incarnation,
            members,
        }
    }

    /// On the leader, returns the incarnations to replicate for the members that have never met these peers.
    pub fn unreplicated_incarnations(&self, consensus: &Consensus) -> Vec<(MemberId, Incarnation)> {
        if !is_leader(consensus) {
            return Vec::new();
        }
        let incarnations = self.membership_state.incarnations_to_propose();
        if !incarnations.is_empty() && consensus.status().committed_in_term {
            incarnations
        } else {
            Vec::new()
        }
    }

    /// Records that the incarnation of `member` was proposed. Once per term is enough, since a leader never
    /// loses an entry.
    pub fn mark_incarnation_proposed(&mut self, member: MemberId) {
        self.membership_state.proposed_incarnations.insert(member);
    }

    // Handshakes.

    pub fn record_handshake(&mut self, peer: MemberId, incarnation: Incarnation) {
        self.membership_state.seen_incarnations.insert(peer, incarnation);
        self.membership_state.wiped_peers.remove(&peer);
    }

    /// Records that `peer` was rejected because it returned with a different data directory.
    pub fn record_wiped_peer(&mut self, peer: MemberId) {
        if self.membership_state.record_wiped_peer(peer) {
            tracing::error!(
                lost = ?self.membership_state.wiped_peers,
                "a majority of the members has lost its data directories and no longer counts toward a \
                 quorum. Restore those directories or, if they are lost permanently, start the member \
                 with the newest data with --force-new-cluster and add the others to it again"
            );
        }
    }

    /// Handles a peer that rejects this member's handshake, by requesting its member list, which shows the
    /// reason.
    ///
    /// The peer is also sent the local list: it may have been down while all the members that it knew were
    /// replaced.
    pub fn on_rejected_by_peer(&mut self, peer: MemberId, now: Monotonic, out: &mut Outbox) {
        let interval_nanos = self.election_timeout_nanos / 4;
        let asked_recently = self
            .membership_state
            .members_requested_at
            .get(&peer)
            .is_some_and(|at| now.since(*at) < interval_nanos);
        let Some(member) = self.membership_state.members.get(peer).filter(|_| !asked_recently).cloned()
        else {
            return;
        };
        self.membership_state.members_requested_at.insert(peer, now);
        let has_joined =
            self.membership_state.durable_members.get(self.membership_state.identity.member).is_some();
        if has_joined && member.incarnation != Incarnation::ZERO && !member.is_joining {
            let offer = self.build_offer(&member, self.membership_state.member_list_report().members);
            out.push(Effect::SendOffer { urls: member.peer_urls.clone(), offer });
        }
        out.push(Effect::RequestMembers(vec![member]));
    }

    /// Fails if `peer` has proof that this member used to have a different data directory.
    pub fn check_own_incarnation(&self, peer: MemberId, reported: &MemberList) -> Result<(), String> {
        if !self.membership_state.is_wiped_according_to(peer, reported) {
            return Ok(());
        }
        Err(format!(
            "{LOST_DATA_DIR_MESSAGE}: member {peer}, which has the cluster's data, knows it with a different \
             data directory. If a majority of the members still has its data, remove this member, add it \
             again and start it with an empty data directory. Otherwise, restore a lost data directory, or \
             start a member that has data with --force-new-cluster"
        ))
    }

    // Provisional peers: members that joined while this one was down, and that are not in the local list yet.

    /// Asks the known members about a peer that tried to connect and is not in the local list.
    pub fn unknown_peer_connected(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        let is_known = self.membership_state.members.get(member).is_some()
            || self.membership_state.members.was_removed(member);
        let interval_nanos = self.election_timeout_nanos / 2;
        if is_known
            || !self.membership_state.unknown_peers.record_attempt(member, incarnation, now, interval_nanos)
        {
            return;
        }
        tracing::info!(%member, "an unknown member tried to connect; asking the known members about it");
        out.push(Effect::RequestMembers(self.membership_state.others().cloned().collect()));
    }

    /// Returns whether a member list from `peer` is relevant. A member that is leaving also listens to newer
    /// members.
    pub fn accepts_list_from(&self, peer: MemberId) -> bool {
        self.membership_state.members.get(peer).is_some() || self.membership_state.leaving.is_some()
    }

    /// Admits the provisional peers that the list of a known member vouches for.
    pub fn admit_provisional_peers(&mut self, peer: MemberId, reported: &MemberList, out: &mut Outbox) {
        if self.membership_state.members.get(peer).is_some()
            && self.membership_state.unknown_peers.on_reported_list(reported)
        {
            self.publish_provisional_peers(out);
        }
    }

    /// Trusts the member list of an unknown peer if it is newer than the local list and has removed every
    /// known peer.
    ///
    /// Anybody could send such a list. It therefore counts only after this member has had no contact with a
    /// leader or with any known peer for so long that they do seem to be gone.
    pub fn consider_list_of_unknown_peer(&mut self, reported: &MemberList, now: Monotonic, out: &mut Outbox) {
        let (membership_state, timeout_nanos) = (&self.membership_state, self.election_timeout_nanos);
        let is_alive =
            |member: &Member| membership_state.joins.is_responsive(member.id, now, 2 * timeout_nanos);
        if !membership_state.leader_absence.is_prolonged(now, timeout_nanos)
            || membership_state.others().any(is_alive)
        {
            return;
        }
        let all_replaced = membership_state.others().next().is_some()
            && membership_state.others().all(|member| reported.was_removed(member.id));
        let is_successor = reported.is_no_older_than(&membership_state.members)
            && reported.get(membership_state.identity.member).is_some();
        if all_replaced && is_successor && self.membership_state.unknown_peers.on_reported_list(reported) {
            tracing::info!(
                "all previously known members have been replaced; using the member list of the new ones"
            );
            self.publish_provisional_peers(out);
        }
    }

    /// Ends the provisional status of the peers that the local list now contains.
    pub fn prune_provisional_peers(&mut self, out: &mut Outbox) {
        if self.membership_state.unknown_peers.on_local_list(&self.membership_state.members) {
            self.publish_provisional_peers(out);
        }
    }

    fn publish_provisional_peers(&self, out: &mut Outbox) {
        let peers = self.membership_state.unknown_peers.provisional_peers();
        tracing::info!(peers = ?peers.iter().map(|peer| peer.id).collect::<Vec<_>>(), "admitting provisional peers that are not in the local member list yet");
        out.push(Effect::ProvisionalPeers(peers));
    }

    // This member's removal.

    /// Returns whether `members` shows a removal of this member that it has not acted on yet.
    pub fn reveals_own_removal(&self, members: &MemberList) -> bool {
        members.was_removed(self.membership_state.identity.member) && !self.membership_state.is_removed()
    }

    /// Starts to leave the cluster. `members` is a list from which this member was removed.
    pub fn begin_leaving(&mut self, members: MemberList, out: &mut Outbox) {
        self.membership_state.leaving = Some(LeavingMember::new(members));
        self.finish_leaving_if_confirmed(out);
    }

    /// While leaving, records whether the list of `peer` confirms the removal.
    pub fn record_removal_confirmation(&mut self, peer: MemberId, reported: &MemberList, out: &mut Outbox) {
        if let Some(leaving) = &mut self.membership_state.leaving {
            leaving.record_report(self.membership_state.identity.member, peer, reported);
            self.finish_leaving_if_confirmed(out);
        }
    }

    fn finish_leaving_if_confirmed(&mut self, out: &mut Outbox) {
        let is_confirmed =
            self.membership_state.leaving.as_ref().is_some_and(LeavingMember::is_confirmed_by_majority);
        if (is_confirmed || planted!(LeaveAtOnce)) && !self.membership_state.removed {
            self.membership_state.removed = true;
            out.push(Effect::Removed);
        }
    }

    /// Periodically requests the peers' member lists while this member is leaving, or while it has no leader.
    /// No leader contacts a removed member, so the lack of one may mean that it was removed.
    pub fn poll_for_removal(&mut self, has_leader: bool, now: Monotonic, out: &mut Outbox) {
        let mut request_lists = |peers: Vec<Member>| {
            if !peers.is_empty() {
                out.push(Effect::RequestMembers(peers));
            }
        };
        if let Some(leaving) = &mut self.membership_state.leaving {
            request_lists(leaving.members_to_ask(now, self.election_timeout_nanos / 2));
        }
        let knows_its_state = has_leader || self.membership_state.leaving.is_some();
        if self.membership_state.leader_absence.should_ask_peers(
            knows_its_state,
            now,
            self.election_timeout_nanos,
        ) {
            request_lists(self.membership_state.others().cloned().collect());
        }
    }

    // Join requests from other clusters.

    /// Describes this member to a cluster that considers merging with it. `merge_rejection` is the reason why
    /// it cannot merge, if any.
    pub fn describe_self(&self, merge_rejection: Option<MergeRejection>) -> MemberDescription {
        let identity = self.membership_state.identity;
        let local_member = self.membership_state.members.get(identity.member).cloned().unwrap_or_default();
        MemberDescription {
            cluster: identity.cluster,
            member: identity.member,
            incarnation: identity.incarnation,
            name: local_member.name,
            peer_urls: local_member.peer_urls,
            client_urls: local_member.client_urls,
            merge_rejection,
        }
    }

    /// Returns true if this member already has the identity in `offer`, and false if the offer is from
    /// another cluster. Fails if the offer can't apply to this member.
    pub fn has_offered_identity(&self, offer: &MembershipOffer) -> Result<bool, MergeRejection> {
        let identity = self.membership_state.identity;
        if offer.incarnation != identity.incarnation {
            Err(MergeRejection::IncarnationChanged)
        } else if offer.cluster != identity.cluster {
            Ok(false)
        } else if offer.member == identity.member && !self.membership_state.is_removed() {
            Ok(true)
        } else {
            Err(MergeRejection::NotServing)
        }
    }
}
