//! Storage of leases and alarms. The leader's [`super::LeaseClock`] decides when a lease expires, and this
//! module applies the resulting command.
//!
//! Invariant: `LEASE_KEYS` contains (lease, key) if and only if the key's row in `KEYS` names that lease, and
//! that lease exists.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint, unzigzag, zigzag};
use quorate_ids::{ClusterTime, Term};
use quorate_store::Tables;

use super::apply::{CommandProgress, Keys};
use super::command::Command;
use super::ops::SliceBudget;
use super::result::{KeysError, KeysResult};
use super::rows::KeyRow;
use crate::keys::tables::{ALARMS, KEYS, LEASE_KEYS, LEASES};
use crate::{ApplyCursor, ApplyStep, SLICE_RECORDS_MAX, scans};

const LEASE_KEY_BYTES: usize = 8;

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: i64,
    pub ttl_seconds: i64,
    /// The cluster time at which the lease was granted.
    pub granted_at: ClusterTime,
}

fn lease_row_key(id: i64) -> [u8; LEASE_KEY_BYTES] {
    id.to_be_bytes()
}

fn attached_key(id: i64, key: &[u8]) -> Vec<u8> {
    [&lease_row_key(id), key].concat()
}

/// Returns the end of a lease's rows in `LEASE_KEYS`, or `None` for the end of the table.
fn attached_end(id: i64) -> Option<[u8; LEASE_KEY_BYTES]> {
    Some((id as u64).checked_add(1)?.to_be_bytes())
}

fn read_lease(key: &[u8], row: &[u8]) -> Lease {
    let mut reader = ByteReader::new(row);
    let numbers = reader.varint().zip(reader.varint());
    let (ttl, granted) = numbers.expect("a LEASES row is well formed");
    let id = i64::from_be_bytes(key.try_into().expect("a LEASES key has 8 bytes"));
    Lease { id, ttl_seconds: unzigzag(ttl), granted_at: ClusterTime(granted) }
}

pub(super) fn exists(tables: &Tables, id: i64) -> bool {
    tables.get(LEASES, &lease_row_key(id)).is_some()
}

/// Moves a key from one lease to another. 0 means no lease.
pub(super) fn move_key(tables: &mut Tables, key: &[u8], from: i64, to: i64) {
    if from != 0 {
        let removed = tables.remove(LEASE_KEYS, &attached_key(from, key));
        debug_assert!(removed, "an attached key has a row");
    }
    if to != 0 {
        tables.put(LEASE_KEYS, &attached_key(to, key), &[], None);
    }
}

/// Returns up to `budget` leases after `after` (or from the first, if `None`), ordered by ID as an unsigned
/// number.
#[must_use]
pub fn leases(tables: &Tables, after: Option<i64>, budget: usize) -> Vec<Lease> {
    let from = after.map_or(Vec::new(), |id| super::query::successor(&lease_row_key(id)));
    scans::take(tables, LEASES, (&from, None), budget, |key, entry| read_lease(key, entry.row))
}

/// Returns up to `budget` of a lease's keys after `after` (or from the first, if `None`), in key order.
#[must_use]
pub fn lease_keys(tables: &Tables, id: i64, after: Option<&[u8]>, budget: usize) -> Vec<Bytes> {
    let from =
        after.map_or(lease_row_key(id).to_vec(), |key| super::query::successor(&attached_key(id, key)));
    let to = attached_end(id);
    scans::take(tables, LEASE_KEYS, (&from, to.as_ref().map(|to| &to[..])), budget, |key, _| {
        Bytes::copy_from_slice(&key[LEASE_KEY_BYTES..])
    })
}

/// Returns a lease's first key that is not less than `from`.
#[must_use]
pub fn first_lease_key(tables: &Tables, id: i64, from: &[u8]) -> Option<Bytes> {
    let to = attached_end(id);
    scans::first(tables, LEASE_KEYS, (&attached_key(id, from), to.as_ref().map(|to| &to[..])), |key, _| {
        Bytes::copy_from_slice(&key[LEASE_KEY_BYTES..])
    })
}

/// The size that a lease counts toward the data size. It has no record on disk, but it uses memory.
pub const LEASE_BYTES: u64 = 128;

/// The data size of an empty store. It is not zero because etcd clients divide by it.
pub const STORE_BYTES: u64 = 4096;

/// Returns the data size used for the quota and in all size reports: live records, leases, the rows of the
/// tree and the store's base size.
#[must_use]
pub fn data_bytes(tables: &Tables) -> u64 {
    let (_, live) = tables.record_bytes();
    let leases = tables.len(LEASES).saturating_mul(LEASE_BYTES);
    live.saturating_add(leases).saturating_add(crate::tree::row_bytes(tables)).saturating_add(STORE_BYTES)
}

/// The maximum number of active alarms. An alarm may name any member ID, and the quota does not count it.
pub const ALARMS_MAX: u64 = 1024;

