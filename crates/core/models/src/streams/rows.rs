//! The row types of the streams tables, encoded with postcard.

use serde::{Deserialize, Serialize};

use super::command::{EventId, StreamLimits};
use super::uploads::UploadRef;
use super::{DELETED, chain};

/// The counters shared by all streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamsMeta {
    /// The position of the newest event, or 0 if there is none.
    pub position: u64,
    /// The most recently allocated stream number.
    pub last_stream_number: u64,
    /// The most recently allocated number of a persistent subscription or consumer.
    pub last_subscriber_number: u64,
}

/// The row of a stream or virtual stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRow {
    pub(super) number: u64,
    /// The number of events that the stream has ever had. All of its revisions are less than this.
    pub count: u64,
    /// The positions of the tree roots; see [`chain`].
    pub(super) roots: Vec<u64>,
    /// Whether this is a virtual stream, which gives its own revisions to events of other streams.
    pub is_virtual: bool,
    /// Whether the stream is permanently deleted.
    pub is_tombstoned: bool,
    pub limits: StreamLimits,
}

impl StreamRow {
    /// Returns whether the stream is soft-deleted and has not been written to since.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.limits.truncate_before == DELETED
    }

    /// Returns whether some of the stream's events are or will become unreadable.
    pub(super) fn hides_events(&self) -> bool {
        self.is_tombstoned || self.limits != StreamLimits::default()
    }

    /// Returns the readable revisions, ignoring the maximum age.
    #[must_use]
    pub fn visible(&self) -> std::ops::Range<u64> {
        let retained = if self.limits.max_count == 0 { self.count } else { self.limits.max_count };
        let first = self.limits.truncate_before.max(self.count.saturating_sub(retained));
        first.min(self.count)..self.count
    }

    pub(super) fn push(&mut self, position: u64) -> StreamLink {
        let previous = self.roots.first().copied().unwrap_or(0);
        let jump = chain::push(self.count, &mut self.roots, position);
        let link = StreamLink { stream: self.number, revision: self.count, previous, jump };
        self.count += 1;
        link
    }
}

/// An event's revision and links in one stream or virtual stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamLink {
    pub stream: u64,
    pub revision: u64,
    /// The position of the previous event in that stream, or 0 for none.
    pub previous: u64,
    /// The position of the jump target; see [`chain`].
    pub jump: u64,
}

/// A flag in [`EventRow::created`]: the event's content was reclaimed, and its body contains only the stream
/// name.
const RECLAIMED_FLAG: u64 = 1 << 63;

/// The row of an event, without its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    pub id: EventId,
    /// Wall clock time in nanoseconds since the Unix epoch.
    pub created: u64,
    /// The links in the event's own stream, followed by those in its virtual streams.
    pub(super) links: Vec<StreamLink>,
    /// Set if the payload was uploaded in chunks.
    pub(super) uploaded: Option<UploadRef>,
}

impl EventRow {
    /// Returns the event's revision in its own stream.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.links[0].revision
    }

    pub(super) fn mark_reclaimed(&mut self) {
        self.created |= RECLAIMED_FLAG;
    }

    /// Returns whether the content was reclaimed, and clears that flag.
    pub(super) fn take_reclaimed(&mut self) -> bool {
        let is_reclaimed = self.created & RECLAIMED_FLAG != 0;
        self.created &= !RECLAIMED_FLAG;
        is_reclaimed
    }

    pub(super) fn link_in(&self, stream: u64) -> Option<&StreamLink> {
        self.links.iter().find(|link| link.stream == stream)
    }
}

/// The revision and position of a recent event, stored by stream and event ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecentEvent {
    pub revision: u64,
    pub position: u64,
}
