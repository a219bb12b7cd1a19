//! A simple reference model of the log's contents, against which recovery is compared.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term};
use quorate_wal::{Config, HardState, MemberIdentity, RecoveredWal, RestartPoint, Wal, WalError, WalRecord};

use crate::fault_disk::FaultDisk;

pub const IDENTITY: MemberIdentity =
    MemberIdentity { cluster: ClusterId(0xc1), member: MemberId(0x3e), incarnation: Incarnation(0x1ca) };

/// Returns a configuration with small segments, so that a few entries fill one.
pub fn small_config() -> Config {
    Config { segment_size_bytes: 16 << 10, payload_bytes_max: 8 << 10, ..Config::default() }
}

/// Creates an empty log whose spare segment is complete, for tests that corrupt the spare or count the writes
/// of an append.
///
/// An append completes the segments that it needs before it writes anything. A batch that needs two on a full
/// disk is therefore rejected, and leaves the first one behind as a spare.
pub fn create_with_spare(disk: &FaultDisk) -> Wal {
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    disk.limit_space(Some(disk.used_bytes()));
    let two_segments = [entry(1, 1, 8000), entry(2, 1, 8000)];
    assert!(matches!(wal.append(&two_segments), Err(WalError::NoSpace { .. })));
    disk.limit_space(None);
    assert_eq!(wal.stats().spare_segments, 1);
    wal
}

pub fn entry(index: u64, term: u64, payload_bytes: usize) -> WalRecord {
    let payload: Vec<u8> =
        (0..payload_bytes).map(|i| (index as usize * 31 + term as usize * 7 + i) as u8).collect();
    WalRecord::Entry { index: LogIndex(index), term: Term(term), tag: None, payload: Bytes::from(payload) }
}

pub fn vote(term: u64, vote: u64, commit: u64) -> WalRecord {
    WalRecord::HardState(HardState { term: Term(term), vote: MemberId(vote), commit: LogIndex(commit) })
}

pub fn restart(index: u64, term: u64, store_generation: u64) -> WalRecord {
    WalRecord::Restart { index: LogIndex(index), term: Term(term), store_generation }
}

/// The contents that recovery is expected to return after a sequence of records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalModel {
    pub hard_state: HardState,
    pub entries: BTreeMap<LogIndex, (Term, Bytes)>,
    pub restart: RestartPoint,
    pub store_generation: u64,
    pub last: (LogIndex, Term),
}

impl WalModel {
    pub fn apply(&mut self, record: &WalRecord) {
        match record {
            WalRecord::HardState(hard_state) => self.hard_state = *hard_state,
            WalRecord::Entry { index, term, payload, .. } => {
                self.entries.split_off(index);
                self.entries.insert(*index, (*term, payload.clone()));
                self.last = (*index, *term);
            }
            WalRecord::StoreGeneration(generation) => self.store_generation = *generation,
            WalRecord::Restart { index, term, store_generation } => {
                self.entries.clear();
                self.restart = RestartPoint { index: *index, term: *term };
                self.store_generation = *store_generation;
                self.last = (*index, *term);
            }
        }
    }

    pub fn from_records(store_generation: u64, records: &[WalRecord]) -> Self {
        let mut model = Self { store_generation, ..Self::default() };
        records.iter().for_each(|record| model.apply(record));
        model
    }

    /// Describes the first difference between `recovered` and the model, if any. Entries up to `released` may
    /// be absent.
    pub fn difference(&self, recovered: &RecoveredWal, released: LogIndex) -> Option<String> {
        let differs = |field: &str, a: &dyn std::fmt::Debug, b: &dyn std::fmt::Debug| {
            Some(format!("{field}: recovered {a:?}, expected {b:?}"))
        };
        if recovered.identity != IDENTITY {
            return differs("identity", &recovered.identity, &IDENTITY);
        }
        if recovered.hard_state != self.hard_state {
            return differs("hard state", &recovered.hard_state, &self.hard_state);
        }
        if (recovered.restart, recovered.store_generation) != (self.restart, self.store_generation) {
            return differs("restart point", &recovered.restart, &self.restart);
        }
        if (recovered.last_index, recovered.last_term) != self.last {
            return differs("last entry", &recovered.last_index, &self.last);
        }
        let first = recovered.first_index();
        let needed = self.entries.keys().find(|index| **index > released);
        if needed.is_some_and(|needed| first > *needed) {
            return differs("first entry", &first, &needed);
        }
        let expected: Vec<_> = self
            .entries
            .range(first..)
            .map(|(index, (term, payload))| (*index, *term, payload.clone()))
            .collect();
        if recovered.entries != expected {
            let indices = |entries: &[(LogIndex, Term, Bytes)]| {
                entries.iter().map(|(index, term, _)| (*index, *term)).collect::<Vec<_>>()
            };
            return differs("entries", &indices(&recovered.entries), &indices(&expected));
        }
        None
    }
}

/// Asserts that `recovered` matches a prefix of `records` with at least `acknowledged` records, and returns
/// the length of that prefix.
pub fn assert_prefix(
    recovered: &RecoveredWal,
    store_generation: u64,
    records: &[WalRecord],
    acknowledged: usize,
    released: LogIndex,
) -> usize {
    let mut model = WalModel::from_records(store_generation, &records[..acknowledged]);
    let first_difference = model.difference(recovered, released);
    if first_difference.is_none() {
        return acknowledged;
    }
    for (position, record) in records.iter().enumerate().skip(acknowledged) {
        model.apply(record);
        if model.difference(recovered, released).is_none() {
            return position + 1;
        }
    }
    panic!(
        "the recovered log matches no prefix that contains all acknowledged records ({acknowledged} of \
         {} records): {first_difference:?}",
        records.len()
    );
}
