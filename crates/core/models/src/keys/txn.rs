//! The rules of transactions that those in the log share with read-only ones: what a comparison means, which
//! operations run on a path, and how their results nest.

use super::command::{Compare, CompareOp, CompareTarget, Op, Txn};
use super::ops::LeafOp;
use super::result::{KeyMeta, OpResult, TxnResult};

/// The maximum number of nested transactions that one transaction may run. Its path must fit in a cursor.
pub const NESTED_TXNS_MAX: usize = 4096;

pub(super) fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// Evaluates a comparison for a range that contains no keys.
pub(super) fn holds_for_empty_range(compare: &Compare) -> bool {
    match &compare.target {
        CompareTarget::Value(_) => false,
        target => holds_for_number(compare.op, &KeyMeta::default(), target),
    }
}

/// Evaluates a comparison of a version's metadata, as opposed to its value.
pub(super) fn holds_for_number(op: CompareOp, meta: &KeyMeta, target: &CompareTarget) -> bool {
    let (actual, expected) = match target {
        CompareTarget::Version(expected) => (meta.version as i64, *expected),
        CompareTarget::Create(expected) => (meta.create_revision.0 as i64, *expected),
        CompareTarget::Mod(expected) => (meta.mod_revision.0 as i64, *expected),
        CompareTarget::Lease(expected) => (meta.lease, *expected),
        CompareTarget::Value(_) => unreachable!("values are compared as bytes"),
    };
    satisfies(op, actual.cmp(&expected))
}

pub(super) fn satisfies(op: CompareOp, ordering: std::cmp::Ordering) -> bool {
    match op {
        CompareOp::Equal => ordering.is_eq(),
        CompareOp::Greater => ordering.is_gt(),
        CompareOp::Less => ordering.is_lt(),
        CompareOp::NotEqual => ordering.is_ne(),
    }
}

/// Collects the operations of the chosen branches, in execution order.
pub(super) fn flatten<'a>(txn: &'a Txn, path: &mut dyn Iterator<Item = bool>, leaves: &mut Vec<LeafOp<'a>>) {
    let succeeded = path.next().expect("the path covers the transaction");
    for op in branch(txn, succeeded) {
        match op {
            Op::Range(query) => leaves.push(LeafOp::Range(query)),
            Op::Put(put) => leaves.push(LeafOp::Put(put)),
            Op::DeleteRange(delete) => leaves.push(LeafOp::Delete(delete)),
            Op::Txn(nested) => flatten(nested, path, leaves),
        }
    }
}

/// Arranges the results of the operations to match the nesting of the transaction.
pub(super) fn nest_results(
    txn: &Txn,
    path: &mut dyn Iterator<Item = bool>,
    results: &mut dyn Iterator<Item = OpResult>,
    revision: quorate_ids::Revision,
) -> TxnResult {
    let succeeded = path.next().expect("the path covers the transaction");
    let responses = branch(txn, succeeded)
        .iter()
        .map(|op| match op {
            Op::Txn(nested) => OpResult::Txn(nest_results(nested, path, results, revision)),
            _ => results.next().expect("every operation that ran has a result"),
        })
        .collect();
    TxnResult { revision, succeeded, responses }
}
