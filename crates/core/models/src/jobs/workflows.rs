//! Workflows: graphs of processes that depend on one another.

use std::collections::BTreeSet;

use quorate_store::Tables;

use super::apply_context::{ActionResult, ApplyContext};
use super::command::{JobSpec, NewChild};
use super::graph::{GraphBody, ProcessGraph};
use super::ids::ObjectNumber;
use super::lifecycle::{self, Initiator, ProcessOrigin};
use super::process::{Process, ProcessState};
use super::query::{edges, get_graph, get_process};
use super::result::{JobsRejection, JobsResult};
use super::rows::{self, Name};
use super::tables::{JOBS_EDGES, JOBS_GRAPHS};
use super::{access, indexes, numbering};
use crate::mutants::planted;

/// The relationship that an edge represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum EdgeKind {
    /// From a workflow to one of its processes.
    Member = 0,
    Parent = 1,
    Child = 2,
}

pub(super) fn edge_prefix(from: ObjectNumber, kind: EdgeKind) -> [u8; 9] {
    let mut key = [kind as u8; 9];
    key[..8].copy_from_slice(&from.key());
    key
}

fn edge_key(from: ObjectNumber, kind: EdgeKind, index: u32) -> Vec<u8> {
    [&edge_prefix(from, kind)[..], &index.to_be_bytes()].concat()
}

/// The cron, input and arguments with which a workflow starts.
#[derive(Default)]
pub(super) struct WorkflowInput<'a> {
    pub cron: Option<ObjectNumber>,
    pub input: &'a str,
    pub arguments: &'a str,
}

pub(super) fn submit_graph(context: &mut ApplyContext<'_>, colony: &Name, jobs: &[JobSpec]) -> ActionResult {
    let (colony, member) = access::check_member(context.tables, colony, context.sender, true)?;
    lifecycle::check_capacity(context, colony.number, jobs.len())?;
    let initiator = Initiator { id: context.sender, name: member.name().clone() };
    Ok(JobsResult::Stored(start_graph(context, colony.number, jobs, &initiator, &WorkflowInput::default())))
}

pub(super) fn start_graph(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    jobs: &[JobSpec],
    initiator: &Initiator,
    start: &WorkflowInput<'_>,
) -> ObjectNumber {
    let row = ProcessGraph { colony, submitted: context.now(), cron: start.cron, ..ProcessGraph::default() };
    let body = GraphBody { initiator: initiator.id, initiator_name: initiator.name.clone() };
    let graph = add_graph(context, &row, &body);
    let mut numbers = Vec::with_capacity(jobs.len());
    for job in jobs {
        let is_root = job.parents.is_empty();
        let origin = ProcessOrigin {
            graph: Some(graph),
            waits_for_parents: !is_root && !planted!(RunBeforeParents),
            input: if is_root { start.input } else { "" },
            arguments: if is_root { start.arguments } else { "" },
        };
        numbers.push(lifecycle::create(context, colony, job, initiator, &origin));
    }
    connect_all(context.tables, graph, jobs.iter(), &numbers);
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
    tables: &mut Tables,
    graph: ObjectNumber,
    jobs: impl Iterator<Item = &'a JobSpec>,
    numbers: &[ObjectNumber],
) {
    for (index, (job, number)) in jobs.zip(numbers).enumerate() {
        put_edge(tables, graph, EdgeKind::Member, index as u32, *number);
        for parent in &job.parents {
            connect(tables, numbers[*parent as usize], *number);
        }
    }
}

fn put_edge(tables: &mut Tables, from: ObjectNumber, kind: EdgeKind, index: u32, to: ObjectNumber) {
    tables.put(JOBS_EDGES, &edge_key(from, kind, index), &to.key(), None);
}

fn add_edge(tables: &mut Tables, from: ObjectNumber, kind: EdgeKind, to: ObjectNumber) {
    let prefix = edge_prefix(from, kind);
    let mut last = None;
    tables.scan_reverse(JOBS_EDGES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |key, _| {
        last = key[prefix.len()..].try_into().ok().map(u32::from_be_bytes);
        std::ops::ControlFlow::Break(())
    });
    put_edge(tables, from, kind, last.map_or(0, |last| last + 1), to);
}

