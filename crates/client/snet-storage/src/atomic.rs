//! The traits that back ends implement, with their request and result types.
//!
//! A back end implements three primitives: reading keys, reading the keys of a prefix, and committing under
//! conditions. All other operations are built from those here, so that they behave identically in every back
//! end.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::error::StorageError;
use crate::lock::{FencingToken, LockLost};
use crate::transaction::{Completed, Transaction};

/// The future returned by a storage operation. It is boxed so that the traits can be used as trait objects.
pub type StorageFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, StorageError>> + Send + 'a>>;

/// An existing key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that last modified the key.
    pub mod_revision: i64,
    /// The ID of the lease that the key is attached to, or 0 for none.
    pub lease: i64,
}

/// The state of several keys at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySnapshot {
    /// The revision at which the keys were read.
    pub revision: i64,
    /// One item per requested key, in request order. `None` means that the key does not exist.
    pub entries: Vec<Option<Entry>>,
    /// Identifies the storage that the revisions belong to, if a [`crate::Switch`] may replace it. It is 0
    /// otherwise.
    pub source: u64,
}

/// One page of the keys that have a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The revision at which the page was read.
    pub revision: i64,
    /// The entries, in key order.
    pub entries: Vec<Entry>,
    /// Whether more keys follow the last entry.
    pub more: bool,
}

/// A predicate on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Is {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists and has this value.
    Value(Bytes),
    /// The key was last modified at this revision. 0 matches a key that does not exist.
    ModRevision(i64),
    /// The key was created at this revision. 0 matches a key that does not exist.
    CreateRevision(i64),
}

/// A condition on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Condition {
    /// The key to check.
    pub key: Bytes,
    /// The predicate that must hold.
    pub is: Is,
}

impl Condition {
    /// Returns the condition that `key` satisfies `is`.
    pub fn new(key: impl AsRef<[u8]>, is: Is) -> Self {
        Self { key: Bytes::copy_from_slice(key.as_ref()), is }
    }
}

/// A change to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets `key` to `value`, attached to `lease` unless that is 0.
    Put {
        /// The key to set.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The ID of the lease to attach the key to, or 0 for none.
        lease: i64,
    },
    /// Deletes `key` if it exists.
    Delete {
        /// The key to delete.
        key: Bytes,
    },
}

impl Write {
    /// Returns a write that sets `key` to `value`.
    #[must_use]
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put_under_lease(key, value, 0)
    }

    /// Returns a write of a key that is deleted when `lease` ends.
    #[must_use]
    pub fn put_under_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> Self {
        Self::Put {
            key: Bytes::copy_from_slice(key.as_ref()),
            value: Bytes::copy_from_slice(value.as_ref()),
            lease,
        }
    }

    /// Returns a write that deletes `key`.
    #[must_use]
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::Delete { key: Bytes::copy_from_slice(key.as_ref()) }
    }

    /// Returns the key that this write changes.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.key_bytes()
    }

    pub(crate) fn key_bytes(&self) -> &Bytes {
        let (Self::Put { key, .. } | Self::Delete { key }) = self;
        key
    }

    pub(crate) fn key_mut(&mut self) -> &mut Bytes {
        let (Self::Put { key, .. } | Self::Delete { key }) = self;
        key
    }
}

/// A set of writes that are applied atomically, provided that all conditions hold and all tokens belong to
/// locks that are still held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Commit {
    /// The conditions that must all hold.
    pub conditions: Vec<Condition>,
    /// The fencing tokens whose locks must still be held.
    pub tokens: Vec<FencingToken>,
    /// The writes to apply. Each key may be written only once.
    pub writes: Vec<Write>,
    /// Whether the commit is idempotent. If so, it is sent again when a response is lost. An earlier attempt
    /// may then have been applied even if the result is an error or [`CommitOutcome::Conflict`].
    pub repeatable: bool,
    /// The storage whose revisions the conditions refer to ([`KeySnapshot::source`]). If that storage is no
    /// longer in use, the conditions fail.
    pub source: Option<u64>,
}

impl Commit {
    /// Returns a commit without fencing tokens that is not repeatable.
    pub fn new(conditions: Vec<Condition>, writes: Vec<Write>) -> Self {
        Self { conditions, writes, ..Self::default() }
    }

    /// Marks the commit as idempotent; see the field of the same name.
    pub fn repeatable(self) -> Self {
        Self { repeatable: true, ..self }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let conditions = self.conditions.iter().map(|condition| {
            let operand = if let Is::Value(value) = &condition.is { value.len() } else { 0 };
            condition.key.len() + operand
        });
        let writes = self.writes.iter().map(|write| match write {
            Write::Put { key, value, .. } => key.len() + value.len(),
            Write::Delete { key } => key.len(),
        });
        conditions.chain(writes).sum()
    }
}

