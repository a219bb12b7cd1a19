//! Folding, which writes the changes of a paged table into leaves in the background.
//!
//! One step merges a leaf with the pending changes in its range and builds new leaves, without holding a
//! lock. The next step installs them. Installation goes through the memtable like any other change, so a
//! checkpoint contains either all of a step or none of it.
//!
//! Invariants:
//!
//! - A step changes no row, count or hash of the table. This is asserted each time.
//! - A row that changes while the new leaves are built stays pending, and supersedes their version.
//! - Two adjacent leaves that are small together are merged, so that the directory shrinks with the table.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::leaf::{LEAF_BYTES, Leaf, LeafRow, encode, row_bytes};
use super::{LeafRef, directory_of, leaf_key};
use crate::checkpoint::BackgroundWriter;
use crate::hash::row_hash;
use crate::rows::{decode_trusted_value, encode_value};
use crate::{BodyError, CorruptRecord, Store, StoreError, TableId, Tables};

/// The maximum number of pending rows per step. They are all updated under one acquisition of the write lock.
const ROWS_PER_STEP: usize = 256;
/// The maximum size of the pending rows per step, unless a single row is larger.
const BYTES_PER_STEP: usize = 32 * 1024;

/// The result of one step of folding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoldStep {
    /// Too little is pending to need folding.
    Idle,
    /// The memtable has no capacity for leaves. Take a checkpoint, then call again.
    Full,
    /// The step made progress; call again.
    More,
    /// This leaf must be repaired before the pending rows in its range can be folded. Folding continues with
    /// other leaves.
    Corrupt(CorruptRecord),
}

/// The new value of each changed key, or `None` if it was removed.
type PendingChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A fold whose new leaves are built but not yet installed.
pub(crate) struct PreparedFold {
    plan: FoldPlan,
    new: Vec<Arc<Leaf>>,
}

/// The position of a pass over the superseded rows of all paged tables.
#[derive(Default)]
pub(crate) struct FoldCursor {
    table: TableId,
    from: Vec<u8>,
}

/// The inputs of one fold.
struct FoldPlan {
    table: TableId,
    /// The leaf to replace, and the next one if the two are merged.
    old: Vec<LeafRef>,
    changes: PendingChanges,
    /// Whether no leaf follows. If so, leaves are filled completely, which suits sequential inserts.
    is_end: bool,
    /// The key at which the next step for this table continues.
    next: Vec<u8>,
}

impl Store {
    /// Folds some pending changes into leaves, if enough have accumulated. Reads one or two leaves from disk,
    /// and holds the write lock for at most 256 rows.
    pub fn fold_step(&self) -> Result<FoldStep, StoreError> {
        self.background_writer().run_guarded(|writer| {
            let plan = {
                let tables = self.read();
                let config = &tables.config;
                let threshold = if config.folds_eagerly { 0 } else { config.pending_bytes_max / 2 };
                if tables.paged.is_empty() || tables.pending_bytes() <= threshold {
                    return Ok(FoldStep::Idle);
                }
                if tables.memtable_capacity_left() < config.memtable_bytes_max / 2 {
                    return Ok(FoldStep::Full);
                }
                if writer.folding.is_some() { None } else { tables.plan_fold(writer) }
            };
            if let Some(PreparedFold { plan, new }) = writer.folding.take() {
                self.write().install_fold(&plan, &new);
                return Ok(FoldStep::More);
            }
            let Some(plan) = plan else { return Ok(FoldStep::Idle) };
            writer.folded_to.insert(plan.table, plan.next.clone());
            Ok(match self.build_fold(&plan) {
                Ok(new) => {
                    writer.folding = Some(PreparedFold { plan, new });
                    FoldStep::More
                }
                Err(step) => step,
            })
        })
    }

