//! What is measured of one system in one round.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use super::report::{Better, Figures};
use super::{Extent, VALUE_SIZE_BYTES, check, fill};
use crate::cluster::{Cluster, End, System};
use crate::load::{self, Load, Outcome, Pace, Until};
use crate::workload::{Kind, Operation, Order, Workload};
use crate::{fanout, keep_alives, usage};

/// At 640 clients ten share a connection, as in etcd's own published figures.
const CONNECTIONS_MAX: usize = 64;
/// Clients of open loops: enough that none is waited for.
const OPEN_CLIENTS: usize = 256;
/// What is flushed late is on disk by then.
const SETTLE: Duration = Duration::from_secs(1);

/// Measured in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Part {
    /// CPU and disk of an empty cluster.
    Idle,
    /// Memory and disk with all keys.
    Footprint,
    Puts,
    Gets,
    Ranges,
    /// The first key with the count of all, beside puts.
    Count,
    KeepAlives,
    Watches,
    /// Counted by `perf`, which must be there and allowed to read tracepoints. Only where it is asked for.
    SystemCalls,
    Restarts,
    /// 800 puts a second: alone, and while keys are listed, compacted and saved, a member is killed, and one joins.
    Steady,
}

/// One system, while it is measured.
pub(super) struct Trial {
    pub cluster: Cluster,
    pub extent: Extent,
    pub figures: Figures,
    seed: u64,
}

pub(super) fn measure(
    system: &System,
    folder: &Path,
    extent: Extent,
    seed: u64,
    parts: &[Part],
) -> anyhow::Result<Figures> {
    let mut trial =
        Trial { cluster: Cluster::start(system, folder)?, extent, figures: Figures::default(), seed };
    let mut is_filled = false;
    for &part in parts {
        if part != Part::Idle && !std::mem::replace(&mut is_filled, true) {
            fill(&trial.cluster, extent.keys, VALUE_SIZE_BYTES, seed)?;
            std::thread::sleep(SETTLE);
        }
        trial.part(part).with_context(|| format!("{part:?}"))?;
    }
    Ok(trial.figures)
}

impl Trial {
    fn part(&mut self, part: Part) -> anyhow::Result<()> {
        let all = self.cluster.endpoints()?;
        let get = |serializable| Operation::Get { serializable };
        match part {
            Part::Idle => self.idle()?,
            Part::Footprint => {
                let (footprint, keys) = (self.cluster.footprint()?, self.extent.keys);
                self.less(format!("memory at {keys} keys"), "MB", footprint.resident_bytes as f64 / 1e6);
                self.less(format!("disk at {keys} keys"), "MB", footprint.allocated_bytes as f64 / 1e6);
            }
            Part::Puts => {
                for load in
                    [self.closed(1), self.open(500.0), self.open(2000.0), self.closed(64), self.closed(640)]
                {
                    self.point("put", Operation::Put, &load, &all)?;
                }
            }
            Part::Gets => {
                self.point("serializable get", get(true), &self.closed(640), &all)?;
                for load in [self.closed(1), self.closed(640)] {
                    self.point("linearizable get on the leader", get(false), &load, &all[..1])?;
                    self.point("linearizable get on a follower", get(false), &load, &all[1..2])?;
                }
            }
            Part::Ranges => {
                let range = Operation::PrefixRange { limit: 100, serializable: false };
                self.point("range of 100 keys", range, &self.closed(64), &all)?;
                let mixed = Operation::Mixed { read_percent: 80, serializable: false };
                self.point("80 % get, 20 % put", mixed, &self.closed(64), &all)?;
            }
            Part::Count => {
                let name = "limit 1 with the count, beside puts";
                self.beside_puts(100.0, &all, |trial| {
                    trial.point(name, Operation::Count, &trial.closed(16), &all)
                })?;
            }
            Part::KeepAlives => {
                let (answers, cpu) = keep_alives::run(&all, self.extent.point, || self.cluster.cpu_time())?;
                self.rate("keep-alive: throughput".to_owned(), answers, self.extent.point);
                self.less("keep-alive: server CPU".to_owned(), "us", micros_each(cpu, answers));
            }
            Part::Watches => {
                [1000, 10_000].into_iter().try_for_each(|watchers| self.fan_out(watchers, &all))?
            }
            Part::SystemCalls => {
                for clients in [1, 640] {
                    self.system_calls("put", Operation::Put, clients, &all)?;
                    self.system_calls("linearizable get", get(false), clients, &all)?;
                }
            }
            Part::Restarts => self.restarts()?,
            Part::Steady => self.steady()?,
        }
        Ok(())
    }

