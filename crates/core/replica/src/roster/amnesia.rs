//! A member whose log ends before what it had acknowledged, and the file `lapse` that keeps it from starting again.
//!
//! Others count on what a member acknowledged: one that has forgotten it may give its vote to a leader that lacks what is
//! committed. The log finds out by itself wherever something was written after what is missing. What was written last can
//! be missing without a trace: the disk said that it was durable and lost it, or somebody put an older copy of the data
//! folder in its place. Then the leader knows better: its heartbeats name no index that this member has not acknowledged.
//!
//! Invariant: from the moment that a member knows, it votes no more, and no start makes it forget that again. That the file
//! exists is what counts; it holds the reason as text.

use std::io;

use quorate_disk::Disk;
use quorate_ids::LogIndex;

use crate::small_file;

/// Named so since the first version that wrote it.
const FILE: &str = "lapse";

/// What a member has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member has lost log entries that it had acknowledged: the leader knows that it had index {acknowledged}, its log \
     ends at {end}. Its disk lost them, or an older copy of its data folder was put in place. It must not vote any more: \
     remove it from the cluster, start it with --give-up-data and add it again"
)]
pub struct Amnesia {
    pub acknowledged: LogIndex,
    pub end: LogIndex,
}

impl Amnesia {
    /// Notes it for all later starts; durable when this returns.
    pub fn note(&self, disk: &dyn Disk) -> io::Result<()> {
        small_file::replace(disk, FILE, self.to_string().as_bytes())
    }
}

/// Why this folder's member must not start, if an earlier run noted that.
pub fn noted(disk: &dyn Disk) -> io::Result<Option<String>> {
    Ok(small_file::read(disk, FILE)?.map(|reason| String::from_utf8_lossy(&reason).into_owned()))
}

/// For a folder whose log and store are given up: what begins there has acknowledged nothing.
pub fn forget(disk: &dyn Disk) -> io::Result<()> {
    small_file::remove(disk, FILE)
}