    /// Folds the next leaf at or after `cursor` that holds a superseded row, however little is pending. Returns
    /// [`FoldStep::Idle`] after the last one. The caller must be the background writer.
    pub(crate) fn fold_superseded(&self, cursor: &mut FoldCursor) -> FoldStep {
        let plan = {
            let tables = self.read();
            let next = tables.paged.range(cursor.table..).find_map(|(&table, _)| {
                let from = if table == cursor.table { &cursor.from[..] } else { &[] };
                Some(FoldCursor { table, from: tables.first_superseded(table, from)? })
            });
            let Some(next) = next else { return FoldStep::Idle };
            if tables.memtable_capacity_left() < tables.config.memtable_bytes_max / 2 {
                return FoldStep::Full;
            }
            *cursor = next;
            tables.plan_fold_at(cursor.table, &cursor.from)
        };
        let new = match self.build_fold(&plan) {
            Ok(new) => new,
            Err(step) => return step,
        };
        if self.write().install_fold(&plan, &new) {
            if plan.next.is_empty() {
                // The IDs of paged tables are below 0x80, so this cannot overflow.
                *cursor = FoldCursor { table: TableId(plan.table.0 + 1), from: Vec::new() };
            } else if plan.next > cursor.from {
                cursor.from = plan.next;
            }
        }
        FoldStep::More
    }

    /// Builds the new leaves of a plan. If an old leaf cannot be read, returns the result of the step.
    fn build_fold(&self, plan: &FoldPlan) -> Result<Vec<Arc<Leaf>>, FoldStep> {
        let mut rows = Vec::new();
        for leaf_ref in &plan.old {
            match self.read_leaf_uncached(leaf_ref) {
                Ok(leaf) => rows.extend(leaf.to_rows()),
                Err(BodyError::SegmentDeleted { .. }) => return Err(FoldStep::More),
                Err(BodyError::Corrupt { .. } | BodyError::Io { .. }) => {
                    let at = self.read().to_external(Some(leaf_ref.at)).expect("a location was passed");
                    let (table, key) = (directory_of(plan.table), leaf_key(&leaf_ref.first));
                    return Err(FoldStep::Corrupt(CorruptRecord { table, key, at }));
                }
            }
        }
        Ok(build_leaves(apply_changes(rows, &plan.changes), plan.is_end))
    }
}

