//! Locks backed by a lease, using the key layout of etcd's lock recipe: `<name>/<lease in hex>`.
//!
//! Invariants:
//!
//! - Among the keys in a lock's queue, the one created first holds the lock.
//! - A lock is returned only after its key has been seen to be that one.
//! - The creation revision of that key is the fencing token, which increases with each holder.
//!
//! A holder that crashes or is partitioned loses the lock when its lease ends. Any later commit with its
//! token fails.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::atomic::{
    Commit, CommitOutcome, Condition, Entry, Is, LeaseGuard, LeaseStorage, Write, wait_for_loss,
};
use crate::error::{StorageError, display_key};

/// The default TTL of a lock's lease.
const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// The reason why a lock is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockLost {
    /// The lock's lease expired or was revoked.
    #[error("the lock's lease expired or was revoked")]
    LeaseEnded,
    /// No renewal was acknowledged in time, so the lease may have expired.
    #[error("no member renewed the lock's lease in time")]
    NotRenewed,
    /// The lock's key was deleted while its lease was still alive.
    #[error("the lock was forcibly released")]
    Removed,
}

/// Proof that a lock was acquired. A commit fenced by it ([`crate::Plan::fenced_by`]) has no effect once the
/// lock is lost, however long it was delayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingToken {
    /// The lock's key as the innermost storage stores it.
    pub(crate) key: Bytes,
    pub(crate) revision: i64,
}

impl FencingToken {
    /// Returns a number that increases with each holder, for fencing resources outside the storage.
    #[must_use]
    pub fn number(&self) -> i64 {
        self.revision
    }
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The name that the holder chose. It is empty for locks acquired by etcd's own clients.
    pub owner: Bytes,
    /// The ID of the holder's lease.
    pub lease: i64,
    /// The holder's fencing token.
    pub token: FencingToken,
}

/// The reason why a lock was not acquired.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// The lock `name` is held by `holder`. Retry later.
    #[error("the lock {} is held by {} (lease {:x})", display_key(.name), display_key(&.holder.owner), .holder.lease)]
    Held {
        /// The name of the lock.
        name: Bytes,
        /// The current holder.
        holder: Holder,
    },
    /// The caller's lease ended while it waited for the lock `name`. It is safe to retry.
    #[error("the lease ended while waiting for the lock {}", display_key(.name))]
    LeaseEnded {
        /// The name of the lock.
        name: Bytes,
    },
    /// A storage operation failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Acquires locks in a storage on behalf of one owner.
///
/// ```no_run
/// use std::sync::Arc;
/// use std::time::Duration;
/// use quorate_snet_storage::{Locks, Memory};
///
/// # async fn example() -> Result<(), quorate_snet_storage::LockError> {
/// let locks = Locks::new(Arc::new(Memory::new()), "replica-1");
/// let lock = locks.lock(b"channels/7", Duration::from_secs(5)).await?;
/// println!("fencing token: {}", lock.token().number());
/// lock.unlock().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Locks {
    storage: Arc<dyn LeaseStorage>,
    owner: Bytes,
    ttl: Duration,
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks").field("owner", &display_key(&self.owner)).field("ttl", &self.ttl).finish()
    }
}

impl Locks {
    /// Creates a lock client. `owner` is reported to anyone who inspects a lock. The lease TTL is 10 s.
    #[must_use]
    pub fn new(storage: Arc<dyn LeaseStorage>, owner: impl AsRef<[u8]>) -> Self {
        Self { storage, owner: Bytes::copy_from_slice(owner.as_ref()), ttl: TTL_DEFAULT }
    }

    /// Sets the lease TTL, which is how long a lock outlives a crashed holder. It is rounded down to whole
    /// seconds, with a minimum of one. The cluster may extend it.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Acquires the lock if it is free, without waiting.
    ///
    /// # Errors
    /// - `Held`: another owner holds the lock; retry later, or use [`Locks::lock`].
    /// - `LeaseEnded`, `Storage`: the lock was not acquired; it is safe to retry.
    pub async fn try_lock(&self, name: &[u8]) -> Result<Lock, LockError> {
        check_name(name)?;
        if let Some(holder) = queue(&*self.storage, name).await?.into_iter().next() {
            return Err(self.held_error(name, holder));
        }
        let ticket = self.enqueue(name).await?;
        let Some(ahead) = self.find_predecessor(name, &ticket).await? else {
            return Ok(ticket.into_lock(name));
        };
        ticket.leave().await?;
        Err(self.held_error(name, ahead))
    }

