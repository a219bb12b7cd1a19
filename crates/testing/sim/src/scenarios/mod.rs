//! Scripted scenarios that reproduce bugs known from other systems. Each is named after the failure.
//!
//! A scenario drives complete members through the sequence that caused the bug, with several seeds to vary
//! the timing. The usual oracles check the run, and the script adds its own assertions.
//!
//! Invariant: every scenario verifies that it reached the state in which the bug would appear
//! ([`Script::wait_until`], `ensure!`), so that it cannot pass vacuously.

mod auth;
mod budget;
mod compaction;
mod durability;
mod elections;
mod erasure;
mod feature_versions;
mod force_new_cluster;
mod jobs;
mod joins;
mod large_work;
mod leases;
mod members;
mod moves;
mod panics;
mod queues;
mod reads;
mod snapshots;
mod stalls;
mod watches;

use quorate_models::keys::{RangeResult, Value};
use quorate_replica::joining::JoinPolicy;

use crate::nemesis::FaultPlan;
use crate::oracle::CheckResult;
use crate::report::{Mutant, RunOptions, RunOutcome};
use crate::world::script::{self, Script, ScriptConfig};
use crate::world::{JoinMethod, MemberSettings, WorldKind};

/// A scripted simulation run.
#[derive(Clone, Copy)]
pub struct Scenario {
    pub name: &'static str,
    config: ScriptConfig,
    steps: fn(&mut Script) -> CheckResult,
    /// The number of seeds to run it with.
    pub seeds: u64,
    /// The names of the mutants (planted bugs) that it must detect.
    pub detects: &'static [&'static str],
}

impl Scenario {
    /// Creates a scenario with three fixed members and no background clients.
    const fn new(name: &'static str, steps: fn(&mut Script) -> CheckResult) -> Self {
        let config = ScriptConfig {
            kind: WorldKind::Fixed,
            initial_members: 3,
            nodes: 3,
            starts_initial_members: true,
            background_clients: 0,
            join_method: JoinMethod::Merge,
            join_policy: JoinPolicy::Anyone,
            tune: |_, _| {},
        };
        Self { name, config, steps, seeds: 6, detects: &[] }
    }

    const fn members(mut self, members: usize) -> Self {
        (self.config.initial_members, self.config.nodes) = (members, members);
        self
    }

    /// Enables membership changes and adds `nodes` nodes that start out vacant.
    const fn with_vacant_nodes(mut self, nodes: usize) -> Self {
        self.config.kind = WorldKind::Members;
        self.config.nodes += nodes;
        self
    }

    /// Adds `nodes` nodes that bootstrap their own single-member clusters and may be merged.
    const fn with_standalone_nodes(mut self, nodes: usize) -> Self {
        self.config.kind = WorldKind::Joins;
        self.config.nodes += nodes;
        self
    }

    /// Admits only members that were added explicitly.
    const fn with_added_only_join_policy(mut self) -> Self {
        self.config.join_policy = JoinPolicy::AddedOnly;
        self
    }

    /// Makes joining nodes start empty and request admission.
    const fn joining_by_request(mut self) -> Self {
        self.config.join_method = JoinMethod::RequestAdmission;
        self
    }

    /// Starts the script with no member running.
    const fn initially_stopped(mut self) -> Self {
        self.config.starts_initial_members = false;
        self
    }

    const fn tune(mut self, tune: fn(&mut FaultPlan, &mut MemberSettings)) -> Self {
        self.config.tune = tune;
        self
    }

    const fn with_background_clients(mut self, clients: usize) -> Self {
        self.config.background_clients = clients;
        self
    }

    const fn detects(mut self, mutants: &'static [&'static str]) -> Self {
        self.detects = mutants;
        self
    }

    #[must_use]
    pub fn run(&self, options: RunOptions) -> RunOutcome {
        script::run(options, self.config, self.steps)
    }

    /// Returns the mutants in this build that the scenario must detect.
    pub fn mutants(&self) -> impl Iterator<Item = (&'static str, Mutant)> {
        let detects = self.detects;
        Mutant::all().iter().copied().filter(move |(name, _)| detects.contains(name))
    }
}

/// All scenarios, grouped by module.
pub const ALL: &[&[Scenario]] = &[
    durability::ALL,
    compaction::ALL,
    reads::ALL,
    watches::ALL,
    snapshots::ALL,
    erasure::ALL,
    queues::ALL,
    budget::ALL,
    large_work::ALL,
    leases::ALL,
    jobs::ALL,
    auth::ALL,
    feature_versions::ALL,
    elections::ALL,
    stalls::ALL,
    members::ALL,
    joins::ALL,
    moves::ALL,
    force_new_cluster::ALL,
    panics::ALL,
];

/// Returns the scenario with this name, or all scenarios if `name` is "all".
#[must_use]
pub fn named(name: &str) -> Vec<Scenario> {
    all().filter(|scenario| name == "all" || name == scenario.name).collect()
}

pub fn all() -> impl Iterator<Item = Scenario> {
    ALL.iter().copied().flatten().copied()
}

/// Returns whether a single-key read returned `value`.
fn has_value(reply: &RangeResult, value: &str) -> bool {
    let [kv] = &reply.kvs[..] else { return false };
    matches!(&kv.value, Value::Inline(bytes) if bytes == value.as_bytes())
}

/// Writes `count` values of about `bytes` bytes sequentially, spread over a few keys.
fn put_many(s: &mut Script, member: usize, count: usize, bytes: usize) -> CheckResult {
    for number in 0..count {
        let value = format!("{}.{number}.{}", s.now(), "x".repeat(bytes));
        s.put(member, &format!("p{}", number % 7), &value)?;
    }
    Ok(())
}
