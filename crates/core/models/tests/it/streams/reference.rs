//! The simplest possible reference implementation of streams: lists of event IDs that are scanned each time.
//! The simulator also uses it.

#[path = "scavenge_reference.rs"]
mod scavenge;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::EntryTimestamps;
use quorate_models::staged::{BLOBS_MAX, IDLE_TIMEOUT_NANOS};
use quorate_models::streams::{
    AppendCommand, AppendPart, AppendRejection, Command, DELETED, EventId, ExpectedState,
    IMPORT_TIMEOUT_NANOS, LimitsUpdate, StreamLimits, StreamWrite, StreamsImport, StreamsResult, TOMBSTONE,
    UploadCommand, UploadResult,
};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReferenceStream {
    /// The ID and position of each event, indexed by revision.
    pub events: Vec<(EventId, u64)>,
    /// The creation time of each event.
    pub created: Vec<u64>,
    pub limits: StreamLimits,
    pub tombstoned: bool,
    /// Events below this revision are reclaimed.
    pub reclaimed_before: u64,
    in_grace: Option<scavenge::Unreadable>,
}

#[derive(Clone, Debug, Default)]
pub struct ReferenceStreams {
    pub streams: BTreeMap<Bytes, ReferenceStream>,
    /// The positions of the events in each virtual stream.
    pub virtual_streams: BTreeMap<Bytes, Vec<u64>>,
    pub position: u64,
    first_new_position: u64,
    /// The wall clock time of the command being applied.
    now: u64,
    /// The number of import batches applied.
    pub imports: u64,
    /// The time until which more import batches are expected.
    awaited_until: u64,
    scavenges: scavenge::ReferenceScavenges,
    pub uploads: BTreeMap<LogIndex, ReferenceUpload>,
    /// The chunks of the uploaded events that are not reclaimed, by position.
    pub uploaded: BTreeMap<u64, Vec<Bytes>>,
}

#[derive(Clone, Debug)]
pub struct ReferenceUpload {
    bytes: u64,
    until: u64,
    chunks: BTreeMap<(u16, u16), Bytes>,
}

fn last(stream: Option<&ReferenceStream>) -> Option<u64> {
    (stream?.events.len() as u64).checked_sub(1)
}

fn check_expected_state(
    stream: Option<&ReferenceStream>,
    expected: ExpectedState,
) -> Option<AppendRejection> {
    let deleted = stream.is_some_and(|stream| stream.limits.truncate_before == DELETED);
    if stream.is_some_and(|stream| stream.tombstoned) {
        return Some(AppendRejection::Tombstoned);
    }
    let last = last(stream);
    let met = match expected {
        ExpectedState::Any => true,
        ExpectedState::NoStream => last.is_none() || deleted,
        ExpectedState::StreamExists if deleted => return Some(AppendRejection::Deleted),
        ExpectedState::StreamExists => stream.is_some(),
        ExpectedState::EverExisted => stream.is_some(),
        ExpectedState::Revision(revision) => last == Some(revision),
    };
    (!met).then_some(AppendRejection::WrongExpectedState(last))
}

/// Detects a retried write. Returns the revision and position of its last event, or a rejection if only some
/// events match.
fn detect_duplicate(
    stream: &ReferenceStream,
    write: &StreamWrite,
) -> Option<Result<(u64, u64), AppendRejection>> {
    let ids: Vec<EventId> = write.events.iter().map(|event| event.id).collect();
    let first = match write.expected {
        ExpectedState::Revision(revision) => usize::try_from(revision).ok()?.checked_add(1)?,
        ExpectedState::NoStream => 0,
        // Use the newest event with that ID.
        _ => stream.events.iter().rposition(|(id, _)| Some(id) == ids.first())?,
    };
    let stored = stream.events.get(first..)?;
    if stored.first()?.0 != *ids.first()? {
        return None;
    }
    let all = ids.len() <= stored.len() && ids.iter().zip(stored).all(|(id, (other, _))| id == other);
    if !all {
        return Some(Err(AppendRejection::WrongExpectedState(last(Some(stream)))));
    }
    Some(Ok(((first + ids.len() - 1) as u64, stored[ids.len() - 1].1)))
}

impl ReferenceStreams {
    pub fn apply(&mut self, command: &Command, timestamps: &EntryTimestamps) -> StreamsResult {
        self.now = timestamps.wall_time.0;
        match command.without_auth() {
            Command::Append(append) => self.append(append),
            Command::Tombstone { stream, expected, event } => {
                if let Some(rejection) = check_expected_state(self.streams.get(stream), *expected) {
                    return StreamsResult::Rejected { part: AppendPart::Write(0), rejection };
                }
                self.position = self.first_new_position.max(self.position + 1);
                self.streams.entry(stream.clone()).or_default().tombstoned = true;
                self.add_to_virtual_streams(&event.virtual_streams);
                self.hide_metadata_of(stream);
                StreamsResult::Done { position: self.position, revisions: vec![Some(TOMBSTONE)] }
            }
            Command::Upload(upload) => self.upload(upload, timestamps),
            Command::Import(import) => self.import(import),
            Command::Reclaim { term, from } if *term == timestamps.term => self.reclaim(from),
            Command::Reclaim { .. } => StreamsResult::Reclaimed { next: None, events: 0, expires: false },
            Command::Scavenge(command) => StreamsResult::Scavenge(self.scavenge(command)),
            Command::Subscription(_) => unreachable!("subscriptions have their own reference implementation"),
            Command::Authorized { .. } => unreachable!("the wrapper was removed"),
        }
    }

