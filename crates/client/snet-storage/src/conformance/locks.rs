use std::time::Duration;

use super::{Subject, bytes};
use crate::atomic::{AtomicStorage as _, LeaseStorage as _, Write};
use crate::lock::{LockError, LockLost, Locks};
use crate::lock_admin::{force_unlock, inspect_lock, list_locks};
use crate::transaction::{Decision, Outcome, Plan, StorageExt as _};

/// A timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The TTL of a lock whose holder crashes.
const TTL_SHORT: Duration = Duration::from_secs(2);

fn locks(storage: &Subject, owner: &str) -> Locks {
    Locks::new(storage.clone(), owner).ttl(Duration::from_secs(30))
}

/// Waits until the lock has exactly `waiting` waiters.
async fn wait_for_waiters(storage: &Subject, name: &[u8], waiting: usize) {
    while inspect_lock(&**storage, name).await.expect("the lock can be inspected").map(|state| state.waiting)
        != Some(waiting)
    {
        tokio::task::yield_now().await;
    }
}

async fn commit_with_token(storage: &Subject, token: &crate::FencingToken, value: &str) -> Outcome<()> {
    let plan = Plan::on(["channel"]).fenced_by(token);
    let write = |_: &crate::Snapshot| Ok(Decision::Commit(vec![Write::put("channel", value)]));
    storage.execute(&plan, write).await.expect("the transaction runs without an error")
}

pub async fn a_lock_has_one_holder_and_tokens_increase(storage: Subject) {
    let first = locks(&storage, "one").try_lock(b"l").await.expect("the lock is free");
    assert_eq!(first.name(), b"l");
    assert!(commit_with_token(&storage, first.token(), "1").await.is_committed());
    match locks(&storage, "two").try_lock(b"l").await {
        Err(LockError::Held { holder, .. }) => {
            assert_eq!((&holder.owner[..], &holder.token), (&b"one"[..], first.token()));
        }
        other => panic!("{other:?}"),
    }
    assert!(first.why_lost().is_none());
    let before = first.token().clone();
    assert!(first.unlock().await.expect("the unlock request succeeds"), "the lock was still held");
    let stale = commit_with_token(&storage, &before, "late").await;
    assert_eq!(
        stale,
        Outcome::ConditionFailed { stale_token: true },
        "the token is stale after an unlock too"
    );
    let second = locks(&storage, "two").try_lock(b"l").await.expect("the lock is free again");
    assert!(second.token().number() > before.number());
    assert!(second.unlock().await.expect("the unlock request succeeds"));
    assert!(list_locks(&*storage, b"").await.expect("the listing succeeds").is_empty());
    assert_eq!(storage.get(b"channel").await.expect("the read succeeds").expect("the key exists").value, "1");
    assert!(locks(&storage, "x").try_lock(b"").await.is_err(), "a lock needs a name");
}

pub async fn a_waiter_times_out_and_leaves_the_queue(storage: Subject) {
    let held = locks(&storage, "holder").try_lock(b"l").await.expect("the lock is free");
    let late = locks(&storage, "waiter").lock(b"l", Duration::from_millis(50)).await;
    match late {
        Err(LockError::Held { holder, .. }) => assert_eq!(holder.owner, "holder"),
        other => panic!("{other:?}"),
    }
    let state =
        inspect_lock(&*storage, b"l").await.expect("the lock can be inspected").expect("the lock is held");
    assert_eq!((state.waiting, &state.holder.owner[..]), (0, &b"holder"[..]));
    // Dropping the future also leaves the queue.
    let waiting = tokio::spawn({
        let locks = locks(&storage, "impatient");
        async move { locks.lock(b"l", TIMEOUT).await.map(drop) }
    });
    wait_for_waiters(&storage, b"l", 1).await;
    waiting.abort();
    wait_for_waiters(&storage, b"l", 0).await;
    held.unlock().await.expect("the unlock request succeeds");
}

pub async fn a_crash_releases_the_lock_and_fences_its_commits(storage: Subject) {
    let crashed = locks(&storage, "crashed").ttl(TTL_SHORT).try_lock(b"l").await.expect("the lock is free");
    let token = crashed.token().clone();
    assert!(commit_with_token(&storage, &token, "before").await.is_committed());
    crashed.abandon();
    let next = locks(&storage, "next")
        .lock(b"l", TIMEOUT)
        .await
        .expect("the lock is released when its lease expires");
    assert!(next.token().number() > token.number());
    let stale = commit_with_token(&storage, &token, "too late").await;
    assert_eq!(stale, Outcome::ConditionFailed { stale_token: true });
    assert!(commit_with_token(&storage, next.token(), "mine").await.is_committed());
    assert_eq!(
        storage.get(b"channel").await.expect("the read succeeds").expect("the key exists").value,
        "mine"
    );
    next.unlock().await.expect("the unlock request succeeds");
}

