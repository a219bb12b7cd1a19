//! What a copy of the store has to hold: every change that a reader at the compacted revision or above may see, and the
//! leases, all of one revision.
//!
//! The scan goes in slices while the store changes. Invariants: the changes that it ends with are those of the pinned
//! revision, however far this member has forgotten what is compacted; a compaction in between is an error, and the caller
//! starts again. It holds [`CopiedChange`]s, no values: those are read later, under the pin that the caller took before it
//! started.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_store::{Location, Tables};

use super::leases::{Lease, leases};
use super::query::{Progress, after, check_compacted};
use super::reply::{EventKind, KeysError};
use super::rows::{HistoryRow, KeyRow, Rev, compacted_revision, current_revision, history_key};
use crate::keys::tables::{HISTORY, KEYS};

/// A change, without its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopiedChange {
    pub revision: Revision,
    /// Its number within the revision.
    pub sub: u32,
    /// 0 for a delete, as are `version`, `lease` and `value_len`.
    pub create: Revision,
    pub version: u64,
    pub lease: i64,
    pub key_len: u32,
    pub value_len: u32,
    /// The record that holds key and value; [`super::value_of_body`] cuts them out. `None`: a delete.
    pub body: Option<Location>,
}

impl CopiedChange {
    fn of(rev: Rev, row: &HistoryRow<'_>, key: &[u8], body: Option<Location>) -> Self {
        Self {
            revision: Revision(rev.main),
            sub: rev.sub,
            create: Revision(row.create),
            version: row.version,
            lease: row.lease,
            key_len: key.len() as u32,
            value_len: row.value_len,
            body,
        }
    }
}

/// A copy of the store at one revision, made slice by slice.
#[derive(Debug)]
pub struct Copy {
    pub revision: Revision,
    pub compacted: Revision,
    pub leases: Vec<Lease>,
    /// In the order of revisions.
    pub changes: Vec<CopiedChange>,
    /// The keys of deletes, by revision and number.
    pub deleted: BTreeMap<(Revision, u32), Bytes>,
}

#[derive(Debug)]
enum Phase {
    /// KEYS, from this key on.
    Keys(Vec<u8>),
    /// HISTORY, from this change on.
    History(Rev),
    Done,
}

/// A copy's scan under way.
#[derive(Debug)]
pub struct CopyScan {
    copy: Copy,
    phase: Phase,
    /// Changes that compaction has taken from all readers, though this member still has them.
    forgotten: BTreeSet<Rev>,
}

impl CopyScan {
    /// Pins the newest revision. The leases are read at once: later some of that revision's may have ended.
    #[must_use]
    pub fn start(tables: &Tables) -> Self {
        let copy = Copy {
            revision: current_revision(tables),
            compacted: compacted_revision(tables),
            leases: leases(tables, None, usize::MAX),
            changes: Vec::new(),
            deleted: BTreeMap::new(),
        };
        Self { copy, phase: Phase::Keys(Vec::new()), forgotten: BTreeSet::new() }
    }

    /// Visits some more rows, at most `budget`. Call it with the same store's tables until it is done.
    pub fn step(&mut self, tables: &Tables, budget: usize) -> Result<Progress, KeysError> {
        assert!(budget > 0, "a slice without a budget would never end");
        check_compacted(tables, self.copy.compacted)?;
        if compacted_revision(tables) != self.copy.compacted {
            let (asked, oldest) = (self.copy.compacted, compacted_revision(tables));
            return Err(KeysError::Compacted { asked, oldest });
        }
        self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Keys(next) => self.keys(tables, &next, budget),
            Phase::History(next) => self.history(tables, next, budget),
            Phase::Done => Phase::Done,
        };
        Ok(if matches!(self.phase, Phase::Done) { Progress::Done } else { Progress::More })
    }

    /// Versions that are still current. One that is superseded before the scan comes to it has its row in HISTORY, which is
    /// read later.
    fn keys(&mut self, tables: &Tables, next: &[u8], budget: usize) -> Phase {
        let (mut visited, mut go_on) = (0, None);
        let copy = &mut self.copy;
        tables.scan(KEYS, next, None, &mut |key, entry| {
            let row = KeyRow::read(entry.row);
            if row.rev.main <= copy.revision.0 {
                let put = HistoryRow::of_put(&row, None, key);
                copy.changes.push(CopiedChange::of(row.rev, &put, key, entry.body));
            }
            visited += 1;
            if visited == budget {
                go_on = Some(after(key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        go_on.map_or(Phase::History(Rev::default()), Phase::Keys)
    }

    fn history(&mut self, tables: &Tables, next: Rev, budget: usize) -> Phase {
        let (mut visited, mut go_on) = (0, None);
        let Self { copy, forgotten, .. } = self;
        let (compacted, end) = (copy.compacted.0, Rev { main: copy.revision.0 + 1, sub: 0 });
        tables.scan(HISTORY, &next.key(), Some(&end.key()), &mut |key, entry| {
            let rev = Rev::of_key(key);
            let row = HistoryRow::read(rev, entry.row);
            let key = history_key(tables, rev, &row);
            if rev.main <= compacted {
                forgotten.extend(row.previous.filter(|previous| previous.main < compacted));
            }
            if rev.main < compacted && row.kind == EventKind::Delete {
                forgotten.insert(rev);
            } else {
                copy.changes.push(CopiedChange::of(rev, &row, &key, entry.body));
                if row.kind == EventKind::Delete {
                    copy.deleted.insert((Revision(rev.main), rev.sub), key);
                }
            }
            visited += 1;
            if visited == budget {
                go_on = Some(rev.next());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        go_on.map_or(Phase::Done, Phase::History)
    }

    /// What there is to copy. Call it once the scan is done.
    #[must_use]
    pub fn finish(self) -> Copy {
        assert!(matches!(self.phase, Phase::Done), "the scan is not done");
        let Self { mut copy, forgotten, .. } = self;
        let place = |change: &CopiedChange| Rev { main: change.revision.0, sub: change.sub };
        copy.changes.sort_unstable_by_key(place);
        copy.changes.dedup_by_key(|change| place(change));
        copy.changes.retain(|change| !forgotten.contains(&place(change)));
        copy
    }
}
