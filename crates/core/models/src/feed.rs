//! An in-memory buffer of a model's recent events, shared by all of its watchers.
//!
//! Invariant: the buffered events are consecutive, end with the most recently pushed one, and stay within the
//! size limits. A lagging reader therefore holds no memory: it gets [`EventsEvicted`] and reads from the
//! tables instead.

use std::collections::VecDeque;
use std::fmt::{Debug, Display};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_ids::{Revision, TreeIndex};

use crate::mutants::planted;

/// The sequence number that orders the events of a feed.
pub trait FeedPosition: Copy + Ord + Debug + Display {
    fn from_number(number: u64) -> Self;
    fn number(self) -> u64;
}

impl FeedPosition for u64 {
    fn from_number(number: u64) -> Self {
        number
    }

    fn number(self) -> u64 {
        self
    }
}

impl FeedPosition for Revision {
    fn from_number(number: u64) -> Self {
        Self(number)
    }

    fn number(self) -> u64 {
        self.0
    }
}

impl FeedPosition for TreeIndex {
    fn from_number(number: u64) -> Self {
        Self(number)
    }

    fn number(self) -> u64 {
        self.0
    }
}

/// An event that can be stored in a feed.
pub trait FeedEvent {
    type Position: FeedPosition;

    /// Returns the event's position, if the event contains it.
    fn position(&self) -> Option<Self::Position> {
        None
    }

    /// Returns the approximate size of the event in memory.
    fn size_bytes(&self) -> usize;
}

/// The error returned to a reader that requests events that have been evicted from the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the event at position {requested} is no longer in memory; the oldest available position is {oldest}"
)]
pub struct EventsEvicted<At: FeedPosition> {
    pub requested: At,
    pub oldest: At,
}

/// A bounded buffer of recent events. The apply stage pushes to it, and all readers share it.
pub struct ChangeFeed<E: FeedEvent> {
    events_max: usize,
    bytes_max: usize,
    ring: RwLock<EventRing<E>>,
}

struct EventRing<E> {
    events: VecDeque<Arc<E>>,
    bytes: usize,
    /// The position of the next event.
    next: u64,
}

impl<E: FeedEvent> EventRing<E> {
    fn oldest(&self) -> u64 {
        self.next.saturating_sub(self.events.len() as u64)
    }
}

impl<E: FeedEvent> ChangeFeed<E> {
    /// Creates an empty feed whose first event will have the position `next`.
    #[must_use]
    pub fn new(next: E::Position, events_max: usize, bytes_max: usize) -> Self {
        let ring = EventRing { events: VecDeque::new(), bytes: 0, next: next.number() };
        Self { events_max, bytes_max, ring: RwLock::new(ring) }
    }

    fn read(&self) -> RwLockReadGuard<'_, EventRing<E>> {
        self.ring.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, EventRing<E>> {
        self.ring.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends events, and evicts the oldest ones as needed to stay within the limits.
    pub fn push(&self, events: impl IntoIterator<Item = Arc<E>>) {
        let mut ring = self.write();
        for event in events {
            let position = event.position().map_or(ring.next, FeedPosition::number);
            assert_eq!(position, ring.next, "events must be pushed in sequence");
            ring.next += 1;
            ring.bytes += event.size_bytes();
            ring.events.push_back(event);
        }
        while (ring.bytes > self.bytes_max || ring.events.len() > self.events_max)
            && !planted!(KeepAllEvents)
            && let Some(oldest) = ring.events.pop_front()
        {
            ring.bytes -= oldest.size_bytes();
        }
        assert!(ring.bytes == 0 || !ring.events.is_empty(), "an empty feed must account for zero bytes");
    }

    /// Clears the feed and continues at position `next`. Used when the tables were replaced or when some
    /// events were not buffered.
    pub fn restart(&self, next: E::Position) {
        let mut ring = self.write();
        ring.next = next.number();
        if !planted!(KeepWatchEvents) {
            ring.events.clear();
            ring.bytes = 0;
        }
    }

    /// Returns the position that the next event will have.
    #[must_use]
    pub fn next(&self) -> E::Position {
        FeedPosition::from_number(self.read().next)
    }

    /// Returns up to `events_max` events in order, starting at position `from`. The result is empty if there
    /// are none yet.
    pub fn since(
        &self,
        from: E::Position,
        events_max: usize,
    ) -> Result<Vec<Arc<E>>, EventsEvicted<E::Position>> {
        let ring = self.read();
        let oldest = ring.oldest();
        if from.number() < oldest {
            return Err(EventsEvicted { requested: from, oldest: FeedPosition::from_number(oldest) });
        }
        let skipped = usize::try_from(from.number() - oldest).unwrap_or(usize::MAX);
        Ok(ring.events.iter().skip(skipped).take(events_max).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Event;

    impl FeedEvent for Event {
        type Position = u64;

        fn size_bytes(&self) -> usize {
            10
        }
    }

    #[test]
    fn lagging_reader_gets_eviction_error() {
        let feed = ChangeFeed::new(0, 100, 30);
        let push = |count| feed.push((0..count).map(|_| Arc::new(Event)));
        push(2);
        assert_eq!(feed.since(0, 9).map(|events| events.len()), Ok(2));
        push(2);
        let too_old = |requested, oldest| Some(EventsEvicted { requested, oldest });
        assert_eq!(feed.since(0, 9).err(), too_old(0, 1));
        assert_eq!(feed.since(4, 9).map(|events| events.len()), Ok(0));
        feed.restart(5);
        assert_eq!((feed.since(4, 9).err(), feed.next()), (too_old(4, 5), 5));
    }
}
