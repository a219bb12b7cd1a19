//! The time of leases, kept by the leader alone.
//!
//! Invariants: the clock starts once the first entry of the led term is applied, with the full TTL for every lease; a
//! lease is ended only by a command in the log that names the term it was decided in; a keep-alive counts only after a
//! quorum confirmed the leader in the meantime, and one for a lease whose expiry is proposed waits for that outcome.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::{Command, Keys, LeaseClock, Reply, encode, leases};
use crate::Leader;

/// Leases that one expiry command ends.
const EXPIRED_PER_COMMAND_MAX: usize = 1000;
/// Leases read under one hold of the tables' lock.
const LEASES_PER_HOLD_MAX: usize = 1024;

/// What clients ask about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseQuestion {
    pub lease: i64,
    /// Keep it alive; else only tell.
    pub renew: bool,
}

/// What the leader says of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseAnswer {
    /// Granted for so many seconds, and so many nanoseconds are left.
    Alive {
        ttl_seconds: i64,
        remaining_nanos: u64,
    },
    Missing,
}

/// The leader's clock for leases.
#[derive(Debug, Default)]
pub struct LeaseKeeper {
    /// `None`: the term has no entry yet.
    clock: Option<LeaseClock>,
    undecided: BTreeMap<i64, Vec<(RequestOrigin, LeaseQuestion)>>,
}

impl LeaseKeeper {
    fn decided(&mut self, id: i64, now: Monotonic, answers: &mut Vec<(RequestOrigin, LeaseAnswer)>) {
        for (asker, question) in self.undecided.remove(&id).unwrap_or_default() {
            answers.extend(self.ask(asker, question, now).map(|answer| (asker, answer)));
        }
    }
}

impl Leader<Keys> for LeaseKeeper {
    type Question = LeaseQuestion;
    type Answer = LeaseAnswer;

    fn applied(&mut self, store: &Store, _: ClusterTime, now: Monotonic) {
        if self.clock.is_some() {
            return;
        }
        let after = |id| leases(&store.read(), id, LEASES_PER_HOLD_MAX);
        let slices = std::iter::successors(Some(after(None)), |slice| Some(after(Some(slice.last()?.id))));
        self.clock = Some(LeaseClock::start(slices.flatten(), now));
    }

    fn saw(
        &mut self,
        command: &Command,
        reply: &Reply,
        _: (Term, ClusterTime),
        now: Monotonic,
        answers: &mut Vec<(RequestOrigin, LeaseAnswer)>,
    ) {
        let Some(clock) = &mut self.clock else { return };
        match (command.bare(), reply) {
            (Command::LeaseGrant { .. }, Reply::LeaseGrant { id, ttl_seconds, .. }) => {
                clock.granted(*id, *ttl_seconds, now);
            }
            (Command::LeaseRevoke { id }, Reply::LeaseRevoke { .. }) => {
                clock.ended(*id);
                self.decided(*id, now, answers);
            }
            (Command::LeaseExpire { ids, .. }, Reply::LeaseExpire { expired, .. }) => {
                for id in ids {
                    if expired.contains(id) {
                        clock.ended(*id);
                    } else {
                        clock.take_back(*id, now);
                    }
                }
                ids.iter().for_each(|id| self.decided(*id, now, answers));
            }
            _ => {}
        }
    }

    fn ask(&mut self, asker: RequestOrigin, question: LeaseQuestion, now: Monotonic) -> Option<LeaseAnswer> {
        let LeaseQuestion { lease, renew } = question;
        let clock = self.clock.as_mut()?;
        if clock.is_expiring(lease) {
            self.undecided.entry(lease).or_default().push((asker, question));
            return None;
        }
        if renew && clock.renew(lease, now).is_none() {
            return Some(LeaseAnswer::Missing);
        }
        let alive = clock.ttl_seconds(lease).zip(clock.remaining_nanos(lease, now));
        Some(alive.map_or(LeaseAnswer::Missing, |(ttl_seconds, remaining_nanos)| LeaseAnswer::Alive {
            ttl_seconds,
            remaining_nanos,
        }))
    }

    fn next_deadline(&self, _: &Keys) -> Option<Monotonic> {
        self.clock.as_ref()?.next_deadline()
    }

    fn due(&mut self, _: &Keys, term: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        let ids = self.clock.as_mut()?.due(now, EXPIRED_PER_COMMAND_MAX);
        (!ids.is_empty()).then(|| encode(&Command::LeaseExpire { term, ids }))
    }
}
