//! The fault rates, fault budgets, latencies and counters of a simulated disk.

use crate::rng::Ppm;

/// The latencies of one device, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct DiskLatency {
    pub read_nanos: u64,
    pub write_nanos: u64,
    pub sync_nanos: u64,
    /// The additional time for each KiB read or written.
    pub kib_nanos: u64,
}

impl Default for DiskLatency {
    fn default() -> Self {
        Self { read_nanos: 20_000, write_nanos: 15_000, sync_nanos: 60_000, kib_nanos: 500 }
    }
}

/// Fault probabilities per call. Errors and corruption each have a budget; once it is used up, the disk
/// behaves correctly again.
#[derive(Clone, Copy, Debug)]
pub struct DiskFaults {
    pub read_error: Ppm,
    pub write_error: Ppm,
    pub sync_error: Ppm,
    /// The number of errors that may still be returned.
    pub error_budget: u32,
    pub misdirected_read: Ppm,
    pub misdirected_write: Ppm,
    pub stale_read: Ppm,
    /// The probability that a read returns one flipped bit although the stored data is intact.
    pub read_flip: Ppm,
    /// The number of corrupt reads and misdirected writes that may still happen.
    pub corruption_budget: u32,
    /// Path prefixes that are exempt from corrupt reads and misdirected writes.
    pub corruption_exempt: &'static [&'static str],
    /// The capacity of the device. Writes and preallocations beyond it fail.
    pub capacity_bytes: u64,
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self {
            read_error: Ppm(0),
            write_error: Ppm(0),
            sync_error: Ppm(0),
            error_budget: 0,
            misdirected_read: Ppm(0),
            misdirected_write: Ppm(0),
            stale_read: Ppm(0),
            read_flip: Ppm(0),
            corruption_budget: 0,
            corruption_exempt: &[],
            capacity_bytes: u64::MAX,
        }
    }
}

/// Counts of the disk events so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    pub reads: u64,
    pub writes: u64,
    pub syncs: u64,
    pub crashes: u64,
    pub writes_lost: u64,
    pub writes_torn: u64,
    pub names_lost: u64,
    pub errors: u64,
    pub full: u64,
    pub bits_flipped: u64,
    pub misdirected_reads: u64,
    pub misdirected_writes: u64,
    pub stale_reads: u64,
    pub silently_lost_writes: u64,
    pub slow: u64,
}

impl DiskCounts {
    /// Returns the fault counts by kind, for the summary table.
    #[must_use]
    pub fn faults(&self) -> [(&'static str, u64); 12] {
        [
            ("disk: write lost in a crash", self.writes_lost),
            ("disk: write torn in a crash", self.writes_torn),
            ("disk: directory entry lost in a crash", self.names_lost),
            ("disk: error returned", self.errors),
            ("disk: full", self.full),
            ("disk: bit flipped", self.bits_flipped),
            ("disk: misdirected read", self.misdirected_reads),
            ("disk: misdirected write", self.misdirected_writes),
            ("disk: stale read", self.stale_reads),
            ("disk: acknowledged write silently lost", self.silently_lost_writes),
            ("disk: slow or stuck call", self.slow),
            ("disk: crash", self.crashes),
        ]
    }
}
