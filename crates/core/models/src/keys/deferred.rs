//! Results whose keys and values are read after `apply`.
//!
//! A range in a transaction, or the previous keys of a delete, can be far larger than the command. `apply`
//! therefore records only where in the history each is to be read. The member that has the client reads them
//! afterwards; replay and the other members drop the result.
//!
//! Invariants:
//!
//! - A read sees the changes that preceded its operation, including those of its own command, and no others.
//! - While a deferred result exists, physical compaction removes nothing that it needs. If a snapshot has
//!   replaced the tables with ones that lack those versions, the read fails with [`KeysError::Compacted`].

use bytes::Bytes;
use quorate_store::{BodyLocation, Store, Tables};

use super::compact::HistoryPin;
use super::range_reader::{PlannedRange, RangeSequence};
use super::result::{KeysError, KeysResult, OpResult, RangeResult};
use super::sliced_read::{ReadStep, SlicedRead, read_blocking};

/// A range that belongs to the result of one operation.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct DeferredRange {
    /// The position of the operation among those that ran, not counting transactions.
    pub op_index: usize,
    pub range: PlannedRange,
}

/// The result of a delete or transaction that has been applied, but whose keys have not been read yet. Its
/// size is proportional to the command. It delays physical compaction, so drop it promptly.
#[derive(Clone, Debug, PartialEq)]
pub struct DeferredResult {
    pub(super) outline: KeysResult,
    pub(super) ranges: Vec<DeferredRange>,
    pub(super) pin: HistoryPin,
}

impl DeferredResult {
    /// Returns the result without the keys that have not been read yet.
    #[must_use]
    pub fn outline(&self) -> &KeysResult {
        &self.outline
    }

    /// Starts reading the complete result.
    #[must_use]
    pub fn reader(&self) -> DeferredReader<'_> {
        let ranges = RangeSequence::new(self.ranges.iter().map(|deferred| deferred.range.clone()).collect());
        DeferredReader { deferred: self, ranges }
    }

    fn fill_in(&self, results: Vec<RangeResult>) -> KeysResult {
        let mut results = self.ranges.iter().map(|deferred| deferred.op_index).zip(results).peekable();
        let mut op_indexes = 0..;
        let mut next_op = || {
            let current = op_indexes.next();
            results.next_if(|(op_index, _)| Some(*op_index) == current).map(|(_, result)| result)
        };
        let mut complete = self.outline.clone();
        match &mut complete {
            KeysResult::DeleteRange(delete) => {
                delete.previous = next_op().map_or(Vec::new(), |read| read.kvs)
            }
            KeysResult::Txn(txn) => fill_in_ops(&mut txn.responses, &mut next_op),
            _ => unreachable!("only the results of deletes and transactions are deferred"),
        }
        complete
    }
}

/// Fills in the results of operations in execution order. `next_op` returns what was read for the next one.
fn fill_in_ops(ops: &mut [OpResult], next_op: &mut dyn FnMut() -> Option<RangeResult>) {
    for op in ops {
        if let OpResult::Txn(nested) = op {
            fill_in_ops(&mut nested.responses, next_op);
            continue;
        }
        match (op, next_op()) {
            (OpResult::Range(range), Some(read)) => *range = read,
            (OpResult::DeleteRange(delete), Some(read)) => delete.previous = read.kvs,
            _ => {}
        }
    }
}

/// Reads the keys of a [`DeferredResult`].
#[derive(Debug)]
pub struct DeferredReader<'a> {
    deferred: &'a DeferredResult,
    ranges: RangeSequence,
}

impl SlicedRead for DeferredReader<'_> {
    type Output = KeysResult;

    fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep<KeysResult>, KeysError> {
        Ok(self.ranges.step(tables, budget)?.map(|results| self.deferred.fill_in(results)))
    }

    fn loaded(&mut self, location: BodyLocation, body: Bytes) {
        self.ranges.loaded(location, body);
    }

    fn held_bytes(&self) -> usize {
        self.ranges.held_bytes()
    }
}

impl KeysResult {
    /// Returns the part of the result that `apply` determined. If the result is deferred, its ranges and the
    /// previous keys of its deletes are empty.
    #[must_use]
    pub fn outline(&self) -> &Self {
        if let Self::Deferred(deferred) = self { &deferred.outline } else { self }
    }

    /// Reads the keys of a deferred result, as [`read_blocking`] does. Other results are returned unchanged.
    pub fn complete(self, store: &Store) -> Result<Self, KeysError> {
        match self {
            Self::Deferred(deferred) => read_blocking(store, deferred.reader()),
            complete => Ok(complete),
        }
    }
}
