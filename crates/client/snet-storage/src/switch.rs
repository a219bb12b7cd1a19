//! A storage whose back end can be replaced while it is in use: by another prefix, by another cluster, or by
//! a cluster instead of memory.
//!
//! Invariant: no operation runs on the old storage after the final comparison of the two, so no write is left
//! behind.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;

use crate::atomic::{
    AtomicStorage, Commit, CommitOutcome, Entry, KeySnapshot, LeaseGuard, LeaseStorage, Page, StorageFuture,
};
use crate::copy::{Copied, CopyError, copy_namespace, verify_copy};

/// The number of switches so far. Revisions from different storages must not be compared.
type SwitchEpoch = u32;

/// A storage whose back end can be replaced while it is in use.
///
/// A switch blocks only the operations that go through this value. Other processes that write to the old
/// storage must be stopped or switched by other means.
pub struct Switch {
    current: RwLock<(SwitchEpoch, Arc<dyn LeaseStorage>)>,
    /// Held in shared mode by each operation, and exclusively by a switch.
    gate: tokio::sync::RwLock<()>,
    /// Held for a whole migration, so that its source remains the storage in use.
    migration: tokio::sync::Mutex<()>,
}

impl fmt::Debug for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Switch").finish_non_exhaustive()
    }
}

impl Switch {
    /// Creates a switch that initially uses `storage`.
    #[must_use]
    pub fn new(storage: Arc<dyn LeaseStorage>) -> Self {
        Self {
            current: RwLock::new((0, storage)),
            gate: tokio::sync::RwLock::new(()),
            migration: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns the storage in use.
    #[must_use]
    pub fn current(&self) -> Arc<dyn LeaseStorage> {
        self.epoch_and_current().1
    }

    fn epoch_and_current(&self) -> (SwitchEpoch, Arc<dyn LeaseStorage>) {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Copies all data to `target`, verifies the copy, and switches to it.
    ///
    /// Most data is copied while operations continue. They are blocked only while the remaining changes are
    /// copied and both sides are compared. Concurrent migrations run one after another.
    ///
    /// The target must be empty unless `replace` is set. Locks are not copied: a held lock stays in the old
    /// storage, and commits fenced by its token fail in the new one.
    ///
    /// # Errors
    /// After any error, the old storage remains in use.
    ///
    /// - `TargetNotEmpty`: clear the target, or pass `replace`.
    /// - `NotEqual`: another process wrote to one of the storages; stop it, and retry with `replace`.
    /// - `Storage`: the copy may be partial; retry with `replace`.
    pub async fn migrate(&self, target: Arc<dyn LeaseStorage>, replace: bool) -> Result<Copied, CopyError> {
        let _migration = self.migration.lock().await;
        let source = self.current();
        let first = copy_namespace(&*source, &*target, replace).await?;
        let _exclusive = self.gate.write().await;
        let rest = copy_namespace(&*source, &*target, true).await?;
        const DIFFERENCES_MAX: usize = 1000;
        let mut differences = verify_copy(&*source, &*target, DIFFERENCES_MAX).await?.into_iter();
        if let Some(first) = differences.next() {
            return Err(CopyError::NotEqual { first, more: differences.len() });
        }
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = (current.0.wrapping_add(1), target);
        Ok(Copied {
            written: first.written + rest.written,
            deleted: first.deleted + rest.deleted,
            equal: first.equal,
        })
    }
}

/// The epoch occupies the high 32 bits of `KeySnapshot::source`. The low bits belong to a nested switch.
const EPOCH_SHIFT: u32 = 32;
const INNER_MASK: u64 = u32::MAX as u64;

fn tag_with_epoch(epoch: SwitchEpoch, mut reading: KeySnapshot) -> KeySnapshot {
    reading.source = u64::from(epoch) << EPOCH_SHIFT | (reading.source & INNER_MASK);
    reading
}

impl AtomicStorage for Switch {
    fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot> {
        Box::pin(async move {
            let _shared = self.gate.read().await;
            let (epoch, current) = self.epoch_and_current();
            Ok(tag_with_epoch(epoch, current.read(keys).await?))
        })
    }

    fn page<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
        limit: usize,
    ) -> StorageFuture<'a, Page> {
        Box::pin(async move {
            let _shared = self.gate.read().await;
            self.current().page(prefix, after, limit).await
        })
    }

    fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>> {
        Box::pin(async move {
            let _shared = self.gate.read().await;
            self.current().get_prefix(prefix).await
        })
    }

    fn commit(&self, mut commit: Commit) -> StorageFuture<'_, CommitOutcome> {
        Box::pin(async move {
            let _shared = self.gate.read().await;
            let (epoch, current) = self.epoch_and_current();
            if let Some(source) = commit.source {
                if source >> EPOCH_SHIFT != u64::from(epoch) {
                    let keys: Vec<Bytes> =
                        commit.conditions.into_iter().map(|condition| condition.key).collect();
                    let reading = tag_with_epoch(epoch, current.read(&keys).await?);
                    return Ok(CommitOutcome::Conflict { reading, are_locks_held: commit.tokens.is_empty() });
                }
                commit.source = Some(source & INNER_MASK);
            }
            Ok(match current.commit(commit).await? {
                CommitOutcome::Conflict { reading, are_locks_held } => {
                    CommitOutcome::Conflict { reading: tag_with_epoch(epoch, reading), are_locks_held }
                }
                result => result,
            })
        })
    }

    fn absolute_key(&self, key: &[u8]) -> Bytes {
        self.current().absolute_key(key)
    }
}

impl LeaseStorage for Switch {
    fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64> {
        Box::pin(async move {
            let _shared = self.gate.read().await;
            self.current().grant_lease(ttl_seconds).await
        })
    }

    // The following operations do not take the gate: they stay with the storage in which they started, and
    // would otherwise block a switch for as long as they run.
    fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard> {
        Box::pin(async move { self.current().keep_lease_alive(lease).await })
    }

    fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()> {
        Box::pin(async move { self.current().revoke_lease(lease).await })
    }

    fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>> {
        Box::pin(async move { self.current().lease_seconds_left(lease).await })
    }

    fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()> {
        Box::pin(async move { self.current().wait_gone(key, create_revision).await })
    }
}
