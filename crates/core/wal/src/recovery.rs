//! WAL recovery: identifies the live segments, replays their records and finds the end of the log.
//!
//! Invariants:
//! - Every segment from the oldest needed one to the last exists. Each one except the last ends at exactly
//!   the position and CRC that the next segment's header records.
//! - No record in any file of the directory proves that the log once extended past the recovered end.
//! - A conclusion that rests on a single read is verified with a second read.
//! - Recovered data is made durable before it is returned.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use quorate_ids::{LogIndex, Term};

use crate::buffer::TailBuffer;
use crate::files::{SegmentFile, WalDir, WalDirListing};
use crate::format::{
    self, BLOCK_BYTES, HeaderBlock, RawRecord, RecordContent, RecordDecodeError, SEGMENT_HEADER_BYTES,
    SegmentHeader,
};
use crate::mutants::planted;
use crate::scan::{RecordChain, TailScan, find_displaced_records, scan_tail};
use crate::state::WalState;
use crate::tail_copy::{LastSegmentBytes, read_last_segment};
use crate::wal::{LiveSegment, WalParts, update_index_ranges};
use crate::{MemberIdentity, RecoveredWal, SEGMENT_SIZE_BYTES_MAX, TailLocation, WalError, WalPosition};

/// A segment file with an intact header.
struct SegmentWithHeader {
    header: SegmentHeader,
    file: SegmentFile,
}

/// The files of the WAL directory, classified by their first block.
#[derive(Default)]
struct ClassifiedFiles {
    segments: Vec<SegmentWithHeader>,
    /// The files that were never used, or whose header is torn or corrupt.
    without_header: Vec<SegmentFile>,
    /// The path of the file whose header is torn or corrupt, if any.
    bad_header_path: Option<String>,
}

pub fn recover(dir: WalDir, expected: Option<MemberIdentity>) -> Result<(WalParts, RecoveredWal), WalError> {
    let listing = dir.list()?;
    if listing.segments.is_empty() {
        return Err(WalError::Missing { dir: dir.config.dir.clone() });
    }
    // A process that crashed may have prepared a segment without syncing its directory entry.
    dir.sync_dir()?;
    let classified = read_headers(&dir, &listing, expected)?;
    let bad_header_path = classified.bad_header_path.unwrap_or_else(|| dir.config.dir.clone());
    let (live, unneeded, last) = select_live_segments(classified.segments, &bad_header_path)?;
    let identity = live[0].header.identity;
    let last_header = &live.last().expect("the last segment is live").header;
    let mut replay = WalReplay::new(&live[0].header, last_header);
    let mut live = live.into_iter().peekable();
    while let Some(segment) = live.next() {
        match live.peek() {
            Some(next) => replay.replay_sealed_segment(segment, &next.header)?,
            None => replay.replay_last_segment(segment, &last)?,
        }
    }
    let unneeded: Vec<_> =
        classified.without_header.into_iter().chain(unneeded.into_iter().map(|old| old.file)).collect();
    for file in &unneeded {
        replay.check_unneeded_file(file)?;
    }
    replay.check_misdirected_records()?;
    // All corruption checks have passed, so it is safe to rewrite recovered data and to delete unneeded
    // files.
    let active = replay.live_segments.back().expect("the live segments include the last one");
    make_durable(&active.file, &last, replay.end_offset)?;
    let mut spares = VecDeque::new();
    for file in unneeded {
        dir.recycle(file, &mut spares)?;
    }
    for unfinished in &listing.unfinished {
        dir.remove(&unfinished.path)?;
    }
    Ok(replay.finish(dir, identity, spares, listing.next_number, &last))
}

