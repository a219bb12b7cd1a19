//! Ends a pause of the apply stage. See [`crate::pipeline::containment`].
//!
//! A paused member reports its failure to all peers, and those that are not paused respond with their
//! progress. If one of them has applied the entry, the paused member gives up leadership and fetches that
//! member's checkpoint. If all have failed alike on their first attempt, the leader has the entry skipped.
//! Otherwise an operator decides.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_ids::{LogIndex, MemberId, Monotonic, Term};

use super::skips::SkipRequests;
use super::{LogLoop, LogLoopConfig};
use crate::frame::{ApplyFailure, ApplyStatus, ForwardRejection, Frame, Priority, SnapshotId};
use crate::membership::MembershipRequest;
use crate::mutants::planted;
use crate::peering::MembershipState;
use crate::pipeline::containment::{Backoff, PausedEntry};
use crate::pipeline::{ApplyInput, CurrentTime};
use crate::request::{MembershipRejection, RequestError};

/// Requests wait for this many election timeouts before a pause fails them, because most pauses end sooner.
/// A peer that sends nothing for as long counts as unreachable.
const GRACE_TIMEOUTS: u64 = 2;

/// A pause of the local apply stage.
struct LocalPause {
    entry: PausedEntry,
    /// The members that may have applied the entry, even if they have been removed since.
    members: Vec<MemberId>,
    since: Monotonic,
    rejects_requests: bool,
    next_report_at: Monotonic,
}

struct PeerReport {
    status: ApplyStatus,
    received_at: Monotonic,
}

/// A term whose leader state the apply stage has dropped.
struct DroppedLeaderState {
    term: Term,
    /// The log is free of the old state's expiries after this index. A new state could otherwise renew a
    /// lease that one of them is about to revoke.
    last_index: LogIndex,
}

/// What the log loop knows about failures of the apply and checkpoint stages, locally and on its peers.
#[derive(Default)]
pub(super) struct Recovery {
    local_id: MemberId,
    election_timeout_nanos: u64,
    pause: Option<LocalPause>,
    reports: BTreeMap<MemberId, PeerReport>,
    pub skips: SkipRequests,
    /// The last checkpoint that this run has written or installed.
    checkpoint: SnapshotId,
    is_checkpoint_failing: bool,
    dropped_leader_state: Option<DroppedLeaderState>,
    leader_state_backoff: Backoff,
}

