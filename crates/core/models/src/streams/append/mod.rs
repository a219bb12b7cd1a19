//! Applies appends. The expected states of all streams are validated first, and only then is anything
//! written.

pub(super) mod bump;
pub(super) mod import;

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_codec::put_varint;
use quorate_ids::LogIndex;
use quorate_store::{MissingLeaf, RecordOwners, Tables};

use super::catalog::{LEAVES_PER_REQUEST_MAX, LoadedStreams, MissingLeaves, put_stream};
use super::command::{
    AppendCommand, AppendPart, AppendRejection, ExpectedState, LimitsUpdate, NewEvent, StreamLimits,
    StreamWrite, StreamsResult,
};
use super::index;
use super::query::{event_row, last_revision};
use super::rows::{EventRow, RecentEvent, Retention, StreamRow, StreamsMeta};
use super::tables::{EVENTS, EVENTS_RECENT, STREAMS_META};
use super::uploads::UploadRef;
use super::{PRIVATE_PREFIX, RECENT_EVENTS, TOMBSTONE};
use crate::EntryTimestamps;
use crate::mutants::planted;

/// The outcome of validating one write.
enum WriteValidation {
    New,
    /// An earlier command has already written the events.
    Duplicate(DuplicateWrite),
    Rejected(AppendRejection),
}

/// The revision and position that an earlier command gave to the last event of a retried write.
#[derive(Debug)]
struct DuplicateWrite {
    revision: u64,
    position: u64,
}

/// The progress of an append that has changed nothing yet, preserved while leaves are loaded.
#[derive(Debug, Default)]
pub(super) struct AppendProgress {
    pub loaded: LoadedStreams,
    pub validated: AppendValidation,
}

/// The progress of validating an append.
#[derive(Debug, Default)]
pub(super) struct AppendValidation {
    checks: usize,
    writes: usize,
    /// The revision and position of each validated write that turned out to be a duplicate.
    duplicates: Vec<DuplicateWrite>,
    /// The stream rows as they will be after the other validated writes.
    projected: HashMap<Bytes, StreamRow>,
    /// The progress of duplicate detection for the next write.
    duplicate_prefix: DuplicatePrefix,
}

/// The number of leading events of a write that are already stored, and the position of the last of them.
#[derive(Debug, Default)]
struct DuplicatePrefix {
    events: usize,
    position: u64,
}

const BY_ID: u8 = 0;
const BY_POSITION: u8 = 1;

fn recent_key(stream: u64, id: &[u8; 16]) -> [u8; 25] {
    let mut key = [BY_ID; 25];
    key[1..9].copy_from_slice(&stream.to_be_bytes());
    key[9..].copy_from_slice(id);
    key
}

fn position_key(position: u64) -> [u8; 9] {
    let mut key = [BY_POSITION; 9];
    key[1..].copy_from_slice(&position.to_be_bytes());
    key
}

pub(super) fn decode_row<T: serde::de::DeserializeOwned>(row: &[u8]) -> T {
    postcard::from_bytes(row).expect("the model encoded this value and the store verified it")
}

pub(super) fn encode_row<T: serde::Serialize>(value: &T) -> Vec<u8> {
    /// An initial capacity that is enough for most rows.
    const CAPACITY_BYTES: usize = 120;
    postcard::to_extend(value, Vec::with_capacity(CAPACITY_BYTES)).expect("the model's rows are serializable")
}

pub(super) fn meta(tables: &Tables) -> StreamsMeta {
    tables.get(STREAMS_META, b"").map(|entry| decode_row(entry.row)).unwrap_or_default()
}

/// Returns the prefix of an event's body: the stream name and its length.
pub(super) fn body_prefix(stream: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(stream.len() + 2);
    put_varint(&mut prefix, stream.len() as u64);
    prefix.extend_from_slice(stream);
    prefix
}

fn metadata_stream(name: &[u8]) -> Bytes {
    [b"$$", name].concat().into()
}

pub(super) fn put_meta(tables: &mut Tables, meta: &StreamsMeta) {
    tables.put(STREAMS_META, b"", &encode_row(meta), None);
}

/// The state of one append while it is applied, including the updated stream rows.
pub(super) struct Appender<'a> {
    tables: &'a mut Tables,
    /// The creation time of the events being written.
    created: u64,
    meta: StreamsMeta,
    /// The lowest position that the next event may get.
    position_min: u64,
    /// The stream rows as they are stored.
    loaded: &'a mut LoadedStreams,
    /// The stream rows that the command has changed.
    streams: HashMap<Bytes, StreamRow>,
    /// The upload reference of the next event to be written.
    uploaded: Option<UploadRef>,
}

