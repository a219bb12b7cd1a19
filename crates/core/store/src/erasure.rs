//! Erasure: removes from the store's files everything that is no longer in the tables.
//!
//! Removed data survives in three places: leaves keep superseded rows, segments keep records that no row
//! owns, and runs keep old rows and the keys of removed ones. An erasure passes through the phases of
//! [`ErasurePhase`] in the background, and leaves the writing to folds, rewrites, merges and checkpoints.
//!
//! Invariants:
//!
//! - It never interprets a row or a body, so it works for every model and every encoding of bodies.
//! - It does not rely on [`Tables::retire`](crate::Tables::retire). A segment is kept only if every record in
//!   it was seen to have an owner.
//! - The manifest records an erasure only after the deletion of the replaced files is durable. An erasure that
//!   was interrupted starts again, and copies nothing that it has already cleaned.

use std::sync::atomic::Ordering;

use crate::checkpoint::BackgroundWriter;
use crate::config::{CHUNK_BYTES, SEGMENT_BLOCK_BYTES};
use crate::mutants::planted;
use crate::paged::{FoldCursor, LoadedLeaves};
use crate::scan::SegmentScan;
use crate::segment::Segment;
use crate::{BodyLocation, CorruptRecord, FoldStep, Store, StoreError};

/// The result of one step of an erasure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureStep {
    /// No erasure is in progress, or it waits for other background work, a checkpoint or a reader.
    Idle,
    /// The step made progress; call again.
    More,
    /// This leaf must be repaired before the erasure can continue.
    Corrupt(CorruptRecord),
}

/// An erasure in progress.
pub(crate) struct Erasure {
    number: u64,
    phase: ErasurePhase,
}

/// The phases of an erasure, in order.
enum ErasurePhase {
    /// Replaces the leaves that hold superseded rows.
    Folding(FoldCursor),
    /// Waits for a checkpoint, after which the segments below `end` hold all removed records.
    Sealing { end: u32 },
    /// Examines those segments, and has the ones with removed records rewritten.
    Rewriting(SegmentSweep),
    /// Waits for the checkpoint that drops the rewritten segments.
    Dropping,
    /// Waits until the runs below `end` have been merged into one, which has no old rows and no tombstones.
    Merging { end: u64 },
    /// Waits until no reader uses the files that had become obsolete by this pin epoch.
    Deleting { epoch: u64 },
}

/// The position of an erasure among the segments.
struct SegmentSweep {
    /// The lowest segment number that may still need work.
    segment: u32,
    end: u32,
    /// The offset up to which all records of that segment have an owner, and their number.
    offset: u32,
    records: u32,
    /// Whether that segment has been marked for rewrite.
    is_marked: bool,
}

impl SegmentSweep {
    fn starting_at(segment: u32, end: u32) -> Self {
        Self { segment, end, offset: SEGMENT_BLOCK_BYTES, records: 0, is_marked: false }
    }
}

impl BackgroundWriter {
    /// Returns whether an erasure needs the run with this number to be merged with all others.
    pub(crate) fn must_merge(&self, run: u64) -> bool {
        matches!(self.erasure, Some(Erasure { phase: ErasurePhase::Merging { end }, .. }) if run < end)
    }
}

impl Store {
    /// Requests that everything that has been removed from the tables so far be removed from the files. Numbers
    /// must increase. An erasure in progress is completed first, so that frequent requests cannot starve it. The
    /// request is forgotten when the store is closed or replaced by a snapshot.
    pub fn begin_erasure(&self, number: u64) {
        self.inner.requested_erasure.store(number, Ordering::Release);
    }

    /// Returns the number of the last erasure that the files of this store have been through, or 0.
    #[must_use]
    pub fn last_erasure(&self) -> u64 {
        self.durable_manifest().last_erasure
    }

    fn requested_erasure(&self) -> u64 {
        self.inner.requested_erasure.load(Ordering::Acquire)
    }

