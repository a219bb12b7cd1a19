//! Telling what happens in a member to who follows it.
//!
//! Invariant: an observer never holds the member up: what finds no room is counted, and the count is told in its place.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use quorate_replica::Event;

/// The member's end: given to it with [`crate::Config::observer`].
#[derive(Clone, Debug)]
pub struct Observer {
    sender: SyncSender<Event>,
    lost: Arc<AtomicU64>,
}

/// The other end.
#[derive(Debug)]
pub struct Events {
    receiver: Receiver<Event>,
    lost: Arc<AtomicU64>,
}

/// An observer and its events, of which at most `waiting_max` wait.
#[must_use]
pub fn observer(waiting_max: usize) -> (Observer, Events) {
    let (sender, receiver) = sync_channel(waiting_max);
    let lost = Arc::new(AtomicU64::new(0));
    (Observer { sender, lost: lost.clone() }, Events { receiver, lost })
}

impl Observer {
    /// Hands an event over, for whoever follows.
    pub fn tell(&self, event: Event) {
        if self.sender.try_send(event).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Events {
    /// Waits for the next event. `None`: every member that this observer was given to is gone.
    pub fn wait(&self) -> Option<Event> {
        match self.lost.swap(0, Ordering::Relaxed) {
            0 => self.receiver.recv().ok(),
            // They are told before what still waits: the queue was full of older ones, and order among all is lost.
            count => Some(Event::Lost { count }),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_replica::event::Observation;

    use super::*;

    #[test]
    fn what_finds_no_room_is_counted_and_the_member_is_not_held_up() {
        let (observer, events) = observer(2);
        for needed in 1..=5 {
            observer.tell(Event::Consensus(Observation::VotesNeeded { needed }));
        }
        assert_eq!(events.wait(), Some(Event::Lost { count: 3 }));
        assert_eq!(events.wait(), Some(Event::Consensus(Observation::VotesNeeded { needed: 1 })));
        assert_eq!(events.wait(), Some(Event::Consensus(Observation::VotesNeeded { needed: 2 })));
        drop(observer);
        assert_eq!(events.wait(), None);
    }
}
