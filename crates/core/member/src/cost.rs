//! The cost of applying a command, by which the client APIs share the apply stage between their clients.
//!
//! The cost is derived from the work that the store meters. Unlike elapsed time, it is known for each command
//! of a batch, and it does not depend on the load of the machine.

use quorate_replica::{AppliedResult, ProposalResult};
use quorate_store::Work;

/// The weights are about the ratios of the work budget's limits, so each limit has a similar cost.
const COST_PER_ROW_WRITTEN: u64 = 3;
const BYTES_PER_COST_UNIT: u64 = 128;

/// The result of a command and the cost of applying it.
pub struct MeteredResult<R = ProposalResult> {
    pub applied: AppliedResult<R>,
    /// The work of the command, as the equivalent number of rows read.
    pub cost: u64,
}

pub(crate) fn cost_of(work: Work) -> u64 {
    work.rows_read
        + work.rows_written * COST_PER_ROW_WRITTEN
        + (work.bytes_read + work.bytes_written) / BYTES_PER_COST_UNIT
}
