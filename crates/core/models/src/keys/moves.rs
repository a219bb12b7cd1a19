//! Moves all keys from one prefix to another in a single revision. This lets data that is too large for one
//! command become visible atomically: its parts are first written under a temporary prefix.
//!
//! Invariants:
//!
//! - A moved key loses its lease and is created as a new key.
//! - A rejected move changes nothing.
//! - Each slice depends only on the tables, so a move continues after a restart.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_store::{BodyLocation, Tables};

use super::apply::{CommandProgress, Keys};
use super::command::{Command, DeleteRange, MovePrefix, Put, RangeEnd};
use super::ops::{LeafOp, LoadedBodies, SliceBudget, value_in_memory};
use super::query::TableBounds;
use super::result::{DeleteResult, KeysError, KeysResult, OpResult};
use super::rows::KeyRow;
use crate::keys::tables::KEYS;
use crate::{ApplyCursor, ApplyStep};

/// The maximum number of keys, and the approximate maximum size of values, that one slice moves. A batch is
/// held in memory.
const BATCH_KEYS_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The keys to move, each with its row and the location of its body.
type MoveBatch = Vec<(Bytes, KeyRow, BodyLocation)>;

impl MovePrefix {
    /// Returns the ranges to delete before moving: everything under `to`, except the keys being moved.
    fn ranges_to_clear(&self) -> Vec<DeleteRange> {
        let range = |key: Bytes, end| DeleteRange { key, end, prev_kv: false };
        let end = RangeEnd::for_prefix(&self.to);
        if !self.from.starts_with(&self.to) {
            return vec![range(self.to.clone(), end)];
        }
        let mut ranges = vec![range(self.to.clone(), RangeEnd::Before(self.from.clone()))];
        if let RangeEnd::Before(after_source) = RangeEnd::for_prefix(&self.from) {
            ranges.push(range(after_source, end));
        }
        ranges
    }

    /// Returns the next keys to move, and whether more remain after them.
    fn next_batch(&self, tables: &Tables) -> (MoveBatch, bool) {
        let bounds = TableBounds::new(&self.from, &RangeEnd::for_prefix(&self.from));
        let (mut batch, mut bytes, mut more) = (MoveBatch::new(), 0, false);
        tables.scan(KEYS, &bounds.from, bounds.to.as_deref(), &mut |key, entry| {
            if batch.len() == BATCH_KEYS_MAX || bytes >= BATCH_BYTES_MAX {
                more = true;
                return ControlFlow::Break(());
            }
            let row = KeyRow::decode(entry.row);
            bytes += key.len() + row.value_len as usize;
            batch.push((Bytes::copy_from_slice(key), row, entry.body.expect("a version has a body")));
            ControlFlow::Continue(())
        });
        (batch, more)
    }

    /// Returns the bodies that the next slice reads.
    pub(super) fn bodies(&self, tables: &Tables) -> impl Iterator<Item = BodyLocation> + use<> {
        self.next_batch(tables).0.into_iter().map(|(_, _, location)| location)
    }
}

fn count(tables: &Tables, key: &Bytes, end: &RangeEnd) -> u64 {
    let bounds = TableBounds::new(key, end);
    tables.count(KEYS, &bounds.from, bounds.to.as_deref())
}

impl Keys {
    /// Starts a move, or continues it from `progress`.
    pub(super) fn run_move(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        cursor: &mut ApplyCursor,
        progress: CommandProgress,
    ) -> ApplyStep<KeysResult> {
        let Command::Move(move_prefix) = command else { unreachable!("run_move is called only for moves") };
        let cleared = move_prefix.ranges_to_clear();
        if cursor.is_at_start()
            && let Some(error) = check_move(tables, move_prefix, &cleared)
        {
            return self.reject(error);
        }
        let deletes = cleared.iter().map(LeafOp::Delete);
        let leaves: Vec<LeafOp<'_>> = deletes.chain([LeafOp::Move(move_prefix)]).collect();
        self.run_ops(tables, command, &leaves, cursor, progress)
    }

    /// Moves the next batch of keys. Returns `None` if more remain.
    pub(super) fn move_slice(
        &mut self,
        tables: &mut Tables,
        move_prefix: &MovePrefix,
        progress: &mut CommandProgress,
        loaded: &LoadedBodies,
        budget: &mut SliceBudget,
    ) -> Option<OpResult> {
        // Moved keys no longer exist under `from`, so each slice starts from the beginning.
        let (mut batch, mut more) = move_prefix.next_batch(tables);
        let keys_max = budget.records / 2;
        more |= batch.len() > keys_max;
        batch.truncate(keys_max);
        for (key, row, location) in batch {
            let moved = [&move_prefix.to[..], &key[move_prefix.from.len()..]].concat().into();
            let value =
                value_in_memory(tables, location, loaded).expect("the body was loaded for this slice");
            self.put(tables, &Put::new(moved, value, 0), progress, loaded);
            self.delete_key(tables, key, &row, location, progress);
            progress.deleted += 1;
        }
        if more {
            return None;
        }
        let (revision, deleted) = (progress.revision(), progress.deleted);
        Some(OpResult::DeleteRange(DeleteResult { revision, deleted, previous: Vec::new() }))
    }
}

/// Builds the result of a move from those of its operations: the deletes first, and the move itself last.
pub(super) fn build_result(
    revision: quorate_ids::Revision,
    parts: impl Iterator<Item = OpResult>,
) -> KeysResult {
    let counts = parts.map(|part| match part {
        OpResult::DeleteRange(part) => part.deleted,
        OpResult::Range(_) | OpResult::Put(_) | OpResult::Txn(_) => {
            unreachable!("a move consists only of deletes and the move itself")
        }
    });
    let mut counts: Vec<u64> = counts.collect();
    let moved = counts.pop().unwrap_or_default();
    KeysResult::Move { revision, moved, replaced: counts.iter().sum() }
}

fn check_move(tables: &Tables, move_prefix: &MovePrefix, cleared: &[DeleteRange]) -> Option<KeysError> {
    let MovePrefix { from, to, replace, count: expected } = move_prefix;
    if to.starts_with(from) || to.len() > from.len() {
        return Some(KeysError::MoveIntoItself);
    }
    let with_prefix = |prefix: &Bytes| count(tables, prefix, &RangeEnd::for_prefix(prefix));
    // Reject the move if a moved key would end up under `from` again.
    if let Some(rest) = from.strip_prefix(&to[..])
        && with_prefix(&[&from[..], rest].concat().into()) > 0
    {
        return Some(KeysError::MoveIntoItself);
    }
    let actual = with_prefix(from);
    if let Some(expected) = *expected
        && expected != actual
    {
        return Some(KeysError::MoveIncomplete { actual, expected });
    }
    let existing: u64 = cleared.iter().map(|range| count(tables, &range.key, &range.end)).sum();
    (!replace && existing > 0).then_some(KeysError::MoveOntoKeys { count: existing })
}
