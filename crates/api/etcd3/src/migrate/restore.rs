//! Restores the data of etcd 3 into a new cluster: its keys with their revisions, versions, leases and
//! history, and its users and roles.

use std::iter::Peekable;
use std::path::Path;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_member::{install_commands, write_restored_data};
use quorate_migrate::etcd3::{AuthState, Etcd3Data, KeyChange};
use quorate_models::ModelId;
use quorate_models::accounts::{UsersChange, UsersState};
use quorate_models::keys::{
    Command, IMPORTED_PER_COMMAND_MAX, Import, ImportedChange, ImportedLease, ImportedPut, REVISION_FIRST,
    decode, encode,
};
use sha2::{Digest, Sha256};

use super::bootstrap::{CommandStream, NewMember, check_command_size};
use super::commands::{CHUNK_BYTES, OVERHEAD_BYTES};
use super::{MigrateError, ReadError, in_place, restored_dir};
use crate::user_records;

/// Options for the revision at which the new cluster continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionOptions {
    /// The number of revisions to skip after the last one, so that no revision that clients have already seen
    /// is reused for a different change.
    pub bump: u64,
    /// Whether to mark everything before the new cluster's revision as compacted. A watch that starts there
    /// then gets a compaction error.
    pub mark_compacted: bool,
}

/// Statistics about a completed restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreStats {
    /// The number of key changes imported.
    pub changes: u64,
    /// The number of leases imported.
    pub leases: usize,
    /// The revision of the new cluster.
    pub revision: u64,
    /// The compaction revision of the new cluster.
    pub compacted: u64,
    /// The number of users imported.
    pub users: usize,
    /// The number of roles imported.
    pub roles: usize,
    /// Whether authentication is enabled, as it was in the source.
    pub auth_enabled: bool,
}

/// Creates the data directory of an initial member that contains `keys`. Initial members restored with the
/// same keys and options form one cluster. Blocks until the directory is durable.
///
/// # Errors
/// Returns a [`MigrateError`] if the settings are invalid, the directory is not empty, the data cannot be
/// read or imported, or I/O fails. A partial data directory is never left in place, so fix the cause and call
/// it again.
pub fn restore(
    keys: Etcd3Data,
    new_member: &NewMember,
    revisions: RevisionOptions,
) -> Result<RestoreStats, MigrateError> {
    new_member.check()?;
    import(keys, revisions, |digest, commands| {
        let restored = new_member.restored_data(digest)?;
        restored_dir::create(new_member, &restored, |dir| install_commands(dir, commands))
    })
}

/// Works like [`restore`], but writes into the data directory of the etcd member that the keys come from.
/// etcd's own files are left unchanged. `wal_dir` is the new member's log directory, if it has a separate
/// one.
///
/// # Errors
/// The same as for [`restore`]. [`MigrateError::NotEmpty`] means that the directory already contains a
/// Quorate member's data.
pub fn restore_in_place(
    keys: Etcd3Data,
    new_member: &NewMember,
    wal_dir: Option<&Path>,
    revisions: RevisionOptions,
) -> Result<RestoreStats, MigrateError> {
    new_member.check_settings()?;
    in_place::check_no_quorate_data(&new_member.data_dir, wal_dir)?;
    import(keys, revisions, |digest, commands| {
        let restored = new_member.restored_data(digest)?;
        in_place::create(&new_member.data_dir, None, |dir, _| {
            install_commands(dir, commands)?;
            write_restored_data(dir, &restored).map_err(MigrateError::io("marking", dir))
        })
    })
}

/// Calls `bootstrap` with a digest of the commands that import `keys`, and with those commands.
///
/// The data is read twice. The first pass computes the digest and detects anything that cannot be imported
/// before anything is written.
pub(super) fn import(
    mut keys: Etcd3Data,
    revisions: RevisionOptions,
    bootstrap: impl FnOnce([u8; 32], &mut CommandStream<'_>) -> Result<(), MigrateError>,
) -> Result<RestoreStats, MigrateError> {
    let auth_commands = build_auth_commands(&keys.auth)?;
    let (mut digest, mut first_pass) =
        (Sha256::new(), ImportCommandIter::new(&mut keys, auth_commands.clone(), revisions)?);
    for command in &mut first_pass {
        let (_, command) = command?;
        digest.update((command.len() as u64).to_le_bytes());
        digest.update(&command);
    }
    let stats = first_pass.stats;
    drop(first_pass);
    bootstrap(digest.finalize().into(), &mut ImportCommandIter::new(&mut keys, auth_commands, revisions)?)?;
    Ok(stats)
}

/// An iterator over the key changes in etcd's data.
struct ChangeIter<'a>(&'a mut Etcd3Data);

impl Iterator for ChangeIter<'_> {
    type Item = Result<KeyChange, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_change().transpose()
    }
}

