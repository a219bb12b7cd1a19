//! Imports events from another server, preserving their positions, revisions and times. The import's progress is
//! stored atomically with the events.
//!
//! Invariants:
//!
//! - No event is imported twice, regardless of retries or concurrent importers.
//! - No event gets a lower position than in the source, and new events follow the source's end. A subscriber
//!   that resumes with a checkpoint from the source therefore misses nothing.
//! - No space is reclaimed during an import, because later metadata may make hidden events readable again.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::{Appender, decode_row, encode_row, metadata_stream};
use crate::mutants::planted;
use crate::streams::catalog::MissingLeaves;
use crate::streams::index;
use crate::streams::tables::STREAMS_META;
use crate::streams::{AppendPart, AppendRejection, ImportedEvent, StreamsImport, StreamsResult, TOMBSTONE};

const KEY: &[u8] = b"import";
/// An import that makes no progress for a week no longer blocks the reclamation of space.
pub const IMPORT_TIMEOUT_NANOS: u64 = 7 * 24 * 3600 * 1_000_000_000;

/// The progress of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportProgress {
    /// The expected number of the next [`StreamsImport`].
    pub number: u64,
    /// The bookmark of the last batch.
    pub bookmark: Vec<u8>,
    /// The wall clock time until which more batches are expected, or 0 if the import is complete.
    pub awaited_until: u64,
}

/// Returns the import progress, which is all zeros if nothing was ever imported.
#[must_use]
pub fn import_progress(tables: &Tables) -> ImportProgress {
    tables.get(STREAMS_META, KEY).map(|entry| decode_row(entry.row)).unwrap_or_default()
}

impl Appender<'_> {
    pub fn import(self, import: &StreamsImport) -> Result<StreamsResult, MissingLeaves> {
        let names = import.events.iter().flat_map(|imported| {
            std::iter::once(&imported.stream)
                .chain(imported.metadata_for.as_ref().map(|update| &update.stream))
                .chain(&imported.event.virtual_streams)
                .chain(&imported.virtual_streams_if_new)
        });
        let tombstones = import.events.iter().filter(|imported| imported.revision == TOMBSTONE);
        let metadata: Vec<_> = tombstones.map(|imported| metadata_stream(&imported.stream)).collect();
        self.loaded.load(self.tables, names.chain(&metadata))?;
        Ok(self.import_loaded(import))
    }

    fn import_loaded(mut self, import: &StreamsImport) -> StreamsResult {
        let number = import_progress(self.tables).number;
        if import.number != number && !planted!(ImportOutOfTurn) {
            return StreamsResult::Rejected {
                part: AppendPart::Check(0),
                rejection: AppendRejection::WrongExpectedState(Some(number)),
            };
        }
        for (index, imported) in import.events.iter().enumerate() {
            if let Err(rejection) = self.project_imported(imported) {
                return StreamsResult::Rejected { part: AppendPart::Write(index), rejection };
            }
        }
        self.streams.clear();
        let awaited_until =
            if import.is_last { 0 } else { self.created.saturating_add(IMPORT_TIMEOUT_NANOS) };
        let progress =
            ImportProgress { number: number + 1, bookmark: import.bookmark.to_vec(), awaited_until };
        self.tables.put(STREAMS_META, KEY, &encode_row(&progress), None);
        if !planted!(AppendBelowImportedEnd) {
            self.meta.first_new_position = self.meta.first_new_position.max(import.first_new_position);
        }
        import.events.iter().for_each(|imported| self.import_event(imported));
        self.flush();
        StreamsResult::Done { position: self.meta.position, revisions: Vec::new() }
    }

    fn project_imported(&mut self, imported: &ImportedEvent) -> Result<(), AppendRejection> {
        let mut row = self.row(&imported.stream).cloned().unwrap_or_default();
        if row.is_tombstoned {
            return Err(AppendRejection::Tombstoned);
        }
        if imported.revision < row.count {
            return Err(AppendRejection::WrongExpectedState(Some(row.count - 1)));
        }
        (row.count, row.is_tombstoned) = (imported.revision + 1, imported.revision == TOMBSTONE);
        self.streams.insert(imported.stream.clone(), row);
        Ok(())
    }

    fn import_event(&mut self, imported: &ImportedEvent) {
        let ImportedEvent { stream, revision, event, .. } = imported;
        (self.created, self.position_min) = (imported.created, imported.position);
        if *revision == TOMBSTONE {
            return self.append_tombstone(stream, event);
        }
        let row = self.entry(stream);
        let is_first = row.count == 0;
        if row.is_deleted() {
            // On the source server, the metadata that undeletes the stream comes after this event.
            row.limits.truncate_before = *revision;
        }
        if *revision > row.count {
            row.reclaimed_before = *revision;
            row.limits.truncate_before = row.limits.truncate_before.max(*revision);
            let row = self.streams.get_mut(stream).expect("the entry was just created");
            index::skip_to(self.tables, row, *revision);
        }
        self.push(stream, event, if is_first { &imported.virtual_streams_if_new } else { &[] });
        self.apply_metadata(imported.metadata_for.as_ref());
    }
}