    pub fn less(&mut self, what: String, unit: &'static str, value: f64) {
        self.figures.add(what, unit, Better::Less, value);
    }

    fn rate(&mut self, what: String, count: u64, elapsed: Duration) {
        self.figures.add(what, "/s", Better::More, count as f64 / elapsed.as_secs_f64());
    }

    fn workload(&self, operation: Operation) -> Workload {
        Workload::new(operation, Order::Random, self.extent.keys, VALUE_SIZE_BYTES, self.seed)
    }

    fn closed(&self, clients: usize) -> Load {
        let (warm_up, until) = (self.extent.warm_up, Until::Elapsed(self.extent.point));
        Load {
            clients,
            connections: clients.min(CONNECTIONS_MAX),
            threads: 1,
            pace: Pace::Closed,
            warm_up,
            until,
        }
    }

    fn open(&self, requests_per_second: f64) -> Load {
        Load { pace: Pace::Open { requests_per_second }, ..self.closed(OPEN_CLIENTS) }
    }

    /// Does `work` while puts are due at `rate`, for as many points as it takes; tells what became of them.
    pub fn beside_puts(
        &mut self,
        rate: f64,
        endpoints: &[String],
        work: impl FnOnce(&mut Self) -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<Outcome> {
        let (mut load, workload) =
            (Load { connections: 6, ..self.open(rate) }, self.workload(Operation::Put));
        let (begin, begun) = std::sync::mpsc::channel();
        std::thread::scope(move |scope| {
            let worker = scope.spawn(move || begun.recv().map_or(Ok(()), |()| work(self)));
            let mut outcome = Outcome::default();
            while !worker.is_finished() {
                outcome.add(load::run(&load, endpoints, &workload, || begin.send(()).is_ok())?.0);
                load.warm_up = Duration::ZERO;
            }
            worker.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
            check(&outcome).map(|()| outcome)
        })
    }

    fn idle(&mut self) -> anyhow::Result<()> {
        // Long enough for what a start leaves to do, and then for the slower timers.
        const WATCHED: Duration = Duration::from_secs(4);
        std::thread::sleep(WATCHED);
        let before = self.cluster.counts()?.running;
        std::thread::sleep(WATCHED);
        let idle = self.cluster.counts()?.running.saturating_sub(before).div_duration_f64(WATCHED);
        self.less("idle: server CPU".to_owned(), "ms/s", idle * 1e3);
        self.less("empty: disk".to_owned(), "MB", self.cluster.footprint()?.allocated_bytes as f64 / 1e6);
        Ok(())
    }

    /// CPU, switches and bytes are those of one operation.
    fn point(
        &mut self,
        name: &str,
        operation: Operation,
        load: &Load,
        endpoints: &[String],
    ) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        let probe =
            || anyhow::Ok((cluster.cpu_time()?, cluster.counts()?, usage::cpu_time(std::process::id())?));
        let (outcome, before, after) = load::run(load, endpoints, &self.workload(operation), probe)?;
        check(&outcome).with_context(|| told(name, load))?;
        let what = |figure: &str| format!("{}: {figure}", told(name, load));
        // At a rate, what is answered is what is asked.
        if load.pace == Pace::Closed {
            self.rate(what("throughput"), outcome.answers, outcome.elapsed);
        }
        for (kind, prefix) in [(Kind::Read, "read "), (Kind::Write, "write ")] {
            let Some(quantiles) = outcome.latencies.of(kind) else { continue };
            let prefix = if matches!(operation, Operation::Mixed { .. }) { prefix } else { "" };
            self.less(what(&format!("{prefix}p50")), "us", quantiles.p50_us);
            self.less(what(&format!("{prefix}p99")), "us", quantiles.p99_us);
        }
        let ((cpu_before, before, client_before), (cpu, after, client)) = (before?, after?);
        self.less(what("server CPU"), "us", micros_each(cpu - cpu_before, outcome.answers));
        self.less(what("client CPU"), "us", micros_each(client - client_before, outcome.answers));
        let each = |after: u64, before: u64| after.saturating_sub(before) as f64 / outcome.answers as f64;
        self.less(what("context switches"), "", each(after.switches, before.switches));
        if operation == Operation::Put {
            self.less(what("written to disks"), "B", each(after.written_bytes, before.written_bytes));
        }
        Ok(())
    }

