//! The operations that make up a command. They are all validated first, and then run in order, in slices.
//!
//! Invariant: every version that a change supersedes remains reachable for readers at or above the compacted
//! revision. It has a `HISTORY` row, which is restored if compaction dropped it, and the new row links to it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::Revision;
use quorate_store::{BODY_BYTES_MAX, BodyLocation, RecordOwners, ResidentBody, RowRef, Tables, Work};

use super::apply::{CommandProgress, Keys};
use super::command::{DeleteRange, MovePrefix, Put, RangeEnd, RangeQuery};
use super::deferred::DeferredRange;
use super::query::{ReadPoint, TableBounds, check_compacted};
use super::range_reader::PlannedRange;
use super::result::{
    DeleteResult, EventKind, KeyEvent, KeyMeta, KeyValue, KeysError, OpResult, PutResult, RangeResult, Value,
};
use super::rows::{
    HistoryRow, KEY_IN_ROW_BYTES_MAX, KeyRow, Rev, USER_KEY_BYTES_MAX, long_key, read_rev,
    split_key_and_value, write_rev,
};
use crate::SLICE_RECORDS_MAX;
use crate::keys::tables::{GRAVEYARD, HISTORY, HISTORY_KEYS, KEYS};

/// The size of keys and values after which a slice ends.
const SLICE_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the values that several puts of one transaction may keep with `ignore_value`. Each is
/// written again, so a small command could otherwise write gigabytes.
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// The maximum combined size of a key and its value. The rest of a record's body is reserved for the length
/// prefix.
const RECORD_BYTES_MAX: usize = BODY_BYTES_MAX - 10;

/// The work that the current slice may still do. A slice handles at least one record, of any size.
pub(super) struct SliceBudget {
    pub records: usize,
    bytes: usize,
}

impl SliceBudget {
    pub(super) fn new() -> Self {
        Self { records: SLICE_RECORDS_MAX, bytes: SLICE_BYTES_MAX }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.records == 0 || self.bytes == 0
    }

