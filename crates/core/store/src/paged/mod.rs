//! Paged tables, which can be larger than memory.
//!
//! The rows of a paged table T are stored in *leaves*, each of which is the body of one record. Memory holds
//! a directory of the leaves, a cache of recently read leaves, and the rows that changed since their leaf was
//! written. The directory and the changed rows are stored in ordinary tables, so checkpoints, runs, segments,
//! rewriting, transfer and scrubbing need no special cases:
//!
//! - T itself holds the *pending* rows, which have been put but are not in a leaf yet.
//! - T + [`LEAF_DIRECTORY_BIT`] belongs to the store and has two kinds of keys. `0, first key` describes a
//!   leaf: its record, its number of rows, the sum of their hashes and its last key. `1, key` marks the
//!   leaf's row for `key` as *superseded*, that is, removed or overwritten, and stores that row's hash.
//!
//! Folding ([`fold`]) writes pending rows into leaves in the background. It changes no row, count or hash of
//! the table.
//!
//! Invariants:
//!
//! - The rows of T are the pending rows plus the rows in leaves that are not superseded. No key is in both
//!   sets.
//! - Only keys that are in a leaf are marked as superseded.
//! - A leaf covers the keys from its first key up to the next leaf's first key. Its first key is that of its
//!   first row.
//! - `sums` holds the row count of each leaf, in key order.

mod blocking;
pub(crate) mod cache;
mod fold;
pub(crate) mod leaf;
pub(crate) mod read;
pub(crate) mod repair;
mod sums;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, MutexGuard, PoisonError};

pub use fold::FoldStep;
pub(crate) use fold::{FoldCursor, PreparedFold};
pub use read::{MissingLeaf, OwnedRow};

use crate::hash::row_hash;
use crate::{BodyLocation, ROW_BYTES_MAX, RecordOwners, RecordStamp, TableId, Tables};
use cache::LeafCache;
use leaf::Leaf;
use quorate_codec::{ByteReader, put_varint};
use sums::PrefixSums;

/// The maximum size of a key in a paged table.
pub const PAGED_KEY_BYTES_MAX: usize = 512;
/// The bit that marks a table ID as a leaf directory, which belongs to the store.
pub(crate) const LEAF_DIRECTORY_BIT: u8 = 0x80;
const LEAF_KEY_PREFIX: u8 = 0;
const SUPERSEDED_KEY_PREFIX: u8 = 1;
/// The approximate memory used by a superseded marker, excluding its key.
const SUPERSEDED_BYTES: u64 = 32;
/// The segment number of a body whose location was lost with a corrupt leaf. Such a body must be fetched from
/// a peer.
pub(crate) const LOST_SEGMENT: u32 = u32::MAX;

// A leaf's directory row contains its last key, and must fit within the row size limit.
const _: () = assert!(PAGED_KEY_BYTES_MAX + 4 + 16 + 5 <= ROW_BYTES_MAX);

/// The leaves that one operation has loaded, by location. They stay available to it regardless of cache
/// eviction.
pub(crate) type LoadedLeaves = BTreeMap<BodyLocation, Arc<Leaf>>;

/// The bookkeeping of one paged table.
#[derive(Default)]
pub(crate) struct PagedTable {
    sums: PrefixSums,
    superseded_count: u64,
    /// The sum of the hashes of all rows in leaves that are not superseded.
    leaf_rows_hash: u128,
    /// The approximate size of the pending rows and superseded markers.
    pub(crate) pending_bytes: u64,
    /// The keys that the current command removed and that are in no leaf. The command can put them again
    /// without loading a leaf.
    absent: BTreeSet<Vec<u8>>,
}

/// The fields of a [`PagedTable`] that puts and removals change.
#[derive(Clone, Copy)]
pub(crate) struct PagedCounters {
    superseded_count: u64,
    leaf_rows_hash: u128,
    pending_bytes: u64,
}

pub(crate) fn directory_of(table: TableId) -> TableId {
    TableId(table.0 | LEAF_DIRECTORY_BIT)
}

