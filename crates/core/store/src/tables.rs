//! The tables: rows by key, the memtable that collects changes, and an incremental hash of each table.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_ids::{LogIndex, Term};

use crate::checkpoint::{FrozenMemtable, PendingCheckpoint};
use crate::config::{METADATA_BYTES_MAX, SEGMENT_BLOCK_BYTES};
use crate::hash::row_hash;
use crate::memtable::{Extent, ExtentChunk, Memtable};
use crate::meter::Meter;
use crate::paged::cache::LeafCache;
use crate::paged::{LEAF_DIRECTORY_BIT, LOST_SEGMENT, LoadedLeaves, PagedTable};
use crate::paged::{MissingLeaf, directory_of};
use crate::record::{RECORD_HEADER_BYTES, encode_head, lengths, record_bytes, weight};
use crate::rows::{TableRows, decode_trusted_value, decode_value, encode_value};
use crate::segment::{Segment, SegmentFactory};
use crate::undo::UndoLog;
use crate::{
    BODY_BYTES_MAX, BodyLocation, KEY_BYTES_MAX, ROW_BYTES_MAX, RecordOwners, RecordStamp, StoreConfig,
    TableId,
};

/// A row and the location of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowRef<'a> {
    pub row: &'a [u8],
    pub body: Option<BodyLocation>,
}

/// The result of looking for a body in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResidentBody {
    Ready(Bytes),
    /// The body is only on disk. [`crate::Store::load`] reads it.
    Cold,
}

/// The memory used by a member's tables, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TablesMemory {
    /// Keys and rows.
    pub index: u64,
    /// The active and frozen memtables.
    pub memtables: u64,
    /// The cache of recently checkpointed bodies.
    pub cache: u64,
    /// The cached leaves of paged tables.
    pub leaves: u64,
}

/// The metadata that a checkpoint records in addition to the tables.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct CheckpointMeta {
    /// The tables reflect every command up to this index, and part of the next one if `metadata` says so.
    pub applied_index: LogIndex,
    pub applied_term: Term,
    /// Opaque data of the member: its membership, cluster version and the cursor of a partly applied command.
    /// At most [`METADATA_BYTES_MAX`] bytes.
    pub metadata: Bytes,
}

/// All tables of one member.
pub struct Tables {
    pub(crate) config: StoreConfig,
    pub(crate) segment_factory: SegmentFactory,
    pub(crate) rows: BTreeMap<TableId, TableRows>,
    pub(crate) hashes: BTreeMap<TableId, u128>,
    /// Every segment that a location may refer to, by internal (file) number.
    pub(crate) segments: BTreeMap<u32, Segment>,
    pub(crate) next_segment_number: u32,
    /// The offset from internal segment numbers, which name files, to the external ones that callers see. It
    /// is 0 until another generation replaces this one, and then grows so that all earlier locations become
    /// invalid.
    pub(crate) segment_base: u32,
    pub(crate) memtable: Memtable,
    /// The segment and offset of the next record, if a segment is open for appending.
    pub(crate) tail: Option<(u32, u32)>,
    /// The current size limit for extending a segment.
    segment_bytes: u32,
    pub(crate) frozen: Option<Arc<FrozenMemtable>>,
    pub(crate) cache: BodyCache,
    /// The paged tables.
    pub(crate) paged: BTreeMap<TableId, PagedTable>,
    pub(crate) leaves: Mutex<LeafCache>,
    /// Redirects from the old locations of repaired records to their new ones, retained for as long as the
    /// old segments exist.
    pub(crate) redirects: BTreeMap<BodyLocation, BodyLocation>,
    pub(crate) next_stamp: RecordStamp,
    pub(crate) undo: UndoLog,
    pub(crate) meter: Meter,
    head_buffer: Vec<u8>,
    pub(crate) value_buffer: Vec<u8>,
    pub(crate) old_value: Vec<u8>,
}

