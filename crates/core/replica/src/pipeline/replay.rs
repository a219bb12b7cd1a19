//! Decides when a restarted member may serve serializable reads again.
//!
//! Everything that an earlier run applied and served was in its durable log. The log does not record exactly
//! how much of it was committed, because the commit index is written only with the next batch. The member
//! therefore serves nothing until it has applied as many entries as the log held at startup. Entries that a
//! leader overwrites in the meantime were never committed, and so were never served.
//!
//! A member without a leader cannot learn whether the remaining entries are committed. After a timeout it
//! serves the state up to its stored commit index, which may lack the last batches that it served before.
//! This lets the last surviving member keep serving reads.

use quorate_ids::{LogIndex, Monotonic};

use crate::mutants::planted;
use crate::opening::BOOTSTRAP_INDEX;

/// The number of election timeouts without a leader after which a member serves the state that it has.
const LEADERLESS_ELECTION_TIMEOUTS: u64 = 10;

/// Tracks the index that a restarted member must apply before it serves serializable reads.
#[derive(Debug)]
pub(crate) struct ReplayTracker {
    /// The highest index that an earlier run may have served.
    served_max: LogIndex,
    /// The commit index stored in the log at startup.
    committed: LogIndex,
    /// The time since which no leader has been known.
    leaderless_since: Monotonic,
    timeout_nanos: u64,
    done: bool,
}

impl ReplayTracker {
    /// Starts tracking a log that ends at `last` and is known to be committed up to `committed`. A joining
    /// member has no state to serve yet.
    pub(crate) fn new(
        last: LogIndex,
        committed: LogIndex,
        election_timeout_nanos: u64,
        now: Monotonic,
    ) -> Self {
        Self {
            served_max: last.max(BOOTSTRAP_INDEX),
            committed: committed.max(BOOTSTRAP_INDEX),
            leaderless_since: now,
            timeout_nanos: LEADERLESS_ELECTION_TIMEOUTS * election_timeout_nanos,
            done: false,
        }
    }

    /// Records that the log was overwritten from index `first` on.
    pub(crate) fn on_log_overwritten(&mut self, first: LogIndex) {
        assert!(first > LogIndex::ZERO, "entry indexes start at 1");
        self.served_max = self.served_max.min(LogIndex(first.0 - 1));
    }

    /// Records that a snapshot replaced the log. If it covers less than the log held, the two were in
    /// conflict.
    pub(crate) fn on_snapshot_installed(&mut self, point: LogIndex) {
        self.served_max = self.served_max.min(point);
    }

    /// Returns whether the state being served may be older than what an earlier run served.
    pub(crate) fn may_be_stale(&self, applied: LogIndex) -> bool {
        self.done && applied < self.served_max
    }

    /// Returns whether replay is complete: everything that an earlier run may have served is applied, or the
    /// leaderless timeout has elapsed.
    pub(crate) fn is_done(&mut self, applied: LogIndex, has_leader: bool, now: Monotonic) -> bool {
        if has_leader {
            self.leaderless_since = now;
        }
        let has_timed_out =
            now.since(self.leaderless_since) >= self.timeout_nanos && applied >= self.committed;
        self.done |= applied >= self.served_max || has_timed_out || planted!(ServeBeforeReplay);
        self.done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: u64 = 100;
    const DEADLINE: Monotonic = Monotonic(LEADERLESS_ELECTION_TIMEOUTS * TIMEOUT);

    fn started() -> ReplayTracker {
        ReplayTracker::new(LogIndex(20), LogIndex(10), TIMEOUT, Monotonic(0))
    }

    #[test]
    fn with_leader_replay_waits_for_entire_log() {
        let mut replay = started();
        assert!(!replay.is_done(LogIndex(19), true, DEADLINE));
        assert!(replay.is_done(LogIndex(20), true, DEADLINE));
    }

    #[test]
    fn replay_does_not_wait_for_overwritten_entries() {
        let mut replay = started();
        replay.on_log_overwritten(LogIndex(15));
        replay.on_log_overwritten(LogIndex(18));
        assert!(!replay.is_done(LogIndex(13), true, Monotonic(1)));
        assert!(replay.is_done(LogIndex(14), true, Monotonic(1)));
        let mut replay = started();
        replay.on_snapshot_installed(LogIndex(12));
        assert!(replay.is_done(LogIndex(12), true, Monotonic(1)));
    }

    #[test]
    fn without_leader_committed_state_is_served_after_timeout() {
        let mut replay = started();
        let before = Monotonic(DEADLINE.0 - 1);
        assert!(!replay.is_done(LogIndex(10), false, before));
        assert!(!replay.is_done(LogIndex(9), false, DEADLINE));
        assert!(!replay.may_be_stale(LogIndex(10)), "no reads are served yet");
        assert!(replay.is_done(LogIndex(10), false, DEADLINE));
        assert!(replay.may_be_stale(LogIndex(10)) && !replay.may_be_stale(LogIndex(20)));
        let mut replay = started();
        assert!(!replay.is_done(LogIndex(10), true, before));
        assert!(!replay.is_done(LogIndex(10), false, DEADLINE), "a leader was known recently");
        assert!(replay.is_done(LogIndex(10), false, DEADLINE.plus(before.0)));
    }

    #[test]
    fn initial_member_serves_immediately_and_joining_member_waits() {
        let initial_member = &mut ReplayTracker::new(BOOTSTRAP_INDEX, BOOTSTRAP_INDEX, TIMEOUT, Monotonic(0));
        assert!(initial_member.is_done(BOOTSTRAP_INDEX, false, Monotonic(0)));
        let joining_member = &mut ReplayTracker::new(LogIndex::ZERO, LogIndex::ZERO, TIMEOUT, Monotonic(0));
        assert!(!joining_member.is_done(LogIndex::ZERO, false, DEADLINE));
        assert!(joining_member.is_done(LogIndex(7), true, DEADLINE));
    }
}
