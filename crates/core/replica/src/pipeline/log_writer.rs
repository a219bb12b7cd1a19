//! The log writer: makes batches durable, one write and one sync each, in order.
//!
//! Invariant: a batch is reported written only when every byte of it is durable, and a term and a vote only when a second
//! write proves them: a disk that loses one write does not make a member vote twice. A batch that found no space is kept
//! and tried again; nothing else enters the log before it. The reserve is drawn on as soon as there is no segment for
//! when this one is full: so what is left of this one is there for what frees space, and for votes.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use quorate_consensus::{Entry, EntryKind};
use quorate_ids::{LogIndex, MemberId, Term};
use quorate_wal::{Record, Wal, WalError};

use super::LogBatch;
use super::reserve::{Reserve, with_room};
use crate::frame::Space;
use crate::mutants::planted;
use crate::pipeline::LogInput;

/// Where the next segment could not be prepared, it is tried again after so many batches.
const SPARE_TRIED_EVERY: u32 = 64;

/// The stage that writes and syncs the log.
pub struct LogWriter {
    wal: Wal,
    stuck: Option<LogBatch>,
    /// The last term and vote that were written.
    vote: Option<(Term, Option<MemberId>)>,
    marked: bool,
    reserve: Arc<Reserve>,
    /// Batches since the next segment could not be prepared.
    unprepared: Option<u32>,
    told: Space,
}

impl LogWriter {
    #[must_use]
    pub fn new(wal: Wal, reserve: Arc<Reserve>) -> Self {
        Self { wal, stuck: None, vote: None, marked: true, reserve, unprepared: None, told: Space::Enough }
    }

    /// How much space the log's disk has, if that changed since the last call. To be asked after each other call.
    pub fn space_news(&mut self) -> Option<LogInput> {
        let space = if self.stuck.is_some() || (self.unprepared.is_some() && !self.wal.has_spare()) {
            Space::Last
        } else {
            self.reserve.space()
        };
        (std::mem::replace(&mut self.told, space) != space).then_some(LogInput::LogSpace(space))
    }

    /// Where the log ends, in bytes of records since it was made.
    #[must_use]
    pub fn end_bytes(&self) -> u64 {
        self.wal.position().0
    }

    /// Makes `batch` durable and says so; blocks for the disk.
    pub fn step(&mut self, batch: LogBatch) -> LogInput {
        assert!(self.stuck.is_none(), "one write is in flight at a time");
        self.write(batch)
    }

