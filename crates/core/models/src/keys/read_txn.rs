//! Read-only transactions, which bypass the log. They are evaluated against the tables at one pinned
//! revision, in slices.
//!
//! The caller calls [`ReadTxn::step`] under the store's read lock, releases the lock, loads any requested
//! bodies, and repeats. Invariants:
//!
//! - The result equals that of the same command applied right after the pinned revision. Both paths share the
//!   code for comparisons and results.
//! - A slice visits at most its budget of rows.
//! - At most one slice's worth of the values needed for comparisons is held in memory.

use std::collections::VecDeque;
use std::convert::Infallible;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{BodyLocation, Tables};

use super::command::{Compare, CompareTarget, Op, RangeEnd, RangeQuery, Txn};
use super::ops::{LeafOp, LoadedBodies};
use super::query::{RangeResume, ScanProgress, finish_range, range_slice, resolve_revision, value_in};
use super::result::{KeyValue, KeysError, OpResult, TxnResult, Value};
use super::rows::current_revision;
use super::txn::{
    NESTED_TXNS_MAX, branch, flatten, holds_for_empty_range, holds_for_number, nest_results, satisfies,
};

impl Txn {
    /// Returns whether no branch changes anything. Such a transaction does not need to go through the log.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Txn(nested) => nested.is_read_only(),
            Op::Put(_) | Op::DeleteRange(_) => false,
        })
    }
}

/// The outcome of one slice of a read-only transaction.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadStep {
    /// One slice is complete. Call `step` again.
    More,
    /// Load these bodies, pass each to [`ReadTxn::loaded`], and call `step` again.
    NeedBodies(Vec<BodyLocation>),
    Done(TxnResult),
}

/// A read-only transaction in progress. Hold a pin on the store from before [`ReadTxn::start`] until the
/// result's values have been read.
#[derive(Debug)]
pub struct ReadTxn<'a> {
    txn: &'a Txn,
    revision: Revision,
    /// The stack of transactions whose comparisons remain to be evaluated.
    pending_txns: Vec<&'a Txn>,
    /// The index of the current comparison in the transaction on top of the stack.
    compare_index: usize,
    path: Vec<bool>,
    /// The ranges of the chosen branches, once all comparisons are evaluated.
    ranges: Option<Vec<&'a RangeQuery>>,
    results: Vec<OpResult>,
    resume: RangeResume,
    /// The keys that the current comparison has yet to check.
    queued: VecDeque<KeyValue>,
    compare_matched_any: bool,
    walk_done: bool,
    loaded: LoadedBodies,
}

enum CompareOutcome {
    Holds,
    Fails,
    Pending(ReadStep),
}

impl<'a> ReadTxn<'a> {
    /// Starts the transaction at the current revision. `txn` must be read-only.
    #[must_use]
    pub fn start(tables: &Tables, txn: &'a Txn) -> Self {
        assert!(txn.is_read_only(), "a transaction that writes must go through the log");
        Self {
            txn,
            revision: current_revision(tables),
            pending_txns: vec![txn],
            compare_index: 0,
            path: Vec::new(),
            ranges: None,
            results: Vec::new(),
            resume: RangeResume::default(),
            queued: VecDeque::new(),
            compare_matched_any: false,
            walk_done: false,
            loaded: LoadedBodies::new(),
        }
    }

    /// Returns the pinned revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Supplies a requested body.
    pub fn loaded(&mut self, location: BodyLocation, body: Bytes) {
        self.loaded.insert(location, body);
    }

    /// Runs the next slice, visiting about `budget` rows at most. Any step may fail with
    /// [`KeysError::Compacted`] if the pinned revision has been compacted.
    pub fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep, KeysError> {
        let mut point_compares = 0;
        while let Some(txn) = self.pending_txns.last().copied() {
            let Some(compare_index) = txn.compare.get(self.compare_index) else {
                self.take_branch(txn, true)?;
                continue;
            };
            match self.evaluate_compare(tables, compare_index, budget)? {
                CompareOutcome::Holds => {
                    self.compare_index += 1;
                    self.reset_compare();
                }
                CompareOutcome::Fails => self.take_branch(txn, false)?,
                CompareOutcome::Pending(step) => return Ok(step),
            }
            // Each range comparison ends the slice. Single-key comparisons share one.
            point_compares += 1;
            if compare_index.end != RangeEnd::Single || point_compares == budget {
                return Ok(ReadStep::More);
            }
        }
        if self.ranges.is_none() {
            let mut leaves = Vec::new();
            flatten(self.txn, &mut self.path.iter().copied(), &mut leaves);
            let mut ranges = Vec::with_capacity(leaves.len());
            for leaf in leaves {
                let LeafOp::Range(query) = leaf else { unreachable!("the transaction is read-only") };
                if query.revision > self.revision {
                    return Err(KeysError::FutureRevision {
                        requested: query.revision,
                        current: self.revision,
                    });
                }
                resolve_revision(tables, query.revision)?;
                ranges.push(query);
            }
            self.ranges = Some(ranges);
        }
        self.read(tables, budget)
    }

