//! A limited resource that clients share.
//!
//! A pool has a capacity, all of which a single client may use, and a reserve on top of it for light clients.
//! A client is light if it holds at most a quarter of what would remain free, including the reserve. This is
//! the dynamic threshold of Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
//! switches" (1998). It needs no preemption, so it also works against a client that never releases anything.
//!
//! Invariants:
//!
//! - The permits never exceed the capacity plus the reserve.
//! - A light client never waits for another client.
//! - Released units go to the waiting client that holds the fewest.
//! - The waiting units are limited, for each client and in total.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

use super::ClientId;

/// The default reserve is the capacity divided by this.
const RESERVE_DIVISOR: usize = 4;
/// A light client holds at most the free units divided by this.
const LIGHT_DIVISOR: usize = 4;
/// The units that one client may wait for, as a multiple of the capacity. The next constant is the limit for
/// all clients together.
const CLIENT_WAITING_FACTOR: usize = 2;
const TOTAL_WAITING_FACTOR: usize = 4;

/// A pool of units, such as bytes or connections. Clones share the same pool.
#[derive(Clone)]
pub(crate) struct FairPool(Arc<Mutex<PoolState>>);

#[derive(Default)]
struct PoolState {
    capacity: usize,
    reserve: usize,
    used: usize,
    /// The units of each client that holds any.
    held: BTreeMap<ClientId, usize>,
    /// The queue of each client that is waiting. No queue is empty.
    queues: BTreeMap<ClientId, ClientQueue>,
    waiting_units: usize,
    next_ticket: u64,
}

#[derive(Default)]
struct ClientQueue {
    units: usize,
    by_ticket: BTreeMap<u64, Waiter>,
}

struct Waiter {
    units: usize,
    granted: oneshot::Sender<()>,
}

impl PoolState {
    fn held_by(&self, client: ClientId) -> usize {
        self.held.get(&client).copied().unwrap_or(0)
    }

    fn fits(&self, units: usize) -> bool {
        self.used.saturating_add(units) <= self.capacity
    }

    fn stays_light(&self, client: ClientId, units: usize) -> bool {
        let free = (self.capacity.saturating_add(self.reserve) - self.used).saturating_sub(units);
        self.held_by(client).saturating_add(units) <= free / LIGHT_DIVISOR
    }

    fn try_take(&mut self, client: ClientId, units: usize) -> bool {
        let may_take = (self.queues.is_empty() && self.fits(units)) || self.stays_light(client, units);
        if may_take {
            self.take(client, units);
        }
        may_take
    }

    fn take(&mut self, client: ClientId, units: usize) {
        self.used += units;
        *self.held.entry(client).or_default() += units;
    }

    fn release(&mut self, client: ClientId, units: usize) {
        self.used -= units;
        let held = self.held.get_mut(&client).expect("a permit's units are recorded");
        *held -= units;
        if *held == 0 {
            self.held.remove(&client);
        }
        self.grant_waiters();
    }

    /// Queues a waiter and returns its ticket, or `None` if too much is already being waited for.
    fn enqueue(&mut self, client: ClientId, waiter: Waiter) -> Option<u64> {
        let client_units = self.queues.get(&client).map_or(0, |queue| queue.units);
        if waiter.units > self.capacity
            || client_units + waiter.units > self.capacity.saturating_mul(CLIENT_WAITING_FACTOR)
            || self.waiting_units + waiter.units > self.capacity.saturating_mul(TOTAL_WAITING_FACTOR)
        {
            return None;
        }
        self.next_ticket += 1;
        self.waiting_units += waiter.units;
        let queue = self.queues.entry(client).or_default();
        queue.units += waiter.units;
        queue.by_ticket.insert(self.next_ticket, waiter);
        let ticket = self.next_ticket;
        // The new waiter may precede all others and fit.
        self.grant_waiters();
        Some(ticket)
    }

