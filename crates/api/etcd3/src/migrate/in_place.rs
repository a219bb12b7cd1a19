//! In-place migration: writes a member's data into the data directory of a stopped etcd, whose own files
//! remain unchanged in `member`. An operator who replaces the binary therefore needs neither a new path nor
//! space for a second directory elsewhere.
//!
//! | entry in the directory | meaning |
//! |---|---|
//! | `taking-over` | The migration was interrupted. The next start begins it again. |
//! | `taken-over` | The new data is complete. Its entries are moved into place one by one. |
//! | `taken-from-etcd` | etcd's revision at the time of migration. The member refuses to start if etcd has run since. |
//!
//! Invariant: the rename from `taking-over` to `taken-over` is the commit point. If the log has a separate
//! directory, it is staged there, in `taking-over`.

use std::io;
use std::path::{Path, PathBuf};

use quorate_migrate::etcd3;
use quorate_server::data_dir::has_quorate_data;

use super::MigrateError;
use super::bootstrap::{create_staging_dir, sync_path};

const STAGING_DIR: &str = "taking-over";
const COMMITTED_DIR: &str = "taken-over";
const REVISION_FILE: &str = "taken-from-etcd";
const REVISION_PREFIX: &str = "revision ";
/// The subdirectory in which every member stores its log.
const WAL_DIR: &str = "wal";

/// Checks that neither directory contains a Quorate member's data yet.
pub(super) fn check_no_quorate_data(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), MigrateError> {
    move_committed_data(data_dir, wal_dir)?;
    let log = wal_dir.unwrap_or(data_dir).join(WAL_DIR);
    if has_quorate_data(data_dir)? || log.exists() {
        return Err(MigrateError::NotEmpty(data_dir.to_owned()));
    }
    Ok(())
}

/// Creates a member's data inside the existing `data_dir`. `fill` writes it to the staging directories of the
/// data and, if there is a `wal_dir`, of the log. Blocks until the data is durable.
pub(super) fn create(
    data_dir: &Path,
    wal_dir: Option<&Path>,
    fill: impl FnOnce(&Path, Option<&Path>) -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    let staging = data_dir.join(STAGING_DIR);
    let lock = create_staging_dir(&staging)?;
    let log = wal_dir.map(|dir| dir.join(STAGING_DIR));
    let log_lock = log.as_deref().map(create_staging_dir).transpose()?;
    let revision = etcd3::last_revision(data_dir)?.unwrap_or(0);
    fill(&staging, log.as_deref())?;
    let revision_file = staging.join(REVISION_FILE);
    std::fs::write(&revision_file, format!("{REVISION_PREFIX}{revision}\n"))
        .map_err(MigrateError::io("writing", &revision_file))?;
    sync_path(&revision_file)?;
    sync_path(&staging)?;
    if let Some(log) = &log {
        sync_path(log)?;
    }
    let committed = data_dir.join(COMMITTED_DIR);
    std::fs::rename(&staging, &committed).map_err(MigrateError::io("renaming to", &committed))?;
    sync_path(data_dir)?;
    drop((lock, log_lock));
    move_committed_data(data_dir, wal_dir)
}

