//! Non-blocking reads of paged tables. If the data in memory is not sufficient, a read returns the location
//! of the missing leaf.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::leaf::Leaf;
use super::{
    LEAF_KEY_PREFIX, LOST_SEGMENT, LeafRef, LoadedLeaves, SUPERSEDED_KEY_PREFIX, directory_of, leaf_key,
    superseded_key,
};
use crate::hash::row_hash;
use crate::rows::{TableRows, decode_trusted_value};
use crate::{BodyLocation, RowRef, TableId, Tables};

/// A leaf that must be loaded before a query can complete. In `apply`, the command requests it through
/// [`crate::Store::load`]. Other readers use the methods of [`crate::Store`], which block on disk I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingLeaf(pub BodyLocation);

/// An owned copy of a row, with the location of its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedRow {
    pub row: Bytes,
    pub body: Option<BodyLocation>,
}

/// A callback that receives keys and rows until it breaks.
pub(crate) type RowRefVisitor<'a> = &'a mut dyn FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>;

/// A row of a leaf, with the internal location of its body.
pub(super) type LeafValue = (Option<BodyLocation>, Bytes);

fn is_past_end(to: Option<&[u8]>, key: &[u8]) -> bool {
    to.is_some_and(|to| key >= to)
}

impl Tables {
    /// Returns the row of `key` in a paged or unpaged table. The row may then be changed for as long as the
    /// lock is held.
    pub fn get_row(&self, table: TableId, key: &[u8]) -> Result<Option<OwnedRow>, MissingLeaf> {
        let found = self.get_row_with(table, key, &LoadedLeaves::new())?;
        self.meter.count_row_read(table, key.len() + found.as_ref().map_or(0, |found| found.row.len()));
        Ok(found)
    }

    /// Returns the number of rows in `[from, to)` of a paged or unpaged table. A `to` of `None` means the end
    /// of the table. Takes O(log n) and needs at most two leaves.
    pub fn count_rows(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Result<u64, MissingLeaf> {
        self.count_rows_with(table, from, to, &LoadedLeaves::new())
    }

    /// Returns the row at the zero-based `position` of a paged table. Takes O(log n) steps and needs at most
    /// one leaf.
    pub fn nth(&self, table: TableId, position: u64) -> Result<Option<(Vec<u8>, OwnedRow)>, MissingLeaf> {
        let found = self.nth_with(table, position, &LoadedLeaves::new())?;
        self.meter
            .count_row_read(table, found.as_ref().map_or(0, |(key, found)| key.len() + found.row.len()));
        Ok(found)
    }

    /// Visits the rows in `[from, to)` of a paged or unpaged table, in ascending or descending order, until
    /// `visit` breaks. If a leaf is missing, the rows before it have already been visited, so the caller must
    /// resume after them.
    pub fn walk(
        &self,
        table: TableId,
        range: (&[u8], Option<&[u8]>),
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], RowRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), MissingLeaf> {
        self.walk_with(table, range, reverse, &LoadedLeaves::new(), visit)
    }

    fn pending_rows(&self, table: TableId) -> Option<&TableRows> {
        self.rows.get(&table)
    }

    /// Returns the last leaf whose first key is less than `before`.
    pub(super) fn leaf_before(&self, table: TableId, before: Option<&[u8]>) -> Option<LeafRef> {
        let directory = self.rows.get(&directory_of(table))?;
        let end = before.map_or_else(|| vec![LEAF_KEY_PREFIX + 1], leaf_key);
        let mut found = None;
        directory.scan_reverse(&[LEAF_KEY_PREFIX], Some(&end), &mut |key, body, row| {
            found = Some(
                LeafRef::decode(key, body, row)
                    .expect("directory rows are validated on open or written by this store"),
            );
            ControlFlow::Break(())
        });
        found
    }

    /// Returns the first leaf whose first key is greater than `key`, or the very first leaf if `key` is
    /// `None`.
    pub(super) fn leaf_after(&self, table: TableId, key: Option<&[u8]>) -> Option<LeafRef> {
        let directory = self.rows.get(&directory_of(table))?;
        let start = key.map_or_else(|| vec![LEAF_KEY_PREFIX], |key| [&leaf_key(key)[..], &[0]].concat());
        let mut found = None;
        directory.scan(&start, Some(&[LEAF_KEY_PREFIX + 1]), &mut |key, body, row| {
            found = Some(
                LeafRef::decode(key, body, row)
                    .expect("directory rows are validated on open or written by this store"),
            );
            ControlFlow::Break(())
        });
        found
    }

    /// Returns the leaf that would contain `key`.
    pub(super) fn leaf_containing(&self, table: TableId, key: &[u8]) -> Option<LeafRef> {
        self.leaf_before(table, Some(&[key, &[0]].concat()))
    }