    fn dequeue(&mut self, client: ClientId, ticket: u64) -> Option<Waiter> {
        let queue = self.queues.get_mut(&client)?;
        let waiter = queue.by_ticket.remove(&ticket)?;
        queue.units -= waiter.units;
        self.waiting_units -= waiter.units;
        if queue.by_ticket.is_empty() {
            self.queues.remove(&client);
        }
        Some(waiter)
    }

    /// Serves waiters until the next one does not fit. Skipping it would starve large requests.
    fn grant_waiters(&mut self) {
        loop {
            let heads = self.queues.iter().filter_map(|(client, queue)| {
                let (ticket, waiter) = queue.by_ticket.first_key_value()?;
                Some((self.held_by(*client), *ticket, *client, waiter.units))
            });
            let Some((_, ticket, client, units)) = heads.min() else { return };
            if !self.fits(units) && !self.stays_light(client, units) {
                return;
            }
            self.take(client, units);
            if let Some(waiter) = self.dequeue(client, ticket) {
                // If the receiver is gone, its `QueuedRequest` releases the units.
                let _ = waiter.granted.send(());
            }
        }
    }
}

impl FairPool {
    /// Creates a pool with the default reserve.
    pub fn new(capacity: usize) -> Self {
        Self::with_reserve(capacity, capacity / RESERVE_DIVISOR)
    }

    /// Creates a pool of `capacity` units whose permits never exceed `units_max`, which lowers the capacity
    /// if it leaves no space for the reserve.
    pub fn within(capacity: usize, units_max: usize) -> Self {
        let capacity = capacity.min(units_max - units_max / (RESERVE_DIVISOR + 1));
        Self::with_reserve(capacity, (capacity / RESERVE_DIVISOR).min(units_max - capacity))
    }

    fn with_reserve(capacity: usize, reserve: usize) -> Self {
        Self(Arc::new(Mutex::new(PoolState { capacity, reserve, ..PoolState::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, PoolState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn capacity(&self) -> usize {
        self.lock().capacity
    }

    /// Returns the unused capacity, without the reserve.
    pub fn available(&self) -> usize {
        let state = self.lock();
        state.capacity.saturating_sub(state.used)
    }

    /// Returns the units that `client` holds.
    pub fn held_by(&self, client: ClientId) -> usize {
        self.lock().held_by(client)
    }

    /// Returns a permit without units, to which others can be added.
    pub fn empty_permit(&self, client: ClientId) -> Permit {
        Permit { pool: self.clone(), client, units: 0 }
    }

    /// Takes `units` units for `client` if they are available to it immediately.
    pub fn try_acquire(&self, client: ClientId, units: usize) -> Option<Permit> {
        let is_taken = units == 0 || self.lock().try_take(client, units);
        is_taken.then(|| Permit { pool: self.clone(), client, units })
    }

    /// Takes `units` units for `client`. Returns `None` if they do not become available within `timeout`, or
    /// the queue is full.
    pub async fn acquire(&self, client: ClientId, units: usize, timeout: Duration) -> Option<Permit> {
        match self.try_acquire(client, units) {
            // Box the future, so that requests that need not wait do not carry its space.
            None => Box::pin(self.wait_for(client, units, timeout)).await,
            permit => permit,
        }
    }

    async fn wait_for(&self, client: ClientId, units: usize, timeout: Duration) -> Option<Permit> {
        let (granted, grant) = oneshot::channel();
        let ticket = self.lock().enqueue(client, Waiter { units, granted })?;
        let mut queued = QueuedRequest { pool: self, client, ticket, units };
        tokio::time::timeout(timeout, grant).await.ok()?.ok()?;
        Some(Permit { pool: self.clone(), client, units: std::mem::take(&mut queued.units) })
    }
}

impl fmt::Debug for FairPool {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        write!(out, "FairPool({} of {} used)", state.used, state.capacity)
    }
}

/// Cleans up after a waiter that timed out or was canceled.
struct QueuedRequest<'a> {
    pool: &'a FairPool,
    client: ClientId,
    ticket: u64,
    /// Zero once the units belong to a permit.
    units: usize,
}

impl Drop for QueuedRequest<'_> {
    fn drop(&mut self) {
        if self.units == 0 {
            return;
        }
        let mut state = self.pool.lock();
        match state.dequeue(self.client, self.ticket) {
            Some(_) => state.grant_waiters(),
            None => state.release(self.client, self.units),
        }
    }
}

/// Units that a client holds. They are released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    pool: FairPool,
    client: ClientId,
    units: usize,
}

impl Permit {
    pub fn units(&self) -> usize {
        self.units
    }

