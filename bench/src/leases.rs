//! Benchmarks many leases: they are granted, left idle, renewed during concurrent writes, and left to expire.
//!
//! Invariants, whose violation fails the run:
//!
//! - No lease expires earlier than one TTL after its last keep-alive was sent.
//! - Every lease with a key expires.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request,
};
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::client::{GrpcConnection, GrpcStream, Rpc, encode_frame};
use crate::cluster::{BenchCluster, SystemUnderTest};
use crate::load::{self, LoadSpec, Pace, RunLength};
use crate::workload::{KeyOrder, Operation, RequestKind, Workload};

const CLIENTS: usize = 64;
const CONNECTIONS: usize = 16;
/// The maximum number of outstanding keep-alives per client.
const IN_FLIGHT_MAX: usize = 16;
/// The duration of the idle measurement.
const IDLE_DURATION: Duration = Duration::from_secs(5);
/// The number of concurrent writers while leases are renewed.
const WRITERS: usize = 16;
const WRITERS_KEYS: u64 = 20_000;
const VALUE_SIZE_BYTES: usize = 256;
/// The maximum delay with which the last lease may expire.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(300);
const KEY_PREFIX: &str = "/lease/";

/// The parameters of a lease benchmark.
#[derive(Clone, Copy, Debug)]
pub struct LeaseBenchParams {
    pub leases: u64,
    pub ttl_seconds: i64,
    pub key_of_each: u64,
}

