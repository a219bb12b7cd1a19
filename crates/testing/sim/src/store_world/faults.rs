//! Disk faults in the store world, and how a member recovers from them.

use super::*;
use crate::disk::BitRotTarget;

/// The number of repair attempts per record. The second one follows after the other member has caught up.
const REPAIR_ATTEMPTS: u32 = 2;

impl StoreWorld {
    pub(super) fn inject_fault(&mut self, member: usize) {
        let kind = self.rng.below(10);
        self.trace(|| format!("m{member}: fault {kind}"));
        let disk = self.nodes[member].disk.clone();
        match kind {
            0..3 => {
                let at = self.now;
                if self.nodes[member].store.is_some() {
                    self.crash(member, at);
                }
            }
            3 => {
                let errors = (Ppm(5_000), Ppm(20_000), Ppm(20_000));
                let faults = DiskFaults {
                    read_error: errors.0,
                    write_error: errors.1,
                    sync_error: errors.2,
                    ..disk.faults()
                };
                disk.set_faults(DiskFaults { error_budget: 1, ..faults });
                self.nodes[member].has_io_errors = true;
            }
            4 => disk.set_capacity(disk.used_bytes() + self.rng.below(200_000)),
            5 | 6 => disk.set_capacity(u64::MAX),
            _ => self.corrupt(member),
        }
    }

    /// Corrupts the member's disk, unless the other disk is already corrupt.
    fn corrupt(&mut self, member: usize) {
        if *self.corrupted_member.get_or_insert(member) != member {
            return;
        }
        let node = &mut self.nodes[member];
        node.is_corrupted = true;
        let disk = node.disk.clone();
        // Snapshots are only transferred between intact members here. The full-cluster world tests corrupt
        // transfers.
        self.nodes.iter_mut().for_each(|node| node.receiving = None);
        let faults = DiskFaults { corruption_budget: 1, ..disk.faults() };
        let chance = Ppm(10_000);
        match self.rng.below(8) {
            0..5 => {
                for _ in 0..self.rng.between(1, 10) {
                    disk.flip_random_bit(BitRotTarget::WrittenByte, &|path| path.contains("/segment-"));
                }
            }
            5 => drop(disk.flip_random_bit(BitRotTarget::WrittenByte, &|path| {
                path.contains("/run-") || path.ends_with("/manifest")
            })),
            6 => {
                disk.set_faults(DiskFaults { misdirected_read: chance, misdirected_write: chance, ..faults })
            }
            _ => disk.set_faults(DiskFaults { stale_read: chance, read_flip: chance, ..faults }),
        }
    }

    /// Handles an unreadable record or leaf. Returns true once it is readable again, and false if the member
    /// went down or was replaced.
    pub(super) fn handle_unreadable(
        &mut self,
        member: usize,
        at: BodyLocation,
        error: &BodyError,
    ) -> CheckResult<bool> {
        self.trace(|| format!("m{member}: {error}"));
        let node = &self.nodes[member];
        match error {
            BodyError::Io { .. } => {
                ensure!(
                    node.has_io_errors,
                    "member {member} reported an I/O error although none was injected: {error}"
                );
                let now = self.now.max(node.disk.busy_until());
                self.crash(member, now);
                return Ok(false);
            }
            BodyError::SegmentDeleted { .. } => {
                return Err(Violation(format!("member {member} deleted data that it still needs: {error}")));
            }
            BodyError::Corrupt { .. } => {}
        }
        ensure!(
            node.is_corrupted,
            "member {member} reported corruption although its disk is intact: {error}"
        );
        self.count("member: corruption detected");
        for _ in 0..REPAIR_ATTEMPTS {
            let Some(store) = self.nodes[member].store.clone() else { return Ok(false) };
            if store.load(at).is_ok() || self.repair(member, &store, at)? {
                self.count("member: corruption repaired from the other member");
                return Ok(true);
            }
        }
        self.replace(member)?;
        Ok(false)
    }

    /// Repairs a record with the copy of the other member, which first catches up.
    fn repair(&mut self, member: usize, store: &Store, at: BodyLocation) -> CheckResult<bool> {
        let other = 1 - member;
        self.ensure_running(other)?;
        while self.nodes[other].applied < self.nodes[member].applied {
            if !self.apply(other)? {
                self.ensure_running(other)?;
            }
        }
        let peer = self.nodes[other].store.clone().expect("the other member was just started");
        let request = store.identify_by_header(at).filter(|request| !request.owners.is_empty());
        let request = request.unwrap_or_else(|| store.identify_by_rows(&[at]).remove(0));
        if request.owners.is_empty() {
            // No row refers to the record any more.
            return Ok(true);
        }
        let stamp = request.stamp.filter(|stamp| stamp.index > LogIndex::ZERO);
        for (table, key) in &request.owners {
            let copy = peer.fetch_record(*table, key, stamp);
            let copy = copy.map_err(|error| {
                Violation(format!("member {other} reported corruption although its disk is intact: {error}"))
            })?;
            if let Some(good) = copy
                && store.repair(*table, key, at, &good).is_ok()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
