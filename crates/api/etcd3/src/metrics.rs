//! The metrics of the etcd v3 API, under etcd's names. They have their own registry, separate from the
//! member's.
//!
//! Invariant: the per-method counters are created once at startup, so that recording a call needs no label
//! lookup.

mod requests;

use std::sync::Arc;
use std::time::Instant;

use http::Response;
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder,
};
use quorate_admin::alarms::alarm_name;
use quorate_admin::metrics::add;
use quorate_admin::process_metrics::ProcessMetrics;
use quorate_member::MemberHandle;
use quorate_models::{accounts, keys};
use quorate_net::grpc;
use quorate_net::listener::Body;
use quorate_store::Tables;

use self::requests::RequestMetrics;
use super::errors::Code;
use super::methods::{METHODS, Method, MethodEntry};
use super::{Config, ETCD_CLUSTER_VERSION, ETCD_VERSION, traces};

/// The metrics of one gRPC method.
struct MethodMetrics {
    started: IntCounter,
    handled_ok: IntCounter,
    received: IntCounter,
    sent: IntCounter,
    /// The latency histogram, if extensive metrics are enabled.
    latency_seconds: Option<Histogram>,
    /// This field and the following ones are shared by all methods.
    handled: IntCounterVec,
    stream_failures: IntCounterVec,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
}

/// The metrics of the etcd v3 API.
pub struct Etcd3Metrics {
    registry: Registry,
    methods: Vec<Arc<MethodMetrics>>,
    pub requests: RequestMetrics,
    pub watchers: IntGauge,
    pub watch_streams: IntGauge,
    pub slow_watchers: IntGauge,
    events: IntCounter,
    health_successes: IntCounter,
    health_failures: IntCounter,
    process: ProcessMetrics,
}

/// Totals of what was sent to watchers. They are accumulated locally first, because all threads share the
/// counters.
#[derive(Default)]
pub struct WatchSendTotals {
    pub messages: u64,
    pub bytes: u64,
    pub events: u64,
}

impl Etcd3Metrics {
    #[must_use]
    pub fn new(handle: &MemberHandle, config: &Config) -> Self {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| add(&registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| add(&registry, IntGauge::new(name, help));
        let version = |name: &str, label: &str, help: &str, value: &str| {
            let gauge: IntGaugeVec = add(&registry, IntGaugeVec::new(Opts::new(name, help), &[label]));
            gauge.with_label_values(&[value]).set(1);
        };
        version(
            "etcd_server_version",
            "server_version",
            "The etcd version whose API is served.",
            ETCD_VERSION,
        );
        version(
            "etcd_cluster_version",
            "cluster_version",
            "The cluster's version.",
            &ETCD_CLUSTER_VERSION[..3],
        );
        let id = format!("{:x}", handle.identity().member.0);
        version("etcd_server_id", "server_id", "This member's ID.", &id);
        gauge(
            "etcd_server_quota_backend_bytes",
            "Bytes of live data at which puts are rejected. 0 means unlimited.",
        )
        .set(i64::try_from(config.quota_bytes).unwrap_or(i64::MAX));
        Self {
            methods: method_metrics(&registry, config),
            requests: RequestMetrics::new(&registry),
            watchers: gauge("etcd_debugging_mvcc_watcher_total", "Number of watchers."),
            watch_streams: gauge("etcd_debugging_mvcc_watch_stream_total", "Number of watch streams."),
            events: counter("etcd_debugging_mvcc_events_total", "Total number of events sent to watchers."),
            slow_watchers: gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Number of watchers that have fallen behind and read from the history.",
            ),
            health_successes: counter(
                "etcd_server_health_success",
                "Total number of successful /health checks.",
            ),
            health_failures: counter("etcd_server_health_failures", "Total number of failed /health checks."),
            process: ProcessMetrics::new(&registry),
            registry,
        }
    }

    /// Records the start of a call, and returns the guard that records its progress and end.
    pub fn start(&self, method: Method) -> CallMetrics {
        let counters = Arc::clone(&self.methods[method as usize]);
        counters.started.inc();
        CallMetrics {
            method,
            started_at: counters.latency_seconds.is_some().then(Instant::now),
            counters,
            trace: None,
            ended: false,
        }
    }

    pub fn record_watch_sent(&self, sent: &WatchSendTotals) {
        let counters = &self.methods[Method::Watch as usize];
        counters.sent.inc_by(sent.messages);
        counters.sent_bytes.inc_by(sent.bytes);
        self.events.inc_by(sent.events);
    }

    pub fn record_health(&self, healthy: bool) {
        if healthy { self.health_successes.inc() } else { self.health_failures.inc() }
    }

    /// Returns the metrics of the member and of this API in the Prometheus text format. If both define a
    /// name, the member's metric is used. Those that come from the tables are omitted while their lock is
    /// stuck.
    pub async fn encode_text(&self, handle: &MemberHandle) -> Result<Vec<u8>, prometheus::Error> {
        let store = handle.try_read_tables(|tables| store_metrics(handle, tables)).await.unwrap_or_default();
        let summary = quorate_admin::overview::summary_metrics(handle).await;
        self.process.refresh();
        let mut families = handle.metrics().registry.gather();
        let member_names: std::collections::BTreeSet<_> =
            families.iter().map(|family| family.name().to_owned()).collect();
        let api_families = self.registry.gather().into_iter().chain(store.gather());
        families.extend(api_families.filter(|family| !member_names.contains(family.name())));
        families.extend(summary.gather());
        families.sort_by(|a, b| a.name().cmp(b.name()));
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }
}

