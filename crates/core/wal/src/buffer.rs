//! The one buffer that batches are built in: what the last block of the active segment holds, and new records behind.
//!
//! Invariants:
//! - `bytes[..filled]` are the segment's bytes from `block_start`, which is a multiple of the block size.
//! - Between batches `filled` is less than a block: only the unfinished last block is kept.
//! - No copy in an echo is a multiple of the block size away from where its record belongs: so far away only a disk puts
//!   records, that misdirects a write.

use std::ops::Range;

use quorate_disk::AlignedBuf;

use crate::format::{BLOCK_BYTES, RECORD_ALIGN_BYTES};

/// Where the last records are written once more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Echo {
    /// Behind a batch: where its block has room, else in the next one. A batch of more than a block has none.
    Near,
    /// In a block of its own, so that the loss of one block takes neither all records nor all that tells of them.
    Apart,
}

pub struct TailBuffer {
    bytes: AlignedBuf,
    filled: usize,
    /// Offset in the segment of `bytes[0]`.
    block_start: u64,
    /// Where in `bytes` the records begin that are whole in it.
    records: Vec<usize>,
    /// What was filled when the last write was made.
    settled: usize,
    /// Which bytes of the segment its last write put there twice.
    echoed: Option<Range<u64>>,
}

impl TailBuffer {
    /// Goes on at `offset` of a segment, whose unfinished block so far holds `block`, with records that begin at `records`.
    pub fn new(offset: u64, block: &[u8], records: Vec<usize>) -> Self {
        let mut bytes = AlignedBuf::zeroed(BLOCK_BYTES);
        bytes[..block.len()].copy_from_slice(block);
        let block_start = offset - block.len() as u64;
        assert!(block_start.is_multiple_of(BLOCK_BYTES as u64) && block.len() < BLOCK_BYTES);
        Self { bytes, filled: block.len(), block_start, records, settled: block.len(), echoed: None }
    }

    /// Goes on at the start of a block of another segment. Keeps the memory.
    pub fn restart(&mut self, block_start: u64) {
        assert!(block_start.is_multiple_of(BLOCK_BYTES as u64));
        self.filled = 0;
        self.block_start = block_start;
        self.records.clear();
        self.settled = 0;
        self.echoed = None;
    }

    /// Which bytes of the segment stand there twice since the last write; `None` where what it added does not.
    pub fn echoed(&self) -> Option<&Range<u64>> {
        self.echoed.as_ref()
    }

    /// Where in the segment the next record goes.
    pub fn offset(&self) -> u64 {
        self.block_start + self.filled as u64
    }

    /// Makes room for `more` bytes, so that building a batch allocates at most once.
    pub fn reserve(&mut self, more: usize) {
        let needed = (self.filled + more).next_multiple_of(BLOCK_BYTES);
        if needed > self.bytes.len() {
            let mut grown = AlignedBuf::zeroed(needed.next_power_of_two());
            grown[..self.filled].copy_from_slice(&self.bytes[..self.filled]);
            self.bytes = grown;
        }
    }

    /// The bytes of the next record, `len` of them, for the caller to fill whole.
    pub fn extend(&mut self, len: usize) -> &mut [u8] {
        assert!(len.is_multiple_of(RECORD_ALIGN_BYTES), "records are aligned");
        self.reserve(len);
        let start = self.filled;
        self.records.push(start);
        self.filled += len;
        &mut self.bytes[start..start + len]
    }

    /// What is to be written now, and at which offset of a segment of `segment_bytes`: whole blocks, with the echo and zeros
    /// behind the last record.
    pub fn blocks(&mut self, echo: Echo, segment_bytes: u64) -> (u64, &[u8]) {
        let end = self.filled.next_multiple_of(BLOCK_BYTES);
        let room = usize::try_from(segment_bytes - self.block_start).unwrap_or(usize::MAX);
        let copy = self.echo(echo, end, room);
        let end =
            copy.as_ref().map_or(end, |(records, at)| (at + records.len()).next_multiple_of(BLOCK_BYTES));
        self.reserve(end - self.filled);
        let filled = self.filled;
        self.bytes[filled..end].fill(0);
        let in_segment = |at: usize| self.block_start + at as u64;
        self.echoed = copy.as_ref().map(|(records, _)| in_segment(records.start)..in_segment(records.end));
        if let Some((records, at)) = copy {
            assert!(at >= filled, "an echo overwrites no record");
            assert!(
                !(at - records.start).is_multiple_of(BLOCK_BYTES),
                "an echo looks like no misdirected write"
            );
            self.bytes.copy_within(records, at);
        }
        (self.block_start, &self.bytes[..end])
    }

