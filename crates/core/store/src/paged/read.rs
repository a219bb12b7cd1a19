//! Reading rows of a paged table with what is in memory. Where that is not enough the answer is the leaf that is missing.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::leaf::Leaf;
use super::{LEAF, LOST_SEGMENT, Loaded, SUPERSEDED, Spot, directory_of, leaf_key, superseded_key};
use crate::hash::row_hash;
use crate::rows::{Rows, known};
use crate::{Entry, Location, TableId, Tables};

/// A leaf that has to be loaded before the question can be answered. In `apply` it is what a command needs
/// ([`crate::Store::load`]); readers ask the [`crate::Store`], which waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cold(pub Location);

/// A row, and where its body lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub row: Bytes,
    pub body: Option<Location>,
}

/// Receives keys with their rows until it breaks.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], Entry<'_>) -> ControlFlow<()>;

/// A row of a leaf: the location is one of the folder.
pub(super) type Below = (Option<Location>, Bytes);

fn is_over(to: Option<&[u8]>, key: &[u8]) -> bool {
    to.is_some_and(|to| key >= to)
}

impl Tables {
    /// The row of `key`, of a table of either kind. In the same lock hold it may be changed from then on.
    pub fn look(&self, table: TableId, key: &[u8]) -> Result<Option<Row>, Cold> {
        self.look_in(table, key, &Loaded::new())
    }

    /// How many rows lie in `[from, to)`, of a table of either kind; `to` of `None` is the table's end. O(log n), with at
    /// most two leaves.
    pub fn count_rows(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Result<u64, Cold> {
        self.count_in(table, from, to, &Loaded::new())
    }

    /// The row that `position` others lie before, of a paged table. O(log n) steps, with at most one leaf.
    pub fn nth(&self, table: TableId, position: u64) -> Result<Option<(Vec<u8>, Row)>, Cold> {
        self.nth_in(table, position, &Loaded::new())
    }

    /// Visits the rows of `[from, to)` of a table of either kind, in order or from the last one down, until `visit`
    /// breaks. Where a leaf is missing, the rows before it were visited: go on behind them.
    pub fn walk(
        &self,
        table: TableId,
        range: (&[u8], Option<&[u8]>),
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], Entry<'_>) -> ControlFlow<()>,
    ) -> Result<(), Cold> {
        self.walk_in(table, range, reverse, &Loaded::new(), visit)
    }

    fn pending(&self, table: TableId) -> Option<&Rows> {
        self.rows.get(&table)
    }

    /// The last leaf whose first key is less than `before`.
    pub(super) fn leaf_before(&self, table: TableId, before: Option<&[u8]>) -> Option<Spot> {
        let directory = self.rows.get(&directory_of(table))?;
        let end = before.map_or_else(|| vec![LEAF + 1], leaf_key);
        let mut found = None;
        directory.scan_reverse(&[LEAF], Some(&end), &mut |key, body, row| {
            found = Some(Spot::read(key, body, row).expect("checked at the open, or written here"));
            ControlFlow::Break(())
        });
        found
    }

    /// The first leaf whose first key is greater than `key`; of `None` the first of all.
    pub(super) fn leaf_after(&self, table: TableId, key: Option<&[u8]>) -> Option<Spot> {
        let directory = self.rows.get(&directory_of(table))?;
        let start = key.map_or_else(|| vec![LEAF], |key| [&leaf_key(key)[..], &[0]].concat());
        let mut found = None;
        directory.scan(&start, Some(&[LEAF + 1]), &mut |key, body, row| {
            found = Some(Spot::read(key, body, row).expect("checked at the open, or written here"));
            ControlFlow::Break(())
        });
        found
    }

    /// The leaf that `key` is in, if it is in any.
    pub(super) fn leaf_of(&self, table: TableId, key: &[u8]) -> Option<Spot> {
        self.leaf_before(table, Some(&[key, &[0]].concat()))
    }

    pub(super) fn leaf(&self, spot: &Spot, loaded: &Loaded) -> Result<Arc<Leaf>, Cold> {
        if let Some(leaf) = loaded.get(&spot.at) {
            return Ok(leaf.clone());
        }
        let cached = self.leaves().get(spot.at);
        cached.ok_or_else(|| Cold(self.outward(Some(spot.at)).expect("given")))
    }

    /// What the leaves have of `key`, superseded or not.
    pub(super) fn in_leaves(
        &self,
        table: TableId,
        key: &[u8],
        loaded: &Loaded,
    ) -> Result<Option<Below>, Cold> {
        let absent = &self.paged[&table].absent;
        if !absent.is_empty() && absent.contains(key) {
            return Ok(None);
        }
        let Some(spot) = self.leaf_of(table, key).filter(|spot| *key <= *spot.last) else { return Ok(None) };
        let leaf = self.leaf(&spot, loaded)?;
        Ok(leaf.locate(key).ok().map(|at| {
            let (body, row) = known(leaf.value(at));
            (body, Bytes::copy_from_slice(row))
        }))
    }

