//! Advances the counters that clients hold on to, in the tables of a restored backup.
//!
//! A restore takes the counters back in time. A client that remembers a later value would then skip the new
//! changes that reuse it. These functions run before the new cluster starts, never in `apply`, and have the
//! same result on every copy of the backup.

use quorate_store::Tables;

use crate::{keys, streams, tree};

/// The highest value that a bump may give a counter. Clients store counters as signed 64-bit integers, and
/// the new cluster must be able to continue.
pub const COUNTER_MAX: u64 = 1 << 62;

/// The counters that clients can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counters {
    /// The etcd v3 revision.
    pub revision: u64,
    /// The etcd v2 index, or 0 if the tree has never changed.
    pub tree_index: u64,
    /// The position of the newest event in `$all`, or 0 if there has been none.
    pub position: u64,
}

/// The error returned if a bump would exceed [`COUNTER_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot increase {last} by {amount}: revisions, indexes and positions must not exceed 2^62")]
pub struct BumpError {
    pub last: u64,
    pub amount: u64,
}

impl Counters {
    #[must_use]
    pub fn read(tables: &Tables) -> Self {
        Self {
            revision: keys::current_revision(tables).0,
            tree_index: tree::current_index(tables).0,
            position: streams::last_position(tables),
        }
    }
}

/// Increases the revision by `amount`, and also the tree index and the event position if they are in use.
/// Earlier revisions and indexes count as compacted afterwards, so that watchers resynchronize.
///
/// # Errors
/// Returns [`BumpError`] if a counter would become too large. Nothing is changed then.
pub fn bump_counters(tables: &mut Tables, amount: u64) -> Result<Counters, BumpError> {
    let before = Counters::read(tables);
    let last = before.revision.max(before.tree_index).max(before.position);
    if last.saturating_add(amount) > COUNTER_MAX {
        return Err(BumpError { last, amount });
    }
    keys::bump_revision(tables, amount);
    // An unused model keeps its counter at 0, because only then does it accept an import.
    if before.tree_index > 0 {
        tree::bump_index(tables, amount);
    }
    if before.position > 0 {
        streams::bump_position(tables, amount);
    }
    Ok(Counters::read(tables))
}
