//! Workflows: graphs of processes that depend on one another.

use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ApplyContext, STEP_WORK_MAX, StepResult};
use super::command::{JobSpec, NewChild, ProcessOutcome};
use super::edges::{EDGES_PER_ROW, EdgeKind};
use super::graph::{GraphBody, ProcessGraph, StartInput};
use super::ids::ObjectNumber;
use super::lifecycle::{self, Initiator, ProcessOrigin};
use super::process::{Process, ProcessState};
use super::query::{get_graph, get_process};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_GRAPHS, JOBS_INPUTS};
use super::tasks::Task;
use super::{access, indexes, numbering};
use crate::mutants::planted;

/// The maximum number of children that an inserted process can take over from its parent.
const MOVED_CHILDREN_MAX: usize = 4096;

/// The cron and the input with which a workflow starts.
#[derive(Default)]
pub(super) struct WorkflowStart {
    pub cron: Option<ObjectNumber>,
    pub input: Option<StartInput>,
}

pub(super) fn submit_graph(context: &mut ApplyContext<'_>, colony: &Name, jobs: &[JobSpec]) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    lifecycle::check_capacity(context, colony.number, jobs.len())?;
    let initiator = Initiator { id: context.sender, name: member.name().clone() };
    Ok(JobsResult::Stored(start_graph(context, colony.number, jobs, &initiator, WorkflowStart::default())))
}

pub(super) fn start_graph(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    jobs: &[JobSpec],
    initiator: &Initiator,
    start: WorkflowStart,
) -> ObjectNumber {
    let row = ProcessGraph { colony, submitted: context.now(), cron: start.cron, ..ProcessGraph::default() };
    let body = GraphBody { initiator: initiator.id, initiator_name: initiator.name.clone() };
    let graph = add_graph(context, &row, &body);
    let input = start.input.filter(|input| !matches!(input, StartInput::Outputs(json) if json.is_empty()));
    if let Some(body) = input.as_ref().map(rows::encode) {
        context.charge_body(&body);
        rows::put_with_body(context.tables, JOBS_INPUTS, &graph.key(), &[], &body);
    }
    let mut numbers = Vec::with_capacity(jobs.len());
    for job in jobs {
        let origin = ProcessOrigin {
            graph: Some(graph),
            open_parents: if planted!(RunBeforeParents) { 0 } else { distinct_parents(job).len() as u32 },
            has_start_input: input.is_some() && job.parents.is_empty(),
            input: "",
        };
        numbers.push(lifecycle::create(context, colony, job, initiator, &origin));
    }
    connect_all(context, graph, jobs.iter(), &numbers);
    graph
}

/// Creates a workflow without any processes.
pub(super) fn add_graph(
    context: &mut ApplyContext<'_>,
    row: &ProcessGraph,
    body: &GraphBody,
) -> ObjectNumber {
    let graph = numbering::next_number(context);
    rows::put_with_body(context.tables, JOBS_GRAPHS, &graph.key(), &rows::encode(row), &rows::encode(body));
    indexes::update_graph(context.tables, graph, None, Some(row));
    graph
}

/// Adds the member and dependency edges of a workflow. `numbers` are the processes created from `jobs`, in
/// the same order.
pub(super) fn connect_all<'a>(
    context: &mut ApplyContext<'_>,
    graph: ObjectNumber,
    jobs: impl Iterator<Item = &'a JobSpec>,
    numbers: &[ObjectNumber],
) {
    EdgeKind::Member.of(graph).append(context, numbers);
    let mut children = vec![Vec::new(); numbers.len()];
    for (job, number) in jobs.zip(numbers) {
        let mut parents = Vec::new();
        for parent in distinct_parents(job) {
            parents.push(numbers[parent as usize]);
            children[parent as usize].push(*number);
        }
        EdgeKind::Parent.of(*number).append(context, &parents);
    }
    for (number, children) in numbers.iter().zip(children) {
        EdgeKind::Child.of(*number).append(context, &children);
    }
}

/// Returns the indexes of a job's parents in their given order. An imported job may list one many times.
pub(super) fn distinct_parents(job: &JobSpec) -> Vec<u32> {
    let mut is_listed = vec![false; job.parents.iter().max().map_or(0, |last| *last as usize + 1)];
    let is_new = |parent: &u32| !std::mem::replace(&mut is_listed[*parent as usize], true);
    job.parents.iter().copied().filter(is_new).collect()
}

fn connect(context: &mut ApplyContext<'_>, parent: ObjectNumber, child: ObjectNumber) {
    EdgeKind::Child.of(parent).append(context, &[child]);
    EdgeKind::Parent.of(child).append(context, &[parent]);
}

/// Propagates the closing of a process. On success its children may become ready. On failure of a process
/// with children, all open processes of the workflow fail.
pub(super) fn advance_graph(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    process: &Process,
    state: ProcessState,
) {
    let Some(graph) = process.graph.filter(|_| !EdgeKind::Child.of(number).is_empty(context.tables)) else {
        return;
    };
    match state {
        ProcessState::Successful => {
            Task::UnblockChildren { parent: number, next: 0 }.start(context, process.colony);
        }
        _ => abort(context, graph, state),
    }
}

