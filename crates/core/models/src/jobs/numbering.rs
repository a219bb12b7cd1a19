//! Which number a new thing gets.
//!
//! Clients and the history remember ids that a cluster may lose: it is restored from a backup, or goes on with a member that
//! lagged. A count would give those ids out again, to other things. So numbers keep up with the wall clock, which has moved on by
//! then. Invariant: numbers only grow, whatever the clock does.

use quorate_ids::WallTime;

use super::ids::Number;
use super::turn::ApplyContext;

/// The clock leaves room for some 61,000 things a second. Where more are made, it has to catch up with them first.
const NANOS_PER_NUMBER: u64 = 1 << 14;

/// What is made at this time has a greater number.
#[must_use]
pub fn number_at(time: WallTime) -> Number {
    Number(time.0 / NANOS_PER_NUMBER)
}

pub(super) fn next_number(context: &mut ApplyContext<'_>) -> Number {
    context.meta.next = context.meta.next.max(number_at(context.stamps.wall_time).0);
    context.meta.next += 1;
    Number(context.meta.next)
}
