//! The deadlines of in-flight events and of node sessions. This is a cache of the tables that tells the
//! leader what expires next.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_ids::ClusterTime;
use quorate_store::Tables;

use super::command::NodeSession;
use super::rows::{self, Consumer, decode_consumer_key};
use crate::streams::tables::{SUBSCRIPTIONS_CONSUMERS, SUBSCRIPTIONS_SESSIONS};

/// The consumer (by subscription and consumer number) or session to which a deadline belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeadlineOwner {
    Consumer(u64, u64),
    Session(NodeSession),
}

/// A consumer, which is removed when its session expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionConsumer {
    pub session: NodeSession,
    pub subscription: u64,
    pub consumer: u64,
}

/// All subscription deadlines, earliest first, and the consumers that depend on each session.
#[derive(Debug, Default)]
pub struct SubscriptionDeadlines {
    deadlines: BTreeSet<(u64, DeadlineOwner)>,
    /// The changes of the current step, in order.
    changes: Vec<DeadlineChange>,
    consumers: BTreeSet<SessionConsumer>,
    /// The consumers that the current step added or removed.
    toggled_consumers: Vec<SessionConsumer>,
}

#[derive(Debug)]
struct DeadlineChange {
    owner: DeadlineOwner,
    from: Option<u64>,
    to: Option<u64>,
}

impl SubscriptionDeadlines {
    pub fn open(tables: &Tables) -> Self {
        let (mut deadlines, mut consumers) = (BTreeSet::new(), BTreeSet::new());
        rows::scan(tables, SUBSCRIPTIONS_CONSUMERS, (b"", None), &mut |key, consumer: Consumer| {
            let (subscription, number) = decode_consumer_key(key);
            consumers.insert(SessionConsumer { session: consumer.session, subscription, consumer: number });
            deadlines.extend(
                consumer
                    .next_deadline()
                    .map(|deadline| (deadline, DeadlineOwner::Consumer(subscription, number))),
            );
            ControlFlow::Continue(())
        });
        rows::scan(tables, SUBSCRIPTIONS_SESSIONS, (b"", None), &mut |session, deadline| {
            deadlines.insert((deadline, DeadlineOwner::Session(session)));
            ControlFlow::Continue(())
        });
        Self { deadlines, consumers, ..Self::default() }
    }

    /// Keeps the changes made so far.
    pub fn begin_step(&mut self) {
        self.changes.clear();
        self.toggled_consumers.clear();
    }

    /// Undoes the changes since [`Self::begin_step`].
    pub fn roll_back(&mut self) {
        while let Some(DeadlineChange { owner, from, to }) = self.changes.pop() {
            self.move_deadline(owner, to, from);
        }
        for consumer in self.toggled_consumers.drain(..) {
            if !self.consumers.remove(&consumer) {
                self.consumers.insert(consumer);
            }
        }
    }

    fn move_deadline(&mut self, owner: DeadlineOwner, from: Option<u64>, to: Option<u64>) {
        from.map(|from| self.deadlines.remove(&(from, owner)));
        self.deadlines.extend(to.map(|to| (to, owner)));
    }

    pub(super) fn reschedule(&mut self, owner: DeadlineOwner, from: Option<u64>, to: Option<u64>) {
        if from != to {
            self.move_deadline(owner, from, to);
            self.changes.push(DeadlineChange { owner, from, to });
        }
    }

    /// Returns the owner of the earliest deadline, if it has passed by `time`.
    pub(super) fn first_expired(&self, time: u64) -> Option<DeadlineOwner> {
        self.deadlines.first().filter(|(deadline, _)| *deadline <= time).map(|(_, owner)| *owner)
    }

    pub(super) fn add_consumer(&mut self, consumer: SessionConsumer) {
        self.toggled_consumers.extend(self.consumers.insert(consumer).then_some(consumer));
    }

    pub(super) fn remove_consumer(&mut self, consumer: SessionConsumer) {
        self.toggled_consumers.extend(self.consumers.take(&consumer));
    }

    pub(super) fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    pub(super) fn first_consumer_of(&self, session: NodeSession) -> Option<SessionConsumer> {
        let first = self.consumers.range(SessionConsumer { session, subscription: 0, consumer: 0 }..).next();
        first.copied().filter(|first| first.session == session)
    }

    pub fn first(&self) -> Option<ClusterTime> {
        self.deadlines.first().map(|(deadline, _)| ClusterTime(*deadline))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_undoes_only_the_current_step() {
        let (first, second) = (DeadlineOwner::Consumer(1, 1), DeadlineOwner::Consumer(1, 2));
        let mut deadlines = SubscriptionDeadlines::default();
        deadlines.reschedule(first, None, Some(10));
        let consumer = |consumer| SessionConsumer { session: [1; 16], subscription: 1, consumer };
        deadlines.add_consumer(consumer(1));
        deadlines.begin_step();
        deadlines.remove_consumer(consumer(1));
        deadlines.add_consumer(consumer(2));
        deadlines.reschedule(first, Some(10), Some(20));
        deadlines.reschedule(second, None, Some(5));
        deadlines.reschedule(first, Some(20), None);
        deadlines.roll_back();
        assert_eq!(Vec::from_iter(deadlines.deadlines), [(10, first)]);
        assert_eq!(Vec::from_iter(deadlines.consumers), [consumer(1)]);
    }
}
