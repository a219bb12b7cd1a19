//! Stepping the stages, and carrying what they put out.

use quorate_ids::LogIndex;
use quorate_models::{QueryResult, table_hashes};
use quorate_replica::VisibleState;
use quorate_replica::pipeline::{ApplyInput, Effect, StageInput, LogInput, RepairOutcome, StageOutput, Stage, TransferInput};
use quorate_store::{Tables, Unpaced};

use super::clients::Delivery;
use super::{Event, MILLI, World, memory};
use crate::oracle::{Checked, ensure};

/// Between looks at background work, retries on a full disk, and transfer timeouts.
const BACKGROUND_NANOS: u64 = 200 * MILLI;
/// What a hand-over between two threads takes at most.
const HAND_OVER_NANOS_MAX: u64 = 20_000;
/// What is committed is applied, even where the fronts are full: what may have been under way by then.
const FRONT_BYTES_BEYOND: u64 = 16 << 20;
/// Processor time of a step.
const STEP_NANOS: u64 = 3_000;

impl World {
    /// Wakes a stage at `at`, unless it will wake before.
    pub(super) fn wake_at(&mut self, member: usize, epoch: u64, stage: Stage, at: u64) {
        let now = self.events.now();
        let Some(running) = &mut self.machines[member].running else { return };
        let queue = running.queue(stage);
        let at = at.max(queue.busy_until).max(now);
        if queue.wake_at.is_some_and(|known| known <= at) {
            return;
        }
        queue.wake_at = Some(at);
        self.events.at(at, Event::Wake { member, epoch, stage });
    }