/// Applies `changes` to `rows`. Both the input and the result are in key order.
fn apply_changes(rows: Vec<LeafRow>, changes: &PendingChanges) -> Vec<LeafRow> {
    let mut merged = Vec::with_capacity(rows.len() + changes.len());
    let mut changes = changes.iter().peekable();
    let put = |merged: &mut Vec<LeafRow>, (key, value): (&Vec<u8>, &Option<Vec<u8>>)| {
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

/// Splits `rows` into leaves of about equal size. At the end of the table, all leaves but the last are full
/// instead.
pub(super) fn build_leaves(rows: Vec<LeafRow>, is_end: bool) -> Vec<Arc<Leaf>> {
    let total: usize = rows.iter().map(row_bytes).sum();
    let bytes_each = if is_end { LEAF_BYTES } else { total.div_ceil(total.div_ceil(LEAF_BYTES).max(1)) };
    let (mut leaves, mut part, mut bytes) = (Vec::new(), Vec::new(), 0);
    let build_leaf =
        |part: &[LeafRow]| Arc::new(Leaf::decode(encode(part).into()).expect("the rows are sorted"));
    for row in rows {
        bytes += row_bytes(&row);
        part.push(row);
        if bytes >= bytes_each {
            leaves.push(build_leaf(&part));
            part.clear();
            bytes = 0;
        }
    }
    if !part.is_empty() {
        leaves.push(build_leaf(&part));
    }
    leaves
}

impl Tables {
    /// Plans the fold of the next leaf with pending changes, in the table that has the most.
    fn plan_fold(&self, writer: &BackgroundWriter) -> Option<FoldPlan> {
        let (&table, _) = self.paged.iter().max_by_key(|(_, paged)| paged.pending_bytes)?;
        let from = writer.folded_to.get(&table).map_or(&b""[..], Vec::as_slice);
        let start = self.first_changed_key(table, from).or_else(|| self.first_changed_key(table, b""))?;
        Some(self.plan_fold_at(table, &start))
    }

    /// Plans the fold of the leaf that covers `key`.
    fn plan_fold_at(&self, table: TableId, key: &[u8]) -> FoldPlan {
        // Rows that sort before the first leaf are folded into it.
        let leaf_ref = self.leaf_containing(table, key).or_else(|| self.leaf_after(table, None));
        let next = leaf_ref.as_ref().and_then(|leaf_ref| self.leaf_after(table, Some(&leaf_ref.first)));
        let low = match &leaf_ref {
            Some(leaf_ref) if self.leaf_before(table, Some(&leaf_ref.first)).is_some() => {
                leaf_ref.first.clone()
            }
            _ => Vec::new(),
        };
        let high = next.as_ref().map(|leaf_ref| leaf_ref.first.clone());
        let (changes, cutoff) = self.changes_in(table, &low, high.as_deref());
        let mut plan = FoldPlan {
            table,
            is_end: high.is_none(),
            next: cutoff.or(high).unwrap_or_default(),
            old: leaf_ref.into_iter().collect(),
            changes,
        };
        if let Some(next) = next.filter(|next| self.are_small_together(&plan, next)) {
            plan.is_end = self.leaf_after(table, Some(&next.first)).is_none();
            plan.old.push(next);
        }
        plan
    }

    /// Returns the first key at or after `from` that is pending or superseded.
    fn first_changed_key(&self, table: TableId, from: &[u8]) -> Option<Vec<u8>> {
        let mut first = None;
        if let Some(rows) = self.rows.get(&table) {
            rows.scan(from, None, &mut |key, _, _| {
                first = Some(key.to_vec());
                ControlFlow::Break(())
            });
        }
        let superseded = self.first_superseded(table, from);
        first.into_iter().chain(superseded).min()
    }

    /// Returns the changes in a range, up to the limits of one step, and the key at which they were cut off,
    /// if any.
    fn changes_in(
        &self,
        table: TableId,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> (PendingChanges, Option<Vec<u8>>) {
        let (mut changes, mut cutoff, mut bytes) = (BTreeMap::new(), None, 0);
        if let Some(rows) = self.rows.get(&table) {
            rows.scan(from, to, &mut |key, body, row| {
                if changes.len() == ROWS_PER_STEP || bytes > BYTES_PER_STEP {
                    cutoff = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                let mut value = Vec::with_capacity(row.len() + 16);
                encode_value(&mut value, body, row);
                bytes += key.len() + value.len();
                changes.insert(key.to_vec(), Some(value));
                ControlFlow::Continue(())
            });
        }
        for key in self.superseded_in(table, from, cutoff.as_deref().or(to)) {
            changes.entry(key).or_insert(None);
        }
        (changes, cutoff)
    }

    /// Returns whether the planned leaf, with its changes, and the next leaf would comfortably fit in one.
    fn are_small_together(&self, plan: &FoldPlan, next: &LeafRef) -> bool {
        let Some(leaf_ref) = plan.old.first() else { return false };
        let bytes_each = leaf_ref.at.len as usize / leaf_ref.rows as usize;
        let added: usize = plan.changes.values().flatten().map(|value| value.len() + 16).sum();
        let replaced_rows = plan.changes.len().min(leaf_ref.rows as usize);
        (leaf_ref.rows as usize - replaced_rows) * bytes_each + added + next.at.len as usize
            <= LEAF_BYTES * 3 / 4
    }

    /// Installs the new leaves, unless the old ones have been replaced or moved in the meantime. Returns
    /// whether it did.
    fn install_fold(&mut self, plan: &FoldPlan, new: &[Arc<Leaf>]) -> bool {
        let table = plan.table;
        let still_exists =
            |leaf_ref: &LeafRef| self.leaf_containing(table, &leaf_ref.first).as_ref() == Some(leaf_ref);
        if !plan.old.iter().all(still_exists) {
            return false;
        }
        let before = (self.len(table), self.hash(table));
        self.replace_leaves(table, &plan.old, new);
        for (key, value) in &plan.changes {
            let current = self.rows.get(&table).and_then(|rows| rows.get(key));
            let written = value.as_ref().map(|value| decode_trusted_value(value));
            if current == written {
                self.unset_pending(table, key);
                self.set_superseded(table, key, None);
            } else if !crate::mutants::planted!(ForgetSuperseded) {
                // The row changed while the new leaves were being built.
                let hash = written.map(|(_, row)| row_hash(key, row));
                self.set_superseded(table, key, hash);
            }
        }
        self.paged.get_mut(&table).expect("the table is paged").absent.clear();
        let after = (self.len(table), self.hash(table));
        assert_eq!(before, after, "folding must not change the row count or hash of {table:?}");
        true
    }
}