    /// Waits up to `timeout` for the lock, and acquires it. Waiters are served in arrival order.
    ///
    /// # Errors
    /// - `Held`: the lock was still held after `timeout`; retry later.
    /// - `LeaseEnded`, `Storage`: the lock was not acquired; it is safe to retry.
    pub async fn lock(&self, name: &[u8], timeout: Duration) -> Result<Lock, LockError> {
        check_name(name)?;
        let deadline = Instant::now() + timeout;
        let ticket = self.enqueue(name).await?;
        loop {
            let Some(ahead) = self.find_predecessor(name, &ticket).await? else {
                return Ok(ticket.into_lock(name));
            };
            let waiting = self.storage.wait_gone(&ahead.key, ahead.create_revision);
            tokio::select! {
                gone = timeout_at(deadline, waiting) => match gone {
                    Ok(gone) => gone?,
                    Err(_) => {
                        let holder = queue(&*self.storage, name).await?.into_iter().next().unwrap_or(ahead);
                        ticket.leave().await?;
                        return Err(self.held_error(name, holder));
                    }
                },
                _ = ticket.guard.lost() => return Err(LockError::LeaseEnded { name: Bytes::copy_from_slice(name) }),
            }
        }
    }

    fn held_error(&self, name: &[u8], first: Entry) -> LockError {
        let holder = holder(&*self.storage, &first);
        LockError::Held { name: Bytes::copy_from_slice(name), holder }
    }

    /// Grants a lease, and adds a key under it to the lock's queue.
    async fn enqueue(&self, name: &[u8]) -> Result<QueueTicket, StorageError> {
        let seconds = u32::try_from(self.ttl.as_secs().max(1)).unwrap_or(u32::MAX);
        let lease = self.storage.grant_lease(seconds).await?;
        let guard = match self.storage.keep_lease_alive(lease).await {
            Ok(guard) => guard,
            Err(error) => {
                let _ = self.storage.revoke_lease(lease).await;
                return Err(error);
            }
        };
        let key = Bytes::from([name, b"/", format!("{lease:x}").as_bytes()].concat());
        // From here on, dropping the future also removes the queue entry.
        let mut ticket = QueueTicket {
            storage: self.storage.clone(),
            key: key.clone(),
            lease,
            revision: 0,
            guard,
            revoke_on_drop: true,
        };
        let condition = Condition::new(&key, Is::Absent);
        let put = Write::put_under_lease(&key, &self.owner, lease);
        // Only this owner knows the lease, so if the key exists, an earlier attempt created it.
        let commit = Commit::new(vec![condition], vec![put]).repeatable();
        ticket.revision = match self.storage.commit(commit).await? {
            CommitOutcome::Applied { revision, .. } => revision,
            CommitOutcome::Conflict { reading, .. } => match reading.entries.into_iter().next().flatten() {
                Some(own_entry) => own_entry.create_revision,
                None => {
                    return Err(StorageError::InvalidResponse(
                        "the key was reported as both present and absent",
                    ));
                }
            },
        };
        Ok(ticket)
    }

    /// Returns the entry directly ahead of `ticket` in the queue, or `None` if it is first.
    async fn find_predecessor(&self, name: &[u8], ticket: &QueueTicket) -> Result<Option<Entry>, LockError> {
        let queue = queue(&*self.storage, name).await?;
        let position = queue
            .iter()
            .position(|entry| entry.key == ticket.key && entry.create_revision == ticket.revision);
        match position {
            Some(0) => Ok(None),
            // Wait for the predecessor rather than the holder, so that each release wakes only one waiter.
            Some(index) => Ok(queue.into_iter().nth(index - 1)),
            None => Err(LockError::LeaseEnded { name: Bytes::copy_from_slice(name) }),
        }
    }
}

fn check_name(name: &[u8]) -> Result<(), StorageError> {
    if name.is_empty() { Err(StorageError::EmptyKey) } else { Ok(()) }
}

/// Returns a lock's queue, with the holder first.
pub(crate) async fn queue(storage: &dyn LeaseStorage, name: &[u8]) -> Result<Vec<Entry>, StorageError> {
    let prefix = [name, b"/"].concat();
    let mut entries = storage.get_prefix(&prefix).await?;
    // Skip the keys of other locks whose names start with this one's.
    entries.retain(|entry| lock_name(entry) == Some(name));
    entries.sort_by_key(|entry| entry.create_revision);
    Ok(entries)
}

/// Returns the name of the lock whose queue contains `entry`, or `None` if it is not a lock key.
pub(crate) fn lock_name(entry: &Entry) -> Option<&[u8]> {
    if entry.lease == 0 {
        return None;
    }
    entry.key.strip_suffix(format!("/{:x}", entry.lease).as_bytes())
}

pub(crate) fn holder(storage: &dyn LeaseStorage, entry: &Entry) -> Holder {
    let key = storage.absolute_key(&entry.key);
    let token = FencingToken { key, revision: entry.create_revision };
    Holder { owner: entry.value.clone(), lease: entry.lease, token }
}

