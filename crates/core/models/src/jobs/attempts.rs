//! By which attempt each process that runs was assigned.
//!
//! A server that did not hear what became of an assignment asks again with the same attempt, and gives a process back by it. An
//! executor may have many attempts in flight at once.

use quorate_store::Tables;

use super::command::Attempt;
use super::ids::Number;
use super::objects::Found;
use super::parties::Executor;
use super::tables::JOBS_ATTEMPTS;
use super::work;

fn key(executor: Number, attempt: Attempt) -> Vec<u8> {
    [&executor.key()[..], &attempt.0].concat()
}

/// The process that an executor got by this attempt, and still runs.
pub(super) fn assigned_by(tables: &Tables, executor: &Found<Executor>, attempt: Attempt) -> Option<Number> {
    let noted = tables.get(JOBS_ATTEMPTS, &key(executor.number, attempt));
    noted
        .map(|entry| Number::of_key(entry.row))
        .filter(|process| work::runs(tables, *process, executor.number))
}

pub(super) fn note_attempt(tables: &mut Tables, executor: Number, attempt: Attempt, process: Number) {
    let key = key(executor, attempt);
    tables.put(JOBS_ATTEMPTS, &key, &process.key(), None);
    tables.put(JOBS_ATTEMPTS, &process.key(), &key, None);
}

/// The process runs no more.
pub(super) fn forget_attempt(tables: &mut Tables, process: Number) {
    if let Some(key) = tables.get(JOBS_ATTEMPTS, &process.key()).map(|entry| entry.row.to_vec()) {
        tables.remove(JOBS_ATTEMPTS, &key);
        tables.remove(JOBS_ATTEMPTS, &process.key());
    }
}