impl Recovery {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            local_id: config.identity.member,
            election_timeout_nanos: config.election_timeout_nanos,
            ..Self::default()
        }
    }

    pub fn paused_entry(&self) -> Option<&PausedEntry> {
        self.pause.as_ref().map(|pause| &pause.entry)
    }

    /// Returns whether the apply stage is paused, or may be waiting for a skip request to be committed.
    pub fn is_blocked(&self, committed: LogIndex) -> bool {
        self.pause.is_some() || self.skips.has_uncommitted(committed)
    }

    /// Returns the error for new requests, if a pause has outlasted the grace period.
    pub fn rejection(&self) -> Option<RequestError> {
        let pause = self.pause.as_ref().filter(|pause| pause.rejects_requests)?;
        Some(RequestError::ApplyPaused { index: pause.entry.index })
    }

    pub fn is_checkpoint_failing(&self) -> bool {
        self.is_checkpoint_failing
    }

    pub fn record_checkpoint_panic(&mut self) {
        self.is_checkpoint_failing = true;
    }

    pub fn record_checkpoint(&mut self, point: SnapshotId) {
        (self.checkpoint, self.is_checkpoint_failing) = (self.checkpoint.max(point), false);
    }

    pub fn record_applied(&mut self, applied: LogIndex) {
        if let Some(ended) = self.pause.take_if(|pause| pause.entry.index <= applied) {
            tracing::info!(index = %ended.entry.index, "apply has resumed");
        }
    }

    /// Returns the entry at which apply is paused, unless the log holds a request to skip it.
    pub fn undecided_entry(&self) -> Option<LogIndex> {
        self.paused_entry().map(|entry| entry.index).filter(|index| !self.skips.contains(*index))
    }

    fn grace_nanos(&self) -> u64 {
        GRACE_TIMEOUTS * self.election_timeout_nanos
    }

    fn recent_report(&self, peer: MemberId, now: Monotonic) -> Option<&ApplyStatus> {
        let report =
            self.reports.get(&peer).filter(|report| now.since(report.received_at) < self.grace_nanos());
        report.map(|report| &report.status)
    }

    fn local_failure(&self) -> Option<ApplyFailure> {
        let &PausedEntry { index, fingerprint, is_first_attempt, .. } = self.paused_entry()?;
        Some(ApplyFailure { index, fingerprint, is_first_attempt })
    }

    /// Returns whether every member has failed like this one, on its first attempt.
    fn is_unanimous(&self, cluster: &MembershipState, now: Monotonic) -> bool {
        let (Some(pause), Some(failure)) = (&self.pause, self.local_failure()) else { return false };
        let mut members = cluster.others().map(|member| member.id).chain(pause.members.iter().copied());
        let agrees = |id| match self.recent_report(id, now) {
            Some(status) => status.failure == Some(failure),
            None => id == self.local_id || planted!(SkipWithoutAllReports),
        };
        failure.is_first_attempt && members.all(agrees)
    }

    /// Checks whether this leader, which has applied the log up to `applied`, may have the entry at `index`
    /// skipped. Unless the members are unanimous, only an operator requests that.
    pub fn check_skip(
        &self,
        index: LogIndex,
        applied: LogIndex,
        cluster: &MembershipState,
        now: Monotonic,
    ) -> Result<(), ForwardRejection> {
        let was_applied = Err(ForwardRejection::Membership(MembershipRejection::EntryWasApplied));
        let Some(pause) = self.pause.as_ref().filter(|_| self.undecided_entry() == Some(index)) else {
            let not_paused = Err(ForwardRejection::Membership(MembershipRejection::NotPausedAtEntry));
            return if index <= applied && !self.skips.contains(index) { was_applied } else { not_paused };
        };
        if self.is_unanimous(cluster, now) {
            return Ok(());
        }
        // A member that has just started has not heard from all reachable peers yet.
        let mut is_known = pause.rejects_requests;
        for peer in cluster.others().map(|member| member.id) {
            match self.recent_report(peer, now) {
                Some(status) if status.applied >= index => return was_applied,
                Some(status) if status.failure.is_some() => {}
                // A reachable peer that has not failed yet may still succeed.
                _ => is_known &= !cluster.joins.has_recent_contact(peer, now, self.grace_nanos()),
            }
        }
        if is_known { Ok(()) } else { Err(ForwardRejection::Overloaded) }
    }
}

impl LogLoop {
    /// Returns whether the apply stage may be waiting for a later log entry, which backpressure must not keep
    /// out. A repair needs none, and may take longer than the cluster's writes would fit in memory.
    pub(super) fn may_need_later_entry(&self) -> bool {
        self.recovery.is_blocked(self.backlog.committed()) && !self.snapshots.is_repairing()
    }

    pub(super) fn on_apply_paused(&mut self, entry: PausedEntry, members: Vec<MemberId>, now: CurrentTime) {
        let since = now.monotonic;
        self.recovery.pause =
            Some(LocalPause { entry, members, since, rejects_requests: false, next_report_at: since });
        // The pause may have ended before it was reported.
        self.recovery.record_applied(self.backlog.applied());
    }

    pub(super) fn on_leader_state_dropped(&mut self, term: Term, has_panicked: bool, now: CurrentTime) {
        self.writes.discard_expiries(term);
        let last_index = self.consensus.last_index();
        self.recovery.dropped_leader_state = Some(DroppedLeaderState { term, last_index });
        if has_panicked {
            self.recovery.leader_state_backoff.record_panic(now.monotonic);
        }
    }

    pub(super) fn receive_apply_status(&mut self, from: MemberId, status: ApplyStatus, now: CurrentTime) {
        let members = self.membership.members();
        self.recovery.reports.retain(|id, _| members.get(*id).is_some());
        self.recovery.reports.insert(from, PeerReport { status, received_at: now.monotonic });
        let Some(failure) = status.failure else { return };
        // A paused leader accepts no writes, so leadership must not move there.
        self.stalls.record_peer_report(from, true, now.monotonic);
        if self.recovery.pause.is_none() {
            let response = self.apply_status();
            self.out.send(from, Priority::Control, &response);
        }
        let can_repair_peer = self.backlog.applied() >= failure.index;
        if can_repair_peer
            && self.recovery.checkpoint.index < failure.index
            && !self.recovery.skips.contains(failure.index)
        {
            self.out.push(ApplyInput::CheckpointNow);
        }
    }

