//! Inspecting locks and releasing them by force.

use bytes::Bytes;

use crate::atomic::{Entry, LeaseStorage};
use crate::error::StorageError;
use crate::lock::{FencingToken, Holder, holder, lock_name, queue, remove};

/// The state of a held lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockState {
    /// The name of the lock.
    pub name: Bytes,
    /// The current holder.
    pub holder: Holder,
    /// The seconds until the lock is released unless its holder renews it, or `None` if the lease has just
    /// ended.
    pub seconds_left: Option<i64>,
    /// The number of waiters.
    pub waiting: usize,
}

/// Lists the held locks whose names start with `prefix`, sorted by name. This includes locks acquired by
/// etcd's own clients.
///
/// # Errors
/// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
pub async fn list_locks(storage: &dyn LeaseStorage, prefix: &[u8]) -> Result<Vec<LockState>, StorageError> {
    let entries = storage.get_prefix(prefix).await?;
    let mut queues: std::collections::BTreeMap<Bytes, Vec<Entry>> = std::collections::BTreeMap::new();
    for entry in entries {
        if let Some(name) = lock_name(&entry) {
            queues.entry(entry.key.slice_ref(name)).or_default().push(entry);
        }
    }
    let mut states = Vec::with_capacity(queues.len());
    for (name, mut queue) in queues {
        queue.sort_by_key(|entry| entry.create_revision);
        states.extend(state(storage, name, &queue).await?);
    }
    Ok(states)
}

/// Returns the state of a lock, or `None` if it is not held.
///
/// # Errors
/// - `Unavailable`: the cluster did not serve the request; it is safe to retry.
pub async fn inspect_lock(
    storage: &dyn LeaseStorage,
    name: &[u8],
) -> Result<Option<LockState>, StorageError> {
    let queue = queue(storage, name).await?;
    state(storage, Bytes::copy_from_slice(name), &queue).await
}

async fn state(
    storage: &dyn LeaseStorage,
    name: Bytes,
    queue: &[Entry],
) -> Result<Option<LockState>, StorageError> {
    let Some(first) = queue.first() else { return Ok(None) };
    let seconds_left = storage.lease_seconds_left(first.lease).await?;
    Ok(Some(LockState { name, holder: holder(storage, first), seconds_left, waiting: queue.len() - 1 }))
}

/// Forcibly releases a lock. Returns its former holder, or `None` if nothing was released. The holder is
/// notified, and its fenced commits fail.
///
/// If `expected_token` is set, the lock is released only if that token holds it. Pass the token from an
/// inspection, so that a newer holder does not lose the lock.
///
/// # Errors
/// - `Unavailable`: the lock may or may not have been released. It is safe to retry with `expected_token`.
pub async fn force_unlock(
    storage: &dyn LeaseStorage,
    name: &[u8],
    expected_token: Option<&FencingToken>,
) -> Result<Option<Holder>, StorageError> {
    let Some(first) = queue(storage, name).await?.into_iter().next() else { return Ok(None) };
    let current = holder(storage, &first);
    if expected_token.is_some_and(|expected_token| *expected_token != current.token) {
        return Ok(None);
    }
    // If the key is already gone, it was released concurrently or deleted by an earlier attempt of this
    // request.
    remove(storage, &first.key, first.create_revision).await?;
    Ok(Some(current))
}
