//! Request metrics beyond the per-method gRPC counters: latency by request type, client versions, and the
//! results of health checks and maintenance operations.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};
use std::time::Instant;

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

use super::add;
use crate::methods::{METHODS, Method, MethodEntry, RpcKind};

/// The maximum number of distinct client versions that are counted. Clients can send any value, and each
/// creates time series.
const CLIENT_VERSIONS_MAX: usize = 32;
/// The label for clients that report no version, and for versions beyond the limit.
const UNKNOWN_VERSION: &str = "unknown";

/// Returns etcd's `type` label for a method's requests, or `None` if etcd does not measure them.
fn request_type_label(entry: &MethodEntry) -> Option<String> {
    match entry.name {
        name @ ("Range" | "Put" | "DeleteRange" | "Txn" | "LeaseGrant" | "LeaseRevoke" | "Alarm") => {
            Some(name.to_owned())
        }
        "Compact" => Some("Compaction".to_owned()),
        _ if entry.service != "etcdserverpb.Auth" => None,
        name if name.starts_with("Auth") => Some(name.to_owned()),
        name => Some(format!("Auth{name}")),
    }
}

/// The latency histograms of successful and failed requests.
struct LatencyHistograms {
    success: Histogram,
    failure: Histogram,
}

impl LatencyHistograms {
    fn new(all: &HistogramVec, kind: &[&str]) -> Self {
        let labels = |success| [kind, &[success]].concat();
        Self {
            success: all.with_label_values(&labels("true")),
            failure: all.with_label_values(&labels("false")),
        }
    }

    fn observe(&self, started_at: Instant, success: bool) {
        let histogram = if success { &self.success } else { &self.failure };
        histogram.observe(started_at.elapsed().as_secs_f64());
    }
}

/// The call counters of one client version.
struct VersionCounters {
    unary: IntCounter,
    streams: IntCounter,
}

/// The request metrics of the etcd v3 API.
pub struct RequestMetrics {
    /// The latencies of each method, in the order of [`METHODS`].
    by_method: Vec<Option<LatencyHistograms>>,
    read_only_txns: LatencyHistograms,
    ranges: LatencyHistograms,
    clients: IntCounterVec,
    by_version: RwLock<BTreeMap<String, VersionCounters>>,
    promote_successes: IntCounter,
    promote_failures: IntCounterVec,
    last_health_check: IntGaugeVec,
    health_checks: IntCounterVec,
    pub snapshot_seconds: Histogram,
    defragment_seconds: Histogram,
    defragmenting: IntGauge,
    pub hash_seconds: Histogram,
    pub hash_kv_seconds: Histogram,
}

