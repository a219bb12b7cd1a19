//! The commands of the streams model and their results.

use bytes::Bytes;
use quorate_ids::Term;
use serde::{Deserialize, Serialize};

use super::subscriptions::{SubscriptionCommand, SubscriptionResult};
use super::{ScavengeCommand, ScavengeResult, UploadCommand, UploadResult};
use crate::{AuthRevision, Authorization};

/// The maximum length of a stream name.
pub const NAME_BYTES_MAX: usize = 1024;
/// The maximum number of events in one append, across all of its streams.
pub const EVENTS_PER_APPEND_MAX: usize = 10_000;

/// The maximum length of the bookmark of a [`StreamsImport`].
pub const BOOKMARK_BYTES_MAX: usize = 512;

/// A UUID chosen by the client.
pub type EventId = [u8; 16];

/// A command of the streams model, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Append(AppendCommand),
    /// Permanently deletes a stream.
    Tombstone {
        stream: Bytes,
        expected: ExpectedState,
        /// The tombstone event, which ends the stream.
        event: NewEvent,
    },
    Subscription(SubscriptionCommand),
    /// Frees the space of unreadable events, in the bookkeeping streams starting at the key `from`. The leader
    /// of `term` proposed it, and it has no effect if committed in a later term.
    Reclaim {
        term: Term,
        from: Bytes,
    },
    Scavenge(ScavengeCommand),
    Import(StreamsImport),
    Upload(UploadCommand),
    /// A command issued on behalf of an authenticated user.
    Authorized {
        authorization: Authorization,
        command: Box<Command>,
    },
}

impl Command {
    /// Returns the command without its `Authorized` wrapper, if it has one.
    #[must_use]
    pub fn without_auth(&self) -> &Self {
        match self {
            Self::Authorized { command, .. } => command,
            other => other,
        }
    }
}

/// An atomic append to one or more streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppendCommand {
    pub writes: Vec<StreamWrite>,
    /// Additional preconditions, evaluated against the state before the writes.
    pub checks: Vec<StreamCheck>,
}

impl AppendCommand {
    /// Returns the streams whose rows decide whether the append is accepted. Names may repeat.
    pub fn validated_streams(&self) -> impl Iterator<Item = &Bytes> {
        let written = self.writes.iter().flat_map(|write| {
            std::iter::once(&write.stream).chain(write.metadata_for.as_ref().map(|update| &update.stream))
        });
        self.checks.iter().map(|check| &check.stream).chain(written)
    }

    /// Returns the virtual streams of all events, except those for the first event of a stream. Names may
    /// repeat.
    pub fn virtual_streams(&self) -> impl Iterator<Item = &Bytes> {
        self.writes.iter().flat_map(|write| &write.events).flat_map(|event| &event.virtual_streams)
    }
}

/// The next batch of events from another server, imported atomically and unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsImport {
    /// The number of import commands applied before this one. A duplicate or concurrent batch therefore has
    /// no effect.
    pub number: u64,
    /// The importer's record of its progress, at most [`BOOKMARK_BYTES_MAX`] long.
    pub bookmark: Bytes,
    /// Whether this is the last batch for now.
    pub is_last: bool,
    /// The lowest position for events that are appended rather than imported. It must lie beyond every
    /// checkpoint that a subscriber can have from the source.
    pub first_new_position: u64,
    pub events: Vec<ImportedEvent>,
}

/// An imported event, with its original revision and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedEvent {
    pub stream: Bytes,
    /// The position in the source. If the newest event is not before it, the event gets the next position.
    pub position: u64,
    /// If this is greater than the stream's next revision, the events before it are treated as deleted.
    /// [`super::TOMBSTONE`] permanently deletes the stream.
    pub revision: u64,
    /// Wall clock time in nanoseconds since the Unix epoch.
    pub created: u64,
    pub event: NewEvent,
    /// See [`StreamWrite::virtual_streams_if_new`].
    pub virtual_streams_if_new: Vec<Bytes>,
    /// See [`StreamWrite::metadata_for`].
    pub metadata_for: Option<LimitsUpdate>,
}

/// The limits that a write to a metadata stream sets on the stream that it describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitsUpdate {
    /// The stream that the metadata describes.
    pub stream: Bytes,
    pub limits: StreamLimits,
}

/// The events to append to one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamWrite {
    pub stream: Bytes,
    pub expected: ExpectedState,
    pub events: Vec<NewEvent>,
    /// Additional virtual streams for the event that creates the stream.
    pub virtual_streams_if_new: Vec<Bytes>,
    /// Set if the events are the metadata of another stream: that stream's name and its new limits.
    pub metadata_for: Option<LimitsUpdate>,
}

/// A precondition on a stream that an append does not write to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamCheck {
    pub stream: Bytes,
    pub expected: ExpectedState,
}

/// An event to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewEvent {
    pub id: EventId,
    /// The virtual streams in which the event appears.
    pub virtual_streams: Vec<Bytes>,
    /// The event's content, encoded by the API layer and opaque to the model.
    pub record: Bytes,
}

/// The state that a client expects a stream to be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedState {
    Any,
    /// The stream never existed or is deleted.
    NoStream,
    /// The stream exists: it has events or metadata.
    StreamExists,
    /// The stream's last event has this revision.
    Revision(u64),
    /// The stream has had events or metadata at some time. Used for deletion.
    EverExisted,
}

/// The limits on which events of a stream are readable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamLimits {
    /// Events below this revision are truncated. [`super::DELETED`] truncates all existing events.
    pub truncate_before: u64,
    /// Only this many of the newest events are readable. 0 means unlimited.
    pub max_count: u64,
    /// The maximum age of a readable event. 0 means unlimited.
    pub max_age_secs: u64,
}

impl StreamLimits {
    /// Returns whether more events become unreadable automatically, with time or as new events arrive.
    pub(super) fn expires_events(&self) -> bool {
        self.max_count > 0 || self.max_age_secs > 0
    }
}

/// Identifies a write or check within an append by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendPart {
    Write(usize),
    Check(usize),
}

/// The result of a command of the streams model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamsResult {
    /// The command was applied, now or by an earlier attempt.
    Done {
        /// The position of the last event.
        position: u64,
        /// The last revision after each write. `None` if the stream has no events.
        revisions: Vec<Option<u64>>,
    },
    /// The command was rejected and changed nothing.
    Rejected {
        part: AppendPart,
        rejection: AppendRejection,
    },
    Subscription(SubscriptionResult),
    Upload(UploadResult),
    Scavenge(ScavengeResult),
    /// The result of a reclaim command. `events` is the number of events whose content was freed.
    Reclaimed {
        /// The key of the stream at which to continue, or `None` if all streams have been visited.
        next: Option<Bytes>,
        events: u64,
        /// Whether any visited stream has limits under which more events will expire.
        expires: bool,
    },
    /// Nothing was changed, because the command was not authorized at the auth revision `current`.
    StaleAuth {
        current: AuthRevision,
    },
}

/// The reason why an append or deletion was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendRejection {
    /// The stream is not in the expected state. Contains its last revision, if it ever had an event.
    WrongExpectedState(Option<u64>),
    Tombstoned,
    /// The stream was expected to exist but is deleted.
    Deleted,
    /// The stream is soft-deleted, with this last revision. To write to it, expect that revision, and put a
    /// metadata write that sets the first readable revision earlier in the same command.
    NeedsUndelete(Option<u64>),
}
