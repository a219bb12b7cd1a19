//! The measurements taken on one system in one round.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use super::report::{BetterDirection, RoundResults};
use super::{BenchScale, VALUE_SIZE_BYTES, ensure_successful, fill};
use crate::cluster::{BenchCluster, StopMethod, SystemUnderTest};
use crate::load::{self, LoadResult, LoadSpec, Pace, RunLength};
use crate::workload::{KeyOrder, Operation, RequestKind, Workload};
use crate::{fanout, keep_alives, usage};

/// The maximum number of connections. With 640 clients, ten share a connection, as in etcd's published
/// benchmarks.
const CONNECTIONS_MAX: usize = 64;
/// The number of clients in an open loop, large enough that no request waits for a free client.
const OPEN_CLIENTS: usize = 256;
/// The pause after filling, which lets delayed flushes reach the disk.
const SETTLE: Duration = Duration::from_secs(1);

/// The parts of the comparison, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum BenchPart {
    /// CPU and disk use of an empty cluster.
    Idle,
    /// Memory and disk use with all keys stored.
    Footprint,
    Puts,
    Gets,
    Ranges,
    /// Reads of the first key with the total count, concurrent with puts.
    Count,
    KeepAlives,
    Watches,
    /// System calls per operation; runs only on request, and requires `perf` with access to tracepoints.
    SystemCalls,
    Restarts,
    /// Latency at 800 puts per second: undisturbed, during a list, a compaction and a snapshot, and while a
    /// member restarts or joins.
    Steady,
}

/// The cluster and results of the system being measured.
pub(super) struct SystemRun {
    pub cluster: BenchCluster,
    pub scale: BenchScale,
    pub results: RoundResults,
    seed: u64,
}

pub(super) fn measure(
    system: &SystemUnderTest,
    dir: &Path,
    scale: BenchScale,
    seed: u64,
    parts: &[BenchPart],
) -> anyhow::Result<RoundResults> {
    let mut system_run = SystemRun {
        cluster: BenchCluster::start(system, dir)?,
        scale,
        results: RoundResults::default(),
        seed,
    };
    let mut is_filled = false;
    for &part in parts {
        if part != BenchPart::Idle && !std::mem::replace(&mut is_filled, true) {
            fill(&system_run.cluster, scale.keys, VALUE_SIZE_BYTES, seed)?;
            std::thread::sleep(SETTLE);
        }
        system_run.measure_part(part).with_context(|| format!("{part:?}"))?;
    }
    Ok(system_run.results)
}

impl SystemRun {
    fn measure_part(&mut self, part: BenchPart) -> anyhow::Result<()> {
        let all = self.cluster.endpoints()?;
        let get = |serializable| Operation::Get { serializable };
        match part {
            BenchPart::Idle => self.measure_idle()?,
            BenchPart::Footprint => {
                let (footprint, keys) = (self.cluster.footprint()?, self.scale.keys);
                self.record_cost(
                    format!("memory at {keys} keys"),
                    "MB",
                    footprint.resident_bytes as f64 / 1e6,
                );
                self.record_cost(
                    format!("disk at {keys} keys"),
                    "MB",
                    footprint.allocated_bytes as f64 / 1e6,
                );
            }
            BenchPart::Puts => {
                for load in [
                    self.closed_loop(1),
                    self.open_loop(500.0),
                    self.open_loop(2000.0),
                    self.closed_loop(64),
                    self.closed_loop(640),
                ] {
                    self.measure_load("put", Operation::Put, &load, &all)?;
                }
            }
            BenchPart::Gets => {
                self.measure_load("serializable get", get(true), &self.closed_loop(640), &all)?;
                for load in [self.closed_loop(1), self.closed_loop(640)] {
                    self.measure_load("linearizable get on the leader", get(false), &load, &all[..1])?;
                    self.measure_load("linearizable get on a follower", get(false), &load, &all[1..2])?;
                }
            }
            BenchPart::Ranges => {
                let range = Operation::PrefixRange { limit: 100, serializable: false };
                self.measure_load("range of 100 keys", range, &self.closed_loop(64), &all)?;
                let mixed = Operation::Mixed { read_percent: 80, serializable: false };
                self.measure_load("80 % get, 20 % put", mixed, &self.closed_loop(64), &all)?;
            }
            BenchPart::Count => {
                let name = "limit 1 with the count, during puts";
                self.during_puts(100.0, &all, |system_run| {
                    system_run.measure_load(name, Operation::Count, &system_run.closed_loop(16), &all)
                })?;
            }
            BenchPart::KeepAlives => {
                let (responses, cpu) =
                    keep_alives::run(&all, self.scale.measurement_time, || self.cluster.cpu_time())?;
                self.record_rate("keep-alive: throughput".to_owned(), responses, self.scale.measurement_time);
                self.record_cost("keep-alive: server CPU".to_owned(), "us", micros_each(cpu, responses));
            }
            BenchPart::Watches => {
                [1000, 10_000].into_iter().try_for_each(|watchers| self.measure_fan_out(watchers, &all))?
            }
            BenchPart::SystemCalls => {
                for clients in [1, 640] {
                    self.measure_system_calls("put", Operation::Put, clients, &all)?;
                    self.measure_system_calls("linearizable get", get(false), clients, &all)?;
                }
            }
            BenchPart::Restarts => self.measure_restarts()?,
            BenchPart::Steady => self.measure_steady_puts()?,
        }
        Ok(())
    }

