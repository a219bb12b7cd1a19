//! Scrubs a member's disk, as an operator who suspects corruption would: it reads all records and repairs the
//! corrupt ones.
//!
//! Invariant: once the faults have ended and the other members serve, every record on a corrupt disk can be
//! repaired, because the other members have it.

use quorate_models::keys::tables::{HISTORY, KEYS};
use quorate_models::tree::tables::{TREE, TREE_VALUES};
use quorate_replica::pipeline::{StageInput, TransferInput};
use quorate_store::{BodyLocation, Store};

use super::{MILLI, World, WorldEvent};
use crate::oracle::{CheckResult, Violation, ensure};

/// The interval between two scrubs of a disk while its records are being repaired.
const SCRUB_INTERVAL_NANOS: u64 = 400 * MILLI;
/// The number of scrubs after which all records must be repaired.
const SCRUBS_MAX: u32 = 60;
/// The number of keys that one step verifies.
const KEYS_MAX: usize = 1_000;

impl World {
    /// Schedules a scrub of a member, because a client could not read one of its records.
    pub(super) fn scrub_soon(&mut self, member: usize) {
        let epoch = self.nodes[member].epoch;
        let wait = self.rng.below(SCRUB_INTERVAL_NANOS);
        self.events.schedule_after(wait, WorldEvent::Scrub { member, epoch });
    }

    /// Starts a repair of each record that a member cannot read, and returns their number.
    pub(super) fn scrub(&mut self, member: usize) -> usize {
        let now = self.events.now();
        let Some(running) = self.nodes[member].serving(now) else { return 0 };
        let corrupt = find_corrupt_records(&running.stages.store);
        for &at in &corrupt {
            self.count("record: corruption detected by a scrub");
            self.hand_off(member, now, StageInput::Transfer(TransferInput::Repair(at)));
        }
        corrupt.len()
    }

    /// Returns true once every record of every member is readable. Otherwise it starts repairs of the corrupt
    /// records.
    pub(super) fn all_records_intact(&mut self) -> Result<bool, Violation> {
        let now = self.events.now();
        if now < self.scrub_due_at {
            return Ok(false);
        }
        self.scrub_due_at = now + SCRUB_INTERVAL_NANOS;
        self.scrub_rounds += 1;
        let is_relevant = |member: &usize| self.operator.is_none() || self.is_member(*member);
        let corrupted_members =
            (0..self.nodes.len()).filter(is_relevant).filter(|&member| self.nodes[member].is_corrupted);
        for member in corrupted_members.collect::<Vec<_>>() {
            let remaining = self.scrub(member);
            ensure!(
                remaining == 0 || self.scrub_rounds <= SCRUBS_MAX,
                "{remaining} records of member {member} are corrupt and were not repaired, although the \
                 other members have them"
            );
            if remaining > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl World {
    /// Checks that an installed snapshot is intact. It is verified before it is installed, so corruption on
    /// the sender's disk must not spread.
    pub(super) fn check_installed_snapshot(&self, member: usize) -> CheckResult {
        let node = &self.nodes[member];
        if (self.corrupted_member.is_none() && !self.rot_was_received)
            || node.is_corrupted
            || node.has_io_errors
        {
            return Ok(());
        }
        let Some(running) = &node.running else { return Ok(()) };
        let corrupt_count = find_corrupt_records(&running.stages.store).len();
        ensure!(
            corrupt_count == 0,
            "member {member} installed a snapshot with {corrupt_count} corrupt records"
        );
        Ok(())
    }
}

fn find_corrupt_records(store: &Store) -> Vec<BodyLocation> {
    let mut locations = Vec::new();
    for table in [KEYS, HISTORY, TREE, TREE_VALUES] {
        let mut from = Vec::new();
        // A read that fails for a reason other than corruption is retried in the next scrub.
        while let Ok(part) = store.verify_bodies(table, &from, KEYS_MAX) {
            locations.extend(part.corrupt.into_iter().map(|(_, at, _)| at));
            match part.next {
                Some(next) => from = next,
                None => break,
            }
        }
    }
    locations
}