    /// Accounts for one record of this size.
    pub(super) fn spend(&mut self, bytes: usize) {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

/// One operation of a command.
#[derive(Clone, Copy)]
pub(super) enum LeafOp<'a> {
    Range(&'a RangeQuery),
    Put(&'a Put),
    Delete(&'a DeleteRange),
    /// The renaming of all keys under a prefix.
    Move(&'a MovePrefix),
}

impl LeafOp<'_> {
    /// Returns an empty placeholder result for this operation.
    pub(super) fn empty_result(&self, revision: Revision) -> OpResult {
        match self {
            Self::Range(_) => {
                OpResult::Range(RangeResult { revision, kvs: Vec::new(), more: false, count: 0 })
            }
            Self::Put(_) => OpResult::Put(PutResult { revision, previous: None }),
            Self::Delete(_) | Self::Move(_) => {
                OpResult::DeleteRange(DeleteResult { revision, deleted: 0, previous: Vec::new() })
            }
        }
    }
}

/// The bodies loaded for the current command, by location.
pub(super) type LoadedBodies = BTreeMap<BodyLocation, Bytes>;

/// The operations that the next slice may run.
pub(super) struct SlicePlan {
    /// The index of the first operation that it may not run.
    pub ops_end: usize,
    /// The bodies that must be read from disk first.
    pub needed: Vec<BodyLocation>,
}

/// Chooses the operations of the next slice, and adds the cached bodies that they will read to `loaded`.
pub(super) fn plan_slice(
    tables: &Tables,
    leaves: &[LeafOp<'_>],
    progress: &CommandProgress,
    loaded: &mut LoadedBodies,
) -> SlicePlan {
    let mut plan = SlicePlan { ops_end: progress.op_index, needed: Vec::new() };
    let mut budget = SliceBudget::new();
    while let Some(leaf) = leaves.get(plan.ops_end).filter(|_| !budget.is_exhausted()) {
        plan.ops_end += 1;
        match leaf {
            LeafOp::Put(put) if put.ignore_value => {
                if let Some(at) = tables.get(KEYS, &put.key).and_then(|entry| entry.body) {
                    budget.spend(at.len as usize);
                    load_or_request(tables, at, loaded, &mut plan.needed);
                }
            }
            LeafOp::Move(move_prefix) => {
                move_prefix
                    .bodies(tables)
                    .for_each(|at| load_or_request(tables, at, loaded, &mut plan.needed));
            }
            // A long delete gets its slices to itself, so that they do not each load the same later bodies.
            LeafOp::Delete(_) if progress.deleted > 0 => break,
            LeafOp::Put(_) | LeafOp::Range(_) | LeafOp::Delete(_) => {}
        }
    }
    plan
}

impl Keys {
    /// Validates the operations against the state of the tables before any of them runs.
    pub(super) fn validate_ops(&self, tables: &Tables, leaves: &[LeafOp<'_>]) -> Result<(), KeysError> {
        for leaf in leaves {
            match leaf {
                LeafOp::Put(put) => self.check_put(tables, put)?,
                LeafOp::Range(query) if query.revision > self.revision => {
                    return Err(KeysError::FutureRevision {
                        requested: query.revision,
                        current: self.revision,
                    });
                }
                LeafOp::Range(query) if query.revision != Revision::ZERO => {
                    check_compacted(tables, query.revision)?;
                }
                LeafOp::Range(_) | LeafOp::Delete(_) | LeafOp::Move(_) => {}
            }
        }
        if leaves.len() > 1 { check_kept_bytes(tables, leaves) } else { Ok(()) }
    }

    fn check_put(&self, tables: &Tables, put: &Put) -> Result<(), KeysError> {
        check_lengths(&put.key, &put.value)?;
        if (put.ignore_value || put.ignore_lease) && tables.get(KEYS, &put.key).is_none() {
            return Err(KeysError::KeyNotFound);
        }
        if put.lease != 0 && !put.ignore_lease && !super::leases::exists(tables, put.lease) {
            return Err(KeysError::LeaseNotFound { id: put.lease });
        }
        Ok(())
    }

    /// Runs operations starting at `progress`, until they are done or the slice's budget is exhausted.
    pub(super) fn run_slice(
        &mut self,
        tables: &mut Tables,
        leaves: &[LeafOp<'_>],
        progress: &mut CommandProgress,
        loaded: &LoadedBodies,
    ) {
        let mut budget = SliceBudget::new();
        while let Some(leaf) = leaves.get(progress.op_index).filter(|_| !budget.is_exhausted()) {
            let result = match leaf {
                LeafOp::Put(put) => {
                    budget.spend(put.key.len() + put.value.len());
                    Some(OpResult::Put(self.put(tables, put, progress, loaded)))
                }
                LeafOp::Delete(delete) => self.delete_slice(tables, delete, progress, &mut budget),
                LeafOp::Move(move_prefix) => {
                    self.move_slice(tables, move_prefix, progress, loaded, &mut budget)
                }
                LeafOp::Range(query) => {
                    // A range sees the command's earlier writes, unless it requests a revision.
                    let before = match query.revision {
                        Revision::ZERO => progress.next,
                        revision => Rev { main: revision.next().0, sub: 0 },
                    };
                    self.defer_range(RangeQuery::clone(query), before, progress);
                    Some(leaf.empty_result(progress.revision()))
                }
            };
            let Some(result) = result else { return };
            self.output.results.push(result);
            progress.op_index += 1;
            progress.deleted = 0;
        }
    }

    /// Records that the result of the current operation contains a range, as it was before a change.
    fn defer_range(&mut self, query: RangeQuery, before: Rev, progress: &CommandProgress) {
        let range =
            PlannedRange { query, point: ReadPoint::pinned_before(before), revision: progress.revision() };
        self.output.deferred.push(DeferredRange { op_index: progress.op_index, range });
    }

    pub(super) fn put(
        &mut self,
        tables: &mut Tables,
        put: &Put,
        progress: &mut CommandProgress,
        loaded: &LoadedBodies,
    ) -> PutResult {
        let old = tables
            .get(KEYS, &put.key)
            .map(|entry| (KeyRow::decode(entry.row), entry.body.expect("a version has a body")));
        let rev = progress.take_rev();
        let mut value = put.value.clone();
        if put.ignore_value {
            // `old` is `None` if an earlier operation of this command deleted the key. There is then no value
            // to keep.
            value =
                old.and_then(|(_, location)| value_in_memory(tables, location, loaded)).unwrap_or_default();
        }
        let old_lease = old.map_or(0, |(old, _)| old.lease);
        let row = KeyRow {
            rev,
            create_revision: old.map_or(rev.main, |(old, _)| old.create_revision),
            version: old.map_or(0, |(old, _)| old.version) + 1,
            lease: if put.ignore_lease { old_lease } else { put.lease },
            value_len: u32::try_from(value.len()).expect("checked against RECORD_BYTES_MAX"),
        };
        let previous = match old {
            Some((old, location)) => {
                self.ensure_history_row(tables, &put.key, &old, location);
                Some(old.rev)
            }
            None => take_tombstone(tables, &put.key),
        };
        self.write_version(tables, &put.key, &value, &row, previous);
        if row.lease != old_lease {
            super::leases::move_key(tables, &put.key, old_lease, row.lease);
        }
        let version = |row: KeyRow, value| KeyValue { key: put.key.clone(), meta: row.meta(), value };
        let previous = old.map(|(old, location)| version(old, Value::Stored(location)));
        let result = PutResult {
            revision: progress.revision(),
            previous: previous.as_ref().filter(|_| put.prev_kv).cloned(),
        };
        self.output.push_event(KeyEvent {
            kind: EventKind::Put,
            kv: version(row, Value::Inline(value)),
            previous,
        });
        result
    }

    pub(super) fn write_version(
        &mut self,
        tables: &mut Tables,
        key: &[u8],
        value: &[u8],
        row: &KeyRow,
        previous: Option<Rev>,
    ) {
        let history_key = row.rev.key();
        self.scratch.clear();
        put_varint(&mut self.scratch, key.len() as u64);
        let owners = RecordOwners { first: (KEYS, key), second: Some((HISTORY, &history_key)) };
        let location = tables.append(owners, &[&self.scratch, key, value]);
        row.encode(&mut self.scratch);
        tables.put(KEYS, key, &self.scratch, Some(location));
        self.put_history(tables, row.rev, HistoryRow::for_put(row, previous, key), key, Some(location));
    }

    pub(super) fn put_history(
        &mut self,
        tables: &mut Tables,
        rev: Rev,
        row: HistoryRow<'_>,
        key: &[u8],
        body: Option<BodyLocation>,
    ) {
        row.encode(rev, &mut self.scratch);
        tables.put(HISTORY, &rev.key(), &self.scratch, body);
        if key.len() > KEY_IN_ROW_BYTES_MAX {
            tables.put(HISTORY_KEYS, &long_key(rev, key), &[], None);
        }
    }

    /// Ensures that `old` has a `HISTORY` row before it is superseded, because readers at or above the
    /// compacted revision may still need it.
    fn ensure_history_row(&mut self, tables: &mut Tables, key: &[u8], old: &KeyRow, location: BodyLocation) {
        // Compaction never removes rows at or above the compacted revision.
        if old.rev.main >= self.compacted.0 || tables.get(HISTORY, &old.rev.key()).is_some() {
            return;
        }
        // Earlier versions are compacted, so the restored row has no predecessor.
        self.put_history(tables, old.rev, HistoryRow::for_put(old, None, key), key, Some(location));
    }

    /// Deletes the remaining keys of a range within the budget. Returns `None` if more remain.
    fn delete_slice(
        &mut self,
        tables: &mut Tables,
        delete: &DeleteRange,
        progress: &mut CommandProgress,
        budget: &mut SliceBudget,
    ) -> Option<OpResult> {
        let (mut to_delete, mut has_more) = (Vec::new(), false);
        let mut visit = |key: &[u8], entry: RowRef<'_>| {
            has_more = budget.is_exhausted();
            if has_more {
                return ControlFlow::Break(());
            }
            budget.spend(key.len());
            let location = entry.body.expect("a version has a body");
            to_delete.push((Bytes::copy_from_slice(key), KeyRow::decode(entry.row), location));
            ControlFlow::Continue(())
        };
        if delete.end != RangeEnd::Single {
            // Deleted keys are no longer in `KEYS`, so each slice starts from the beginning.
            let TableBounds { from, to } = TableBounds::new(&delete.key, &delete.end);
            tables.scan(KEYS, &from, to.as_deref(), &mut visit);
        } else if let Some(entry) = tables.get(KEYS, &delete.key) {
            let _ = visit(&delete.key, entry);
        }
        if to_delete.is_empty() {
            budget.spend(0);
        }
        progress.deleted += to_delete.len() as u64;
        for (key, row, location) in to_delete {
            self.delete_key(tables, key, &row, location, progress);
        }
        if has_more {
            return None;
        }
        if delete.prev_kv && progress.deleted > 0 {
            // The previous keys are the range as it was before this operation's first change.
            let changes = u32::try_from(progress.deleted).expect("each deleted key has a sub-revision");
            let before = Rev { sub: progress.next.sub - changes, ..progress.next };
            self.defer_range(RangeQuery::new(delete.key.clone(), delete.end.clone()), before, progress);
        }
        let (revision, deleted) = (progress.revision(), progress.deleted);
        Some(OpResult::DeleteRange(DeleteResult { revision, deleted, previous: Vec::new() }))
    }

    /// Deletes one key, whose current version is `old`.
    pub(super) fn delete_key(
        &mut self,
        tables: &mut Tables,
        key: Bytes,
        old: &KeyRow,
        location: BodyLocation,
        progress: &mut CommandProgress,
    ) {
        let rev = progress.take_rev();
        self.ensure_history_row(tables, &key, old, location);
        // A tombstone needs no body, since its row contains everything.
        self.put_history(tables, rev, HistoryRow::for_delete(Some(old.rev), &key), &key, None);
        tables.remove(KEYS, &key);
        write_rev(rev, &mut self.scratch);
        tables.put(GRAVEYARD, &key, &self.scratch, None);
        if old.lease != 0 {
            super::leases::move_key(tables, &key, old.lease, 0);
        }
        let meta = KeyMeta { mod_revision: Revision(rev.main), ..KeyMeta::default() };
        let previous = KeyValue { key: key.clone(), meta: old.meta(), value: Value::Stored(location) };
        self.output.push_event(KeyEvent {
            kind: EventKind::Delete,
            kv: KeyValue { key, meta, value: Value::Absent },
            previous: Some(previous),
        });
    }
}

fn check_kept_bytes(tables: &Tables, leaves: &[LeafOp<'_>]) -> Result<(), KeysError> {
    let kept = leaves.iter().filter_map(|leaf| match leaf {
        LeafOp::Put(put) if put.ignore_value => tables.get(KEYS, &put.key),
        _ => None,
    });
    let lengths: Vec<u64> = kept.map(|entry| KeyRow::decode(entry.row).value_len.into()).collect();
    if lengths.len() > 1 && lengths.iter().sum::<u64>() > KEPT_BYTES_MAX {
        return Err(KeysError::TxnOverLimit { max: KEPT_BYTES_MAX, unit: "bytes kept with ignore_value" });
    }
    Ok(())
}

/// Checks that a key and its value fit in a record.
pub(super) fn check_lengths(key: &[u8], value: &[u8]) -> Result<(), KeysError> {
    if key.len() > USER_KEY_BYTES_MAX {
        return Err(KeysError::KeyTooLong { len: key.len(), max: USER_KEY_BYTES_MAX });
    }
    let (len, max) = (key.len() + value.len(), RECORD_BYTES_MAX);
    if len > max { Err(KeysError::ValueTooLong { len, max }) } else { Ok(()) }
}

/// Removes a key's tombstone from `GRAVEYARD` and returns its revision, to which the version that recreates
/// the key links.
pub(super) fn take_tombstone(tables: &mut Tables, key: &[u8]) -> Option<Rev> {
    if tables.len(GRAVEYARD) == 0 {
        return None;
    }
    let rev = read_rev(tables.get(GRAVEYARD, key)?.row);
    tables.remove(GRAVEYARD, key);
    Some(rev)
}

/// Returns a value that is cached or that [`plan_slice`] has loaded.
pub(super) fn value_in_memory(
    tables: &Tables,
    location: BodyLocation,
    loaded: &LoadedBodies,
) -> Option<Bytes> {
    split_key_and_value(&body_in_memory(tables, location, loaded)?).ok().map(|(_, value)| value)
}

fn body_in_memory(tables: &Tables, location: BodyLocation, loaded: &LoadedBodies) -> Option<Bytes> {
    if let Some(body) = loaded.get(&location) {
        charge_loaded_body(tables, location);
        return Some(body.clone());
    }
    match tables.body(location) {
        ResidentBody::Ready(body) => Some(body),
        ResidentBody::Cold => None,
    }
}

/// Counts a body that was loaded earlier, as a member that has it cached counts [`Tables::body`].
fn charge_loaded_body(tables: &Tables, location: BodyLocation) {
    tables.charge(Work { bytes_read: location.len.into(), ..Work::default() });
}

/// Adds a body to `loaded` if it is cached. Otherwise adds its location to `needed`.
pub(super) fn load_or_request(
    tables: &Tables,
    location: BodyLocation,
    loaded: &mut LoadedBodies,
    needed: &mut Vec<BodyLocation>,
) {
    if loaded.contains_key(&location) {
        return charge_loaded_body(tables, location);
    }
    match tables.body(location) {
        ResidentBody::Ready(body) => {
            loaded.insert(location, body);
        }
        ResidentBody::Cold => needed.push(location),
    }
}
