//! The errors of the WAL.

use std::io;

use quorate_ids::{LogIndex, UnsupportedFormat};

use crate::MemberIdentity;

/// An error from a WAL operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WalError {
    #[error("invalid WAL configuration: {reason}")]
    InvalidConfig { reason: String },

    #[error("a WAL already exists in directory {dir:?}; open it instead of creating a new one")]
    Exists { dir: String },

    #[error("no WAL found in directory {dir:?}; a member that had one must not start without it")]
    Missing { dir: String },

    /// The WAL directory contains a file that the WAL did not write.
    #[error("{file} is not a segment of this WAL; move it out of the WAL directory and restart")]
    UnknownFile { file: String },

    #[error(
        "{file} at byte {offset} was written by a newer version ({reason}); run the newer version of quorate"
    )]
    NewerFormat { file: String, offset: u64, reason: String },

    #[error(transparent)]
    UnsupportedFormat(#[from] UnsupportedFormat),

    #[error(
        "{file} belongs to {found}, but this is {expected}; start the member with its own data directory"
    )]
    WrongIdentity { file: String, expected: MemberIdentity, found: MemberIdentity },

    /// Data that was once durable cannot be read back. Nothing was changed on disk.
    #[error(
        "the WAL is corrupt: {file} at offset {offset}: {reason}. This member has lost acknowledged \
         writes. If the cluster has other members, they have those writes: start this member once with \
         --discard-data to discard its WAL and store and rejoin as a new incarnation. Do not do this in a \
         single-member cluster, which would lose all data; instead, restore the data directory from a \
         copy, or create a new one from a backup (quorate restore)"
    )]
    Corrupt { file: String, offset: u64, reason: String },

    /// Two reads of the same range returned different data. Nothing was changed on disk.
    #[error(
        "{file} at byte {offset}: two reads returned different data. The disk or its I/O path is \
         unreliable; check the hardware, then restart the member"
    )]
    InconsistentRead { file: String, offset: u64 },

    /// An entry is too large. Nothing of the batch was written, and the log remains usable.
    #[error(
        "entry of {payload_bytes} bytes exceeds the WAL's limit of {payload_bytes_max} bytes; split it \
         into chunks"
    )]
    TooLarge { payload_bytes: u64, payload_bytes_max: u64 },

    /// A record is not valid in the current state of the log. Nothing of the batch was written, and the log
    /// remains usable.
    #[error("the WAL rejected log index {index}: {reason}")]
    Rejected { index: LogIndex, reason: &'static str },

    /// There is not enough disk space to prepare a segment. Nothing of the batch was written. The log remains
    /// usable, and the same append succeeds once space is available.
    #[error(
        "not enough disk space for a WAL segment of {needed_bytes} bytes in directory {dir:?}; free some \
         space and retry"
    )]
    NoSpace { dir: String, needed_bytes: u64 },

    /// This or an earlier write or sync failed. The file's contents are unknown, so the log rejects all
    /// further writes. A restart recovers whatever is on disk.
    #[error(transparent)]
    Failed(#[from] WalWriteFailure),

    /// An I/O error occurred before the log was in use, or while a segment was being prepared.
    #[error("{action} {file} failed: {source}")]
    Io { file: String, action: &'static str, source: io::Error },
}

impl WalError {
    pub(crate) fn io(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        let file = file.to_owned();
        move |source| Self::Io { file, action, source }
    }

    pub(crate) fn corrupt(file: &str, offset: u64, reason: impl Into<String>) -> Self {
        Self::Corrupt { file: file.to_owned(), offset, reason: reason.into() }
    }
}

/// The first failed write or sync. The WAL retains it so that every later call returns the same error.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "{action} {file} failed ({detail}); the file's contents are unknown, so the WAL accepts no more \
     writes; check the disk, then restart the member"
)]
pub struct WalWriteFailure {
    file: String,
    action: &'static str,
    detail: String,
}

impl WalWriteFailure {
    pub(crate) fn new(file: &str, action: &'static str, error: &io::Error) -> Self {
        Self { file: file.to_owned(), action, detail: error.to_string() }
    }
}

/// Returns whether `error` means that the disk is full or the quota is exhausted.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
