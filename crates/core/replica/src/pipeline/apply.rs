//! The apply stage, which applies committed commands to the tables in order and reports their results.
//!
//! Invariants:
//!
//! - Each command is applied exactly once, in log order. The visible index is published only between
//!   commands, and before any response that depends on it is sent.
//! - The stage blocks only to load an on-disk body that a command needs.
//! - A checkpoint is taken between commands, so it represents exactly one applied index for all models.
//! - A panic in a model is contained; see `pausing`.

mod erasure;
mod pausing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_consensus::Membership;
use quorate_ids::{LogIndex, MemberId, MemberIdentity, Monotonic, RequestOrigin, Revision, Term, WallTime};
use quorate_models::keys::tables::HISTORY;
use quorate_models::{
    ApplyCursor, ApplyRejection, ApplyStep, ChangeFeeds, CommandResult as ModelReply, EntryTimestamps,
    LeaderStates, Models, QueryResult, staged,
};
use quorate_store::{BodyError, BodyLocation, CheckpointMeta, Pin, Store, Tables};

use self::erasure::ErasureWatch;
use self::pausing::Containment;
pub(crate) use self::pausing::PauseFiles;
use super::counters::ApplyCounters;
use super::divergence::is_compared;
use super::repair::{REPAIR_JOB_TIMEOUT_NANOS, RepairOutcome};
use super::running_entry::RunningEntry;
use super::snapshot_meta::SnapshotMeta;
use super::{CurrentTime, LeaderQuery};
use crate::command_kinds::{CommandKinds, non_empty_tables};
use crate::frame::{Frame, Priority, SnapshotId};
use crate::membership::MemberList;
use crate::mutants::planted;
use crate::pipeline::{
    ApplyInput, CheckpointInput, Effect, LogInput, StageInput, StageOutput, TransferInput,
};
use crate::request::{AppliedResult, ProposalResult, RequestError, VisibleState};

/// The maximum number of commands applied per acquisition of the tables' lock.
const COMMANDS_PER_LOCK_MAX: usize = 64;
/// The limits on the number and total size of entries that count as brief work. For more than that, waking
/// the apply thread is worth its cost.
const BRIEF_ENTRIES_MAX: usize = 32;
const BRIEF_BYTES_MAX: usize = 32 * 1024;
/// The limits on the number of records in one slice of the models' background work. A slice is small because
/// commands wait for it, but large enough to keep up with their writes.
const BACKGROUND_RECORDS_MIN: usize = 192;
const BACKGROUND_RECORDS_MAX: usize = 1024;
const BYTES_PER_BACKGROUND_RECORD: usize = 8;

/// How long a command waits for records under repair. It exceeds the time for which peers are asked for one
/// record.
const REPAIR_TIMEOUT_NANOS: u64 = REPAIR_JOB_TIMEOUT_NANOS + 10_000_000_000;
/// The interval at which a pending repair is requested again, because the request may have been rejected as
/// over the limit.
const REPAIR_RETRY_NANOS: u64 = 1_000_000_000;
/// The maximum number of times that one command waits for corrupt records.
const REPAIR_WAITS_MAX: u32 = 16;

/// The thresholds that trigger a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointThresholds {
    /// A checkpoint is due when the memtable reaches this size.
    pub memtable_bytes: u64,
    /// A checkpoint is due after this many entries.
    pub entries: u64,
    /// A checkpoint is due after this many bytes of entries, even if they changed nothing, because the log is
    /// retained from the last checkpoint on.
    pub log_bytes: u64,
    /// No writes are admitted while the memtables have less free capacity than this.
    pub memtable_free_bytes_min: u64,
}

/// The configuration of the apply stage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyConfig {
    pub identity: MemberIdentity,
    /// Identifies this run of the process, and changes with every restart; see [`RequestOrigin`].
    pub run_id: u64,
    pub checkpoint: CheckpointThresholds,
    /// The command kinds that this binary supports.
    pub kinds: CommandKinds,
}

/// The amount of work that an iteration may do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WorkBudget {
    Brief,
    Unlimited,
}

