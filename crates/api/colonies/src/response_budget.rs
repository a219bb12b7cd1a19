//! The memory budget for responses to read requests, shared by all clients.
//!
//! Invariant: a read reserves memory before it loads data, and its response stays counted until the client
//! has received it. A write is never rejected because of its response, since it has already taken effect by
//! then.

use std::cell::RefCell;

use quorate_net::listener::{BudgetExceeded, MemoryReservation};

use super::ColoniesState;
use super::error::ColoniesError;

pub(super) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The approximate size of one attribute, node or edge with its IDs, as an object plus its JSON.
const PART_BYTES: usize = 768;
const PARTS_BEFORE_YIELD: usize = 100;

tokio::task_local! {
    /// The number of bytes that the current request has loaded, and their reservation.
    static LOADED: RefCell<(usize, Option<MemoryReservation>)>;
}

impl From<BudgetExceeded> for ColoniesError {
    fn from(error: BudgetExceeded) -> Self {
        Self::new(503, error.to_string())
    }
}

/// Runs `call`, counting everything that it loads toward its response.
pub(super) async fn with_accounting<T>(call: impl Future<Output = T>) -> T {
    LOADED.scope(RefCell::default(), call).await
}

impl ColoniesState {
    /// Reserves memory for `parts` attributes, nodes or edges, each of which is many times larger than its
    /// stored form. Yields to other tasks first if there are many.
    pub(super) async fn reserve_parts(&self, parts: usize) -> Result<(), BudgetExceeded> {
        if parts > PARTS_BEFORE_YIELD {
            tokio::task::yield_now().await;
        }
        self.reserve_loaded(parts * PART_BYTES)
    }

    /// Reserves memory for `additional_bytes` bytes that are about to be loaded. Does nothing outside of
    /// [`with_accounting`].
    pub(super) fn reserve_loaded(&self, additional_bytes: usize) -> Result<(), BudgetExceeded> {
        let count = |loaded: &RefCell<(usize, Option<MemoryReservation>)>| {
            let bytes = loaded.take().0 + additional_bytes;
            loaded.replace((bytes, Some(self.response_budget.reserve(bytes)?)));
            Ok(())
        };
        LOADED.try_with(count).unwrap_or(Ok(()))
    }
}
