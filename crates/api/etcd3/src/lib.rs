//! etcd v3, as its clients know it: gRPC services and the HTTP endpoints beside them, on one port.
//!
//! Calls come as bytes and go as bytes: [`methods`] finds a call by its path, [`quorate_net::grpc`] frames messages, [`requests`]
//! turns them into commands and queries, [`answers`] turns what the model says into messages. [`gateway`] makes such calls
//! of JSON.
//!
//! [`server`] configures and starts a member with this API, `settings` reads etcd's flags, environment variables and configuration
//! file, [`discovery`] finds the initial members, and [`migrate`] imports etcd's data directories and snapshots. The protobuf
//! messages are in the nested crate `quorate-etcd3-wire`.

#![forbid(unsafe_code)]

mod access;
mod alarms;
pub mod answers;
mod auto_compaction;
mod call;
mod cluster;
mod described;
pub mod discovery;
mod elections;
pub mod errors;
pub mod gateway;
mod health;
mod http;
mod kv;
pub mod lease;
mod locks;
mod maintenance;
mod methods;
mod metrics;
pub mod migrate;
mod observation;
mod pauses;
mod queues;
mod quota;
mod ranges;
pub mod requests;
pub mod server;
#[cfg(feature = "settings")]
pub mod settings;
mod slow;
mod snapshot;
mod streams;
mod traces;
mod txn_keys;
pub mod user_records;
mod users;
mod variables;
mod waits;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::http::Request;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::{Revision, Term};
use quorate_member::{CLUSTER_TOKEN_DEFAULT, MemberHandle};
use quorate_net::grpc;
use quorate_net::listener::{Answering, Api, BodyBudget, Budget, Face, RequestBody, Stopping, ThreadFace};
use quorate_replica::VisibleState;

pub use access::{Config as AccessConfig, Jwt, JwtAlgorithm, JwtError, JwtSettings};
pub use auto_compaction::AutoCompaction;
pub use observation::Observation;
pub use quota::QUOTA_BYTES_DEFAULT;

/// The version of etcd whose interface this is.
pub const ETCD_VERSION: &str = "3.7.1";
/// The cluster's version: without a patch number, as etcd tells it.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";

/// What may be set.
#[derive(Clone, Debug)]
pub struct Config {
    /// A request is at most this long once it is a command.
    pub request_bytes_max: usize,
    /// Operations in a branch of a transaction, and its compares.
    pub txn_ops_max: usize,
    /// Goes into the ids of members that are added.
    pub initial_cluster_token: String,
    /// Streams that ask for a leader end after three of these without one.
    pub election_timeout: Duration,
    /// How often a watcher that wants it hears how far it is.
    pub watch_progress_interval: Duration,
    /// Events that wait for one stream; a slower client reads from history.
    pub watch_queue_bytes_max: usize,
    /// Watchers of one stream.
    pub stream_watchers_max: usize,
    /// How long a client may take to send a unary request.
    pub request_timeout: Duration,
    /// Puts are refused while the live data has so many bytes; 0: no limit.
    pub quota_bytes: u64,
    pub auto_compaction: AutoCompaction,
    /// Count how long each call takes, too: many time series.
    pub metrics_extensive: bool,
    /// A unary request that takes longer is logged; `None`: none is.
    pub slow_request: Option<Duration>,
    /// Where traces of calls go; `None`: nothing is traced.
    pub traces: Option<quorate_net::traces::Traces>,
    /// Serve the JSON form of the calls below `/v3/`.
    pub json_gateway: bool,
    /// Bytes that answers hold in memory at a time, those of all clients together; a call beyond is refused.
    pub answer_bytes_max: usize,
    /// What requests hold that have not come whole.
    pub bodies: BodyBudget,
    /// How clients prove who they are.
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
            answer_bytes_max: 256 << 20,
            bodies: BodyBudget::default(),
            access: AccessConfig::default(),
        }
    }
}

