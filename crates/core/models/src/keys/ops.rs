//! The operations that make up a command. They are all validated first, and then run in order, in slices.
//!
//! Invariant: every version that a change supersedes remains reachable for readers at or above the compacted
//! revision. It has a `HISTORY` row, which is restored if compaction dropped it, and the new row links to it.

use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::Revision;
use quorate_store::{BODY_BYTES_MAX, BodyLocation, RecordOwners, ResidentBody, RowRef, Tables, Work};

use super::apply::{CommandProgress, Keys};
use super::command::{DeleteRange, MovePrefix, Put, RangeEnd, RangeQuery};
use super::query::{
    RangeResume, ScanProgress, TableBounds, check_compacted, finish_range, range_slice, value_at,
};
use super::result::{
    DeleteResult, EventKind, KeyEvent, KeyMeta, KeyValue, KeysError, OpResult, PutResult, RangeResult, Value,
};
use super::rows::{
    HistoryRow, KEY_IN_ROW_BYTES_MAX, KeyRow, Rev, USER_KEY_BYTES_MAX, long_key, read_rev,
    split_key_and_value, write_rev,
};
use crate::keys::tables::{GRAVEYARD, HISTORY, HISTORY_KEYS, KEYS};
use crate::{SLICE_RECORDS_MAX, scans};

/// The maximum number of uncached bodies that one [`crate::ApplyStep::NeedBodies`] requests.
pub(super) const NEED_BODIES_MAX: usize = 1024;