    /// Returns whether an erasure has been requested and is not complete.
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        self.requested_erasure() > self.last_erasure()
    }

    /// Performs one step of the requested erasure, which reads two leaves or about 256 KiB of a segment. The
    /// caller must also run the other background work, and take a checkpoint when
    /// [`Self::needs_checkpoint`] asks for one.
    pub fn erasure_step(&self) -> Result<ErasureStep, StoreError> {
        self.background_writer().run_guarded(|writer| {
            let number = self.requested_erasure();
            if number <= self.last_erasure() {
                return Ok(ErasureStep::Idle);
            }
            let mut erasure =
                writer.erasure.take().filter(|erasure| erasure.number <= number).unwrap_or_else(|| {
                    // The leaves of a prepared fold may hold rows that have been removed since.
                    writer.folding = None;
                    Erasure { number, phase: ErasurePhase::Folding(FoldCursor::default()) }
                });
            let step = self.advance_erasure(&mut erasure, writer);
            writer.erasure = Some(erasure).filter(|erasure| erasure.number > self.last_erasure());
            step
        })
    }

    fn advance_erasure(
        &self,
        erasure: &mut Erasure,
        writer: &mut BackgroundWriter,
    ) -> Result<ErasureStep, StoreError> {
        erasure.phase = match &mut erasure.phase {
            ErasurePhase::Folding(cursor) => match self.fold_superseded(cursor) {
                FoldStep::More => return Ok(ErasureStep::More),
                FoldStep::Full => return Ok(ErasureStep::Idle),
                FoldStep::Corrupt(leaf) => return Ok(ErasureStep::Corrupt(leaf)),
                FoldStep::Idle => ErasurePhase::Sealing { end: self.seal_segments() },
            },
            ErasurePhase::Sealing { .. } | ErasurePhase::Dropping if self.awaits_checkpoint() => {
                return Ok(ErasureStep::Idle);
            }
            ErasurePhase::Sealing { end } => ErasurePhase::Rewriting(SegmentSweep::starting_at(0, *end)),
            ErasurePhase::Rewriting(sweep) => match self.sweep_segments(sweep)? {
                Some(step) => return Ok(step),
                None => {
                    self.write().memtable.is_awaited = true;
                    ErasurePhase::Dropping
                }
            },
            ErasurePhase::Dropping => ErasurePhase::Merging { end: writer.next_run_number },
            ErasurePhase::Merging { end } => {
                let has_old_runs = self.durable_manifest().runs.iter().any(|run| run.number < *end);
                if has_old_runs && !planted!(EraseWithoutMerge) {
                    return Ok(ErasureStep::Idle);
                }
                ErasurePhase::Deleting { epoch: self.inner.pins.advance_epoch() }
            }
            ErasurePhase::Deleting { epoch } => return self.finish_erasure(erasure.number, *epoch, writer),
        };
        Ok(ErasureStep::More)
    }

    /// Directs new records to a new segment, and returns its number.
    fn seal_segments(&self) -> u32 {
        let mut tables = self.write();
        tables.tail = None;
        tables.memtable.is_awaited = true;
        tables.next_segment_number
    }

    fn awaits_checkpoint(&self) -> bool {
        let tables = self.read();
        tables.memtable.is_awaited || tables.frozen.as_ref().is_some_and(|frozen| frozen.memtable.is_awaited)
    }

    /// Works on the next segment. Only one is marked at a time, so that an erasure needs little free space.
    /// Returns `None` after the last one.
    fn sweep_segments(&self, sweep: &mut SegmentSweep) -> Result<Option<ErasureStep>, StoreError> {
        let next = {
            let tables = self.read();
            let mut segments = tables.segments.range(sweep.segment..sweep.end);
            segments.find(|(_, segment)| !segment.vacated).map(|(&number, segment)| (number, segment.clone()))
        };
        let Some((number, segment)) = next else { return Ok(None) };
        if number != sweep.segment {
            *sweep = SegmentSweep::starting_at(number, sweep.end);
        }
        if sweep.is_marked {
            return Ok(Some(ErasureStep::Idle));
        }
        if sweep.offset >= segment.durable_bytes && sweep.records == segment.durable_records {
            truncate_excess(&segment)?;
            *sweep = SegmentSweep::starting_at(number + 1, sweep.end);
        } else if !self.next_records_are_owned(sweep, &segment) {
            sweep.is_marked = true;
            self.corrupt_files().marked_for_rewrite.insert(number);
        }
        Ok(Some(ErasureStep::More))
    }

    /// Examines the next window of a segment. Returns false if a record in it has no owner, or if that cannot
    /// be determined.
    fn next_records_are_owned(&self, sweep: &mut SegmentSweep, segment: &Segment) -> bool {
        if sweep.offset >= segment.durable_bytes {
            // The file has fewer records than the manifest.
            return false;
        }
        let scan = SegmentScan { file: segment.file.clone(), end: segment.durable_bytes };
        let Ok(window) = scan.read_window(sweep.offset, CHUNK_BYTES) else { return false };
        let mut loaded = LoadedLeaves::new();
        let are_owned = window.records.iter().all(|&record| {
            let (offset, head, body) = window.record(record, sweep.offset, segment.file.salt);
            let at = BodyLocation { segment: sweep.segment, offset, len: body.len() as u32 };
            self.with_leaves(&mut loaded, |loaded| self.read().is_owned(&head, at, loaded)).unwrap_or(false)
        });
        sweep.offset += window.parsed_bytes as u32;
        sweep.records += window.records.len() as u32;
        (are_owned || planted!(EraseWithoutRewrite)) && !window.hit_corrupt_header
    }

    fn finish_erasure(
        &self,
        number: u64,
        epoch: u64,
        writer: &mut BackgroundWriter,
    ) -> Result<ErasureStep, StoreError> {
        self.delete_obsolete_files(writer)?;
        if writer.obsolete.iter().any(|(obsolete_since, _)| *obsolete_since <= epoch) {
            return Ok(ErasureStep::Idle);
        }
        let mut next = self.durable_manifest().as_ref().clone();
        next.counter += 1;
        next.last_erasure = number;
        // The commit syncs the directory before it renames the manifest, which makes the deletions durable.
        next.commit(self.disk())?;
        self.publish_manifest(next, Vec::new(), writer);
        Ok(ErasureStep::Idle)
    }
}

/// Durably removes whatever an interrupted checkpoint wrote beyond the end of a sealed segment.
fn truncate_excess(segment: &Segment) -> Result<(), StoreError> {
    let (file, len) = (segment.file.writer()?, u64::from(segment.durable_bytes));
    let truncated = file.len().and_then(|actual| if actual > len { file.truncate(len) } else { Ok(()) });
    truncated.and_then(|()| file.sync_data()).map_err(|error| StoreError::io(&segment.file.path, error))
}
