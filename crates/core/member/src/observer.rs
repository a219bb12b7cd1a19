//! Delivers a member's events to an observer.
//!
//! Invariant: an observer never blocks the member. Events that do not fit in the queue are counted, and the
//! count is delivered instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use quorate_replica::MemberEvent;

/// The sending end of an event queue. Pass it to the member in [`crate::Config::observer`].
#[derive(Clone, Debug)]
pub struct Observer {
    sender: SyncSender<MemberEvent>,
    lost: Arc<AtomicU64>,
}

/// The receiving end of an event queue.
#[derive(Debug)]
pub struct EventReceiver {
    receiver: Receiver<MemberEvent>,
    lost: Arc<AtomicU64>,
}

/// Creates an event queue that holds at most `capacity` events, and returns both ends.
#[must_use]
pub fn observer(capacity: usize) -> (Observer, EventReceiver) {
    let (sender, receiver) = sync_channel(capacity);
    let lost = Arc::new(AtomicU64::new(0));
    (Observer { sender, lost: lost.clone() }, EventReceiver { receiver, lost })
}

impl Observer {
    /// Queues an event, or counts it as lost if the queue is full.
    pub fn notify(&self, event: MemberEvent) {
        if self.sender.try_send(event).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl EventReceiver {
    /// Waits for the next event. Returns `None` once all members that use this observer have been dropped.
    pub fn wait(&self) -> Option<MemberEvent> {
        match self.lost.swap(0, Ordering::Relaxed) {
            0 => self.receiver.recv().ok(),
            // Lost events are reported ahead of the older events that are still queued, so the overall order
            // is not preserved.
            count => Some(MemberEvent::Lost { count }),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_replica::event::Observation;

    use super::*;

    #[test]
    fn events_beyond_capacity_are_counted_without_blocking() {
        let (observer, events) = observer(2);
        for needed in 1..=5 {
            observer.notify(MemberEvent::Consensus(Observation::VotesNeeded { needed }));
        }
        assert_eq!(events.wait(), Some(MemberEvent::Lost { count: 3 }));
        assert_eq!(events.wait(), Some(MemberEvent::Consensus(Observation::VotesNeeded { needed: 1 })));
        assert_eq!(events.wait(), Some(MemberEvent::Consensus(Observation::VotesNeeded { needed: 2 })));
        drop(observer);
        assert_eq!(events.wait(), None);
    }
}
