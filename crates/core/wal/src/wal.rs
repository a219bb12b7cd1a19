//! The open WAL: appending records, writing marks, releasing entries and rotating segments.
//!
//! Invariants:
//! - `live_segments` is never empty. Its sequence numbers are consecutive, and its last segment is the active
//!   one.
//! - Each segment file is in exactly one of `live_segments`, `released` and `spares`.
//! - A released segment is not overwritten until the release is durable.
//! - The tail buffer holds exactly the records of the active segment's last block.

mod erasure;

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use quorate_disk::{AlignedBuf, Disk};
use quorate_ids::LogIndex;

use self::erasure::ErasurePhase;
pub use self::erasure::WalErasureStep;
use crate::buffer::{TailBuffer, TailCopyPlacement};
use crate::error::WalWriteFailure;
use crate::files::{SegmentFile, UnfinishedSegment, WalDir};
use crate::format::{self, RecordContent, RecordFrame, SEGMENT_HEADER_BYTES, SegmentHeader, framed_bytes};
use crate::mutants::planted;
use crate::recovery;
use crate::state::WalState;
use crate::{Config, MemberIdentity, RecoveredWal, SEGMENT_RESERVE_BYTES, WalError, WalPosition, WalRecord};

const FRAMED_EMPTY_BYTES: u64 = framed_bytes(0) as u64;
const FRAMED_RELEASE_BYTES: u64 = framed_bytes(16) as u64;
/// The space that all other records leave free at the end of a segment, for a release record that frees the
/// next segment and for the seal.
const FRAMED_TRAILER_BYTES: u64 = FRAMED_RELEASE_BYTES + FRAMED_EMPTY_BYTES;

/// A segment that the log still needs.
pub(crate) struct LiveSegment {
    pub file: SegmentFile,
    pub sequence: u64,
    /// The log-wide position of the segment's first byte.
    pub base: u64,
    /// The segment holds no entry with this or a lower index.
    pub floor: LogIndex,
    /// Any entry in the segment with a higher index has been superseded. Never less than in the previous
    /// segment.
    pub last_index: LogIndex,
}

/// The components from which a [`Wal`] is built, after either creation or recovery.
pub(crate) struct WalParts {
    pub dir: WalDir,
    pub identity: MemberIdentity,
    pub state: WalState,
    pub live_segments: VecDeque<LiveSegment>,
    pub spares: VecDeque<SegmentFile>,
    pub tail: TailBuffer,
    pub generation: u64,
    /// Whether `generation` is durable, so that records may use it.
    pub generation_is_durable: bool,
    pub chain_crc: u32,
    pub next_number: u64,
}

/// Statistics about the size of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalStats {
    /// The number of segments with records that are still needed, including the active one.
    pub segments: usize,
    /// The number of prepared segments that are ready for use.
    pub spare_segments: usize,
    /// The size of the live segments, up to the end of the log.
    pub live_bytes: u64,
    /// The index of the oldest stored entry, or of the next entry if there is none.
    pub first_index: LogIndex,
    pub last_index: LogIndex,
    pub end: WalPosition,
}

/// An open write-ahead log. It has a single owner, and its methods block.
pub struct Wal {
    dir: WalDir,
    identity: MemberIdentity,
    seed: u32,
    state: WalState,
    live_segments: VecDeque<LiveSegment>,
    /// The segments that are no longer needed, but whose release is not durable yet.
    released: Vec<SegmentFile>,
    /// The number of segments in `released` whose release the next flush makes durable.
    releases_pending_flush: usize,
    spares: VecDeque<SegmentFile>,
    tail: TailBuffer,
    /// The next spare segment, while it is being filled in step with the active one.
    unfinished: Option<UnfinishedSegment>,
    header_block: AlignedBuf,
    generation: u64,
    generation_is_durable: bool,
    chain_crc: u32,
    /// Everything below this position is durable.
    synced: u64,
    /// Whether a durable record or header proves that the last batch was synced.
    last_batch_is_proven: bool,
    next_number: u64,
    write_failure: Option<WalWriteFailure>,
    erasure: Option<ErasurePhase>,
}

