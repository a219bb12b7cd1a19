//! Uploads for large appends. The content of the events is written in chunks ahead of the append and stays
//! where it was stored. The append itself copies nothing, so it does not delay other commands
//! (`docs/decisions/0036-upload-large-appends.md`).
//!
//! Invariants:
//!
//! - An upload's ID is the log index of the entry that began it.
//! - Storing a chunk is idempotent, so a chunk can always be resent.
//! - Each chunk belongs to an open upload or to one event, and is removed with it.
//! - An append takes effect only if its upload is complete. It closes the upload whether or not it succeeds.
//! - Open uploads are bounded and expire when idle, like [staged commands](crate::staged).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex};
use quorate_store::{BodyLocation, MissingLeaf, RecordOwners, Tables};
use serde::{Deserialize, Serialize};

use super::append::{AppendProgress, Appender, decode_row, encode_row, meta};
use super::catalog::MissingLeaves;
use super::tables::{EVENTS_CHUNKS, UPLOADS};
use super::{AppendCommand, StreamsResult};
use crate::EntryTimestamps;
use crate::mutants::planted;
use crate::staged::{BLOBS_MAX, CHUNK_BYTES, COMMAND_BYTES_MAX, IDLE_TIMEOUT_NANOS, STAGED_BYTES_MAX};

/// The maximum number of chunks in one command, however small they are, because each needs a row.
const CHUNKS_PER_COMMAND_MAX: usize = 256;
/// The maximum number of chunks in one upload, which bounds the work of discarding it.
pub const CHUNKS_PER_UPLOAD_MAX: usize = 16_384;

// The largest append fits: each event needs one chunk more than its size alone would.
const _: () =
    assert!(super::EVENTS_PER_APPEND_MAX + COMMAND_BYTES_MAX / CHUNK_BYTES <= CHUNKS_PER_UPLOAD_MAX);

/// A step in uploading the content of a large append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadCommand {
    /// Begins an upload and reserves space for records of this total size.
    Begin {
        bytes: u64,
    },
    Chunks {
        upload: LogIndex,
        chunks: Vec<EventChunk>,
    },
    /// Appends events whose records are continued by the uploaded chunks.
    Append {
        upload: LogIndex,
        append: AppendCommand,
    },
    /// Discards the first upload that has been idle for [`IDLE_TIMEOUT_NANOS`].
    Expire,
}

impl UploadCommand {
    /// Returns a command that discards an upload: an append of no events.
    #[must_use]
    pub fn abort(upload: LogIndex) -> Self {
        Self::Append { upload, append: AppendCommand::default() }
    }
}

/// A part of one event's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventChunk {
    /// The index of the event among all events of the append, from 0.
    pub event: u16,
    /// The index of the chunk within the event, from 0.
    pub number: u16,
    pub bytes: Bytes,
}

/// The result of an upload command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadResult {
    Begun(LogIndex),
    /// No upload was begun, because the limits on open uploads are reached.
    Full,
    /// The chunks are stored, by this command or an earlier one.
    Stored,
    /// Nothing was appended or stored, because the upload no longer exists or its size differs from the
    /// reservation.
    Lost,
    Expired,
}

impl AppendCommand {
    /// Returns the total size of all records.
    #[must_use]
    pub fn record_bytes(&self) -> usize {
        self.writes.iter().flat_map(|write| &write.events).map(|event| event.record.len()).sum()
    }

    /// Removes the records from the events and splits them into chunks without copying. Returns the chunks
    /// grouped into commands of at most `bytes_max` each.
    pub fn take_chunks(&mut self, bytes_max: usize) -> Vec<Vec<EventChunk>> {
        let (mut commands, mut free_bytes) = (Vec::<Vec<EventChunk>>::new(), 0);
        for (event, source) in (0..=u16::MAX).zip(self.writes.iter_mut().flat_map(|write| &mut write.events))
        {
            let record = std::mem::take(&mut source.record);
            for (number, part) in record.chunks(bytes_max).enumerate() {
                if part.len() > free_bytes
                    || commands.last().is_some_and(|chunks| chunks.len() == CHUNKS_PER_COMMAND_MAX)
                {
                    commands.push(Vec::new());
                    free_bytes = bytes_max;
                }
                free_bytes -= part.len();
                let number = number.try_into().expect("the chunk size is large enough for the count to fit");
                let chunk = EventChunk { event, number, bytes: record.slice_ref(part) };
                commands.last_mut().expect("a command with free space was just ensured").push(chunk);
            }
        }
        commands
    }
}

