//! Tests of the simulator itself: runs are deterministic, and known-good seeds report no violation.

mod restore;
mod scenarios;

use quorate_sim::report::{RunOptions, RunOutcome, parse_regression_seeds, run_catching_panics};
use quorate_sim::{log_world, run_joins, run_members, store_world, world};

/// The allocator that tracks how much memory each simulated member holds.
#[global_allocator]
static ALLOCATOR: quorate_sim_allocator::TrackingAllocator = quorate_sim_allocator::TrackingAllocator;

fn run(world: fn(RunOptions) -> RunOutcome, seed: u64) -> RunOutcome {
    let outcome = run_catching_panics(RunOptions { seed, ..RunOptions::default() }, world);
    assert_eq!(
        outcome.violation, None,
        "seed {seed}; replay: cargo run -p quorate-sim -- --seeds 1 --from {seed} --trace"
    );
    outcome
}

#[test]
fn log_world_is_deterministic() {
    for seed in 1..=6 {
        let first = run(log_world::run, seed);
        assert!(first.events > 100, "seed {seed} produced too few events");
        assert_eq!(first, run(log_world::run, seed), "seed {seed}");
    }
}

#[test]
fn store_world_is_deterministic() {
    let first = run(store_world::run, 2);
    assert!(first.operations > 100 && first.faults["member: crashed"] > 0, "{first:?}");
    assert_eq!(first, run(store_world::run, 2));
}

#[test]
fn cluster_world_is_deterministic() {
    for seed in [2, 6] {
        let first = run(world::run, seed);
        assert!(first.events > 1_000, "seed {seed} produced too few events");
        assert_eq!(first, run(world::run, seed), "seed {seed}");
    }
}

#[test]
fn membership_world_is_deterministic() {
    let first = run(run_members, 10);
    assert!(first.faults["members: joined"] > 0 && first.faults["members: removed"] > 0, "{first:?}");
    assert_eq!(first, run(run_members, 10));
}

/// These seeds cover a member that becomes leader right after installing a snapshot, a joining member that
/// asks a wiped member for its identity, and the removal of the leader of a two-member cluster.
#[test]
fn membership_changes_survive_snapshots_wipes_and_power_losses() {
    let removed: u64 = [8, 40, 82].map(|seed| run(run_members, seed).faults["members: removed"]).iter().sum();
    assert!(removed > 0);
}

#[test]
fn join_world_is_deterministic() {
    let first = run(run_joins, 3);
    assert!(first.faults["joins: admitted"] > 0, "{first:?}");
    assert_eq!(first, run(run_joins, 3));
}

/// These seeds cover an initial member that is killed during bootstrap, and one whose move to another cluster
/// cannot be persisted.
#[test]
fn joins_survive_crashes_and_disk_errors() {
    let abandoned = [9, 28].map(|seed| run(run_joins, seed).faults["joins: own cluster abandoned"]);
    assert!(abandoned.iter().sum::<u64>() > 0);
}

#[test]
fn different_seeds_produce_different_runs() {
    assert_ne!(run(log_world::run, 1).hash, run(log_world::run, 2).hash);
}

#[test]
fn regression_list_parses_and_has_no_duplicates() {
    assert_eq!(parse_regression_seeds("# why\n8  # what it found\n\n19\n"), [8, 19]);
    let mut seeds = parse_regression_seeds(include_str!("../../regressions.txt"));
    seeds.dedup();
    assert_eq!(
        seeds.len(),
        parse_regression_seeds(include_str!("../../regressions.txt")).len(),
        "regressions.txt lists a seed more than once"
    );
}
