//! The errors of the store, grouped by how the caller can respond.

use std::io;
use std::sync::Arc;

/// An error from reading a body.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BodyError {
    /// The record is corrupt. [`crate::Store::repair`] can replace it with a peer's copy.
    #[error(
        "segment {segment:08x} at offset {offset}: {reason}; the corrupt record was not served and must \
         be fetched from a peer"
    )]
    Corrupt { segment: u32, offset: u32, reason: &'static str },
    #[error(
        "segment {segment:08x} has been deleted because the reader held no pin or was too slow; retry \
         the read"
    )]
    SegmentDeleted { segment: u32 },
    #[error("segment {segment:08x} at offset {offset}: {error}")]
    Io { segment: u32, offset: u32, error: Arc<io::Error> },
}

/// An error from background work: a checkpoint, merge, rewrite or transfer.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. No data is lost, because the frozen memtable stays in memory. Free some space, then
    /// retry with the same arguments.
    #[error("{path}: no space left on the disk; free some space and retry ({error})")]
    NoSpace { path: String, error: io::Error },
    /// An I/O error left the durable state unknown. The member must stop and reopen its store.
    #[error("{path}: {error}; stop this member and check its disk")]
    Io { path: String, error: io::Error },
    #[error("an earlier write to the store failed; stop this member and check its disk")]
    Stopped,
    #[error("{path} at offset {offset}: {reason}; the file is corrupt")]
    Corrupt { path: String, offset: u64, reason: &'static str },
    #[error(
        "the store has advanced to generation {current:x}; work for generation {requested:x} is obsolete"
    )]
    Superseded { requested: u64, current: u64 },
    #[error("the memtable was not frozen by this store or is already durable")]
    NotPending,
    #[error("the export has no file named {name}")]
    NoSuchFile { name: String },
}

impl StoreError {
    pub(crate) fn io(path: &str, error: io::Error) -> Self {
        let path = path.to_owned();
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { path, error },
            _ => Self::Io { path, error },
        }
    }

    pub(crate) fn corrupt(path: &str, offset: u64, reason: &'static str) -> Self {
        Self::Corrupt { path: path.to_owned(), offset, reason }
    }

    /// Converts a read error. An unexpected end of file means that part of the file is missing, which is
    /// corruption.
    pub(crate) fn from_read_error(path: &str, offset: u64, error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return Self::corrupt(path, offset, "the file is truncated");
        }
        Self::io(path, error)
    }
}

/// An error from opening or creating a store.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{dir} contains no store (the manifest is missing)")]
    Missing { dir: String },
    #[error("{dir} already contains a store; it was left unchanged")]
    Exists { dir: String },
    #[error(transparent)]
    Version(#[from] quorate_ids::UnsupportedFormat),
    #[error(
        "{path}: belongs to {id_kind} {found:x}, not {expected:x}; start this member with its own data \
         directory"
    )]
    Identity { path: String, id_kind: &'static str, found: u64, expected: u64 },
    #[error(
        "{path}: table {table:#04x} has hash {found:032x} after loading, but the manifest records \
         {expected:032x}"
    )]
    Hash { path: String, table: u8, found: u128, expected: u128 },
    #[error(transparent)]
    Store(#[from] StoreError),
}
