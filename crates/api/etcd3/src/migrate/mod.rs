//! Migrates the data of a stopped etcd, or a snapshot, into a data directory from which a Quorate member can
//! start.
//!
//! [`migrate`] imports the key tree of etcd 0.4 or of the v2 API, and [`restore()`] imports the keys of etcd 3.
//! etcd's own files are only read, and an existing target is never modified, so a second run is rejected.
//!
//! Internally, `bootstrap` and `restored_dir` create the directory, and `takeover` runs the migration when a server starts.

mod bootstrap;
mod commands;
mod in_place;
mod restore;
mod restored_dir;
mod takeover;

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_member::BootstrapError;
use quorate_server::data_dir::ListDirError;
use quorate_server::initial_cluster::ClusterError;
use quorate_server::marker::{ETCD2_PROTOCOL, MarkerError, ProtocolMarker};

use self::bootstrap::{IdSource, create_data_dir};
use self::commands::ImportCommands;

pub use self::bootstrap::NewMember;
pub use self::restore::{RestoreStats, RevisionOptions, restore, restore_in_place};
pub use self::restored_dir::restore_backup;
pub use self::takeover::TakeoverError;
pub(crate) use self::takeover::take_over;
pub use quorate_member::{BACKUP_MAGIC, Backup, BackupError};
pub use quorate_migrate::{Error as ReadError, EtcdVersion, ImportedTree, LogExtent, TreeNode, etcd3, read};

/// The subcommand that will be run on the new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetCommand {
    /// `quorate etcd2`
    Etcd2,
    /// `quorate server`
    Server,
}

/// The form in which the key tree is imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportForm {
    /// Import the tree as it is, including its indexes.
    Tree,
    /// Import each file as a v3 key, with `prefix` prepended to its path.
    Keys { prefix: String },
    /// Import both the tree and the v3 keys.
    Both { prefix: String },
}

/// The destination and options of a migration.
#[derive(Clone, Debug)]
pub struct MigrationTarget {
    /// The data directory and identity of the new member.
    pub member: NewMember,
    /// The subcommand that will be run on the directory.
    pub command: TargetCommand,
    /// The form in which the tree is imported.
    pub form: ImportForm,
}

/// Statistics about a completed migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MigrationStats {
    /// The number of tree nodes imported.
    pub nodes: usize,
    /// The number of v3 keys written.
    pub keys: usize,
    /// The number of files that were not converted to keys because they had expired.
    pub expired: usize,
    /// The number of directories, which have no equivalent in v3.
    pub directories: usize,
}

/// The reason why a migration failed. No new data directory exists after such an error.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    /// The target directory already has contents.
    #[error("{dir} is not empty and was left unchanged; move it away, or specify an empty directory", dir = .0.display())]
    NotEmpty(PathBuf),
    /// Another migration to the same directory is running.
    #[error("another restore or migration to {dir} is in progress", dir = .0.display())]
    InProgress(PathBuf),
    /// A path that the migration needs is occupied by something that no migration created.
    #[error(
        "{dir} already exists and was not left by a migration; remove it or specify another directory",
        dir = .0.display()
    )]
    PathOccupied(PathBuf),
    /// The member name is invalid.
    #[error("invalid name {0:?}: it must not be empty or contain '/', ',' or '='")]
    Name(String),
    /// The peer URL is invalid.
    #[error("the peer URL {url:?} is invalid: {reason}")]
    PeerUrl { url: String, reason: String },
    /// A file operation failed.
    #[error("{action} {path}: {source}", path = .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// etcd's data cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// An interrupted migration was started by a version with another data format.
    #[error(transparent)]
    Format(#[from] quorate_member::UnsupportedFormat),
    /// The marker file cannot be written.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// A tree node or key cannot be imported.
    #[error("cannot import {path}: {reason}")]
    Node { path: String, reason: String },
    /// The requested revision bump would overflow.
    #[error("cannot increase revision {last} by {bump}: revisions must be below 2^63")]
    Bump { last: u64, bump: u64 },
    /// The list of initial members is invalid.
    #[error("initial-cluster: {0}")]
    Cluster(#[from] ClusterError),
    /// The initial members do not list this member with its advertised peer URLs.
    #[error(
        "initial-cluster {cluster:?} does not match this member: it must contain {name}={own_urls}, and \
         its URLs for {name} must equal initial-advertise-peer-urls"
    )]
    NotInCluster { name: String, own_urls: String, cluster: String },
    /// The new member could not be bootstrapped with the data.
    #[error("cannot write the data: {0}")]
    Bootstrap(#[from] BootstrapError),
}

impl From<ListDirError> for MigrateError {
    fn from(ListDirError { path, source }: ListDirError) -> Self {
        Self::Io { action: "reading", path, source }
    }
}

impl MigrateError {
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

/// Migrates `source` to `target`. Blocks until the new data directory is durable.
///
/// # Errors
/// Returns a [`MigrateError`] if the target is invalid or already has data, a node cannot be imported, or I/O
/// fails. No new data directory exists then, so fix the cause and call it again.
pub fn migrate(source: &ImportedTree, target: &MigrationTarget) -> Result<MigrationStats, MigrateError> {
    target.member.check()?;
    let prepared = ImportCommands::new(source, &target.form, now_unix_nanos())?;
    create_data_dir(&target.member, IdSource::Settings, &mut prepared.commands().map(Ok), &|dir| {
        if target.command == TargetCommand::Etcd2 {
            ProtocolMarker::new(ETCD2_PROTOCOL).write(dir)?;
        }
        Ok(())
    })?;
    Ok(prepared.stats)
}

fn now_unix_nanos() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}
