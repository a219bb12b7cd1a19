//! The API for Event Store and KurrentDB clients: streams over gRPC, and node and cluster information over
//! HTTP.
//!
//! Any node accepts any call. Writes are forwarded to the leader, and reads are served locally once every
//! previously acknowledged write is visible, as long as there is a quorum (`consistency`). Clients are
//! therefore never redirected, whatever their node preference.
//!
//! Invariants:
//! - An append is acknowledged only after it is committed.
//! - A subscription delivers each event once and in order, even across leader changes.
//! - The data buffered for a slow client is bounded.
//! - An unauthorized request is rejected before it has any effect.
//!
//! [`server`] configures and starts a node, including gossip discovery, and `settings` reads Event Store's
//! options. The nested crates are `quorate-eventstore-wire` for the protobuf messages and
//! `quorate-projection-runtime` for the JavaScript of projections.

#![forbid(unsafe_code)]

mod access;
mod appending;
mod atom;
mod audit;
mod batches;
pub mod bootstrap;
mod computed_streams;
mod consistency;
mod deleting;
mod error;
mod filter;
mod http;
mod importing;
mod leadership;
mod loading;
mod metadata;
mod metrics;
mod nodes;
mod operations;
mod projections;
mod proposing;
mod reading;
mod record;
mod render;
mod response_budget;
mod scavenging;
pub mod server;
mod sessions;
#[cfg(feature = "settings")]
pub mod settings;
mod shapes;
mod statistics;
mod subscribing;
mod subscriptions;
mod tcp;
mod users;
mod virtual_streams;
mod write_result;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ::http::request::Parts;
use ::http::{Request, Response};
use bytes::Bytes;
use quorate_member::{LogRateLimiter, MemberHandle};
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_net::grpc::{self, MessageReader, Status};
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, Body, BodyBudget, CrossSiteAccess, Protocol, RequestBody, ResponseFuture,
    ShutdownSignal, is_grpc,
};
use quorate_net::passwords::{COST_DEFAULT, PasswordHasher};
use quorate_replica::RequestError;
use tokio::sync::Notify;

use self::access::{AclCache, Caller, Credentials};
use self::consistency::ReadConsistency;
use self::error::{EventStoreError, UNIMPLEMENTED};
use self::response_budget::ResponseBudget;

pub use self::importing::is_importable;
pub use self::leadership::priority_url;
pub use self::nodes::{SECURE_TCP_URL, TCP_URL};
pub use self::projections::ProjectionsConfig;
pub use self::scavenging::ScavengeConfig;
pub use self::users::{InitialAccounts, bootstrap_accounts};

/// The KurrentDB version whose API is implemented.
pub const VERSION: &str = "26.1.0";

/// The space reserved in a command for everything but event content: the IDs and virtual streams of the
/// maximum number of events.
const COMMAND_OVERHEAD_BYTES: usize = 512 << 10;

/// The lower bound of the message size limit, however small the append limit is. This lets a client learn
/// what was too large, and leaves space for imports.
const MESSAGE_BYTES_MIN: usize = 4 << 20;

/// The configuration of the Event Store API.
#[derive(Clone, Debug)]
pub struct Config {
    /// The maximum size of one event. It is further capped by the member's request limit.
    pub event_bytes_max: usize,
    /// The maximum total size of the events in one append. It is further capped by the member's request
    /// limit.
    pub append_bytes_max: usize,
    /// The client addresses of the nodes, by member name. A member that is not listed is advertised at its
    /// client URL.
    pub nodes: Vec<NodeAddress>,
    /// The data directory, whose disk `/stats` reports on.
    pub data_dir: Option<std::path::PathBuf>,
    /// The memory budget for request bodies.
    pub bodies: BodyBudget,
    /// Whether to serve no requests until authentication is enabled in the cluster.
    pub requires_auth: bool,
    /// Whether the ports use TLS, so that generated URLs start with `https://`.
    pub has_tls: bool,
    /// Whether this node is a read-only replica, which takes no part in bootstrapping a cluster.
    pub is_read_only: bool,
    /// Whether unauthenticated clients get the stream permissions that all users have.
    pub anonymous_streams: bool,
    /// The options for keep-alive, anonymous access and request logging.
    pub clients: server::ClientOptions,
    /// `None` if this node neither runs nor serves projections.
    pub projections: Option<ProjectionsConfig>,
    pub scavenge: ScavengeConfig,
    /// Notified when an operator requests that the node shut down.
    pub stop: Arc<Notify>,
    /// The destination for traces of TCP requests. The listener traces the other requests.
    pub traces: Option<quorate_net::traces::Tracer>,
}

