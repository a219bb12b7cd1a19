//! The log writer, which makes batches durable in order, with one write and one sync each.
//!
//! Invariants:
//! - A batch is reported as written only when all of it is durable. A new term or vote is reported only after
//!   a second write proves the first, so that a disk that loses one write cannot make a member vote twice.
//! - A batch that ran out of space is retained and retried, and nothing else enters the log before it.
//! - The reserve is used as soon as there is no space for the next segment. The rest of the active segment
//!   thus stays available for votes and for commands that free space.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use quorate_consensus::{Entry, EntryKind};
use quorate_ids::{LogIndex, MemberId, Term};
use quorate_wal::{Wal, WalErasureStep, WalError, WalRecord};

use super::LogBatch;
use super::reserve::{DiskReserve, retry_with_space};
use crate::frame::DiskSpace;
use crate::mutants::planted;
use crate::pipeline::{ErasureInput, LogInput};

/// The number of batches after which a failed preparation of the next segment is retried.
const SPARE_RETRY_BATCHES: u32 = 64;

/// The stage that writes and syncs the log.
pub struct LogWriter {
    wal: Wal,
    /// The batch that ran out of disk space and is waiting to be retried.
    stuck: Option<LogBatch>,
    /// The last term and vote written.
    vote: Option<(Term, Option<MemberId>)>,
    /// Whether a mark follows the last batch. A mark is a later WAL record that proves that the batch was
    /// synced.
    is_last_batch_marked: bool,
    reserve: Arc<DiskReserve>,
    /// The number of batches since preparing the next segment failed, or `None` if it has not.
    batches_without_spare: Option<u32>,
    reported_space: DiskSpace,
    /// The number of the last erasure that was begun.
    erasure: u64,
    /// Whether the last step of the erasure failed.
    is_erasure_blocked: bool,
}

impl LogWriter {
    #[must_use]
    pub fn new(wal: Wal, reserve: Arc<DiskReserve>) -> Self {
        Self {
            wal,
            stuck: None,
            vote: None,
            is_last_batch_marked: true,
            reserve,
            batches_without_spare: None,
            reported_space: DiskSpace::Enough,
            erasure: 0,
            is_erasure_blocked: false,
        }
    }

    /// Returns a notification if the free space of the WAL's disk has changed. Call it after every other
    /// method.
    pub fn poll_space_change(&mut self) -> Option<LogInput> {
        let space = if self.stuck.is_some() || (self.batches_without_spare.is_some() && !self.wal.has_spare())
        {
            DiskSpace::Critical
        } else {
            self.reserve.space()
        };
        (std::mem::replace(&mut self.reported_space, space) != space).then_some(LogInput::LogSpace(space))
    }

    /// Returns whether [`Self::advance_erasure`] should be called again without delay.
    #[must_use]
    pub fn has_erasure_work(&self) -> bool {
        self.wal.has_erasure_work() && self.stuck.is_none() && !self.is_erasure_blocked
    }

    /// Performs a short step of the erasure in progress, if there is one. Call it after each batch and after
    /// idle work.
    pub fn advance_erasure(&mut self) -> Option<LogInput> {
        if !self.wal.has_erasure_work() || self.stuck.is_some() {
            return None;
        }
        let step = retry_with_space(|| self.wal.erasure_step(), is_no_space, || self.reserve.release_chunk());
        let (number, was_blocked) =
            (self.erasure, std::mem::replace(&mut self.is_erasure_blocked, step.is_err()));
        match step {
            Ok(WalErasureStep::Pending) => None,
            Ok(WalErasureStep::NeedsRelease { through }) => {
                self.maintain_spare();
                Some(LogInput::Erasure(ErasureInput::WalRotated { number, through }))
            }
            Ok(WalErasureStep::Done) => Some(LogInput::Erasure(ErasureInput::WalErased { number })),
            Err(error @ WalError::Failed { .. }) => Some(LogInput::Failed { reason: error.to_string() }),
            Err(error) => {
                if !was_blocked {
                    tracing::warn!(%error, "cannot replace the WAL's files for an erasure; retrying");
                }
                None
            }
        }
    }

    /// Returns the position of the end of the log, in bytes since its creation.
    #[must_use]
    pub fn end_bytes(&self) -> u64 {
        self.wal.position().0
    }

    /// Makes `batch` durable and returns the notification for the log loop. Blocks on disk I/O.
    pub fn step(&mut self, batch: LogBatch) -> LogInput {
        assert!(self.stuck.is_none(), "only one write may be in flight");
        self.write(batch)
    }

    /// Returns whether a batch is waiting for disk space. If so, call [`Self::retry`] periodically.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Retries the batch that ran out of space.
    pub fn retry(&mut self) -> Option<LogInput> {
        let batch = self.stuck.take()?;
        Some(self.write(batch))
    }

    /// Returns whether a loss of the last batch could be neither detected nor repaired until the log is
    /// marked.
    #[must_use]
    pub fn has_unprotected_batch(&self) -> bool {
        !self.is_last_batch_marked && self.wal.tail_copy_range().is_none()
    }

