//! A memory budget, shared by all clients, for data that an API assembles before passing it on, such as
//! responses and WebSocket messages.
//!
//! A reservation that does not fit is rejected immediately. Request bodies wait for memory instead (see
//! [`BodyBudget`](super::BodyBudget)). Streamed data holds almost no memory and is not counted.
//!
//! Invariant: the reserved total never exceeds the limit, and a reservation is released when its
//! [`MemoryReservation`] is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

/// Reservations up to this size are not counted.
pub(super) const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// A memory budget with a fixed limit in bytes.
pub struct MemoryBudget {
    bytes_max: usize,
    bytes: Arc<AtomicUsize>,
}

/// A reservation in a memory budget, which is released on drop.
#[derive(Debug)]
pub struct MemoryReservation {
    reserved: usize,
    bytes: Arc<AtomicUsize>,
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
        Self { bytes_max, bytes: Arc::default() }
    }

    /// Reserves `bytes` bytes. Fails if the total would exceed the limit.
    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, BudgetExceeded> {
        let mut reservation = MemoryReservation { reserved: 0, bytes: Arc::clone(&self.bytes) };
        self.resize(&mut reservation, bytes)?;
        Ok(reservation)
    }

    /// Changes a reservation in this budget to `bytes` bytes. If the total would exceed the limit, it fails
    /// and leaves the reservation as it was.
    pub fn resize(&self, reservation: &mut MemoryReservation, bytes: usize) -> Result<(), BudgetExceeded> {
        let (old, new) = (reservation.reserved, if bytes <= UNCOUNTED_BYTES_MAX { 0 } else { bytes });
        let change = |total: usize| (total - old).checked_add(new).filter(|sum| *sum <= self.bytes_max);
        if new != old && self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, change).is_err() {
            return Err(BudgetExceeded { bytes, bytes_max: self.bytes_max });
        }
        reservation.reserved = new;
        Ok(())
    }

    /// Like [`Self::resize`], but never shrinks the reservation.
    pub fn grow(&self, reservation: &mut MemoryReservation, bytes: usize) -> Result<(), BudgetExceeded> {
        self.resize(reservation, bytes.max(reservation.reserved))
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

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.bytes.fetch_sub(self.reserved, Ordering::Relaxed);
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
}