/// Fails a workflow that the current command has started. Its first process reports `reason`, which must not
/// need escaping in JSON.
pub(super) fn fail_new_graph(context: &mut ApplyContext<'_>, graph: ObjectNumber, reason: &str) {
    let Some(first) = EdgeKind::Member.of(graph).read(context.tables, 1).pop() else { return };
    let before = get_process(context.tables, first).expect("the process was just created");
    let outcome = ProcessOutcome::Failure { errors: format!("[\"{reason}\"]") };
    lifecycle::put_outcome(context.tables, first, &outcome);
    lifecycle::set_final_state(context, first, &before, ProcessState::Failed);
    abort(context, graph, ProcessState::Failed);
}

/// Ends all open processes of a workflow in `state`. None of them is assigned from now on.
fn abort(context: &mut ApplyContext<'_>, graph: ObjectNumber, state: ProcessState) {
    let Some(before) = get_graph(context.tables, graph) else { return };
    if before.aborted_as != Some(ProcessState::Cancelled) {
        indexes::change_graph(
            context,
            graph,
            &before,
            ProcessGraph { aborted_as: Some(state), ..before.clone() },
        );
    }
    Task::EndMembers(Cascade { graph, state, next: 0 }).start(context, before.colony);
}

pub(super) fn unblock_children(
    context: &mut ApplyContext<'_>,
    parent: ObjectNumber,
    next: &mut u64,
) -> StepResult {
    EdgeKind::Child.of(parent).visit(context, next, |context, child| {
        change_open_parents(context, child, |count| count.saturating_sub(1));
    })
}

fn change_open_parents(context: &mut ApplyContext<'_>, number: ObjectNumber, change: fn(u32) -> u32) {
    if let Some(before) = get_process(context.tables, number) {
        let after = Process { open_parents: change(before.open_parents), ..before.clone() };
        indexes::update_process(context, number, Some(&before), Some(&after));
    }
}

/// The cancellation or failure of a workflow's open processes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cascade {
    graph: ObjectNumber,
    /// The state in which the processes end.
    state: ProcessState,
    /// The index of the next member.
    next: u64,
}

impl Cascade {
    pub fn run(&mut self, context: &mut ApplyContext<'_>) -> StepResult {
        let final_state = self.state;
        let ends = |state: ProcessState| {
            !(state.is_closed() || (planted!(SpareRunningSteps) && state == ProcessState::Running))
        };
        // An expiring lease fails many processes at once. Without this check, each would scan the whole
        // workflow.
        let counts = get_graph(context.tables, self.graph).unwrap_or_default().counts;
        if !ProcessState::ALL.into_iter().any(|state| ends(state) && counts[state as usize] > 0) {
            return Ok(());
        }
        EdgeKind::Member.of(self.graph).visit(context, &mut self.next, |context, number| {
            if let Some(before) = get_process(context.tables, number).filter(|process| ends(process.state)) {
                lifecycle::set_final_state(context, number, &before, final_state);
            }
        })
    }
}

pub(super) fn cancel_graph(context: &mut ApplyContext<'_>, graph: ObjectNumber) -> ActionResult {
    context.authorized_graph(graph)?;
    abort(context, graph, ProcessState::Cancelled);
    Ok(JobsResult::Done)
}

pub(super) fn add_child(context: &mut ApplyContext<'_>, child: &NewChild) -> ActionResult {
    let parent = lifecycle::running_process(context, child.parent)?;
    let graph = parent.graph.filter(|graph| *graph == child.graph).ok_or(JobsRejection::NoGraph)?;
    let is_member =
        |process: &Process| process.graph == Some(graph) && process.state == ProcessState::Waiting;
    if let Some(before) = child.before {
        get_process(context.tables, before).filter(is_member).ok_or(JobsRejection::NoProcess)?;
    }
    let member = context.member_of(parent.colony)?;
    lifecycle::check_capacity(context, parent.colony, 1)?;
    let moved = if child.insert { movable_children(context, child.parent)? } else { Vec::new() };
    let initiator = Initiator { id: context.sender, name: member.name().clone() };
    let origin = ProcessOrigin { graph: Some(graph), open_parents: 1, ..ProcessOrigin::default() };
    let number = lifecycle::create(context, parent.colony, &child.job, &initiator, &origin);
    EdgeKind::Member.of(graph).append(context, &[number]);
    if child.insert {
        EdgeKind::Child.of(child.parent).clear(context.tables);
        EdgeKind::Child.of(number).append(context, &moved);
        for other in moved {
            EdgeKind::Parent.of(other).replace(context.tables, child.parent, number);
        }
    } else if let Some(before) = child.before {
        connect(context, number, before);
        change_open_parents(context, before, |count| count.saturating_add(1));
    }
    connect(context, child.parent, number);
    Ok(JobsResult::Stored(number))
}

/// Returns the children of a process, if one command can give them another parent.
fn movable_children(
    context: &ApplyContext<'_>,
    parent: ObjectNumber,
) -> Result<Vec<ObjectNumber>, JobsRejection> {
    let children = EdgeKind::Child.of(parent).read(context.tables, MOVED_CHILDREN_MAX + 1);
    if children.len() > MOVED_CHILDREN_MAX {
        return Err(JobsRejection::TooLarge { what: "children", max: MOVED_CHILDREN_MAX as u64 });
    }
    let rows: usize =
        children.iter().map(|child| EdgeKind::Parent.of(*child).row_count(context.tables)).sum();
    if rows as u64 > STEP_WORK_MAX {
        let max = (STEP_WORK_MAX - MOVED_CHILDREN_MAX as u64) * EDGES_PER_ROW as u64;
        return Err(JobsRejection::TooLarge { what: "dependencies", max });
    }
    Ok(children)
}
