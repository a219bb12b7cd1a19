//! Counts the logical work of a step.
//!
//! Work is what the caller asked for, never what the store did to provide it. It therefore does not depend on
//! caches, on the layout of leaves, or on whether a body is in memory.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Tables;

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

/// A counter that reads can update through a shared reference. It changes only under the write lock, so it
/// needs no atomic read-modify-write.
#[derive(Default)]
struct Counter(AtomicU64);

impl Counter {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn add(&self, amount: u64) {
        self.0.store(self.get().saturating_add(amount), Ordering::Relaxed);
    }
}

/// The work of the current or last step. Outside a step it counts nothing.
#[derive(Default)]
pub(crate) struct Meter {
    is_running: bool,
    rows_read: Counter,
    bytes_read: Counter,
    rows_written: Counter,
    bytes_written: Counter,
}

impl Meter {
    pub(crate) fn start(&mut self) {
        *self = Self { is_running: true, ..Self::default() };
    }

    pub(crate) fn stop(&mut self) {
        self.is_running = false;
    }

    pub(crate) fn count_read(&self, rows: u64, bytes: usize) {
        if self.is_running {
            self.rows_read.add(rows);
            self.bytes_read.add(bytes as u64);
        }
    }

    pub(crate) fn count_write(&self, rows: u64, bytes: usize) {
        if self.is_running {
            self.rows_written.add(rows);
            self.bytes_written.add(bytes as u64);
        }
    }
}

impl Tables {
    /// Returns the work of the open step, or of the last one if none is open.
    #[must_use]
    pub fn step_work(&self) -> Work {
        Work {
            rows_read: self.meter.rows_read.get(),
            bytes_read: self.meter.bytes_read.get(),
            rows_written: self.meter.rows_written.get(),
            bytes_written: self.meter.bytes_written.get(),
        }
    }
}
