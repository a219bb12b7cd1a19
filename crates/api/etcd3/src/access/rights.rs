//! What one user may do, made ready to be asked often.

use quorate_models::accounts::{self, Permission};
use quorate_models::keys::{Command, Op, RangeEnd, RangeQuery, Txn};
use quorate_store::Tables;

use crate::ranges::Ranges;
use crate::requests::range_end;

/// The user that has to be there before clients are asked who they are, and the role that may do everything.
pub const ROOT: &str = "root";

/// A user's rights, and what its tokens are signed with.
#[derive(Debug, Default)]
pub struct Rights {
    pub is_root: bool,
    pub roles: Vec<String>,
    pub password: Option<String>,
    read: Ranges,
    write: Ranges,
}

impl Rights {
    /// `None`: there is no such user, or nobody gets in as it.
    pub fn of(tables: &Tables, name: &str) -> Option<Self> {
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
        self.is_root || self.read.cover(key, end)
    }

    pub fn may_write(&self, key: &[u8], end: &RangeEnd) -> bool {
        self.is_root || self.write.cover(key, end)
    }

    fn may_query(&self, query: &RangeQuery) -> bool {
        self.may_read(&query.key, &query.end)
    }

    /// Everything that a transaction may come to, whichever branch it takes.
    pub fn may_txn(&self, txn: &Txn) -> bool {
        let op = |op: &Op| match op {
            Op::Range(query) => self.may_query(query),
            Op::Put(put) => self.may_put(&put.key, put.prev_kv),
            Op::DeleteRange(delete) => self.may_delete(&delete.key, &delete.end, delete.prev_kv),
            Op::Txn(nested) => self.may_txn(nested),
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

    /// Whether a command is allowed, but for the keys of the leases that it names.
    pub fn may_propose(&self, command: &Command) -> bool {
        match command {
            Command::Put(put) => self.may_put(&put.key, put.prev_kv),
            Command::DeleteRange(delete) => self.may_delete(&delete.key, &delete.end, delete.prev_kv),
            Command::Txn(txn) => self.may_txn(txn),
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

/// The leases whose keys a command touches or joins.
pub fn leases_of(command: &Command) -> Vec<i64> {
    fn of_txn(txn: &Txn, found: &mut Vec<i64>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) if put.lease != 0 => found.push(put.lease),
                Op::Txn(txn) => of_txn(txn, found),
                Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
    match command {
        Command::Put(put) if put.lease != 0 => vec![put.lease],
        Command::LeaseRevoke { id } => vec![*id],
        Command::Txn(txn) => {
            let mut found = Vec::new();
            of_txn(txn, &mut found);
            found.sort_unstable();
            found.dedup();
            found
        }
        _ => Vec::new(),
    }
}

impl<'a> FromIterator<&'a Permission> for Ranges {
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

    fn ranges(of: &[(&'static str, &'static str)]) -> Ranges {
        let permissions: Vec<Permission> = of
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
            assert_eq!(all.cover(key.as_bytes(), &end), covered, "{key} {end:?}");
        }
        assert!(!ranges(&[]).cover(b"a", &RangeEnd::Single));
    }
}