    pub(super) fn loaded_or_cached_leaf(
        &self,
        leaf_ref: &LeafRef,
        loaded: &LoadedLeaves,
    ) -> Result<Arc<Leaf>, MissingLeaf> {
        if let Some(leaf) = loaded.get(&leaf_ref.at) {
            return Ok(leaf.clone());
        }
        let cached = self.leaf_cache().get(leaf_ref.at);
        cached.ok_or_else(|| {
            let at = self.to_external(Some(leaf_ref.at)).expect("a location was passed");
            self.meter.record_missing_leaf(at);
            MissingLeaf(at)
        })
    }

    /// Returns the row that the leaves hold for `key`, even if it is superseded.
    pub(super) fn find_in_leaves(
        &self,
        table: TableId,
        key: &[u8],
        loaded: &LoadedLeaves,
    ) -> Result<Option<LeafValue>, MissingLeaf> {
        let absent = &self.paged[&table].absent;
        if !absent.is_empty() && absent.contains(key) {
            return Ok(None);
        }
        let Some(leaf_ref) = self.leaf_containing(table, key).filter(|leaf_ref| *key <= *leaf_ref.last)
        else {
            return Ok(None);
        };
        let leaf = self.loaded_or_cached_leaf(&leaf_ref, loaded)?;
        Ok(leaf.locate(key).ok().map(|at| {
            let (body, row) = decode_trusted_value(leaf.value(at));
            (body, Bytes::copy_from_slice(row))
        }))
    }

    /// Converts a row's body location to its external form. If the body is lost, records its owner so that it
    /// can be fetched from a peer.
    pub(super) fn external_body_location(
        &self,
        table: TableId,
        key: &[u8],
        body: Option<BodyLocation>,
    ) -> Option<BodyLocation> {
        if let Some(at) = body.filter(|at| at.segment == LOST_SEGMENT) {
            self.leaf_cache().record_lost_body(at, table, key);
        }
        self.to_external(body)
    }

    pub(crate) fn get_row_with(
        &self,
        table: TableId,
        key: &[u8],
        loaded: &LoadedLeaves,
    ) -> Result<Option<OwnedRow>, MissingLeaf> {
        let pending = self.pending_rows(table).and_then(|rows| rows.get(key));
        if let Some((body, row)) = pending {
            let body = self.external_body_location(table, key, body);
            return Ok(Some(OwnedRow { row: Bytes::copy_from_slice(row), body }));
        }
        if !self.is_paged(table) || self.is_superseded(table, key) {
            return Ok(None);
        }
        let leaf_row = self.find_in_leaves(table, key, loaded)?;
        Ok(leaf_row.map(|(body, row)| OwnedRow { row, body: self.external_body_location(table, key, body) }))
    }

    /// Returns the number of rows less than `key`.
    fn rank_with(&self, table: TableId, key: &[u8], loaded: &LoadedLeaves) -> Result<u64, MissingLeaf> {
        let mut leaf_rows = 0;
        if let Some(leaf_ref) = self.leaf_before(table, Some(key)) {
            let index = self.leaf_position(table, &leaf_ref.first);
            let rows_in_leaf = if *key > *leaf_ref.last {
                leaf_ref.rows as usize
            } else {
                self.loaded_or_cached_leaf(&leaf_ref, loaded)?.locate(key).unwrap_or_else(|at| at)
            };
            leaf_rows = self.paged[&table].sums.prefix_sum(index) + rows_in_leaf as u64;
        }
        Ok(self.rank_from_leaf_rows(table, leaf_rows, key))
    }

    /// Returns the number of rows less than `key`, given that `leaf_rows` rows in leaves are.
    fn rank_from_leaf_rows(&self, table: TableId, leaf_rows: u64, key: &[u8]) -> u64 {
        let pending = self.pending_rows(table).map_or(0, |rows| rows.count(b"", Some(key)));
        let count_markers =
            |rows: &TableRows| rows.count(&[SUPERSEDED_KEY_PREFIX], Some(&superseded_key(key)));
        let superseded = self.rows.get(&directory_of(table)).map_or(0, count_markers);
        (leaf_rows + pending).saturating_sub(superseded)
    }

    pub(crate) fn count_rows_with(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&[u8]>,
        loaded: &LoadedLeaves,
    ) -> Result<u64, MissingLeaf> {
        if !self.is_paged(table) {
            return Ok(self.count(table, from, to));
        }
        self.meter.count_row_read(table, from.len());
        let end = match to {
            Some(to) => self.rank_with(table, to, loaded)?,
            None => self.len(table),
        };
        Ok(end.saturating_sub(self.rank_with(table, from, loaded)?))
    }

