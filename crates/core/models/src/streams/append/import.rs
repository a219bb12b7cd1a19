//! Importing: events of another server keep their revisions and times, and how far it has come is kept with them.
//!
//! Invariants: no event is imported twice, whoever tries how often; no space comes back while an import is under way, because what
//! old metadata hide, newer ones may show again.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::{Appending, read, written};
use crate::mutants::planted;
use crate::streams::chain::absent_roots;
use crate::streams::tables::{STREAMS_FREED, STREAMS_META};
use crate::streams::{Import, Imported, Place, Refusal, Reply, TOMBSTONE};

const KEY: &[u8] = b"import";
/// An import that does not go on for a week is not waited for.
pub const IMPORT_PATIENCE_NANOS: u64 = 7 * 24 * 3600 * 1_000_000_000;

/// How far importing has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProgress {
    /// The number that the next [`Import`] has.
    pub number: u64,
    /// That of the last one.
    pub bookmark: Vec<u8>,
    /// The wall time until which more is waited for; 0: it has ended.
    pub awaited_until: u64,
}

/// All zero where nothing was ever imported.
#[must_use]
pub fn import_progress(tables: &Tables) -> ImportProgress {
    tables.get(STREAMS_META, KEY).map(|entry| read(entry.row)).unwrap_or_default()
}

impl Appending<'_> {
    pub fn import(mut self, import: &Import) -> Reply {
        let number = import_progress(self.tables).number;
        if import.number != number && !planted!(ImportOutOfTurn) {
            return Reply::Refused { place: Place::Check(0), refusal: Refusal::Unexpected(Some(number)) };
        }
        for (at, imported) in import.events.iter().enumerate() {
            if let Err(refusal) = self.foresee_imported(imported) {
                return Reply::Refused { place: Place::Write(at), refusal };
            }
        }
        self.streams.clear();
        let awaited_until =
            if import.is_last { 0 } else { self.created.saturating_add(IMPORT_PATIENCE_NANOS) };
        let progress =
            ImportProgress { number: number + 1, bookmark: import.bookmark.to_vec(), awaited_until };
        self.tables.put(STREAMS_META, KEY, &written(&progress), None);
        import.events.iter().for_each(|imported| self.take(imported));
        self.keep();
        Reply::Done { position: self.meta.position, revisions: Vec::new() }
    }

    fn foresee_imported(&mut self, imported: &Imported) -> Result<(), Refusal> {
        let mut row = self.row(&imported.stream).unwrap_or_default();
        if row.is_tombstoned {
            return Err(Refusal::Tombstoned);
        }
        if imported.revision < row.count {
            return Err(Refusal::Unexpected(Some(row.count - 1)));
        }
        (row.count, row.is_tombstoned) = (imported.revision + 1, imported.revision == TOMBSTONE);
        self.streams.insert(imported.stream.clone(), row);
        Ok(())
    }

    fn take(&mut self, imported: &Imported) {
        let Imported { stream, revision, event, .. } = imported;
        self.created = imported.created;
        if *revision == TOMBSTONE {
            return self.end(stream, event);
        }
        let row = self.entry(stream);
        let is_first = row.count == 0;
        if row.is_deleted() {
            // The metadata that say so follow the event there.
            row.limits.before = *revision;
        }
        if *revision > row.count {
            (row.count, row.roots) = (*revision, absent_roots(*revision));
            row.limits.before = row.limits.before.max(*revision);
            self.tables.put(STREAMS_FREED, stream, &written(revision), None);
        }
        self.push(stream, event, if is_first { &imported.lists_when_new } else { &[] });
        self.govern(imported.governs.as_ref());
    }
}
