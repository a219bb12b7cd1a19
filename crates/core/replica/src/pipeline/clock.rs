//! The timestamps that a leader assigns to entries: cluster time and wall time.
//!
//! Invariants:
//! - Neither timestamp ever decreases along the log.
//! - Cluster time pauses while there is no leader and otherwise follows the leader's monotonic clock, so a
//!   fast or jumping wall clock does not affect it.
//! - Timestamps of entries that were overwritten are ignored. A partitioned leader's clock keeps running
//!   while the others' is paused; resuming from it later would prematurely expire what they have written
//!   since.

use quorate_ids::{ClusterTime, Monotonic, Term, WallTime};

use super::CurrentTime;

/// Assigns timestamps to a leader's entries.
#[derive(Debug)]
pub struct TimestampAllocator {
    /// The highest timestamps of committed entries.
    committed: (ClusterTime, WallTime),
    wall_time: WallTime,
    /// The term being led, the cluster time at which it began, and the monotonic time of that point.
    lead_from: Option<(Term, ClusterTime, Monotonic)>,
}

impl TimestampAllocator {
    /// Starts from the highest timestamps in the store.
    #[must_use]
    pub fn new(cluster_time: ClusterTime, wall_time: WallTime) -> Self {
        Self { committed: (cluster_time, wall_time), wall_time, lead_from: None }
    }

    /// Records that an entry with these timestamps was committed.
    pub fn committed(&mut self, cluster_time: ClusterTime, wall_time: WallTime) {
        self.committed = (self.committed.0.max(cluster_time), self.committed.1.max(wall_time));
    }

    /// Starts leading `term`, unless that has already happened. Cluster time continues from the highest
    /// timestamp in the log, which `last` returns from the last entry that has one.
    pub fn begin_term(
        &mut self,
        term: Term,
        now: CurrentTime,
        last: impl FnOnce() -> Option<(ClusterTime, WallTime)>,
    ) {
        if self.lead_from.is_some_and(|(led, _, _)| led == term) {
            return;
        }
        assert!(self.lead_from.is_none_or(|(led, _, _)| led < term), "the term must not decrease");
        let (cluster_time, wall_time) = last().unwrap_or_default();
        self.wall_time = self.committed.1.max(wall_time);
        self.lead_from = Some((term, self.committed.0.max(cluster_time), now.monotonic));
    }

    /// Returns the timestamps for an entry that the leader proposes at `now`.
    pub fn allocate(&mut self, now: CurrentTime) -> (ClusterTime, WallTime) {
        let (_, base, since) = self.lead_from.expect("only a leader assigns timestamps");
        let cluster_time = ClusterTime(base.0.saturating_add(now.monotonic.since(since)));
        self.wall_time = self.wall_time.max(now.wall);
        (cluster_time, self.wall_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic: u64, wall: u64) -> CurrentTime {
        CurrentTime { monotonic: Monotonic(monotonic), wall: WallTime(wall) }
    }

    #[test]
    fn new_leader_continues_from_highest_timestamp_with_own_clock() {
        let mut allocator = TimestampAllocator::new(ClusterTime(100), WallTime(5));
        allocator.committed(ClusterTime(120), WallTime(7));
        allocator.begin_term(Term(1), at(1_000, 9), || Some((ClusterTime(150), WallTime(9))));
        assert_eq!(allocator.allocate(at(1_030, 12)), (ClusterTime(180), WallTime(12)));
    }

    /// The old leader's clock advanced by 900 while the others had no leader. Their later writes must not age
    /// by that much.
    #[test]
    fn partitioned_leader_does_not_resume_overwritten_time() {
        let mut allocator = TimestampAllocator::new(ClusterTime(100), WallTime(5));
        allocator.begin_term(Term(1), at(0, 9), || None);
        assert_eq!(allocator.allocate(at(900, 9)).0, ClusterTime(1_000));
        // That entry was overwritten by one from another leader.
        allocator.committed(ClusterTime(150), WallTime(9));
        allocator.begin_term(Term(3), at(2_000, 9), || Some((ClusterTime(160), WallTime(9))));
        assert_eq!(allocator.allocate(at(2_010, 9)).0, ClusterTime(170));
    }

    #[test]
    fn backward_wall_clock_jump_does_not_affect_timestamps() {
        let mut allocator = TimestampAllocator::new(ClusterTime(0), WallTime(0));
        allocator.begin_term(Term(1), at(0, 50), || None);
        assert_eq!(allocator.allocate(at(1, 50)), (ClusterTime(1), WallTime(50)));
        assert_eq!(allocator.allocate(at(2, 10)), (ClusterTime(2), WallTime(50)));
    }
}
