//! Passes connections on, each to a member that answers.
//!
//! Invariants: a member that did not answer gets no connection until it answers again, unless none does; connections open at a
//! time are bounded, more wait in the system's queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_api_etcd3::discovery::SrvRecord;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};

/// Connections open at a time; each takes two file descriptors.
const CONNECTIONS_MAX: usize = 8192;
/// How long a member may take to answer before the next one is tried.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// After a failed accept (no file descriptors left, mostly).
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

struct Remote {
    record: SrvRecord,
    is_down: AtomicBool,
}

impl Remote {
    async fn dial(&self) -> std::io::Result<TcpStream> {
        let dial = TcpStream::connect((self.record.host.as_str(), self.record.port));
        tokio::time::timeout(DIAL_TIMEOUT, dial).await.map_err(|_| std::io::ErrorKind::TimedOut)?
    }

    fn name(&self) -> String {
        format!("{}:{}", self.record.host, self.record.port)
    }
}

/// A TCP proxy with health checks of its endpoints.
pub struct Proxy {
    remotes: Arc<[Remote]>,
    retry_delay: Duration,
    next: AtomicUsize,
}

impl Proxy {
    pub fn new(members: Vec<SrvRecord>, retry_delay: Duration) -> Arc<Self> {
        let remote = |record| Remote { record, is_down: AtomicBool::new(false) };
        // A pause of zero would never let go of the processor.
        let retry_delay = retry_delay.max(Duration::from_millis(10));
        let remotes = members.into_iter().map(remote).collect();
        Arc::new(Self { remotes, retry_delay, next: AtomicUsize::new(0) })
    }

    /// Serves until it is dropped.
    pub async fn run(self: &Arc<Self>, listener: TcpListener) {
        let open = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        // Connections end with the proxy.
        let mut connections = tokio::task::JoinSet::new();
        connections.spawn(Arc::clone(self).look_after());
        loop {
            while connections.try_join_next().is_some() {}
            let Ok(place) = Arc::clone(&open).acquire_owned().await else { return };
            match listener.accept().await {
                Ok((stream, from)) => {
                    let proxy = Arc::clone(self);
                    connections.spawn(async move {
                        if let Err(error) = proxy.pass_on(stream).await {
                            debug!(%from, %error, "a connection ended");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    warn!(%error, "accepting a connection failed");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    async fn pass_on(&self, mut client: TcpStream) -> std::io::Result<()> {
        let _ = client.set_nodelay(true);
        let turn = self.next.fetch_add(1, Ordering::Relaxed);
        for place in order(&self.remotes, turn) {
            let remote = &self.remotes[place];
            match remote.dial().await {
                Ok(mut member) => {
                    let _ = member.set_nodelay(true);
                    remote.is_down.store(false, Ordering::Relaxed);
                    tokio::io::copy_bidirectional(&mut client, &mut member).await?;
                    return Ok(());
                }
                Err(error) => {
                    if !remote.is_down.swap(true, Ordering::Relaxed) {
                        warn!(address = remote.name(), interval = ?self.retry_delay, %error, "deactivated endpoint");
                    }
                }
            }
        }
        Err(std::io::Error::other("no endpoint answers"))
    }

    /// Tries those again that did not answer.
    async fn look_after(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for remote in self.remotes.iter().filter(|remote| remote.is_down.load(Ordering::Relaxed)) {
                match remote.dial().await {
                    Ok(_) => {
                        remote.is_down.store(false, Ordering::Relaxed);
                        info!(address = remote.name(), "activated");
                    }
                    Err(error) => {
                        debug!(address = remote.name(), %error, "the endpoint still does not answer")
                    }
                }
            }
        }
    }
}

/// The places of all remotes in the order in which connection number `turn` tries them: those that answer before the others,
/// the lowest priority first, and of equal ones each in its turn, as often as its weight says.
fn order(remotes: &[Remote], turn: usize) -> Vec<usize> {
    let group =
        |place: usize| (remotes[place].is_down.load(Ordering::Relaxed), remotes[place].record.priority);
    let mut places: Vec<usize> = (0..remotes.len()).collect();
    places.sort_by_key(|place| group(*place));
    let mut ordered = Vec::with_capacity(places.len());
    for equal in places.chunk_by(|a, b| group(*a) == group(*b)) {
        // A weight of 0 among others stands for "hardly ever".
        let weight = |place: &usize| usize::from(remotes[*place].record.weight);
        let total: usize = equal.iter().map(weight).sum();
        let first = if total == 0 {
            turn % equal.len()
        } else {
            let mut left = turn % total;
            let mine = |place: &usize| {
                let is_mine = left < weight(place);
                left = left.saturating_sub(weight(place));
                is_mine
            };
            equal.iter().position(mine).unwrap_or(0)
        };
        ordered.extend(equal[first..].iter().chain(&equal[..first]));
    }
    ordered
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn remotes(records: &[(u16, u16)]) -> Vec<Remote> {
        let remote = |(priority, weight): &(u16, u16)| Remote {
            record: SrvRecord { host: "h".into(), port: 1, priority: *priority, weight: *weight },
            is_down: AtomicBool::new(false),
        };
        records.iter().map(remote).collect()
    }

    #[test]
    fn members_take_turns_by_priority_and_weight() {
        let equal = remotes(&[(0, 0), (0, 0), (9, 0)]);
        assert_eq!([order(&equal, 0), order(&equal, 1)], [vec![0, 1, 2], vec![1, 0, 2]]);
        equal[0].is_down.store(true, Ordering::Relaxed);
        assert_eq!(order(&equal, 0), [1, 2, 0], "who does not answer comes last");
        let weighted = remotes(&[(0, 1), (0, 3)]);
        let first: Vec<usize> = (0..8).map(|turn| order(&weighted, turn)[0]).collect();
        assert_eq!(first, [0, 1, 1, 1, 0, 1, 1, 1]);
    }

    /// Says its name to whoever connects.
    async fn member(name: &'static [u8]) -> (u16, tokio::task::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let serving = tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(name).await;
            }
        });
        (port, serving)
    }

    #[tokio::test]
    async fn connections_go_to_those_that_answer() {
        let (alive, serving) = member(b"alive").await;
        let (dead, ended) = member(b"dead").await;
        ended.abort();
        let _ = ended.await;
        let record = |port| SrvRecord { host: "127.0.0.1".into(), port, priority: 0, weight: 0 };
        let proxy = Proxy::new(vec![record(dead), record(alive)], Duration::from_millis(10));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let addr = listener.local_addr().expect("an address");
        let running = tokio::spawn(async move { proxy.run(listener).await });
        let said = || async {
            let mut stream = TcpStream::connect(addr).await.expect("connected");
            let mut said = String::new();
            stream.read_to_string(&mut said).await.expect("an end");
            said
        };
        for _ in 0..3 {
            assert_eq!(said().await, "alive");
        }
        serving.abort();
        let _ = serving.await;
        assert_eq!(said().await, "", "nobody is left");
        running.abort();
    }
}
