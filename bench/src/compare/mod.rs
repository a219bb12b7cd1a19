//! Compares Quorate with etcd versions or with earlier builds of itself. Each system runs the same load on
//! three durable members on one file system, in turn, for several rounds.
//!
//! Invariants:
//!
//! - All systems get the same flags, endpoint order, keys, values and durations.
//! - The system that runs first rotates from round to round.
//! - Ratios are computed within a round, whose runs are closest in time, against the competitor with the best
//!   median for that metric.
//! - A run with an error produces no result.

mod parts;
mod report;
mod steady;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use serde::Serialize;

pub use self::parts::BenchPart;
use self::parts::measure;
pub(crate) use self::report::median;
use self::report::{ComparisonReport, RoundResults, lines};
use crate::cluster::{BenchCluster, SystemUnderTest};
use crate::load::{self, LoadResult, LoadSpec, Pace, RunLength};
use crate::workload::{FILL_BATCH, KeyOrder, Operation, Workload};

const VALUE_SIZE_BYTES: usize = 256;
const FILL_CLIENTS: usize = 8;
/// The storage quota. etcd rejects writes at 2 GiB by default, which overwriting a million keys reaches. This
/// is the largest quota that it does not warn about.
const QUOTA_BYTES: u64 = 8 << 30;

/// The size and duration of a comparison.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct BenchScale {
    pub keys: u64,
    pub rounds: u64,
    /// The duration of one measurement.
    pub measurement_time: Duration,
    pub warm_up: Duration,
}

impl BenchScale {
    pub const QUICK: Self = Self {
        keys: 20_000,
        rounds: 3,
        measurement_time: Duration::from_millis(1500),
        warm_up: Duration::from_millis(300),
    };
    pub const FULL: Self = Self {
        keys: 1_000_000,
        rounds: 5,
        measurement_time: Duration::from_secs(10),
        warm_up: Duration::from_secs(2),
    };
}

/// The binaries to compare.
#[derive(Debug)]
pub struct ComparedBinaries {
    pub quorate: PathBuf,
    pub etcds: Vec<PathBuf>,
    /// Other builds of Quorate.
    pub bases: Vec<PathBuf>,
}

/// Runs all rounds, storing data under `dir`.
pub fn compare(
    programs: ComparedBinaries,
    dir: &Path,
    scale: BenchScale,
    parts: &[BenchPart],
) -> anyhow::Result<ComparisonReport> {
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let quorate_system = |program| SystemUnderTest {
        name: "quorate",
        program,
        leading_args: vec!["server".to_owned(), quota.clone()],
    };
    let etcd = |program| SystemUnderTest { name: "etcd", program, leading_args: vec![quota.clone()] };
    let others = programs.etcds.into_iter().map(etcd).chain(programs.bases.into_iter().map(quorate_system));
    let systems: Vec<SystemUnderTest> =
        std::iter::once(quorate_system(programs.quorate)).chain(others).collect();
    let mut names = systems.iter().map(display_name).collect::<anyhow::Result<Vec<_>>>()?;
    let mut rounds = Vec::new();
    for round in 0..scale.rounds {
        let mut results: Vec<RoundResults> = systems.iter().map(|_| RoundResults::default()).collect();
        for number in (0..systems.len()).cycle().skip(rounds.len()).take(systems.len()) {
            let label = format!("round {} of {}: {}", round + 1, scale.rounds, names[number]);
            eprintln!("{label}");
            let run_dir = dir.join(format!("{round}-{number}"));
            results[number] = measure(&systems[number], &run_dir, scale, round, parts).context(label)?;
            std::fs::remove_dir_all(&run_dir)?;
        }
        rounds.push(results);
    }
    Ok(ComparisonReport { scale, names: names.split_off(1), lines: lines(&rounds) })
}

/// Returns the display name of a system: the version for etcd, and the file name for a Quorate build.
fn display_name(system: &SystemUnderTest) -> anyhow::Result<String> {
    if system.name != "etcd" {
        return Ok(system.program.file_name().unwrap_or_default().to_string_lossy().into_owned());
    }
    let output = std::process::Command::new(&system.program)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {}", system.program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(format!("etcd {}", version.unwrap_or("(unknown version)")))
}

/// Writes each key once.
pub fn fill(cluster: &BenchCluster, keys: u64, value_size_bytes: usize, seed: u64) -> anyhow::Result<()> {
    let workload = Workload::new(Operation::Fill, KeyOrder::Sequential, keys, value_size_bytes, seed);
    let load = LoadSpec {
        clients: FILL_CLIENTS,
        connections: FILL_CLIENTS,
        threads: 1,
        pace: Pace::Closed,
        warm_up: Duration::ZERO,
        length: RunLength::Requests(keys.div_ceil(FILL_BATCH)),
    };
    let (outcome, ..) = load::run(&load, &cluster.endpoints()?, &workload, || ())?;
    ensure_successful(&outcome).context("cannot fill the store")
}

/// Fails if the run had errors, unfinished requests, or no responses at all.
pub fn ensure_successful(outcome: &LoadResult) -> anyhow::Result<()> {
    let first = outcome.first_error.as_deref().unwrap_or("no response within 10 s");
    let (errors, unfinished) = (outcome.errors, outcome.unfinished);
    anyhow::ensure!(
        errors + unfinished == 0,
        "{errors} errors, {unfinished} unfinished requests; first error: {first}"
    );
    anyhow::ensure!(outcome.responses > 0, "no request completed");
    Ok(())
}
