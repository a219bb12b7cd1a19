//! Which keys one branch of a transaction changes, and whether it would change one twice.
//!
//! Invariants: the branches of a nested transaction exclude each other, so both may put one key; any other two puts of
//! a key, and a put of a key that is deleted, clash. A delete without an end is no clash, as in etcd: it is how everything
//! is replaced at once.

use std::collections::BTreeSet;

use quorate_models::keys::{Op, RangeEnd};

use super::ranges::Ranges;

/// A key would be changed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate;

/// Refuses a branch that changes a key twice.
pub fn check(ops: &[Op]) -> Result<(), Duplicate> {
    changes(ops).map(|_| ())
}

#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Ranges,
}

fn changes(ops: &[Op]) -> Result<Changes<'_>, Duplicate> {
    let mut all = Changes::default();
    for op in ops {
        if let Op::DeleteRange(delete) = op
            && delete.end != RangeEnd::Unbounded
        {
            all.deletes.add(&delete.key, &delete.end);
        }
    }
    for op in ops {
        let Op::Txn(nested) = op else { continue };
        let success = changes(&nested.success)?;
        let failure = changes(&nested.failure)?;
        for key in &success.puts {
            all.put(key)?;
        }
        for key in failure.puts.difference(&success.puts) {
            all.put(key)?;
        }
        // What is in both was put once already, and is safe from deletes then.
        all.deletes.add_all(success.deletes);
        all.deletes.add_all(failure.deletes);
    }
    for op in ops {
        if let Op::Put(put) = op {
            all.put(&put.key)?;
        }
    }
    Ok(all)
}

impl<'a> Changes<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), Duplicate> {
        let is_deleted = self.deletes.cover(key, &RangeEnd::Single);
        if is_deleted || !self.puts.insert(key) { Err(Duplicate) } else { Ok(()) }
    }
}
