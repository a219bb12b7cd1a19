//! The memtable, which holds the bodies appended and the rows changed since the last freeze.
//!
//! Invariants:
//!
//! - Bodies are held in *extents*, in exactly the layout that they will have in their segments. A record's
//!   location is therefore final when it is appended.
//! - An extent starts at a multiple of [`SEGMENT_BLOCK_BYTES`], so writing it never touches a durable block.
//! - Changes are stored in the order in which they were made. A checkpoint sorts them and keeps the last
//!   change of each key.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_codec::ByteReader;
use quorate_disk::{AlignedBuf, DIRECT_ALIGN_BYTES};

use crate::config::{CHUNK_BYTES, SEGMENT_BLOCK_BYTES, padded};
use crate::{KEY_BYTES_MAX, ROW_BYTES_MAX, TableId};

/// A part of an extent that is written to disk in one write.
pub(crate) struct ExtentChunk {
    /// The chunk's offset in the segment.
    pub(crate) start: u32,
    pub(crate) filled: usize,
    buf: AlignedBuf,
}

impl ExtentChunk {
    fn new(start: u32) -> Self {
        Self { start, filled: 0, buf: AlignedBuf::zeroed(CHUNK_BYTES) }
    }

    /// Returns the data, padded with zeros to a multiple of the block size.
    pub(crate) fn blocks(&self) -> &[u8] {
        &self.buf[..self.filled.next_multiple_of(SEGMENT_BLOCK_BYTES as usize)]
    }

    pub(crate) fn filled(&self) -> &[u8] {
        &self.buf[..self.filled]
    }

    /// Returns the memory that the chunk uses, however much of it is filled.
    pub(crate) fn memory_bytes(&self) -> u64 {
        (self.buf.len() + DIRECT_ALIGN_BYTES) as u64
    }

    /// Returns an equivalent chunk that uses no more memory than its data needs.
    pub(crate) fn trimmed(self: &Arc<Self>) -> Arc<Self> {
        if self.blocks().len() == self.buf.len() || crate::mutants::planted!(CacheUntrimmedChunks) {
            return self.clone();
        }
        let mut buf = AlignedBuf::zeroed(self.blocks().len());
        buf.copy_from_slice(self.blocks());
        Arc::new(Self { start: self.start, filled: self.filled, buf })
    }
}

/// A contiguous range of one segment that is not durable yet.
#[derive(Clone)]
pub(crate) struct Extent {
    pub(crate) segment: u32,
    pub(crate) start: u32,
    pub(crate) end: u32,
    pub(crate) records: u32,
    pub(crate) chunks: Vec<Arc<ExtentChunk>>,
}

impl Extent {
    pub(crate) fn new(segment: u32, start: u32) -> Self {
        assert!(start >= SEGMENT_BLOCK_BYTES && start.is_multiple_of(SEGMENT_BLOCK_BYTES));
        Self { segment, start, end: start, records: 0, chunks: Vec::new() }
    }

    /// Returns the offset at which the next extent of the same segment starts.
    pub(crate) fn padded_end(&self) -> u32 {
        padded(self.end)
    }

    /// Appends `bytes`. Only extents of the active memtable grow, and their last chunk is not shared yet.
    pub(crate) fn extend(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.chunks.last().is_none_or(|chunk| chunk.filled == CHUNK_BYTES) {
                self.chunks.push(Arc::new(ExtentChunk::new(self.end)));
            }
            let last = self.chunks.last_mut().expect("a chunk was just added if there was none");
            let chunk = Arc::get_mut(last).expect("the last chunk of a growing extent is not shared");
            let (head, tail) = bytes.split_at(bytes.len().min(CHUNK_BYTES - chunk.filled));
            chunk.buf[chunk.filled..chunk.filled + head.len()].copy_from_slice(head);
            chunk.filled += head.len();
            self.end += head.len() as u32;
            bytes = tail;
        }
    }

    /// Removes the bytes from offset `end` on. They are zeroed, because they may become padding.
    fn truncate(&mut self, end: u32) {
        self.chunks.truncate(((end - self.start) as usize).div_ceil(CHUNK_BYTES));
        if let Some(last) = self.chunks.last_mut().filter(|last| last.filled > (end - last.start) as usize) {
            let chunk = Arc::get_mut(last).expect("the last chunk of a growing extent is not shared");
            let filled = (end - chunk.start) as usize;
            chunk.buf[filled..chunk.filled].fill(0);
            chunk.filled = filled;
        }
        self.end = end;
    }

    /// Returns the chunk that holds the byte at `offset`.
    pub(crate) fn chunk_at(&self, offset: u32) -> Option<&ExtentChunk> {
        let relative_offset = offset.checked_sub(self.start)?;
        self.chunks.get(relative_offset as usize / CHUNK_BYTES).map(Arc::as_ref)
    }
}

const TOMBSTONE: u16 = u16::MAX;
const CHANGE_HEADER_BYTES: usize = 1 + 4 + 2;
const _: () = assert!(ROW_BYTES_MAX + crate::rows::PREFIX_BYTES_MAX < TOMBSTONE as usize);
const _: () = assert!(KEY_BYTES_MAX + ROW_BYTES_MAX + 64 < CHUNK_BYTES);

/// A changed table and key, with the new value, or `None` if the key was removed.
pub(crate) type RowChange<'a> = (TableId, &'a [u8], Option<&'a [u8]>);

/// Returns the first 16 bytes of a key, padded with zeros, as an integer. Prefixes that differ are ordered
/// like their keys, and comparing them needs no `memcmp` call.
pub(crate) fn key_prefix(key: &[u8]) -> u128 {
    let mut prefix = [0; 16];
    let len = key.len().min(prefix.len());
    prefix[..len].copy_from_slice(&key[..len]);
    u128::from_be_bytes(prefix)
}

