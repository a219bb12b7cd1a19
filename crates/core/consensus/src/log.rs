//! The in-memory log since the last compaction, which serves as the `raft` crate's storage.
//!
//! Invariants:
//! - `entries[i]` has index `compacted.0 + 1 + i`.
//! - `bytes` is the sum of [`entry_bytes`] over `entries`.
//! - The log holds every entry that was returned for persistence, whether durable or not. The `raft` crate
//!   tracks durability itself.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use raft::{GetEntriesContext, RaftState, Storage, StorageError, eraftpb};

use crate::entry::{HardState, payload};
use crate::membership::{Membership, SnapshotPoint};

/// The memory that an entry uses in addition to its data.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = std::mem::size_of::<eraftpb::Entry>();

/// Returns the memory that an entry uses, in bytes.
pub(crate) fn entry_bytes(entry: &eraftpb::Entry) -> usize {
    ENTRY_OVERHEAD_BYTES + payload(entry).len()
}

/// The log entries since the last compaction, and the snapshot on offer to followers.
pub(crate) struct MemoryLog {
    initial_hard_state: HardState,
    initial_membership: Membership,
    /// The index and term of the last compacted entry.
    compacted: (u64, u64),
    entries: VecDeque<eraftpb::Entry>,
    bytes: usize,
    snapshot: Option<SnapshotPoint>,
    /// The followers that needed a snapshot when none could be offered. It is a `RefCell` because
    /// `Storage::snapshot` takes `&self`.
    snapshot_requests: RefCell<BTreeSet<u64>>,
}

impl MemoryLog {
    pub(crate) fn new(
        hard_state: HardState,
        membership: Membership,
        compacted: (u64, u64),
        entries: VecDeque<eraftpb::Entry>,
    ) -> Self {
        let bytes = entries.iter().map(entry_bytes).sum();
        Self {
            initial_hard_state: hard_state,
            initial_membership: membership,
            compacted,
            entries,
            bytes,
            snapshot: None,
            snapshot_requests: RefCell::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn compacted(&self) -> (u64, u64) {
        self.compacted
    }

    pub(crate) fn last(&self) -> u64 {
        self.compacted.0 + self.entries.len() as u64
    }

    /// Appends `entries`, replacing any existing entries at or after the first new index.
    pub(crate) fn append(&mut self, entries: &[eraftpb::Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.compacted.0, "entry {} has already been compacted", first.index);
        assert!(
            first.index <= self.last() + 1,
            "appending entry {} after entry {} would leave a gap",
            first.index,
            self.last()
        );
        while self.last() >= first.index {
            let replaced = self.entries.pop_back().expect("the log is not empty");
            self.bytes -= entry_bytes(&replaced);
        }
        self.bytes += entries.iter().map(entry_bytes).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        assert_eq!(
            entries.last().map(|last| last.index),
            Some(self.last()),
            "entry indexes must be consecutive"
        );
    }

    /// Replaces all entries with a snapshot.
    pub(crate) fn restore(&mut self, point: &SnapshotPoint) {
        assert!(point.index.0 >= self.compacted.0, "a snapshot must not precede the compacted index");
        self.compacted = (point.index.0, point.term.0);
        self.entries.clear();
        self.bytes = 0;
        if self.snapshot.as_ref().is_some_and(|offered| offered.index < point.index) {
            self.snapshot = None;
        }
    }

    /// Drops the entries up to `through`, which must not be past the end of the log.
    pub(crate) fn compact(&mut self, through: u64) {
        assert!(
            through <= self.last(),
            "cannot compact through index {through}: the log ends at {}",
            self.last()
        );
        while self.compacted.0 < through {
            let dropped = self.entries.pop_front().expect("the log is not empty");
            self.bytes -= entry_bytes(&dropped);
            assert_eq!(dropped.index, self.compacted.0 + 1, "entry indexes must be consecutive");
            self.compacted = (dropped.index, dropped.term);
        }
        assert_eq!(self.entries.is_empty(), self.bytes == 0, "the byte count must match the entries");
    }

    /// Returns the highest index after which at least `bytes` of entries remain, or the compacted index if
    /// the log is smaller than that.
    pub(crate) fn compactable_index(&self, bytes: usize) -> u64 {
        let mut surplus = self.bytes.saturating_sub(bytes);
        let mut through = self.compacted.0;
        for entry in &self.entries {
            let size = entry_bytes(entry);
            if size > surplus {
                break;
            }
            surplus -= size;
            through = entry.index;
        }
        through
    }

    pub(crate) fn offer_snapshot(&mut self, point: Option<SnapshotPoint>) {
        self.snapshot = point;
    }

    pub(crate) fn has_snapshot_requests(&self) -> bool {
        !self.snapshot_requests.borrow().is_empty()
    }

    pub(crate) fn take_snapshot_requests(&mut self) -> BTreeSet<u64> {
        std::mem::take(self.snapshot_requests.get_mut())
    }

    fn entry_at(&self, index: u64) -> Option<&eraftpb::Entry> {
        let offset = index.checked_sub(self.compacted.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.initial_hard_state.to_raft(), self.initial_membership.to_raft()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        if low <= self.compacted.0 {
            return Err(StorageError::Compacted.into());
        }
        if high > self.last() + 1 {
            return Err(StorageError::Unavailable.into());
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0u64;
        let mut selected = Vec::new();
        for index in low..high {
            let entry = self.entry_at(index).expect("the index was checked against the log's range");
            bytes += entry_bytes(entry) as u64;
            if bytes > bytes_max && !selected.is_empty() {
                break;
            }
            selected.push(entry.clone());
        }
        Ok(selected)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.compacted.0 {
            return Ok(self.compacted.1);
        }
        if index < self.compacted.0 {
            return Err(StorageError::Compacted.into());
        }
        self.entry_at(index).map(|entry| entry.term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns the offered snapshot if the log continues from it and its membership includes the receiver.
    /// Otherwise records that the receiver needs a snapshot.
    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        match &self.snapshot {
            Some(point)
                if point.index.0 >= request_index
                    && point.index.0 >= self.compacted.0
                    && point.membership.contains(quorate_ids::MemberId(to)) =>
            {
                Ok(point.to_raft())
            }
            _ => {
                self.snapshot_requests.borrow_mut().insert(to);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}