fn read_headers(
    dir: &WalDir,
    listing: &WalDirListing,
    expected: Option<MemberIdentity>,
) -> Result<ClassifiedFiles, WalError> {
    let mut classified = ClassifiedFiles::default();
    let mut expected = expected;
    let mut unrecognized = None;
    for file_info in &listing.segments {
        let mut file = dir.open(&file_info.path)?;
        if file.len < SEGMENT_HEADER_BYTES as u64 || !file.len.is_multiple_of(BLOCK_BYTES as u64) {
            // A file gets its final name only after it has reached its full length.
            return Err(WalError::corrupt(&file.path, file.len, "the file is truncated"));
        }
        if file.len > SEGMENT_SIZE_BYTES_MAX {
            return Err(WalError::UnknownFile { file: file.path });
        }
        match format::decode_header(&file.read_header()?) {
            HeaderBlock::Blank => classified.without_header.push(file),
            HeaderBlock::BadChecksum => {
                // A crash can tear only the one header that is being written, and a spare with a torn header
                // is always the next to be used.
                if classified.bad_header_path.is_some() {
                    let reason = "more than one segment has an unreadable header";
                    return Err(WalError::corrupt(&file.path, 0, reason));
                }
                classified.bad_header_path = Some(file.path.clone());
                classified.without_header.insert(0, file);
            }
            HeaderBlock::Unrecognized => unrecognized = Some(file),
            HeaderBlock::OtherVersion { version } => {
                return Err(format::unsupported_version(file.path, version).into());
            }
            HeaderBlock::Valid(header) => {
                let expected = *expected.get_or_insert(header.identity);
                if header.identity != expected {
                    let actual = header.identity;
                    return Err(WalError::WrongIdentity { file: file.path, expected, found: actual });
                }
                validate_header(&header, &file)?;
                classified.segments.push(SegmentWithHeader { header, file });
            }
        }
    }
    match unrecognized {
        Some(file) => Err(unrecognized_file_error(&file, expected)),
        None => Ok(classified),
    }
}

/// Returns the error for a file that does not start with a segment header. The file is unknown, unless
/// records of this log overwrote its header, which is corruption.
fn unrecognized_file_error(file: &SegmentFile, identity: Option<MemberIdentity>) -> WalError {
    let bytes = match file.read_all() {
        Ok(bytes) => bytes,
        Err(error) => return error,
    };
    let own_record = identity.and_then(|identity| {
        find_displaced_records(&bytes, 0, 0, &(0..format::COUNT_MAX), format::record_seed(&identity)).next()
    });
    match own_record {
        Some(record) => WalError::corrupt(
            &file.path,
            record.offset as u64,
            "a misdirected WAL write overwrote the header of this file",
        ),
        None => WalError::UnknownFile { file: file.path.clone() },
    }
}

/// Rejects a header whose fields contradict each other or the file's length, or are large enough to cause
/// overflow.
fn validate_header(header: &SegmentHeader, file: &SegmentFile) -> Result<(), WalError> {
    if header.segment_size_bytes != file.len {
        let reason = format!(
            "the file has {} bytes, but its header specifies {}",
            file.len, header.segment_size_bytes
        );
        return Err(WalError::corrupt(&file.path, 0, reason));
    }
    let is_valid = header.base <= format::COUNT_MAX
        && (1..=format::COUNT_MAX).contains(&header.generation)
        && header.sequence <= format::COUNT_MAX
        && (1..=header.sequence).contains(&header.first_sequence)
        && header.previous_end <= header.base
        && header.state.is_consistent();
    if is_valid {
        Ok(())
    } else {
        Err(WalError::corrupt(&file.path, 0, "the header has inconsistent fields"))
    }
}

/// Splits the segments into the live ones, in log order, and the unneeded ones. Also returns the contents of
/// the last segment.
fn select_live_segments(
    mut segments: Vec<SegmentWithHeader>,
    bad_header_path: &str,
) -> Result<(Vec<SegmentWithHeader>, Vec<SegmentWithHeader>, LastSegmentBytes), WalError> {
    segments.sort_by_key(|segment| segment.header.sequence);
    let Some(last) = segments.last() else {
        return Err(WalError::corrupt(bad_header_path, 0, "no WAL segment has a readable header"));
    };
    let last_sequence = last.header.sequence;
    let last_bytes = read_last_segment(&last.file, &last.header)?;
    let first = first_needed_sequence(last, &last_bytes.bytes, bad_header_path)?;
    let live = segments.split_off(segments.partition_point(|segment| segment.header.sequence < first));
    for (expected_sequence, segment) in (first..).zip(&live) {
        let sequence = segment.header.sequence;
        if sequence < expected_sequence {
            let reason = format!("two segments have sequence number {sequence}");
            return Err(WalError::corrupt(&segment.file.path, 0, reason));
        }
        if sequence > expected_sequence {
            let reason = format!(
                "segment {expected_sequence} is missing (the WAL needs segments {first} to {last_sequence})"
            );
            return Err(WalError::corrupt(bad_header_path, 0, reason));
        }
    }
    Ok((live, segments, last_bytes))
}

