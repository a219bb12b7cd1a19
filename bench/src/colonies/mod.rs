//! Processes of Colonies on three servers: how many are submitted, assigned and closed a second and at what cost, how soon an
//! executor that waits has one, and all that again in a colony that holds very many.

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
use crate::workload::Kind;
use postgres::Postgres;
use servers::{Caller, Servers};

const COLONY: &str = "bench";
/// The type of the executors that are measured for their rates, and of the processes that the colony is filled with.
const WORKER: &str = "worker";
const EACH_MAX: u32 = 1000;
const HEAD: &str = "| executors | submits/s | CPU us | assigns/s | CPU us | closes/s | CPU us |\n|---|---|---|---|---|---|---|";

#[derive(Debug, Args)]
pub struct Options {
    /// The `quorate` binary.
    #[arg(long)]
    quorate: PathBuf,
    /// Executors that work at the same time: a run for each number.
    #[arg(long, value_delimiter = ',', default_value = "1,8,16,64", value_parser = clap::value_parser!(u16).range(1..))]
    executors: Vec<u16>,
    /// Processes of a run, at most 1,000 for each executor.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    processes: u32,
    /// Executors that wait while single processes come: a run for each number.
    #[arg(long, value_delimiter = ',', default_value = "1,1000", value_parser = clap::value_parser!(u16).range(1..))]
    waiting: Vec<u16>,
    /// Processes that the colony is then filled with by an import, nine in ten of them closed; 0: no second round.
    #[arg(long, default_value_t = 1_000_000)]
    fill: usize,
    /// Colonies' own binary: rates and CPU are compared with its server's, and nothing else is measured.
    #[arg(long, requires = "postgres", conflicts_with_all = ["waiting", "fill"])]
    peer: Option<PathBuf>,
    /// The folder with PostgreSQL's programs, for that server.
    #[arg(long, requires = "peer")]
    postgres: Option<PathBuf>,
    /// Of that comparison.
    #[arg(long, default_value_t = 5, requires = "peer", value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Where data folders go.
    #[arg(long, default_value = "target/bench")]
    folder: PathBuf,
}

#[derive(Deserialize)]
struct Process {
    processid: String,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Submit,
    Assign,
    Close,
}

struct Executor {
    caller: Caller,
    /// The type of the processes that it submits.
    kind: String,
    runs: Vec<Process>,
}

fn spec(kind: &str) -> Value {
    let conditions = json!({ "colonyname": COLONY, "executortype": kind });
    json!({ "funcname": "echo", "args": ["hello"], "maxexectime": 600, "maxretries": 3, "conditions": conditions })
}

impl Executor {
    async fn call(mut self, call: Call, times: u32) -> anyhow::Result<Self> {
        for time in 0..times {
            match call {
                Call::Submit => {
                    // No two alike, nor are their signatures.
                    let mut spec = spec(&self.kind);
                    spec["args"][0] = time.to_string().into();
                    self.caller.tell("submitfuncspecmsg", json!({ "spec": spec })).await?
                }
                Call::Assign => {
                    let message = json!({ "colonyname": COLONY, "timeout": 600 });
                    self.runs.push(self.caller.ask("assignprocessmsg", message).await?);
                }
                Call::Close => {
                    let id = self.runs.pop().context("it runs nothing")?.processid;
                    self.caller
                        .tell("closesuccessfulmsg", json!({ "processid": id, "out": ["hello"] }))
                        .await?;
                }
            }
        }
        Ok(self)
    }
}

struct Bench {
    servers: Servers,
    /// Owns the servers and the colony.
    owner: PrivateKey,
    executors: usize,
    /// Processes that have to be closed by now.
    closed: u64,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let folder = options.folder.join(format!("colonies-{}", std::process::id()));
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        if let (Some(peer), Some(postgres)) = (&options.peer, &options.postgres) {
            return compare(options, peer, postgres, &folder).await;
        }
        let mut bench = Bench::start(&options.quorate, &folder, None).await?;
        bench.round(options).await?;
        if options.fill > 0 {
            bench.fill(options.fill).await?;
            bench.round(options).await?;
        }
        anyhow::Ok(())
    })?;
    Ok(std::fs::remove_dir_all(&folder)?)
}

/// Both servers in turn, each time on new data.
async fn compare(options: &Options, peer: &Path, postgres: &Path, folder: &Path) -> anyhow::Result<()> {
    for &count in &options.executors {
        println!("{HEAD}");
        let mut ratios = [Vec::new(), Vec::new()];
        for round in 0..options.rounds {
            let folder = folder.join(format!("{count}-{round}"));
            let ours = Bench::start(&options.quorate, &folder.join("ours"), None)
                .await?
                .rates(count.into(), options.processes, ", Quorate")
                .await?;
            let database = Postgres::start(postgres, &folder.join("postgres"))?;
            let theirs = Bench::start(peer, &folder, Some(database))
                .await?
                .rates(count.into(), options.processes, ", Colonies")
                .await?;
            ratios[0].push(theirs[0] / ours[0]);
            ratios[1].push((theirs[1] + theirs[2]) / (ours[1] + ours[2]));
        }
        let [submit, work] = ratios.map(crate::compare::median);
        println!(
            "\nMedians: 1/{submit:.1} of the CPU for a submit, 1/{work:.1} for an assign with its close."
        );
    }
    Ok(())
}

