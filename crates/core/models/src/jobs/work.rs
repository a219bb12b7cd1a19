//! Processes from their submission to their end.

use super::access::{self, Member};
use super::backlog::Ended;
use super::command::{Attempt, Job, Outcome, Settings};
use super::feed::{Event, Happened};
use super::ids::{Identity, Number};
use super::indexes::{Clock, Due, parse_deadline};
use super::lanes::{self, Needs};
use super::objects;
use super::parties::{Executor, ExecutorState, Function};
use super::process::{NANOS_PER_SECOND, Process, State, Submitted, Tags, deadline, priority_time};
use super::query::{number_in, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::Way;
use super::tables::{JOBS_DEADLINES, JOBS_PROCESSES};
use super::turn::{Done, Stop, Turn};
use crate::mutants::planted;

/// How long what was said on a process's channels can still be read after its end.
const CHANNELS_AFTER_END_SECS: i32 = 600;
/// What one command ends, at most.
const EXPIRED_PER_COMMAND_MAX: usize = 256;

/// On whose behalf a process is.
pub(super) struct Initiator {
    pub id: Identity,
    pub name: Name,
}

/// Where a new process stands.
#[derive(Default)]
pub(super) struct Origin<'a> {
    pub graph: Option<Number>,
    pub waits_for_parents: bool,
    /// A JSON array from what ran before; empty: nothing.
    pub input: &'a str,
    /// A JSON array in place of the specification's arguments; empty: as specified.
    pub arguments: &'a str,
}

