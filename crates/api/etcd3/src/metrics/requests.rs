//! What requests come to, beside what gRPC counts of each call: how long each kind takes, which clients ask, and what
//! becomes of the checks and the maintenance that they ask for.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock};
use std::time::Instant;

use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    exponential_buckets,
};

use super::add;
use crate::methods::{Entry, Kind, METHODS, Method};

/// Versions that clients say they have: they may say anything, and each makes time series.
const CLIENT_VERSIONS_MAX: usize = 32;
/// What is counted for clients that say none, and for those beyond the bound.
const UNKNOWN_VERSION: &str = "unknown";

/// What etcd calls the requests of a method in its metrics; `None` where it measures none.
fn kind_of(entry: &Entry) -> Option<String> {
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

/// Requests that ended one way or the other, by how long they took.
struct Outcomes {
    well: Histogram,
    badly: Histogram,
}

impl Outcomes {
    fn new(all: &HistogramVec, kind: &[&str]) -> Self {
        let labels = |success| [kind, &[success]].concat();
        Self { well: all.with_label_values(&labels("true")), badly: all.with_label_values(&labels("false")) }
    }

    fn observe(&self, since: Instant, well: bool) {
        let which = if well { &self.well } else { &self.badly };
        which.observe(since.elapsed().as_secs_f64());
    }
}

/// Calls of clients that say the same version.
struct OfVersion {
    unary: IntCounter,
    streams: IntCounter,
}

/// Metrics of requests.
pub struct Requests {
    /// In the order of [`METHODS`].
    by_method: Vec<Option<Outcomes>>,
    read_only_txns: Outcomes,
    ranges: Outcomes,
    clients: IntCounterVec,
    by_version: RwLock<BTreeMap<String, OfVersion>>,
    promoted: IntCounter,
    not_promoted: IntCounterVec,
    check: IntGaugeVec,
    checks: IntCounterVec,
    pub snapshot_seconds: Histogram,
    defragment_seconds: Histogram,
    defragmenting: IntGauge,
    pub hash_seconds: Histogram,
    pub hash_kv_seconds: Histogram,
}

impl Requests {
    pub(super) fn new(registry: &Registry) -> Self {
        let options = |name: &str, help: &str, first: f64, count: usize| {
            let buckets = exponential_buckets(first, 2.0, count).expect("the first is positive");
            HistogramOpts::new(name, help).buckets(buckets)
        };
        let histogram = |name: &str, help: &str, first: f64, count: usize| {
            add(registry, Histogram::with_opts(options(name, help, first, count)))
        };
        let counters =
            |name: &str, help: &str, labels: &[&str]| super::counters(registry, name, help, labels);
        let seconds = options(
            "etcd_server_request_duration_seconds",
            "How long requests took, by their kind.",
            0.001,
            14,
        );
        let seconds = add(registry, HistogramVec::new(seconds, &["type", "success"]));
        let ranges =
            options("etcd_server_range_duration_seconds", "How long ranges took to read.", 0.0001, 20);
        let ranges = add(registry, HistogramVec::new(ranges, &["success"]));
        let outcomes = |entry| Some(Outcomes::new(&seconds, &[kind_of(entry)?.as_str()]));
        Self {
            by_method: METHODS.iter().map(outcomes).collect(),
            read_only_txns: Outcomes::new(&seconds, &["ReadonlyTxn"]),
            ranges: Outcomes::new(&ranges, &[]),
            clients: counters(
                "etcd_server_client_requests_total",
                "Calls by the version that their clients say they have.",
                &["type", "client_api_version"],
            ),
            by_version: RwLock::default(),
            promoted: add(
                registry,
                IntCounter::new(
                    "etcd_server_learner_promote_successes",
                    "Learners that became voters because this member was asked to promote them.",
                ),
            ),
            not_promoted: counters(
                "etcd_server_learner_promote_failures",
                "Promotions that were refused.",
                &["Reason"],
            ),
            check: add(
                registry,
                IntGaugeVec::new(
                    Opts::new("etcd_server_healthcheck", "What a check of /livez or /readyz last said."),
                    &["type", "name"],
                ),
            ),
            checks: counters(
                "etcd_server_healthchecks_total",
                "Checks of /livez and /readyz.",
                &["type", "name", "status"],
            ),
            snapshot_seconds: histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "How long it took to send a snapshot to a client.",
                0.01,
                17,
            ),
            defragment_seconds: histogram(
                "etcd_disk_backend_defrag_duration_seconds",
                "How long calls to defragment took.",
                0.1,
                13,
            ),
            defragmenting: add(
                registry,
                IntGauge::new("etcd_disk_defrag_inflight", "Calls to defragment that are under way."),
            ),
            hash_seconds: histogram(
                "etcd_mvcc_hash_duration_seconds",
                "How long the hash of all data took.",
                0.01,
                15,
            ),
            hash_kv_seconds: histogram(
                "etcd_mvcc_hash_rev_duration_seconds",
                "How long the hash of the keys at a revision took.",
                0.01,
                15,
            ),
        }
    }

    /// A client that says it has this version makes a call.
    pub fn called(&self, kind: Kind, version: Option<&str>) {
        let version = version.unwrap_or(UNKNOWN_VERSION);
        let count = |of: &OfVersion| if kind == Kind::Unary { of.unary.inc() } else { of.streams.inc() };
        {
            let known = self.by_version.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(of) = known.get(version) {
                return count(of);
            }
        }
        let mut known = self.by_version.write().unwrap_or_else(PoisonError::into_inner);
        let version = if known.len() < CLIENT_VERSIONS_MAX { version } else { UNKNOWN_VERSION };
        let counter = |kind| self.clients.with_label_values(&[kind, version]);
        let of = known.entry(version.to_owned());
        count(of.or_insert_with(|| OfVersion { unary: counter("unary"), streams: counter("stream") }));
    }

    pub fn ended(&self, method: Method, since: Instant, well: bool) {
        if let Some(outcomes) = &self.by_method[method as usize] {
            outcomes.observe(since, well);
        }
    }

    pub fn read_txn_ended(&self, since: Instant, well: bool) {
        self.read_only_txns.observe(since, well);
    }

    pub fn range_ended(&self, since: Instant, well: bool) {
        self.ranges.observe(since, well);
    }

    /// What became of a promotion; a refusal tells its reason.
    pub fn promotion_ended(&self, refusal: Option<&str>) {
        match refusal {
            None => self.promoted.inc(),
            Some(reason) => self.not_promoted.with_label_values(&[reason]).inc(),
        }
    }

    pub fn checked(&self, endpoint: &str, check: &str, well: bool) {
        self.check.with_label_values(&[endpoint, check]).set(i64::from(well));
        let status = if well { "success" } else { "error" };
        self.checks.with_label_values(&[endpoint, check, status]).inc();
    }

    pub fn defragment<T>(&self, work: impl FnOnce() -> T) -> T {
        self.defragmenting.inc();
        let since = Instant::now();
        let done = work();
        self.defragment_seconds.observe(since.elapsed().as_secs_f64());
        self.defragmenting.dec();
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_make_as_many_time_series_as_they_like() {
        let registry = Registry::new();
        let requests = Requests::new(&registry);
        for version in 0..10 * CLIENT_VERSIONS_MAX {
            requests.called(Kind::Unary, Some(&version.to_string()));
        }
        requests.called(Kind::Bidi, None);
        let families = registry.gather();
        let clients = families.iter().find(|family| family.name() == "etcd_server_client_requests_total");
        let series = clients.expect("it is there").get_metric().len();
        assert!(series <= 2 * (CLIENT_VERSIONS_MAX + 1), "{series} time series");
        assert_eq!(requests.clients.with_label_values(&["stream", UNKNOWN_VERSION]).get(), 1);
    }
}
