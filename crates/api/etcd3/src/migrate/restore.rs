//! The keys of an etcd 3 become those of a new cluster, with their revisions, versions, leases and history, and its users and
//! roles those that may use them.

use std::iter::Peekable;
use std::path::Path;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_migrate::etcd3::{Access, Change, Keys};
use quorate_models::ModelId;
use quorate_models::accounts::{UsersChange, UsersState};
use quorate_models::keys::{
    Command, IMPORTED_PER_COMMAND_MAX, Import, ImportedChange, ImportedLease, ImportedPut, REVISION_FIRST,
    decode, encode,
};
use sha2::{Digest, Sha256};

use super::commands::{CHUNK_BYTES, OVERHEAD_BYTES};
use super::founding::{Commands, Ids, Place, fits_command, found};
use super::{MigrateError, ReadError, within};
use crate::user_records;

/// Where revisions go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revisions {
    /// So many are left out after the last one, so that no revision that clients know of means something else.
    pub bump: u64,
    /// Everything before the new cluster's revision counts as compacted: a watch that starts there is told so.
    pub mark_compacted: bool,
}

/// What was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    pub changes: u64,
    pub leases: usize,
    /// Where the new cluster is.
    pub revision: u64,
    pub compacted: u64,
    pub users: usize,
    pub roles: usize,
    /// Clients are asked who they are, as they were.
    pub asks: bool,
}

/// Makes the folder of a founder that has these keys. Founders that are given the same keys and revisions make one cluster.
/// Blocks until it is durable.
pub fn restore(keys: Keys, place: &Place, revisions: Revisions) -> Result<Restored, MigrateError> {
    place.check()?;
    import(keys, revisions, |ids, commands| found(place, ids, commands, &|_| Ok(())))
}

/// As [`restore`], within the data folder of the etcd that the keys are of: its own files stay where they are. `wal_dir`: where
/// the member will have its log, if that gets a folder of its own.
pub fn restore_within(
    keys: Keys,
    place: &Place,
    wal_dir: Option<&Path>,
    revisions: Revisions,
) -> Result<Restored, MigrateError> {
    place.check_settings()?;
    within::check(&place.data_dir, wal_dir)?;
    import(keys, revisions, |ids, commands| within::found(place, wal_dir, ids, commands))
}

/// Has `found` make a member from the commands that bring what a store has, with ids that follow from all of them. Everything is
/// read once before that, so what can't be taken over is known before anything is written.
pub(super) fn import(
    mut keys: Keys,
    revisions: Revisions,
    found: impl FnOnce(Ids, &mut Commands<'_>) -> Result<(), MigrateError>,
) -> Result<Restored, MigrateError> {
    let access = access(&keys.access)?;
    let (mut digest, mut first) = (Sha256::new(), Imports::new(&mut keys, access.clone(), revisions)?);
    for command in &mut first {
        let (_, command) = command?;
        digest.update((command.len() as u64).to_le_bytes());
        digest.update(&command);
    }
    let (ids, restored) = (Ids::WithData { digest: digest.finalize().into() }, first.restored);
    drop(first);
    found(ids, &mut Imports::new(&mut keys, access, revisions)?)?;
    Ok(restored)
}

struct Changes<'a>(&'a mut Keys);

impl Iterator for Changes<'_> {
    type Item = Result<Change, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_change().transpose()
    }
}

/// The commands that make users and roles, and then have clients asked who they are, if they were.
fn access(access: &Access) -> Result<Vec<Command>, MigrateError> {
    let refused = |what: &str, name: &[u8], why: String| {
        let path = format!("{what} {}", String::from_utf8_lossy(name));
        MigrateError::Node { path, why }
    };
    let mut changes = Vec::new();
    for role in &access.roles {
        let made = user_records::role(role.clone());
        let made = made.map_err(|status| refused("role", &role.name, status.message.to_string()))?;
        changes.push((("role", &role.name), UsersChange::PutRole(made)));
    }
    for user in &access.users {
        let made = user_records::user(user);
        let made = made.map_err(|status| refused("user", &user.name, status.message.to_string()))?;
        changes.push((("user", &user.name), UsersChange::PutUser(made)));
    }
    let mut commands = Vec::with_capacity(changes.len() + 1);
    let mut at = UsersState::default().revision;
    for ((what, name), change) in changes {
        let command = Command::ChangeUsers { auth_revision, change };
        // Some bounds are narrower than etcd's.
        decode(&encode(&command)).map_err(|error| refused(what, name, error.to_string()))?;
        commands.push(command);
        at.0 += 1;
    }
    if access.enabled {
        // Each founder begins alike, and a backup must not tell what tokens are signed with: so the cluster draws that
        // once it runs, when the first client shows its password.
        commands.push(Command::ChangeUsers { auth_revision, change: UsersChange::Enable { secret: Bytes::new() } });
    }
    Ok(commands)
}

