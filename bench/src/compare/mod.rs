//! Quorate beside others, etcds or earlier builds of itself: the same load on three members of each, in turn, several rounds,
//! durable, on one file system.
//!
//! Invariants: all get the same flags, endpoints order, keys, values and durations; who begins changes from round to round; a
//! ratio is taken inside a round, whose parts lie closest in time, against the other whose median is best in that line. A run
//! with an error is no result.

mod parts;
mod report;
mod steady;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

pub use self::parts::Part;
use self::parts::measure;
pub(crate) use self::report::median;
use self::report::{Figures, Report, lines};
use crate::cluster::{Cluster, System};
use crate::load::{self, Load, Outcome, Pace, Until};
use crate::workload::{FILL_BATCH, Operation, Order, Workload};

const VALUE_SIZE_BYTES: usize = 256;
const FILL_CLIENTS: usize = 8;
/// Etcd refuses writes at 2 GiB by default, which overwritten values of a million keys reach; this is the most that it
/// does not warn of.
const QUOTA_BYTES: u64 = 8 << 30;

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

/// The programs that are compared.
#[derive(Debug)]
pub struct Programs {
    pub quorate: PathBuf,
    pub etcds: Vec<PathBuf>,
    /// Other builds of Quorate.
    pub bases: Vec<PathBuf>,
}

/// Runs all rounds, with data below `folder`.
pub fn compare(programs: Programs, folder: &Path, extent: Extent, parts: &[Part]) -> anyhow::Result<Report> {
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
            figures[number] = measure(&systems[number], &place, extent, round, parts).context(told)?;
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