    pub fn client(&self) -> ClientId {
        self.client
    }

    /// Adds the units of `other`, which must belong to the same pool and client.
    pub fn merge(&mut self, mut other: Self) {
        assert!(Arc::ptr_eq(&self.pool.0, &other.pool.0) && self.client == other.client);
        self.units += std::mem::take(&mut other.units);
    }

    /// Releases whatever the permit holds beyond `units` units.
    pub fn shrink_to(&mut self, units: usize) {
        if units < self.units {
            self.pool.lock().release(self.client, self.units - units);
            self.units = units;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const ANN: ClientId = ClientId::User(1);
    const MALLORY: ClientId = ClientId::User(2);

    fn take_all(pool: &FairPool, client: ClientId) -> Vec<Permit> {
        std::iter::from_fn(|| pool.try_acquire(client, 1)).collect()
    }

    #[test]
    fn one_client_gets_the_whole_capacity_and_others_still_get_a_share() {
        let pool = FairPool::new(10_000);
        let shares: Vec<_> = (0..100).map(|number| take_all(&pool, ClientId::User(number))).collect();
        assert_eq!([0, 1, 2].map(|index| shares[index].len()), [10_000, 500, 400]);
        assert!(!shares[25].is_empty());
        assert!(shares.iter().map(Vec::len).sum::<usize>() <= 12_500);
        drop(shares);
        assert_eq!(pool.available(), 10_000);
        assert!(pool.lock().held.is_empty(), "clients that hold nothing take no memory");
    }

    #[test]
    fn hard_limit_includes_the_reserve() {
        assert_eq!(FairPool::within(10_000, usize::MAX).capacity(), 10_000);
        let pool = FairPool::within(10_000, 500);
        let shares: Vec<_> = (0..100).map(|number| take_all(&pool, ClientId::User(number))).collect();
        assert_eq!([shares[0].len(), shares[1].len()], [400, 20]);
        assert!(shares.iter().map(Vec::len).sum::<usize>() <= 500);
    }

    #[tokio::test]
    async fn released_units_go_to_the_client_that_holds_the_fewest() {
        let pool = FairPool::new(100);
        let mut flood = pool.try_acquire(MALLORY, 100).expect("the pool is empty");
        let mut earlier = Box::pin(pool.acquire(MALLORY, 1, HOUR));
        let mut later = Box::pin(pool.acquire(ANN, 40, HOUR));
        assert!(earlier.as_mut().now_or_never().is_none() && later.as_mut().now_or_never().is_none());
        flood.shrink_to(90);
        assert!(pool.try_acquire(MALLORY, 1).is_none(), "the free units are saved for the waiters");
        flood.shrink_to(60);
        let share = later.await.expect("the units are granted");
        assert!(earlier.as_mut().now_or_never().is_none());
        drop(share);
        assert!(earlier.await.is_some());
    }

    #[tokio::test]
    async fn queue_is_bounded_and_canceled_waiters_leak_nothing() {
        let pool = FairPool::new(100);
        let flood = pool.try_acquire(MALLORY, 100);
        let mut waiters = [(); 3].map(|()| Box::pin(pool.acquire(MALLORY, 100, HOUR)));
        let is_rejected = waiters.each_mut().map(|waiter| matches!(waiter.now_or_never(), Some(None)));
        assert_eq!(is_rejected, [false, false, true]);
        // The first waiter is canceled after it was granted its units.
        drop(flood);
        drop(waiters);
        let state = pool.lock();
        assert_eq!((state.used, state.waiting_units, state.queues.len()), (0, 0, 0));
    }
}
