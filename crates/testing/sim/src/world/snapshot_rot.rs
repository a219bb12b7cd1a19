//! Injects bit rot into snapshots, either at the sender before it reads the files or at the receiver before
//! it has verified all of them.
//!
//! A corrupt snapshot must never be installed. The receiver only uses a snapshot after it has read back all
//! of it, so a flipped bit there does not mark its disk as corrupt. A flipped bit at the sender does.

use super::World;
use crate::disk::BitRotTarget;
use crate::nemesis::{CorruptionKind, TransferEnd};

impl World {
    /// Corrupts the sender's files. Called when a snapshot's manifest has been sent and its files are about
    /// to be read.
    pub(super) fn corrupt_snapshot_at_sender(&mut self, member: usize) {
        if self.rot_in_snapshot != Some(TransferEnd::Sender)
            || !self.faults_active
            || !self.may_corrupt(member)
        {
            return;
        }
        self.rot_in_snapshot = None;
        self.corrupt_disk_of(member, CorruptionKind::BitsInRecords);
        self.count("snapshot: bits flipped at the sender");
        self.trace(|| format!("m{member}: bits flip in the snapshot that it sends"));
    }

    /// Corrupts a partially received snapshot. Called after a member has stored snapshot chunks.
    pub(super) fn corrupt_snapshot_at_receiver(&mut self, member: usize) {
        if self.rot_in_snapshot != Some(TransferEnd::Receiver) || !self.faults_active {
            return;
        }
        let disk = self.nodes[member].disk.clone();
        let files = disk.listing();
        // A directory that has a manifest has already been verified.
        let is_store = |dir: &str| files.iter().any(|(path, _)| *path == format!("{dir}/manifest"));
        let incoming = |path: &str| {
            path.split_once('/').is_some_and(|(dir, _)| dir.starts_with("store-") && !is_store(dir))
        };
        if let Some((path, offset)) = disk.flip_random_bit(BitRotTarget::WrittenByte, &incoming) {
            self.rot_in_snapshot = None;
            self.rot_was_received = true;
            self.count("snapshot: bit flipped at the receiver");
            self.trace(|| format!("m{member}: a bit of {path} flips at {offset} while it is received"));
        }
    }
}