/// Bytes that a message may have beyond a command's: etcd's allowance.
const MESSAGE_EXTRA_BYTES: usize = 512 * 1024;

impl Config {
    fn message_bytes_max(&self) -> usize {
        self.request_bytes_max.saturating_add(MESSAGE_EXTRA_BYTES)
    }
}

/// The face. Register it with [`quorate_net::listener::serve`].
pub struct Etcd3 {
    shared: Arc<Shared>,
}

struct Shared {
    handle: MemberHandle,
    config: Config,
    metrics: metrics::Metrics,
    access: access::Access,
    alarms: alarms::Alarms,
    lease_ids: AtomicU64,
    answer_bytes: Budget,
    gateway: gateway::Gateway,
    /// One snapshot is made at a time: it holds something of every key.
    snapshots: tokio::sync::Semaphore,
    /// The quota's alarm is being raised.
    raising: AtomicBool,
    /// The tasks that one face has once are running.
    tasks_started: AtomicBool,
}

impl Etcd3 {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let lease_ids = AtomicU64::new(lease::first_id(handle.identity().member));
        let metrics = metrics::Metrics::new(&handle, &config);
        let answer_bytes = Budget::new(config.answer_bytes_max);
        let access = access::Access::new(config.access.clone());
        let shared = Shared {
            handle,
            access,
            config,
            metrics,
            alarms: alarms::Alarms::default(),
            lease_ids,
            answer_bytes,
            gateway: gateway::Gateway::default(),
            snapshots: tokio::sync::Semaphore::new(1),
            raising: AtomicBool::new(false),
            tasks_started: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl Shared {
    fn header(&self, revision: Revision, term: Term) -> pb::ResponseHeader {
        let identity = self.handle.identity();
        pb::ResponseHeader {
            cluster_id: identity.cluster.0,
            member_id: identity.member.0,
            revision: answers::signed(revision),
            raft_term: term.0,
        }
    }

    /// What runs beside all calls, once: in the runtime of the first net thread.
    fn start_tasks(self: &Arc<Self>) {
        if self.config.auto_compaction != AutoCompaction::Off {
            tokio::spawn(auto_compaction::run(Arc::clone(self)));
        }
        if self.config.quota_bytes > 0 {
            tokio::spawn(quota::run(Arc::clone(self)));
        }
    }
}

impl Face for Etcd3 {
    fn api(&self) -> Option<Api> {
        Some(Api::Etcd3)
    }

    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace> {
        let shared = Arc::clone(&self.shared);
        let visible = shared.handle.visible();
        if !shared.tasks_started.swap(true, Ordering::Relaxed) {
            shared.start_tasks();
        }
        let hub = watch::Hub::start(&shared);
        let waits = waits::Waits::start(&shared.handle);
        Arc::new(OnThread(Arc::new(Thread { shared, visible, hub, waits, stopping: stopping.clone() })))
    }
}

/// What one net thread has.
struct Thread {
    shared: Arc<Shared>,
    visible: tokio::sync::watch::Receiver<VisibleState>,
    hub: Arc<watch::Hub>,
    waits: Arc<waits::Waits>,
    stopping: Stopping,
}

struct OnThread(Arc<Thread>);

impl ThreadFace for OnThread {
    fn takes(&self, _path: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> Answering {
        let thread = Arc::clone(&self.0);
        if grpc::is_grpc(request.headers()) {
            Box::pin(call::answer(thread, request))
        } else {
            Box::pin(http::answer(thread, request))
        }
    }
}

impl Thread {
    fn handle(&self) -> &MemberHandle {
        &self.shared.handle
    }

    /// The header of an answer at `revision`.
    fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.shared.header(revision, self.visible.borrow().term)
    }

    /// A header that tells the newest revision.
    fn header_now(&self) -> pb::ResponseHeader {
        let revision = quorate_models::keys::current_revision(&self.handle().store().read());
        self.header(revision)
    }
}
