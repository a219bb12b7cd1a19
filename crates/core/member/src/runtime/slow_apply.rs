//! Detects commands that are slow to apply.

use std::time::{Duration, Instant};

use quorate_ids::LogIndex;

/// A timer that measures each command from its first iteration of the apply stage to its last, and logs the
/// slow ones.
#[derive(Debug)]
pub struct SlowApplyDetector {
    limit: Option<Duration>,
    /// The time at which the unfinished command started.
    since: Option<Instant>,
}

impl SlowApplyDetector {
    #[must_use]
    pub fn new(limit: Option<Duration>) -> Self {
        Self { limit, since: None }
    }

    /// Records an iteration from `started` to `ended` that advanced the applied index from `before` to
    /// `after`. `is_applying` is true if a command is still in progress. Returns the duration of the finished
    /// commands if it exceeds the limit.
    pub fn record_iteration(
        &mut self,
        (started, ended): (Instant, Instant),
        (before, after): (LogIndex, LogIndex),
        is_applying: bool,
    ) -> Option<Duration> {
        let since = self.since.take().unwrap_or(started);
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
    fn command_spanning_several_iterations_is_measured_once() {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let indexes = |before, after| (LogIndex(before), LogIndex(after));
        let mut slow = SlowApplyDetector::new(Some(Duration::from_millis(100)));
        assert_eq!(slow.record_iteration((at(0), at(100)), indexes(1, 2), false), None);
        assert_eq!(slow.record_iteration((at(200), at(260)), indexes(2, 2), true), None);
        let took = slow.record_iteration((at(270), at(310)), indexes(2, 3), false);
        assert_eq!(took, Some(Duration::from_millis(110)));
        // No command was in progress in between.
        assert_eq!(slow.record_iteration((at(900), at(910)), indexes(3, 3), false), None);
        assert_eq!(slow.record_iteration((at(2000), at(2010)), indexes(3, 4), false), None);
        assert_eq!(
            SlowApplyDetector::new(None).record_iteration((at(0), at(9999)), indexes(1, 2), false),
            None
        );
    }
}
