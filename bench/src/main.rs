//! `quorate-bench`: a load generator for etcd-compatible endpoints, and benchmarks that compare Quorate with
//! etcd.

#![forbid(unsafe_code)]

mod client;
mod cluster;
mod colonies;
mod compare;
mod fanout;
mod isolation;
mod keep_alives;
mod latency;
mod leases;
mod load;
mod soak;
mod streams;
mod usage;
mod workload;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use serde_json::json;

use crate::cluster::SystemUnderTest;
use crate::compare::{BenchPart, BenchScale};
use crate::load::{LoadSpec, Pace, RunLength};
use crate::soak::{SoakOutput, SoakParams};
use crate::workload::{KeyOrder, Operation, RequestKind, Workload};

#[derive(Debug, Parser)]
#[command(about = "Generate load on etcd-compatible endpoints, and compare Quorate with etcd")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a load against existing endpoints, and print the results.
    Run(RunOptions),
    /// Benchmark three-member clusters of Quorate and etcd in turn, and print a table of ratios.
    Compare(CompareOptions),
    /// Start three Colonies servers, and have executors submit, assign and close processes.
    Colonies(colonies::ColoniesBenchOptions),
    /// Run a long soak test on three members, and plot latency, memory and disk use.
    Soak(SoakOptions),
    /// Grant many leases, keep them alive under load, and let them expire.
    Leases(LeasesOptions),
    /// Start three Event Store nodes, and measure appends, reads, subscriptions and restarts.
    Streams(streams::StreamsBenchOptions),
    /// Apply the worst input of each command in this process, and print how long it delays a put.
    Isolation(isolation::IsolationOptions),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum WorkloadKind {
    Put,
    Get,
    Range,
    Mixed,
    /// Write each key once, in transactions of 100 puts.
    Fill,
    /// Run one writer, with watchers of all keys on each endpoint.
    Watch,
}

#[derive(Debug, Args)]
struct RunOptions {
    workload: WorkloadKind,
    /// Comma-separated endpoints, as host:port.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Number of connections; defaults to the number of clients, up to 64.
    #[arg(long)]
    connections: Option<usize>,
    #[arg(long, default_value_t = 1)]
    threads: usize,
    /// Requests per second in an open loop; without it, each client waits for its response (closed loop).
    #[arg(long)]
    rate: Option<f64>,
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    #[arg(long, default_value_t = 1.0)]
    warm_up_seconds: f64,
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    /// Use keys in ascending order instead of at random.
    #[arg(long)]
    sequential: bool,
    #[arg(long, default_value_t = 256)]
    value_size_bytes: usize,
    #[arg(long)]
    serializable: bool,
    /// Maximum number of keys per range response; each prefix has 100 keys.
    #[arg(long, default_value_t = 100)]
    limit: u32,
    /// Percentage of gets in the mixed workload.
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u8).range(0..=100))]
    read_percent: u8,
    /// Number of watchers per endpoint, for the watch workload.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    watchers: u32,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Comma-separated PIDs of the server processes whose CPU time is summed.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct CompareOptions {
    /// Path to the `quorate` binary.
    #[arg(long)]
    quorate: PathBuf,
    /// Path to an `etcd` binary; may be repeated.
    #[arg(long, required_unless_present = "base")]
    etcd: Vec<PathBuf>,
    /// Path to another `quorate` binary; may be repeated.
    #[arg(long)]
    base: Vec<PathBuf>,
    /// Use 1,000,000 keys, 10 s per measurement and 5 rounds.
    #[arg(long, conflicts_with = "quick")]
    full: bool,
    /// Use 20,000 keys, 1.5 s per measurement and 3 rounds; this is the default.
    #[arg(long)]
    quick: bool,
    #[arg(long)]
    rounds: Option<u64>,
    /// Number of keys; overrides --quick and --full.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: Option<u64>,
    /// Seconds per measurement; overrides --quick and --full. The warm-up takes an additional fifth of this
    /// time.
    #[arg(long)]
    seconds: Option<f64>,
    /// Directory for the data directories during the comparison.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
    /// Write the results as JSON to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Write an SVG plot of the ratios to this file.
    #[arg(long)]
    plot: Option<PathBuf>,
    /// Run only these comma-separated parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<BenchPart>,
}

