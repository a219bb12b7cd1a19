//! The memory budget for responses, shared by all clients.
//!
//! Invariants:
//!
//! - A request reserves memory before it loads data, and its response stays counted until the client has
//!   received it.
//! - A write reserves the expected size of its response before it is proposed, so that it normally fails
//!   without having had an effect.

use std::cell::RefCell;

use bytes::Bytes;
use quorate_net::listener::{BudgetExceeded, MemoryReservation};
use quorate_store::BodyLocation;

use super::ColoniesState;
use super::error::ColoniesError;

/// While a response is built, a loaded body exists at most this many times: as JSON twice, or once and as
/// base64.
pub(super) const COPIES_PER_BODY: usize = 3;
/// The approximate size of one attribute, node or edge with its IDs, as an object plus its JSON.
pub(super) const PART_BYTES: usize = 768;
const PARTS_BEFORE_YIELD: usize = 100;

/// The memory that one request has claimed for its response.
#[derive(Default)]
struct ResponseAccount {
    used_bytes: usize,
    /// At least `used_bytes`, unless the last reservation failed.
    reserved_bytes: usize,
    reservation: Option<MemoryReservation>,
    /// Whether the request has changed the cluster's state.
    has_written: bool,
    /// The size of the last reservation that failed.
    rejected_bytes: usize,
}

tokio::task_local! {
    static ACCOUNT: RefCell<ResponseAccount>;
}

impl From<BudgetExceeded> for ColoniesError {
    fn from(error: BudgetExceeded) -> Self {
        if with_account(|account| account.has_written).unwrap_or(false) {
            // Not 503, because clients retry that.
            Self::new(500, format!("the request took effect and must not be repeated, but {error}"))
        } else {
            Self::new(503, error.to_string())
        }
    }
}

/// Runs `call`, counting everything that it loads toward its response.
pub(super) async fn with_accounting<T>(call: impl Future<Output = T>) -> T {
    ACCOUNT.scope(RefCell::default(), call).await
}

/// Returns `None` outside of [`with_accounting`].
fn with_account<T>(access: impl FnOnce(&mut ResponseAccount) -> T) -> Option<T> {
    ACCOUNT.try_with(|account| access(&mut account.borrow_mut())).ok()
}

/// Records that the current request has changed the cluster's state.
pub(super) fn record_write() {
    with_account(|account| account.has_written = true);
}

/// Releases what the current request has reserved, so that it can build another response. Returns the size
/// of the last reservation that failed, or 0.
pub(super) fn reset_account() -> usize {
    with_account(|account| std::mem::take(account).rejected_bytes).unwrap_or(0)
}

impl ColoniesState {
    /// Reserves memory for `parts` attributes, nodes or edges, each of which is many times larger than its
    /// stored form. Yields to other tasks first if there are many.
    pub(super) async fn reserve_parts(&self, parts: usize) -> Result<(), BudgetExceeded> {
        if parts > PARTS_BEFORE_YIELD {
            tokio::task::yield_now().await;
        }
        self.reserve_bytes(parts * PART_BYTES)
    }

    /// Reserves memory for bodies that are about to be loaded and included in the response.
    pub(super) fn reserve_bodies<'a>(
        &self,
        locations: impl IntoIterator<Item = &'a BodyLocation>,
    ) -> Result<(), BudgetExceeded> {
        self.reserve_bytes(locations.into_iter().map(|body| body.len as usize * COPIES_PER_BODY).sum())
    }

    /// Reserves `additional_bytes` more for the response. Does nothing outside of [`with_accounting`].
    pub(super) fn reserve_bytes(&self, additional_bytes: usize) -> Result<(), BudgetExceeded> {
        self.reserve_ahead(additional_bytes)?;
        with_account(|account| account.used_bytes += additional_bytes);
        Ok(())
    }

    /// Ensures that later reservations of up to `expected_bytes` in total will succeed.
    pub(super) fn reserve_ahead(&self, expected_bytes: usize) -> Result<(), BudgetExceeded> {
        let grow = |account: &mut ResponseAccount| {
            let bytes = account.used_bytes + expected_bytes;
            if bytes > account.reserved_bytes {
                (account.reservation, account.reserved_bytes) = (None, 0);
                let reservation = self.response_budget.reserve(bytes);
                account.reservation = Some(reservation.inspect_err(|_| account.rejected_bytes = bytes)?);
                account.reserved_bytes = bytes;
            }
            Ok(())
        };
        with_account(grow).unwrap_or(Ok(()))
    }

    /// Exchanges the current request's reservation for one that lasts as long as `response`.
    pub(super) fn hand_over_reservation(&self, response: String) -> Result<Bytes, ColoniesError> {
        self.reserve_ahead(
            response.len().saturating_sub(with_account(|account| account.used_bytes).unwrap_or(0)),
        )?;
        let held = with_account(|account| {
            (account.used_bytes, account.reserved_bytes) = (0, 0);
            account.reservation.take()
        });
        // The larger reservation is retained if the exact one does not fit beside it.
        let reservation =
            self.response_budget.reserve(response.len()).or_else(|error| held.flatten().ok_or(error))?;
        Ok(reservation.attach_to(response.into()))
    }
}
