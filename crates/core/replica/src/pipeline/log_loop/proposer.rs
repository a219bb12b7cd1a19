//! The leader's path from a request to a log entry: admission checks, timestamps and the Raft proposal.

use quorate_consensus::{Consensus, ProposeError};
use quorate_ids::{MemberId, Monotonic, RequestOrigin, Term};
use quorate_models::{BudgetShare, ModelId};

use super::backlog::ApplyBacklog;
use super::moves::resolve_move;
use super::outbox::Outbox;
use super::recovery::Recovery;
use super::snapshots::SnapshotTracker;
use super::space::DiskSpaceTracker;
use super::transport::RaftTransport;
use super::versions::VersionGate;
use super::{LogLoopConfig, envelope_of, events, membership_change_of};
use crate::envelope::Envelope;
use crate::frame::ForwardRejection;
use crate::joining::JoinPolicy;
use crate::membership::{MembershipRequest, MoveKind};
use crate::mutants::planted;
use crate::peering::MembershipState;
use crate::peering::joins::{has_caught_up, next_change_for};
use crate::peering::quorums::{self, VoterState};
use crate::pipeline::CurrentTime;
use crate::pipeline::clock::TimestampAllocator;
use crate::pipeline::proposals::ProposalRequest;
use crate::request::MembershipRejection;

/// A member that has been silent for this many election timeouts is presumed dead.
const DEAD_AFTER_ELECTION_TIMEOUTS: u64 = 2;

/// Borrows the parts of the log loop that a proposal reads or changes.
///
/// Invariants: every entry that a leader proposes goes through [`Self::propose`], and a rejected request
/// leaves the log unchanged.
pub(super) struct Proposer<'a> {
    pub config: &'a LogLoopConfig,
    pub membership_state: &'a MembershipState,
    pub backlog: &'a ApplyBacklog,
    pub snapshots: &'a SnapshotTracker,
    pub space: &'a DiskSpaceTracker,
    pub consensus: &'a mut Consensus,
    pub clock: &'a mut TimestampAllocator,
    pub versions: &'a mut VersionGate,
    pub transport: &'a mut RaftTransport,
    pub recovery: &'a mut Recovery,
    pub out: &'a mut Outbox,
}

