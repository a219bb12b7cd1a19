//! Metrics of the commands that this member applied. They are the same on all members, regardless of which
//! one received a command.

use std::time::{Duration, UNIX_EPOCH};

use prometheus::{Histogram, HistogramVec, IntCounter, IntGauge, Registry};
use quorate_replica::pipeline::ApplyCounters;

use super::{Metrics, doubling_buckets, histograms, register};

/// The counters of applied commands.
pub(super) struct ApplyMetrics {
    seconds: HistogramVec,
    puts: IntCounter,
    put_bytes: IntGauge,
    deletes: IntCounter,
    /// Ranges and read-only transactions are counted by the APIs that serve them.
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

impl ApplyMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        let histogram = |name: &str, help: &str, buckets| super::histogram(registry, name, help, buckets);
        Self {
            seconds: histograms(
                registry,
                "etcd_server_apply_duration_seconds",
                "The time taken to apply a command. Commands that are applied together share the time \
                 equally.",
                doubling_buckets(0.0001, 20),
                &["version", "op", "success"],
            ),
            puts: counter("etcd_mvcc_put_total", "The number of puts that this member applied."),
            put_bytes: gauge(
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                "The total size of the keys and values of the puts that this member applied.",
            ),
            deletes: counter("etcd_mvcc_delete_total", "The number of deletes that this member applied."),
            ranges: counter("etcd_mvcc_range_total", "The number of ranges that this member read."),
            txns: counter("etcd_mvcc_txn_total", "The number of transactions with more than one operation."),
            leases_granted: counter("etcd_debugging_lease_granted_total", "The number of granted leases."),
            leases_revoked: counter(
                "etcd_debugging_lease_revoked_total",
                "The number of leases that were revoked or expired.",
            ),
            leases_renewed: counter(
                "etcd_debugging_lease_renewed_total",
                "The number of leases that this member renewed as leader.",
            ),
            leases_expired: counter(
                "etcd_debugging_server_lease_expired_total",
                "The number of expired leases.",
            ),
            lease_seconds: histogram(
                "etcd_debugging_lease_ttl_total",
                "The TTLs of leases, in seconds.",
                doubling_buckets(1.0, 24),
            ),
            compacted: counter(
                "etcd_debugging_mvcc_db_compaction_keys_total",
                "The number of key revisions removed by compaction.",
            ),
            compacted_at: gauge(
                "etcd_debugging_mvcc_db_compaction_last",
                "The Unix time at which the last compaction finished, or 0 if none has since startup.",
            ),
            compaction_slice_ms: histogram(
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                "The time for which one slice of compaction blocked writes.",
                doubling_buckets(1.0, 13),
            ),
            compaction_ms: histogram(
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                "The total duration of the slices of one compaction.",
                doubling_buckets(100.0, 14),
            ),
        }
    }
}

impl Metrics {
    /// Records one iteration of the apply stage, whose commands took `duration` in total.
    pub(crate) fn record_apply(&self, counters: &ApplyCounters, duration: Duration) {
        let applied = &self.applied;
        let per_command = duration / u32::try_from(counters.commands.len()).unwrap_or(u32::MAX).max(1);
        for group in counters.commands.chunk_by(|a, b| a == b) {
            let (op, success) = group[0];
            let seconds =
                applied.seconds.with_label_values(&["v3", op, if success { "true" } else { "false" }]);
            group.iter().for_each(|_| seconds.observe(per_command.as_secs_f64()));
        }
        self.commands_over_budget.inc_by(counters.over_budget);
        for entry in counters.work.iter().filter(|entry| entry.has_overrun) {
            self.budget_overruns.inc();
            tracing::warn!(
                index = entry.index.0,
                work = ?entry.work,
                "a command exceeded the work budget but could not be rejected; other writes waited for it"
            );
        }
        applied.puts.inc_by(counters.puts);
        applied.put_bytes.add(i64::try_from(counters.put_bytes).unwrap_or(i64::MAX));
        applied.deletes.inc_by(counters.deletes);
        applied.ranges.inc_by(counters.ranges);
        applied.txns.inc_by(counters.txns);
        applied.leases_revoked.inc_by(counters.leases_revoked + counters.leases_expired);
        applied.leases_expired.inc_by(counters.leases_expired);
        applied.leases_renewed.inc_by(counters.leases_renewed);
        for seconds in &counters.granted_seconds {
            applied.leases_granted.inc();
            applied.lease_seconds.observe(*seconds as f64);
        }
    }

    /// Records a completed slice of compaction cleanup. After the last slice, `total` is the duration of all
    /// slices.
    pub(crate) fn record_compaction(&self, changes: u64, duration: Duration, total: Option<Duration>) {
        const MILLIS_PER_SECOND: f64 = 1000.0;
        let applied = &self.applied;
        applied.compacted.inc_by(changes);
        applied.compaction_slice_ms.observe(duration.as_secs_f64() * MILLIS_PER_SECOND);
        if let Some(total) = total {
            applied.compaction_ms.observe(total.as_secs_f64() * MILLIS_PER_SECOND);
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            applied.compacted_at.set(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
        }
    }

    /// Records ranges that were read without going through the log, either alone or in one transaction.
    pub fn ranges_read(&self, ranges: u64) {
        self.applied.ranges.inc_by(ranges);
        self.applied.txns.inc_by(u64::from(ranges > 1));
    }
}
