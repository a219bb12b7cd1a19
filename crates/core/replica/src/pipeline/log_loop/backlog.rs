//! Tracks entries from their commit until they are applied, and derives backpressure from them.

use std::collections::VecDeque;

use quorate_consensus::Entry;
use quorate_ids::LogIndex;

use super::LogLoopConfig;

struct UnappliedEntry {
    index: LogIndex,
    bytes: usize,
}

/// The committed entries that the apply stage has not finished.
///
/// Invariants between iterations:
///
/// - `applied <= committed`, and neither decreases.
/// - Unless a snapshot is being installed, `unapplied` lists exactly the entries in `(applied, committed]`,
///   and `undispatched` is empty.
pub(super) struct ApplyBacklog {
    entries_max: u64,
    bytes_max: usize,
    committed: LogIndex,
    applied: LogIndex,
    unapplied: VecDeque<UnappliedEntry>,
    unapplied_bytes: usize,
    /// Committed entries that have not been passed to the apply stage yet.
    undispatched: Vec<Entry>,
    /// The store's memtables are nearly full, so the apply stage may soon have to wait for a checkpoint.
    memtables_full: bool,
}

impl ApplyBacklog {
    pub fn new(config: &LogLoopConfig, applied: LogIndex) -> Self {
        Self {
            entries_max: config.apply_lag_entries_max,
            bytes_max: config.apply_lag_bytes_max,
            committed: applied,
            applied,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            undispatched: Vec::new(),
            memtables_full: false,
        }
    }

    pub fn committed(&self) -> LogIndex {
        self.committed
    }

    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    pub fn unapplied_entries(&self) -> usize {
        self.unapplied.len()
    }

    pub fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    pub fn undispatched_entries(&self) -> usize {
        self.undispatched.len()
    }

    pub fn are_memtables_full(&self) -> bool {
        self.memtables_full
    }

    pub fn set_memtables_full(&mut self, are_full: bool) {
        self.memtables_full = are_full;
    }

    /// Returns whether the member must stop accepting entries until the apply stage catches up.
    pub fn is_lagging(&self) -> bool {
        self.memtables_full
            || self.unapplied.len() as u64 > self.entries_max
            || self.unapplied_bytes > self.bytes_max
    }

    /// Adds newly committed entries.
    pub fn commit(&mut self, entries: Vec<Entry>) {
        for entry in &entries {
            assert_eq!(entry.index, self.committed.next(), "committed entries arrive without a gap");
            self.committed = entry.index;
            self.unapplied.push_back(UnappliedEntry { index: entry.index, bytes: entry.data.len() });
            self.unapplied_bytes += entry.data.len();
        }
        self.undispatched.extend(entries);
    }

    /// Returns the committed entries that have yet to be passed to the apply stage.
    pub fn take_undispatched(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.undispatched)
    }

    /// Records that the apply stage has finished all entries up to and including `index`.
    pub fn mark_applied(&mut self, index: LogIndex) {
        assert!(index <= self.committed, "only committed entries are applied");
        while let Some(entry) = self.unapplied.front().filter(|entry| entry.index <= index) {
            self.unapplied_bytes -= entry.bytes;
            self.applied = entry.index;
            self.unapplied.pop_front();
        }
    }

    /// Advances the commit index to a snapshot that Raft has accepted.
    pub fn commit_snapshot(&mut self, index: LogIndex) {
        assert!(index > self.committed, "a snapshot advances the commit index");
        self.committed = index;
    }

    /// Advances the applied index to a snapshot that the apply stage has installed.
    pub fn mark_snapshot_applied(&mut self, index: LogIndex) {
        assert!(self.applied <= index, "a snapshot does not lower the applied index");
        self.mark_applied(index);
        self.applied = index;
    }

    pub fn assert_invariants(&self, is_installing_snapshot: bool) {
        assert!(self.applied <= self.committed, "only committed entries are applied");
        match (self.unapplied.front(), self.unapplied.back()) {
            (Some(first), Some(last)) => {
                assert!(self.applied < first.index, "applied entries leave the backlog");
                assert!(last.index <= self.committed, "the backlog holds only committed entries");
            }
            _ => assert_eq!(self.unapplied_bytes, 0, "an empty backlog has no bytes"),
        }
        if !is_installing_snapshot {
            let unapplied = self.committed.0 - self.applied.0;
            assert_eq!(self.unapplied.len() as u64, unapplied, "every unapplied entry is in the backlog");
            assert!(self.undispatched.is_empty(), "only a snapshot holds back committed entries");
        }
    }
}
