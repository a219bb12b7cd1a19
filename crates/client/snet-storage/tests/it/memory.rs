//! Tests specific to the in-memory back end: lease renewal, lease expiry and custom limits.

use std::sync::Arc;
use std::time::Duration;

use quorate_snet_storage::{
    AtomicStorage as _, LeaseStorage as _, Limits, LockError, Locks, Memory, StorageError,
};

#[tokio::test]
async fn a_held_lock_is_renewed_beyond_its_ttl() {
    let storage = Arc::new(Memory::new());
    let ttl = Duration::from_secs(1);
    let held = Locks::new(storage.clone(), "holder").ttl(ttl).try_lock(b"l").await.expect("the lock is free");
    let waited = Locks::new(storage, "waiter").lock(b"l", 2 * ttl).await;
    assert!(matches!(waited, Err(LockError::Held { .. })), "{waited:?}");
    assert!(held.why_lost().is_none());
    assert!(held.unlock().await.expect("the unlock request succeeds"));
}

#[tokio::test]
async fn expired_lease_deletes_its_keys() {
    let storage = Memory::new();
    let lease = storage.grant_lease(1).await.expect("the lease is granted");
    let put = quorate_snet_storage::Write::put_under_lease("k", "v", lease);
    storage.commit(quorate_snet_storage::Commit::new(vec![], vec![put])).await.expect("the put succeeds");
    let guard = storage.keep_lease_alive(lease).await.expect("the lease is alive");
    let created =
        storage.get(b"k").await.expect("the read succeeds").expect("the key exists").create_revision;
    drop(guard);
    storage.wait_gone(b"k", created).await.expect("the key is deleted when the lease expires");
    assert!(storage.lease_seconds_left(lease).await.expect("the lease can be queried").is_none());
}

#[tokio::test]
async fn custom_limits_are_enforced() {
    let storage = Memory::with_limits(Limits { keys_max: 1, request_bytes_max: 10 });
    storage.put(b"k", b"123456789").await.expect("ten bytes are within the limit");
    let rejection = storage.put(b"k", b"1234567890").await;
    assert!(matches!(rejection, Err(StorageError::TooLarge { bytes: 11, max: 10 })), "{rejection:?}");
}
