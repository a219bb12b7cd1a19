//! The load generator. Clients either wait for each response (closed loop), or send at a fixed rate (open
//! loop).
//!
//! Invariants:
//!
//! - In an open loop, latency is measured from when a request was due, not from when a client was free to
//!   send it. A stalled server is therefore charged for all requests that should have been sent during the
//!   stall (no coordinated omission).
//! - A request started within the measured window counts toward the latencies however late its response
//!   arrives. One that never gets a response is reported as unfinished.
//! - The queue of due requests is bounded. A full queue delays sending, but never the time from which latency
//!   is measured.

mod drive;
mod schedule;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::client::GrpcConnection;
use crate::latency::Latencies;
use crate::workload::{RequestKind, Workload};

/// The delay between all clients being connected and the first request.
const START_DELAY: Duration = Duration::from_millis(20);
/// The maximum duration of a run with a fixed number of requests.
const REQUESTS_ELAPSED_MAX: Duration = Duration::from_secs(1800);

/// The intensity and duration of a load.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    pub clients: usize,
    /// The number of connections. They are spread round-robin over the endpoints, and the clients over them.
    pub connections: usize,
    pub threads: usize,
    pub pace: Pace,
    /// The duration of unmeasured load before the measured window.
    pub warm_up: Duration,
    pub length: RunLength,
}

/// How the clients decide when to send their next request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Each client sends its next request when it receives a response.
    Closed,
    /// Requests are due at this total rate, regardless of the responses.
    Open { requests_per_second: f64 },
}

/// The condition that ends a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunLength {
    Elapsed(Duration),
    /// A fixed number of requests, in a closed loop without warm-up.
    Requests(u64),
}

/// The result of a run.
#[derive(Debug, Default)]
pub struct LoadResult {
    /// The number of successful responses within the measured window.
    pub responses: u64,
    pub errors: u64,
    /// The number of requests that were due or started within the window and never got a response.
    pub unfinished: u64,
    pub first_error: Option<String>,
    pub elapsed: Duration,
    pub latencies: Latencies,
}

impl LoadResult {
    /// Returns the successful responses per second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        #[expect(clippy::cast_precision_loss, reason = "a run has far fewer than 2^53 responses")]
        let responses = self.responses as f64;
        responses / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn latencies_count(&self) -> u64 {
        let count = |kind| self.latencies.quantiles_of(kind).map_or(0, |quantiles| quantiles.count);
        count(RequestKind::Read) + count(RequestKind::Write)
    }

    pub fn add(&mut self, other: Self) {
        self.responses += other.responses;
        self.errors += other.errors;
        self.unfinished += other.unfinished;
        self.first_error = self.first_error.take().or(other.first_error);
        self.elapsed = self.elapsed.max(other.elapsed);
        self.latencies.add(&other.latencies);
    }
}

/// Runs `workload` on `endpoints`. `probe` is called at the start and at the end of the measured window.
pub fn run<T>(
    load: &LoadSpec,
    endpoints: &[String],
    workload: &Workload,
    mut probe: impl FnMut() -> T,
) -> anyhow::Result<(LoadResult, T, T)> {
    anyhow::ensure!(!endpoints.is_empty(), "at least one endpoint is required");
    anyhow::ensure!(
        load.clients > 0 && load.connections > 0 && load.threads > 0,
        "the numbers of clients, connections and threads must be at least 1"
    );
    if let (Pace::Open { .. }, RunLength::Requests(_)) = (load.pace, load.length) {
        anyhow::bail!("a rate needs a duration, not a number of requests");
    }
    let threads = load.threads.min(load.clients);
    let budget = Arc::new(AtomicU64::new(match load.length {
        RunLength::Elapsed(_) => u64::MAX,
        RunLength::Requests(requests) => requests,
    }));
    let mut workers = Vec::new();
    for number in 0..threads {
        workers.push(LoadWorker::start(
            ThreadShare::for_thread(load, threads, number, endpoints),
            workload,
            &budget,
        )?);
    }
    // Connect all clients before any of them sends a request.
    let mut connected = Ok(());
    for worker in &mut workers {
        let ready = std::mem::replace(&mut worker.ready, oneshot::channel().1);
        connected = connected.and(ready.blocking_recv().context("a load thread ended early")?);
    }
    connected?;
    let window = MeasuredWindow::new(Instant::now() + START_DELAY, load);
    for worker in &mut workers {
        let go = worker.go.take().expect("a worker is released once");
        go.send(window).ok().context("a load thread ended early")?;
    }
    std::thread::sleep(window.start.saturating_duration_since(Instant::now()));
    let before = probe();
    if let RunLength::Elapsed(_) = load.length {
        std::thread::sleep(window.end.saturating_duration_since(Instant::now()));
    }
    let mut outcome = LoadResult::default();
    if let RunLength::Elapsed(_) = load.length {
        let after = probe();
        for worker in workers {
            outcome.add(worker.finish()?);
        }
        return Ok((outcome, before, after));
    }
    for worker in workers {
        outcome.add(worker.finish()?);
    }
    Ok((outcome, before, probe()))
}

