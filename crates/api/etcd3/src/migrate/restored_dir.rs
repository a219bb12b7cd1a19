//! Creates a data directory with restored data, on which the first member of a new cluster can start.
//!
//! The data is written in place, because the directory is often a mount point.
//!
//! Invariant: a member refuses the directory from the moment that a restore begins until it is complete. An
//! interrupted restore is therefore never mistaken for an empty directory.

use std::ffi::OsStr;
use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use quorate_member::{
    Backup, RESTORING_FILE, RestoredData, create_private_dir, install_backup, write_restored_data,
};
use quorate_models::bump::Counters;
use sha2::{Digest as _, Sha256};

use super::MigrateError;
use super::bootstrap::{NewMember, parent, sync_path};

/// The directory that a new file system has at its root.
const LOST_AND_FOUND: &str = "lost+found";

/// Restores `backup` into the data directory of `new_member`. Members that are restored from the same backup
/// with the same options form one cluster. Blocks until the directory is durable.
///
/// With `bump` above 0, the revision and the other counters that clients observe are increased by that amount,
/// and their new values are returned.
///
/// # Errors
/// Returns a [`MigrateError`] if the settings are invalid, the directory is not empty, the backup cannot be
/// loaded, or I/O fails. The directory is left as it was, so fix the cause and call it again.
pub fn restore_backup(
    backup: Backup,
    new_member: &NewMember,
    bump: u64,
) -> Result<Option<Counters>, MigrateError> {
    let digest = Sha256::new().chain_update(backup.manifest()).chain_update(bump.to_le_bytes()).finalize();
    let former_peers = quorate_member::backed_up_members(&backup)?.into_iter();
    let former_peers = former_peers.filter_map(|member| member.peer_urls.into_iter().next()).collect();
    let restored = RestoredData { former_peers, ..new_member.restored_data(digest.into())? };
    create(new_member, &restored, |dir| Ok(install_backup(dir, backup, bump)?))
}

/// Checks that `dir` is absent, is empty, or contains only the remains of an interrupted restore.
pub(super) fn check_available(dir: &Path) -> Result<(), MigrateError> {
    if dir.join(RESTORING_FILE).is_file() {
        return Ok(());
    }
    match std::fs::read_dir(dir) {
        Ok(mut entries) => {
            match entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)) {
                true => Ok(()),
                false => Err(MigrateError::NotEmpty(dir.to_owned())),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(MigrateError::io("reading", dir)(error)),
    }
}

/// Lets `fill` write a store into the data directory, and marks it as `restored`.
pub(super) fn create<T>(
    new_member: &NewMember,
    restored: &RestoredData,
    fill: impl FnOnce(&Path) -> Result<T, MigrateError>,
) -> Result<T, MigrateError> {
    let dir = &new_member.data_dir;
    let io = |action| MigrateError::io(action, dir);
    check_available(dir)?;
    let (existed, mark) = (dir.exists(), dir.join(RESTORING_FILE));
    let was_interrupted = mark.exists();
    create_private_dir(dir).map_err(io("creating"))?;
    let lock = File::options().write(true).create_new(!was_interrupted).open(&mark).map_err(io("marking"))?;
    // A restore that completed meanwhile has removed the file that this one opened.
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) || !mark.exists() {
        return Err(MigrateError::InProgress(dir.clone()));
    }
    if was_interrupted {
        remove_contents(dir).map_err(io("clearing"))?;
    } else if contents(dir).map_err(io("reading"))?.next().is_some() {
        // A member or another restore has taken the directory since it was checked.
        std::fs::remove_file(&mark).map_err(io("unmarking"))?;
        return Err(MigrateError::NotEmpty(dir.clone()));
    }
    sync_path(dir)?;
    sync_path(parent(dir))?;
    let filled = fill(dir).and_then(|value| {
        write_restored_data(dir, restored).map_err(io("marking"))?;
        Ok(value)
    });
    // If the partial data cannot be removed, the mark stays, and members keep refusing the directory.
    if filled.is_ok() || remove_contents(dir).is_ok() {
        std::fs::remove_file(&mark).map_err(io("finishing"))?;
        sync_path(dir)?;
    }
    if filled.is_err() && !existed {
        let _ = std::fs::remove_dir(dir);
    }
    filled
}

/// Returns the entries of `dir` that a restore or a member has created, other than the mark.
fn contents(dir: &Path) -> io::Result<impl Iterator<Item = io::Result<std::fs::DirEntry>>> {
    let is_kept = |name: &OsStr| name == LOST_AND_FOUND || name == RESTORING_FILE;
    Ok(std::fs::read_dir(dir)?
        .filter(move |entry| !entry.as_ref().is_ok_and(|entry| is_kept(&entry.file_name()))))
}

fn remove_contents(dir: &Path) -> io::Result<()> {
    contents(dir)?.try_for_each(|entry| {
        let path = entry?.path();
        if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) }
    })
}
