//! Routes the outputs of the stages: inputs go to the queues of other stages, and effects are executed.

use std::sync::atomic::Ordering;

use quorate_ids::LogIndex;
use quorate_models::QueryResult;
use quorate_replica::joining::MembershipOffer;
use quorate_replica::opening::{record_cluster_switch, respond_to_offer};
use quorate_replica::pipeline::{
    ApplyInput, Effect, EntryWork, LogInput, RepairOutcome, StageInput, StageOutput, TransferInput,
};
use quorate_replica::{ReplicaStatus, RequestError};
use quorate_store::BodyLocation;

use super::StopReason;
use super::threads::ThreadContext;
use crate::cost::{MeteredResult, cost_of};
use crate::locks::locked;
use crate::waiters::RequestResult;

/// The results collected from one iteration.
#[derive(Default)]
struct CompletedRequests {
    requests: Vec<(u64, RequestResult<MeteredResult>)>,
    reads: Vec<(u64, RequestResult<LogIndex>)>,
    queries: Vec<(u64, RequestResult<QueryResult>)>,
}

impl ThreadContext {
    /// Routes the outputs of one iteration of a stage.
    pub fn route_outputs(&self, outputs: Vec<StageOutput>) {
        self.route_metered_outputs(outputs, &[]);
    }

    /// Routes the outputs of an iteration that applied commands. `work` has their work, in log order.
    pub fn route_metered_outputs(&self, outputs: Vec<StageOutput>, work: &[EntryWork]) {
        let mut completed = CompletedRequests::default();
        for output in outputs {
            match output {
                StageOutput::ToStage(input) => self.route_input(input),
                StageOutput::Effect(effect) => self.execute_effect(effect, work, &mut completed),
            }
        }
        self.shared.complete_requests(|pending| &mut pending.proposals, completed.requests);
        self.shared.complete_requests(|pending| &mut pending.reads, completed.reads);
        self.shared.complete_requests(|pending| &mut pending.queries, completed.queries);
    }

    /// Queues an input for its stage.
    pub fn route_input(&self, input: StageInput) {
        match input {
            StageInput::Log(input) => self.route_to_log(input),
            StageInput::Writer(batch) => self.writer.force_push(batch),
            // These come from the log loop, and the thread that ran it also runs or wakes the apply stage.
            StageInput::Apply(
                input @ (ApplyInput::Entries(_) | ApplyInput::Reads { .. } | ApplyInput::Queries { .. }),
            ) => self.apply.force_push_without_wake(input),
            StageInput::Apply(input) => {
                if matches!(input, ApplyInput::Install { .. }) {
                    self.shared.metrics.snapshots_installing.set(1);
                }
                // Always wake the thread, because an inline iteration may consume the input and leave the
                // resulting work to it.
                self.apply.force_push_without_wake(input);
                self.apply.wake();
            }
            StageInput::Checkpoint(input) => self.checkpoint.force_push(input),
            StageInput::Transfer(input @ TransferInput::Frame { .. }) => {
                // A dropped frame is requested or sent again.
                if self.shared.transfer.push(input).is_err() {
                    tracing::debug!("dropped a frame because the transfer stage is busy");
                }
            }
            StageInput::Transfer(input) => self.shared.transfer.force_push(input),
        }
    }

    fn route_to_log(&self, input: LogInput) {
        match &input {
            // During replay, a caller may be waiting for the last replayed entry. After that, the log loop
            // need not be woken for the applied index, because every input that depends on it is queued
            // later.
            LogInput::Applied { .. } if *self.shared.replayed.borrow() => {
                return self.shared.log.inbox.force_push_deferred(input);
            }
            LogInput::Installed { members, .. } => {
                self.shared.metrics.snapshots_installing.set(0);
                // Publish the members before answering the reads that waited for the snapshot, because those
                // may query the members next.
                self.shared.publish_members(members);
            }
            _ => {}
        }
        self.shared.log.inbox.force_push(input);
    }

