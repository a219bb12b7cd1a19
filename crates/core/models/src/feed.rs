//! The recent events of a model, held once for all who follow it.
//!
//! Invariants: the events held are consecutive, up to the newest one pushed, and within the bounds. So a reader that lags costs
//! nothing: it is told [`TooOld`], and looks at the tables instead.

use std::collections::VecDeque;
use std::fmt::{Debug, Display};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use quorate_ids::{Revision, TreeIndex};

use crate::mutants::planted;

/// What the events of a feed are counted by.
pub trait Place: Copy + Ord + Debug + Display {
    fn of(number: u64) -> Self;
    fn number(self) -> u64;
}

impl Place for u64 {
    fn of(number: u64) -> Self {
        number
    }

    fn number(self) -> u64 {
        self
    }
}

impl Place for Revision {
    fn of(number: u64) -> Self {
        Self(number)
    }

    fn number(self) -> u64 {
        self.0
    }
}

impl Place for TreeIndex {
    fn of(number: u64) -> Self {
        Self(number)
    }

    fn number(self) -> u64 {
        self.0
    }
}

/// An event that a feed may hold.
pub trait Held {
    type At: Place;

    /// Its place, where it knows it itself.
    fn at(&self) -> Option<Self::At> {
        None
    }

    /// What it takes of memory, about.
    fn bytes(&self) -> usize;
}

/// A reader is behind what the feed holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("what happened at {asked} is no longer in memory; the oldest there is of {oldest}")]
pub struct TooOld<At: Place> {
    pub asked: At,
    pub oldest: At,
}

/// The recent events, shared by the apply stage that pushes and all readers.
pub struct Feed<E: Held> {
    events_max: usize,
    bytes_max: usize,
    ring: RwLock<Ring<E>>,
}

struct Ring<E> {
    events: VecDeque<Arc<E>>,
    bytes: usize,
    /// The place of the next event.
    next: u64,
}

impl<E: Held> Ring<E> {
    fn oldest(&self) -> u64 {
        self.next.saturating_sub(self.events.len() as u64)
    }
}

impl<E: Held> Feed<E> {
    /// An empty feed whose first event will have the place `next`.
    #[must_use]
    pub fn new(next: E::At, events_max: usize, bytes_max: usize) -> Self {
        let ring = Ring { events: VecDeque::new(), bytes: 0, next: next.number() };
        Self { events_max, bytes_max, ring: RwLock::new(ring) }
    }

    fn read(&self) -> RwLockReadGuard<'_, Ring<E>> {
        self.ring.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Ring<E>> {
        self.ring.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the next events; the oldest go where the bounds ask for it.
    pub fn push(&self, events: impl IntoIterator<Item = Arc<E>>) {
        let mut ring = self.write();
        for event in events {
            let at = event.at().map_or(ring.next, Place::number);
            assert_eq!(at, ring.next, "events are pushed one after the other");
            ring.next += 1;
            ring.bytes += event.bytes();
            ring.events.push_back(event);
        }
        while (ring.bytes > self.bytes_max || ring.events.len() > self.events_max)
            && !planted!(KeepAllEvents)
            && let Some(oldest) = ring.events.pop_front()
        {
            ring.bytes -= oldest.bytes();
        }
        assert!(ring.bytes == 0 || !ring.events.is_empty(), "no events have no bytes");
    }

    /// Starts over where the next event will have the place `next`: the tables were replaced, or there is something in between
    /// that is not held.
    pub fn restart(&self, next: E::At) {
        let mut ring = self.write();
        ring.next = next.number();
        if !planted!(KeepWatchEvents) {
            ring.events.clear();
            ring.bytes = 0;
        }
    }

    /// The place that the next event will have.
    #[must_use]
    pub fn next(&self) -> E::At {
        Place::of(self.read().next)
    }

    /// Up to `events_max` events from the place `from` on, in order; empty if there is none yet.
    pub fn since(&self, from: E::At, events_max: usize) -> Result<Vec<Arc<E>>, TooOld<E::At>> {
        let ring = self.read();
        let oldest = ring.oldest();
        if from.number() < oldest {
            return Err(TooOld { asked: from, oldest: Place::of(oldest) });
        }
        let skipped = usize::try_from(from.number() - oldest).unwrap_or(usize::MAX);
        Ok(ring.events.iter().skip(skipped).take(events_max).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Event;

    impl Held for Event {
        type At = u64;

        fn bytes(&self) -> usize {
            10
        }
    }

    #[test]
    fn a_reader_that_lags_is_told() {
        let feed = Feed::new(0, 100, 30);
        let push = |count| feed.push((0..count).map(|_| Arc::new(Event)));
        push(2);
        assert_eq!(feed.since(0, 9).map(|events| events.len()), Ok(2));
        push(2);
        let too_old = |asked, oldest| Some(TooOld { asked, oldest });
        assert_eq!(feed.since(0, 9).err(), too_old(0, 1));
        assert_eq!(feed.since(4, 9).map(|events| events.len()), Ok(0));
        feed.restart(5);
        assert_eq!((feed.since(4, 9).err(), feed.next()), (too_old(4, 5), 5));
    }
}
