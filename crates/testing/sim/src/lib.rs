//! The deterministic simulator. It runs entire clusters on one thread from one seed, and injects disk,
//! network and clock faults.
//!
//! Invariants:
//!
//! - A run depends only on its seed and options, never on the wall clock, threads, memory addresses or hash
//!   map order. Two runs of the same seed have the same event hash.
//! - A violation reports the broken property, the virtual time and the seed.

#![forbid(unsafe_code)]

pub mod clock;
pub mod disk;
pub mod events;
pub mod log_world;
pub mod nemesis;
pub mod network;
pub mod oracle;
pub mod parallel;
pub mod report;
pub mod rng;
pub mod scenarios;
pub mod store_world;
pub mod workload;
pub mod world;

/// Runs a seed in the world with membership changes.
#[must_use]
pub fn run_members(options: report::RunOptions) -> report::RunOutcome {
    world::run_with(options, world::WorldKind::Members)
}

/// Runs a seed in the world in which members join through join requests.
#[must_use]
pub fn run_joins(options: report::RunOptions) -> report::RunOutcome {
    world::run_with(options, world::WorldKind::Joins)
}

/// Runs a seed in the world in which disks fill up.
#[must_use]
pub fn run_full_disks(options: report::RunOptions) -> report::RunOutcome {
    world::run_with(options, world::WorldKind::Full)
}

/// Runs a seed in the log world and, if that finds no violation, in the full cluster world.
#[must_use]
pub fn run_both(options: report::RunOptions) -> report::RunOutcome {
    if !options.mutant.is_detectable_in_log_world() {
        return world::run(options);
    }
    let log_outcome = log_world::run(options);
    if log_outcome.violation.is_some() { log_outcome } else { log_outcome.merge(world::run(options)) }
}
