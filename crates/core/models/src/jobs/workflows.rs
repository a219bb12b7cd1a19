//! Workflows: processes that wait for one another.

use std::collections::BTreeSet;

use quorate_store::Tables;

use super::command::{Child, Job};
use super::graph::{Graph, GraphBody};
use super::ids::Number;
use super::process::{Process, State};
use super::query::{edges, graph_of, process_of};
use super::reply::{Refusal, Reply};
use super::rows::{self, Name};
use super::tables::{JOBS_EDGES, JOBS_GRAPHS};
use super::turn::{ApplyContext, Done};
use super::work::{self, Initiator, Origin};
use super::{access, indexes, numbering};
use crate::mutants::planted;

/// What an edge leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Role {
    /// From a workflow to a process of it.
    Member = 0,
    Parent = 1,
    Child = 2,
}

pub(super) fn edge_prefix(from: Number, role: Role) -> [u8; 9] {
    let mut key = [role as u8; 9];
    key[..8].copy_from_slice(&from.key());
    key
}

fn edge_key(from: Number, role: Role, place: u32) -> Vec<u8> {
    [&edge_prefix(from, role)[..], &place.to_be_bytes()].concat()
}

/// What a workflow begins with.
#[derive(Default)]
pub(super) struct Begins<'a> {
    pub cron: Option<Number>,
    pub input: &'a str,
    pub arguments: &'a str,
}

pub(super) fn submit_graph(context: &mut ApplyContext<'_>, colony: &Name, jobs: &[Job]) -> Done {
    let (colony, member) = access::member(context.tables, colony, context.by, true)?;
    work::check_room(context, colony.number, jobs.len())?;
    let by = Initiator { id: context.by, name: member.name().clone() };
    Ok(Reply::Made(start_graph(context, colony.number, jobs, &by, &Begins::default())))
}

pub(super) fn start_graph(
    context: &mut ApplyContext<'_>,
    colony: Number,
    jobs: &[Job],
    by: &Initiator,
    begins: &Begins<'_>,
) -> Number {
    let row = Graph { colony, submitted: context.now(), cron: begins.cron, ..Graph::default() };
    let body = GraphBody { initiator: by.id, initiator_name: by.name.clone() };
    let graph = add_graph(context, &row, &body);
    let mut numbers = Vec::with_capacity(jobs.len());
    for job in jobs {
        let is_root = job.parents.is_empty();
        let origin = Origin {
            graph: Some(graph),
            waits_for_parents: !is_root && !planted!(RunBeforeParents),
            input: if is_root { begins.input } else { "" },
            arguments: if is_root { begins.arguments } else { "" },
        };
        numbers.push(work::create(context, colony, job, by, &origin));
    }
    connect_all(context.tables, graph, jobs.iter(), &numbers);
    graph
}

/// A workflow that has no processes yet.
pub(super) fn add_graph(context: &mut ApplyContext<'_>, row: &Graph, body: &GraphBody) -> Number {
    let graph = numbering::next_number(context);
    rows::put_with_body(context.tables, JOBS_GRAPHS, &graph.key(), &rows::write(row), &rows::write(body));
    indexes::change_graph(context.tables, graph, None, Some(row));
    graph
}

/// `numbers` are those of the processes that were made of `jobs`.
pub(super) fn connect_all<'a>(
    tables: &mut Tables,
    graph: Number,
    jobs: impl Iterator<Item = &'a Job>,
    numbers: &[Number],
) {
    for (place, (job, number)) in jobs.zip(numbers).enumerate() {
        put_edge(tables, graph, Role::Member, place as u32, *number);
        for parent in &job.parents {
            connect(tables, numbers[*parent as usize], *number);
        }
    }
}

fn put_edge(tables: &mut Tables, from: Number, role: Role, place: u32, to: Number) {
    tables.put(JOBS_EDGES, &edge_key(from, role, place), &to.key(), None);
}

fn add_edge(tables: &mut Tables, from: Number, role: Role, to: Number) {
    let prefix = edge_prefix(from, role);
    let mut last = None;
    tables.scan_reverse(JOBS_EDGES, &prefix, rows::end_of(&prefix).as_deref(), &mut |key, _| {
        last = key[prefix.len()..].try_into().ok().map(u32::from_be_bytes);
        std::ops::ControlFlow::Break(())
    });
    put_edge(tables, from, role, last.map_or(0, |last| last + 1), to);
}

