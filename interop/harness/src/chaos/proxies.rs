//! Links between members on loopback, implemented as a proxy in front of each member's peer port.
//!
//! The proxy identifies the connecting member by looking up in `/proc` which process owns the other end of
//! the connection. It does not read from a cut link until the link reopens, and it does not complete a
//! connection while either direction is cut. This imitates a network that drops packets silently.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_interop::free_port;

use super::network::Link;

/// The interval at which the state of a cut link is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a read blocks before the proxy checks whether the other direction has closed.
const READ_TIMEOUT: Duration = Duration::from_millis(200);
const CHUNK_BYTES: usize = 64 * 1024;

/// One proxy in front of each member's peer port.
#[derive(Debug)]
pub struct Proxies {
    proxy_ports: Vec<u16>,
    member_ports: Vec<u16>,
    shared: Arc<ProxyState>,
}

#[derive(Debug)]
struct ProxyState {
    size: usize,
    links: Mutex<Vec<Link>>,
    pids: Mutex<Vec<Option<u32>>>,
}

impl ProxyState {
    fn link(&self, from: usize, to: usize) -> Link {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)[from * self.size + to]
    }

    /// Returns the member whose process owns the connection from `port` to `proxy_port`.
    fn connecting_member(&self, port: u16, proxy_port: u16) -> Option<usize> {
        let inode = inode_of(port, proxy_port)?;
        let socket_name = format!("socket:[{inode}]");
        let pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
        pids.iter().position(|pid| pid.is_some_and(|pid| owns_socket(pid, &socket_name)))
    }
}

/// Returns the inode of the loopback socket with the given local and remote ports.
fn inode_of(local: u16, remote: u16) -> Option<String> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let (local, remote) = (format!(":{local:04X}"), format!(":{remote:04X}"));
    table.lines().find_map(|line| {
        // The columns are: slot, local address, remote address, state, queues, timer, retransmits, user,
        // timeout, inode.
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_match = fields.get(1)?.ends_with(&local) && fields.get(2)?.ends_with(&remote);
        is_match.then(|| fields.get(9).map(|inode| (*inode).to_owned())).flatten()
    })
}

fn owns_socket(pid: u32, socket: &str) -> bool {
    let Ok(files) = std::fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    files
        .filter_map(Result::ok)
        .any(|file| std::fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket))
}

impl Proxies {
    /// Starts a proxy for each of `size` members.
    pub fn new(size: usize) -> anyhow::Result<Self> {
        let shared = Arc::new(ProxyState {
            size,
            links: Mutex::new(vec![Link::Open; size * size]),
            pids: Mutex::new(vec![None; size]),
        });
        let (mut proxy_ports, mut member_ports) = (Vec::new(), Vec::new());
        for to in 0..size {
            let (proxy_port, member_port) = (free_port(), free_port());
            let listener =
                TcpListener::bind(("127.0.0.1", proxy_port)).context("cannot bind the proxy port")?;
            let shared = Arc::clone(&shared);
            // Like all proxy threads, this one runs until the process exits.
            std::thread::spawn(move || accept(&listener, &shared, to, proxy_port, member_port));
            proxy_ports.push(proxy_port);
            member_ports.push(member_port);
        }
        Ok(Self { proxy_ports, member_ports, shared })
    }

    /// Returns the proxy address at which the other members reach a member.
    pub fn proxy_address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.proxy_ports[index])
    }

    /// Returns the address on which the member itself listens.
    pub fn listen_address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.member_ports[index])
    }

    pub fn set_link(&self, from: usize, to: usize, link: Link) {
        self.shared.links.lock().unwrap_or_else(PoisonError::into_inner)[from * self.shared.size + to] = link;
    }

    /// Sets all links from and to a member.
    pub fn set_member_links(&self, index: usize, link: Link) {
        for other in (0..self.shared.size).filter(|&other| other != index) {
            self.set_link(index, other, link);
            self.set_link(other, index, link);
        }
    }

    pub fn record_pids(&self, pids: Vec<Option<u32>>) {
        *self.shared.pids.lock().unwrap_or_else(PoisonError::into_inner) = pids;
    }
}

fn accept(listener: &TcpListener, shared: &Arc<ProxyState>, to: usize, proxy_port: u16, member_port: u16) {
    for stream in listener.incoming().filter_map(Result::ok) {
        let shared = Arc::clone(shared);
        std::thread::spawn(move || {
            // The two members handle a broken connection themselves.
            let _ = proxy_connection(stream, &shared, to, proxy_port, member_port);
        });
    }
}

/// Proxies one connection until it closes.
fn proxy_connection(
    inbound: TcpStream,
    shared: &Arc<ProxyState>,
    to: usize,
    proxy_port: u16,
    member_port: u16,
) -> std::io::Result<()> {
    let port = inbound.peer_addr()?.port();
    // The PID of a member that has just started may not be recorded yet.
    const PID_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
    let deadline = Instant::now() + PID_LOOKUP_TIMEOUT;
    let from = loop {
        match shared.connecting_member(port, proxy_port) {
            Some(from) => break from,
            None if Instant::now() > deadline => return inbound.shutdown(Shutdown::Both),
            None => std::thread::sleep(POLL_INTERVAL),
        }
    };
    while shared.link(from, to) == Link::Cut || shared.link(to, from) == Link::Cut {
        std::thread::sleep(POLL_INTERVAL);
    }
    let target = TcpStream::connect(("127.0.0.1", member_port))?;
    for stream in [&inbound, &target] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
    }
    let (forward, reverse) = ((inbound.try_clone()?, target.try_clone()?), (target, inbound));
    let reverse_state = Arc::clone(shared);
    let reverse_thread = std::thread::spawn(move || pump(reverse.0, reverse.1, &reverse_state, to, from));
    pump(forward.0, forward.1, shared, from, to);
    let _ = reverse_thread.join();
    Ok(())
}

/// Forwards data from member `from` to member `to` until either socket closes, then shuts down both.
fn pump(mut source: TcpStream, mut sink: TcpStream, shared: &ProxyState, from: usize, to: usize) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        if shared.link(from, to) == Link::Cut {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        }
        let len = match source.read(&mut chunk) {
            Ok(0) => break,
            Ok(len) => len,
            Err(error) if is_timeout(&error) => continue,
            Err(_) => break,
        };
        if let Link::Slow(delay) = shared.link(from, to) {
            std::thread::sleep(delay);
        }
        // Data that was read just before the link was cut is held back like data sent later.
        while shared.link(from, to) == Link::Cut {
            std::thread::sleep(POLL_INTERVAL);
        }
        if sink.write_all(&chunk[..len]).is_err() {
            break;
        }
    }
    let _ = source.shutdown(Shutdown::Both);
    let _ = sink.shutdown(Shutdown::Both);
}

fn is_timeout(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
}