    /// Which bytes are written once more, and where in the buffer: as many whole records as have room there.
    fn echo(&self, echo: Echo, end: usize, room: usize) -> Option<(Range<usize>, usize)> {
        let (rest, next) = ((self.filled, end), (end, end + BLOCK_BYTES));
        // The records that nothing behind them proves yet must be among them.
        let (places, newest) = match echo {
            Echo::Near if end > BLOCK_BYTES => return None,
            Echo::Near => ([rest, next], self.settled),
            Echo::Apart => ([next, rest], self.filled - 1),
        };
        places.into_iter().filter(|(_, until)| *until <= room).find_map(|(at, until)| {
            let copies = self.records.iter().map(|&first| {
                let gap = if (at - first).is_multiple_of(BLOCK_BYTES) { RECORD_ALIGN_BYTES } else { 0 };
                (first..self.filled, at + gap)
            });
            let mut fitting = copies.filter(|(records, at)| at + records.len() <= until);
            fitting.next().filter(|(records, _)| records.start <= newest)
        })
    }

    /// After the blocks were written: keeps only the unfinished last one.
    pub fn settle(&mut self) {
        let whole = self.filled - self.filled % BLOCK_BYTES;
        self.bytes.copy_within(whole..self.filled, 0);
        self.filled -= whole;
        self.block_start += whole as u64;
        self.records.retain_mut(|first| {
            let stays = *first >= whole;
            *first = first.saturating_sub(whole);
            stays
        });
        self.settled = self.filled;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 4 * BLOCK_BYTES as u64;

    fn push(tail: &mut TailBuffer, len: usize, byte: u8) {
        tail.extend(len).fill(byte);
    }

    fn written(tail: &mut TailBuffer, echo: Echo) -> Vec<u8> {
        let blocks = tail.blocks(echo, SEGMENT_BYTES).1.to_vec();
        tail.settle();
        blocks
    }

    #[test]
    fn a_small_batch_stands_twice_in_its_block() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 64, 1);
        push(&mut tail, 48, 2);
        let blocks = written(&mut tail, Echo::Near);
        assert_eq!(blocks.len(), BLOCK_BYTES);
        assert_eq!(blocks[112..224], blocks[..112]);
        assert_eq!(blocks[224..], [0; BLOCK_BYTES - 224]);
    }

    #[test]
    fn where_the_block_has_no_room_the_batch_stands_in_the_next_one_too() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 1600, 1);
        written(&mut tail, Echo::Near);
        push(&mut tail, 1600, 2);
        let blocks = written(&mut tail, Echo::Near);
        assert_eq!(blocks.len(), 2 * BLOCK_BYTES);
        // Not a whole block away from where it belongs.
        let copy = BLOCK_BYTES + RECORD_ALIGN_BYTES;
        assert_eq!(blocks[copy..copy + 3200], blocks[..3200]);
    }

    #[test]
    fn an_echo_has_whole_records_and_all_that_are_new_or_none() {
        let mut tail = TailBuffer::new(0, &[], Vec::new());
        push(&mut tail, 5000, 1);
        assert_eq!(written(&mut tail, Echo::Near)[5000..], [0; 3192], "more than a block");
        push(&mut tail, 40, 2);
        let blocks = written(&mut tail, Echo::Apart);
        assert_eq!(blocks.len(), 2 * BLOCK_BYTES);
        let copy = blocks[BLOCK_BYTES..].iter().position(|byte| *byte != 0).expect("an echo");
        assert_eq!(blocks[BLOCK_BYTES + copy..][..48], [[2; 40].as_slice(), &[0; 8]].concat());
    }

    #[test]
    fn at_the_end_of_a_segment_the_rest_of_the_block_has_to_do() {
        let mut tail = TailBuffer::new(SEGMENT_BYTES - BLOCK_BYTES as u64, &[], Vec::new());
        push(&mut tail, 3000, 1);
        assert_eq!(written(&mut tail, Echo::Near).len(), BLOCK_BYTES, "no room");
        push(&mut tail, 40, 2);
        let blocks = written(&mut tail, Echo::Apart);
        assert_eq!((blocks.len(), &blocks[3040..3080]), (BLOCK_BYTES, [2; 40].as_slice()));
    }
}
