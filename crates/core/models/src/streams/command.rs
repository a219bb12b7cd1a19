//! What can be asked of the model, and what comes back.

use bytes::Bytes;
use quorate_ids::Term;
use serde::{Deserialize, Serialize};

use super::groups::{GroupCommand, GroupReply};
use super::{Upload, UploadReply};
use crate::{AuthRevision, Authority};

/// Bytes of a stream's name.
pub const NAME_BYTES_MAX: usize = 1024;
/// Events that one command appends, in all of its streams.
pub const EVENTS_PER_APPEND_MAX: usize = 10_000;

/// Bytes of the bookmark of an [`Import`].
pub const BOOKMARK_BYTES_MAX: usize = 512;

/// A UUID that the client chose.
pub type EventId = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Append(Append),
    /// Ends a stream for good.
    Tombstone {
        stream: Bytes,
        expected: Expected,
        /// What says so, at the end of the stream.
        event: Event,
    },
    Group(GroupCommand),
    /// Gives back the space of events that can't be read any more, of streams from a name on. The leader of `term` decided it; in
    /// a later term it changes nothing.
    Reclaim {
        term: Term,
        from: Bytes,
    },
    Import(Import),
    Upload(Upload),
    /// A command on somebody's behalf.
    Authorised {
        authority: Authority,
        command: Box<Command>,
    },
}

impl Command {
    /// The command itself, on whosever behalf it is.
    #[must_use]
    pub fn bare(&self) -> &Self {
        match self {
            Self::Authorised { command, .. } => command,
            other => other,
        }
    }
}

/// Events for one stream or several, all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Append {
    pub writes: Vec<Write>,
    /// What else has to hold. Judged as if nothing was written.
    pub checks: Vec<Check>,
}

/// The next events of another server, as they are there; all of them or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Import {
    /// So many such commands were carried out before this one: one that comes again, or beside another, changes nothing.
    pub number: u64,
    /// Says to whoever imports how far it has come; [`BOOKMARK_BYTES_MAX`] at most.
    pub bookmark: Bytes,
    /// Nothing follows for now.
    pub is_last: bool,
    pub events: Vec<Imported>,
}

/// An event with the revision and the time that it has elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    pub stream: Bytes,
    /// Beyond the next one of its stream: what is before it is gone. [`super::TOMBSTONE`]: it ends the stream.
    pub revision: u64,
    /// Nanoseconds of wall time since 1970.
    pub created: u64,
    pub event: Event,
    /// As in a [`Write`].
    pub lists_when_new: Vec<Bytes>,
    /// As in a [`Write`].
    pub governs: Option<LimitsUpdate>,
}

/// The limits that a write to a metadata stream sets on the stream that it describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitsUpdate {
    /// The stream that the metadata describes.
    pub stream: Bytes,
    pub limits: Limits,
}

/// What one stream gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub stream: Bytes,
    pub expected: Expected,
    pub events: Vec<Event>,
    /// Lists that a stream's first event is in, besides its own.
    pub lists_when_new: Vec<Bytes>,
    /// The events are what is known of another stream: its name, and what of it can be read from now on.
    pub governs: Option<LimitsUpdate>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub stream: Bytes,
    pub expected: Expected,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub id: EventId,
    /// Lists that it is in.
    pub lists: Vec<Bytes>,
    /// What it says, as a face has written it; the model does not look into it.
    pub record: Bytes,
}

/// What a client takes a stream to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Any,
    /// It never was, or is deleted.
    NoStream,
    /// It is there: it has events, or something is known of it.
    StreamExists,
    /// Its last event has this revision.
    Revision(u64),
    /// It had events at some time; of who deletes.
    Known,
}

/// What of a stream can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Revisions below are gone; [`super::DELETED`]: all that there were.
    pub before: u64,
    /// So many events are left, the newest ones; 0: all.
    pub max_count: u64,
    /// So old an event may be; 0: of any age.
    pub max_age_secs: u64,
}

impl Limits {
    /// More goes by itself: with time, or as new events come.
    pub(super) fn expire_events(&self) -> bool {
        self.max_count > 0 || self.max_age_secs > 0
    }
}

/// Which part of a command something is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Write(usize),
    Check(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// It is done, now or at some time before.
    Done {
        /// Of the last event.
        position: u64,
        /// The last revision that each write came to; `None`: the stream has no event.
        revisions: Vec<Option<u64>>,
    },
    /// Nothing was changed.
    Refused {
        place: Place,
        refusal: Refusal,
    },
    Group(GroupReply),
    Upload(UploadReply),
    /// So many events were given up.
    Reclaimed {
        /// Where to go on; `None`: all streams were looked at.
        next: Option<Bytes>,
        events: u64,
        /// Some streams give events up as time goes by.
        expires: bool,
    },
    /// Nothing was changed: other accounts than those of the revision `current` allowed it.
    Outdated {
        current: AuthRevision,
    },
}

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The stream is another than was expected: its last revision, if it ever had an event.
    Unexpected(Option<u64>),
    Tombstoned,
    /// It is deleted, and was expected to be there.
    Deleted,
    /// It is deleted, and this was its last revision. Who writes to it expects that one, and says in the same command, before, from
    /// which revision on it can be read.
    Buried(Option<u64>),
}
