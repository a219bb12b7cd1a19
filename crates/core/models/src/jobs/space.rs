//! Accounts for the space used by each colony's history: its closed processes with their outcomes and
//! attributes, and its logs. When a colony exceeds the limit, the oldest are removed.
//!
//! Nothing is counted while there is no limit. Data that already exists when a limit is set is counted by the
//! sweeps, in slices.
//!
//! Invariant: a colony's total is the size of all of its history whose keys precede the [`SpaceMeter`]'s
//! cursors.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, TableId, Tables};
use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ActionStop, ApplyContext};
use super::ids::ObjectNumber;
use super::indexes::ListKind;
use super::logs::{self, BY_COLONY};
use super::process::{Process, ProcessState};
use super::query::{get_graph, get_process};
use super::removal::{self, SWEEP_CONTINUE_NANOS};
use super::result::JobsResult;
use super::tables::{JOBS_ATTRIBUTES, JOBS_LOGS, JOBS_OUTCOMES, JOBS_PROCESSES, JOBS_SPACE};
use super::{backlog, policy, rows};
use crate::SLICE_RECORDS_MAX;

/// The approximate overhead of a body: its record, its row and its index entries.
const BODY_OVERHEAD_BYTES: u64 = 128;
/// A key that sorts after all process and log keys.
const END: &[u8] = &[u8::MAX];

/// The space limit, and the progress of counting and removal.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SpaceMeter {
    /// The limit per colony. 0 means unlimited.
    bytes_max: u64,
    /// Rows with keys before these cursors have been counted.
    processes_before: Vec<u8>,
    logs_before: Vec<u8>,
    /// A process or workflow whose removal has started. The removal is completed even if part of it already
    /// freed enough space.
    removing: Option<ObjectNumber>,
}

/// Whether bytes are added to the history or removed from it.
#[derive(Clone, Copy)]
pub(super) enum SpaceChange {
    Add,
    Subtract,
}

fn meter(tables: &Tables) -> SpaceMeter {
    tables.get(JOBS_SPACE, b"").map(|entry| rows::decode(entry.row)).unwrap_or_default()
}

/// Returns the maximum number of bytes of history that each colony may retain. 0 means no limit.
#[must_use]
pub fn space_max(tables: &Tables) -> u64 {
    meter(tables).bytes_max
}

/// Returns the size of a colony's history in bytes, as far as it has been counted.
#[must_use]
pub fn space_used(tables: &Tables, colony: ObjectNumber) -> u64 {
    tables.get(JOBS_SPACE, &colony.key()).map_or(0, |entry| rows::decode(entry.row))
}

