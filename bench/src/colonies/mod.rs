//! Benchmarks Colonies on three servers: the throughput and CPU cost of submitting, assigning and closing
//! processes, and the latency until a waiting executor is assigned one. All measurements are then repeated in
//! a colony with very many processes.

mod postgres;
mod servers;

use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use clap::Args;
use quorate_colonies_wire::import::RECORDS_MAX;
use quorate_colonies_wire::objects::{Statistics, state};
use quorate_colonies_wire::{PrivateKey, format_time};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::latency::Latencies;
use crate::workload::RequestKind;
use postgres::Postgres;
use servers::{ColoniesServers, SignedClient};

const COLONY: &str = "bench";
/// The executor type used for the throughput runs, and for the processes that the colony is filled with.
const WORKER: &str = "worker";
const PROCESSES_PER_EXECUTOR_MAX: u32 = 1000;
const TABLE_HEADER: &str = "| executors | submits/s | CPU us | assigns/s | CPU us | closes/s | CPU us |\n|---|---|---|---|---|---|---|";

#[derive(Debug, Args)]
pub struct ColoniesBenchOptions {
    /// Path to the `quorate` binary.
    #[arg(long)]
    quorate: PathBuf,
    /// Numbers of concurrent executors, comma-separated; one run each.
    #[arg(long, value_delimiter = ',', default_value = "1,8,16,64", value_parser = clap::value_parser!(u16).range(1..))]
    executors: Vec<u16>,
    /// Number of processes per run, limited to 1,000 per executor.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    processes: u32,
    /// Numbers of waiting executors for the assignment latency runs, comma-separated; one run each.
    #[arg(long, value_delimiter = ',', default_value = "1,1000", value_parser = clap::value_parser!(u16).range(1..))]
    waiting: Vec<u16>,
    /// Number of processes to import before the second round, 90 percent of them closed; 0 skips that round.
    #[arg(long, default_value_t = 1_000_000)]
    fill: usize,
    /// Path to the original Colonies binary; compares throughput and CPU with its server, and measures
    /// nothing else.
    #[arg(long, requires = "postgres", conflicts_with_all = ["waiting", "fill"])]
    peer: Option<PathBuf>,
    /// Directory with the PostgreSQL binaries for that server.
    #[arg(long, requires = "peer")]
    postgres: Option<PathBuf>,
    /// Number of rounds of that comparison.
    #[arg(long, default_value_t = 5, requires = "peer", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Directory in which the data directories are created.
    #[arg(long, default_value = "target/bench")]
    dir: PathBuf,
}

#[derive(Deserialize)]
struct AssignedProcess {
    processid: String,
}

#[derive(Clone, Copy, Debug)]
enum BenchCall {
    Submit,
    Assign,
    Close,
}

/// A registered executor, with the processes that it has been assigned and has not closed yet.
struct BenchExecutor {
    caller: SignedClient,
    /// The executor type of the processes that it submits.
    executor_type: String,
    running: Vec<AssignedProcess>,
}

fn spec(kind: &str) -> Value {
    let conditions = json!({ "colonyname": COLONY, "executortype": kind });
    json!({ "funcname": "echo", "args": ["hello"], "maxexectime": 600, "maxretries": 3, "conditions": conditions })
}

impl BenchExecutor {
    async fn call(mut self, call: BenchCall, times: u32) -> anyhow::Result<Self> {
        for time in 0..times {
            match call {
                BenchCall::Submit => {
                    // Make each request unique, so that the signatures differ too.
                    let mut spec = spec(&self.executor_type);
                    spec["args"][0] = time.to_string().into();
                    self.caller.send("submitfuncspecmsg", json!({ "spec": spec })).await?
                }
                BenchCall::Assign => {
                    let message = json!({ "colonyname": COLONY, "timeout": 600 });
                    self.running.push(self.caller.request("assignprocessmsg", message).await?);
                }
                BenchCall::Close => {
                    let id = self.running.pop().context("the executor has no running process")?.processid;
                    self.caller
                        .send("closesuccessfulmsg", json!({ "processid": id, "out": ["hello"] }))
                        .await?;
                }
            }
        }
        Ok(self)
    }
}

/// A running benchmark: the servers, and the counts of what has been created on them.
struct ColoniesBench {
    servers: ColoniesServers,
    /// The key that owns the servers and the colony.
    owner: PrivateKey,
    executors: usize,
    /// The number of processes that must have been closed so far.
    closed: u64,
}

