//! The streams model: Event Store's streams of events, in one global order.
//!
//! Each event has a global position and a revision within its stream. It may also appear in *virtual streams*
//! (by category, by event type and so on). These hold no events of their own, so no event is stored twice.
//!
//! Events are stored in arrival order, each stream has a row (`catalog`), and an index leads from a stream's
//! revisions to positions (`index`). All three are paged, so their size is limited by the disk alone.
//!
//! Persistent subscriptions, which share a stream among competing consumers, are in [`subscriptions`].
//!
//! `command` defines the commands, `append` validates and applies appends, `query` implements reads, and
//! `reclaim` and `scavenge` free space. `docs/formats/streams.md` specifies the encoding. Invariants:
//!
//! - A command is fully validated before it changes anything. It writes to all of its streams or to none.
//! - Positions and revisions have no gaps other than imported ones, and are never reused, even after
//!   deletion.
//! - A repeated append is recognized by its event IDs, so clients can retry safely.

mod append;
mod catalog;
mod codec;
mod command;
mod index;
mod leader;
mod model;
mod query;
mod reclaim;
mod rows;
mod scavenge;
pub mod subscriptions;
pub mod tables;
mod uploads;

pub(crate) use append::bump::bump_position;
pub use append::check_expected_state;
pub use append::import::{IMPORT_TIMEOUT_NANOS, ImportProgress, import_progress};
pub use catalog::{stream, stream_key};
pub use codec::{DecodeError, decode, encode, encode_authorized};
pub use command::{
    AppendCommand, AppendPart, AppendRejection, BOOKMARK_BYTES_MAX, Command, EVENTS_PER_APPEND_MAX, EventId,
    ExpectedState, ImportedEvent, LimitsUpdate, NAME_BYTES_MAX, NewEvent, StreamCheck, StreamLimits,
    StreamWrite, StreamsImport, StreamsResult,
};
pub use index::revision_at_position;
pub use model::Streams;
pub use query::{
    EventBody, EventPage, StoredEvent, event, last_position, missing_event_leaves, position_at, read_all,
    read_stream,
};
pub use reclaim::{EVENTS_PER_COMMAND, STREAMS_PER_COMMAND};
pub use rows::{EventRow, StreamRow};
pub use scavenge::{
    EndedScavenge, RunningScavenge, SCAVENGE_NODE_BYTES_MAX, ScavengeCommand, ScavengeId, ScavengeOutcome,
    ScavengePhase, ScavengeRequest, ScavengeResult, ScavengeScope, ScavengeState, scavenge_state,
};
pub use uploads::{CHUNKS_PER_UPLOAD_MAX, EventChunk, UploadCommand, UploadResult};

/// The number of most recent events, across all streams, whose duplicates are detected by ID regardless of
/// the expected revision.
pub const RECENT_EVENTS: u64 = 250_000;
/// The name prefix of the streams that the server keeps for itself. Clients do not page through such a virtual
/// stream, so it keeps nothing of a reclaimed event.
pub const PRIVATE_PREFIX: &str = "$projections-$";
/// The revision of the tombstone event that ends a permanently deleted stream.
pub const TOMBSTONE: u64 = i64::MAX as u64;
/// The truncation revision that marks a soft-deleted stream, which can be written to again.
pub const DELETED: u64 = i64::MAX as u64;
