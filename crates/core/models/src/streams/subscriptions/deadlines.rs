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
pub struct SubscriptionDeadlines(BTreeSet<(u64, DeadlineOwner)>);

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
        Self(deadlines)
    }

    pub(super) fn reschedule(&mut self, owner: DeadlineOwner, from: Option<u64>, to: Option<u64>) {
        if from != to {
            from.map(|from| self.0.remove(&(from, owner)));
            self.0.extend(to.map(|to| (to, owner)));
        }
    }

    /// Returns the owner of the earliest deadline, if it has passed by `time`.
    pub(super) fn first_expired(&self, time: u64) -> Option<DeadlineOwner> {
        self.0.first().filter(|(deadline, _)| *deadline <= time).map(|(_, owner)| *owner)
    }

    pub fn first(&self) -> Option<ClusterTime> {
        self.0.first().map(|(deadline, _)| ClusterTime(*deadline))
    }
}
