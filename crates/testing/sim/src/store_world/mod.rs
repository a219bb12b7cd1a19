//! The world of the store: two members that apply one log to tables in memory and to tables larger than memory.
//!
//! Nothing of a member but its store and its disk is here, so that folding, rewriting, merging, checkpoints and transfers
//! meet crashes, full, failing, rotting and lying disks many times as often as in whole members. Oracles: every answer is
//! what a plain map says at that index, and the hashes are those of the same rows in memory; what was durable is there
//! after every crash; damage is named, never served, and mended from the other member; in the end both hold exactly what
//! the log says, within their memory, and nothing but what their manifests name is left on their disks.
//!
//! One disk at most is damaged. Where the other member can't mend it (it went on), its member is replaced by a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_store::{BodyError, MissingLeaf, CheckpointExport, PendingCheckpoint, MemberIdentity, IncomingCheckpoint, BodyLocation, Store, StoreConfig};

use crate::disk::{CrashKind, DiskFaults, Latency, SimDisk};
use crate::events::EventHash;
use crate::oracle::{Checked, Violation, ensure};
use crate::report::{Options, Outcome, tally};
use crate::rng::{Ppm, Rng};

mod commands;
mod damage;
mod end;
mod life;
mod work;

use commands::{Answer, Command, PAGED, Reference, TABLES};

const MEMBERS: usize = 2;
/// What happens in a seed before the faults end.
const STEPS: std::ops::RangeInclusive<u64> = 200..=900;
/// A command asks for leaves as often at most, where nothing is damaged.
const ASKS_MAX: u32 = 10_000;

struct Entry {
    command: Command,
    answer: Answer<Bytes>,
    hashes: [u128; 3],
}

/// A snapshot on its way from the other member.
struct Receiving {
    export: CheckpointExport,
    incoming: IncomingCheckpoint,
    generation: u64,
    /// Files of an attempt before were kept. One of another snapshot may be as long: it is found out in the end.
    resumed: bool,
}

impl Receiving {
    fn new(export: CheckpointExport, incoming: IncomingCheckpoint, generation: u64) -> Self {
        let resumed = incoming.missing().1.len() < export.files().len();
        Self { export, incoming, generation, resumed }
    }
}

struct Machine {
    disk: SimDisk,
    /// The generation that the member's log names.
    generation: u64,
    store: Option<Store>,
    applied: u64,
    /// The last checkpoint that was complete for sure.
    durable: u64,
    frozen: Option<PendingCheckpoint>,
    receiving: Option<Receiving>,
    /// Bytes at rest were changed, or calls get wrong answers.
    damaged: bool,
    /// Calls were made to fail.
    errors: bool,
}

/// One simulated run of two stores.
pub struct StoreWorld {
    options: Options,
    rng: Rng,
    now: u64,
    hash: EventHash,
    taken: u64,
    config: StoreConfig,
    machines: Vec<Machine>,
    log: Vec<Entry>,
    reference: Reference,
    appended: u64,
    /// Of all faults one in so many steps.
    fault_one_in: u64,
    damaged: Option<usize>,
    operations: u64,
    counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed to its end.
#[must_use]
pub fn run(options: Options) -> Outcome {
    let mut world = StoreWorld::new(options);
    let violation = world.run().err();
    world.outcome(violation)
}

fn identity(member: usize) -> MemberIdentity {
    MemberIdentity { cluster: ClusterId(7), member: MemberId(member as u64 + 1), incarnation: Incarnation(9) }
}

impl StoreWorld {
    fn new(options: Options) -> Self {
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
        let machines = (0..MEMBERS)
            .map(|member| Machine {
                disk: SimDisk::new(rng.fork(10 + member as u64), Latency::default(), true),
                generation: 0,
                store: None,
                applied: 0,
                durable: 0,
                frozen: None,
                receiving: None,
                damaged: false,
                errors: false,
            })
            .collect();
        Self {
            now: 0,
            hash: EventHash::default(),
            taken: 0,
            config,
            machines,
            log: Vec::new(),
            reference: Reference::new(),
            appended: 0,
            fault_one_in: *rng.pick(&[10, 30, 100]),
            damaged: None,
            operations: 0,
            counts: BTreeMap::new(),
            options,
            rng,
        }
    }

