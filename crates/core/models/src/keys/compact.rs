//! Physical compaction: removes compacted versions in slices, at each member's own pace.
//!
//! A pass visits the changes from the previous pass's target revision to its own, once and in order:
//!
//! - The version that a change superseded is removed, along with its body.
//! - A tombstone below the target is removed, along with its `GRAVEYARD` row.
//! - A version below the target that is still current loses only its `HISTORY` row. `KEYS` keeps its body,
//!   and a later change to the key restores the row.
//!
//! The cost of a pass therefore depends on the number of changes since the last pass, not on the number of
//! keys.
//!
//! Invariants:
//!
//! - Nothing at or above the target revision is removed, nor anything that a reader at the target can see.
//! - No pass has a target above a [`HistoryPin`].
//! - The progress of a pass is not visible in any read or in any hashed table.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_codec::{ByteReader, put_varint, put_varints};
use quorate_ids::Revision;
use quorate_store::Tables;

use super::apply::Keys;
use super::result::EventKind;
use super::rows::{HistoryRow, KeyRow, Rev, history_key, long_key, read_rev};
use crate::keys::tables::{GRAVEYARD, HISTORY, HISTORY_KEYS, KEYS, KEYS_LOCAL};
use crate::scans;

const LOCAL_PASS: &[u8] = b"p";

/// The progress of physical compaction on this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CompactionProgress {
    /// The target revision of the last completed pass.
    completed_revision: u64,
    pass: Option<CompactionPass>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CompactionPass {
    target: u64,
    next: Rev,
}

impl CompactionProgress {
    pub(super) fn open(tables: &Tables) -> Self {
        let Some(entry) = tables.get(KEYS_LOCAL, LOCAL_PASS) else { return Self::default() };
        Self::parse(entry.row).expect("the KEYS_LOCAL row is well formed")
    }

    fn parse(row: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(row);
        let completed_revision = reader.varint()?;
        if reader.rest().is_empty() {
            return Some(Self { completed_revision, pass: None });
        }
        let target = reader.varint()?;
        let next = Rev { main: reader.varint()?, sub: u32::try_from(reader.varint()?).ok()? };
        Some(Self { completed_revision, pass: Some(CompactionPass { target, next }) })
    }

    fn write(&self, tables: &mut Tables, scratch: &mut Vec<u8>) {
        scratch.clear();
        put_varint(scratch, self.completed_revision);
        if let Some(CompactionPass { target, next }) = self.pass {
            put_varints(scratch, [target, next.main, u64::from(next.sub)]);
        }
        tables.put(KEYS_LOCAL, LOCAL_PASS, scratch, None);
    }
}

/// Returns the revision up to which this member has completed physical compaction.
#[must_use]
pub fn physically_compacted_revision(tables: &Tables) -> Revision {
    Revision(CompactionProgress::open(tables).completed_revision)
}

/// Returns the revision below which this member may have removed versions.
pub(super) fn purge_target(tables: &Tables) -> Revision {
    let progress = CompactionProgress::open(tables);
    Revision(progress.pass.map_or(progress.completed_revision, |pass| pass.target))
}

/// Keeps this member from removing the versions that were readable when the pin was created. It holds the
/// compacted revision of that time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HistoryPin(Arc<Revision>);

/// The history pins that may still be held, oldest first. All pins of one compacted revision share an entry.
#[derive(Default)]
pub(super) struct HistoryPins(VecDeque<Arc<Revision>>);

impl HistoryPins {
    pub(super) fn pin(&mut self, compacted: Revision) -> HistoryPin {
        if let Some(newest) = self.0.back().filter(|newest| ***newest == compacted) {
            return HistoryPin(Arc::clone(newest));
        }
        self.remove_released();
        let pin = Arc::new(compacted);
        self.0.push_back(Arc::clone(&pin));
        HistoryPin(pin)
    }

    fn oldest(&mut self) -> Option<Revision> {
        self.remove_released();
        self.0.front().map(|oldest| **oldest)
    }

