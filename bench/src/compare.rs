//! Quorate beside others, etcds or earlier builds of itself: the same load on three members of each, in turn, several rounds,
//! durable, on one file system.
//!
//! Invariants: all get the same flags, endpoints order, keys, values and durations; who begins changes from round to round; a
//! ratio is taken inside a round, whose parts lie closest in time, against the other whose median is best in that line. A run
//! with an error is no result.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

use crate::cluster::{Cluster, End, System};
use crate::load::{self, Load, Outcome, Pace, Until};
use crate::workload::{FILL_BATCH, Kind, Operation, Order, Workload};
use crate::{fanout, usage};

const VALUE_SIZE_BYTES: usize = 256;
const CLIENTS: [usize; 3] = [1, 64, 640];
/// At 640 clients ten share a connection, as in etcd's own published figures.
const CONNECTIONS_MAX: usize = 64;
const FILL_CLIENTS: usize = 8;
const RANGE_LIMIT: u32 = 100;
/// Clients of open loops: enough that none is waited for.
const OPEN_CLIENTS: usize = 256;
/// Rates of open loops, which both systems can keep up with on a small machine.
const OPEN_PUTS_PER_SECOND: [f64; 2] = [500.0, 2000.0];
const OPEN_GETS_PER_SECOND: f64 = 2000.0;
/// Watchers on each member, beside one writer.
const WATCHERS: [usize; 2] = [10, 333];
/// Etcd refuses writes at 2 GiB by default, which overwritten values of a million keys reach; this is the most that it
/// does not warn of.
const QUOTA_BYTES: u64 = 8 << 30;
/// What is flushed late is on disk by then.
const SETTLE: Duration = Duration::from_secs(1);

/// How much to measure.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Extent {
    pub keys: u64,
    pub rounds: u64,
    pub point: Duration,
    pub warm_up: Duration,
}

impl Extent {
    pub const QUICK: Self = Self {
        keys: 20_000,
        rounds: 3,
        point: Duration::from_millis(1500),
        warm_up: Duration::from_millis(300),
    };
    pub const FULL: Self =
        Self { keys: 1_000_000, rounds: 5, point: Duration::from_secs(10), warm_up: Duration::from_secs(2) };
}

/// Whether more is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Better {
    More,
    Less,
}

/// One line of the table.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    pub what: String,
    pub unit: &'static str,
    pub better: Better,
    pub quorate: f64,
    pub others: Vec<f64>,
    /// How many times better Quorate is than the best other: the median over the rounds, the worst, the best.
    pub ratio: f64,
    pub ratio_min: f64,
    pub ratio_max: f64,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub extent: Extent,
    /// Of the others, in the order of their figures.
    pub names: Vec<String>,
    pub lines: Vec<Line>,
}