impl Wal {
    /// Creates an empty log for `identity`. The log is durable when this returns.
    ///
    /// # Errors
    /// - [`WalError::Exists`]: the directory already contains a log.
    /// - [`WalError::NoSpace`]: there is no space for even one segment.
    pub fn create(
        disk: Arc<dyn Disk>,
        config: Config,
        identity: MemberIdentity,
        store_generation: u64,
    ) -> Result<Self, WalError> {
        let dir = WalDir::new(disk, config)?;
        let listing = dir.list()?;
        if !listing.segments.is_empty() {
            return Err(WalError::Exists { dir: dir.config.dir.clone() });
        }
        for unfinished in &listing.unfinished {
            dir.remove(&unfinished.path)?;
        }
        let state = WalState { store_generation, ..WalState::default() };
        let header = SegmentHeader {
            segment_size_bytes: dir.config.segment_size_bytes,
            identity,
            sequence: 1,
            generation: 1,
            base: 0,
            previous_end: 0,
            chain_crc: 0,
            state,
            first_sequence: 1,
        };
        let mut block = AlignedBuf::zeroed(SEGMENT_HEADER_BYTES);
        format::encode_header(&header, &mut block);
        let file = dir.finish_segment(dir.create_segment(listing.next_number)?, Some(&block))?;
        dir.sync_parent_dirs()?;
        let first =
            LiveSegment { file, sequence: 1, base: 0, floor: LogIndex::ZERO, last_index: LogIndex::ZERO };
        let mut wal = Self::from_parts(WalParts {
            identity,
            state,
            live_segments: VecDeque::from([first]),
            spares: VecDeque::new(),
            tail: TailBuffer::new(SEGMENT_HEADER_BYTES as u64, &[], Vec::new()),
            generation: 1,
            generation_is_durable: true,
            chain_crc: 0,
            next_number: listing.next_number + 1,
            dir,
        });
        match wal.prepare_spare_incrementally() {
            Ok(()) | Err(WalError::NoSpace { .. }) => Ok(wal),
            Err(error) => Err(error),
        }
    }

    /// Opens the log and returns its contents, all of which are durable.
    ///
    /// Removes files that a crash left incomplete. A torn tail is overwritten by the first append.
    ///
    /// # Errors
    /// [`WalError::Missing`], [`WalError::WrongIdentity`] (if `expected` is given),
    /// [`WalError::UnsupportedFormat`], [`WalError::NewerFormat`], [`WalError::UnknownFile`] or
    /// [`WalError::Corrupt`].
    pub fn open(
        disk: Arc<dyn Disk>,
        config: Config,
        expected: Option<MemberIdentity>,
    ) -> Result<(Self, RecoveredWal), WalError> {
        let (parts, recovered) = recovery::recover(WalDir::new(disk, config)?, expected)?;
        Ok((Self::from_parts(parts), recovered))
    }

    /// Returns whether the directory contains a log, even a corrupt one. A creation that was interrupted by a
    /// crash does not count.
    pub fn exists(disk: &dyn Disk, config: &Config) -> io::Result<bool> {
        Ok(disk.list(&config.dir)?.iter().any(|file_info| file_info.path.ends_with(".wal")))
    }

    /// Checks the format version in every intact segment header, without writing anything. All other faults
    /// are left for [`Self::open`] to report.
    pub fn check_format(disk: &dyn Disk, config: &Config) -> Result<(), quorate_ids::UnsupportedFormat> {
        let mut block = vec![0; SEGMENT_HEADER_BYTES];
        for file_info in disk.list(&config.dir).unwrap_or_default() {
            let file =
                disk.open(&file_info.path, quorate_disk::OpenMode { read_only: true, ..Default::default() });
            if file.and_then(|file| file.read_at(&mut block, 0)).is_ok()
                && let format::HeaderBlock::OtherVersion { version } = format::decode_header(&block)
            {
                return Err(format::unsupported_version(file_info.path, version));
            }
        }
        Ok(())
    }

    /// Deletes all files of the log, for a member that discards its data. The deletion is durable when this
    /// returns.
    pub fn remove(disk: Arc<dyn Disk>, config: Config) -> Result<(), WalError> {
        let dir = WalDir::new(disk, config)?;
        let listing = dir.list()?;
        if listing.segments.is_empty() && listing.unfinished.is_empty() {
            // The directory itself may not exist, so it cannot be synced.
            return Ok(());
        }
        for file_info in listing.segments.iter().chain(&listing.unfinished) {
            dir.remove(&file_info.path)?;
        }
        dir.sync_dir()
    }

