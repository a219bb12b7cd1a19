//! A memory budget, shared by all clients, for data that an API assembles before passing it on, such as
//! responses and WebSocket messages.
//!
//! A reservation that does not fit is rejected immediately. Request bodies wait for memory instead (see
//! [`BodyBudget`](super::BodyBudget)). Streamed data holds almost no memory and is not counted.
//!
//! Invariant: one client never holds more than the limit, and clients that hold little can exceed it by a
//! quarter in total (see [`crate::fairness`]). A reservation is released when its [`MemoryReservation`] is
//! dropped.

use bytes::Bytes;

use crate::fairness::{FairPool, Permit, current_client};

/// Reservations up to this size are not counted.
pub(super) const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// A memory budget with a fixed limit in bytes.
pub struct MemoryBudget {
    bytes_max: usize,
    pool: FairPool,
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
        Self { bytes_max, pool: FairPool::new(bytes_max) }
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
            permit.merge(additional.ok_or(BudgetExceeded { bytes, bytes_max: self.bytes_max })?);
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
    /// Returns `bytes` wrapped so that this reservation is held until the connection has consumed them.
    #[must_use]
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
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
        if bytes.len() > UNCOUNTED_BYTES_MAX { Bytes::from_owner(ReservedBytes(bytes, self)) } else { bytes }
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