fn connect(tables: &mut Tables, parent: ObjectNumber, child: ObjectNumber) {
    add_edge(tables, parent, EdgeKind::Child, child);
    add_edge(tables, child, EdgeKind::Parent, parent);
}

/// Propagates the closing of a process. On success its children may become ready. On failure of a process
/// with children, all waiting processes of the workflow fail.
pub(super) fn advance_graph(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    process: &Process,
    state: ProcessState,
) {
    let children = edges(context.tables, number, EdgeKind::Child);
    if state == ProcessState::Successful {
        let mut seen = BTreeSet::new();
        // An imported workflow may list the same child many times.
        for child in children.into_iter().filter(|child| seen.insert(*child)) {
            unblock_if_ready(context, child);
        }
    } else if !children.is_empty()
        && let Some(graph) = process.graph
        // An expiring lease fails many processes at once. Without this check, each would scan the whole
        // workflow.
        && get_graph(context.tables, graph).is_some_and(|graph| graph.counts[ProcessState::Waiting as usize] > 0)
    {
        end_members(context, graph, ProcessState::Failed, |process| process.state == ProcessState::Waiting);
    }
}

/// Makes a process ready if all of its parents have succeeded.
fn unblock_if_ready(context: &mut ApplyContext<'_>, number: ObjectNumber) {
    let succeeded = |parent: &ObjectNumber| {
        get_process(context.tables, *parent).is_some_and(|parent| parent.state == ProcessState::Successful)
    };
    if !edges(context.tables, number, EdgeKind::Parent).iter().all(succeeded) {
        return;
    }
    if let Some(before) = get_process(context.tables, number).filter(|process| process.waits_for_parents) {
        indexes::update_process(
            context,
            number,
            Some(&before),
            Some(&Process { waits_for_parents: false, ..before.clone() }),
        );
    }
}

fn end_members(
    context: &mut ApplyContext<'_>,
    graph: ObjectNumber,
    state: ProcessState,
    filter: impl Fn(&Process) -> bool,
) {
    for number in edges(context.tables, graph, EdgeKind::Member) {
        if let Some(before) = get_process(context.tables, number).filter(&filter) {
            lifecycle::set_final_state(context, number, &before, state);
        }
    }
}

pub(super) fn cancel_graph(context: &mut ApplyContext<'_>, graph: ObjectNumber) -> ActionResult {
    let row = get_graph(context.tables, graph).ok_or(JobsRejection::NoGraph)?;
    context.member_of(row.colony)?;
    end_members(context, graph, ProcessState::Cancelled, |process| !process.state.is_closed());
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
    let initiator = Initiator { id: context.sender, name: member.name().clone() };
    let origin = ProcessOrigin { graph: Some(graph), waits_for_parents: true, ..ProcessOrigin::default() };
    let number = lifecycle::create(context, parent.colony, &child.job, &initiator, &origin);
    add_edge(context.tables, graph, EdgeKind::Member, number);
    if child.insert {
        for (index, other) in edges(context.tables, child.parent, EdgeKind::Child).into_iter().enumerate() {
            context.tables.remove(JOBS_EDGES, &edge_key(child.parent, EdgeKind::Child, index as u32));
            replace_parent(context.tables, other, child.parent, number);
            add_edge(context.tables, number, EdgeKind::Child, other);
        }
    } else if let Some(before) = child.before {
        connect(context.tables, number, before);
    }
    connect(context.tables, child.parent, number);
    Ok(JobsResult::Stored(number))
}

fn replace_parent(tables: &mut Tables, process: ObjectNumber, before: ObjectNumber, after: ObjectNumber) {
    let index = edges(tables, process, EdgeKind::Parent).iter().position(|parent| *parent == before);
    if let Some(index) = index {
        put_edge(tables, process, EdgeKind::Parent, index as u32, after);
    }
}
