//! Takes Raft's output to the WAL, the peers and the apply stage, and reports their progress back to Raft.

use quorate_consensus::{Entry, EntryKind, Membership, Message, Ready, Role, RoleChange};
use quorate_ids::{LogIndex, MemberId};
use quorate_models::ModelId;
use quorate_store::TableId;

use super::snapshots::FetchOutcome;
use super::wal_pipeline::AfterWrite;
use super::{LogLoop, envelope_of, events, membership_change_of};
use crate::frame::{Frame, Priority, SnapshotId};
use crate::membership::{MemberList, MembershipRequest};
use crate::mutants::planted;
use crate::pipeline::{ApplyInput, CommittedEntry, CurrentTime, MembershipDecision, TransferInput};

impl LogLoop {
    /// Processes Raft's `Ready`s until there are no more.
    pub(super) fn drain_consensus(&mut self, now: CurrentTime) {
        while let Some(ready) = self.consensus.ready() {
            self.process_ready(ready, now);
            if self.lifecycle.has_failed() {
                return;
            }
            self.flush_wal(now);
        }
        self.snapshots.discard_unaccepted(&mut self.out);
    }

    fn process_ready(&mut self, mut ready: Ready, now: CurrentTime) {
        if let Some(change) = ready.role_change {
            self.on_role_change(&change, now);
        }
        self.recovery.skips.record_appended(&ready.entries, &mut self.out);
        self.recovery.skips.limit_commit(&mut ready.messages);
        self.recovery.skips.limit_commit(&mut ready.persisted_messages);
        self.transport.send(ready.messages, now.monotonic, &mut self.out);
        if let Some(snapshot) = ready.snapshot {
            self.on_snapshot_accepted(snapshot);
        }
        if let Some(first) = ready.entries.first() {
            assert!(first.index > self.backlog.committed(), "a committed entry is never replaced");
            self.status.log_replaced_from(first.index);
        }
        self.wal.append(ready.entries, ready.hard_state, ready.must_sync);
        if planted!(PromiseBeforeWrite) {
            self.transport.send(ready.persisted_messages.clone(), now.monotonic, &mut self.out);
        }
        self.wal.acknowledge_after_write(ready.number, ready.persisted_messages);
        self.commit(ready.committed, now);
        for (token, index) in ready.reads {
            self.reads.complete_round(token, index, &self.consensus, &mut self.out);
        }
        if !ready.snapshot_requests.is_empty() {
            self.out.push(ApplyInput::CheckpointNow);
        }
    }

    fn on_role_change(&mut self, change: &RoleChange, now: CurrentTime) {
        let (role, term) = (change.role, change.term);
        events::log_role(role, change.leader, term, self.membership.members());
        if role == Role::Leader {
            self.proposer().resume_clock(term, now);
            self.out.push(ApplyInput::Lead { term });
        } else {
            self.out.push(ApplyInput::Follow);
        }
        self.membership.role_changed(role, now.monotonic);
        self.reads.abandon_round();
        self.writes.role_changed(role);
        self.ticker.role_changed();
        self.transport.role_changed(now.monotonic, &mut self.out);
    }

    // The WAL.

    pub(super) fn flush_wal(&mut self, now: CurrentTime) {
        if let Some(after) = self.wal.flush(now.monotonic, &mut self.out) {
            self.run_after_write(after, now);
        }
    }

    pub(super) fn batch_written(&mut self, number: u64, now: CurrentTime) {
        let after = self.wal.complete(number);
        self.space.set_wal_blocked(false);
        if !self.is_leader() && self.participates_in_raft() {
            // Forward requests ahead of the acknowledgement, on which the leader starts its next batch.
            self.writes.on_wal_write_completed(now.monotonic);
            self.dispatch_writes(now);
        }
        self.run_after_write(after, now);
    }

    fn run_after_write(&mut self, after: AfterWrite, now: CurrentTime) {
        assert!(!self.wal.is_writing(), "an acknowledgement never overtakes an earlier write");
        if let Some(number) = after.ready_number {
            self.consensus.report_persisted(number);
        }
        self.transport.send(after.messages, now.monotonic, &mut self.out);
        if let Some(members) = after.members {
            self.membership.mark_durable(members, &mut self.out);
        }
        if let Some((point, generation)) = after.install {
            self.out.push(ApplyInput::Install { point, generation });
        }
    }

