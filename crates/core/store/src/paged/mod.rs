//! Paged tables: tables larger than memory.
//!
//! The rows of a paged table T lie in *leaves*, each the body of one record. In memory are a directory of the leaves,
//! leaves that were read lately, and the rows that changed since their leaf was written. All of that stands in ordinary
//! tables, so that checkpoints, runs, segments, rewriting, transfer and scrubbing treat it as they treat anything:
//!
//! - T itself has the *pending* rows: put, and not in a leaf yet.
//! - T + [`DIRECTORY`], which belongs to the store, has two kinds of keys. `0, first key` is a leaf: its record, how many
//!   rows it has, the sum of their hashes, its last key. `1, key` says that the row of `key` in a leaf is *superseded*:
//!   removed, or put again; with its hash.
//!
//! Folding ([`fold`]) writes pending rows into leaves, in the background; no row, count or hash of the table changes by it.
//! What holds between the parts:
//!
//! - the rows of T are the pending ones, and those of the leaves that are not superseded; no key is in both;
//! - only keys that are in a leaf are superseded;
//! - a leaf has the rows from its first key up to the next leaf's; its first key is that of its first row;
//! - `sums` has the number of rows of each leaf, in their order.

pub(crate) mod cache;
mod fold;
pub(crate) mod leaf;
pub(crate) mod mending;
pub(crate) mod read;
mod sums;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::{Arc, MutexGuard, PoisonError};

pub use fold::FoldStep;
pub(crate) use fold::Folding;
pub use read::{Cold, Row};

use crate::hash::row_hash;
use crate::{Location, Owners, ROW_BYTES_MAX, Stamp, TableId, Tables};
use cache::LeafCache;
use leaf::Leaf;
use quorate_codec::{ByteReader, put_varint};
use sums::Sums;

/// A key of a paged table is at most this long.
pub const PAGED_KEY_BYTES_MAX: usize = 512;
/// Table numbers with this bit are the store's own.
pub(crate) const DIRECTORY: u8 = 0x80;
const LEAF: u8 = 0;
const SUPERSEDED: u8 = 1;
/// What a superseded row takes besides its key, about.
const SUPERSEDED_BYTES: u64 = 32;
/// A row says that its body lies here where the leaf that knew better was damaged: the body is to be fetched from a peer.
pub(crate) const LOST_SEGMENT: u32 = u32::MAX;

// The row of a leaf has its last key.
const _: () = assert!(PAGED_KEY_BYTES_MAX + 4 + 16 + 5 <= ROW_BYTES_MAX);

/// Leaves by where they lie, besides those of the cache: what was just loaded to go on with.
pub(crate) type Loaded = BTreeMap<Location, Arc<Leaf>>;

/// What is known of one paged table besides its rows.
#[derive(Default)]
pub(crate) struct Paged {
    sums: Sums,
    superseded: u64,
    /// The hashes of all rows in leaves, without the superseded ones.
    below_hash: u128,
    /// Bytes of what is pending and superseded, about.
    pub(crate) pending_bytes: u64,
    /// Keys that the running command removed and that no leaf has: it may put them again without looking there.
    absent: BTreeSet<Vec<u8>>,
}

pub(crate) fn directory_of(table: TableId) -> TableId {
    TableId(table.0 | DIRECTORY)
}

pub(crate) fn leaf_key(first: &[u8]) -> Vec<u8> {
    [&[LEAF], first].concat()
}

fn superseded_key(key: &[u8]) -> Vec<u8> {
    [&[SUPERSEDED], key].concat()
}

/// A leaf as the directory has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    pub(crate) at: Location,
    pub(crate) rows: u32,
    pub(crate) hash: u128,
}