/// An entry in a lock's queue. Dropping it removes the entry.
struct QueueTicket {
    storage: Arc<dyn LeaseStorage>,
    key: Bytes,
    lease: i64,
    revision: i64,
    guard: LeaseGuard,
    /// Whether the lease must be revoked on drop.
    revoke_on_drop: bool,
}

impl QueueTicket {
    /// Removes the key from the queue and revokes its lease. Returns whether the key still existed.
    async fn leave(mut self) -> Result<bool, StorageError> {
        let existed = remove(&*self.storage, &self.key, self.revision).await?;
        self.storage.revoke_lease(self.lease).await?;
        self.revoke_on_drop = false;
        Ok(existed)
    }

    fn into_lock(self, name: &[u8]) -> Lock {
        let token = FencingToken { key: self.storage.absolute_key(&self.key), revision: self.revision };
        let (sender, lost) = watch::channel(None);
        let (storage, key, revision, id) =
            (self.storage.clone(), self.key.clone(), self.revision, self.lease);
        let lease = self.guard.lost.clone();
        let task = tokio::spawn(async move {
            let reason = tokio::select! {
                reason = wait_for_loss(lease.clone()) => reason,
                gone = storage.wait_gone(&key, revision) => match gone {
                    Ok(()) => deletion_reason(&*storage, &lease, id).await,
                    // If the key cannot be watched, only the keep-alive can detect the loss.
                    Err(error) => {
                        tracing::warn!(lock = display_key(&key), %error, "cannot watch a lock's key");
                        wait_for_loss(lease.clone()).await
                    }
                },
            };
            sender.send_replace(Some(reason));
        });
        let loss_monitor = LeaseGuard::new(lost, task.abort_handle());
        Lock { name: Bytes::copy_from_slice(name), token, loss_monitor, ticket: self }
    }
}

/// Determines whether a lock's key was deleted because its lease ended, or by force.
async fn deletion_reason(
    storage: &dyn LeaseStorage,
    lease: &watch::Receiver<Option<LockLost>>,
    id: i64,
) -> LockLost {
    let reported = *lease.borrow();
    match reported {
        Some(reason) => reason,
        None => match storage.lease_seconds_left(id).await {
            Ok(Some(_)) => LockLost::Removed,
            Ok(None) | Err(_) => LockLost::LeaseEnded,
        },
    }
}

/// Removes the key that was created at `revision` from its queue. Returns whether it still existed.
pub(crate) async fn remove(
    storage: &dyn LeaseStorage,
    key: &[u8],
    revision: i64,
) -> Result<bool, StorageError> {
    let condition = Condition::new(key, Is::CreateRevision(revision));
    // This is idempotent, because a retry finds nothing to delete.
    let commit = Commit::new(vec![condition], vec![Write::delete(key)]).repeatable();
    Ok(matches!(storage.commit(commit).await?, CommitOutcome::Applied { .. }))
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        // Without a runtime, the lock is released when its lease expires.
        if self.revoke_on_drop
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let (storage, key, lease) = (self.storage.clone(), self.key.clone(), self.lease);
            runtime.spawn(async move {
                if let Err(error) = storage.revoke_lease(lease).await {
                    tracing::debug!(lock = display_key(&key), %error, "cannot revoke a lock's lease; the lock is released when it expires");
                }
            });
        }
    }
}

/// A held lock. Dropping it releases the lock in the background.
pub struct Lock {
    name: Bytes,
    token: FencingToken,
    /// Reports the loss of the lease or the key. It is declared first, so that it is dropped before the queue
    /// entry.
    loss_monitor: LeaseGuard,
    ticket: QueueTicket,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("name", &display_key(&self.name)).field("token", &self.token).finish()
    }
}

impl Lock {
    /// Returns the name of the lock.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the fencing token, which makes commits fail once the lock is lost.
    #[must_use]
    pub fn token(&self) -> &FencingToken {
        &self.token
    }

    /// Returns why the lock was lost, or `None` if no loss has been detected yet. Only a commit fenced by the
    /// token is certain to notice a loss.
    #[must_use]
    pub fn why_lost(&self) -> Option<LockLost> {
        *self.loss_monitor.lost.borrow()
    }

    /// Waits until the lock is lost, and returns the reason.
    pub async fn lost(&self) -> LockLost {
        self.loss_monitor.lost().await
    }

    /// Releases the lock. Returns whether it was still held.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable. No action is needed: the lock is then released when its lease
    /// ends.
    pub async fn unlock(self) -> Result<bool, StorageError> {
        self.ticket.leave().await
    }

    /// Stops renewing the lock without releasing it, as a crash would. It is released when its lease expires.
    pub fn abandon(mut self) {
        self.ticket.revoke_on_drop = false;
    }
}