/// Moves committed data into place, if there is any. It is idempotent, so an interrupted move resumes at the
/// next start.
pub(super) fn move_committed_data(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), MigrateError> {
    let committed = data_dir.join(COMMITTED_DIR);
    let entries = match std::fs::read_dir(&committed) {
        Ok(entries) => entries,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(());
        }
        Err(error) => return Err(MigrateError::io("reading", &committed)(error)),
    };
    // Another version may have committed this data, and only that version can finish moving it.
    let staged_log = wal_dir.map(|wal_dir| wal_dir.join(STAGING_DIR));
    quorate_member::check_data_format(&committed, staged_log.as_deref())?;
    if let Some(wal_dir) = wal_dir {
        let staged_log = wal_dir.join(STAGING_DIR);
        if staged_log.join(WAL_DIR).is_dir() {
            move_entry(&staged_log.join(WAL_DIR), &wal_dir.join(WAL_DIR))?;
            sync_path(wal_dir)?;
        }
        if staged_log.is_dir() {
            std::fs::remove_dir_all(&staged_log).map_err(MigrateError::io("removing", &staged_log))?;
        }
    }
    let names: Result<Vec<_>, _> = entries.map(|entry| entry.map(|entry| entry.file_name())).collect();
    for name in names.map_err(MigrateError::io("reading", &committed))? {
        // Skip the staging directory's lock files. The data directory has its own lock.
        if name != quorate_member::LOCK_FILE && name != super::bootstrap::IN_PROGRESS_FILE {
            move_entry(&committed.join(&name), &data_dir.join(&name))?;
        }
    }
    sync_path(data_dir)?;
    std::fs::remove_dir_all(&committed).map_err(MigrateError::io("removing", &committed))?;
    sync_path(data_dir)
}

fn move_entry(from: &Path, to: &Path) -> Result<(), MigrateError> {
    std::fs::rename(from, to).map_err(MigrateError::io("moving", from))
}

/// Returns etcd's last revision at the time of migration, or `None` if nothing was migrated.
fn migrated_revision(data_dir: &Path) -> Result<Option<u64>, MigrateError> {
    let revision_file: PathBuf = data_dir.join(REVISION_FILE);
    match std::fs::read_to_string(&revision_file) {
        Ok(text) => {
            let revision =
                text.trim().strip_prefix(REVISION_PREFIX).and_then(|revision| revision.parse().ok());
            let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the file contains no revision");
            revision.map(Some).ok_or_else(|| MigrateError::io("reading", &revision_file)(invalid()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(MigrateError::io("reading", &revision_file)(error)),
    }
}

/// The state of etcd files that remain next to a member's own data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeftoverEtcd {
    /// There are no etcd files, or they have not changed since the migration.
    Unchanged,
    /// etcd's keys were never migrated.
    NotMigrated { revision: u64 },
    /// etcd has run again since the migration.
    RanAgain { migrated: u64, revision: u64 },
}

pub(super) fn leftover_etcd(data_dir: &Path) -> Result<LeftoverEtcd, MigrateError> {
    let Some(revision) = etcd3::last_revision(data_dir)? else { return Ok(LeftoverEtcd::Unchanged) };
    Ok(match migrated_revision(data_dir)? {
        None => LeftoverEtcd::NotMigrated { revision },
        Some(migrated) if migrated == revision => LeftoverEtcd::Unchanged,
        Some(migrated) => LeftoverEtcd::RanAgain { migrated, revision },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_data_is_moved_into_place_after_an_interruption() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let (data, log) = (dir.path().join("data"), dir.path().join("log"));
        let committed = data.join(COMMITTED_DIR);
        std::fs::create_dir_all(committed.join("store-1")).expect("the directory can be created");
        std::fs::create_dir_all(log.join(STAGING_DIR).join(WAL_DIR)).expect("the directory can be created");
        std::fs::write(committed.join(REVISION_FILE), "revision 7\n")
            .expect("the revision file can be written");
        std::fs::write(committed.join("lock"), "").expect("the lock file can be written");
        // Simulate an interruption after the log was moved and before the store was.
        std::fs::rename(log.join(STAGING_DIR).join(WAL_DIR), log.join(WAL_DIR))
            .expect("the log can be moved");
        move_committed_data(&data, Some(&log)).expect("the remaining data is moved into place");
        assert!(data.join("store-1").is_dir() && log.join(WAL_DIR).is_dir());
        assert!(!committed.exists() && !log.join(STAGING_DIR).exists() && !data.join("lock").exists());
        assert_eq!(migrated_revision(&data).expect("the revision file is readable"), Some(7));
        move_committed_data(&data, Some(&log)).expect("a second call does nothing");
        assert_eq!(leftover_etcd(&data).expect("there are no etcd files"), LeftoverEtcd::Unchanged);
    }
}