    /// Offers a new checkpoint to followers as a snapshot, and frees the log that it covers.
    pub(super) fn compact_log(&mut self, point: SnapshotId, membership: Membership) {
        self.recovery.record_checkpoint(point);
        let offered = quorate_consensus::SnapshotPoint { index: point.index, term: point.term, membership };
        if let Err(error) = self.consensus.set_snapshot_point(Some(offered)) {
            // An installed snapshot may be ahead of the checkpoint.
            tracing::debug!(index = %point.index, %error, "cannot offer the checkpoint as a snapshot to followers");
            return;
        }
        self.erasure.record_checkpoint(point.index);
        let may_retain = self.space.may_retain_log(self.is_leader()) && self.recovery.rejection().is_none();
        let retained_bytes = if may_retain { self.config.log_retained_bytes } else { 0 };
        let through =
            self.consensus.compactable_index(retained_bytes).min(point.index).min(self.backlog.applied());
        self.release_log(through);
    }

    /// Drops the entries up to `through`, which a checkpoint must cover, from memory and from the WAL.
    pub(super) fn release_log(&mut self, through: LogIndex) {
        match self.consensus.compact(through) {
            Ok(()) => {
                self.wal.release_through(through);
                self.recovery.skips.record_compacted(through);
            }
            Err(error) => tracing::debug!(%error, "cannot compact the log"),
        }
    }

    // Committed entries.

    fn commit(&mut self, entries: Vec<Entry>, now: CurrentTime) {
        if entries.iter().any(|entry| entry.kind == EntryKind::Membership) {
            self.transport.flush(now.monotonic, &mut self.out);
        }
        let open_before = self.writes.open_requests();
        self.backlog.commit(entries);
        self.dispatch_committed();
        let completed = open_before - self.writes.open_requests();
        if completed > 0 && !self.is_leader() {
            self.writes.expect_follow_ups(completed, now.monotonic);
        }
    }

