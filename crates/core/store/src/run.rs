//! Run files, which hold row changes sorted by table and key. `docs/formats/store.md` describes the layout.
//!
//! A reader verifies each block's checksum before parsing it, and checks that keys ascend and values are well
//! formed. It reads sequentially from the first block to the footer.

use std::sync::Arc;

use quorate_codec::{ByteReader, put_varint};
use quorate_disk::{Disk, File, OpenMode};

use crate::config::{RUN_BLOCK_BYTES, run_path};
use crate::fields::put_bytes;
use crate::memtable::{RowChange, key_prefix};
use crate::paced::PacedFile;
use crate::rows::{PREFIX_BYTES_MAX, decode_value};
use crate::{KEY_BYTES_MAX, ROW_BYTES_MAX, StoreError, TableId, WritePacer};

const RUN_MAGIC: &[u8; 8] = b"QUORRUN\0";
const RUN_VERSION: u32 = 1;
const BLOCK_HEADER_BYTES: usize = 24;
const FOOTER_BLOCK: u32 = u32::MAX;
/// An entry consists of a table ID, at most four varints, a key and a value. The last entry of a block may
/// start just below the block size limit.
const BLOCK_PAYLOAD_BYTES_MAX: usize =
    RUN_BLOCK_BYTES + 1 + 4 * 5 + KEY_BYTES_MAX + PREFIX_BYTES_MAX + ROW_BYTES_MAX;

/// The manifest's entry for one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunInfo {
    pub(crate) number: u64,
    pub(crate) len: u64,
    pub(crate) crc: u32,
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
}

/// Writes one run.
pub(crate) struct RunWriter {
    number: u64,
    out: PacedFile,
    payload: Vec<u8>,
    block_entries: u32,
    blocks: u32,
    entries: u64,
    tombstones: u64,
    first: Option<(TableId, Vec<u8>)>,
    last: (TableId, Vec<u8>),
}

impl RunWriter {
    pub(crate) fn create(disk: &dyn Disk, path: &str, number: u64) -> Result<Self, StoreError> {
        Ok(Self {
            number,
            out: PacedFile::create(disk, path)?,
            payload: Vec::with_capacity(RUN_BLOCK_BYTES * 2),
            block_entries: 0,
            blocks: 0,
            entries: 0,
            tombstones: 0,
            first: None,
            last: (TableId(0), Vec::new()),
        })
    }

    pub(crate) fn push(
        &mut self,
        change: RowChange<'_>,
        pacer: &mut dyn WritePacer,
    ) -> Result<(), StoreError> {
        let (table, key, value) = change;
        let ascending = self.first.is_none() || (self.last.0, self.last.1.as_slice()) < (table, key);
        assert!(ascending, "the keys of a run must ascend");
        let shared = if self.block_entries == 0 || self.last.0 != table {
            0
        } else {
            self.last.1.iter().zip(key).take_while(|(a, b)| a == b).count()
        };
        self.payload.push(table.0);
        put_varint(&mut self.payload, shared as u64);
        put_varint(&mut self.payload, (key.len() - shared) as u64);
        put_varint(&mut self.payload, value.map_or(0, |value| value.len() as u64 + 1));
        self.payload.extend_from_slice(&key[shared..]);
        self.payload.extend_from_slice(value.unwrap_or_default());
        self.block_entries += 1;
        self.entries += 1;
        self.tombstones += u64::from(value.is_none());
        if self.first.is_none() {
            self.first = Some((table, key.to_vec()));
        }
        self.last.0 = table;
        self.last.1.truncate(shared);
        self.last.1.extend_from_slice(&key[shared..]);
        if self.payload.len() >= RUN_BLOCK_BYTES {
            self.close_block(pacer)?;
        }
        Ok(())
    }

    fn close_block(&mut self, pacer: &mut dyn WritePacer) -> Result<(), StoreError> {
        let block = encode_block(self.number, self.blocks, self.block_entries, &self.payload);
        self.out.push(&block, pacer)?;
        self.payload.clear();
        self.blocks = self
            .blocks
            .checked_add(1)
            .filter(|&n| n < FOOTER_BLOCK)
            .expect("a run has fewer than 4 billion blocks");
        self.block_entries = 0;
        Ok(())
    }

    pub(crate) fn finish(mut self, pacer: &mut dyn WritePacer) -> Result<RunInfo, StoreError> {
        if self.block_entries > 0 {
            self.close_block(pacer)?;
        }
        let mut footer = Vec::new();
        footer.extend_from_slice(RUN_MAGIC);
        footer.extend_from_slice(&RUN_VERSION.to_le_bytes());
        footer.extend_from_slice(&self.blocks.to_le_bytes());
        footer.extend_from_slice(&self.entries.to_le_bytes());
        footer.extend_from_slice(&self.tombstones.to_le_bytes());
        let first = self.first.take().unwrap_or((TableId(0), Vec::new()));
        for (table, key) in [&first, &self.last] {
            footer.push(table.0);
            put_bytes(&mut footer, key);
        }
        self.out.push(&encode_block(self.number, FOOTER_BLOCK, 0, &footer), pacer)?;
        let (len, crc) = self.out.finish(pacer)?;
        Ok(RunInfo { number: self.number, len, crc, entries: self.entries, tombstones: self.tombstones })
    }
}

