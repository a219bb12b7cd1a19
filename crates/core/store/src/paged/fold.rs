//! Folding: what changed in a paged table is written into leaves, in the background.
//!
//! One step takes a leaf with what is pending in its range and makes new leaves of both, without a lock; the next one puts
//! them in its place. All of that goes through the front like any change: a checkpoint has all of a step or none of it. Invariants:
//!
//! - A step changes no row, count or hash of the table; it is asserted each time.
//! - What changed while the new leaves were made stays pending, and supersedes what they say.
//! - Two leaves that are small together become one, so that the directory shrinks with the table.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::leaf::{KeyValue, LEAF_BYTES, Leaf, encode, row_bytes};
use super::{Spot, directory_of, leaf_key};
use crate::checkpoint::Keeper;
use crate::hash::row_hash;
use crate::rows::{encode_value, known};
use crate::{BodyError, DamagedRecord, Store, StoreError, TableId, Tables};

/// Pending rows that one step takes, which then are changed in one hold of the write lock.
const ROWS_PER_STEP: usize = 256;
/// Bytes of pending rows that one step takes, unless a single one has more.
const BYTES_PER_STEP: usize = 32 * 1024;

/// What a step of folding came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoldStep {
    /// Little enough is pending.
    Idle,
    /// The front has no room for leaves: checkpoint, then call again.
    Full,
    /// A part is done, call again.
    More,
    /// A leaf must be mended before what is pending in its range can be written. Others go on.
    Damaged(DamagedRecord),
}

/// By key the new value, or that there is none.
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// What is done to a leaf, and what comes of it.
pub(crate) struct Folding {
    plan: Plan,
    new: Vec<Arc<Leaf>>,
}

/// What is going to be done.
struct Plan {
    table: TableId,
    /// The leaf, and the next one where both become one.
    old: Vec<Spot>,
    changes: Changes,
    /// No leaf follows: keys that come in order leave full leaves behind.
    is_end: bool,
    /// Where the next step of this table goes on.
    next: Vec<u8>,
}

impl Store {
    /// Writes a part of what is pending in paged tables into leaves, where there is much of it. Reads one or two leaves
    /// from disk; holds the write lock for at most 256 rows.
    pub fn fold_step(&self) -> Result<FoldStep, StoreError> {
        self.keeper().work(|keeper| {
            let plan = {
                let tables = self.read();
                let config = &tables.config;
                if tables.paged.is_empty() || tables.pending_bytes() <= config.pending_bytes_max / 2 {
                    return Ok(FoldStep::Idle);
                }
                if tables.fronts_room() < config.front_bytes_max / 2 {
                    return Ok(FoldStep::Full);
                }
                if keeper.folding.is_some() { None } else { tables.plan_fold(keeper) }
            };
            if let Some(Folding { plan, new }) = keeper.folding.take() {
                self.write().fold(&plan, &new);
                return Ok(FoldStep::More);
            }
            let Some(plan) = plan else { return Ok(FoldStep::Idle) };
            keeper.folded_to.insert(plan.table, plan.next.clone());
            let mut rows = Vec::new();
            for spot in &plan.old {
                match self.leaf_to_fold(spot) {
                    Ok(leaf) => rows.extend(leaf.to_rows()),
                    Err(BodyError::Gone { .. }) => return Ok(FoldStep::More),
                    Err(BodyError::Corrupt { .. } | BodyError::Io { .. }) => {
                        let at = self.read().outward(Some(spot.at)).expect("given");
                        let table = directory_of(plan.table);
                        return Ok(FoldStep::Damaged(DamagedRecord {
                            table,
                            key: leaf_key(&spot.first),
                            at,
                        }));
                    }
                }
            }
            let new = leaves_of(merged(rows, &plan.changes), plan.is_end);
            keeper.folding = Some(Folding { plan, new });
            Ok(FoldStep::More)
        })
    }
}

/// Rows in key order, with what changed of them.
fn merged(rows: Vec<KeyValue>, changes: &Changes) -> Vec<KeyValue> {
    let mut merged = Vec::with_capacity(rows.len() + changes.len());
    let mut changes = changes.iter().peekable();
    let put = |merged: &mut Vec<KeyValue>, (key, value): (&Vec<u8>, &Option<Vec<u8>>)| {
        merged.extend(value.as_ref().map(|value| (key.clone(), value.clone())));
    };
    for row in rows {
        while let Some(change) = changes.next_if(|(key, _)| **key < row.0) {
            put(&mut merged, change);
        }
        match changes.next_if(|(key, _)| **key == row.0) {
            Some(change) => put(&mut merged, change),
            None => merged.push(row),
        }
    }
    changes.for_each(|change| put(&mut merged, change));
    merged
}

