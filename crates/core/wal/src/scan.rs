//! Scans the bytes of one segment: follows the checksum chain from record to record, and searches past its
//! end for evidence of lost records.

use std::ops::Range;

use crate::format::{
    self, BLOCK_BYTES, POSITION_OFFSET, RECORD_ALIGN_BYTES, RawRecord, RecordFrame, SEGMENT_HEADER_BYTES,
    SegmentHeader,
};

/// An iterator over the checksum chain of one segment.
///
/// A record belongs to the chain if its CRC is valid, it holds the previous record's CRC and its own
/// position, and its generation is not lower than the previous record's. The chain ends at the first record
/// that fails these checks.
pub struct RecordChain<'a> {
    bytes: &'a [u8],
    base: u64,
    seed: u32,
    /// The offset of the next record.
    pub offset: usize,
    /// The CRC of the last record returned.
    pub crc: u32,
    pub generation: u64,
}

impl<'a> RecordChain<'a> {
    /// Creates an iterator over the segment in `bytes`, whose header is `header`. Records that extend past
    /// `bytes` are ignored.
    pub fn new(bytes: &'a [u8], header: &SegmentHeader, seed: u32) -> Self {
        Self {
            bytes,
            base: header.base,
            seed,
            offset: SEGMENT_HEADER_BYTES,
            crc: header.chain_crc,
            generation: header.generation,
        }
    }

    /// Returns whether a record with this frame is the next one in the chain.
    pub fn is_continued_by(&self, frame: &RecordFrame) -> bool {
        frame.previous_crc == self.crc
            && frame.position == self.position()
            && frame.is_plausible()
            && frame.generation >= self.generation
    }

    /// Returns the log position of the next record.
    pub fn position(&self) -> u64 {
        self.base + self.offset as u64
    }
}

impl<'a> Iterator for RecordChain<'a> {
    type Item = RawRecord<'a>;

    fn next(&mut self) -> Option<RawRecord<'a>> {
        let record = format::decode_record(self.bytes.get(self.offset..)?, self.seed)?;
        let frame = record.frame;
        if !self.is_continued_by(&frame) {
            return None;
        }
        self.offset += record.framed_bytes;
        self.crc = record.crc;
        self.generation = frame.generation;
        Some(record)
    }
}

/// The result of scanning the bytes after the end of the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailScan {
    /// The highest generation of any record found.
    pub generation_max: u64,
    /// The offset of a record that proves that the log was durable past the end of the chain.
    pub durability_proof: Option<usize>,
    /// Whether a record of the last or a later generation was found, which means that a write was torn.
    pub torn: bool,
}

/// Scans every aligned offset starting at `from` for intact records that are stored at their own position.
/// `chain_end` and `generation` are the position and generation at which the chain ended.
///
/// Records from an earlier use of the file are skipped, because their positions are lower than the ones that
/// their offsets have in this use. Records that an earlier process left behind a torn write are found, but
/// their synced position cannot exceed that of the torn write.
pub fn scan_tail(
    bytes: &[u8],
    base: u64,
    from: usize,
    chain_end: u64,
    generation: u64,
    seed: u32,
) -> TailScan {
    let mut scan = TailScan::default();
    let first = from.next_multiple_of(RECORD_ALIGN_BYTES);
    let positions = bytes.get(first + POSITION_OFFSET..).unwrap_or_default().chunks_exact(RECORD_ALIGN_BYTES);
    for (offset, word) in (first..).step_by(RECORD_ALIGN_BYTES).zip(positions) {
        if word != (base + offset as u64).to_le_bytes() {
            continue;
        }
        let Some(frame) = format::frame_at(&bytes[offset..]).filter(RecordFrame::is_plausible) else {
            continue;
        };
        // The header of a torn record is evidence of a torn write, but proves nothing about durability.
        scan.torn |= frame.generation == generation;
        if format::decode_record(&bytes[offset..], seed).is_some() {
            scan.torn |= frame.generation >= generation;
            scan.generation_max = scan.generation_max.max(frame.generation);
            if frame.synced > chain_end && scan.durability_proof.is_none() {
                scan.durability_proof = Some(offset);
            }
        }
    }
    scan
}

/// An intact record of this log that is not stored at its own position.
pub struct DisplacedRecord {
    pub frame: RecordFrame,
    pub offset: usize,
    pub framed_bytes: usize,
    /// Whether the record is a tail copy. If not, the disk misdirected a write, which always moves data by a
    /// multiple of the block size.
    pub is_tail_copy: bool,
}