impl<'a> Appender<'a> {
    pub fn new(tables: &'a mut Tables, timestamps: &EntryTimestamps, loaded: &'a mut LoadedStreams) -> Self {
        let meta = meta(tables);
        Self {
            tables,
            created: timestamps.wall_time.0,
            position_min: meta.first_new_position,
            meta,
            loaded,
            streams: HashMap::new(),
            uploaded: None,
        }
    }

    pub fn with_upload(self, upload_id: LogIndex) -> Self {
        Self { uploaded: Some(UploadRef { upload: upload_id.0, event: 0 }), ..self }
    }

    /// Validates and applies an append. If a leaf must be loaded first, nothing is changed and the next
    /// attempt resumes from `validated`.
    pub fn append(
        mut self,
        append: &AppendCommand,
        validated: &mut AppendValidation,
    ) -> Result<StreamsResult, MissingLeaves> {
        self.loaded.load(self.tables, append.validated_streams())?;
        let unchanged = self.meta;
        self.streams = std::mem::take(&mut validated.projected);
        let early_result = self
            .validate_all(append, validated)
            .map_err(|leaf| self.with_upcoming_leaves(leaf, append, validated));
        // The projected rows refer to events that do not exist yet, so they must not be used for writing.
        (validated.projected, self.meta) = (std::mem::take(&mut self.streams), unchanged);
        if let Some(result) = early_result? {
            return Ok(result);
        }
        // Only an accepted append reads the rows of its virtual streams.
        let is_new = |write: &&StreamWrite| self.loaded.get(&write.stream).is_none_or(|row| row.count == 0);
        let of_new_streams: Vec<&Bytes> =
            append.writes.iter().filter(is_new).flat_map(|write| &write.virtual_streams_if_new).collect();
        let names = append.validated_streams().chain(append.virtual_streams()).chain(of_new_streams);
        self.loaded.load(self.tables, names)?;
        let revisions = append.writes.iter().map(|write| self.write(write)).collect();
        let position = self.meta.position;
        self.flush();
        Ok(StreamsResult::Done { position, revisions })
    }

    /// Validates all checks and writes. Returns the final result if nothing is to be written.
    fn validate_all(
        &mut self,
        append: &AppendCommand,
        validated: &mut AppendValidation,
    ) -> Result<Option<StreamsResult>, MissingLeaf> {
        for (index, check) in append.checks.iter().enumerate().skip(validated.checks) {
            if let Some(rejection) = check_expected_state(self.loaded.get(&check.stream), check.expected) {
                return Ok(Some(StreamsResult::Rejected { part: AppendPart::Check(index), rejection }));
            }
            validated.checks += 1;
        }
        for (index, write) in append.writes.iter().enumerate().skip(validated.writes) {
            match self.validate_write(write, &mut validated.duplicate_prefix)? {
                WriteValidation::Rejected(rejection) => {
                    return Ok(Some(StreamsResult::Rejected { part: AppendPart::Write(index), rejection }));
                }
                WriteValidation::Duplicate(duplicate) => validated.duplicates.push(duplicate),
                WriteValidation::New if append.writes.len() == 1 => {}
                WriteValidation::New => self.project(write),
            }
            (validated.writes, validated.duplicate_prefix) = (index + 1, DuplicatePrefix::default());
        }
        let Some(position) = validated.duplicates.iter().map(|duplicate| duplicate.position).max() else {
            return Ok(None);
        };
        // Appends are atomic, so a true retry duplicates either all writes or none.
        if validated.duplicates.len() < append.writes.len() {
            let index = append.writes.len() - 1;
            let rejection =
                AppendRejection::WrongExpectedState(self.last_revision(&append.writes[index].stream));
            return Ok(Some(StreamsResult::Rejected { part: AppendPart::Write(index), rejection }));
        }
        Ok(Some(StreamsResult::Done {
            position,
            revisions: validated.duplicates.iter().map(|duplicate| Some(duplicate.revision)).collect(),
        }))
    }

