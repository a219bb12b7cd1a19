//! Records the attempt through which each running process was assigned.
//!
//! A server that does not learn the outcome of an assignment retries with the same attempt, and also uses the
//! attempt to release the process. An executor may have many attempts in flight concurrently.

use quorate_store::Tables;

use super::command::AssignAttempt;
use super::ids::ObjectNumber;
use super::lifecycle;
use super::object_rows::Executor;
use super::objects::StoredObject;
use super::tables::JOBS_ATTEMPTS;

fn key(executor: ObjectNumber, attempt: AssignAttempt) -> Vec<u8> {
    [&executor.key()[..], &attempt.0].concat()
}

/// Returns the process that was assigned to the executor by this attempt, if the executor is still running
/// it.
pub(super) fn assigned_by(
    tables: &Tables,
    executor: &StoredObject<Executor>,
    attempt: AssignAttempt,
) -> Option<ObjectNumber> {
    let recorded = tables.get(JOBS_ATTEMPTS, &key(executor.number, attempt));
    recorded
        .map(|entry| ObjectNumber::from_key(entry.row))
        .filter(|process| lifecycle::is_running_on(tables, *process, executor.number))
}

pub(super) fn record_attempt(
    tables: &mut Tables,
    executor: ObjectNumber,
    attempt: AssignAttempt,
    process: ObjectNumber,
) {
    let key = key(executor, attempt);
    tables.put(JOBS_ATTEMPTS, &key, &process.key(), None);
    tables.put(JOBS_ATTEMPTS, &process.key(), &key, None);
}

/// Removes the attempt of a process that is no longer running.
pub(super) fn remove_attempt(tables: &mut Tables, process: ObjectNumber) {
    if let Some(key) = tables.get(JOBS_ATTEMPTS, &process.key()).map(|entry| entry.row.to_vec()) {
        tables.remove(JOBS_ATTEMPTS, &key);
        tables.remove(JOBS_ATTEMPTS, &process.key());
    }
}
