//! The commands of the tree model.
//!
//! Differences between etcd 0.4 and 2.x are expressed in the commands themselves, so `apply` does not depend
//! on any setting.

use bytes::Bytes;
use quorate_ids::{Term, TreeIndex, WallTime};

use super::auth::{AuthChange, AuthRevision, Authorization};
use super::path::Path;

/// The maximum `nodes_max` of a [`Command::Expire`].
pub const EXPIRED_PER_COMMAND_MAX: u32 = 1000;
/// The maximum number of nodes in one [`Command::Import`].
pub const IMPORTED_PER_COMMAND_MAX: usize = 1000;
/// The largest history window that can be set.
pub const HISTORY_EVENTS_MAX: u64 = 1_000_000;

/// A command of the tree model, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates or replaces a node. An existing directory is never replaced. Missing parent directories are
    /// created.
    Set(NodeWrite),
    /// Creates a node that must not exist yet. Missing parent directories are created.
    Create(NodeWrite),
    /// Creates a node in the directory `write.path`, named after the index of this change. The directory is
    /// created if it is missing.
    CreateInOrder { write: NodeWrite, style: NameStyle },
    /// Updates an existing file, or the TTL of an existing directory.
    Update(NodeWrite),
    /// Updates an existing file that satisfies the conditions.
    CompareAndSwap { write: NodeWrite, conditions: Conditions },
    /// Deletes a node. An empty directory requires `dir`, and a directory with contents requires `recursive`.
    Delete { path: Path, dir: bool, recursive: bool },
    /// Deletes a file that satisfies the conditions.
    CompareAndDelete { path: Path, conditions: Conditions },
    /// Expires up to `nodes_max` nodes that are due at the entry's cluster time, oldest deadline first. The
    /// leader of `term` proposed it, and it has no effect if committed in a later term.
    Expire { term: Term, nodes_max: u32 },
    /// Sets the initial index, so that the first change gets the index after it. It has no effect once the
    /// tree's index has advanced, so every member may propose it at startup.
    SetInitialIndex { index: TreeIndex },
    /// Sets the number of events retained in the history, from 1 to [`HISTORY_EVENTS_MAX`]. Shrinking the
    /// window removes the oldest events, but at most 1,024 of them. The result has the window that was
    /// reached, and the proposer repeats the command until that is `events`.
    SetHistoryWindow { events: u64 },
    /// Imports nodes from another tree with their indexes. Each node must come after its parent directory.
    /// Only a tree that has never changed accepts them. Until [`Command::EndImport`] they are invisible, and
    /// no other command changes the tree.
    Import { nodes: Vec<ImportedNode> },
    /// Completes an import and sets the tree's index, which must not be lower than that of any node. The
    /// history starts empty.
    EndImport { index: TreeIndex },
    /// A change to a node on behalf of an authenticated user, authorized at a given auth revision. If users
    /// or roles have changed since, it is rejected and its proposer must authorize it again. The inner
    /// command must satisfy [`Command::is_change`].
    Authorized { authorization: Authorization, command: Box<Command> },
    /// Changes users, roles or the authentication switch, provided that the auth revision is still
    /// `auth_revision`. It does not advance the tree's index.
    ChangeAuth { auth_revision: AuthRevision, change: AuthChange },
}

impl Command {
    /// Returns whether this command only changes a node.
    #[must_use]
    pub fn is_change(&self) -> bool {
        match self {
            Self::Set(_)
            | Self::Create(_)
            | Self::CreateInOrder { .. }
            | Self::Update(_)
            | Self::CompareAndSwap { .. }
            | Self::Delete { .. }
            | Self::CompareAndDelete { .. } => true,
            Self::Expire { .. }
            | Self::SetInitialIndex { .. }
            | Self::SetHistoryWindow { .. }
            | Self::Import { .. }
            | Self::EndImport { .. }
            | Self::Authorized { .. }
            | Self::ChangeAuth { .. } => false,
        }
    }

    /// Returns whether the command may use more disk space than it frees.
    #[must_use]
    pub fn needs_disk_space(&self) -> bool {
        match self {
            Self::Set(_)
            | Self::Create(_)
            | Self::CreateInOrder { .. }
            | Self::Update(_)
            | Self::CompareAndSwap { .. }
            | Self::Import { .. } => true,
            Self::Delete { .. }
            | Self::CompareAndDelete { .. }
            | Self::Expire { .. }
            | Self::SetInitialIndex { .. }
            | Self::SetHistoryWindow { .. }
            | Self::EndImport { .. }
            | Self::ChangeAuth { .. } => false,
            Self::Authorized { command, .. } => command.needs_disk_space(),
        }
    }

    /// Returns the command without its `Authorized` wrapper, if it has one.
    #[must_use]
    pub fn without_auth(&self) -> &Self {
        match self {
            Self::Authorized { command, .. } => command,
            other => other,
        }
    }
}

/// A node imported from another tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedNode {
    pub path: Path,
    /// `None` for a directory.
    pub value: Option<Bytes>,
    pub created: TreeIndex,
    pub modified: TreeIndex,
    /// The wall clock time at which the node expires. If that is in the past, it expires immediately.
    pub expiration: Option<WallTime>,
}

/// The path, value and options of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeWrite {
    pub path: Path,
    /// Empty for a directory.
    pub value: Bytes,
    /// Whether to create a directory. Applies to [`Command::Set`], [`Command::Create`] and
    /// [`Command::CreateInOrder`].
    pub dir: bool,
    /// The node expires this many seconds after the entry's cluster time, or immediately if 0. `None` means
    /// never, and clears any existing TTL.
    pub ttl_seconds: Option<u64>,
    /// Keeps the file's value and notifies no watchers (`refresh` in etcd 2.x). `value` must be empty and the
    /// node must exist.
    pub refresh: bool,
}

impl NodeWrite {
    /// Creates a write of a file without a TTL.
    #[must_use]
    pub fn file(path: Path, value: Bytes) -> Self {
        Self { path, value, dir: false, ttl_seconds: None, refresh: false }
    }
}

/// The preconditions on a file. If both are given, both must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    pub value: Option<Bytes>,
    /// The expected modified index.
    pub index: Option<TreeIndex>,
}

/// How [`Command::CreateInOrder`] formats the index as a name. The discriminants are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameStyle {
    /// `6`, as in etcd before 2.2.
    Plain = 0,
    /// `00000000000000000006` (20 digits), as in etcd since 2.2.
    Padded = 1,
}

impl NameStyle {
    pub(super) fn name(self, index: TreeIndex) -> String {
        match self {
            Self::Plain => index.0.to_string(),
            Self::Padded => format!("{:020}", index.0),
        }
    }
}
