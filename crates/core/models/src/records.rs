//! Users and roles as records by name: what the models that have some keep alike.
//!
//! A model judges nobody: who carries a command to the log has looked at the records, and the command names the
//! revision at which it did so. Invariant: the key of a record has the length of its name in it, so no name's records are
//! taken for another's.

use std::ops::ControlFlow;

use quorate_store::{Entry, TableId, Tables};

/// A user's or a role's name is at most this long.
pub const AUTH_NAME_BYTES_MAX: usize = 255;
/// What is kept of a password is at most this long.
pub const AUTH_PASSWORD_BYTES_MAX: usize = 128;
/// Roles of one user, and what one role may do, of each kind.
pub const AUTH_LIST_MAX: usize = 1000;
/// Users, and roles.
pub const AUTH_RECORDS_MAX: u64 = 10_000;

/// Counts the changes of users, roles and whether they are asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuthRevision(pub u64);

/// On whose behalf a command is, and which records allowed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authority {
    pub revision: AuthRevision,
    /// `None`: somebody who did not say, or the member itself.
    pub user: Option<String>,
}

/// The key of a record: its kind, how long its name is, its name.
pub(crate) fn record_key(kind: u8, name: &str) -> Vec<u8> {
    let len = u16::try_from(name.len()).expect("names are bounded where commands are decoded");
    let mut key = Vec::with_capacity(3 + name.len());
    key.push(kind);
    key.extend_from_slice(&len.to_be_bytes());
    key.extend_from_slice(name.as_bytes());
    key
}

/// The record of this name. None has a name that is longer than names may be.
pub(crate) fn record<'a>(tables: &'a Tables, table: TableId, kind: u8, name: &str) -> Option<Entry<'a>> {
    if name.len() > AUTH_NAME_BYTES_MAX {
        return None;
    }
    tables.get(table, &record_key(kind, name))
}

/// How many records there are of `count` once this one is there. `None`: more than may be.
pub(crate) fn counted(tables: &Tables, table: TableId, key: &[u8], count: u64) -> Option<u64> {
    let count = count + u64::from(tables.get(table, key).is_none());
    (count <= AUTH_RECORDS_MAX).then_some(count)
}

/// The keys that start with `prefix`, without it, and what their rows hold.
pub(crate) fn rows_below(tables: &Tables, table: TableId, prefix: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    tables.scan(table, prefix, None, &mut |key, entry| {
        let Some(rest) = key.strip_prefix(prefix) else { return ControlFlow::Break(()) };
        found.push((rest.to_vec(), entry.row.to_vec()));
        ControlFlow::Continue(())
    });
    found
}

/// The keys that start with `prefix`, without it.
pub(crate) fn below(tables: &Tables, table: TableId, prefix: &[u8]) -> Vec<Vec<u8>> {
    rows_below(tables, table, prefix).into_iter().map(|(rest, _)| rest).collect()
}

pub(crate) fn remove_below(tables: &mut Tables, table: TableId, prefix: &[u8]) {
    for rest in below(tables, table, prefix) {
        tables.remove(table, &[prefix, &rest].concat());
    }
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("names and patterns were text when they were written")
}

/// The names of all records of a kind, sorted.
pub(crate) fn names(tables: &Tables, table: TableId, kind: u8) -> Vec<String> {
    let mut names: Vec<String> = below(tables, table, &[kind]).iter().map(|rest| text(&rest[2..])).collect();
    names.sort();
    names
}
