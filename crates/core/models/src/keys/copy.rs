//! Collects the contents of a copy of the store at one revision: the leases, and every change visible at or
//! above the compacted revision.
//!
//! The scan runs in slices while the store changes. Invariants:
//!
//! - The result reflects the pinned revision, regardless of how far physical compaction has progressed on
//!   this member.
//! - A compaction during the scan is an error, and the caller must start again.
//!
//! The scan collects [`CopiedChange`]s without values. The caller reads the values later, under a pin that it
//! took before starting the scan.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{BodyLocation, Tables};

use super::leases::{Lease, leases};
use super::query::{ScanProgress, check_compacted, successor};
use super::result::{EventKind, KeysError};
use super::rows::{HistoryRow, KeyRow, Rev, compacted_revision, current_revision, history_key};
use crate::keys::tables::{HISTORY, KEYS};

/// The metadata of a change, without its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedChange {
    pub revision: Revision,
    /// The sub-revision: the position of the change within its revision.
    pub sub: u32,
    /// 0 for a delete, as are `version`, `lease` and `value_len`.
    pub create_revision: Revision,
    pub version: u64,
    pub lease: i64,
    pub key_len: u32,
    pub value_len: u32,
    /// The record that contains the key and value, which [`super::split_key_and_value`] extracts. `None` for
    /// a delete.
    pub body: Option<BodyLocation>,
}

impl CopiedChange {
    fn new(rev: Rev, row: &HistoryRow<'_>, key: &[u8], body: Option<BodyLocation>) -> Self {
        Self {
            revision: Revision(rev.main),
            sub: rev.sub,
            create_revision: Revision(row.create_revision),
            version: row.version,
            lease: row.lease,
            key_len: key.len() as u32,
            value_len: row.value_len,
            body,
        }
    }
}

/// The changes and leases of the store at one revision.
#[derive(Debug)]
pub struct KeysCopy {
    pub revision: Revision,
    pub compacted: Revision,
    pub leases: Vec<Lease>,
    /// Sorted by revision.
    pub changes: Vec<CopiedChange>,
    /// The deleted keys, by revision and sub-revision.
    pub deleted: BTreeMap<(Revision, u32), Bytes>,
}

#[derive(Debug)]
enum CopyPhase {
    /// Scanning `KEYS`, starting at this key.
    Keys(Vec<u8>),
    /// Scanning `HISTORY`, starting at this change.
    History(Rev),
    Done,
}

/// An incremental scan that builds a [`KeysCopy`].
#[derive(Debug)]
pub struct CopyScan {
    copy: KeysCopy,
    phase: CopyPhase,
    /// Changes that are logically compacted but that this member has not removed yet.
    compacted_changes: BTreeSet<Rev>,
}

impl CopyScan {
    /// Starts a scan at the current revision. The leases are read immediately, because some of them may end
    /// later.
    #[must_use]
    pub fn start(tables: &Tables) -> Self {
        let copy = KeysCopy {
            revision: current_revision(tables),
            compacted: compacted_revision(tables),
            leases: leases(tables, None, usize::MAX),
            changes: Vec::new(),
            deleted: BTreeMap::new(),
        };
        Self { copy, phase: CopyPhase::Keys(Vec::new()), compacted_changes: BTreeSet::new() }
    }

    /// Visits at most `budget` more rows. Call this with the tables of the same store until it reports
    /// completion.
    pub fn step(&mut self, tables: &Tables, budget: usize) -> Result<ScanProgress, KeysError> {
        assert!(budget > 0, "the slice budget must be positive");
        check_compacted(tables, self.copy.compacted)?;
        if compacted_revision(tables) != self.copy.compacted {
            let (requested, oldest) = (self.copy.compacted, compacted_revision(tables));
            return Err(KeysError::Compacted { requested, oldest });
        }
        self.phase = match std::mem::replace(&mut self.phase, CopyPhase::Done) {
            CopyPhase::Keys(next) => self.scan_keys(tables, &next, budget),
            CopyPhase::History(next) => self.scan_history(tables, next, budget),
            CopyPhase::Done => CopyPhase::Done,
        };
        Ok(if matches!(self.phase, CopyPhase::Done) { ScanProgress::Done } else { ScanProgress::More })
    }

    /// Scans the current versions. A version that is superseded before the scan reaches it has a row in
    /// `HISTORY`, which is scanned afterward.
    fn scan_keys(&mut self, tables: &Tables, next: &[u8], budget: usize) -> CopyPhase {
        let (mut visited, mut resume_at) = (0, None);
        let copy = &mut self.copy;
        tables.scan(KEYS, next, None, &mut |key, entry| {
            let row = KeyRow::decode(entry.row);
            if row.rev.main <= copy.revision.0 {
                let put = HistoryRow::for_put(&row, None, key);
                copy.changes.push(CopiedChange::new(row.rev, &put, key, entry.body));
            }
            visited += 1;
            if visited == budget {
                resume_at = Some(successor(key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        resume_at.map_or(CopyPhase::History(Rev::default()), CopyPhase::Keys)
    }

    fn scan_history(&mut self, tables: &Tables, next: Rev, budget: usize) -> CopyPhase {
        let (mut visited, mut resume_at) = (0, None);
        let Self { copy, compacted_changes, .. } = self;
        let (compacted, end) = (copy.compacted.0, Rev { main: copy.revision.0 + 1, sub: 0 });
        tables.scan(HISTORY, &next.key(), Some(&end.key()), &mut |key, entry| {
            let rev = Rev::from_key(key);
            let row = HistoryRow::decode(rev, entry.row);
            let key = history_key(tables, rev, &row);
            if rev.main <= compacted {
                compacted_changes.extend(row.previous.filter(|previous| previous.main < compacted));
            }
            if rev.main < compacted && row.kind == EventKind::Delete {
                compacted_changes.insert(rev);
            } else {
                copy.changes.push(CopiedChange::new(rev, &row, &key, entry.body));
                if row.kind == EventKind::Delete {
                    copy.deleted.insert((Revision(rev.main), rev.sub), key);
                }
            }
            visited += 1;
            if visited == budget {
                resume_at = Some(rev.next());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        resume_at.map_or(CopyPhase::Done, CopyPhase::History)
    }

    /// Returns the collected copy. The scan must be complete.
    #[must_use]
    pub fn finish(self) -> KeysCopy {
        assert!(matches!(self.phase, CopyPhase::Done), "the scan is not complete");
        let Self { mut copy, compacted_changes, .. } = self;
        let rev_of = |change: &CopiedChange| Rev { main: change.revision.0, sub: change.sub };
        copy.changes.sort_unstable_by_key(rev_of);
        copy.changes.dedup_by_key(|change| rev_of(change));
        copy.changes.retain(|change| !compacted_changes.contains(&rev_of(change)));
        copy
    }
}
