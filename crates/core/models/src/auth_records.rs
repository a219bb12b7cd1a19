//! Storage of users and roles as named records, shared by the models that have them.
//!
//! Models do not authorize commands. The member that proposes a command checks the records, and the command
//! includes the auth revision at which it did so.
//!
//! Invariant: a record's key includes the length of its name, so the records of one name are never mistaken
//! for those of another.

use std::ops::ControlFlow;

use quorate_store::{RowRef, TableId, Tables};

/// The maximum length of a user or role name.
pub const AUTH_NAME_BYTES_MAX: usize = 255;
/// The maximum length of a stored password hash.
pub const AUTH_PASSWORD_BYTES_MAX: usize = 128;
/// The maximum number of roles per user, and of permissions of each kind per role.
pub const AUTH_LIST_MAX: usize = 1000;
/// The maximum number of users, and of roles.
pub const AUTH_RECORDS_MAX: u64 = 10_000;

/// A counter that increases whenever users, roles or the authentication switch change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuthRevision(pub u64);

/// The user on whose behalf a command runs, and the auth revision at which it was authorized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authorization {
    pub revision: AuthRevision,
    /// `None` for an unauthenticated client or for the member itself.
    pub user: Option<String>,
}

/// Returns the key of a record: its kind, the length of its name, and the name.
pub(crate) fn record_key(kind: u8, name: &str) -> Vec<u8> {
    let len = u16::try_from(name.len()).expect("name lengths are checked when commands are decoded");
    let mut key = Vec::with_capacity(3 + name.len());
    key.push(kind);
    key.extend_from_slice(&len.to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the record with this name. An overlong name matches no record.
pub(crate) fn record<'a>(tables: &'a Tables, table: TableId, kind: u8, name: &str) -> Option<RowRef<'a>> {
    if name.len() > AUTH_NAME_BYTES_MAX {
        return None;
    }
    tables.get(table, &record_key(kind, name))
}

/// Returns the value of `count` after the record `key` is inserted, or `None` if that would exceed the limit.
pub(crate) fn count_after_insert(tables: &Tables, table: TableId, key: &[u8], count: u64) -> Option<u64> {
    let count = count + u64::from(tables.get(table, key).is_none());
    (count <= AUTH_RECORDS_MAX).then_some(count)
}

/// Returns the rows whose keys start with `prefix`, as pairs of key suffix and row.
pub(crate) fn rows_with_prefix(tables: &Tables, table: TableId, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    tables.scan(table, prefix, None, &mut |key, entry| {
        let Some(rest) = key.strip_prefix(prefix) else { return ControlFlow::Break(()) };
        rows.push((rest.to_vec(), entry.row.to_vec()));
        ControlFlow::Continue(())
    });
    rows
}

/// Returns the keys that start with `prefix`, with the prefix removed.
pub(crate) fn suffixes_with_prefix(tables: &Tables, table: TableId, prefix: &[u8]) -> Vec<Vec<u8>> {
    rows_with_prefix(tables, table, prefix).into_iter().map(|(rest, _)| rest).collect()
}

pub(crate) fn remove_with_prefix(tables: &mut Tables, table: TableId, prefix: &[u8]) {
    for rest in suffixes_with_prefix(tables, table, prefix) {
        tables.remove(table, &[prefix, &rest].concat());
    }
}

pub(crate) fn decode_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("stored names and patterns are valid UTF-8")
}

/// Returns the names of all records of one kind, sorted.
pub(crate) fn names(tables: &Tables, table: TableId, kind: u8) -> Vec<String> {
    let mut names: Vec<String> =
        suffixes_with_prefix(tables, table, &[kind]).iter().map(|rest| decode_text(&rest[2..])).collect();
    names.sort();
    names
}
