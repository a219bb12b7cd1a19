//! Moving what a stopped etcd holds, or a snapshot, into a folder that a member starts from.
//!
//! [`migrate`] takes the tree of etcd 0.4 and of the v2 API, [`restore`] the keys of etcd 3. [`founding`] makes the folder:
//! what is there already is never changed, so a second run is refused. An etcd's own files are only read. [`takeover`] does it
//! at the start of a server.

mod commands;
mod founding;
mod restore;
mod takeover;
mod within;

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_member::BootstrapError;
use quorate_server::cluster::ClusterError;
use quorate_server::data_dir::ListDirError;
use quorate_server::marker::{ETCD2_PROTOCOL, Marker, MarkerError};

use self::commands::Prepared;
use self::founding::{Ids, found};

pub use self::founding::{Place, restore_backup};
pub use self::restore::{Restored, Revisions, restore, restore_within};
pub use self::takeover::TakeoverError;
pub(crate) use self::takeover::take_over;
pub use quorate_member::{BACKUP_MAGIC, Backup, BackupError};
pub use quorate_migrate::{Error as ReadError, Kind, Log, Node, Source, etcd3, read};

/// What the folder is to be started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// `quorate etcd2`
    Etcd2,
    /// `quorate server`
    Server,
}

/// As what the tree is taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Form {
    /// The tree, with its indexes.
    Tree,
    /// A key of the v3 API for each file, with this before its path.
    Keys { prefix: String },
    /// Both.
    Both { prefix: String },
}

/// Where it goes.
#[derive(Clone, Debug)]
pub struct Target {
    pub place: Place,
    pub command: Command,
    pub form: Form,
}

/// What was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// Nodes of the tree.
    pub nodes: usize,
    /// Keys of v3.
    pub keys: usize,
    /// Files that have no key because they had expired.
    pub expired: usize,
    /// Directories, which v3 does not have.
    pub directories: usize,
}

/// Why nothing was moved. There is no new folder then.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("{folder} holds something already; nothing was changed there: name a folder that is not there", folder = .0.display())]
    NotEmpty(PathBuf),
    #[error("another migration to {folder} is under way", folder = .0.display())]
    UnderWay(PathBuf),
    #[error(
        "{folder} is in the way, and no migration left it there: remove it, or name another folder",
        folder = .0.display()
    )]
    InTheWay(PathBuf),
    #[error("the name {0:?} is not possible: it is empty, or has a '/', ',' or '='")]
    Name(String),
    #[error("the peer URL {url:?} is not usable: {reason}")]
    PeerUrl { url: String, reason: String },
    #[error("{what} {path}: {source}", path = .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Marker(#[from] MarkerError),
    #[error("{path} can't be taken over: {why}")]
    Node { path: String, why: String },
    #[error("revision {last} can't be raised by {bump}: revisions are below 2^63")]
    Bump { last: u64, bump: u64 },
    #[error("initial-cluster: {0}")]
    Cluster(#[from] ClusterError),
    #[error(
        "initial-cluster {cluster:?} does not have this member: it lacks {name}={own}, or has other URLs for {name} than \
         initial-advertise-peer-urls"
    )]
    NotInCluster { name: String, own: String, cluster: String },
    #[error("the new member does not take it: {0}")]
    Found(#[from] BootstrapError),
}

impl From<ListDirError> for MigrateError {
    fn from(ListDirError { path, source }: ListDirError) -> Self {
        Self::Io { what: "reading", path, source }
    }
}

impl MigrateError {
    fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }
}

/// Moves it. Blocks until the new folder is durable.
pub fn migrate(source: &Source, target: &Target) -> Result<Written, MigrateError> {
    target.place.check()?;
    let prepared = Prepared::new(source, &target.form, now())?;
    found(&target.place, Ids::Settings, &mut prepared.commands().map(Ok), &|folder| {
        if target.command == Command::Etcd2 {
            Marker::new(ETCD2_PROTOCOL).write(folder)?;
        }
        Ok(())
    })?;
    Ok(prepared.written)
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
