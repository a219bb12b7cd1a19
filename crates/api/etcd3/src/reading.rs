//! Runs the sliced reads of the keys model on a network thread, within the response memory budget.
//!
//! Invariants:
//!
//! - A read's results are reserved after every slice, and the values of its response before they are loaded.
//! - A read never waits for memory while it holds any. If other responses occupy the budget, it drops its
//!   results, waits, and starts over. Reads therefore cannot deadlock on the budget.

use std::time::{Duration, Instant};

use quorate_models::keys::{
    KeysError, RANGE_SLICE_KEYS, ReadStep, SlicedRead, current_revision, unreadable_error,
};
use quorate_net::listener::{BudgetExceeded, MemoryReservation};
use quorate_store::Tables;

use super::access::CallContext;
use super::errors::{Code, Status, applied_but_over_budget};
use super::yielder::Yielder;

/// How often a read of the current revision starts over because that revision was compacted while it ran.
const COMPACTION_RESTARTS_MAX: usize = 4;
/// The interval at which a read checks whether enough of the budget is free.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The output of a read, and the memory that is reserved for it and its response.
pub(super) struct Reserved<T> {
    pub output: T,
    pub reservation: MemoryReservation,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Budget(#[from] BudgetExceeded),
}

impl ReadError {
    /// Returns the status for a failure to read the response of a command that has been applied.
    pub(super) fn after_apply(self) -> Status {
        match self {
            Self::Budget(error) => applied_but_over_budget(error),
            Self::Keys(error) => Status::with(
                Code::Unknown,
                format!("etcdserver: the change was applied, but its response cannot be read: {error}"),
            ),
        }
    }
}

impl From<ReadError> for Status {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Keys(error) => error.into(),
            ReadError::Budget(error) => error.into(),
        }
    }
}

impl CallContext<'_> {
    /// Runs the read that `start` creates, yielding to other tasks between its slices. `response_bytes`
    /// returns the memory that the response will need, given the output and the memory of the output.
    pub(super) async fn read_within_budget<R: SlicedRead>(
        &self,
        start: impl Fn(&Tables) -> Result<R, KeysError>,
        response_bytes: impl Fn(&R::Output, usize) -> usize,
    ) -> Result<Reserved<R::Output>, ReadError> {
        let deadline = Instant::now() + self.shared.config.request_timeout;
        let mut reservation = self.shared.response_budget.reserve(0)?;
        let mut compaction_restarts = 0;
        loop {
            let started_at = current_revision(&self.handle().store().read());
            match self.read_once(&start, &response_bytes, &mut reservation).await {
                Ok(output) => return Ok(Reserved { output, reservation }),
                Err(ReadError::Keys(KeysError::Compacted { requested, .. }))
                    if requested >= started_at && compaction_restarts < COMPACTION_RESTARTS_MAX =>
                {
                    compaction_restarts += 1;
                }
                Err(ReadError::Budget(error)) if error.bytes <= error.bytes_max => {
                    drop(reservation);
                    reservation = self.wait_for_budget(error, deadline).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn read_once<R: SlicedRead>(
        &self,
        start: &impl Fn(&Tables) -> Result<R, KeysError>,
        response_bytes: &impl Fn(&R::Output, usize) -> usize,
        reservation: &mut MemoryReservation,
    ) -> Result<R::Output, ReadError> {
        let (store, budget) = (self.handle().store(), &self.shared.response_budget);
        let (mut read, mut step) = {
            let tables = store.read();
            let mut read = start(&tables)?;
            let step = read.step(&tables, RANGE_SLICE_KEYS)?;
            (read, step)
        };
        let mut yielder = Yielder::new();
        loop {
            let needed = match step {
                ReadStep::Done(output) => {
                    budget.resize(reservation, response_bytes(&output, read.held_bytes()))?;
                    return Ok(output);
                }
                ReadStep::More => Vec::new(),
                ReadStep::NeedBodies(locations) => locations,
            };
            budget.grow(reservation, read.held_bytes())?;
            for location in needed {
                let body = self.handle().load(location).await.map_err(unreadable_error)?;
                read.loaded(location, body);
            }
            yielder.yield_now().await;
            step = read.step(&store.read(), RANGE_SLICE_KEYS)?;
        }
    }

    /// Waits for more memory than a read was denied, so that it gets further when it starts over.
    async fn wait_for_budget(
        &self,
        denied: BudgetExceeded,
        deadline: Instant,
    ) -> Result<MemoryReservation, BudgetExceeded> {
        let bytes = denied.bytes + denied.bytes.min((denied.bytes_max - denied.bytes) / 2);
        while Instant::now() < deadline {
            tokio::time::sleep(BUDGET_POLL_INTERVAL).await;
            if let Ok(reservation) = self.shared.response_budget.reserve(bytes) {
                return Ok(reservation);
            }
        }
        Err(denied)
    }
}
