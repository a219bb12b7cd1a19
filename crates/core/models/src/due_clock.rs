//! When something that has a deadline is due, as the leader sees it: pure, driven by its caller's monotonic clock.
//!
//! Invariants: a deadline is a fixed point of cluster time; what decides is the cluster time that the expiry's own entry
//! carries, so a clock here that runs ahead ends nothing early. One expiry is on its way at a time; nothing here is
//! replicated, and a new leader starts one anew.

use quorate_ids::{ClusterTime, Monotonic};

/// Cluster time as the leader of one term knows it, and whether an expiry is on its way.
#[derive(Clone, Copy, Debug, Default)]
pub struct DueClock {
    /// A cluster time, and the moment at which it was at least that late. `None`: the term has no entry yet.
    known: Option<(ClusterTime, Monotonic)>,
    proposed: bool,
}

impl DueClock {
    /// An entry of the led term is applied, and the greatest stamp so far is `time`.
    pub fn stamped(&mut self, time: ClusterTime, now: Monotonic) {
        if self.known.is_none() || self.time(now).is_some_and(|estimate| time > estimate) {
            self.known = Some((time, now));
        }
    }

    /// An expiry of the led term was applied at `time`.
    pub fn ended(&mut self, time: ClusterTime, now: Monotonic) {
        self.proposed = false;
        // Whatever is still there is due later than this: no estimate may say otherwise, or it would be proposed again and
        // again.
        self.known = Some((time, now));
    }

    /// Cluster time, as far as it is known.
    fn time(&self, now: Monotonic) -> Option<ClusterTime> {
        self.known.map(|(time, at)| ClusterTime(time.0.saturating_add(now.since(at))))
    }

    /// The led term has an entry.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.known.is_some()
    }

    /// When what ends at `deadline` is due; `None`: an expiry is on its way.
    #[must_use]
    pub fn due_at(&self, deadline: ClusterTime) -> Option<Monotonic> {
        let (time, at) = self.known.filter(|_| !self.proposed)?;
        Some(at.plus(deadline.0.saturating_sub(time.0)))
    }

    /// True where what ends at `deadline` ran out by `now`: the caller proposes its expiry, and says [`Self::ended`] once that
    /// is applied.
    pub fn is_due(&mut self, deadline: ClusterTime, now: Monotonic) -> bool {
        let is_due = self.due_at(deadline).is_some_and(|due| due <= now);
        self.proposed |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_due_before_the_terms_first_entry_and_one_expiry_is_on_its_way_at_a_time() {
        let mut clock = DueClock::default();
        assert_eq!(clock.due_at(ClusterTime(1)), None);
        clock.stamped(ClusterTime(1_000), Monotonic(50));
        assert_eq!(clock.due_at(ClusterTime(1_300)), Some(Monotonic(350)));
        assert!(!clock.is_due(ClusterTime(1_300), Monotonic(349)));
        assert!(clock.is_due(ClusterTime(1_300), Monotonic(350)));
        assert!(!clock.is_due(ClusterTime(1_300), Monotonic(900)), "one is on its way");
    }

    #[test]
    fn an_expiry_that_came_too_early_is_proposed_again_when_the_node_is_due() {
        let mut clock = DueClock::default();
        clock.stamped(ClusterTime(1_000), Monotonic(0));
        assert!(clock.is_due(ClusterTime(1_010), Monotonic(10)));
        clock.ended(ClusterTime(1_008), Monotonic(12));
        assert_eq!(clock.due_at(ClusterTime(1_010)), Some(Monotonic(14)));
    }

    #[test]
    fn a_stamp_that_is_ahead_of_the_estimate_corrects_it() {
        let mut clock = DueClock::default();
        clock.stamped(ClusterTime(1_000), Monotonic(0));
        clock.stamped(ClusterTime(5_000), Monotonic(10));
        assert_eq!(clock.due_at(ClusterTime(5_020)), Some(Monotonic(30)));
        clock.stamped(ClusterTime(5_005), Monotonic(20));
        assert_eq!(clock.due_at(ClusterTime(5_020)), Some(Monotonic(30)), "an older stamp says nothing");
    }
}