#[derive(Debug, Args)]
struct SoakOptions {
    /// Path to the `quorate` binary.
    #[arg(long)]
    quorate: PathBuf,
    #[arg(long, default_value_t = 60.0)]
    minutes: f64,
    /// Requests per second, in an open loop.
    #[arg(long, default_value_t = 500.0)]
    rate: f64,
    /// Percentage of gets.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(1..=99))]
    read_percent: u8,
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    #[arg(long, default_value_t = 256)]
    value_size_bytes: usize,
    /// Number of revisions to retain; older ones are compacted every five minutes.
    #[arg(long, default_value_t = 10_000)]
    revisions: u64,
    /// Seconds covered by each row of the results.
    #[arg(long, default_value_t = 30.0)]
    window_seconds: f64,
    /// Directory for the data directories, the CSV file and the plot.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
struct LeasesOptions {
    /// Path to the `quorate` binary.
    #[arg(long)]
    quorate: PathBuf,
    /// Path to an `etcd` binary to run the same benchmark with.
    #[arg(long)]
    etcd: Option<PathBuf>,
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    leases: u64,
    /// Lease TTL in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(i64).range(2..=3600))]
    ttl: i64,
    /// Attach a key to every Nth lease, so that its expiry can be observed.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    key_of_each: u64,
    /// Directory for the data directories.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().command {
        Command::Run(options) => run(&options),
        Command::Compare(options) => compare(options),
        Command::Colonies(options) => colonies::run(&options),
        Command::Soak(options) => soak(options),
        Command::Leases(options) => leases(options),
        Command::Streams(options) => streams::run(&options),
        Command::Isolation(options) => isolation::run(&options),
    }
}

