//! The threads: one that accepts, and the net threads.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_member::{RemoteAddress, ListenAddress, LogRateLimiter, enable_inline_stages, with_current_subscriber};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};

use super::connection::Served;
use super::faces::Shown;
use super::open_files;
use super::port::{Bound, Listener};
use super::{ListenConfig, ListenPort, Stopping};

/// Accepted connections that wait for one net thread; more wait in the system's queue of the port.
const HANDED_OVER_MAX: usize = 256;
/// Between two looks whether a net thread takes one more.
const HAND_OVER_RETRY: Duration = Duration::from_millis(1);
/// After a failed accept (no file descriptors left, mostly).
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// What a thread may take to end beyond the time that requests have.
const JOIN_MARGIN: Duration = Duration::from_millis(500);

/// What may be under way, in each direction, on a connection within the process.
const LOCAL_BUFFER_BYTES: usize = 256 * 1024;

/// A connection on its way to a net thread.
enum Accepted {
    Socket(Socket, RemoteAddress, Arc<ListenPort>),
    Local(DuplexStream),
}

/// A connection that the system accepted.
enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

/// Listening ports. Dropped, it stops.
pub struct Serving {
    places: Vec<ListenAddress>,
    addrs: Vec<SocketAddr>,
    stop: watch::Sender<bool>,
    stop_timeout: Duration,
    threads: Vec<JoinHandle<()>>,
    local: LocalPort,
}

/// Where programs in the same process connect, without a socket. It does not keep anything running.
#[derive(Clone)]
pub struct LocalPort(Weak<Acceptor>);

impl LocalPort {
    /// A new connection, to speak HTTP on as over a socket. Fails with [`io::ErrorKind::NotConnected`] once the ports
    /// are closed, otherwise where no more connections are taken.
    pub fn connect(&self) -> io::Result<DuplexStream> {
        let gone = || io::Error::new(io::ErrorKind::NotConnected, "the member has stopped");
        let acceptor = self.0.upgrade().ok_or_else(gone)?;
        let (ours, theirs) = tokio::io::duplex(LOCAL_BUFFER_BYTES);
        let refused = |why| io::Error::new(io::ErrorKind::ConnectionRefused, why);
        let counted = acceptor.count(0).map_err(refused)?;
        match acceptor.offer((Accepted::Local(theirs), counted)) {
            None => Ok(ours),
            Some(_) => Err(refused("its net threads are too busy to take it".to_owned())),
        }
    }
}

impl Serving {
    pub(super) fn start(config: ListenConfig, ports: Vec<Bound>) -> io::Result<Self> {
        let places: Vec<ListenAddress> = ports.iter().map(|bound| bound.port.place.clone()).collect();
        let (stop, stopping) = watch::channel(false);
        let mut serving = Self {
            addrs: places.iter().filter_map(ListenAddress::addr).collect(),
            places,
            stop,
            stop_timeout: config.stop_timeout,
            threads: Vec::new(),
            local: LocalPort(Weak::new()),
        };
        let config = Arc::new(config);
        let connections_max = config.connections_max.min(open_files::connections_max());
        if connections_max < config.connections_max {
            let wanted = config.connections_max;
            tracing::info!(connections_max, wanted, "the limit on open files bounds clients' connections");
        }
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        let count = if config.net_threads == 0 { cores() } else { config.net_threads };
        let mut hand_over = Vec::with_capacity(count);
        for number in 0..count {
            let (sender, accepted) = mpsc::channel(HANDED_OVER_MAX);
            let net = NetThread { config: Arc::clone(&config), stopping: stopping.clone() };
            let runtime = runtime()?;
            let thread = std::thread::Builder::new().name(format!("quorate-net-{number}"));
            serving.threads.push(thread.spawn(with_current_subscriber(move || net.run(&runtime, accepted)))?);
            hand_over.push(sender);
        }
        let acceptor = Arc::new(Acceptor {
            connections_max,
            connections: Arc::default(),
            seldom: Arc::clone(&config.seldom),
            hand_over: hand_over.into(),
            next: AtomicUsize::new(0),
        });
        serving.local = LocalPort(Arc::downgrade(&acceptor));
        let runtime = runtime()?;
        let thread = std::thread::Builder::new().name("quorate-accept".to_owned());
        let run = with_current_subscriber(move || acceptor.run(&runtime, ports, stopping));
        serving.threads.push(thread.spawn(run)?);
        Ok(serving)
    }

