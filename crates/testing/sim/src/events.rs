//! The simulator's event queue, and a hash of the events for checking determinism.
//!
//! Invariants:
//!
//! - Time never goes backwards.
//! - The seed determines the order of events that are scheduled for the same time.
//! - The hash covers every processed event, in order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::rng::Rng;

struct ScheduledEvent<E> {
    at: u64,
    tie_breaker: u64,
    seq: u64,
    event: E,
}

impl<E> ScheduledEvent<E> {
    fn key(&self) -> (u64, u64, u64) {
        (self.at, self.tie_breaker, self.seq)
    }
}

impl<E> PartialEq for ScheduledEvent<E> {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl<E> Eq for ScheduledEvent<E> {}

impl<E> PartialOrd for ScheduledEvent<E> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> Ord for ScheduledEvent<E> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

/// A queue of events, ordered by virtual time in nanoseconds.
pub struct EventQueue<E> {
    queue: BinaryHeap<Reverse<ScheduledEvent<E>>>,
    rng: Rng,
    now: u64,
    seq: u64,
}

impl<E> EventQueue<E> {
    #[must_use]
    pub fn new(rng: Rng) -> Self {
        Self { queue: BinaryHeap::new(), rng, now: 0, seq: 0 }
    }

    /// Returns the time of the most recently dequeued event.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Schedules `event` at time `at`, or now if that time has passed.
    pub fn schedule_at(&mut self, at: u64, event: E) {
        let tie_breaker = self.rng.draw();
        self.seq += 1;
        self.queue.push(Reverse(ScheduledEvent { at: at.max(self.now), tie_breaker, seq: self.seq, event }));
    }

    /// Schedules `event` to occur `nanos` from now.
    pub fn schedule_after(&mut self, nanos: u64, event: E) {
        self.schedule_at(self.now.saturating_add(nanos), event);
    }

    /// Discards all scheduled events.
    pub fn clear(&mut self) {
        self.queue.clear();
    }

    /// Dequeues the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<E> {
        let Reverse(next) = self.queue.pop()?;
        assert!(next.at >= self.now, "time went backwards");
        self.now = next.at;
        Some(next.event)
    }
}

/// A running hash of the events of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventHash(u64);

impl Default for EventHash {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl EventHash {
    pub fn add_number(&mut self, number: u64) {
        let mixed = (self.0 ^ number).wrapping_mul(0xff51_afd7_ed55_8ccd);
        self.0 = (mixed ^ (mixed >> 32)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        self.0 ^= self.0 >> 29;
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) {
        let mut chunks = bytes.chunks_exact(8);
        for chunk in &mut chunks {
            self.add_number(u64::from_le_bytes(chunk.try_into().expect("the chunk has eight bytes")));
        }
        let mut last = [0; 8];
        last[..chunks.remainder().len()].copy_from_slice(chunks.remainder());
        self.add_number(u64::from_le_bytes(last));
        self.add_number(bytes.len() as u64);
    }

    #[must_use]
    pub fn value(self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_ties_by_seed() {
        let order = |seed| {
            let mut events = EventQueue::new(Rng::new(seed));
            for i in 0..20u64 {
                events.schedule_at(i / 10, i);
            }
            std::iter::from_fn(|| events.pop()).collect::<Vec<_>>()
        };
        let first = order(1);
        assert!(first[..10].iter().all(|i| *i < 10));
        assert_eq!(first, order(1));
        assert_ne!(first, order(2));
    }
}