    fn from_parts(parts: WalParts) -> Self {
        let active = parts.live_segments.back().expect("a log has an active segment");
        let synced = active.base + parts.tail.offset();
        let mut wal = Self {
            seed: format::record_seed(&parts.identity),
            dir: parts.dir,
            identity: parts.identity,
            state: parts.state,
            live_segments: parts.live_segments,
            released: Vec::new(),
            releases_pending_flush: 0,
            spares: parts.spares,
            unfinished: None,
            tail: parts.tail,
            header_block: AlignedBuf::zeroed(SEGMENT_HEADER_BYTES),
            generation: parts.generation,
            generation_is_durable: parts.generation_is_durable,
            chain_crc: parts.chain_crc,
            synced,
            last_batch_is_proven: parts.generation_is_durable,
            next_number: parts.next_number,
            write_failure: None,
            erasure: None,
        };
        wal.queue_released_segments();
        wal
    }

    /// Appends the batch with one write and one sync, and returns the new end of the log. When this returns
    /// `Ok`, the entire batch is durable. A batch that spans segments takes one write per segment.
    ///
    /// # Errors
    /// - [`WalError::TooLarge`], [`WalError::Rejected`], [`WalError::NoSpace`]: nothing was written, and the
    ///   log is unchanged.
    /// - [`WalError::Failed`]: every later call returns the same error.
    pub fn append(&mut self, batch: &[WalRecord]) -> Result<WalPosition, WalError> {
        self.check_usable()?;
        if batch.is_empty() {
            return Ok(self.position());
        }
        let batch_bytes = self.validate_batch(batch)?;
        self.persist_generation()?;
        let release_bytes = if self.released.is_empty() { 0 } else { FRAMED_RELEASE_BYTES };
        if self.generation_is_durable && batch_bytes + release_bytes <= self.available_bytes() {
            self.tail.reserve((batch_bytes + release_bytes) as usize);
            self.push_release();
            self.push_all(batch)?;
        } else {
            self.ensure_spares(self.segments_needed_for(batch))?;
            self.rotate_segment()?;
            self.push_all(batch)?;
        }
        self.last_batch_is_proven = false;
        self.flush(TailCopyPlacement::Adjacent)?;
        self.assert_durable();
        Ok(self.position())
    }

    /// Writes a mark record, which proves to recovery that the last batch was durable. Also makes pending
    /// releases durable, which frees their space. Does nothing if neither is necessary. The owner calls it
    /// once when the log becomes idle.
    pub fn write_mark(&mut self) -> Result<WalPosition, WalError> {
        self.check_usable()?;
        self.persist_generation()?;
        if self.last_batch_is_proven && self.released.is_empty() {
            return Ok(self.position());
        }
        let needed = FRAMED_EMPTY_BYTES + if self.released.is_empty() { 0 } else { FRAMED_RELEASE_BYTES };
        if self.generation_is_durable && self.remaining_bytes() >= needed + FRAMED_TRAILER_BYTES {
            self.push_release();
            self.push(&RecordContent::Mark);
            self.flush(TailCopyPlacement::SeparateBlock)?;
            self.last_batch_is_proven = true;
        } else {
            // The header of a new segment has the same effect as a mark.
            self.ensure_spares(1)?;
            self.rotate_segment()?;
        }
        self.assert_durable();
        assert!(self.last_batch_is_proven, "a mark must prove that the last batch is durable");
        assert!(self.released.is_empty(), "a mark must free all released segments");
        Ok(self.position())
    }

    /// Asserts the invariants that must hold whenever a write is acknowledged.
    fn assert_durable(&self) {
        assert!(self.generation_is_durable, "records must use a durable generation");
        assert_eq!(self.synced, self.end(), "all written records must be durable");
        assert_eq!(self.releases_pending_flush, 0, "durably released segments must have been freed");
        assert!(
            self.state.restart.index <= self.state.released_through,
            "a restart must release all earlier entries"
        );
        assert!(
            self.state.released_through <= self.state.last_index,
            "released entries must not exceed the last index"
        );
        let sequences = self.active().sequence - self.live_segments[0].sequence + 1;
        assert_eq!(
            sequences,
            self.live_segments.len() as u64,
            "segment sequence numbers must be consecutive"
        );
    }

    /// Releases the entries up to and including `through`, which a durable checkpoint must cover. Segments
    /// that hold only released entries are freed by the next append or mark. Performs no I/O.
    pub fn release(&mut self, through: LogIndex) -> Result<(), WalError> {
        self.check_usable()?;
        self.state.release(through).map_err(|(index, reason)| WalError::Rejected { index, reason })?;
        self.queue_released_segments();
        Ok(())
    }