/// Creates the metrics of each method, in the order of [`METHODS`].
fn method_metrics(registry: &Registry, config: &Config) -> Vec<Arc<MethodMetrics>> {
    let labels = ["grpc_type", "grpc_service", "grpc_method"];
    let started =
        counter_vec(registry, "grpc_server_started_total", "Total number of gRPC calls started.", &labels);
    let received = counter_vec(
        registry,
        "grpc_server_msg_received_total",
        "Total number of gRPC messages received.",
        &labels,
    );
    let sent =
        counter_vec(registry, "grpc_server_msg_sent_total", "Total number of gRPC messages sent.", &labels);
    let seconds = config.metrics_extensive.then(|| {
        let opts = HistogramOpts::new("grpc_server_handling_seconds", "Latency of gRPC calls in seconds.");
        add(registry, HistogramVec::new(opts, &labels))
    });
    let by_code = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
    let handled = counter_vec(
        registry,
        "grpc_server_handled_total",
        "Total number of gRPC calls completed, by status code.",
        &by_code,
    );
    let stream_failures = counter_vec(
        registry,
        "etcd_network_server_stream_failures_total",
        "Total number of streams that failed on receive, excluding cancellations by clients.",
        &["Type", "API"],
    );
    let counter = |name: &str, help: &str| add(registry, IntCounter::new(name, help));
    let received_bytes = counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Total bytes of gRPC messages received from clients.",
    );
    let sent_bytes =
        counter("etcd_network_client_grpc_sent_bytes_total", "Total bytes of gRPC messages sent to clients.");
    let for_method = |entry: &MethodEntry| {
        let labels @ [kind, service, name] = [entry.kind.name(), entry.service, entry.name];
        Arc::new(MethodMetrics {
            started: started.with_label_values(&labels),
            handled_ok: handled.with_label_values(&[kind, service, name, Code::Ok.name()]),
            received: received.with_label_values(&labels),
            sent: sent.with_label_values(&labels),
            latency_seconds: seconds.as_ref().map(|all| all.with_label_values(&labels)),
            handled: handled.clone(),
            stream_failures: stream_failures.clone(),
            received_bytes: received_bytes.clone(),
            sent_bytes: sent_bytes.clone(),
        })
    };
    METHODS.iter().map(for_method).collect()
}

/// Returns a registry with the current values of the store's gauges.
fn store_metrics(handle: &MemberHandle, tables: &Tables) -> Registry {
    let registry = Registry::new();
    let gauge = |name: &str, help: &str, value: u64| {
        add(&registry, IntGauge::new(name, help)).set(i64::try_from(value).unwrap_or(i64::MAX));
    };
    let live = keys::data_bytes(tables);
    gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes of live data, as counted by the quota.", live);
    gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Bytes of live data. It equals the total size, because there is no fragmentation.",
        live,
    );
    gauge("etcd_debugging_mvcc_keys_total", "Number of keys.", tables.len(keys::tables::KEYS));
    let (current, compacted) = (keys::current_revision(tables), keys::compacted_revision(tables));
    gauge("etcd_debugging_mvcc_current_revision", "The current revision.", current.0);
    gauge("etcd_debugging_mvcc_compact_revision", "The compacted revision.", compacted.0);
    let auth = accounts::users_state(tables).revision;
    gauge("etcd_debugging_auth_revision", "The auth revision of users and roles.", auth.0);
    gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Number of open readers that keep data from being removed from disk.",
        handle.store().pins_held(),
    );
    let opts = Opts::new("etcd_debugging_server_alarms", "Active alarms. Each has the value 1.");
    let alarms = add(&registry, IntGaugeVec::new(opts, &["server_id", "alarm_type"]));
    for (member, alarm) in keys::alarms(tables) {
        alarms.with_label_values(&[format!("{member:x}").as_str(), alarm_name(alarm)]).set(1);
    }
    registry
}

fn counter_vec(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    add(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

/// Records the metrics and the trace of a call in progress. If it is dropped before the call ends, the call
/// counts as canceled.
pub struct CallMetrics {
    method: Method,
    counters: Arc<MethodMetrics>,
    /// The start time, if latency is recorded.
    started_at: Option<Instant>,
    /// The call's spans, if it is traced.
    pub(super) trace: Option<Box<traces::CallSpans>>,
    ended: bool,
}

impl CallMetrics {
    /// Records a received message of `bytes` bytes.
    pub fn record_received(&self, bytes: usize) {
        self.counters.received.inc();
        self.counters.received_bytes.inc_by(bytes as u64);
    }

    /// Records a sent message of `bytes` bytes.
    pub fn record_sent(&self, bytes: usize) {
        self.counters.sent.inc();
        self.counters.sent_bytes.inc_by(bytes as u64);
    }

    /// Records a failure to read from the stream.
    pub fn record_stream_failure(&self, status: &grpc::Status) {
        let api = match self.method {
            Method::Watch => "watch",
            Method::LeaseKeepAlive => "lease-keepalive",
            _ => return,
        };
        if status.code != Code::Canceled {
            self.counters.stream_failures.with_label_values(&["receive", api]).inc();
        }
    }

    /// Ends the call before any message was sent, and returns the error response.
    pub fn reject(&mut self, status: &grpc::Status) -> Response<Body> {
        self.end(status.code);
        grpc::response_status(status)
    }

    pub fn end(&mut self, code: Code) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        if let Some((seconds, started_at)) = self.counters.latency_seconds.as_ref().zip(self.started_at) {
            seconds.observe(started_at.elapsed().as_secs_f64());
        }
        if let Some(trace) = self.trace.take() {
            trace.end(code);
        }
        if code == Code::Ok {
            return self.counters.handled_ok.inc();
        }
        let entry = self.method.entry();
        self.counters
            .handled
            .with_label_values(&[entry.kind.name(), entry.service, entry.name, code.name()])
            .inc();
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        self.end(Code::Canceled);
    }
}
