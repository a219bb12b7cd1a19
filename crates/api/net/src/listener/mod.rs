//! The one place that binds client ports.
//!
//! One thread accepts and hands connections round-robin to the net threads, each with its own single-threaded runtime.
//! A connection's first bytes say what it speaks: HTTP/2, HTTP/1 or neither, and all faces share both. On a port with TLS
//! they do so inside of it. Each port names the faces that it shows ([`Faces`]).
//!
//! Connections that come faster than net threads take them wait: first in a queue for each thread, then in the system's.
//!
//! Invariants: connections, header sizes and the time until a connection has said what it speaks are bounded; what is
//! beyond a bound is closed with a line in the log. Nothing is answered in plain text on a port with TLS but that it has
//! TLS. [`Serving::stop`] returns within its bound.

mod body;
mod budget;
mod connection;
mod faces;
mod first_bytes;
mod handed;
mod http2;
mod open_files;
mod port;
mod protocol;
mod rebinding;
mod request_body;
mod response;
mod stopping;
mod threads;
mod traced;
mod web;
pub mod websocket;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use quorate_member::{ListenAddress, LogRateLimiter};

pub use body::{Body, BodyBroken, Outgoing, outgoing};
pub use budget::{Budget, NoRoom, Taken};
pub use faces::Faces;
pub use handed::Handed;
#[doc(hidden)]
pub use http2::fuzzing;
pub use port::{ListenPort, Only};
pub use protocol::{Connection, Protocol, Serving as ServingConnection, Spoken};
pub use rebinding::ByOwnNames;
pub use rebinding::is_own;
pub use request_body::whole;
pub use request_body::{BODIES_BYTES_MAX, BodyBudget, BodyFault, RequestBody, RequestBroken, Share};
pub use response::{JSON, TEXT, head_of, not_allowed, not_found, reply};
pub use stopping::Stopping;
pub use threads::{LocalPort, Serving};
pub use traced::SpanName;
pub use web::host;
pub use web::{WebRules, is_grpc};

/// What a net thread does with a request.
pub type Answering = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// A protocol, as the listener sees it.
pub trait Face: Send + Sync + 'static {
    /// Called once on each net thread, in its runtime: what serves that thread's requests. Answers that go on until the
    /// client leaves end once a stop has begun, so that it need not wait for them.
    fn on_thread(&self, stopping: &Stopping) -> Arc<dyn ThreadFace>;

    /// What the pages of a console may use it as.
    fn api(&self) -> Option<Api> {
        None
    }
}

/// The protocols that the pages of a console speak. The first one that a member has says who may see its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Api {
    Etcd3,
    EventStore,
    Balsa,
    Etcd2,
    Colonies,
}

/// A face on one net thread.
pub trait ThreadFace: Send + Sync + 'static {
    /// Whether requests for this path are this face's. The first face that says yes gets the request.
    fn takes(&self, path: &str) -> bool;

    /// Answers a request. Dropped where the client goes away.
    fn call(&self, request: Request<RequestBody>) -> Answering;

    /// What it is called in the spans that the listener makes of its requests. `None`: it makes its own, or has none.
    fn traced_as(&self) -> Option<&'static str> {
        None
    }
}

/// The common names in the certificate that a client has shown: an extension of each of its requests.
#[derive(Clone, Debug)]
pub struct ClientNames(pub Arc<[String]>);

/// An extension of requests that a console hands on: no page of another site made them, and they follow no redirect.
#[derive(Clone, Copy, Debug)]
pub struct FromConsole;

/// The protocols offered in a TLS handshake, best first.
pub const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// What to listen on, and the bounds.
#[derive(Clone, Debug)]
pub struct ListenConfig {
    /// [`Serving::places`] says which were taken.
    pub ports: Vec<ListenPort>,
    /// What programs in the same process are shown ([`Serving::local`]).
    pub local: Faces,
    /// 0: one for each core.
    pub net_threads: usize,
    /// Connections open at a time; one more is closed at once. Where the limit on open files is lower, less what others
    /// than clients need, that is the bound.
    pub connections_max: usize,
    /// Requests that one HTTP/2 connection may have open at a time.
    pub streams_max: u32,
    /// All headers of one request.
    pub header_bytes_max: usize,
    /// What requests hold that have not come whole. Give the faces the same one, and it bounds the whole member.
    pub bodies: BodyBudget,
    /// How long a connection may take to say what it speaks, and an HTTP/1 client to send its headers.
    pub handshake_timeout: Duration,
    /// An idle HTTP/2 connection is asked for a sign of life this often.
    pub keepalive_interval: Duration,
    /// It is closed if none comes within this time.
    pub keepalive_timeout: Duration,
    /// How long [`Serving::stop`] lets requests finish.
    pub stop_timeout: Duration,
    pub reuse_port: bool,
    /// Where traces of requests go; `None`: nothing is traced.
    pub traces: Option<crate::traces::Traces>,
    /// What whoever connects could have written to the log.
    pub(crate) seldom: Arc<LogRateLimiter>,
}

impl ListenConfig {
    /// The defaults, for ports that are all alike.
    #[must_use]
    pub fn new(addrs: Vec<SocketAddr>, faces: &Faces) -> Self {
        let port = |addr| ListenPort::plain(ListenAddress::Tcp(addr), faces.clone());
        Self::of(addrs.into_iter().map(port).collect())
    }

    /// The defaults, for these ports.
    #[must_use]
    pub fn of(ports: Vec<ListenPort>) -> Self {
        Self {
            ports,
            local: Faces::default(),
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
            traces: None,
            seldom: Arc::default(),
        }
    }
}

/// Why the listener did not start.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("can't listen on {place}: {error}; another program may use this port")]
    Bind { place: ListenAddress, error: io::Error },
    #[error("no address to listen on was given")]
    NoAddress,
    #[error("can't start a net thread: {0}")]
    Thread(io::Error),
}

/// Binds the ports and serves their faces until [`Serving::stop`].
pub fn serve(config: ListenConfig) -> Result<Serving, ListenError> {
    let bound = config.ports.iter().map(|port| port::Bound::new(port.clone(), &config));
    let ports = bound.collect::<Result<Vec<_>, ListenError>>()?;
    if ports.is_empty() {
        return Err(ListenError::NoAddress);
    }
    Serving::start(config, ports).map_err(ListenError::Thread)
}