    /// A row's body as it is shown. Whose body is lost is noted, so that it can be fetched from a peer.
    pub(super) fn shown(&self, table: TableId, key: &[u8], body: Option<Location>) -> Option<Location> {
        if let Some(at) = body.filter(|at| at.segment == LOST_SEGMENT) {
            self.leaves().note_lost(at, table, key);
        }
        self.outward(body)
    }

    pub(crate) fn look_in(&self, table: TableId, key: &[u8], loaded: &Loaded) -> Result<Option<Row>, Cold> {
        let pending = self.pending(table).and_then(|rows| rows.get(key));
        if let Some((body, row)) = pending {
            let body = self.shown(table, key, body);
            return Ok(Some(Row { row: Bytes::copy_from_slice(row), body }));
        }
        if !self.is_paged(table) || self.is_superseded(table, key) {
            return Ok(None);
        }
        let below = self.in_leaves(table, key, loaded)?;
        Ok(below.map(|(body, row)| Row { row, body: self.shown(table, key, body) }))
    }

    /// How many rows are less than `key`.
    fn rank_in(&self, table: TableId, key: &[u8], loaded: &Loaded) -> Result<u64, Cold> {
        let mut below = 0;
        if let Some(spot) = self.leaf_before(table, Some(key)) {
            let place = self.place_of(table, &spot.first);
            let inside = if *key > *spot.last {
                spot.rows as usize
            } else {
                self.leaf(&spot, loaded)?.locate(key).unwrap_or_else(|at| at)
            };
            below = self.paged[&table].sums.before(place) + inside as u64;
        }
        Ok(self.rank_among(table, below, key))
    }

    /// How many rows are less than `key`, where so many of the leaves are.
    fn rank_among(&self, table: TableId, below: u64, key: &[u8]) -> u64 {
        let pending = self.pending(table).map_or(0, |rows| rows.count(b"", Some(key)));
        let marks = |rows: &Rows| rows.count(&[SUPERSEDED], Some(&superseded_key(key)));
        let superseded = self.rows.get(&directory_of(table)).map_or(0, marks);
        (below + pending).saturating_sub(superseded)
    }

    pub(crate) fn count_in(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&[u8]>,
        loaded: &Loaded,
    ) -> Result<u64, Cold> {
        if !self.is_paged(table) {
            return Ok(self.count(table, from, to));
        }
        let end = match to {
            Some(to) => self.rank_in(table, to, loaded)?,
            None => self.len(table),
        };
        Ok(end.saturating_sub(self.rank_in(table, from, loaded)?))
    }

    pub(crate) fn nth_in(
        &self,
        table: TableId,
        position: u64,
        loaded: &Loaded,
    ) -> Result<Option<(Vec<u8>, Row)>, Cold> {
        if position >= self.len(table) {
            return Ok(None);
        }
        let pending = |place: u64| {
            let found = self.pending(table).and_then(|rows| rows.nth(place));
            let (key, body, row) = found.expect("as many rows as were counted");
            let row = Row { row: Bytes::copy_from_slice(row), body: self.shown(table, &key, body) };
            Ok(Some((key, row)))
        };
        if !self.is_paged(table) {
            return pending(position);
        }
        let sums = &self.paged[&table].sums;
        // The last leaf whose first row stands no further back than the one that is looked for.
        let directory = self.rows.get(&directory_of(table));
        let first_of = |place: usize| {
            let found = directory.and_then(|rows| rows.nth(place as u64)).expect("a leaf for each sum");
            let (key, body, row) = found;
            Spot::read(&key, body, row).expect("checked at the open, or written here")
        };
        let place = last_where(sums.places(), |at| {
            self.rank_among(table, sums.before(at), &first_of(at).first) <= position
        });
        let Some(place) = place else { return pending(position) };
        let leaf = self.leaf(&first_of(place), loaded)?;
        let rank = |at: usize| self.rank_among(table, sums.before(place) + at as u64, &leaf.key(at));
        let at = last_where(leaf.rows(), |at| rank(at) <= position).expect("the first row is one");
        let (key, further) = (leaf.key(at), position - rank(at));
        let counts = !self.is_superseded(table, &key);
        if counts && further == 0 {
            let (body, row) = known(leaf.value(at));
            let row = Row { row: Bytes::copy_from_slice(row), body: self.shown(table, &key, body) };
            return Ok(Some((key, row)));
        }
        // Behind the leaf's row, and before its next one, only pending rows stand.
        let before = self.pending(table).map_or(0, |rows| rows.count(b"", Some(&key)));
        pending(before + further - u64::from(counts))
    }

