//! The accept thread, the network threads and the monitoring thread.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_member::{
    ListenAddress, LogRateLimiter, RemoteAddress, Stall, WatchedEventLoop, enable_inline_stages,
    with_current_subscriber,
};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};

use super::api_set::ThreadApiCache;
use super::connection::ConnectionHandler;
use super::open_files;
use super::port::{BoundPort, Listener};
use super::stalled::respond_unavailable;
use super::{ListenConfig, ListenPort, ShutdownSignal};
use crate::fairness::{ClientId, FairPool, Permit};

/// The maximum number of accepted connections queued for one network thread. Further ones wait in the port's
/// backlog.
const QUEUED_CONNECTIONS_MAX: usize = 256;
/// The delay before retrying when the queues of all network threads are full.
const HANDOFF_RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// The delay after a failed `accept`, which usually means that no file descriptor is available.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The time that a thread may take to exit, in addition to the time allowed for in-flight requests.
const JOIN_MARGIN: Duration = Duration::from_millis(500);

/// The buffer size of an in-process connection, in each direction.
const LOCAL_BUFFER_BYTES: usize = 256 * 1024;

/// A connection that is being passed to a network thread.
enum AcceptedConnection {
    Socket(Socket, RemoteAddress, Arc<ListenPort>),
    Local(DuplexStream),
}

/// An accepted socket.
enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// A running listener. Dropping it stops the listener.
pub struct RunningListener {
    listen_addresses: Vec<ListenAddress>,
    addrs: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    stop_timeout: Duration,
    threads: Vec<JoinHandle<()>>,
    local: LocalPort,
}

/// The endpoint to which in-process clients connect without a socket. It does not keep the listener running.
#[derive(Clone)]
pub struct LocalPort(Weak<ConnectionAcceptor>);

impl LocalPort {
    /// Opens a connection that carries HTTP, just like a socket.
    ///
    /// Fails with [`io::ErrorKind::NotConnected`] after the listener has stopped, and with
    /// [`io::ErrorKind::ConnectionRefused`] if it accepts no more connections.
    pub fn connect(&self) -> io::Result<DuplexStream> {
        let stopped = || io::Error::new(io::ErrorKind::NotConnected, "the member has stopped");
        let acceptor = self.0.upgrade().ok_or_else(stopped)?;
        let (client_end, server_end) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
        let refused = |reason| io::Error::new(io::ErrorKind::ConnectionRefused, reason);
        let slot = acceptor.connections.try_acquire(ClientId::Local, 1);
        let slot = slot.ok_or_else(|| refused(acceptor.limit_message()))?;
        match acceptor.try_enqueue((AcceptedConnection::Local(server_end), slot)) {
            None => Ok(client_end),
            Some(_) => Err(refused("the network threads are too busy to accept the connection".to_owned())),
        }
    }
}

impl RunningListener {
    pub(super) fn start(config: ListenConfig, ports: Vec<BoundPort>) -> io::Result<Self> {
        let listen_addresses: Vec<ListenAddress> =
            ports.iter().map(|bound| bound.port.address.clone()).collect();
        let (stop, stopping) = watch::channel(false);
        let mut listener = Self {
            addrs: listen_addresses.iter().filter_map(ListenAddress::addr).collect(),
            listen_addresses,
            stop,
            stop_timeout: config.stop_timeout,
            threads: Vec::new(),
            local: LocalPort(Weak::new()),
        };
        let config = Arc::new(config);
        let connections = FairPool::within(config.connections_max, open_files::connections_max());
        let connections_max = connections.capacity();
        if connections_max < config.connections_max {
            let configured = config.connections_max;
            tracing::info!(
                connections_max,
                configured,
                "the limit on open files lowers the client connection limit"
            );
        }
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        let count = if config.net_threads == 0 { cores() } else { config.net_threads };
        let mut queues = Vec::with_capacity(count);
        let mut event_loops = Vec::with_capacity(count);
        for number in 0..count {
            let (sender, accepted) = mpsc::channel(QUEUED_CONNECTIONS_MAX);
            let net =
                NetThread { config: Arc::clone(&config), stopping: stopping.clone(), is_monitoring: false };
            let runtime = runtime()?;
            event_loops.push(config.event_loops.watch(runtime.handle()));
            let thread = std::thread::Builder::new().name(format!("quorate-net-{number}"));
            listener
                .threads
                .push(thread.spawn(with_current_subscriber(move || net.run(&runtime, accepted)))?);
            queues.push(sender);
        }
        let has_monitoring_port = ports.iter().any(|bound| bound.port.is_monitoring);
        let monitoring_queue =
            has_monitoring_port.then(|| listener.start_monitoring_thread(&config)).transpose()?;
        let acceptor = Arc::new(ConnectionAcceptor {
            monitoring_queue,
            connections,
            log_limiter: Arc::clone(&config.log_limiter),
            queues: queues.into(),
            event_loops: event_loops.into(),
            next: AtomicUsize::new(0),
        });
        listener.local = LocalPort(Arc::downgrade(&acceptor));
        let runtime = runtime()?;
        let thread = std::thread::Builder::new().name("quorate-accept".to_owned());
        let run = with_current_subscriber(move || acceptor.run(&runtime, ports, stopping));
        listener.threads.push(thread.spawn(run)?);
        Ok(listener)
    }

