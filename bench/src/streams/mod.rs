//! `quorate-bench streams`: benchmarks the Event Store API on three durable nodes, with 256-byte events.
//!
//! Clients are spread over all nodes, and each has one request in flight at a time.
//!
//! Invariant: only correct responses are counted. A rejected append, or a missing or out-of-order event,
//! aborts the run.

mod nodes;
mod requests;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::{Args, value_parser};
use prost::Message as _;
use quorate_eventstore_wire::eventstore::Empty;
use quorate_eventstore_wire::eventstore::streams::read_req::options::all_options::AllOption;
use quorate_eventstore_wire::eventstore::streams::{AppendResp, ReadResp, append_resp, read_resp};
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::{JoinSet, LocalSet};

use self::nodes::EventStoreNodes;
use crate::client::{CallError, GrpcConnection, Rpc};
use crate::latency::Latencies;
use crate::workload::RequestKind;

const EVENT_BYTES: usize = 256;
/// The number of clients that fill and read the streams.
const CLIENTS: u64 = 256;
/// The gRPC status codes for an overloaded node and for a call that took too long. The same append is retried
/// after these.
const RETRYABLE_CODES: [u32; 2] = [14, 10];
const TRIES_MAX: u32 = 1000;

#[derive(Debug, Args)]
pub struct StreamsBenchOptions {
    /// Path to the `quorate` binary.
    #[arg(long, default_value = "target/release/quorate")]
    quorate: PathBuf,
    /// Directory for the nodes' data; it is created, and removed at the end.
    #[arg(long, default_value = "target/bench-streams")]
    dir: PathBuf,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Numbers of writers, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,32,256")]
    writers: Vec<u64>,
    /// Number of streams to fill before measuring reads, memory and restarts.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..))]
    streams: u64,
    /// Number of events per filled stream.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=10_000))]
    events: u64,
    /// Data size of each of these events; lower it on small disks. Memory use does not depend on it.
    #[arg(long, default_value_t = EVENT_BYTES)]
    filled_bytes: usize,
    /// Number of nodes; lower it on small disks.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=7))]
    nodes: u8,
}

pub fn run(options: &StreamsBenchOptions) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, measure(options))
}

async fn measure(options: &StreamsBenchOptions) -> anyhow::Result<()> {
    let mut nodes = EventStoreNodes::bootstrap(&options.quorate, &options.dir, options.nodes.into()).await?;
    let (time, streams, events) = (Duration::from_secs(options.seconds), options.streams, options.events);
    for (round, &writers) in options.writers.iter().enumerate() {
        let next = move |client, iteration, random: &mut _| {
            Some(requests::append(
                &format!("written-{round}-{client}"),
                iteration..iteration + 1,
                EVENT_BYTES,
                random,
            ))
        };
        println!(
            "appends, {writers} writers: {}",
            run_load(&nodes, RequestKind::Write, writers, time, next).await?
        );
    }
    println!(
        "latency from an append to its delivery on another node: {}",
        measure_delivery_latency(&nodes, time).await?
    );
    let filled_bytes = options.filled_bytes;
    let next = move |client, iteration, random: &mut _| {
        let stream = iteration * CLIENTS + client;
        (stream < streams)
            .then(|| requests::append(&format!("filled-{stream}"), 0..events, filled_bytes, random))
    };
    println!(
        "appends of {events} events: {}",
        run_load(&nodes, RequestKind::Write, CLIENTS, Duration::MAX, next).await?
    );
    println!("with {} events in {streams} streams {}", streams * events, nodes.footprint()?);
    for (readers, stream_count) in [(1, streams), (CLIENTS, streams.min(1000)), (CLIENTS, streams)] {
        let next = move |_, _, random: &mut SmallRng| {
            Some(requests::read(
                &format!("filled-{}", random.random_range(0..stream_count)),
                random.random_range(0..events),
            ))
        };
        let summary = run_load(&nodes, RequestKind::Read, readers, time, next).await?;
        println!("reads of one event of {stream_count} streams, {readers} readers: {summary}");
    }
    println!("catch-up subscription: {:.0} events per second", measure_catch_up(&nodes, time).await?);
    println!("after that {}", nodes.footprint()?);
    for count in [1, options.nodes.into()] {
        nodes.kill(count);
        println!("{count} killed: all serve after {:.2?}; {}", nodes.start().await?, nodes.footprint()?);
    }
    for (events, bytes) in [(16, 16_700_000), (1000, 267_000), (10_000, 26_700)] {
        println!(
            "{events} events of {bytes} B in one append: {}",
            measure_during_large_append(&nodes, events, bytes).await?
        );
    }
    Ok(())
}

/// Measures how a large append affects a writer of small events on the same node.
async fn measure_during_large_append(
    nodes: &EventStoreNodes,
    events: u64,
    bytes: usize,
) -> anyhow::Result<String> {
    let (mut large, mut small) = (nodes.connect(0).await?, nodes.connect(0).await?);
    let (mut random, mut samples) = (SmallRng::seed_from_u64(0), Vec::new());
    let request = requests::append(&format!("large-{events}"), 0..events, bytes, &mut random);
    // Keep a reference to the request, so that freeing it is not measured.
    let (started, sent) = (Instant::now(), request.clone());
    let large = tokio::task::spawn_local(async move { call(&mut large, RequestKind::Write, sent).await });
    while !large.is_finished() {
        let (revision, sent) = (samples.len() as u64, Instant::now());
        let request =
            requests::append(&format!("beside-{events}"), revision..revision + 1, EVENT_BYTES, &mut random);
        call(&mut small, RequestKind::Write, request).await?;
        samples.push(sent.elapsed());
    }
    large.await??;
    let longest = samples.iter().max().copied().unwrap_or_default();
    Ok(format!(
        "{:.1?}; concurrent small appends: {}, longest {longest:.0?}",
        started.elapsed(),
        quantiles(&samples)?
    ))
}

