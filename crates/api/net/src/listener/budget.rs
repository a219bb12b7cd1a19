//! A memory budget, shared by all clients, for data that an API assembles before passing it on, such as
//! responses and WebSocket messages.
//!
//! A reservation that does not fit is rejected immediately. Request bodies wait for memory instead (see
//! [`BodyBudget`](super::BodyBudget)). Streamed data holds almost no memory and is not counted.
//!
//! Invariant: one client never holds more than the limit, and clients that hold little can exceed it by a
//! quarter in total (see [`crate::fairness`]). A reservation is released when its [`MemoryReservation`] is
//! dropped.
//!
//! A client may leave a response unread for as long as it likes, unless the budget runs out. The connections
//! on which heavy clients have stalled are then closed (see [`MemoryBudget::count_response`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::fairness::{ClientConnection, ClientId, FairPool, Permit, current_client, current_connection};

/// The age at which an unsent response counts as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A client is heavy if it holds more than the budget divided by this.
const HEAVY_DIVISOR: usize = 16;
/// The minimum time between two searches for stalled responses, since each visits all of them.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// Reservations up to this size are not counted.
pub(super) const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// A memory budget with a fixed limit in bytes.
pub struct MemoryBudget {
    bytes_max: usize,
    pool: FairPool,
    unsent: UnsentResponses,
}

/// The counted responses that their connections have not consumed yet.
#[derive(Clone, Default)]
struct UnsentResponses(Arc<Mutex<UnsentState>>);

#[derive(Default)]
struct UnsentState {
    /// The responses, oldest first.
    by_number: BTreeMap<u64, UnsentResponse>,
    last_number: u64,
    searched_at: Option<Instant>,
}

struct UnsentResponse {
    since: Instant,
    client: ClientId,
    connection: Arc<ClientConnection>,
}

impl UnsentResponses {
    fn lock(&self) -> MutexGuard<'_, UnsentState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A response that holds memory, and is listed as unsent, until it is dropped.
struct CountedResponse {
    bytes: Bytes,
    number: u64,
    unsent: UnsentResponses,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for CountedResponse {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedResponse {
    fn drop(&mut self) {
        self.unsent.lock().by_number.remove(&self.number);
    }
}

/// A reservation in a memory budget, which is released on drop.
#[derive(Debug)]
pub struct MemoryReservation {
    permit: Permit,
}

/// The error for a reservation that does not fit in the budget.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a response of {bytes} bytes does not fit in the response memory budget of {bytes_max} bytes; \
     request less data or retry later"
)]
pub struct BudgetExceeded {
    pub bytes: usize,
    pub bytes_max: usize,
}

impl MemoryBudget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, pool: FairPool::new(bytes_max), unsent: UnsentResponses::default() }
    }

    /// Returns whether more than half of the budget is reserved.
    #[must_use]
    pub fn is_half_used(&self) -> bool {
        self.pool.available() < self.bytes_max / 2
    }

    /// Like [`Self::reserve`], but counts small amounts too.
    pub fn reserve_exactly(&self, bytes: usize) -> Result<MemoryReservation, BudgetExceeded> {
        self.reserve_for(current_client(), bytes)
    }

    /// Like [`Self::reserve_exactly`], for a task that serves several clients.
    pub fn reserve_for(&self, client: ClientId, bytes: usize) -> Result<MemoryReservation, BudgetExceeded> {
        let permit = self.pool.try_acquire(client, bytes);
        Ok(MemoryReservation { permit: permit.ok_or_else(|| self.reject(bytes))? })
    }

    /// Returns `response` wrapped so that it holds `counted_bytes` bytes of the budget until the connection
    /// has consumed it. If that takes long and the budget runs out meanwhile, the connection may be closed.
    pub fn count_response(&self, response: Bytes, counted_bytes: usize) -> Result<Bytes, BudgetExceeded> {
        if counted_bytes == 0 {
            return Ok(response);
        }
        let reservation = self.reserve_exactly(counted_bytes)?;
        let number = {
            let mut unsent = self.unsent.lock();
            unsent.last_number += 1;
            let number = unsent.last_number;
            if let Some(connection) = current_connection() {
                let listed = UnsentResponse { since: Instant::now(), client: current_client(), connection };
                unsent.by_number.insert(number, listed);
            }
            number
        };
        let unsent = self.unsent.clone();
        Ok(Bytes::from_owner(CountedResponse { bytes: response, number, unsent, _reservation: reservation }))
    }

    /// Returns the error for a reservation that does not fit, and tries to free memory for a retry.
    fn reject(&self, bytes: usize) -> BudgetExceeded {
        if bytes <= self.bytes_max {
            self.close_stalled_connections(Instant::now());
        }
        BudgetExceeded { bytes, bytes_max: self.bytes_max }
    }

    /// Closes the connections on which a heavy client has a stalled response. Light clients are spared, so
    /// that nobody can get another user's slow subscriber disconnected by exhausting the budget.
    fn close_stalled_connections(&self, now: Instant) {
        let mut unsent = self.unsent.lock();
        if unsent.searched_at.is_some_and(|searched_at| now < searched_at + SEARCH_INTERVAL) {
            return;
        }
        unsent.searched_at = Some(now);
        for response in unsent.by_number.values().take_while(|response| response.since + STALL_TIMEOUT <= now)
        {
            if self.pool.held_by(response.client) > self.bytes_max / HEAVY_DIVISOR {
                response.connection.close.notify_one();
            }
        }
    }

    /// Reserves `bytes` bytes for the current request's client. Fails if they exceed its share.
    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, BudgetExceeded> {
        let mut reservation = MemoryReservation { permit: self.pool.empty_permit(current_client()) };
        self.resize(&mut reservation, bytes)?;
        Ok(reservation)
    }

    /// Changes a reservation in this budget to `bytes` bytes. If that would exceed its client's share, it
    /// fails and leaves the reservation as it was.
    pub fn resize(&self, reservation: &mut MemoryReservation, bytes: usize) -> Result<(), BudgetExceeded> {
        let (permit, counted) =
            (&mut reservation.permit, if bytes <= UNCOUNTED_BYTES_MAX { 0 } else { bytes });
        if counted > permit.units() {
            let additional = self.pool.try_acquire(permit.client(), counted - permit.units());
            permit.merge(additional.ok_or_else(|| self.reject(bytes))?);
        }
        permit.shrink_to(counted);
        Ok(())
    }

    /// Like [`Self::resize`], but never shrinks the reservation.
    pub fn grow(&self, reservation: &mut MemoryReservation, bytes: usize) -> Result<(), BudgetExceeded> {
        self.resize(reservation, bytes.max(reservation.permit.units()))
    }
}

