//! Measures watch fan-out: one writer, and watchers on each member that all receive every put.
//!
//! Invariants:
//!
//! - Every watch is established before the first put.
//! - Each watcher receives each event once and in order, or the run fails.
//! - Time is measured until the last watcher has the last event, so late delivery gains nothing.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request};
use tokio::sync::Notify;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::client::{GrpcConnection, GrpcStream, Rpc, encode_frame};
use crate::latency::{Latencies, Quantiles};
use crate::workload::{KeyOrder, Operation, RequestKind, Workload, all_keys};

/// The number of watchers that share a connection, each on its own stream.
const STREAMS_PER_CONNECTION: usize = 32;
/// The maximum wait for outstanding events after the last put.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a fan-out run.
#[derive(Clone, Copy, Debug)]
pub struct FanoutResult<T> {
    pub puts: u64,
    /// The total number of events received by all watchers.
    pub events: u64,
    /// The time from the first put to the last event.
    pub elapsed: Duration,
    /// The latency from sending a put until a watcher received it.
    pub delays: Quantiles,
    /// The probe's result before the first put; `after` is its result after the last event.
    pub before: T,
    pub after: T,
}

/// The state shared by the writer and the watchers.
#[derive(Default)]
struct FanoutState {
    events: Cell<u64>,
    /// The time at which each put was sent.
    sent: RefCell<Vec<Instant>>,
    delays: RefCell<Latencies>,
    /// The total number of events to wait for, set once the writer has finished.
    expected: Cell<Option<u64>>,
    failed: RefCell<Option<anyhow::Error>>,
    changed: Notify,
}

/// Runs sequential puts from `workload` for `time`, at most one per `pause`, with `watchers` watchers on each
/// of `endpoints`. The writer uses the first endpoint.
pub fn run<T>(
    endpoints: &[String],
    watchers: usize,
    workload: &Workload,
    (time, pause): (Duration, Duration),
    mut probe: impl FnMut() -> T,
) -> anyhow::Result<FanoutResult<T>> {
    ensure!(
        workload.operation == Operation::Put && workload.order == KeyOrder::Random,
        "the workload must consist of random puts"
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let state = Rc::new(FanoutState::default());
        for endpoint in endpoints {
            watch(endpoint, watchers, &state).await.with_context(|| format!("cannot watch {endpoint}"))?;
        }
        let total_watchers = u64::try_from(endpoints.len() * watchers)?;
        let mut writer = GrpcConnection::open(&endpoints[0]).await?;
        let mut requests = workload.requests(0);
        let before = probe();
        let start = Instant::now();
        let mut puts = 0;
        while start.elapsed() < time {
            let next = requests.next();
            let sent = Instant::now();
            state.sent.borrow_mut().push(sent);
            writer.unary(next.rpc, next.message.clone()).await?;
            puts += 1;
            if sent.elapsed() < pause {
                tokio::time::sleep_until(sent + pause).await;
            }
        }
        state.expected.set(Some(puts * total_watchers));
        let drained = async {
            while state.events.get() < puts * total_watchers && state.failed.borrow().is_none() {
                state.changed.notified().await;
            }
        };
        let in_time = tokio::time::timeout(DRAIN_TIMEOUT, drained).await;
        let (elapsed, after, events) = (start.elapsed(), probe(), state.events.get());
        if let Some(error) = state.failed.take() {
            return Err(error);
        }
        ensure!(
            in_time.is_ok(),
            "only {events} of {} events arrived within {DRAIN_TIMEOUT:?}",
            puts * total_watchers
        );
        let delays = state.delays.borrow().quantiles_of(RequestKind::Read).context("no event arrived")?;
        Ok(FanoutResult { puts, events, elapsed, delays, before, after })
    })
}

/// Starts watchers on one member, and returns once they are established.
async fn watch(endpoint: &str, watchers: usize, state: &Rc<FanoutState>) -> anyhow::Result<()> {
    let (key, range_end) = all_keys();
    let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let create = encode_frame(&create);
    let mut remaining = watchers;
    while remaining > 0 {
        let mut connection = GrpcConnection::open(endpoint).await?;
        for _ in 0..remaining.min(STREAMS_PER_CONNECTION) {
            let mut stream = connection.stream(Rpc::Watch, create.clone()).await?;
            let created = WatchResponse::decode(stream.next().await?)?;
            ensure!(created.created && !created.canceled, "the watch was not created: {created:?}");
            let state = Rc::clone(state);
            tokio::task::spawn_local(async move {
                if let Err(error) = receive(stream, &state).await {
                    state.failed.borrow_mut().get_or_insert(error);
                    state.changed.notify_one();
                }
            });
        }
        remaining = remaining.saturating_sub(STREAMS_PER_CONNECTION);
    }
    Ok(())
}

/// Receives, checks and counts the events of one watcher.
async fn receive(mut stream: GrpcStream, state: &FanoutState) -> anyhow::Result<()> {
    let (mut last, mut count) = (0, 0);
    loop {
        let response = WatchResponse::decode(stream.next().await?)?;
        ensure!(!response.canceled, "a watch was cancelled: {}", response.cancel_reason);
        for event in &response.events {
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            ensure!(revision > last, "revision {revision} arrived after {last}");
            let sent = *state
                .sent
                .borrow()
                .get(count)
                .context("an event does not correspond to any put of this run")?;
            state.delays.borrow_mut().record(RequestKind::Read, sent.elapsed());
            (last, count) = (revision, count + 1);
        }
        state.events.set(state.events.get() + response.events.len() as u64);
        if state.expected.get().is_some_and(|expected| state.events.get() >= expected) {
            state.changed.notify_one();
        }
    }
}