fn run(options: &RunOptions) -> anyhow::Result<()> {
    anyhow::ensure!(
        options.rate.is_none_or(|rate| rate > 0.0 && rate <= 1e9),
        "--rate must be greater than 0 and at most 1e9"
    );
    anyhow::ensure!((1..=1_000_000_000).contains(&options.keys), "--keys: 1 to 1,000,000,000");
    anyhow::ensure!(options.value_size_bytes <= 1 << 20, "--value-size-bytes: at most 1 MiB");
    let serializable = options.serializable;
    let (operation, order) = match options.workload {
        WorkloadKind::Put => (Operation::Put, KeyOrder::Random),
        WorkloadKind::Get => (Operation::Get { serializable }, KeyOrder::Random),
        WorkloadKind::Range => {
            (Operation::PrefixRange { limit: options.limit, serializable }, KeyOrder::Random)
        }
        WorkloadKind::Mixed => {
            (Operation::Mixed { read_percent: options.read_percent, serializable }, KeyOrder::Random)
        }
        WorkloadKind::Fill => (Operation::Fill, KeyOrder::Sequential),
        WorkloadKind::Watch => return watch(options),
    };
    let order = if options.sequential { KeyOrder::Sequential } else { order };
    let workload = Workload::new(operation, order, options.keys, options.value_size_bytes, options.seed);
    let is_fill = matches!(options.workload, WorkloadKind::Fill);
    let load = LoadSpec {
        clients: options.clients,
        connections: options.connections.unwrap_or(options.clients.min(64)),
        threads: options.threads,
        pace: options.rate.map_or(Pace::Closed, |requests_per_second| Pace::Open { requests_per_second }),
        warm_up: if is_fill { Duration::ZERO } else { Duration::try_from_secs_f64(options.warm_up_seconds)? },
        length: if is_fill {
            RunLength::Requests(options.keys.div_ceil(workload::FILL_BATCH))
        } else {
            RunLength::Elapsed(Duration::try_from_secs_f64(options.seconds)?)
        },
    };
    let cpu = || options.pids.iter().copied().map(usage::cpu_time).sum::<anyhow::Result<Duration>>();
    let own_pid = std::process::id();
    let probe = || Ok::<_, anyhow::Error>((cpu()?, usage::cpu_time(own_pid)?));
    let (outcome, before, after) = load::run(&load, &options.endpoints, &workload, probe)?;
    let (before, after) = (before?, after?);
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^53 responses")]
    let per_response_us = |time: Duration| time.as_secs_f64() * 1e6 / outcome.responses.max(1) as f64;
    let (reads, writes) = (
        outcome.latencies.quantiles_of(RequestKind::Read),
        outcome.latencies.quantiles_of(RequestKind::Write),
    );
    let server_cpu_us = (!options.pids.is_empty()).then(|| per_response_us(after.0.saturating_sub(before.0)));
    let client_cpu_us = per_response_us(after.1.saturating_sub(before.1));
    if options.json {
        let report = json!({
            "responses": outcome.responses, "errors": outcome.errors, "unfinished": outcome.unfinished,
            "first_error": outcome.first_error, "seconds": outcome.elapsed.as_secs_f64(),
            "per_second": outcome.rate(), "reads": reads, "writes": writes,
            "server_cpu_us": server_cpu_us, "client_cpu_us": client_cpu_us,
        });
        println!("{report:#}");
    } else {
        println!(
            "{:.0} responses per second, {} in {:.2?}",
            outcome.rate(),
            outcome.responses,
            outcome.elapsed
        );
        for (name, quantiles) in [("reads", reads), ("writes", writes)] {
            let Some(percentiles) = quantiles else { continue };
            println!(
                "{name}: p50 {:.0} us, p90 {:.0} us, p99 {:.0} us, max {:.0} us",
                percentiles.p50_us, percentiles.p90_us, percentiles.p99_us, percentiles.max_us
            );
        }
        if let Some(server_cpu_us) = server_cpu_us {
            println!("server CPU: {server_cpu_us:.1} us per request");
        }
        println!("client CPU: {client_cpu_us:.1} us per request");
    }
    let failed = outcome.errors + outcome.unfinished;
    let first = outcome.first_error.unwrap_or_default();
    anyhow::ensure!(
        failed == 0,
        "{} errors, {} unfinished requests {first}",
        outcome.errors,
        outcome.unfinished
    );
    Ok(())
}

fn watch(options: &RunOptions) -> anyhow::Result<()> {
    anyhow::ensure!(
        options.rate.is_none() && options.clients == 1,
        "the watch workload uses one closed-loop writer; omit --rate and --clients"
    );
    let workload =
        Workload::new(Operation::Put, KeyOrder::Random, options.keys, options.value_size_bytes, options.seed);
    let cpu = || options.pids.iter().copied().map(usage::cpu_time).sum::<anyhow::Result<Duration>>();
    let time = Duration::try_from_secs_f64(options.seconds)?;
    let watchers = usize::try_from(options.watchers)?;
    let delivered = fanout::run(&options.endpoints, watchers, &workload, (time, Duration::ZERO), cpu)?;
    let spent = delivered.after?.saturating_sub(delivered.before?);
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^53")]
    let (puts, events) = (delivered.puts as f64, delivered.events as f64);
    let seconds = delivered.elapsed.as_secs_f64();
    let server_cpu_us = (!options.pids.is_empty()).then(|| spent.as_secs_f64() * 1e6 / events.max(1.0));
    if options.json {
        let report = json!({
            "puts": delivered.puts, "events": delivered.events, "seconds": seconds,
            "puts_per_second": puts / seconds, "events_per_second": events / seconds,
            "server_cpu_us": server_cpu_us,
        });
        println!("{report:#}");
        return Ok(());
    }
    println!("{:.0} puts and {:.0} events per second, in {seconds:.2} s", puts / seconds, events / seconds);
    if let Some(server_cpu_us) = server_cpu_us {
        println!("server CPU: {server_cpu_us:.1} us per event");
    }
    Ok(())
}

