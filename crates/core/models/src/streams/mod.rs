//! Streams of events, as Event Store has them, in one order that all streams share.
//!
//! Each event has a position of its own, and a revision in its stream. It may stand in *lists* besides (by category, by type, ...):
//! streams that hold no events of their own, so that no event is written twice.
//!
//! No index leads from a revision to a position: each event knows the one before it in its stream, and one further back, so that
//! any is found in O(log n) steps from the last one ([`chain`]). Events lie in a table larger than memory, in the order in which
//! they came; what is in memory is a row for each stream.
//!
//! Who reads together with others does so in [`groups`].
//!
//! See `command` for what can be asked, `append` for how it is judged, `query` for reads, `reclaim` for space. `docs/formats/streams.md` specifies the
//! bytes. Invariants:
//!
//! - a command is judged whole before it changes anything: all of its streams are written to, or none;
//! - positions and revisions have no gaps but those that were imported, and are never given out again, whatever is deleted;
//! - what was appended once is found again by the ids of its events, so that a client may send it again.

mod append;
mod chain;
mod codec;
mod command;
pub mod groups;
mod leader;
mod model;
mod query;
mod reclaim;
mod rows;
pub mod tables;
mod uploads;

pub use append::import::{IMPORT_PATIENCE_NANOS, ImportProgress, import_progress};
pub use append::unmet;
pub use codec::{DecodeError, decode, encode, encode_for};
pub use command::{
    Append, BOOKMARK_BYTES_MAX, Check, Command, EVENTS_PER_APPEND_MAX, Event, EventId, Expected, Import,
    Imported, Limits, LimitsUpdate, NAME_BYTES_MAX, Place, Refusal, Reply, Write,
};
pub use model::Streams;
pub use query::{Found, Page, Record, all, event, last_position, of_stream, stream};
pub use reclaim::{EVENTS_PER_COMMAND, STREAMS_PER_COMMAND};
pub use rows::{EventRow, StreamRow};
pub use uploads::{Piece, Upload, UploadReply};

/// Events that are found again by their ids whatever revision their client expected, counted back from the newest of all.
pub const RECENT_EVENTS: u64 = 250_000;
/// The revision of what stands at the end of a stream that is gone for good.
pub const TOMBSTONE: u64 = i64::MAX as u64;
/// Up to where a stream is cut off that was deleted, but can be written to again.
pub const DELETED: u64 = i64::MAX as u64;
