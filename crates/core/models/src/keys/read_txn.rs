//! Read-only transactions, which bypass the log. They are evaluated against the tables at one pinned
//! revision, in slices.
//!
//! The caller calls [`SlicedRead::step`] under the store's read lock, releases the lock, loads any requested
//! bodies, and repeats. Invariants:
//!
//! - The result equals that of the same command applied right after the pinned revision. Both paths share the
//!   code for comparisons and results.
//! - A slice visits at most its budget of rows.
//! - At most one slice's worth of the values needed for comparisons is held in memory.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{BodyLocation, Tables};

use super::command::{Compare, CompareTarget, Op, RangeEnd, RangeQuery, Txn};
use super::compare::enter_branch;
use super::ops::{LeafOp, LoadedBodies};
use super::query::{RangeResume, ReadPoint, ScanProgress, range_slice, resolve_revision, value_in};
use super::range_reader::{PlannedRange, RangeSequence};
use super::result::{KeyValue, KeysError, OpResult, TxnResult, Value};
use super::rows::current_revision;
use super::sliced_read::{LOOKUPS_PER_SLICE, ReadStep, SlicedRead, bodies_bytes, first_bodies};
use super::txn::{
    NESTED_TXNS_MAX, flatten, holds_for_empty_range, holds_for_number, nest_results, satisfies,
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

/// A read-only transaction in progress. Hold a pin on the store from before [`ReadTxn::start`] until the
/// result's values have been read. Any step fails with [`KeysError::Compacted`] once its revision is compacted.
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
    ranges: Option<RangeSequence>,
    resume: RangeResume,
    /// The keys that the current comparison has yet to check.
    queued: VecDeque<KeyValue>,
    compare_matched_any: bool,
    walk_done: bool,
    loaded: LoadedBodies,
    requested_bytes: usize,
}

enum CompareOutcome {
    Holds,
    Fails,
    Pending(ReadStep<TxnResult>),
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
            resume: RangeResume::default(),
            queued: VecDeque::new(),
            compare_matched_any: false,
            walk_done: false,
            loaded: LoadedBodies::new(),
            requested_bytes: 0,
        }
    }

    /// Returns the pinned revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the ranges of the chosen branches.
    fn plan_ranges(&self, tables: &Tables) -> Result<Vec<PlannedRange>, KeysError> {
        let mut leaves = Vec::new();
        flatten(self.txn, &mut self.path.iter().copied(), &mut leaves);
        let plan = |leaf: LeafOp<'_>| {
            let LeafOp::Range(query) = leaf else { unreachable!("the transaction is read-only") };
            if query.revision > self.revision {
                return Err(KeysError::FutureRevision { requested: query.revision, current: self.revision });
            }
            resolve_revision(tables, query.revision)?;
            let at = if query.revision == Revision::ZERO { self.revision } else { query.revision };
            Ok(PlannedRange { query: query.clone(), point: ReadPoint::at(at), revision: self.revision })
        };
        leaves.into_iter().map(plan).collect()
    }

    fn reset_compare(&mut self) {
        self.resume = RangeResume::default();
        self.queued.clear();
        self.loaded.clear();
        self.compare_matched_any = false;
        self.walk_done = false;
    }

    /// Records a transaction's branch, and queues the transactions nested in that branch in order.
    fn take_branch(&mut self, succeeded: bool) -> Result<(), KeysError> {
        self.reset_compare();
        self.compare_index = 0;
        self.path.push(succeeded);
        enter_branch(&mut self.pending_txns, succeeded);
        if self.path.len() + self.pending_txns.len() > NESTED_TXNS_MAX + 1 {
            return Err(KeysError::TooManyNested { max: NESTED_TXNS_MAX });
        }
        Ok(())
    }

    fn evaluate_compare(
        &mut self,
        tables: &Tables,
        compare: &Compare,
        budget: usize,
    ) -> Result<CompareOutcome, KeysError> {
        let mut query = RangeQuery::new(compare.key.clone(), compare.end.clone());
        query.keys_only = !matches!(compare.target, CompareTarget::Value(_));
        if self.queued.is_empty() && !self.walk_done {
            let progress = range_slice(tables, &query, self.revision, &mut self.resume, budget)?;
            self.walk_done = progress == ScanProgress::Done;
            self.queued.extend(self.resume.take_results());
        }
        while let Some(kv) = self.queued.front() {
            self.compare_matched_any = true;
            let holds = match &compare.target {
                CompareTarget::Value(expected) => match take_value(&mut self.loaded, &kv.value)? {
                    Some(value) => satisfies(compare.op, value.cmp(expected)),
                    None => return Ok(CompareOutcome::Pending(self.request_bodies())),
                },
                target => holds_for_number(compare.op, &kv.meta, target),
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
        let holds = self.compare_matched_any || holds_for_empty_range(compare);
        Ok(if holds { CompareOutcome::Holds } else { CompareOutcome::Fails })
    }

    fn request_bodies(&mut self) -> ReadStep<TxnResult> {
        let needed = first_bodies(self.queued.iter().filter_map(|kv| kv.value.inline_or_location().err()));
        self.requested_bytes = bodies_bytes(&needed);
        ReadStep::NeedBodies(needed)
    }
}

impl SlicedRead for ReadTxn<'_> {
    type Output = TxnResult;

    fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep<TxnResult>, KeysError> {
        self.requested_bytes = 0;
        let mut lookups = 0;
        while let Some(txn) = self.pending_txns.last().copied() {
            let Some(compare) = txn.compare.get(self.compare_index) else {
                self.take_branch(true)?;
                continue;
            };
            match self.evaluate_compare(tables, compare, budget)? {
                CompareOutcome::Holds => {
                    self.compare_index += 1;
                    self.reset_compare();
                }
                CompareOutcome::Fails => self.take_branch(false)?,
                CompareOutcome::Pending(step) => return Ok(step),
            }
            // Each range comparison ends the slice. Single-key comparisons share one.
            lookups += 1;
            if compare.end != RangeEnd::Single || lookups == budget.min(LOOKUPS_PER_SLICE) {
                return Ok(ReadStep::More);
            }
        }
        if self.ranges.is_none() {
            self.ranges = Some(RangeSequence::new(self.plan_ranges(tables)?));
        }
        let ranges = self.ranges.as_mut().expect("the ranges were just planned");
        Ok(ranges.step(tables, budget)?.map(|results| {
            let mut results = results.into_iter().map(OpResult::Range);
            nest_results(self.txn, &mut self.path.iter().copied(), &mut results, self.revision)
        }))
    }

    fn loaded(&mut self, location: BodyLocation, body: Bytes) {
        match &mut self.ranges {
            Some(ranges) => ranges.loaded(location, body),
            None => _ = self.loaded.insert(location, body),
        }
    }

    fn held_bytes(&self) -> usize {
        self.ranges.as_ref().map_or(self.requested_bytes, RangeSequence::held_bytes)
    }
}

/// Returns a value if it is inline or has been loaded.
fn take_value(loaded: &mut LoadedBodies, value: &Value) -> Result<Option<Bytes>, KeysError> {
    let inline = value.inline_or_location().map(Some);
    inline.or_else(|location| loaded.remove(&location).as_ref().map(value_in).transpose())
}