/// The result of a [`Commit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The writes were applied.
    Applied {
        /// The storage's revision after the commit.
        revision: i64,
        /// The number of deleted keys that existed.
        deleted: usize,
    },
    /// A condition or token check failed, and this attempt changed nothing. An earlier attempt of a
    /// repeatable commit may have been applied.
    Conflict {
        /// The current state of the conditions' keys, in the order of the conditions.
        reading: KeySnapshot,
        /// Whether all tokens still belong to held locks.
        are_locks_held: bool,
    },
}

/// A key-value storage with atomic conditional updates.
///
/// Keys and values are byte strings, and keys must not be empty. All reads are linearizable. A write whose
/// outcome is unknown fails with [`StorageError::OutcomeUnknown`], and is not retried automatically. The
/// exception is a repeatable commit; see [`AtomicStorage::commit`].
pub trait AtomicStorage: Send + Sync {
    /// Reads `keys` at a single revision.
    ///
    /// # Errors
    /// - `EmptyKey`, `TooManyKeys`, `TooLarge`: correct or split the request.
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot>;

    /// Reads up to `limit` keys that start with `prefix` and are greater than `after`, in key order. A
    /// `limit` of 0 means no limit.
    ///
    /// # Errors
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    fn page<'a>(&'a self, prefix: &'a [u8], after: Option<&'a [u8]>, limit: usize)
    -> StorageFuture<'a, Page>;

    /// Reads all keys that start with `prefix`, in key order, at a single revision. Use [`Self::page`] if
    /// there are many keys.
    ///
    /// # Errors
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>>;

    /// Applies the writes of `commit` atomically if its conditions hold. A failed condition is not an error.
    ///
    /// With [`crate::Cluster`], applied writes have been synced to disk by a majority of the members.
    ///
    /// # Errors
    /// - `Unavailable`: it is safe to retry. Nothing was changed.
    /// - `OutcomeUnknown`: the commit timed out or its response was lost, so it may or may not have been
    ///   applied; read the keys before retrying.
    /// - Other variants of [`StorageError`] say what to change.
    fn commit(&self, commit: Commit) -> StorageFuture<'_, CommitOutcome>;

    /// Returns `key` as the innermost storage stores it, with all prefixes applied.
    fn absolute_key(&self, key: &[u8]) -> Bytes {
        Bytes::copy_from_slice(key)
    }

    /// Reads one key, and returns `None` if it does not exist.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    fn get<'a>(&'a self, key: &'a [u8]) -> StorageFuture<'a, Option<Entry>> {
        Box::pin(async move {
            let keys = [Bytes::copy_from_slice(key)];
            Ok(self.read(&keys).await?.entries.pop().flatten())
        })
    }

    /// Sets `key` to `value`, and returns the revision of the write.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn put<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> StorageFuture<'a, i64> {
        Box::pin(async move {
            match self.commit(Commit::new(vec![], vec![Write::put(key, value)])).await? {
                CommitOutcome::Applied { revision, .. } => Ok(revision),
                CommitOutcome::Conflict { .. } => {
                    Err(StorageError::InvalidResponse("an unconditional put reported a failed condition"))
                }
            }
        })
    }

    /// Writes `key` only if it does not exist. Returns whether it was written.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn put_if_absent<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> StorageFuture<'a, bool> {
        Box::pin(self.write_if(key, Is::Absent, Write::put(key, value)))
    }

    /// Sets `key` to `next` only if its value is `previous`. Returns whether it was written. A missing key
    /// matches no value, not even an empty one.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn compare_and_swap<'a>(
        &'a self,
        key: &'a [u8],
        previous: &'a [u8],
        next: &'a [u8],
    ) -> StorageFuture<'a, bool> {
        Box::pin(self.write_if(key, Is::Value(Bytes::copy_from_slice(previous)), Write::put(key, next)))
    }

    /// Deletes `key` only if its value is `previous`. Returns whether it was deleted.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn compare_and_delete<'a>(&'a self, key: &'a [u8], previous: &'a [u8]) -> StorageFuture<'a, bool> {
        Box::pin(self.write_if(key, Is::Value(Bytes::copy_from_slice(previous)), Write::delete(key)))
    }

    /// Deletes `key`. Returns whether it existed.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn delete<'a>(&'a self, key: &'a [u8]) -> StorageFuture<'a, bool> {
        Box::pin(async move {
            match self.commit(Commit::new(vec![], vec![Write::delete(key)])).await? {
                CommitOutcome::Applied { deleted, .. } => Ok(deleted > 0),
                CommitOutcome::Conflict { .. } => {
                    Err(StorageError::InvalidResponse("an unconditional delete reported a failed condition"))
                }
            }
        })
    }

    #[doc(hidden)]
    fn write_if<'a>(&'a self, key: &'a [u8], is: Is, write: Write) -> StorageFuture<'a, bool> {
        Box::pin(async move {
            let result = self.commit(Commit::new(vec![Condition::new(key, is)], vec![write])).await?;
            Ok(matches!(result, CommitOutcome::Applied { .. }))
        })
    }

    /// Starts a transaction by reading its keys. [`crate::StorageExt::execute`] runs a complete transaction
    /// with retries.
    ///
    /// # Errors
    /// The same as for [`Self::read`].
    fn start_transaction<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, Transaction> {
        Box::pin(async move {
            let reading = self.read(keys).await?;
            Transaction::new(keys, reading)
        })
    }

    /// Applies `writes`, which may affect any keys, if none of the transaction's keys has changed since it
    /// was read. Otherwise `transaction` is updated with their current state, and can be completed again.
    ///
    /// # Errors
    /// The same as for [`Self::commit`].
    fn complete_transaction<'a>(
        &'a self,
        transaction: &'a mut Transaction,
        writes: Vec<Write>,
    ) -> StorageFuture<'a, Completed> {
        Box::pin(async move {
            let commit = transaction.commit(writes);
            match self.commit(commit).await? {
                CommitOutcome::Applied { revision, .. } => Ok(Completed::Committed { revision }),
                CommitOutcome::Conflict { reading, are_locks_held } => {
                    transaction.refresh(reading)?;
                    Ok(Completed::ConditionFailed { stale_token: !are_locks_held })
                }
            }
        })
    }
}