    /// Applies an upload command. It assumes that clients make small reservations and stay within them.
    fn upload(&mut self, command: &UploadCommand, timestamps: &EntryTimestamps) -> StreamsResult {
        let (now, lost) = (timestamps.cluster_time.0, StreamsResult::Upload(UploadResult::Lost));
        StreamsResult::Upload(match command {
            UploadCommand::Begin { .. } if self.uploads.len() == BLOBS_MAX => UploadResult::Full,
            UploadCommand::Begin { bytes } => {
                self.uploads.insert(
                    timestamps.index,
                    ReferenceUpload {
                        bytes: *bytes,
                        until: now + IDLE_TIMEOUT_NANOS,
                        chunks: BTreeMap::new(),
                    },
                );
                UploadResult::Begun(timestamps.index)
            }
            UploadCommand::Chunks { upload, chunks } => {
                let Some(open) = self.uploads.get_mut(upload) else { return lost };
                // Copy the bytes, because the simulator attributes an entry's memory to its member.
                open.chunks.extend(
                    chunks.iter().map(|chunk| ((chunk.event, chunk.number), chunk.bytes.to_vec().into())),
                );
                open.until = now + IDLE_TIMEOUT_NANOS;
                UploadResult::Stored
            }
            UploadCommand::Append { upload, append } => {
                let is_complete = |open: &ReferenceUpload| {
                    open.chunks.values().map(Bytes::len).sum::<usize>() as u64 == open.bytes
                };
                let Some(open) = self.uploads.remove(upload).filter(is_complete) else { return lost };
                let first = self.first_new_position.max(self.position + 1);
                let result = self.append(append);
                for ((event, _), bytes) in open.chunks.into_iter().filter(|_| self.position >= first) {
                    self.uploaded.entry(first + u64::from(event)).or_default().push(bytes);
                }
                return result;
            }
            UploadCommand::Expire => {
                if let Some((&name, _)) = self.uploads.iter().find(|(_, open)| open.until <= now) {
                    self.uploads.remove(&name);
                }
                UploadResult::Expired
            }
        })
    }

    /// Returns the number of stored chunks, in events and in open uploads.
    pub fn chunk_count(&self) -> u64 {
        let open = self.uploads.values().map(|open| open.chunks.len());
        open.chain(self.uploaded.values().map(Vec::len)).sum::<usize>() as u64
    }

    fn import(&mut self, import: &StreamsImport) -> StreamsResult {
        if import.number != self.imports {
            return StreamsResult::Rejected {
                part: AppendPart::Check(0),
                rejection: AppendRejection::WrongExpectedState(Some(self.imports)),
            };
        }
        let mut updated = self.clone();
        for (index, imported) in import.events.iter().enumerate() {
            let stream = updated.streams.entry(imported.stream.clone()).or_default();
            let count = stream.events.len() as u64;
            if stream.tombstoned || imported.revision < count {
                let rejection = if stream.tombstoned {
                    AppendRejection::Tombstoned
                } else {
                    AppendRejection::WrongExpectedState(Some(count - 1))
                };
                return StreamsResult::Rejected { part: AppendPart::Write(index), rejection };
            }
            updated.position = imported.position.max(updated.position + 1);
            if imported.revision == TOMBSTONE {
                stream.tombstoned = true;
                updated.add_to_virtual_streams(&imported.event.virtual_streams);
                updated.hide_metadata_of(&imported.stream);
                continue;
            }
            if imported.revision > count {
                // The events before a gap are unreachable.
                stream.events = vec![([0xff; 16], 0); imported.revision as usize];
                stream.created = vec![0; imported.revision as usize];
                stream.reclaimed_before = imported.revision;
            }
            let before = stream.limits.truncate_before;
            stream.limits.truncate_before =
                if before == DELETED { imported.revision } else { before.max(stream.reclaimed_before) };
            stream.events.push((imported.event.id, updated.position));
            stream.created.push(imported.created);
            for virtual_stream in imported
                .event
                .virtual_streams
                .iter()
                .chain(imported.virtual_streams_if_new.iter().filter(|_| count == 0))
            {
                updated.virtual_streams.entry(virtual_stream.clone()).or_default().push(updated.position);
            }
            updated.apply_metadata(imported.metadata_for.as_ref());
        }
        let awaited_until = if import.is_last { 0 } else { self.now + IMPORT_TIMEOUT_NANOS };
        updated.first_new_position = self.first_new_position.max(import.first_new_position);
        *self = Self { imports: self.imports + 1, awaited_until, ..updated };
        StreamsResult::Done { position: self.position, revisions: Vec::new() }
    }