/// Identifies an uploaded event by its upload and its index there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UploadRef {
    pub upload: u64,
    pub event: u16,
}

type ChunkKey = [u8; 12];

impl UploadRef {
    fn key(self, number: u16) -> ChunkKey {
        let mut key = [0; 12];
        key[..8].copy_from_slice(&self.upload.to_be_bytes());
        key[8..10].copy_from_slice(&self.event.to_be_bytes());
        key[10..].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Returns the event's chunks, in order.
    pub fn chunks(self, tables: &Tables) -> Result<Vec<(ChunkKey, BodyLocation)>, MissingLeaf> {
        chunks_between(tables, &self.key(0), &Self { event: self.event + 1, ..self }.key(0))
    }
}

fn chunks_between(
    tables: &Tables,
    from: &[u8],
    to: &[u8],
) -> Result<Vec<(ChunkKey, BodyLocation)>, MissingLeaf> {
    let mut stored = Vec::new();
    tables.walk(EVENTS_CHUNKS, (from, Some(to)), false, &mut |key, entry| {
        stored.push((
            key.try_into().expect("a chunk key has 12 bytes"),
            entry.body.expect("a chunk has a body"),
        ));
        ControlFlow::Continue(())
    })?;
    Ok(stored)
}

/// Removes chunks. They must have been looked up under the current acquisition of the lock.
pub(super) fn remove_chunks(tables: &mut Tables, chunks: Vec<(ChunkKey, BodyLocation)>) {
    for (key, body) in chunks {
        assert!(tables.remove(EVENTS_CHUNKS, &key), "a chunk must be removed only once");
        tables.retire(body);
    }
}

/// The state of an open upload.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct OpenUpload {
    reserved_bytes: u64,
    stored_bytes: u64,
    stored_chunks: usize,
    /// The cluster time from which the upload may be expired.
    expires_at: u64,
}

/// The in-memory copy of [`UPLOADS`].
#[derive(Debug, Default)]
pub(super) struct OpenUploads(BTreeMap<LogIndex, OpenUpload>);

impl OpenUploads {
    pub fn open(tables: &Tables) -> Self {
        let mut open = BTreeMap::new();
        tables.scan(UPLOADS, b"", None, &mut |key, entry| {
            let upload_id = u64::from_be_bytes(key.try_into().expect("an upload key has 8 bytes"));
            open.insert(LogIndex(upload_id), decode_row(entry.row));
            ControlFlow::Continue(())
        });
        Self(open)
    }

    pub fn next_deadline(&self) -> Option<ClusterTime> {
        self.0.values().map(|open| ClusterTime(open.expires_at)).min()
    }

    /// Applies an upload command. If a leaf must be loaded first, nothing is changed.
    pub fn apply(
        &mut self,
        tables: &mut Tables,
        command: &UploadCommand,
        timestamps: &EntryTimestamps,
        progress: &mut AppendProgress,
    ) -> Result<StreamsResult, MissingLeaves> {
        let expires_at = timestamps.cluster_time.0.saturating_add(IDLE_TIMEOUT_NANOS);
        Ok(StreamsResult::Upload(match command {
            UploadCommand::Begin { bytes } if self.has_capacity(*bytes) => {
                self.save(
                    tables,
                    timestamps.index,
                    OpenUpload { reserved_bytes: *bytes, stored_bytes: 0, stored_chunks: 0, expires_at },
                );
                UploadResult::Begun(timestamps.index)
            }
            UploadCommand::Begin { .. } => UploadResult::Full,
            UploadCommand::Chunks { upload, chunks } => {
                self.store_chunks(tables, *upload, chunks, expires_at)?
            }
            UploadCommand::Append { upload, append } => {
                return self.append(tables, *upload, append, timestamps, progress);
            }
            UploadCommand::Expire => {
                if let Some((&upload_id, _)) =
                    self.0.iter().find(|(_, open)| open.expires_at <= timestamps.cluster_time.0)
                {
                    self.discard(tables, upload_id)?;
                }
                UploadResult::Expired
            }
        }))
    }