fn compare(options: CompareOptions) -> anyhow::Result<()> {
    let mut scale = if options.full { BenchScale::FULL } else { BenchScale::QUICK };
    scale.rounds = options.rounds.unwrap_or(scale.rounds);
    anyhow::ensure!(scale.rounds > 0, "--rounds: at least 1");
    scale.keys = options.keys.unwrap_or(scale.keys);
    if let Some(seconds) = options.seconds {
        anyhow::ensure!((0.1..=3600.0).contains(&seconds), "--seconds: 0.1 to 3600");
        scale.measurement_time = Duration::from_secs_f64(seconds);
        scale.warm_up = scale.measurement_time / 5;
    }
    let dir = std::path::absolute(options.dir.join(format!("compare-{}", std::process::id())))?;
    let programs =
        compare::ComparedBinaries { quorate: options.quorate, etcds: options.etcd, bases: options.base };
    let is_selected = |part: &BenchPart| {
        options.only.contains(part) || (options.only.is_empty() && *part != BenchPart::SystemCalls)
    };
    let parts: Vec<BenchPart> = BenchPart::value_variants().iter().copied().filter(is_selected).collect();
    let result = compare::compare(programs, &dir, scale, &parts);
    if result.is_ok() {
        std::fs::remove_dir_all(&dir)?;
    } else {
        eprintln!("the members' data and logs remain in {}", dir.display());
    }
    let report = result?;
    print!("{}", report.table());
    if let Some(path) = options.json {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)?;
    }
    options.plot.map_or(Ok(()), |path| report.plot(&path))
}

fn soak(options: SoakOptions) -> anyhow::Result<()> {
    anyhow::ensure!(options.rate >= 1.0 && options.rate <= 1e6, "--rate: 1 to 1e6");
    anyhow::ensure!((1..=1_000_000_000).contains(&options.keys), "--keys: 1 to 1,000,000,000");
    anyhow::ensure!(options.value_size_bytes <= 1 << 20, "--value-size-bytes: at most 1 MiB");
    anyhow::ensure!(options.window_seconds >= 1.0, "--window-seconds: at least 1");
    let dir = std::path::absolute(options.dir.join(format!("soak-{}", std::process::id())))?;
    let system = SystemUnderTest {
        name: "quorate",
        program: options.quorate,
        leading_args: vec![
            "server".to_owned(),
            "--auto-compaction-mode=revision".to_owned(),
            format!("--auto-compaction-retention={}", options.revisions),
        ],
    };
    let params = SoakParams {
        requests_per_second: options.rate,
        read_percent: options.read_percent,
        keys: options.keys,
        value_size_bytes: options.value_size_bytes,
        duration: Duration::try_from_secs_f64(options.minutes * 60.0)?,
        window: Duration::try_from_secs_f64(options.window_seconds)?,
    };
    std::fs::create_dir_all(&options.dir)?;
    let output = SoakOutput { csv: options.dir.join("soak.csv"), plot: options.dir.join("soak.svg") };
    let rows = soak::soak(&system, &dir, &params, &output)?;
    std::fs::remove_dir_all(&dir)?;
    println!("{} windows; {} and {}", rows.len(), output.csv.display(), output.plot.display());
    Ok(())
}

fn leases(options: LeasesOptions) -> anyhow::Result<()> {
    let dir = std::path::absolute(options.dir.join(format!("leases-{}", std::process::id())))?;
    let params = leases::LeaseBenchParams {
        leases: options.leases,
        ttl_seconds: options.ttl,
        key_of_each: options.key_of_each,
    };
    let quorate = SystemUnderTest {
        name: "quorate",
        program: options.quorate,
        leading_args: vec!["server".to_owned()],
    };
    let etcd =
        options.etcd.map(|program| SystemUnderTest { name: "etcd", program, leading_args: Vec::new() });
    for system in [Some(quorate), etcd].into_iter().flatten() {
        let results = leases::run(&system, &dir.join(system.name), &params)?;
        println!("{}: {} leases of {} s", system.name, options.leases, options.ttl);
        results.iter().for_each(|(params, unit, value)| println!("  {params}: {value:.1} {unit}"));
    }
    std::fs::remove_dir_all(&dir)?;
    Ok(())
}
