//! Replaces files that turn out to be corrupt, without stopping the member.
//!
//! Some parts of a file may go unread for a long time: dead records, padding, and the index, which is read
//! only at startup. Corruption there still makes a snapshot receiver reject the file, and can make the next
//! start fail. The member knows everything that such a file is needed for, so it writes a replacement.
//!
//! Invariants:
//!
//! - A segment that is marked for rewrite is rewritten like any other (see `rewrite`), but first and
//!   regardless of how much of it is live. Its unreadable records are first repaired from peers. A checkpoint
//!   then drops it.
//! - A corrupt run causes the entire index to be rebuilt: every row is added to the memtable's changes once,
//!   in slices. If a key changes in the meantime, its newer change ends up in a newer run. Once the last
//!   slice is durable, the runs from before the first slice are redundant, and that checkpoint drops them.

use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

use crate::checkpoint::BackgroundWriter;
use crate::config::{run_name, segment_name};
use crate::rows::{ROWS_PER_LOCK, encode_value, scan_next_slice};
use crate::{MergeStep, Store, StoreError, TableId, Tables};

/// The files known to be corrupt. Its lock is held only briefly, and no other lock is taken while holding it.
#[derive(Default)]
pub(crate) struct CorruptFiles {
    /// The segments with records that must be repaired from a peer before the segment can be rewritten.
    pub(crate) awaiting_repair: BTreeSet<u32>,
    /// The segments whose contents do not match the manifest, or that hold records to be erased.
    pub(crate) marked_for_rewrite: BTreeSet<u32>,
    /// Whether a run does not match the manifest, so that the index must be rebuilt.
    pub(crate) index_is_corrupt: bool,
}

/// The state of an index rebuild in progress.
pub(crate) struct IndexRebuild {
    /// The rebuild supersedes all runs with a lower number.
    first_valid_run: u64,
    table: TableId,
    key: Vec<u8>,
}

/// The number of rows that one step adds to the memtable.
const ROWS_PER_STEP: usize = 64 * ROWS_PER_LOCK;

impl Store {
    pub(crate) fn corrupt_files(&self) -> MutexGuard<'_, CorruptFiles> {
        self.inner.corrupt_files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports that a file of the durable checkpoint, identified by its name in an export, does not match the
    /// manifest. Its live contents will be rewritten, and an upcoming checkpoint drops it. Returns false if
    /// the file is already marked or no longer exists.
    pub fn mark_for_rewrite(&self, name: &str) -> bool {
        let durable = self.durable_manifest();
        if durable.runs.iter().any(|run| run_name(run.number) == name) {
            return !std::mem::replace(&mut self.corrupt_files().index_is_corrupt, true);
        }
        let Some(&number) = durable.segments.keys().find(|&&number| segment_name(number) == name) else {
            return false;
        };
        {
            let mut tables = self.write();
            if tables.tail.is_some_and(|(tail, _)| tail == number) {
                // Seal the segment, so that it can be rewritten once its last extent is durable.
                tables.tail = None;
            }
        }
        let mut corrupt_files = self.corrupt_files();
        // Retry any records that could not be repaired earlier.
        corrupt_files.awaiting_repair.remove(&number);
        corrupt_files.marked_for_rewrite.insert(number)
    }

    /// Reports that the index is corrupt and must be rebuilt.
    pub fn mark_index_for_rebuild(&self) {
        self.corrupt_files().index_is_corrupt = true;
    }

    /// Returns whether the next checkpoint would drop a corrupt or erased file, or is a step toward that.
    #[must_use]
    pub fn needs_checkpoint(&self) -> bool {
        let marked_for_rewrite = self.corrupt_files().marked_for_rewrite.clone();
        let is_erasing = self.is_erasing();
        let tables = self.read();
        let extents = tables.memtable.extents.iter().map(|extent| extent.segment);
        let is_marked = |number: u32| marked_for_rewrite.contains(&number);
        tables.memtable.first_valid_run.is_some()
            || tables.memtable.is_awaited
            || (is_erasing && tables.needs_freeze())
            || tables.memtable.vacated.iter().copied().any(is_marked)
            || extents.into_iter().any(is_marked)
    }

    /// Performs one step of the index rebuild, if one is needed.
    pub fn reindex_step(&self) -> Result<MergeStep, StoreError> {
        self.background_writer().run_guarded(|writer| {
            if writer.reindexing.is_none() {
                if !std::mem::take(&mut self.corrupt_files().index_is_corrupt) {
                    return Ok(MergeStep::Idle);
                }
                // A merge in progress would read the corrupt run.
                self.discard_merge(writer);
                writer.reindexing = Some(IndexRebuild {
                    first_valid_run: writer.next_run_number,
                    table: TableId(0),
                    key: Vec::new(),
                });
            }
            Ok(self.reindex(writer))
        })
    }

    fn reindex(&self, writer: &mut BackgroundWriter) -> MergeStep {
        for _ in 0..ROWS_PER_STEP / ROWS_PER_LOCK {
            let mut tables = self.write();
            if tables.memtable_capacity_left() < tables.config.memtable_bytes_max / 2 {
                return MergeStep::Full;
            }
            let reindexing = writer.reindexing.as_mut().expect("the caller started the rebuild");
            if tables.reinsert_rows(reindexing) {
                tables.memtable.first_valid_run = Some(reindexing.first_valid_run);
                writer.reindexing = None;
                return MergeStep::Done;
            }
        }
        MergeStep::More
    }
}

impl Tables {
    /// Adds the next slice of rows to the memtable's changes, unmodified. Returns true after the last row.
    fn reinsert_rows(&mut self, reindexing: &mut IndexRebuild) -> bool {
        scan_next_slice(
            &self.rows,
            &mut reindexing.table,
            &mut reindexing.key,
            &mut |table, key, body, row| {
                encode_value(&mut self.value_buffer, body, row);
                self.memtable.changes.push(table, key, Some(&self.value_buffer));
            },
        )
    }
}
