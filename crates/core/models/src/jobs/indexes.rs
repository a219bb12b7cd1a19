//! All that follows from the rows of processes and workflows: lists, lanes, deadlines, the state of a workflow, and what
//! those hear who wait.
//!
//! Invariant: nobody else writes to these tables, so they are never at odds with the rows.

use quorate_store::Tables;

use super::backlog::{self, Ended};
use super::feed::{Event, Happened};
use super::graph::Graph;
use super::ids::Number;
use super::lanes::{self, ordered};
use super::parties::Executor;
use super::process::{Process, State};
use super::tables::{JOBS_DEADLINES, JOBS_GRAPHS, JOBS_LISTS, JOBS_PROCESSES};
use super::turn::ApplyContext;
use super::{aliases, attempts, crons, objects, rows};

/// What a list is of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Listed {
    Process = 0,
    Graph = 1,
}

pub(super) fn list_prefix(listed: Listed, colony: Number, state: State) -> Vec<u8> {
    let mut key = vec![listed as u8];
    key.extend_from_slice(&colony.key());
    key.push(state as u8);
    key
}

/// `at` orders within a list: nanoseconds, or priority.
fn list_key(listed: Listed, colony: Number, state: State, at: i64, number: Number) -> Vec<u8> {
    let mut key = list_prefix(listed, colony, state);
    key.extend_from_slice(&ordered(at));
    key.extend_from_slice(&number.key());
    key
}

/// Which clock a deadline is by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Clock {
    Cluster = 0,
    Wall = 1,
}

/// What is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Due {
    Process = 0,
    Generator = 1,
    Cron = 2,
    /// The channels of a process that was closed a while ago.
    Channels = 3,
    /// Executors that nobody heard of, and what was closed long ago.
    Sweep = 4,
    /// The lease of an executor.
    Lease = 5,
}

impl Due {
    fn of(byte: u8) -> Option<Self> {
        [Self::Process, Self::Generator, Self::Cron, Self::Channels, Self::Sweep, Self::Lease]
            .into_iter()
            .find(|due| *due as u8 == byte)
    }
}

pub(super) const DEADLINE_BYTES: usize = 18;

/// Time 0 is never.
pub(super) fn deadline_key(clock: Clock, time: u64, due: Due, number: Number) -> [u8; DEADLINE_BYTES] {
    let mut key = [0; DEADLINE_BYTES];
    key[0] = clock as u8;
    key[1..9].copy_from_slice(&time.to_be_bytes());
    key[9] = due as u8;
    key[10..].copy_from_slice(&number.key());
    key
}

pub(super) fn parse_deadline(key: &[u8]) -> Option<(u64, Due, Number)> {
    let time = u64::from_be_bytes(key.get(1..9)?.try_into().ok()?);
    Some((time, Due::of(*key.get(9)?)?, Number::of_key(key.get(10..DEADLINE_BYTES)?)))
}

pub(super) fn set_deadline(
    tables: &mut Tables,
    clock: Clock,
    due: Due,
    number: Number,
    before: u64,
    after: u64,
) {
    if before == after {
        return;
    }
    if before != 0 {
        tables.remove(JOBS_DEADLINES, &deadline_key(clock, before, due, number));
    }
    if after != 0 {
        tables.put(JOBS_DEADLINES, &deadline_key(clock, after, due, number), &[], None);
    }
}