/// Scans every aligned offset starting at `from` for intact records of this log whose position lies within
/// `positions_of_interest` but does not match their offset.
///
/// Records from an earlier use of the file have lower positions than any live record.
pub fn find_displaced_records<'a>(
    bytes: &'a [u8],
    base: u64,
    from: usize,
    positions_of_interest: &'a Range<u64>,
    seed: u32,
) -> impl Iterator<Item = DisplacedRecord> + 'a {
    let first = from.next_multiple_of(RECORD_ALIGN_BYTES);
    let words = bytes.get(first + POSITION_OFFSET..).unwrap_or_default().chunks_exact(RECORD_ALIGN_BYTES);
    let slots = (first..).step_by(RECORD_ALIGN_BYTES).zip(words);
    let candidates = slots.filter_map(move |(offset, word)| {
        let position = u64::from_le_bytes(word.try_into().expect("the slice has eight bytes"));
        // Fast path: most of a new log is zeros. No record has position 0, because every segment starts with
        // a header.
        if position < SEGMENT_HEADER_BYTES as u64 {
            return None;
        }
        let distance = position.abs_diff(base + offset as u64);
        (positions_of_interest.contains(&position) && distance != 0)
            .then_some((offset, !distance.is_multiple_of(BLOCK_BYTES as u64)))
    });
    candidates.filter_map(move |(offset, is_tail_copy)| {
        let record = format::decode_record(&bytes[offset..], seed)?;
        Some(DisplacedRecord { frame: record.frame, offset, framed_bytes: record.framed_bytes, is_tail_copy })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{RecordContent, encode_record};
    use crate::state::WalState;
    use crate::{MemberIdentity, WalPosition};
    use quorate_ids::{ClusterId, Incarnation, MemberId};

    const SEED: u32 = 77;
    const BASE: u64 = 1 << 20;
    const FIRST: WalPosition = WalPosition(BASE + SEGMENT_HEADER_BYTES as u64);

    fn header() -> SegmentHeader {
        SegmentHeader {
            segment_size_bytes: 8192,
            identity: MemberIdentity {
                cluster: ClusterId(1),
                member: MemberId(1),
                incarnation: Incarnation(1),
            },
            sequence: 2,
            generation: 5,
            base: BASE,
            previous_end: 9000,
            chain_crc: 123,
            state: WalState { store_generation: 1, ..WalState::default() },
            first_sequence: 1,
        }
    }

    /// Returns a segment that contains one mark record.
    fn segment_with(frame: RecordFrame) -> Vec<u8> {
        let mut bytes = vec![0; 8192];
        encode_record(
            &mut bytes[SEGMENT_HEADER_BYTES..SEGMENT_HEADER_BYTES + 40],
            SEED,
            frame,
            &RecordContent::Mark,
        );
        bytes
    }

    fn continues_chain(frame: RecordFrame) -> bool {
        RecordChain::new(&segment_with(frame), &header(), SEED).next().is_some()
    }

    const VALID_FRAME: RecordFrame =
        RecordFrame { previous_crc: 123, generation: 5, position: FIRST.0, synced: 9000 };

    #[test]
    fn record_continues_chain_only_if_all_frame_fields_match() {
        assert!(continues_chain(VALID_FRAME));
        assert!(
            continues_chain(RecordFrame { generation: 6, ..VALID_FRAME }),
            "a record from a later start is accepted"
        );
        assert!(
            !continues_chain(RecordFrame { generation: 4, ..VALID_FRAME }),
            "a record left by an earlier start is rejected"
        );
        assert!(
            !continues_chain(RecordFrame { generation: u64::MAX - 1, ..VALID_FRAME }),
            "a generation close to overflow is rejected"
        );
        assert!(
            !continues_chain(RecordFrame { previous_crc: 124, ..VALID_FRAME }),
            "a record with a different predecessor is rejected"
        );
        assert!(
            !continues_chain(RecordFrame { position: FIRST.0 + 8192, ..VALID_FRAME }),
            "a record with a different position is rejected"
        );
        let bytes = segment_with(VALID_FRAME);
        assert!(
            RecordChain::new(&bytes, &header(), SEED + 1).next().is_none(),
            "a record of another log is rejected"
        );
    }

    #[test]
    fn durability_proof_needs_correct_position_and_higher_synced_position() {
        let durability_proof = |frame: RecordFrame, chain_end| {
            scan_tail(&segment_with(frame), BASE, SEGMENT_HEADER_BYTES, chain_end, 5, SEED).durability_proof
        };
        assert_eq!(durability_proof(VALID_FRAME, 8999), Some(SEGMENT_HEADER_BYTES));
        assert_eq!(
            durability_proof(VALID_FRAME, 9000),
            None,
            "the synced position does not exceed the end of the chain"
        );
        assert_eq!(
            durability_proof(RecordFrame { position: FIRST.0 - 8192, ..VALID_FRAME }, 8999),
            None,
            "the record is from an earlier use of the file"
        );
    }

    #[test]
    fn tail_scan_finds_generations_of_leftover_records() {
        let scan = scan_tail(&segment_with(VALID_FRAME), BASE, SEGMENT_HEADER_BYTES, 9000, 4, SEED);
        assert_eq!((scan.generation_max, scan.torn), (5, true));
        let scan = scan_tail(&segment_with(VALID_FRAME), BASE, SEGMENT_HEADER_BYTES, 9000, 6, SEED);
        assert_eq!(
            (scan.generation_max, scan.torn),
            (5, false),
            "an earlier start's torn write is not reported again"
        );
    }
}