impl Spot {
    /// The row that the directory has of a leaf.
    fn row_of(leaf: &Leaf) -> Vec<u8> {
        let (first, last) = (leaf.key(0), leaf.key(leaf.rows() - 1));
        let shared = first.iter().zip(&last).take_while(|(a, b)| a == b).count();
        let mut row = Vec::with_capacity(32);
        row.extend_from_slice(&(leaf.rows() as u32).to_le_bytes());
        row.extend_from_slice(&leaf.hash().to_le_bytes());
        put_varint(&mut row, shared as u64);
        row.extend_from_slice(&last[shared..]);
        row
    }

    fn read(key: &[u8], at: Option<Location>, row: &[u8]) -> Option<Self> {
        let first = key.strip_prefix(&[LEAF])?;
        let mut fields = ByteReader::new(row);
        let (rows, hash, shared) = (fields.u32()?, fields.u128()?, fields.varint_u32()? as usize);
        let last = [first.get(..shared)?, fields.rest()].concat();
        let sound = rows > 0 && first.len() <= PAGED_KEY_BYTES_MAX && *first <= *last;
        sound.then_some(Self { first: first.to_vec(), last, at: at?, rows, hash })
    }

    /// Is `leaf` the one that the directory means?
    pub(crate) fn fits(&self, leaf: &Leaf) -> bool {
        (self.rows as usize, self.hash) == (leaf.rows(), leaf.hash()) && leaf.key(0) == self.first
    }
}

impl Paged {
    fn note_leaf(&mut self, place: usize, rows: u32, hash: u128) {
        self.sums.insert(place, rows);
        self.below_hash = self.below_hash.wrapping_add(hash);
    }

    /// Memory besides the tables'.
    fn memory_bytes(&self) -> usize {
        self.sums.memory_bytes()
    }
}

impl Tables {
    /// Is it a table larger than memory? Its rows are read by [`Self::look`], [`Self::walk`], [`Self::count_rows`] and
    /// [`Self::nth`], which may ask for a leaf first.
    #[must_use]
    pub fn is_paged(&self, table: TableId) -> bool {
        !self.paged.is_empty() && self.paged.contains_key(&table)
    }

    pub(crate) fn leaves(&self) -> MutexGuard<'_, LeafCache> {
        self.leaves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next command begins: it knows nothing of what the last one looked at.
    pub(crate) fn begin_paged(&mut self) {
        self.leaves().release();
        self.paged.values_mut().filter(|paged| !paged.absent.is_empty()).for_each(|p| p.absent.clear());
    }

    /// The leaf that a row of a directory stands for, and its table; `None` for rows of any other kind.
    pub(crate) fn spot_of(&self, table: TableId, key: &[u8]) -> Option<(TableId, Spot)> {
        let base = TableId(table.0 & !DIRECTORY);
        let first = key.strip_prefix(&[LEAF]).filter(|_| table.0 & DIRECTORY != 0 && self.is_paged(base))?;
        self.leaf_of(base, first).filter(|spot| spot.first == first).map(|spot| (base, spot))
    }

    /// How many rows a paged table has.
    pub(crate) fn paged_len(&self, table: TableId) -> u64 {
        let paged = &self.paged[&table];
        let pending = self.rows.get(&table).map_or(0, crate::rows::Rows::len);
        (paged.sums.total() + pending).saturating_sub(paged.superseded)
    }

    /// The hashes of a paged table's rows that are in leaves and count.
    pub(crate) fn below_hash(&self, table: TableId) -> u128 {
        if self.paged.is_empty() { 0 } else { self.paged.get(&table).map_or(0, |paged| paged.below_hash) }
    }

    /// The same from the directory, row by row.
    pub(crate) fn below_rehash(&self, table: TableId) -> u128 {
        let mut hash = 0u128;
        let Some(directory) = self.rows.get(&directory_of(table)) else { return 0 };
        directory.scan(b"", None, &mut |key, body, row| {
            match Spot::read(key, body, row) {
                Some(spot) => hash = hash.wrapping_add(spot.hash),
                None => hash = hash.wrapping_sub(superseded_hash(row).expect("checked at the open")),
            }
            ControlFlow::Continue(())
        });
        hash
    }