    fn reset_compare(&mut self) {
        self.resume = RangeResume::default();
        self.queued.clear();
        self.loaded.clear();
        self.compare_matched_any = false;
        self.walk_done = false;
    }

    /// Records a transaction's branch, and queues the transactions nested in that branch in order.
    fn take_branch(&mut self, txn: &'a Txn, succeeded: bool) -> Result<(), KeysError> {
        self.reset_compare();
        self.compare_index = 0;
        self.pending_txns.pop();
        self.path.push(succeeded);
        let nested = branch(txn, succeeded).iter().rev().filter_map(|op| match op {
            Op::Txn(nested) => Some(&**nested),
            Op::Range(_) | Op::Put(_) | Op::DeleteRange(_) => None,
        });
        self.pending_txns.extend(nested);
        if self.path.len() + self.pending_txns.len() > NESTED_TXNS_MAX + 1 {
            return Err(KeysError::TooManyNested { max: NESTED_TXNS_MAX });
        }
        Ok(())
    }

    fn evaluate_compare(
        &mut self,
        tables: &Tables,
        compare_index: &Compare,
        budget: usize,
    ) -> Result<CompareOutcome, KeysError> {
        let mut query = RangeQuery::new(compare_index.key.clone(), compare_index.end.clone());
        query.keys_only = !matches!(compare_index.target, CompareTarget::Value(_));
        if self.queued.is_empty() && !self.walk_done {
            let progress = range_slice(tables, &query, self.revision, &mut self.resume, budget)?;
            self.walk_done = progress == ScanProgress::Done;
            self.queued.extend(self.resume.take_results());
        }
        while let Some(kv) = self.queued.front() {
            self.compare_matched_any = true;
            let holds = match &compare_index.target {
                CompareTarget::Value(expected) => match self.value(&kv.value)? {
                    Some(value) => satisfies(compare_index.op, value.cmp(expected)),
                    None => return Ok(CompareOutcome::Pending(ReadStep::NeedBodies(self.missing_bodies()))),
                },
                target => holds_for_number(compare_index.op, &kv.meta, target),
            };
            if !holds {
                return Ok(CompareOutcome::Fails);
            }
            self.queued.pop_front();
        }
        self.loaded.clear();
        if !self.walk_done {
            return Ok(CompareOutcome::Pending(ReadStep::More));
        }
        let holds = self.compare_matched_any || holds_for_empty_range(compare_index);
        Ok(if holds { CompareOutcome::Holds } else { CompareOutcome::Fails })
    }

    /// Returns a value if it is inline or has been loaded.
    fn value(&self, value: &Value) -> Result<Option<Bytes>, KeysError> {
        value
            .inline_or_location()
            .map(Some)
            .or_else(|location| self.loaded.get(&location).map(value_in).transpose())
    }

    fn missing_bodies(&self) -> Vec<BodyLocation> {
        let cold = self.queued.iter().filter_map(|kv| match &kv.value {
            Value::Stored(location) if !self.loaded.contains_key(location) => Some(*location),
            Value::Stored(_) | Value::Inline(_) | Value::Absent => None,
        });
        cold.collect()
    }

    fn read(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep, KeysError> {
        let mut remaining = budget;
        loop {
            let ranges = self.ranges.as_deref().expect("the branches have been chosen");
            let Some(query) = ranges.get(self.results.len()).copied() else { break };
            if remaining == 0 {
                return Ok(ReadStep::More);
            }
            let read_revision = if query.revision == Revision::ZERO { self.revision } else { query.revision };
            let count_before = self.resume.kvs.len();
            if range_slice(tables, query, read_revision, &mut self.resume, remaining)? == ScanProgress::More {
                return Ok(ReadStep::More);
            }
            remaining = remaining.saturating_sub((self.resume.kvs.len() - count_before).max(1));
            if query.sorts_by_value()
                && let Some(need) = self.cold_values_to_sort(budget)?
            {
                return Ok(ReadStep::NeedBodies(need));
            }
            let resume = std::mem::take(&mut self.resume);
            let value_of = &mut |value: &Value| {
                Ok::<_, Infallible>(
                    value.inline_or_location().expect("the values to sort by have been loaded"),
                )
            };
            let Ok(result) = finish_range(query, resume, self.revision, value_of);
            self.results.push(OpResult::Range(result));
        }
        let mut results = std::mem::take(&mut self.results).into_iter();
        let result = nest_results(self.txn, &mut self.path.iter().copied(), &mut results, self.revision);
        Ok(ReadStep::Done(result))
    }

    /// Replaces locations with the values loaded so far. Returns up to `budget` locations that still need
    /// loading.
    fn cold_values_to_sort(&mut self, budget: usize) -> Result<Option<Vec<BodyLocation>>, KeysError> {
        let mut need = Vec::new();
        for kv in &mut self.resume.kvs {
            let Value::Stored(location) = kv.value else { continue };
            match self.loaded.remove(&location) {
                Some(body) => kv.value = Value::Inline(value_in(&body)?),
                None if need.len() < budget => need.push(location),
                None => {}
            }
        }
        Ok((!need.is_empty()).then_some(need))
    }
}
