//! Rows of the tables, written by postcard.

use serde::{Deserialize, Serialize};

use super::command::{EventId, Limits};
use super::uploads::Uploaded;
use super::{DELETED, chain};

/// What holds for all streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Meta {
    /// The position of the newest event; 0: there is none.
    pub position: u64,
    /// The number that a stream got last.
    pub number: u64,
    /// The number that a subscription group or a consumer got last.
    pub party: u64,
}

/// A stream, or a list of events of others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRow {
    pub(super) number: u64,
    /// Events that it ever had: its revisions are below.
    pub count: u64,
    /// See [`chain`].
    pub(super) roots: Vec<u64>,
    /// It has events of others, each by its place in it.
    pub is_list: bool,
    /// It is gone for good.
    pub is_tombstoned: bool,
    pub limits: Limits,
}

impl StreamRow {
    /// It was deleted, and not written to since.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.limits.before == DELETED
    }

    /// Some of its events can't be read, or will not be.
    pub(super) fn hides(&self) -> bool {
        self.is_tombstoned || self.limits != Limits::default()
    }

    /// The revisions that can be read, as far as they do not depend on time.
    #[must_use]
    pub fn visible(&self) -> std::ops::Range<u64> {
        let kept = if self.limits.max_count == 0 { self.count } else { self.limits.max_count };
        let first = self.limits.before.max(self.count.saturating_sub(kept));
        first.min(self.count)..self.count
    }

    pub(super) fn push(&mut self, position: u64) -> Stands {
        let before = self.roots.first().copied().unwrap_or(0);
        let jump = chain::push(self.count, &mut self.roots, position);
        let stands = Stands { stream: self.number, revision: self.count, before, jump };
        self.count += 1;
        stands
    }
}

/// Where an event stands in one stream or list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stands {
    pub stream: u64,
    pub revision: u64,
    /// The position of the event before it there; 0: none.
    pub before: u64,
    /// See [`chain`].
    pub jump: u64,
}

/// Of [`EventRow::created`]: what the event said was given up, and its body is the name of its stream alone.
const GIVEN_UP: u64 = 1 << 63;

/// An event, without what it says.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRow {
    pub id: EventId,
    /// Nanoseconds of wall time since 1970.
    pub created: u64,
    /// Its own stream, then the lists that it is in.
    pub(super) stands: Vec<Stands>,
    /// Set if the payload was uploaded in chunks.
    pub(super) uploaded: Option<Uploaded>,
}

impl EventRow {
    /// Its revision in its own stream.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.stands[0].revision
    }

    pub(super) fn give_up(&mut self) {
        self.created |= GIVEN_UP;
    }

    /// Whether what it said was given up. From here on the row does not tell.
    pub(super) fn take_given_up(&mut self) -> bool {
        let is_given_up = self.created & GIVEN_UP != 0;
        self.created &= !GIVEN_UP;
        is_given_up
    }

    pub(super) fn in_stream(&self, stream: u64) -> Option<&Stands> {
        self.stands.iter().find(|stands| stands.stream == stream)
    }
}

/// The newest events, by stream and id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recent {
    pub revision: u64,
    pub position: u64,
}
