//! The steps that run the deterministic simulator.

use super::{StepOutcome, build_workspace, commit_seed, debug_binary};
use crate::command::Job;

/// A range of seeds to run in one of the simulator's worlds.
struct SeedRange {
    world: &'static str,
    first: u64,
    count: u64,
}

pub fn seeds(job: &mut Job) -> anyhow::Result<StepOutcome> {
    const SEEDS_PER_SCENARIO: &str = "3";
    let ranges = [
        SeedRange { world: "both", first: 1, count: 40 },
        SeedRange { world: "both", first: commit_seed(), count: 60 },
        SeedRange { world: "members", first: 1, count: 10 },
        SeedRange { world: "joins", first: 1, count: 15 },
        SeedRange { world: "full", first: 1, count: 30 },
        SeedRange { world: "store", first: 1, count: 10 },
    ];
    build_workspace(job)?;
    for range in &ranges {
        let (count, first) = (range.count.to_string(), range.first.to_string());
        job.run(debug_binary("quorate-sim").args([
            "--world",
            range.world,
            "--seeds",
            &count,
            "--from",
            &first,
        ]))?;
    }
    job.run(debug_binary("quorate-sim").args(["--scenario", "all", "--seeds", SEEDS_PER_SCENARIO]))?;
    // Each run ends with a table that contains the line 'seeds NUMBER'.
    let log = job.text();
    let completed: u64 =
        log.lines().filter_map(|line| line.strip_prefix("seeds ")?.trim().parse::<u64>().ok()).sum();
    let expected: u64 = ranges.iter().map(|range| range.count).sum();
    anyhow::ensure!(completed >= expected, "only {completed} of {expected} seeds ran");
    Ok(StepOutcome::Passed(format!("{completed} seeds")))
}

/// Tests the simulator itself: if it misses a bug that was planted on purpose, it could miss a real one.
pub fn planted_bugs(job: &mut Job) -> anyhow::Result<StepOutcome> {
    const SEEDS_MAX: &str = "1000";
    build_workspace(job)?;
    job.run(debug_binary("quorate-sim").args(["--scenario", "all", "--mutant", "all"]))?;
    job.run(debug_binary("quorate-sim").args(["--mutant", "all", "--seeds", SEEDS_MAX]))?;
    Ok(StepOutcome::Passed(job.tail(1)))
}
