//! The sizes, timings and limits of the members in a seed.

use quorate_models::WORK_BUDGET;
use quorate_store::Work;

use super::MILLI;
use crate::rng::Rng;

/// The member settings that vary between seeds, apart from faults.
#[derive(Clone, Copy, Debug)]
pub struct MemberSettings {
    pub checkpoint_entries: u64,
    pub memtable_bytes_max: u64,
    pub segment_bytes_max: u32,
    pub log_retained_bytes: usize,
    pub wal_segment_bytes: u64,
    pub feed_bytes_max: usize,
    pub body_cache_bytes: u64,
    /// The mean time that a client waits between requests.
    pub think_nanos: u64,
    pub tick_nanos: u64,
    pub election_ticks: usize,
    /// The maximum number of proposals that a member has in flight.
    pub proposals_max: usize,
    /// The maximum number of reads that a member has in flight.
    pub reads_max: usize,
    /// The maximum number of entries that wait to be applied.
    pub apply_lag_entries_max: u64,
    /// The extra transfer time per KiB of a snapshot. It is nonzero only in seeds with large snapshots.
    pub snapshot_kib_nanos: u64,
    /// The work budget of each command. Only scenarios reduce it.
    pub work_budget: Work,
    /// Whether a member pauses at a command that panics. Only scenarios that plant panics set this.
    pub contains_panics: bool,
}

/// The inverse of the share of seeds that have large snapshots.
const LARGE_SNAPSHOTS_ONE_IN: u64 = 6;

impl MemberSettings {
    /// Returns the size of the disk reserve, computed as in a real member.
    pub fn reserve_bytes(&self) -> u64 {
        self.wal_segment_bytes + 2 * self.memtable_bytes_max + u64::from(self.segment_bytes_max) / 2
    }

    /// Returns whether the queues are so small that most requests are rejected.
    pub fn has_tiny_queues(&self) -> bool {
        self.proposals_max.min(self.reads_max) < 100
    }

    /// Makes snapshots slow in some seeds: they consist of many segments and chunks and use slow links, while
    /// the sender writes checkpoints constantly and retains no log. It uses a separate random stream, so that
    /// the other seeds are unaffected.
    #[must_use]
    pub fn with_large_snapshots(self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x736e_6170);
        if !rng.one_in(LARGE_SNAPSHOTS_ONE_IN) {
            return self;
        }
        Self {
            checkpoint_entries: *rng.pick(&[15, 60]),
            segment_bytes_max: 128 << 10,
            log_retained_bytes: 0,
            snapshot_kib_nanos: *rng.pick(&[100_000, 400_000, 1_000_000]),
            ..self
        }
    }

    pub fn generate(rng: &mut Rng) -> Self {
        Self {
            checkpoint_entries: *rng.pick(&[15, 60, 400, 100_000]),
            memtable_bytes_max: *rng.pick(&[512 << 10, 4 << 20, 16 << 20]),
            segment_bytes_max: *rng.pick(&[128 << 10, 1 << 20, 64 << 20]),
            log_retained_bytes: *rng.pick(&[0, 2 << 10, 64 << 10, 16 << 20]),
            wal_segment_bytes: *rng.pick(&[1 << 20, 5 << 20, 8 << 20]),
            feed_bytes_max: *rng.pick(&[0, 4 << 10, 1 << 20]),
            body_cache_bytes: *rng.pick(&[0, 16 << 10, 8 << 20]),
            think_nanos: *rng.pick(&[5 * MILLI, 20 * MILLI, 60 * MILLI]),
            tick_nanos: *rng.pick(&[20 * MILLI, 100 * MILLI]),
            election_ticks: 10,
            proposals_max: *rng.pick(&[1024, 1024, 1024, 2]),
            reads_max: *rng.pick(&[1024, 1024, 1024, 1]),
            apply_lag_entries_max: *rng.pick(&[5_000, 5_000, 5_000, 10]),
            snapshot_kib_nanos: 0,
            work_budget: WORK_BUDGET,
            contains_panics: false,
        }
    }
}