impl Tables {
    pub(crate) fn new(config: StoreConfig, segment_factory: SegmentFactory, segment_base: u32) -> Self {
        Self {
            cache: BodyCache::new(config.body_cache_bytes),
            paged: BTreeMap::new(),
            leaves: Mutex::new(LeafCache::new(config.leaf_cache_bytes)),
            segment_bytes: config.segment_bytes(0),
            config,
            segment_factory,
            rows: BTreeMap::new(),
            hashes: BTreeMap::new(),
            segments: BTreeMap::new(),
            next_segment_number: 0,
            segment_base,
            memtable: Memtable::default(),
            tail: None,
            frozen: None,
            redirects: BTreeMap::new(),
            next_stamp: RecordStamp::default(),
            undo: UndoLog::default(),
            meter: Meter::default(),
            head_buffer: Vec::new(),
            value_buffer: Vec::new(),
            old_value: Vec::new(),
        }
    }

    /// Starts a command. Records appended afterwards are stamped with `index` and numbered from 0. Do not
    /// call it again when resuming the same command after `More`.
    pub fn begin_command(&mut self, index: LogIndex) {
        self.next_stamp = RecordStamp { index, ordinal: 0 };
        if !self.paged.is_empty() {
            self.reset_paged_command_state();
        }
    }

    /// Returns the rows of a table that is entirely in memory. Panics for a paged table, whose reads may need
    /// to load leaves.
    fn unpaged_rows(&self, table: TableId) -> Option<&TableRows> {
        assert!(
            !self.is_paged(table),
            "{table:?} is paged and must be read with `get_row`, `walk` or `count_rows`"
        );
        self.rows.get(&table)
    }