pub(crate) fn leaf_key(first: &[u8]) -> Vec<u8> {
    [&[LEAF_KEY_PREFIX], first].concat()
}

fn superseded_key(key: &[u8]) -> Vec<u8> {
    [&[SUPERSEDED_KEY_PREFIX], key].concat()
}

/// The directory's description of a leaf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeafRef {
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    pub(crate) at: BodyLocation,
    pub(crate) rows: u32,
    pub(crate) hash: u128,
}

impl LeafRef {
    /// Encodes the directory row for `leaf`.
    fn encode_row(leaf: &Leaf) -> Vec<u8> {
        let (first, last) = (leaf.key(0), leaf.key(leaf.rows() - 1));
        let shared = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        let mut row = Vec::with_capacity(32);
        row.extend_from_slice(&(leaf.rows() as u32).to_le_bytes());
        row.extend_from_slice(&leaf.hash().to_le_bytes());
        put_varint(&mut row, shared as u64);
        row.extend_from_slice(&last[shared..]);
        row
    }

    fn decode(key: &[u8], at: Option<BodyLocation>, row: &[u8]) -> Option<Self> {
        let first = key.strip_prefix(&[LEAF_KEY_PREFIX])?;
        let mut fields = ByteReader::new(row);
        let (rows, hash, shared) = (fields.u32()?, fields.u128()?, fields.varint_u32()? as usize);
        let last = [first.get(..shared)?, fields.rest()].concat();
        let is_valid = rows > 0 && first.len() <= PAGED_KEY_BYTES_MAX && *first <= *last;
        is_valid.then_some(Self { first: first.to_vec(), last, at: at?, rows, hash })
    }

    /// Returns whether `leaf` matches this directory entry.
    pub(crate) fn matches(&self, leaf: &Leaf) -> bool {
        (self.rows as usize, self.hash) == (leaf.rows(), leaf.hash()) && leaf.key(0) == self.first
    }
}

impl PagedTable {
    fn add_leaf(&mut self, position: usize, rows: u32, hash: u128) {
        self.sums.insert(position, rows);
        self.leaf_rows_hash = self.leaf_rows_hash.wrapping_add(hash);
    }

    /// Returns the memory used in addition to the underlying tables.
    fn memory_bytes(&self) -> usize {
        self.sums.memory_bytes()
    }
}

impl Tables {
    /// Returns whether `table` is paged. Its rows are read with [`Self::get_row`], [`Self::walk`],
    /// [`Self::count_rows`] and [`Self::nth`], which may report a leaf that must be loaded first.
    #[must_use]
    pub fn is_paged(&self, table: TableId) -> bool {
        !self.paged.is_empty() && self.paged.contains_key(&table)
    }

    pub(crate) fn leaf_cache(&self) -> MutexGuard<'_, LeafCache> {
        self.leaves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resets the per-command state when the next command begins.
    pub(crate) fn reset_paged_command_state(&mut self) {
        self.leaf_cache().release_held();
        self.paged.values_mut().filter(|paged| !paged.absent.is_empty()).for_each(|p| p.absent.clear());
    }

    /// Returns the paged table and the leaf that a directory row describes, or `None` for any other kind of
    /// row.
    pub(crate) fn leaf_ref_for_row(&self, table: TableId, key: &[u8]) -> Option<(TableId, LeafRef)> {
        let base = TableId(table.0 & !LEAF_DIRECTORY_BIT);
        let first = key
            .strip_prefix(&[LEAF_KEY_PREFIX])
            .filter(|_| table.0 & LEAF_DIRECTORY_BIT != 0 && self.is_paged(base))?;
        self.leaf_containing(base, first)
            .filter(|leaf_ref| leaf_ref.first == first)
            .map(|leaf_ref| (base, leaf_ref))
    }

    /// Returns the number of rows in a paged table.
    pub(crate) fn paged_len(&self, table: TableId) -> u64 {
        let paged = &self.paged[&table];
        let pending = self.rows.get(&table).map_or(0, crate::rows::TableRows::len);
        (paged.sums.total() + pending).saturating_sub(paged.superseded_count)
    }