    /// Adds the leaves that duplicate detection will need next to the one that it is missing. Otherwise a
    /// retry of old events would wait for the disk once for each of them.
    fn with_upcoming_leaves(
        &self,
        MissingLeaf(first): MissingLeaf,
        append: &AppendCommand,
        validated: &AppendValidation,
    ) -> MissingLeaves {
        let mut leaves = BTreeSet::from([first]);
        // Until one event has matched, this is more likely a conflict, which needs nothing else.
        let is_retry = validated.duplicate_prefix.events > 0 || !validated.duplicates.is_empty();
        let upcoming = append.writes[validated.writes..].iter().flat_map(|write| {
            let row = self.loaded.get(&write.stream).filter(|_| !write.events.is_empty());
            let start = row.and_then(|row| self.first_revision_if_retry(row, write));
            let revisions = start.into_iter().flat_map(move |start| start..row.map_or(0, |row| row.count));
            write.events.iter().zip(revisions).map(move |(event, revision)| (write, event, revision))
        });
        let count = if is_retry { LEAVES_PER_REQUEST_MAX - 1 } else { 0 };
        for (write, event, revision) in upcoming.skip(validated.duplicate_prefix.events).take(count) {
            if let Err(MissingLeaf(leaf)) = self.position_if_stored(&write.stream, event, revision) {
                leaves.insert(leaf);
            }
        }
        MissingLeaves(leaves.into_iter().collect())
    }

    fn row(&self, name: &Bytes) -> Option<&StreamRow> {
        self.streams.get(name).or_else(|| self.loaded.get(name))
    }

    fn last_revision(&self, name: &Bytes) -> Option<u64> {
        self.row(name)?.count.checked_sub(1)
    }

    /// Projects the effect of a write, so that later writes of the command are validated against it.
    fn project(&mut self, write: &StreamWrite) {
        let mut row = self.row(&write.stream).cloned().unwrap_or_default();
        row.count += write.events.len() as u64;
        self.streams.insert(write.stream.clone(), row);
        self.apply_metadata(write.metadata_for.as_ref());
    }

    fn apply_metadata(&mut self, metadata_for: Option<&LimitsUpdate>) {
        let Some(LimitsUpdate { stream: target, limits }) = metadata_for else { return };
        let row = self.entry(target);
        // Reclaimed events must not become readable again.
        row.limits =
            StreamLimits { truncate_before: limits.truncate_before.max(row.reclaimed_before), ..*limits };
        row.narrow_grace();
    }

    /// Returns the row of a stream or virtual stream for writing, allocating a number if it is new.
    fn entry(&mut self, name: &Bytes) -> &mut StreamRow {
        if !self.streams.contains_key(name) {
            let row = self.loaded.get(name).cloned().unwrap_or_else(|| {
                self.meta.last_stream_number += 1;
                StreamRow { number: self.meta.last_stream_number, ..StreamRow::default() }
            });
            self.streams.insert(name.clone(), row);
        }
        self.streams.get_mut(name).expect("the row was just inserted")
    }

    fn validate_write(
        &self,
        write: &StreamWrite,
        duplicate_prefix: &mut DuplicatePrefix,
    ) -> Result<WriteValidation, MissingLeaf> {
        let row = self.row(&write.stream);
        if row.is_some_and(|row| row.is_tombstoned) {
            return Ok(WriteValidation::Rejected(AppendRejection::Tombstoned));
        }
        if let Some(row) = row
            && !write.events.is_empty()
            && let Some(validation) = self.detect_duplicate(row, write, duplicate_prefix)?
        {
            return Ok(validation);
        }
        if let Some(rejection) = check_expected_state(row, write.expected) {
            return Ok(WriteValidation::Rejected(rejection));
        }
        let is_soft_deleted = row.is_some_and(StreamRow::is_deleted);
        Ok(if is_soft_deleted {
            WriteValidation::Rejected(AppendRejection::NeedsUndelete(last_revision(row)))
        } else {
            WriteValidation::New
        })
    }

    /// Returns the revision that the first event of `write` has if an earlier attempt succeeded. The write
    /// must have events.
    fn first_revision_if_retry(&self, row: &StreamRow, write: &StreamWrite) -> Option<u64> {
        match write.expected {
            ExpectedState::Revision(revision) => Some(revision.saturating_add(1)),
            ExpectedState::NoStream => Some(0),
            ExpectedState::Any | ExpectedState::StreamExists | ExpectedState::EverExisted => {
                self.recent(row, &write.events[0]).map(|recent| recent.revision)
            }
        }
    }

