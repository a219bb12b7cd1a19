//! The leader's estimate of when a deadline expires. It reads no clock itself: the caller passes in monotonic
//! time.
//!
//! Invariants:
//!
//! - A deadline is a fixed point in cluster time. The cluster time in the expiry's own log entry decides
//!   whether it has passed, so an estimate that runs ahead expires nothing early.
//! - At most one expiry is in flight at a time.
//! - Nothing here is replicated. Each new leader starts with a new clock.

use quorate_ids::{ClusterTime, Monotonic};

/// The leader's estimate of cluster time during one term, and whether an expiry is in flight.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpiryClock {
    /// A cluster time, and the monotonic time by which it had been reached. `None` until an entry of this
    /// term is applied.
    anchor: Option<(ClusterTime, Monotonic)>,
    expiry_in_flight: bool,
}

impl ExpiryClock {
    /// Records that an entry of the current term was applied. `time` is the greatest entry timestamp so far.
    pub fn on_entry_applied(&mut self, time: ClusterTime, now: Monotonic) {
        if self.anchor.is_none() || self.estimated_time(now).is_some_and(|estimate| time > estimate) {
            self.anchor = Some((time, now));
        }
    }

    /// Records that an expiry proposed in the current term was applied at `time`.
    pub fn on_expiry_applied(&mut self, time: ClusterTime, now: Monotonic) {
        self.expiry_in_flight = false;
        // Everything that remains expires after `time`. Reset the estimate so that it is not ahead, or the
        // same expiry would be proposed repeatedly.
        self.anchor = Some((time, now));
    }

    /// Returns the estimated cluster time, if there is an estimate.
    fn estimated_time(&self, now: Monotonic) -> Option<ClusterTime> {
        self.anchor.map(|(time, observed_at)| ClusterTime(time.0.saturating_add(now.since(observed_at))))
    }

    /// Returns whether an entry of the current term has been applied.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.anchor.is_some()
    }

    /// Returns the monotonic time at which `deadline` expires, or `None` while there is no estimate or an
    /// expiry is in flight.
    #[must_use]
    pub fn due_at(&self, deadline: ClusterTime) -> Option<Monotonic> {
        let (time, observed_at) = self.anchor.filter(|_| !self.expiry_in_flight)?;
        Some(observed_at.plus(deadline.0.saturating_sub(time.0)))
    }

    /// Returns whether `deadline` has expired by `now`. If so, the caller must propose the expiry and call
    /// [`Self::on_expiry_applied`] once it is applied.
    pub fn start_expiry_if_due(&mut self, deadline: ClusterTime, now: Monotonic) -> bool {
        let is_due = self.due_at(deadline).is_some_and(|due| due <= now);
        self.expiry_in_flight |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_due_before_first_entry_of_term_or_while_expiry_is_in_flight() {
        let mut clock = ExpiryClock::default();
        assert_eq!(clock.due_at(ClusterTime(1)), None);
        clock.on_entry_applied(ClusterTime(1_000), Monotonic(50));
        assert_eq!(clock.due_at(ClusterTime(1_300)), Some(Monotonic(350)));
        assert!(!clock.start_expiry_if_due(ClusterTime(1_300), Monotonic(349)));
        assert!(clock.start_expiry_if_due(ClusterTime(1_300), Monotonic(350)));
        assert!(
            !clock.start_expiry_if_due(ClusterTime(1_300), Monotonic(900)),
            "an expiry is already in flight"
        );
    }

    #[test]
    fn premature_expiry_is_proposed_again_at_the_deadline() {
        let mut clock = ExpiryClock::default();
        clock.on_entry_applied(ClusterTime(1_000), Monotonic(0));
        assert!(clock.start_expiry_if_due(ClusterTime(1_010), Monotonic(10)));
        clock.on_expiry_applied(ClusterTime(1_008), Monotonic(12));
        assert_eq!(clock.due_at(ClusterTime(1_010)), Some(Monotonic(14)));
    }

    #[test]
    fn timestamp_ahead_of_estimate_corrects_it() {
        let mut clock = ExpiryClock::default();
        clock.on_entry_applied(ClusterTime(1_000), Monotonic(0));
        clock.on_entry_applied(ClusterTime(5_000), Monotonic(10));
        assert_eq!(clock.due_at(ClusterTime(5_020)), Some(Monotonic(30)));
        clock.on_entry_applied(ClusterTime(5_005), Monotonic(20));
        assert_eq!(
            clock.due_at(ClusterTime(5_020)),
            Some(Monotonic(30)),
            "an older timestamp does not change the estimate"
        );
    }
}
