//! Turns a copy of a member's data directory into an initial member of a new cluster.
//!
//! The new WAL and store are built next to the old ones, and then replace them:
//!
//! 1. They are written to `new-cluster.tmp`, together with the file `replace`. A crash here changes nothing.
//! 2. That directory is renamed to `new-cluster`. This is the commit point.
//! 3. The old files are deleted, and then `replace`.
//! 4. The new files are moved into place, and `new-cluster` is removed.
//!
//! Invariant: [`finish_replacement`] runs before anything else opens the data, and repeats steps 3 and 4.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use quorate_disk::{Disk, OverlayDisk};
use quorate_ids::{LogIndex, MemberIdentity};
use quorate_replica::joining::{ClusterOfCopies, MemberListReport};
use quorate_replica::membership::MemberList;
use quorate_replica::opening::{OpenConfig, replay_to_checkpoint};
use quorate_store::Backup;

use super::dir_lock::LOCK_FILE;
use super::joiner::fetch_member_lists;
use super::ownership::{COPIED_FILE, MOVED_FILE, has_marker, marker_path};
use super::seeding::{InitialMembers, bootstrap_from_backup};
use super::start::{Disks, StartError, open_config, random_u64};
use crate::config::Config;

const STAGING_DIR: &str = "new-cluster.tmp";
const COMMITTED_DIR: &str = "new-cluster";
const REPLACE_FILE: &str = "replace";
/// Exists if the member last ran with [`Config::standalone`]. Any other members then joined it later.
const STANDALONE_FILE: &str = "standalone";
/// The directory of the WAL's files. It may be a mount point or a symbolic link, so it is emptied and refilled.
const WAL_SUBDIR: &str = "wal";
/// The entries besides the store and the WAL that describe the old member.
const OLD_ENTRIES: [&str; 9] = [
    "peers",
    "peer-keys",
    "feature-versions",
    "failed-entry",
    "replay-progress",
    "force-new-cluster",
    "lost-log",
    MOVED_FILE,
    COPIED_FILE,
];

type CopyError = Box<dyn std::error::Error + Send + Sync>;

/// Returns whether the previous run was configured to be alone.
pub(super) fn has_run_alone(config: &Config) -> bool {
    has_marker(config, STANDALONE_FILE)
}

/// Returns whether a peer in `members` is running and still lists the member `identity`, while that member does
/// not respond at another address. This directory may then be the original.
pub(super) fn is_missed_by_peers(
    config: &Config,
    identity: MemberIdentity,
    members: &MemberList,
) -> Result<bool, StartError> {
    let fetch = |members: &MemberList| {
        let mut reports = fetch_member_lists(config, members)?;
        reports.retain(|report| report.cluster == identity.cluster);
        Ok::<_, StartError>(reports)
    };
    let has_original =
        |reports: &[MemberListReport]| reports.iter().any(|report| report.reporter == identity.member);
    let reports = fetch(members)?;
    let peer = reports.iter().find(|report| report.members.get(identity.member).is_some());
    match peer {
        // The original may have moved since the copy was taken.
        Some(peer) if !has_original(&reports) => Ok(!has_original(&fetch(&peer.members)?)),
        _ => Ok(false),
    }
}

/// Returns a new cluster of which this node is the only member.
pub(super) fn cluster_of_one(config: &Config) -> ClusterOfCopies {
    ClusterOfCopies::new(&random_u64().to_string(), [config.advertise_peer_urls.clone()])
}

/// Records durably whether this run is configured to be alone.
pub(super) fn record_standalone(config: &Config) {
    let (Some(dir), Some(path)) = (&config.data_dir, marker_path(config, STANDALONE_FILE)) else { return };
    if path.exists() == config.standalone {
        return;
    }
    let changed = if config.standalone { File::create(&path).map(drop) } else { fs::remove_file(&path) };
    if let Err(error) = changed.and_then(|()| sync_dir(dir)) {
        tracing::warn!(%error, "cannot update {}", path.display());
    }
}

