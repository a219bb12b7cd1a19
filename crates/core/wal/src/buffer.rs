//! The buffer in which batches are built. It holds the contents of the active segment's last block, followed
//! by the new records.
//!
//! Invariants:
//! - `bytes[..filled]` are the segment's bytes starting at `block_start`, which is a multiple of the block
//!   size.
//! - Between batches, `filled` is less than one block, because only the partial last block is retained.
//! - The distance between a record and its tail copy is never a multiple of the block size. A record at such
//!   a distance can therefore only result from a misdirected write.

use std::ops::Range;

use quorate_disk::AlignedBuf;

use crate::format::{BLOCK_BYTES, RECORD_ALIGN_BYTES};

/// The placement of the tail copy, a second copy of the most recent records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TailCopyPlacement {
    /// Directly after the batch if its block has enough space, otherwise in the next block. A batch larger
    /// than one block gets no copy.
    Adjacent,
    /// In a separate block, so that losing one block cannot destroy both the records and all evidence of
    /// them.
    SeparateBlock,
}

/// The write buffer for the end of the active segment.
pub struct TailBuffer {
    bytes: AlignedBuf,
    filled: usize,
    /// The segment offset of `bytes[0]`.
    block_start: u64,
    /// The start offsets in `bytes` of the records that lie entirely within it.
    records: Vec<usize>,
    /// The value of `filled` after the last write.
    written_len: usize,
    /// The range of the segment that the last write duplicated in a tail copy.
    copied_range: Option<Range<u64>>,
}

impl TailBuffer {
    /// Creates a buffer that continues a segment at `offset`. `block` is the content of the partial last
    /// block, and `records` are the start offsets of the records in it.
    pub fn new(offset: u64, block: &[u8], records: Vec<usize>) -> Self {
        let mut bytes = AlignedBuf::zeroed(BLOCK_BYTES);
        bytes[..block.len()].copy_from_slice(block);
        let block_start = offset - block.len() as u64;
        assert!(block_start.is_multiple_of(BLOCK_BYTES as u64) && block.len() < BLOCK_BYTES);
        Self {
            bytes,
            filled: block.len(),
            block_start,
            records,
            written_len: block.len(),
            copied_range: None,
        }
    }

    /// Moves to a block boundary of another segment, reusing the allocation.
    pub fn restart(&mut self, block_start: u64) {
        assert!(block_start.is_multiple_of(BLOCK_BYTES as u64));
        self.filled = 0;
        self.block_start = block_start;
        self.records.clear();
        self.written_len = 0;
        self.copied_range = None;
    }

    /// Returns the range of the segment that the last write duplicated, or `None` if its new records have no
    /// tail copy.
    pub fn copied_range(&self) -> Option<&Range<u64>> {
        self.copied_range.as_ref()
    }

    /// Returns the segment offset of the next record.
    pub fn offset(&self) -> u64 {
        self.block_start + self.filled as u64
    }

    /// Reserves capacity for `additional` bytes, so that building a batch allocates at most once.
    pub fn reserve(&mut self, additional: usize) {
        let needed = (self.filled + additional).next_multiple_of(BLOCK_BYTES);
        if needed > self.bytes.len() {
            let mut grown = AlignedBuf::zeroed(needed.next_power_of_two());
            grown[..self.filled].copy_from_slice(&self.bytes[..self.filled]);
            self.bytes = grown;
        }
    }

    /// Appends `len` bytes for the next record and returns them. The caller must fill all of them.
    pub fn extend(&mut self, len: usize) -> &mut [u8] {
        assert!(len.is_multiple_of(RECORD_ALIGN_BYTES), "records are aligned");
        self.reserve(len);
        let start = self.filled;
        self.records.push(start);
        self.filled += len;
        &mut self.bytes[start..start + len]
    }

    /// Returns the segment offset and the data for the next write to a segment of `segment_bytes`. The data
    /// consists of complete blocks; the tail copy and zero padding follow the last record.
    pub fn prepare_write(&mut self, placement: TailCopyPlacement, segment_bytes: u64) -> (u64, &[u8]) {
        let end = self.filled.next_multiple_of(BLOCK_BYTES);
        let available_bytes = usize::try_from(segment_bytes - self.block_start).unwrap_or(usize::MAX);
        let copy = self.plan_tail_copy(placement, end, available_bytes);
        let end = copy
            .as_ref()
            .map_or(end, |(records, offset)| (offset + records.len()).next_multiple_of(BLOCK_BYTES));
        self.reserve(end - self.filled);
        let filled = self.filled;
        self.bytes[filled..end].fill(0);
        let in_segment = |offset: usize| self.block_start + offset as u64;
        self.copied_range =
            copy.as_ref().map(|(records, _)| in_segment(records.start)..in_segment(records.end));
        if let Some((records, offset)) = copy {
            assert!(offset >= filled, "the tail copy must not overwrite a record");
            assert!(
                !(offset - records.start).is_multiple_of(BLOCK_BYTES),
                "the tail copy must not look like a misdirected write"
            );
            self.bytes.copy_within(records, offset);
        }
        (self.block_start, &self.bytes[..end])
    }

