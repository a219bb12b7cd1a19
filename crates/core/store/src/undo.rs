//! Steps: groups of changes that can be rolled back.
//!
//! A step is one call into a model. While it is open, each change records what it overwrote. Rolling back
//! restores the rows and truncates the memtable, so that no trace of the step reaches a checkpoint.
//!
//! Invariants:
//!
//! - A step begins and ends under one acquisition of the write lock. No reader sees its changes before it
//!   ends, and no background work adds to the memtable in between.
//! - Each change is recorded before control returns to the model, so a step can be rolled back after the
//!   model has panicked.

use crate::hash::row_hash;
use crate::memtable::MemtableMark;
use crate::mutants::planted;
use crate::paged::PagedCounters;
use crate::rows::decode_trusted_value;
use crate::segment::Segment;
use crate::{RecordStamp, StepBudget, TableId, Tables};

/// The capacity that the undo log retains between steps, so that ordinary steps allocate nothing.
const RETAINED_ENTRIES_MAX: usize = 16 * 1024;
const RETAINED_BYTES_MAX: usize = 1 << 20;

/// What one change overwrote.
enum UndoEntry {
    /// The key and then the previous value, if there was one, are at the end of [`UndoLog::bytes`].
    Row {
        table: TableId,
        key_len: usize,
        value_len: Option<usize>,
    },
    NewTable(TableId),
    SegmentWeights {
        segment: u32,
        total: u64,
        live: u64,
    },
    PagedCounters(TableId, PagedCounters),
}

/// The positions of everything that only grows during a step.
struct StepStart {
    memtable: MemtableMark,
    tail: Option<(u32, u32)>,
    next_segment_number: u32,
    next_stamp: RecordStamp,
}

/// The changes of the open step. Outside a step it records nothing.
#[derive(Default)]
pub(crate) struct UndoLog {
    start: Option<StepStart>,
    entries: Vec<UndoEntry>,
    bytes: Vec<u8>,
}

impl UndoLog {
    pub(crate) fn is_open(&self) -> bool {
        self.start.is_some()
    }

    fn record(&mut self, entry: UndoEntry) {
        if self.is_open() {
            self.entries.push(entry);
        }
    }

    pub(crate) fn record_row(&mut self, table: TableId, key: &[u8], old_value: Option<&[u8]>) {
        if self.is_open() {
            self.bytes.extend_from_slice(key);
            self.bytes.extend_from_slice(old_value.unwrap_or_default());
            self.record(UndoEntry::Row { table, key_len: key.len(), value_len: old_value.map(<[u8]>::len) });
        }
    }

    pub(crate) fn record_new_table(&mut self, table: TableId) {
        self.record(UndoEntry::NewTable(table));
    }

    pub(crate) fn record_weights(&mut self, number: u32, segment: &Segment) {
        let (total, live) = (segment.weight_total, segment.weight_live);
        self.record(UndoEntry::SegmentWeights { segment: number, total, live });
    }

    pub(crate) fn record_paged_counters(&mut self, table: TableId, counters: PagedCounters) {
        self.record(UndoEntry::PagedCounters(table, counters));
    }

    fn close(&mut self) {
        self.start = None;
        self.entries.clear();
        self.entries.shrink_to(RETAINED_ENTRIES_MAX);
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_BYTES_MAX);
    }
}

impl Tables {
    /// Begins a step, whose work is counted and whose changes can be rolled back. End it with
    /// [`Self::commit_step`] or [`Self::roll_back_step`] before releasing the lock. A step that is still open
    /// is committed first.
    pub fn begin_step(&mut self) {
        self.begin_step_with(StepBudget::default());
    }

    pub(crate) fn begin_step_with(&mut self, budget: StepBudget) {
        self.undo.close();
        self.undo.start = Some(StepStart {
            memtable: self.memtable.mark(),
            tail: self.tail,
            next_segment_number: self.next_segment_number,
            next_stamp: self.next_stamp,
        });
        self.meter.start(budget);
    }

    /// Ends the step and keeps its changes. Does nothing if no step is open.
    pub fn commit_step(&mut self) {
        self.undo.close();
        self.meter.stop();
    }

    /// Returns whether a step is open.
    #[must_use]
    pub fn is_in_step(&self) -> bool {
        self.undo.is_open()
    }

    /// Returns whether the open step has changed anything.
    #[must_use]
    pub fn step_has_changes(&self) -> bool {
        !self.undo.entries.is_empty()
    }

    /// Ends the step and undoes all of its changes: rows, hashes, appended records and retirements. It may be
    /// called after a panic in the code that made them. Does nothing if no step is open.
    ///
    /// The body locations that the step appended become invalid, and later records reuse them.
    pub fn roll_back_step(&mut self) {
        self.meter.stop();
        let Some(start) = self.undo.start.take() else { return };
        while let Some(entry) = self.undo.entries.pop() {
            match entry {
                UndoEntry::Row { table, key_len, value_len } => self.restore_row(table, key_len, value_len),
                UndoEntry::NewTable(table) => {
                    self.rows.remove(&table);
                    self.hashes.remove(&table);
                }
                UndoEntry::SegmentWeights { segment, total, live } => {
                    let segment = self.segments.get_mut(&segment).expect("a step removes no segment");
                    (segment.weight_total, segment.weight_live) = (total, live);
                }
                UndoEntry::PagedCounters(table, counters) => self.restore_paged_counters(table, counters),
            }
        }
        if !planted!(KeepRolledBackChanges) {
            self.memtable.truncate_changes(&start.memtable);
        }
        self.memtable.truncate_extents(&start.memtable);
        // The segments that the step opened have no file yet, so their numbers can be used again.
        for number in start.next_segment_number..self.next_segment_number {
            self.segments.remove(&number);
        }
        self.next_segment_number = start.next_segment_number;
        self.tail = start.tail;
        self.next_stamp = start.next_stamp;
        self.undo.close();
    }

    /// Restores the row at the end of the undo log, and removes it from the log.
    fn restore_row(&mut self, table: TableId, key_len: usize, value_len: Option<usize>) {
        let start = self.undo.bytes.len() - key_len - value_len.unwrap_or(0);
        let (key, value) = self.undo.bytes[start..].split_at(key_len);
        let rows = self.rows.get_mut(&table).expect("a changed table exists");
        let hash = self.hashes.entry(table).or_default();
        let had_value = if value_len.is_some() {
            *hash = hash.wrapping_add(row_hash(key, decode_trusted_value(value).1));
            rows.insert(key, value, &mut self.old_value)
        } else {
            rows.remove(key, &mut self.old_value)
        };
        if had_value {
            *hash = hash.wrapping_sub(row_hash(key, decode_trusted_value(&self.old_value).1));
        }
        self.undo.bytes.truncate(start);
    }
}