    /// Detects events that a client resends because it did not receive the result of an earlier attempt.
    fn detect_duplicate(
        &self,
        row: &StreamRow,
        write: &StreamWrite,
        duplicate_prefix: &mut DuplicatePrefix,
    ) -> Result<Option<WriteValidation>, MissingLeaf> {
        let first = self.first_revision_if_retry(row, write);
        let Some(first) = first.filter(|first| *first < row.count && !planted!(AppendTwice)) else {
            return Ok(None);
        };
        for (event, revision) in
            write.events[duplicate_prefix.events..].iter().zip(first + duplicate_prefix.events as u64..)
        {
            match self.position_if_stored(&write.stream, event, revision)? {
                Some(position) => {
                    *duplicate_prefix = DuplicatePrefix { events: duplicate_prefix.events + 1, position }
                }
                // The first event differs, so this is not a retry.
                None if duplicate_prefix.events == 0 => return Ok(None),
                None => {
                    return Ok(Some(WriteValidation::Rejected(AppendRejection::WrongExpectedState(
                        row.count.checked_sub(1),
                    ))));
                }
            }
        }
        let revision = first + duplicate_prefix.events as u64 - 1;
        Ok(Some(WriteValidation::Duplicate(DuplicateWrite { revision, position: duplicate_prefix.position })))
    }

    /// Returns the position of `event` if the stream already has it at `revision`.
    fn position_if_stored(
        &self,
        stream: &[u8],
        event: &NewEvent,
        revision: u64,
    ) -> Result<Option<u64>, MissingLeaf> {
        let Some(row) = self.loaded.get(stream) else { return Ok(None) };
        let recent = self.recent(row, event);
        if let Some(recent) = recent.filter(|recent| recent.revision == revision) {
            return Ok(Some(recent.position));
        }
        let Some(entry) = index::lookup(self.tables, row, revision..revision + 1)?.pop() else {
            return Ok(None);
        };
        // If the event at that revision is recent and no recent event has this ID, the two differ. The usual
        // conflict between concurrent writers is thus decided without reading an event.
        if recent.is_none() && entry.position + RECENT_EVENTS > self.meta.position {
            return Ok(None);
        }
        Ok(event_row(self.tables, entry.position)?
            .filter(|stored| stored.id == event.id)
            .map(|_| entry.position))
    }

    fn recent(&self, row: &StreamRow, event: &NewEvent) -> Option<RecentEvent> {
        self.tables.get(EVENTS_RECENT, &recent_key(row.number, &event.id)).map(|entry| decode_row(entry.row))
    }

    fn write(&mut self, write: &StreamWrite) -> Option<u64> {
        for event in &write.events {
            let is_first = self.entry(&write.stream).count == 0;
            self.push(&write.stream, event, if is_first { &write.virtual_streams_if_new } else { &[] });
        }
        self.apply_metadata(write.metadata_for.as_ref());
        self.last_revision(&write.stream)
    }

    /// Appends an event to its stream, to its virtual streams, and to the `extra_streams` virtual streams.
    fn push(&mut self, stream: &Bytes, event: &NewEvent, extra_streams: &[Bytes]) {
        self.advance_position();
        let StreamRow { number, count: revision, .. } = *self.entry(stream);
        self.add_to_index(stream);
        let retention = self.add_to_virtual_streams(event.virtual_streams.iter().chain(extra_streams));
        self.put(stream, number, event, EventRow { revision, retention, ..self.new_row(event) });
    }