pub fn run(options: &ColoniesBenchOptions) -> anyhow::Result<()> {
    let dir = options.dir.join(format!("colonies-{}", std::process::id()));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        if let (Some(peer), Some(postgres)) = (&options.peer, &options.postgres) {
            return compare_with_original(options, peer, postgres, &dir).await;
        }
        let mut bench = ColoniesBench::start(&options.quorate, &dir, None).await?;
        bench.run_round(options).await?;
        if options.fill > 0 {
            bench.fill(options.fill).await?;
            bench.run_round(options).await?;
        }
        anyhow::Ok(())
    })?;
    Ok(std::fs::remove_dir_all(&dir)?)
}

/// Runs both servers alternately, each time with fresh data.
async fn compare_with_original(
    options: &ColoniesBenchOptions,
    peer: &Path,
    postgres: &Path,
    dir: &Path,
) -> anyhow::Result<()> {
    for &count in &options.executors {
        println!("{TABLE_HEADER}");
        let mut ratios = [Vec::new(), Vec::new()];
        for round in 0..options.rounds {
            let dir = dir.join(format!("{count}-{round}"));
            let quorate_costs = ColoniesBench::start(&options.quorate, &dir.join("ours"), None)
                .await?
                .measure_throughput(count.into(), options.processes, ", Quorate")
                .await?;
            let database = Postgres::start(postgres, &dir.join("postgres"))?;
            let colonies_costs = ColoniesBench::start(peer, &dir, Some(database))
                .await?
                .measure_throughput(count.into(), options.processes, ", Colonies")
                .await?;
            ratios[0].push(colonies_costs[0] / quorate_costs[0]);
            ratios[1].push((colonies_costs[1] + colonies_costs[2]) / (quorate_costs[1] + quorate_costs[2]));
        }
        let [submit, work] = ratios.map(crate::compare::median);
        println!(
            "\nMedians: 1/{submit:.1} of the CPU for a submit, 1/{work:.1} for an assign with its close."
        );
    }
    Ok(())
}

impl ColoniesBench {
    async fn start(program: &Path, dir: &Path, database: Option<Postgres>) -> anyhow::Result<Self> {
        let owner = PrivateKey::generate()?;
        let colony = json!({ "colony": { "name": COLONY, "colonyid": hex::encode(owner.identity()) } });
        let servers = ColoniesServers::start(program, dir, &owner, database).await?;
        let bench = Self { servers, owner, executors: 0, closed: 0 };
        bench.owner().await?.send("addcolonymsg", colony).await?;
        Ok(bench)
    }

    async fn owner(&self) -> anyhow::Result<SignedClient> {
        self.servers.connect(0, self.owner.clone()).await
    }

    async fn register_executor(&mut self, kind: &str) -> anyhow::Result<BenchExecutor> {
        let (key, name, mut owner) =
            (PrivateKey::generate()?, format!("e{}", self.executors), self.owner().await?);
        self.executors += 1;
        let id = hex::encode(key.identity());
        let registration =
            json!({ "colonyname": COLONY, "executorname": name, "executorid": id, "executortype": kind });
        owner.send("addexecutormsg", json!({ "executor": registration })).await?;
        owner.send("approveexecutormsg", registration).await?;
        Ok(BenchExecutor {
            caller: self.servers.connect(self.executors, key).await?,
            executor_type: kind.to_owned(),
            running: Vec::new(),
        })
    }

    async fn run_round(&mut self, options: &ColoniesBenchOptions) -> anyhow::Result<()> {
        println!("{TABLE_HEADER}");
        for &count in &options.executors {
            self.measure_throughput(count.into(), options.processes, "").await?;
        }
        for &count in &options.waiting {
            self.measure_assignment_latency(count, options.processes.min(PROCESSES_PER_EXECUTOR_MAX)).await?;
        }
        let all: Statistics = self.owner().await?.request("getstatisticsmsg", json!({})).await?;
        let (closed, waiting) = (all.successfulprocesses, all.waitingprocesses);
        // A colony retains at most one million closed processes.
        ensure!(
            (self.closed.min(1_000_000)..=self.closed).contains(&closed),
            "{closed} processes are closed, but expected {}",
            self.closed
        );
        let [memory, disk] = self.servers.footprint_mib()?;
        println!(
            "{closed} closed, {waiting} waiting: each server uses {memory} MiB of memory, {disk} MiB of \
             disk\n"
        );
        Ok(())
    }

