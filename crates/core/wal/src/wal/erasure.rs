//! Erasure: replaces every file of the log, so that none holds a released entry or bytes of an earlier use.
//!
//! The log deletes its spares, moves to a new segment, and deletes the earlier segments once its owner has
//! released their entries. No file is recycled in between.
//!
//! Invariant: an erasure keeps no durable state, and uses only the ordinary operations of the log. After a
//! crash it is simply started again.

use quorate_ids::LogIndex;

use super::Wal;
use crate::WalError;
use crate::mutants::planted;

/// The number of zeros that one step writes to the new segment, which is how long it can delay an append.
const FILL_BYTES_PER_STEP: u64 = 256 << 10;

/// The phases of an erasure, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErasurePhase {
    DeletingSpares,
    PreparingSegment,
    /// The segments before this sequence number are to be deleted.
    AwaitingRelease {
        sequence: u64,
    },
}

/// The result of one step of an erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalErasureStep {
    /// The erasure is not complete, or there is none.
    Pending,
    /// The log has moved to a new file. The erasure continues once the entries up to `through` are released.
    NeedsRelease { through: LogIndex },
    /// All files that held records when the erasure began are durably deleted.
    Done,
}

impl Wal {
    /// Begins an erasure, or starts the current one again. Performs no I/O.
    pub fn begin_erasure(&mut self) {
        self.erasure = Some(ErasurePhase::DeletingSpares);
    }

    /// Returns whether [`Self::erasure_step`] can make progress.
    #[must_use]
    pub fn has_erasure_work(&self) -> bool {
        match self.erasure {
            Some(ErasurePhase::AwaitingRelease { sequence }) => self.live_segments[0].sequence >= sequence,
            phase => phase.is_some(),
        }
    }

    /// Performs a bounded step of the erasure. After an error other than [`WalError::Failed`], the log remains
    /// usable and the call can be repeated.
    pub fn erasure_step(&mut self) -> Result<WalErasureStep, WalError> {
        self.check_usable()?;
        match self.erasure.filter(|_| self.has_erasure_work()) {
            None => {}
            Some(ErasurePhase::DeletingSpares) => {
                while let Some(spare) = self.spares.front().filter(|_| !planted!(EraseWithoutSpares)) {
                    self.dir.remove(&spare.path)?;
                    self.spares.pop_front();
                }
                self.erasure = Some(ErasurePhase::PreparingSegment);
            }
            Some(ErasurePhase::PreparingSegment) if self.spares.is_empty() => self.fill_next_segment()?,
            Some(ErasurePhase::PreparingSegment) => {
                self.persist_generation()?;
                self.rotate_segment()?;
                self.erasure = Some(ErasurePhase::AwaitingRelease { sequence: self.active().sequence });
                self.queue_released_segments();
                return Ok(WalErasureStep::NeedsRelease { through: self.state.last_index });
            }
            Some(ErasurePhase::AwaitingRelease { .. }) => {
                self.write_mark()?;
                self.delete_unused_files()?;
                self.erasure = None;
                return Ok(WalErasureStep::Done);
            }
        }
        Ok(WalErasureStep::Pending)
    }

    fn fill_next_segment(&mut self) -> Result<(), WalError> {
        let (segment, size) = (self.take_unfinished()?, self.dir.config.segment_size_bytes);
        let until = size.min(segment.filled_bytes + FILL_BYTES_PER_STEP);
        self.unfinished = Some(self.dir.fill_with_zeros(segment, until)?);
        if until == size { self.add_spare() } else { Ok(()) }
    }

    /// Durably deletes the segments that the log does not use. It lists the directory, because the failure of
    /// an earlier deletion is ignored.
    fn delete_unused_files(&self) -> Result<(), WalError> {
        let used = || self.live_segments.iter().map(|segment| &segment.file).chain(&self.spares);
        for file_info in self.dir.list()?.segments {
            if !used().any(|file| file.path == file_info.path) {
                self.dir.remove(&file_info.path)?;
            }
        }
        self.dir.sync_dir()
    }
}
