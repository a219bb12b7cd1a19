//! Counts the logical work of a step, and ends a step that exceeds its limits.
//!
//! Work is what the caller asked for, never what the store did to provide it. It therefore does not depend on
//! caches, on the layout of leaves, or on whether a body is in memory.
//!
//! The operation that crosses a limit does not return. It unwinds with a private payload, which bypasses the
//! panic hook and is caught in [`Tables::run_step`]. Callers therefore cannot ignore a limit, and need no
//! code to handle one.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::{BodyLocation, TableId, Tables};

#[cfg(panic = "abort")]
compile_error!(
    "Quorate must be built with `panic = \"unwind\"`. It stops a command that exceeds its work budget by \
     unwinding, so with `panic = \"abort\"` one such command would terminate every member."
);

/// An amount of logical work on the tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// One for each lookup, count or start of a scan, and one for each row that a scan visits.
    pub rows_read: u64,
    /// The keys and rows that were read, and the length of each body that was requested.
    pub bytes_read: u64,
    /// One for each put or removal.
    pub rows_written: u64,
    /// The keys and rows that were put or removed, and the bodies that were appended.
    pub bytes_written: u64,
}

/// One of the quantities in [`Work`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    RowsRead,
    BytesRead,
    RowsWritten,
    BytesWritten,
}

impl WorkKind {
    pub const ALL: [Self; 4] = [Self::RowsRead, Self::BytesRead, Self::RowsWritten, Self::BytesWritten];
}

impl fmt::Display for WorkKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RowsRead => "rows read",
            Self::BytesRead => "bytes read",
            Self::RowsWritten => "rows written",
            Self::BytesWritten => "bytes written",
        })
    }
}

impl Work {
    /// Limits that are never exceeded.
    pub const UNLIMITED: Self =
        Self { rows_read: u64::MAX, bytes_read: u64::MAX, rows_written: u64::MAX, bytes_written: u64::MAX };

    fn from_fn(amount: impl Fn(WorkKind) -> u64) -> Self {
        let [rows_read, bytes_read, rows_written, bytes_written] = WorkKind::ALL.map(amount);
        Self { rows_read, bytes_read, rows_written, bytes_written }
    }

    /// Returns the amount of one kind.
    #[must_use]
    pub fn get(&self, kind: WorkKind) -> u64 {
        match kind {
            WorkKind::RowsRead => self.rows_read,
            WorkKind::BytesRead => self.bytes_read,
            WorkKind::RowsWritten => self.rows_written,
            WorkKind::BytesWritten => self.bytes_written,
        }
    }

    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self::from_fn(|kind| self.get(kind).saturating_add(other.get(kind)))
    }

    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self::from_fn(|kind| self.get(kind).saturating_sub(other.get(kind)))
    }

    /// Returns whether any amount is greater than its limit.
    #[must_use]
    pub fn exceeds(&self, limits: &Self) -> bool {
        WorkKind::ALL.into_iter().any(|kind| self.get(kind) > limits.get(kind))
    }
}

/// What a step counts, and how much work it may do.
#[derive(Clone, Copy, Debug)]
pub struct StepBudget {
    pub limits: Work,
    /// Whether the rows of each table are counted, by table ID.
    pub counted_tables: &'static [bool; 256],
    pub counts_reads: bool,
}

impl Default for StepBudget {
    /// Counts everything and limits nothing.
    fn default() -> Self {
        Self { limits: Work::UNLIMITED, counted_tables: &[true; 256], counts_reads: true }
    }
}

/// The error for a step that exceeded a limit and was rolled back.
///
/// Code may take another path when data is not in memory, for example to find everything that it has to load.
/// The step is certain to exceed the limit on other members too only if it was missing nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOverBudget {
    pub kind: WorkKind,
    /// The bodies that the step requested and that were only on disk.
    pub cold_bodies: Vec<BodyLocation>,
    /// The leaves that the step needed and that were only on disk.
    pub missing_leaves: Vec<BodyLocation>,
}

/// The payload with which an operation unwinds when it crosses a limit.
struct LimitCrossed(WorkKind);

/// The work of the current or last step. Outside a step it counts nothing.
///
/// Reads update it through a shared reference. A step holds the write lock, so there is only one such thread,
/// and the atomics need no read-modify-write operations.
#[derive(Default)]
pub(crate) struct Meter {
    is_running: bool,
    budget: StepBudget,
    counts_reads: bool,
    amounts: [AtomicU64; 4],
    cold_bodies: Mutex<Vec<BodyLocation>>,
    missing_leaves: Mutex<Vec<BodyLocation>>,
}