    /// Passes committed entries to the apply stage.
    ///
    /// A membership request is validated against the member list that precedes it. That list is unknown while
    /// a snapshot is being installed, so the entries wait until then.
    fn dispatch_committed(&mut self) {
        if self.snapshots.is_installing() || self.backlog.undispatched_entries() == 0 {
            return;
        }
        let entries = self.backlog.take_undispatched();
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            // The requests of all earlier entries must be complete by now, or they would look lost and be
            // sent again.
            self.writes.term_committed(entry.term);
            if entry.kind == EntryKind::Empty {
                // A leader drops read requests until the first entry of its term is committed.
                self.reads.abandon_round();
            }
            match self.process_committed(&entry) {
                Ok(decision) => committed.push(CommittedEntry { entry, decision }),
                Err(reason) => return self.fail(reason),
            }
        }
        self.out.push(ApplyInput::Entries(committed));
    }

    /// Completes the request behind a committed entry, and returns the result if it is a membership request.
    /// An error is fatal for the member.
    fn process_committed(&mut self, entry: &Entry) -> Result<Option<MembershipDecision>, String> {
        let Some(envelope) = envelope_of(entry).transpose().map_err(|error| apply_error(entry, error))?
        else {
            return Ok(None);
        };
        self.clock.committed(envelope.cluster_time, envelope.wall_time);
        if envelope.origin == self.config.origin(envelope.origin.seq) {
            self.writes.request_committed(envelope.origin.seq);
        }
        self.versions.record_committed(entry.index, &envelope)?;
        if envelope.model != ModelId::MEMBER {
            return Ok(None);
        }
        let request =
            MembershipRequest::decode(&envelope.command).map_err(|error| apply_error(entry, error))?;
        self.apply_membership_request(entry, &request).map(Some)
    }

    fn apply_membership_request(
        &mut self,
        entry: &Entry,
        request: &MembershipRequest,
    ) -> Result<MembershipDecision, String> {
        let removed = events::describe_removed_peer(request, &self.consensus, self.membership.members());
        let outcome = self.membership.apply(request);
        if matches!(request, MembershipRequest::SkipEntry { .. }) {
            // Hashes that peers computed before a restart may include the skipped command.
            self.table_hashes.clear();
        }
        if entry.kind == EntryKind::Membership {
            let change = membership_change_of(request).filter(|_| outcome.is_ok());
            let raft_membership = self.consensus.apply_membership(entry.index, change.as_ref());
            self.membership.set_raft_membership(raft_membership.map_err(|error| apply_error(entry, error))?);
        }
        if outcome.is_ok() {
            self.transport.retain_members(self.membership.members());
            self.versions.retain_members(self.membership.members(), &mut self.out);
            self.wal.persist_membership(self.membership.publish(&mut self.out));
            self.forget_old_process(request);
            self.membership.prune_provisional_peers(&mut self.out);
            let (membership_state, last_index) = (self.membership.membership_state(), self.wal.last_index());
            events::publish_applied_change(
                request,
                removed,
                last_index,
                &mut self.consensus,
                membership_state,
                &mut self.out,
            );
        }
        let membership_state = self.membership.membership_state();
        Ok(MembershipDecision {
            outcome,
            members: membership_state.members.clone(),
            membership: membership_state.membership.clone(),
        })
    }

    pub(super) fn entries_applied(&mut self, index: LogIndex) {
        self.backlog.mark_applied(index);
        self.recovery.record_applied(index);
        self.consensus.report_applied(self.backlog.applied());
        if planted!(FreeLogEarly) {
            self.wal.release_through(self.backlog.applied());
        }
        if self.backlog.unapplied_entries() == 0 {
            self.leave_if_removed();
        }
    }

    // Incoming snapshots, in the order of their steps.

    pub(super) fn on_snapshot_offered(&mut self, point: SnapshotId, message: Message) {
        self.consensus.record_peer_commit(point.index);
        if let Some(stale) = self.snapshots.on_offer(point, message, self.backlog.committed(), &mut self.out)
        {
            self.step_consensus(stale);
        }
    }

    pub(super) fn on_snapshot_fetched(&mut self, from: MemberId, point: SnapshotId, generation: u64) {
        match self.snapshots.fetch_completed(from, point, generation, self.backlog.committed(), &mut self.out)
        {
            FetchOutcome::Superseded => {}
            FetchOutcome::Obsolete(message) => {
                self.step_consensus(message);
                // The sender replicates nothing more until it learns the outcome.
                self.out.send(from, Priority::Control, &Frame::SnapshotStatus { point, installed: true });
            }
            FetchOutcome::Ready(message) => self.step_consensus(message),
            FetchOutcome::Repair => {
                if self.recovery.undecided_entry().is_some_and(|index| index <= point.index) {
                    tracing::info!(%from, index = %point.index, "replacing the tables with a peer's snapshot");
                    self.snapshots.begin_repair_install(generation);
                    self.wal.switch_store(point, generation);
                } else {
                    self.out.push(TransferInput::Discard { generation });
                }
                self.out.send(from, Priority::Control, &Frame::SnapshotStatus { point, installed: true });
            }
        }
    }

    /// Restarts the log after a snapshot that Raft has accepted.
    fn on_snapshot_accepted(&mut self, snapshot: quorate_consensus::SnapshotPoint) {
        let point = SnapshotId { index: snapshot.index, term: snapshot.term };
        let generation = self.snapshots.begin_install(point);
        self.backlog.commit_snapshot(point.index);
        self.membership.set_raft_membership(snapshot.membership);
        self.wal.restart_at(point, generation);
        self.recovery.skips.record_compacted(LogIndex(u64::MAX));
        self.status.log_replaced_by_snapshot(point.index);
        self.writes.reject_sent(&mut self.out);
    }

    /// Resumes after the apply stage has switched to a snapshot, whose non-empty tables are `tables`.
    pub(super) fn snapshot_installed(
        &mut self,
        point: SnapshotId,
        members: MemberList,
        tables: &[TableId],
        now: CurrentTime,
    ) {
        if let Err(reason) = self.versions.record_snapshot(tables) {
            self.fail(reason);
        }
        self.backlog.mark_snapshot_applied(point.index);
        self.consensus.report_applied(point.index);
        self.recovery.record_applied(point.index);
        self.recovery.record_checkpoint(point);
        let is_repair = self.snapshots.is_installing_repair();
        self.snapshots.finish_install(&mut self.out);
        self.table_hashes.clear();
        if is_repair {
            return self.resume_after_repair(now);
        }
        self.membership.restore(members);
        self.versions.retain_members(self.membership.members(), &mut self.out);
        let members = self.membership.publish(&mut self.out);
        self.membership.mark_durable(members, &mut self.out);
        self.membership.prune_provisional_peers(&mut self.out);
        self.leave_if_removed();
        self.dispatch_committed();
        let (role, leader, term) = self.consensus.leadership();
        if let Some(leader) = leader {
            self.out.send(leader, Priority::Control, &Frame::SnapshotStatus { point, installed: true });
        }
        if role == Role::Leader {
            self.proposer().resume_clock(term, now);
        }
    }

    /// Resumes after a repair. The log loop's member list is already at or past the snapshot's.
    fn resume_after_repair(&mut self, now: CurrentTime) {
        self.membership.publish(&mut self.out);
        // The checkpoint that Raft offers to followers belonged to the replaced tables.
        self.out.push(ApplyInput::CheckpointNow);
        self.dispatch_committed();
        if let (Role::Leader, _, term) = self.consensus.leadership() {
            self.proposer().resume_clock(term, now);
        }
    }

    /// Simulates that `from` has offered a snapshot with `message`, and that its files are being fetched.
    #[cfg(test)]
    pub(crate) fn set_pending_snapshot(&mut self, from: MemberId, point: SnapshotId, message: Message) {
        self.snapshots.await_files(from, point, message);
    }
}

fn apply_error(entry: &Entry, error: impl std::fmt::Display) -> String {
    format!("cannot apply log entry {}: {error}", entry.index)
}
