//! How the apply stage contains panics, pauses at an entry, and skips it once the cluster has decided to.
//!
//! Invariants:
//!
//! - While the stage is paused, the failed entry is the first of `entries` and no command is running.
//! - A pause ends only when the request to skip the entry is committed, or a snapshot covers the entry.
//! - No checkpoint holds part of a command, or lies between a skipped entry and the request to skip it. A
//!   member that reaches such a request without having skipped the entry has therefore applied it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_ids::{LogIndex, MemberId};
use quorate_models::ApplyStep;
use quorate_models::staged::AssembledCommand;
use quorate_store::Tables;

use super::ApplyStage;
use crate::mutants::planted;
use crate::pipeline::containment::{
    Backoff, DEATHS_MAX, FailureRecord, FaultHook, PausedEntry, ReplayProgress, Task, catch_panic,
};
use crate::pipeline::running_entry::RunningEntry;
use crate::pipeline::{
    CommittedEntry, Effect, LogInput, RESTART_TO_SKIP_MESSAGE, StageOutput, envelope_of, skipped_by,
};
use crate::request::{ProposalResult, RequestError};

/// The files with which a member pauses safely across restarts.
pub(crate) struct PauseFiles {
    pub failure: FailureRecord,
    pub replay: ReplayProgress,
}

/// The state of a paused stage.
struct Pause {
    entry: PausedEntry,
    reason: String,
    /// The member that received the command from a client.
    origin: Option<MemberId>,
    /// Whether earlier slices of the command have changed the tables. Only the last one can be rolled back.
    is_partly_applied: bool,
    is_reported: bool,
}

/// The part of the apply stage's state that deals with panics.
#[derive(Default)]
pub(super) struct Containment {
    /// Without the files, a panic in a command fails the stage.
    files: Option<PauseFiles>,
    hook: Option<Arc<dyn FaultHook>>,
    pause: Option<Pause>,
    /// The entries for which the log holds a skip request, committed or not.
    held: Vec<LogIndex>,
    /// The entries whose skip request is committed but not applied, and whether this stage has skipped them.
    skips: BTreeMap<LogIndex, bool>,
    /// Set in an offline replay that ends before the log does. It may never reach a request in `skips`, but
    /// no entry ever follows its checkpoints.
    ends_early: bool,
    background_backoff: Backoff,
    checkpoint_backoff: Backoff,
    /// Outputs that follow all other outputs of the current or next iteration.
    outputs: Vec<StageOutput>,
}

impl Containment {
    fn run_hook(&self, task: Task, entry: &[u8]) {
        if let Some(hook) = &self.hook {
            hook.on_task(task, entry);
        }
    }

    pub fn set_held(&mut self, held: Vec<LogIndex>) {
        self.held = held;
    }

    /// Notes the skip requests among newly committed entries, long before the stage reaches them.
    pub fn look_ahead(&mut self, entries: &[CommittedEntry]) {
        let skipped = entries.iter().filter_map(|committed| skipped_by(&committed.entry));
        self.skips.extend(skipped.map(|index| (index, false)));
    }

    pub fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns whether the stage may have to write a file, so that it must not run inline.
    pub fn may_block(&self) -> bool {
        self.is_paused() || self.files.as_ref().is_some_and(|files| files.replay.is_active())
    }

    /// Returns whether each entry needs an iteration of its own.
    pub fn records_each_entry(&self) -> bool {
        self.files.as_ref().is_some_and(|files| files.replay.records_each_entry())
    }

    pub fn take_outputs(&mut self, out: &mut Vec<StageOutput>) {
        out.append(&mut self.outputs);
    }

    fn has_partial_command(&self) -> bool {
        self.pause.as_ref().is_some_and(|pause| pause.is_partly_applied)
    }

    /// Returns why the entry at `index` must not be attempted, if an earlier run failed on it.
    fn earlier_failure(&self, index: LogIndex) -> Option<String> {
        let files = self.files.as_ref()?;
        match files.failure.failure() {
            Some(failure) if failure.index == index && !planted!(ForgetFailedEntry) => {
                Some(failure.reason.clone())
            }
            _ => files.replay.is_fatal(index).then(|| {
                format!("the process died at least {DEATHS_MAX} times while it was applying this entry")
            }),
        }
    }
}