impl Meter {
    pub(crate) fn start(&mut self, budget: StepBudget) {
        *self = Self { is_running: true, budget, counts_reads: budget.counts_reads, ..Self::default() };
    }

    pub(crate) fn stop(&mut self) {
        self.is_running = false;
        self.counts_reads = false;
    }

    fn add(&self, kind: WorkKind, amount: u64) {
        let counter = &self.amounts[kind as usize];
        let total = counter.load(Ordering::Relaxed).saturating_add(amount);
        counter.store(total, Ordering::Relaxed);
        // A destructor may read the tables while the step unwinds. Unwinding again would abort the process.
        if total > self.budget.limits.get(kind) && !std::thread::panicking() {
            resume_unwind(Box::new(LimitCrossed(kind)));
        }
    }

    pub(crate) fn count_row_read(&self, table: TableId, bytes: usize) {
        if self.counts_reads && self.budget.counted_tables[usize::from(table.0)] {
            self.add(WorkKind::RowsRead, 1);
            self.add(WorkKind::BytesRead, bytes as u64);
        }
    }

    pub(crate) fn count_row_write(&self, table: TableId, bytes: usize) {
        if self.is_running && self.budget.counted_tables[usize::from(table.0)] {
            self.add(WorkKind::RowsWritten, 1);
            self.add(WorkKind::BytesWritten, bytes as u64);
        }
    }

    pub(crate) fn count_body_read(&self, at: BodyLocation) {
        if self.counts_reads {
            self.add(WorkKind::BytesRead, at.len.into());
        }
    }

    pub(crate) fn count_body_write(&self, bytes: usize) {
        if self.is_running {
            self.add(WorkKind::BytesWritten, bytes as u64);
        }
    }

    pub(crate) fn record_cold_body(&self, at: BodyLocation) {
        if self.counts_reads {
            self.cold_bodies.lock().unwrap_or_else(PoisonError::into_inner).push(at);
        }
    }

    pub(crate) fn record_missing_leaf(&self, at: BodyLocation) {
        if self.counts_reads {
            self.missing_leaves.lock().unwrap_or_else(PoisonError::into_inner).push(at);
        }
    }
}

fn take_distinct(locations: &mut Mutex<Vec<BodyLocation>>) -> Vec<BodyLocation> {
    let mut locations = std::mem::take(locations.get_mut().unwrap_or_else(PoisonError::into_inner));
    locations.sort_unstable();
    locations.dedup();
    locations
}

impl Tables {
    /// Begins a step and runs `step` in it. If `step` returns or panics, the step is still open, and the
    /// caller commits it or rolls it back.
    ///
    /// # Errors
    /// The step exceeded a limit of `budget`. It was stopped at that operation and rolled back. State outside
    /// the tables that `step` changed may be inconsistent, and the caller must restore it.
    pub fn run_step<T>(
        &mut self,
        budget: StepBudget,
        step: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, StepOverBudget> {
        self.begin_step_with(budget);
        let outcome = catch_unwind(AssertUnwindSafe(|| step(self)));
        // Nothing would catch the unwinding from here on.
        self.meter.budget.limits = Work::UNLIMITED;
        outcome.map_err(|payload| {
            let LimitCrossed(kind) = *payload.downcast().unwrap_or_else(|panic| resume_unwind(panic));
            self.roll_back_step();
            StepOverBudget {
                kind,
                cold_bodies: take_distinct(&mut self.meter.cold_bodies),
                missing_leaves: take_distinct(&mut self.meter.missing_leaves),
            }
        })
    }

    /// Returns the work of the open step, or of the last one if none is open.
    #[must_use]
    pub fn step_work(&self) -> Work {
        Work::from_fn(|kind| self.meter.amounts[kind as usize].load(Ordering::Relaxed))
    }

    /// Adds work that the tables do not see, such as parsing, sorting or building a large result, to the open
    /// step. Charge it before doing it, as the reads or writes of about the same cost. The amount must be the
    /// same on all members. Charged reads are ignored wherever real ones are, and outside a step this does
    /// nothing.
    pub fn charge(&self, work: Work) {
        if self.meter.counts_reads {
            self.meter.add(WorkKind::RowsRead, work.rows_read);
            self.meter.add(WorkKind::BytesRead, work.bytes_read);
        }
        if self.meter.is_running {
            self.meter.add(WorkKind::RowsWritten, work.rows_written);
            self.meter.add(WorkKind::BytesWritten, work.bytes_written);
        }
    }
}