    /// Records a metric for which lower is better.
    pub fn record_cost(&mut self, metric: String, unit: &'static str, value: f64) {
        self.results.add(metric, unit, BetterDirection::Less, value);
    }

    fn record_rate(&mut self, metric: String, count: u64, elapsed: Duration) {
        self.results.add(metric, "/s", BetterDirection::More, count as f64 / elapsed.as_secs_f64());
    }

    fn workload(&self, operation: Operation) -> Workload {
        Workload::new(operation, KeyOrder::Random, self.scale.keys, VALUE_SIZE_BYTES, self.seed)
    }

    fn closed_loop(&self, clients: usize) -> LoadSpec {
        let (warm_up, until) = (self.scale.warm_up, RunLength::Elapsed(self.scale.measurement_time));
        LoadSpec {
            clients,
            connections: clients.min(CONNECTIONS_MAX),
            threads: 1,
            pace: Pace::Closed,
            warm_up,
            length: until,
        }
    }

    fn open_loop(&self, requests_per_second: f64) -> LoadSpec {
        LoadSpec { pace: Pace::Open { requests_per_second }, ..self.closed_loop(OPEN_CLIENTS) }
    }

    /// Runs `work` while puts are scheduled at `puts_per_second`, repeating the measurement interval until it
    /// finishes. Returns the result of the puts.
    pub fn during_puts(
        &mut self,
        puts_per_second: f64,
        endpoints: &[String],
        work: impl FnOnce(&mut Self) -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<LoadResult> {
        let (mut load, workload) =
            (LoadSpec { connections: 6, ..self.open_loop(puts_per_second) }, self.workload(Operation::Put));
        let (begin, started) = std::sync::mpsc::channel();
        std::thread::scope(move |scope| {
            let worker = scope.spawn(move || started.recv().map_or(Ok(()), |()| work(self)));
            let mut outcome = LoadResult::default();
            while !worker.is_finished() {
                outcome.add(load::run(&load, endpoints, &workload, || begin.send(()).is_ok())?.0);
                load.warm_up = Duration::ZERO;
            }
            worker.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
            ensure_successful(&outcome).map(|()| outcome)
        })
    }

    fn measure_idle(&mut self) -> anyhow::Result<()> {
        // Wait this long for startup work to finish, and measure this long to include the slower timers.
        const OBSERVATION_TIME: Duration = Duration::from_secs(4);
        std::thread::sleep(OBSERVATION_TIME);
        let before = self.cluster.kernel_counters()?.running;
        std::thread::sleep(OBSERVATION_TIME);
        let idle =
            self.cluster.kernel_counters()?.running.saturating_sub(before).div_duration_f64(OBSERVATION_TIME);
        self.record_cost("idle: server CPU".to_owned(), "ms/s", idle * 1e3);
        self.record_cost(
            "empty: disk".to_owned(),
            "MB",
            self.cluster.footprint()?.allocated_bytes as f64 / 1e6,
        );
        Ok(())
    }

    /// Measures one load. CPU time, context switches and written bytes are reported per operation.
    fn measure_load(
        &mut self,
        name: &str,
        operation: Operation,
        load: &LoadSpec,
        endpoints: &[String],
    ) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        let probe = || {
            anyhow::Ok((
                cluster.cpu_time()?,
                cluster.kernel_counters()?,
                usage::cpu_time(std::process::id())?,
            ))
        };
        let (outcome, before, after) = load::run(load, endpoints, &self.workload(operation), probe)?;
        ensure_successful(&outcome).with_context(|| load_label(name, load))?;
        let metric = |suffix: &str| format!("{}: {suffix}", load_label(name, load));
        // In an open loop the throughput is just the scheduled rate, so it is not reported.
        if load.pace == Pace::Closed {
            self.record_rate(metric("throughput"), outcome.responses, outcome.elapsed);
        }
        for (kind, prefix) in [(RequestKind::Read, "read "), (RequestKind::Write, "write ")] {
            let Some(quantiles) = outcome.latencies.quantiles_of(kind) else { continue };
            let prefix = if matches!(operation, Operation::Mixed { .. }) { prefix } else { "" };
            self.record_cost(metric(&format!("{prefix}p50")), "us", quantiles.p50_us);
            self.record_cost(metric(&format!("{prefix}p99")), "us", quantiles.p99_us);
        }
        let ((cpu_before, before, client_before), (cpu, after, client)) = (before?, after?);
        self.record_cost(metric("server CPU"), "us", micros_each(cpu - cpu_before, outcome.responses));
        self.record_cost(metric("client CPU"), "us", micros_each(client - client_before, outcome.responses));
        let each = |after: u64, before: u64| after.saturating_sub(before) as f64 / outcome.responses as f64;
        self.record_cost(metric("context switches"), "", each(after.switches, before.switches));
        if operation == Operation::Put {
            self.record_cost(
                metric("written to disks"),
                "B",
                each(after.written_bytes, before.written_bytes),
            );
        }
        Ok(())
    }

