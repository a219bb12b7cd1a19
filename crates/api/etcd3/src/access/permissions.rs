//! One user's effective permissions, precomputed for fast checks.

use bytes::Bytes;
use quorate_models::accounts::{self, Permission};
use quorate_models::keys::{Command, Op, RangeEnd, RangeQuery, Txn};
use quorate_store::Tables;

use crate::ranges::KeyRangeSet;
use crate::requests::range_end;

/// The name of the user that must exist before authentication is enabled, and of the role with full access.
pub const ROOT: &str = "root";

/// A user's effective permissions, and the password hash that is an input to their tokens' signatures.
#[derive(Debug, Default)]
pub struct UserPermissions {
    pub is_root: bool,
    pub roles: Vec<String>,
    pub password: Option<String>,
    read: KeyRangeSet,
    write: KeyRangeSet,
}

impl UserPermissions {
    /// Loads a user's permissions. Returns `None` if the user does not exist or is disabled.
    pub fn load(tables: &Tables, name: &str) -> Option<Self> {
        let user = accounts::user(tables, name).filter(|user| !user.is_disabled)?;
        let roles: Vec<accounts::Role> =
            user.roles.iter().filter_map(|role| accounts::role(tables, role)).collect();
        let permissions = || roles.iter().flat_map(|role| &role.permissions);
        Some(Self {
            is_root: user.roles.iter().any(|role| role == ROOT),
            read: permissions().filter(|permission| permission.access.allows_read()).collect(),
            write: permissions().filter(|permission| permission.access.allows_write()).collect(),
            roles: user.roles,
            password: user.password,
        })
    }

    pub fn may_read(&self, key: &[u8], end: &RangeEnd) -> bool {
        self.is_root || self.read.covers(key, end)
    }

    pub fn may_write(&self, key: &[u8], end: &RangeEnd) -> bool {
        self.is_root || self.write.covers(key, end)
    }

    /// Returns whether the user may write all keys of a collection; see [`KeyRangeSet::covers_all`].
    pub(super) fn may_write_all(&self, first_key_from: impl FnMut(&[u8]) -> Option<Bytes>) -> bool {
        self.is_root || self.write.covers_all(first_key_from)
    }

    fn may_query(&self, query: &RangeQuery) -> bool {
        self.may_read(&query.key, &query.end)
    }

    /// Returns whether the user may run a transaction, checking its comparisons and both branches.
    pub fn may_run_txn(&self, txn: &Txn) -> bool {
        let op = |op: &Op| match op {
            Op::Range(query) => self.may_query(query),
            Op::Put(put) => self.may_put(&put.key, put.prev_kv),
            Op::DeleteRange(delete) => self.may_delete(&delete.key, &delete.end, delete.prev_kv),
            Op::Txn(nested) => self.may_run_txn(nested),
        };
        txn.compare.iter().all(|compare| self.may_read(&compare.key, &compare.end))
            && txn.success.iter().chain(&txn.failure).all(op)
    }

    fn may_put(&self, key: &[u8], prev_kv: bool) -> bool {
        self.may_write(key, &RangeEnd::Single) && (!prev_kv || self.may_read(key, &RangeEnd::Single))
    }

    fn may_delete(&self, key: &[u8], end: &RangeEnd, prev_kv: bool) -> bool {
        self.may_write(key, end) && (!prev_kv || self.may_read(key, end))
    }

    /// Returns whether the user may propose a command. The keys of the leases that it names are checked
    /// separately.
    pub fn may_propose(&self, command: &Command) -> bool {
        match command {
            Command::Put(put) => self.may_put(&put.key, put.prev_kv),
            Command::DeleteRange(delete) => self.may_delete(&delete.key, &delete.end, delete.prev_kv),
            Command::Txn(txn) => self.may_run_txn(txn),
            Command::LeaseGrant { .. } | Command::LeaseRevoke { .. } => true,
            Command::Move(_)
            | Command::Compact { .. }
            | Command::LeaseExpire { .. }
            | Command::Alarm { .. }
            | Command::Import(_)
            | Command::EndImport { .. }
            | Command::Authorized { .. }
            | Command::ChangeUsers { .. } => self.is_root,
        }
    }
}

/// Returns the leases that a command revokes or attaches keys to.
pub fn leases_of(command: &Command) -> Vec<i64> {
    fn collect_txn_leases(txn: &Txn, ids: &mut Vec<i64>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) if put.lease != 0 => ids.push(put.lease),
                Op::Txn(txn) => collect_txn_leases(txn, ids),
                Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
    match command {
        Command::Put(put) if put.lease != 0 => vec![put.lease],
        Command::LeaseRevoke { id } => vec![*id],
        Command::Txn(txn) => {
            let mut ids = Vec::new();
            collect_txn_leases(txn, &mut ids);
            ids.sort_unstable();
            ids.dedup();
            ids
        }
        _ => Vec::new(),
    }
}

impl<'a> FromIterator<&'a Permission> for KeyRangeSet {
    fn from_iter<I: IntoIterator<Item = &'a Permission>>(permissions: I) -> Self {
        let mut ranges = Self::default();
        for permission in permissions {
            ranges.add(&permission.key, &range_end(permission.end.clone()));
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use quorate_models::accounts::Access;

    use super::*;

    fn ranges(pairs: &[(&'static str, &'static str)]) -> KeyRangeSet {
        let permissions: Vec<Permission> = pairs
            .iter()
            .map(|(key, end)| Permission { access: Access::Read, key: (*key).into(), end: (*end).into() })
            .collect();
        permissions.iter().collect()
    }

    #[test]
    fn a_range_is_covered_by_all_permissions_together() {
        let all = ranges(&[("m", ""), ("a", "c"), ("c", "e"), ("x", "\0"), ("k", "b")]);
        let before = |end: &'static str| RangeEnd::Before(end.into());
        for (key, end, covered) in [
            ("a", RangeEnd::Single, true),
            ("d", RangeEnd::Single, true),
            ("e", RangeEnd::Single, false),
            ("a", before("e"), true),
            ("a", before("f"), false),
            ("b", RangeEnd::Unbounded, false),
            ("m", RangeEnd::Single, true),
            ("m\0", RangeEnd::Single, false),
            ("m", before("n"), false),
            ("y", RangeEnd::Unbounded, true),
            ("x", before("z"), true),
            ("k", RangeEnd::Single, false),
            ("A", RangeEnd::Single, false),
        ] {
            assert_eq!(all.covers(key.as_bytes(), &end), covered, "{key} {end:?}");
        }
        assert!(!ranges(&[]).covers(b"a", &RangeEnd::Single));
    }
}
