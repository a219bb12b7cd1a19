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

/// All subscription deadlines, earliest first.
#[derive(Debug, Default)]
pub struct SubscriptionDeadlines {
    deadlines: BTreeSet<(u64, DeadlineOwner)>,
    /// The changes of the current step, in order.
    changes: Vec<DeadlineChange>,
}

#[derive(Debug)]
struct DeadlineChange {
    owner: DeadlineOwner,
    from: Option<u64>,
    to: Option<u64>,
}

impl SubscriptionDeadlines {
    pub fn open(tables: &Tables) -> Self {
        let mut deadlines = BTreeSet::new();
        rows::scan(tables, SUBSCRIPTIONS_CONSUMERS, (b"", None), &mut |key, consumer: Consumer| {
            let (subscription, number) = decode_consumer_key(key);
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
        Self { deadlines, changes: Vec::new() }
    }

    /// Keeps the changes made so far.
    pub fn begin_step(&mut self) {
        self.changes.clear();
    }

    /// Undoes the changes since [`Self::begin_step`].
    pub fn roll_back(&mut self) {
        while let Some(DeadlineChange { owner, from, to }) = self.changes.pop() {
            self.move_deadline(owner, to, from);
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
        deadlines.begin_step();
        deadlines.reschedule(first, Some(10), Some(20));
        deadlines.reschedule(second, None, Some(5));
        deadlines.reschedule(first, Some(20), None);
        deadlines.roll_back();
        assert_eq!(Vec::from_iter(deadlines.deadlines), [(10, first)]);
    }
}
