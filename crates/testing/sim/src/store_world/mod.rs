//! The store world: two members apply one log to in-memory tables and to paged tables that are larger than
//! memory.
//!
//! A member here consists only of its store and its disk. Folding, rewriting, merging, checkpoints and
//! snapshot transfers therefore meet crashes, full disks, I/O errors, bit rot and silent disk faults far more
//! often than in the full-cluster world. The checks are:
//!
//! - Every result equals that of a plain map at the same index, and the hashes equal those of the same rows
//!   in memory.
//! - Durable data survives every crash.
//! - Corruption is reported, never served, and repaired from the other member.
//! - At the end, both members hold exactly what the log implies and stay within their memory limits, and
//!   their disks contain only the files that their manifests list.
//!
//! At most one disk is corrupt. If the other member cannot repair it because it has moved on, the corrupt
//! member is replaced from a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_store::{
    BodyError, BodyLocation, CheckpointExport, IncomingCheckpoint, MemberIdentity, MissingLeaf,
    PendingCheckpoint, Store, StoreConfig,
};

use crate::disk::{CrashKind, DiskFaults, DiskLatency, SimDisk};
use crate::events::EventHash;
use crate::oracle::{CheckResult, Violation, ensure};
use crate::report::{RunOptions, RunOutcome, tally};
use crate::rng::{Ppm, Rng};

mod commands;
mod faults;
mod final_check;
mod lifecycle;
mod work;

use commands::{Command, PAGED, StoreCommandResult, StoreReference, TABLES};

const MEMBERS: usize = 2;
/// The range of the number of steps that a seed runs before the faults end.
const STEPS: std::ops::RangeInclusive<u64> = 200..=900;
/// The maximum number of times that a command may request leaves if nothing is corrupt.
const LEAF_REQUESTS_MAX: u32 = 10_000;

/// A log entry with its expected result and the expected table hashes after it.
struct ExpectedEntry {
    command: Command,
    result: StoreCommandResult<Bytes>,
    hashes: [u128; 3],
}

/// A snapshot transfer from the other member that is in progress.
struct SnapshotTransferInProgress {
    export: CheckpointExport,
    incoming: IncomingCheckpoint,
    generation: u64,
    /// Whether files of an earlier attempt were kept. A file of a different snapshot may have the same
    /// length, which is only detected at the end.
    resumed: bool,
}

impl SnapshotTransferInProgress {
    fn new(export: CheckpointExport, incoming: IncomingCheckpoint, generation: u64) -> Self {
        let resumed = incoming.missing().1.len() < export.files().len();
        Self { export, incoming, generation, resumed }
    }
}

/// A member of the store world: a store and its disk.
struct StoreNode {
    disk: SimDisk,
    /// The store generation that the member's log refers to.
    generation: u64,
    store: Option<Store>,
    applied: u64,
    /// The index of the last checkpoint that is known to be complete.
    durable: u64,
    frozen: Option<PendingCheckpoint>,
    receiving: Option<SnapshotTransferInProgress>,
    /// Whether stored bytes were changed or disk operations return wrong data.
    is_corrupted: bool,
    /// Whether I/O errors were injected.
    has_io_errors: bool,
}

/// One simulated run of two stores.
pub struct StoreWorld {
    options: RunOptions,
    rng: Rng,
    now: u64,
    hash: EventHash,
    steps_taken: u64,
    config: StoreConfig,
    nodes: Vec<StoreNode>,
    log: Vec<ExpectedEntry>,
    reference: StoreReference,
    appended: u64,
    /// The average number of steps per injected fault.
    fault_one_in: u64,
    corrupted_member: Option<usize>,
    operations: u64,
    counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed to completion.
#[must_use]
pub fn run(options: RunOptions) -> RunOutcome {
    let mut world = StoreWorld::new(options);
    let violation = world.run().err();
    world.outcome(violation)
}

fn identity(member: usize) -> MemberIdentity {
    MemberIdentity { cluster: ClusterId(7), member: MemberId(member as u64 + 1), incarnation: Incarnation(9) }
}

impl StoreWorld {
    fn new(options: RunOptions) -> Self {
        let mut rng = Rng::new(options.seed ^ 0x5701_0000);
        let config = StoreConfig {
            memtable_bytes_max: *rng.pick(&[64 << 10, 256 << 10]),
            segment_bytes_max: *rng.pick(&[32 << 10, 128 << 10]),
            body_cache_bytes: *rng.pick(&[0, 32 << 10]),
            small_segments_max: 4,
            merge_width: 3,
            runs_max: 6,
            paged: PAGED.to_vec(),
            leaf_cache_bytes: *rng.pick(&[0, 20 << 10, 100 << 10]),
            pending_bytes_max: *rng.pick(&[0, 16 << 10, 64 << 10]),
            ..StoreConfig::default()
        };
        let nodes = (0..MEMBERS)
            .map(|member| StoreNode {
                disk: SimDisk::new(rng.fork(10 + member as u64), DiskLatency::default(), true),
                generation: 0,
                store: None,
                applied: 0,
                durable: 0,
                frozen: None,
                receiving: None,
                is_corrupted: false,
                has_io_errors: false,
            })
            .collect();
        Self {
            now: 0,
            hash: EventHash::default(),
            steps_taken: 0,
            config,
            nodes,
            log: Vec::new(),
            reference: StoreReference::new(),
            appended: 0,
            fault_one_in: *rng.pick(&[10, 30, 100]),
            corrupted_member: None,
            operations: 0,
            counts: BTreeMap::new(),
            options,
            rng,
        }
    }