    fn has_capacity(&self, bytes: u64) -> bool {
        let reserved: u64 = self.0.values().map(|open| open.reserved_bytes).sum();
        bytes <= COMMAND_BYTES_MAX as u64 && self.0.len() < BLOBS_MAX && reserved + bytes <= STAGED_BYTES_MAX
    }

    fn store_chunks(
        &mut self,
        tables: &mut Tables,
        upload_id: LogIndex,
        chunks: &[EventChunk],
        expires_at: u64,
    ) -> Result<UploadResult, MissingLeaf> {
        let Some(&open) = self.0.get(&upload_id) else { return Ok(UploadResult::Lost) };
        let mut new = BTreeMap::new();
        for chunk in chunks {
            let key = UploadRef { upload: upload_id.0, event: chunk.event }.key(chunk.number);
            if tables.get_row(EVENTS_CHUNKS, &key)?.is_none() {
                new.insert(key, &chunk.bytes);
            }
        }
        let stored_bytes = open.stored_bytes + new.values().map(|bytes| bytes.len() as u64).sum::<u64>();
        let stored_chunks = open.stored_chunks + new.len();
        if stored_bytes > open.reserved_bytes || stored_chunks > CHUNKS_PER_UPLOAD_MAX {
            return Ok(UploadResult::Lost);
        }
        for (key, bytes) in new {
            let body = tables.append(RecordOwners { first: (EVENTS_CHUNKS, &key), second: None }, &[bytes]);
            tables.put(EVENTS_CHUNKS, &key, &crc32c::crc32c(bytes).to_le_bytes(), Some(body));
        }
        self.save(tables, upload_id, OpenUpload { stored_bytes, stored_chunks, expires_at, ..open });
        Ok(UploadResult::Stored)
    }

    fn append(
        &mut self,
        tables: &mut Tables,
        upload_id: LogIndex,
        append: &AppendCommand,
        timestamps: &EntryTimestamps,
        progress: &mut AppendProgress,
    ) -> Result<StreamsResult, MissingLeaves> {
        let Some(open) = self.0.get(&upload_id) else { return Ok(StreamsResult::Upload(UploadResult::Lost)) };
        if append.writes.iter().all(|write| write.events.is_empty()) {
            // This append may write to the tables and then discard the chunks. It is too late to load them then.
            chunks_between(tables, &upload_id.0.to_be_bytes(), &upload_id.next().0.to_be_bytes())?;
        }
        let before = meta(tables).position;
        let result = if open.stored_bytes == open.reserved_bytes || planted!(AppendHalfUploaded) {
            let AppendProgress { loaded, validated } = progress;
            Appender::new(tables, timestamps, loaded).with_upload(upload_id).append(append, validated)?
        } else {
            StreamsResult::Upload(UploadResult::Lost)
        };
        if meta(tables).position == before {
            self.discard(tables, upload_id)?;
        } else {
            self.close(tables, upload_id);
        }
        Ok(result)
    }

    fn save(&mut self, tables: &mut Tables, upload_id: LogIndex, open: OpenUpload) {
        tables.put(UPLOADS, &upload_id.0.to_be_bytes(), &encode_row(&open), None);
        self.0.insert(upload_id, open);
    }

    fn close(&mut self, tables: &mut Tables, upload_id: LogIndex) {
        tables.remove(UPLOADS, &upload_id.0.to_be_bytes());
        self.0.remove(&upload_id);
    }

    fn discard(&mut self, tables: &mut Tables, upload_id: LogIndex) -> Result<(), MissingLeaf> {
        let chunks = chunks_between(tables, &upload_id.0.to_be_bytes(), &upload_id.next().0.to_be_bytes())?;
        remove_chunks(tables, chunks);
        self.close(tables, upload_id);
        Ok(())
    }
}