/// Replaces the stopped member on `disks` with a member of `new` that has the same data.
pub(super) fn bootstrap_from_copy(
    config: &Config,
    disks: &Disks,
    new: ClusterOfCopies,
) -> Result<(), StartError> {
    tracing::warn!(
        cluster = %new.cluster, members = new.members.len(),
        "this data directory is a copy from another cluster; bootstrapping a new cluster with its data"
    );
    let dir =
        config.data_dir.as_deref().ok_or_else(|| StartError::Copy("the data is only in memory".into()))?;
    if let Err(error) = build(config, disks, dir, new) {
        // Free the space. The next attempt also starts by removing these.
        let _ = remove_staging_dirs(dir, config.wal_dir.as_deref());
        return Err(StartError::Copy(error));
    }
    let committed = fs::rename(dir.join(STAGING_DIR), dir.join(COMMITTED_DIR)).and_then(|()| sync_dir(dir));
    committed.map_err(StartError::io("cannot commit the data of the new cluster"))?;
    finish_replacement(dir, config.wal_dir.as_deref())
}

fn build(config: &Config, disks: &Disks, dir: &Path, new: ClusterOfCopies) -> Result<(), CopyError> {
    remove_staging_dirs(dir, config.wal_dir.as_deref())?;
    let overlay = |base: &Arc<dyn Disk>| -> Arc<dyn Disk> { Arc::new(OverlayDisk::new(base.clone())) };
    let replay_config = OpenConfig { force_new_cluster: false, ..open_config(config) };
    let export =
        replay_to_checkpoint(&overlay(&disks.wal), &overlay(&disks.data), replay_config, LogIndex(u64::MAX))?;
    let own = new.members.iter().find(|member| member.peer_urls == config.advertise_peer_urls);
    let me = own.ok_or("this node is not among the new members")?.id;
    let staging = dir.join(STAGING_DIR);
    let wal_dir = separate_wal_dir(dir, config.wal_dir.as_deref());
    let staged = Config {
        data_dir: Some(staging.clone()),
        wal_dir: wal_dir.map(|wal_dir| wal_dir.join(STAGING_DIR)),
        ..config.clone()
    };
    let members = InitialMembers { cluster: new.cluster, me, members: new.members };
    bootstrap_from_backup(&staged, members, Backup::open(export.into_backup_reader())?)?;
    // The lock that counts is the one in `dir`, which this process holds.
    remove(&staging.join(LOCK_FILE))?;
    File::create(staging.join(REPLACE_FILE))?;
    wal_dir.map_or(Ok(()), sync_dir)?;
    Ok(sync_dir(&staging)?)
}

/// Completes a committed replacement, if there is one. The caller holds the lock on `dir`.
pub(super) fn finish_replacement(dir: &Path, wal_dir: Option<&Path>) -> Result<(), StartError> {
    let committed = dir.join(COMMITTED_DIR);
    if !committed.is_dir() {
        return Ok(());
    }
    let wal_dir = separate_wal_dir(dir, wal_dir);
    let replace = || {
        if committed.join(REPLACE_FILE).exists() {
            wal_dir.into_iter().chain([dir]).try_for_each(|dir| remove_old_entries(dir, wal_dir))?;
            fs::remove_file(committed.join(REPLACE_FILE))?;
            sync_dir(&committed)?;
        }
        wal_dir.map_or(Ok(()), |wal_dir| move_entries(&wal_dir.join(STAGING_DIR), wal_dir))?;
        move_entries(&committed, dir)
    };
    replace().map_err(StartError::io("cannot move the data of the new cluster into place"))
}

fn separate_wal_dir<'a>(dir: &Path, wal_dir: Option<&'a Path>) -> Option<&'a Path> {
    wal_dir.filter(|wal_dir| *wal_dir != dir)
}

fn remove_staging_dirs(dir: &Path, wal_dir: Option<&Path>) -> io::Result<()> {
    wal_dir.into_iter().chain([dir]).try_for_each(|dir| remove(&dir.join(STAGING_DIR)))
}

