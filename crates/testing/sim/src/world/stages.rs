//! Steps the pipeline stages of the simulated members and routes their outputs.

use quorate_ids::LogIndex;
use quorate_models::{QueryResult, table_hashes};
use quorate_replica::VisibleState;
use quorate_replica::pipeline::{
    ApplyInput, Effect, LogInput, RepairOutcome, Stage, StageInput, StageOutput, TransferInput,
};
use quorate_store::{Tables, Unpaced};

use super::clients::ClientResponse;
use super::{MILLI, World, WorldEvent, memory};
use crate::oracle::{CheckResult, ensure};

/// The interval between checks for background work, retries on a full disk and transfer timeouts.
const BACKGROUND_INTERVAL_NANOS: u64 = 200 * MILLI;
/// The maximum delay of a hand-off between two threads.
const HAND_OFF_NANOS_MAX: u64 = 20_000;
/// The amount by which the memtables may exceed their limit. Committed entries are applied even if the
/// memtables are full, so this allows for the entries that were already in flight.
const MEMTABLE_OVERSHOOT_BYTES: u64 = 16 << 20;
/// The CPU time of one step.
const STEP_NANOS: u64 = 3_000;

impl World {
    /// Schedules a stage to wake at `at`, unless it is already scheduled to wake earlier.
    pub(super) fn wake_at(&mut self, member: usize, epoch: u64, stage: Stage, at: u64) {
        let now = self.events.now();
        let Some(running) = &mut self.nodes[member].running else { return };
        let queue = running.queue(stage);
        let at = at.max(queue.busy_until).max(now);
        if queue.wake_at.is_some_and(|scheduled| scheduled <= at) {
            return;
        }
        queue.wake_at = Some(at);
        self.events.schedule_at(at, WorldEvent::Wake { member, epoch, stage });
    }

