//! Accounts for the space used by each colony's history: its closed processes with their outcomes and
//! attributes, and its logs. When a colony exceeds the limit, the oldest are removed.
//!
//! Nothing is counted while there is no limit. Data that already exists when a limit is set is counted by the
//! next sweep.
//!
//! Invariant: a colony's total is the size of all of its history whose keys precede the [`SpaceMeter`]'s
//! cursors.

use quorate_store::{TableId, Tables};
use serde::{Deserialize, Serialize};

use super::apply_context::{ActionResult, ApplyContext, StepResult};
use super::ids::ObjectNumber;
use super::logs::BY_COLONY;
use super::process::NANOS_PER_SECOND;
use super::query::get_process;
use super::result::JobsResult;
use super::tables::{JOBS_LOGS, JOBS_OUTCOMES, JOBS_PROCESSES, JOBS_SPACE};
use super::{policy, retention, rows};

/// The delay of the first sweep after a limit is set.
const FIRST_SWEEP_NANOS: u64 = NANOS_PER_SECOND / 50;
/// The approximate overhead of a body: its record, its row and its index entries.
const BODY_OVERHEAD_BYTES: u64 = 128;
/// A key that sorts after all process and log keys.
const END: &[u8] = &[u8::MAX];

/// The space limit, and the progress of counting.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SpaceMeter {
    /// The limit per colony. 0 means unlimited.
    bytes_max: u64,
    /// Rows with keys before these cursors have been counted.
    processes_before: Vec<u8>,
    logs_before: Vec<u8>,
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

/// Returns the accounted size of a row whose body has `len` bytes.
pub(super) fn accounted_len(len: usize) -> u64 {
    len as u64 + BODY_OVERHEAD_BYTES
}

/// Returns the accounted size of a row, or 0 if it does not exist.
pub(super) fn accounted_bytes(tables: &Tables, table: TableId, key: &[u8]) -> u64 {
    tables.get(table, key).map_or(0, |entry| accounted_len(entry.body.map_or(0, |body| body.len as usize)))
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
        retention::schedule_sweep(context, FIRST_SWEEP_NANOS);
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
        let bytes = accounted_bytes(tables, JOBS_PROCESSES, &key)
            + accounted_bytes(tables, JOBS_OUTCOMES, &key)
            + accounted_bytes(tables, JOBS_OUTCOMES, &super::query::errors_key(number));
        adjust_total(tables, process.colony, bytes + process.attribute_bytes, change);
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
pub(super) fn count_existing_history(context: &mut ApplyContext<'_>) -> StepResult {
    let SpaceMeter { bytes_max, logs_before, .. } = meter(context.tables);
    if bytes_max == 0 || logs_before == END {
        return Ok(());
    }
    while let Some(key) =
        rows::next_key(context.tables, JOBS_PROCESSES, b"", &meter(context.tables).processes_before)
    {
        context.spend(2)?;
        change_meter(context.tables, |meter| meter.processes_before = rows::successor(key.clone()));
        account_process(context.tables, ObjectNumber::from_key(&key), SpaceChange::Add);
    }
    change_meter(context.tables, |meter| meter.processes_before = END.to_vec());
    while let Some(key) =
        rows::next_key(context.tables, JOBS_LOGS, &[BY_COLONY], &meter(context.tables).logs_before)
    {
        context.spend(2)?;
        change_meter(context.tables, |meter| meter.logs_before = rows::successor(key.clone()));
        account_log(context.tables, &key, SpaceChange::Add);
    }
    change_meter(context.tables, |meter| meter.logs_before = END.to_vec());
    Ok(())
}