/// Returns the active alarms as (member, alarm) pairs, sorted by member.
#[must_use]
pub fn alarms(tables: &Tables) -> Vec<(u64, u8)> {
    scans::take(tables, ALARMS, (&[], None), usize::MAX, |key, _| {
        let (member, alarm) = key.split_at(8);
        (u64::from_be_bytes(member.try_into().expect("an ALARMS key has 9 bytes")), alarm[0])
    })
}

impl Keys {
    pub(super) fn grant(
        &mut self,
        tables: &mut Tables,
        id: i64,
        ttl_seconds: i64,
        now: ClusterTime,
    ) -> KeysResult {
        if exists(tables, id) {
            return KeysResult::Rejected { revision: self.revision, error: KeysError::LeaseExists { id } };
        }
        self.scratch.clear();
        put_varint(&mut self.scratch, zigzag(ttl_seconds));
        put_varint(&mut self.scratch, now.0);
        tables.put(LEASES, &lease_row_key(id), &self.scratch, None);
        KeysResult::LeaseGrant { revision: self.revision, id, ttl_seconds }
    }

    pub(super) fn alarm(
        &mut self,
        tables: &mut Tables,
        activate: bool,
        member: u64,
        alarm: u8,
    ) -> KeysResult {
        if !(1..=2).contains(&alarm) {
            return KeysResult::Rejected {
                revision: self.revision,
                error: KeysError::UnknownAlarm { alarm },
            };
        }
        let mut key = member.to_be_bytes().to_vec();
        key.push(alarm);
        if activate && tables.len(ALARMS) >= ALARMS_MAX && tables.get(ALARMS, &key).is_none() {
            let error = KeysError::TooManyAlarms { max: ALARMS_MAX };
            return KeysResult::Rejected { revision: self.revision, error };
        }
        if activate {
            tables.put(ALARMS, &key, &[], None);
        } else {
            tables.remove(ALARMS, &key);
        }
        KeysResult::Alarm { revision: self.revision }
    }

    /// Removes leases and deletes their keys, all in one revision. The operation index in `progress` counts
    /// the completed leases.
    ///
    /// Only the removal of one lease must be atomic. An expiry therefore ends with the lease at which it has
    /// deleted a slice's worth of keys, and the leader proposes the others again.
    pub(super) fn end_leases(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        term: Term,
        mut progress: CommandProgress,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<KeysResult> {
        let (ids, is_expiry) = match command {
            Command::LeaseRevoke { id } => {
                if !exists(tables, *id) {
                    return self.reject(KeysError::LeaseNotFound { id: *id });
                }
                (std::slice::from_ref(id), false)
            }
            Command::LeaseExpire { term: proposed_term, ids } => {
                let ids = if *proposed_term == term { &ids[..] } else { &[] };
                (ids, true)
            }
            _ => unreachable!("only lease revocations and expiries end leases"),
        };
        let mut budget = SliceBudget::new();
        while let Some(id) = ids.get(progress.op_index) {
            if budget.is_exhausted() || !self.delete_attached(tables, *id, &mut progress, &mut budget) {
                return self.end_slice(&progress, cursor);
            }
            budget.spend(0);
            if tables.remove(LEASES, &lease_row_key(*id)) {
                self.output.ended_leases.push(*id);
            }
            progress.op_index += 1;
            if progress.next.sub as usize >= SLICE_RECORDS_MAX {
                break;
            }
        }
        let revision = self.finish(tables, &progress);
        let expired = std::mem::take(&mut self.output.ended_leases);
        ApplyStep::Done(if is_expiry {
            KeysResult::LeaseExpire { revision, expired }
        } else {
            KeysResult::LeaseRevoke { revision }
        })
    }

    /// Deletes a lease's keys within the budget. Returns whether all are deleted and the budget still covers
    /// the lease's own record.
    fn delete_attached(
        &mut self,
        tables: &mut Tables,
        id: i64,
        progress: &mut CommandProgress,
        budget: &mut SliceBudget,
    ) -> bool {
        // Deleted keys are also removed from `LEASE_KEYS`, so each slice starts from the beginning.
        let (mut keys, to) = (Vec::new(), attached_end(id));
        tables.scan(LEASE_KEYS, &lease_row_key(id), to.as_ref().map(|to| &to[..]), &mut |key, _| {
            keys.push(Bytes::copy_from_slice(&key[LEASE_KEY_BYTES..]));
            budget.spend(key.len());
            if budget.is_exhausted() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        for key in keys {
            let entry = tables.get(KEYS, &key).expect("an attached key exists");
            let row = KeyRow::decode(entry.row);
            assert_eq!(row.lease, id, "an attached key's row must name its lease");
            let location = entry.body.expect("a version has a body");
            self.delete_key(tables, key, &row, location, progress);
        }
        !budget.is_exhausted()
    }
}
