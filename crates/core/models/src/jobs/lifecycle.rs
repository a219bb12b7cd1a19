//! The lifecycle of a process, from submission to its final state.

use quorate_store::Tables;

use super::access::{self, ColonyMember};
use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::backlog::{self, HistoryItem};
use super::command::{AssignAttempt, JobSpec, JobsSettings, ProcessOutcome};
use super::deadlines::DeadlineKind;
use super::feed::{JobsEvent, JobsEventKind};
use super::ids::{Identity, ObjectNumber};
use super::object_rows::{Executor, Function};
use super::process::{Process, ProcessBody, ProcessState, ProcessTags, deadline, priority_time};
use super::query::{count_processes, errors_key, get_graph, get_process, is_visible};
use super::queues::{self, Resources};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::space::{self, SpaceChange};
use super::tables::{JOBS_OUTCOMES, JOBS_PROCESSES};
use super::{attempts, colonies, indexes, leases, numbering, objects, policy, removal, retention, workflows};
use crate::mutants::planted;

/// How long the channels of a process remain readable after it is closed.
const CHANNELS_AFTER_END_SECS: i32 = 600;

/// The identity on whose behalf a process runs.
pub(super) struct Initiator {
    pub id: Identity,
    pub name: Name,
}

/// The workflow and the inputs with which a new process is created.
#[derive(Default)]
pub(super) struct ProcessOrigin<'a> {
    pub graph: Option<ObjectNumber>,
    pub open_parents: u32,
    pub has_start_input: bool,
    /// The input of an imported process, as a JSON array. Empty if there is none.
    pub input: &'a str,
}

pub(super) fn submit(context: &mut ApplyContext<'_>, colony: &Name, job: &JobSpec) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    check_capacity(context, colony.number, 1)?;
    let initiator = Initiator { id: context.sender, name: member.name().clone() };
    Ok(JobsResult::Stored(create(context, colony.number, job, &initiator, &ProcessOrigin::default())))
}

/// Rejects the command if `additional` more processes would exceed the colony's limit of open processes.
pub(super) fn check_capacity(
    context: &ApplyContext<'_>,
    colony: ObjectNumber,
    additional: usize,
) -> Result<(), JobsRejection> {
    let open_max = context.meta.settings.open_max;
    let open = || {
        count_processes(context.tables, colony, ProcessState::Waiting)
            + count_processes(context.tables, colony, ProcessState::Running)
    };
    let is_full = open_max > 0 && open() + additional as u64 > u64::from(open_max);
    if is_full { Err(JobsRejection::ColonyFull(open_max)) } else { Ok(()) }
}

pub(super) fn create(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    job: &JobSpec,
    initiator: &Initiator,
    origin: &ProcessOrigin<'_>,
) -> ObjectNumber {
    create_with(context, colony, job, initiator, origin, |new| new)
}

/// Creates a process. `adjust` can modify the new row before it is stored.
pub(super) fn create_with(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    job: &JobSpec,
    initiator: &Initiator,
    origin: &ProcessOrigin<'_>,
    adjust: impl FnOnce(Process) -> Process,
) -> ObjectNumber {
    let (number, now) = (numbering::next_number(context), context.now());
    let process = Process {
        colony,
        graph: origin.graph,
        open_parents: origin.open_parents,
        has_start_input: origin.has_start_input,
        priority_time: priority_time(now, job.priority),
        submitted: now,
        queued: now,
        deadline: deadline(context.timestamps.cluster_time.0, job.limits.wait_secs),
        limits: job.limits,
        tags: ProcessTags {
            executor_type: ProcessTags::hash(job.placement.executor_type.as_str()),
            initiator: ProcessTags::hash(initiator.name.as_str()),
            label: ProcessTags::hash(job.label.as_str()),
        },
        placement: Some(job.placement.clone()),
        ..Process::default()
    };
    let process = adjust(process);
    let body = ProcessBody {
        initiator: initiator.id,
        initiator_name: initiator.name.clone(),
        spec: job.spec.clone(),
        input: origin.input.to_owned(),
        channels: job.channels.clone(),
    };
    queues::put_targets(context.tables, number, &job.executors);
    let (key, row, body) = (number.key(), rows::encode(&process), rows::encode(&body));
    context.charge(job.executors.len());
    context.charge_body(&body);
    rows::put_with_body(context.tables, JOBS_PROCESSES, &key, &row, &body);
    indexes::update_process(context, number, None, Some(&process));
    number
}

pub(super) fn assign(
    context: &mut ApplyContext<'_>,
    colony: &Name,
    attempt: AssignAttempt,
    offer: Resources,
) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    let ColonyMember::Executor(executor) = member else { return Err(JobsRejection::NotAnExecutor.into()) };
    if let Some(process) = attempts::assigned_by(context.tables, &executor, attempt)
        && !planted!(AssignTwice)
    {
        return Ok(JobsResult::Assigned(process));
    }
    let first = if colony.value.paused { None } else { next_process(context, &executor.value, offer) };
    if let Some(number) = first {
        start(context, number, executor.number);
        attempts::record_attempt(context.tables, executor.number, attempt, number);
    }
    // Reread the executor, because starting the process changed its running count.
    let executor: objects::StoredObject<Executor> =
        objects::get(context.tables, executor.number).expect("the executor was just looked up");
    objects::update(
        context.tables,
        executor.number,
        &Executor { last_seen: context.now(), ..executor.value },
    );
    leases::extend_lease(context, colony.number, executor.number);
    Ok(match first {
        Some(process) => JobsResult::Assigned(process),
        None if colony.value.paused => JobsResult::Paused,
        None => JobsResult::NoWork,
    })
}

