//! Continuous detection of diverged members.
//!
//! At every multiple of [`COMPARE_EVERY`] in the log, and at the first entry of each second, each member sends
//! the others a hash of its tables and of all commands that it has applied.
//!
//! Invariants: only hashes of the same index are compared; a member whose hash differs from one that a
//! majority of voters shares has diverged and must stop serving; memory use is bounded.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quorate_ids::{ClusterTime, LogIndex, MemberId};

/// Hashes are compared at log indexes that are multiples of this.
pub const COMPARE_EVERY: u64 = 1024;
/// The number of indexes for which hashes are retained. A member that lags by more is compared once it
/// catches up.
const INDEXES_MAX: usize = 64;

/// A quiet cluster may take days to reach the next multiple, so hashes are also compared once in this period.
const COMPARE_PERIOD_NANOS: u64 = 1_000_000_000;

/// Returns whether to compare hashes after the entry at `index`, which advanced cluster time by `elapsed`. A
/// member that has further entries waiting leaves out the periodic comparison, so that a replay sends few hashes.
pub(super) fn is_compared(index: LogIndex, elapsed: Range<ClusterTime>, is_latest: bool) -> bool {
    let starts_period = elapsed.start.0 / COMPARE_PERIOD_NANOS != elapsed.end.0 / COMPARE_PERIOD_NANOS;
    index.0.is_multiple_of(COMPARE_EVERY) || (starts_period && is_latest)
}

/// A divergence that a comparison detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// A majority of voters agrees on a hash that differs from this member's.
    Local { index: LogIndex },
    /// `member` and this member have different hashes.
    Peer { index: LogIndex, member: MemberId },
}

/// Compares this member's hashes with those of its peers.
#[derive(Debug, Default)]
pub struct DivergenceDetector {
    reported: VecDeque<(LogIndex, BTreeMap<MemberId, u64>)>,
}

impl DivergenceDetector {
    /// Records the hash of `member` at `index`, and compares it with the others.
    pub fn record(
        &mut self,
        index: LogIndex,
        member: MemberId,
        hash: u64,
        local_id: MemberId,
        voters: &[MemberId],
    ) -> Option<Divergence> {
        let position = self.reported.partition_point(|(known_index, _)| *known_index < index);
        if self.reported.get(position).is_none_or(|(known_index, _)| *known_index != index) {
            if self.reported.len() >= INDEXES_MAX {
                if position == 0 {
                    return None;
                }
                self.reported.pop_front();
                return self.record(index, member, hash, local_id, voters);
            }
            self.reported.insert(position, (index, BTreeMap::new()));
        }
        let hashes = &mut self.reported[position].1;
        hashes.insert(member, hash);
        let local_hash = *hashes.get(&local_id)?;
        let majority = voters.len() / 2 + 1;
        let shared_by = |hash: u64| voters.iter().filter(|voter| hashes.get(voter) == Some(&hash)).count();
        if hashes.values().any(|peer_hash| *peer_hash != local_hash && shared_by(*peer_hash) >= majority) {
            return Some(Divergence::Local { index });
        }
        (member != local_id && hash != local_hash).then_some(Divergence::Peer { index, member })
    }

    /// Discards all hashes, because a snapshot has replaced the tables.
    pub fn clear(&mut self) {
        self.reported.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

    fn record(detector: &mut DivergenceDetector, index: u64, member: u64, hash: u64) -> Option<Divergence> {
        detector.record(LogIndex(index), MemberId(member), hash, MemberId(1), &VOTERS)
    }

    #[test]
    fn quiet_cluster_compares_hashes_at_the_first_entry_of_each_second() {
        let millis = |start: u64, end: u64| ClusterTime(start * 1_000_000)..ClusterTime(end * 1_000_000);
        assert!(is_compared(LogIndex(35), millis(900, 1100), true));
        assert!(!is_compared(LogIndex(36), millis(1100, 1900), true));
        assert!(!is_compared(LogIndex(35), millis(900, 1100), false), "a replay must not flood the peers");
        assert!(is_compared(LogIndex(COMPARE_EVERY), millis(1100, 1100), false));
    }

    #[test]
    fn equal_hashes_report_nothing_in_any_order() {
        let mut detector = DivergenceDetector::default();
        for (index, member) in [(1024, 2), (1024, 3), (2048, 3), (1024, 1), (2048, 1), (2048, 2)] {
            assert_eq!(record(&mut detector, index, member, index), None);
        }
    }

    #[test]
    fn member_contradicted_by_majority_has_diverged() {
        let mut detector = DivergenceDetector::default();
        assert_eq!(record(&mut detector, 1024, 1, 7), None);
        let other = Divergence::Peer { index: LogIndex(1024), member: MemberId(2) };
        assert_eq!(record(&mut detector, 1024, 2, 8), Some(other));
        assert_eq!(record(&mut detector, 1024, 3, 8), Some(Divergence::Local { index: LogIndex(1024) }));
    }

    #[test]
    fn diverged_peer_is_reported_and_local_member_continues() {
        let mut detector = DivergenceDetector::default();
        assert_eq!(record(&mut detector, 1024, 3, 9), None);
        assert_eq!(record(&mut detector, 1024, 2, 8), None);
        assert_eq!(record(&mut detector, 1024, 1, 8), None);
        let other = Divergence::Peer { index: LogIndex(1024), member: MemberId(3) };
        assert_eq!(record(&mut detector, 1024, 3, 9), Some(other));
    }

    #[test]
    fn history_is_bounded_and_keeps_newest() {
        let mut detector = DivergenceDetector::default();
        for round in 1..1000 {
            record(&mut detector, round * COMPARE_EVERY, 2, round);
        }
        assert_eq!(detector.reported.len(), INDEXES_MAX);
        assert_eq!(record(&mut detector, 999 * COMPARE_EVERY, 3, 999), None);
        assert_eq!(
            record(&mut detector, 999 * COMPARE_EVERY, 1, 1),
            Some(Divergence::Local { index: LogIndex(999 * COMPARE_EVERY) })
        );
    }
}
