//! Storage errors.

use bytes::Bytes;
use quorate_client::{ErrorKind, Outcome};

use crate::codec::CodecError;

/// The error of a storage operation. A condition that does not hold is reported as a result, not as an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// A key is empty.
    #[error("a key is empty: keys must have at least one byte")]
    EmptyKey,
    /// The request has `bytes` bytes, more than the limit `max`. Split it.
    #[error("the request has {bytes} bytes, but the limit is {max}: write less at a time")]
    TooLarge {
        /// The total size of the keys and values in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The request has `keys` keys, more than the limit `max`. Split it.
    #[error("the transaction has {keys} keys, but the limit is {max}: split it")]
    TooManyKeys {
        /// The number of keys in the request.
        keys: usize,
        /// The maximum number of keys.
        max: usize,
    },
    /// The commit writes `key` more than once.
    #[error("the transaction writes the key {} twice", display_key(.key))]
    DuplicateKey {
        /// The key that is written more than once.
        key: Bytes,
    },
    /// The transaction accessed `key` without having read it. Add it to the plan.
    #[error("the key {} was not read by the transaction: add it to the plan", display_key(.key))]
    NotInSnapshot {
        /// The key that was not read.
        key: Bytes,
    },
    /// The key or value of `key` cannot be encoded or decoded.
    #[error("cannot encode or decode the key or value of {}: {source}", display_key(.key))]
    Codec {
        /// The affected key, or a placeholder if the key itself cannot be encoded.
        key: Bytes,
        /// The codec's error.
        source: CodecError,
    },
    /// The lease has expired or was revoked. Grant a new one.
    #[error("lease {lease:x} does not exist: it expired or was revoked")]
    NoLease {
        /// The lease ID.
        lease: i64,
    },
    /// The store is full. Delete keys, or raise the quota.
    #[error("the store is full: delete keys, or raise its quota")]
    NoSpace,
    /// No member served the request. It is safe to retry. Nothing was changed.
    #[error("no member of the cluster served the request, and nothing was changed: {source}")]
    Unavailable {
        /// The client's error.
        source: quorate_client::Error,
    },
    /// The request may or may not have been applied. Read the current state before retrying.
    #[error("the request may or may not have been applied; check the state before retrying: {source}")]
    OutcomeUnknown {
        /// The client's error.
        source: quorate_client::Error,
    },
    /// The cluster or the client rejected the request; `source` gives the reason.
    #[error("the cluster rejected the request: {source}")]
    Rejected {
        /// The client's error.
        source: quorate_client::Error,
    },
    /// The server's response does not match the request. A write may have been applied.
    #[error("the server's response does not match the request: {0}")]
    InvalidResponse(&'static str),
}

impl StorageError {
    /// Returns whether the operation may have had an effect despite the error.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. } | Self::InvalidResponse(_))
    }
}

impl From<quorate_client::Error> for StorageError {
    fn from(source: quorate_client::Error) -> Self {
        match source.kind() {
            ErrorKind::KeyNotProvided => Self::EmptyKey,
            ErrorKind::NoSpace => Self::NoSpace,
            _ if source.outcome() == Outcome::Unknown => Self::OutcomeUnknown { source },
            ErrorKind::Unreachable
            | ErrorKind::NoLeader
            | ErrorKind::ConnectionLost
            | ErrorKind::Timeout
            | ErrorKind::ClusterTimedOut
            | ErrorKind::LeaderChanged
            | ErrorKind::Stopped
            | ErrorKind::TooManyRequests => Self::Unavailable { source },
            _ => Self::Rejected { source },
        }
    }
}

/// Formats a key for messages: quoted, escaped, and truncated if it is long.
pub(crate) fn display_key(key: &[u8]) -> String {
    const BYTES_MAX: usize = 120;
    let truncated = &key[..key.len().min(BYTES_MAX)];
    let ellipsis = if key.len() > BYTES_MAX { "..." } else { "" };
    format!("\"{}{ellipsis}\"", truncated.escape_ascii())
}
