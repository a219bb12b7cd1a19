//! The metrics of a member, named as etcd's dashboards expect. Each member has its own registry, and there
//! are no globals.

mod applied;
pub(crate) mod peers;

use std::time::Duration;

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder, exponential_buckets,
};
use quorate_replica::pipeline::containment::Task;

use crate::watchdog::{Component, Stall};

/// A member's metrics and their registry.
pub struct Metrics {
    pub registry: Registry,
    pub has_leader: IntGauge,
    pub is_leader: IntGauge,
    pub is_learner: IntGauge,
    pub leader_changes_seen: IntCounter,
    pub proposals_committed: IntGauge,
    pub proposals_applied: IntGauge,
    pub proposals_pending: IntGauge,
    pub proposals_failed: IntCounter,
    pub heartbeats_late: IntCounter,
    pub reads_timed_out: IntCounter,
    pub reads_failed: IntCounter,
    pub snapshots_installing: IntGauge,
    pub applies_slow: IntCounter,
    pub apply_paused_index: IntGauge,
    pub checkpoint_failing: IntGauge,
    pub panics_contained: IntCounterVec,
    stalled: IntGaugeVec,
    store_sync_seconds: Histogram,
    pub checkpoint_seconds: Histogram,
    commands_over_budget: IntCounter,
    budget_overruns: IntCounter,
    pub records_repaired: IntCounter,
    pub records_lost: IntCounter,
    pub corrupt_files: IntCounter,
    backup_sent_at: IntGauge,
    pub(crate) snapshot_saved_seconds: Histogram,
    pub(crate) snapshots_sent: peers::SnapshotMetrics,
    pub(crate) snapshots_received: peers::SnapshotMetrics,
    wal_fsync_seconds: Histogram,
    wal_write_seconds: Histogram,
    wal_written_bytes: IntGauge,
    applied: applied::ApplyMetrics,
    peers: peers::PeerMetrics,
}

/// Returns buckets that double in size, as all of etcd's do.
fn doubling_buckets(first: f64, count: usize) -> Vec<f64> {
    exponential_buckets(first, 2.0, count).expect("the first bucket and the count are positive")
}

