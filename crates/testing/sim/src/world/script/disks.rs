//! Script operations that corrupt or replace stored data.

use super::Script;
use crate::disk::{BitLocation, BitRotTarget, DiskSnapshot, SilentFault};
use crate::oracle::{CheckResult, Violation, ensure};

/// The location of a bit in a member's log that was durable when it was chosen.
pub struct LogBit {
    member: usize,
    location: BitLocation,
}

impl Script {
    /// Picks a bit among the bytes that the member has written to its log so far.
    pub fn pick_log_bit(&self, member: usize) -> CheckResult<LogBit> {
        let disk = &self.world.nodes[member].disk;
        // Retry, because a spare segment has no written bytes.
        let location = (0..100)
            .find_map(|_| disk.choose_bit(BitRotTarget::WrittenByte, &|path| path.starts_with("wal/")));
        let location =
            location.ok_or_else(|| Violation(format!("member {member} has written nothing to its log")))?;
        Ok(LogBit { member, location })
    }

    /// Returns a copy of the current contents of a member's disk.
    #[must_use]
    pub fn copy_disk(&self, member: usize) -> DiskSnapshot {
        self.world.nodes[member].disk.snapshot()
    }

    /// Replaces the disk of a stopped member with an older copy.
    pub fn restore_disk(&mut self, member: usize, image: &DiskSnapshot) {
        self.trace(|| format!("m{member} gets an older copy of its disk"));
        self.world.nodes[member].disk.restore(image);
        self.world.nodes[member].is_corrupted = true;
    }

    /// Makes the disk acknowledge the member's next log write but drop it. Afterwards the member may refuse
    /// to start, provided that it reports why.
    pub fn lose_next_write(&mut self, member: usize) -> CheckResult {
        self.trace(|| format!("m{member} will lose its next log write"));
        let rng = self.world.rng.fork(member as u64);
        let node = &mut self.world.nodes[member];
        ensure!(
            node.disk.arm_silent_fault(SilentFault::PermanentlyLostWrite, rng),
            "the disk of member {member} already has a silent fault"
        );
        node.is_corrupted = true;
        Ok(())
    }

    /// Flips the bit. Afterwards the member may refuse to start, provided that it reports why.
    pub fn corrupt(&mut self, bit: &LogBit) -> CheckResult {
        self.trace(|| {
            format!("m{}: a bit of {} at {} is flipped", bit.member, bit.location.path, bit.location.offset)
        });
        let node = &mut self.world.nodes[bit.member];
        ensure!(
            node.disk.flip(&bit.location),
            "the log of member {} no longer contains the chosen bit",
            bit.member
        );
        node.is_corrupted = true;
        Ok(())
    }

    /// Flips the bit back, which restores the disk's original contents.
    pub fn undo_corruption(&mut self, bit: &LogBit) -> CheckResult {
        self.corrupt(bit)?;
        let node = &mut self.world.nodes[bit.member];
        (node.is_corrupted, node.failed_permanently, node.failures) = (false, false, 0);
        Ok(())
    }
}
