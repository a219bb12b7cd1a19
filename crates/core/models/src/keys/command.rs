//! The commands of the keys model.

use bytes::Bytes;
use quorate_ids::{Revision, Term};

use super::rows::Rev;
use crate::accounts::UsersChange;
use crate::{AuthRevision, Authorization};

/// A command of the keys model, as stored in the log.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Move(MovePrefix),
    /// Allows versions that were superseded at or before `revision` to be discarded.
    Compact {
        revision: Revision,
    },
    LeaseGrant {
        id: i64,
        ttl_seconds: i64,
    },
    LeaseRevoke {
        id: i64,
    },
    /// Expires leases that the leader of `term` saw time out. It has no effect if committed in a later term.
    LeaseExpire {
        term: Term,
        ids: Vec<i64>,
    },
    /// Imports changes from another store. See the `import` module.
    Import(Import),
    /// Completes an import. The store's revision becomes `revision`, and versions superseded at or before
    /// `compacted` may be discarded.
    EndImport {
        revision: Revision,
        compacted: Revision,
    },
    /// Raises or clears an alarm: etcd's NOSPACE (1) and CORRUPT (2).
    Alarm {
        activate: bool,
        member: u64,
        alarm: u8,
    },
    /// A command issued on behalf of an authenticated user.
    Authorized {
        authorization: Authorization,
        command: Box<Command>,
    },
    /// Changes users or roles, provided that the auth revision is still `auth_revision`.
    ChangeUsers {
        auth_revision: AuthRevision,
        change: UsersChange,
    },
}

impl Command {
    /// Returns the command without its `Authorized` wrapper, if it has one.
    #[must_use]
    pub fn without_auth(&self) -> &Self {
        match self {
            Self::Authorized { command, .. } => command,
            other => other,
        }
    }

    /// Returns whether the command may use more disk space than it frees. This covers moves and the commands
    /// that etcd rejects under its NOSPACE alarm.
    #[must_use]
    pub fn needs_disk_space(&self) -> bool {
        match self {
            Self::Put(_) | Self::Move(_) | Self::LeaseGrant { .. } | Self::Import(_) => true,
            Self::Txn(txn) => txn.has_put(),
            Self::Authorized { command, .. } => command.needs_disk_space(),
            // It must remain possible to revoke the access of a client that fills the disk.
            Self::ChangeUsers { .. } => false,
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseExpire { .. }
            | Self::EndImport { .. }
            | Self::Alarm { .. } => false,
        }
    }
}

/// The maximum number of changes and leases in one import command, which is applied in a single slice.
pub const IMPORTED_PER_COMMAND_MAX: usize = 1000;

