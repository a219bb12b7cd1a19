//! A survivor whose data becomes a cluster of one, and a loss of power while that is written.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_wal::{RecoveredWal, Wal};

use super::Script;
use crate::disk::{CrashKind, Latency, Past, SimDisk};
use crate::oracle::{Checked, Violation, ensure};
use crate::rng::Rng;

/// How often luck is tried at each start: most losses of power leave all of a write, or nothing.
const LOSSES_MAX: usize = 300;
/// A start writes a bit further on than the one before, so that other records are torn apart by the end of a sector.
const STARTS_MAX: usize = 100;

/// What the next start of a member that is down will find.
#[derive(Debug)]
pub struct Left {
    pub log: RecoveredWal,
    /// It says that a cluster of one is to be made.
    pub is_noted: bool,
}

struct Loss {
    at: u64,
    disk: Past,
    left: Left,
}

impl Script {
    /// Starts a member so that its data becomes a cluster of one, and has its machine lose its power before, during or after
    /// any write that this takes: as often as it takes until what is left is as `wanted`.
    pub fn cut_short_forcing(&mut self, machine: usize, wanted: impl Fn(&Left) -> bool) -> Checked {
        for _ in 0..STARTS_MAX {
            let before = self.left(machine)?;
            self.force_new_cluster(machine)?;
            let mut losses = self.losses_of_power(machine, &wanted)?;
            let found = losses.last().is_some_and(|loss| wanted(&loss.left));
            if !found {
                // It goes on from one that left next to nothing.
                losses.retain(|loss| loss.left.log.last_index == before.log.last_index);
                losses.sort_by_key(|loss| loss.left.log.end);
            }
            let Some(Loss { at, disk, .. }) = losses.pop() else { break };
            self.pass(at.saturating_sub(self.now()))?;
            self.crash(machine, CrashKind::Power);
            self.world.machines[machine].disk.go_back_to(&disk);
            if found {
                return Ok(());
            }
        }
        Err(Violation("no loss of power leaves the data as the script wants it".to_owned()))
    }

    /// What losses of power may leave of a member that has just started, each once, up to one that is as `wanted`.
    fn losses_of_power(&mut self, machine: usize, wanted: impl Fn(&Left) -> bool) -> Checked<Vec<Loss>> {
        let writes = self.world.machines[machine].disk.writes_under_way();
        ensure!(!writes.is_empty(), "member {machine} is a cluster of one already");
        let mut losses: Vec<Loss> = Vec::new();
        for _ in 0..LOSSES_MAX {
            let (issued, durable) = *self.world.rng.pick(&writes);
            let at = self.world.rng.between(issued, durable);
            let disk = self.world.machines[machine].disk.if_power_fails(at);
            if losses.iter().any(|loss| loss.disk == disk) {
                continue;
            }
            let left = left_on(&disk)?;
            let is_wanted = wanted(&left);
            losses.push(Loss { at, disk, left });
            if is_wanted {
                break;
            }
        }
        Ok(losses)
    }

    /// What is on the disk of a member that is down.
    pub fn left(&self, machine: usize) -> Checked<Left> {
        left_on(&self.copy_disk(machine))
    }

    /// Whether a member has started, and whatever that wrote is durable.
    #[must_use]
    pub fn is_open(&self, machine: usize) -> bool {
        self.world.machines[machine].serving(self.now()).is_some()
    }
}

fn left_on(past: &Past) -> Checked<Left> {
    let disk = SimDisk::new(Rng::new(0), Latency::default(), true);
    disk.go_back_to(past);
    let is_noted = disk.list("").is_ok_and(|files| files.iter().any(|file| file.path == "survivor"));
    let opened = Wal::open(Arc::new(disk), quorate_wal::Config::default(), None);
    let (_, log) = opened.map_err(|error| Violation(format!("a log does not open: {error}")))?;
    Ok(Left { log, is_noted })
}