/// A guard that keeps a lease alive until it is dropped. Dropping it does not revoke the lease, which expires
/// after its TTL.
#[derive(Debug)]
pub struct LeaseGuard {
    pub(crate) lost: watch::Receiver<Option<LockLost>>,
    task: AbortHandle,
}

impl LeaseGuard {
    /// Creates a guard, for use by back ends. `task` renews the lease, and `lost` receives the reason when it
    /// can no longer do so.
    #[must_use]
    pub fn new(lost: watch::Receiver<Option<LockLost>>, task: AbortHandle) -> Self {
        Self { lost, task }
    }

    /// Waits until the lease is lost, and returns the reason.
    pub async fn lost(&self) -> LockLost {
        wait_for_loss(self.lost.clone()).await
    }
}

/// Waits until `lost` holds a reason. If its sender is dropped, the lease is no longer being renewed.
pub(crate) async fn wait_for_loss(mut lost: watch::Receiver<Option<LockLost>>) -> LockLost {
    let reason = lost.wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
    reason.unwrap_or(LockLost::NotRenewed)
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A storage with leases, on which locks are built.
pub trait LeaseStorage: AtomicStorage {
    /// Grants a lease and returns its ID.
    ///
    /// # Errors
    /// - `Unavailable`, `OutcomeUnknown`: it is safe to retry, because an unused lease simply expires.
    fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64>;

    /// Keeps a lease alive in the background until the guard is dropped.
    ///
    /// # Errors
    /// - `NoLease`: the lease has ended; grant a new one.
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard>;

    /// Revokes a lease and deletes its keys. It is not an error if the lease has already ended.
    ///
    /// # Errors
    /// - `Unavailable`, `OutcomeUnknown`: it is safe to retry, or to let the lease expire.
    fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()>;

    /// Returns the remaining TTL of a lease in seconds, or `None` if the lease does not exist.
    ///
    /// # Errors
    /// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
    fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>>;

    /// Waits until the `key` that was created at `create_revision` no longer exists.
    ///
    /// # Errors
    /// - `Rejected`: the cluster rejected the read or the watch; check the user's permissions.
    fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()>;
}

macro_rules! delegate {
    ($($on:ty),*) => {$(
        impl<S: AtomicStorage + ?Sized> AtomicStorage for $on {
            fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot> {
                (**self).read(keys)
            }

            fn page<'a>(
                &'a self,
                prefix: &'a [u8],
                after: Option<&'a [u8]>,
                limit: usize,
            ) -> StorageFuture<'a, Page> {
                (**self).page(prefix, after, limit)
            }

            fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>> {
                (**self).get_prefix(prefix)
            }

            fn commit(&self, commit: Commit) -> StorageFuture<'_, CommitOutcome> {
                (**self).commit(commit)
            }

            fn absolute_key(&self, key: &[u8]) -> Bytes {
                (**self).absolute_key(key)
            }
        }

        impl<S: LeaseStorage + ?Sized> LeaseStorage for $on {
            fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64> {
                (**self).grant_lease(ttl_seconds)
            }

            fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard> {
                (**self).keep_lease_alive(lease)
            }

            fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()> {
                (**self).revoke_lease(lease)
            }

            fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>> {
                (**self).lease_seconds_left(lease)
            }

            fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()> {
                (**self).wait_gone(key, create_revision)
            }
        }
    )*};
}

delegate!(Arc<S>, Box<S>);

impl fmt::Debug for dyn AtomicStorage + '_ {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AtomicStorage")
    }
}