impl Bench {
    async fn start(program: &Path, folder: &Path, database: Option<Postgres>) -> anyhow::Result<Self> {
        let owner = PrivateKey::generate()?;
        let colony = json!({ "colony": { "name": COLONY, "colonyid": hex::encode(owner.identity()) } });
        let servers = Servers::start(program, folder, &owner, database).await?;
        let bench = Self { servers, owner, executors: 0, closed: 0 };
        bench.owner().await?.tell("addcolonymsg", colony).await?;
        Ok(bench)
    }

    async fn owner(&self) -> anyhow::Result<Caller> {
        self.servers.caller(0, self.owner.clone()).await
    }

    async fn executor(&mut self, kind: &str) -> anyhow::Result<Executor> {
        let (key, name, mut owner) = (PrivateKey::generate()?, format!("e{}", self.executors), self.owner().await?);
        self.executors += 1;
        let id = hex::encode(key.identity());
        let told =
            json!({ "colonyname": COLONY, "executorname": name, "executorid": id, "executortype": kind });
        owner.tell("addexecutormsg", json!({ "executor": told })).await?;
        owner.tell("approveexecutormsg", told).await?;
        Ok(Executor {
            caller: self.servers.caller(self.executors, key).await?,
            kind: kind.to_owned(),
            runs: Vec::new(),
        })
    }

    async fn round(&mut self, options: &Options) -> anyhow::Result<()> {
        println!("{HEAD}");
        for &count in &options.executors {
            self.rates(count.into(), options.processes, "").await?;
        }
        for &count in &options.waiting {
            self.wakes(count, options.processes.min(EACH_MAX)).await?;
        }
        let all: Statistics = self.owner().await?.ask("getstatisticsmsg", json!({})).await?;
        let (closed, waiting) = (all.successfulprocesses, all.waitingprocesses);
        // A colony keeps no more than a million.
        ensure!(
            (self.closed.min(1_000_000)..=self.closed).contains(&closed),
            "{closed} are closed, not {}",
            self.closed
        );
        let [memory, disk] = self.servers.footprint_mib()?;
        println!(
            "{closed} closed, {waiting} waiting: a server has {memory} MiB of memory, {disk} MiB of disk\n"
        );
        Ok(())
    }

    /// All submit, then all take, then all close. Returns the CPU of all servers for one such call, in microseconds.
    async fn rates(&mut self, count: u32, processes: u32, of: &str) -> anyhow::Result<Vec<f64>> {
        let (each, mut costs) = (processes.div_ceil(count).min(EACH_MAX), Vec::new());
        let mut executors = Vec::new();
        for _ in 0..count {
            executors.push(self.executor(WORKER).await?);
        }
        let (calls, mut row) = (count * each, format!("| {count}{of} |"));
        for call in [Call::Submit, Call::Assign, Call::Close] {
            let (cpu, start) = (self.servers.cpu_time()?, Instant::now());
            let tasks: JoinSet<_> = executors.into_iter().map(|executor| executor.call(call, each)).collect();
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

    /// From before a submit is signed until one of those who wait has read its process.
    async fn wakes(&mut self, count: u16, processes: u32) -> anyhow::Result<()> {
        let (kind, mut waiting) = (format!("sleeper{}", self.executors), JoinSet::new());
        let wait =
            async |executor: Executor| anyhow::Ok((executor.call(Call::Assign, 1).await?, Instant::now()));
        for _ in 0..count {
            waiting.spawn(wait(self.executor(&kind).await?));
        }
        let (mut submitter, mut latencies) = (self.executor(&kind).await?, Latencies::default());
        for _ in 0..processes {
            // So that the one who was woken last waits again.
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            let start = Instant::now();
            submitter = submitter.call(Call::Submit, 1).await?;
            let (woken, at) = waiting.join_next().await.context("nobody waits")???;
            latencies.record(Kind::Write, at - start);
            waiting.spawn(wait(woken.call(Call::Close, 1).await?));
        }
        self.closed += u64::from(processes);
        let took = latencies.of(Kind::Write).context("nobody was woken")?;
        println!(
            "from a submit to one of {count} that wait: p50 {:.0} us, p99 {:.0} us",
            took.p50_us, took.p99_us
        );
        Ok(())
    }

    /// Without ids of their own, they lie in the tables as those that were submitted here.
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
            owner.tell("importmsg", message).await?;
        }
        self.closed += (processes - processes / 10) as u64;
        println!("{processes} processes imported in {:.0?}\n", start.elapsed());
        Ok(())
    }
}