pub async fn a_forced_unlock_notifies_and_fences_the_holder(storage: Subject) {
    let held = locks(&storage, "stuck").try_lock(b"net//{ID: 1}").await.expect("the lock is free");
    let states = list_locks(&*storage, b"net/").await.expect("the listing succeeds");
    assert_eq!(states.len(), 1);
    assert_eq!((&states[0].name, &states[0].holder.owner), (&bytes("net//{ID: 1}"), &bytes("stuck")));
    assert!(states[0].seconds_left.expect("the lock has a lease") > 0);
    let waiter = tokio::spawn({
        let locks = locks(&storage, "next");
        async move { locks.lock(b"net//{ID: 1}", TIMEOUT).await }
    });
    wait_for_waiters(&storage, b"net//{ID: 1}", 1).await;
    let taken = force_unlock(&*storage, b"net//{ID: 1}", Some(held.token()))
        .await
        .expect("the forced unlock request succeeds");
    assert_eq!(taken.expect("the lock was held").owner, "stuck");
    assert_eq!(held.lost().await, LockLost::Removed);
    assert_eq!(held.why_lost(), Some(LockLost::Removed));
    let next = waiter.await.expect("the task does not panic").expect("the waiter acquires the lock");
    let stale = commit_with_token(&storage, held.token(), "too late").await;
    assert_eq!(stale, Outcome::ConditionFailed { stale_token: true });
    let other = force_unlock(&*storage, b"net//{ID: 1}", Some(held.token()))
        .await
        .expect("the forced unlock request succeeds");
    assert!(other.is_none(), "the new holder keeps the lock");
    assert!(!held.unlock().await.expect("the unlock request succeeds"), "the lock was already lost");
    assert!(next.unlock().await.expect("the unlock request succeeds"));
    assert!(
        force_unlock(&*storage, b"net//{ID: 1}", None)
            .await
            .expect("the forced unlock request succeeds")
            .is_none()
    );
    assert!(inspect_lock(&*storage, b"net//{ID: 1}").await.expect("the lock can be inspected").is_none());
}

pub async fn a_dropped_lock_is_freed(storage: Subject) {
    drop(locks(&storage, "one").try_lock(b"l").await.expect("the lock is free"));
    let next = locks(&storage, "two").lock(b"l", TIMEOUT).await.expect("the dropped lock is released");
    // Revoke the lease while the lock is held.
    let lease = inspect_lock(&*storage, b"l")
        .await
        .expect("the lock can be inspected")
        .expect("the lock is held")
        .holder
        .lease;
    storage.revoke_lease(lease).await.expect("the lease is revoked");
    assert_eq!(next.lost().await, LockLost::LeaseEnded);
    assert!(!next.unlock().await.expect("the unlock request succeeds"));
}

pub async fn nested_lock_names_are_independent(storage: Subject) {
    let below = locks(&storage, "below").try_lock(b"l/b").await.expect("the lock is free");
    storage.put(b"l/x", b"no lock").await.expect("the put succeeds");
    let above =
        locks(&storage, "above").try_lock(b"l").await.expect("a lock with a longer name does not conflict");
    let names: Vec<_> = list_locks(&*storage, b"l")
        .await
        .expect("the listing succeeds")
        .into_iter()
        .map(|state| state.name)
        .collect();
    assert_eq!(names, [bytes("l"), bytes("l/b")]);
    assert!(
        above.unlock().await.expect("the unlock request succeeds")
            && below.unlock().await.expect("the unlock request succeeds")
    );
}

pub async fn waiters_are_served_in_their_order(storage: Subject) {
    let held = locks(&storage, "first").try_lock(b"l").await.expect("the lock is free");
    let mut waiters = Vec::new();
    for number in 0..3_u8 {
        let (locks, shared) = (locks(&storage, "waiter"), storage.clone());
        waiters.push(tokio::spawn(async move {
            let lock = locks.lock(b"l", TIMEOUT).await.expect("the waiter acquires the lock");
            shared
                .put(format!("turn/{:020}", lock.token().number()).as_bytes(), &[number])
                .await
                .expect("the put succeeds");
            let served = shared.get_prefix(b"turn/").await.expect("the listing succeeds").len();
            assert!(lock.unlock().await.expect("the unlock request succeeds"));
            served
        }));
        wait_for_waiters(&storage, b"l", usize::from(number) + 1).await;
    }
    assert!(held.unlock().await.expect("the unlock request succeeds"));
    for (number, waiter) in waiters.into_iter().enumerate() {
        assert_eq!(
            waiter.await.expect("the task does not panic"),
            number + 1,
            "waiters are served in arrival order"
        );
    }
}
