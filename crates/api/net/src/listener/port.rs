//! Ports: where they are, whether they have TLS, and what they show.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use quorate_member::{ListenAddress, SocketFile, listen_on_unix};
use quorate_tls::Acceptor;

use super::protocol::Spoken;
use super::{Faces, ListenConfig, ListenError, WebRules};

/// As many connections as may come in one burst before the accepting thread runs; the system may allow fewer (somaxconn).
const BACKLOG: i32 = 4096;

/// The requests of a port, where gRPC has one of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    Grpc,
    /// All others.
    Web,
}

/// One port.
#[derive(Clone, Debug)]
pub struct ListenPort {
    pub place: ListenAddress,
    pub tls: Option<Arc<Acceptor>>,
    pub faces: Faces,
    /// What it takes; the rest is not found. `None`: everything.
    pub only: Option<Only>,
    /// What holds for requests of the web, whichever face answers them; `None`: each face has rules of its own.
    pub web: Option<WebRules>,
    /// What it speaks in place of HTTP.
    pub spoken: Option<Spoken>,
    /// Connections that it may have beyond [`ListenConfig::connections_max`]: who looks after a member has to reach it when
    /// clients fill it.
    pub reserve: usize,
}

impl ListenPort {
    /// A port without TLS that takes everything.
    #[must_use]
    pub fn plain(place: ListenAddress, faces: Faces) -> Self {
        Self { place, tls: None, faces, only: None, web: None, spoken: None, reserve: 0 }
    }
}

/// A port that is listened on.
pub(super) struct Bound {
    pub listener: Listener,
    pub port: ListenPort,
}

pub(super) enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

impl Bound {
    /// Binds a port; its place says what was taken.
    pub fn new(mut port: ListenPort, config: &ListenConfig) -> Result<Self, ListenError> {
        let listener = match &port.place {
            ListenAddress::Tcp(addr) => tcp(*addr, config).map(Listener::Tcp),
            ListenAddress::Unix(path) => listen_on_unix(path).map(|(listener, file)| Listener::Unix(listener, file)),
        };
        let bound = listener.and_then(|listener| {
            if let Listener::Tcp(listener) = &listener {
                port.place = ListenAddress::Tcp(listener.local_addr()?);
            }
            Ok(listener)
        });
        match bound {
            Ok(listener) => Ok(Self { listener, port }),
            Err(error) => Err(ListenError::Bind { place: port.place, error }),
        }
    }
}

fn tcp(addr: SocketAddr, config: &ListenConfig) -> io::Result<TcpListener> {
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