    /// Starts the thread for the monitoring ports, and returns its queue.
    fn start_monitoring_thread(&mut self, config: &Arc<ListenConfig>) -> io::Result<ConnectionQueue> {
        let (queue, accepted) = mpsc::channel(QUEUED_CONNECTIONS_MAX);
        let net =
            NetThread { config: Arc::clone(config), stopping: self.stop.subscribe(), is_monitoring: true };
        let runtime = runtime()?;
        let thread = std::thread::Builder::new().name("quorate-monitor".to_owned());
        self.threads.push(thread.spawn(with_current_subscriber(move || net.run(&runtime, accepted)))?);
        Ok(queue)
    }

    /// Returns the bound address of each of [`ListenConfig::ports`], in the same order.
    #[must_use]
    pub fn listen_addresses(&self) -> &[ListenAddress] {
        &self.listen_addresses
    }

    /// Returns the bound TCP addresses.
    #[must_use]
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// Returns the endpoint for in-process clients, which serves the APIs of [`ListenConfig::local`].
    #[must_use]
    pub fn local(&self) -> LocalPort {
        self.local.clone()
    }

    /// Stops accepting connections, lets in-flight requests finish within [`ListenConfig::stop_timeout`], and
    /// closes the remaining connections.
    pub fn stop(self) {
        self.stop_with(|| ());
    }

    /// Works like [`Self::stop`], and calls `on_wait` repeatedly while waiting for requests.
    pub fn stop_with(mut self, on_wait: impl FnMut()) {
        self.shut_down(on_wait);
    }

    fn shut_down(&mut self, mut on_wait: impl FnMut()) {
        self.stop.send_replace(true);
        let deadline = Instant::now() + self.stop_timeout + JOIN_MARGIN;
        for thread in self.threads.drain(..) {
            // Do not wait for a thread past the deadline. Its runtime ends when the thread or the process
            // exits.
            while !thread.is_finished() && Instant::now() < deadline {
                on_wait();
                std::thread::sleep(Duration::from_millis(2));
            }
            if thread.is_finished() && thread.join().is_err() {
                tracing::error!("a network thread panicked");
            }
        }
    }
}

impl Drop for RunningListener {
    fn drop(&mut self) {
        self.shut_down(|| ());
    }
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// One network thread, which serves the connections that the accept thread passes to it.
struct NetThread {
    config: Arc<ListenConfig>,
    stopping: watch::Receiver<bool>,
    /// The monitoring thread runs neither stages nor the tasks of other APIs, because they can block.
    is_monitoring: bool,
}

/// A permit that counts a connection as open until it is dropped.
type ConnectionSlot = Permit;
/// The queue through which a thread receives connections.
type ConnectionQueue = mpsc::Sender<(AcceptedConnection, ConnectionSlot)>;

impl NetThread {
    fn run(
        self,
        runtime: &tokio::runtime::Runtime,
        mut accepted: mpsc::Receiver<(AcceptedConnection, ConnectionSlot)>,
    ) {
        if !self.is_monitoring {
            enable_inline_stages();
        }
        runtime.block_on(async {
            let mut handlers = ThreadApiCache::new(ShutdownSignal::new(self.stopping.clone()));
            // Create the handlers now, so that the APIs' background tasks start before the first request.
            for port in self.config.ports.iter().filter(|port| port.is_monitoring == self.is_monitoring) {
                handlers.get_or_create(&port.apis);
            }
            let mut tasks = tokio::task::JoinSet::new();
            loop {
                tokio::select! {
                    next = accepted.recv() => {
                        let Some((next, slot)) = next else { break };
                        self.serve(next, slot, &mut handlers, &mut tasks);
                    }
                    Some(result) = tasks.join_next() => {
                        if let Err(error) = result {
                            tracing::error!(%error, "serving a connection failed");
                        }
                    }
                }
            }
            // The channel is closed, which means shutdown. Connections that do not finish in time are
            // dropped.
            let all = async { while tasks.join_next().await.is_some() {} };
            let _ = tokio::time::timeout(self.config.stop_timeout, all).await;
        });
    }