impl Turn<'_> {
    pub(super) fn submit(&mut self, colony: &Name, job: &Job) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, true)?;
        self.check_room(colony.number, 1)?;
        let by = Initiator { id: self.by, name: member.name().clone() };
        Ok(Reply::Made(self.create(colony.number, job, &by, &Origin::default())))
    }

    /// Refuses `more` processes where a colony has as many as it may have.
    pub(super) fn check_room(&self, colony: Number, more: usize) -> Result<(), Refusal> {
        let open_max = self.meta.settings.open_max;
        let open = || {
            number_in(self.tables, colony, State::Waiting) + number_in(self.tables, colony, State::Running)
        };
        let is_full = open_max > 0 && open() + more as u64 > u64::from(open_max);
        if is_full { Err(Refusal::Full(open_max)) } else { Ok(()) }
    }

    pub(super) fn create(
        &mut self,
        colony: Number,
        job: &Job,
        by: &Initiator,
        origin: &Origin<'_>,
    ) -> Number {
        self.create_as(colony, job, by, origin, |new| new)
    }

    /// `stands` makes of a new process what this one is.
    pub(super) fn create_as(
        &mut self,
        colony: Number,
        job: &Job,
        by: &Initiator,
        origin: &Origin<'_>,
        stands: impl FnOnce(Process) -> Process,
    ) -> Number {
        let (number, now) = (self.next_number(), self.now());
        let process = Process {
            colony,
            graph: origin.graph,
            waits_for_parents: origin.waits_for_parents,
            priority_time: priority_time(now, job.priority),
            submitted: now,
            queued: now,
            deadline: deadline(self.stamps.cluster_time.0, job.limits.wait_secs),
            limits: job.limits,
            tags: Tags {
                executor_type: Tags::of(job.placement.executor_type.as_str()),
                initiator: Tags::of(by.name.as_str()),
                label: Tags::of(job.label.as_str()),
            },
            placement: Some(job.placement.clone()),
            ..Process::default()
        };
        let process = stands(process);
        let body = Submitted {
            initiator: by.id,
            initiator_name: by.name.clone(),
            spec: job.spec.clone(),
            input: origin.input.to_owned(),
            arguments: origin.arguments.to_owned(),
            channels: job.channels.clone(),
        };
        lanes::put_targets(self.tables, number, &job.executors);
        let (key, row) = (number.key(), rows::write(&process));
        rows::put_with_body(self.tables, JOBS_PROCESSES, &key, &row, &rows::write(&body));
        self.change(number, None, Some(&process));
        number
    }

    pub(super) fn assign(&mut self, colony: &Name, attempt: Attempt, offer: Needs) -> Done {
        let (colony, member) = access::member(self.tables, colony, self.by, true)?;
        let Member::Executor(executor) = member else { return Err(Refusal::NotAnExecutor.into()) };
        if let Some(process) = self.assigned_by(&executor, attempt)
            && !planted!(AssignTwice)
        {
            return Ok(Reply::Assigned(process));
        }
        let first = lanes::first(self.tables, &executor.is, offer).filter(|_| !colony.is.paused);
        if let Some(number) = first {
            self.start(number, executor.number);
            self.note_attempt(executor.number, attempt, number);
        }
        // Its load has changed meanwhile.
        let executor: objects::Found<Executor> =
            objects::get(self.tables, executor.number).expect("it was there a moment ago");
        objects::change(self.tables, executor.number, &Executor { heard: self.now(), ..executor.is });
        self.extend_lease(executor.number);
        Ok(match first {
            Some(process) => Reply::Assigned(process),
            None if colony.is.paused => Reply::Paused,
            None => Reply::NothingWaits,
        })
    }

    pub(super) fn runs(&self, process: Number, executor: Number) -> bool {
        process_of(self.tables, process)
            .is_some_and(|process| process.state == State::Running && process.executor == Some(executor))
    }

    fn start(&mut self, number: Number, executor: Number) {
        let before = process_of(self.tables, number).expect("a lane has processes that are there");
        assert!(before.is_ready(), "a lane has processes that can be taken");
        let started = Process {
            state: State::Running,
            started: self.now(),
            deadline: if planted!(RunForEver) {
                0
            } else {
                deadline(self.stamps.cluster_time.0, before.limits.run_secs)
            },
            executor: Some(executor),
            ..before.clone()
        };
        self.change(number, Some(&before), Some(&started));
    }

    /// Lets a process that runs wait again.
    pub(super) fn requeue(&mut self, number: Number, before: &Process, retries: u32) {
        let waiting = Process {
            state: State::Waiting,
            queued: self.now(),
            started: 0,
            deadline: deadline(self.stamps.cluster_time.0, before.limits.wait_secs),
            executor: None,
            retries,
            ..before.clone()
        };
        self.change(number, Some(before), Some(&waiting));
    }

    pub(super) fn give_back(&mut self, process: Number, attempt: Attempt) -> Done {
        let (before, member) = self.process_and_member(process)?;
        let Member::Executor(executor) = member else { return Err(Refusal::NotAnExecutor.into()) };
        if self.assigned_by(&executor, attempt) == Some(process) {
            self.requeue(process, &before, before.retries);
        }
        Ok(Reply::Done)
    }

    /// The process, where the caller runs it or did.
    fn own_process(&self, number: Number) -> Result<Process, Stop> {
        let (process, member) = self.process_and_member(number)?;
        let Some(executor) = process.executor else { return Err(Refusal::NotAssigned.into()) };
        match member {
            Member::Executor(member) if member.number == executor => Ok(process),
            _ => Err(Refusal::NotYours.into()),
        }
    }

    /// The process, where the caller runs it.
    pub(super) fn running_process(&self, number: Number) -> Result<Process, Stop> {
        let process = self.own_process(number)?;
        if process.state == State::Running { Ok(process) } else { Err(Refusal::NotRunning.into()) }
    }

    pub(super) fn set_output(&mut self, number: Number, out: &str) -> Done {
        self.running_process(number)?;
        self.put_outcome(number, &Outcome::Success { out: out.to_owned() });
        Ok(Reply::Done)
    }

    pub(super) fn close(&mut self, number: Number, outcome: &Outcome) -> Done {
        let before = self.own_process(number)?;
        match (before.state, outcome) {
            (State::Running, _) => {}
            // Said again by who did not hear the answer.
            (State::Successful, Outcome::Success { .. }) => return Ok(Reply::Done),
            _ if planted!(CloseTwice) => {}
            (state, _) => return Err(Refusal::Closed(state).into()),
        }
        self.finish(number, &before, outcome);
        Ok(Reply::Done)
    }

    /// Ends a process, with all that follows from it in its workflow.
    fn finish(&mut self, number: Number, before: &Process, outcome: &Outcome) {
        let state = match outcome {
            Outcome::Success { .. } => State::Successful,
            Outcome::Failure { .. } => State::Failed,
        };
        self.put_outcome(number, outcome);
        self.count_call(before, state);
        self.end(number, before, state);
        if before.graph.is_some() {
            self.go_on_in_graph(number, before, state);
        }
    }

    /// Closes a process in this state.
    pub(super) fn end(&mut self, number: Number, before: &Process, state: State) {
        let ended = Process { state, ended: self.now(), deadline: 0, placement: None, ..before.clone() };
        if !(planted!(LeaveOutOfHistory) && state == State::Failed) {
            self.note_for_history(Ended::Process(number));
        }
        self.change(number, Some(before), Some(&ended));
        self.weigh_process(number, Way::In);
        if super::channels::are_used(self.tables, number) {
            let at = deadline(self.stamps.cluster_time.0, CHANNELS_AFTER_END_SECS);
            self.set_deadline(Clock::Cluster, Due::Channels, number, 0, at);
        }
    }

    /// What an executor says that it can run tells how long that took.
    fn count_call(&mut self, process: &Process, state: State) {
        let executor = process.executor.and_then(|number| objects::get::<Executor>(self.tables, number));
        let (Some(executor), Some(placement)) = (executor, &process.placement) else { return };
        let key = Name::keys(&[&executor.is.name, &placement.function]);
        let function = objects::find::<Function>(self.tables, process.colony, &key);
        let Some(mut function) = function.filter(|_| state == State::Successful) else { return };
        let is_first = function.is.calls == 0;
        function.is.calls += 1;
        function.is.waited.add(process.started.saturating_sub(process.queued), is_first);
        function.is.ran.add(self.now().saturating_sub(process.started), is_first);
        objects::change(self.tables, function.number, &function.is);
    }

    pub(super) fn cancel(&mut self, number: Number) -> Done {
        let (before, _) = self.process_and_member(number)?;
        if before.graph.is_some() {
            return Err(Refusal::InGraph.into());
        }
        if before.state.is_closed() {
            return Err(Refusal::Closed(before.state).into());
        }
        self.end(number, &before, State::Cancelled);
        Ok(Reply::Done)
    }

    pub(super) fn configure(&mut self, settings: Settings) -> Done {
        let was_swept = self.sweeps();
        self.meta.settings = settings;
        if self.sweeps() && !was_swept {
            self.plan_sweep();
        }
        Ok(Reply::Done)
    }

    /// Ends what ran out by the time of this entry.
    pub(super) fn expire(&mut self) -> Done {
        for _ in 0..EXPIRED_PER_COMMAND_MAX {
            let Some((time, due, number)) = self.first_deadline(Clock::Cluster) else { break };
            if time > self.stamps.cluster_time.0 {
                break;
            }
            match due {
                Due::Process => self.run_out(number, "Maximum execution time limit exceeded"),
                Due::Lease => self.end_lease(number),
                Due::Channels => {
                    self.set_deadline(Clock::Cluster, due, number, time, 0);
                    self.forget_channels(number);
                }
                Due::Sweep => {
                    self.set_deadline(Clock::Cluster, due, number, time, 0);
                    self.sweep();
                }
                // Its own command starts what it has, and needs more to be loaded.
                Due::Generator | Due::Cron => break,
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn first_deadline(&self, clock: Clock) -> Option<(u64, Due, Number)> {
        let keys = rows::keys_below(self.tables, JOBS_DEADLINES, &[clock as u8], 1);
        keys.first().and_then(|key| parse_deadline(key))
    }

    /// A process waited or ran for too long; `why` is the error of one that ran.
    pub(super) fn run_out(&mut self, number: Number, why: &str) {
        let before = process_of(self.tables, number).expect("a deadline is of a process that is there");
        let failure = |what: &str| Outcome::Failure { errors: format!("[\"{what}\"]") };
        let may_retry = u32::try_from(before.limits.retries).map_or(true, |retries| before.retries < retries);
        match before.state {
            State::Running if may_retry => self.requeue(number, &before, before.retries.saturating_add(1)),
            State::Running => self.finish(number, &before, &failure(why)),
            _ => self.finish(number, &before, &failure("Maximum waiting time limit exceeded")),
        }
    }

    /// An executor loses what it runs, and belongs to its colony no more.
    pub(super) fn unregister(&mut self, executor: &objects::Found<Executor>) {
        for number in self.run_by(executor) {
            let before = process_of(self.tables, number).expect("it was found a moment ago");
            self.requeue(number, &before, before.retries);
        }
        self.forget_functions(executor.is.colony, &executor.is.name);
        let identity = access::identity_key(executor.is.id, executor.is.colony);
        self.tables.remove(super::tables::JOBS_IDENTITIES, &identity);
        let gone = Executor { state: ExecutorState::Unregistered, running: 0, ..executor.is.clone() };
        objects::change(self.tables, executor.number, &gone);
    }

    pub(super) fn pause(&mut self, colony: &Name, paused: bool) -> Done {
        let reply = self.change_colony(colony, |colony| colony.paused = paused)?;
        if let (Reply::Made(colony), false) = (&reply, paused) {
            self.events.push(Event { colony: *colony, happened: Happened::Resumed });
        }
        Ok(reply)
    }

    /// The time after which an executor that was last heard of then is stale.
    pub(super) fn stale_before(&self) -> Option<u64> {
        let secs = u64::from(self.meta.settings.stale_after_secs);
        (secs > 0).then(|| self.now().saturating_sub(secs * NANOS_PER_SECOND))
    }
}
