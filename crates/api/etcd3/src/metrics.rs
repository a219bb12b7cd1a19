//! What the face counts, under etcd's names, in a registry of its own; the member's are in another.
//!
//! Invariant: counters of calls are made once, at the start, so that counting costs no look-up.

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

use self::requests::Requests;
use super::errors::Code;
use super::methods::{Entry, METHODS, Method};
use super::{Config, ETCD_CLUSTER_VERSION, ETCD_VERSION, traces};

/// All that the calls of one method count in.
struct OfMethod {
    started: IntCounter,
    handled_ok: IntCounter,
    received: IntCounter,
    sent: IntCounter,
    /// Where the histograms are wanted.
    seconds: Option<Histogram>,
    /// These are the same for all methods.
    handled: IntCounterVec,
    stream_failures: IntCounterVec,
    received_bytes: IntCounter,
    sent_bytes: IntCounter,
}

/// The face's registry of metrics.
pub struct Metrics {
    registry: Registry,
    methods: Vec<Arc<OfMethod>>,
    pub requests: Requests,
    pub watchers: IntGauge,
    pub watch_streams: IntGauge,
    pub slow_watchers: IntGauge,
    events: IntCounter,
    health_successes: IntCounter,
    health_failures: IntCounter,
    process: ProcessMetrics,
}

/// What went to watchers. It is summed first, for all threads share the counters.
#[derive(Default)]
pub struct Sent {
    pub messages: u64,
    pub bytes: u64,
    pub events: u64,
}

impl Metrics {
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
            "The version whose interface is served.",
            ETCD_VERSION,
        );
        version(
            "etcd_cluster_version",
            "cluster_version",
            "The cluster's version.",
            &ETCD_CLUSTER_VERSION[..3],
        );
        let id = format!("{:x}", handle.identity().member.0);
        version("etcd_server_id", "server_id", "This member's id.", &id);
        gauge("etcd_server_quota_backend_bytes", "Live bytes at which puts are refused; 0: no limit.")
            .set(i64::try_from(config.quota_bytes).unwrap_or(i64::MAX));
        Self {
            methods: of_methods(&registry, config),
            requests: Requests::new(&registry),
            watchers: gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
            watch_streams: gauge("etcd_debugging_mvcc_watch_stream_total", "Streams of watchers."),
            events: counter("etcd_debugging_mvcc_events_total", "Events sent to watchers."),
            slow_watchers: gauge(
                "etcd_debugging_mvcc_slow_watcher_total",
                "Watchers whose clients do not keep up, so that they read from history.",
            ),
            health_successes: counter("etcd_server_health_success", "Times that /health said true."),
            health_failures: counter("etcd_server_health_failures", "Times that /health said false."),
            process: ProcessMetrics::new(&registry),
            registry,
        }
    }

    /// A call was started.
    pub fn start(&self, method: Method) -> Started {
        let of = Arc::clone(&self.methods[method as usize]);
        of.started.inc();
        Started { method, since: of.seconds.is_some().then(Instant::now), of, trace: None, ended: false }
    }

    pub fn watch_sent(&self, sent: &Sent) {
        let of = &self.methods[Method::Watch as usize];
        of.sent.inc_by(sent.messages);
        of.sent_bytes.inc_by(sent.bytes);
        self.events.inc_by(sent.events);
    }

    pub fn count_health(&self, healthy: bool) {
        if healthy { self.health_successes.inc() } else { self.health_failures.inc() }
    }

    /// Everything that the member and this face count, in Prometheus' text format. Of two of one name, the member's.
    pub fn text(&self, handle: &MemberHandle) -> Result<Vec<u8>, prometheus::Error> {
        self.process.refresh();
        let mut families = handle.metrics().registry.gather();
        let theirs: std::collections::BTreeSet<_> =
            families.iter().map(|family| family.name().to_owned()).collect();
        let ours = self.registry.gather().into_iter().chain(of_store(handle).gather());
        families.extend(ours.filter(|family| !theirs.contains(family.name())));
        families.extend(quorate_admin::overview::summary_metrics(handle).gather());
        families.sort_by(|a, b| a.name().cmp(b.name()));
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text)?;
        Ok(text)
    }
}

