//! The leader's record of lease deadlines. It reads no clock itself: the caller passes in monotonic time.
//!
//! Invariants:
//!
//! - A lease either has exactly one deadline, or has been returned by [`LeaseClock::take_expired`] and is
//!   waiting for the outcome of its expiry.
//! - The two collections agree on which leases have a deadline.
//! - Nothing here is replicated. A new leader starts a new clock, which gives every lease its full TTL again.

use std::collections::{BTreeMap, BTreeSet};

use quorate_ids::Monotonic;

use super::leases::Lease;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The deadlines of all leases. Granting, renewing and finding the next expired lease take O(log n) time.
#[derive(Clone, Debug, Default)]
pub struct LeaseClock {
    leases: BTreeMap<i64, LeaseTimer>,
    deadlines: BTreeSet<(Monotonic, i64)>,
}

#[derive(Clone, Copy, Debug)]
struct LeaseTimer {
    ttl_seconds: i64,
    /// `None` while the lease's expiry is in flight.
    deadline: Option<Monotonic>,
}

fn deadline_of(ttl_seconds: i64, now: Monotonic) -> Monotonic {
    now.plus(u64::try_from(ttl_seconds).unwrap_or(0).saturating_mul(NANOS_PER_SECOND))
}

impl LeaseClock {
    /// Creates the clock of a new leader, giving every lease its full TTL from `now`.
    #[must_use]
    pub fn start(leases: impl IntoIterator<Item = Lease>, now: Monotonic) -> Self {
        let mut clock = Self::default();
        for lease in leases {
            clock.on_granted(lease.id, lease.ttl_seconds, now);
        }
        clock
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Records that a grant was applied.
    pub fn on_granted(&mut self, id: i64, ttl_seconds: i64, now: Monotonic) {
        self.on_ended(id);
        let deadline = deadline_of(ttl_seconds, now);
        self.leases.insert(id, LeaseTimer { ttl_seconds, deadline: Some(deadline) });
        self.deadlines.insert((deadline, id));
    }

    /// Records that a revocation or expiry was applied.
    pub fn on_ended(&mut self, id: i64) {
        if let Some(LeaseTimer { deadline: Some(deadline), .. }) = self.leases.remove(&id) {
            self.deadlines.remove(&(deadline, id));
        }
    }

    /// Restarts the lease's TTL from `now` and returns the TTL in seconds. Returns `None` if the lease does
    /// not exist, or if its expiry is in flight (see [`Self::is_expiring`]), in which case the response must
    /// wait for the outcome.
    pub fn renew(&mut self, id: i64, now: Monotonic) -> Option<i64> {
        let timer = self.leases.get_mut(&id)?;
        let old = timer.deadline?;
        let deadline = deadline_of(timer.ttl_seconds, now);
        timer.deadline = Some(deadline);
        self.deadlines.remove(&(old, id));
        self.deadlines.insert((deadline, id));
        Some(timer.ttl_seconds)
    }

    /// Returns whether the lease's expiry has been proposed and neither applied nor cancelled.
    #[must_use]
    pub fn is_expiring(&self, id: i64) -> bool {
        self.leases.get(&id).is_some_and(|timer| timer.deadline.is_none())
    }

    /// Returns the granted TTL in seconds, or `None` if the lease does not exist.
    #[must_use]
    pub fn ttl_seconds(&self, id: i64) -> Option<i64> {
        self.leases.get(&id).map(|timer| timer.ttl_seconds)
    }

    /// Returns the nanoseconds until the lease expires, 0 if its expiry is in flight, or `None` if it does
    /// not exist.
    #[must_use]
    pub fn remaining_nanos(&self, id: i64, now: Monotonic) -> Option<u64> {
        let timer = self.leases.get(&id)?;
        Some(timer.deadline.map_or(0, |deadline| deadline.since(now)))
    }

    /// Returns the earliest time at which [`Self::take_expired`] will return a lease.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Returns up to `limit` leases that have expired by `now`, oldest deadline first. Each lease is returned
    /// once. The caller must propose their expiry and call [`Self::on_ended`] or [`Self::cancel_expiry`] when
    /// the outcome is known.
    pub fn take_expired(&mut self, now: Monotonic, limit: usize) -> Vec<i64> {
        let mut expired = Vec::new();
        while expired.len() < limit
            && let Some((deadline, id)) = self.deadlines.first().copied()
            && deadline <= now
        {
            self.deadlines.pop_first();
            self.leases.get_mut(&id).expect("every deadline belongs to a known lease").deadline = None;
            expired.push(id);
        }
        expired
    }

    /// Records that the proposed expiry had no effect. The lease becomes due again at `now`.
    pub fn cancel_expiry(&mut self, id: i64, now: Monotonic) {
        if let Some(timer) = self.leases.get_mut(&id)
            && timer.deadline.is_none()
        {
            timer.deadline = Some(now);
            self.deadlines.insert((now, id));
        }
    }
}