    pub(crate) fn nth_with(
        &self,
        table: TableId,
        position: u64,
        loaded: &LoadedLeaves,
    ) -> Result<Option<(Vec<u8>, OwnedRow)>, MissingLeaf> {
        if position >= self.len(table) {
            return Ok(None);
        }
        let pending = |index: u64| {
            let found = self.pending_rows(table).and_then(|rows| rows.nth(index));
            let (key, body, row) = found.expect("the position is within the number of pending rows");
            let row = OwnedRow {
                row: Bytes::copy_from_slice(row),
                body: self.external_body_location(table, &key, body),
            };
            Ok(Some((key, row)))
        };
        if !self.is_paged(table) {
            return pending(position);
        }
        let sums = &self.paged[&table].sums;
        // Find the last leaf whose first row is at or before `position`.
        let directory = self.rows.get(&directory_of(table));
        let leaf_ref_at = |index: usize| {
            let found =
                directory.and_then(|rows| rows.nth(index as u64)).expect("every row count has a leaf");
            let (key, body, row) = found;
            LeafRef::decode(&key, body, row)
                .expect("directory rows are validated on open or written by this store")
        };
        let index = last_where(sums.len(), |at| {
            self.rank_from_leaf_rows(table, sums.prefix_sum(at), &leaf_ref_at(at).first) <= position
        });
        let Some(index) = index else { return pending(position) };
        let leaf = self.loaded_or_cached_leaf(&leaf_ref_at(index), loaded)?;
        let rank =
            |at: usize| self.rank_from_leaf_rows(table, sums.prefix_sum(index) + at as u64, &leaf.key(at));
        let at = last_where(leaf.rows(), |at| rank(at) <= position)
            .expect("the leaf's first row is at or before the position");
        let (key, distance) = (leaf.key(at), position - rank(at));
        let is_live = !self.is_superseded(table, &key);
        if is_live && distance == 0 {
            let (body, row) = decode_trusted_value(leaf.value(at));
            let row = OwnedRow {
                row: Bytes::copy_from_slice(row),
                body: self.external_body_location(table, &key, body),
            };
            return Ok(Some((key, row)));
        }
        // Only pending rows lie between this row of the leaf and the next.
        let before = self.pending_rows(table).map_or(0, |rows| rows.count(b"", Some(&key)));
        pending(before + distance - u64::from(is_live))
    }

