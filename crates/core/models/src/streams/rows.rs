//! The row types of the streams tables, encoded with postcard.

use serde::{Deserialize, Serialize};

use super::DELETED;
use super::command::{EventId, StreamLimits};
use super::index::Positions;
use super::uploads::UploadRef;

/// The counters shared by all streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamsMeta {
    /// The position of the newest event, or 0 if there is none.
    pub position: u64,
    /// The lowest position of an event that is not imported. See [`super::StreamsImport::first_new_position`].
    pub first_new_position: u64,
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
    /// The positions of the newest events, which are not in a block of the index yet.
    pub(super) tail: Positions,
    /// The revision below which the events have been reclaimed.
    pub(super) reclaimed_before: u64,
    /// Whether this is a virtual stream, which gives its own revisions to events of other streams.
    pub is_virtual: bool,
    /// Whether the stream is permanently deleted.
    pub is_tombstoned: bool,
    pub limits: StreamLimits,
    /// The events whose grace period is running, after which an automatic scavenge reclaims them.
    pub(super) in_grace: Option<HiddenEvents>,
}

/// The events of a stream that were unreadable at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HiddenEvents {
    /// That time, in nanoseconds since the Unix epoch.
    pub at: u64,
    /// They include those below this revision.
    pub before: u64,
    /// They include those that were older than this, unless it is 0.
    pub max_age_secs: u64,
}

impl StreamRow {
    /// Returns whether the stream is soft-deleted and has not been written to since.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.limits.truncate_before == DELETED
    }

    /// Returns the revision below which no event is readable, ignoring the maximum age.
    pub(super) fn hidden_before(&self) -> u64 {
        if self.is_tombstoned { self.count } else { self.visible().start }
    }

    pub(super) fn hidden_events(&self, now: u64) -> HiddenEvents {
        HiddenEvents { at: now, before: self.hidden_before(), max_age_secs: self.limits.max_age_secs }
    }

    /// Ends the grace period of the events that are readable again or reclaimed. Call it after a change of the
    /// limits, so that hiding an event again gives it a whole new period.
    pub(super) fn narrow_grace(&mut self) {
        self.in_grace = self.in_grace.and_then(|earlier| {
            let ages = [earlier.max_age_secs, self.limits.max_age_secs];
            let max_age_secs = if ages.contains(&0) { 0 } else { ages[0].max(ages[1]) };
            let before = earlier.before.min(self.hidden_before());
            let is_empty = before <= self.reclaimed_before && (max_age_secs == 0 || !self.is_reclaimable());
            (!is_empty).then_some(HiddenEvents { at: earlier.at, before, max_age_secs })
        });
    }

    /// Returns whether the stream has events that can be reclaimed now, or once enough time has passed.
    pub(super) fn is_reclaimable(&self) -> bool {
        let end = if self.limits.max_age_secs > 0 { self.count } else { self.hidden_before() };
        !self.is_virtual && self.reclaimed_before < end
    }

    /// Returns the readable revisions, ignoring the maximum age.
    #[must_use]
    pub fn visible(&self) -> std::ops::Range<u64> {
        let retained = if self.limits.max_count == 0 { self.count } else { self.limits.max_count };
        let first = self.limits.truncate_before.max(self.count.saturating_sub(retained));
        first.min(self.count)..self.count
    }
}

/// The row of an event, without its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    pub id: EventId,
    /// Wall clock time in nanoseconds since the Unix epoch.
    pub created: u64,
    pub(super) revision: u64,
    pub(super) retention: Retention,
    /// Set if the payload was uploaded in chunks.
    pub(super) uploaded: Option<UploadRef>,
}

impl EventRow {
    /// Returns the event's revision in its own stream.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }
}

/// What remains of an event's body when the event is reclaimed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Retention {
    /// Nothing remains.
    #[default]
    Nothing,
    /// The stream name will remain, so that the virtual streams that list the event have no gaps.
    Name,
    /// The event was reclaimed, and its body contains only the stream name.
    ReducedToName,
}

/// The revision and position of a recent event, stored by stream and event ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RecentEvent {
    pub revision: u64,
    pub position: u64,
}