    pub(super) fn push(&mut self, member: usize, input: StageInput) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let epoch = machine.epoch;
        let Some(running) = &mut machine.running else { return Ok(()) };
        let stage = input.stage();
        let queue = running.queue(stage);
        queue.waiting.push_back(input);
        let most = memory::inputs_max(stage);
        ensure!(queue.waiting.len() <= most, "more than {most} inputs wait for {stage:?} of member {member}");
        self.wake_at(member, epoch, stage, now);
        Ok(())
    }

    /// Whether a stage is run by the thread that feeds it this time: mostly so in every third seed.
    fn runs_in_place(&mut self) -> bool {
        self.options.seed.is_multiple_of(3) && !self.rng.one_in(4)
    }

    /// Hands something to a stage of the same member, `at` or a little later.
    pub(super) fn hand(&mut self, member: usize, at: u64, input: StageInput) {
        let epoch = self.machines[member].epoch;
        let stage = input.stage();
        let in_place = matches!(stage, Stage::Log | Stage::Apply) && self.runs_in_place();
        let at = if in_place { at } else { at + self.rng.below(HAND_OVER_NANOS_MAX) };
        // Hand-overs to one stage keep their order, as a queue does.
        let Some(running) = &mut self.machines[member].running else { return };
        let last = &mut running.handed[stage as usize];
        *last = at.max(*last + 1);
        let at = *last;
        self.events.at(at, Event::Hand { member, epoch, input });
    }

    pub(super) fn wake(&mut self, member: usize, epoch: u64, stage: Stage) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        if machine.epoch != epoch {
            return Ok(());
        }
        let paused_until = machine.paused_until;
        let Some(running) = &mut machine.running else { return Ok(()) };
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
        self.hash.number((member as u64) << 8 | stage as u64);
        machine.disk.settle(now);
        machine.disk.begin(now + STEP_NANOS);
        match stage {
            Stage::Log => self.step_log(member),
            Stage::Writer => self.step_writer(member),
            Stage::Apply => self.step_apply(member),
            Stage::Checkpoint => self.step_checkpoint(member),
            Stage::Transfer => self.step_transfer(member),
        }?;
        self.judge_memory(member)
    }

    /// Notes that the step that just ran keeps its stage busy; returns until when.
    fn busy(&mut self, member: usize, stage: Stage) -> u64 {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let until = machine.disk.busy_until();
        let epoch = machine.epoch;
        if let Some(running) = &mut machine.running {
            running.queue(stage).busy_until = until;
        }
        let wrote = until > now + STEP_NANOS;
        if wrote && let Some((kind, down_nanos)) = machine.crash_on_write.take() {
            let at = self.rng.between(now, until);
            self.events.at(at, Event::Crash { member, epoch, kind, down_nanos });
        }
        until
    }

    // ---- the log loop ----

    fn step_log(&mut self, member: usize) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let time = machine.now(now);
        let running = machine.running.as_mut().expect("a stage of a running member");
        let work = memory::owner(member, Stage::Log as usize).works();
        for input in running.queues[Stage::Log as usize].waiting.drain(..) {
            if let StageInput::Log(input) = input {
                running.stages.log_loop.step(input, time);
            }
        }
        let outputs = running.stages.log_loop.run_iteration(time);
        let wait = running.stages.log_loop.next_iteration_at().since(time.monotonic);
        drop(work);
        let at = self.busy(member, Stage::Log);
        let epoch = self.machines[member].epoch;
        self.carry(member, at, Stage::Log, outputs)?;
        // The member's clock may be slow: a little later is certain to be late enough.
        self.wake_at(member, epoch, Stage::Log, now + wait + wait / 500 + 1);
        Ok(())
    }

    // ---- the way between stages ----

    /// Carries on what a stage put out, once the step that took until `at` is done.
    fn carry(&mut self, member: usize, at: u64, from: Stage, outputs: Vec<StageOutput>) -> Checked {
        let epoch = self.machines[member].epoch;
        for output in outputs {
            match output {
                StageOutput::ToStage(input) => {
                    self.judge_input(member, from, &input)?;
                    self.hand(member, at, input);
                }
                StageOutput::Effect(effect) => self.effect(member, at, effect)?,
            }
            if self.machines[member].epoch != epoch {
                return Ok(());
            }
        }
        Ok(())
    }

    /// What one stage hands to another shows what the member believes.
    fn judge_input(&mut self, member: usize, from: Stage, input: &StageInput) -> Checked {
        match input {
            StageInput::Log(input) => self.judge_report(member, input),
            StageInput::Writer(batch) => self.is_proposed(member, batch),
            StageInput::Apply(ApplyInput::Entries(entries)) => {
                for committed in entries {
                    self.is_known(member, &committed.entry)?;
                    let now = self.events.now();
                    self.oracle_at(member).committed(member, &committed.entry, now)?;
                }
                self.judge_promotions()
            }
            StageInput::Apply(ApplyInput::Repaired(place, outcome)) => {
                self.trace(|| format!("m{member} {place:?}: {outcome:?}"));
                self.count(match outcome {
                    RepairOutcome::Done => "record: mended",
                    RepairOutcome::Lost => "record: lost",
                    RepairOutcome::Busy => "record: one too many at a time",
                });
                Ok(())
            }
            StageInput::Transfer(TransferInput::Repair(_)) => {
                self.count(if from == Stage::Apply {
                    "record: found damaged by a command"
                } else {
                    "record: found damaged by rewriting"
                });
                Ok(())
            }
            StageInput::Transfer(input) => {
                if matches!(input, TransferInput::Fetch { .. }) {
                    self.count("snapshot: fetch begun");
                }
                if !matches!(input, TransferInput::Frame { .. }) {
                    self.trace(|| format!("m{member} transfer: {input:?}"));
                }
                Ok(())
            }
            StageInput::Apply(_) | StageInput::Checkpoint(_) => Ok(()),
        }
    }

    fn judge_report(&mut self, member: usize, report: &LogInput) -> Checked {
        match report {
            LogInput::Installed { point, .. } => {
                self.judge_installed(member)?;
                self.count("snapshot: installed");
                self.look_at_sender(member, point.index);
                self.trace(|| format!("m{member} installed a snapshot at {}", point.index));
            }
            LogInput::Checkpointed { point, .. } => {
                self.count("checkpoint: durable");
                if let Some(running) = &mut self.machines[member].running {
                    running.checkpoint = point.index;
                }
            }
            LogInput::SnapshotFetched { from, point, .. } => {
                self.count("snapshot: fetched");
                if let Some(running) = &mut self.machines[member].running {
                    running.fetched_from = Some(*from);
                }
                self.trace(|| format!("m{member} fetched the snapshot at {} from {from}", point.index));
            }
            LogInput::SnapshotNoSpace { point, bytes, free_bytes } => {
                self.count("snapshot: no room for it");
                self.trace(|| format!("m{member}: snapshot at {}: {bytes} bytes, room {room}", point.index));
            }
            LogInput::SnapshotFailed { from, point } => {
                self.count("snapshot: given up");
                self.trace(|| format!("m{member} gave up the snapshot at {} from {from}", point.index));
            }
            _ => {}
        }
        Ok(())
    }

    fn effect(&mut self, member: usize, at: u64, effect: Effect) -> Checked {
        match effect {
            Effect::Send { to, priority, frame } => self.send(member, to, lane, frame),
            Effect::Respond { seq, outcome } => {
                if let Ok(applied) = &outcome {
                    self.is_visible(member, applied.index)?;
                }
                let delivery = match outcome {
                    Ok(applied) => Delivery::Answer(Box::new(applied)),
                    Err(error) => Delivery::Refused(error),
                };
                self.tell(member, at, seq, delivery);
            }
            Effect::RespondRead { seq, outcome } => {
                if let Ok(index) = outcome {
                    self.is_visible(member, index)?;
                }
                let delivery = outcome.map_or_else(Delivery::Refused, |index| Delivery::ReadFrom { index });
                self.tell(member, at, seq, delivery);
            }
            Effect::RespondQuery { seq, outcome } => {
                let delivery = match outcome {
                    Ok(QueryResult::Keys(answer)) => Delivery::Lease(answer),
                    Ok(QueryResult::Tree(nothing) | QueryResult::Staged(nothing)) => match nothing {},
                    Err(error) => Delivery::Refused(error),
                };
                self.tell(member, at, seq, delivery);
            }
            Effect::Visible(visible) => self.now_visible(member, visible)?,
            Effect::Status(status) => self.status(member, status)?,
            Effect::Members(list) => {
                if let Some(running) = &mut self.machines[member].running {
                    running.members = list;
                }
            }
            Effect::MembersDurable(list) => self.members_kept(member, at, list),
            Effect::RequestMembers(members) => self.ask_members(member, &members),
            Effect::ProvisionalPeers(guests) => {
                self.trace(|| {
                    format!("m{member} lets in {:?}", guests.iter().map(|g| g.id).collect::<Vec<_>>())
                });
                self.count("handshake: let in before the list names it");
                if let Some(running) = &mut self.machines[member].running {
                    running.guests = guests.into_iter().map(|guest| (guest.id, guest)).collect();
                }
            }
            Effect::JoinResponse { request_id, response: reply } => self.replied(member, ask, reply),
            Effect::SendOffer { urls, offer } => self.invite(member, &urls, offer),
            Effect::CorruptFile { file } => {
                self.trace(|| format!("m{member}: {file} is damaged"));
                self.count("snapshot: a damaged file, written anew");
            }
            Effect::LostLog(amnesia) => {
                let machine = &mut self.machines[member];
                machine.disk.begin(at);
                ensure!(
                    amnesia.persist(&machine.disk.clone()).is_ok() || machine.errors,
                    "member {member} can't note that it must not vote"
                );
                machine.amnesia_noted_at = machine.disk.busy_until();
                self.count("member: had forgotten what it acknowledged");
            }
            Effect::Merge { request_id, offer } => self.give_up(member, at, ask, offer)?,
            Effect::Removed => self.member_ended(member)?,
            Effect::MayStop
            | Effect::Repaired { .. }
            | Effect::Event(_)
            | Effect::RespondLog { .. }
            | Effect::RespondStatistics { .. } => {}
        }
        Ok(())
    }

    /// Readers see what a member says is visible: it never goes back, and it is in the tables.
    fn now_visible(&mut self, member: usize, visible: VisibleState) -> Checked {
        let Some(running) = &mut self.machines[member].running else { return Ok(()) };
        let before = std::mem::replace(&mut running.visible, visible);
        ensure!(
            visible.index >= before.index
                && visible.revision >= before.revision
                && visible.term >= before.term,
            "member {member} shows {visible:?} after {before:?}"
        );
        let applied = running.stages.apply.applied_index();
        ensure!(visible.index <= applied, "member {member} shows {visible:?}, and has applied {applied}");
        Ok(())
    }

    /// Whoever has an answer may look for what it tells of.
    fn is_visible(&self, member: usize, index: LogIndex) -> Checked {
        let Some(running) = &self.machines[member].running else { return Ok(()) };
        ensure!(
            index <= running.visible.index,
            "member {member} answers with index {index} before readers may see it: {:?}",
            running.visible
        );
        Ok(())
    }

    fn status(&mut self, member: usize, status: quorate_replica::ReplicaStatus) -> Checked {
        self.trace(|| format!("m{member} {status:?}"));
        if status.is_leader {
            let id = self.id_of(member);
            let cluster = self.machines[member].judged_in();
            let first = *self.leaders.entry((cluster, status.term.0)).or_insert(id);
            ensure!(first == id, "members {first} and {id} both lead in term {}", status.term);
            self.look_at_statistics(member)?;
        }
        let log_end = self.machines[member].log_end;
        let Some(running) = &mut self.machines[member].running else { return Ok(()) };
        ensure!(
            status.term >= running.status.term && status.committed >= running.status.committed,
            "member {member} went back from {:?} to {status:?}",
            running.status
        );
        let failed = status.failed.clone();
        let timeout = self.settings.tick_nanos * self.settings.election_ticks as u64;
        running.follow(&status, self.events.now(), log_end, timeout);
        running.status = status;
        let log_end = running.status.last_index;
        self.machines[member].log_end = self.machines[member].log_end.max(log_end);
        match failed {
            Some(reason) => self.member_failed(member, &reason),
            None => Ok(()),
        }
    }

    // ---- the writer ----

    fn step_writer(&mut self, member: usize) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let running = machine.running.as_mut().expect("a stage of a running member");
        let writer = &mut running.stages.log_writer;
        let (mut voted, mut appended) = (false, false);
        let work = memory::owner(member, Stage::Writer as usize).works();
        let report = if writer.is_stuck() {
            writer.retry()
        } else {
            match running.queues[Stage::Writer as usize].waiting.pop_front() {
                Some(StageInput::Writer(batch)) => {
                    // A newer term is as good as a vote: most often it comes with one.
                    let term = batch.hard_state.map_or(0, |state| state.term.0);
                    voted = term > machine.written_term;
                    machine.written_term = machine.written_term.max(term);
                    appended = !batch.entries.is_empty() || batch.hard_state.is_some();
                    Some(writer.step(batch))
                }
                _ => writer.idle(),
            }
        };
        let news = writer.poll_space_change();
        drop(work);
        let appended = appended && matches!(report, Some(LogInput::Written { .. }));
        let epoch = machine.epoch;
        let at = self.busy(member, Stage::Writer);
        self.log_rots(member, appended);
        if let Some(lie) = self.machines[member].disk.lied() {
            self.lie_shows(member, at, lie);
        }
        if voted {
            let race = self.machines[member].vote_race.filter(|(_, until)| now < *until);
            let race = race.map(|(kind, _)| (kind, MILLI + self.rng.below(10 * MILLI)));
            if let Some((kind, down_nanos)) = race.or_else(|| self.machines[member].crash_on_vote.take()) {
                let at = at + self.rng.below(10 * MILLI);
                self.events.at(at, Event::Crash { member, epoch, kind, down_nanos });
            }
        }
        for report in report.into_iter().chain(news) {
            self.hand(member, at, StageInput::Log(report));
        }
        let more = self.machines[member]
            .running
            .as_mut()
            .is_some_and(|r| !r.queue(Stage::Writer).waiting.is_empty());
        self.wake_at(member, epoch, Stage::Writer, if more { at } else { now + BACKGROUND_NANOS });
        Ok(())
    }

    // ---- the apply stage ----

    fn step_apply(&mut self, member: usize) -> Checked {
        let now = self.events.now();
        let take = self.rng.between(1, 4);
        let in_place = self.runs_in_place();
        let judged = self.is_judged(member);
        let machine = &mut self.machines[member];
        let time = machine.now(now);
        let cluster = machine.judged_in();
        let running = machine.running.as_mut().expect("a stage of a running member");
        let stage = &mut running.stages.apply;
        let work = memory::owner(member, Stage::Apply as usize).works();
        for _ in 0..take {
            match running.queues[Stage::Apply as usize].waiting.pop_front() {
                Some(StageInput::Apply(input)) => stage.step(input),
                _ => break,
            }
        }
        if !stage.has_work() && stage.has_background_work() {
            stage.background();
        }
        let is_brief = in_place && stage.has_brief_work();
        let outputs = if is_brief { stage.work_briefly(time) } else { stage.work(time) };
        drop(work);
        if is_brief {
            ensure!(
                machine.disk.busy_until() <= now + STEP_NANOS,
                "member {member} waited for its disk in place"
            );
            let what =
                if stage.is_applying() { "apply: begun in place, and left" } else { "apply: in place" };
            *self.counts.entry(what).or_default() += 1;
        }
        let due = stage.next_work().map(|at| at.since(time.monotonic));
        let more = stage.has_work() || !running.queues[Stage::Apply as usize].waiting.is_empty();
        let background = stage.has_background_work();
        let applied = stage.applied_index();
        let compare = judged && !stage.has_work() && applied > running.hashed;
        let hash = compare.then(|| {
            running.hashed = applied;
            let tables = running.stages.store.read();
            hash_of(&tables)
        });
        if let Some(hash) = hash {
            let stage = &running.stages.apply;
            let oracle = self.lone.get_mut(&cluster).unwrap_or(&mut self.oracle);
            oracle.members.compare(member, applied, stage.members(), stage.membership())?;
            oracle.hash(member, applied, hash)?;
        }
        let front_bytes = self.machines[member].running.as_ref().map_or(0, |r| r.stages.store.memtable_bytes());
        ensure!(
            front_bytes <= 2 * self.settings.front_bytes_max + FRONT_BYTES_BEYOND,
            "{front_bytes} bytes wait in memory to be written by a checkpoint of member {member}"
        );
        let epoch = self.machines[member].epoch;
        let at = self.busy(member, Stage::Apply);
        self.carry(member, at, Stage::Apply, outputs)?;
        let next = if more {
            at
        } else if background {
            now + MILLI
        } else {
            now + due.map_or(BACKGROUND_NANOS, |due| (due + due / 500).clamp(MILLI, BACKGROUND_NANOS))
        };
        self.wake_at(member, epoch, Stage::Apply, next);
        Ok(())
    }

    // ---- background ----

    fn step_checkpoint(&mut self, member: usize) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let running = machine.running.as_mut().expect("a stage of a running member");
        let stage = &mut running.stages.checkpoint;
        let (mut outputs, mut more) = (Vec::new(), false);
        let work = memory::owner(member, Stage::Checkpoint as usize).works();
        if stage.is_stuck() {
            stage.retry(&mut Unpaced, &mut outputs);
        } else {
            if let Some(StageInput::Checkpoint(input)) =
                running.queues[Stage::Checkpoint as usize].waiting.pop_front()
            {
                stage.step(input, &mut Unpaced, &mut outputs);
            }
            if !stage.is_stuck() {
                more = stage.background(&mut Unpaced, &mut outputs);
            }
        }
        drop(work);
        let epoch = machine.epoch;
        let at = self.busy(member, Stage::Checkpoint);
        self.carry(member, at, Stage::Checkpoint, outputs)?;
        let next = if more { at + MILLI } else { now + BACKGROUND_NANOS };
        self.wake_at(member, epoch, Stage::Checkpoint, next);
        Ok(())
    }

    fn step_transfer(&mut self, member: usize) -> Checked {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        let time = machine.now(now);
        let running = machine.running.as_mut().expect("a stage of a running member");
        let stage = &mut running.stages.transfer;
        let work = memory::owner(member, Stage::Transfer as usize).works();
        let mut outputs = stage.tick(time);
        for input in running.queues[Stage::Transfer as usize].waiting.drain(..) {
            if let StageInput::Transfer(input) = input {
                outputs.extend(stage.step(input, time, &mut Unpaced));
            }
        }
        drop(work);
        let epoch = machine.epoch;
        let at = self.busy(member, Stage::Transfer);
        self.rot_at_receiver(member);
        self.carry(member, at, Stage::Transfer, outputs)?;
        self.wake_at(member, epoch, Stage::Transfer, now + BACKGROUND_NANOS);
        Ok(())
    }

    // ---- answers ----

    /// Tells a client what became of its request, unless the member dies before.
    fn tell(&mut self, member: usize, at: u64, seq: u64, delivery: Delivery) {
        let epoch = self.machines[member].epoch;
        self.events.at(at, Event::Tell { member, epoch, seq, delivery });
    }
}

/// What the tables hold, in one number.
pub(super) fn hash_of(tables: &Tables) -> u128 {
    table_hashes(tables, |_| true).fold(0, |sum, hash| sum.rotate_left(1).wrapping_add(hash))
}
