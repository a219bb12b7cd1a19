//! Handles a member whose log ends before an index that it acknowledged, and the file `lost-log` that keeps it
//! from starting again.
//!
//! Other members rely on acknowledgements: a member that has lost acknowledged entries could vote for a
//! leader that lacks committed ones. The WAL detects a loss itself if anything was written after the missing
//! data. The last writes, however, can vanish without a trace, if the disk lost data that it reported as
//! durable or an older copy of the data directory was restored. The leader exposes such a loss, because its
//! heartbeats never carry a commit index that this member has not acknowledged.
//!
//! Invariant: once a member knows of the loss, it never votes again, even after a restart. Only the existence
//! of the file matters; it contains the reason as text.

use std::io;

use quorate_disk::Disk;
use quorate_ids::LogIndex;

use crate::small_file;

/// The file name is part of the on-disk format.
const FILE: &str = "lost-log";

/// The error of a member that has lost acknowledged entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member has lost log entries that it acknowledged: the leader knows that it had index \
     {acknowledged}, but its log ends at {end}. Either its disk lost them, or an older copy of its data \
     directory was restored. It must not vote again: remove it from the cluster, start it with \
     --discard-data and add it again"
)]
pub struct LostLogError {
    pub acknowledged: LogIndex,
    pub end: LogIndex,
}

impl LostLogError {
    /// Records the loss for all later starts. The record is durable when this returns.
    pub fn persist(&self, disk: &dyn Disk) -> io::Result<()> {
        small_file::replace(disk, FILE, self.to_string().as_bytes())
    }
}

/// Returns the reason why this member must not start, if an earlier run recorded one.
pub fn read_recorded(disk: &dyn Disk) -> io::Result<Option<String>> {
    Ok(small_file::read(disk, FILE)?.map(|reason| String::from_utf8_lossy(&reason).into_owned()))
}

/// Deletes the record after the WAL and store were discarded. The new incarnation has acknowledged nothing.
pub fn clear(disk: &dyn Disk) -> io::Result<()> {
    small_file::remove(disk, FILE)
}