/// In the order of [`METHODS`].
fn of_methods(registry: &Registry, config: &Config) -> Vec<Arc<OfMethod>> {
    let labels = ["grpc_type", "grpc_service", "grpc_method"];
    let started = counters(registry, "grpc_server_started_total", "Calls that were started.", &labels);
    let received = counters(registry, "grpc_server_msg_received_total", "Messages received.", &labels);
    let sent = counters(registry, "grpc_server_msg_sent_total", "Messages sent.", &labels);
    let seconds = config.metrics_extensive.then(|| {
        let opts = HistogramOpts::new("grpc_server_handling_seconds", "How long calls took.");
        add(registry, HistogramVec::new(opts, &labels))
    });
    let by_code = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
    let handled = counters(registry, "grpc_server_handled_total", "Calls that ended, by code.", &by_code);
    let stream_failures = counters(
        registry,
        "etcd_network_server_stream_failures_total",
        "Streams that could not be read, and that no client ended.",
        &["Type", "API"],
    );
    let counter = |name: &str, help: &str| add(registry, IntCounter::new(name, help));
    let received_bytes =
        counter("etcd_network_client_grpc_received_bytes_total", "Bytes of messages from clients.");
    let sent_bytes = counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages to clients.");
    let of = |entry: &Entry| {
        let labels @ [kind, service, name] = [entry.kind.name(), entry.service, entry.name];
        Arc::new(OfMethod {
            started: started.with_label_values(&labels),
            handled_ok: handled.with_label_values(&[kind, service, name, Code::Ok.name()]),
            received: received.with_label_values(&labels),
            sent: sent.with_label_values(&labels),
            seconds: seconds.as_ref().map(|all| all.with_label_values(&labels)),
            handled: handled.clone(),
            stream_failures: stream_failures.clone(),
            received_bytes: received_bytes.clone(),
            sent_bytes: sent_bytes.clone(),
        })
    };
    METHODS.iter().map(of).collect()
}

/// A registry with what the store holds now.
fn of_store(handle: &MemberHandle) -> Registry {
    let registry = Registry::new();
    let gauge = |name: &str, help: &str, value: u64| {
        add(&registry, IntGauge::new(name, help)).set(i64::try_from(value).unwrap_or(i64::MAX));
    };
    let tables = handle.store().read();
    let live = keys::data_bytes(&tables);
    gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes of data, as the quota counts them.", live);
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: nothing has to be defragmented.", live);
    gauge("etcd_debugging_mvcc_keys_total", "Keys.", tables.len(keys::tables::KEYS));
    let (current, compacted) = (keys::current_revision(&tables), keys::compacted_revision(&tables));
    gauge("etcd_debugging_mvcc_current_revision", "The newest revision.", current.0);
    gauge("etcd_debugging_mvcc_compact_revision", "The compacted revision.", compacted.0);
    let auth = accounts::users_state(&tables).revision;
    gauge("etcd_debugging_auth_revision", "The revision of users and roles.", auth.0);
    gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Readers for whose sake no data is removed from the disk.",
        handle.store().pins_held(),
    );
    let opts = Opts::new("etcd_debugging_server_alarms", "Alarms that are raised: 1.");
    let alarms = add(&registry, IntGaugeVec::new(opts, &["server_id", "alarm_type"]));
    for (member, alarm) in keys::alarms(&tables) {
        alarms.with_label_values(&[format!("{member:x}").as_str(), alarm_name(alarm)]).set(1);
    }
    registry
}

fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    add(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

/// A call under way. Dropped without an end, it counts as canceled.
pub struct Started {
    method: Method,
    of: Arc<OfMethod>,
    /// Where it is timed.
    since: Option<Instant>,
    /// Where it is traced.
    pub(super) trace: Option<Box<traces::Open>>,
    ended: bool,
}

impl Started {
    /// A message came, of so many bytes.
    pub fn received(&self, bytes: usize) {
        self.of.received.inc();
        self.of.received_bytes.inc_by(bytes as u64);
    }

    /// A message goes, of so many bytes.
    pub fn sent(&self, bytes: usize) {
        self.of.sent.inc();
        self.of.sent_bytes.inc_by(bytes as u64);
    }

    /// A stream can't be read any further.
    pub fn broke(&self, status: &grpc::Status) {
        let api = match self.method {
            Method::Watch => "watch",
            Method::LeaseKeepAlive => "lease-keepalive",
            _ => return,
        };
        if status.code != Code::Canceled {
            self.of.stream_failures.with_label_values(&["receive", api]).inc();
        }
    }

    /// Ends the call before anything was sent; the answer that says why.
    pub fn refuse(&mut self, status: &grpc::Status) -> Response<Body> {
        self.end(status.code);
        grpc::response_status(status)
    }

    pub fn end(&mut self, code: Code) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        if let Some((seconds, since)) = self.of.seconds.as_ref().zip(self.since) {
            seconds.observe(since.elapsed().as_secs_f64());
        }
        if let Some(trace) = self.trace.take() {
            trace.end(code);
        }
        if code == Code::Ok {
            return self.of.handled_ok.inc();
        }
        let entry = self.method.entry();
        self.of.handled.with_label_values(&[entry.kind.name(), entry.service, entry.name, code.name()]).inc();
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        self.end(Code::Canceled);
    }
}
