//! The results of the tree model, and the events that its watchers receive.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{TreeIndex, WallTime};
use quorate_store::BodyLocation;

use super::auth::AuthRevision;
use super::path::{Path, PathError};

/// A value, or the location from which to read it. Values other than the command's own are read after
/// `apply`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Inline(Bytes),
    /// The location of a record whose body is the value. [`super::load_value`] reads it.
    Stored(BodyLocation),
    /// Directories, and the nodes of delete events, have no value.
    Absent,
}

/// A node as it appears in a result, listing or event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub path: Path,
    pub dir: bool,
    pub value: Value,
    pub created: TreeIndex,
    pub modified: TreeIndex,
    /// The expiry time shown to clients, based on the wall clock in log entries. Cluster time decides when
    /// the node actually expires.
    pub expiration: Option<WallTime>,
}

/// The kind of change that an event records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TreeAction {
    Set,
    Create,
    Update,
    CompareAndSwap,
    CompareAndDelete,
    Delete,
    Expire,
}

impl TreeAction {
    pub(super) const ALL: [Self; 7] = [
        Self::Set,
        Self::Create,
        Self::Update,
        Self::CompareAndSwap,
        Self::CompareAndDelete,
        Self::Delete,
        Self::Expire,
    ];

    /// Returns the action's name in the etcd API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Delete => "delete",
            Self::Expire => "expire",
        }
    }

    /// Returns whether the action removes the node.
    #[must_use]
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }
}

/// One change to the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeEvent {
    pub action: TreeAction,
    /// The index of the change.
    pub index: TreeIndex,
    /// The node after the change. Its `modified` equals `index`, even for a directory update, which does not
    /// change the stored index. For a removed node, only the path, kind and `created` are retained.
    pub node: Node,
    /// The node before the change.
    pub previous: Option<Node>,
    /// The wall clock time of the log entry. The remaining TTL at that time is `node.expiration` minus this.
    pub wall_time: WallTime,
    /// Whether only the TTL was refreshed, in which case watchers are not notified.
    pub refresh: bool,
}

/// The result of a command. `index` is the tree's index after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeResult {
    /// The result of a set, create, update, compare-and-swap, delete or compare-and-delete.
    Changed(Arc<TreeEvent>),
    Expired {
        index: TreeIndex,
        nodes: u64,
    },
    InitialIndexSet {
        index: TreeIndex,
    },
    HistoryWindow {
        index: TreeIndex,
        events: u64,
    },
    /// The result of an import batch, which leaves the index unchanged, or of the end of an import.
    Imported {
        index: TreeIndex,
    },
    AuthChanged {
        index: TreeIndex,
        revision: AuthRevision,
    },
    /// Nothing was changed, because users or roles have changed since the command was authorized.
    StaleAuth {
        index: TreeIndex,
        revision: AuthRevision,
    },
    Rejected {
        index: TreeIndex,
        error: TreeError,
    },
}

impl TreeResult {
    /// Returns the tree's index after the command.
    #[must_use]
    pub fn index(&self) -> TreeIndex {
        match self {
            Self::Changed(event) => event.index,
            Self::Expired { index, .. }
            | Self::InitialIndexSet { index }
            | Self::HistoryWindow { index, .. }
            | Self::Imported { index }
            | Self::AuthChanged { index, .. }
            | Self::StaleAuth { index, .. }
            | Self::Rejected { index, .. } => *index,
        }
    }
}

/// The expected and actual value for each condition that failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompareFailure {
    pub value: Option<(Bytes, Bytes)>,
    pub index: Option<(TreeIndex, TreeIndex)>,
}

/// The reason why an import command was rejected. None of its nodes were imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeImportError {
    #[error("cannot import into a tree that has already been changed")]
    Changed,
    #[error("{path} already exists")]
    Exists { path: Path },
    #[error("the parent directory of {path} does not exist or is a file")]
    NoDirectory { path: Path },
    #[error("{path} has created index {created}, which is after its modified index {modified}")]
    Indexes { path: Path, created: TreeIndex, modified: TreeIndex },
    #[error("{path} has the same modified index {index} as another file")]
    IndexTaken { path: Path, index: TreeIndex },
    #[error("the value of {path} is {len} bytes long; the limit is {max}")]
    ValueTooLong { path: Path, len: usize, max: usize },
    #[error("a node has modified index {modified}, which is after the import's final index {index}")]
    EndsBefore { index: TreeIndex, modified: TreeIndex },
}

/// The reason why a command or read was rejected. Nothing was changed except a failure counter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// `path` ends at the first part that does not exist.
    #[error("key not found: {path}")]
    NotFound { path: Path },
    #[error("the comparison failed")]
    CompareFailed(CompareFailure),
    #[error("not a file: {path}")]
    NotFile { path: Path },
    /// `path` ends at the part that is a file.
    #[error("not a directory: {path}")]
    NotDirectory { path: Path },
    #[error("key already exists: {path}")]
    Exists { path: Path },
    #[error("the root is read only")]
    RootReadOnly,
    #[error("directory not empty: {path}")]
    NotEmpty { path: Path },
    /// The history no longer reaches back to `requested`. `oldest` is the first index that it contains.
    #[error("the requested history has been cleared [{oldest}/{requested}]")]
    HistoryCleared { oldest: TreeIndex, requested: TreeIndex },
    #[error(transparent)]
    Path(#[from] PathError),
    #[error("the value is {len} bytes long; the limit is {max}")]
    ValueTooLong { len: usize, max: usize },
    #[error("the TTL of {seconds} seconds is too large")]
    TtlTooLong { seconds: u64 },
    #[error("invalid history window of {events} events; it must be between 1 and {max}")]
    HistoryWindow { events: u64, max: u64 },
    #[error(transparent)]
    Import(#[from] TreeImportError),
    #[error("an import from another tree is in progress; other writes are rejected until it completes")]
    Importing,
    #[error("the limit of {max} users or roles has been reached")]
    TooManyAuthRecords { max: u64 },
    #[error("the listing exceeds {bytes_max} bytes; read it in parts, one directory at a time")]
    ListingTooLarge { bytes_max: usize },
    #[error("the directory changes faster than it can be read; read it in parts")]
    ChangedTooFast,
    #[error("cannot read a stored value: {reason}")]
    Unreadable { reason: String },
}

/// Counts of command outcomes since the tree was created. They are replicated, so they survive restarts and
/// are equal on all members. Reads and watchers are not commands, and each member counts those itself. The
/// field order is part of the on-disk format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TreeStatistics {
    pub set_success: u64,
    pub set_fail: u64,
    pub create_success: u64,
    pub create_fail: u64,
    pub update_success: u64,
    pub update_fail: u64,
    pub compare_and_swap_success: u64,
    pub compare_and_swap_fail: u64,
    pub delete_success: u64,
    pub delete_fail: u64,
    pub compare_and_delete_success: u64,
    pub compare_and_delete_fail: u64,
    pub expire_count: u64,
}
