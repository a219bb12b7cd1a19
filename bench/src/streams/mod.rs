//! `quorate-bench streams`: what three durable nodes give Event Store's clients, with events of 256 bytes.
//!
//! Clients are spread over all nodes, and each waits for its answer. Invariant: a figure counts right answers alone; an append
//! that is refused, or an event that is missing or out of order, ends the run.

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

use self::nodes::Nodes;
use crate::client::{CallError, Connection, Rpc};
use crate::latency::Latencies;
use crate::workload::Kind;

const EVENT_BYTES: usize = 256;
/// Clients that fill the streams, and that read.
const CLIENTS: u64 = 256;
/// gRPC's codes for a node that is too busy, and for a call that took too long: the same append is sent again.
const SAY_AGAIN: [u32; 2] = [14, 10];
const TRIES_MAX: u32 = 1000;

#[derive(Debug, Args)]
pub struct Options {
    /// The binary.
    #[arg(long, default_value = "target/release/quorate")]
    quorate: PathBuf,
    /// For the nodes' data: made, and removed at the end.
    #[arg(long, default_value = "target/bench-streams")]
    folder: PathBuf,
    /// Of each measurement.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Numbers of writers, comma-separated.
    #[arg(long, value_delimiter = ',', default_value = "1,32,256")]
    writers: Vec<u64>,
    /// Streams that are filled before reads, memory and restarts are measured.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..))]
    streams: u64,
    /// Events of each of them.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=10_000))]
    events: u64,
    /// Data of each of these events, for disks that have no room for many. Memory does not depend on it.
    #[arg(long, default_value_t = EVENT_BYTES)]
    filled_bytes: usize,
    /// For the same reason.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=7))]
    nodes: u8,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, measure(options))
}

async fn measure(options: &Options) -> anyhow::Result<()> {
    let mut nodes = Nodes::found(&options.quorate, &options.folder, options.nodes.into()).await?;
    let (time, streams, events) = (Duration::from_secs(options.seconds), options.streams, options.events);
    for (round, &writers) in options.writers.iter().enumerate() {
        let next = move |client, turn, random: &mut _| {
            Some(requests::append(&format!("written-{round}-{client}"), turn..turn + 1, EVENT_BYTES, random))
        };
        println!("appends, {writers} writers: {}", load(&nodes, Kind::Write, writers, time, next).await?);
    }
    println!("from sending an append to its event at another node: {}", delay(&nodes, time).await?);
    let filled_bytes = options.filled_bytes;
    let next = move |client, turn, random: &mut _| {
        let stream = turn * CLIENTS + client;
        (stream < streams)
            .then(|| requests::append(&format!("filled-{stream}"), 0..events, filled_bytes, random))
    };
    println!(
        "appends of {events} events: {}",
        load(&nodes, Kind::Write, CLIENTS, Duration::MAX, next).await?
    );
    println!("with {} events in {streams} streams {}", streams * events, nodes.footprint()?);
    for (readers, among) in [(1, streams), (CLIENTS, streams.min(1000)), (CLIENTS, streams)] {
        let next = move |_, _, random: &mut SmallRng| {
            Some(requests::read(
                &format!("filled-{}", random.random_range(0..among)),
                random.random_range(0..events),
            ))
        };
        let figures = load(&nodes, Kind::Read, readers, time, next).await?;
        println!("reads of one event of {among} streams, {readers} readers: {figures}");
    }
    println!("catching up: {:.0} events a second", catch_up(&nodes, time).await?);
    println!("after that {}", nodes.footprint()?);
    for count in [1, options.nodes.into()] {
        nodes.kill(count);
        println!("{count} killed: all serve after {:.2?}; {}", nodes.start().await?, nodes.footprint()?);
    }
    for (events, bytes) in [(16, 16_700_000), (1000, 267_000), (10_000, 26_700)] {
        println!(
            "{events} events of {bytes} B in one append: {}",
            beside_large(&nodes, events, bytes).await?
        );
    }
    Ok(())
}

/// What one writer of small events feels of a large append at the same node.
async fn beside_large(nodes: &Nodes, events: u64, bytes: usize) -> anyhow::Result<String> {
    let (mut large, mut small) = (nodes.connect(0).await?, nodes.connect(0).await?);
    let (mut random, mut took) = (SmallRng::seed_from_u64(0), Vec::new());
    let request = requests::append(&format!("large-{events}"), 0..events, bytes, &mut random);
    // Kept, so that giving it free is not measured.
    let (begun, sent) = (Instant::now(), request.clone());
    let large = tokio::task::spawn_local(async move { call(&mut large, Kind::Write, sent).await });
    while !large.is_finished() {
        let (revision, sent) = (took.len() as u64, Instant::now());
        let request =
            requests::append(&format!("beside-{events}"), revision..revision + 1, EVENT_BYTES, &mut random);
        call(&mut small, Kind::Write, request).await?;
        took.push(sent.elapsed());
    }
    large.await??;
    let longest = took.iter().max().copied().unwrap_or_default();
    Ok(format!("{:.1?}; small ones beside it: {}, longest {longest:.0?}", begun.elapsed(), quantiles(&took)?))
}

