//! A reference implementation of staged commands, which arrive in chunks. It keeps the chunks of each command
//! in a map.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::staged::{
    BLOBS_MAX, CHUNKS_MAX, COMMAND_BYTES_MAX, Command, IDLE_TIMEOUT_NANOS, STAGED_BYTES_MAX, StagedResult,
};
use quorate_models::{EntryTimestamps, ModelId};

/// The outcome of applying a log entry of the staged model.
pub enum StagingOutcome {
    Reply(StagedResult),
    /// The command is complete and takes effect.
    Complete(ModelId, Bytes),
}

struct PartialCommand {
    bytes: u64,
    chunks: BTreeMap<u32, Bytes>,
    last_activity: u64,
}

/// The reference implementation of staged commands.
#[derive(Default)]
pub struct StagedReference {
    blobs: BTreeMap<LogIndex, PartialCommand>,
    /// The number of commands that were completed.
    pub completed: u64,
    /// The number of commands that were started but expired.
    pub expired: u64,
}

impl StagedReference {
    /// Returns true if no command is waiting for more chunks.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub fn apply(&mut self, command: Command, timestamps: &EntryTimestamps) -> StagingOutcome {
        let now = timestamps.cluster_time.0;
        StagingOutcome::Reply(match command {
            Command::Begin { bytes } => {
                let reserved: u64 = self.blobs.values().map(|blob| blob.bytes).sum();
                let is_within_limit = bytes <= COMMAND_BYTES_MAX as u64;
                if !is_within_limit || self.blobs.len() == BLOBS_MAX || reserved + bytes > STAGED_BYTES_MAX {
                    StagedResult::Full
                } else {
                    self.blobs.insert(
                        timestamps.index,
                        PartialCommand { bytes, chunks: BTreeMap::new(), last_activity: now },
                    );
                    StagedResult::Begun
                }
            }
            Command::Chunk { blob, number, bytes } => match self.blobs.get_mut(&blob) {
                None => StagedResult::Lost,
                Some(blob) if blob.chunks.contains_key(&number) => StagedResult::Stored,
                Some(blob) => {
                    let received_bytes: usize = blob.chunks.values().map(Bytes::len).sum();
                    if number >= CHUNKS_MAX || (received_bytes + bytes.len()) as u64 > blob.bytes {
                        StagedResult::Lost
                    } else {
                        blob.chunks.insert(number, bytes);
                        blob.last_activity = now;
                        StagedResult::Stored
                    }
                }
            },
            Command::Commit(commit) => {
                let chunks = self.blobs.remove(&commit.blob).map(|blob| blob.chunks).unwrap_or_default();
                let is_gapless = chunks.keys().copied().eq(0..chunks.len() as u32);
                let completed = chunks.into_values().collect::<Vec<_>>().concat();
                if is_gapless
                    && completed.len() as u64 == commit.bytes
                    && crc32c::crc32c(&completed) == commit.crc
                {
                    self.completed += 1;
                    return StagingOutcome::Complete(commit.model, completed.into());
                }
                StagedResult::Lost
            }
            Command::Expire => {
                let stale =
                    self.blobs.iter().find(|(_, blob)| blob.last_activity + IDLE_TIMEOUT_NANOS <= now);
                if let Some(name) = stale.map(|(name, _)| *name) {
                    self.blobs.remove(&name);
                    self.expired += 1;
                }
                StagedResult::Expired
            }
        })
    }
}
