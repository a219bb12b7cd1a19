//! Maintains everything derived from the rows of processes and workflows: lists, queues, deadlines, workflow
//! states and events.
//!
//! Invariant: no other module writes to these tables, so they are always consistent with the rows.

use quorate_store::Tables;

use super::apply_context::ApplyContext;
use super::backlog::{self, HistoryItem};
use super::deadlines::DeadlineKind;
use super::feed::{JobsEvent, JobsEventKind};
use super::graph::ProcessGraph;
use super::ids::ObjectNumber;
use super::object_rows::Executor;
use super::process::{Process, ProcessState};
use super::queues::{self, sortable_bytes};
use super::tables::{JOBS_GRAPHS, JOBS_LISTS, JOBS_PROCESSES, JOBS_RUNNING};
use super::{aliases, attempts, crons, objects, rows};

/// The work of changing a process and its index entries, apart from its queues.
const PROCESS_CHANGE_WORK: usize = 4;

/// The kind of object in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ListKind {
    Process = 0,
    Graph = 1,
}

pub(super) fn list_prefix(kind: ListKind, colony: ObjectNumber, state: ProcessState) -> Vec<u8> {
    let mut key = vec![kind as u8];
    key.extend_from_slice(&colony.key());
    key.push(state as u8);
    key
}

/// Returns the key of a list entry. `sort_key` is a time in nanoseconds, or a priority time.
fn list_key(
    kind: ListKind,
    colony: ObjectNumber,
    state: ProcessState,
    sort_key: i64,
    number: ObjectNumber,
) -> Vec<u8> {
    let mut key = list_prefix(kind, colony, state);
    key.extend_from_slice(&sortable_bytes(sort_key));
    key.extend_from_slice(&number.key());
    key
}

/// Returns the process or workflow whose number ends the key of an index.
pub(super) fn listed_number(key: &[u8]) -> ObjectNumber {
    ObjectNumber::from_key(&key[key.len() - 8..])
}

/// Writes the row of a process and preserves its body. Use it alone only for fields that no index depends on.
pub(super) fn put_process_row(tables: &mut Tables, number: ObjectNumber, process: &Process) {
    let body = tables.get(JOBS_PROCESSES, &number.key()).and_then(|entry| entry.body);
    tables.put(JOBS_PROCESSES, &number.key(), &rows::encode(process), body);
}

/// Writes a created, updated or removed process row, and updates everything derived from it. An existing body
/// is preserved.
pub(super) fn update_process(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    before: Option<&Process>,
    after: Option<&Process>,
) {
    context.charge(PROCESS_CHANGE_WORK);
    let key_of = |process: &Process| {
        list_key(ListKind::Process, process.colony, process.state, process.sort_key(), number)
    };
    let (old_key, new_key) = (before.map(key_of), after.map(key_of));
    if old_key != new_key {
        if let Some(key) = old_key {
            context.tables.remove(JOBS_LISTS, &key);
        }
        if let (Some(key), Some(after)) = (new_key, after) {
            context.tables.put(JOBS_LISTS, &key, &rows::encode(&after.tags), None);
        }
    }
    let (was_ready, is_ready) = (before.is_some_and(Process::is_ready), after.is_some_and(Process::is_ready));
    if let Some(before) = before.filter(|_| was_ready && !is_ready) {
        queues::dequeue(context, number, before);
    }
    if let Some(after) = after.filter(|_| is_ready && !was_ready) {
        queues::enqueue(context, number, after);
    }
    let is_open = |process: &&Process| !process.state.is_closed();
    let queue_bytes = match (before.filter(is_open), after.filter(is_open)) {
        (None, Some(opened)) => queues::queued_bytes(context, number, opened),
        (Some(closed), None) => -queues::queued_bytes(context, number, closed),
        _ => 0,
    };
    context.memory.queue_bytes += queue_bytes;
    let deadline = |process: Option<&Process>| process.map_or(0, |process| process.deadline);
    if let Some(process) = before.or(after) {
        DeadlineKind::Process.of(process.colony, number).set(
            context.tables,
            deadline(before),
            deadline(after),
        );
    }
    update_executor_load(context.tables, number, before, after);
    match after {
        Some(after) => put_process_row(context.tables, number, after),
        None => {
            rows::remove(context.tables, JOBS_PROCESSES, &number.key());
            aliases::remove(context.tables, number);
        }
    }
    let state = |process: Option<&Process>| process.map(|process| process.state);
    if state(before) != state(after) {
        if state(before) == Some(ProcessState::Running) {
            attempts::remove_attempt(context.tables, number);
        }
        update_graph_counts(
            context,
            before.or(after).and_then(|process| process.graph),
            state(before),
            state(after),
        );
    }
    if let Some(after) = after.filter(|_| state(before) != state(after) || was_ready != is_ready) {
        emit_process_event(context, number, before, after, is_ready);
    }
}