    /// Returns the range of the buffer to duplicate and the offset of the copy. The range covers as many
    /// complete records as fit there.
    fn plan_tail_copy(
        &self,
        placement: TailCopyPlacement,
        end: usize,
        available_bytes: usize,
    ) -> Option<(Range<usize>, usize)> {
        let (rest, next) = ((self.filled, end), (end, end + BLOCK_BYTES));
        // The copy must include the records whose durability no later record proves yet.
        let (candidates, newest) = match placement {
            TailCopyPlacement::Adjacent if end > BLOCK_BYTES => return None,
            TailCopyPlacement::Adjacent => ([rest, next], self.written_len),
            TailCopyPlacement::SeparateBlock => ([next, rest], self.filled - 1),
        };
        candidates.into_iter().filter(|(_, until)| *until <= available_bytes).find_map(|(offset, until)| {
            let copies = self.records.iter().map(|&first| {
                let gap = if (offset - first).is_multiple_of(BLOCK_BYTES) { RECORD_ALIGN_BYTES } else { 0 };
                (first..self.filled, offset + gap)
            });
            let mut fitting = copies.filter(|(records, offset)| offset + records.len() <= until);
            fitting.next().filter(|(records, _)| records.start <= newest)
        })
    }

    /// Discards all but the partial last block. Call it after the blocks have been written.
    pub fn finish_write(&mut self) {
        let full_block_bytes = self.filled - self.filled % BLOCK_BYTES;
        self.bytes.copy_within(full_block_bytes..self.filled, 0);
        self.filled -= full_block_bytes;
        self.block_start += full_block_bytes as u64;
        self.records.retain_mut(|first| {
            let is_retained = *first >= full_block_bytes;
            *first = first.saturating_sub(full_block_bytes);
            is_retained
        });
        self.written_len = self.filled;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES as u64;

    fn push(tail: &mut TailBuffer, len: usize, byte: u8) {
        tail.extend(len).fill(byte);
    }

    fn write_batch(tail: &mut TailBuffer, placement: TailCopyPlacement) -> Vec<u8> {
        let blocks = tail.prepare_write(placement, SEGMENT_BYTES).1.to_vec();
        tail.finish_write();
        blocks
    }

    #[test]
    fn small_batch_is_copied_within_its_block() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 64, 1);
        push(&mut tail, 48, 2);
        let blocks = write_batch(&mut tail, TailCopyPlacement::Adjacent);
        assert_eq!(blocks.len(), BLOCK_BYTES);
        assert_eq!(blocks[112..224], blocks[..112]);
        assert_eq!(blocks[224..], [0; BLOCK_BYTES - 224]);
    }

    #[test]
    fn tail_copy_goes_to_next_block_when_block_is_full() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 1600, 1);
        write_batch(&mut tail, TailCopyPlacement::Adjacent);
        push(&mut tail, 1600, 2);
        let blocks = write_batch(&mut tail, TailCopyPlacement::Adjacent);
        assert_eq!(blocks.len(), 2 * BLOCK_BYTES);
        // The copy is shifted so that it is not exactly one block away from the original.
        let copy = BLOCK_BYTES + RECORD_ALIGN_BYTES;
        assert_eq!(blocks[copy..copy + 3200], blocks[..3200]);
    }

    #[test]
    fn tail_copy_has_all_new_records_or_is_omitted() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 5000, 1);
        assert_eq!(
            write_batch(&mut tail, TailCopyPlacement::Adjacent)[5000..],
            [0; 3192],
            "a batch larger than a block has no tail copy"
        );
        push(&mut tail, 40, 2);
        let blocks = write_batch(&mut tail, TailCopyPlacement::SeparateBlock);
        assert_eq!(blocks.len(), 2 * BLOCK_BYTES);
        let copy = blocks[BLOCK_BYTES..].iter().position(|byte| *byte != 0).expect("a tail copy was written");
        assert_eq!(blocks[BLOCK_BYTES + copy..][..48], [[2; 40].as_slice(), &[0; 8]].concat());
    }

    #[test]
    fn tail_copy_stays_in_last_block_of_segment() {
        let mut tail = TailBuffer::new(SEGMENT_BYTES - BLOCK_BYTES as u64, &[], Vec::new());
        push(&mut tail, 3000, 1);
        assert_eq!(
            write_batch(&mut tail, TailCopyPlacement::Adjacent).len(),
            BLOCK_BYTES,
            "no space for a tail copy"
        );
        push(&mut tail, 40, 2);
        let blocks = write_batch(&mut tail, TailCopyPlacement::SeparateBlock);
        assert_eq!((blocks.len(), &blocks[3040..3080]), (BLOCK_BYTES, [2; 40].as_slice()));
    }
}