    /// Returns whether [`Self::run_idle_work`] has nothing to do.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_last_batch_marked
            && self.batches_without_spare.is_none()
            && self.reported_space == DiskSpace::Enough
    }

    /// Exposes [`Wal::tail_copy_range`] to the simulator.
    #[must_use]
    pub fn tail_copy_range(&self) -> Option<(&str, std::ops::Range<u64>)> {
        self.wal.tail_copy_range()
    }

    /// Writes a final mark before the log is closed, to record how far it was synced.
    pub fn finish(&mut self) {
        if !self.is_last_batch_marked
            && self.stuck.is_none()
            && let Some(LogInput::Failed { reason }) = self.mark()
        {
            tracing::warn!(reason, "cannot write the final mark to the WAL");
        }
    }

    /// Performs idle-time work, and writes a mark to prove that the last batch was synced.
    pub fn run_idle_work(&mut self) -> Option<LogInput> {
        if self.batches_without_spare.is_some() && self.stuck.is_none() {
            self.prepare_spare();
        }
        self.release_extra_spares();
        if self.is_last_batch_marked || self.stuck.is_some() {
            return None;
        }
        self.mark()
    }

    fn mark(&mut self) -> Option<LogInput> {
        assert!(self.stuck.is_none(), "nothing may enter the log before a batch that is waiting for space");
        self.is_last_batch_marked = true;
        match self.wal.write_mark() {
            Ok(_) | Err(WalError::NoSpace { .. }) => None,
            Err(error) => Some(LogInput::Failed { reason: error.to_string() }),
        }
    }

    /// Records the term and vote of `batch`, and returns whether either has changed.
    fn record_vote_change(&mut self, batch: &LogBatch) -> bool {
        let Some(state) = batch.hard_state else { return false };
        let vote = Some((state.term, state.vote));
        std::mem::replace(&mut self.vote, vote) != vote && !planted!(TrustOneVoteWrite)
    }

    fn write(&mut self, batch: LogBatch) -> LogInput {
        match retry_with_space(|| append(&mut self.wal, &batch), is_no_space, || self.reserve.release_chunk())
        {
            Ok(()) => {
                self.is_last_batch_marked = false;
                if let Some(number) = batch.erasure {
                    self.erasure = number;
                    self.wal.begin_erasure();
                }
                self.maintain_spare();
                let failed = if self.record_vote_change(&batch) { self.mark() } else { None };
                failed.unwrap_or(LogInput::Written { number: batch.number })
            }
            Err(WalError::NoSpace { .. }) => {
                self.stuck = Some(batch);
                LogInput::NoSpace
            }
            Err(error) => LogInput::Failed { reason: error.to_string() },
        }
    }

    /// Continues preparing the next segment, using the reserve if the disk is full.
    fn maintain_spare(&mut self) {
        match &mut self.batches_without_spare {
            Some(batches) if !self.wal.has_spare() && *batches < SPARE_RETRY_BATCHES => *batches += 1,
            _ => self.prepare_spare(),
        }
    }

    /// Keeps only one spare segment on a full disk, because a checkpoint or snapshot may need the space of
    /// the others.
    fn release_extra_spares(&mut self) {
        if self.reserve.space().is_full()
            && let Err(error) = self.wal.keep_one_spare()
        {
            tracing::warn!(%error, "cannot delete a spare WAL segment");
        }
    }

    fn prepare_spare(&mut self) {
        let prepared = retry_with_space(
            || self.wal.prepare_spare_incrementally(),
            is_no_space,
            || self.reserve.release_chunk(),
        );
        // Other errors are reported when the segment is needed.
        self.batches_without_spare = prepared.is_err_and(|error| is_no_space(&error)).then_some(0);
    }
}

fn is_no_space(error: &WalError) -> bool {
    matches!(error, WalError::NoSpace { .. })
}

fn append(wal: &mut Wal, batch: &LogBatch) -> Result<(), WalError> {
    let restart = batch.restart.map(|(point, store_generation)| WalRecord::Restart {
        index: point.index,
        term: point.term,
        store_generation,
    });
    let switch = batch.store_generation.map(WalRecord::StoreGeneration);
    let entries = batch.entries.iter().map(|entry| WalRecord::Entry {
        index: entry.index,
        term: entry.term,
        tag: Some(entry.kind.code()),
        payload: entry.data.clone(),
    });
    let hard_state = batch.hard_state.map(|hard_state| {
        WalRecord::HardState(quorate_wal::HardState {
            term: hard_state.term,
            vote: hard_state.vote.unwrap_or(MemberId::ZERO),
            commit: hard_state.commit,
        })
    });
    let records: Vec<WalRecord> =
        restart.into_iter().chain(switch).chain(entries).chain(hard_state).collect();
    if !records.is_empty() {
        wal.append(&records)?;
    }
    if let Some(through) = batch.release {
        wal.release(through)?;
    }
    Ok(())
}

/// Returns the WAL payload of an entry: its kind followed by its data.
pub(crate) fn encode_entry(entry: &Entry) -> Bytes {
    [&[entry.kind.code()], &entry.data[..]].concat().into()
}

/// Decodes an entry from a WAL payload. Returns `None` if this binary does not know its kind.
#[must_use]
pub fn decode_entry(index: LogIndex, term: Term, mut payload: Bytes) -> Option<Entry> {
    let kind = EntryKind::from_code(payload.try_get_u8().ok()?)?;
    Some(Entry { index, term, kind, data: payload })
}
