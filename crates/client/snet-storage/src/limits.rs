//! Request size limits. Every back end enforces them, so that code that works in memory also works with a
//! cluster.

use std::collections::BTreeSet;

use crate::atomic::{Commit, Write};
use crate::error::StorageError;

/// The limits of one request. The defaults match those of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of keys that a transaction compares, reads or writes (the server's
    /// `--max-txn-ops`).
    pub keys_max: usize,
    /// The maximum total size of the keys and values in one request (the server's `--max-request-bytes`).
    pub request_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { keys_max: 128, request_bytes_max: 1_572_864 }
    }
}

impl Limits {
    pub(crate) fn check_keys<'a>(
        &self,
        keys: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Result<(), StorageError> {
        let count = keys.len();
        if count > self.keys_max {
            return Err(StorageError::TooManyKeys { keys: count, max: self.keys_max });
        }
        let mut bytes = 0;
        for key in keys {
            if key.is_empty() {
                return Err(StorageError::EmptyKey);
            }
            bytes += key.len();
        }
        self.check_bytes(bytes)
    }

    fn check_bytes(&self, bytes: usize) -> Result<(), StorageError> {
        if bytes > self.request_bytes_max {
            return Err(StorageError::TooLarge { bytes, max: self.request_bytes_max });
        }
        Ok(())
    }

    /// Checks that a commit is valid and within the limits.
    pub(crate) fn check(&self, commit: &Commit) -> Result<(), StorageError> {
        let conditions = commit.conditions.iter().map(|condition| &condition.key[..]);
        let compared: Vec<&[u8]> =
            conditions.chain(commit.tokens.iter().map(|token| &token.key[..])).collect();
        self.check_keys(compared.into_iter())?;
        self.check_keys(commit.writes.iter().map(Write::key))?;
        let mut written = BTreeSet::new();
        if let Some(duplicate) = commit.writes.iter().find(|write| !written.insert(write.key())) {
            return Err(StorageError::DuplicateKey { key: duplicate.key_bytes().clone() });
        }
        self.check_bytes(commit.size_bytes())
    }
}
