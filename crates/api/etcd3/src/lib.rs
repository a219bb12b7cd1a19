//! The etcd v3 API: the gRPC services and the accompanying HTTP endpoints, on one port.
//!
//! `methods` looks up a call by its path, [`quorate_net::grpc`] frames messages, [`requests`] converts them
//! to commands and queries, and [`responses`] converts the model's results to messages. [`gateway`]
//! translates JSON requests into such calls.
//!
//! [`server`] configures and starts a member with this API, `settings` reads etcd's flags, environment
//! variables and configuration file, [`discovery`] finds the initial members, and [`migrate`] imports etcd's
//! data directories and snapshots. The protobuf messages are in the nested crate `quorate-etcd3-wire`.

#![forbid(unsafe_code)]

mod access;
mod alarms;
mod auto_compaction;
mod call;
mod cluster;
pub mod discovery;
mod elections;
pub mod errors;
pub mod gateway;
mod health;
mod http;
mod key_waiters;
mod kv;
pub mod lease;
mod locks;
mod maintenance;
mod methods;
mod metrics;
pub mod migrate;
mod monitoring;
mod open_calls;
mod queues;
mod quota;
mod ranges;
mod reading;
mod request_summary;
pub mod requests;
pub mod responses;
pub mod server;
#[cfg(feature = "settings")]
pub mod settings;
mod slow;
mod snapshot;
mod streams;
mod traces;
mod txn_decoding;
mod txn_keys;
pub mod user_records;
mod users;
mod variables;
mod watch;
mod yielder;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::http::Request;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::{Revision, Term};
use quorate_member::{CLUSTER_TOKEN_DEFAULT, MemberHandle};
use quorate_net::grpc;
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, BodyBudget, CrossSiteAccess, MemoryBudget, RequestBody, ResponseFuture,
    ShutdownSignal,
};
use quorate_replica::VisibleState;

pub use access::{Config as AccessConfig, Jwt, JwtAlgorithm, JwtError, JwtSettings};
pub use auto_compaction::AutoCompaction;
pub use monitoring::MonitoringApi;
pub use quota::QUOTA_BYTES_DEFAULT;

/// The etcd version whose API is implemented.
pub const ETCD_VERSION: &str = "3.7.1";
/// The cluster version, whose patch number is always zero, as in etcd.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";

/// The configuration of the etcd v3 API.
#[derive(Clone, Debug)]
pub struct Config {
    /// The maximum size of a request once it is encoded as a command, in bytes.
    pub request_bytes_max: usize,
    /// The maximum number of operations in a transaction's branch, and of its comparisons.
    pub txn_ops_max: usize,
    /// The cluster token, which is an input to the IDs of added members.
    pub initial_cluster_token: String,
    /// The election timeout. Streams that require a leader end after three election timeouts without one.
    pub election_timeout: Duration,
    /// The interval between progress notifications to a watcher that requested them.
    pub watch_progress_interval: Duration,
    /// The maximum bytes of events queued for one stream. A slower client catches up from the history.
    pub watch_queue_bytes_max: usize,
    /// The maximum number of watchers on one stream.
    pub stream_watchers_max: usize,
    /// The time that a client may take to send a unary request.
    pub request_timeout: Duration,
    /// The amount of live data, in bytes, at which puts are rejected. 0 means unlimited.
    pub quota_bytes: u64,
    pub auto_compaction: AutoCompaction,
    /// Whether to record a latency histogram for each method. This adds many time series.
    pub metrics_extensive: bool,
    /// Unary requests that take longer than this are logged. `None` disables the slow-request log.
    pub slow_request: Option<Duration>,
    /// The tracer for requests. `None` disables tracing.
    pub traces: Option<quorate_net::traces::Tracer>,
    /// Whether to serve the JSON gateway under `/v3/`.
    pub json_gateway: bool,
    /// The memory budget for responses across all clients, in bytes. A request that would exceed it is
    /// rejected.
    pub response_bytes_max: usize,
    /// The memory budget for watchers, streams and waiting locks and campaigns across all clients, in bytes.
    /// Further ones are rejected.
    pub open_calls_bytes_max: usize,
    /// The memory budget for queued watch events across all clients, in bytes. A watcher whose events do not
    /// fit receives them later, from the history.
    pub watch_events_bytes_max: usize,
    /// The memory budget for partially received requests.
    pub bodies: BodyBudget,
    /// The authentication settings.
    pub access: AccessConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            request_bytes_max: 1536 * 1024,
            txn_ops_max: 128,
            initial_cluster_token: CLUSTER_TOKEN_DEFAULT.to_owned(),
            election_timeout: Duration::from_millis(1000),
            watch_progress_interval: Duration::from_secs(600),
            watch_queue_bytes_max: 4 << 20,
            stream_watchers_max: 1 << 18,
            request_timeout: Duration::from_secs(60),
            quota_bytes: 0,
            auto_compaction: AutoCompaction::Off,
            metrics_extensive: false,
            slow_request: Some(Duration::from_millis(300)),
            traces: None,
            json_gateway: true,
            response_bytes_max: 256 << 20,
            open_calls_bytes_max: 512 << 20,
            watch_events_bytes_max: 256 << 20,
            bodies: BodyBudget::default(),
            access: AccessConfig::default(),
        }
    }
}