    pub(crate) fn walk_in(
        &self,
        table: TableId,
        (from, to): (&[u8], Option<&[u8]>),
        reverse: bool,
        loaded: &Loaded,
        visit: Visit<'_>,
    ) -> Result<(), Cold> {
        if !self.is_paged(table) {
            if reverse {
                self.scan_reverse(table, from, to, visit);
            } else {
                self.scan(table, from, to, visit);
            }
            return Ok(());
        }
        let (mut low, mut high) = (from.to_vec(), to.map(<[u8]>::to_vec));
        while !is_over(high.as_deref(), &low) {
            // What one leaf covers of the range.
            let (spot, part) = if reverse {
                let spot = self.leaf_before(table, high.as_deref());
                let start = spot.as_ref().map_or(from, |spot| from.max(&spot.first)).to_vec();
                (spot, (start, high.clone()))
            } else {
                let next = self.leaf_after(table, Some(&low)).map(|spot| spot.first);
                let end = next.filter(|next| !is_over(to, next)).or_else(|| to.map(<[u8]>::to_vec));
                (self.leaf_of(table, &low), (low.clone(), end))
            };
            let (start, end) = (&part.0[..], part.1.as_deref());
            if self.walk_leaf(table, spot.as_ref(), (start, end), reverse, loaded, visit)?.is_break() {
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

    /// Visits the rows of a range that no more than one leaf has rows in.
    fn walk_leaf(
        &self,
        table: TableId,
        spot: Option<&Spot>,
        (from, to): (&[u8], Option<&[u8]>),
        reverse: bool,
        loaded: &Loaded,
        visit: Visit<'_>,
    ) -> Result<ControlFlow<()>, Cold> {
        let mut below = LeafWalk { tables: self, table, leaf: None, left: 0..0, reverse, hidden: Vec::new() };
        if let Some(spot) = spot.filter(|spot| *from <= *spot.last) {
            let leaf = self.leaf(spot, loaded)?;
            let place = |key: &[u8]| leaf.locate(key).unwrap_or_else(|at| at);
            below.left = place(from)..to.map_or(leaf.rows(), place);
            below.hidden = self.superseded_in(table, from, to);
            below.leaf = Some(leaf);
        }
        let mut flow = ControlFlow::Continue(());
        if let Some(rows) = self.pending(table) {
            let mut both = |key: &[u8], body: Option<Location>, row: &[u8]| {
                flow = below.until(Some(key), visit);
                if flow.is_continue() {
                    flow = visit(key, Entry { row, body: self.shown(table, key, body) });
                }
                flow
            };
            if reverse {
                rows.scan_reverse(from, to, &mut both);
            } else {
                rows.scan(from, to, &mut both);
            }
        }
        Ok(if flow.is_continue() { below.until(None, visit) } else { flow })
    }

    /// The first of them from `from` on.
    pub(super) fn first_superseded(&self, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
        let mut first = None;
        self.rows.get(&directory_of(table))?.scan(&superseded_key(from), None, &mut |key, _, _| {
            first = Some(key[1..].to_vec());
            ControlFlow::Break(())
        });
        first
    }

    /// The keys in `[from, to)` whose rows in leaves do not count, in order.
    pub(super) fn superseded_in(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let Some(rows) = self.rows.get(&directory_of(table)) else { return keys };
        let end = to.map_or_else(|| vec![SUPERSEDED + 1], superseded_key);
        rows.scan(&superseded_key(from), Some(&end), &mut |key, _, _| {
            keys.push(key[1..].to_vec());
            ControlFlow::Continue(())
        });
        keys
    }

    /// Panics unless the hash of a row in a leaf is what the directory says of it. For tests.
    #[doc(hidden)]
    pub fn check_superseded(&self, table: TableId) {
        for key in self.superseded_in(table, b"", None) {
            let Ok(below) = self.in_leaves(table, &key, &Loaded::new()) else { continue };
            let (_, row) = below.expect("only what is in a leaf is superseded");
            let mark = self.rows[&directory_of(table)].get(&superseded_key(&key)).expect("just seen").1;
            assert_eq!(mark, row_hash(&key, &row).to_le_bytes());
        }
    }
}

/// The greatest of `0..len` that `holds`, where it holds for all up to one.
fn last_where(len: usize, holds: impl Fn(usize) -> bool) -> Option<usize> {
    let (mut low, mut high) = (0, len);
    while low < high {
        let middle = usize::midpoint(low, high);
        if holds(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low.checked_sub(1)
}

/// Goes through a part of a leaf, beside the pending rows of the same range.
struct LeafWalk<'a> {
    tables: &'a Tables,
    table: TableId,
    leaf: Option<Arc<Leaf>>,
    left: Range<usize>,
    reverse: bool,
    /// Superseded keys, ascending.
    hidden: Vec<Vec<u8>>,
}

impl LeafWalk<'_> {
    /// Visits the leaf's rows that come before `limit`.
    fn until(&mut self, limit: Option<&[u8]>, visit: Visit<'_>) -> ControlFlow<()> {
        let Some(leaf) = &self.leaf else { return ControlFlow::Continue(()) };
        let mut key = Vec::new();
        while !self.left.is_empty() {
            let at = if self.reverse { self.left.end - 1 } else { self.left.start };
            leaf.key_into(at, &mut key);
            let is_behind = |limit: &[u8]| if self.reverse { *key < *limit } else { *key > *limit };
            if limit.is_some_and(is_behind) {
                break;
            }
            if self.reverse {
                self.left.end -= 1;
            } else {
                self.left.start += 1;
            }
            if self.hidden.binary_search(&key).is_err() {
                let (body, row) = known(leaf.value(at));
                visit(&key, Entry { row, body: self.tables.shown(self.table, &key, body) })?;
            }
        }
        ControlFlow::Continue(())
    }
}