    /// Returns the position of the end of the log.
    #[must_use]
    pub fn position(&self) -> WalPosition {
        WalPosition(self.end())
    }

    /// Returns the file and byte range of the records that have a tail copy. Corruption at one location in
    /// that range loses no data. Returns `None` if the last batch is too large to copy; its loss is then
    /// detectable only after a [`Self::write_mark`].
    #[must_use]
    pub fn tail_copy_range(&self) -> Option<(&str, Range<u64>)> {
        self.tail.copied_range().map(|bytes| (self.active().file.path.as_str(), bytes.clone()))
    }

    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        self.identity
    }

    /// Returns whether space is allocated for the next segment, so that small appends succeed even on a full
    /// disk.
    #[must_use]
    pub fn has_spare(&self) -> bool {
        !self.spares.is_empty() || self.unfinished.is_some()
    }

    /// Deletes all spare segments but one, to free space for other files when the disk is full.
    pub fn keep_one_spare(&mut self) -> Result<(), WalError> {
        if let Some(unfinished) = self.unfinished.take_if(|_| !self.spares.is_empty()) {
            self.dir.discard(unfinished)?;
        }
        while self.spares.len() > 1 {
            let spare = self.spares.pop_back().expect("there is more than one spare segment");
            self.dir.remove(&spare.path)?;
        }
        Ok(())
    }

    /// Prepares the next segment incrementally, unless a spare segment exists. The owner calls this after
    /// each append.
    ///
    /// The first call allocates the whole file. Each call then writes about as many zeros as the active
    /// segment has grown, so that no append has to wait for a whole segment to be filled. An append that
    /// needs the segment finishes the rest.
    ///
    /// After [`WalError::NoSpace`] the log remains usable, and the call can be repeated.
    pub fn prepare_spare_incrementally(&mut self) -> Result<(), WalError> {
        const CHUNKS: u64 = 128;
        self.check_usable()?;
        if !self.spares.is_empty() {
            return Ok(());
        }
        let mut spare = self.take_unfinished()?;
        let size = self.dir.config.segment_size_bytes;
        let chunk_bytes = (size / CHUNKS).next_multiple_of(format::BLOCK_BYTES as u64);
        if spare.filled_bytes < self.tail.offset().min(size) {
            // The backlog can be large after a restart, so limit the work per call.
            let backlog_bytes =
                (self.tail.offset() - spare.filled_bytes).next_multiple_of(chunk_bytes).min(8 * chunk_bytes);
            let until = size.min(spare.filled_bytes + backlog_bytes);
            spare = self.dir.fill_with_zeros(spare, until)?;
        }
        self.unfinished = Some(spare);
        Ok(())
    }

    #[must_use]
    pub fn stats(&self) -> WalStats {
        let first = &self.live_segments[0];
        WalStats {
            segments: self.live_segments.len(),
            spare_segments: self.spares.len(),
            live_bytes: self.end() - first.base,
            first_index: first.floor.max(self.state.restart.index).next(),
            last_index: self.state.last_index,
            end: self.position(),
        }
    }

    fn check_usable(&self) -> Result<(), WalError> {
        self.write_failure.clone().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Validates a batch before any of it is written, and returns its framed size.
    fn validate_batch(&self, batch: &[WalRecord]) -> Result<u64, WalError> {
        let payload_bytes_max = self.dir.config.payload_bytes_max;
        let mut next_state = self.state;
        let mut batch_bytes = 0;
        for record in batch {
            if let WalRecord::Entry { tag, payload, .. } = record
                && let payload_bytes = (tag.as_slice().len() + payload.len()) as u64
                && payload_bytes > payload_bytes_max
            {
                return Err(WalError::TooLarge { payload_bytes, payload_bytes_max });
            }
            let content = record.content();
            next_state.apply(&content).map_err(|(index, reason)| WalError::Rejected { index, reason })?;
            batch_bytes += content.framed_bytes() as u64;
        }
        Ok(batch_bytes)
    }

    /// Returns the number of new segments needed for a batch that does not fit in the active one.
    fn segments_needed_for(&self, batch: &[WalRecord]) -> usize {
        let capacity =
            self.dir.config.segment_size_bytes - SEGMENT_HEADER_BYTES as u64 - SEGMENT_RESERVE_BYTES;
        let mut segments = 1;
        let mut used = 0;
        for record in batch {
            let framed = record.content().framed_bytes() as u64;
            if used + framed > capacity {
                segments += 1;
                used = 0;
            }
            used += framed;
        }
        segments
    }

    fn active(&self) -> &LiveSegment {
        self.live_segments.back().expect("a log has an active segment")
    }

    fn end(&self) -> u64 {
        self.active().base + self.tail.offset()
    }

    /// Returns the number of unused bytes in the active segment.
    fn remaining_bytes(&self) -> u64 {
        self.active().file.len - self.tail.offset()
    }

    /// Returns the number of bytes in the active segment that are available to ordinary records.
    fn available_bytes(&self) -> u64 {
        self.remaining_bytes().saturating_sub(SEGMENT_RESERVE_BYTES)
    }

    /// Makes the new generation durable before the first record after opening. Bytes left behind by a crash
    /// of this process can then never be mistaken for records of the next one. If the active segment has no
    /// space for a start record, the next segment's header has the same effect.
    fn persist_generation(&mut self) -> Result<(), WalError> {
        if !self.generation_is_durable && self.remaining_bytes() >= FRAMED_EMPTY_BYTES + FRAMED_TRAILER_BYTES
        {
            self.push(&RecordContent::Start);
            self.flush(TailCopyPlacement::SeparateBlock)?;
            self.generation_is_durable = true;
            self.last_batch_is_proven = true;
        }
        Ok(())
    }

    /// Ensures that `count` spare segments are ready, before any part of a batch is written.
    fn ensure_spares(&mut self, count: usize) -> Result<(), WalError> {
        let can_write_release = self.generation_is_durable && self.remaining_bytes() >= FRAMED_TRAILER_BYTES;
        if self.spares.len() < count && !self.released.is_empty() && can_write_release {
            self.push_release();
            self.flush(TailCopyPlacement::Adjacent)?;
        }
        while self.spares.len() < count {
            self.add_spare()?;
        }
        Ok(())
    }

    fn add_spare(&mut self) -> Result<(), WalError> {
        let unfinished = self.take_unfinished()?;
        self.spares.push_back(self.dir.finish_segment(unfinished, None)?);
        Ok(())
    }

    fn take_unfinished(&mut self) -> Result<UnfinishedSegment, WalError> {
        if let Some(unfinished) = self.unfinished.take() {
            return Ok(unfinished);
        }
        // File numbers are never reused, so a file left by a failed attempt cannot cause a conflict.
        self.next_number += 1;
        self.dir.create_segment(self.next_number - 1)
    }

    /// Makes the next spare the active segment. Its header is made durable before the first record is
    /// written, which also makes all pending releases durable. The previous segment is then sealed, so that
    /// recovery would detect the loss of the new one.
    fn rotate_segment(&mut self) -> Result<(), WalError> {
        let previous_end = self.end();
        assert_eq!(self.synced, previous_end, "a segment must be durable before the log rotates");
        let file = self.spares.pop_front().expect("a spare segment was prepared");
        let generation = self.generation + u64::from(self.generation_is_durable);
        let active = self.active();
        let (base, sequence) = (active.base + active.file.len, active.sequence + 1);
        let header = SegmentHeader {
            segment_size_bytes: file.len,
            identity: self.identity,
            sequence,
            generation,
            base,
            previous_end,
            chain_crc: self.chain_crc,
            state: self.state,
            first_sequence: self.live_segments[0].sequence,
        };
        format::encode_header(&header, &mut self.header_block);
        let written = file.write(&self.header_block, 0);
        self.record_failure(written)?;
        self.generation = generation;
        self.seal()?;

        let last_index = self.state.last_index;
        self.live_segments.push_back(LiveSegment { file, sequence, base, floor: last_index, last_index });
        self.tail.restart(SEGMENT_HEADER_BYTES as u64);
        self.synced = self.end();
        self.generation_is_durable = true;
        self.last_batch_is_proven = true;
        self.releases_pending_flush = self.released.len();
        self.free_released();
        Ok(())
    }

    /// Writes the seal of the active segment. The seal is not part of the checksum chain, which continues in
    /// the next segment.
    fn seal(&mut self) -> Result<(), WalError> {
        let chain_crc = self.chain_crc;
        self.push(&RecordContent::Seal);
        self.chain_crc = chain_crc;
        self.write_tail(TailCopyPlacement::Adjacent)
    }

    fn push_all(&mut self, batch: &[WalRecord]) -> Result<(), WalError> {
        for record in batch {
            let content = record.content();
            if content.framed_bytes() as u64 > self.available_bytes() {
                self.flush(TailCopyPlacement::Adjacent)?;
                self.rotate_segment()?;
            }
            self.push(&content);
        }
        Ok(())
    }

    fn push_release(&mut self) {
        if !self.released.is_empty() {
            let first_sequence = self.live_segments[0].sequence;
            self.push(&RecordContent::Release { through: self.state.released_through, first_sequence });
            self.releases_pending_flush = self.released.len();
        }
    }

    /// Adds a record to the tail buffer and applies it to the log's state. Does not write it.
    fn push(&mut self, content: &RecordContent<'_>) {
        let framed = content.framed_bytes();
        let active = self.live_segments.back().expect("a log has an active segment");
        assert!(self.tail.offset() + framed as u64 <= active.file.len, "a record must fit in its segment");
        let frame = RecordFrame {
            previous_crc: self.chain_crc,
            generation: self.generation,
            position: active.base + self.tail.offset(),
            synced: self.synced,
        };
        assert!(
            frame.synced <= frame.position,
            "a record's synced position must not exceed its own position"
        );
        self.chain_crc = format::encode_record(self.tail.extend(framed), self.seed, frame, content);
        self.state.apply(content).expect("records are validated before they are pushed");
        update_index_ranges(&mut self.live_segments, content);
        if matches!(content, RecordContent::Restart { .. }) {
            self.queue_released_segments();
        }
    }

    /// Writes and syncs the pushed records, then frees the segments whose release became durable.
    fn flush(&mut self, placement: TailCopyPlacement) -> Result<(), WalError> {
        self.write_tail(placement)?;
        self.tail.finish_write();
        self.synced = self.end();
        self.free_released();
        Ok(())
    }

    fn write_tail(&mut self, placement: TailCopyPlacement) -> Result<(), WalError> {
        let active = self.live_segments.back().expect("a log has an active segment");
        let (offset, blocks) = self.tail.prepare_write(placement, active.file.len);
        assert!(self.write_failure.is_none(), "nothing may be written after a failed write");
        assert!(offset >= SEGMENT_HEADER_BYTES as u64, "records must not overwrite the segment header");
        assert!(offset + blocks.len() as u64 <= active.file.len, "a write must stay within its segment");
        let written = active.file.write(blocks, offset);
        self.record_failure(written)
    }

    /// Records a write failure permanently and converts it to an error.
    fn record_failure(&mut self, written: Result<(), WalWriteFailure>) -> Result<(), WalError> {
        written.map_err(|failure| {
            self.write_failure = Some(failure.clone());
            failure.into()
        })
    }

    /// Recycles the segments whose release has become durable, or deletes them during an erasure.
    fn free_released(&mut self) {
        let count = std::mem::take(&mut self.releases_pending_flush);
        for file in self.released.drain(..count) {
            // A file that cannot be deleted is harmless; the next start finds and deletes it.
            let _ = match self.erasure {
                Some(_) if !planted!(EraseWithoutSpares) => self.dir.remove(&file.path),
                _ => self.dir.recycle(file, &mut self.spares),
            };
        }
    }

    fn queue_released_segments(&mut self) {
        while self.live_segments.len() > 1 && self.live_segments[0].last_index <= self.state.released_through
        {
            self.released.extend(self.live_segments.pop_front().map(|segment| segment.file));
        }
    }
}

/// Updates the index ranges of the segments for a record that was added to the last of them.
pub(crate) fn update_index_ranges(live_segments: &mut VecDeque<LiveSegment>, content: &RecordContent<'_>) {
    match *content {
        RecordContent::Entry { index, .. } => {
            let before = LogIndex(index.0.saturating_sub(1));
            for segment in live_segments.iter_mut().rev().take_while(|segment| segment.last_index > before) {
                segment.last_index = before;
            }
            if let Some(active) = live_segments.back_mut() {
                active.last_index = index;
                active.floor = active.floor.min(before);
            }
        }
        RecordContent::Restart { point, .. } => {
            for segment in live_segments.iter_mut() {
                segment.last_index = point.index;
            }
            if let Some(active) = live_segments.back_mut() {
                active.floor = point.index;
            }
        }
        RecordContent::HardState(_)
        | RecordContent::StoreGeneration(_)
        | RecordContent::Mark
        | RecordContent::Start
        | RecordContent::Release { .. }
        | RecordContent::Seal => {}
    }
}