    /// Returns the sum of the hashes of a paged table's rows that are in leaves and not superseded.
    pub(crate) fn leaf_rows_hash(&self, table: TableId) -> u128 {
        if self.paged.is_empty() { 0 } else { self.paged.get(&table).map_or(0, |paged| paged.leaf_rows_hash) }
    }

    /// Recomputes [`Self::leaf_rows_hash`] from the directory.
    pub(crate) fn recompute_leaf_rows_hash(&self, table: TableId) -> u128 {
        let mut hash = 0u128;
        let Some(directory) = self.rows.get(&directory_of(table)) else { return 0 };
        directory.scan(b"", None, &mut |key, body, row| {
            match LeafRef::decode(key, body, row) {
                Some(leaf_ref) => hash = hash.wrapping_add(leaf_ref.hash),
                None => {
                    hash = hash.wrapping_sub(
                        superseded_hash(row).expect("the directory was validated when the store was opened"),
                    )
                }
            }
            ControlFlow::Continue(())
        });
        hash
    }

    /// Returns the size of the changes that are waiting to be folded, summed over all paged tables.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.paged.values().map(|paged| paged.pending_bytes).sum()
    }

    /// Returns the memory that paged tables use in addition to their underlying tables.
    pub(crate) fn paged_memory_bytes(&self) -> usize {
        self.paged.values().map(PagedTable::memory_bytes).sum()
    }

    fn record_paged_counters(&mut self, table: TableId) {
        let PagedTable { superseded_count, leaf_rows_hash, pending_bytes, .. } = self.paged[&table];
        let counters = PagedCounters { superseded_count, leaf_rows_hash, pending_bytes };
        self.undo.record_paged_counters(table, counters);
    }

    pub(crate) fn restore_paged_counters(&mut self, table: TableId, counters: PagedCounters) {
        let paged = self.paged.get_mut(&table).expect("the table is paged");
        paged.superseded_count = counters.superseded_count;
        paged.leaf_rows_hash = counters.leaf_rows_hash;
        paged.pending_bytes = counters.pending_bytes;
        // A restored row may be folded into a leaf, and is then no longer absent from the leaves.
        paged.absent.clear();
    }

    /// Sets or removes a row of a paged table without reading its leaf. `old` must be the key's current row,
    /// or `None` if it has none; otherwise the table's hash is wrong and the next fold panics. Neither row
    /// may have a body.
    pub fn replace(&mut self, table: TableId, key: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        let row = new.unwrap_or_default();
        assert!(key.len() <= PAGED_KEY_BYTES_MAX && row.len() <= ROW_BYTES_MAX, "key or row is too long");
        self.meter.count_row_write(table, key.len() + row.len());
        self.record_paged_counters(table);
        // A row that exists and is not pending is in a leaf.
        if let Some(old) = old.filter(|_| !self.is_pending(table, key)) {
            self.set_superseded(table, key, Some(row_hash(key, old)));
        }
        match new {
            Some(row) => self.set_pending(table, key, row, None),
            None => drop(self.unset_pending(table, key)),
        }
    }

    pub(crate) fn put_paged(
        &mut self,
        table: TableId,
        key: &[u8],
        row: &[u8],
        body: Option<BodyLocation>,
        loaded: &LoadedLeaves,
    ) {
        assert!(key.len() <= PAGED_KEY_BYTES_MAX, "a key of a paged table is too long");
        self.record_paged_counters(table);
        if !self.is_pending(table, key) && !self.is_superseded(table, key) {
            let leaf_row = self.find_in_leaves(table, key, loaded);
            if let Some((_, old)) =
                leaf_row.expect("the row was read before it is changed, so its leaf is loaded")
            {
                self.set_superseded(table, key, Some(row_hash(key, &old)));
            }
        }
        self.set_pending(table, key, row, body);
    }

    pub(crate) fn remove_paged(&mut self, table: TableId, key: &[u8]) -> bool {
        self.record_paged_counters(table);
        let was_pending = self.unset_pending(table, key);
        if self.is_superseded(table, key) {
            return was_pending;
        }
        if was_pending {
            self.paged.get_mut(&table).expect("the table is paged").absent.insert(key.to_vec());
            return true;
        }
        let leaf_row = self.find_in_leaves(table, key, &LoadedLeaves::new());
        let Some((_, old)) = leaf_row.expect("the row was read before it is changed, so its leaf is loaded")
        else {
            return false;
        };
        self.set_superseded(table, key, Some(row_hash(key, &old)));
        true
    }

    fn is_pending(&self, table: TableId, key: &[u8]) -> bool {
        self.rows.get(&table).is_some_and(|rows| rows.get(key).is_some())
    }

    fn is_superseded(&self, table: TableId, key: &[u8]) -> bool {
        self.paged[&table].superseded_count > 0
            && self
                .rows
                .get(&directory_of(table))
                .is_some_and(|rows| rows.get(&superseded_key(key)).is_some())
    }

    fn set_pending(&mut self, table: TableId, key: &[u8], row: &[u8], body: Option<BodyLocation>) {
        let replaced = self.set_in_memory(table, key, row, body);
        let (new, old) = (self.value_buffer.len() as u64, self.old_value.len() as u64);
        let paged = self.paged.get_mut(&table).expect("the table is paged");
        paged.pending_bytes += if replaced { new } else { new + key.len() as u64 };
        paged.pending_bytes -= if replaced { old } else { 0 };
    }

    fn unset_pending(&mut self, table: TableId, key: &[u8]) -> bool {
        let removed = self.remove_in_memory(table, key);
        if removed {
            let bytes = (key.len() + self.old_value.len()) as u64;
            self.paged.get_mut(&table).expect("the table is paged").pending_bytes -= bytes;
        }
        removed
    }

    /// Marks the leaf's row for `key` as superseded, recording its `hash`, or clears the marker if `hash` is
    /// `None`.
    fn set_superseded(&mut self, table: TableId, key: &[u8], hash: Option<u128>) {
        let (directory, marker_key) = (directory_of(table), superseded_key(key));
        let before = if self.remove_in_memory(directory, &marker_key) {
            Some(
                superseded_hash(crate::rows::decode_trusted_value(&self.old_value).1)
                    .expect("a superseded marker holds a hash"),
            )
        } else {
            None
        };
        if let Some(hash) = hash {
            self.set_in_memory(directory, &marker_key, &hash.to_le_bytes(), None);
        }
        let bytes = key.len() as u64 + SUPERSEDED_BYTES;
        let paged = self.paged.get_mut(&table).expect("the table is paged");
        if let Some(before) = before {
            paged.superseded_count -= 1;
            paged.leaf_rows_hash = paged.leaf_rows_hash.wrapping_add(before);
            paged.pending_bytes -= bytes;
        }
        if let Some(hash) = hash {
            paged.superseded_count += 1;
            paged.leaf_rows_hash = paged.leaf_rows_hash.wrapping_sub(hash);
            paged.pending_bytes += bytes;
        }
    }

    /// Returns the position among the leaves at which a leaf that starts with `first` is, or would be
    /// inserted.
    fn leaf_position(&self, table: TableId, first: &[u8]) -> usize {
        let before = |rows: &crate::rows::TableRows| rows.count(&[LEAF_KEY_PREFIX], Some(&leaf_key(first)));
        self.rows.get(&directory_of(table)).map_or(0, before) as usize
    }

    /// Replaces the leaves `old` with `new`. The caller must update the pending rows and superseded markers.
    fn replace_leaves(&mut self, table: TableId, old: &[LeafRef], new: &[Arc<Leaf>]) {
        let directory = directory_of(table);
        let mut cached = None;
        for leaf_ref in old {
            let position = self.leaf_position(table, &leaf_ref.first);
            let paged = self.paged.get_mut(&table).expect("the table is paged");
            assert_eq!(
                paged.sums.remove(position),
                leaf_ref.rows,
                "the row count in `sums` must match the leaf"
            );
            paged.leaf_rows_hash = paged.leaf_rows_hash.wrapping_sub(leaf_ref.hash);
            assert!(
                self.remove_in_memory(directory, &leaf_key(&leaf_ref.first)),
                "an old leaf must be in the directory"
            );
            self.retire_internal(leaf_ref.at);
            cached = self.leaf_cache().remove(leaf_ref.at).or(cached);
        }
        for leaf in new {
            let first = leaf.key(0);
            let key = leaf_key(&first);
            // A leaf has no stamp, because no command wrote it. Other members store the same rows in
            // different leaves.
            let owners = RecordOwners { first: (directory, &key), second: None };
            let at = self.append_stamped(RecordStamp::default(), owners, &[leaf.bytes()]);
            assert!(
                !self.set_in_memory(directory, &key, &LeafRef::encode_row(leaf), Some(at)),
                "leaves must have distinct first keys"
            );
            let position = self.leaf_position(table, &first);
            let paged = self.paged.get_mut(&table).expect("the table is paged");
            paged.add_leaf(position, leaf.rows() as u32, leaf.hash());
            if let Some(old) = cached.as_ref().filter(|_| crate::mutants::planted!(ReadOldLeaf)) {
                self.leaf_cache().insert(at, old.clone(), false);
            } else if cached.is_some() || old.is_empty() {
                self.leaf_cache().insert(at, leaf.clone(), false);
            }
        }
    }

    /// Rebuilds the bookkeeping of the paged tables after their rows were loaded. Returns `None` if the rows
    /// are inconsistent.
    pub(crate) fn open_paged(&mut self, tables: impl IntoIterator<Item = TableId>) -> Option<()> {
        for table in tables {
            let mut paged = PagedTable::default();
            if let Some(rows) = self.rows.get(&table) {
                let mut keys_are_valid = true;
                rows.scan(b"", None, &mut |key, body, row| {
                    keys_are_valid &= key.len() <= PAGED_KEY_BYTES_MAX;
                    crate::rows::encode_value(&mut self.value_buffer, body, row);
                    paged.pending_bytes += (key.len() + self.value_buffer.len()) as u64;
                    ControlFlow::Continue(())
                });
                if !keys_are_valid {
                    return None;
                }
            }
            if let Some(rows) = self.rows.get(&directory_of(table)) {
                paged.load_directory(rows)?;
            }
            self.paged.insert(table, paged);
        }
        Some(())
    }
}

