//! The index from a stream's revisions to the positions of its events.
//!
//! A stream's row holds the positions of its newest events, the *tail*. When the tail is full, it becomes a
//! *block* in [`STREAMS_INDEX`], keyed by the stream's number and the revision that follows the block. An
//! append therefore never reads the index, and a short stream has no blocks.
//!
//! Invariant: a block never changes, so a copy of a stream's row stays valid for the revisions that it counts.

use std::ops::{ControlFlow, Range};

use quorate_store::{MissingLeaf, Tables};
use serde::{Deserialize, Serialize};

use super::append::{decode_row, encode_row};
use super::rows::StreamRow;
use super::tables::STREAMS_INDEX;

/// The number of events in a full block. Larger blocks make the index smaller and the stream rows larger.
const BLOCK_EVENTS: usize = 32;

/// The positions of consecutive revisions. Each is stored as its distance from the previous one, which takes
/// few bytes as a varint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Positions(Vec<u64>);

/// The position of the event that has a revision in a stream or virtual stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub revision: u64,
    pub position: u64,
}

impl Positions {
    fn push(&mut self, position: u64) {
        let last: u64 = self.0.iter().sum();
        self.0.push(position - last);
    }

    /// Returns the entries, given the revision that follows the last one.
    fn entries(&self, end: u64) -> impl Iterator<Item = IndexEntry> {
        let mut position = 0;
        (end - self.0.len() as u64..).zip(&self.0).map(move |(revision, distance)| {
            position += distance;
            IndexEntry { revision, position }
        })
    }
}

fn block_key(stream: u64, end: u64) -> [u8; 16] {
    (u128::from(stream) << 64 | u128::from(end)).to_be_bytes()
}

fn block_end(key: &[u8]) -> u64 {
    u64::from_be_bytes(key[8..].try_into().expect("a block's key has 16 bytes"))
}

/// Gives the stream's next revision to the event at `position`. The caller must store the row.
pub(super) fn push(tables: &mut Tables, row: &mut StreamRow, position: u64) {
    row.tail.push(position);
    row.count += 1;
    if row.tail.0.len() == BLOCK_EVENTS {
        close_block(tables, row);
    }
}

/// Makes `revision` the stream's next revision, leaving a gap. The caller must store the row.
pub(super) fn skip_to(tables: &mut Tables, row: &mut StreamRow, revision: u64) {
    if !row.tail.0.is_empty() {
        close_block(tables, row);
    }
    row.count = revision;
}

fn close_block(tables: &mut Tables, row: &mut StreamRow) {
    let block = encode_row(&std::mem::take(&mut row.tail));
    tables.replace(STREAMS_INDEX, &block_key(row.number, row.count), None, Some(&block));
}

/// Returns the entries of those `revisions` that the stream has, in ascending order.
pub(super) fn lookup(
    tables: &Tables,
    row: &StreamRow,
    revisions: Range<u64>,
) -> Result<Vec<IndexEntry>, MissingLeaf> {
    let mut entries = Vec::new();
    let is_requested = |entry: &IndexEntry| revisions.contains(&entry.revision);
    let tail_start = row.count - row.tail.0.len() as u64;
    if revisions.start < tail_start.min(revisions.end) {
        let (from, to) = (block_key(row.number, revisions.start + 1), block_key(row.number, tail_start + 1));
        tables.walk(STREAMS_INDEX, (&from, Some(&to)), false, &mut |key, block| {
            let end = block_end(key);
            entries.extend(decode_row::<Positions>(block.row).entries(end).filter(is_requested));
            if end < revisions.end.min(tail_start) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }
    entries.extend(row.tail.entries(row.count).filter(is_requested));
    Ok(entries)
}

/// Returns the lowest revision of a stream whose event is at `position` or later, or the stream's count if
/// there is none. It reads one block for each bit of the count.
pub fn revision_at_position(tables: &Tables, row: &StreamRow, position: u64) -> Result<u64, MissingLeaf> {
    let first_match = |block: &Positions, end| block.entries(end).find(|entry| entry.position >= position);
    let tail_start = row.count - row.tail.0.len() as u64;
    let mut revision = first_match(&row.tail, row.count).map_or(row.count, |entry| entry.revision);
    if revision > tail_start {
        return Ok(revision);
    }
    // Only a block that ends in `low + 1..=high` can hold a lower match.
    let (mut low, mut high) = (0, tail_start);
    while low < high {
        let middle = low + (high - low) / 2;
        let (from, to) = (block_key(row.number, middle + 1), block_key(row.number, high + 1));
        let mut block = None;
        tables.walk(STREAMS_INDEX, (&from, Some(&to)), false, &mut |key, entry| {
            block = Some((block_end(key), decode_row::<Positions>(entry.row)));
            ControlFlow::Break(())
        })?;
        match block.map(|(end, block)| (end, first_match(&block, end))) {
            Some((end, None)) => low = end,
            Some((_, Some(entry))) => (revision, high) = (entry.revision, middle),
            None => high = middle,
        }
    }
    Ok(revision)
}