/// The state of a command that is waiting for corrupt records to be repaired.
struct RepairWait {
    remaining: BTreeSet<BodyLocation>,
    /// A record that could not be repaired, or not in time.
    lost: Option<BodyLocation>,
    deadline: Monotonic,
    next_retry: Monotonic,
}

/// The state that this member maintains while it leads a term.
struct LeaderTerm {
    term: Term,
    /// Whether an entry of this term has been applied.
    has_applied_entry: bool,
    model_leaders: LeaderStates,
}

/// The stage that applies committed commands.
pub struct ApplyStage {
    config: ApplyConfig,
    store: Store,
    models: Models,
    snapshot_meta: SnapshotMeta,
    applied: LogIndex,
    term: Term,
    queue: VecDeque<ApplyInput>,
    entries: VecDeque<super::CommittedEntry>,
    running: Option<RunningEntry>,
    reads: BTreeMap<LogIndex, Vec<u64>>,
    checkpointed: LogIndex,
    /// The total size of the entries applied since the last checkpoint was started.
    bytes_since_checkpoint: u64,
    bytes_since_background: usize,
    checkpoint_in_flight: bool,
    checkpoint_requested: bool,
    leading: Option<LeaderTerm>,
    /// The leader queries that are waiting for an index to be applied.
    queries: BTreeMap<LogIndex, Vec<LeaderQuery>>,
    now: Monotonic,
    wall: WallTime,
    /// Set while records that the current command needs are being repaired.
    repair_wait: Option<RepairWait>,
    is_memtable_tight: bool,
    failed: bool,
    counters: ApplyCounters,
    containment: Containment,
    erasures: ErasureWatch,
}

impl ApplyStage {
    pub(crate) fn new(
        config: ApplyConfig,
        store: Store,
        feeds: ChangeFeeds,
        snapshot_meta: SnapshotMeta,
        point: SnapshotId,
    ) -> Self {
        let models = Models::open(&store.read(), feeds);
        Self {
            config,
            store,
            models,
            snapshot_meta,
            applied: point.index,
            term: point.term,
            queue: VecDeque::new(),
            entries: VecDeque::new(),
            running: None,
            reads: BTreeMap::new(),
            checkpointed: point.index,
            bytes_since_checkpoint: 0,
            bytes_since_background: 0,
            checkpoint_in_flight: false,
            checkpoint_requested: false,
            leading: None,
            queries: BTreeMap::new(),
            now: Monotonic::ZERO,
            wall: WallTime::ZERO,
            repair_wait: None,
            is_memtable_tight: false,
            failed: false,
            counters: ApplyCounters::default(),
            containment: Containment::default(),
            erasures: ErasureWatch::default(),
        }
    }

