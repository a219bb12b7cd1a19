//! What is counted of the commands that this member applied, whoever sent them: all members count the same.

use std::time::{Duration, UNIX_EPOCH};

use prometheus::{Histogram, HistogramVec, IntCounter, IntGauge, Registry};
use quorate_replica::pipeline::Tally;

use super::{Metrics, doubling, histograms, register};

/// Counters of applied commands.
pub(super) struct Applied {
    seconds: HistogramVec,
    puts: IntCounter,
    put_bytes: IntGauge,
    deletes: IntCounter,
    /// Ranges and transactions that only read are counted by the faces that answer them.
    pub ranges: IntCounter,
    pub txns: IntCounter,
    leases_granted: IntCounter,
    leases_revoked: IntCounter,
    leases_renewed: IntCounter,
    leases_expired: IntCounter,
    lease_seconds: Histogram,
    compacted: IntCounter,
    compacted_at: IntGauge,
    compaction_slice_ms: Histogram,
    compaction_ms: Histogram,
}

impl Applied {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        let histogram = |name: &str, help: &str, buckets| super::histogram(registry, name, help, buckets);
        Self {
            seconds: histograms(
                registry,
                "etcd_server_apply_duration_seconds",
                "How long commands took to apply; those that are applied together share the time.",
                doubling(0.0001, 20),
                &["version", "op", "success"],
            ),
            puts: counter("etcd_mvcc_put_total", "Puts that this member applied."),
            put_bytes: gauge(
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "Keys and values of the puts that this member applied.",
            ),
            deletes: counter("etcd_mvcc_delete_total", "Deletes that this member applied."),
            ranges: counter("etcd_mvcc_range_total", "Ranges that this member read."),
            txns: counter("etcd_mvcc_txn_total", "Transactions of more than one operation."),
            leases_granted: counter("etcd_debugging_lease_granted_total", "Leases that were granted."),
            leases_revoked: counter("etcd_debugging_lease_revoked_total", "Leases that ended."),
            leases_renewed: counter(
                "etcd_debugging_lease_renewed_total",
                "Leases that this member renewed while it led.",
            ),
            leases_expired: counter("etcd_debugging_server_lease_expired_total", "Leases that ran out."),
            lease_seconds: histogram(
                "etcd_debugging_lease_ttl_total",
                "Times to live of leases, in seconds.",
                doubling(1.0, 24),
            ),
            compacted: counter(
                "etcd_debugging_mvcc_db_compaction_keys_total",
                "Changes of keys that were forgotten after compactions.",
            ),
            compacted_at: gauge(
                "etcd_debugging_mvcc_db_compaction_last",
                "When changes were last forgotten, in seconds since the epoch; 0: not since the start.",
            ),
            compaction_slice_ms: histogram(
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "How long writes waited for a slice of that work.",
                doubling(1.0, 13),
            ),
            compaction_ms: histogram(
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "How long the slices of one compaction took together.",
                doubling(100.0, 14),
            ),
        }
    }
}

impl Metrics {
    /// One turn of the apply stage; its commands took `spent` together.
    pub(crate) fn applied(&self, tally: &Tally, spent: Duration) {
        let applied = &self.applied;
        let each = spent / u32::try_from(tally.commands.len()).unwrap_or(u32::MAX).max(1);
        for alike in tally.commands.chunk_by(|a, b| a == b) {
            let (op, success) = alike[0];
            let seconds =
                applied.seconds.with_label_values(&["v3", op, if success { "true" } else { "false" }]);
            alike.iter().for_each(|_| seconds.observe(each.as_secs_f64()));
        }
        applied.puts.inc_by(tally.puts);
        applied.put_bytes.add(i64::try_from(tally.put_bytes).unwrap_or(i64::MAX));
        applied.deletes.inc_by(tally.deletes);
        applied.ranges.inc_by(tally.ranges);
        applied.txns.inc_by(tally.txns);
        applied.leases_revoked.inc_by(tally.leases_revoked + tally.leases_expired);
        applied.leases_expired.inc_by(tally.leases_expired);
        applied.leases_renewed.inc_by(tally.leases_renewed);
        for seconds in &tally.granted_seconds {
            applied.leases_granted.inc();
            applied.lease_seconds.observe(*seconds as f64);
        }
    }

    /// A slice of the work that a compaction leaves behind is done, or, with what all slices took together, all of it.
    pub(crate) fn compacted(&self, changes: u64, took: Duration, total: Option<Duration>) {
        const MILLIS_PER_SECOND: f64 = 1000.0;
        let applied = &self.applied;
        applied.compacted.inc_by(changes);
        applied.compaction_slice_ms.observe(took.as_secs_f64() * MILLIS_PER_SECOND);
        if let Some(total) = total {
            applied.compaction_ms.observe(total.as_secs_f64() * MILLIS_PER_SECOND);
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            applied.compacted_at.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        }
    }

    /// So many ranges were read without the log, within one transaction or alone.
    pub fn ranges_read(&self, ranges: u64) {
        self.applied.ranges.inc_by(ranges);
        self.applied.txns.inc_by(u64::from(ranges > 1));
    }
}