/// The measured time window.
#[derive(Clone, Copy, Debug)]
struct MeasuredWindow {
    first_request: Instant,
    start: Instant,
    end: Instant,
    /// The end of the window, or `None` if it ends with the last response.
    fixed_end: Option<Instant>,
}

impl MeasuredWindow {
    fn new(first_request: Instant, load: &LoadSpec) -> Self {
        let start = first_request + load.warm_up;
        match load.length {
            RunLength::Elapsed(duration) => {
                let end = start + duration;
                Self { first_request, start, end, fixed_end: Some(end) }
            }
            RunLength::Requests(_) => {
                Self { first_request, start, end: start + REQUESTS_ELAPSED_MAX, fixed_end: None }
            }
        }
    }

    fn contains(&self, instant: Instant) -> bool {
        (self.start..self.end).contains(&instant)
    }
}

/// One thread's part of a load.
#[derive(Debug)]
struct ThreadShare {
    /// The indexes of this thread's clients.
    clients: Vec<u64>,
    endpoints: Vec<String>,
    requests_per_second: Option<f64>,
    /// The offset of this thread's first due request, as a fraction of the interval.
    phase: f64,
}

impl ThreadShare {
    fn for_thread(load: &LoadSpec, threads: usize, number: usize, endpoints: &[String]) -> Self {
        let own_indexes = |count: usize| (0..count).filter(move |index| index % threads == number);
        let connections = load.connections.clamp(threads, load.clients.max(threads));
        #[expect(clippy::cast_precision_loss, reason = "a few threads")]
        let (number_f64, threads_f64) = (number as f64, threads as f64);
        Self {
            clients: own_indexes(load.clients).map(|index| index as u64).collect(),
            endpoints: own_indexes(connections)
                .map(|index| endpoints[index % endpoints.len()].clone())
                .collect(),
            requests_per_second: match load.pace {
                Pace::Closed => None,
                Pace::Open { requests_per_second } => Some(requests_per_second / threads_f64),
            },
            phase: number_f64 / threads_f64,
        }
    }
}

/// A load thread with its own runtime.
struct LoadWorker {
    thread: std::thread::JoinHandle<anyhow::Result<LoadResult>>,
    ready: oneshot::Receiver<Result<(), anyhow::Error>>,
    go: Option<oneshot::Sender<MeasuredWindow>>,
}

impl LoadWorker {
    fn start(share: ThreadShare, workload: &Workload, budget: &Arc<AtomicU64>) -> anyhow::Result<Self> {
        let (ready_sender, ready) = oneshot::channel();
        let (go, go_receiver) = oneshot::channel();
        let (workload, budget) = (workload.clone(), Arc::clone(budget));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("load".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async move {
                let mut connections = Vec::new();
                for endpoint in &share.endpoints {
                    match GrpcConnection::open(endpoint).await {
                        Ok(connection) => connections.push(connection),
                        Err(error) => {
                            ready_sender.send(Err(error.into())).ok();
                            return Ok(LoadResult::default());
                        }
                    }
                }
                if ready_sender.send(Ok(())).is_err() {
                    return Ok(LoadResult::default());
                }
                // If no start signal arrives, another thread failed to connect.
                let Ok(window) = go_receiver.await else { return Ok(LoadResult::default()) };
                Ok(drive::drive(&share, &connections, &workload, window, &budget).await)
            })
        })?;
        Ok(Self { thread, ready, go: Some(go) })
    }

    fn finish(self) -> anyhow::Result<LoadResult> {
        self.thread.join().map_err(|_| anyhow::anyhow!("a load thread panicked"))?
    }
}