    fn apply_status(&self) -> Frame {
        Frame::ApplyStatus(ApplyStatus {
            applied: self.backlog.applied(),
            checkpoint: self.recovery.checkpoint,
            failure: self.recovery.local_failure(),
        })
    }

    /// Does what a pause or a dropped leader state requires in this iteration.
    pub(super) fn recover(&mut self, now: CurrentTime) {
        if self.recovery.is_blocked(self.backlog.committed()) && !self.snapshots.is_installing() {
            // Raft does not campaign while a committed membership change counts as unapplied. The log loop
            // has applied those changes itself.
            self.consensus.report_applied(self.backlog.committed());
        }
        let Some(pause) = &mut self.recovery.pause else { return self.rebuild_leader_state(now.monotonic) };
        if now.monotonic >= pause.next_report_at {
            pause.next_report_at = now.monotonic.plus(self.config.election_timeout_nanos / 2);
            let report = self.apply_status();
            for peer in self.membership.membership_state().others() {
                self.out.send(peer.id, Priority::Control, &report);
            }
            self.reject_requests_after_grace(now.monotonic);
            self.recover_from_peers(now.monotonic);
        }
        if let Some(index) = self.recovery.undecided_entry()
            && self.is_leader()
            && self.recovery.is_unanimous(self.membership.membership_state(), now.monotonic)
            && self.proposer().propose_internal(MembershipRequest::SkipEntry { index }, now)
        {
            tracing::warn!(%index, "every member failed on its first attempt to apply a log entry; skipping it");
        }
    }

    fn reject_requests_after_grace(&mut self, now: Monotonic) {
        let grace_nanos = self.recovery.grace_nanos();
        let Some(pause) = &mut self.recovery.pause else { return };
        if pause.rejects_requests || now.since(pause.since) < grace_nanos {
            return;
        }
        pause.rejects_requests = true;
        let error = RequestError::ApplyPaused { index: pause.entry.index };
        self.writes.reject_paused(&error, &mut self.out);
        self.reads.reject_all(&error, &mut self.out);
        self.out.push(ApplyInput::RejectWaitingRequests);
        // Compacting the log leaves capacity for the request to skip the entry.
        self.out.push(ApplyInput::CheckpointNow);
    }

    /// Transfers leadership to a peer that has applied the entry, and fetches a checkpoint that covers it.
    fn recover_from_peers(&mut self, now: Monotonic) {
        let Some(index) = self.recovery.undecided_entry() else { return };
        let cluster = self.membership.membership_state();
        let peers =
            || cluster.others().filter_map(|peer| Some((peer, self.recovery.recent_report(peer.id, now)?)));
        let successor = peers()
            .filter(|(peer, status)| !peer.is_learner && status.failure.is_none() && status.applied >= index)
            .min_by_key(|(peer, _)| Reverse(self.stalls.progress_of(peer.id, now)));
        // The local log continues from the checkpoint only if it already has the checkpoint's entry.
        let usable = index..=self.backlog.committed();
        let sources = peers().filter(|(_, status)| usable.contains(&status.checkpoint.index));
        if let Some((peer, status)) = sources.max_by_key(|(_, status)| status.checkpoint) {
            self.snapshots.begin_repair(peer.id, status.checkpoint, &mut self.out);
        }
        if let Some((peer, _)) = successor.filter(|_| self.is_leader()) {
            tracing::info!(to = %peer.id, "transferring leadership because apply is paused");
            self.handover.request_transfer(peer.id, &mut self.consensus, now, &mut self.out);
        }
    }

    fn rebuild_leader_state(&mut self, now: Monotonic) {
        let Recovery { dropped_leader_state, leader_state_backoff, .. } = &mut self.recovery;
        let is_due = |dropped: &mut DroppedLeaderState| {
            self.backlog.applied() >= dropped.last_index && !leader_state_backoff.is_waiting(now)
        };
        if let Some(DroppedLeaderState { term, .. }) = dropped_leader_state.take_if(is_due)
            && self.is_leader()
            && self.consensus.leadership().2 == term
        {
            self.out.push(ApplyInput::Lead { term });
        }
    }
}
