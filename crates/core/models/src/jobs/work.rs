//! Processes from their submission to their end.

use quorate_store::Tables;

use super::access::{self, Member};
use super::backlog::{self, Ended};
use super::command::{Attempt, Job, Outcome, Settings};
use super::feed::{Event, Happened};
use super::ids::{Identity, Number};
use super::indexes::{self, Clock, Due, parse_deadline};
use super::lanes::{self, Needs};
use super::parties::{Executor, ExecutorState, Function};
use super::process::{NANOS_PER_SECOND, Process, State, Submitted, Tags, deadline, priority_time};
use super::query::{number_in, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::space::{self, Way};
use super::tables::{JOBS_DEADLINES, JOBS_OUTCOMES, JOBS_PROCESSES};
use super::turn::{ApplyContext, Done, Stop};
use super::{
    attempts, channels, directory, executors, leases, numbering, objects, policy, removal, workflows,
};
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

pub(super) fn submit(context: &mut ApplyContext<'_>, colony: &Name, job: &Job) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, true)?;
    check_room(context, colony.number, 1)?;
    let by = Initiator { id: context.by, name: member.name().clone() };
    Ok(Reply::Made(create(context, colony.number, job, &by, &Origin::default())))
}

/// Refuses `more` processes where a colony has as many as it may have.
pub(super) fn check_room(context: &ApplyContext<'_>, colony: Number, more: usize) -> Result<(), Refusal> {
    let open_max = context.meta.settings.open_max;
    let open = || {
        number_in(context.tables, colony, State::Waiting) + number_in(context.tables, colony, State::Running)
    };
    let is_full = open_max > 0 && open() + more as u64 > u64::from(open_max);
    if is_full { Err(Refusal::Full(open_max)) } else { Ok(()) }
}

pub(super) fn create(
    context: &mut ApplyContext<'_>,
    colony: Number,
    job: &Job,
    by: &Initiator,
    origin: &Origin<'_>,
) -> Number {
    create_as(context, colony, job, by, origin, |new| new)
}

/// `stands` makes of a new process what this one is.
pub(super) fn create_as(
    context: &mut ApplyContext<'_>,
    colony: Number,
    job: &Job,
    by: &Initiator,
    origin: &Origin<'_>,
    stands: impl FnOnce(Process) -> Process,
) -> Number {
    let (number, now) = (numbering::next_number(context), context.now());
    let process = Process {
        colony,
        graph: origin.graph,
        waits_for_parents: origin.waits_for_parents,
        priority_time: priority_time(now, job.priority),
        submitted: now,
        queued: now,
        deadline: deadline(context.stamps.cluster_time.0, job.limits.wait_secs),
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
    lanes::put_targets(context.tables, number, &job.executors);
    let (key, row) = (number.key(), rows::write(&process));
    rows::put_with_body(context.tables, JOBS_PROCESSES, &key, &row, &rows::write(&body));
    indexes::change(context, number, None, Some(&process));
    number
}

pub(super) fn assign(context: &mut ApplyContext<'_>, colony: &Name, attempt: Attempt, offer: Needs) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, true)?;
    let Member::Executor(executor) = member else { return Err(Refusal::NotAnExecutor.into()) };
    if let Some(process) = attempts::assigned_by(context.tables, &executor, attempt)
        && !planted!(AssignTwice)
    {
        return Ok(Reply::Assigned(process));
    }
    let first = lanes::first(context.tables, &executor.is, offer).filter(|_| !colony.is.paused);
    if let Some(number) = first {
        start(context, number, executor.number);
        attempts::note_attempt(context.tables, executor.number, attempt, number);
    }
    // Its load has changed meanwhile.
    let executor: objects::Found<Executor> =
        objects::get(context.tables, executor.number).expect("it was there a moment ago");
    objects::change(context.tables, executor.number, &Executor { heard: context.now(), ..executor.is });
    leases::extend_lease(context, executor.number);
    Ok(match first {
        Some(process) => Reply::Assigned(process),
        None if colony.is.paused => Reply::Paused,
        None => Reply::NothingWaits,
    })
}

pub(super) fn runs(tables: &Tables, process: Number, executor: Number) -> bool {
    process_of(tables, process)
        .is_some_and(|process| process.state == State::Running && process.executor == Some(executor))
}

fn start(context: &mut ApplyContext<'_>, number: Number, executor: Number) {
    let before = process_of(context.tables, number).expect("a lane has processes that are there");
    assert!(before.is_ready(), "a lane has processes that can be taken");
    let started = Process {
        state: State::Running,
        started: context.now(),
        deadline: if planted!(RunForEver) {
            0
        } else {
            deadline(context.stamps.cluster_time.0, before.limits.run_secs)
        },
        executor: Some(executor),
        ..before.clone()
    };
    indexes::change(context, number, Some(&before), Some(&started));
}

/// Lets a process that runs wait again.
fn requeue(context: &mut ApplyContext<'_>, number: Number, before: &Process, retries: u32) {
    let waiting = Process {
        state: State::Waiting,
        queued: context.now(),
        started: 0,
        deadline: deadline(context.stamps.cluster_time.0, before.limits.wait_secs),
        executor: None,
        retries,
        ..before.clone()
    };
    indexes::change(context, number, Some(before), Some(&waiting));
}

pub(super) fn give_back(context: &mut ApplyContext<'_>, process: Number, attempt: Attempt) -> Done {
    let (before, member) = context.process_and_member(process)?;
    let Member::Executor(executor) = member else { return Err(Refusal::NotAnExecutor.into()) };
    if attempts::assigned_by(context.tables, &executor, attempt) == Some(process) {
        requeue(context, process, &before, before.retries);
    }
    Ok(Reply::Done)
}

/// The process, where the caller runs it or did.
fn own_process(context: &ApplyContext<'_>, number: Number) -> Result<Process, Stop> {
    let (process, member) = context.process_and_member(number)?;
    let Some(executor) = process.executor else { return Err(Refusal::NotAssigned.into()) };
    match member {
        Member::Executor(member) if member.number == executor => Ok(process),
        _ => Err(Refusal::NotYours.into()),
    }
}

/// The process, where the caller runs it.
pub(super) fn running_process(context: &ApplyContext<'_>, number: Number) -> Result<Process, Stop> {
    let process = own_process(context, number)?;
    if process.state == State::Running { Ok(process) } else { Err(Refusal::NotRunning.into()) }
}

pub(super) fn set_output(context: &mut ApplyContext<'_>, number: Number, out: &str) -> Done {
    running_process(context, number)?;
    put_outcome(context.tables, number, &Outcome::Success { out: out.to_owned() });
    Ok(Reply::Done)
}

/// The outcome of a process, in place of one before.
pub(super) fn put_outcome(tables: &mut Tables, number: Number, outcome: &Outcome) {
    let (Outcome::Success { out: text } | Outcome::Failure { errors: text }) = outcome;
    if !text.is_empty() {
        let key = number.key();
        rows::put_with_body(tables, JOBS_OUTCOMES, &key, &[], &rows::write(outcome));
    }
}

pub(super) fn close(context: &mut ApplyContext<'_>, number: Number, outcome: &Outcome) -> Done {
    let before = own_process(context, number)?;
    match (before.state, outcome) {
        (State::Running, _) => {}
        // Said again by who did not hear the answer.
        (State::Successful, Outcome::Success { .. }) => return Ok(Reply::Done),
        _ if planted!(CloseTwice) => {}
        (state, _) => return Err(Refusal::Closed(state).into()),
    }
    finish(context, number, &before, outcome);
    Ok(Reply::Done)
}

/// Ends a process, with all that follows from it in its workflow.
fn finish(context: &mut ApplyContext<'_>, number: Number, before: &Process, outcome: &Outcome) {
    let state = match outcome {
        Outcome::Success { .. } => State::Successful,
        Outcome::Failure { .. } => State::Failed,
    };
    put_outcome(context.tables, number, outcome);
    count_call(context, before, state);
    end(context, number, before, state);
    if before.graph.is_some() {
        workflows::go_on_in_graph(context, number, before, state);
    }
}

/// Closes a process in this state.
pub(super) fn end(context: &mut ApplyContext<'_>, number: Number, before: &Process, state: State) {
    let ended = Process { state, ended: context.now(), deadline: 0, placement: None, ..before.clone() };
    if !(planted!(LeaveOutOfHistory) && state == State::Failed) {
        backlog::note_for_history(context, Ended::Process(number));
    }
    indexes::change(context, number, Some(before), Some(&ended));
    space::weigh_process(context.tables, number, Way::In);
    if super::channels::are_used(context.tables, number) {
        let at = deadline(context.stamps.cluster_time.0, CHANNELS_AFTER_END_SECS);
        indexes::set_deadline(context.tables, Clock::Cluster, Due::Channels, number, 0, at);
    }
}

/// What an executor says that it can run tells how long that took.
fn count_call(context: &mut ApplyContext<'_>, process: &Process, state: State) {
    let executor = process.executor.and_then(|number| objects::get::<Executor>(context.tables, number));
    let (Some(executor), Some(placement)) = (executor, &process.placement) else { return };
    let key = Name::keys(&[&executor.is.name, &placement.function]);
    let function = objects::find::<Function>(context.tables, process.colony, &key);
    let Some(mut function) = function.filter(|_| state == State::Successful) else { return };
    let is_first = function.is.calls == 0;
    function.is.calls += 1;
    function.is.waited.add(process.started.saturating_sub(process.queued), is_first);
    function.is.ran.add(context.now().saturating_sub(process.started), is_first);
    objects::change(context.tables, function.number, &function.is);
}

pub(super) fn cancel(context: &mut ApplyContext<'_>, number: Number) -> Done {
    let (before, _) = context.process_and_member(number)?;
    if before.graph.is_some() {
        return Err(Refusal::InGraph.into());
    }
    if before.state.is_closed() {
        return Err(Refusal::Closed(before.state).into());
    }
    end(context, number, &before, State::Cancelled);
    Ok(Reply::Done)
}

pub(super) fn configure(context: &mut ApplyContext<'_>, settings: Settings) -> Done {
    let was_swept = policy::sweeps(context);
    context.meta.settings = settings;
    if policy::sweeps(context) && !was_swept {
        removal::plan_sweep(context);
    }
    Ok(Reply::Done)
}

/// Ends what ran out by the time of this entry.
pub(super) fn expire(context: &mut ApplyContext<'_>) -> Done {
    for _ in 0..EXPIRED_PER_COMMAND_MAX {
        let Some((time, due, number)) = first_deadline(context.tables, Clock::Cluster) else { break };
        if time > context.stamps.cluster_time.0 {
            break;
        }
        match due {
            Due::Process => run_out(context, number, "Maximum execution time limit exceeded"),
            Due::Lease => leases::end_lease(context, number),
            Due::Channels => {
                indexes::set_deadline(context.tables, Clock::Cluster, due, number, time, 0);
                channels::forget_channels(context.tables, number);
            }
            Due::Sweep => {
                indexes::set_deadline(context.tables, Clock::Cluster, due, number, time, 0);
                removal::sweep(context);
            }
            // Its own command starts what it has, and needs more to be loaded.
            Due::Generator | Due::Cron => break,
        }
    }
    Ok(Reply::Done)
}

fn first_deadline(tables: &Tables, clock: Clock) -> Option<(u64, Due, Number)> {
    let keys = rows::keys_below(tables, JOBS_DEADLINES, &[clock as u8], 1);
    keys.first().and_then(|key| parse_deadline(key))
}

/// A process waited or ran for too long; `why` is the error of one that ran.
pub(super) fn run_out(context: &mut ApplyContext<'_>, number: Number, why: &str) {
    let before = process_of(context.tables, number).expect("a deadline is of a process that is there");
    let failure = |what: &str| Outcome::Failure { errors: format!("[\"{what}\"]") };
    let may_retry = u32::try_from(before.limits.retries).map_or(true, |retries| before.retries < retries);
    match before.state {
        State::Running if may_retry => requeue(context, number, &before, before.retries.saturating_add(1)),
        State::Running => finish(context, number, &before, &failure(why)),
        _ => finish(context, number, &before, &failure("Maximum waiting time limit exceeded")),
    }
}

/// An executor loses what it runs, and belongs to its colony no more.
pub(super) fn unregister(context: &mut ApplyContext<'_>, executor: &objects::Found<Executor>) {
    for number in executors::run_by(context.tables, executor) {
        let before = process_of(context.tables, number).expect("it was found a moment ago");
        requeue(context, number, &before, before.retries);
    }
    directory::forget_functions(context.tables, executor.is.colony, &executor.is.name);
    let identity = access::identity_key(executor.is.id, executor.is.colony);
    context.tables.remove(super::tables::JOBS_IDENTITIES, &identity);
    let gone = Executor { state: ExecutorState::Unregistered, running: 0, ..executor.is.clone() };
    objects::change(context.tables, executor.number, &gone);
}

pub(super) fn pause(context: &mut ApplyContext<'_>, colony: &Name, paused: bool) -> Done {
    let reply = directory::change_colony(context, colony, |colony| colony.paused = paused)?;
    if let (Reply::Made(colony), false) = (&reply, paused) {
        context.events.push(Event { colony: *colony, happened: Happened::Resumed });
    }
    Ok(reply)
}

/// The time after which an executor that was last heard of then is stale.
pub(super) fn stale_before(context: &ApplyContext<'_>) -> Option<u64> {
    let secs = u64::from(context.meta.settings.stale_after_secs);
    (secs > 0).then(|| context.now().saturating_sub(secs * NANOS_PER_SECOND))
}