/// Returns the process to assign. Processes that were removed, or whose workflow was aborted, stay queued until
/// a task reaches them. They are removed or ended here if they are in the way.
fn next_process(
    context: &mut ApplyContext<'_>,
    executor: &Executor,
    offer: Resources,
) -> Option<ObjectNumber> {
    loop {
        let number = queues::first_assignable(context.tables, executor, offer)?;
        let process = get_process(context.tables, number).expect("a queued process exists");
        let is_visible = is_visible(context.tables, number, &process);
        let aborted_as = process.graph.and_then(|graph| get_graph(context.tables, graph)?.aborted_as);
        if is_visible && aborted_as.is_none() {
            return Some(number);
        }
        context.spend(queues::LOOKUP_WORK).ok()?;
        match aborted_as.filter(|_| is_visible) {
            Some(state) => set_final_state(context, number, &process, state),
            None => removal::delete_hidden(context, number, &process),
        }
    }
}

pub(super) fn is_running_on(tables: &Tables, process: ObjectNumber, executor: ObjectNumber) -> bool {
    get_process(tables, process)
        .is_some_and(|process| process.state == ProcessState::Running && process.executor == Some(executor))
}

fn start(context: &mut ApplyContext<'_>, number: ObjectNumber, executor: ObjectNumber) {
    let before = get_process(context.tables, number).expect("a queued process exists");
    assert!(before.is_ready(), "a queued process must be ready");
    let started = Process {
        state: ProcessState::Running,
        started: context.now(),
        deadline: if planted!(RunForEver) {
            0
        } else {
            deadline(context.timestamps.cluster_time.0, before.limits.run_secs)
        },
        executor: Some(executor),
        last_assignee: Some(context.sender),
        ..before.clone()
    };
    indexes::update_process(context, number, Some(&before), Some(&started));
}

/// Moves a running process back to the waiting state.
pub(super) fn requeue(context: &mut ApplyContext<'_>, number: ObjectNumber, before: &Process, retries: u32) {
    let waiting = Process {
        state: ProcessState::Waiting,
        queued: context.now(),
        started: 0,
        deadline: deadline(context.timestamps.cluster_time.0, before.limits.wait_secs),
        executor: None,
        retries,
        ..before.clone()
    };
    indexes::update_process(context, number, Some(before), Some(&waiting));
}

pub(super) fn unassign(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    attempt: AssignAttempt,
) -> ActionResult {
    let (before, member) = context.process_and_member(process)?;
    let ColonyMember::Executor(executor) = member else { return Err(JobsRejection::NotAnExecutor.into()) };
    if attempts::assigned_by(context.tables, &executor, attempt) == Some(process) {
        requeue(context, process, &before, before.retries);
    }
    Ok(JobsResult::Done)
}

/// Returns the process if the sender runs or ran it.
fn process_assigned_to_sender(
    context: &ApplyContext<'_>,
    number: ObjectNumber,
) -> Result<Process, ActionStop> {
    let (process, member) = context.process_and_member(number)?;
    let Some(executor) = process.executor else { return Err(JobsRejection::NotAssigned.into()) };
    match member {
        ColonyMember::Executor(member) if member.number == executor => Ok(process),
        _ => Err(JobsRejection::NotOwner.into()),
    }
}

/// Returns the process if the sender is running it.
pub(super) fn running_process(
    context: &ApplyContext<'_>,
    number: ObjectNumber,
) -> Result<Process, ActionStop> {
    let process = process_assigned_to_sender(context, number)?;
    if process.state == ProcessState::Running { Ok(process) } else { Err(JobsRejection::NotRunning.into()) }
}

pub(super) fn set_output(context: &mut ApplyContext<'_>, number: ObjectNumber, output: &str) -> ActionResult {
    running_process(context, number)?;
    put_outcome(context.tables, number, &ProcessOutcome::Success { output: output.to_owned() });
    Ok(JobsResult::Done)
}

/// Stores an outcome of a process. An output replaces an earlier one, and errors are stored beside it.
pub(super) fn put_outcome(tables: &mut Tables, number: ObjectNumber, outcome: &ProcessOutcome) {
    let (ProcessOutcome::Success { output: text } | ProcessOutcome::Failure { errors: text }) = outcome;
    if !text.is_empty() {
        let is_second = matches!(outcome, ProcessOutcome::Failure { .. })
            && tables.get(JOBS_OUTCOMES, &number.key()).is_some();
        let key = if is_second { errors_key(number) } else { number.key().to_vec() };
        rows::put_with_body(tables, JOBS_OUTCOMES, &key, &[], &rows::encode(outcome));
    }
}

