//! Evaluates the comparisons of a transaction that writes, in slices.
//!
//! Invariants:
//!
//! - As in etcd, all comparisons, including those of nested transactions, are evaluated against the tables as
//!   they were before the command's first change. The chosen branches (the *path*) then apply to the whole
//!   command.
//! - Where slices end, and whether a limit is exceeded, depends only on the command and on `KEYS`. A slice
//!   that lacks a value is discarded, and runs again once the value is loaded.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, RowRef, Tables};

use super::command::{Compare, CompareTarget, Op, Txn};
use super::ops::{LoadedBodies, SliceBudget, load_or_request};
use super::query::TableBounds;
use super::result::KeysError;
use super::rows::{KeyRow, split_key_and_value};
use super::txn::{NESTED_TXNS_MAX, branch, holds_for_empty_range, holds_for_number, satisfies};
use crate::keys::tables::KEYS;

/// The maximum number of values that the comparisons of one transaction that writes may examine. The work
/// budget limits rows and bytes, but each of these may also take a disk read.
pub const COMPARED_VALUES_MAX: u64 = 10_000;
/// The maximum number of values in one slice. It also bounds how often the slice runs again.
const SLICE_VALUES_MAX: usize = 128;

/// The progress of a transaction's comparisons between slices.
#[derive(Clone, Debug, Default)]
pub(super) struct CompareProgress {
    /// The branches chosen so far, outermost first and in execution order.
    path: Vec<bool>,
    /// The current comparison of the next transaction.
    compare_index: usize,
    /// The first key that this comparison has not examined, if it was interrupted.
    next_key: Option<Vec<u8>>,
    /// The number of values examined so far.
    values: u64,
}

/// The outcome of one slice of comparisons. Nothing was changed.
pub(super) enum CompareStep {
    /// The branch that each transaction takes, outermost first and in execution order.
    Chosen(Vec<bool>),
    More(CompareProgress),
    NeedBodies(Vec<BodyLocation>),
    Rejected(KeysError),
}

impl CompareProgress {
    /// Runs the slice that follows this state.
    pub(super) fn step(&self, tables: &Tables, txn: &Txn, loaded: &mut LoadedBodies) -> CompareStep {
        let mut slice = CompareSlice {
            tables,
            loaded,
            needed: Vec::new(),
            budget: SliceBudget::new(),
            values_left: SLICE_VALUES_MAX,
            progress: self.clone(),
        };
        match slice.run(txn) {
            _ if !slice.needed.is_empty() => CompareStep::NeedBodies(slice.needed),
            Ok(true) => CompareStep::Chosen(slice.progress.path),
            Ok(false) => CompareStep::More(slice.progress),
            Err(error) => CompareStep::Rejected(error),
        }
    }
}

struct CompareSlice<'a> {
    tables: &'a Tables,
    loaded: &'a mut LoadedBodies,
    /// The values that are not in memory. Their comparisons are assumed to hold, to find more of them.
    needed: Vec<BodyLocation>,
    budget: SliceBudget,
    values_left: usize,
    progress: CompareProgress,
}

impl CompareSlice<'_> {
    /// Returns whether all branches are chosen.
    fn run(&mut self, root: &Txn) -> Result<bool, KeysError> {
        let mut pending = vec![root];
        self.progress.path.iter().for_each(|succeeded| enter_branch(&mut pending, *succeeded));
        while let Some(txn) = pending.last() {
            if self.progress.path.len() > NESTED_TXNS_MAX {
                return Err(KeysError::TooManyNested { max: NESTED_TXNS_MAX });
            }
            let mut succeeded = true;
            while succeeded && let Some(compare) = txn.compare.get(self.progress.compare_index) {
                let holds = self.evaluate(compare);
                if self.progress.values > COMPARED_VALUES_MAX {
                    return Err(KeysError::TxnOverLimit {
                        max: COMPARED_VALUES_MAX,
                        unit: "compared values",
                    });
                }
                let Some(holds) = holds else { return Ok(false) };
                succeeded = holds;
                self.progress.compare_index += 1;
            }
            self.progress.compare_index = 0;
            self.progress.path.push(succeeded);
            enter_branch(&mut pending, succeeded);
        }
        Ok(true)
    }

    fn is_exhausted(&self) -> bool {
        self.budget.is_exhausted() || self.values_left == 0
    }

    /// Returns whether a comparison holds, or `None` if the slice ends before that is known.
    fn evaluate(&mut self, compare: &Compare) -> Option<bool> {
        if self.is_exhausted() {
            return None;
        }
        let (tables, bounds) = (self.tables, TableBounds::new(&compare.key, &compare.end));
        let next_key = self.progress.next_key.take();
        let (mut is_empty, mut holds) = (true, Some(true));
        let from = next_key.as_deref().unwrap_or(&bounds.from);
        tables.scan(KEYS, from, bounds.to.as_deref(), &mut |key, entry| {
            is_empty = false;
            if self.is_exhausted() {
                self.progress.next_key = Some(key.to_vec());
                holds = None;
            } else {
                holds = Some(self.holds_for_key(compare, key, entry));
            }
            if holds == Some(true) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if is_empty {
            self.budget.spend(0);
            return Some(holds_for_empty_range(compare));
        }
        holds
    }

    fn holds_for_key(&mut self, compare: &Compare, key: &[u8], entry: RowRef<'_>) -> bool {
        let row = KeyRow::decode(entry.row);
        let CompareTarget::Value(expected) = &compare.target else {
            self.budget.spend(key.len());
            return holds_for_number(compare.op, &row.meta(), &compare.target);
        };
        self.budget.spend(key.len() + row.value_len as usize);
        self.progress.values += 1;
        self.values_left -= 1;
        let location = entry.body.expect("a version has a body");
        load_or_request(self.tables, location, self.loaded, &mut self.needed);
        self.loaded.get(&location).is_none_or(|body| {
            // The store's checksums rule out a malformed body.
            let (_, value) = split_key_and_value(body).expect("a version's body is well formed");
            satisfies(compare.op, value.cmp(expected))
        })
    }
}

/// Replaces the transaction on top of the stack with those nested in its chosen branch, the first on top.
pub(super) fn enter_branch(pending: &mut Vec<&Txn>, succeeded: bool) {
    let txn = pending.pop().expect("each chosen branch belongs to a transaction");
    pending.extend(branch(txn, succeeded).iter().rev().filter_map(|op| match op {
        Op::Txn(nested) => Some(&**nested),
        Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => None,
    }));
}
