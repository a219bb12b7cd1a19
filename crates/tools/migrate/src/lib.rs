//! Reads the data directory of a stopped etcd: the key tree of 0.4, and the v2 API tree of 2.x and 3.x.
//! [`etcd3`] reads v3 keys and snapshots.
//!
//! [`read`] detects the etcd version, loads the newest snapshot, and replays the rest of the log as that etcd
//! would have. The result is the final tree, with each node's created index, modified index and expiration
//! time, and the index of the last change.
//!
//! Invariants:
//!
//! - The directory is never modified.
//! - Data is verified before use wherever the format has a checksum.
//! - Invalid bytes cause an error with file and offset, never a panic. They are never skipped, except for a
//!   torn write at the end of a log.

#![forbid(unsafe_code)]

mod error;
mod etcd04;
mod etcd2;
pub mod etcd3;
mod json;
mod replay;
mod timestamp;

use std::path::Path;

pub use error::{Corruption, Error};

/// A node of the tree, under the path that clients see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeNode {
    /// The path, which starts with a slash and is never the root.
    pub path: Vec<u8>,
    /// The value, or `None` for a directory.
    pub value: Option<Vec<u8>>,
    pub created: u64,
    pub modified: u64,
    /// The expiration time in nanoseconds since the Unix epoch.
    pub expires: Option<u64>,
}

/// The etcd version that wrote a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdVersion {
    /// etcd 0.3 or 0.4.
    V04,
    /// etcd 2.x, or the v2 API data of etcd 3.x.
    V2,
}

impl std::fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::V04 => "etcd 0.4",
            Self::V2 => "etcd 2 or 3",
        })
    }
}

/// The tree read from an etcd data directory.
#[derive(Clone, Debug)]
pub struct ImportedTree {
    pub version: EtcdVersion,
    /// The nodes sorted by path, so each follows its parent directory. The cluster's own membership records
    /// are excluded.
    pub nodes: Vec<TreeNode>,
    /// The etcd index of the last change.
    pub index: u64,
    pub log: LogExtent,
    /// Warnings for the user about skipped data, one sentence each.
    pub notes: Vec<String>,
}

/// The extent of a member's log. Among the members of a cluster, the one with the highest term, then the
/// highest index, has every acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogExtent {
    /// The last log index covered by the snapshot, or 0 if there is no snapshot.
    pub snapshot: u64,
    /// The term of the last entry.
    pub term: u64,
    pub index: u64,
    /// The commit index that the member had recorded. Later entries are imported too, because they may have
    /// been acknowledged.
    pub committed: u64,
}

/// Reads the data directory of a stopped etcd. `wal` is the WAL directory, if etcd 2.x or 3.x used a separate
/// one.
pub fn read(dir: &Path, wal: Option<&Path>) -> Result<ImportedTree, Error> {
    let exists = |name: &str| dir.join(name).exists();
    if exists("protocol") || exists("store-1") {
        return Err(Error::AlreadyMigrated { dir: dir.to_owned() });
    }
    let member_dir = dir.join("member");
    if member_dir.is_dir() {
        return etcd2::read(&member_dir, wal);
    }
    if wal.is_some() || dir.join("wal").is_dir() || dir.join("snap").is_dir() {
        return etcd2::read(dir, wal);
    }
    if exists("log") || dir.join("snapshot").is_dir() {
        return etcd04::read(dir);
    }
    Err(Error::NoData { dir: dir.to_owned() })
}
