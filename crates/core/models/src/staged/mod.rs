//! Commands larger than an entry of the log: they come in pieces, with other entries between them, and take effect where a
//! small entry says that they are whole.
//!
//! See `command` for how a command is cut, `model` for what becomes of the pieces. `docs/formats/staged.md` specifies the
//! bytes, `docs/decisions/0024-commands-larger-than-a-message.md` has the reasons. Invariants:
//!
//! - What is staged for one command is a *blob*. Its name is the log index at which it was begun: no two ever have the same.
//! - A piece is taken once, so it may be sent again whatever became of it.
//! - A command takes effect whole or not at all, and only at its commit.
//! - What is staged is bounded, and every member forgets it at the same entry: at the commit, or at an expiry that is stamped
//!   [`KEPT_NANOS`] later than the last piece.

mod command;
mod model;

pub use command::{Command, Commit, Cut, DecodeError, decode, encode, head};
pub use model::{Reply, STAGED, Staged, StagedKeeper, Whole};

/// The longest command that there may be.
pub const COMMAND_BYTES_MAX: usize = 256 << 20;
/// A command is cut into pieces of this size: what else is proposed gets between them.
pub const PIECE_BYTES: usize = 256 << 10;
/// Pieces that one blob may have.
pub const PIECES_MAX: u32 = 2048;
/// Blobs at a time, of all members together.
pub const BLOBS_MAX: usize = 64;
/// What they may take, of all members together: room for the whole command is reserved when it is begun.
pub const STAGED_BYTES_MAX: u64 = 1 << 30;
/// Cluster time for which a blob is kept after its last piece.
pub const KEPT_NANOS: u64 = 20_000_000_000;

const _: () = assert!(COMMAND_BYTES_MAX.div_ceil(PIECE_BYTES) <= PIECES_MAX as usize);
const _: () = assert!((PIECES_MAX as usize) < crate::SLICE_RECORDS_MAX);
