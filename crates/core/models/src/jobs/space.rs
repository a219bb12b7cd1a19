//! The space that the history of each colony takes: its closed processes with outcomes and attributes, and its logs. Beyond a bound
//! the oldest of them go.
//!
//! Nothing is weighed while there is no bound. What is there when one is set is weighed by the sweeps, in slices.
//!
//! Invariant: a colony's sum is the weight of all of its history that lies before the [`Meter`]'s marks.

use std::ops::ControlFlow;

use quorate_store::{Location, TableId, Tables};
use serde::{Deserialize, Serialize};

use super::ids::Number;
use super::indexes::Listed;
use super::logs::{self, BY_COLONY};
use super::process::{Process, State};
use super::query::{graph_of, process_of};
use super::removal::{self, SWEEP_ON_NANOS};
use super::reply::Reply;
use super::tables::{JOBS_ATTRIBUTES, JOBS_LOGS, JOBS_OUTCOMES, JOBS_PROCESSES, JOBS_SPACE};
use super::turn::{ApplyContext, Done, Stop};
use super::{backlog, policy, rows};
use crate::SLICE_RECORDS_MAX;

/// What a body takes beside itself, roughly: its record, its row, its places in indexes.
const BESIDE_BODY_BYTES: u64 = 128;
/// Behind all keys of processes and logs.
const END: &[u8] = &[u8::MAX];

#[derive(Debug, Default, Serialize, Deserialize)]
struct Meter {
    /// Of each colony; 0: no bound.
    bytes_max: u64,
    /// Rows with keys before these are weighed.
    processes_before: Vec<u8>,
    logs_before: Vec<u8>,
    /// A process or a workflow that has begun to go. It goes whole, though a part of it made room enough.
    going: Option<Number>,
}

/// Whether something becomes a part of the history, or leaves it.
#[derive(Clone, Copy)]
pub(super) enum Way {
    In,
    Out,
}

fn meter(tables: &Tables) -> Meter {
    tables.get(JOBS_SPACE, b"").map(|entry| rows::read(entry.row)).unwrap_or_default()
}

/// The bytes of history that each colony may keep; 0: any.
#[must_use]
pub fn space_max(tables: &Tables) -> u64 {
    meter(tables).bytes_max
}

/// The bytes of history that a colony has, as far as they are weighed.
#[must_use]
pub fn space_of(tables: &Tables, colony: Number) -> u64 {
    tables.get(JOBS_SPACE, &colony.key()).map_or(0, |entry| rows::read(entry.row))
}

/// Of the rows that begin with `prefix`.
fn weight(tables: &Tables, table: TableId, prefix: &[u8]) -> u64 {
    let mut bytes = 0;
    tables.scan(table, prefix, rows::end_of(prefix).as_deref(), &mut |_, entry| {
        bytes += entry.body.map_or(0, |Location { len, .. }| u64::from(len)) + BESIDE_BODY_BYTES;
        ControlFlow::Continue(())
    });
    bytes
}

fn first_key(tables: &Tables, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
    let mut first = None;
    tables.scan(table, from, None, &mut |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    });
    first
}

pub(super) fn set_space(context: &mut ApplyContext<'_>, bytes_max: u64) -> Done {
    let was_swept = policy::sweeps(context);
    if bytes_max == 0 {
        for key in rows::keys_below(context.tables, JOBS_SPACE, b"", usize::MAX) {
            context.tables.remove(JOBS_SPACE, &key);
        }
    }
    change_meter(context.tables, |meter| meter.bytes_max = bytes_max);
    if policy::sweeps(context) && !was_swept {
        removal::plan_sweep_in(context, SWEEP_ON_NANOS);
    }
    Ok(Reply::Done)
}

fn change_meter(tables: &mut Tables, change: impl FnOnce(&mut Meter)) {
    let mut meter = meter(tables);
    change(&mut meter);
    tables.put(JOBS_SPACE, b"", &rows::write(&meter), None);
}

fn book(tables: &mut Tables, colony: Number, bytes: u64, way: Way) {
    let before = space_of(tables, colony);
    let sum = match way {
        Way::In => before + bytes,
        Way::Out => before.saturating_sub(bytes),
    };
    if sum == 0 {
        tables.remove(JOBS_SPACE, &colony.key());
    } else {
        tables.put(JOBS_SPACE, &colony.key(), &rows::write(&sum), None);
    }
}

