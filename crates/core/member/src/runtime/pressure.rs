//! Decides when background writes become urgent.
//!
//! Checkpoints are written by a low-priority thread at a limited rate. On a sufficiently busy machine that
//! thread gets almost no CPU time. The active memtable then fills up while the frozen one is being written,
//! and writes are rejected although the disk could keep up.
//!
//! To prevent this, the free space in the memtables is monitored. The threshold lies halfway between one full
//! memtable (the free space when a checkpoint begins) and the free space at which writes are rejected. Below
//! it, checkpoints are written at the process's normal priority and without pauses. They stay urgent for
//! [`COOLDOWN_NANOS`] after space was last low, so that a machine that stays busy does not fall behind again
//! at every checkpoint.

use quorate_ids::Monotonic;

/// The time for which checkpoints stay urgent after space was last low.
pub const COOLDOWN_NANOS: u64 = 10_000_000_000;

/// A detector for checkpoints that have fallen too far behind for the background rate.
#[derive(Clone, Copy, Debug)]
pub struct MemtablePressure {
    urgent_below_bytes: u64,
    last_low_at: Option<Monotonic>,
}

impl MemtablePressure {
    /// Creates a detector for memtables of the given size that reject writes when their free space is below
    /// `free_bytes_min`.
    #[must_use]
    pub fn new(memtable_bytes_max: u64, free_bytes_min: u64) -> Self {
        let urgent_below_bytes = free_bytes_min + memtable_bytes_max.saturating_sub(free_bytes_min) / 2;
        Self { urgent_below_bytes, last_low_at: None }
    }

    /// Returns true if checkpoints are urgent, given the current free space in the memtables.
    pub fn is_urgent(&mut self, free_bytes: u64, now: Monotonic) -> bool {
        if free_bytes < self.urgent_below_bytes {
            self.last_low_at = Some(now);
        }
        self.last_low_at.is_some_and(|at| now.since(at) < COOLDOWN_NANOS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn urgent_before_writes_are_rejected_until_the_cooldown_ends() {
        let mut pressure = MemtablePressure::new(16 * MIB, 8 * MIB);
        assert!(!pressure.is_urgent(32 * MIB, Monotonic(0)), "both memtables are empty");
        assert!(!pressure.is_urgent(16 * MIB, Monotonic(1)), "a checkpoint has just started");
        assert!(!pressure.is_urgent(12 * MIB, Monotonic(2)));
        assert!(
            pressure.is_urgent(12 * MIB - 1, Monotonic(3)),
            "halfway to the point where writes are rejected"
        );
        assert!(
            pressure.is_urgent(32 * MIB, Monotonic(4)),
            "the checkpoint is durable, but the next one may be urgent too"
        );
        assert!(pressure.is_urgent(32 * MIB, Monotonic(2 + COOLDOWN_NANOS)));
        assert!(!pressure.is_urgent(32 * MIB, Monotonic(3 + COOLDOWN_NANOS)));
    }

    #[test]
    fn stays_urgent_while_free_space_is_low() {
        let mut pressure = MemtablePressure::new(16 * MIB, 8 * MIB);
        for seconds in 0..60 {
            assert!(pressure.is_urgent(0, Monotonic(seconds * 1_000_000_000)));
        }
        assert!(pressure.is_urgent(32 * MIB, Monotonic(60_000_000_000)));
        assert!(!pressure.is_urgent(32 * MIB, Monotonic(59_000_000_000 + COOLDOWN_NANOS)));
    }
}