    /// True while a batch waits for space: call [`Self::retry`] again after a while.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck.is_some()
    }

    /// Tries the batch that found no space once more.
    pub fn retry(&mut self) -> Option<LogInput> {
        let batch = self.stuck.take()?;
        Some(self.write(batch))
    }

    /// Whether the loss of the last batch would neither show nor be made up for, before the log is marked.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        !self.marked && self.wal.echoed().is_none()
    }

    /// True where [`Self::idle`] has nothing to do.
    #[must_use]
    pub fn rests(&self) -> bool {
        self.marked && self.unprepared.is_none() && self.told == Space::Enough
    }

    /// For the simulator: see [`Wal::echoed`].
    #[must_use]
    pub fn echoed(&self) -> Option<(&str, std::ops::Range<u64>)> {
        self.wal.echoed()
    }

    /// A log that is left says how far it was synced.
    pub fn finish(&mut self) {
        if !self.marked
            && self.stuck.is_none()
            && let Some(LogInput::Failed { reason }) = self.mark()
        {
            tracing::warn!(reason, "the log could not be marked at its end");
        }
    }

    /// An idle log writes a mark, so that its last batch is provably synced.
    pub fn idle(&mut self) -> Option<LogInput> {
        if self.unprepared.is_some() && self.stuck.is_none() {
            self.prepare();
        }
        self.give_back_spares();
        if self.marked || self.stuck.is_some() {
            return None;
        }
        self.mark()
    }

    fn mark(&mut self) -> Option<LogInput> {
        assert!(self.stuck.is_none(), "nothing enters the log before a batch that waits for space");
        self.marked = true;
        match self.wal.mark() {
            Ok(_) | Err(WalError::NoSpace { .. }) => None,
            Err(error) => Some(LogInput::Failed { reason: error.to_string() }),
        }
    }

    /// Whether `batch` has a term or a vote that no batch before it had.
    fn votes(&mut self, batch: &LogBatch) -> bool {
        let Some(state) = batch.hard_state else { return false };
        let vote = Some((state.term, state.vote));
        std::mem::replace(&mut self.vote, vote) != vote && !planted!(TrustOneVoteWrite)
    }

    fn write(&mut self, batch: LogBatch) -> LogInput {
        match with_room(|| append(&mut self.wal, &batch), is_no_space, || self.reserve.give()) {
            Ok(()) => {
                self.marked = false;
                self.look_after_spare();
                let failed = if self.votes(&batch) { self.mark() } else { None };
                failed.unwrap_or(LogInput::Written { number: batch.number })
            }
            Err(WalError::NoSpace { .. }) => {
                self.stuck = Some(batch);
                LogInput::NoSpace
            }
            Err(error) => LogInput::Failed { reason: error.to_string() },
        }
    }

    /// Goes on preparing the next segment; where there is no space for it, the reserve has some.
    fn look_after_spare(&mut self) {
        match &mut self.unprepared {
            Some(batches) if !self.wal.has_spare() && *batches < SPARE_TRIED_EVERY => *batches += 1,
            _ => self.prepare(),
        }
    }

    /// On a full disk the log does with one spare: another's space may be what a checkpoint, or a snapshot, lacks.
    fn give_back_spares(&mut self) {
        if self.reserve.space().is_full()
            && let Err(error) = self.wal.keep_one_spare()
        {
            tracing::warn!(%error, "a spare segment of the log can't be removed");
        }
    }

    fn prepare(&mut self) {
        let prepared = with_room(|| self.wal.prepare_spare_in_step(), is_no_space, || self.reserve.give());
        // Whatever else is wrong shows once a segment is needed.
        self.unprepared = prepared.is_err_and(|error| is_no_space(&error)).then_some(0);
    }
}

fn is_no_space(error: &WalError) -> bool {
    matches!(error, WalError::NoSpace { .. })
}

fn append(wal: &mut Wal, batch: &LogBatch) -> Result<(), WalError> {
    let restart = batch.restart.map(|(point, store_generation)| Record::Restart {
        index: point.index,
        term: point.term,
        store_generation,
    });
    let entries = batch.entries.iter().map(|entry| Record::Entry {
        index: entry.index,
        term: entry.term,
        tag: Some(entry.kind.code()),
        payload: entry.data.clone(),
    });
    let hard_state = batch.hard_state.map(|hard_state| {
        Record::HardState(quorate_wal::HardState {
            term: hard_state.term,
            vote: hard_state.vote.unwrap_or(MemberId::ZERO),
            commit: hard_state.commit,
        })
    });
    let records: Vec<Record> = restart.into_iter().chain(entries).chain(hard_state).collect();
    if !records.is_empty() {
        wal.append(&records)?;
    }
    if let Some(through) = batch.release {
        wal.release(through)?;
    }
    Ok(())
}

/// What the log stores of an entry: its kind, then its data.
pub(crate) fn payload_of(entry: &Entry) -> Bytes {
    [&[entry.kind.code()], &entry.data[..]].concat().into()
}

/// The entry that a log's record holds; `None` where no known version of this program wrote it.
#[must_use]
pub fn entry_of(index: LogIndex, term: Term, mut payload: Bytes) -> Option<Entry> {
    let kind = EntryKind::from_code(payload.try_get_u8().ok()?)?;
    Some(Entry { index, term, kind, data: payload })
}
