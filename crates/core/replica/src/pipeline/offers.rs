//! Tracks, on the leader, the snapshots offered to followers.
//!
//! A leader sends a follower nothing else until it learns the outcome of the offer, but that report can be
//! lost: the follower may crash while fetching, or the connection may break. Invariant: a follower that shows
//! no fetch activity for [`SILENCE_NANOS_MAX`] is offered a snapshot again.

use std::collections::BTreeMap;

use quorate_ids::{MemberId, Monotonic};

/// The inactivity timeout. It is more than twice the time after which a receiver requests a missing chunk
/// again.
const SILENCE_NANOS_MAX: u64 = 5_000_000_000;

/// The time of the last activity of each follower with an open snapshot offer.
#[derive(Debug, Default)]
pub struct SnapshotOffers {
    last_activity: BTreeMap<MemberId, Monotonic>,
}

impl SnapshotOffers {
    /// Records that `member` requested part of the snapshot.
    pub fn record_activity(&mut self, member: MemberId, now: Monotonic) {
        if let Some(last) = self.last_activity.get_mut(&member) {
            *last = now;
        }
    }

    /// Returns those followers in `open` that have been inactive for too long. Call it periodically.
    pub fn take_timed_out(&mut self, open: impl Iterator<Item = MemberId>, now: Monotonic) -> Vec<MemberId> {
        let before = std::mem::take(&mut self.last_activity);
        let mut timed_out = Vec::new();
        for member in open {
            let last = before.get(&member).copied().unwrap_or(now);
            if now.since(last) > SILENCE_NANOS_MAX {
                timed_out.push(member);
            } else {
                self.last_activity.insert(member, last);
            }
        }
        timed_out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_fetches_keeps_its_offer_and_a_silent_one_gets_another() {
        let (fetching, silent) = (MemberId(1), MemberId(2));
        let mut offers = SnapshotOffers::default();
        let at = |seconds: u64| Monotonic(seconds * 1_000_000_000);
        for second in 0..=5 {
            assert!(offers.take_timed_out([fetching, silent].into_iter(), at(second)).is_empty());
            offers.record_activity(fetching, at(second));
        }
        assert_eq!(offers.take_timed_out([fetching, silent].into_iter(), at(6)), [silent]);
        assert!(
            offers.take_timed_out([fetching, silent].into_iter(), at(7)).is_empty(),
            "the timeout restarts with the next offer"
        );
    }
}