    pub(super) fn enqueue_input(&mut self, member: usize, input: StageInput) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let epoch = node.epoch;
        let Some(running) = &mut node.running else { return Ok(()) };
        let stage = input.stage();
        let queue = running.queue(stage);
        queue.waiting.push_back(input);
        let limit = memory::inputs_max(stage);
        ensure!(
            queue.waiting.len() <= limit,
            "more than {limit} inputs are queued for {stage:?} of member {member}"
        );
        self.wake_at(member, epoch, stage, now);
        Ok(())
    }

    /// Decides whether a stage runs inline on the thread that feeds it. In every third seed it usually does.
    fn runs_inline(&mut self) -> bool {
        self.options.seed.is_multiple_of(3) && !self.rng.one_in(4)
    }

    /// Passes an input to another stage of the same member, at time `at` or slightly later.
    pub(super) fn hand_off(&mut self, member: usize, at: u64, input: StageInput) {
        let epoch = self.nodes[member].epoch;
        let stage = input.stage();
        let is_inline = matches!(stage, Stage::Log | Stage::Apply) && self.runs_inline();
        let at = if is_inline { at } else { at + self.rng.below(HAND_OFF_NANOS_MAX) };
        // Inputs for one stage keep their order, as in a queue.
        let Some(running) = &mut self.nodes[member].running else { return };
        let last = &mut running.last_hand_off_at[stage as usize];
        *last = at.max(*last + 1);
        let at = *last;
        self.events.schedule_at(at, WorldEvent::HandOff { member, epoch, input });
    }

    pub(super) fn wake(&mut self, member: usize, epoch: u64, stage: Stage) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        if node.epoch != epoch {
            return Ok(());
        }
        let paused_until = node.paused_until;
        let Some(running) = &mut node.running else { return Ok(()) };
        let queue = running.queue(stage);
        if queue.wake_at != Some(now) {
            return Ok(());
        }
        queue.wake_at = None;
        let ready_at = queue.busy_until.max(paused_until);
        if ready_at > now {
            self.wake_at(member, epoch, stage, ready_at);
            return Ok(());
        }
        self.hash.add_number((member as u64) << 8 | stage as u64);
        node.disk.settle(now);
        node.disk.begin_step(now + STEP_NANOS);
        match stage {
            Stage::Log => self.step_log(member),
            Stage::Writer => self.step_writer(member),
            Stage::Apply => self.step_apply(member),
            Stage::Checkpoint => self.step_checkpoint(member),
            Stage::Transfer => self.step_transfer(member),
        }?;
        self.check_memory(member)
    }

    /// Marks a stage as busy for the duration of the step that just ran, and returns the time at which that
    /// step ends.
    fn mark_busy(&mut self, member: usize, stage: Stage) -> u64 {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let until = node.disk.busy_until();
        let epoch = node.epoch;
        if let Some(running) = &mut node.running {
            running.queue(stage).busy_until = until;
        }
        let wrote = until > now + STEP_NANOS;
        if wrote && let Some((kind, down_nanos)) = node.crash_on_write.take() {
            let at = self.rng.between(now, until);
            self.events.schedule_at(at, WorldEvent::Crash { member, epoch, kind, down_nanos });
        }
        until
    }

    // ---- Log loop ----

    fn step_log(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let time = node.now(now);
        let running = node.running.as_mut().expect("only a running member's stages are stepped");
        let memory_scope = memory::owner(member, Stage::Log as usize).enter();
        for input in running.queues[Stage::Log as usize].waiting.drain(..) {
            if let StageInput::Log(input) = input {
                running.stages.log_loop.step(input, time);
            }
        }
        let outputs = running.stages.log_loop.run_iteration(time);
        let wait = running.stages.log_loop.next_iteration_at().since(time.monotonic);
        drop(memory_scope);
        let at = self.mark_busy(member, Stage::Log);
        let epoch = self.nodes[member].epoch;
        self.route_outputs(member, at, Stage::Log, outputs)?;
        // The member's clock may run slow, so add a margin to avoid waking it too early.
        self.wake_at(member, epoch, Stage::Log, now + wait + wait / 500 + 1);
        Ok(())
    }

    // ---- Routing between stages ----

    /// Routes the outputs of a stage's step, which ends at time `at`.
    fn route_outputs(
        &mut self,
        member: usize,
        at: u64,
        from: Stage,
        outputs: Vec<StageOutput>,
    ) -> CheckResult {
        let epoch = self.nodes[member].epoch;
        for output in outputs {
            match output {
                StageOutput::ToStage(input) => {
                    self.check_input(member, from, &input)?;
                    self.hand_off(member, at, input);
                }
                StageOutput::Effect(effect) => self.handle_effect(member, at, effect)?,
            }
            if self.nodes[member].epoch != epoch {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Checks an input that one stage passes to another, because it reveals the member's internal state.
    fn check_input(&mut self, member: usize, from: Stage, input: &StageInput) -> CheckResult {
        match input {
            StageInput::Log(input) => self.check_log_input(member, input),
            StageInput::Writer(batch) => self.check_proposed_kinds(member, batch),
            StageInput::Apply(ApplyInput::Entries(entries)) => {
                for committed in entries {
                    self.check_kind_supported(member, &committed.entry)?;
                    let now = self.events.now();
                    self.oracle_at(member).check_committed(member, &committed.entry, now)?;
                }
                self.check_erasure_reports()?;
                self.check_promotions()
            }
            StageInput::Apply(ApplyInput::Repaired(location, outcome)) => {
                self.trace(|| format!("m{member} {location:?}: {outcome:?}"));
                self.count(match outcome {
                    RepairOutcome::Done => "record: repaired",
                    RepairOutcome::Lost => "record: lost",
                    RepairOutcome::Busy => "record: too many concurrent repairs",
                });
                Ok(())
            }
            StageInput::Transfer(TransferInput::Repair(_)) => {
                self.count(if from == Stage::Apply {
                    "record: corruption detected by a command"
                } else {
                    "record: corruption detected by a rewrite"
                });
                Ok(())
            }
            StageInput::Transfer(input) => {
                if matches!(input, TransferInput::Fetch { .. }) {
                    self.count("snapshot: fetch started");
                }
                if !matches!(input, TransferInput::Frame { .. }) {
                    self.trace(|| format!("m{member} transfer: {input:?}"));
                }
                Ok(())
            }
            StageInput::Apply(_) | StageInput::Checkpoint(_) => Ok(()),
        }
    }

    fn check_log_input(&mut self, member: usize, report: &LogInput) -> CheckResult {
        match report {
            LogInput::Installed { point, .. } => {
                self.check_installed_snapshot(member)?;
                self.check_erased(member)?;
                self.count("snapshot: installed");
                self.count_outdated_snapshot(member, point.index);
                self.trace(|| format!("m{member} installed a snapshot at {}", point.index));
            }
            LogInput::Checkpointed { point, .. } => {
                self.count("checkpoint: durable");
                if let Some(running) = &mut self.nodes[member].running {
                    running.checkpoint = point.index;
                }
            }
            LogInput::SnapshotFetched { from, point, .. } => {
                self.count("snapshot: fetched");
                if let Some(running) = &mut self.nodes[member].running {
                    running.fetched_from = Some(*from);
                }
                self.trace(|| format!("m{member} fetched the snapshot at {} from {from}", point.index));
            }
            LogInput::SnapshotNoSpace { point, bytes, free_bytes } => {
                self.count("snapshot: not enough space");
                self.trace(|| {
                    format!("m{member}: snapshot at {}: {bytes} bytes, {free_bytes} free", point.index)
                });
            }
            LogInput::SnapshotFailed { from, point } => {
                self.count("snapshot: abandoned");
                self.trace(|| format!("m{member} abandoned the snapshot at {} from {from}", point.index));
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_effect(&mut self, member: usize, at: u64, effect: Effect) -> CheckResult {
        match effect {
            Effect::Send { to, priority, frame } => self.send(member, to, priority, frame),
            Effect::Respond { seq, outcome } => {
                if let Ok(applied) = &outcome {
                    self.check_visible(member, applied.index)?;
                }
                let response = match outcome {
                    Ok(applied) => ClientResponse::Applied(Box::new(applied)),
                    Err(error) => ClientResponse::Rejected(error),
                };
                self.deliver_to_client(member, at, seq, response);
            }
            Effect::RespondRead { seq, outcome } => {
                if let Ok(index) = outcome {
                    self.check_visible(member, index)?;
                }
                let response = outcome
                    .map_or_else(ClientResponse::Rejected, |index| ClientResponse::ReadIndex { index });
                self.deliver_to_client(member, at, seq, response);
            }
            Effect::RespondQuery { seq, outcome } => {
                let response = match outcome {
                    Ok(QueryResult::Keys(result)) => ClientResponse::Lease(result),
                    Ok(QueryResult::Tree(nothing) | QueryResult::Staged(nothing)) => match nothing {},
                    Err(error) => ClientResponse::Rejected(error),
                };
                self.deliver_to_client(member, at, seq, response);
            }
            Effect::Visible(visible) => self.on_visible(member, visible)?,
            Effect::Status(status) => self.on_status(member, status)?,
            Effect::Members(list) => {
                if let Some(running) = &mut self.nodes[member].running {
                    running.members = list;
                }
                self.update_routes(member);
            }
            Effect::MembersDurable(list) => self.on_members_durable(member, at, list),
            Effect::RequestMembers(members) => self.request_member_lists(member, &members),
            Effect::ProvisionalPeers(peers) => {
                self.trace(|| {
                    format!(
                        "m{member} admits the provisional peers {:?}",
                        peers.iter().map(|g| g.id).collect::<Vec<_>>()
                    )
                });
                self.count("handshake: provisional peer admitted");
                if let Some(running) = &mut self.nodes[member].running {
                    running.provisional_peers = peers.into_iter().map(|peer| (peer.id, peer)).collect();
                }
            }
            Effect::JoinResponse { request_id, response: reply } => self.on_reply(member, request_id, reply),
            Effect::SendOffer { urls, offer } => self.invite(member, &urls, offer),
            Effect::CorruptFile { file } => {
                self.trace(|| format!("m{member}: {file} is corrupt"));
                self.count("snapshot: corrupt file rewritten");
            }
            Effect::LostLog(lost_log) => {
                let node = &mut self.nodes[member];
                node.disk.begin_step(at);
                ensure!(
                    lost_log.persist(&node.disk.clone()).is_ok() || node.has_io_errors,
                    "member {member} cannot persist that it must not vote"
                );
                node.lost_log_marker_at = node.disk.busy_until();
                self.count("member: lost acknowledged entries");
            }
            Effect::Merge { request_id, offer } => self.abandon_cluster(member, at, request_id, offer)?,
            Effect::Panicked { task, message } => self.on_contained_panic(member, task, &message)?,
            Effect::Removed => self.on_removed_member_exit(member)?,
            Effect::MayStop
            | Effect::Repaired { .. }
            | Effect::Event(_)
            | Effect::RespondLog { .. }
            | Effect::RespondStatistics { .. } => {}
        }
        Ok(())
    }

    /// Checks the state that a member publishes to readers: it must never regress, and it must already be
    /// applied.
    fn on_visible(&mut self, member: usize, visible: VisibleState) -> CheckResult {
        let Some(running) = &mut self.nodes[member].running else { return Ok(()) };
        let before = std::mem::replace(&mut running.visible, visible);
        ensure!(
            visible.index >= before.index
                && visible.revision >= before.revision
                && visible.term >= before.term,
            "member {member} published {visible:?} after {before:?}"
        );
        let applied = running.stages.apply.applied_index();
        ensure!(
            visible.index <= applied,
            "member {member} published {visible:?} but has only applied {applied}"
        );
        Ok(())
    }

    /// Checks that `index` is visible to readers, because a client that receives a response may immediately
    /// read its effect.
    fn check_visible(&self, member: usize, index: LogIndex) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        ensure!(
            index <= running.visible.index,
            "member {member} responded with index {index} before it was visible to readers: {:?}",
            running.visible
        );
        Ok(())
    }

    fn on_status(&mut self, member: usize, status: quorate_replica::ReplicaStatus) -> CheckResult {
        self.trace(|| format!("m{member} {status:?}"));
        if status.is_leader {
            let id = self.id_of(member);
            let cluster = self.nodes[member].oracle_cluster();
            let first = *self.leaders.entry((cluster, status.term.0)).or_insert(id);
            ensure!(first == id, "members {first} and {id} are both leader in term {}", status.term);
            self.check_single_leader_node(member, status.term)?;
            self.check_statistics(member)?;
        }
        let log_end = self.nodes[member].log_end;
        let Some(running) = &mut self.nodes[member].running else { return Ok(()) };
        ensure!(
            status.term >= running.status.term && status.committed >= running.status.committed,
            "the status of member {member} regressed from {:?} to {status:?}",
            running.status
        );
        let failed = status.failed.clone();
        let timeout = self.settings.tick_nanos * self.settings.election_ticks as u64;
        running.track_leaderless_time(&status, self.events.now(), log_end, timeout);
        running.status = status;
        let log_end = running.status.last_index;
        self.nodes[member].log_end = self.nodes[member].log_end.max(log_end);
        match failed {
            Some(reason) => self.on_member_failed(member, &reason),
            None => Ok(()),
        }
    }

    // ---- Log writer ----

    fn step_writer(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let running = node.running.as_mut().expect("only a running member's stages are stepped");
        let writer = &mut running.stages.log_writer;
        let (mut voted, mut appended) = (false, false);
        let memory_scope = memory::owner(member, Stage::Writer as usize).enter();
        let report = if writer.is_stuck() {
            writer.retry()
        } else {
            match running.queues[Stage::Writer as usize].waiting.pop_front() {
                Some(StageInput::Writer(batch)) => {
                    // Treat a new term as a vote, because it usually comes with one.
                    let term = batch.hard_state.map_or(0, |state| state.term.0);
                    voted = term > node.written_term;
                    node.written_term = node.written_term.max(term);
                    appended = !batch.entries.is_empty() || batch.hard_state.is_some();
                    Some(writer.step(batch))
                }
                _ => writer.run_idle_work(),
            }
        };
        let erasure_report = writer.advance_erasure();
        let is_erasing = writer.has_erasure_work();
        let space_report = writer.poll_space_change();
        drop(memory_scope);
        let appended = appended && matches!(report, Some(LogInput::Written { .. }));
        let epoch = node.epoch;
        let at = self.mark_busy(member, Stage::Writer);
        self.apply_pending_log_bit_flip(member, appended);
        if let Some(fault) = self.nodes[member].disk.take_injected_fault() {
            self.schedule_crash_after_silent_fault(member, at, fault);
        }
        if voted {
            let race = self.nodes[member].vote_race.filter(|(_, until)| now < *until);
            let race = race.map(|(kind, _)| (kind, MILLI + self.rng.below(10 * MILLI)));
            if let Some((kind, down_nanos)) = race.or_else(|| self.nodes[member].crash_on_vote.take()) {
                let at = at + self.rng.below(10 * MILLI);
                self.events.schedule_at(at, WorldEvent::Crash { member, epoch, kind, down_nanos });
            }
        }
        for report in report.into_iter().chain(erasure_report).chain(space_report) {
            self.hand_off(member, at, StageInput::Log(report));
        }
        let has_more_work = is_erasing
            || self.nodes[member]
                .running
                .as_mut()
                .is_some_and(|r| !r.queue(Stage::Writer).waiting.is_empty());
        self.wake_at(
            member,
            epoch,
            Stage::Writer,
            if has_more_work { at } else { now + BACKGROUND_INTERVAL_NANOS },
        );
        Ok(())
    }

    // ---- Apply stage ----

    fn step_apply(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let input_count = self.rng.between(1, 4);
        let is_inline = self.runs_inline();
        let is_checked = self.is_checked(member);
        let node = &mut self.nodes[member];
        let time = node.now(now);
        let cluster = node.oracle_cluster();
        let running = node.running.as_mut().expect("only a running member's stages are stepped");
        let stage = &mut running.stages.apply;
        let memory_scope = memory::owner(member, Stage::Apply as usize).enter();
        for _ in 0..input_count {
            match running.queues[Stage::Apply as usize].waiting.pop_front() {
                Some(StageInput::Apply(input)) => stage.step(input),
                _ => break,
            }
        }
        if !stage.has_work() && stage.has_background_work() {
            stage.run_background_work();
        }
        let is_brief = is_inline && stage.has_brief_work();
        let outputs = if is_brief { stage.work_briefly(time) } else { stage.work(time) };
        drop(memory_scope);
        if is_brief {
            ensure!(
                node.disk.busy_until() <= now + STEP_NANOS,
                "member {member} blocked on its disk while applying inline"
            );
            let counter =
                if stage.is_applying() { "apply: started inline, then handed off" } else { "apply: inline" };
            *self.counts.entry(counter).or_default() += 1;
        }
        if is_checked {
            let oracle = self.other_oracles.get_mut(&cluster).unwrap_or(&mut self.oracle);
            stage.counters().work.iter().try_for_each(|entry| oracle.budget.check_work(member, entry))?;
        }
        let due = stage.next_work_at().map(|at| at.since(time.monotonic));
        let has_more_work = stage.has_work() || !running.queues[Stage::Apply as usize].waiting.is_empty();
        let background = stage.has_background_work();
        let applied = stage.applied_index();
        let should_compare =
            is_checked && !stage.has_work() && !stage.is_blocked() && applied > running.last_hashed_index;
        let hash = should_compare.then(|| {
            running.last_hashed_index = applied;
            let tables = running.stages.store.read();
            hash_tables(&tables)
        });
        if let Some(hash) = hash {
            let stage = &running.stages.apply;
            let oracle = self.other_oracles.get_mut(&cluster).unwrap_or(&mut self.oracle);
            oracle.members.check_member_list(member, applied, stage.members(), stage.membership())?;
            oracle.check_tables_hash(member, applied, hash)?;
        }
        let memtable_bytes =
            self.nodes[member].running.as_ref().map_or(0, |r| r.stages.store.memtable_bytes());
        ensure!(
            memtable_bytes <= 2 * self.settings.memtable_bytes_max + MEMTABLE_OVERSHOOT_BYTES,
            "member {member} has {memtable_bytes} bytes in memtables waiting for a checkpoint"
        );
        let epoch = self.nodes[member].epoch;
        let at = self.mark_busy(member, Stage::Apply);
        if self.dies_while_applying(member, at) {
            return Ok(());
        }
        self.route_outputs(member, at, Stage::Apply, outputs)?;
        let next = if has_more_work {
            at
        } else if background {
            now + MILLI
        } else {
            now + due.map_or(BACKGROUND_INTERVAL_NANOS, |due| {
                (due + due / 500).clamp(MILLI, BACKGROUND_INTERVAL_NANOS)
            })
        };
        self.wake_at(member, epoch, Stage::Apply, next);
        Ok(())
    }

    // ---- Background stages ----

    fn step_checkpoint(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let running = node.running.as_mut().expect("only a running member's stages are stepped");
        let stage = &mut running.stages.checkpoint;
        let (mut outputs, mut has_more_work) = (Vec::new(), false);
        let memory_scope = memory::owner(member, Stage::Checkpoint as usize).enter();
        if stage.is_stuck() {
            stage.retry(&mut Unpaced, &mut outputs);
        } else {
            if let Some(StageInput::Checkpoint(input)) =
                running.queues[Stage::Checkpoint as usize].waiting.pop_front()
            {
                stage.step(input, &mut Unpaced, &mut outputs);
            }
            if !stage.is_stuck() {
                has_more_work = stage.run_background_work(&mut Unpaced, &mut outputs);
            }
        }
        drop(memory_scope);
        let epoch = node.epoch;
        let at = self.mark_busy(member, Stage::Checkpoint);
        self.route_outputs(member, at, Stage::Checkpoint, outputs)?;
        let next = if has_more_work { at + MILLI } else { now + BACKGROUND_INTERVAL_NANOS };
        self.wake_at(member, epoch, Stage::Checkpoint, next);
        Ok(())
    }

    fn step_transfer(&mut self, member: usize) -> CheckResult {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        let time = node.now(now);
        let running = node.running.as_mut().expect("only a running member's stages are stepped");
        let stage = &mut running.stages.transfer;
        let memory_scope = memory::owner(member, Stage::Transfer as usize).enter();
        let mut outputs = stage.tick(time);
        for input in running.queues[Stage::Transfer as usize].waiting.drain(..) {
            if let StageInput::Transfer(input) = input {
                outputs.extend(stage.step(input, time, &mut Unpaced));
            }
        }
        drop(memory_scope);
        let epoch = node.epoch;
        let at = self.mark_busy(member, Stage::Transfer);
        self.corrupt_snapshot_at_receiver(member);
        self.route_outputs(member, at, Stage::Transfer, outputs)?;
        self.wake_at(member, epoch, Stage::Transfer, now + BACKGROUND_INTERVAL_NANOS);
        Ok(())
    }

    // ---- Responses ----

    /// Delivers the result of a request to its client, unless the member crashes first.
    fn deliver_to_client(&mut self, member: usize, at: u64, seq: u64, response: ClientResponse) {
        let epoch = self.nodes[member].epoch;
        self.events.schedule_at(at, WorldEvent::Respond { member, epoch, seq, response });
    }
}

/// Returns a single hash of the contents of all tables.
pub(super) fn hash_tables(tables: &Tables) -> u128 {
    table_hashes(tables, |_| true).fold(0, |sum, hash| sum.rotate_left(1).wrapping_add(hash))
}
