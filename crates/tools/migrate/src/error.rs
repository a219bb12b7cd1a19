//! Errors from reading an etcd data directory.

use std::io;
use std::path::{Path, PathBuf};

/// An error from reading an etcd data directory or snapshot.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{dir} contains no etcd data: it has neither member/wal (2.x and 3.x) nor log or snapshot (0.4)",
        dir = .dir.display()
    )]
    NoData { dir: PathBuf },
    #[error("{dir} is already a Quorate data directory; there is nothing to migrate", dir = .dir.display())]
    AlreadyMigrated { dir: PathBuf },
    #[error("{file} is locked: etcd is still running on this directory; stop it first", file = .file.display())]
    InUse { file: PathBuf },
    #[error("{what} {path}: {source}", path = .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("{file} is corrupt at byte {offset}: {fault}", file = .file.display())]
    Corrupt { file: PathBuf, offset: u64, fault: Corruption },
    #[error("{file}: {fault}", file = .file.display())]
    Database { file: PathBuf, fault: quorate_bolt::Error },
    #[error("{file} has no key bucket: it is a bbolt database, but not one of etcd 3", file = .file.display())]
    NoBucket { file: PathBuf },
    #[error("{dir} contains no etcd 3 keys: member/snap/db does not exist", dir = .dir.display())]
    NoKeys { dir: PathBuf },
    #[error(
        "{file} may be missing the latest changes ({missing} log entries are not marked as applied): \
         etcd was killed, or it rejected the last requests. Start it again, put a key, and stop it with \
         SIGTERM; or take a snapshot while it is running (etcdctl snapshot save)",
        file = .file.display()
    )]
    DatabaseBehindLog { file: PathBuf, missing: usize },
    #[error("the log is missing {what}: {detail}")]
    Incomplete { what: &'static str, detail: String },
}

/// The way in which data is corrupt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    #[error("the checksum is {actual:08x}, not {expected:08x}")]
    Checksum { actual: u32, expected: u32 },
    #[error("{what} is truncated")]
    Truncated { what: &'static str },
    #[error("{what} is malformed: {reason}")]
    Malformed { what: &'static str, reason: String },
    #[error("entry {actual} follows entry {last}: the entries in between are missing")]
    Gap { last: u64, actual: u64 },
    #[error("unknown command {name:?}")]
    UnknownCommand { name: String },
}

impl Corruption {
    pub(crate) fn malformed(what: &'static str, reason: impl ToString) -> Self {
        Self::Malformed { what, reason: reason.to_string() }
    }

    pub(crate) fn at(self, file: &Path, offset: u64) -> Error {
        Error::Corrupt { file: file.to_owned(), offset, fault: self }
    }
}

impl Error {
    pub(crate) fn database(file: &Path) -> impl Fn(quorate_bolt::Error) -> Self {
        let file = file.to_owned();
        move |fault| Self::Database { file: file.clone(), fault }
    }

    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }
}
