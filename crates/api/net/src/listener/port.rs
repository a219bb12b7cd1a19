//! Client ports: their addresses, TLS settings and APIs.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use quorate_member::{ListenAddress, SocketFile, listen_on_unix};
use quorate_tls::TlsAcceptor;

use super::protocol::ProtocolSlot;
use super::{ApiSet, ListenConfig, ListenError, WebRules};

/// The listen backlog, which bounds a burst of connections before the accept thread runs. The kernel may
/// lower it (`somaxconn`).
const BACKLOG: i32 = 4096;

/// The kind of requests that a port accepts when gRPC has a separate port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFilter {
    Grpc,
    /// Everything except gRPC.
    Web,
}

/// The configuration of one port.
#[derive(Clone, Debug)]
pub struct ListenPort {
    pub address: ListenAddress,
    pub tls: Option<Arc<TlsAcceptor>>,
    /// Whether a port with TLS also serves clients that connect without it.
    pub accepts_plaintext: bool,
    pub apis: ApiSet,
    /// Paths that get 404 on this port. An entry that ends with a slash also hides everything below it.
    pub hidden_paths: Vec<String>,
    /// Restricts the port to one kind of request; the others get 404. `None` accepts all.
    pub request_filter: Option<RequestFilter>,
    /// etcd's CORS and host options, for non-gRPC requests to any of the port's APIs. The checks against web
    /// pages also apply without them.
    pub web: Option<WebRules>,
    /// Without TLS, restricts all clients, not only browsers, to IP addresses, `localhost` and these names.
    pub required_hosts: Option<Vec<String>>,
    /// The protocol that the port serves instead of HTTP, if any.
    pub raw_protocol: Option<ProtocolSlot>,
    /// The number of connections allowed beyond [`ListenConfig::connections_max`], so that operators can
    /// reach a member whose clients have exhausted the limit.
    pub reserved_connections: usize,
    /// Whether the port is served by the monitoring thread, which responds even if client requests block all
    /// network threads. Its APIs must never block.
    pub is_monitoring: bool,
}

impl ListenPort {
    /// Returns a plaintext port that accepts all requests.
    #[must_use]
    pub fn plain(address: ListenAddress, apis: ApiSet) -> Self {
        Self {
            address,
            tls: None,
            accepts_plaintext: false,
            apis,
            hidden_paths: Vec::new(),
            request_filter: None,
            web: None,
            required_hosts: None,
            raw_protocol: None,
            reserved_connections: 0,
            is_monitoring: false,
        }
    }

    /// Returns whether `path` matches one of [`Self::hidden_paths`].
    pub(super) fn hides(&self, path: &str) -> bool {
        self.hidden_paths.iter().any(|hidden| {
            path.trim_end_matches('/') == hidden.trim_end_matches('/')
                || (hidden.ends_with('/') && path.starts_with(hidden.as_str()))
        })
    }
}

/// A port with its listening socket.
pub(super) struct BoundPort {
    pub listener: Listener,
    pub port: ListenPort,
}

pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

impl BoundPort {
    /// Binds a port and updates its address to the one that was actually bound.
    pub fn new(mut port: ListenPort, config: &ListenConfig) -> Result<Self, ListenError> {
        let listener = match &port.address {
            ListenAddress::Tcp(addr) => bind_tcp(*addr, config).map(Listener::Tcp),
            ListenAddress::Unix(path) => {
                listen_on_unix(path).map(|(listener, file)| Listener::Unix(listener, file))
            }
        };
        let bound = listener.and_then(|listener| {
            if let Listener::Tcp(listener) = &listener {
                port.address = ListenAddress::Tcp(listener.local_addr()?);
            }
            Ok(listener)
        });
        match bound {
            Ok(listener) => Ok(Self { listener, port }),
            Err(error) => Err(ListenError::Bind { address: port.address, error }),
        }
    }
}

fn bind_tcp(addr: SocketAddr, config: &ListenConfig) -> io::Result<TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if config.reuse_port {
        socket.set_reuse_port(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
