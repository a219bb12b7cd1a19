//! A distributed lock that is released when its lease ends. It uses the same recipe as etcd's clients, so
//! their locks and ours exclude each other.
//!
//! Invariant: among the keys under the lock's name, the one created first holds the lock. Acquiring returns
//! only after the caller has seen that its own key is that one and still exists.

use std::time::Duration;

use bytes::Bytes;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::{Error, ErrorKind};
use crate::keep_alive::{KeepAlive, LeaseLost};
use crate::keys::Keys;
use crate::kv::{RangeOptions, SortBy};
use crate::txn::{Compare, Is, Op, OpResponse, Txn};
use crate::watch::WatchOptions;

/// The reason why a lock is no longer held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockLost {
    /// The lock's lease was lost.
    #[error(transparent)]
    Lease(#[from] LeaseLost),
    /// The lock's key was deleted while its lease was still alive.
    #[error("it was forcibly released")]
    Removed,
}

/// A held lock. Dropping it without [`Lock::unlock`] leaves the lock held until its lease ends.
#[derive(Debug)]
pub struct Lock {
    client: Client,
    key: Bytes,
    revision: i64,
    lease: i64,
    keep_alive: Option<KeepAlive>,
}

impl Client {
    /// Waits for the lock `name` and acquires it.
    ///
    /// The lock uses its own lease of `ttl_seconds`, which is kept alive as long as the [`Lock`] exists.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease was lost while waiting; try again.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// let lock = client.lock("jobs/nightly", 10).await?;
    /// // The protected resource should reject requests with a lower token than this one.
    /// println!("fencing token: {}", lock.revision());
    /// lock.unlock().await?;
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self, name: &str, ttl_seconds: i64) -> Result<Lock, Error> {
        self.lock_with_value(name, b"", ttl_seconds).await
    }

    /// Like `lock`, but stores `value` in the key that holds the lock.
    pub(crate) async fn lock_with_value(
        &self,
        name: &str,
        value: &[u8],
        ttl_seconds: i64,
    ) -> Result<Lock, Error> {
        let lease = self.lease_grant(ttl_seconds).await?.id;
        let keep_alive = self.lease_keep_alive(lease).await?;
        let acquired = tokio::select! {
            acquired = self.acquire(name, value, lease) => acquired,
            reason = keep_alive.lost() => Err(Error::new(ErrorKind::LeaseNotFound, reason.to_string())),
        };
        match acquired {
            Ok(lock) => Ok(Lock { keep_alive: Some(keep_alive), ..lock }),
            Err(error) => {
                // Otherwise the key would block other waiters until the lease expires.
                let _ = self.lease_revoke(lease).await;
                Err(error)
            }
        }
    }

    /// Waits for the lock `name` and acquires it under a lease that the caller keeps alive.
    ///
    /// If the future is dropped or fails, its queue entry remains until the lease ends.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease ended before the lock was acquired; grant a new lease and try again.
    /// - Other failures: see [errors and retries](crate#errors-and-retries).
    pub async fn lock_under_lease(&self, name: &str, lease: i64) -> Result<Lock, Error> {
        self.acquire(name, b"", lease).await
    }

    async fn acquire(&self, name: &str, value: &[u8], lease: i64) -> Result<Lock, Error> {
        let key = format!("{name}/{lease:x}");
        let revision = self.enqueue(&key, value, lease).await?;
        while self.wait_for_predecessor(name, revision).await? {}
        // The lease may have ended during the wait.
        let own_key = self.get(&key).await?;
        if own_key.is_none_or(|own_key| own_key.create_revision != revision) {
            let reason = format!("lease {lease:x} ended while waiting for the lock {name:?}");
            return Err(Error::new(ErrorKind::LeaseNotFound, reason));
        }
        Ok(Lock { client: self.clone(), key: Bytes::from(key), revision, lease, keep_alive: None })
    }

    /// Adds a key to the queue, and returns its position: the revision that created it.
    async fn enqueue(&self, key: &str, value: &[u8], lease: i64) -> Result<i64, Error> {
        let txn = Txn::new()
            .when([Compare::create_revision(key, Is::Equal, 0)])
            .and_then([Op::put_with(key, value, crate::PutOptions::new().lease(lease))])
            .or_else([Op::get(key)]);
        // This is idempotent, because a retry finds the key that the first attempt created.
        let response = self.txn_with_policy(txn, CallPolicy::IdempotentWrite).await?;
        let position = match response.responses.first() {
            Some(OpResponse::Put(_)) => response.header.map(|header| header.revision),
            Some(OpResponse::Get(position)) => position.kvs.first().map(|kv| kv.create_revision),
            _ => None,
        };
        position.ok_or_else(|| {
            Error::new(ErrorKind::Other, "the server's response does not match the transaction")
        })
    }

    /// Waits until the immediate predecessor in the queue is deleted. Returns whether there was one, in which
    /// case there may be more.
    async fn wait_for_predecessor(&self, name: &str, revision: i64) -> Result<bool, Error> {
        let options =
            RangeOptions::new().create_revisions(0, revision - 1).descending(SortBy::CreateRevision).limit(1);
        let queue = self.range(Keys::prefix(format!("{name}/")), options).await?;
        let Some(predecessor) = queue.kvs.into_iter().next() else { return Ok(false) };
        let read_revision = queue.header.map_or(predecessor.mod_revision, |header| header.revision);
        self.wait_for_delete(&predecessor.key, read_revision + 1).await?;
        Ok(true)
    }

    /// Waits until `key` is deleted at revision `from` or later. Returns false if that cannot be determined,
    /// so that the caller must read again.
    async fn wait_for_delete(&self, key: &[u8], from: i64) -> Result<bool, Error> {
        self.wait_for_event(Keys::one(key), WatchOptions::new().start_revision(from).no_puts()).await
    }

    /// Waits until the `key` that was created at `revision` no longer exists.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the user may not read the key. It is safe to retry.
    pub async fn wait_gone(&self, key: &[u8], revision: i64) -> Result<(), Error> {
        loop {
            let response = self.range(Keys::one(key), RangeOptions::new()).await?;
            let own_key = response.kvs.first().filter(|kv| kv.create_revision == revision);
            let Some(own_key) = own_key else { return Ok(()) };
            let read_revision = response.header.map_or(own_key.mod_revision, |header| header.revision);
            if self.wait_for_delete(key, read_revision + 1).await? {
                return Ok(());
            }
        }
    }
}