/// What one system showed in one round, in the order measured.
#[derive(Debug, Default)]
struct Figures(Vec<(String, &'static str, Better, f64)>);

/// The programs that are compared.
#[derive(Debug)]
pub struct Programs {
    pub quorate: PathBuf,
    pub etcds: Vec<PathBuf>,
    /// Other builds of Quorate.
    pub bases: Vec<PathBuf>,
}

/// Runs all rounds, with data below `folder`.
pub fn compare(programs: Programs, folder: &Path, extent: Extent) -> anyhow::Result<Report> {
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let ours =
        |program| System { name: "quorate", program, leading: vec!["server".to_owned(), quota.clone()] };
    let etcd = |program| System { name: "etcd", program, leading: vec![quota.clone()] };
    let others = programs.etcds.into_iter().map(etcd).chain(programs.bases.into_iter().map(ours));
    let systems: Vec<System> = std::iter::once(ours(programs.quorate)).chain(others).collect();
    let mut names = systems.iter().map(name).collect::<anyhow::Result<Vec<_>>>()?;
    let mut rounds = Vec::new();
    for round in 0..extent.rounds {
        let mut figures: Vec<Figures> = systems.iter().map(|_| Figures::default()).collect();
        for number in (0..systems.len()).cycle().skip(rounds.len()).take(systems.len()) {
            let told = format!("round {} of {}: {}", round + 1, extent.rounds, names[number]);
            eprintln!("{told}");
            let place = folder.join(format!("{round}-{number}"));
            figures[number] = measure(&systems[number], &place, extent, round).context(told)?;
            std::fs::remove_dir_all(&place)?;
        }
        rounds.push(figures);
    }
    Ok(Report { extent, names: names.split_off(1), lines: lines(&rounds) })
}

/// An etcd goes by its version, a build of Quorate by the name of its file.
fn name(system: &System) -> anyhow::Result<String> {
    if system.name != "etcd" {
        return Ok(system.program.file_name().unwrap_or_default().to_string_lossy().into_owned());
    }
    let output = std::process::Command::new(&system.program)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {}", system.program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(format!("etcd {}", version.unwrap_or("of an unknown version")))
}

fn measure(system: &System, folder: &Path, extent: Extent, round: u64) -> anyhow::Result<Figures> {
    let mut figures = Figures::default();
    let mut cluster = Cluster::start(system, folder)?;
    std::thread::sleep(SETTLE);
    let before = cluster.counts()?.running;
    std::thread::sleep(extent.point);
    let idle = cluster.counts()?.running.saturating_sub(before).div_duration_f64(extent.point);
    figures.add("idle: server CPU".to_owned(), "ms/s", Better::Less, idle * 1e3);
    fill(&cluster, extent.keys, VALUE_SIZE_BYTES, round)?;
    std::thread::sleep(SETTLE);
    let footprint = cluster.footprint()?;
    figures.add(
        format!("memory at {} keys", extent.keys),
        "MB",
        Better::Less,
        megabytes(footprint.resident_bytes),
    );
    figures.add(
        format!("disk at {} keys", extent.keys),
        "MB",
        Better::Less,
        megabytes(footprint.allocated_bytes),
    );
    let get = |serializable| Operation::Get { serializable };
    for (name, operation) in
        [("put", Operation::Put), ("linearizable get", get(false)), ("serializable get", get(true))]
    {
        for clients in CLIENTS {
            let pace = Pace::Closed;
            point(&cluster, extent, round, &Point { name, operation, clients, pace }, &mut figures)?;
        }
    }
    let range = Operation::PrefixRange { limit: RANGE_LIMIT, serializable: false };
    let mixed = Operation::Mixed { read_percent: 80, serializable: false };
    let count = ("limit 1 with the count of all", Operation::Count);
    for (name, operation) in [("range of 100 keys", range), ("80 % get, 20 % put", mixed), count] {
        let of = Point {
            name,
            operation,
            clients: if operation == Operation::Count { 4 } else { 64 },
            pace: Pace::Closed,
        };
        point(&cluster, extent, round, &of, &mut figures)?;
    }
    let puts = OPEN_PUTS_PER_SECOND.map(|rate| ("put", Operation::Put, rate));
    for (name, operation, requests_per_second) in
        puts.into_iter().chain([("linearizable get", get(false), OPEN_GETS_PER_SECOND)])
    {
        let pace = Pace::Open { requests_per_second };
        let of = Point { name, operation, clients: OPEN_CLIENTS, pace };
        point(&cluster, extent, round, &of, &mut figures)?;
    }
    for watchers in WATCHERS {
        fan_out(&cluster, extent, round, watchers, &mut figures)?;
    }
    let follower = cluster.endpoints()?.pop().context("a cluster has members")?;
    for (end, how) in [(End::Stop, "clean stop"), (End::Kill, "kill -9")] {
        let one = cluster.restart_one(&follower, end)?;
        figures.add(format!("follower serves after {how}"), "ms", Better::Less, one.as_secs_f64() * 1e3);
        let all = cluster.restart_all(end)?;
        figures.add(format!("all members serve after {how}"), "ms", Better::Less, all.as_secs_f64() * 1e3);
    }
    Ok(figures)
}

/// Stores all keys once.
pub fn fill(cluster: &Cluster, keys: u64, value_size_bytes: usize, seed: u64) -> anyhow::Result<()> {
    let workload = Workload::new(Operation::Fill, Order::Sequential, keys, value_size_bytes, seed);
    let load = Load {
        clients: FILL_CLIENTS,
        connections: FILL_CLIENTS,
        threads: 1,
        pace: Pace::Closed,
        warm_up: Duration::ZERO,
        until: Until::Requests(keys.div_ceil(FILL_BATCH)),
    };
    let (outcome, ..) = load::run(&load, &cluster.endpoints()?, &workload, || ())?;
    check(&outcome).context("filling the store")
}

/// A run with an error, or without an answer, is no result.
pub fn check(outcome: &Outcome) -> anyhow::Result<()> {
    let first = outcome.first_error.as_deref().unwrap_or("no answer within 10 s");
    let (errors, unfinished) = (outcome.errors, outcome.unfinished);
    anyhow::ensure!(errors + unfinished == 0, "{errors} errors, {unfinished} unanswered; first: {first}");
    anyhow::ensure!(outcome.answers > 0, "no answer at all");
    Ok(())
}

/// What is measured at a time.
struct Point<'a> {
    name: &'a str,
    operation: Operation,
    clients: usize,
    pace: Pace,
}

impl Point<'_> {
    fn told(&self) -> String {
        let (name, clients) = (self.name, self.clients);
        let plural = if clients == 1 { "" } else { "s" };
        match self.pace {
            Pace::Closed => format!("{name}, {clients} client{plural}"),
            Pace::Open { requests_per_second } => format!("{name}, {requests_per_second:.0} due a second"),
        }
    }
}