    pub(crate) fn walk_with(
        &self,
        table: TableId,
        (from, to): (&[u8], Option<&[u8]>),
        reverse: bool,
        loaded: &LoadedLeaves,
        visit: RowRefVisitor<'_>,
    ) -> Result<(), MissingLeaf> {
        if !self.is_paged(table) {
            if reverse {
                self.scan_reverse(table, from, to, visit);
            } else {
                self.scan(table, from, to, visit);
            }
            return Ok(());
        }
        self.meter.count_row_read(table, from.len());
        let visit: RowRefVisitor<'_> = &mut |key, entry| {
            self.meter.count_row_read(table, key.len() + entry.row.len());
            visit(key, entry)
        };
        let (mut low, mut high) = (from.to_vec(), to.map(<[u8]>::to_vec));
        while !is_past_end(high.as_deref(), &low) {
            // Find the part of the range that one leaf covers.
            let (leaf_ref, part) = if reverse {
                let leaf_ref = self.leaf_before(table, high.as_deref());
                let start = leaf_ref.as_ref().map_or(from, |leaf_ref| from.max(&leaf_ref.first)).to_vec();
                (leaf_ref, (start, high.clone()))
            } else {
                let next = self.leaf_after(table, Some(&low)).map(|leaf_ref| leaf_ref.first);
                let end = next.filter(|next| !is_past_end(to, next)).or_else(|| to.map(<[u8]>::to_vec));
                (self.leaf_containing(table, &low), (low.clone(), end))
            };
            let (start, end) = (&part.0[..], part.1.as_deref());
            if self.walk_leaf(table, leaf_ref.as_ref(), (start, end), reverse, loaded, visit)?.is_break() {
                return Ok(());
            }
            if reverse {
                high = Some(part.0);
            } else {
                match part.1 {
                    Some(end) => low = end,
                    None => return Ok(()),
                }
            }
        }
        Ok(())
    }

    /// Visits the rows of a range that overlaps at most one leaf.
    fn walk_leaf(
        &self,
        table: TableId,
        leaf_ref: Option<&LeafRef>,
        (from, to): (&[u8], Option<&[u8]>),
        reverse: bool,
        loaded: &LoadedLeaves,
        visit: RowRefVisitor<'_>,
    ) -> Result<ControlFlow<()>, MissingLeaf> {
        let mut cursor =
            LeafCursor { tables: self, table, leaf: None, remaining: 0..0, reverse, superseded: Vec::new() };
        if let Some(leaf_ref) = leaf_ref.filter(|leaf_ref| *from <= *leaf_ref.last) {
            let leaf = self.loaded_or_cached_leaf(leaf_ref, loaded)?;
            let position_of = |key: &[u8]| leaf.locate(key).unwrap_or_else(|at| at);
            cursor.remaining = position_of(from)..to.map_or(leaf.rows(), position_of);
            cursor.superseded = self.superseded_in(table, from, to);
            cursor.leaf = Some(leaf);
        }
        let mut flow = ControlFlow::Continue(());
        if let Some(rows) = self.pending_rows(table) {
            let mut visit_merged = |key: &[u8], body: Option<BodyLocation>, row: &[u8]| {
                flow = cursor.visit_until(Some(key), visit);
                if flow.is_continue() {
                    flow = visit(key, RowRef { row, body: self.external_body_location(table, key, body) });
                }
                flow
            };
            if reverse {
                rows.scan_reverse(from, to, &mut visit_merged);
            } else {
                rows.scan(from, to, &mut visit_merged);
            }
        }
        Ok(if flow.is_continue() { cursor.visit_until(None, visit) } else { flow })
    }

    /// Returns the first superseded key at or after `from`.
    pub(super) fn first_superseded(&self, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
        let mut first = None;
        self.rows.get(&directory_of(table))?.scan(&superseded_key(from), None, &mut |key, _, _| {
            first = Some(key[1..].to_vec());
            ControlFlow::Break(())
        });
        first
    }

    /// Returns the superseded keys in `[from, to)`, in order.
    pub(super) fn superseded_in(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let Some(rows) = self.rows.get(&directory_of(table)) else { return keys };
        let end = to.map_or_else(|| vec![SUPERSEDED_KEY_PREFIX + 1], superseded_key);
        rows.scan(&superseded_key(from), Some(&end), &mut |key, _, _| {
            keys.push(key[1..].to_vec());
            ControlFlow::Continue(())
        });
        keys
    }

    /// Panics unless each superseded marker holds the hash of the corresponding row in its leaf. Intended for
    /// tests.
    #[doc(hidden)]
    pub fn check_superseded(&self, table: TableId) {
        for key in self.superseded_in(table, b"", None) {
            let Ok(leaf_row) = self.find_in_leaves(table, &key, &LoadedLeaves::new()) else { continue };
            let (_, row) = leaf_row.expect("a superseded key is in a leaf");
            let mark = self.rows[&directory_of(table)]
                .get(&superseded_key(&key))
                .expect("the marker was just listed")
                .1;
            assert_eq!(mark, row_hash(&key, &row).to_le_bytes());
        }
    }
}

/// Returns the greatest index in `0..len` that satisfies `predicate`, which must be true for a prefix of that
/// range.
fn last_where(len: usize, predicate: impl Fn(usize) -> bool) -> Option<usize> {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = usize::midpoint(low, high);
        if predicate(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low.checked_sub(1)
}

/// A cursor over part of a leaf, which is interleaved with the pending rows of the same range.
struct LeafCursor<'a> {
    tables: &'a Tables,
    table: TableId,
    leaf: Option<Arc<Leaf>>,
    remaining: Range<usize>,
    reverse: bool,
    /// The superseded keys, in ascending order.
    superseded: Vec<Vec<u8>>,
}

impl LeafCursor<'_> {
    /// Visits the leaf's rows that precede `limit` in scan order.
    fn visit_until(&mut self, limit: Option<&[u8]>, visit: RowRefVisitor<'_>) -> ControlFlow<()> {
        let Some(leaf) = &self.leaf else { return ControlFlow::Continue(()) };
        let mut key = Vec::new();
        while !self.remaining.is_empty() {
            let at = if self.reverse { self.remaining.end - 1 } else { self.remaining.start };
            leaf.key_into(at, &mut key);
            let is_past = |limit: &[u8]| if self.reverse { *key < *limit } else { *key > *limit };
            if limit.is_some_and(is_past) {
                break;
            }
            if self.reverse {
                self.remaining.end -= 1;
            } else {
                self.remaining.start += 1;
            }
            if self.superseded.binary_search(&key).is_err() {
                let (body, row) = decode_trusted_value(leaf.value(at));
                visit(
                    &key,
                    RowRef { row, body: self.tables.external_body_location(self.table, &key, body) },
                )?;
            }
        }
        ControlFlow::Continue(())
    }
}