/// The address at which clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node's member name.
    pub name: String,
    /// The host name or IP address.
    pub host: String,
    /// The HTTP port.
    pub port: u16,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            event_bytes_max: 16 << 20,
            append_bytes_max: COMMAND_BYTES_MAX,
            nodes: Vec::new(),
            data_dir: None,
            bodies: BodyBudget::default(),
            requires_auth: false,
            has_tls: false,
            is_read_only: false,
            anonymous_streams: false,
            clients: server::ClientOptions::default(),
            projections: None,
            scavenge: ScavengeConfig::default(),
            stop: Arc::default(),
            traces: None,
        }
    }
}

/// The Event Store API.
pub struct EventStore {
    shared: Arc<EventStoreState>,
}

/// The state shared by all threads that serve the Event Store API.
struct EventStoreState {
    handle: MemberHandle,
    config: Config,
    responses: ResponseBudget,
    renewal: subscriptions::SessionRenewal,
    http_consumers: subscriptions::HttpConsumers,
    rates: subscriptions::SettlementRates,
    latencies: subscriptions::AckLatencies,
    statistics: statistics::StatisticsState,
    tcp_connections: tcp::TcpConnections,
    computed_revisions: computed_streams::ComputedRevisions,
    passwords: PasswordHasher,
    acls: AclCache,
    /// Set once the node has first been able to serve calls.
    has_served: AtomicBool,
    rules: virtual_streams::rules::CachedRules,
    quorum_loss: consistency::QuorumLoss,
    log_limiter: LogRateLimiter,
    /// Wakes the task that carries out scavenges.
    scavenge_started: Notify,
    leadership: leadership::LeadershipState,
    /// Held while a projection is changed, because each change may start a process and all changes write to
    /// the same stream.
    projection_change_lock: tokio::sync::Mutex<()>,
    /// Held while a projection's state is converted to a message.
    state_conversion_lock: tokio::sync::Mutex<()>,
}

/// The context of one request: the shared state and the authenticated caller.
#[derive(Clone)]
struct CallContext {
    shared: Arc<EventStoreState>,
    caller: Arc<Caller>,
}

impl Deref for CallContext {
    type Target = EventStoreState;

    fn deref(&self) -> &EventStoreState {
        &self.shared
    }
}

