//! What runs out: the time that a consumer has for an event, and nodes that are not heard of. A cache of the tables, so that the
//! leader knows what is due next.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_ids::ClusterTime;
use quorate_store::Tables;

use super::command::Session;
use super::rows::{self, Consumer, read_key};
use crate::streams::tables::{GROUPS_CONSUMERS, GROUPS_SESSIONS};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    Consumer(u64, u64),
    Session(Session),
}

/// Whatever has a deadline, the first one first.
#[derive(Debug, Default)]
pub struct Due(BTreeSet<(u64, Owner)>);

impl Due {
    pub fn open(tables: &Tables) -> Self {
        let mut due = BTreeSet::new();
        rows::scan(tables, GROUPS_CONSUMERS, (b"", None), &mut |key, consumer: Consumer| {
            let (group, number) = read_key(key);
            due.extend(consumer.due().map(|until| (until, Owner::Consumer(group, number))));
            ControlFlow::Continue(())
        });
        rows::scan(tables, GROUPS_SESSIONS, (b"", None), &mut |session, until| {
            due.insert((until, Owner::Session(session)));
            ControlFlow::Continue(())
        });
        Self(due)
    }

    pub(super) fn moved(&mut self, owner: Owner, from: Option<u64>, to: Option<u64>) {
        if from != to {
            from.map(|from| self.0.remove(&(from, owner)));
            self.0.extend(to.map(|to| (to, owner)));
        }
    }

    /// The first one whose time has come.
    pub(super) fn by(&self, time: u64) -> Option<Owner> {
        self.0.first().filter(|(until, _)| *until <= time).map(|(_, owner)| *owner)
    }

    pub fn first(&self) -> Option<ClusterTime> {
        self.0.first().map(|(until, _)| ClusterTime(*until))
    }
}