/// All row changes since the last freeze, in order.
#[derive(Default)]
pub(crate) struct RowChanges {
    chunks: Vec<Vec<u8>>,
    count: usize,
    bytes: u64,
}

impl RowChanges {
    pub(crate) fn push(&mut self, table: TableId, key: &[u8], value: Option<&[u8]>) {
        assert!(
            value.is_none_or(|value| value.len() < TOMBSTONE.into()),
            "a value's length must not equal the tombstone marker"
        );
        let len = CHANGE_HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        if self.chunks.last().is_none_or(|chunk| chunk.len() + len > CHUNK_BYTES) {
            self.chunks.push(Vec::with_capacity(CHUNK_BYTES));
        }
        let chunk = self.chunks.last_mut().expect("a chunk was just added if there was none");
        chunk.push(table.0);
        chunk.extend_from_slice(&(key.len() as u32).to_le_bytes());
        let value_len = value.map_or(TOMBSTONE, |value| value.len() as u16);
        chunk.extend_from_slice(&value_len.to_le_bytes());
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(value.unwrap_or_default());
        self.count += 1;
        self.bytes += len as u64;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the last change of each key, sorted by table and key.
    pub(crate) fn sorted(&self) -> Vec<RowChange<'_>> {
        // Sort each table separately, because some tables receive their keys in order and need no sorting.
        let mut tables: BTreeMap<TableId, Vec<RowChange<'_>>> = BTreeMap::new();
        for chunk in &self.chunks {
            let mut fields = ByteReader::new(chunk);
            while !fields.rest().is_empty() {
                let change = next_change(&mut fields).expect("`push` writes valid changes");
                tables.entry(change.0).or_default().push(change);
            }
        }
        assert_eq!(tables.values().map(Vec::len).sum::<usize>(), self.count, "every change must be decoded");
        // The sort is stable, so the last change of a key stays last among the changes of that key.
        for changes in tables.values_mut().filter(|changes| !changes.is_sorted_by_key(|change| change.1)) {
            changes.sort_by_cached_key(|change| {
                (key_prefix(change.1), change.1.get(16..).filter(|rest| !rest.is_empty()), change.1.len())
            });
        }
        let mut latest: Vec<RowChange<'_>> = Vec::with_capacity(self.count);
        for change in tables.into_values().flatten() {
            match latest.last_mut() {
                Some(last) if (last.0, last.1) == (change.0, change.1) => *last = change,
                _ => latest.push(change),
            }
        }
        latest
    }
}

fn next_change<'a>(fields: &mut ByteReader<'a>) -> Option<RowChange<'a>> {
    let table = TableId(fields.u8()?);
    let key_len = fields.u32()? as usize;
    let value_len = fields.u16()?;
    let key = fields.take(key_len)?;
    let value = if value_len == TOMBSTONE { None } else { Some(fields.take(value_len.into())?) };
    Some((table, key, value))
}

/// The bodies and changes accumulated since the last freeze.
#[derive(Default)]
pub(crate) struct Memtable {
    /// The extents, at most one per segment. Only the last one grows.
    pub(crate) extents: Vec<Extent>,
    pub(crate) changes: RowChanges,
    /// The segments whose last live record has been moved elsewhere. This memtable's checkpoint frees them.
    pub(crate) vacated: Vec<u32>,
    /// Set if the index was rebuilt. This memtable's checkpoint then drops all runs with a lower number.
    pub(crate) first_valid_run: Option<u64>,
    /// Whether an erasure waits for this memtable's checkpoint.
    pub(crate) is_awaited: bool,
}

/// The size of each part of a memtable at one moment.
pub(crate) struct MemtableMark {
    extents: usize,
    last_extent_end: u32,
    last_extent_records: u32,
    change_chunks: usize,
    last_change_chunk_len: usize,
    change_count: usize,
    change_bytes: u64,
}

impl Memtable {
    pub(crate) fn mark(&self) -> MemtableMark {
        MemtableMark {
            extents: self.extents.len(),
            last_extent_end: self.extents.last().map_or(0, |extent| extent.end),
            last_extent_records: self.extents.last().map_or(0, |extent| extent.records),
            change_chunks: self.changes.chunks.len(),
            last_change_chunk_len: self.changes.chunks.last().map_or(0, Vec::len),
            change_count: self.changes.count,
            change_bytes: self.changes.bytes,
        }
    }

    /// Removes the records that were appended after `mark`.
    pub(crate) fn truncate_extents(&mut self, mark: &MemtableMark) {
        self.extents.truncate(mark.extents);
        if let Some(last) = self.extents.last_mut() {
            last.truncate(mark.last_extent_end);
            last.records = mark.last_extent_records;
        }
    }

    /// Removes the row changes that were made after `mark`.
    pub(crate) fn truncate_changes(&mut self, mark: &MemtableMark) {
        self.changes.chunks.truncate(mark.change_chunks);
        if let Some(last) = self.changes.chunks.last_mut() {
            last.truncate(mark.last_change_chunk_len);
        }
        self.changes.count = mark.change_count;
        self.changes.bytes = mark.change_bytes;
    }

    pub(crate) fn bytes(&self) -> u64 {
        let bodies: u64 = self.extents.iter().map(|extent| u64::from(extent.end - extent.start)).sum();
        bodies + self.changes.bytes
    }

    /// Returns the memory that the memtable uses, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let chunks = self.extents.iter().flat_map(|extent| &extent.chunks);
        let changes: usize = self.changes.chunks.iter().map(Vec::capacity).sum();
        chunks.map(|chunk| chunk.memory_bytes()).sum::<u64>() + changes as u64
    }
}
