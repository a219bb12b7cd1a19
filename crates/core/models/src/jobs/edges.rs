//! The edges of workflows: lists of members, parents and children.
//!
//! A dense workflow has a hundred times more edges than processes, so one row holds many edges. Each is
//! stored as the difference between the numbers at its two ends, which usually takes one or two bytes.
//!
//! Invariant: every row of a list except the last is full.

use std::ops::ControlFlow;

use quorate_store::Tables;

use super::apply_context::{ApplyContext, StepResult};
use super::ids::ObjectNumber;
use super::rows;
use super::tables::JOBS_EDGES;

/// A difference takes at most 10 bytes, so this many always fit in a row.
pub(super) const EDGES_PER_ROW: usize = 96;

/// The relationship that an edge represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum EdgeKind {
    /// From a workflow to one of its processes.
    Member = 0,
    Parent = 1,
    Child = 2,
}

/// The edges of one kind that start at one process or workflow, in the order in which they were added.
#[derive(Clone, Copy, Debug)]
pub(super) struct EdgeList {
    from: ObjectNumber,
    kind: EdgeKind,
}

impl EdgeKind {
    pub fn of(self, from: ObjectNumber) -> EdgeList {
        EdgeList { from, kind: self }
    }
}

impl EdgeList {
    fn prefix(self) -> Vec<u8> {
        [&self.from.key()[..], &[self.kind as u8]].concat()
    }

    fn key(self, row_index: usize) -> Vec<u8> {
        [&self.prefix()[..], &(row_index as u32).to_be_bytes()].concat()
    }

    fn decode(self, row: &[u8]) -> impl Iterator<Item = ObjectNumber> + use<> {
        let differences: Vec<i64> = rows::decode(row);
        differences
            .into_iter()
            .map(move |difference| ObjectNumber(self.from.0.wrapping_add_signed(difference)))
    }

    fn read_row(self, tables: &Tables, row_index: usize) -> Vec<ObjectNumber> {
        let entry = tables.get(JOBS_EDGES, &self.key(row_index));
        entry.map(|entry| self.decode(entry.row).collect()).unwrap_or_default()
    }

    fn write_row(self, tables: &mut Tables, row_index: usize, targets: &[ObjectNumber]) {
        let differences: Vec<i64> =
            targets.iter().map(|to| to.0.wrapping_sub(self.from.0).cast_signed()).collect();
        tables.put(JOBS_EDGES, &self.key(row_index), &rows::encode(&differences), None);
    }

    pub fn row_count(self, tables: &Tables) -> usize {
        rows::count_with_prefix(tables, JOBS_EDGES, &self.prefix()) as usize
    }

    pub fn is_empty(self, tables: &Tables) -> bool {
        tables.get(JOBS_EDGES, &self.key(0)).is_none()
    }

    pub fn len(self, tables: &Tables) -> usize {
        let last = self.row_count(tables).checked_sub(1);
        last.map_or(0, |last| last * EDGES_PER_ROW + self.read_row(tables, last).len())
    }

    /// Returns the targets of the first `max` edges.
    pub fn read(self, tables: &Tables, max: usize) -> Vec<ObjectNumber> {
        let (prefix, mut targets) = (self.prefix(), Vec::new());
        tables.scan(JOBS_EDGES, &prefix, rows::prefix_end(&prefix).as_deref(), &mut |_, entry| {
            targets.extend(self.decode(entry.row));
            if targets.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        targets.truncate(max);
        targets
    }

    pub fn append(self, context: &mut ApplyContext<'_>, targets: &[ObjectNumber]) {
        if targets.is_empty() {
            return;
        }
        let last = self.row_count(context.tables).saturating_sub(1);
        let tail = [&self.read_row(context.tables, last)[..], targets].concat();
        for (offset, row) in tail.chunks(EDGES_PER_ROW).enumerate() {
            context.charge(1);
            self.write_row(context.tables, last + offset, row);
        }
    }

    /// Removes the edge to `before` and appends one to `after`. A list has at most one edge to a target.
    pub fn replace(self, tables: &mut Tables, before: ObjectNumber, after: ObjectNumber) {
        let mut targets = self.read(tables, usize::MAX);
        let Some(index) = targets.iter().position(|to| *to == before) else { return };
        targets.remove(index);
        targets.push(after);
        for (row_index, row) in targets.chunks(EDGES_PER_ROW).enumerate().skip(index / EDGES_PER_ROW) {
            self.write_row(tables, row_index, row);
        }
    }

    pub fn clear(self, tables: &mut Tables) {
        for row_index in 0..self.row_count(tables) {
            tables.remove(JOBS_EDGES, &self.key(row_index));
        }
    }

    /// Visits the targets from index `next` on, and advances `next` past each one that it has visited.
    pub fn visit(
        self,
        context: &mut ApplyContext<'_>,
        next: &mut u64,
        mut visit: impl FnMut(&mut ApplyContext<'_>, ObjectNumber),
    ) -> StepResult {
        loop {
            let index = *next as usize;
            let row = self.read_row(context.tables, index / EDGES_PER_ROW);
            for to in row.iter().skip(index % EDGES_PER_ROW) {
                context.spend(1)?;
                visit(context, *to);
                *next += 1;
            }
            if row.len() < EDGES_PER_ROW {
                return Ok(());
            }
        }
    }
}