/// The results, as (metric, unit, value).
pub type LeaseResults = Vec<(String, &'static str, f64)>;

/// The time at which each lease's last keep-alive was sent, by lease ID.
type RenewalTimes = BTreeMap<i64, Instant>;

/// Runs the benchmark on a new cluster with its data in `dir`.
pub fn run(system: &SystemUnderTest, dir: &Path, params: &LeaseBenchParams) -> anyhow::Result<LeaseResults> {
    let cluster = BenchCluster::start(system, dir)?;
    let endpoints = cluster.endpoints()?;
    let mut results = LeaseResults::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = LocalSet::new();

    let (before, start) = (cluster.cpu_time()?, Instant::now());
    let ids = local.block_on(&runtime, grant(&endpoints, params)).context("granting")?;
    record_phase(
        &mut results,
        "grant",
        params.leases,
        start.elapsed(),
        cluster.cpu_time()?.saturating_sub(before),
    );
    let footprint = cluster.footprint()?;
    results.push(("memory of all members".to_owned(), "MB", footprint.resident_bytes as f64 / 1e6));

    let before = cluster.cpu_time()?;
    std::thread::sleep(IDLE_DURATION);
    let idle = cluster.cpu_time()?.saturating_sub(before).as_secs_f64() / IDLE_DURATION.as_secs_f64();
    results.push(("CPU of all members, idle".to_owned(), "ms/s", idle * 1e3));

    let ids: Rc<[i64]> = ids.into();
    let (renewed_at, elapsed, cpu, puts) = std::thread::scope(|scope| {
        let workload =
            Workload::new(Operation::Put, KeyOrder::Random, WRITERS_KEYS, VALUE_SIZE_BYTES, params.leases);
        let time = Duration::from_secs_f64(3.0);
        let load = LoadSpec {
            clients: WRITERS,
            connections: WRITERS,
            threads: 1,
            pace: Pace::Closed,
            warm_up: Duration::ZERO,
            length: RunLength::Elapsed(time),
        };
        let endpoints_of_writers = endpoints.clone();
        let writers = scope.spawn(move || load::run(&load, &endpoints_of_writers, &workload, || ()));
        let (before, start) = (cluster.cpu_time()?, Instant::now());
        let renewed_at =
            local.block_on(&runtime, keep_alive(&endpoints, &ids)).context("cannot renew the leases")?;
        let (elapsed, cpu) = (start.elapsed(), cluster.cpu_time()?.saturating_sub(before));
        let (puts, ..) = writers.join().map_err(|_| anyhow::anyhow!("the writers panicked"))??;
        Ok::<_, anyhow::Error>((renewed_at, elapsed, cpu, puts))
    })?;
    record_phase(&mut results, "keep-alive with 16 concurrent writers", params.leases, elapsed, cpu);
    if let Some(quantiles) = puts.latencies.quantiles_of(RequestKind::Write) {
        results.push(("concurrent puts: throughput".to_owned(), "/s", puts.rate()));
        results.push(("concurrent puts: p99".to_owned(), "us", quantiles.p99_us));
    }

    let (before, start) = (cluster.cpu_time()?, Instant::now());
    let delays = local
        .block_on(&runtime, wait_for_expiry(&endpoints[0], params, &ids, &renewed_at))
        .context("while waiting for the leases to expire")?;
    let cpu = cluster.cpu_time()?.saturating_sub(before);
    for (name, quantile) in [("p50", 0.5), ("p99", 0.99), ("max", 1.0)] {
        let index = ((delays.len() - 1) as f64 * quantile) as usize;
        results.push((format!("expiry delay, {name}"), "ms", delays[index].as_secs_f64() * 1e3));
    }
    results.push(("CPU per expiry".to_owned(), "us", cpu.as_secs_f64() * 1e6 / params.leases as f64));
    results.push(("time until the last expiry".to_owned(), "s", start.elapsed().as_secs_f64()));
    Ok(results)
}

fn record_phase(results: &mut LeaseResults, name: &str, count: u64, elapsed: Duration, cpu: Duration) {
    results.push((format!("{name}: throughput"), "/s", count as f64 / elapsed.as_secs_f64()));
    results.push((format!("{name}: server CPU"), "us each", cpu.as_secs_f64() * 1e6 / count as f64));
}

async fn connections(endpoints: &[String]) -> anyhow::Result<Vec<GrpcConnection>> {
    let mut all = Vec::new();
    for number in 0..CONNECTIONS {
        all.push(GrpcConnection::open(&endpoints[number % endpoints.len()]).await?);
    }
    Ok(all)
}

fn key(lease: i64) -> Bytes {
    format!("{KEY_PREFIX}{lease:016x}").into()
}

/// Waits for all tasks, and returns the first error if any failed.
async fn join_all<T>(tasks: Vec<tokio::task::JoinHandle<anyhow::Result<T>>>) -> anyhow::Result<Vec<T>> {
    let mut all = Vec::new();
    for task in tasks {
        all.push(task.await.context("a client task ended early")??);
    }
    Ok(all)
}

/// Grants all leases, and attaches a key to some of them.
async fn grant(endpoints: &[String], params: &LeaseBenchParams) -> anyhow::Result<Vec<i64>> {
    let connections = connections(endpoints).await?;
    let next = Rc::new(RefCell::new(0_u64));
    let tasks = (0..CLIENTS).map(|client| {
        let (mut connection, next, params) =
            (connections[client % CONNECTIONS].clone(), Rc::clone(&next), *params);
        tokio::task::spawn_local(async move {
            let mut ids = Vec::new();
            loop {
                let number = next.replace_with(|next| *next + 1);
                if number >= params.leases {
                    return Ok(ids);
                }
                let request = LeaseGrantRequest { ttl: params.ttl_seconds, id: 0 };
                let response = connection.unary(Rpc::LeaseGrant, encode_frame(&request)).await?;
                let id = LeaseGrantResponse::decode(response)?.id;
                if number % params.key_of_each == 0 {
                    let put = PutRequest { key: key(id), lease: id, ..PutRequest::default() };
                    connection.unary(Rpc::Put, encode_frame(&put)).await?;
                }
                ids.push(id);
            }
        })
    });
    Ok(join_all(tasks.collect()).await?.concat())
}

/// Renews each lease once, and returns when each keep-alive was sent.
async fn keep_alive(endpoints: &[String], ids: &Rc<[i64]>) -> anyhow::Result<RenewalTimes> {
    let connections = connections(endpoints).await?;
    let leases_per_client = ids.len().div_ceil(CLIENTS);
    let tasks = (0..CLIENTS).map(|client| {
        let (mut connection, ids) = (connections[client % CONNECTIONS].clone(), Rc::clone(ids));
        tokio::task::spawn_local(async move {
            let from = (client * leases_per_client).min(ids.len());
            let mut remaining = ids[from..(from + leases_per_client).min(ids.len())].iter().copied();
            let mut renewed_at = RenewalTimes::new();
            let Some(first) = remaining.next() else { return Ok(renewed_at) };
            let request = |id| encode_frame(&LeaseKeepAliveRequest { id });
            renewed_at.insert(first, Instant::now());
            let mut stream = connection.stream(Rpc::LeaseKeepAlive, request(first)).await?;
            let mut waiting = 1;
            loop {
                while waiting < IN_FLIGHT_MAX
                    && let Some(id) = remaining.next()
                {
                    renewed_at.insert(id, Instant::now());
                    stream.send(request(id))?;
                    waiting += 1;
                }
                if waiting == 0 {
                    return Ok(renewed_at);
                }
                let response = LeaseKeepAliveResponse::decode(stream.next().await?)?;
                ensure!(response.ttl > 0, "lease {:x} expired early", response.id);
                waiting -= 1;
            }
        })
    });
    Ok(join_all(tasks.collect()).await?.into_iter().flatten().collect())
}

/// Waits until all leases with a key have expired. Returns their expiry delays in ascending order.
async fn wait_for_expiry(
    endpoint: &str,
    params: &LeaseBenchParams,
    ids: &[i64],
    renewed_at: &RenewalTimes,
) -> anyhow::Result<Vec<Duration>> {
    let ttl = Duration::from_secs(params.ttl_seconds.unsigned_abs());
    let mut connection = GrpcConnection::open(endpoint).await?;
    let mut end = KEY_PREFIX.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    // Watch from the first revision, so that early expiries are seen too.
    let create = WatchCreateRequest {
        key: KEY_PREFIX.into(),
        range_end: end.into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let mut stream: GrpcStream = connection.stream(Rpc::Watch, encode_frame(&create)).await?;
    let expected = (ids.len() as u64).div_ceil(params.key_of_each);
    let mut delays = Vec::new();
    let expiries = async {
        while (delays.len() as u64) < expected {
            let response = WatchResponse::decode(stream.next().await?)?;
            ensure!(!response.canceled, "the watch was cancelled: {}", response.cancel_reason);
            let now = Instant::now();
            for event in response.events.iter().filter(|event| event.r#type == 1) {
                let key = event.kv.as_ref().map(|kv| kv.key.clone()).unwrap_or_default();
                let id = std::str::from_utf8(&key).ok().and_then(|key| key.strip_prefix(KEY_PREFIX));
                let id = id
                    .and_then(|id| i64::from_str_radix(id, 16).ok())
                    .context("a deleted key does not name a lease")?;
                let due = *renewed_at.get(&id).context("an expired lease was never renewed")? + ttl;
                ensure!(now >= due, "lease {id:x} expired {:?} too early", due - now);
                delays.push(now - due);
            }
        }
        Ok(())
    };
    tokio::time::timeout(ttl + EXPIRY_DELAY_MAX, expiries)
        .await
        .context("not all leases expired in time")??;
    delays.sort_unstable();
    Ok(delays)
}