impl Proposer<'_> {
    /// Appends `request` to the log and returns the term of its entry.
    pub fn propose(
        &mut self,
        origin: RequestOrigin,
        request: ProposalRequest,
        now: CurrentTime,
    ) -> Result<Term, ForwardRejection> {
        if self.space.rejects(&request, self.backlog) {
            return Err(ForwardRejection::NoSpace);
        }
        self.check_capacity(&request, now.monotonic)?;
        let (model, share, command, membership_request) = match request {
            ProposalRequest::Command { model, share, command } => (model, share, command, None),
            ProposalRequest::Membership(request) => {
                let request =
                    self.resolve_change(request, now.monotonic).map_err(ForwardRejection::Membership)?;
                self.validate_change(&request, now.monotonic).map_err(ForwardRejection::Membership)?;
                (ModelId::MEMBER, BudgetShare::FULL, request.encode(), Some(request))
            }
        };
        self.versions.check_proposal(model, &command, self.membership_state)?;
        // A proposal can precede the `Ready` that reports the role change.
        self.resume_clock(self.consensus.leadership().2, now);
        let (cluster_time, mut wall_time) = self.clock.allocate(now);
        if planted!(FollowWallClock) {
            wall_time = now.wall;
        }
        let data = Envelope { model, share, origin, cluster_time, wall_time, command }.encode();
        let proposed = match membership_request.as_ref().and_then(membership_change_of) {
            None => self.consensus.propose(data),
            Some(change) => self.consensus.propose_membership(change, data),
        };
        let (at, term) = proposed.map_err(|error| match error {
            ProposeError::NotLeader { .. } | ProposeError::Transferring { .. } => ForwardRejection::NotLeader,
            ProposeError::MembershipPending { .. } => {
                ForwardRejection::Membership(MembershipRejection::InProgress)
            }
            _ => ForwardRejection::Overloaded,
        })?;
        if let Some(MembershipRequest::SkipEntry { index }) = membership_request {
            self.recovery.skips.record_request(index, at);
        }
        if let Some(request) = membership_request {
            events::publish_proposed_change(&request, self.consensus, self.membership_state, self.out);
        }
        Ok(term)
    }

    /// Checks that the apply stage can take `request`. A paused one takes only the request that ends the pause.
    fn check_capacity(&self, request: &ProposalRequest, now: Monotonic) -> Result<(), ForwardRejection> {
        // A snapshot's timestamps, members and feature version are known only after it is installed.
        if self.snapshots.is_installing() {
            return Err(ForwardRejection::Overloaded);
        }
        if let ProposalRequest::Membership(MembershipRequest::SkipEntry { index }) = request {
            return self.recovery.check_skip(*index, self.backlog.applied(), self.membership_state, now);
        }
        if self.backlog.is_lagging() || self.recovery.paused_entry().is_some() {
            return Err(ForwardRejection::Overloaded);
        }
        Ok(())
    }

    /// Proposes a membership change that no client waits for. Returns false if it was rejected; a later tick
    /// retries it.
    pub fn propose_internal(&mut self, request: MembershipRequest, now: CurrentTime) -> bool {
        let proposed = self.propose(self.config.origin(0), ProposalRequest::Membership(request), now);
        if let Err(rejection) = &proposed {
            tracing::debug!(reason = ?rejection, "an automatic membership change was postponed");
        }
        proposed.is_ok()
    }

    /// Starts the clock of `term` from the last timestamps in the log, so that timestamps never decrease
    /// along the log. Only the first call in a term has an effect.
    pub fn resume_clock(&mut self, term: Term, now: CurrentTime) {
        if self.snapshots.is_installing() {
            // The snapshot may hold the greatest timestamps.
            return;
        }
        let consensus = &*self.consensus;
        self.clock.begin_term(term, now, || {
            let (_, entries) = consensus.log();
            let last = entries.iter().rev().find_map(|entry| envelope_of(entry)?.ok());
            last.map(|envelope| (envelope.cluster_time, envelope.wall_time))
        });
    }

    /// Returns the next single change that `request` needs, given which members are alive.
    fn resolve_change(
        &self,
        request: MembershipRequest,
        now: Monotonic,
    ) -> Result<MembershipRequest, MembershipRejection> {
        let local_id = self.config.identity.member;
        let timeout_nanos = DEAD_AFTER_ELECTION_TIMEOUTS * self.config.election_timeout_nanos;
        let is_alive =
            |id| id == local_id || self.membership_state.joins.is_responsive(id, now, timeout_nanos);
        let could_vote = |id| is_alive(id) && !self.versions.is_older_than_log(id);
        match &request {
            MembershipRequest::Join { .. } => self.config.join_policy.allows(JoinPolicy::Named)?,
            MembershipRequest::Move { id, kind: MoveKind::Voter | MoveKind::Learner, .. }
                if *id == local_id
                    || self.membership_state.joins.is_responsive(
                        *id,
                        now,
                        self.config.election_timeout_nanos,
                    ) =>
            {
                return Err(MembershipRejection::StillResponding);
            }
            MembershipRequest::Demote { id, .. } if *id == local_id => {
                return Err(MembershipRejection::IsLeader);
            }
            MembershipRequest::Demote { id, unresponsive_for_nanos } if *unresponsive_for_nanos > 0 => {
                if self.membership_state.joins.is_responsive(*id, now, *unresponsive_for_nanos) {
                    return Err(MembershipRejection::StillResponding);
                }
                let status = self.consensus.status();
                let is_replacement = |learner: &MemberId| {
                    let progress = status.progress.get(learner);
                    could_vote(*learner)
                        && progress.is_some_and(|progress| has_caught_up(progress, status.last_index))
                };
                if !self.membership_state.membership.learners.iter().any(is_replacement) {
                    return Err(MembershipRejection::LearnerNotReady);
                }
            }
            // Promoting a member that is down, or about to stop, would only make a quorum harder to reach.
            MembershipRequest::Promote { id }
                if self.membership_state.membership.is_learner(*id) && !could_vote(*id) =>
            {
                return Err(MembershipRejection::LearnerNotReady);
            }
            _ => {}
        }
        let members = &self.membership_state.members;
        next_change_for(resolve_move(request, members), members, is_alive)
    }

    /// Runs the checks of a membership change that need the leader's view of the cluster.
    fn validate_change(
        &self,
        request: &MembershipRequest,
        now: Monotonic,
    ) -> Result<(), MembershipRejection> {
        self.membership_state.members.validate(request)?;
        let membership = &self.membership_state.membership;
        let is_strict = self.config.strict_membership;
        match request {
            MembershipRequest::Add { is_learner, .. } => {
                if *is_learner && membership.learners.len() >= self.config.learners_max {
                    return Err(MembershipRejection::TooManyLearners);
                }
                if is_strict { quorums::check_add(&self.voters(now), *is_learner) } else { Ok(()) }
            }
            MembershipRequest::Remove { id }
            | MembershipRequest::Demote { id, .. }
            | MembershipRequest::Move { id, kind: MoveKind::Voter, .. }
                if membership.is_voter(*id) =>
            {
                if membership.voters.len() == 1 {
                    return Err(MembershipRejection::LastVoter);
                }
                if is_strict { quorums::check_remove_voter(&self.voters(now), *id) } else { Ok(()) }
            }
            MembershipRequest::Promote { id } => {
                let status = self.consensus.status();
                let matched = status.progress.get(id).map_or(0, |learner| learner.matched.0);
                let is_ready =
                    matched as f64 >= status.last_index.0 as f64 * 0.9 || planted!(PromoteTooEarly);
                if !is_ready {
                    return Err(MembershipRejection::LearnerNotReady);
                }
                if is_strict { quorums::check_promote(&self.voters(now)) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Returns the voters and their liveness. A live voter responds to every heartbeat.
    fn voters(&self, now: Monotonic) -> Vec<VoterState> {
        let local_id = self.config.identity.member;
        let voter = |&id: &MemberId| {
            let is_alive = id == local_id
                || self.membership_state.joins.has_recent_contact(
                    id,
                    now,
                    self.config.election_timeout_nanos,
                );
            let has_name =
                self.membership_state.members.get(id).is_some_and(|member| !member.name.is_empty());
            VoterState { id, has_started: is_alive || has_name, is_responsive: is_alive }
        };
        self.membership_state.membership.voters.iter().map(voter).collect()
    }
}