/// Runs `clients` clients for `time`, or until `next` returns no request for a client and its iteration.
async fn run_load(
    nodes: &EventStoreNodes,
    kind: RequestKind,
    clients: u64,
    time: Duration,
    next: impl Fn(u64, u64, &mut SmallRng) -> Option<Bytes> + Copy + 'static,
) -> anyhow::Result<String> {
    let connections = [nodes.connect(0).await?, nodes.connect(1).await?, nodes.connect(2).await?];
    let (started, cpu, mut running) = (Instant::now(), nodes.cpu_time()?, JoinSet::new());
    for (client, mut connection) in (0..clients).zip(connections.into_iter().cycle()) {
        running.spawn_local(async move {
            let (mut random, mut samples) = (SmallRng::seed_from_u64(client), Vec::new());
            while started.elapsed() < time
                && let Some(request) = next(client, samples.len() as u64, &mut random)
            {
                let sent = Instant::now();
                call(&mut connection, kind, request).await?;
                samples.push(sent.elapsed());
            }
            anyhow::Ok(samples)
        });
    }
    let mut samples = Vec::new();
    while let Some(ended) = running.join_next().await {
        samples.extend(ended??);
    }
    let rate = samples.len() as f64 / started.elapsed().as_secs_f64();
    let cpu = (nodes.cpu_time()? - cpu).as_secs_f64() * 1e6 / samples.len() as f64;
    Ok(format!("{rate:.0} per second, {}, {cpu:.0} us of server CPU each", quantiles(&samples)?))
}

async fn call(connection: &mut GrpcConnection, kind: RequestKind, request: Bytes) -> anyhow::Result<()> {
    if matches!(kind, RequestKind::Read) {
        return position(connection.unary(Rpc::Read, request).await?)?
            .map(drop)
            .context("an event is missing");
    }
    let mut tries = 0;
    let response = loop {
        match connection.unary(Rpc::Append, request.clone()).await {
            Err(CallError::Status { code, .. }) if RETRYABLE_CODES.contains(&code) && tries < TRIES_MAX => {
                tries += 1
            }
            response => break AppendResp::decode(response?)?.result,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    ensure!(
        matches!(response, Some(append_resp::Result::Success(_))),
        "an append was rejected: {response:?}"
    );
    Ok(())
}

/// Returns the commit position of the event in `response`, or `None` if it contains no event.
fn position(response: Bytes) -> anyhow::Result<Option<u64>> {
    let Some(read_resp::Content::Event(read)) = ReadResp::decode(response)?.content else { return Ok(None) };
    Ok(read.event.map(|event| event.commit_position))
}

fn quantiles(samples: &[Duration]) -> anyhow::Result<String> {
    let mut latencies = Latencies::default();
    samples.iter().for_each(|sample| latencies.record(RequestKind::Read, *sample));
    let percentiles = latencies.quantiles_of(RequestKind::Read).context("nothing was measured")?;
    Ok(format!("p50 {:.2} ms, p99 {:.2} ms", percentiles.p50_us / 1000.0, percentiles.p99_us / 1000.0))
}

async fn measure_delivery_latency(nodes: &EventStoreNodes, time: Duration) -> anyhow::Result<String> {
    let (mut writer, mut reader) = (nodes.connect(0).await?, nodes.connect(1).await?);
    let mut events = reader.stream(Rpc::Read, requests::subscribe(AllOption::End(Empty {}))).await?;
    // Skip the subscription confirmation.
    events.next().await?;
    let (started, mut random, mut samples) = (Instant::now(), SmallRng::seed_from_u64(0), Vec::new());
    while started.elapsed() < time {
        let (revision, sent) = (samples.len() as u64, Instant::now());
        let request = requests::append("followed", revision..revision + 1, EVENT_BYTES, &mut random);
        let delivery = async {
            while position(events.next().await?)?.is_none() {}
            Ok(sent.elapsed())
        };
        samples.push(tokio::try_join!(call(&mut writer, RequestKind::Write, request), delivery)?.1);
    }
    quantiles(&samples)
}

/// Returns the events per second that one subscription receives from the start of `$all`.
async fn measure_catch_up(nodes: &EventStoreNodes, time: Duration) -> anyhow::Result<f64> {
    let request = requests::subscribe(AllOption::Start(Empty {}));
    let (started, mut received) = (Instant::now(), 0);
    let mut events = nodes.connect(0).await?.stream(Rpc::Read, request).await?;
    // Skip the subscription confirmation.
    events.next().await?;
    while started.elapsed() < time
        && let Some(position) = position(events.next().await?)?
    {
        received += 1;
        ensure!(position == received, "received event {position}, but expected {received}");
    }
    Ok(received as f64 / started.elapsed().as_secs_f64())
}