fn encode_block(run: u64, block: u32, entries: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(BLOCK_HEADER_BYTES + payload.len());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    out.extend_from_slice(&run.to_le_bytes());
    out.extend_from_slice(&block.to_le_bytes());
    out.extend_from_slice(&entries.to_le_bytes());
    out.extend_from_slice(payload);
    let crc = crc32c::crc32c(&out[4..]);
    out[..4].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Reads one run from its first key to its footer.
pub(crate) struct RunReader {
    file: Arc<dyn File>,
    path: String,
    info: RunInfo,
    /// The file offset of the next block.
    offset: u64,
    block: Vec<u8>,
    blocks: u32,
    block_offset: usize,
    remaining_entries: u32,
    entries: u64,
    tombstones: u64,
    first: Option<(TableId, Vec<u8>)>,
    table: TableId,
    key: Vec<u8>,
    /// The range of the current value within `block`, or `None` for a tombstone.
    value: Option<(usize, usize)>,
}

impl RunReader {
    pub(crate) fn open(disk: &dyn Disk, path: &str, info: RunInfo) -> Result<Self, StoreError> {
        let mode = OpenMode { read_only: true, ..OpenMode::default() };
        let file = disk.open(path, mode).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                StoreError::corrupt(path, 0, "the file is listed in the manifest but is missing")
            }
            _ => StoreError::io(path, e),
        })?;
        Ok(Self {
            file,
            path: path.to_owned(),
            info,
            offset: 0,
            block: Vec::new(),
            blocks: 0,
            block_offset: 0,
            remaining_entries: 0,
            entries: 0,
            tombstones: 0,
            first: None,
            table: TableId(0),
            key: Vec::new(),
            value: None,
        })
    }

    pub(crate) fn current(&self) -> RowChange<'_> {
        (self.table, &self.key, self.value.map(|(from, to)| &self.block[from..to]))
    }

    fn corruption_error(&self, reason: &'static str) -> StoreError {
        StoreError::corrupt(&self.path, self.offset.saturating_sub(self.block.len() as u64), reason)
    }

    /// Advances to the next entry. Returns false after the last one, once the footer has been validated.
    pub(crate) fn advance(&mut self) -> Result<bool, StoreError> {
        while self.remaining_entries == 0 {
            if self.block_offset != self.block.len() {
                return Err(self.corruption_error("a run's block has trailing bytes after its last entry"));
            }
            let (number, entries) = self.read_block()?;
            if number == FOOTER_BLOCK {
                self.check_footer(entries)?;
                return Ok(false);
            }
            if number != self.blocks || entries == 0 {
                return Err(self.corruption_error("a run's blocks are out of order"));
            }
            self.blocks += 1;
            self.remaining_entries = entries;
        }
        self.parse_entry().ok_or_else(|| self.corruption_error("a run's entry is malformed"))?;
        self.remaining_entries -= 1;
        self.entries += 1;
        self.tombstones += u64::from(self.value.is_none());
        Ok(true)
    }

    fn read_block(&mut self) -> Result<(u32, u32), StoreError> {
        let offset = self.offset;
        let read = |buf: &mut [u8], file_offset: u64| {
            self.file
                .read_at(buf, file_offset)
                .map_err(|e| StoreError::from_read_error(&self.path, file_offset, e))
        };
        let corrupt = |reason| StoreError::corrupt(&self.path, offset, reason);
        let mut header = [0u8; BLOCK_HEADER_BYTES];
        read(&mut header, offset)?;
        let mut fields = ByteReader::new(&header);
        let mut field = || fields.u32().expect("the header is long enough");
        let (crc, len) = (field(), field() as usize);
        let run = u64::from(field()) | u64::from(field()) << 32;
        let (number, entries) = (field(), field());
        let end = offset + (BLOCK_HEADER_BYTES + len) as u64;
        if len > BLOCK_PAYLOAD_BYTES_MAX || end > self.info.len {
            return Err(corrupt("a run's block has an invalid length"));
        }
        let mut payload = std::mem::take(&mut self.block);
        payload.resize(len, 0);
        read(&mut payload, offset + BLOCK_HEADER_BYTES as u64)?;
        if crc32c::crc32c_append(crc32c::crc32c(&header[4..]), &payload) != crc {
            return Err(corrupt("a run's block does not match its checksum"));
        }
        if run != self.info.number {
            return Err(corrupt("the block belongs to another run"));
        }
        self.block = payload;
        self.offset = end;
        self.block_offset = 0;
        Ok((number, entries))
    }

    fn parse_entry(&mut self) -> Option<()> {
        let mut fields = ByteReader::new(self.block.get(self.block_offset..)?);
        let table = TableId(fields.u8()?);
        let (shared, rest) = (fields.varint_u32()? as usize, fields.varint_u32()? as usize);
        let value_len = fields.varint_u32()?;
        let suffix = fields.take(rest)?;
        let starts_block = self.block_offset == 0;
        let shares_none = starts_block || table != self.table;
        if shared > self.key.len() || (shares_none && shared != 0) || shared + rest > KEY_BYTES_MAX {
            return None;
        }
        // Keys must ascend: either the table is greater, or the suffix after the shared prefix is.
        let is_first = self.first.is_none();
        let ascends = table > self.table || (table == self.table && self.key[shared..] < *suffix);
        if !is_first && !ascends {
            return None;
        }
        self.table = table;
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        if is_first {
            self.first = Some((table, self.key.clone()));
        }
        let from = self.block.len() - fields.rest().len();
        self.value = match value_len {
            0 => None,
            _ => {
                let value = fields.take(value_len as usize - 1)?;
                decode_value(value)?;
                Some((from, from + value.len()))
            }
        };
        self.block_offset = self.block.len() - fields.rest().len();
        Some(())
    }

    fn check_footer(&self, entries: u32) -> Result<(), StoreError> {
        let mut fields = ByteReader::new(&self.block);
        let is_valid = (|| {
            let magic = fields.take(8)? == RUN_MAGIC && fields.u32()? == RUN_VERSION;
            let counts = fields.u32()? == self.blocks
                && fields.u64()? == self.entries
                && fields.u64()? == self.tombstones
                && entries == 0;
            let first = (TableId(fields.u8()?), fields.bytes()?);
            let last = (TableId(fields.u8()?), fields.bytes()?);
            let keys = match &self.first {
                None => true,
                Some((table, key)) => first == (*table, key) && last == (self.table, &self.key),
            };
            Some(magic && counts && keys && fields.rest().is_empty())
        })();
        let expected = (self.info.entries, self.info.tombstones, self.info.len);
        if is_valid != Some(true) || expected != (self.entries, self.tombstones, self.offset) {
            return Err(self.corruption_error("a run's footer does not match its blocks or the manifest"));
        }
        Ok(())
    }
}