    /// Has all executors submit, then assign, then close their processes. Returns the total server CPU time
    /// per call for each phase, in microseconds.
    async fn measure_throughput(
        &mut self,
        count: u32,
        processes: u32,
        label: &str,
    ) -> anyhow::Result<Vec<f64>> {
        let (calls_per_executor, mut costs) =
            (processes.div_ceil(count).min(PROCESSES_PER_EXECUTOR_MAX), Vec::new());
        let mut executors = Vec::new();
        for _ in 0..count {
            executors.push(self.register_executor(WORKER).await?);
        }
        let (calls, mut row) = (count * calls_per_executor, format!("| {count}{label} |"));
        for call in [BenchCall::Submit, BenchCall::Assign, BenchCall::Close] {
            let (cpu, start) = (self.servers.cpu_time()?, Instant::now());
            let tasks: JoinSet<_> =
                executors.into_iter().map(|executor| executor.call(call, calls_per_executor)).collect();
            executors = tasks.join_all().await.into_iter().collect::<Result<_, _>>()?;
            let rate = f64::from(calls) / start.elapsed().as_secs_f64();
            let cost = self.servers.cpu_time()?.saturating_sub(cpu).as_secs_f64() * 1e6 / f64::from(calls);
            row += &format!(" {rate:.0} | {cost:.0} |");
            costs.push(cost);
        }
        self.closed += u64::from(calls);
        println!("{row}");
        Ok(costs)
    }

    /// Measures the latency from signing a submit until a waiting executor has received the process.
    async fn measure_assignment_latency(&mut self, count: u16, processes: u32) -> anyhow::Result<()> {
        let (kind, mut waiting) = (format!("sleeper{}", self.executors), JoinSet::new());
        let wait = async |executor: BenchExecutor| {
            anyhow::Ok((executor.call(BenchCall::Assign, 1).await?, Instant::now()))
        };
        for _ in 0..count {
            waiting.spawn(wait(self.register_executor(&kind).await?));
        }
        let (mut submitter, mut latencies) = (self.register_executor(&kind).await?, Latencies::default());
        for _ in 0..processes {
            // Give the executor that was woken last time to start waiting again.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            let start = Instant::now();
            submitter = submitter.call(BenchCall::Submit, 1).await?;
            let (woken, assigned_at) = waiting.join_next().await.context("no executor is waiting")???;
            latencies.record(RequestKind::Write, assigned_at - start);
            waiting.spawn(wait(woken.call(BenchCall::Close, 1).await?));
        }
        self.closed += u64::from(processes);
        let quantiles = latencies.quantiles_of(RequestKind::Write).context("no executor was woken")?;
        println!(
            "latency from submit to assignment with {count} waiting executors: p50 {:.0} us, p99 {:.0} us",
            quantiles.p50_us, quantiles.p99_us
        );
        Ok(())
    }

    /// Imports `processes` processes. They have no IDs of their own, so they are stored like processes that
    /// were submitted here.
    async fn fill(&mut self, processes: usize) -> anyhow::Result<()> {
        let (mut owner, start) = (self.owner().await?, Instant::now());
        for after in (0..processes).step_by(RECORDS_MAX) {
            let now = format_time(SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos().try_into()?);
            let waiting = json!({ "spec": spec(WORKER), "initiatorname": "e0", "submissiontime": now });
            let mut closed = waiting.clone();
            (closed["state"], closed["out"]) = (json!(state::SUCCESS), json!(["hello"]));
            (closed["starttime"], closed["endtime"]) = (json!(now), json!(now));
            let record = |number: usize| {
                let process = if number % 10 == 9 { &waiting } else { &closed };
                json!({ "process": { "process": process, "executorname": "e0" } })
            };
            let mut message = json!({ "source": "bench", "after": after });
            message["records"] = (after..processes.min(after + RECORDS_MAX)).map(record).collect();
            owner.send("importmsg", message).await?;
        }
        self.closed += (processes - processes / 10) as u64;
        println!("{processes} processes imported in {:.0?}\n", start.elapsed());
        Ok(())
    }
}
