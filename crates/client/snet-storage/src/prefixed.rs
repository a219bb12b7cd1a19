//! A view of the keys of a storage that start with a prefix and a slash.
//!
//! The key `k` under the prefix `p` is stored as `p/k`, byte for byte. Exactly one slash is always inserted,
//! and nothing is normalized: `p` may end with a slash, `k` may start with one, and `//` is preserved.
//! Exactly `p/` is removed from keys that are read back.

use bytes::Bytes;

use crate::atomic::{
    AtomicStorage, Commit, CommitOutcome, Entry, KeySnapshot, LeaseGuard, LeaseStorage, Page, StorageFuture,
    Write,
};
use crate::error::StorageError;

/// A view of a storage that is restricted to one key prefix.
#[derive(Clone, Debug)]
pub struct Prefixed<S> {
    storage: S,
    /// The prefix, including the trailing slash.
    prefix: Bytes,
}

impl<S> Prefixed<S> {
    /// Returns a view of the keys in `storage` that start with `prefix` followed by a slash.
    #[must_use]
    pub fn new(storage: S, prefix: impl AsRef<[u8]>) -> Self {
        Self { storage, prefix: [prefix.as_ref(), b"/"].concat().into() }
    }

    /// Returns the underlying storage.
    #[must_use]
    pub fn storage(&self) -> &S {
        &self.storage
    }

    fn with_prefix(&self, key: &[u8]) -> Bytes {
        [&self.prefix, key].concat().into()
    }

    /// Adds the prefix to a caller's key, which must not be empty even though the result would not be.
    fn full_key(&self, key: &[u8]) -> Result<Bytes, StorageError> {
        if key.is_empty() { Err(StorageError::EmptyKey) } else { Ok(self.with_prefix(key)) }
    }

    fn stripped(&self, mut entry: Entry) -> Entry {
        entry.key = entry.key.slice(self.prefix.len().min(entry.key.len())..);
        entry
    }

    fn stripped_reading(&self, reading: KeySnapshot) -> KeySnapshot {
        let entries = reading.entries.into_iter().map(|entry| entry.map(|entry| self.stripped(entry)));
        KeySnapshot { entries: entries.collect(), ..reading }
    }
}

impl<S: AtomicStorage> AtomicStorage for Prefixed<S> {
    fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot> {
        Box::pin(async move {
            let keys: Vec<Bytes> = keys.iter().map(|key| self.full_key(key)).collect::<Result<_, _>>()?;
            Ok(self.stripped_reading(self.storage.read(&keys).await?))
        })
    }

    fn page<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
        limit: usize,
    ) -> StorageFuture<'a, Page> {
        Box::pin(async move {
            let (prefix, after) = (self.with_prefix(prefix), after.map(|after| self.with_prefix(after)));
            let page = self.storage.page(&prefix, after.as_deref(), limit).await?;
            let entries = page.entries.into_iter().map(|entry| self.stripped(entry)).collect();
            Ok(Page { entries, ..page })
        })
    }

    fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>> {
        Box::pin(async move {
            let entries = self.storage.get_prefix(&self.with_prefix(prefix)).await?;
            Ok(entries.into_iter().map(|entry| self.stripped(entry)).collect())
        })
    }

    fn commit(&self, mut commit: Commit) -> StorageFuture<'_, CommitOutcome> {
        Box::pin(async move {
            // Tokens are not prefixed: they hold absolute keys, so that they are valid across prefixes.
            let compared = commit.conditions.iter_mut().map(|condition| &mut condition.key);
            for key in compared.chain(commit.writes.iter_mut().map(Write::key_mut)) {
                *key = self.full_key(key)?;
            }
            Ok(match self.storage.commit(commit).await? {
                CommitOutcome::Conflict { reading, are_locks_held } => {
                    CommitOutcome::Conflict { reading: self.stripped_reading(reading), are_locks_held }
                }
                result => result,
            })
        })
    }

    fn absolute_key(&self, key: &[u8]) -> Bytes {
        self.storage.absolute_key(&self.with_prefix(key))
    }
}

impl<S: LeaseStorage> LeaseStorage for Prefixed<S> {
    fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64> {
        self.storage.grant_lease(ttl_seconds)
    }

    fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard> {
        self.storage.keep_lease_alive(lease)
    }

    fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()> {
        self.storage.revoke_lease(lease)
    }

    fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>> {
        self.storage.lease_seconds_left(lease)
    }

    fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()> {
        Box::pin(async move { self.storage.wait_gone(&self.with_prefix(key), create_revision).await })
    }
}