    /// Where each of [`ListenConfig::ports`] is, in their order.
    #[must_use]
    pub fn places(&self) -> &[ListenAddress] {
        &self.places
    }

    /// The addresses among them, with the ports that were taken.
    #[must_use]
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// The way in for programs in the same process; [`ListenConfig::local`] says what they are shown.
    #[must_use]
    pub fn local(&self) -> LocalPort {
        self.local.clone()
    }

    /// Takes no more connections, lets requests finish within [`ListenConfig::stop_timeout`], and closes what is left.
    pub fn stop(self) {
        self.stop_while(|| ());
    }

    /// The same; `look` is called again and again while requests are waited for.
    pub fn stop_while(mut self, look: impl FnMut()) {
        self.end(look);
    }

    fn end(&mut self, mut look: impl FnMut()) {
        self.stop.send_replace(true);
        let deadline = Instant::now() + self.stop_timeout + JOIN_MARGIN;
        for thread in self.threads.drain(..) {
            // A thread is not waited for beyond the bound: its runtime ends with it or with the process.
            while !thread.is_finished() && Instant::now() < deadline {
                look();
                std::thread::sleep(Duration::from_millis(2));
            }
            if thread.is_finished() && thread.join().is_err() {
                tracing::error!("a net thread had panicked");
            }
        }
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.end(|| ());
    }
}

fn runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

struct NetThread {
    config: Arc<ListenConfig>,
    stopping: watch::Receiver<bool>,
}

/// Counts a connection for as long as it lives.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl NetThread {
    fn run(self, runtime: &tokio::runtime::Runtime, mut accepted: mpsc::Receiver<(Accepted, Counted)>) {
        enable_inline_stages();
        runtime.block_on(async {
            let mut shown = Shown::new(Stopping::new(self.stopping.clone()));
            // What faces do beside all requests begins before the first one.
            for port in &self.config.ports {
                shown.here(&port.faces);
            }
            let mut tasks = tokio::task::JoinSet::new();
            loop {
                tokio::select! {
                    next = accepted.recv() => {
                        let Some((next, counted)) = next else { break };
                        self.serve(next, counted, &mut shown, &mut tasks);
                    }
                    Some(ended) = tasks.join_next() => {
                        if let Err(error) = ended {
                            tracing::error!(%error, "serving a connection failed");
                        }
                    }
                }
            }
            // The acceptor is gone: a stop. What does not end in time is dropped.
            let all = async { while tasks.join_next().await.is_some() {} };
            let _ = tokio::time::timeout(self.config.stop_timeout, all).await;
        });
    }

    fn serve(
        &self,
        accepted: Accepted,
        counted: Counted,
        shown: &mut Shown,
        tasks: &mut tokio::task::JoinSet<()>,
    ) {
        let served = |faces, port| Served {
            config: Arc::clone(&self.config),
            faces,
            stopping: self.stopping.clone(),
            port,
        };
        match accepted {
            Accepted::Socket(socket, peer, port) => {
                let served = served(shown.here(&port.faces), Some(port));
                // In the runtime, which the sockets are given to.
                tasks.spawn(async move {
                    match socket {
                        Socket::Tcp(stream) => match tokio::net::TcpStream::from_std(stream) {
                            Ok(stream) => served.run(stream, peer).await,
                            Err(error) => cannot_serve(peer, &error),
                        },
                        Socket::Unix(stream) => match tokio::net::UnixStream::from_std(stream) {
                            Ok(stream) => served.run(stream, peer).await,
                            Err(error) => cannot_serve(peer, &error),
                        },
                    }
                    drop(counted);
                });
            }
            Accepted::Local(stream) => {
                let served = served(shown.here(&self.config.local), None);
                tasks.spawn(async move {
                    served.run_local(stream).await;
                    drop(counted);
                });
            }
        }
    }
}

fn cannot_serve(peer: RemoteAddress, error: &io::Error) {
    tracing::warn!(%peer, %error, "can't serve a connection");
}