    /// Counts system calls in a separate run, because tracing makes each call more expensive.
    fn measure_system_calls(
        &mut self,
        name: &str,
        operation: Operation,
        clients: usize,
        endpoints: &[String],
    ) -> anyhow::Result<()> {
        let load = LoadSpec { warm_up: Duration::ZERO, ..self.closed_loop(clients) };
        let run = || load::run(&load, endpoints, &self.workload(operation), || ());
        let (calls, ran) = usage::count_system_calls(self.cluster.pids(), run)?;
        let outcome = ran?.0;
        ensure_successful(&outcome)?;
        self.record_cost(
            format!("{}: system calls", load_label(name, &load)),
            "",
            calls as f64 / outcome.responses as f64,
        );
        Ok(())
    }

    fn measure_fan_out(&mut self, watchers: usize, endpoints: &[String]) -> anyhow::Result<()> {
        /// The event rate, low enough that the client is not the bottleneck.
        const EVENTS_PER_SECOND: f64 = 30_000.0;
        let metric = |suffix: &str| format!("{watchers} watchers of one key: {suffix}");
        let pause = Duration::from_secs_f64(watchers as f64 / EVENTS_PER_SECOND);
        let workload = Workload::new(Operation::Put, KeyOrder::Random, 1, VALUE_SIZE_BYTES, self.seed);
        let (each, probe) = (watchers.div_ceil(endpoints.len()), || self.cluster.kernel_counters());
        let result = fanout::run(endpoints, each, &workload, (self.scale.measurement_time, pause), probe)?;
        let cpu = result.after?.running.saturating_sub(result.before?.running);
        self.record_cost(metric("server CPU"), "us", micros_each(cpu, result.events));
        self.record_cost(metric("p99 delay"), "us", result.delays.p99_us);
        Ok(())
    }

    fn measure_restarts(&mut self) -> anyhow::Result<()> {
        for (stop_method, stop_label) in [(StopMethod::Kill, "kill -9"), (StopMethod::Stop, "a clean stop")] {
            let follower = self.cluster.endpoints()?.pop().context("the cluster has no members")?;
            let one_restart = self.cluster.restart_one(&follower, stop_method)?;
            self.record_cost(
                format!("follower serves after {stop_label}"),
                "ms",
                one_restart.as_secs_f64() * 1e3,
            );
            let all = self.cluster.restart_all(stop_method)?;
            self.record_cost(format!("all members serve after {stop_label}"), "ms", all.as_secs_f64() * 1e3);
        }
        Ok(())
    }
}

fn load_label(name: &str, load: &LoadSpec) -> String {
    match (load.pace, load.clients) {
        (Pace::Closed, 1) => format!("{name}, 1 client"),
        (Pace::Closed, clients) => format!("{name}, {clients} clients"),
        (Pace::Open { requests_per_second }, _) => {
            format!("{name}, {requests_per_second:.0} scheduled per second")
        }
    }
}

fn micros_each(time: Duration, count: u64) -> f64 {
    time.as_secs_f64() * 1e6 / count.max(1) as f64
}