    fn serve(
        &self,
        accepted: AcceptedConnection,
        slot: ConnectionSlot,
        handlers: &mut ThreadApiCache,
        tasks: &mut tokio::task::JoinSet<()>,
    ) {
        let connection = |apis, port| ConnectionHandler {
            config: Arc::clone(&self.config),
            apis,
            stopping: self.stopping.clone(),
            port,
        };
        match accepted {
            AcceptedConnection::Socket(socket, peer, port) => {
                let connection = connection(handlers.get_or_create(&port.apis), Some(port));
                // Convert the sockets inside the task, because they register with the current runtime.
                tasks.spawn(async move {
                    match socket {
                        Socket::Tcp(stream) => match tokio::net::TcpStream::from_std(stream) {
                            Ok(stream) => connection.run(stream, peer).await,
                            Err(error) => cannot_serve(peer, &error),
                        },
                        Socket::Unix(stream) => match tokio::net::UnixStream::from_std(stream) {
                            Ok(stream) => connection.run(stream, peer).await,
                            Err(error) => cannot_serve(peer, &error),
                        },
                    }
                    drop(slot);
                });
            }
            AcceptedConnection::Local(stream) => {
                let connection = connection(handlers.get_or_create(&self.config.local), None);
                tasks.spawn(async move {
                    connection.run_local(stream).await;
                    drop(slot);
                });
            }
        }
    }
}

/// Closes a connection that no network thread can serve. On a plaintext HTTP port, it sends the reason first.
async fn reject_during_stall(
    connection: AcceptedConnection,
    _slot: ConnectionSlot,
    stall: Stall,
) -> io::Result<()> {
    let AcceptedConnection::Socket(socket, _, port) = connection else { return Ok(()) };
    match socket {
        _ if port.tls.is_some() || port.raw_protocol.is_some() => {}
        Socket::Tcp(stream) => respond_unavailable(tokio::net::TcpStream::from_std(stream)?, &stall).await,
        Socket::Unix(stream) => respond_unavailable(tokio::net::UnixStream::from_std(stream)?, &stall).await,
    }
    Ok(())
}

fn cannot_serve(peer: RemoteAddress, error: &io::Error) {
    tracing::warn!(%peer, %error, "cannot serve a connection");
}

/// A port with the connections that are reserved for it beyond the limit.
struct AcceptingPort {
    port: Arc<ListenPort>,
    reserved: FairPool,
}

/// Accepts connections on all ports and distributes them to the network threads.
struct ConnectionAcceptor {
    connections: FairPool,
    monitoring_queue: Option<ConnectionQueue>,
    queues: Box<[ConnectionQueue]>,
    /// The thread behind each of `queues`.
    event_loops: Box<[Arc<WatchedEventLoop>]>,
    next: AtomicUsize,
    log_limiter: Arc<LogRateLimiter>,
}

impl ConnectionAcceptor {
    fn run(
        self: Arc<Self>,
        runtime: &tokio::runtime::Runtime,
        ports: Vec<BoundPort>,
        mut stopping: watch::Receiver<bool>,
    ) {
        runtime.block_on(async {
            let mut tasks = tokio::task::JoinSet::new();
            for BoundPort { listener, port } in ports {
                tasks.spawn(Arc::clone(&self).accept(listener, port));
            }
            // An error means that the sender was dropped, which also counts as a shutdown.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        });
    }

    async fn accept(self: Arc<Self>, listener: Listener, port: ListenPort) {
        let reserved = FairPool::within(port.reserved_connections, port.reserved_connections);
        let port = AcceptingPort { port: Arc::new(port), reserved };
        match listener {
            Listener::Tcp(listener) => match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => loop {
                    let accepted = listener.accept().await.and_then(|(stream, peer)| {
                        let _ = stream.set_nodelay(true);
                        Ok((Socket::Tcp(stream.into_std()?), RemoteAddress::Tcp(peer)))
                    });
                    self.handle_accept(accepted, &port).await;
                },
                Err(error) => tracing::error!(%error, "cannot accept connections on a port"),
            },
            // The socket file is removed when this task ends.
            Listener::Unix(listener, _file) => match tokio::net::UnixListener::from_std(listener) {
                Ok(listener) => loop {
                    let accepted = listener.accept().await.and_then(|(stream, _)| stream.into_std());
                    self.handle_accept(
                        accepted.map(|stream| (Socket::Unix(stream), RemoteAddress::Unix)),
                        &port,
                    )
                    .await;
                },
                Err(error) => tracing::error!(%error, "cannot accept connections on a Unix socket"),
            },
        }
    }

    async fn handle_accept(&self, accepted: io::Result<(Socket, RemoteAddress)>, port: &AcceptingPort) {
        match accepted {
            Ok((socket, peer)) => self.enqueue(socket, peer, port).await,
            Err(error) => {
                self.log_accept_failure(&error);
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }

    fn log_accept_failure(&self, error: &io::Error) {
        let Some(suppressed) = self.log_limiter.permit("accept") else { return };
        if open_files::is_fd_exhaustion(error) {
            tracing::warn!(
                suppressed,
                "no file descriptor is available, so new client connections are waiting; raise the limit \
                 on open files (ulimit -n, LimitNOFILE)"
            );
        } else {
            tracing::warn!(%error, suppressed, "accepting a connection failed");
        }
    }

    fn limit_message(&self) -> String {
        format!("the connection limit is reached (connections_max={})", self.connections.capacity())
    }

    /// Passes a connection to the next network thread whose queue has room, and waits if none has. A
    /// connection over the limit is closed.
    async fn enqueue(&self, socket: Socket, peer: RemoteAddress, port: &AcceptingPort) {
        let client = ClientId::of_peer(peer);
        let slot = self.connections.try_acquire(client, 1).or_else(|| port.reserved.try_acquire(client, 1));
        let Some(slot) = slot else {
            if let Some(suppressed) = self.log_limiter.permit("connection limit") {
                tracing::warn!(%peer, suppressed, "closed a connection: {}", self.limit_message());
            }
            return;
        };
        let mut pending = (AcceptedConnection::Socket(socket, peer, Arc::clone(&port.port)), slot);
        if let Some(queue) = self.monitoring_queue.as_ref().filter(|_| port.port.is_monitoring) {
            // This fails only during shutdown.
            let _ = queue.send(pending).await;
            return;
        }
        while let Some(returned) = self.try_enqueue(pending) {
            if let Some(stall) = self.stall_of_all_threads() {
                tokio::spawn(reject_during_stall(returned.0, returned.1, stall));
                return;
            }
            pending = returned;
            tokio::time::sleep(HANDOFF_RETRY_INTERVAL).await;
        }
    }

    /// Returns the member's stall if no network thread can serve a connection.
    fn stall_of_all_threads(&self) -> Option<Stall> {
        self.event_loops.iter().map(|thread| thread.stall()).collect::<Option<Vec<_>>>()?.pop()
    }

    /// Tries to queue a connection for a network thread. Returns the connection if each thread is stalled or
    /// has a full queue.
    fn try_enqueue(
        &self,
        mut connection: (AcceptedConnection, ConnectionSlot),
    ) -> Option<(AcceptedConnection, ConnectionSlot)> {
        use mpsc::error::TrySendError;
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        for number in 0..self.queues.len() {
            let index = (first + number) % self.queues.len();
            if self.event_loops[index].stall().is_some() {
                continue;
            }
            match self.queues[index].try_send(connection) {
                Ok(()) => return None,
                Err(TrySendError::Full(returned) | TrySendError::Closed(returned)) => connection = returned,
            }
        }
        Some(connection)
    }
}