/// The commands that import everything: leases, changes, the end; then who may do what.
struct Imports<'a> {
    leases: Vec<(i64, i64)>,
    compacted: u64,
    changes: Peekable<Changes<'a>>,
    access: std::vec::IntoIter<Command>,
    revisions: Revisions,
    /// What the commands so far bring.
    restored: Restored,
    ended: bool,
}

impl Iterator for Imports<'_> {
    type Item = Result<(ModelId, Bytes), MigrateError>;

    fn next(&mut self) -> Option<Self::Item> {
        let command = if self.ended { Ok(self.access.next()?) } else { self.command() };
        if command.is_err() {
            self.ended = true;
            self.access = Vec::new().into_iter();
        }
        Some(command.map(|command| (ModelId::KEYS, encode(&command))))
    }
}

impl<'a> Imports<'a> {
    fn new(keys: &'a mut Keys, access: Vec<Command>, revisions: Revisions) -> Result<Self, MigrateError> {
        keys.rewind()?;
        let (leases, compacted) = (keys.leases.clone(), keys.compacted);
        let (users, roles, asks) = (keys.access.users.len(), keys.access.roles.len(), keys.access.enabled);
        let restored = Restored { leases: leases.len(), users, roles, asks, ..Restored::default() };
        let (changes, access) = (Changes(keys).peekable(), access.into_iter());
        Ok(Self { leases, compacted, changes, access, revisions, restored, ended: false })
    }

    fn command(&mut self) -> Result<Command, MigrateError> {
        if !self.leases.is_empty() {
            let rest = self.leases.len().saturating_sub(IMPORTED_PER_COMMAND_MAX);
            let leases = self.leases.split_off(rest).into_iter();
            let leases = leases.map(|(id, ttl_seconds)| ImportedLease { id, ttl_seconds }).collect();
            return Ok(Command::Import(Import { leases, changes: Vec::new() }));
        }
        let changes = self.chunk()?;
        if !changes.is_empty() {
            return Ok(Command::Import(Import { leases: Vec::new(), changes }));
        }
        self.ended = true;
        let last = self.restored.revision.max(self.compacted).max(REVISION_FIRST.0);
        let revision =
            last.checked_add(self.revisions.bump).filter(|revision| i64::try_from(*revision).is_ok());
        let revision = revision.ok_or(MigrateError::Bump { last, bump: self.revisions.bump })?;
        let compacted = if self.revisions.mark_compacted { revision } else { self.compacted };
        (self.restored.revision, self.restored.compacted) = (revision, compacted);
        Ok(Command::EndImport { revision: Revision(revision), compacted: Revision(compacted) })
    }

    /// The next changes, of about [`CHUNK_BYTES`]; empty where there are no more.
    fn chunk(&mut self) -> Result<Vec<ImportedChange>, MigrateError> {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while changes.len() < IMPORTED_PER_COMMAND_MAX {
            let len = match self.changes.peek() {
                Some(Ok(next)) => next.key.len() + next.put.as_ref().map_or(0, |put| put.value.len()),
                _ => 0,
            } + OVERHEAD_BYTES;
            if !changes.is_empty() && bytes + len > CHUNK_BYTES {
                break;
            }
            let Some(change) = self.changes.next().transpose()? else { break };
            fits_command(len).map_err(|why| {
                let path = String::from_utf8_lossy(&change.key).into_owned();
                MigrateError::Node { path, why }
            })?;
            bytes += len;
            self.restored.changes += 1;
            self.restored.revision = change.revision;
            changes.push(imported(change));
        }
        Ok(changes)
    }
}

fn imported(change: Change) -> ImportedChange {
    let put = change.put.map(|put| ImportedPut {
        create_revision: Revision(put.create),
        version: put.version,
        lease: put.lease,
        value: put.value,
    });
    ImportedChange { revision: Revision(change.revision), sub: change.sub, key: change.key, put }
}
