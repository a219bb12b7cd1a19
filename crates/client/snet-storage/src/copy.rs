//! Copies a namespace, and verifies a copy.
//!
//! Both operations iterate over the source and the target together, in key order, one page at a time. Keys
//! attached to a lease belong to the client that keeps the lease alive, so they are neither copied nor
//! compared.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use crate::atomic::{AtomicStorage, Commit, Entry, Write};
use crate::error::{StorageError, display_key};

/// The number of keys per read.
const PAGE_KEYS: usize = 500;
/// The limits of one write batch, chosen to be below any server's limits. A larger value is sent in a batch
/// of its own.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The statistics of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    /// The number of keys written because they were missing or different.
    pub written: usize,
    /// The number of keys that already had the same value.
    pub equal: usize,
    /// The number of keys deleted because the source does not have them.
    pub deleted: usize,
}

/// The way in which a key differs between source and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DifferenceKind {
    /// The key is missing in the target.
    Missing,
    /// The key has a different value in the target.
    Different,
    /// The key exists only in the target.
    Extra,
}

/// A key that differs between source and target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The key.
    pub key: Bytes,
    /// How the key differs.
    pub kind: DifferenceKind,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let description = match self.kind {
            DifferenceKind::Missing => "is missing in the target",
            DifferenceKind::Different => "has a different value in the target",
            DifferenceKind::Extra => "exists only in the target",
        };
        write!(f, "{} {description}", display_key(&self.key))
    }
}

/// An error from copying or verifying a namespace.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The target already contains `key`. Clear the target, or pass `replace`.
    #[error("the target already contains keys ({}): clear it, or allow its contents to be replaced", display_key(.key))]
    TargetNotEmpty {
        /// The first key in the target.
        key: Bytes,
    },
    /// Verification found the difference `first` and `more` others. Stop other writers and retry.
    #[error("source and target differ: {first}, and {more} more keys differ; the storage was not switched")]
    NotEqual {
        /// The first difference, in key order.
        first: Difference,
        /// The number of further differences found before the comparison stopped.
        more: usize,
    },
    /// An operation on the source or the target failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A paged iterator over the source or the target.
struct PageCursor<'a> {
    storage: &'a dyn AtomicStorage,
    entries: VecDeque<Entry>,
    after: Option<Bytes>,
    more: bool,
}

impl<'a> PageCursor<'a> {
    fn new(storage: &'a dyn AtomicStorage) -> Self {
        Self { storage, entries: VecDeque::new(), after: None, more: true }
    }

    /// Reads pages until the next entry is buffered or the end is reached.
    async fn fill(&mut self) -> Result<(), StorageError> {
        while self.entries.is_empty() && self.more {
            let page = self.storage.page(b"", self.after.as_deref(), PAGE_KEYS).await?;
            self.more = page.more;
            if let Some(last) = page.entries.last() {
                self.after = Some(last.key.clone());
            }
            self.entries.extend(page.entries.into_iter().filter(|entry| entry.lease == 0));
        }
        Ok(())
    }
}

/// The action needed for the next key of either side.
enum CopyAction {
    Equal,
    Write(DifferenceKind, Entry),
    Delete(Bytes),
}

async fn next_action(
    from: &mut PageCursor<'_>,
    to: &mut PageCursor<'_>,
) -> Result<Option<CopyAction>, StorageError> {
    from.fill().await?;
    to.fill().await?;
    let order = match (from.entries.front(), to.entries.front()) {
        (None, None) => return Ok(None),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (Some(source), Some(target)) => source.key.cmp(&target.key),
    };
    let source = if order.is_le() { from.entries.pop_front() } else { None };
    let target = if order.is_ge() { to.entries.pop_front() } else { None };
    Ok(match (source, target) {
        (Some(source), Some(target)) if source.value == target.value => Some(CopyAction::Equal),
        (Some(source), Some(_)) => Some(CopyAction::Write(DifferenceKind::Different, source)),
        (Some(source), None) => Some(CopyAction::Write(DifferenceKind::Missing, source)),
        (None, Some(target)) => Some(CopyAction::Delete(target.key)),
        (None, None) => None,
    })
}

/// Copies all keys from `from` to `to`. Use [`crate::Prefixed`] to copy only a part.
///
/// The target must be empty unless `replace` is set. With `replace`, the target is made equal to the source,
/// and keys that exist only in the target are deleted.
///
/// Concurrent writes to the source may be missed; copy again, or use [`crate::Switch`].
///
/// # Errors
/// - `TargetNotEmpty`: nothing was copied; clear the target, or pass `replace`.
/// - `Storage`: the copy may be partial; call again with `replace` to complete it.
pub async fn copy_namespace(
    from: &dyn AtomicStorage,
    to: &dyn AtomicStorage,
    replace: bool,
) -> Result<Copied, CopyError> {
    if !replace && let Some(existing) = to.page(b"", None, 1).await?.entries.into_iter().next() {
        return Err(CopyError::TargetNotEmpty { key: existing.key });
    }
    let (mut source, mut target) = (PageCursor::new(from), PageCursor::new(to));
    let (mut copied, mut batch, mut batch_bytes) = (Copied::default(), Vec::new(), 0);
    while let Some(action) = next_action(&mut source, &mut target).await? {
        let (write, bytes) = match action {
            CopyAction::Equal => {
                copied.equal += 1;
                continue;
            }
            CopyAction::Write(_, entry) => {
                copied.written += 1;
                (Write::put(&entry.key, &entry.value), entry.key.len() + entry.value.len())
            }
            CopyAction::Delete(key) => {
                copied.deleted += 1;
                (Write::delete(&key), key.len())
            }
        };
        if batch.len() >= BATCH_KEYS_MAX || (batch_bytes + bytes > BATCH_BYTES_MAX && !batch.is_empty()) {
            send(to, std::mem::take(&mut batch)).await?;
            batch_bytes = 0;
        }
        batch.push(write);
        batch_bytes += bytes;
    }
    send(to, batch).await?;
    Ok(copied)
}

async fn send(to: &dyn AtomicStorage, batch: Vec<Write>) -> Result<(), StorageError> {
    if batch.is_empty() {
        return Ok(());
    }
    // Writing the same values twice is idempotent.
    to.commit(Commit::new(vec![], batch).repeatable()).await.map(drop)
}

/// Compares all keys and values, and returns the first `limit` differences. An empty result means that the
/// target is an exact copy.
///
/// # Errors
/// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
pub async fn verify_copy(
    from: &dyn AtomicStorage,
    to: &dyn AtomicStorage,
    limit: usize,
) -> Result<Vec<Difference>, StorageError> {
    let (mut source, mut target) = (PageCursor::new(from), PageCursor::new(to));
    let mut differences = Vec::new();
    while differences.len() < limit {
        match next_action(&mut source, &mut target).await? {
            None => break,
            Some(CopyAction::Equal) => {}
            Some(CopyAction::Write(kind, entry)) => differences.push(Difference { key: entry.key, kind }),
            Some(CopyAction::Delete(key)) => {
                differences.push(Difference { key, kind: DifferenceKind::Extra })
            }
        }
    }
    Ok(differences)
}
