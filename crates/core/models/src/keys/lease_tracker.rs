//! Tracks lease expiry on the leader.
//!
//! Invariants:
//!
//! - The clock starts when the first entry of the leader's term is applied, and gives every lease its full
//!   TTL.
//! - A lease expires only through a log command that includes the term in which the expiry was decided.
//! - A keep-alive counts only after a quorum has confirmed the leadership since it arrived.
//! - A keep-alive for a lease whose expiry is in flight waits for the outcome.
//! - Fewer than two full expiry commands are in flight, so other commands are applied between them.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::{Command, Keys, KeysResult, LeaseClock, encode, leases};
use crate::LeaderState;

/// The maximum number of leases in one expiry command.
const EXPIRED_PER_COMMAND_MAX: usize = 1000;
/// The maximum number of leases read per acquisition of the tables' lock.
const LEASES_PER_LOCK_MAX: usize = 1024;

/// A client's keep-alive or time-to-live query for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseQuery {
    pub lease: i64,
    /// Whether to renew the lease, rather than only report its remaining time.
    pub renew: bool,
}

/// The leader's response to a lease query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStatus {
    /// The lease exists, with this granted TTL and this much time remaining.
    Alive {
        ttl_seconds: i64,
        remaining_nanos: u64,
    },
    NotFound,
}

/// The leader-only state of the keys model: the lease clock and the queries that wait for an expiry.
#[derive(Debug, Default)]
pub struct LeaseTracker {
    /// `None` until an entry of the current term is applied.
    clock: Option<LeaseClock>,
    pending_queries: BTreeMap<i64, Vec<(RequestOrigin, LeaseQuery)>>,
    /// The number of leases whose expiry has been proposed and not yet applied.
    expiring: usize,
}

impl LeaseTracker {
    fn may_propose_expiry(&self) -> bool {
        self.expiring < EXPIRED_PER_COMMAND_MAX
    }

    fn resolve_pending(&mut self, id: i64, now: Monotonic, results: &mut Vec<(RequestOrigin, LeaseStatus)>) {
        for (origin, query) in self.pending_queries.remove(&id).unwrap_or_default() {
            results.extend(self.query(origin, query, now).map(|status| (origin, status)));
        }
    }
}

impl LeaderState<Keys> for LeaseTracker {
    type Query = LeaseQuery;
    type QueryResult = LeaseStatus;

    fn on_log_applied(&mut self, store: &Store, _: ClusterTime, now: Monotonic) {
        if self.clock.is_some() {
            return;
        }
        let after = |id| leases(&store.read(), id, LEASES_PER_LOCK_MAX);
        let slices = std::iter::successors(Some(after(None)), |slice| Some(after(Some(slice.last()?.id))));
        self.clock = Some(LeaseClock::start(slices.flatten(), now));
    }

    fn on_command_applied(
        &mut self,
        command: &Command,
        result: &KeysResult,
        (term, _): (Term, ClusterTime),
        now: Monotonic,
        results: &mut Vec<(RequestOrigin, LeaseStatus)>,
    ) {
        let Some(clock) = &mut self.clock else { return };
        match (command.without_auth(), result) {
            (Command::LeaseGrant { .. }, KeysResult::LeaseGrant { id, ttl_seconds, .. }) => {
                clock.on_granted(*id, *ttl_seconds, now);
            }
            (Command::LeaseRevoke { id }, KeysResult::LeaseRevoke { .. }) => {
                clock.on_ended(*id);
                self.resolve_pending(*id, now, results);
            }
            (Command::LeaseExpire { term: proposed_term, ids }, KeysResult::LeaseExpire { expired, .. }) => {
                if *proposed_term == term {
                    self.expiring = self.expiring.saturating_sub(ids.len());
                }
                for id in ids {
                    if expired.contains(id) {
                        clock.on_ended(*id);
                    } else {
                        clock.cancel_expiry(*id, now);
                    }
                }
                ids.iter().for_each(|id| self.resolve_pending(*id, now, results));
            }
            _ => {}
        }
    }

    fn query(&mut self, origin: RequestOrigin, query: LeaseQuery, now: Monotonic) -> Option<LeaseStatus> {
        let LeaseQuery { lease, renew } = query;
        let clock = self.clock.as_mut()?;
        if clock.is_expiring(lease) {
            self.pending_queries.entry(lease).or_default().push((origin, query));
            return None;
        }
        if renew && clock.renew(lease, now).is_none() {
            return Some(LeaseStatus::NotFound);
        }
        let alive = clock.ttl_seconds(lease).zip(clock.remaining_nanos(lease, now));
        Some(alive.map_or(LeaseStatus::NotFound, |(ttl_seconds, remaining_nanos)| LeaseStatus::Alive {
            ttl_seconds,
            remaining_nanos,
        }))
    }

    fn next_deadline(&self, _: &Keys) -> Option<Monotonic> {
        self.clock.as_ref().filter(|_| self.may_propose_expiry())?.next_deadline()
    }

    fn next_due_command(&mut self, _: &Keys, term: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        if !self.may_propose_expiry() {
            return None;
        }
        let ids = self.clock.as_mut()?.take_expired(now, EXPIRED_PER_COMMAND_MAX);
        self.expiring += ids.len();
        (!ids.is_empty()).then(|| encode(&Command::LeaseExpire { term, ids }))
    }
}
