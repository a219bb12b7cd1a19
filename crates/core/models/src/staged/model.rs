//! Stores chunks in a table until their command is committed or abandoned.
//!
//! Invariants:
//!
//! - Whether a command is complete is decided from rows alone, which are identical on all members. Bodies are
//!   loaded only afterward.
//! - The in-memory blobs mirror the rows of the table.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::{BodyLocation, RecordOwners, Store, TableId, Tables};

use super::command::kind;
use super::{
    BLOBS_MAX, CHUNKS_MAX, COMMAND_BYTES_MAX, Command, DecodeError, IDLE_TIMEOUT_NANOS, STAGED_BYTES_MAX,
    StagedCommit, decode, encode,
};
use crate::expiry_clock::ExpiryClock;
use crate::mutants::planted;
use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, LeaderState, Model, ModelId,
    NoQuery, TableSpec,
};

/// Blobs and their chunks.
pub const STAGED: TableId = TableId(0x08);

/// The result of a staging command.
#[derive(Clone, Debug, PartialEq)]
pub enum StagedResult {
    /// The blob was created. Its ID is the index of this entry.
    Begun,
    /// No blob was created, because the staging limits are reached or the command is too large.
    Full,
    /// The chunk is stored, by this command or an earlier one.
    Stored,
    /// The command had no effect, because the blob no longer exists or is missing a chunk. A commit of an
    /// incomplete blob discards it.
    Lost,
    /// The command is complete. The caller must apply it as part of this entry.
    Assembled(AssembledCommand),
    Expired,
}

/// A staged command whose chunks are all present.
#[derive(Clone, Debug, PartialEq)]
pub struct AssembledCommand {
    pub model: ModelId,
    /// The chunks, in order.
    pub chunks: Vec<Bytes>,
}

/// The state of a command that is being staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blob {
    /// The length of the complete command.
    bytes: u64,
    staged_bytes: u64,
    /// The timestamp of the most recent new chunk.
    last_chunk_at: ClusterTime,
}

impl Blob {
    fn row(&self) -> [u8; 24] {
        let mut row = [0; 24];
        for (field, value) in
            row.chunks_exact_mut(8).zip([self.bytes, self.staged_bytes, self.last_chunk_at.0])
        {
            field.copy_from_slice(&value.to_le_bytes());
        }
        row
    }

    fn from_row(row: &[u8]) -> Self {
        let field = |offset: usize| {
            u64::from_le_bytes(row[offset..offset + 8].try_into().expect("the field has eight bytes"))
        };
        Self { bytes: field(0), staged_bytes: field(8), last_chunk_at: ClusterTime(field(16)) }
    }

    fn expires_at(&self) -> ClusterTime {
        ClusterTime(self.last_chunk_at.0.saturating_add(IDLE_TIMEOUT_NANOS))
    }
}

struct StoredChunk {
    key: Vec<u8>,
    crc: u32,
    body: BodyLocation,
}

fn blob_key(blob: LogIndex) -> [u8; 8] {
    blob.0.to_be_bytes()
}