impl MemoryReservation {
    /// Returns the client that is charged.
    #[must_use]
    pub fn client(&self) -> ClientId {
        self.permit.client()
    }

    /// Returns `bytes` wrapped so that this reservation is held until the connection has consumed them.
    #[must_use]
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        if bytes.len() > UNCOUNTED_BYTES_MAX { self.attach_to_last(bytes) } else { bytes }
    }

    /// Like [`Self::attach_to`], for the last of several chunks that the reservation covers, however small.
    #[must_use]
    pub fn attach_to_last(self, bytes: Bytes) -> Bytes {
        struct ReservedBytes(
            Bytes,
            #[expect(dead_code, reason = "the reservation is released when this is dropped")]
            MemoryReservation,
        );
        impl AsRef<[u8]> for ReservedBytes {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        if self.permit.units() > 0 { Bytes::from_owner(ReservedBytes(bytes, self)) } else { bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_are_released_and_never_exceed_the_limit() {
        let budget = MemoryBudget::new(300_000);
        let first = budget.reserve(200_000).expect("the budget has room");
        assert_eq!(
            budget.reserve(200_000).expect_err("the reservation exceeds the limit"),
            BudgetExceeded { bytes: 200_000, bytes_max: 300_000 }
        );
        let small = budget.reserve(UNCOUNTED_BYTES_MAX).expect("small reservations always fit");
        drop(first);
        let again = budget.reserve(300_000).expect("the whole budget is available again");
        drop((small, again));
        assert!(budget.reserve(usize::MAX).is_err());
    }

    #[tokio::test]
    async fn only_heavy_clients_with_stalled_responses_are_disconnected() {
        use futures_util::FutureExt as _;

        use crate::fairness::tests::connection_from;
        let budget = &MemoryBudget::new(1600);
        let connections = ["10.0.0.1", "10.0.0.1", "10.0.0.2"].map(connection_from);
        let respond = |index: usize, bytes| {
            let counting =
                async move { budget.count_response("x".into(), bytes).expect("the response fits") };
            connections[index].scope(counting)
        };
        let closed_at = |now| {
            budget.close_stalled_connections(now);
            connections.each_ref().map(|connection| connection.close.notified().now_or_never().is_some())
        };
        let before = Instant::now();
        let (stalled, sent, light) = (respond(0, 1000).await, respond(1, 100).await, respond(2, 100).await);
        drop(sent);
        assert!(budget.is_half_used());
        assert_eq!(closed_at(before), [false; 3]);
        assert_eq!(closed_at(Instant::now() + STALL_TIMEOUT), [true, false, false]);
        drop((stalled, light));
        assert!(budget.unsent.lock().by_number.is_empty() && budget.pool.available() == 1600);
    }

    #[tokio::test]
    async fn user_who_exhausts_the_budget_does_not_starve_another() {
        use crate::fairness::{ClientId, identify, tests::connection_from};
        let (budget, connection) = (&MemoryBudget::new(100 << 20), connection_from("10.0.0.1"));
        let reserve = |user, bytes| {
            connection.scope(async move {
                identify(ClientId::user(user));
                budget.reserve(bytes)
            })
        };
        let _all = reserve("mallory", 100 << 20).await.expect("one user may take the whole budget");
        assert!(reserve("mallory", 1 << 20).await.is_err());
        assert!(reserve("ann", 4 << 20).await.is_ok());
    }
}
