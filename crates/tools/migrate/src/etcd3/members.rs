//! Whose data it was: the members that an etcd 3 notes in its database, and the one that a folder is of.

use std::path::Path;

use prost::Message;
use quorate_bolt::etcd::{KEYS, MEMBERS, RevisionKey};
use quorate_bolt::read::{Database, FileSource};
use quorate_bolt::snapshot;
use serde::Deserialize;

use super::{database_of, values};
use crate::error::{Error, Fault};
use crate::etcd2::wal;

/// A member of the cluster that the data was of.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Member {
    pub id: u64,
    /// Empty where it was added and never started.
    #[serde(default)]
    pub name: String,
    #[serde(default, rename = "peerURLs")]
    pub peer_urls: Vec<String>,
}

/// The member that a log is of, and its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Owner {
    #[prost(uint64, tag = "1")]
    pub member: u64,
    #[prost(uint64, tag = "2")]
    pub cluster: u64,
}

/// All members, in the order of their names.
pub(super) fn members(database: &Database<FileSource>, file: &Path) -> Result<Vec<Member>, Error> {
    let mut members: Vec<Member> =
        values(database, file, MEMBERS, "a member", |json| serde_json::from_slice(&json))?;
    members.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    Ok(members)
}

/// The revision of the last change that the data folder of an etcd 3 has, 0 where it has none; `None`: there is no database.
pub fn last_revision(folder: &Path) -> Result<Option<u64>, Error> {
    let file = database_of(folder);
    if !file.try_exists().map_err(Error::io("looking for", &file))? {
        return Ok(None);
    }
    let damaged = Error::database(&file);
    let database = snapshot::open(&file, false).map_err(&damaged)?;
    let Some(keys) = database.bucket(KEYS.as_bytes()).map_err(&damaged)? else { return Ok(Some(0)) };
    let Some(last) = database.last(&keys).map_err(&damaged)? else { return Ok(Some(0)) };
    let revision = RevisionKey::read(&last.key).ok_or_else(|| {
        Fault::malformed("a revision", format!("it has {} bytes", last.key.len())).at(&file, 0)
    })?;
    Ok(Some(revision.main))
}

/// Whether an etcd had its log right in this folder.
#[must_use]
pub fn has_log(folder: &Path) -> bool {
    wal::files(folder).is_ok_and(|files| !files.is_empty())
}
