//! A member's simulated clocks. The monotonic clock has its own rate and can freeze. The wall clock has its
//! own offset and can jump.
//!
//! Invariant: a node's monotonic clock never goes backwards when its rate changes.

/// The clock rate and offsets of one node. All times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct SimClock {
    /// The virtual time at which the clock read `base_monotonic`. It is in the future while the clock is
    /// frozen.
    base_virtual: u64,
    base_monotonic: u64,
    /// The clock's drift in parts per million. A positive value means that it runs fast.
    drift_ppm: i64,
    wall_offset: i64,
}

/// 2024-01-01, in nanoseconds since the Unix epoch.
const EPOCH_NANOS: i64 = 1_704_067_200_000_000_000;

impl SimClock {
    /// Creates a clock whose monotonic time is `monotonic_start` at virtual time 0.
    #[must_use]
    pub fn new(monotonic_start: u64, drift_ppm: i64, wall_offset: i64) -> Self {
        Self { base_virtual: 0, base_monotonic: monotonic_start, drift_ppm, wall_offset }
    }

    #[must_use]
    pub fn monotonic(&self, now: u64) -> u64 {
        let elapsed = i128::from(now.saturating_sub(self.base_virtual));
        let drifted = elapsed + elapsed * i128::from(self.drift_ppm) / 1_000_000;
        self.base_monotonic + drifted as u64
    }

    #[must_use]
    pub fn wall(&self, now: u64) -> u64 {
        (EPOCH_NANOS + now as i64 + self.wall_offset) as u64
    }

    /// Changes the clock's rate from `now` on.
    pub fn set_drift(&mut self, now: u64, drift_ppm: i64) {
        self.base_monotonic = self.monotonic(now);
        self.base_virtual = self.base_virtual.max(now);
        self.drift_ppm = drift_ppm;
    }

    /// Freezes the monotonic clock for `nanos`, as on a suspended host.
    pub fn freeze(&mut self, now: u64, nanos: u64) {
        self.base_monotonic = self.monotonic(now);
        self.base_virtual = self.base_virtual.max(now + nanos);
    }

    /// Resumes a frozen clock at `now`.
    pub fn unfreeze(&mut self, now: u64) {
        self.base_monotonic = self.monotonic(now);
        self.base_virtual = now;
    }

    /// Sets the offset of the wall clock from true time.
    pub fn set_wall_offset(&mut self, nanos: i64) {
        self.wall_offset = nanos;
    }

    /// Restarts the monotonic clock at `monotonic_start`, as a reboot does.
    pub fn reboot(&mut self, now: u64, monotonic_start: u64) {
        self.base_virtual = now;
        self.base_monotonic = monotonic_start;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_rate_does_not_move_the_monotonic_clock() {
        let mut clock = SimClock::new(500, 1_000, 0);
        let before = clock.monotonic(1_000_000_000);
        assert_eq!(before, 500 + 1_001_000_000);
        clock.set_drift(1_000_000_000, -500_000);
        assert_eq!(clock.monotonic(1_000_000_000), before);
        assert_eq!(clock.monotonic(1_000_001_000), before + 500);
    }

    #[test]
    fn frozen_clock_resumes_where_it_stopped() {
        let mut clock = SimClock::new(500, 0, 0);
        clock.freeze(1_000, 4_000);
        assert_eq!((clock.monotonic(1_000), clock.monotonic(5_000)), (1_500, 1_500));
        clock.set_drift(2_000, 0);
        assert_eq!((clock.monotonic(4_999), clock.monotonic(5_010)), (1_500, 1_510));
    }
}