    /// Bytes of changes that wait to be written into leaves, of all paged tables.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.paged.values().map(|paged| paged.pending_bytes).sum()
    }

    /// Memory of the paged tables besides that of the ordinary ones below them.
    pub(crate) fn paged_memory_bytes(&self) -> usize {
        self.paged.values().map(Paged::memory_bytes).sum()
    }

    pub(crate) fn put_paged(
        &mut self,
        table: TableId,
        key: &[u8],
        row: &[u8],
        body: Option<Location>,
        loaded: &Loaded,
    ) {
        assert!(key.len() <= PAGED_KEY_BYTES_MAX, "a key of a paged table is too long");
        if !self.is_pending(table, key) && !self.is_superseded(table, key) {
            let below = self.in_leaves(table, key, loaded);
            if let Some((_, old)) = below.expect("a row is looked at before it is changed") {
                self.set_superseded(table, key, Some(row_hash(key, &old)));
            }
        }
        self.set_pending(table, key, row, body);
    }

    pub(crate) fn remove_paged(&mut self, table: TableId, key: &[u8]) -> bool {
        let was_pending = self.unset_pending(table, key);
        if self.is_superseded(table, key) {
            return was_pending;
        }
        if was_pending {
            self.paged.get_mut(&table).expect("a paged table").absent.insert(key.to_vec());
            return true;
        }
        let below = self.in_leaves(table, key, &Loaded::new());
        let Some((_, old)) = below.expect("a row is looked at before it is changed") else { return false };
        self.set_superseded(table, key, Some(row_hash(key, &old)));
        true
    }

    fn is_pending(&self, table: TableId, key: &[u8]) -> bool {
        self.rows.get(&table).is_some_and(|rows| rows.get(key).is_some())
    }

    fn is_superseded(&self, table: TableId, key: &[u8]) -> bool {
        self.paged[&table].superseded > 0
            && self
                .rows
                .get(&directory_of(table))
                .is_some_and(|rows| rows.get(&superseded_key(key)).is_some())
    }

    fn set_pending(&mut self, table: TableId, key: &[u8], row: &[u8], body: Option<Location>) {
        let replaced = self.set(table, key, row, body);
        let (new, old) = (self.value.len() as u64, self.old.len() as u64);
        let paged = self.paged.get_mut(&table).expect("a paged table");
        paged.pending_bytes += if replaced { new } else { new + key.len() as u64 };
        paged.pending_bytes -= if replaced { old } else { 0 };
    }

    fn unset_pending(&mut self, table: TableId, key: &[u8]) -> bool {
        let removed = self.unset(table, key);
        if removed {
            let bytes = (key.len() + self.old.len()) as u64;
            self.paged.get_mut(&table).expect("a paged table").pending_bytes -= bytes;
        }
        removed
    }

    /// Says whether the row that a leaf has of `key` still counts: `Some` with its hash where it does not.
    fn set_superseded(&mut self, table: TableId, key: &[u8], hash: Option<u128>) {
        let (directory, marked) = (directory_of(table), superseded_key(key));
        let before = if self.unset(directory, &marked) {
            Some(superseded_hash(crate::rows::known(&self.old).1).expect("written below"))
        } else {
            None
        };
        if let Some(hash) = hash {
            self.set(directory, &marked, &hash.to_le_bytes(), None);
        }
        let bytes = key.len() as u64 + SUPERSEDED_BYTES;
        let paged = self.paged.get_mut(&table).expect("a paged table");
        if let Some(before) = before {
            paged.superseded -= 1;
            paged.below_hash = paged.below_hash.wrapping_add(before);
            paged.pending_bytes -= bytes;
        }
        if let Some(hash) = hash {
            paged.superseded += 1;
            paged.below_hash = paged.below_hash.wrapping_sub(hash);
            paged.pending_bytes += bytes;
        }
    }

    /// Where among the leaves the one that begins with `first` stands, or would.
    fn place_of(&self, table: TableId, first: &[u8]) -> usize {
        let before = |rows: &crate::rows::Rows| rows.count(&[LEAF], Some(&leaf_key(first)));
        self.rows.get(&directory_of(table)).map_or(0, before) as usize
    }

    /// Puts new leaves in the place of old ones. What is superseded and pending is the caller's to bring in line.
    fn replace_leaves(&mut self, table: TableId, old: &[Spot], new: &[Arc<Leaf>]) {
        let directory = directory_of(table);
        let mut cached = None;
        for spot in old {
            let place = self.place_of(table, &spot.first);
            let paged = self.paged.get_mut(&table).expect("a paged table");
            assert_eq!(paged.sums.remove(place), spot.rows, "sums follow the leaves");
            paged.below_hash = paged.below_hash.wrapping_sub(spot.hash);
            assert!(self.unset(directory, &leaf_key(&spot.first)), "an old leaf is in the directory");
            self.retire_inward(spot.at);
            cached = self.leaves().remove(spot.at).or(cached);
        }
        for leaf in new {
            let first = leaf.key(0);
            let key = leaf_key(&first);
            // No command wrote it: members have other leaves for the same rows.
            let owners = Owners { first: (directory, &key), second: None };
            let at = self.append_stamped(Stamp::default(), owners, &[leaf.bytes()]);
            assert!(
                !self.set(directory, &key, &Spot::row_of(leaf), Some(at)),
                "leaves begin with other keys"
            );
            let place = self.place_of(table, &first);
            let paged = self.paged.get_mut(&table).expect("a paged table");
            paged.note_leaf(place, leaf.rows() as u32, leaf.hash());
            if let Some(old) = cached.as_ref().filter(|_| crate::mutants::planted!(ReadOldLeaf)) {
                self.leaves().insert(at, old.clone(), false);
            } else if cached.is_some() || old.is_empty() {
                self.leaves().insert(at, leaf.clone(), false);
            }
        }
    }

    /// Takes up the paged tables of a store whose rows were just read. `None` where they contradict each other.
    pub(crate) fn open_paged(&mut self, tables: impl IntoIterator<Item = TableId>) -> Option<()> {
        for table in tables {
            let mut paged = Paged::default();
            if let Some(rows) = self.rows.get(&table) {
                let mut are_short = true;
                rows.scan(b"", None, &mut |key, body, row| {
                    are_short &= key.len() <= PAGED_KEY_BYTES_MAX;
                    crate::rows::encode_value(&mut self.value, body, row);
                    paged.pending_bytes += (key.len() + self.value.len()) as u64;
                    ControlFlow::Continue(())
                });
                if !are_short {
                    return None;
                }
            }
            if let Some(rows) = self.rows.get(&directory_of(table)) {
                paged.take_up(rows)?;
            }
            self.paged.insert(table, paged);
        }
        Some(())
    }
}

impl Paged {
    fn take_up(&mut self, directory: &crate::rows::Rows) -> Option<()> {
        let mut last: Option<Vec<u8>> = None;
        let mut sound = true;
        directory.scan(b"", None, &mut |key, body, row| {
            let taken = match Spot::read(key, body, row) {
                Some(spot) if last.as_ref().is_none_or(|last| *last < spot.first) => {
                    self.note_leaf(self.sums.places(), spot.rows, spot.hash);
                    last = Some(spot.last);
                    true
                }
                Some(_) => false,
                None => match (key.strip_prefix(&[SUPERSEDED]), superseded_hash(row)) {
                    (Some(key), Some(hash)) if key.len() <= PAGED_KEY_BYTES_MAX => {
                        self.superseded += 1;
                        self.below_hash = self.below_hash.wrapping_sub(hash);
                        self.pending_bytes += key.len() as u64 + SUPERSEDED_BYTES;
                        true
                    }
                    _ => false,
                },
            };
            sound &= taken;
            if taken { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        (sound && self.superseded <= self.sums.total()).then_some(())
    }
}

fn superseded_hash(row: &[u8]) -> Option<u128> {
    row.try_into().ok().map(u128::from_le_bytes)
}