/// Updates the executors' lists and counts of running processes.
fn update_executor_load(
    tables: &mut Tables,
    number: ObjectNumber,
    before: Option<&Process>,
    after: Option<&Process>,
) {
    let running_key = |process: Option<&Process>| {
        let process = process.filter(|process| process.state == ProcessState::Running)?;
        Some([process.executor?.key(), process.started.to_be_bytes(), number.key()].concat())
    };
    let (old_key, new_key) = (running_key(before), running_key(after));
    if old_key == new_key {
        return;
    }
    for (key, is_increment) in [(old_key, false), (new_key, true)] {
        let Some(key) = key else { continue };
        if is_increment {
            tables.put(JOBS_RUNNING, &key, &[], None);
        } else {
            tables.remove(JOBS_RUNNING, &key);
        }
        let Some(mut executor) = objects::get::<Executor>(tables, ObjectNumber::from_key(&key)) else {
            continue;
        };
        let running = executor.value.running;
        executor.value.running = if is_increment { running + 1 } else { running.saturating_sub(1) };
        objects::update(tables, executor.number, &executor.value);
    }
}

fn emit_process_event(
    context: &mut ApplyContext<'_>,
    process: ObjectNumber,
    before: Option<&Process>,
    after: &Process,
    is_ready: bool,
) {
    let placement = after.placement.as_ref().or_else(|| before?.placement.as_ref());
    let Some(placement) = placement else { return };
    let kind = JobsEventKind::ProcessChanged {
        process,
        executor_type: placement.executor_type.clone(),
        location: placement.location.clone(),
        state: after.state,
        is_ready,
    };
    context.events.push(JobsEvent { colony: after.colony, kind });
}

fn update_graph_counts(
    context: &mut ApplyContext<'_>,
    graph: Option<ObjectNumber>,
    before: Option<ProcessState>,
    after: Option<ProcessState>,
) {
    let Some((number, old)) =
        graph.and_then(|number| Some((number, super::get_graph(context.tables, number)?)))
    else {
        return;
    };
    let mut new = old.clone();
    if let Some(before) = before {
        new.counts[before as usize] -= 1;
    }
    if let Some(after) = after {
        new.counts[after as usize] += 1;
    }
    if new.started == 0 && after == Some(ProcessState::Running) {
        new.started = context.timestamps.wall_time.0;
    }
    if new.is_finished() && !old.is_finished() {
        new.ended = context.timestamps.wall_time.0;
        if after.is_some() {
            backlog::add_to_backlog(context, HistoryItem::Graph(number));
        }
    }
    change_graph(context, number, &old, new.clone());
    if let Some(cron) = new.cron.filter(|_| new.is_finished() && !old.is_finished()) {
        crons::on_workflow_finished(context, cron, number);
    }
}

/// Updates the row of a workflow, and records the time if its state changes.
pub(super) fn change_graph(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    old: &ProcessGraph,
    mut new: ProcessGraph,
) {
    if new.state() != old.state() {
        new.entered_state = context.now();
        if new.state().is_closed() {
            new.ended = context.now();
        }
    }
    update_graph(context.tables, number, Some(old), Some(&new));
}

/// Writes a created, updated or removed workflow row, and updates its list entry. An existing body is
/// preserved.
pub(super) fn update_graph(
    tables: &mut Tables,
    number: ObjectNumber,
    before: Option<&ProcessGraph>,
    after: Option<&ProcessGraph>,
) {
    let key_of = |graph: &ProcessGraph| {
        let sort_key = i64::try_from(graph.submitted).unwrap_or(i64::MAX);
        list_key(ListKind::Graph, graph.colony, graph.state(), sort_key, number)
    };
    let (old_key, new_key) = (before.map(key_of), after.map(key_of));
    if old_key != new_key {
        if let Some(key) = old_key {
            tables.remove(JOBS_LISTS, &key);
        }
        new_key.inspect(|key| tables.put(JOBS_LISTS, key, &[], None));
    }
    match after {
        Some(after) => {
            let body = tables.get(JOBS_GRAPHS, &number.key()).and_then(|entry| entry.body);
            tables.put(JOBS_GRAPHS, &number.key(), &rows::encode(after), body);
        }
        None => {
            rows::remove(tables, JOBS_GRAPHS, &number.key());
            aliases::remove(tables, number);
        }
    }
}