/// Removes the old member's entries from `dir`, except for one that contains `wal_dir`. The WAL directory may be
/// `<data directory>/wal`, and it holds the new WAL.
fn remove_old_entries(dir: &Path, wal_dir: Option<&Path>) -> io::Result<()> {
    let wal_dir = wal_dir.map(fs::canonicalize).transpose()?;
    let contains_wal_dir = |path: &Path| {
        fs::canonicalize(path)
            .is_ok_and(|path| wal_dir.as_ref().is_some_and(|wal_dir| wal_dir.starts_with(path)))
    };
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_old = |name: &str| name.starts_with("store-") || OLD_ENTRIES.contains(&name);
        let path = entry.path();
        if contains_wal_dir(&path) {
            continue;
        }
        if entry.file_name() == WAL_SUBDIR {
            empty_dir(&path)?;
        } else if entry.file_name().to_str().is_some_and(is_old) {
            remove(&path)?;
        }
    }
    sync_dir(dir)
}

/// Removes everything in `dir`, except for the directory that belongs to the file system at a mount point.
fn empty_dir(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != "lost+found" {
            remove(&entry.path())?;
        }
    }
    sync_dir(dir)
}

/// Moves everything in `from` to `to`, and removes `from`. Directories that exist in both are merged. Does nothing
/// if `from` does not exist.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if target.is_dir() {
            move_entries(&source, &target)?;
            continue;
        }
        match fs::rename(&source, &target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                // The source remains until the copy is durable, so the next start overwrites a partial copy.
                fs::copy(&source, &target)?;
                File::open(&target)?.sync_all()?;
                sync_dir(to)?;
                fs::remove_file(&source)?;
            }
            renamed => renamed?,
        }
    }
    sync_dir(to)?;
    fs::remove_dir(from)?;
    from.parent().map_or(Ok(()), sync_dir)
}

fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_files(dir: &Path, files: &[&str]) {
        for path in files.iter().map(|file| dir.join(file)) {
            fs::create_dir_all(path.parent().expect("it has a parent")).expect("the parent is created");
            File::create(path).expect("the file is created");
        }
    }

    #[test]
    fn replacement_keeps_the_new_wal_if_the_wal_directory_is_inside_the_data_directory() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        create_files(dir.path(), &["wal/wal/old", "store-2/old"]);
        create_files(
            dir.path(),
            &["wal/new-cluster.tmp/wal/new", "new-cluster/store-1/new", "new-cluster/replace"],
        );
        finish_replacement(dir.path(), Some(&dir.path().join("wal"))).expect("the replacement completes");
        let exists = |file: &&str| dir.path().join(file).exists();
        assert!(["wal/wal/new", "store-1/new"].iter().all(exists));
        assert!(!["wal/wal/old", "store-2", "wal/new-cluster.tmp", "new-cluster"].iter().any(exists));
    }

    /// A link stands in for a mount point, which needs privileges.
    #[test]
    fn replacement_refills_a_wal_directory_on_another_file_system() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let volume = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let volume = volume.expect("a temporary directory can be created");
        std::os::unix::fs::symlink(volume.path(), dir.path().join("wal")).expect("the link is created");
        create_files(volume.path(), &["old", "lost+found/file"]);
        create_files(dir.path(), &["new-cluster/wal/new", "new-cluster/replace"]);
        finish_replacement(dir.path(), None).expect("the replacement completes");
        let exists = |file: &str| volume.path().join(file).exists();
        assert_eq!(["new", "lost+found", "old"].map(exists), [true, true, false]);
        assert!(!dir.path().join("new-cluster").exists());
    }

    #[test]
    fn replacement_is_completed_from_every_point_after_the_commit() {
        let staged = ["new-cluster/wal/new", "new-cluster/store-1/new"];
        let crash_states: [&[&str]; 5] = [
            &[staged[0], staged[1], "new-cluster/replace", "wal/old", "store-2/old", "peers"],
            &[staged[0], staged[1], "new-cluster/replace", "store-2/old"],
            &staged,
            &["wal/new", staged[1]],
            &["wal/new", "store-1/new"],
        ];
        for files in crash_states {
            let dir = tempfile::tempdir().expect("a temporary directory can be created");
            create_files(dir.path(), files);
            create_files(dir.path(), &["protocol"]);
            finish_replacement(dir.path(), None).expect("the replacement completes");
            let exists = |file: &&str| dir.path().join(file).exists();
            assert!(["wal/new", "store-1/new", "protocol"].iter().all(exists), "{files:?}");
            assert!(
                !["wal/old", "store-2", "peers", "new-cluster", "replace"].iter().any(exists),
                "{files:?}"
            );
        }
    }
}
