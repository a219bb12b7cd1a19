//! The listener, which is the only code that binds client ports.
//!
//! One thread accepts connections and distributes them round-robin to the network threads, each of which has
//! its own single-threaded runtime. A connection's first bytes identify its protocol as HTTP/2, HTTP/1 or
//! neither, and every API is available over both HTTP versions. On a TLS port, this detection happens inside
//! TLS. Each port lists the APIs that it serves (see [`ApiSet`]).
//!
//! Connections that arrive faster than the network threads accept them wait in a per-thread queue, and then
//! in the kernel's backlog.
//!
//! Invariants:
//!
//! - The number of connections, the size of headers and the time to identify the protocol are limited. A
//!   connection that exceeds a limit is closed and logged.
//! - No request reaches an API before it has passed the checks against web pages (see [`CrossSiteAccess`]).
//! - A TLS port sends no plaintext, except for an error that says that it requires TLS.
//! - [`RunningListener::stop`] returns within its timeout.

mod api_set;
mod body;
mod browsers;
mod budget;
mod connection;
mod detect;
mod handoff;
mod http2;
mod open_files;
mod port;
mod protocol;
mod request_body;
mod response;
mod shutdown;
mod stalled;
mod threads;
mod traced;
mod unsent;
mod web;
pub mod websocket;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use quorate_member::{EventLoops, ListenAddress, LogRateLimiter};

use crate::fairness::{FairPool, ProposalLimits};

pub use api_set::ApiSet;
pub use body::{Body, BodyAborted, BodySender, body_channel};
pub use browsers::CrossSiteAccess;
pub use budget::{BudgetExceeded, MemoryBudget, MemoryReservation};
pub use handoff::HandoffServer;
#[doc(hidden)]
pub use http2::fuzzing;
pub use port::{ListenPort, RequestFilter};
pub use protocol::{
    Connection, ConnectionFuture as ServingConnection, ConnectionOrigin, Protocol, ProtocolSlot,
};
pub use request_body::read_full_body;
pub use request_body::{
    BODIES_BYTES_MAX, BodyBudget, BodyError, BodyReservation, RequestAborted, RequestBody,
};
pub use response::{JSON, TEXT, into_head_response, not_allowed, not_found, reply};
pub use shutdown::ShutdownSignal;
pub use threads::{LocalPort, RunningListener};
pub use traced::SpanName;
pub use web::{WebRules, is_grpc};

/// The future with which a network thread handles a request.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// An API that the listener serves.
pub trait Api: Send + Sync + 'static {
    /// Creates the handler for one network thread. It is called once per thread, on that thread's runtime.
    ///
    /// Responses that last until the client disconnects must end once `stopping` signals a shutdown, so that
    /// the shutdown need not wait for them.
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler>;

    /// Returns the kind of API that the web console may use this as, if any.
    fn kind(&self) -> Option<ApiKind> {
        None
    }

    /// Returns the token that this API's clients must present, if any. The admin API accepts it as a credential.
    fn bearer_token(&self) -> Option<&str> {
        None
    }

    /// Returns the owner of the server, if this API has one and `signature` is that owner's signature of `text`.
    /// The admin API accepts it as a credential.
    fn signing_owner(&self, _text: &str, _signature: &str) -> Option<ServerOwner> {
        None
    }

    /// Returns the work that makes a user whom the admin API created appear to this API's clients, if any.
    fn list_new_user(&self, _name: &str) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        None
    }
}

/// The identity that owns a server. See [`Api::signing_owner`].
#[derive(Clone, Debug)]
pub struct ServerOwner {
    pub id: String,
    /// Whether anyone can sign as the owner, because the key is from a public example.
    pub is_key_published: bool,
}

/// The APIs that the web console can use. The first one that a member serves controls access to the cluster
/// overview.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApiKind {
    Etcd3,
    EventStore,
    Balsa,
    Etcd2,
    Colonies,
    /// A port that serves only the admin API. The console does not use it.
    Admin,
}

/// An API's request handler on one network thread.
pub trait ApiHandler: Send + Sync + 'static {
    /// Returns whether this API handles `path`. A request goes to the first API that does.
    fn handles_path(&self, path: &str) -> bool;

    /// Handles a request. The future is dropped if the client disconnects.
    fn call(&self, request: Request<RequestBody>) -> ResponseFuture;

    /// Returns what a web page from another origin may do with `path`, unless the port's [`WebRules`] allow
    /// the origin. `origin` is the page's origin, if the browser disclosed it.
    fn cross_site_access(&self, _path: &str, _origin: Option<&str>) -> CrossSiteAccess {
        CrossSiteAccess::Denied
    }

    /// Returns whether the API is also served on ports that have a [`RequestFilter`] for other requests.
    fn ignores_request_filter(&self) -> bool {
        false
    }

    /// Returns the API's name in the spans that the listener creates for its requests. `None` means that the
    /// API creates its own spans, or none.
    fn trace_name(&self) -> Option<&'static str> {
        None
    }
}

