//! The allocation of object numbers.
//!
//! Clients and the history remember IDs that the cluster can lose, when it is restored from a backup or
//! recovered from a lagging member. A plain counter would then reuse those IDs for different objects. Numbers
//! therefore follow the wall clock, which will have advanced in the meantime.
//!
//! Invariant: numbers only increase, even if the clock goes backward.

use quorate_ids::WallTime;

use super::apply_context::ApplyContext;
use super::ids::ObjectNumber;

/// Allows about 61,000 objects per second. At a higher rate the numbers run ahead of the clock until it
/// catches up.
const NANOS_PER_NUMBER: u64 = 1 << 14;

/// Returns a lower bound: every object created at `time` has a greater number.
#[must_use]
pub fn number_at(time: WallTime) -> ObjectNumber {
    ObjectNumber(time.0 / NANOS_PER_NUMBER)
}

pub(super) fn next_number(context: &mut ApplyContext<'_>) -> ObjectNumber {
    context.meta.last_number = context.meta.last_number.max(number_at(context.timestamps.wall_time).0);
    context.meta.last_number += 1;
    ObjectNumber(context.meta.last_number)
}