/// A merged view of several runs, which yields the newest entry of each key, ordered by table and key.
pub(crate) struct MergedRuns {
    /// The readers, from newest run to oldest.
    readers: Vec<RunReader>,
    /// The readers that are positioned at an entry, sorted by that entry and then by age, so that the next
    /// one to yield is last.
    order: Vec<usize>,
    /// The prefix of each reader's current key.
    key_prefixes: Vec<u128>,
    /// The reader that holds the current entry.
    current: Option<usize>,
}

impl MergedRuns {
    /// Opens `runs` of `generation`, which must be ordered from oldest to newest.
    pub(crate) fn open(disk: &dyn Disk, generation: u64, runs: &[RunInfo]) -> Result<Self, StoreError> {
        let open = |&info: &RunInfo| RunReader::open(disk, &run_path(generation, info.number), info);
        let mut readers = runs.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        readers.reverse();
        let mut merge = Self {
            order: Vec::with_capacity(readers.len()),
            key_prefixes: vec![0; readers.len()],
            readers,
            current: None,
        };
        for index in 0..merge.readers.len() {
            merge.advance_reader(index)?;
        }
        Ok(merge)
    }

    /// Advances a reader that is not in `order`, and inserts it at its sorted position.
    fn advance_reader(&mut self, index: usize) -> Result<(), StoreError> {
        if !self.readers[index].advance()? {
            return Ok(());
        }
        self.key_prefixes[index] = key_prefix(self.readers[index].current().1);
        let rank = |reader: usize| {
            let (table, key, _) = self.readers[reader].current();
            (table, self.key_prefixes[reader], key, reader)
        };
        // Fast path: if keys were written in order, the same run stays next for a long time.
        let position = match self.order.last() {
            Some(&next) if rank(next) > rank(index) => self.order.len(),
            _ => self.order.partition_point(|&other| rank(other) > rank(index)),
        };
        self.order.insert(position, index);
        Ok(())
    }

    /// Advances to the next key. Returns false after the last one.
    pub(crate) fn advance(&mut self) -> Result<bool, StoreError> {
        if let Some(previous) = self.current.take() {
            // Skip older entries of the same key, which are next in order.
            while let Some(&next) = self.order.last() {
                let (yielded, candidate) = (self.readers[previous].current(), self.readers[next].current());
                if self.key_prefixes[previous] != self.key_prefixes[next]
                    || (yielded.0, yielded.1) != (candidate.0, candidate.1)
                {
                    break;
                }
                self.order.pop();
                self.advance_reader(next)?;
            }
            self.advance_reader(previous)?;
        }
        self.current = self.order.pop();
        Ok(self.current.is_some())
    }

    pub(crate) fn current(&self) -> RowChange<'_> {
        self.readers[self.current.expect("`advance` returned true")].current()
    }
}