impl EventStore {
    #[must_use]
    pub fn new(handle: MemberHandle, mut config: Config) -> Self {
        let append_bytes_max = handle.request_bytes_max().saturating_sub(COMMAND_OVERHEAD_BYTES);
        config.append_bytes_max = config.append_bytes_max.min(append_bytes_max);
        config.event_bytes_max = config.event_bytes_max.min(config.append_bytes_max);
        let shared = EventStoreState {
            handle,
            responses: ResponseBudget::new(config.event_bytes_max),
            config,
            renewal: subscriptions::SessionRenewal::default(),
            http_consumers: subscriptions::HttpConsumers::default(),
            rates: subscriptions::SettlementRates::default(),
            latencies: subscriptions::AckLatencies::default(),
            statistics: statistics::StatisticsState::default(),
            tcp_connections: tcp::TcpConnections::default(),
            computed_revisions: computed_streams::ComputedRevisions::default(),
            passwords: PasswordHasher::new(COST_DEFAULT),
            acls: AclCache::default(),
            has_served: AtomicBool::new(false),
            rules: virtual_streams::rules::CachedRules::default(),
            quorum_loss: consistency::QuorumLoss::default(),
            log_limiter: LogRateLimiter::default(),
            scavenge_started: Notify::new(),
            leadership: leadership::LeadershipState::default(),
            projection_change_lock: tokio::sync::Mutex::default(),
            state_conversion_lock: tokio::sync::Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl EventStore {
    /// Returns the legacy TCP protocol of older clients, to be served on its own port.
    #[must_use]
    pub fn tcp(&self) -> Arc<dyn Protocol> {
        Arc::new(tcp::TcpProtocol(Arc::clone(&self.shared)))
    }
}

impl Api for EventStore {
    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::EventStore)
    }

    fn list_new_user(&self, name: &str) -> Option<std::pin::Pin<Box<dyn Future<Output = ()> + Send>>> {
        Some(Box::pin(users::list_new_user(Arc::clone(&self.shared), name.to_owned())))
    }

    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        self.shared.leadership.tasks_started.call_once(|| {
            tokio::spawn(Arc::clone(&self.shared).lead_by_priority(stopping.clone()));
            tokio::spawn(Arc::clone(&self.shared).measure_rates(stopping.clone()));
            tokio::spawn(Arc::clone(&self.shared).run_scavenges(stopping.clone()));
            tokio::spawn(Arc::clone(&self.shared).watch_quorum(stopping.clone()));
            Arc::clone(&self.shared).run_projections(stopping.clone());
        });
        Arc::new(EventStoreHandler { shared: Arc::clone(&self.shared), stopping: stopping.clone() })
    }
}

/// The Event Store API's handler on one network thread.
struct EventStoreHandler {
    shared: Arc<EventStoreState>,
    stopping: ShutdownSignal,
}

impl ApiHandler for EventStoreHandler {
    fn trace_name(&self) -> Option<&'static str> {
        Some("eventstore")
    }

    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn cross_site_access(&self, _: &str, _: Option<&str>) -> CrossSiteAccess {
        CrossSiteAccess::SafeMethods
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let (shared, stopping) = (Arc::clone(&self.shared), self.stopping.clone());
        Box::pin(async move {
            let logged = shared
                .config
                .clients
                .logs_requests
                .then(|| (request.method().clone(), request.uri().clone()));
            let response = if is_grpc(request.headers()) {
                shared.handle_grpc(request, stopping).await
            } else {
                shared.handle_http(request, stopping).await
            };
            if let Some((method, uri)) = logged {
                tracing::info!(%method, path = uri.path(), status = response.status().as_u16(), "HTTP request");
            }
            response
        })
    }
}

const GOSSIP_METHOD: &str = "/event_store.client.gossip.Gossip/Read";

/// The request messages of one call.
type RequestMessages = MessageReader<RequestBody>;

/// How long to wait for the request message of a unary call.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep reading the remaining messages of a rejected call.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

impl EventStoreState {
    /// Serves the calls that need no authentication, because clients make them during discovery.
    fn unauthenticated_call(&self, path: &str) -> Option<Bytes> {
        match path {
            GOSSIP_METHOD if self.config.clients.anonymous_gossip => Some(grpc::framed(&self.gossip())),
            "/event_store.client.server_features.ServerFeatures/GetSupportedMethods" => {
                Some(grpc::framed(&nodes::supported_methods()))
            }
            _ => None,
        }
    }

    async fn handle_grpc(
        self: Arc<Self>,
        request: Request<RequestBody>,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        if let Err(status) = grpc::check_encoding(request.headers()) {
            return grpc::response_status(&status);
        }
        if let Some(response) = self.unauthenticated_call(request.uri().path()) {
            return grpc::unary_response(response);
        }
        let (head, body) = request.into_parts();
        let caller = match self.authenticate(&Credentials::from_request(&head)).await {
            Ok(caller) => Arc::new(caller),
            Err(error) => return error.response(),
        };
        let has_events = ["Append", "Import"].iter().any(|word| head.uri.path().contains(word));
        let events_bytes_max = if has_events { self.config.append_bytes_max.saturating_mul(2) } else { 0 };
        let bytes_max = events_bytes_max.max(MESSAGE_BYTES_MIN);
        let messages = MessageReader::new(body, bytes_max, self.config.bodies.reservation());
        CallContext { shared: self, caller }.dispatch(&head, messages, stopping).await
    }

