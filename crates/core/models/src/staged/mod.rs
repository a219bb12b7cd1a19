//! Commands that are too large for one log entry. They are written in chunks, interleaved with other entries,
//! and take effect at a small commit entry.
//!
//! `command` splits a command into chunks and `model` stores them. `docs/formats/staged.md` specifies the
//! encoding, and `docs/decisions/0024-stage-large-commands.md` explains the design. Invariants:
//!
//! - The staged data of one command is a *blob*. Its unique ID is the log index of the entry that began it.
//! - Storing a chunk is idempotent, so a chunk can always be resent.
//! - A command takes effect atomically, and only at its commit.
//! - Staged data is bounded. Every member discards a blob at the same entry: its commit, or an expiry whose
//!   timestamp is at least [`IDLE_TIMEOUT_NANOS`] after the last chunk.

mod command;
mod model;

pub use command::{ChunkedCommand, Command, DecodeError, StagedCommit, decode, encode, head};
pub use model::{AssembledCommand, STAGED, Staged, StagedLeaderState, StagedResult};

/// The maximum size of a command.
pub const COMMAND_BYTES_MAX: usize = 256 << 20;
/// The size of the chunks into which a command is split. Other proposals can be interleaved between chunks.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of chunks in one blob.
pub const CHUNKS_MAX: u32 = 2048;
/// The maximum number of concurrent blobs in the cluster.
pub const BLOBS_MAX: usize = 64;
/// The maximum total size of all blobs in the cluster. A blob reserves its full size when it begins.
pub const STAGED_BYTES_MAX: u64 = 1 << 30;
/// How long a blob is retained after its last chunk, in cluster time.
pub const IDLE_TIMEOUT_NANOS: u64 = 20_000_000_000;

const _: () = assert!(COMMAND_BYTES_MAX.div_ceil(CHUNK_BYTES) <= CHUNKS_MAX as usize);
const _: () = assert!((CHUNKS_MAX as usize) < crate::SLICE_RECORDS_MAX);