fn point(
    cluster: &Cluster,
    extent: Extent,
    seed: u64,
    of: &Point<'_>,
    figures: &mut Figures,
) -> anyhow::Result<()> {
    let workload = Workload::new(of.operation, Order::Random, extent.keys, VALUE_SIZE_BYTES, seed);
    let load = Load {
        clients: of.clients,
        connections: of.clients.min(CONNECTIONS_MAX),
        threads: 1,
        pace: of.pace,
        warm_up: extent.warm_up,
        until: Until::Elapsed(extent.point),
    };
    let probe = || anyhow::Ok((cluster.cpu_time()?, cluster.counts()?, usage::cpu_time(std::process::id())?));
    let (outcome, before, after) = load::run(&load, &cluster.endpoints()?, &workload, probe)?;
    check(&outcome).with_context(|| of.told())?;
    let what = |figure: &str| format!("{}: {figure}", of.told());
    // At a rate, what is answered is what is asked.
    if of.pace == Pace::Closed {
        figures.add(what("throughput"), "/s", Better::More, outcome.rate());
    }
    for (kind, prefix) in [(Kind::Read, "read "), (Kind::Write, "write ")] {
        let Some(quantiles) = outcome.latencies.of(kind) else { continue };
        let prefix = if matches!(of.operation, Operation::Mixed { .. }) { prefix } else { "" };
        figures.add(what(&format!("{prefix}p50")), "us", Better::Less, quantiles.p50_us);
        figures.add(what(&format!("{prefix}p99")), "us", Better::Less, quantiles.p99_us);
    }
    let ((cpu_before, before, client_before), (cpu, after, client)) = (before?, after?);
    for (whose, cpu) in [("server", cpu - cpu_before), ("client", client - client_before)] {
        let each = micros_each(cpu, outcome.answers);
        figures.add(what(&format!("{whose} CPU per operation")), "us", Better::Less, each);
    }
    let each = |after: u64, before: u64| after.saturating_sub(before) as f64 / outcome.answers as f64;
    figures.add(
        what("context switches per operation"),
        "",
        Better::Less,
        each(after.switches, before.switches),
    );
    if of.operation == Operation::Put {
        let written = each(after.written_bytes, before.written_bytes);
        figures.add(what("written to disks per operation"), "B", Better::Less, written);
    }
    Ok(())
}

fn fan_out(
    cluster: &Cluster,
    extent: Extent,
    seed: u64,
    watchers: usize,
    figures: &mut Figures,
) -> anyhow::Result<()> {
    let workload = Workload::new(Operation::Put, Order::Random, extent.keys, VALUE_SIZE_BYTES, seed);
    let told = format!("1 writer, {watchers} watchers on each member");
    let got = fanout::run(&cluster.endpoints()?, watchers, &workload, extent.point, || cluster.cpu_time())
        .with_context(|| told.clone())?;
    let cpu = got.after?.saturating_sub(got.before?);
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^53 events")]
    let rate = |count: u64| count as f64 / got.elapsed.as_secs_f64();
    figures.add(format!("{told}: puts"), "/s", Better::More, rate(got.puts));
    figures.add(format!("{told}: events delivered"), "/s", Better::More, rate(got.events));
    let each = micros_each(cpu, got.events);
    figures.add(format!("{told}: server CPU per delivered event"), "us", Better::Less, each);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "far fewer than 2^53 operations")]
