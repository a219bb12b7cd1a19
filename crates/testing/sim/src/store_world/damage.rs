//! What goes wrong with disks, and how a member gets over it.

use super::*;
use crate::disk::Rot;

/// The other member is asked for a record once more after it caught up.
const MEND_TIMES: u32 = 2;

impl StoreWorld {
    pub(super) fn fault(&mut self, member: usize) {
        let kind = self.rng.below(10);
        self.trace(|| format!("m{member}: fault {kind}"));
        let disk = self.machines[member].disk.clone();
        match kind {
            0..3 => {
                let at = self.now;
                if self.machines[member].store.is_some() {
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
                self.machines[member].errors = true;
            }
            4 => disk.set_capacity(disk.used_bytes() + self.rng.below(200_000)),
            5 | 6 => disk.set_capacity(u64::MAX),
            _ => self.damage(member),
        }
    }

    /// Damages the one disk that may be.
    fn damage(&mut self, member: usize) {
        if *self.damaged.get_or_insert(member) != member {
            return;
        }
        let machine = &mut self.machines[member];
        machine.damaged = true;
        let disk = machine.disk.clone();
        // Only sound members send snapshots, and to sound ones: what damage does to them is the whole world's to find.
        self.machines.iter_mut().for_each(|machine| machine.receiving = None);
        let faults = DiskFaults { damage_budget: 1, ..disk.faults() };
        let chance = Ppm(10_000);
        match self.rng.below(8) {
            0..5 => {
                for _ in 0..self.rng.between(1, 10) {
                    disk.rot(Rot::WrittenByte, &|path| path.contains("/segment-"));
                }
            }
            5 => drop(
                disk.rot(Rot::WrittenByte, &|path| path.contains("/run-") || path.ends_with("/manifest")),
            ),
            6 => {
                disk.set_faults(DiskFaults { misdirected_read: chance, misdirected_write: chance, ..faults })
            }
            _ => disk.set_faults(DiskFaults { stale_read: chance, read_flip: chance, ..faults }),
        }
    }

    /// A record or leaf can't be read. True once it can be again; false where the member is down or was replaced.
    pub(super) fn unreadable(&mut self, member: usize, at: BodyLocation, error: &BodyError) -> Checked<bool> {
        self.trace(|| format!("m{member}: {error}"));
        let machine = &self.machines[member];
        match error {
            BodyError::Io { .. } => {
                ensure!(machine.errors, "member {member}, whose disk does not fail: {error}");
                let now = self.now.max(machine.disk.busy_until());
                self.crash(member, now);
                return Ok(false);
            }
            BodyError::SegmentDeleted { .. } => {
                return Err(Violation(format!("member {member} lost what it needs: {error}")));
            }
            BodyError::Corrupt { .. } => {}
        }
        ensure!(machine.damaged, "member {member}, whose disk is sound: {error}");
        self.count("member: damage found and named");
        for _ in 0..MEND_TIMES {
            let Some(store) = self.machines[member].store.clone() else { return Ok(false) };
            if store.load(at).is_ok() || self.mend(member, &store, at)? {
                self.count("member: damage mended from the other");
                return Ok(true);
            }
        }
        self.replace(member)?;
        Ok(false)
    }

    /// Asks the other member, which must not be behind, for what this one lost.
    fn mend(&mut self, member: usize, store: &Store, at: BodyLocation) -> Checked<bool> {
        let other = 1 - member;
        self.bring_up(other)?;
        while self.machines[other].applied < self.machines[member].applied {
            if !self.apply(other)? {
                self.bring_up(other)?;
            }
        }
        let peer = self.machines[other].store.clone().expect("it was brought up");
        let wanted = store.identify_by_header(at).filter(|wanted| !wanted.owners.is_empty());
        let wanted = wanted.unwrap_or_else(|| store.identify_by_rows(&[at]).remove(0));
        if wanted.owners.is_empty() {
            // Nobody needs it any more.
            return Ok(true);
        }
        let stamp = wanted.stamp.filter(|stamp| stamp.index > LogIndex::ZERO);
        for (table, key) in &wanted.owners {
            let found = peer.fetch_record(*table, key, stamp);
            let found =
                found.map_err(|error| Violation(format!("member {other}, whose disk is sound: {error}")))?;
            if let Some(good) = found
                && store.repair(*table, key, at, &good).is_ok()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