impl PagedTable {
    fn load_directory(&mut self, directory: &crate::rows::TableRows) -> Option<()> {
        let mut last: Option<Vec<u8>> = None;
        let mut is_valid = true;
        directory.scan(b"", None, &mut |key, body, row| {
            let row_is_valid = match LeafRef::decode(key, body, row) {
                Some(leaf_ref) if last.as_ref().is_none_or(|last| *last < leaf_ref.first) => {
                    self.add_leaf(self.sums.len(), leaf_ref.rows, leaf_ref.hash);
                    last = Some(leaf_ref.last);
                    true
                }
                Some(_) => false,
                None => match (key.strip_prefix(&[SUPERSEDED_KEY_PREFIX]), superseded_hash(row)) {
                    (Some(key), Some(hash)) if key.len() <= PAGED_KEY_BYTES_MAX => {
                        self.superseded_count += 1;
                        self.leaf_rows_hash = self.leaf_rows_hash.wrapping_sub(hash);
                        self.pending_bytes += key.len() as u64 + SUPERSEDED_BYTES;
                        true
                    }
                    _ => false,
                },
            };
            is_valid &= row_is_valid;
            if row_is_valid { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        (is_valid && self.superseded_count <= self.sums.total()).then_some(())
    }
}

fn superseded_hash(row: &[u8]) -> Option<u128> {
    row.try_into().ok().map(u128::from_le_bytes)
}