/// Returns the sequence number of the oldest needed segment, according to the last segment. Fails if the last
/// segment is sealed, which means that its successor is missing.
fn first_needed_sequence(
    last: &SegmentWithHeader,
    bytes: &[u8],
    bad_header_path: &str,
) -> Result<u64, WalError> {
    let mut first = last.header.first_sequence;
    let mut chain = RecordChain::new(bytes, &last.header, format::record_seed(&last.header.identity));
    let mut offset = chain.offset;
    while let Some(record) = chain.next() {
        match decode_content(&record, &last.file.path, offset)? {
            RecordContent::Release { first_sequence, .. } => {
                if !(first..=last.header.sequence).contains(&first_sequence) {
                    let reason = "a release record has an out-of-range segment number";
                    return Err(WalError::corrupt(&last.file.path, offset as u64, reason));
                }
                first = first_sequence;
            }
            RecordContent::Seal => {
                let reason = format!("the segment after {} was in use but is missing", last.file.path);
                return Err(WalError::corrupt(bad_header_path, 0, reason));
            }
            _ => {}
        }
        offset = chain.offset;
    }
    Ok(first)
}

fn decode_content<'a>(
    record: &RawRecord<'a>,
    file: &str,
    offset: usize,
) -> Result<RecordContent<'a>, WalError> {
    record.content().map_err(|error| match error {
        RecordDecodeError::NewerFormat(reason) => {
            WalError::NewerFormat { file: file.to_owned(), offset: offset as u64, reason }
        }
        RecordDecodeError::Malformed(reason) => WalError::corrupt(file, offset as u64, reason),
    })
}

/// The state of the replay of the live segments.
#[derive(Default)]
struct WalReplay {
    /// The initial CRC value for all records of this log.
    seed: u32,
    /// The range of log positions that the last segment covers.
    last_segment_positions: Range<u64>,
    /// The log position, file and offset of the misdirected record with the highest position.
    misdirected: Option<(u64, String, usize)>,
    state: WalState,
    live_segments: VecDeque<LiveSegment>,
    entries: VecDeque<(LogIndex, Term, Bytes)>,
    generation: u64,
    generation_max: u64,
    chain_crc: u32,
    /// The offset at which the records of the last segment end.
    end_offset: usize,
    /// The start offsets of the records that lie entirely within the last block of the last segment.
    tail_records: Vec<usize>,
    /// Whether the scan past the end of the log found a torn write.
    torn: bool,
}

impl WalReplay {
    fn new(first: &SegmentHeader, last: &SegmentHeader) -> Self {
        Self {
            seed: format::record_seed(&first.identity),
            last_segment_positions: last.base..last.base + last.segment_size_bytes,
            state: first.state,
            generation: first.generation,
            generation_max: first.generation,
            chain_crc: first.chain_crc,
            end_offset: SEGMENT_HEADER_BYTES,
            ..Self::default()
        }
    }

    /// Replays a segment other than the last. Its records must end as the next segment's header specifies.
    fn replay_sealed_segment(
        &mut self,
        segment: SegmentWithHeader,
        next: &SegmentHeader,
    ) -> Result<(), WalError> {
        let SegmentWithHeader { header, file } = segment;
        let len = usize::try_from(file.len).expect("a segment fits in memory");
        let path = file.path.clone();
        let expected_end =
            usize::try_from(next.previous_end.saturating_sub(header.base)).unwrap_or(usize::MAX);
        if next.base != header.base + file.len || !(SEGMENT_HEADER_BYTES..=len).contains(&expected_end) {
            return Err(WalError::corrupt(
                &path,
                0,
                "its header is inconsistent with that of the next segment",
            ));
        }
        let bytes = file.read_all()?;
        self.track_misdirected_records(&path, &bytes, header.base, expected_end);
        self.replay_records(&header, file, &bytes[..expected_end])?;
        if self.end_offset != expected_end || self.chain_crc != next.chain_crc {
            let reason =
                format!("a record is unreadable, although the WAL was durable up to byte {expected_end}");
            return Err(WalError::corrupt(&path, self.end_offset as u64, reason));
        }
        // The released index is the only field in which a header may be ahead of the preceding records.
        let expected = WalState { released_through: next.state.released_through, ..self.state };
        if expected != next.state || next.generation <= self.generation {
            let reason = "its records are inconsistent with the header of the next segment";
            return Err(WalError::corrupt(&path, 0, reason));
        }
        self.state.released_through = next.state.released_through;
        Ok(())
    }