struct Acceptor {
    connections_max: usize,
    connections: Arc<AtomicUsize>,
    hand_over: Box<[mpsc::Sender<(Accepted, Counted)>]>,
    next: AtomicUsize,
    seldom: Arc<LogRateLimiter>,
}

impl Acceptor {
    fn run(
        self: Arc<Self>,
        runtime: &tokio::runtime::Runtime,
        ports: Vec<Bound>,
        mut stopping: watch::Receiver<bool>,
    ) {
        runtime.block_on(async {
            let mut tasks = tokio::task::JoinSet::new();
            for Bound { listener, port } in ports {
                tasks.spawn(Arc::clone(&self).accept(listener, Arc::new(port)));
            }
            // An error says that the sender is gone, which is a stop as well.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        });
    }

    async fn accept(self: Arc<Self>, listener: Listener, port: Arc<ListenPort>) {
        match listener {
            Listener::Tcp(listener) => match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => loop {
                    let accepted = listener.accept().await.and_then(|(stream, peer)| {
                        let _ = stream.set_nodelay(true);
                        Ok((Socket::Tcp(stream.into_std()?), RemoteAddress::Tcp(peer)))
                    });
                    self.take(accepted, &port).await;
                },
                Err(error) => tracing::error!(%error, "can't accept connections on a port"),
            },
            // The socket's file goes with this task.
            Listener::Unix(listener, _file) => match tokio::net::UnixListener::from_std(listener) {
                Ok(listener) => loop {
                    let accepted = listener.accept().await.and_then(|(stream, _)| stream.into_std());
                    self.take(accepted.map(|stream| (Socket::Unix(stream), RemoteAddress::Unix)), &port).await;
                },
                Err(error) => tracing::error!(%error, "can't accept connections on a Unix socket"),
            },
        }
    }

    async fn take(&self, accepted: io::Result<(Socket, RemoteAddress)>, port: &Arc<ListenPort>) {
        match accepted {
            Ok((socket, peer)) => self.hand_over(socket, peer, port).await,
            Err(error) => {
                self.note_failure(&error);
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }

    fn note_failure(&self, error: &io::Error) {
        let Some(untold) = self.seldom.permit("accept") else { return };
        if open_files::none_left(error) {
            tracing::warn!(
                untold,
                "no file descriptor is left for another client's connection; it waits: raise the limit on open files \
                 (ulimit -n, LimitNOFILE)"
            );
        } else {
            tracing::warn!(%error, untold, "accepting a connection failed");
        }
    }

    /// A place among the connections that may be open, and `reserve` more; else why there is none.
    fn count(&self, reserve: usize) -> Result<Counted, String> {
        let counted = Counted(Arc::clone(&self.connections));
        let open = self.connections.fetch_add(1, Ordering::Relaxed);
        if open < self.connections_max.saturating_add(reserve) {
            return Ok(counted);
        }
        Err(format!("as many as allowed are open (connections_max={})", self.connections_max))
    }

    /// Gives a connection to the net thread whose turn it is, or to another one that has room in its queue; waits where
    /// none has. A connection too many is closed.
    async fn hand_over(&self, socket: Socket, peer: RemoteAddress, port: &Arc<ListenPort>) {
        let counted = match self.count(port.reserve) {
            Ok(counted) => counted,
            Err(why) => {
                if let Some(untold) = self.seldom.permit("no place") {
                    tracing::warn!(%peer, untold, "closed a connection: {why}");
                }
                return;
            }
        };
        let mut waiting = (Accepted::Socket(socket, peer, Arc::clone(port)), counted);
        while let Some(back) = self.offer(waiting) {
            waiting = back;
            tokio::time::sleep(HAND_OVER_RETRY).await;
        }
    }

    /// Puts a connection into a net thread's queue. It comes back where all are full.
    fn offer(&self, mut offered: (Accepted, Counted)) -> Option<(Accepted, Counted)> {
        use mpsc::error::TrySendError;
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        for number in 0..self.hand_over.len() {
            let to = (first + number) % self.hand_over.len();
            match self.hand_over[to].try_send(offered) {
                Ok(()) => return None,
                Err(TrySendError::Full(back) | TrySendError::Closed(back)) => offered = back,
            }
        }
        Some(offered)
    }
}
