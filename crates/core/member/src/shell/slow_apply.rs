//! Notices what takes long to apply.

use std::time::{Duration, Instant};

use quorate_ids::LogIndex;

/// Measures each command from its first turn of the apply stage to its last, and logs those that took long.
#[derive(Debug)]
pub struct SlowApply {
    limit: Option<Duration>,
    /// When the command was begun that is not done yet.
    since: Option<Instant>,
}

impl SlowApply {
    #[must_use]
    pub fn new(limit: Option<Duration>) -> Self {
        Self { limit, since: None }
    }

    /// The stage had a turn from `begun` to `ended`, which took it from entry `before` to `after`; `is_applying` one now.
    /// Returns how long what it finished took, where that is too long.
    pub fn turn(
        &mut self,
        (begun, ended): (Instant, Instant),
        (before, after): (LogIndex, LogIndex),
        is_applying: bool,
    ) -> Option<Duration> {
        let since = self.since.take().unwrap_or(begun);
        if after == before {
            self.since = is_applying.then_some(since);
            return None;
        }
        self.since = is_applying.then_some(ended);
        let took = ended.duration_since(since);
        let limit = self.limit?;
        if took <= limit {
            return None;
        }
        tracing::warn!(
            ?took,
            expected = ?limit,
            first = before.0 + 1,
            last = after.0,
            "apply request took too long (log entries first to last)"
        );
        Some(took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_of_several_turns_counts_as_one() {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let indexes = |before, after| (LogIndex(before), LogIndex(after));
        let mut slow = SlowApply::new(Some(Duration::from_millis(100)));
        assert_eq!(slow.turn((at(0), at(100)), indexes(1, 2), false), None);
        assert_eq!(slow.turn((at(200), at(260)), indexes(2, 2), true), None);
        let took = slow.turn((at(270), at(310)), indexes(2, 3), false);
        assert_eq!(took, Some(Duration::from_millis(110)));
        // Nothing was under way in between.
        assert_eq!(slow.turn((at(900), at(910)), indexes(3, 3), false), None);
        assert_eq!(slow.turn((at(2000), at(2010)), indexes(3, 4), false), None);
        assert_eq!(SlowApply::new(None).turn((at(0), at(9999)), indexes(1, 2), false), None);
    }
}