    fn execute_effect(&self, effect: Effect, work: &[EntryWork], completed: &mut CompletedRequests) {
        let shared = &self.shared;
        match effect {
            Effect::Send { to, priority, frame } => self.transport.send(to, priority, frame),
            Effect::Respond { seq, outcome } => {
                // Count the failure even if the caller has already timed out.
                if matches!(&outcome, Err(error) if !matches!(error, RequestError::Rejected { .. })) {
                    shared.metrics.proposals_failed.inc();
                }
                let outcome = outcome.map(|applied| {
                    let position = work.binary_search_by_key(&applied.index, |entry| entry.index);
                    MeteredResult { cost: position.map_or(0, |at| cost_of(work[at].work)), applied }
                });
                completed.requests.push((seq, outcome));
            }
            Effect::RespondRead { seq, outcome } => completed.reads.push((seq, outcome)),
            Effect::RespondQuery { seq, outcome } => completed.queries.push((seq, outcome)),
            Effect::RespondLog { seq, view } => {
                shared.complete_requests(|pending| &mut pending.logs, vec![(seq, Ok(view))])
            }
            Effect::RespondStatistics { seq, statistics } => {
                shared.complete_requests(|pending| &mut pending.statistics, vec![(seq, Ok(statistics))]);
            }
            Effect::Visible(visible) => {
                shared.visible.send_replace(visible);
            }
            Effect::Status(status) => self.publish_status(status),
            Effect::Members(list) => {
                shared.publish_members(&list);
                self.transport.set_members(&list);
            }
            Effect::MembersDurable(list) => self.transport.record_members(list),
            Effect::RequestMembers(members) => self.transport.request_member_lists(members),
            Effect::ProvisionalPeers(provisional_peers) => {
                self.transport.set_provisional_peers(provisional_peers)
            }
            Effect::JoinResponse { request_id, response: reply } => self.transport.respond(request_id, reply),
            Effect::SendOffer { urls, offer } => self.transport.send_offer(urls, offer),
            Effect::Event(event) => {
                if let Some(observer) = &self.observer {
                    observer.notify(event);
                }
            }
            Effect::Repaired { at: location, outcome } => self.report_repair(location, outcome),
            Effect::CorruptFile { file } => {
                tracing::warn!(file, "a store file is corrupt; rewriting its contents");
                shared.metrics.corrupt_files.inc();
            }
            Effect::Panicked { task, .. } => {
                shared.metrics.panics_contained.with_label_values(&[task.name()]).inc()
            }
            Effect::MayStop => self.may_stop.store(true, Ordering::Release),
            Effect::Removed => {
                let _ = self.stopped.send(Some(StopReason::Removed));
            }
            Effect::LostLog(lost_log) => {
                if let Err(error) = lost_log.persist(self.disk.as_ref()) {
                    tracing::error!(%error, "cannot persist that this member must no longer vote; do not restart it");
                }
            }
            Effect::Merge { request_id, offer } => self.accept_merge_offer(request_id, &offer),
        }
    }

    fn publish_status(&self, status: ReplicaStatus) {
        let (shared, metrics) = (&self.shared, &self.shared.metrics);
        let pending = locked(&shared.pending).proposals.len();
        metrics.proposals_pending.set(i64::try_from(pending).unwrap_or(i64::MAX));
        metrics.has_leader.set(i64::from(status.leader.is_some()));
        metrics.is_leader.set(i64::from(status.is_leader));
        metrics.is_learner.set(i64::from(status.is_learner));
        metrics.proposals_committed.set(i64::try_from(status.committed.0).unwrap_or(i64::MAX));
        metrics.proposals_applied.set(i64::try_from(status.applied.0).unwrap_or(i64::MAX));
        metrics.apply_paused_index.set(status.paused.as_ref().map_or(0, |entry| entry.index.0.cast_signed()));
        metrics.checkpoint_failing.set(i64::from(status.is_checkpoint_failing));
        shared.replayed.send_if_modified(|done| !std::mem::replace(done, status.replayed) && *done);
        let mut current = shared.status.write().unwrap_or_else(std::sync::PoisonError::into_inner);
        if status.leader.is_some() && current.leader != status.leader {
            metrics.leader_changes_seen.inc();
        }
        if let Some(reason) = status.failed.clone().filter(|_| current.failed.is_none()) {
            let _ = self.stopped.send(Some(StopReason::Failed { reason }));
        }
        *current = status;
        shared.is_leader.send_if_modified(|is_leader| {
            std::mem::replace(is_leader, current.is_leader) != current.is_leader
        });
    }

    fn report_repair(&self, location: BodyLocation, outcome: RepairOutcome) {
        let (segment, offset) = (format!("{:08x}", location.segment), location.offset);
        match outcome {
            RepairOutcome::Done => {
                tracing::info!(segment, offset, "repaired a corrupt record");
                self.shared.metrics.records_repaired.inc();
            }
            RepairOutcome::Lost => {
                tracing::error!(
                    segment,
                    offset,
                    "a corrupt record is lost because no other member has a copy"
                );
                self.shared.metrics.records_lost.inc();
            }
            RepairOutcome::Busy => {}
        }
        // There is no receiver unless a caller is waiting for the repair.
        let _ = self.shared.repair_outcomes.send((location, outcome));
    }

    /// Merges this member into the other cluster. The merge takes effect when its record is durable, and only
    /// then does this member respond to the offer.
    fn accept_merge_offer(&self, request_id: u64, offer: &MembershipOffer) {
        let persisted = record_cluster_switch(self.disk.as_ref(), offer);
        self.transport.respond(request_id, respond_to_offer(&persisted));
        match persisted {
            Ok(()) => {
                let _ = self.stopped.send(Some(StopReason::Merged));
            }
            // The record may be durable despite the error. Only a restart can determine that.
            Err(error) => self.fail(format!("cannot persist the move to cluster {}: {error}", offer.cluster)),
        }
    }
}