    /// In a run of its own: counting makes each call dearer.
    fn system_calls(
        &mut self,
        name: &str,
        operation: Operation,
        clients: usize,
        endpoints: &[String],
    ) -> anyhow::Result<()> {
        let load = Load { warm_up: Duration::ZERO, ..self.closed(clients) };
        let run = || load::run(&load, endpoints, &self.workload(operation), || ());
        let (calls, ran) = usage::system_calls(self.cluster.pids(), run)?;
        let outcome = ran?.0;
        check(&outcome)?;
        self.less(format!("{}: system calls", told(name, &load)), "", calls as f64 / outcome.answers as f64);
        Ok(())
    }

    fn fan_out(&mut self, watchers: usize, endpoints: &[String]) -> anyhow::Result<()> {
        /// Few enough that the client's own reading is not what is measured.
        const EVENTS_PER_SECOND: f64 = 30_000.0;
        let what = |figure: &str| format!("{watchers} watchers of one key: {figure}");
        let pause = Duration::from_secs_f64(watchers as f64 / EVENTS_PER_SECOND);
        let workload = Workload::new(Operation::Put, Order::Random, 1, VALUE_SIZE_BYTES, self.seed);
        let (each, probe) = (watchers.div_ceil(endpoints.len()), || self.cluster.counts());
        let got = fanout::run(endpoints, each, &workload, (self.extent.point, pause), probe)?;
        let cpu = got.after?.running.saturating_sub(got.before?.running);
        self.less(what("server CPU"), "us", micros_each(cpu, got.events));
        self.less(what("p99 delay"), "us", got.delays.p99_us);
        Ok(())
    }

    fn restarts(&mut self) -> anyhow::Result<()> {
        for (end, how) in [(End::Kill, "kill -9"), (End::Stop, "a clean stop")] {
            let follower = self.cluster.endpoints()?.pop().context("a cluster has members")?;
            let one = self.cluster.restart_one(&follower, end)?;
            self.less(format!("follower serves after {how}"), "ms", one.as_secs_f64() * 1e3);
            let all = self.cluster.restart_all(end)?;
            self.less(format!("all members serve after {how}"), "ms", all.as_secs_f64() * 1e3);
        }
        Ok(())
    }
}

fn told(name: &str, load: &Load) -> String {
    match (load.pace, load.clients) {
        (Pace::Closed, 1) => format!("{name}, 1 client"),
        (Pace::Closed, clients) => format!("{name}, {clients} clients"),
        (Pace::Open { requests_per_second }, _) => format!("{name}, {requests_per_second:.0} due a second"),
    }
}

fn micros_each(time: Duration, count: u64) -> f64 {
    time.as_secs_f64() * 1e6 / count.max(1) as f64
}