/// A process is there, is another than before, or is gone. Its body stays as it is.
pub(super) fn change(
    context: &mut ApplyContext<'_>,
    number: Number,
    before: Option<&Process>,
    after: Option<&Process>,
) {
    let listed = |process: &Process| {
        list_key(Listed::Process, process.colony, process.state, process.listed_at(), number)
    };
    let (was_listed, is_listed) = (before.map(listed), after.map(listed));
    if was_listed != is_listed {
        if let Some(key) = was_listed {
            context.tables.remove(JOBS_LISTS, &key);
        }
        if let (Some(key), Some(after)) = (is_listed, after) {
            context.tables.put(JOBS_LISTS, &key, &rows::write(&after.tags), None);
        }
    }
    let (was_ready, is_ready) = (before.is_some_and(Process::is_ready), after.is_some_and(Process::is_ready));
    if let Some(before) = before.filter(|_| was_ready && !is_ready) {
        lanes::leave(context.tables, number, before);
    }
    if let Some(after) = after.filter(|_| is_ready && !was_ready) {
        lanes::enter(context.tables, number, after);
    }
    let deadline = |process: Option<&Process>| process.map_or(0, |process| process.deadline);
    set_deadline(context.tables, Clock::Cluster, Due::Process, number, deadline(before), deadline(after));
    count_load(context.tables, before, after);
    match after {
        Some(after) => {
            let body = context.tables.get(JOBS_PROCESSES, &number.key()).and_then(|entry| entry.body);
            context.tables.put(JOBS_PROCESSES, &number.key(), &rows::write(after), body);
        }
        None => {
            rows::remove(context.tables, JOBS_PROCESSES, &number.key());
            aliases::remove(context.tables, number);
        }
    }
    let state = |process: Option<&Process>| process.map(|process| process.state);
    if state(before) != state(after) {
        if state(before) == Some(State::Running) {
            attempts::forget_attempt(context.tables, number);
        }
        count_in_graph(
            context,
            before.or(after).and_then(|process| process.graph),
            state(before),
            state(after),
        );
    }
    if let Some(after) = after.filter(|_| state(before) != state(after) || was_ready != is_ready) {
        tell(context, number, before, after, is_ready);
    }
}

/// Executors know how much they run.
fn count_load(tables: &mut Tables, before: Option<&Process>, after: Option<&Process>) {
    let runs_on = |process: Option<&Process>| {
        process.filter(|process| process.state == State::Running).and_then(|process| process.executor)
    };
    let (was_on, is_on) = (runs_on(before), runs_on(after));
    if was_on == is_on {
        return;
    }
    for (executor, more) in [(was_on, false), (is_on, true)] {
        let Some(mut executor) = executor.and_then(|number| objects::get::<Executor>(tables, number)) else {
            continue;
        };
        let running = executor.is.running;
        executor.is.running = if more { running + 1 } else { running.saturating_sub(1) };
        objects::change(tables, executor.number, &executor.is);
    }
}

fn tell(
    context: &mut ApplyContext<'_>,
    process: Number,
    before: Option<&Process>,
    after: &Process,
    is_ready: bool,
) {
    let placement = after.placement.as_ref().or_else(|| before?.placement.as_ref());
    let Some(placement) = placement else { return };
    let happened = Happened::Moved {
        process,
        executor_type: placement.executor_type.clone(),
        location: placement.location.clone(),
        state: after.state,
        is_ready,
    };
    context.events.push(Event { colony: after.colony, happened });
}

fn count_in_graph(
    context: &mut ApplyContext<'_>,
    graph: Option<Number>,
    before: Option<State>,
    after: Option<State>,
) {
    let Some((number, old)) =
        graph.and_then(|number| Some((number, super::graph_of(context.tables, number)?)))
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
    if new.started == 0 && after == Some(State::Running) {
        new.started = context.stamps.wall_time.0;
    }
    if new.is_over() && !old.is_over() {
        new.ended = context.stamps.wall_time.0;
        if after.is_some() {
            backlog::note_for_history(context, Ended::Graph(number));
        }
    }
    change_graph(context.tables, number, Some(&old), Some(&new));
    if let Some(cron) = new.cron.filter(|_| new.is_over() && !old.is_over()) {
        crons::previous_is_over(context, cron, number);
    }
}

/// A workflow is there, is another than before, or is gone. Its body stays as it is.
pub(super) fn change_graph(
    tables: &mut Tables,
    number: Number,
    before: Option<&Graph>,
    after: Option<&Graph>,
) {
    let listed = |graph: &Graph| {
        let at = i64::try_from(graph.submitted).unwrap_or(i64::MAX);
        list_key(Listed::Graph, graph.colony, graph.state(), at, number)
    };
    let (was_listed, is_listed) = (before.map(listed), after.map(listed));
    if was_listed != is_listed {
        if let Some(key) = was_listed {
            tables.remove(JOBS_LISTS, &key);
        }
        is_listed.inspect(|key| tables.put(JOBS_LISTS, key, &[], None));
    }
    match after {
        Some(after) => {
            let body = tables.get(JOBS_GRAPHS, &number.key()).and_then(|entry| entry.body);
            tables.put(JOBS_GRAPHS, &number.key(), &rows::write(after), body);
        }
        None => {
            rows::remove(tables, JOBS_GRAPHS, &number.key());
            aliases::remove(tables, number);
        }
    }
}