fn chunk_key(blob: LogIndex, number: u32) -> [u8; 12] {
    let mut key = [0; 12];
    key[..8].copy_from_slice(&blob_key(blob));
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Returns the chunks of a blob, in order.
fn chunks(tables: &Tables, blob: LogIndex) -> Vec<StoredChunk> {
    let mut stored = Vec::new();
    let (from, to) = (chunk_key(blob, 0), blob_key(blob.next()));
    tables.scan(STAGED, &from, Some(&to), &mut |key, entry| {
        let crc = u32::from_le_bytes(entry.row.try_into().expect("a chunk's row is its checksum"));
        let body = entry.body.expect("a chunk has a body");
        stored.push(StoredChunk { key: key.to_vec(), crc, body });
        ControlFlow::Continue(())
    });
    stored
}

/// Returns whether the chunks form exactly the command that `commit` describes.
fn is_complete(chunks: &[StoredChunk], commit: &StagedCommit) -> bool {
    let is_in_sequence =
        |(number, chunk): (usize, &StoredChunk)| chunk.key == chunk_key(commit.blob, number as u32);
    let (crc, bytes) = chunks.iter().fold((0, 0), |(crc, bytes), chunk| {
        let len = chunk.body.len as usize;
        (crc32c::crc32c_combine(crc, chunk.crc, len), bytes + len as u64)
    });
    (chunks.iter().enumerate().all(is_in_sequence) && bytes == commit.bytes && crc == commit.crc)
        || planted!(IgnoreMissingChunks)
}

/// The model for staged commands.
pub struct Staged {
    blobs: BTreeMap<LogIndex, Blob>,
}

impl Staged {
    /// Returns the earliest time at which an idle blob expires.
    fn next_deadline(&self) -> Option<ClusterTime> {
        self.blobs.values().map(Blob::expires_at).min()
    }

    fn save_blob(&mut self, tables: &mut Tables, blob_id: LogIndex, blob: Blob) {
        tables.put(STAGED, &blob_key(blob_id), &blob.row(), None);
        self.blobs.insert(blob_id, blob);
    }

    fn discard_blob(&mut self, tables: &mut Tables, blob_id: LogIndex) {
        for chunk in chunks(tables, blob_id) {
            tables.remove(STAGED, &chunk.key);
            tables.retire(chunk.body);
        }
        tables.remove(STAGED, &blob_key(blob_id));
        self.blobs.remove(&blob_id);
    }

    fn begin(&mut self, tables: &mut Tables, timestamps: &EntryTimestamps, bytes: u64) -> StagedResult {
        let reserved: u64 = self.blobs.values().map(|blob| blob.bytes).sum();
        let fits = bytes <= COMMAND_BYTES_MAX as u64
            && self.blobs.len() < BLOBS_MAX
            && reserved + bytes <= STAGED_BYTES_MAX;
        if !fits {
            return StagedResult::Full;
        }
        self.save_blob(
            tables,
            timestamps.index,
            Blob { bytes, staged_bytes: 0, last_chunk_at: timestamps.cluster_time },
        );
        StagedResult::Begun
    }

    fn store_chunk(
        &mut self,
        tables: &mut Tables,
        now: ClusterTime,
        (blob_id, number): (LogIndex, u32),
        bytes: &Bytes,
    ) -> StagedResult {
        let Some(blob) = self.blobs.get(&blob_id).copied() else { return StagedResult::Lost };
        let key = chunk_key(blob_id, number);
        if tables.get(STAGED, &key).is_some() {
            return StagedResult::Stored;
        }
        let staged_bytes = blob.staged_bytes + bytes.len() as u64;
        if number >= CHUNKS_MAX || staged_bytes > blob.bytes {
            return StagedResult::Lost;
        }
        let body = tables.append(RecordOwners { first: (STAGED, &key), second: None }, &[bytes]);
        tables.put(STAGED, &key, &crc32c::crc32c(bytes).to_le_bytes(), Some(body));
        self.save_blob(tables, blob_id, Blob { staged_bytes, last_chunk_at: now, ..blob });
        StagedResult::Stored
    }

    fn commit(
        &mut self,
        tables: &mut Tables,
        commit: &StagedCommit,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<StagedResult> {
        if !self.blobs.contains_key(&commit.blob) {
            return ApplyStep::Done(StagedResult::Lost);
        }
        let chunks = chunks(tables, commit.blob);
        if !is_complete(&chunks, commit) {
            self.discard_blob(tables, commit.blob);
            return ApplyStep::Done(StagedResult::Lost);
        }
        let is_missing = |chunk: &&StoredChunk| !cursor.loaded.contains_key(&chunk.body);
        let missing: Vec<BodyLocation> = chunks.iter().filter(is_missing).map(|chunk| chunk.body).collect();
        if !missing.is_empty() {
            return ApplyStep::NeedBodies(missing);
        }
        let mut loaded = std::mem::take(&mut cursor.loaded);
        let chunks = chunks
            .iter()
            .map(|chunk| loaded.remove(&chunk.body).expect("every chunk was checked to be loaded"));
        let assembled = AssembledCommand { model: commit.model, chunks: chunks.collect() };
        self.discard_blob(tables, commit.blob);
        ApplyStep::Done(StagedResult::Assembled(assembled))
    }

    /// Discards the first expired blob. One entry discards only one, to bound its work.
    fn expire(&mut self, tables: &mut Tables, now: ClusterTime) {
        let expired = self.blobs.iter().find(|(_, blob)| blob.expires_at() <= now);
        if let Some(blob_id) = expired.map(|(blob_id, _)| *blob_id) {
            self.discard_blob(tables, blob_id);
        }
    }
}

impl Model for Staged {
    const ID: ModelId = ModelId::STAGED;
    const TABLES: &'static [TableSpec] = &[TableSpec::compared(STAGED, Self::ID).filled_by(kind::BEGIN)];
    const COMMAND_KINDS: &'static [CommandKind] = &[CommandKind {
        model: Self::ID,
        first: kind::BEGIN,
        last: kind::EXPIRE,
        version: 1,
        since: FeatureVersion::BASE,
    }];
    type Command = Command;
    type CommandResult = StagedResult;
    type DecodeError = DecodeError;
    /// Incomplete commands cannot be watched.
    type Feed = ();
    type LeaderState = StagedLeaderState;

    fn open(tables: &Tables) -> Self {
        let mut blobs = BTreeMap::new();
        tables.scan(STAGED, b"", None, &mut |key, entry| {
            if let Ok(blob_id) = key.try_into() {
                blobs.insert(LogIndex(u64::from_be_bytes(blob_id)), Blob::from_row(entry.row));
            }
            ControlFlow::Continue(())
        });
        if planted!(ForgetStagedAtStart) {
            blobs.clear();
        }
        Self { blobs }
    }

    fn new_feed(_: usize) {}

    fn restart_feed(&self, (): &()) {}

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        decode(command)
    }

    /// The command that a commit applies belongs to another model; see [`super::head`].
    fn needs_disk_space(command: &Command) -> bool {
        !matches!(command, Command::Expire)
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<StagedResult> {
        ApplyStep::Done(match command {
            Command::Begin { bytes } => self.begin(tables, timestamps, *bytes),
            Command::Chunk { blob, number, bytes } => {
                self.store_chunk(tables, timestamps.cluster_time, (*blob, *number), bytes)
            }
            Command::Commit(commit) => return self.commit(tables, commit, cursor),
            Command::Expire => {
                self.expire(tables, timestamps.cluster_time);
                StagedResult::Expired
            }
        })
    }

    /// A blob may hold a copy of removed data, from an attempt that its client has given up.
    fn has_pending_removals(tables: &Tables, through: LogIndex) -> bool {
        tables.count(STAGED, b"", Some(&blob_key(through))) > 0
    }

    fn publish(&mut self, _: &StagedResult, (): &()) -> bool {
        false
    }
}

/// The leader-only state that expires abandoned blobs.
#[derive(Debug, Default)]
pub struct StagedLeaderState {
    clock: ExpiryClock,
}

impl LeaderState<Staged> for StagedLeaderState {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.clock.on_entry_applied(time, now);
    }

    fn on_command_applied(
        &mut self,
        command: &Command,
        _: &StagedResult,
        (_, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
        if matches!(command, Command::Expire) {
            self.clock.on_expiry_applied(time, now);
        }
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, staged: &Staged) -> Option<Monotonic> {
        self.clock.due_at(staged.next_deadline()?)
    }

    /// The entry's timestamp decides what expires, so the command does not need to include its term.
    fn next_due_command(&mut self, staged: &Staged, _: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        self.clock.start_expiry_if_due(staged.next_deadline()?, now).then(|| encode(&Command::Expire))
    }
}