    /// Adds the newest event to virtual streams, and returns what they need of it once it is reclaimed.
    fn add_to_virtual_streams<'n>(&mut self, names: impl Iterator<Item = &'n Bytes>) -> Retention {
        let mut retention = Retention::Nothing;
        for name in names {
            self.entry(name).is_virtual = true;
            self.add_to_index(name);
            if !name.starts_with(PRIVATE_PREFIX.as_bytes()) {
                retention = Retention::Name;
            }
        }
        retention
    }

    /// Gives the newest event the next revision of a stream whose [entry](Self::entry) exists.
    fn add_to_index(&mut self, name: &Bytes) {
        let row = self.streams.get_mut(name).expect("the caller created the entry");
        index::push(self.tables, row, self.meta.position);
    }

    fn new_row(&self, event: &NewEvent) -> EventRow {
        EventRow { id: event.id, created: self.created, uploaded: self.uploaded, ..EventRow::default() }
    }

    /// Permanently deletes a stream by appending its tombstone.
    fn append_tombstone(&mut self, name: &Bytes, event: &NewEvent) {
        self.advance_position();
        let row = self.entry(name);
        row.is_tombstoned = true;
        let number = row.number;
        let names = event.virtual_streams.iter().filter(|_| !planted!(HideTombstone));
        let retention = self.add_to_virtual_streams(names);
        self.put(name, number, event, EventRow { revision: TOMBSTONE, retention, ..self.new_row(event) });
        // The metadata can never be read again, so a scavenge removes it with the events.
        let metadata = metadata_stream(name);
        if self.row(&metadata).is_some() {
            let row = self.entry(&metadata);
            row.limits.truncate_before = row.limits.truncate_before.max(row.count);
        }
    }

    /// Stores the newest event, which belongs to the stream with this name and number.
    fn put(&mut self, stream: &Bytes, number: u64, event: &NewEvent, row: EventRow) {
        let position = self.meta.position;
        let key = position.to_be_bytes();
        let owners = RecordOwners { first: (EVENTS, &key), second: None };
        let body = self.tables.append(owners, &[&body_prefix(stream), &event.record]);
        let revision = row.revision;
        self.tables.put(EVENTS, &key, &encode_row(&row), Some(body));
        if let Some(uploaded) = &mut self.uploaded {
            uploaded.event += 1;
        }
        let recent = recent_key(number, &event.id);
        self.tables.put(EVENTS_RECENT, &recent, &encode_row(&RecentEvent { revision, position }), None);
        self.tables.put(EVENTS_RECENT, &position_key(position), &recent, None);
        self.evict_recent_through(position.saturating_sub(RECENT_EVENTS));
    }

    fn advance_position(&mut self) {
        self.meta.position = self.position_min.max(self.meta.position + 1);
    }

    /// Evicts the recent event at `position`. If that lies in a gap, it evicts two older ones instead, so that
    /// the table shrinks back to its size although a command's work stays bounded.
    fn evict_recent_through(&mut self, position: u64) {
        if position == 0 || self.evict_recent(position) {
            return;
        }
        let mut oldest = Vec::new();
        self.tables.scan(EVENTS_RECENT, &position_key(0), Some(&position_key(position)), &mut |key, _| {
            oldest.push(u64::from_be_bytes(key[1..].try_into().expect("the key ends with a position")));
            if oldest.len() < 2 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        for position in oldest {
            self.evict_recent(position);
        }
    }

    /// Returns whether there was a recent event at `position`.
    fn evict_recent(&mut self, position: u64) -> bool {
        let key = position_key(position);
        let Some(recent) = self.tables.get(EVENTS_RECENT, &key).map(|entry| entry.row.to_vec()) else {
            return false;
        };
        self.tables.remove(EVENTS_RECENT, &key);
        // A later event may have the same ID.
        let indexed_position = self
            .tables
            .get(EVENTS_RECENT, &recent)
            .map(|entry| decode_row::<RecentEvent>(entry.row).position);
        if indexed_position == Some(position) {
            self.tables.remove(EVENTS_RECENT, &recent);
        }
        true
    }

    fn flush(&mut self) {
        put_meta(self.tables, &self.meta);
        // Sorting makes the order equal on all members, and neighboring rows are faster to insert.
        let mut changed = Vec::from_iter(std::mem::take(&mut self.streams));
        changed.sort_unstable_by(|(name, _), (other, _)| name.cmp(other));
        for (name, row) in changed {
            put_stream(self.tables, &name, self.loaded.get(&name), &row);
        }
    }

    pub fn tombstone(
        mut self,
        name: &Bytes,
        expected: ExpectedState,
        event: &NewEvent,
    ) -> Result<StreamsResult, MissingLeaves> {
        self.loaded
            .load(self.tables, [name, &metadata_stream(name)].into_iter().chain(&event.virtual_streams))?;
        if let Some(rejection) = check_expected_state(self.row(name), expected) {
            return Ok(StreamsResult::Rejected { part: AppendPart::Write(0), rejection });
        }
        self.append_tombstone(name, event);
        let position = self.meta.position;
        self.flush();
        Ok(StreamsResult::Done { position, revisions: vec![Some(TOMBSTONE)] })
    }
}

/// Returns the rejection if a stream is not in the expected state.
#[must_use]
pub fn check_expected_state(row: Option<&StreamRow>, expected: ExpectedState) -> Option<AppendRejection> {
    if row.is_some_and(|row| row.is_tombstoned) {
        return Some(AppendRejection::Tombstoned);
    }
    let last = last_revision(row);
    let is_deleted = row.is_some_and(StreamRow::is_deleted);
    match expected {
        ExpectedState::Any => None,
        ExpectedState::NoStream if last.is_none() || is_deleted => None,
        ExpectedState::StreamExists if is_deleted => Some(AppendRejection::Deleted),
        // A stream that has only metadata also exists.
        ExpectedState::StreamExists | ExpectedState::EverExisted if row.is_some() => None,
        ExpectedState::Revision(revision) if last == Some(revision) => None,
        _ => Some(AppendRejection::WrongExpectedState(last)),
    }
}