/// Returns the commands that create the roles and users, and then enable authentication if it was enabled.
fn build_auth_commands(auth: &AuthState) -> Result<Vec<Command>, MigrateError> {
    let import_error = |kind: &str, name: &[u8], reason: String| {
        let path = format!("{kind} {}", String::from_utf8_lossy(name));
        MigrateError::Node { path, reason }
    };
    let mut changes = Vec::new();
    for role in &auth.roles {
        let record = user_records::role(role.clone());
        let record = record.map_err(|status| import_error("role", &role.name, status.message.to_string()))?;
        changes.push((("role", &role.name), UsersChange::PutRole(record)));
    }
    for user in &auth.users {
        let record = user_records::user(user);
        let record = record.map_err(|status| import_error("user", &user.name, status.message.to_string()))?;
        changes.push((("user", &user.name), UsersChange::PutUser(record)));
    }
    let mut commands = Vec::with_capacity(changes.len() + 1);
    let mut auth_revision = UsersState::default().revision;
    for ((kind, name), change) in changes {
        let command = Command::ChangeUsers { auth_revision, change };
        // Some of Quorate's limits are stricter than etcd's, and decoding checks them.
        decode(&encode(&command)).map_err(|error| import_error(kind, name, error.to_string()))?;
        commands.push(command);
        auth_revision.0 += 1;
    }
    if auth.enabled {
        // All initial members must start with identical state, and a backup must not reveal the token signing
        // secret. The secret is therefore left empty, and the running cluster generates it at the first
        // password authentication.
        commands.push(Command::ChangeUsers {
            auth_revision,
            change: UsersChange::Enable { secret: Bytes::new() },
        });
    }
    Ok(commands)
}

/// An iterator over the import commands: leases, changes, the end marker, and then users and roles.
struct ImportCommandIter<'a> {
    leases: Vec<(i64, i64)>,
    compacted: u64,
    changes: Peekable<ChangeIter<'a>>,
    auth_commands: std::vec::IntoIter<Command>,
    revisions: RevisionOptions,
    /// Statistics about the commands produced so far.
    stats: RestoreStats,
    ended: bool,
}

impl Iterator for ImportCommandIter<'_> {
    type Item = Result<(ModelId, Bytes), MigrateError>;

    fn next(&mut self) -> Option<Self::Item> {
        let command = if self.ended { Ok(self.auth_commands.next()?) } else { self.next_import_command() };
        if command.is_err() {
            self.ended = true;
            self.auth_commands = Vec::new().into_iter();
        }
        Some(command.map(|command| (ModelId::KEYS, encode(&command))))
    }
}

impl<'a> ImportCommandIter<'a> {
    fn new(
        keys: &'a mut Etcd3Data,
        auth_commands: Vec<Command>,
        revisions: RevisionOptions,
    ) -> Result<Self, MigrateError> {
        keys.rewind()?;
        let (leases, compacted) = (keys.leases.clone(), keys.compacted);
        let (users, roles, auth_enabled) = (keys.auth.users.len(), keys.auth.roles.len(), keys.auth.enabled);
        let stats =
            RestoreStats { leases: leases.len(), users, roles, auth_enabled, ..RestoreStats::default() };
        let (changes, auth_commands) = (ChangeIter(keys).peekable(), auth_commands.into_iter());
        Ok(Self { leases, compacted, changes, auth_commands, revisions, stats, ended: false })
    }

    fn next_import_command(&mut self) -> Result<Command, MigrateError> {
        if !self.leases.is_empty() {
            let rest = self.leases.len().saturating_sub(IMPORTED_PER_COMMAND_MAX);
            let leases = self.leases.split_off(rest).into_iter();
            let leases = leases.map(|(id, ttl_seconds)| ImportedLease { id, ttl_seconds }).collect();
            return Ok(Command::Import(Import { leases, changes: Vec::new() }));
        }
        let changes = self.next_chunk()?;
        if !changes.is_empty() {
            return Ok(Command::Import(Import { leases: Vec::new(), changes }));
        }
        self.ended = true;
        let last = self.stats.revision.max(self.compacted).max(REVISION_FIRST.0);
        let revision =
            last.checked_add(self.revisions.bump).filter(|revision| i64::try_from(*revision).is_ok());
        let revision = revision.ok_or(MigrateError::Bump { last, bump: self.revisions.bump })?;
        let compacted = if self.revisions.mark_compacted { revision } else { self.compacted };
        (self.stats.revision, self.stats.compacted) = (revision, compacted);
        Ok(Command::EndImport { revision: Revision(revision), compacted: Revision(compacted) })
    }

    /// Returns the next chunk of changes, of about [`CHUNK_BYTES`] bytes. The chunk is empty when none
    /// remain.
    fn next_chunk(&mut self) -> Result<Vec<ImportedChange>, MigrateError> {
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
            check_command_size(len).map_err(|reason| {
                let path = String::from_utf8_lossy(&change.key).into_owned();
                MigrateError::Node { path, reason }
            })?;
            bytes += len;
            self.stats.changes += 1;
            self.stats.revision = change.revision;
            changes.push(to_imported_change(change));
        }
        Ok(changes)
    }
}

fn to_imported_change(change: KeyChange) -> ImportedChange {
    let put = change.put.map(|put| ImportedPut {
        create_revision: Revision(put.create_revision),
        version: put.version,
        lease: put.lease,
        value: put.value,
    });
    ImportedChange { revision: Revision(change.revision), sub: change.sub, key: change.key, put }
}
