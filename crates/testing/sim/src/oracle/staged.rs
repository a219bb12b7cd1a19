//! What must become of commands that come in pieces, written a second time: the pieces of each in a map.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::LogIndex;
use quorate_models::staged::{
    BLOBS_MAX, COMMAND_BYTES_MAX, Command, IDLE_TIMEOUT_NANOS, CHUNKS_MAX, StagedResult, STAGED_BYTES_MAX,
};
use quorate_models::{ModelId, EntryTimestamps};

/// What an entry of this model comes to.
pub enum Staging {
    Told(StagedResult),
    /// This command takes effect.
    Whole(ModelId, Bytes),
}

struct Blob {
    bytes: u64,
    pieces: BTreeMap<u32, Bytes>,
    touched: u64,
}

/// The reference implementation of staged commands.
#[derive(Default)]
pub struct StagedReference {
    blobs: BTreeMap<LogIndex, Blob>,
    /// Commands that took effect.
    pub whole: u64,
    /// Commands that were begun, and ended with time.
    pub expired: u64,
}

impl StagedReference {
    /// True where no command waits for further pieces.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blobs.is_empty()
    }

    pub fn apply(&mut self, command: Command, stamps: &EntryTimestamps) -> Staging {
        let now = stamps.cluster_time.0;
        Staging::Told(match command {
            Command::Begin { bytes } => {
                let promised: u64 = self.blobs.values().map(|blob| blob.bytes).sum();
                let is_short = bytes <= COMMAND_BYTES_MAX as u64;
                if !is_short || self.blobs.len() == BLOBS_MAX || promised + bytes > STAGED_BYTES_MAX {
                    StagedResult::Full
                } else {
                    self.blobs.insert(stamps.index, Blob { bytes, pieces: BTreeMap::new(), touched: now });
                    StagedResult::Begun
                }
            }
            Command::Chunk { blob, number, bytes } => match self.blobs.get_mut(&blob) {
                None => StagedResult::Lost,
                Some(blob) if blob.pieces.contains_key(&number) => StagedResult::Stored,
                Some(blob) => {
                    let there: usize = blob.pieces.values().map(Bytes::len).sum();
                    if number >= CHUNKS_MAX || (there + bytes.len()) as u64 > blob.bytes {
                        StagedResult::Lost
                    } else {
                        blob.pieces.insert(number, bytes);
                        blob.touched = now;
                        StagedResult::Stored
                    }
                }
            },
            Command::Commit(commit) => {
                let pieces = self.blobs.remove(&commit.blob).map(|blob| blob.pieces).unwrap_or_default();
                let is_gapless = pieces.keys().copied().eq(0..pieces.len() as u32);
                let whole = pieces.into_values().collect::<Vec<_>>().concat();
                if is_gapless && whole.len() as u64 == commit.bytes && crc32c::crc32c(&whole) == commit.crc {
                    self.whole += 1;
                    return Staging::Whole(commit.model, whole.into());
                }
                StagedResult::Lost
            }
            Command::Expire => {
                let left = self.blobs.iter().find(|(_, blob)| blob.touched + IDLE_TIMEOUT_NANOS <= now);
                if let Some(name) = left.map(|(name, _)| *name) {
                    self.blobs.remove(&name);
                    self.expired += 1;
                }
                StagedResult::Expired
            }
        })
    }
}