    /// Queues `input` for [`Self::work`]. Checkpoint completions, repair outcomes and skip requests take
    /// effect immediately, because queued work may be waiting for them.
    pub fn step(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::CheckpointDone(durable) => {
                self.checkpoint_in_flight = false;
                match durable {
                    Some(index) => self.checkpointed = self.checkpointed.max(index),
                    // The checkpoint was abandoned, so request another.
                    None => self.checkpoint_requested = true,
                }
            }
            ApplyInput::Repaired(at, outcome) => self.on_repaired(at, outcome),
            ApplyInput::Hold(held) => self.containment.set_held(held),
            input => {
                if let ApplyInput::Entries(entries) = &input {
                    self.containment.look_ahead(entries);
                }
                self.queue.push_back(input);
            }
        }
    }

    /// Returns whether [`Self::work`] can make progress immediately.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.failed
            && self.repair_wait.as_ref().is_none_or(|repair_wait| repair_wait.lost.is_some())
            && (!self.queue.is_empty()
                || self.has_entry_to_apply()
                || self.has_containment_work()
                || self.has_erasure_work())
    }

    fn has_entry_to_apply(&self) -> bool {
        self.running.is_some() || !(self.entries.is_empty() || self.is_blocked())
    }

    /// Returns whether the next input is small and the tables are unlocked, so that another thread can
    /// process it inline.
    #[must_use]
    pub fn has_brief_work(&self) -> bool {
        // A new leader starts by reading all deadlines, which is not brief.
        let is_new_leader = self.leading.as_ref().is_some_and(|leading| !leading.has_applied_entry);
        if self.failed || is_new_leader || self.running.is_some() || !self.entries.is_empty() {
            return false;
        }
        if self.containment.may_block() {
            return false;
        }
        match self.queue.front() {
            Some(ApplyInput::Reads { .. } | ApplyInput::Queries { .. }) => true,
            Some(ApplyInput::Entries(entries)) => {
                entries.len() <= BRIEF_ENTRIES_MAX
                    && entries.iter().map(|committed| committed.entry.data.len()).sum::<usize>()
                        <= BRIEF_BYTES_MAX
                    && self.store.is_unlocked()
            }
            _ => false,
        }
    }

    /// Returns whether the models have background work for idle time.
    #[must_use]
    pub fn has_background_work(&self) -> bool {
        !self.failed && self.models.has_background_work() && self.may_run_background_work()
    }

    /// Returns whether admission is paused because the memtables are nearly full. Only an iteration detects
    /// that capacity is available again.
    #[must_use]
    pub fn lacks_memtable_capacity(&self) -> bool {
        self.is_memtable_tight
    }

    /// Returns whether a command has been started but not finished.
    #[must_use]
    pub fn is_applying(&self) -> bool {
        self.running.is_some()
    }

    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied
    }

    #[must_use]
    pub fn revision(&self) -> Revision {
        self.models.revision()
    }

    /// Returns the Raft membership as of the applied index.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.snapshot_meta.membership
    }

    /// Returns the member list as of the applied index.
    #[must_use]
    pub fn members(&self) -> &MemberList {
        &self.snapshot_meta.members
    }

    /// Returns the chained hash of all commands ever applied.
    #[must_use]
    pub fn chain(&self) -> u64 {
        self.snapshot_meta.chain
    }

    /// Returns the state that is visible to readers. The driver uses it at startup, before any input.
    #[must_use]
    pub fn visible(&self) -> VisibleState {
        VisibleState { index: self.applied, revision: self.models.revision(), term: self.term }
    }

    /// Runs one slice of the models' background work, which deletes compacted history. Returns the number of
    /// key versions deleted.
    pub fn run_background_work(&mut self) -> u64 {
        if self.failed || !self.may_run_background_work() {
            return 0;
        }
        let store = self.store.clone();
        let mut tables = store.write();
        let before = tables.len(HISTORY);
        let records = std::mem::take(&mut self.bytes_since_background) / BYTES_PER_BACKGROUND_RECORD;
        self.run_background_slice(&mut tables, records.clamp(BACKGROUND_RECORDS_MIN, BACKGROUND_RECORDS_MAX));
        before.saturating_sub(tables.len(HISTORY))
    }

    /// Returns the time at which the stage needs to run even without input.
    #[must_use]
    pub fn next_work_at(&self) -> Option<Monotonic> {
        if self.failed {
            return None;
        }
        if let Some(repair_wait) = &self.repair_wait {
            return Some(repair_wait.deadline.min(repair_wait.next_retry));
        }
        self.leading.as_ref()?.model_leaders.next_deadline(&self.models)
    }

    /// Returns the counters of the last call to [`Self::work`].
    #[must_use]
    pub fn counters(&self) -> &ApplyCounters {
        &self.counters
    }

    /// Performs a bounded amount of work.
    pub fn work(&mut self, now: CurrentTime) -> Vec<StageOutput> {
        self.run_iteration(now, WorkBudget::Unlimited)
    }

    /// Like [`Self::work`], for use when there is [brief work](Self::has_brief_work). It never waits for the
    /// disk. A command that would, or that turns out to be long, is left for [`Self::work`].
    pub fn work_briefly(&mut self, now: CurrentTime) -> Vec<StageOutput> {
        self.run_iteration(now, WorkBudget::Brief)
    }

    fn run_iteration(&mut self, now: CurrentTime, budget: WorkBudget) -> Vec<StageOutput> {
        let mut out = Vec::new();
        self.counters.clear();
        self.now = self.now.max(now.monotonic);
        self.wall = now.wall;
        if self.failed || self.is_waiting_for_repair(&mut out) {
            return out;
        }
        if !self.has_entry_to_apply()
            && let Some(input) = self.queue.pop_front()
        {
            self.process_input(input, &mut out);
        }
        if budget == WorkBudget::Unlimited {
            self.maintain_containment(&mut out);
        }
        let applies = !self.failed && self.has_entry_to_apply();
        if !applies && budget == WorkBudget::Brief {
            self.containment.take_outputs(&mut out);
            return out;
        }
        if applies && let Err(reason) = self.apply_entries(budget, &mut out) {
            self.fail(reason, &mut out);
        }
        self.drop_leader_state_if_paused();
        self.with_leader_state(|stage| stage.request_due_expiries(&mut out));
        self.follow_erasures(&mut out);
        self.try_start_checkpoint(&mut out);
        self.report_memtable_pressure(&mut out);
        self.containment.take_outputs(&mut out);
        self.assert_invariants();
        out
    }

    fn process_input(&mut self, input: ApplyInput, out: &mut Vec<StageOutput>) {
        match input {
            ApplyInput::Entries(entries) => self.entries.extend(entries),
            ApplyInput::Reads { seqs, index } => self.serve_or_queue_reads(seqs, index, out),
            ApplyInput::Queries { queries, index, term } => {
                let is_leader = self.leading.as_ref().is_some_and(|leading| leading.term == term);
                if is_leader {
                    self.queries.entry(index).or_default().extend(queries);
                    self.with_leader_state(|stage| stage.serve_queries(out));
                }
            }
            ApplyInput::Lead { term } => self.become_leader(term),
            ApplyInput::Follow => {
                if !planted!(KeepLeaseClock) {
                    self.leading = None;
                }
                self.queries.clear();
            }
            ApplyInput::RejectWaitingRequests => self.reject_waiting_requests(out),
            ApplyInput::CheckpointNow => self.checkpoint_requested = true,
            ApplyInput::Install { point, generation } => self.install(point, generation, out),
            ApplyInput::CheckpointDone(_) | ApplyInput::Repaired(..) | ApplyInput::Hold(_) => {
                unreachable!("`step` handles these inputs immediately")
            }
        }
    }

    fn fail(&mut self, reason: String, out: &mut Vec<StageOutput>) {
        self.failed = true;
        out.push(LogInput::Failed { reason }.into());
    }

    /// Asserts the invariants that hold between iterations, unless the stage has failed.
    fn assert_invariants(&self) {
        if self.failed {
            return;
        }
        assert!(self.checkpointed <= self.applied, "the checkpoint index must not exceed the applied index");
        assert!(
            self.repair_wait.is_none() || self.running.is_some(),
            "a repair wait requires a running command"
        );
        if let Some(next) = self.running.as_ref().map(|running| &running.committed).or(self.entries.front()) {
            assert_eq!(next.entry.index, self.applied.next(), "entries must be applied without gaps");
        }
        if let Some(index) = self.reads.keys().next() {
            assert!(*index > self.applied, "no read may wait for an index that is already applied");
        }
        assert!(self.queries.is_empty() || self.leading.is_some(), "only a leader may hold queries");
    }

    /// Reports changes in memtable pressure. Admission stops early enough that requests in flight still fit.
    fn report_memtable_pressure(&mut self, out: &mut Vec<StageOutput>) {
        let is_memtable_tight =
            self.store.memtable_free_bytes() < self.config.checkpoint.memtable_free_bytes_min;
        if is_memtable_tight != self.is_memtable_tight {
            self.is_memtable_tight = is_memtable_tight;
            out.push(LogInput::MemtablePressure(is_memtable_tight).into());
        }
    }

    // ---- leader-only work ----

    fn become_leader(&mut self, term: Term) {
        if planted!(KeepLeaseClock)
            && let Some(leading) = &mut self.leading
        {
            leading.term = term;
            return;
        }
        self.leading =
            Some(LeaderTerm { term, has_applied_entry: false, model_leaders: LeaderStates::default() });
        self.with_leader_state(Self::notify_model_leaders);
    }

    /// Reports the current cluster time to the models' leader state, once the first entry of the led term is
    /// applied.
    fn notify_model_leaders(&mut self) {
        if let Some(leading) = &mut self.leading
            && leading.term == self.term
        {
            leading.has_applied_entry = true;
            leading.model_leaders.on_log_applied(&self.store, self.snapshot_meta.cluster_time, self.now);
        }
    }

    fn serve_queries(&mut self, out: &mut Vec<StageOutput>) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.has_applied_entry) else { return };
        let mut responses = Vec::new();
        while let Some(first) = self.queries.first_entry().filter(|first| *first.key() <= self.applied) {
            for LeaderQuery { origin, query } in first.remove() {
                let Some(result) = leading.model_leaders.query(origin, query, self.now) else { continue };
                self.counters.count_query(query, result);
                responses.push((origin, result));
            }
        }
        out.extend(route_query_results(self.config.identity, self.config.run_id, responses));
    }

    fn request_due_expiries(&mut self, out: &mut Vec<StageOutput>) {
        let Some(LeaderTerm { term, model_leaders, .. }) = &mut self.leading else { return };
        while let Some((model, command)) =
            model_leaders.next_due_command(&self.models, *term, self.now, self.wall)
        {
            out.push(LogInput::Expire { term: *term, model, command }.into());
        }
    }

    fn serve_or_queue_reads(&mut self, seqs: Vec<u64>, index: LogIndex, out: &mut Vec<StageOutput>) {
        if index <= self.applied || planted!(ReadBeforeApply) {
            out.extend(read_responses(seqs, self.applied));
        } else {
            self.reads.entry(index).or_default().extend(seqs);
        }
    }

    /// Completes the reads whose index has become visible.
    fn complete_reads(&mut self, out: &mut Vec<StageOutput>) {
        while let Some(first) = self.reads.first_entry().filter(|first| *first.key() <= self.applied) {
            out.extend(read_responses(first.remove(), self.applied));
        }
    }

    // ---- applying ----

    fn apply_entries(&mut self, budget: WorkBudget, out: &mut Vec<StageOutput>) -> Result<(), String> {
        let before = self.applied;
        let pin = Arc::new(self.store.pin());
        let mut responses = Vec::new();
        let (mut needed, mut staged_command) = (Vec::new(), None);
        {
            let store = self.store.clone();
            let mut tables = store.write();
            let commands_max = if self.containment.records_each_entry() { 1 } else { COMMANDS_PER_LOCK_MAX };
            for _ in 0..commands_max {
                if self.running.is_none() && !self.start_next_entry(&mut tables)? {
                    break;
                }
                if budget == WorkBudget::Brief && self.running.as_ref().is_some_and(RunningEntry::is_staged) {
                    break;
                }
                let Some(step) = self.advance_or_pause(&mut tables)? else { break };
                match step {
                    ApplyStep::Done(Some(ProposalResult::Model(ModelReply::Staged(
                        staged::StagedResult::Assembled(assembled),
                    )))) => {
                        staged_command = Some(assembled);
                        break;
                    }
                    ApplyStep::Done(reply) => {
                        let previous = self.snapshot_meta.cluster_time;
                        self.finish(reply, &pin, &mut responses);
                        let is_latest = self.entries.is_empty();
                        if is_compared(self.applied, previous..self.snapshot_meta.cluster_time, is_latest) {
                            let hash = state_hash(self.config.kinds, &tables, self.snapshot_meta.chain);
                            out.push(LogInput::Hashed { index: self.applied, hash }.into());
                        }
                    }
                    ApplyStep::More => break,
                    ApplyStep::NeedBodies(locations) => {
                        assert!(
                            !locations.is_empty(),
                            "a waiting command must name the bodies that it needs"
                        );
                        needed = locations;
                        break;
                    }
                }
            }
        }
        // In a brief iteration nothing is loaded. The command has changed nothing, and requests the bodies
        // again later.
        if budget == WorkBudget::Unlimited {
            self.load_bodies(&needed, out)?;
        }
        if let Some(staged_command) = staged_command {
            // The staged command may be large, so decode it without holding the lock.
            self.continue_as_staged(staged_command)?;
        }
        if self.applied == before {
            return Ok(());
        }
        if planted!(RespondBeforeVisible) {
            out.append(&mut responses);
        }
        out.push(Effect::Visible(self.visible()).into());
        out.append(&mut responses);
        self.complete_reads(out);
        out.push(LogInput::Applied { index: self.applied }.into());
        self.with_leader_state(|stage| {
            stage.notify_model_leaders();
            stage.serve_queries(out);
        });
        Ok(())
    }

    fn advance(
        &mut self,
        tables: &mut quorate_store::Tables,
    ) -> Result<ApplyStep<Option<ProposalResult>>, String> {
        let running = self.running.as_mut().expect("a command is running");
        let Some(envelope) = &running.envelope else { return Ok(ApplyStep::Done(None)) };
        if running.is_skipped {
            let rejection = ApplyRejection::Skipped { index: running.committed.entry.index };
            return Ok(ApplyStep::Done(Some(ProposalResult::Model(ModelReply::Rejected(rejection)))));
        }
        let Some(command) = &running.command else {
            let decision =
                running.committed.decision.as_ref().expect("the log loop decided the membership request");
            self.snapshot_meta.members = decision.members.clone();
            self.snapshot_meta.membership = decision.membership.clone();
            return Ok(ApplyStep::Done(Some(ProposalResult::Members(decision.members.to_vec()))));
        };
        let timestamps = EntryTimestamps {
            index: running.committed.entry.index,
            term: running.committed.entry.term,
            cluster_time: envelope.cluster_time,
            wall_time: envelope.wall_time,
        };
        let differs = planted!(ApplyDifferently) && self.config.identity.member == MemberId(2);
        let step = self.models.apply(tables, command, &timestamps, &mut running.cursor);
        if (planted!(ApplyTwice) || differs)
            && matches!(step, ApplyStep::Done(_))
            && timestamps.index.0.is_multiple_of(64)
        {
            let mut again = ApplyCursor { loaded: running.cursor.loaded.clone(), ..ApplyCursor::default() };
            self.models.apply(tables, command, &timestamps, &mut again);
        }
        Ok(step.map(|reply| Some(ProposalResult::Model(reply))))
    }

    fn finish(&mut self, reply: Option<ProposalResult>, pin: &Arc<Pin>, responses: &mut Vec<StageOutput>) {
        let RunningEntry { committed, envelope, command, cursor, .. } =
            self.running.take().expect("a command is running");
        let entry = &committed.entry;
        assert_eq!(entry.index, self.applied.next(), "entries must be applied without gaps");
        self.applied = entry.index;
        self.term = entry.term;
        self.bytes_since_background += entry.data.len();
        self.bytes_since_checkpoint += entry.data.len() as u64;
        self.snapshot_meta.chain = extend_chain(self.snapshot_meta.chain, &entry.data);
        let Some(envelope) = envelope else { return };
        self.snapshot_meta.cluster_time = self.snapshot_meta.cluster_time.max(envelope.cluster_time);
        self.snapshot_meta.wall_time = self.snapshot_meta.wall_time.max(envelope.wall_time);
        if let (Some(command), Some(ProposalResult::Model(reply))) = (&command, &reply) {
            self.erasures.is_current &= !matches!(reply, ModelReply::Erasure(_));
            self.counters.count(command, reply);
            self.counters.count_work(self.applied, &cursor.budget, reply);
            self.with_leader_state(|stage| {
                let Some(LeaderTerm { term, model_leaders, .. }) = &mut stage.leading else { return };
                let applied_at = (*term, envelope.cluster_time);
                let decided = model_leaders.on_command_applied(command, reply, applied_at, stage.now);
                responses.extend(route_query_results(stage.config.identity, stage.config.run_id, decided));
            });
        }
        let RequestOrigin { member, run_id, seq } = envelope.origin;
        if member == self.config.identity.member
            && run_id == self.config.run_id
            && let Some(reply) = reply
        {
            let rejection = committed.decision.and_then(|decision| decision.outcome.err());
            let outcome = match (rejection, reply) {
                (Some(reason), _) => Err(RequestError::Rejected { reason }),
                (None, ProposalResult::Model(ModelReply::Rejected(reason))) => {
                    Err(RequestError::RejectedByApply { reason })
                }
                (None, reply) => {
                    Ok(AppliedResult { index: self.applied, term: self.term, reply, pin: pin.clone() })
                }
            };
            responses.push(Effect::Respond { seq, outcome }.into());
        }
    }

    /// Loads the bodies that the running command requested. Corrupt ones are first repaired from a peer. The
    /// command then requests them again, because a repair changes their location.
    fn load_bodies(&mut self, needed: &[BodyLocation], out: &mut Vec<StageOutput>) -> Result<(), String> {
        if needed.len() > 1 {
            self.store.prefetch(needed);
        }
        let mut corrupt = BTreeSet::new();
        for &at in needed {
            let running = self.running.as_mut().expect("a command is running");
            match self.store.load(at) {
                Ok(body) => {
                    running.cursor.loaded.insert(at, body);
                }
                Err(BodyError::Corrupt { .. }) if running.repair_waits < REPAIR_WAITS_MAX => {
                    corrupt.insert(at);
                }
                Err(error) => return Err(self.unreadable_record_error(&error)),
            }
        }
        if corrupt.is_empty() {
            return Ok(());
        }
        self.running.as_mut().expect("a command is running").repair_waits += 1;
        out.extend(
            corrupt.iter().map(|&at| StageOutput::ToStage(StageInput::Transfer(TransferInput::Repair(at)))),
        );
        let (deadline, next_retry) = (self.now.plus(REPAIR_TIMEOUT_NANOS), self.now.plus(REPAIR_RETRY_NANOS));
        self.repair_wait = Some(RepairWait { remaining: corrupt, lost: None, deadline, next_retry });
        Ok(())
    }

    fn unreadable_record_error(&self, reason: &dyn std::fmt::Display) -> String {
        let index = self.applied.next();
        format!("log entry {index} needs a record that cannot be read or repaired: {reason}")
    }

    /// Records the outcome of a repair. A command that was waiting for it continues, or fails, immediately.
    fn on_repaired(&mut self, at: BodyLocation, outcome: RepairOutcome) {
        let Some(repair_wait) = &mut self.repair_wait else { return };
        match outcome {
            RepairOutcome::Busy => {}
            RepairOutcome::Done => {
                repair_wait.remaining.remove(&at);
            }
            RepairOutcome::Lost if repair_wait.remaining.contains(&at) => repair_wait.lost = Some(at),
            RepairOutcome::Lost => {}
        }
        if repair_wait.remaining.is_empty() {
            self.repair_wait = None;
        }
    }

    /// Returns whether the running command is waiting for repairs. Fails the stage if a record is lost.
    fn is_waiting_for_repair(&mut self, out: &mut Vec<StageOutput>) -> bool {
        let Some(repair_wait) = &mut self.repair_wait else { return false };
        if self.now >= repair_wait.deadline {
            repair_wait.lost = repair_wait.lost.or(repair_wait.remaining.first().copied());
        }
        if let Some(at) = repair_wait.lost {
            let reason =
                format!("segment {:08x} at offset {}: no other member has it", at.segment, at.offset);
            self.fail(self.unreadable_record_error(&reason), out);
        } else if self.now >= repair_wait.next_retry {
            repair_wait.next_retry = self.now.plus(REPAIR_RETRY_NANOS);
            out.extend(
                repair_wait
                    .remaining
                    .iter()
                    .map(|&at| StageOutput::ToStage(StageInput::Transfer(TransferInput::Repair(at)))),
            );
        }
        true
    }

    // ---- checkpoints and snapshots ----

    fn is_checkpoint_due(&self) -> bool {
        if self.failed
            || self.checkpoint_in_flight
            || self.running.is_some()
            || self.applied == LogIndex::ZERO
        {
            return false;
        }
        self.checkpoint_requested
            || self.applied.0 - self.checkpointed.0 >= self.config.checkpoint.entries
            || self.bytes_since_checkpoint >= self.config.checkpoint.log_bytes
            || self.store.memtable_bytes() >= self.config.checkpoint.memtable_bytes
    }

    fn start_checkpoint(&mut self, tables: &mut Tables, out: &mut Vec<StageOutput>) {
        let point = SnapshotId { index: self.applied, term: self.term };
        let meta = CheckpointMeta {
            applied_index: point.index,
            applied_term: point.term,
            metadata: self.snapshot_meta.encode(),
        };
        let Some(frozen) = tables.freeze(meta) else { return };
        self.checkpoint_requested = false;
        self.checkpoint_in_flight = true;
        self.bytes_since_checkpoint = 0;
        out.push(CheckpointInput { frozen, point, membership: self.snapshot_meta.membership.clone() }.into());
    }

    fn install(&mut self, point: SnapshotId, generation: u64, out: &mut Vec<StageOutput>) {
        assert!(!self.has_entry_to_apply(), "a snapshot must be installed between commands");
        self.discard_entries_through(point.index);
        assert!(point.index > self.applied, "a snapshot must be ahead of the applied index");
        match self.switch_to(point, generation) {
            Ok(snapshot_meta) => self.snapshot_meta = snapshot_meta,
            Err(reason) => return self.fail(format!("cannot install the snapshot: {reason}"), out),
        }
        self.models = Models::open(&self.store.read(), self.models.feeds());
        self.erasures = ErasureWatch::default();
        self.applied = point.index;
        self.term = point.term;
        self.checkpointed = point.index;
        self.bytes_since_checkpoint = 0;
        self.checkpoint_in_flight = false;
        out.push(Effect::Visible(self.visible()).into());
        let timestamps = (self.snapshot_meta.cluster_time, self.snapshot_meta.wall_time);
        let non_empty = non_empty_tables(&self.store.read());
        out.push(
            LogInput::Installed {
                point,
                members: self.snapshot_meta.members.clone(),
                timestamps,
                non_empty_tables: non_empty,
            }
            .into(),
        );
        self.complete_reads(out);
    }

    fn switch_to(&self, point: SnapshotId, generation: u64) -> Result<SnapshotMeta, String> {
        let meta = self.store.replace_with(generation).map_err(|error| error.to_string())?.meta;
        let snapshot_meta = SnapshotMeta::decode(&meta.metadata).map_err(|error| error.to_string())?;
        if meta.applied_index != point.index || meta.applied_term != point.term {
            return Err(format!(
                "the snapshot has index {}, but {} was expected",
                meta.applied_index, point.index
            ));
        }
        Ok(snapshot_meta)
    }
}