/// The number of bytes by which a gRPC message may exceed the request limit, as in etcd.
const MESSAGE_EXTRA_BYTES: usize = 512 * 1024;

impl Config {
    fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(MESSAGE_EXTRA_BYTES)
    }
}

/// The etcd v3 API. Register it with [`quorate_net::listener::serve`].
pub struct Etcd3Api {
    shared: Arc<Etcd3State>,
}

/// The state that the etcd v3 API shares across network threads.
struct Etcd3State {
    handle: MemberHandle,
    config: Config,
    metrics: metrics::Etcd3Metrics,
    access: access::Authenticator,
    alarms: alarms::AlarmCache,
    lease_ids: AtomicU64,
    response_budget: MemoryBudget,
    open_calls: open_calls::OpenCallBudget,
    watch_event_budget: MemoryBudget,
    gateway: gateway::Gateway,
    /// Limits snapshots to one at a time, because each holds memory for every key.
    snapshot_permits: tokio::sync::Semaphore,
    /// Whether a proposal to raise the quota alarm is in flight.
    is_raising_alarm: AtomicBool,
    /// Whether the background tasks, which run once per API instance, have been started.
    tasks_started: AtomicBool,
}

impl Etcd3Api {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let lease_ids = AtomicU64::new(lease::first_id(handle.identity().member));
        let metrics = metrics::Etcd3Metrics::new(&handle, &config);
        let response_budget = MemoryBudget::new(config.response_bytes_max);
        let access = access::Authenticator::new(config.access.clone());
        let shared = Etcd3State {
            handle,
            access,
            open_calls: open_calls::OpenCallBudget::new(config.open_calls_bytes_max),
            watch_event_budget: MemoryBudget::new(config.watch_events_bytes_max),
            config,
            metrics,
            alarms: alarms::AlarmCache::default(),
            lease_ids,
            response_budget,
            gateway: gateway::Gateway::default(),
            snapshot_permits: tokio::sync::Semaphore::new(1),
            is_raising_alarm: AtomicBool::new(false),
            tasks_started: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl Etcd3State {
    fn header(&self, revision: Revision, term: Term) -> pb::ResponseHeader {
        let identity = self.handle.identity();
        pb::ResponseHeader {
            cluster_id: identity.cluster.0,
            member_id: identity.member.0,
            revision: responses::wire_revision(revision),
            raft_term: term.0,
        }
    }

    /// Starts the background tasks on the runtime of the first network thread.
    fn start_tasks(self: &Arc<Self>) {
        if self.config.auto_compaction != AutoCompaction::Off {
            tokio::spawn(auto_compaction::run(Arc::clone(self)));
        }
        if self.config.quota_bytes > 0 {
            tokio::spawn(quota::run(Arc::clone(self)));
        }
    }
}

impl Api for Etcd3Api {
    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::Etcd3)
    }

    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        let shared = Arc::clone(&self.shared);
        let visible = shared.handle.visible();
        if !shared.tasks_started.swap(true, Ordering::Relaxed) {
            shared.start_tasks();
        }
        let key_waiters = key_waiters::KeyWaiters::start(&shared.handle);
        Arc::new(Etcd3Handler(Arc::new(Etcd3Thread {
            shared,
            visible,
            watch_hubs: Arc::default(),
            key_waiters,
            stopping: stopping.clone(),
        })))
    }
}

/// The API's state on one network thread.
#[derive(Clone)]
struct Etcd3Thread {
    shared: Arc<Etcd3State>,
    visible: tokio::sync::watch::Receiver<VisibleState>,
    watch_hubs: Arc<watch::WatchHubs>,
    key_waiters: Arc<key_waiters::KeyWaiters>,
    stopping: ShutdownSignal,
}

/// The request handler of one network thread. It routes gRPC calls and plain HTTP requests.
struct Etcd3Handler(Arc<Etcd3Thread>);

impl ApiHandler for Etcd3Handler {
    fn handles_path(&self, _path: &str) -> bool {
        true
    }

    fn cross_site_access(&self, _: &str, _: Option<&str>) -> CrossSiteAccess {
        CrossSiteAccess::SafeMethods
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let thread = Arc::clone(&self.0);
        if grpc::is_grpc(request.headers()) {
            Box::pin(call::handle_call(thread, request))
        } else {
            Box::pin(http::handle_request(thread, request))
        }
    }
}

impl Etcd3Thread {
    fn handle(&self) -> &MemberHandle {
        &self.shared.handle
    }

    /// Returns a response header for `revision`.
    fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.shared.header(revision, self.visible.borrow().term)
    }

    /// Returns a response header with the current revision.
    fn current_header(&self) -> pb::ResponseHeader {
        let revision = quorate_models::keys::current_revision(&self.handle().store().read());
        self.header(revision)
    }
}