impl ApplyStage {
    /// Makes the stage pause, instead of failing, at an entry that it cannot apply.
    pub(crate) fn enable_pausing(&mut self, files: PauseFiles, hook: Option<Arc<dyn FaultHook>>) {
        (self.containment.files, self.containment.hook) = (Some(files), hook);
    }

    /// Records that the member is stopping cleanly, so that the next start does not count a death.
    pub fn close(&mut self) {
        if let Some(files) = &mut self.containment.files {
            files.replay.finish();
        }
    }

    /// Notes the skip requests among committed entries that follow the end of an offline replay.
    pub(crate) fn look_past_end(&mut self, entries: &[CommittedEntry]) {
        self.containment.look_ahead(entries);
        self.containment.ends_early = true;
    }

    /// Returns why the stage is paused, if it is.
    pub(crate) fn pause_reason(&self) -> Option<&str> {
        self.containment.pause.as_ref().map(|pause| pause.reason.as_str())
    }

    /// Returns whether the next entry must wait for a decision of the cluster.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        let Containment { pause, held, skips, .. } = &self.containment;
        let next = self.applied.next();
        let is_held = held.contains(&next) && !skips.contains_key(&next);
        pause.is_some() || (is_held && self.running.is_none() && !self.entries.is_empty())
    }

    // ---- Commands ----

    /// Starts the next entry. Returns false if there is none or the stage is blocked.
    pub(super) fn start_next_entry(&mut self, tables: &mut Tables) -> Result<bool, String> {
        if self.is_blocked() {
            return Ok(false);
        }
        let Some(committed) = self.entries.pop_front() else { return Ok(false) };
        let index = committed.entry.index;
        if let Some(skipped) = skipped_by(&committed.entry)
            && self.containment.skips.remove(&skipped) != Some(true)
        {
            return Err(format!(
                "this member has applied log entry {skipped}, which the cluster skipped while the member was \
                 unreachable; restart it, and if this error recurs, remove it from the cluster, start it with \
                 --discard-data and add it again"
            ));
        }
        let running = self.running.insert(RunningEntry::start(committed, self.config.kinds.work_budget)?);
        tables.begin_command(index);
        if !running.has_model_command() {
            return Ok(true);
        }
        if let Some(is_skipped) = self.containment.skips.get_mut(&index) {
            tracing::warn!(%index, kind = running.kind(), "skipping a log entry, as the cluster decided");
            (*is_skipped, running.is_skipped) = (true, true);
            return Ok(true);
        }
        if let Some(reason) = self.containment.earlier_failure(index) {
            return self.pause(reason).map(|()| false);
        }
        match catch_panic(|| running.decode_command()) {
            Ok(decoded) => decoded.map(|()| true),
            Err(message) => self.pause_after_panic(message).map(|()| false),
        }
    }

    /// Runs one step of the running entry. Returns `None` if it panicked and was rolled back.
    pub(super) fn advance_or_pause(
        &mut self,
        tables: &mut Tables,
    ) -> Result<Option<ApplyStep<Option<ProposalResult>>>, String> {
        if self.running.as_ref().is_some_and(|running| running.command.is_none()) {
            return self.advance(tables).map(Some);
        }
        tables.begin_step();
        let stepped = catch_panic(|| {
            let step = self.advance(tables);
            let running = self.running.as_mut().expect("a command is running");
            self.containment.run_hook(Task::Command, &running.committed.entry.data);
            running.is_partly_applied |= matches!(step, Ok(ApplyStep::More));
            step
        });
        match stepped {
            Ok(step) => {
                tables.commit_step();
                if let Ok(ApplyStep::Done(Some(ProposalResult::Model(reply)))) = &step {
                    self.publish(reply, tables);
                }
                step.map(Some)
            }
            Err(message) => {
                self.roll_back(tables);
                self.pause_after_panic(message).map(|()| None)
            }
        }
    }

    /// Continues the running entry as the staged command that it has assembled.
    pub(super) fn continue_as_staged(&mut self, staged: AssembledCommand) -> Result<(), String> {
        let running = self.running.as_mut().expect("a command is running");
        // Assembling the command has removed its chunks from the tables.
        running.is_partly_applied = true;
        catch_panic(|| running.continue_as_staged(staged))
            .unwrap_or_else(|message| self.pause_after_panic(message))
    }

    /// Publishes an applied command. A watcher may already have seen part of it when this panics, so the
    /// command stays applied.
    fn publish(&mut self, reply: &quorate_models::CommandResult, tables: &mut Tables) {
        let published = catch_panic(|| {
            self.models.publish(reply);
            self.containment.run_hook(Task::Publish, &[]);
        });
        if let Err(message) = published {
            self.containment.outputs.push(Task::Publish.report_panic(&message));
            self.roll_back(tables);
        }
    }

    /// Undoes the open step, if any, and rebuilds the models' caches and feeds from the tables.
    fn roll_back(&mut self, tables: &mut Tables) {
        if planted!(KeepPanickedChanges) {
            tables.commit_step();
        }
        tables.roll_back_step();
        self.models.reopen(tables);
    }

    // ---- Pauses ----

    fn pause_after_panic(&mut self, message: String) -> Result<(), String> {
        self.containment.outputs.push(Task::Command.report_panic(&message));
        self.pause(message)
    }

    /// Abandons the running entry and pauses in front of it.
    fn pause(&mut self, reason: String) -> Result<(), String> {
        let running = self.running.take().expect("a command is running");
        let (index, kind) = (running.committed.entry.index, running.kind());
        if self.containment.files.is_none() {
            return Err(format!("applying log entry {index} ({kind}) panicked, which is a bug: {reason}"));
        }
        let fingerprint = crc32c::crc32c(reason.as_bytes());
        self.containment.pause = Some(Pause {
            entry: PausedEntry { index, kind, fingerprint, is_first_attempt: false },
            reason,
            origin: running.envelope.map(|envelope| envelope.origin.member),
            is_partly_applied: running.is_partly_applied,
            is_reported: false,
        });
        self.entries.push_front(running.committed);
        Ok(())
    }

    /// Returns whether [`Self::maintain_containment`] has work, or outputs are waiting.
    pub(super) fn has_containment_work(&self) -> bool {
        let Containment { pause, skips, files, outputs, .. } = &self.containment;
        let has_outdated_file = |files: &PauseFiles| {
            files.replay.is_outdated(self.applied)
                || files.failure.failure().is_some_and(|failure| failure.index <= self.applied)
        };
        !outputs.is_empty()
            || pause
                .as_ref()
                .is_some_and(|pause| !pause.is_reported || skips.contains_key(&pause.entry.index))
            || files.as_ref().is_some_and(has_outdated_file)
    }

    /// Reports or ends a pause, and updates the files. It may block on the disk, so the tables must be
    /// unlocked.
    pub(super) fn maintain_containment(&mut self, out: &mut Vec<StageOutput>) {
        self.report_pause();
        let Containment { pause, skips, .. } = &mut self.containment;
        if let Some(ended) = pause.take_if(|pause| skips.contains_key(&pause.entry.index))
            && ended.is_partly_applied
        {
            return self.fail(format!("{RESTART_TO_SKIP_MESSAGE} {}", ended.entry.index), out);
        }
        let is_applying = self.has_entry_to_apply();
        let Some(files) = &mut self.containment.files else { return };
        if files.failure.failure().is_some_and(|failure| failure.index <= self.applied) {
            files.failure.clear();
        }
        files.replay.record(self.applied, is_applying);
    }

    fn report_pause(&mut self) {
        let Containment { pause: Some(pause), files: Some(files), outputs, .. } = &mut self.containment
        else {
            return;
        };
        if std::mem::replace(&mut pause.is_reported, true) {
            return;
        }
        let index = pause.entry.index;
        let is_first_attempt = files.replay.is_first_attempt(index)
            || files.failure.failure().is_some_and(|failure| failure.index == index)
            || planted!(CountReplayAsFirstAttempt);
        pause.entry.is_first_attempt = is_first_attempt && files.failure.save(index, &pause.reason);
        files.replay.finish();
        tracing::error!(
            %index, kind = pause.entry.kind, reason = pause.reason, first_attempt = pause.entry.is_first_attempt,
            "cannot apply a log entry; apply is paused until the entry is skipped or a snapshot replaces it"
        );
        let members = self.snapshot_meta.members.iter().map(|member| member.id).chain(pause.origin).collect();
        outputs.push(LogInput::ApplyPaused { entry: pause.entry.clone(), members }.into());
    }

    /// Fails the local requests that wait for the pause to end.
    pub(super) fn reject_waiting_requests(&mut self, out: &mut Vec<StageOutput>) {
        let Some(pause) = &self.containment.pause else { return };
        let error = RequestError::ApplyPaused { index: pause.entry.index };
        let envelopes = self.entries.iter().filter_map(|committed| envelope_of(&committed.entry)?.ok());
        for origin in envelopes.map(|envelope| envelope.origin) {
            if origin.member == self.config.identity.member && origin.run_id == self.config.run_id {
                out.push(Effect::Respond { seq: origin.seq, outcome: Err(error.clone()) }.into());
            }
        }
        for seq in std::mem::take(&mut self.reads).into_values().flatten() {
            out.push(Effect::RespondRead { seq, outcome: Err(error.clone()) }.into());
        }
    }

    /// Drops the pause and the entries that a snapshot at `index` supersedes.
    pub(super) fn discard_entries_through(&mut self, index: LogIndex) {
        self.drop_leader_state_if_paused();
        self.entries.retain(|committed| committed.entry.index > index);
        self.containment.skips.retain(|skipped, _| *skipped > index);
        self.containment.pause = None;
    }

    // ---- Work other than commands ----

    /// Runs `work` on the leader's state, if there is one. A panic discards that state.
    pub(super) fn with_leader_state(&mut self, work: impl FnOnce(&mut Self)) {
        if self.leading.is_none() {
            return;
        }
        let worked = catch_panic(|| {
            work(self);
            self.containment.run_hook(Task::LeaderState, &[]);
        });
        if let Err(message) = worked {
            self.containment.outputs.push(Task::LeaderState.report_panic(&message));
            self.drop_leader_state(true);
        }
    }

    /// Stops the leader's deadlines during a pause, because clients cannot renew their leases.
    pub(super) fn drop_leader_state_if_paused(&mut self) {
        if self.containment.is_paused() {
            self.drop_leader_state(false);
        }
    }

    fn drop_leader_state(&mut self, has_panicked: bool) {
        self.queries.clear();
        if let Some(leading) = self.leading.take() {
            let dropped = LogInput::LeaderStateDropped { term: leading.term, has_panicked };
            self.containment.outputs.push(dropped.into());
        }
    }

    /// Returns whether background work may run. Recovering from its panic discards the models' caches, which
    /// a running command needs.
    pub(super) fn may_run_background_work(&self) -> bool {
        self.running.is_none()
            && !self.containment.has_partial_command()
            && !self.containment.background_backoff.is_waiting(self.now)
    }

    /// Runs one slice of the models' background work, and rolls it back if it panics.
    pub(super) fn run_background_slice(&mut self, tables: &mut Tables, records_max: usize) {
        tables.begin_step();
        let worked = catch_panic(|| {
            self.models.run_background_work(tables, records_max);
            self.containment.run_hook(Task::BackgroundWork, &[]);
        });
        match worked {
            Ok(()) => tables.commit_step(),
            Err(message) => {
                self.roll_back(tables);
                self.containment.outputs.push(Task::BackgroundWork.report_panic(&message));
                self.containment.background_backoff.record_panic(self.now);
            }
        }
    }

    /// Starts a checkpoint if one is due and allowed. A panic leaves the memtable as it is.
    pub(super) fn try_start_checkpoint(&mut self, out: &mut Vec<StageOutput>) {
        let containment = &self.containment;
        if !self.is_checkpoint_due()
            || containment.has_partial_command()
            || (!containment.ends_early && containment.skips.values().any(|is_skipped| *is_skipped))
            || containment.checkpoint_backoff.is_waiting(self.now)
        {
            return;
        }
        let store = self.store.clone();
        // The guard outlives the panic, which would otherwise poison the lock.
        let mut tables = store.write();
        if let Err(message) = catch_panic(|| self.start_checkpoint(&mut tables, out)) {
            out.extend([Task::Checkpoint.report_panic(&message), LogInput::CheckpointPanicked.into()]);
            self.containment.checkpoint_backoff.record_panic(self.now);
        }
    }
}