impl Lock {
    /// Returns the key that holds the lock.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Returns the fencing token: a revision that is greater for each successive holder.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the ID of the lock's lease.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits until the lock is lost because its lease ended or it was forcibly released, and returns the
    /// reason.
    pub async fn lost(&self) -> LockLost {
        let lease = async {
            match &self.keep_alive {
                Some(keep_alive) => keep_alive.lost().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            reason = lease => LockLost::Lease(reason),
            reason = self.wait_for_key_deletion() => reason,
        }
    }

    /// Waits until the lock's key is deleted, and determines whether its lease ended too.
    async fn wait_for_key_deletion(&self) -> LockLost {
        const RETRY_INTERVAL: Duration = Duration::from_secs(1);
        // While the key cannot be watched, only the keep-alive can detect the loss.
        while self.client.wait_gone(&self.key, self.revision).await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        match self.client.lease_time_to_live(self.lease, false).await {
            Ok(None) => LockLost::Lease(LeaseLost::Gone),
            Ok(Some(_)) | Err(_) => LockLost::Removed,
        }
    }

    /// Releases the lock, and revokes its lease if the lock granted that lease itself.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable. The lock is then released when its lease ends.
    pub async fn unlock(self) -> Result<(), Error> {
        let txn = Txn::new()
            .when([Compare::create_revision(&self.key, Is::Equal, self.revision)])
            .and_then([Op::delete(&self.key)]);
        // This is idempotent, because a retry finds no key.
        self.client.txn_with_policy(txn, CallPolicy::IdempotentWrite).await?;
        if self.keep_alive.is_some()
            && let Err(error) = self.client.lease_revoke(self.lease).await
            && error.kind() != ErrorKind::LeaseNotFound
        {
            return Err(error);
        }
        Ok(())
    }
}