/// Returns a hash of the tables and of all commands applied so far. Members that have not diverged have equal
/// hashes at equal indexes.
fn state_hash(kinds: CommandKinds, tables: &Tables, chain: u64) -> u64 {
    kinds.table_hashes(tables).fold(chain, |hash, table_hash| {
        (hash ^ table_hash as u64 ^ (table_hash >> 64) as u64)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .rotate_left(31)
    })
}

fn read_responses(seqs: Vec<u64>, index: LogIndex) -> impl Iterator<Item = StageOutput> {
    seqs.into_iter().map(move |seq| Effect::RespondRead { seq, outcome: Ok(index) }.into())
}

/// Routes query results to local clients, or to the members that forwarded the queries, with one frame per
/// member.
fn route_query_results(
    identity: MemberIdentity,
    run_id: u64,
    responses: Vec<(RequestOrigin, QueryResult)>,
) -> impl Iterator<Item = StageOutput> {
    let mut local = Vec::new();
    let mut others: BTreeMap<(MemberId, u64), Vec<_>> = BTreeMap::new();
    for (RequestOrigin { member, run_id: origin_run_id, seq }, result) in responses {
        if member == identity.member && origin_run_id == run_id {
            local.push(Effect::RespondQuery { seq, outcome: Ok(result) }.into());
        } else {
            others.entry((member, origin_run_id)).or_default().push((seq, result));
        }
    }
    let sent = others.into_iter().map(|((to, run_id), responses)| {
        let frame = Frame::QueryResults { run_id, results: responses }.encode();
        StageOutput::Effect(Effect::Send { to, priority: Priority::Control, frame })
    });
    local.into_iter().chain(sent)
}

/// Extends the running hash of all applied commands. Equal logs have equal hashes.
fn extend_chain(chain: u64, data: &[u8]) -> u64 {
    let low = crc32c::crc32c_append(chain as u32, data);
    let high = crc32c::crc32c_append((chain >> 32) as u32 ^ data.len() as u32, data);
    (u64::from(high) << 32 | u64::from(low)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}