pub(super) fn close(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    outcome: &ProcessOutcome,
) -> ActionResult {
    let before = process_assigned_to_sender(context, number)?;
    match (before.state, outcome) {
        (ProcessState::Running, _) => {}
        // A retry by an executor that did not receive the response.
        (ProcessState::Successful, ProcessOutcome::Success { .. }) => return Ok(JobsResult::Done),
        _ if planted!(CloseTwice) => {}
        (state, _) => return Err(JobsRejection::Closed(state).into()),
    }
    finish(context, number, &before, outcome);
    Ok(JobsResult::Done)
}

/// Closes a process with an outcome, and propagates the effects through its workflow.
fn finish(context: &mut ApplyContext<'_>, number: ObjectNumber, before: &Process, outcome: &ProcessOutcome) {
    let state = match outcome {
        ProcessOutcome::Success { .. } => ProcessState::Successful,
        ProcessOutcome::Failure { .. } => ProcessState::Failed,
    };
    put_outcome(context.tables, number, outcome);
    record_call(context, before, state);
    set_final_state(context, number, before, state);
    if before.graph.is_some() {
        workflows::advance_graph(context, number, before, state);
    }
}

/// Moves a process to the given final state.
pub(super) fn set_final_state(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    before: &Process,
    state: ProcessState,
) {
    let ended = Process { state, ended: context.now(), deadline: 0, placement: None, ..before.clone() };
    if !(planted!(LeaveOutOfHistory) && state == ProcessState::Failed) {
        backlog::add_to_backlog(context, HistoryItem::Process(number));
    }
    indexes::update_process(context, number, Some(before), Some(&ended));
    space::account_process(context.tables, number, SpaceChange::Add);
    if super::channels::has_entries(context.tables, number) {
        let at = deadline(context.timestamps.cluster_time.0, CHANNELS_AFTER_END_SECS);
        DeadlineKind::Channels.of(before.colony, number).set(context.tables, 0, at);
    }
}

/// Updates the wait and run time statistics of the function, if the executor has registered it.
fn record_call(context: &mut ApplyContext<'_>, process: &Process, state: ProcessState) {
    let executor = process.executor.and_then(|number| objects::get::<Executor>(context.tables, number));
    let (Some(executor), Some(placement)) = (executor, &process.placement) else { return };
    let key = Name::keys(&[&executor.value.name, &placement.function]);
    let function = objects::find::<Function>(context.tables, process.colony, &key);
    let Some(mut function) = function.filter(|_| state == ProcessState::Successful) else { return };
    let is_first = function.value.calls == 0;
    function.value.calls += 1;
    function.value.wait_time.add(process.started.saturating_sub(process.queued), is_first);
    function.value.run_time.add(context.now().saturating_sub(process.started), is_first);
    objects::update(context.tables, function.number, &function.value);
}

pub(super) fn cancel(context: &mut ApplyContext<'_>, number: ObjectNumber) -> ActionResult {
    let (before, _) = context.process_and_member(number)?;
    if before.graph.is_some() {
        return Err(JobsRejection::InGraph.into());
    }
    if before.state.is_closed() {
        return Err(JobsRejection::Closed(before.state).into());
    }
    set_final_state(context, number, &before, ProcessState::Cancelled);
    Ok(JobsResult::Done)
}

pub(super) fn configure(context: &mut ApplyContext<'_>, settings: JobsSettings) -> ActionResult {
    let was_enabled = policy::needs_sweeps(context);
    context.meta.settings = settings;
    if policy::needs_sweeps(context) && !was_enabled {
        retention::schedule_sweep(context, retention::SWEEP_INTERVAL_NANOS);
    }
    Ok(JobsResult::Done)
}

/// Handles a process that waited or ran for too long. `reason` is the error recorded if it was running.
pub(super) fn time_out(context: &mut ApplyContext<'_>, number: ObjectNumber, reason: &str) {
    let before = get_process(context.tables, number).expect("a process with a deadline exists");
    if !is_visible(context.tables, number, &before) {
        return removal::delete_hidden(context, number, &before);
    }
    let failure = |message: &str| ProcessOutcome::Failure { errors: format!("[\"{message}\"]") };
    let may_retry = u32::try_from(before.limits.retries).map_or(true, |retries| before.retries < retries);
    match before.state {
        ProcessState::Running if may_retry => {
            requeue(context, number, &before, before.retries.saturating_add(1))
        }
        ProcessState::Running => finish(context, number, &before, &failure(reason)),
        _ => finish(context, number, &before, &failure("Maximum waiting time limit exceeded")),
    }
}

pub(super) fn pause(context: &mut ApplyContext<'_>, colony: &Name, paused: bool) -> ActionResult {
    let result = colonies::change_colony(context, colony, |colony| colony.paused = paused)?;
    if let (JobsResult::Stored(colony), false) = (&result, paused) {
        context.events.push(JobsEvent { colony: *colony, kind: JobsEventKind::Resumed });
    }
    Ok(result)
}