/// Called while all of the process is in the tables.
pub(super) fn weigh_process(tables: &mut Tables, number: Number, way: Way) {
    let key = number.key();
    if key[..] < meter(tables).processes_before[..]
        && let Some(process) = process_of(tables, number).filter(|process| process.state.is_closed())
    {
        let parts = [JOBS_PROCESSES, JOBS_OUTCOMES, JOBS_ATTRIBUTES];
        book(tables, process.colony, parts.iter().map(|table| weight(tables, *table, &key)).sum(), way);
    }
}

/// The same of a log, by its key among those of its colony.
pub(super) fn weigh_log(tables: &mut Tables, key: &[u8], way: Way) {
    if *key < meter(tables).logs_before[..] {
        book(tables, Number::of_key(&key[1..]), weight(tables, JOBS_LOGS, key), way);
    }
}

/// Weighs what was there before the bound.
fn catch_up(context: &mut ApplyContext<'_>) -> Result<(), Stop> {
    let behind = |key: &[u8]| [key, &[0]].concat();
    while let Some(key) = first_key(context.tables, JOBS_PROCESSES, &meter(context.tables).processes_before) {
        context.spend()?;
        change_meter(context.tables, |meter| meter.processes_before = behind(&key));
        weigh_process(context.tables, Number::of_key(&key), Way::In);
    }
    change_meter(context.tables, |meter| meter.processes_before = END.to_vec());
    while let Some(key) =
        first_key(context.tables, JOBS_LOGS, &meter(context.tables).logs_before.max(vec![BY_COLONY]))
    {
        context.spend()?;
        change_meter(context.tables, |meter| meter.logs_before = behind(&key));
        weigh_log(context.tables, &key, Way::In);
    }
    change_meter(context.tables, |meter| meter.logs_before = END.to_vec());
    Ok(())
}

/// Forgets the oldest of a colony's history until the rest fits; but nothing that waits to be written to a database.
pub(super) fn sweep_space(context: &mut ApplyContext<'_>, colony: Number) -> Result<(), Stop> {
    let Meter { bytes_max, logs_before, going, .. } = meter(context.tables);
    if bytes_max == 0 {
        return Ok(());
    }
    if logs_before != END {
        catch_up(context)?;
    }
    going.map_or(Ok(()), |number| forget_whole(context, number))?;
    let fits = |context: &ApplyContext<'_>| space_of(context.tables, colony) <= bytes_max;
    if fits(context) {
        return Ok(());
    }
    let unwritten = backlog::unwritten_since(context.tables);
    for (ended, number) in oldest_closed(context, colony, unwritten)? {
        logs::forget_oldest_logs(context, colony, |context, at| at < ended && !fits(context))?;
        if fits(context) {
            return Ok(());
        }
        forget_whole(context, number)?;
    }
    logs::forget_oldest_logs(context, colony, |context, at| at < unwritten && !fits(context))
}

/// Processes that may go, or their workflows, each with its end, oldest first: more than a slice can remove, or all.
fn oldest_closed(
    context: &mut ApplyContext<'_>,
    colony: Number,
    before: u64,
) -> Result<Vec<(u64, Number)>, Stop> {
    let mut oldest = Vec::new();
    for state in State::ALL.into_iter().filter(|state| state.is_closed()) {
        let enough = oldest.len() + SLICE_RECORDS_MAX;
        removal::each_listed(context, (Listed::Process, colony, state), |context, number| {
            let Process { ended, graph, .. } = process_of(context.tables, number).expect("it is listed");
            if ended >= before || oldest.len() > enough {
                return Ok(ControlFlow::Break(()));
            }
            let workflow = graph.and_then(|graph| graph_of(context.tables, graph));
            if workflow.is_none_or(|workflow| workflow.is_over() && workflow.ended < before) {
                oldest.push((ended, graph.unwrap_or(number)));
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    oldest.sort_unstable();
    Ok(oldest)
}

/// A process or a workflow, if it is still there.
fn forget_whole(context: &mut ApplyContext<'_>, number: Number) -> Result<(), Stop> {
    let forgotten = match process_of(context.tables, number) {
        Some(process) => removal::forget_process(context, number, &process),
        None => removal::forget_graph(context, number),
    };
    change_meter(context.tables, |meter| meter.going = forgotten.is_err().then_some(number));
    forgotten
}
