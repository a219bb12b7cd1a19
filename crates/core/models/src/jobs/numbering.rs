//! Which number a new thing gets.
//!
//! Clients and the history remember ids that a cluster may lose: it is restored from a backup, or goes on with a member that
//! lagged. A count would give those ids out again, to other things. So numbers keep up with the wall clock, which has moved on by
//! then. Invariant: numbers only grow, whatever the clock does.

use quorate_ids::WallTime;
use quorate_store::Tables;

use super::ids::Number;
use super::reply::Reply;
use super::tables::JOBS_NUMBERING;
use super::turn::{Done, Turn};

/// The clock leaves room for some 61,000 things a second. Where more are made, it has to catch up with them first.
const NANOS_PER_NUMBER: u64 = 1 << 14;

/// Whether numbers keep up with the clock. Until then they are counted, as older programs do.
#[must_use]
pub fn numbers_by_time(tables: &Tables) -> bool {
    tables.len(JOBS_NUMBERING) > 0
}

/// What is made at this time has a greater number, where numbers keep up with the clock.
#[must_use]
pub fn number_at(time: WallTime) -> Number {
    Number(time.0 / NANOS_PER_NUMBER)
}

impl Turn<'_> {
    pub(super) fn number_by_time(&mut self) -> Done {
        self.tables.put(JOBS_NUMBERING, b"", b"", None);
        Ok(Reply::Done)
    }

    pub fn next_number(&mut self) -> Number {
        if numbers_by_time(self.tables) {
            self.meta.next = self.meta.next.max(number_at(self.stamps.wall_time).0);
        }
        self.meta.next += 1;
        Number(self.meta.next)
    }
}