impl RequestMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let options = |name: &str, help: &str, first: f64, count: usize| {
            let buckets = exponential_buckets(first, 2.0, count).expect("the first bucket is positive");
            HistogramOpts::new(name, help).buckets(buckets)
        };
        let histogram = |name: &str, help: &str, first: f64, count: usize| {
            add(registry, Histogram::with_opts(options(name, help, first, count)))
        };
        let counters =
            |name: &str, help: &str, labels: &[&str]| super::counter_vec(registry, name, help, labels);
        let seconds = options(
            "etcd_server_request_duration_seconds",
            "Latency of requests in seconds, by type.",
            0.001,
            14,
        );
        let seconds = add(registry, HistogramVec::new(seconds, &["type", "success"]));
        let ranges =
            options("etcd_server_range_duration_seconds", "Latency of range reads in seconds.", 0.0001, 20);
        let ranges = add(registry, HistogramVec::new(ranges, &["success"]));
        let latencies =
            |entry| Some(LatencyHistograms::new(&seconds, &[request_type_label(entry)?.as_str()]));
        Self {
            by_method: METHODS.iter().map(latencies).collect(),
            read_only_txns: LatencyHistograms::new(&seconds, &["ReadonlyTxn"]),
            ranges: LatencyHistograms::new(&ranges, &[]),
            clients: counters(
                "etcd_server_client_requests_total",
                "Total number of client requests, by the API version that the client reports.",
                &["type", "client_api_version"],
            ),
            by_version: RwLock::default(),
            promote_successes: add(
                registry,
                IntCounter::new(
                    "etcd_server_learner_promote_successes",
                    "Total number of learners promoted through this member.",
                ),
            ),
            promote_failures: counters(
                "etcd_server_learner_promote_failures",
                "Total number of rejected learner promotions.",
                &["Reason"],
            ),
            last_health_check: add(
                registry,
                IntGaugeVec::new(
                    Opts::new(
                        "etcd_server_healthcheck",
                        "Result of the most recent /livez or /readyz check (1 for success).",
                    ),
                    &["type", "name"],
                ),
            ),
            health_checks: counters(
                "etcd_server_healthchecks_total",
                "Total number of /livez and /readyz checks.",
                &["type", "name", "status"],
            ),
            snapshot_seconds: histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to send a snapshot to a client, in seconds.",
                0.01,
                17,
            ),
            defragment_seconds: histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "Latency of defragment calls in seconds.",
                0.1,
                13,
            ),
            defragmenting: add(
                registry,
                IntGauge::new("etcd_disk_defrag_inflight", "Number of defragment calls in progress."),
            ),
            hash_seconds: histogram(
                "etcd_mvcc_hash_duration_seconds",
                "Time to hash all data, in seconds.",
                0.01,
                15,
            ),
            hash_kv_seconds: histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "Time to hash the keys at a revision, in seconds.",
                0.01,
                15,
            ),
        }
    }

    /// Records a call from a client that reports `version`.
    pub fn record_call(&self, kind: RpcKind, version: Option<&str>) {
        let version = version.unwrap_or(UNKNOWN_VERSION);
        let count = |entry: &VersionCounters| {
            if kind == RpcKind::Unary { entry.unary.inc() } else { entry.streams.inc() }
        };
        {
            let by_version = self.by_version.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(entry) = by_version.get(version) {
                return count(entry);
            }
        }
        let mut by_version = self.by_version.write().unwrap_or_else(PoisonError::into_inner);
        let version = if by_version.len() < CLIENT_VERSIONS_MAX { version } else { UNKNOWN_VERSION };
        let counter = |kind| self.clients.with_label_values(&[kind, version]);
        let entry = by_version.entry(version.to_owned());
        count(
            entry.or_insert_with(|| VersionCounters { unary: counter("unary"), streams: counter("stream") }),
        );
    }

    pub fn record_request(&self, method: Method, started_at: Instant, succeeded: bool) {
        if let Some(latencies) = &self.by_method[method as usize] {
            latencies.observe(started_at, succeeded);
        }
    }

    pub fn record_read_txn(&self, started_at: Instant, succeeded: bool) {
        self.read_only_txns.observe(started_at, succeeded);
    }

    pub fn record_range(&self, started_at: Instant, succeeded: bool) {
        self.ranges.observe(started_at, succeeded);
    }

    /// Records the result of a learner promotion. `rejection` is the reason if it failed.
    pub fn record_promotion(&self, rejection: Option<&str>) {
        match rejection {
            None => self.promote_successes.inc(),
            Some(reason) => self.promote_failures.with_label_values(&[reason]).inc(),
        }
    }

    pub fn record_health_check(&self, endpoint: &str, check: &str, succeeded: bool) {
        self.last_health_check.with_label_values(&[endpoint, check]).set(i64::from(succeeded));
        let status = if succeeded { "success" } else { "error" };
        self.health_checks.with_label_values(&[endpoint, check, status]).inc();
    }

    pub async fn measure_defragment<T>(&self, work: impl Future<Output = T>) -> T {
        /// Ends the count of a call, also if its client cancels it.
        struct InFlight<'a>(&'a IntGauge);
        impl Drop for InFlight<'_> {
            fn drop(&mut self) {
                self.0.dec();
            }
        }
        self.defragmenting.inc();
        let (_in_flight, started_at) = (InFlight(&self.defragmenting), Instant::now());
        let result = work.await;
        self.defragment_seconds.observe(started_at.elapsed().as_secs_f64());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_versions_create_a_bounded_number_of_time_series() {
        let registry = Registry::new();
        let requests = RequestMetrics::new(&registry);
        for version in 0..10 * CLIENT_VERSIONS_MAX {
            requests.record_call(RpcKind::Unary, Some(&version.to_string()));
        }
        requests.record_call(RpcKind::Bidi, None);
        let families = registry.gather();
        let clients = families.iter().find(|family| family.name() == "etcd_server_client_requests_total");
        let series = clients.expect("the metric is registered").get_metric().len();
        assert!(series <= 2 * (CLIENT_VERSIONS_MAX + 1), "{series} time series");
        assert_eq!(requests.clients.with_label_values(&["stream", UNKNOWN_VERSION]).get(), 1);
    }
}