fn micros_each(time: Duration, count: u64) -> f64 {
    time.as_secs_f64() * 1e6 / count.max(1) as f64
}

impl Figures {
    fn add(&mut self, what: String, unit: &'static str, better: Better, value: f64) {
        self.0.push((what, unit, better, value));
    }
}

#[expect(clippy::cast_precision_loss, reason = "sizes far below 2^53")]
fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

/// Each round has Quorate's figures first.
fn lines(rounds: &[Vec<Figures>]) -> Vec<Line> {
    let Some(first) = rounds.first() else { return Vec::new() };
    let line = |(place, &(ref what, unit, better, _)): (usize, &(String, _, _, f64))| {
        let of = |system: usize| rounds.iter().map(move |round| round[system].0[place].3);
        let times_better = |ours: f64, theirs: f64| match better {
            Better::More => ours / theirs,
            Better::Less => theirs / ours,
        };
        let medians: Vec<f64> = (0..first.len()).map(|system| median(of(system).collect())).collect();
        let behind = |other: &usize| times_better(1.0, medians[*other]);
        let best = (1..first.len()).min_by(|a, b| behind(a).total_cmp(&behind(b))).expect("there is another");
        let ratios: Vec<f64> = of(0).zip(of(best)).map(|(ours, theirs)| times_better(ours, theirs)).collect();
        Line {
            what: what.clone(),
            unit,
            better,
            quorate: medians[0],
            others: medians[1..].to_vec(),
            ratio_min: ratios.iter().copied().fold(f64::INFINITY, f64::min),
            ratio_max: ratios.iter().copied().fold(0.0, f64::max),
            ratio: median(ratios),
        }
    };
    first[0].0.iter().enumerate().map(line).collect()
}

/// The middle value; of an even number the mean of the two in the middle.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) }
}

impl Report {
    /// The table, in Markdown.
    #[must_use]
    pub fn table(&self) -> String {
        let Extent { keys, rounds, point, .. } = self.extent;
        let mut text = format!(
            "{keys} keys, values of {VALUE_SIZE_BYTES} B, {rounds} rounds, {point:?} a point; medians. A ratio above 1: Quorate is \
             ahead of the best other.\n\n| | unit | Quorate | {} | ratio | lowest to highest |\n|---|---|{}\n",
            self.names.join(" | "),
            "---:|".repeat(self.names.len() + 3),
        );
        for Line { what, unit, quorate, others, ratio, ratio_min, ratio_max, .. } in &self.lines {
            let figures = std::iter::once(quorate).chain(others);
            let figures: String = figures.map(|figure| format!(" {figure:.0$} |", digits(*figure))).collect();
            text +=
                &format!("| {what} | {unit} |{figures} {ratio:.2} | {ratio_min:.2} to {ratio_max:.2} |\n");
        }
        text
    }
}

fn digits(value: f64) -> usize {
    if value < 10.0 {
        2
    } else if value < 100.0 {
        1
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(rate: f64, latency: f64) -> Figures {
        let mut figures = Figures::default();
        figures.add("rate".to_owned(), "/s", Better::More, rate);
        figures.add("latency".to_owned(), "us", Better::Less, latency);
        figures
    }

    #[test]
    fn a_ratio_is_taken_inside_a_round_against_the_best_other_of_its_line() {
        let rounds = [
            vec![figures(200.0, 10.0), figures(100.0, 90.0), figures(1.0, 30.0)],
            vec![figures(20.0, 100.0), figures(10.0, 90.0), figures(99.0, 300.0)],
            vec![figures(90.0, 10.0), figures(30.0, 90.0), figures(1.0, 5.0)],
        ];
        let lines = lines(&rounds);
        assert_eq!((lines[0].quorate, lines[0].others[0], lines[0].ratio), (90.0, 30.0, 2.0));
        assert_eq!((lines[1].ratio, lines[1].ratio_min, lines[1].ratio_max), (3.0, 0.5, 3.0));
    }
}