    /// Replays the last segment, and checks that no record proves that the log extended past the end of its
    /// chain.
    fn replay_last_segment(
        &mut self,
        segment: SegmentWithHeader,
        last: &LastSegmentBytes,
    ) -> Result<(), WalError> {
        let SegmentWithHeader { header, file } = segment;
        let (path, bytes) = (file.path.clone(), &last.bytes);
        self.replay_records(&header, file, bytes)?;
        if last.repaired_offset.is_none() {
            let active = self.live_segments.back().expect("the last segment was just added");
            active.file.verify_by_rereading(bytes, self.end_offset)?;
        }
        self.track_misdirected_records(&path, bytes, header.base, self.end_offset);
        let chain_end = self.end_position();
        let scan = scan_tail(bytes, header.base, self.end_offset, chain_end, self.generation, self.seed);
        let TailScan { durability_proof: mut proof, mut torn, mut generation_max } = scan;
        for record in find_displaced_records(
            bytes,
            header.base,
            self.end_offset,
            &self.last_segment_positions,
            self.seed,
        ) {
            let frame = record.frame;
            if !frame.is_plausible() {
                continue;
            }
            if frame.synced > chain_end {
                proof.get_or_insert(record.offset);
            }
            torn |= record.is_tail_copy && frame.position >= chain_end && frame.generation >= self.generation;
            generation_max = generation_max.max(frame.generation);
        }
        if let Some(proof) = proof.filter(|_| !planted!(IgnoreSynced)) {
            let reason =
                format!("a record is unreadable, but the record at byte {proof} proves that it was durable");
            return Err(WalError::corrupt(&path, self.end_offset as u64, reason));
        }
        self.torn = torn;
        self.generation_max = self.generation_max.max(generation_max).max(self.generation);
        Ok(())
    }

    /// Checks that an unneeded file holds no durable records past the end of the log. Such records would mean
    /// that its header was lost.
    fn check_unneeded_file(&mut self, file: &SegmentFile) -> Result<(), WalError> {
        let bytes = file.read_all()?;
        let next_base = self.live_segments.back().map_or(0, |active| active.base + active.file.len);
        let end = self.end_position();
        let scan = scan_tail(&bytes, next_base, SEGMENT_HEADER_BYTES, end, self.generation, self.seed);
        if let Some(offset) = scan.durability_proof.filter(|_| !planted!(IgnoreSynced)) {
            let reason = "its header is unreadable, but it holds records that were durable";
            return Err(WalError::corrupt(&file.path, offset as u64, reason));
        }
        self.generation_max = self.generation_max.max(scan.generation_max);
        self.track_misdirected_records(&file.path, &bytes, next_base, SEGMENT_HEADER_BYTES);
        Ok(())
    }

    fn track_misdirected_records(&mut self, file: &str, bytes: &[u8], base: u64, from: usize) {
        let misdirected = find_displaced_records(bytes, base, from, &self.last_segment_positions, self.seed);
        let misdirected = misdirected.filter(|record| !record.is_tail_copy);
        if let Some((position, offset)) =
            misdirected.map(|record| (record.frame.position, record.offset)).max()
            && self.misdirected.as_ref().is_none_or(|(furthest, _, _)| *furthest < position)
        {
            self.misdirected = Some((position, file.to_owned(), offset));
        }
    }

    /// Fails if a misdirected record belongs at or after the end of the log. A misdirected record that
    /// belongs earlier is harmless, because its write was repeated.
    fn check_misdirected_records(&self) -> Result<(), WalError> {
        match &self.misdirected {
            Some((position, file, offset))
                if *position >= self.end_position() && !planted!(IgnoreMisdirectedWrites) =>
            {
                let reason = format!(
                    "misdirected write: the record here belongs at position {position}, past the end of \
                     the WAL"
                );
                Err(WalError::corrupt(file, *offset as u64, reason))
            }
            _ => Ok(()),
        }
    }