    fn trace(&self, what: impl FnOnce() -> String) {
        if self.options.trace {
            println!("{:>14.6} ms  {}", self.now as f64 / 1e6, what());
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn run(&mut self) -> Checked {
        self.trace(|| format!("{:?}", self.config));
        for member in 0..MEMBERS {
            self.found(member)?;
        }
        for _ in 0..self.rng.between(*STEPS.start(), *STEPS.end()) {
            let member = self.rng.below(MEMBERS as u64) as usize;
            if self.rng.one_in(self.fault_one_in) {
                self.fault(member);
            }
            self.step(member)?;
        }
        self.trace(|| "the faults end".to_owned());
        self.judge_the_end()
    }

    /// One step of a member, with a crash in the middle of it now and then.
    fn step(&mut self, member: usize) -> Checked {
        self.taken += 1;
        let begun = self.now;
        self.machines[member].disk.begin(begun);
        if self.machines[member].store.is_none() {
            self.start(member)?;
        } else {
            let before = (self.machines[member].generation, self.machines[member].durable);
            self.work(member)?;
            self.passes(member);
            if self.rng.one_in(4 * self.fault_one_in) {
                // What came after the crash never happened.
                let at = self.rng.between(begun, self.now);
                (self.machines[member].generation, self.machines[member].durable) = before;
                self.crash(member, at);
            }
        }
        self.passes(member);
        let machine = &self.machines[member];
        let state = [self.now, member as u64, machine.applied, machine.durable, machine.generation];
        state.into_iter().for_each(|number| self.hash.number(number));
        Ok(())
    }

    /// The disk calls of a step are complete.
    fn passes(&mut self, member: usize) {
        self.now = self.now.max(self.machines[member].disk.busy_until());
    }

    fn entry(&mut self, index: u64) -> &Entry {
        while (self.log.len() as u64) < index {
            let command = Command::draw(&mut self.rng, &mut self.appended);
            let index = LogIndex(self.log.len() as u64 + 1);
            let (answer, hashes) = self.reference.apply(index, &command);
            self.log.push(Entry { command, answer, hashes });
        }
        &self.log[index as usize - 1]
    }

    /// Applies the next command of the log. False where the member is down, or replaced, because of it.
    fn apply(&mut self, member: usize) -> Checked<bool> {
        let index = self.machines[member].applied + 1;
        let Some(store) = self.machines[member].store.clone() else { return Ok(false) };
        let command = self.entry(index).command.clone();
        store.write().begin(LogIndex(index));
        for _ in 0..ASKS_MAX {
            let asked = command.apply(&mut store.write());
            let unread = match asked {
                Err(MissingLeaf(at)) => store.load(at).err().map(|error| (at, error)),
                Ok(answer) => match self.with_bodies(&store, answer) {
                    Ok(answer) => {
                        let hashes = TABLES.map(|table| store.read().hash(table));
                        let entry = &self.log[index as usize - 1];
                        ensure!(
                            answer == entry.answer,
                            "member {member} at {index}: {command:?} comes to {answer:?}, not {:?}",
                            entry.answer
                        );
                        ensure!(
                            hashes == entry.hashes,
                            "member {member} at {index}: {command:?}: other hashes"
                        );
                        self.machines[member].applied = index;
                        self.operations += 1;
                        return Ok(true);
                    }
                    Err(unread) => Some(unread),
                },
            };
            if let Some((at, error)) = unread
                && !self.unreadable(member, at, &error)?
            {
                return Ok(false);
            }
        }
        Err(Violation(format!("member {member} never has all leaves for {command:?}")))
    }

    /// The same answer with the bodies' bytes.
    fn with_bodies(
        &self,
        store: &Store,
        answer: Answer<BodyLocation>,
    ) -> Result<Answer<Bytes>, (BodyLocation, BodyError)> {
        let load = |at: BodyLocation| store.load(at).map_err(|error| (at, error));
        Ok(match answer {
            Answer::Changed(count) => Answer::Changed(count),
            Answer::Count(count) => Answer::Count(count),
            Answer::Rows(rows) => {
                let rows = rows.into_iter().map(|(key, row, at)| Ok((key, row, at.map(load).transpose()?)));
                Answer::Rows(rows.collect::<Result<_, _>>()?)
            }
        })
    }

    fn outcome(&self, violation: Option<Violation>) -> Outcome {
        let mut faults = self.counts.clone();
        self.machines.iter().for_each(|machine| tally(&mut faults, machine.disk.counts().faults()));
        Outcome {
            seed: self.options.seed,
            violation: violation.map(|Violation(what)| format!("at {:.6} ms: {what}", self.now as f64 / 1e6)),
            events: self.taken,
            virtual_nanos: self.now,
            hash: self.hash.value(),
            operations: self.operations,
            faults,
        }
    }
}