/// Has clients ask for `time`, or until `next` has no request for a client and its turn.
async fn load(
    nodes: &Nodes,
    kind: Kind,
    clients: u64,
    time: Duration,
    next: impl Fn(u64, u64, &mut SmallRng) -> Option<Bytes> + Copy + 'static,
) -> anyhow::Result<String> {
    let connections = [nodes.connect(0).await?, nodes.connect(1).await?, nodes.connect(2).await?];
    let (begun, cpu, mut running) = (Instant::now(), nodes.cpu_time()?, JoinSet::new());
    for (client, mut connection) in (0..clients).zip(connections.into_iter().cycle()) {
        running.spawn_local(async move {
            let (mut random, mut took) = (SmallRng::seed_from_u64(client), Vec::new());
            while begun.elapsed() < time
                && let Some(request) = next(client, took.len() as u64, &mut random)
            {
                let sent = Instant::now();
                call(&mut connection, kind, request).await?;
                took.push(sent.elapsed());
            }
            anyhow::Ok(took)
        });
    }
    let mut took = Vec::new();
    while let Some(ended) = running.join_next().await {
        took.extend(ended??);
    }
    let rate = took.len() as f64 / begun.elapsed().as_secs_f64();
    let cpu = (nodes.cpu_time()? - cpu).as_secs_f64() * 1e6 / took.len() as f64;
    Ok(format!("{rate:.0} a second, {}, {cpu:.0} us of the nodes' CPU each", quantiles(&took)?))
}

async fn call(connection: &mut Connection, kind: Kind, request: Bytes) -> anyhow::Result<()> {
    if matches!(kind, Kind::Read) {
        return position(connection.unary(Rpc::Read, request).await?)?
            .map(drop)
            .context("an event is missing");
    }
    let mut tries = 0;
    let answer = loop {
        match connection.unary(Rpc::Append, request.clone()).await {
            Err(CallError::Status { code, .. }) if SAY_AGAIN.contains(&code) && tries < TRIES_MAX => {
                tries += 1
            }
            answer => break AppendResp::decode(answer?)?.result,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    ensure!(matches!(answer, Some(append_resp::Result::Success(_))), "an append is refused: {answer:?}");
    Ok(())
}

/// Of the event that an answer has; `None`: it says something else.
fn position(answer: Bytes) -> anyhow::Result<Option<u64>> {
    let Some(read_resp::Content::Event(read)) = ReadResp::decode(answer)?.content else { return Ok(None) };
    Ok(read.event.map(|event| event.commit_position))
}

fn quantiles(took: &[Duration]) -> anyhow::Result<String> {
    let mut latencies = Latencies::default();
    took.iter().for_each(|one| latencies.record(Kind::Read, *one));
    let of = latencies.of(Kind::Read).context("nothing was measured")?;
    Ok(format!("p50 {:.2} ms, p99 {:.2} ms", of.p50_us / 1000.0, of.p99_us / 1000.0))
}

async fn delay(nodes: &Nodes, time: Duration) -> anyhow::Result<String> {
    let (mut writer, mut reader) = (nodes.connect(0).await?, nodes.connect(1).await?);
    let mut events = reader.stream(Rpc::Read, requests::subscribe(AllOption::End(Empty {}))).await?;
    // Its confirmation.
    events.next().await?;
    let (begun, mut random, mut took) = (Instant::now(), SmallRng::seed_from_u64(0), Vec::new());
    while begun.elapsed() < time {
        let (revision, sent) = (took.len() as u64, Instant::now());
        let request = requests::append("followed", revision..revision + 1, EVENT_BYTES, &mut random);
        let seeing = async {
            while position(events.next().await?)?.is_none() {}
            Ok(sent.elapsed())
        };
        took.push(tokio::try_join!(call(&mut writer, Kind::Write, request), seeing)?.1);
    }
    quantiles(&took)
}

/// Events a second that one subscription gets from the first on.
async fn catch_up(nodes: &Nodes, time: Duration) -> anyhow::Result<f64> {
    let request = requests::subscribe(AllOption::Start(Empty {}));
    let (begun, mut seen) = (Instant::now(), 0);
    let mut events = nodes.connect(0).await?.stream(Rpc::Read, request).await?;
    // Its confirmation.
    events.next().await?;
    while begun.elapsed() < time
        && let Some(position) = position(events.next().await?)?
    {
        seen += 1;
        ensure!(position == seen, "event {position} came in the place of {seen}");
    }
    Ok(seen as f64 / begun.elapsed().as_secs_f64())
}