    fn replay_records(
        &mut self,
        header: &SegmentHeader,
        file: SegmentFile,
        bytes: &[u8],
    ) -> Result<(), WalError> {
        let path = file.path.clone();
        let last_index = self.state.last_index;
        let (sequence, base) = (header.sequence, header.base);
        self.live_segments.push_back(LiveSegment { file, sequence, base, floor: last_index, last_index });
        self.tail_records.clear();
        let mut chain = RecordChain::new(bytes, header, self.seed);
        let mut offset = chain.offset;
        while let Some(record) = chain.next() {
            let content = decode_content(&record, &path, offset)?;
            self.state.apply(&content).map_err(|(index, reason)| {
                WalError::corrupt(&path, offset as u64, format!("log index {index}: {reason}"))
            })?;
            update_index_ranges(&mut self.live_segments, &content);
            self.collect_entry(&content);
            if self.tail_records.last().is_some_and(|last| last / BLOCK_BYTES != offset / BLOCK_BYTES) {
                self.tail_records.clear();
            }
            self.tail_records.push(offset);
            offset = chain.offset;
        }
        self.end_offset = chain.offset;
        self.chain_crc = chain.crc;
        self.generation = chain.generation;
        Ok(())
    }

    fn collect_entry(&mut self, content: &RecordContent<'_>) {
        match *content {
            RecordContent::Entry { index, term, payload, .. } => {
                while self.entries.back().is_some_and(|(last, _, _)| *last >= index) {
                    self.entries.pop_back();
                }
                self.entries.push_back((index, term, Bytes::copy_from_slice(payload)));
            }
            RecordContent::Restart { .. } => self.entries.clear(),
            _ => {}
        }
    }

    fn end_position(&self) -> u64 {
        self.live_segments.back().map_or(0, |active| active.base + self.end_offset as u64)
    }

    fn finish(
        self,
        dir: WalDir,
        identity: MemberIdentity,
        spares: VecDeque<SegmentFile>,
        next_number: u64,
        last: &LastSegmentBytes,
    ) -> (WalParts, RecoveredWal) {
        let end = WalPosition(self.end_position());
        let active = self.live_segments.back().expect("a log has an active segment");
        let location = |offset: usize| TailLocation { file: active.file.path.clone(), offset: offset as u64 };
        let truncated_tail = self.torn.then(|| location(self.end_offset));
        let repaired_tail = last.repaired_offset.map(location);
        let recovered = RecoveredWal {
            identity,
            hard_state: self.state.hard_state,
            entries: self.entries.into(),
            restart: self.state.restart,
            store_generation: self.state.store_generation,
            last_index: self.state.last_index,
            last_term: self.state.last_term,
            end,
            truncated_tail,
            repaired_tail,
        };
        let block_start = self.end_offset - self.end_offset % BLOCK_BYTES;
        let block = &last.bytes[block_start..self.end_offset];
        let tail_records = self
            .tail_records
            .iter()
            .filter_map(|offset_in_segment| offset_in_segment.checked_sub(block_start))
            .collect();
        let parts = WalParts {
            dir,
            identity,
            state: self.state,
            live_segments: self.live_segments,
            spares,
            tail: TailBuffer::new(self.end_offset as u64, block, tail_records),
            generation: self.generation_max + 1,
            generation_is_durable: false,
            chain_crc: self.chain_crc,
            next_number,
        };
        (parts, recovered)
    }
}

/// Makes the recovered data durable. Only the last segment can hold unsynced data, because a segment is
/// synced before the log moves on.
///
/// If writes go through the page cache, a failed sync in an earlier process may have left pages that look
/// clean but never reached the disk, so the same bytes are written again. Records restored from the tail copy
/// are also written; the copy itself stays in place.
fn make_durable(active: &SegmentFile, last: &LastSegmentBytes, end_offset: usize) -> Result<(), WalError> {
    let from = if active.durable_writes { last.repaired_offset } else { Some(0) };
    if let Some(from) = from {
        let from = from - from % BLOCK_BYTES;
        active.write(&last.bytes[from..end_offset.next_multiple_of(BLOCK_BYTES)], from as u64)?;
    }
    active.sync()?;
    Ok(())
}
