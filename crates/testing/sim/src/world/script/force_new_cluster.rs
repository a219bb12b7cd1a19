//! Script operations that interrupt a force-new-cluster recovery with a power loss.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_wal::{RecoveredWal, Wal};

use super::Script;
use crate::disk::{CrashKind, DiskLatency, DiskSnapshot, SimDisk};
use crate::oracle::{CheckResult, Violation, ensure};
use crate::rng::Rng;

/// The number of power losses that are tried per start. Most of them leave a write either complete or absent.
const POWER_LOSSES_MAX: usize = 300;
/// The number of starts that are tried. Each start writes at a slightly later offset than the previous one,
/// so sector boundaries tear different records.
const STARTS_MAX: usize = 100;

/// The on-disk state that a stopped member will find at its next start.
#[derive(Debug)]
pub struct OnDiskState {
    pub log: RecoveredWal,
    /// Whether the marker file for a force-new-cluster recovery exists.
    pub has_marker: bool,
}

/// A possible power loss: its time and the disk contents that it leaves.
struct PowerLoss {
    at: u64,
    disk: DiskSnapshot,
    state: OnDiskState,
}

impl Script {
    /// Starts a member with force-new-cluster and cuts its power before, during or after one of the
    /// recovery's writes. Repeats this until the remaining state satisfies `predicate`.
    pub fn interrupt_force_new_cluster(
        &mut self,
        node: usize,
        predicate: impl Fn(&OnDiskState) -> bool,
    ) -> CheckResult {
        for _ in 0..STARTS_MAX {
            let before = self.on_disk_state(node)?;
            self.force_new_cluster(node)?;
            let mut losses = self.sample_power_losses(node, &predicate)?;
            let is_match = losses.last().is_some_and(|loss| predicate(&loss.state));
            if !is_match {
                // Continue from a power loss that left almost nothing of the new writes.
                losses.retain(|loss| loss.state.log.last_index == before.log.last_index);
                losses.sort_by_key(|loss| loss.state.log.end);
            }
            let Some(PowerLoss { at, disk, .. }) = losses.pop() else { break };
            self.advance(at.saturating_sub(self.now()))?;
            self.crash(node, CrashKind::Power);
            self.world.nodes[node].disk.restore(&disk);
            if is_match {
                return Ok(());
            }
        }
        Err(Violation("no power loss leaves the state that the script requires".to_owned()))
    }

    /// Returns the distinct states that a power loss can leave on a member that has just started. Stops at
    /// the first state that satisfies `predicate`.
    fn sample_power_losses(
        &mut self,
        node: usize,
        predicate: impl Fn(&OnDiskState) -> bool,
    ) -> CheckResult<Vec<PowerLoss>> {
        let writes = self.world.nodes[node].disk.writes_in_flight();
        ensure!(!writes.is_empty(), "member {node} is already a single-member cluster");
        let mut losses: Vec<PowerLoss> = Vec::new();
        for _ in 0..POWER_LOSSES_MAX {
            let (issued, durable) = *self.world.rng.pick(&writes);
            let at = self.world.rng.between(issued, durable);
            let disk = self.world.nodes[node].disk.snapshot_after_power_loss(at);
            if losses.iter().any(|loss| loss.disk == disk) {
                continue;
            }
            let on_disk_state = read_on_disk_state(&disk)?;
            let is_match = predicate(&on_disk_state);
            losses.push(PowerLoss { at, disk, state: on_disk_state });
            if is_match {
                break;
            }
        }
        Ok(losses)
    }

    /// Returns the on-disk state of a stopped member.
    pub fn on_disk_state(&self, node: usize) -> CheckResult<OnDiskState> {
        read_on_disk_state(&self.copy_disk(node))
    }

    /// Returns whether a member has started and all writes of its startup are durable.
    #[must_use]
    pub fn is_open(&self, node: usize) -> bool {
        self.world.nodes[node].serving(self.now()).is_some()
    }
}

fn read_on_disk_state(image: &DiskSnapshot) -> CheckResult<OnDiskState> {
    let disk = SimDisk::new(Rng::new(0), DiskLatency::default(), true);
    disk.restore(image);
    let has_marker =
        disk.list("").is_ok_and(|files| files.iter().any(|file| file.path == "force-new-cluster"));
    let opened = Wal::open(Arc::new(disk), quorate_wal::Config::default(), None);
    let (_, log) = opened.map_err(|error| Violation(format!("cannot open the log: {error}")))?;
    Ok(OnDiskState { log, has_marker })
}