    /// Returns the offset after the last event of a stream, a virtual stream or `$all`.
    pub fn end_of(&self, source: &str) -> u64 {
        let source = source.as_bytes();
        match (self.streams.get(source), self.virtual_streams.get(source)) {
            _ if source == b"$all" => self.position + 1,
            (Some(stream), _) => stream.events.len() as u64,
            (None, Some(virtual_stream)) => virtual_stream.len() as u64,
            (None, None) => 0,
        }
    }

    fn append(&mut self, append: &AppendCommand) -> StreamsResult {
        for (index, check) in append.checks.iter().enumerate() {
            if let Some(rejection) = check_expected_state(self.streams.get(&check.stream), check.expected) {
                return StreamsResult::Rejected { part: AppendPart::Check(index), rejection };
            }
        }
        // Each write sees the effects of the earlier ones. If any is rejected, none takes effect.
        let mut updated = self.clone();
        let mut duplicates = Vec::new();
        for (index, write) in append.writes.iter().enumerate() {
            match updated.write(write) {
                Ok(Some(duplicate)) => duplicates.push(duplicate),
                Ok(None) => {}
                Err(rejection) => {
                    return StreamsResult::Rejected { part: AppendPart::Write(index), rejection };
                }
            }
        }
        if !duplicates.is_empty() {
            if duplicates.len() < append.writes.len() {
                let index = append.writes.len() - 1;
                let rejection = AppendRejection::WrongExpectedState(last(
                    updated.streams.get(&append.writes[index].stream),
                ));
                return StreamsResult::Rejected { part: AppendPart::Write(index), rejection };
            }
            let position = duplicates.iter().map(|(_, position)| *position).max().unwrap_or(0);
            return StreamsResult::Done {
                position,
                revisions: duplicates.iter().map(|(revision, _)| Some(*revision)).collect(),
            };
        }
        let revisions = append.writes.iter().scan(self.clone(), |before, write| {
            assert_eq!(before.write(write), Ok(None), "the write was validated");
            Some(last(before.streams.get(&write.stream)))
        });
        let revisions = revisions.collect();
        *self = updated;
        StreamsResult::Done { position: self.position, revisions }
    }

    /// Applies a write. If its events already exist, returns the revision and position of the last one
    /// instead.
    fn write(&mut self, write: &StreamWrite) -> Result<Option<(u64, u64)>, AppendRejection> {
        let stream = self.streams.get(&write.stream);
        if stream.is_some_and(|stream| stream.tombstoned) {
            return Err(AppendRejection::Tombstoned);
        }
        if let Some(duplicate) =
            stream.filter(|_| !write.events.is_empty()).and_then(|s| detect_duplicate(s, write))
        {
            return duplicate.map(Some);
        }
        if let Some(rejection) = check_expected_state(stream, write.expected) {
            return Err(rejection);
        }
        if stream.is_some_and(|stream| stream.limits.truncate_before == DELETED) {
            return Err(AppendRejection::NeedsUndelete(last(stream)));
        }
        let is_new = last(stream).is_none();
        for (number, event) in write.events.iter().enumerate() {
            self.position = self.first_new_position.max(self.position + 1);
            let position = self.position;
            let stream = self.streams.entry(write.stream.clone()).or_default();
            stream.events.push((event.id, position));
            stream.created.push(self.now);
            let when_new = write.virtual_streams_if_new.iter().filter(|_| is_new && number == 0);
            for virtual_stream in event.virtual_streams.iter().chain(when_new) {
                self.virtual_streams.entry(virtual_stream.clone()).or_default().push(position);
            }
        }
        self.apply_metadata(write.metadata_for.as_ref());
        Ok(None)
    }

    /// Adds the newest event to virtual streams.
    fn add_to_virtual_streams(&mut self, names: &[Bytes]) {
        for name in names {
            self.virtual_streams.entry(name.clone()).or_default().push(self.position);
        }
    }

    fn apply_metadata(&mut self, metadata_for: Option<&LimitsUpdate>) {
        if let Some(LimitsUpdate { stream: target, limits }) = metadata_for {
            let stream = self.streams.entry(target.clone()).or_default();
            stream.limits = StreamLimits {
                truncate_before: limits.truncate_before.max(stream.reclaimed_before),
                ..*limits
            };
            stream.narrow_grace();
        }
    }

    fn hide_metadata_of(&mut self, stream: &[u8]) {
        if let Some(metadata) = self.streams.get_mut(&[b"$$", stream].concat()[..]) {
            metadata.limits.truncate_before =
                metadata.limits.truncate_before.max(metadata.events.len() as u64);
        }
    }
}
