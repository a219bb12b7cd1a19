//! Reads the cluster membership from an etcd 3 database, and identifies the member that owns a data
//! directory.

use std::path::Path;

use prost::Message;
use quorate_bolt::etcd::{KEYS, MEMBERS, RevisionKey};
use quorate_bolt::read::{Database, FileSource};
use quorate_bolt::snapshot;
use serde::Deserialize;

use super::{database_path, decode_bucket_values};
use crate::error::{Corruption, Error};
use crate::etcd2::records::ConfChange;
use crate::etcd2::wal::{self, WalContents, WalEntry};

/// A member of the source cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Etcd3Member {
    pub id: u64,
    /// The name, which is empty if the member was added but never started.
    #[serde(default)]
    pub name: String,
    #[serde(default, rename = "peerURLs")]
    pub peer_urls: Vec<String>,
}

/// The IDs of the member that wrote a WAL, and of its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WalOwner {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

/// Returns all members, sorted by name.
pub(super) fn members(database: &Database<FileSource>, file: &Path) -> Result<Vec<Etcd3Member>, Error> {
    let mut members: Vec<Etcd3Member> =
        decode_bucket_values(database, file, MEMBERS, "a member", |json| serde_json::from_slice(&json))?;
    members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    Ok(members)
}

/// Returns the initial members, sorted by name, if `log` consists only of the entries that add them. Every
/// leader appends an entry with a later term.
pub(super) fn unstarted_members(log: &WalContents) -> Option<Vec<Etcd3Member>> {
    const ENTRY_CONF_CHANGE: i32 = 1;
    const ADD_VOTER: i32 = 0;
    let added_member = |entry: &WalEntry| {
        let is_initial = entry.kind == ENTRY_CONF_CHANGE && entry.term == 1;
        let change = ConfChange::decode(&entry.data[..])
            .ok()
            .filter(|change| is_initial && change.kind == ADD_VOTER)?;
        serde_json::from_slice::<Etcd3Member>(&change.context?).ok()
    };
    log.entries.first().filter(|first| first.index == 1)?;
    let mut members: Vec<Etcd3Member> = log.entries.iter().map(added_member).collect::<Option<_>>()?;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Some(members)
}

/// Returns the revision of the last change in an etcd 3 data directory: 0 if it has no changes, and `None` if
/// it has no database.
pub fn last_revision(dir: &Path) -> Result<Option<u64>, Error> {
    let file = database_path(dir);
    if !file.try_exists().map_err(Error::io("checking for", &file))? {
        return Ok(None);
    }
    let to_error = Error::database(&file);
    let database = snapshot::open(&file, false).map_err(&to_error)?;
    let Some(keys) = database.bucket(KEYS.as_bytes()).map_err(&to_error)? else { return Ok(Some(0)) };
    let Some(last) = database.last_entry(&keys).map_err(&to_error)? else { return Ok(Some(0)) };
    let revision = RevisionKey::decode(&last.key).ok_or_else(|| {
        Corruption::malformed("a revision", format!("it has {} bytes", last.key.len())).at(&file, 0)
    })?;
    Ok(Some(revision.main))
}

/// Returns whether `dir` directly contains etcd WAL files.
#[must_use]
pub fn has_log(dir: &Path) -> bool {
    wal::files(dir).is_ok_and(|files| !files.is_empty())
}