/// Leaves of about the same size; at the table's end all but the last are full.
pub(super) fn leaves_of(rows: Vec<KeyValue>, is_end: bool) -> Vec<Arc<Leaf>> {
    let total: usize = rows.iter().map(row_bytes).sum();
    let each = if is_end { LEAF_BYTES } else { total.div_ceil(total.div_ceil(LEAF_BYTES).max(1)) };
    let (mut leaves, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    let made = |part: &[KeyValue]| Arc::new(Leaf::decode(encode(part).into()).expect("rows were in order"));
    for row in rows {
        bytes += row_bytes(&row);
        part.push(row);
        if bytes >= each {
            leaves.push(made(&part));
            part.clear();
            bytes = 0;
        }
    }
    if !part.is_empty() {
        leaves.push(made(&part));
    }
    leaves
}

impl Tables {
    /// The next leaf with something pending, in the table that has the most of it.
    fn plan_fold(&self, keeper: &Keeper) -> Option<Plan> {
        let (&table, _) = self.paged.iter().max_by_key(|(_, paged)| paged.pending_bytes)?;
        let from = keeper.folded_to.get(&table).map_or(&b""[..], Vec::as_slice);
        let start = self.changed_from(table, from).or_else(|| self.changed_from(table, b""))?;
        // Rows before the first leaf go into it.
        let spot = self.leaf_of(table, &start).or_else(|| self.leaf_after(table, None));
        let next = spot.as_ref().and_then(|spot| self.leaf_after(table, Some(&spot.first)));
        let low = match &spot {
            Some(spot) if self.leaf_before(table, Some(&spot.first)).is_some() => spot.first.clone(),
            _ => Vec::new(),
        };
        let high = next.as_ref().map(|spot| spot.first.clone());
        let (changes, cut) = self.changes_in(table, &low, high.as_deref());
        let mut plan = Plan {
            table,
            is_end: high.is_none(),
            next: cut.or(high).unwrap_or_default(),
            old: spot.into_iter().collect(),
            changes,
        };
        if let Some(next) = next.filter(|next| self.are_small_together(&plan, next)) {
            plan.is_end = self.leaf_after(table, Some(&next.first)).is_none();
            plan.old.push(next);
        }
        Some(plan)
    }

    /// The first key from `from` on with anything that is not in a leaf yet.
    fn changed_from(&self, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
        let mut first = None;
        if let Some(rows) = self.rows.get(&table) {
            rows.scan(from, None, &mut |key, _, _| {
                first = Some(key.to_vec());
                ControlFlow::Break(())
            });
        }
        let marked = self.first_superseded(table, from);
        first.into_iter().chain(marked).min()
    }

    /// What is pending in a range, up to what a step takes; and where that was cut off.
    fn changes_in(&self, table: TableId, from: &[u8], to: Option<&[u8]>) -> (Changes, Option<Vec<u8>>) {
        let (mut changes, mut cut, mut bytes) = (BTreeMap::new(), None, 0);
        if let Some(rows) = self.rows.get(&table) {
            rows.scan(from, to, &mut |key, body, row| {
                if changes.len() == ROWS_PER_STEP || bytes > BYTES_PER_STEP {
                    cut = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                let mut value = Vec::with_capacity(row.len() + 16);
                encode_value(&mut value, body, row);
                bytes += key.len() + value.len();
                changes.insert(key.to_vec(), Some(value));
                ControlFlow::Continue(())
            });
        }
        for key in self.superseded_in(table, from, cut.as_deref().or(to)) {
            changes.entry(key).or_insert(None);
        }
        (changes, cut)
    }

    /// Would this leaf, with what changes, and the next one fill less than one?
    fn are_small_together(&self, plan: &Plan, next: &Spot) -> bool {
        let Some(spot) = plan.old.first() else { return false };
        let each = spot.at.len as usize / spot.rows as usize;
        let added: usize = plan.changes.values().flatten().map(|value| value.len() + 16).sum();
        let gone = plan.changes.len().min(spot.rows as usize);
        (spot.rows as usize - gone) * each + added + next.at.len as usize <= LEAF_BYTES * 3 / 4
    }

    /// Puts the new leaves in their place, unless the old ones are gone.
    fn fold(&mut self, plan: &Plan, new: &[Arc<Leaf>]) {
        let table = plan.table;
        let is_there = |spot: &Spot| self.leaf_of(table, &spot.first).as_ref() == Some(spot);
        if !plan.old.iter().all(is_there) {
            return;
        }
        let before = (self.len(table), self.hash(table));
        self.replace_leaves(table, &plan.old, new);
        for (key, value) in &plan.changes {
            let now = self.rows.get(&table).and_then(|rows| rows.get(key));
            let written = value.as_ref().map(|value| known(value));
            if now == written {
                self.unset_pending(table, key);
                self.set_superseded(table, key, None);
            } else if !crate::mutants::planted!(ForgetSuperseded) {
                // It changed while the leaves were made.
                let hash = written.map(|(_, row)| row_hash(key, row));
                self.set_superseded(table, key, hash);
            }
        }
        self.paged.get_mut(&table).expect("a paged table").absent.clear();
        let after = (self.len(table), self.hash(table));
        assert_eq!(before, after, "folding changes neither rows nor hash of {table:?}");
    }
}
