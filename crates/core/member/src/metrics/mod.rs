//! What a member counts, under the names that etcd's dashboards know. One registry a member; no globals.

mod applied;
pub(crate) mod peers;

use std::time::Duration;

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntGauge, Registry, TextEncoder, exponential_buckets,
};

/// The member's registry of metrics.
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
    store_sync_seconds: Histogram,
    pub checkpoint_seconds: Histogram,
    pub records_mended: IntCounter,
    pub records_lost: IntCounter,
    pub files_condemned: IntCounter,
    backup_sent_at: IntGauge,
    pub(crate) snapshot_saved_seconds: Histogram,
    pub(crate) snapshots_sent: peers::Snapshots,
    pub(crate) snapshots_received: peers::Snapshots,
    wal_fsync_seconds: Histogram,
    wal_write_seconds: Histogram,
    wal_written_bytes: IntGauge,
    applied: applied::Applied,
    peers: peers::Peers,
}

/// Buckets that double, as all of etcd's do.
fn doubling(first: f64, count: usize) -> Vec<f64> {
    exponential_buckets(first, 2.0, count).expect("the first is positive, and there are some")
}

impl Metrics {
    /// A registry with all metrics in it, at zero.
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help));
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        // The buckets of etcd's disk histograms: from 1 ms on.
        let seconds = |name: &str, help: &str| histogram(&registry, name, help, doubling(0.001, 14));
        Self {
            has_leader: gauge("etcd_server_has_leader", "Whether a leader is known: 1 or 0."),
            is_leader: gauge("etcd_server_is_leader", "Whether this member leads: 1 or 0."),
            is_learner: gauge("etcd_server_is_learner", "Whether this member is a learner: 1 or 0."),
            leader_changes_seen: counter(
                "etcd_server_leader_changes_seen_total",
                "Changes of leader that this member saw.",
            ),
            proposals_committed: gauge("etcd_server_proposals_committed_total", "The commit index."),
            proposals_applied: gauge("etcd_server_proposals_applied_total", "The applied index."),
            proposals_pending: gauge(
                "etcd_server_proposals_pending",
                "Requests whose outcome is not known yet.",
            ),
            proposals_failed: counter(
                "etcd_server_proposals_failed_total",
                "Requests that were refused or given up.",
            ),
            heartbeats_late: counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that this member sent too late while it led: it had no time for them.",
            ),
            reads_timed_out: counter(
                "etcd_server_slow_read_indexes_total",
                "Linearizable reads for which no majority confirmed the leader in time.",
            ),
            reads_failed: counter(
                "etcd_server_read_indexes_failed_total",
                "Linearizable reads that were refused before a majority was asked.",
            ),
            snapshots_installing: gauge(
                "etcd_server_snapshot_apply_in_progress_total",
                "Whether a snapshot takes the place of the data at this moment: 1 or 0.",
            ),
            applies_slow: counter(
                "etcd_server_slow_apply_total",
                "Commands, or some together, that took longer to apply than --warning-apply-duration.",
            ),
            store_sync_seconds: seconds(
                "etcd_disk_backend_commit_duration_seconds",
                "One sync of the store's files.",
            ),
            checkpoint_seconds: histogram(
                &registry,
                "quorate_store_checkpoint_duration_seconds",
                "One checkpoint of the store, which takes its time unless it is urgent.",
                doubling(0.01, 14),
            ),
            records_mended: counter(
                "quorate_store_records_mended_total",
                "Damaged records that a peer's copy replaced.",
            ),
            records_lost: counter("quorate_store_records_lost_total", "Damaged records that no peer had."),
            files_condemned: counter(
                "quorate_store_files_condemned_total",
                "Damaged files of the store that were found when a snapshot was to be sent, and written anew.",
            ),
            backup_sent_at: gauge(
                "quorate_backup_last_timestamp_seconds",
                "When this member last sent a backup, or a snapshot to a client; 0: not since its start.",
            ),
            snapshot_saved_seconds: histogram(
                &registry,
                "etcd_snap_db_save_total_duration_seconds",
                "From asking for a snapshot until it lies on the disk.",
                doubling(0.1, 10),
            ),
            wal_fsync_seconds: seconds(
                "etcd_disk_wal_fsync_duration_seconds",
                "One write and sync of the log.",
            ),
            wal_write_seconds: seconds(
                "etcd_disk_wal_write_duration_seconds",
                "The same: the log is written and synced in one call.",
            ),
            wal_written_bytes: gauge("etcd_disk_wal_write_bytes_total", "Bytes of records in the log."),
            applied: applied::Applied::new(&registry),
            peers: peers::Peers::new(&registry),
            snapshots_sent: peers::Snapshots::new(&registry, "send", "To"),
            snapshots_received: peers::Snapshots::new(&registry, "receive", "From"),
            registry,
        }
    }

    /// The last byte of a backup, of either kind, is on its way to a client.
    pub fn backup_sent(&self) {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        self.backup_sent_at.set(now.as_secs().cast_signed());
    }

    pub(crate) fn store_synced(&self, took: Duration) {
        self.store_sync_seconds.observe(took.as_secs_f64());
    }

    /// A batch of the log is durable; since the start its records took so many bytes.
    pub(crate) fn log_written(&self, took: Duration, bytes: u64) {
        self.wal_fsync_seconds.observe(took.as_secs_f64());
        self.wal_write_seconds.observe(took.as_secs_f64());
        self.wal_written_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// How often the log was synced, and for how long in all.
    pub(crate) fn log_syncs(&self) -> (u64, Duration) {
        let seconds = &self.wal_fsync_seconds;
        (seconds.get_sample_count(), Duration::from_secs_f64(seconds.get_sample_sum()))
    }

    /// Everything in the registry, in Prometheus' text format.
    #[must_use]
    pub fn text(&self) -> String {
        let text = TextEncoder::new().encode_to_string(&self.registry.gather());
        text.unwrap_or_else(|error| format!("# {error}\n"))
    }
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
    let metric = metric.expect("names and labels are constants that Prometheus accepts");
    registry.register(Box::new(metric.clone())).expect("each name is registered once");
    metric
}