impl Metrics {
    /// Creates a registry with all metrics at zero.
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help));
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        // The same buckets as etcd's disk histograms, starting at 1 ms.
        let seconds = |name: &str, help: &str| histogram(&registry, name, help, doubling_buckets(0.001, 14));
        let stalled =
            Opts::new("quorate_stalled", "Whether this part of the member is stalled (1) or not (0).");
        let metrics = Self {
            stalled: register(&registry, IntGaugeVec::new(stalled, &["component"])),
            has_leader: gauge("etcd_server_has_leader", "Whether this member knows a leader (1) or not (0)."),
            is_leader: gauge("etcd_server_is_leader", "Whether this member is the leader (1) or not (0)."),
            is_learner: gauge("etcd_server_is_learner", "Whether this member is a learner (1) or not (0)."),
            leader_changes_seen: counter(
                "etcd_server_leader_changes_seen_total",
                "The number of leader changes that this member has seen.",
            ),
            proposals_committed: gauge("etcd_server_proposals_committed_total", "The commit index."),
            proposals_applied: gauge("etcd_server_proposals_applied_total", "The applied index."),
            proposals_pending: gauge(
                "etcd_server_proposals_pending",
                "The number of proposals whose outcome is not known yet.",
            ),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "The number of proposals that were rejected or abandoned.",
            ),
            heartbeats_late: counter(
                "etcd_server_heartbeat_send_failures_total",
                "The number of heartbeats that this member sent late as leader because it was overloaded.",
            ),
            reads_timed_out: counter(
                "etcd_server_slow_read_indexes_total",
                "The number of linearizable reads for which a majority did not confirm the leader in time.",
            ),
            reads_failed: counter(
                "etcd_server_read_indexes_failed_total",
                "The number of linearizable reads that were rejected before a majority was contacted.",
            ),
            snapshots_installing: gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "Whether a snapshot is being installed (1) or not (0).",
            ),
            applies_slow: counter(
                "etcd_server_slow_apply_total",
                "The number of commands or batches of commands that took longer to apply than \
                 --warning-apply-duration.",
            ),
            apply_paused_index: gauge(
                "quorate_apply_paused_index",
                "The index of the log entry that this member cannot apply, or 0 if apply is not paused.",
            ),
            checkpoint_failing: gauge(
                "quorate_store_checkpoint_failing",
                "Whether the last attempt to take a checkpoint panicked (1) or not (0).",
            ),
            panics_contained: panic_counters(&registry),
            store_sync_seconds: seconds(
                "etcd_disk_backend_commit_duration_seconds",
                "The duration of a sync of the store's files.",
            ),
            checkpoint_seconds: histogram(
                &registry,
                "quorate_store_checkpoint_duration_seconds",
                "The duration of a store checkpoint. Checkpoints are rate-limited unless they are urgent.",
                doubling_buckets(0.01, 14),
            ),
            commands_over_budget: counter(
                "quorate_apply_over_budget_total",
                "The number of commands that were rejected because they exceeded the work budget.",
            ),
            budget_overruns: counter(
                "quorate_apply_budget_overruns_total",
                "The number of commands that exceeded the work budget but had to run to completion.",
            ),
            records_repaired: counter(
                "quorate_store_records_repaired_total",
                "The number of corrupt records that were replaced with a peer's copy.",
            ),
            records_lost: counter(
                "quorate_store_records_lost_total",
                "The number of corrupt records of which no peer had a copy.",
            ),
            corrupt_files: counter(
                "quorate_store_corrupt_files_total",
                "The number of corrupt store files that were detected while preparing to send a snapshot \
                 and were rewritten.",
            ),
            backup_sent_at: gauge(
                "quorate_backup_last_timestamp_seconds",
                "The Unix time at which this member last sent a backup or snapshot to a client, or 0 if \
                 it has not since startup.",
            ),
            snapshot_saved_seconds: histogram(
                &registry,
                "etcd_snap_db_save_total_duration_seconds",
                "The time from requesting a snapshot until it is stored on disk.",
                doubling_buckets(0.1, 10),
            ),
            wal_fsync_seconds: seconds(
                "etcd_disk_wal_fsync_duration_seconds",
                "The duration of a write and sync of the log.",
            ),
            wal_write_seconds: seconds(
                "etcd_disk_wal_write_duration_seconds",
                "The duration of a log write. It equals the fsync duration, because one call both writes \
                 and syncs.",
            ),
            wal_written_bytes: gauge(
                "etcd_disk_wal_write_bytes_total",
                "The total size in bytes of the records written to the log.",
            ),
            applied: applied::ApplyMetrics::new(&registry),
            peers: peers::PeerMetrics::new(&registry),
            snapshots_sent: peers::SnapshotMetrics::new(&registry, "send", "To"),
            snapshots_received: peers::SnapshotMetrics::new(&registry, "receive", "From"),
            registry,
        };
        metrics.record_stall(None);
        metrics
    }

    pub(crate) fn record_stall(&self, stall: Option<&Stall>) {
        for component in Component::ALL {
            let is_stalled = stall.is_some_and(|stall| stall.components.contains(&component));
            self.stalled.with_label_values(&[component.label()]).set(is_stalled.into());
        }
    }

    /// Records that the last byte of a backup or snapshot was sent to a client.
    pub fn backup_sent(&self) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.backup_sent_at.set(now.as_secs().cast_signed());
    }

    pub(crate) fn record_store_sync(&self, duration: Duration) {
        self.store_sync_seconds.observe(duration.as_secs_f64());
    }

    /// Records that a log batch is durable. `bytes` is the total size of the records written since startup.
    pub(crate) fn record_log_write(&self, duration: Duration, bytes: u64) {
        self.wal_fsync_seconds.observe(duration.as_secs_f64());
        self.wal_write_seconds.observe(duration.as_secs_f64());
        self.wal_written_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Returns the number of log syncs and their total duration.
    pub(crate) fn log_syncs(&self) -> (u64, Duration) {
        let seconds = &self.wal_fsync_seconds;
        (seconds.get_sample_count(), Duration::from_secs_f64(seconds.get_sample_sum()))
    }

    /// Returns all metrics in the Prometheus text format.
    #[must_use]
    pub fn text(&self) -> String {
        let text = TextEncoder::new().encode_to_string(&self.registry.gather());
        text.unwrap_or_else(|error| format!("# {error}\n"))
    }
}

fn panic_counters(registry: &Registry) -> IntCounterVec {
    let options = Opts::new("quorate_panics_contained_total", "The number of panics that were contained.");
    let counters = register(registry, IntCounterVec::new(options, &["task"]));
    // A series must exist before its first increase for an alert to see that increase.
    for task in Task::ALL {
        counters.with_label_values(&[task.name()]);
    }
    counters
}

fn histogram(registry: &Registry, name: &str, help: &str, buckets: Vec<f64>) -> Histogram {
    register(registry, Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets)))
}

fn histograms(
    registry: &Registry,
    name: &str,
    help: &str,
    buckets: Vec<f64>,
    labels: &[&str],
) -> HistogramVec {
    register(registry, HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets), labels))
}

fn register<M: prometheus::core::Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<M>,
) -> M {
    let metric = metric.expect("metric names and labels are valid constants");
    registry.register(Box::new(metric.clone())).expect("each metric is registered only once");
    metric
}
