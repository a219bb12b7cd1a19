//! By which attempt each process that runs was assigned.
//!
//! A server that did not hear what became of an assignment asks again with the same attempt, and gives a process back by it. An
//! executor may have many attempts in flight at once.

use super::command::Attempt;
use super::ids::Number;
use super::objects::Found;
use super::parties::Executor;
use super::tables::JOBS_ATTEMPTS;
use super::turn::Turn;

fn key(executor: Number, attempt: Attempt) -> Vec<u8> {
    [&executor.key()[..], &attempt.0].concat()
}

impl Turn<'_> {
    /// The process that an executor got by this attempt, and still runs.
    pub(super) fn assigned_by(&self, executor: &Found<Executor>, attempt: Attempt) -> Option<Number> {
        let noted = self.tables.get(JOBS_ATTEMPTS, &key(executor.number, attempt));
        noted.map(|entry| Number::of_key(entry.row)).filter(|process| self.runs(*process, executor.number))
    }

    pub(super) fn note_attempt(&mut self, executor: Number, attempt: Attempt, process: Number) {
        let key = key(executor, attempt);
        self.tables.put(JOBS_ATTEMPTS, &key, &process.key(), None);
        self.tables.put(JOBS_ATTEMPTS, &process.key(), &key, None);
    }

    /// The process runs no more.
    pub(super) fn forget_attempt(&mut self, process: Number) {
        if let Some(key) = self.tables.get(JOBS_ATTEMPTS, &process.key()).map(|entry| entry.row.to_vec()) {
            self.tables.remove(JOBS_ATTEMPTS, &key);
            self.tables.remove(JOBS_ATTEMPTS, &process.key());
        }
    }
}
