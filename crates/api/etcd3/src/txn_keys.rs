//! Checks that one branch of a transaction does not change a key twice.
//!
//! Rules:
//!
//! - The branches of a nested transaction are mutually exclusive, so both may put the same key.
//! - Any other two puts of a key conflict, and so does a put of a key that is deleted.
//! - As in etcd, an unbounded delete never conflicts, because clients use it to replace all keys atomically.

use std::collections::BTreeSet;

use quorate_models::keys::{Op, RangeEnd};

use super::ranges::KeyRangeSet;

/// The error for a branch that would change a key twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DuplicateKey;

/// Rejects a branch that changes a key twice.
pub fn check(ops: &[Op]) -> Result<(), DuplicateKey> {
    collect_changes(ops).map(|_| ())
}

/// The keys that one branch of a transaction puts and deletes.
#[derive(Default)]
struct BranchChanges<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: KeyRangeSet,
}

fn collect_changes(ops: &[Op]) -> Result<BranchChanges<'_>, DuplicateKey> {
    let mut changes = BranchChanges::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op
            && delete.end != RangeEnd::Unbounded
        {
            changes.deletes.add(&delete.key, &delete.end);
        }
    }
    for op in ops {
        let Op::Txn(nested) = op else { continue };
        let success = collect_changes(&nested.success)?;
        let failure = collect_changes(&nested.failure)?;
        for key in &success.puts {
            changes.record_put(key)?;
        }
        for key in failure.puts.difference(&success.puts) {
            changes.record_put(key)?;
        }
        // A key put in both branches has already been recorded once and checked against the deletes.
        changes.deletes.add_all(success.deletes);
        changes.deletes.add_all(failure.deletes);
    }
    for op in ops {
        if let Op::Put(put) = op {
            changes.record_put(&put.key)?;
        }
    }
    Ok(changes)
}

impl<'a> BranchChanges<'a> {
    fn record_put(&mut self, key: &'a [u8]) -> Result<(), DuplicateKey> {
        let is_deleted = self.deletes.covers(key, &RangeEnd::Single);
        if is_deleted || !self.puts.insert(key) { Err(DuplicateKey) } else { Ok(()) }
    }
}