/// A part of another store's history in revision order, and some of its leases. A lease must be imported
/// before the keys attached to it. Lease TTLs start with the next leader, so leases do not expire during the
/// import.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Import {
    pub leases: Vec<ImportedLease>,
    pub changes: Vec<ImportedChange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportedLease {
    pub id: i64,
    pub ttl_seconds: i64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ImportedChange {
    pub revision: Revision,
    /// The sub-revision: the position of the change within its revision.
    pub sub: u32,
    pub key: Bytes,
    /// `None` if the key was deleted.
    pub put: Option<ImportedPut>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ImportedPut {
    pub create_revision: Revision,
    pub version: u64,
    pub lease: i64,
    pub value: Bytes,
}

impl ImportedChange {
    pub(super) fn rev(&self) -> Rev {
        Rev { main: self.revision.0, sub: self.sub }
    }
}

/// The end of a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RangeEnd {
    /// Only the start key.
    #[default]
    Single,
    /// All keys less than this one (an ordinary `range_end` in etcd).
    Before(Bytes),
    /// All keys from `key` onward (a `range_end` of `\0` in etcd).
    Unbounded,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    /// The lease ID, or 0 for none.
    pub lease: i64,
    pub prev_kv: bool,
    /// Keeps the current value. The key must exist and `value` must be empty.
    pub ignore_value: bool,
    /// Keeps the current lease. The key must exist and `lease` must be 0.
    pub ignore_lease: bool,
}

impl Put {
    /// Creates a put with all options off.
    #[must_use]
    pub fn new(key: Bytes, value: Bytes, lease: i64) -> Self {
        Self { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct DeleteRange {
    pub key: Bytes,
    pub end: RangeEnd,
    pub prev_kv: bool,
}

impl RangeEnd {
    /// Returns the end of the range of keys that start with `prefix`.
    #[must_use]
    pub fn for_prefix(prefix: &[u8]) -> Self {
        let last_incrementable = prefix.iter().rposition(|byte| *byte < u8::MAX);
        match last_incrementable {
            None => Self::Unbounded,
            Some(index) => {
                let mut end = prefix[..=index].to_vec();
                end[index] += 1;
                Self::Before(end.into())
            }
        }
    }
}

/// Renames every key with the prefix `from` to have the prefix `to`, in one revision. Each moved key is
/// created as a new key without a lease. `to` must not be longer than `from` and must not start with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MovePrefix {
    pub from: Bytes,
    pub to: Bytes,
    /// Whether to delete existing keys under `to`. If false, the move is rejected when any exist.
    pub replace: bool,
    /// If set, the move is rejected unless exactly this many keys start with `from`.
    pub count: Option<u64>,
}

/// The sort order of a range. The discriminants are part of the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    #[default]
    None = 0,
    Ascend = 1,
    Descend = 2,
}

/// The field by which a range is sorted. The discriminants are part of the log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key = 0,
    Version = 1,
    Create = 2,
    Mod = 3,
    Value = 4,
}

/// A range read. The fields have the same meaning as in etcd's `RangeRequest`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeQuery {
    pub key: Bytes,
    pub end: RangeEnd,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: u64,
    /// The revision to read at, or 0 for the current one.
    pub revision: Revision,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// This and the following fields filter by revision. 0 means no filter.
    pub min_mod_revision: Revision,
    pub max_mod_revision: Revision,
    pub min_create_revision: Revision,
    pub max_create_revision: Revision,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

impl Txn {
    /// Returns whether either branch contains a put, including in nested transactions.
    #[must_use]
    pub fn has_put(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Put(_) => true,
            Op::Txn(txn) => txn.has_put(),
            Op::Range(_) | Op::DeleteRange(_) => false,
        })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    Range(RangeQuery),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Box<Txn>),
}

/// A comparison operator. The discriminants are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompareOp {
    Equal = 0,
    Greater = 1,
    Less = 2,
    NotEqual = 3,
}

#[derive(Clone, Debug, PartialEq)]
pub enum CompareTarget {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(Bytes),
    Lease(i64),
}

/// A transaction condition, which is true if every key in the range satisfies it. If the range is empty, a
/// value comparison is false and other targets are treated as zero.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare {
    pub key: Bytes,
    pub end: RangeEnd,
    pub op: CompareOp,
    pub target: CompareTarget,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_needs_disk_space_if_any_branch_has_a_put() {
        let delete =
            || Op::DeleteRange(DeleteRange { key: "a".into(), end: RangeEnd::Unbounded, prev_kv: false });
        let put = Op::Put(Put {
            key: "a".into(),
            value: "b".into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        });
        let txn = |success, failure| Txn { compare: Vec::new(), success, failure };
        assert!(!Command::Txn(txn(vec![delete()], vec![delete()])).needs_disk_space());
        let nested = Op::Txn(Box::new(txn(Vec::new(), vec![put])));
        assert!(Command::Txn(txn(vec![delete()], vec![nested])).needs_disk_space());
    }

    #[test]
    fn prefix_range_ends_at_the_next_prefix() {
        assert_eq!(RangeEnd::for_prefix(b"a/"), RangeEnd::Before("a0".into()));
        assert_eq!(RangeEnd::for_prefix(b"a\xff\xff"), RangeEnd::Before("b".into()));
        assert_eq!(RangeEnd::for_prefix(b"\xff"), RangeEnd::Unbounded);
        assert_eq!(RangeEnd::for_prefix(b""), RangeEnd::Unbounded);
    }
}