/// Returns the accounted size of the rows that start with `prefix`.
fn accounted_bytes(tables: &Tables, table: TableId, prefix: &[u8]) -> u64 {
    let mut bytes = 0;
    tables.scan(table, prefix, rows::prefix_end(prefix).as_deref(), &mut |_, entry| {
        bytes += entry.body.map_or(0, |BodyLocation { len, .. }| u64::from(len)) + BODY_OVERHEAD_BYTES;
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

pub(super) fn set_space_limit(context: &mut ApplyContext<'_>, bytes_max: u64) -> ActionResult {
    let was_enabled = policy::needs_sweeps(context);
    if bytes_max == 0 {
        for key in rows::keys_with_prefix(context.tables, JOBS_SPACE, b"", usize::MAX) {
            context.tables.remove(JOBS_SPACE, &key);
        }
    }
    change_meter(context.tables, |meter| meter.bytes_max = bytes_max);
    if policy::needs_sweeps(context) && !was_enabled {
        removal::schedule_sweep_in(context, SWEEP_CONTINUE_NANOS);
    }
    Ok(JobsResult::Done)
}

fn change_meter(tables: &mut Tables, change: impl FnOnce(&mut SpaceMeter)) {
    let mut meter = meter(tables);
    change(&mut meter);
    tables.put(JOBS_SPACE, b"", &rows::encode(&meter), None);
}

fn adjust_total(tables: &mut Tables, colony: ObjectNumber, bytes: u64, change: SpaceChange) {
    let before = space_used(tables, colony);
    let sum = match change {
        SpaceChange::Add => before + bytes,
        SpaceChange::Subtract => before.saturating_sub(bytes),
    };
    if sum == 0 {
        tables.remove(JOBS_SPACE, &colony.key());
    } else {
        tables.put(JOBS_SPACE, &colony.key(), &rows::encode(&sum), None);
    }
}

/// Adds or subtracts the size of a closed process. All rows of the process must be in the tables.
pub(super) fn account_process(tables: &mut Tables, number: ObjectNumber, change: SpaceChange) {
    let key = number.key();
    if key[..] < meter(tables).processes_before[..]
        && let Some(process) = get_process(tables, number).filter(|process| process.state.is_closed())
    {
        let parts = [JOBS_PROCESSES, JOBS_OUTCOMES, JOBS_ATTRIBUTES];
        adjust_total(
            tables,
            process.colony,
            parts.iter().map(|table| accounted_bytes(tables, *table, &key)).sum(),
            change,
        );
    }
}

/// Adds or subtracts the size of a log message, given its by-colony key.
pub(super) fn account_log(tables: &mut Tables, key: &[u8], change: SpaceChange) {
    if *key < meter(tables).logs_before[..] {
        adjust_total(
            tables,
            ObjectNumber::from_key(&key[1..]),
            accounted_bytes(tables, JOBS_LOGS, key),
            change,
        );
    }
}

/// Counts the data that existed before the limit was set.
fn count_existing_history(context: &mut ApplyContext<'_>) -> Result<(), ActionStop> {
    let successor = |key: &[u8]| [key, &[0]].concat();
    while let Some(key) = first_key(context.tables, JOBS_PROCESSES, &meter(context.tables).processes_before) {
        context.charge_record()?;
        change_meter(context.tables, |meter| meter.processes_before = successor(&key));
        account_process(context.tables, ObjectNumber::from_key(&key), SpaceChange::Add);
    }
    change_meter(context.tables, |meter| meter.processes_before = END.to_vec());
    while let Some(key) =
        first_key(context.tables, JOBS_LOGS, &meter(context.tables).logs_before.max(vec![BY_COLONY]))
    {
        context.charge_record()?;
        change_meter(context.tables, |meter| meter.logs_before = successor(&key));
        account_log(context.tables, &key, SpaceChange::Add);
    }
    change_meter(context.tables, |meter| meter.logs_before = END.to_vec());
    Ok(())
}

/// Removes a colony's oldest history until the rest fits the limit. Never removes anything that is still
/// waiting to be written to the history database.
pub(super) fn sweep_space(context: &mut ApplyContext<'_>, colony: ObjectNumber) -> Result<(), ActionStop> {
    let SpaceMeter { bytes_max, logs_before, removing, .. } = meter(context.tables);
    if bytes_max == 0 {
        return Ok(());
    }
    if logs_before != END {
        count_existing_history(context)?;
    }
    removing.map_or(Ok(()), |number| delete_process_or_graph(context, number))?;
    let fits = |context: &ApplyContext<'_>| space_used(context.tables, colony) <= bytes_max;
    if fits(context) {
        return Ok(());
    }
    let unwritten = backlog::unwritten_since(context.tables);
    for (ended, number) in oldest_closed(context, colony, unwritten)? {
        logs::remove_oldest_logs(context, colony, |context, time_ns| time_ns < ended && !fits(context))?;
        if fits(context) {
            return Ok(());
        }
        delete_process_or_graph(context, number)?;
    }
    logs::remove_oldest_logs(context, colony, |context, time_ns| time_ns < unwritten && !fits(context))
}

/// Returns the removable processes, or their workflows, with their end times, oldest first. Returns either
/// all of them or more than one slice can remove.
fn oldest_closed(
    context: &mut ApplyContext<'_>,
    colony: ObjectNumber,
    before: u64,
) -> Result<Vec<(u64, ObjectNumber)>, ActionStop> {
    let mut oldest = Vec::new();
    for state in ProcessState::ALL.into_iter().filter(|state| state.is_closed()) {
        let enough = oldest.len() + SLICE_RECORDS_MAX;
        removal::for_each_listed(context, (ListKind::Process, colony, state), |context, number| {
            let Process { ended, graph, .. } =
                get_process(context.tables, number).expect("a listed process exists");
            if ended >= before || oldest.len() > enough {
                return Ok(ControlFlow::Break(()));
            }
            let workflow = graph.and_then(|graph| get_graph(context.tables, graph));
            if workflow.is_none_or(|workflow| workflow.is_finished() && workflow.ended < before) {
                oldest.push((ended, graph.unwrap_or(number)));
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    oldest.sort_unstable();
    Ok(oldest)
}

/// Removes a process or a workflow, if it still exists.
fn delete_process_or_graph(context: &mut ApplyContext<'_>, number: ObjectNumber) -> Result<(), ActionStop> {
    let removed = match get_process(context.tables, number) {
        Some(process) => removal::delete_process(context, number, &process),
        None => removal::delete_graph(context, number),
    };
    change_meter(context.tables, |meter| meter.removing = removed.is_err().then_some(number));
    removed
}
