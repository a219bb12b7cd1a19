//! Forwards each connection to a reachable member.
//!
//! Invariants:
//!
//! - An unreachable member receives no connections until it responds again, unless all members are
//!   unreachable.
//! - The number of open connections is bounded; further ones wait in the kernel's accept queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_api_etcd3::discovery::SrvRecord;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};

/// The maximum number of open connections. Each uses two file descriptors.
const CONNECTIONS_MAX: usize = 8192;
/// The timeout for connecting to a member before the next one is tried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay after a failed accept, which usually means that no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A member to which connections are forwarded.
struct Backend {
    record: SrvRecord,
    is_down: AtomicBool,
}

impl Backend {
    async fn dial(&self) -> std::io::Result<TcpStream> {
        let dial = TcpStream::connect((self.record.host.as_str(), self.record.port));
        tokio::time::timeout(DIAL_TIMEOUT, dial).await.map_err(|_| std::io::ErrorKind::TimedOut)?
    }

    fn name(&self) -> String {
        format!("{}:{}", self.record.host, self.record.port)
    }
}

/// A TCP proxy that health-checks its endpoints.
pub struct TcpProxy {
    backends: Arc<[Backend]>,
    retry_delay: Duration,
    next: AtomicUsize,
}

impl TcpProxy {
    pub fn new(members: Vec<SrvRecord>, retry_delay: Duration) -> Arc<Self> {
        let backend = |record| Backend { record, is_down: AtomicBool::new(false) };
        // A zero delay would make the health check a busy loop.
        let retry_delay = retry_delay.max(Duration::from_millis(10));
        let backends = members.into_iter().map(backend).collect();
        Arc::new(Self { backends, retry_delay, next: AtomicUsize::new(0) })
    }

    /// Serves connections until the future is dropped.
    pub async fn run(self: &Arc<Self>, listener: TcpListener) {
        let connection_permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        // Dropping the set closes all connections together with the proxy.
        let mut connections = tokio::task::JoinSet::new();
        connections.spawn(Arc::clone(self).retry_unreachable());
        loop {
            while connections.try_join_next().is_some() {}
            let Ok(permit) = Arc::clone(&connection_permits).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, from)) => {
                    let proxy = Arc::clone(self);
                    connections.spawn(async move {
                        if let Err(error) = proxy.forward(stream).await {
                            debug!(%from, %error, "a proxied connection failed");
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn forward(&self, mut client: TcpStream) -> std::io::Result<()> {
        let _ = client.set_nodelay(true);
        let sequence = self.next.fetch_add(1, Ordering::Relaxed);
        for index in dial_order(&self.backends, sequence) {
            let backend = &self.backends[index];
            match backend.dial().await {
                Ok(mut member) => {
                    let _ = member.set_nodelay(true);
                    backend.is_down.store(false, Ordering::Relaxed);
                    tokio::io::copy_bidirectional(&mut client, &mut member).await?;
                    return Ok(());
                }
                Err(error) => {
                    if !backend.is_down.swap(true, Ordering::Relaxed) {
                        warn!(address = backend.name(), interval = ?self.retry_delay, %error, "deactivated endpoint");
                    }
                }
            }
        }
        Err(std::io::Error::other("no endpoint is reachable"))
    }

    /// Periodically retries the unreachable endpoints.
    async fn retry_unreachable(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for backend in self.backends.iter().filter(|backend| backend.is_down.load(Ordering::Relaxed)) {
                match backend.dial().await {
                    Ok(_) => {
                        backend.is_down.store(false, Ordering::Relaxed);
                        info!(address = backend.name(), "activated");
                    }
                    Err(error) => {
                        debug!(address = backend.name(), %error, "the endpoint is still unreachable")
                    }
                }
            }
        }
    }
}

/// Returns the indexes of all backends in the order in which connection number `sequence` tries them:
/// reachable ones first, then by ascending priority, and within one priority by weighted round robin.
fn dial_order(backends: &[Backend], sequence: usize) -> Vec<usize> {
    let group =
        |index: usize| (backends[index].is_down.load(Ordering::Relaxed), backends[index].record.priority);
    let mut indexes: Vec<usize> = (0..backends.len()).collect();
    indexes.sort_by_key(|index| group(*index));
    let mut ordered = Vec::with_capacity(indexes.len());
    for equal in indexes.chunk_by(|a, b| group(*a) == group(*b)) {
        // A backend with weight 0 among weighted ones is used only as a fallback.
        let weight = |index: &usize| usize::from(backends[*index].record.weight);
        let total: usize = equal.iter().map(weight).sum();
        let first = if total == 0 {
            sequence % equal.len()
        } else {
            let mut left = sequence % total;
            let is_selected = |index: &usize| {
                let in_range = left < weight(index);
                left = left.saturating_sub(weight(index));
                in_range
            };
            equal.iter().position(is_selected).unwrap_or(0)
        };
        ordered.extend(equal[first..].iter().chain(&equal[..first]));
    }
    ordered
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn backends(records: &[(u16, u16)]) -> Vec<Backend> {
        let backend = |(priority, weight): &(u16, u16)| Backend {
            record: SrvRecord { host: "h".into(), port: 1, priority: *priority, weight: *weight },
            is_down: AtomicBool::new(false),
        };
        records.iter().map(backend).collect()
    }

    #[test]
    fn members_are_balanced_by_priority_and_weight() {
        let equal = backends(&[(0, 0), (0, 0), (9, 0)]);
        assert_eq!([dial_order(&equal, 0), dial_order(&equal, 1)], [vec![0, 1, 2], vec![1, 0, 2]]);
        equal[0].is_down.store(true, Ordering::Relaxed);
        assert_eq!(dial_order(&equal, 0), [1, 2, 0], "an unreachable member is tried last");
        let weighted = backends(&[(0, 1), (0, 3)]);
        let first: Vec<usize> = (0..8).map(|sequence| dial_order(&weighted, sequence)[0]).collect();
        assert_eq!(first, [0, 1, 1, 1, 0, 1, 1, 1]);
    }

    /// Starts a server that sends `name` to every client.
    async fn member(name: &'static [u8]) -> (u16, tokio::task::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port exists");
        let port = listener.local_addr().expect("the listener is bound").port();
        let serving = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(name).await;
            }
        });
        (port, serving)
    }

    #[tokio::test]
    async fn connections_go_to_reachable_members() {
        let (alive, serving) = member(b"alive").await;
        let (dead, ended) = member(b"dead").await;
        ended.abort();
        let _ = ended.await;
        let record = |port| SrvRecord { host: "127.0.0.1".into(), port, priority: 0, weight: 0 };
        let proxy = TcpProxy::new(vec![record(dead), record(alive)], Duration::from_millis(10));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port exists");
        let addr = listener.local_addr().expect("the listener is bound");
        let running = tokio::spawn(async move { proxy.run(listener).await });
        let reply = || async {
            let mut stream = TcpStream::connect(addr).await.expect("the connection is established");
            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.expect("the stream is read to its end");
            reply
        };
        for _ in 0..3 {
            assert_eq!(reply().await, "alive");
        }
        serving.abort();
        let _ = serving.await;
        assert_eq!(reply().await, "", "no member is reachable");
        running.abort();
    }
}
