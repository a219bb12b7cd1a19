//! Change notifications: the shared buffer of recent revisions ([`KeysFeed`]) and the watchers of one thread
//! ([`WatchSet`]).
//!
//! The apply stage pushes each revision's events to the feed. A thread with watchers reads the feed starting
//! at [`WatchSet::next_revision`] and passes each revision to [`WatchSet::deliver`]. If the feed returns
//! [`EventsEvicted`](crate::feed::EventsEvicted), the thread calls [`WatchSet::skip_to`]. Watchers that
//! missed events then become *unsynced*, and catch up at their own pace through
//! [`crate::keys::history_slice`] and [`WatchSet::catch_up`].

mod feed;
mod intervals;
mod matches;
mod set;

pub use feed::{BATCH_BYTES_MAX, KeysFeed, REVISION_EVENTS_BYTES_MAX, RevisionEvents};
pub(super) use feed::{REVISION_LOADED_BYTES_MAX, event_bytes};
pub use matches::{FAN_OUT_MAX, WatchMatches};
pub use set::{WatchId, WatchSet, Watcher};