/// The maximum combined size of a key and its value. The rest of a record's body is reserved for the length
/// prefix.
const RECORD_BYTES_MAX: usize = BODY_BYTES_MAX - 10;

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
        Ok(())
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

    /// Adds the cached bodies that these operations will read to `loaded`, and returns those that must be
    /// read from disk first.
    pub(super) fn collect_bodies(
        &self,
        tables: &Tables,
        leaves: &[LeafOp<'_>],
        loaded: &mut LoadedBodies,
    ) -> Vec<BodyLocation> {
        let mut needed = Vec::new();
        for leaf in leaves {
            match leaf {
                LeafOp::Put(put) if put.ignore_value => {
                    if let Some(at) = tables.get(KEYS, &put.key).and_then(|entry| entry.body) {
                        load_or_request(tables, at, loaded, &mut needed);
                    }
                }
                // Sorting requires the values. Those that the command itself writes earlier will be in
                // memory.
                LeafOp::Range(query) if query.sorts_by_value() => tables.without_counting_reads(|| {
                    let at = self.range_revision(query, self.revision);
                    let mut resume = RangeResume::default();
                    while range_slice(tables, query, at, &mut resume, SLICE_RECORDS_MAX)
                        == Ok(ScanProgress::More)
                    {}
                    for kv in resume.kvs {
                        if let Value::Stored(at) = kv.value {
                            load_or_request(tables, at, loaded, &mut needed);
                        }
                    }
                }),
                LeafOp::Move(move_prefix) => {
                    move_prefix
                        .bodies(tables)
                        .for_each(|at| load_or_request(tables, at, loaded, &mut needed));
                }
                LeafOp::Put(_) | LeafOp::Range(_) | LeafOp::Delete(_) => {}
            }
        }
        needed.truncate(NEED_BODIES_MAX);
        needed
    }

    /// Returns the revision at which a range inside a command reads. It sees the command's own writes unless
    /// it requests an earlier revision.
    fn range_revision(&self, query: &RangeQuery, newest: Revision) -> Revision {
        if query.revision == Revision::ZERO { newest } else { query.revision }
    }

    /// Runs operations starting at `progress`. Returns false if the slice's budget is exhausted; the next
    /// slice continues from `progress`.
    pub(super) fn run_slice(
        &mut self,
        tables: &mut Tables,
        leaves: &[LeafOp<'_>],
        progress: &mut CommandProgress,
        loaded: &LoadedBodies,
    ) -> bool {
        let mut budget = SLICE_RECORDS_MAX;
        while let Some(leaf) = leaves.get(progress.op_index) {
            if budget == 0 {
                return false;
            }
            let result = match leaf {
                LeafOp::Put(put) => {
                    budget -= 1;
                    Some(OpResult::Put(self.put(tables, put, progress, loaded)))
                }
                LeafOp::Delete(delete) => self.delete_slice(tables, delete, progress, &mut budget),
                LeafOp::Move(move_prefix) => {
                    self.move_slice(tables, move_prefix, progress, loaded, &mut budget)
                }
                // What a range reads depends on the caches and on the progress of physical compaction.
                LeafOp::Range(query) => tables.without_counting_reads(|| {
                    self.range_in_command(tables, query, progress, loaded, &mut budget)
                }),
            };
            let Some(result) = result else { return false };
            self.output.results.push(result);
            progress.op_index += 1;
            progress.deleted = 0;
        }
        true
    }

    fn range_in_command(
        &mut self,
        tables: &Tables,
        query: &RangeQuery,
        progress: &CommandProgress,
        loaded: &LoadedBodies,
        budget: &mut usize,
    ) -> Option<OpResult> {
        let revision = progress.revision();
        if self.output.result_lost {
            return Some(LeafOp::Range(query).empty_result(revision));
        }
        let at = self.range_revision(query, revision);
        let mut resume = std::mem::take(&mut self.output.range);
        let count_before = resume.kvs.len();
        let scan_progress = range_slice(tables, query, at, &mut resume, *budget).expect(
            "the revision was validated when the command started, and no other command has run since",
        );
        *budget -= (resume.kvs.len() - count_before).min(*budget);
        if scan_progress == ScanProgress::More {
            self.output.range = resume;
            // Counting visits rows without returning any, and must also use up the slice.
            *budget = 0;
            return None;
        }
        let in_memory = |at| value_in_memory(tables, at, loaded).unwrap_or_default();
        let value_of =
            &mut |value: &Value| Ok::<_, Infallible>(value.inline_or_location().unwrap_or_else(in_memory));
        let Ok(range_result) = finish_range(query, resume, revision, value_of);
        Some(OpResult::Range(range_result))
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
        self.output.push_event(KeyEvent {
            kind: EventKind::Put,
            kv: version(row, Value::Inline(value)),
            previous,
        });
        let previous =
            old.filter(|_| put.prev_kv).map(|(old, location)| version(old, value_at(tables, location)));
        PutResult { revision: progress.revision(), previous }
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
        budget: &mut usize,
    ) -> Option<OpResult> {
        let version = |key: Bytes, entry: RowRef<'_>| {
            (key, KeyRow::decode(entry.row), entry.body.expect("a version has a body"))
        };
        let mut to_delete = if delete.end == RangeEnd::Single {
            Vec::from_iter(tables.get(KEYS, &delete.key).map(|entry| version(delete.key.clone(), entry)))
        } else {
            // Deleted keys are no longer in `KEYS`, so each slice starts from the beginning.
            let TableBounds { from, to } = TableBounds::new(&delete.key, &delete.end);
            scans::take(tables, KEYS, (&from, to.as_deref()), *budget + 1, |key, entry| {
                version(Bytes::copy_from_slice(key), entry)
            })
        };
        let has_more = to_delete.len() > *budget;
        to_delete.truncate(*budget);
        *budget -= to_delete.len();
        progress.deleted += to_delete.len() as u64;
        for (key, row, location) in to_delete {
            if delete.prev_kv {
                let kv = KeyValue { key: key.clone(), meta: row.meta(), value: Value::Stored(location) };
                self.output.deleted.push(kv);
            }
            self.delete_key(tables, key, &row, location, progress);
        }
        if has_more {
            *budget = 0;
            return None;
        }
        let previous = std::mem::take(&mut self.output.deleted);
        let result = DeleteResult { revision: progress.revision(), deleted: progress.deleted, previous };
        Some(OpResult::DeleteRange(result))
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

/// Returns a value that is cached or that [`Keys::collect_bodies`] has loaded.
pub(super) fn value_in_memory(
    tables: &Tables,
    location: BodyLocation,
    loaded: &LoadedBodies,
) -> Option<Bytes> {
    split_key_and_value(&body_in_memory(tables, location, loaded)?).ok().map(|(_, value)| value)
}

pub(super) fn body_in_memory(
    tables: &Tables,
    location: BodyLocation,
    loaded: &LoadedBodies,
) -> Option<Bytes> {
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