    /// Returns the row of `key`. The table must not be paged.
    #[must_use]
    pub fn get(&self, table: TableId, key: &[u8]) -> Option<RowRef<'_>> {
        let found = self.unpaged_rows(table).and_then(|rows| rows.get(key));
        self.meter.count_row_read(table, key.len() + found.map_or(0, |(_, row)| row.len()));
        let (body, row) = found?;
        Some(RowRef { row, body: self.to_external(body) })
    }

    /// Returns the number of keys in `table`.
    #[must_use]
    pub fn len(&self, table: TableId) -> u64 {
        if self.is_paged(table) {
            return self.paged_len(table);
        }
        self.rows.get(&table).map_or(0, TableRows::len)
    }

    /// Returns the total size of the keys and rows of `table`, which must not be paged. Unlike
    /// [`Self::index_bytes`], it is equal on all members and takes constant time.
    #[must_use]
    pub fn row_bytes(&self, table: TableId) -> u64 {
        self.unpaged_rows(table).map_or(0, TableRows::row_bytes)
    }

    /// Returns the number of keys in `[from, to)` in O(log n). A `to` of `None` means the end of the table.
    #[must_use]
    pub fn count(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> u64 {
        self.meter.count_row_read(table, from.len());
        self.unpaged_rows(table).map_or(0, |rows| rows.count(from, to))
    }

    /// Visits the keys of `[from, to)` in order until `visit` breaks.
    pub fn scan(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>,
    ) {
        self.meter.count_row_read(table, from.len());
        let Some(rows) = self.unpaged_rows(table) else { return };
        rows.scan(from, to, &mut |key, body, row| {
            self.meter.count_row_read(table, key.len() + row.len());
            visit(key, RowRef { row, body: self.to_external(body) })
        });
    }

    /// Visits keys like [`Self::scan`], but in descending order.
    pub fn scan_reverse(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>,
    ) {
        self.meter.count_row_read(table, from.len());
        let Some(rows) = self.unpaged_rows(table) else { return };
        rows.scan_reverse(from, to, &mut |key, body, row| {
            self.meter.count_row_read(table, key.len() + row.len());
            visit(key, RowRef { row, body: self.to_external(body) })
        });
    }

    /// Appends a record whose body is the concatenation of `parts`. The caller must then put a row for each
    /// owner. Owner keys are limited to [`KEY_BYTES_MAX`] and the body to [`BODY_BYTES_MAX`].
    pub fn append(&mut self, owners: RecordOwners<'_>, parts: &[&[u8]]) -> BodyLocation {
        self.meter.count_body_write(parts.iter().map(|part| part.len()).sum());
        let at = self.append_stamped(self.next_stamp, owners, parts);
        self.next_stamp.ordinal += 1;
        self.to_external(Some(at)).expect("a location was passed")
    }

    /// Appends a record with the given stamp, so that a moved or repaired record can keep its original one.
    pub(crate) fn append_stamped(
        &mut self,
        next_stamp: RecordStamp,
        owners: RecordOwners<'_>,
        parts: &[&[u8]],
    ) -> BodyLocation {
        let second_len = owners.second.map_or(0, |(_, key)| key.len());
        assert!(
            owners.first.1.len() <= KEY_BYTES_MAX && second_len <= KEY_BYTES_MAX,
            "an owner's key is too long"
        );
        let body_len: usize = parts.iter().map(|part| part.len()).sum();
        assert!(body_len <= BODY_BYTES_MAX, "a body of {body_len} bytes is too long for a record");
        let body_crc = parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));

        let (number, offset) = self.allocate_record(record_bytes(&owners, body_len));
        let at = BodyLocation { segment: number, offset, len: body_len as u32 };
        let segment = self.segments.get_mut(&number).expect("an open segment is registered");
        assert!(offset >= segment.durable_bytes, "records must be appended after the durable data");
        self.undo.record_weights(number, segment);
        segment.weight_total += weight(at);
        segment.weight_live += weight(at);

        let mut head_buffer = std::mem::take(&mut self.head_buffer);
        encode_head(&mut head_buffer, (segment.file.salt, offset), next_stamp, &owners, body_len, body_crc);
        let extent = match self.memtable.extents.last_mut() {
            Some(last) if last.segment == number => last,
            _ => {
                self.memtable.extents.push(Extent::new(number, offset));
                self.memtable.extents.last_mut().expect("an extent was just pushed")
            }
        };
        assert_eq!(extent.end, offset, "records must be contiguous");
        extent.extend(&head_buffer);
        parts.iter().for_each(|part| extent.extend(part));
        extent.records += 1;
        assert_eq!(
            (extent.end - offset) as usize,
            record_bytes(&owners, body_len),
            "a record must fill exactly the space allocated for it"
        );
        self.tail = Some((number, extent.end));
        self.head_buffer = head_buffer;
        at
    }

    /// Returns the segment and offset for a record of `len` bytes: after the last record if it fits,
    /// otherwise in a new segment.
    fn allocate_record(&mut self, len: usize) -> (u32, u32) {
        if let Some((number, offset)) = self.tail
            && (offset == SEGMENT_BLOCK_BYTES || offset as usize + len <= self.segment_bytes as usize)
        {
            return (number, offset);
        }
        let number = self.next_segment_number;
        self.next_segment_number = number.checked_add(1).expect("there are fewer than 4 billion segments");
        let previous = self.segments.insert(number, Segment::new(self.segment_factory.new_segment(number)));
        assert!(previous.is_none(), "segment numbers must not be reused");
        self.tail = Some((number, SEGMENT_BLOCK_BYTES));
        (number, SEGMENT_BLOCK_BYTES)
    }

    /// Sets a row. `body` must be the location of a record that has this table and key as an owner. For a
    /// paged table, the row must have been read with [`Self::get_row`] since the lock was acquired.
    pub fn put(&mut self, table: TableId, key: &[u8], row: &[u8], body: Option<BodyLocation>) {
        assert!(key.len() <= KEY_BYTES_MAX && row.len() <= ROW_BYTES_MAX, "key or row is too long");
        self.meter.count_row_write(table, key.len() + row.len());
        let internal =
            body.map(|at| self.to_internal(at).expect("the location belongs to the current generation"));
        if self.is_paged(table) {
            self.put_paged(table, key, row, internal, &LoadedLeaves::new());
        } else {
            self.set_in_memory(table, key, row, internal);
        }
    }

    /// Sets a key in the in-memory part of a table. If that replaces a value, stores the previous one in
    /// `old_value` and returns true.
    pub(crate) fn set_in_memory(
        &mut self,
        table: TableId,
        key: &[u8],
        row: &[u8],
        internal: Option<BodyLocation>,
    ) -> bool {
        let rows = self.rows.entry(table).or_insert_with(|| {
            self.undo.record_new_table(table);
            TableRows::default()
        });
        let hash = self.hashes.entry(table).or_default();
        encode_value(&mut self.value_buffer, internal, row);
        let replaced = rows.insert(key, &self.value_buffer, &mut self.old_value);
        self.undo.record_row(table, key, replaced.then_some(&self.old_value[..]));
        if replaced {
            *hash = hash.wrapping_sub(row_hash(key, decode_trusted_value(&self.old_value).1));
        }
        *hash = hash.wrapping_add(row_hash(key, row));
        self.memtable.changes.push(table, key, Some(&self.value_buffer));
        replaced
    }

    /// Removes a row, and returns false if it did not exist. The caller must [`Self::retire`] a body that no
    /// row needs any more. For a paged table, the row must have been read with [`Self::get_row`] since the
    /// lock was acquired.
    pub fn remove(&mut self, table: TableId, key: &[u8]) -> bool {
        self.meter.count_row_write(table, key.len());
        if self.is_paged(table) { self.remove_paged(table, key) } else { self.remove_in_memory(table, key) }
    }

    /// Removes a key from the in-memory part of a table and stores its value in `old_value`.
    pub(crate) fn remove_in_memory(&mut self, table: TableId, key: &[u8]) -> bool {
        let Some(rows) = self.rows.get_mut(&table) else { return false };
        if !rows.remove(key, &mut self.old_value) {
            return false;
        }
        self.undo.record_row(table, key, Some(&self.old_value));
        let hash = self.hashes.entry(table).or_default();
        *hash = hash.wrapping_sub(row_hash(key, decode_trusted_value(&self.old_value).1));
        self.memtable.changes.push(table, key, None);
        true
    }

    /// Points a row at another record. The row's bytes, and thus the table's hash, do not change. The caller
    /// must have found the row, using the leaves in `loaded` for a paged table.
    pub(crate) fn repoint(&mut self, table: TableId, key: &[u8], to: BodyLocation, loaded: &LoadedLeaves) {
        if self.is_paged(table) {
            let found = self.get_row_with(table, key, loaded).expect("the caller loaded the row's leaf");
            let row = found.expect("the caller found the row").row;
            return self.put_paged(table, key, &row, Some(to), loaded);
        }
        let rows = self.rows.get_mut(&table).expect("the caller found the row");
        let (_, row) = rows.get(key).expect("the caller found the row");
        encode_value(&mut self.value_buffer, Some(to), row);
        rows.insert(key, &self.value_buffer, &mut self.old_value);
        if table.0 & LEAF_DIRECTORY_BIT != 0
            && let Some((Some(from), _)) = decode_value(&self.old_value)
        {
            self.leaf_cache().relocate(from, to);
        }
        self.memtable.changes.push(table, key, Some(&self.value_buffer));
    }

    /// Returns whether the row of `table` and `key` points to the internal location `at`.
    pub(crate) fn points_at(
        &self,
        table: TableId,
        key: &[u8],
        at: BodyLocation,
        loaded: &LoadedLeaves,
    ) -> Result<bool, MissingLeaf> {
        if self.is_paged(table) {
            if crate::mutants::planted!(IgnoreLeaves) {
                return Ok(self.rows.get(&table).is_some_and(|rows| rows.get(key).is_some()));
            }
            let found = self.get_row_with(table, key, loaded)?;
            return Ok(found.and_then(|row| row.body) == self.to_external(Some(at)));
        }
        let found = self.rows.get(&table).and_then(|rows| rows.get(key));
        Ok(found.is_some_and(|(body, _)| body == Some(at)))
    }

    /// Reports that no row points to `body` any more, so that its space can be reclaimed.
    pub fn retire(&mut self, body: BodyLocation) {
        let Some(at) = self.to_internal(body) else { return };
        self.retire_internal(at);
    }

    pub(crate) fn retire_internal(&mut self, at: BodyLocation) {
        if let Some(segment) = self.segments.get_mut(&at.segment) {
            self.undo.record_weights(at.segment, segment);
            segment.weight_live = segment.weight_live.saturating_sub(weight(at));
        }
    }

    /// Returns a body if it is in memory.
    #[must_use]
    pub fn body(&self, at: BodyLocation) -> ResidentBody {
        self.meter.count_body_read(at);
        match self.resolve_location(at).and_then(|at| self.resident_body(at)) {
            Some(bytes) => ResidentBody::Ready(bytes),
            None => {
                self.meter.record_cold_body(at);
                ResidentBody::Cold
            }
        }
    }

    /// Returns the multiset hash of the keys and rows of `table`, excluding body locations. Equal tables have
    /// equal hashes.
    #[must_use]
    pub fn hash(&self, table: TableId) -> u128 {
        self.hash_in_memory(table).wrapping_add(self.leaf_rows_hash(table))
    }

    /// Returns the hash of the in-memory rows stored under `table`.
    fn hash_in_memory(&self, table: TableId) -> u128 {
        self.hashes.get(&table).copied().unwrap_or(0)
    }

    /// Recomputes the hash of `table` from the data in memory, in O(n). The result equals [`Self::hash`]
    /// unless memory is corrupt.
    #[must_use]
    pub fn rehash(&self, table: TableId) -> u128 {
        let mut hash = if self.is_paged(table) { self.recompute_leaf_rows_hash(table) } else { 0 };
        let Some(rows) = self.rows.get(&table) else { return hash };
        rows.scan(b"", None, &mut |key, _, row| {
            hash = hash.wrapping_add(row_hash(key, row));
            ControlFlow::Continue(())
        });
        hash
    }

    /// Returns the memory used by the index of `table`, in bytes.
    #[must_use]
    pub fn index_bytes(&self, table: TableId) -> usize {
        let bytes_of = |table| self.rows.get(&table).map_or(0, TableRows::memory_bytes);
        bytes_of(table) + if self.is_paged(table) { bytes_of(directory_of(table)) } else { 0 }
    }

    /// Returns the memory used by all tables. Costs as much as calling [`Self::index_bytes`] for each.
    #[must_use]
    pub fn memory(&self) -> TablesMemory {
        let frozen = self.frozen.as_ref().map_or(0, |frozen| frozen.memtable.memory_bytes());
        TablesMemory {
            index: (self.rows.values().map(TableRows::memory_bytes).sum::<usize>()
                + self.paged_memory_bytes()) as u64,
            memtables: self.memtable.memory_bytes() + frozen,
            cache: self.cache.chunks.values().map(|chunk| chunk.memory_bytes()).sum(),
            leaves: self.leaf_cache().bytes(),
        }
    }

    /// Returns the IDs of all tables that have ever been written.
    pub fn table_ids(&self) -> impl Iterator<Item = TableId> + '_ {
        let is_directory = |table: TableId| self.is_paged(TableId(table.0 ^ LEAF_DIRECTORY_BIT));
        self.rows
            .keys()
            .copied()
            .filter(move |&table| table.0 & LEAF_DIRECTORY_BIT == 0 || !is_directory(table))
    }

    /// Returns the total size of all records and the size of the live ones.
    #[must_use]
    pub fn record_bytes(&self) -> (u64, u64) {
        let sum = |weight: fn(&Segment) -> u64| self.segments.values().map(weight).sum();
        (sum(|segment| segment.weight_total), sum(|segment| segment.weight_live))
    }

    /// Returns whether the segments hold more than twice their live data, ignoring vacated segments.
    pub(crate) fn is_mostly_dead(&self) -> bool {
        let remaining = || self.segments.values().filter(|segment| !segment.vacated);
        let total: u64 = remaining().map(|segment| segment.weight_total).sum();
        total > 2 * remaining().map(|segment| segment.weight_live).sum::<u64>()
    }

    /// Returns the size of the active memtable.
    #[must_use]
    pub fn memtable_bytes(&self) -> u64 {
        self.memtable.bytes()
    }

    /// Returns the number of bytes that can be added before the memory budget is exhausted, either for
    /// memtables or for paged rows that have not been folded into leaves. At 0 no new writes should be
    /// admitted, but committed entries are still applied.
    #[must_use]
    pub fn memtable_free_bytes(&self) -> u64 {
        let memtable_bytes = self.memtable_capacity_left();
        if self.paged.is_empty() {
            return memtable_bytes;
        }
        memtable_bytes.min(self.config.pending_bytes_max.saturating_sub(self.pending_bytes()))
    }

    /// Returns the free capacity of the memtables alone. Background work that frees memory uses this limit.
    pub(crate) fn memtable_capacity_left(&self) -> u64 {
        let free_memtables = if self.frozen.is_some() { 1 } else { 2 };
        (free_memtables * self.config.memtable_bytes_max).saturating_sub(self.memtable.bytes())
    }

    /// Returns whether it is time to call [`Self::freeze`].
    #[must_use]
    pub fn needs_freeze(&self) -> bool {
        self.frozen.is_none() && self.memtable.bytes() >= self.config.memtable_bytes_max
    }

    /// Freezes the memtable for [`crate::Store::checkpoint`] and starts a new one, which takes microseconds.
    /// Call it between commands, or between slices if `meta.metadata` holds the cursor. Returns `None` while
    /// the previous frozen memtable is not durable yet.
    pub fn freeze(&mut self, meta: CheckpointMeta) -> Option<PendingCheckpoint> {
        assert!(meta.metadata.len() <= METADATA_BYTES_MAX, "the metadata of a checkpoint is too long");
        assert!(!self.undo.is_open(), "a step must end before the memtable is frozen");
        if self.frozen.is_some() {
            return None;
        }
        let memtable = std::mem::take(&mut self.memtable);
        self.segment_bytes = self.config.segment_bytes(self.record_bytes().1);
        if let Some((number, _)) = self.tail {
            let last = memtable.extents.last();
            if let Some(last) = last.filter(|last| last.segment == number) {
                self.tail = Some((number, last.padded_end()));
            }
        }
        let frozen = Arc::new(FrozenMemtable {
            generation: self.segment_factory.generation,
            meta,
            memtable,
            tables: self
                .rows
                .iter()
                .map(|(&table, rows)| (table, (self.hash_in_memory(table), rows.len())))
                .collect(),
            paged: self.paged.keys().copied().filter(|table| self.rows.contains_key(table)).collect(),
            weights: self.segments.iter().map(|(&n, s)| (n, (s.weight_total, s.weight_live))).collect(),
            next_segment_number: self.next_segment_number,
        });
        self.frozen = Some(frozen.clone());
        Some(PendingCheckpoint(frozen))
    }

    /// Converts an internal location to the external form that callers see.
    pub(crate) fn to_external(&self, at: Option<BodyLocation>) -> Option<BodyLocation> {
        at.map(|at| match at.segment {
            LOST_SEGMENT => at,
            _ => BodyLocation { segment: at.segment + self.segment_base, ..at },
        })
    }

    /// Converts an external location to an internal one. Returns `None` for a location of an earlier
    /// generation.
    pub(crate) fn to_internal(&self, at: BodyLocation) -> Option<BodyLocation> {
        if at.segment == LOST_SEGMENT {
            return Some(at);
        }
        at.segment.checked_sub(self.segment_base).map(|segment| BodyLocation { segment, ..at })
    }

    /// Returns the current internal location of the record at `at`. Unlike [`Self::to_internal`], it follows
    /// the redirects of repaired records.
    pub(crate) fn resolve_location(&self, at: BodyLocation) -> Option<BodyLocation> {
        let mut at = self.to_internal(at)?;
        while let Some(&to) = self.redirects.get(&at) {
            at = to;
        }
        Some(at)
    }

    fn chunk_at(&self, segment: u32, offset: u32) -> Option<&ExtentChunk> {
        let frozen = self.frozen.iter().flat_map(|frozen| &frozen.memtable.extents);
        let mut extents = self.memtable.extents.iter().chain(frozen);
        let within =
            |extent: &&Extent| extent.segment == segment && (extent.start..extent.end).contains(&offset);
        match extents.find(within) {
            Some(extent) => extent.chunk_at(offset),
            None => self.cache.chunk_at(segment, offset),
        }
    }

    /// Appends the `len` bytes at `offset` to `out`, if all of them are in memory.
    fn copy_resident_bytes(
        &self,
        segment: u32,
        mut offset: u32,
        mut len: usize,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        while len > 0 {
            let chunk = self.chunk_at(segment, offset)?;
            let rest = chunk.filled().get((offset - chunk.start) as usize..)?;
            let part = &rest[..rest.len().min(len)];
            if part.is_empty() {
                return None;
            }
            out.extend_from_slice(part);
            offset += part.len() as u32;
            len -= part.len();
        }
        Some(())
    }

    pub(crate) fn resident_body(&self, at: BodyLocation) -> Option<Bytes> {
        let chunk = self.chunk_at(at.segment, at.offset)?;
        let record = chunk.filled().get((at.offset - chunk.start) as usize..)?;
        if let Some(lengths) = record.get(..RECORD_HEADER_BYTES).and_then(lengths)
            && let Some(body) = record.get(lengths.head..lengths.head + lengths.body)
        {
            return (lengths.body == at.len as usize).then(|| Bytes::copy_from_slice(body));
        }
        // The record spans several chunks.
        let mut header = Vec::with_capacity(RECORD_HEADER_BYTES);
        self.copy_resident_bytes(at.segment, at.offset, RECORD_HEADER_BYTES, &mut header)?;
        let lengths = lengths(&header).filter(|lengths| lengths.body == at.len as usize)?;
        let mut body = Vec::with_capacity(lengths.body);
        self.copy_resident_bytes(at.segment, at.offset + lengths.head as u32, lengths.body, &mut body)?;
        Some(Bytes::from(body))
    }

    /// Returns the head (header and keys) of a record that is in memory.
    pub(crate) fn resident_head(&self, at: BodyLocation) -> Option<Vec<u8>> {
        let mut head_buffer = Vec::with_capacity(RECORD_HEADER_BYTES);
        self.copy_resident_bytes(at.segment, at.offset, RECORD_HEADER_BYTES, &mut head_buffer)?;
        let rest = lengths(&head_buffer)?.head - RECORD_HEADER_BYTES;
        self.copy_resident_bytes(at.segment, at.offset + RECORD_HEADER_BYTES as u32, rest, &mut head_buffer)?;
        Some(head_buffer)
    }
}