    fn remove_released(&mut self) {
        self.0.retain(|pin| Arc::strong_count(pin) > 1);
    }
}

/// A change visited by a compaction pass.
struct VisitedChange {
    rev: Rev,
    kind: EventKind,
    previous: Option<Rev>,
    key: Bytes,
}

impl Keys {
    /// Takes over the pins of the model that this one replaces on the same tables. The results of earlier
    /// commands may still be waiting to be read.
    pub(crate) fn inherit_history_pins(&mut self, replaced: Self) {
        self.history_pins = replaced.history_pins;
    }

    /// Runs one slice of physical compaction, covering at most `budget_records` changes, and returns whether
    /// more remains, which includes work that a deferred result delays. This is not replicated. Call it under
    /// the write lock, between commands or between slices.
    pub fn compact_step(&mut self, tables: &mut Tables, budget_records: usize) -> bool {
        assert!(budget_records > 0, "the slice budget must be positive");
        let oldest_pin = self.history_pins.oldest();
        let target = oldest_pin.unwrap_or(self.compacted).0;
        if self.compaction.pass.is_none() && self.compaction.completed_revision < target {
            let next = Rev { main: self.compaction.completed_revision, sub: 0 };
            self.compaction.pass = Some(CompactionPass { target, next });
        }
        let Some(CompactionPass { target, next }) = self.compaction.pass else {
            return self.compaction.completed_revision < self.compacted.0;
        };
        let changes = scan_changes(tables, next, target, budget_records);
        for change in &changes {
            compact_change(tables, change, target);
        }
        match changes.last() {
            Some(last) if changes.len() == budget_records => {
                self.compaction.pass = Some(CompactionPass { target, next: last.rev.next() });
            }
            _ => self.compaction = CompactionProgress { completed_revision: target, pass: None },
        }
        self.compaction.write(tables, &mut self.scratch);
        self.compaction.pass.is_some() || self.compaction.completed_revision < self.compacted.0
    }
}

fn scan_changes(tables: &Tables, next: Rev, target: u64, budget: usize) -> Vec<VisitedChange> {
    let beyond = u64::from(crate::mutants::planted!(CompactTooFar));
    let end = Rev { main: target + 1 + beyond, sub: 0 }.key();
    scans::take(tables, HISTORY, (&next.key(), Some(&end)), budget, |key, entry| {
        let rev = Rev::from_key(key);
        let row = HistoryRow::decode(rev, entry.row);
        let key = history_key(tables, rev, &row);
        VisitedChange { rev, kind: row.kind, previous: row.previous, key }
    })
}

fn compact_change(tables: &mut Tables, change: &VisitedChange, target: u64) {
    if let Some(previous) = change.previous
        && (previous.main < target || crate::mutants::planted!(CompactTooFar))
        && let Some(entry) = tables.get(HISTORY, &previous.key())
    {
        // The version is superseded, so no `KEYS` row refers to its body.
        let body = entry.body;
        remove_history(tables, previous, &change.key);
        if let Some(body) = body {
            tables.retire(body);
        }
    }
    if change.rev.main >= target {
        return;
    }
    match change.kind {
        EventKind::Put => {
            let current = tables.get(KEYS, &change.key).map(|entry| KeyRow::decode(entry.row).rev);
            if current == Some(change.rev) {
                remove_history(tables, change.rev, &change.key);
            }
        }
        EventKind::Delete => {
            remove_history(tables, change.rev, &change.key);
            let tombstone = tables.get(GRAVEYARD, &change.key).map(|entry| read_rev(entry.row));
            if tombstone == Some(change.rev) {
                tables.remove(GRAVEYARD, &change.key);
            }
        }
    }
}

fn remove_history(tables: &mut Tables, rev: Rev, key: &[u8]) {
    if tables.remove(HISTORY, &rev.key()) && key.len() > super::rows::KEY_IN_ROW_BYTES_MAX {
        tables.remove(HISTORY_KEYS, &long_key(rev, key));
    }
}