fn connect(tables: &mut Tables, parent: Number, child: Number) {
    add_edge(tables, parent, Role::Child, child);
    add_edge(tables, child, Role::Parent, parent);
}

/// A process of a workflow was closed: its children may start, or nothing of the workflow that waits ever will.
pub(super) fn go_on_in_graph(
    context: &mut ApplyContext<'_>,
    number: Number,
    process: &Process,
    state: State,
) {
    let children = edges(context.tables, number, Role::Child);
    if state == State::Successful {
        let mut seen = BTreeSet::new();
        // An import may have named one many times.
        for child in children.into_iter().filter(|child| seen.insert(*child)) {
            stop_waiting(context, child);
        }
    } else if !children.is_empty()
        && let Some(graph) = process.graph
        // A lease that ends fails many at once: each would look at all.
        && graph_of(context.tables, graph).is_some_and(|graph| graph.counts[State::Waiting as usize] > 0)
    {
        end_members(context, graph, State::Failed, |process| process.state == State::Waiting);
    }
}

/// A process may run once all that it depends on have succeeded.
fn stop_waiting(context: &mut ApplyContext<'_>, number: Number) {
    let succeeded = |parent: &Number| {
        process_of(context.tables, *parent).is_some_and(|parent| parent.state == State::Successful)
    };
    if !edges(context.tables, number, Role::Parent).iter().all(succeeded) {
        return;
    }
    if let Some(before) = process_of(context.tables, number).filter(|process| process.waits_for_parents) {
        indexes::change(
            context,
            number,
            Some(&before),
            Some(&Process { waits_for_parents: false, ..before.clone() }),
        );
    }
}

fn end_members(
    context: &mut ApplyContext<'_>,
    graph: Number,
    state: State,
    which: impl Fn(&Process) -> bool,
) {
    for number in edges(context.tables, graph, Role::Member) {
        if let Some(before) = process_of(context.tables, number).filter(&which) {
            work::end(context, number, &before, state);
        }
    }
}

pub(super) fn cancel_graph(context: &mut ApplyContext<'_>, graph: Number) -> Done {
    let row = graph_of(context.tables, graph).ok_or(Refusal::NoGraph)?;
    context.member_of(row.colony)?;
    end_members(context, graph, State::Cancelled, |process| !process.state.is_closed());
    Ok(Reply::Done)
}

pub(super) fn add_child(context: &mut ApplyContext<'_>, child: &Child) -> Done {
    let parent = work::running_process(context, child.parent)?;
    let graph = parent.graph.filter(|graph| *graph == child.graph).ok_or(Refusal::NoGraph)?;
    let is_member = |process: &Process| process.graph == Some(graph) && process.state == State::Waiting;
    if let Some(before) = child.before {
        process_of(context.tables, before).filter(is_member).ok_or(Refusal::NoProcess)?;
    }
    let member = context.member_of(parent.colony)?;
    work::check_room(context, parent.colony, 1)?;
    let by = Initiator { id: context.by, name: member.name().clone() };
    let origin = Origin { graph: Some(graph), waits_for_parents: true, ..Origin::default() };
    let number = work::create(context, parent.colony, &child.job, &by, &origin);
    add_edge(context.tables, graph, Role::Member, number);
    if child.insert {
        for (place, other) in edges(context.tables, child.parent, Role::Child).into_iter().enumerate() {
            context.tables.remove(JOBS_EDGES, &edge_key(child.parent, Role::Child, place as u32));
            replace_parent(context.tables, other, child.parent, number);
            add_edge(context.tables, number, Role::Child, other);
        }
    } else if let Some(before) = child.before {
        connect(context.tables, number, before);
    }
    connect(context.tables, child.parent, number);
    Ok(Reply::Made(number))
}

fn replace_parent(tables: &mut Tables, of: Number, before: Number, after: Number) {
    let place = edges(tables, of, Role::Parent).iter().position(|parent| *parent == before);
    if let Some(place) = place {
        put_edge(tables, of, Role::Parent, place as u32, after);
    }
}
