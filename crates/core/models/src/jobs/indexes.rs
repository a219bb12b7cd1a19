//! Maintains everything derived from the rows of processes and workflows: lists, queues, deadlines, workflow
//! states and events.
//!
//! Invariant: no other module writes to these tables, so they are always consistent with the rows.

use quorate_store::Tables;

use super::apply_context::ApplyContext;
use super::backlog::{self, HistoryItem};
use super::feed::{JobsEvent, JobsEventKind};
use super::graph::ProcessGraph;
use super::ids::ObjectNumber;
use super::object_rows::Executor;
use super::process::{Process, ProcessState};
use super::queues::{self, sortable_bytes};
use super::tables::{JOBS_DEADLINES, JOBS_GRAPHS, JOBS_LISTS, JOBS_PROCESSES};
use super::{aliases, attempts, crons, objects, rows};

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

/// The clock against which a deadline is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum DeadlineClock {
    Cluster = 0,
    Wall = 1,
}

/// The kind of thing that a deadline belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum DeadlineKind {
    Process = 0,
    Generator = 1,
    Cron = 2,
    /// The removal of a process's channels, some time after it was closed.
    Channels = 3,
    /// The periodic removal of stale executors and of objects past their retention.
    Sweep = 4,
    /// The expiry of an executor's lease.
    Lease = 5,
}

impl DeadlineKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Process, Self::Generator, Self::Cron, Self::Channels, Self::Sweep, Self::Lease]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

pub(super) const DEADLINE_BYTES: usize = 18;

/// Returns the key of a deadline. A time of 0 means no deadline.
pub(super) fn deadline_key(
    clock: DeadlineClock,
    time: u64,
    kind: DeadlineKind,
    number: ObjectNumber,
) -> [u8; DEADLINE_BYTES] {
    let mut key = [0; DEADLINE_BYTES];
    key[0] = clock as u8;
    key[1..9].copy_from_slice(&time.to_be_bytes());
    key[9] = kind as u8;
    key[10..].copy_from_slice(&number.key());
    key
}

pub(super) fn parse_deadline(key: &[u8]) -> Option<(u64, DeadlineKind, ObjectNumber)> {
    let time = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
    Some((time, DeadlineKind::from_byte(*key.get(9)?)?, ObjectNumber::from_key(key.get(10..DEADLINE_BYTES)?)))
}

pub(super) fn set_deadline(
    tables: &mut Tables,
    clock: DeadlineClock,
    kind: DeadlineKind,
    number: ObjectNumber,
    before: u64,
    after: u64,
) {
    if before == after {
        return;
    }
    if before != 0 {
        tables.remove(JOBS_DEADLINES, &deadline_key(clock, before, kind, number));
    }
    if after != 0 {
        tables.put(JOBS_DEADLINES, &deadline_key(clock, after, kind, number), &[], None);
    }
}

/// Writes a created, updated or removed process row, and updates everything derived from it. An existing body
/// is preserved.
pub(super) fn update_process(
    context: &mut ApplyContext<'_>,
    number: ObjectNumber,
    before: Option<&Process>,
    after: Option<&Process>,
) {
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
        queues::dequeue(context.tables, number, before);
    }
    if let Some(after) = after.filter(|_| is_ready && !was_ready) {
        queues::enqueue(context.tables, number, after);
    }
    let deadline = |process: Option<&Process>| process.map_or(0, |process| process.deadline);
    set_deadline(
        context.tables,
        DeadlineClock::Cluster,
        DeadlineKind::Process,
        number,
        deadline(before),
        deadline(after),
    );
    update_executor_load(context.tables, before, after);
    match after {
        Some(after) => {
            let body = context.tables.get(JOBS_PROCESSES, &number.key()).and_then(|entry| entry.body);
            context.tables.put(JOBS_PROCESSES, &number.key(), &rows::encode(after), body);
        }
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

/// Updates the executors' counts of running processes.
fn update_executor_load(tables: &mut Tables, before: Option<&Process>, after: Option<&Process>) {
    let runs_on = |process: Option<&Process>| {
        process.filter(|process| process.state == ProcessState::Running).and_then(|process| process.executor)
    };
    let (old_executor, new_executor) = (runs_on(before), runs_on(after));
    if old_executor == new_executor {
        return;
    }
    for (executor, is_increment) in [(old_executor, false), (new_executor, true)] {
        let Some(mut executor) = executor.and_then(|number| objects::get::<Executor>(tables, number)) else {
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
    update_graph(context.tables, number, Some(&old), Some(&new));
    if let Some(cron) = new.cron.filter(|_| new.is_finished() && !old.is_finished()) {
        crons::on_workflow_finished(context, cron, number);
    }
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
