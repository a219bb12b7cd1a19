//! Evaluates the comparisons of a transaction and assembles its result.
//!
//! Invariant: as in etcd, all comparisons, including those of nested transactions, are evaluated against the
//! tables as they were before the command's first change. The chosen branches (the *path*) then apply to the
//! whole command.

use std::ops::ControlFlow;

use quorate_store::{BodyLocation, Tables};

use super::command::{Compare, CompareOp, CompareTarget, Op, Txn};
use super::ops::{LeafOp, LoadedBodies, NEED_BODIES_MAX, body_in_memory};
use super::query::TableBounds;
use super::result::{KeyMeta, KeysError, OpResult, TxnResult};
use super::rows::{KeyRow, split_key_and_value};
use crate::keys::tables::KEYS;

/// The maximum number of nested transactions that one transaction may run. Its path must fit in a cursor.
pub const NESTED_TXNS_MAX: usize = 4096;

/// The reason why a transaction cannot proceed. Nothing was changed.
pub(super) enum TxnBlocked {
    NeedBodies(Vec<BodyLocation>),
    Rejected(KeysError),
}

/// Appends to `path` the branch that each transaction takes, outermost first and in execution order.
pub(super) fn choose_path(
    tables: &Tables,
    txn: &Txn,
    loaded: &LoadedBodies,
    path: &mut Vec<bool>,
) -> Result<(), TxnBlocked> {
    if path.len() > NESTED_TXNS_MAX {
        return Err(TxnBlocked::Rejected(KeysError::TooManyNested { max: NESTED_TXNS_MAX }));
    }
    let succeeded = all_compares_hold(tables, &txn.compare, loaded)?;
    path.push(succeeded);
    for op in branch(txn, succeeded) {
        if let Op::Txn(nested) = op {
            choose_path(tables, nested, loaded, path)?;
        }
    }
    Ok(())
}

pub(super) fn branch(txn: &Txn, succeeded: bool) -> &[Op] {
    if succeeded { &txn.success } else { &txn.failure }
}

/// Returns whether all comparisons are true.
fn all_compares_hold(
    tables: &Tables,
    compares: &[Compare],
    loaded: &LoadedBodies,
) -> Result<bool, TxnBlocked> {
    let mut needed = Vec::new();
    let holds = compares.iter().all(|compare| compare_holds(tables, compare, loaded, &mut needed));
    // Even a false result waits for the values, because a member that has them may have done less work.
    if needed.is_empty() { Ok(holds) } else { Err(TxnBlocked::NeedBodies(needed)) }
}

/// Returns whether a comparison is true for the values available. Values that must be loaded first are added
/// to `needed`.
fn compare_holds(
    tables: &Tables,
    compare: &Compare,
    loaded: &LoadedBodies,
    needed: &mut Vec<BodyLocation>,
) -> bool {
    let (mut any, mut all) = (false, true);
    let bounds = TableBounds::new(&compare.key, &compare.end);
    tables.scan(KEYS, &bounds.from, bounds.to.as_deref(), &mut |_, entry| {
        any = true;
        let row = KeyRow::decode(entry.row);
        all = match &compare.target {
            CompareTarget::Value(expected) => {
                let location = entry.body.expect("a version has a body");
                let Some(body) = body_in_memory(tables, location, loaded) else {
                    needed.push(location);
                    return if needed.len() < NEED_BODIES_MAX {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    };
                };
                // The store's checksums rule out a malformed body.
                let (_, value) = split_key_and_value(&body).expect("a version's body is well formed");
                satisfies(compare.op, value.cmp(expected))
            }
            target => holds_for_number(compare.op, &row.meta(), target),
        };
        if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if any { all } else { holds_for_empty_range(compare) }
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