/// A cache of the bodies of the most recent checkpoints. They are likely to be read, and were written without
/// the page cache.
pub(crate) struct BodyCache {
    bytes_max: u64,
    bytes: u64,
    chunks: BTreeMap<(u32, u32), Arc<ExtentChunk>>,
    eviction_queue: VecDeque<(u32, u32)>,
}

impl BodyCache {
    fn new(bytes_max: u64) -> Self {
        Self { bytes_max, bytes: 0, chunks: BTreeMap::new(), eviction_queue: VecDeque::new() }
    }

    fn chunk_at(&self, segment: u32, offset: u32) -> Option<&ExtentChunk> {
        let (&(found_segment, start), chunk) = self.chunks.range(..=(segment, offset)).next_back()?;
        let contains_offset = found_segment == segment && ((offset - start) as usize) < chunk.filled;
        contains_offset.then_some(chunk.as_ref())
    }

    /// Adds chunks, each with its segment number, and evicts the oldest ones beyond the limit.
    pub(crate) fn add(&mut self, chunks: Vec<(u32, Arc<ExtentChunk>)>) {
        for (segment, chunk) in chunks {
            let at = (segment, chunk.start);
            self.bytes += cached_bytes(&chunk);
            self.chunks.insert(at, chunk);
            self.eviction_queue.push_back(at);
        }
        while self.bytes > self.bytes_max {
            let Some(key) = self.eviction_queue.pop_front() else { return };
            let chunk = self.chunks.remove(&key).expect("every chunk is queued once");
            self.bytes -= cached_bytes(&chunk);
        }
    }
}

fn cached_bytes(chunk: &ExtentChunk) -> u64 {
    if crate::mutants::planted!(CacheUntrimmedChunks) {
        chunk.blocks().len() as u64
    } else {
        chunk.memory_bytes()
    }
}
