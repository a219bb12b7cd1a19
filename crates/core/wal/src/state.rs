//! The logical state that results from the log's records. Appending and recovery apply the same rules to the
//! same records, so recovery accepts exactly what an append accepts.

use quorate_ids::{LogIndex, Term};

use crate::format::RecordContent;
use crate::{HardState, RestartPoint};

/// The result of applying all records up to some position in the log.
///
/// Invariant: `restart.index <= released_through <= last_index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalState {
    pub hard_state: HardState,
    pub restart: RestartPoint,
    pub store_generation: u64,
    /// The index of the newest entry, or of the restart point if no entry follows it.
    pub last_index: LogIndex,
    pub last_term: Term,
    /// Entries up to and including this index are no longer needed. The log may still hold some of them.
    pub released_through: LogIndex,
}

impl WalState {
    /// Applies the next record. If the record is invalid, returns the offending index and the reason.
    pub fn apply(&mut self, content: &RecordContent<'_>) -> Result<(), (LogIndex, &'static str)> {
        match *content {
            RecordContent::HardState(hard_state) => self.hard_state = hard_state,
            RecordContent::Entry { index, term, .. } => {
                if index <= self.released_through {
                    return Err((index, "an entry cannot replace a released entry"));
                }
                if index.0 - 1 > self.last_index.0 {
                    return Err((index, "an entry must follow the last entry or replace an existing one"));
                }
                self.last_index = index;
                self.last_term = term;
            }
            RecordContent::Restart { point, store_generation } => {
                if point.index < self.released_through {
                    return Err((point.index, "the restart point cannot precede released entries"));
                }
                if point.index.0 == u64::MAX {
                    return Err((point.index, "no entry can follow this index"));
                }
                self.restart = point;
                self.store_generation = store_generation;
                self.last_index = point.index;
                self.last_term = point.term;
                self.released_through = point.index;
            }
            RecordContent::StoreGeneration(generation) => self.store_generation = generation,
            RecordContent::Release { through, .. } => self.release(through)?,
            RecordContent::Mark | RecordContent::Start | RecordContent::Seal => {}
        }
        Ok(())
    }

    /// Records that entries up to and including `through` are no longer needed.
    pub fn release(&mut self, through: LogIndex) -> Result<(), (LogIndex, &'static str)> {
        if through > self.last_index {
            return Err((through, "cannot release entries past the end of the log"));
        }
        self.released_through = self.released_through.max(through);
        Ok(())
    }

    /// Returns false if the fields contradict each other.
    pub fn is_consistent(&self) -> bool {
        self.restart.index <= self.released_through
            && self.released_through <= self.last_index
            && self.last_index.0 < u64::MAX
    }
}