    /// Waits until everything acknowledged by any member is visible on this one.
    async fn read_index(&self) -> Result<(), EventStoreError> {
        match self.handle.read_index().await {
            Ok(_) => Ok(()),
            // A read has no uncertain outcome, so the client can safely retry on another node.
            Err(RequestError::TimedOut | RequestError::LeaderChanged) => Err(error::NOT_READY.into()),
            Err(error) => Err(error.into()),
        }
    }
}

impl CallContext {
    /// Returns a context in which the node itself acts, for internal work on behalf of this request.
    fn as_node(&self) -> Self {
        let caller = Arc::new(Caller::node(self.handle.feed().auth_check().revision));
        Self { shared: Arc::clone(&self.shared), caller }
    }

    async fn dispatch(
        self,
        head: &Parts,
        mut messages: RequestMessages,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        let path = head.uri.path();
        let method_of = |service: &str| path.strip_prefix(service);
        let unary = match path {
            _ if self.is_denied_everything() => Err(EventStoreError::access_denied()),
            GOSSIP_METHOD if self.caller.is_anonymous() => Err(EventStoreError::access_denied()),
            GOSSIP_METHOD => Ok(grpc::framed(&self.gossip())),
            "/event_store.client.streams.Streams/Read" => {
                return self.read(messages, ReadConsistency::from_headers(&head.headers), stopping).await;
            }
            "/event_store.client.streams.Streams/BatchAppend" => {
                return self.append_batches(messages, stopping);
            }
            "/event_store.client.streams.Streams/Append" => self.append(&mut messages).await,
            "/event_store.client.streams.Streams/Delete" => self.delete(&mut messages).await,
            "/event_store.client.streams.Streams/Tombstone" => self.tombstone(&mut messages).await,
            "/event_store.client.monitoring.Monitoring/Stats" => return self.stats(messages, stopping).await,
            "/event_store.client.quorate.Imports/GetProgress" => self.import_progress().await,
            "/event_store.client.quorate.Imports/Import" => self.import(&mut messages).await,
            _ => match (
                method_of(subscriptions::SERVICE),
                method_of(sessions::SERVICE),
                method_of(users::SERVICE),
                method_of(operations::SERVICE),
            ) {
                (Some("Read"), ..) => {
                    let name = head.headers.get("connection-name").and_then(|name| name.to_str().ok());
                    return self.consume(messages, name.unwrap_or_default(), stopping).await;
                }
                (Some(method), ..) => self.handle_subscription_call(method, &mut messages).await,
                (_, Some(method), ..) => self.session_call(method, &mut messages).await,
                (_, _, Some(method), _) => self.users_call(method, &mut messages).await,
                (.., Some(method)) => self.operations_call(method, &mut messages).await,
                _ => match method_of(projections::SERVICE) {
                    Some(method) => Box::pin(self.handle_projections_call(method, &mut messages)).await,
                    None => Err(UNIMPLEMENTED.into()),
                },
            },
        };
        match unary {
            Ok(framed) => grpc::unary_response(framed),
            Err(error) => {
                // Drain the request first. A client that is cut off while sending reports only the
                // disconnect, not the error.
                messages.discard(DISCARD_TIME_MAX).await;
                error.response()
            }
        }
    }
}

/// Reads and decodes the single request message of a unary call.
async fn read_unary<M: prost::Message + Default>(messages: &mut RequestMessages) -> Result<M, Status> {
    grpc::decode(messages.single_message_within(MESSAGE_TIMEOUT).await?)
}