    fn trace(&self, message: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>14.6} ms  {}", self.now as f64 / 1e6, message());
        }
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn run(&mut self) -> CheckResult {
        self.trace(|| format!("{:?}", self.config));
        for member in 0..MEMBERS {
            self.create_store(member)?;
        }
        for _ in 0..self.rng.between(*STEPS.start(), *STEPS.end()) {
            let member = self.rng.below(MEMBERS as u64) as usize;
            if self.rng.one_in(self.fault_one_in) {
                self.inject_fault(member);
            }
            self.step(member)?;
        }
        self.trace(|| "the faults end".to_owned());
        self.check_final_state()
    }

    /// Runs one step of a member, occasionally with a crash in the middle of it.
    fn step(&mut self, member: usize) -> CheckResult {
        self.steps_taken += 1;
        let start = self.now;
        self.nodes[member].disk.begin_step(start);
        if self.nodes[member].store.is_none() {
            self.start(member)?;
        } else {
            let before = (self.nodes[member].generation, self.nodes[member].durable);
            self.run_random_task(member)?;
            self.wait_for_disk(member);
            if self.rng.one_in(4 * self.fault_one_in) {
                // Roll back the progress that was made after the time of the crash.
                let at = self.rng.between(start, self.now);
                (self.nodes[member].generation, self.nodes[member].durable) = before;
                self.crash(member, at);
            }
        }
        self.wait_for_disk(member);
        let node = &self.nodes[member];
        let state = [self.now, member as u64, node.applied, node.durable, node.generation];
        state.into_iter().for_each(|number| self.hash.add_number(number));
        Ok(())
    }

    /// Advances the time until the disk operations of a step are complete.
    fn wait_for_disk(&mut self, member: usize) {
        self.now = self.now.max(self.nodes[member].disk.busy_until());
    }

    fn entry(&mut self, index: u64) -> &ExpectedEntry {
        while (self.log.len() as u64) < index {
            let command = Command::generate(&mut self.rng, &mut self.appended);
            let index = LogIndex(self.log.len() as u64 + 1);
            let (result, hashes) = self.reference.apply(index, &command);
            self.log.push(ExpectedEntry { command, result, hashes });
        }
        &self.log[index as usize - 1]
    }

    /// Applies the next command of the log. Returns false if the member went down or was replaced as a
    /// result.
    fn apply(&mut self, member: usize) -> CheckResult<bool> {
        let index = self.nodes[member].applied + 1;
        let Some(store) = self.nodes[member].store.clone() else { return Ok(false) };
        let command = self.entry(index).command.clone();
        store.write().begin_command(LogIndex(index));
        for _ in 0..LEAF_REQUESTS_MAX {
            let attempt = command.apply(&mut store.write());
            let unreadable = match attempt {
                Err(MissingLeaf(at)) => store.load(at).err().map(|error| (at, error)),
                Ok(result) => match self.with_bodies(&store, result) {
                    Ok(result) => {
                        let hashes = TABLES.map(|table| store.read().hash(table));
                        let entry = &self.log[index as usize - 1];
                        ensure!(
                            result == entry.result,
                            "member {member} at index {index}: {command:?} returned {result:?}, expected {:?}",
                            entry.result
                        );
                        ensure!(
                            hashes == entry.hashes,
                            "member {member} at index {index}: the table hashes differ after {command:?}"
                        );
                        self.nodes[member].applied = index;
                        self.operations += 1;
                        return Ok(true);
                    }
                    Err(unreadable) => Some(unreadable),
                },
            };
            if let Some((at, error)) = unreadable
                && !self.handle_unreadable(member, at, &error)?
            {
                return Ok(false);
            }
        }
        Err(Violation(format!("member {member} never loads all leaves for {command:?}")))
    }

    /// Returns the same result with each body location replaced by the body's bytes.
    fn with_bodies(
        &self,
        store: &Store,
        result: StoreCommandResult<BodyLocation>,
    ) -> Result<StoreCommandResult<Bytes>, (BodyLocation, BodyError)> {
        let load = |at: BodyLocation| store.load(at).map_err(|error| (at, error));
        Ok(match result {
            StoreCommandResult::Changed(count) => StoreCommandResult::Changed(count),
            StoreCommandResult::Count(count) => StoreCommandResult::Count(count),
            StoreCommandResult::Rows(rows) => {
                let rows = rows.into_iter().map(|(key, row, at)| Ok((key, row, at.map(load).transpose()?)));
                StoreCommandResult::Rows(rows.collect::<Result<_, _>>()?)
            }
        })
    }

    fn outcome(&self, violation: Option<Violation>) -> RunOutcome {
        let mut faults = self.counts.clone();
        self.nodes.iter().for_each(|node| tally(&mut faults, node.disk.counts().faults()));
        RunOutcome {
            seed: self.options.seed,
            violation: violation
                .map(|Violation(message)| format!("at {:.6} ms: {message}", self.now as f64 / 1e6)),
            events: self.steps_taken,
            virtual_nanos: self.now,
            hash: self.hash.value(),
            operations: self.operations,
            faults,
        }
    }
}