/// The common names in a client's certificate. They are attached to each of its requests as an extension.
#[derive(Clone, Debug)]
pub struct ClientCertNames(pub Arc<[String]>);

/// A request extension that marks requests forwarded by the web console. Such a request cannot originate from
/// another site, and its sender does not follow redirects.
#[derive(Clone, Copy, Debug)]
pub struct FromConsole;

/// The protocols offered in a TLS handshake, in order of preference.
pub const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The ports and limits of the listener.
#[derive(Clone, Debug)]
pub struct ListenConfig {
    /// The ports to listen on. [`RunningListener::listen_addresses`] returns the addresses that were actually
    /// bound.
    pub ports: Vec<ListenPort>,
    /// The APIs served to in-process clients (see [`RunningListener::local`]).
    pub local: ApiSet,
    /// The number of network threads. 0 means one per core.
    pub net_threads: usize,
    /// The number of open connections beyond which only addresses with few connections are accepted, up to a
    /// quarter more. Others are closed immediately. The limit is lowered if the limit on open files, minus a
    /// reserve for other uses, is smaller.
    pub connections_max: usize,
    /// The maximum number of concurrent requests on one HTTP/2 connection.
    pub streams_max: u32,
    /// The maximum total size of a request's headers.
    pub header_bytes_max: usize,
    /// The memory budget for partially received requests. If the APIs share it, it limits the whole member.
    pub bodies: BodyBudget,
    /// The time that a connection may take to identify its protocol, and an HTTP/1 client to send its
    /// headers.
    pub handshake_timeout: Duration,
    /// The interval between keep-alive pings on an idle HTTP/2 connection.
    pub keepalive_interval: Duration,
    /// How long to wait for the response to a keep-alive ping before closing the connection.
    pub keepalive_timeout: Duration,
    /// How long [`RunningListener::stop`] waits for in-flight requests.
    pub stop_timeout: Duration,
    pub reuse_port: bool,
    /// The host names that browsers may use without TLS, besides IP addresses and `localhost`. `*` allows
    /// all.
    pub trusted_hosts: Vec<String>,
    /// The limits on the proposals of all clients.
    pub(crate) proposals: ProposalLimits,
    /// The bytes of the responses that wait for all clients.
    pub(crate) unsent: FairPool,
    /// The destination of audit records. Without one, only changes are recorded, in the log.
    pub audit: Option<Arc<dyn crate::audit::AuditSink>>,
    /// The tracer for requests. `None` disables tracing.
    pub traces: Option<crate::traces::Tracer>,
    /// The set to which the network threads are added, so that the member's watchdog watches them.
    pub event_loops: EventLoops,
    /// The rate limiter for log lines that any client can trigger.
    pub(crate) log_limiter: Arc<LogRateLimiter>,
}

impl ListenConfig {
    /// Returns the default configuration for plaintext ports that all serve the same APIs.
    #[must_use]
    pub fn new(addrs: Vec<SocketAddr>, apis: &ApiSet) -> Self {
        let port = |addr| ListenPort::plain(ListenAddress::Tcp(addr), apis.clone());
        Self::with_ports(addrs.into_iter().map(port).collect())
    }

    /// Returns the default configuration for the given ports.
    #[must_use]
    pub fn with_ports(ports: Vec<ListenPort>) -> Self {
        Self {
            ports,
            local: ApiSet::default(),
            net_threads: 0,
            connections_max: 10_000,
            streams_max: 16_384,
            header_bytes_max: 64 * 1024,
            bodies: BodyBudget::default(),
            handshake_timeout: Duration::from_secs(10),
            keepalive_interval: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            stop_timeout: Duration::from_secs(7),
            reuse_port: false,
            trusted_hosts: Vec::new(),
            proposals: ProposalLimits::default(),
            unsent: FairPool::new(unsent::UNSENT_POOL_BYTES),
            audit: None,
            traces: None,
            event_loops: EventLoops::default(),
            log_limiter: Arc::default(),
        }
    }
}

/// The reason why the listener failed to start.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen on {address}: {error}; another process may be using this port")]
    Bind { address: ListenAddress, error: io::Error },
    #[error("no listen address is configured")]
    NoAddress,
    #[error("cannot start a network thread: {0}")]
    Thread(io::Error),
}

/// Binds the ports and serves their APIs until [`RunningListener::stop`] is called.
pub fn serve(config: ListenConfig) -> Result<RunningListener, ListenError> {
    let bound = config.ports.iter().map(|port| port::BoundPort::new(port.clone(), &config));
    let ports = bound.collect::<Result<Vec<_>, ListenError>>()?;
    if ports.is_empty() {
        return Err(ListenError::NoAddress);
    }
    RunningListener::start(config, ports).map_err(ListenError::Thread)
}
