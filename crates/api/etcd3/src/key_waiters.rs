//! Lets locks and elections wait for keys to change.
//!
//! One task per network thread follows the change feed and wakes the waiters of each changed key and of its
//! prefixes.
//!
//! Invariants:
//!
//! - A waiter that registers first and reads the tables afterwards misses no change.
//! - A wakeup only means "check again", so spurious wakeups are harmless. If the feed has dropped revisions,
//!   all waiters are woken.
//! - Waking takes time linear in the key's length. Waiters are therefore listed by the hash of their name,
//!   which one pass computes for all prefixes of a key.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use quorate_member::MemberHandle;
use quorate_models::keys::watch::KeysFeed;
use quorate_replica::VisibleState;
use tokio::sync::Notify;

/// The number of revisions read from the feed in one step.
const FEED_REVISIONS: usize = 64;
/// The total length of keys after which the task yields.
const SLICE_KEY_BYTES: usize = 64 * 1024;
/// The last byte of the key prefix of a lock or election.
pub const SEPARATOR: u8 = b'/';

/// The waiters of one network thread, by key or by a prefix that ends in [`SEPARATOR`].
#[derive(Default)]
pub struct KeyWaiters {
    waiters: Mutex<HashMap<u64, Weak<Notify>>>,
    hash_keys: RandomState,
    /// Notified when the first waiter is added. While there are no waiters, writes do not wake this thread.
    first_added: Notify,
}

/// A subscription to changes of a key or prefix. It is removed on drop.
pub struct KeySubscription<'a> {
    registry: &'a KeyWaiters,
    name_hash: u64,
    notify: Arc<Notify>,
}

impl KeyWaiters {
    /// Spawns this thread's task on the current runtime. The task ends with the runtime.
    pub fn start(handle: &MemberHandle) -> Arc<Self> {
        let registry = Arc::new(Self::default());
        let feed = Arc::clone(handle.feed());
        tokio::spawn(Arc::clone(&registry).run(feed, handle.visible()));
        registry
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Weak<Notify>>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the hash of each prefix of `key` that ends in [`SEPARATOR`], and of the whole key.
    fn prefix_hashes(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let mut hasher = self.hash_keys.build_hasher();
        key.split_inclusive(|byte| *byte == SEPARATOR).map(move |segment| {
            hasher.write(segment);
            hasher.finish()
        })
    }

    /// Subscribes to a key, or to all keys with the prefix `name` if it ends in [`SEPARATOR`].
    pub fn subscribe(&self, name: &[u8]) -> KeySubscription<'_> {
        let name_hash = self.prefix_hashes(name).last().unwrap_or_default();
        let mut waiters = self.lock();
        if waiters.is_empty() {
            self.first_added.notify_one();
        }
        let existing = waiters.get(&name_hash).and_then(Weak::upgrade);
        let notify = existing.unwrap_or_else(|| {
            let notify = Arc::new(Notify::new());
            waiters.insert(name_hash, Arc::downgrade(&notify));
            notify
        });
        KeySubscription { registry: self, name_hash, notify }
    }

    fn wake(&self, key: &[u8]) {
        let waiters = self.lock();
        if waiters.is_empty() {
            return;
        }
        for hash in self.prefix_hashes(key) {
            if let Some(notify) = waiters.get(&hash).and_then(Weak::upgrade) {
                notify.notify_waiters();
            }
        }
    }

    fn wake_all(&self) {
        for notify in self.lock().values().filter_map(Weak::upgrade) {
            notify.notify_waiters();
        }
    }

    async fn run(
        self: Arc<Self>,
        feed: Arc<KeysFeed>,
        mut visible: tokio::sync::watch::Receiver<VisibleState>,
    ) {
        let mut next = feed.next_revision();
        loop {
            let was_idle = self.lock().is_empty();
            if was_idle {
                self.first_added.notified().await;
            }
            let newest = feed.next_revision();
            if was_idle || newest < next {
                // The feed was not being followed, or the tables were replaced by a snapshot, so any key may
                // have changed.
                next = newest;
                self.wake_all();
            }
            match feed.since(next, FEED_REVISIONS) {
                Ok(revisions) if revisions.is_empty() => {
                    if visible.changed().await.is_err() {
                        return;
                    }
                }
                Ok(revisions) => {
                    let mut bytes = 0;
                    for revision in revisions {
                        next = revision.revision.next();
                        for event in revision.events() {
                            self.wake(&event.kv.key);
                            bytes += event.kv.key.len();
                            if bytes >= SLICE_KEY_BYTES {
                                bytes = 0;
                                tokio::task::yield_now().await;
                            }
                        }
                    }
                    tokio::task::yield_now().await;
                }
                Err(_) => {
                    next = newest;
                    self.wake_all();
                }
            }
        }
    }
}

impl KeySubscription<'_> {
    /// Returns a future for the next change after this call. Read the tables after calling this and before
    /// awaiting the future.
    pub fn next_change(&self) -> impl Future<Output = ()> + Send + use<> {
        let notify = Arc::clone(&self.notify);
        // Register now instead of on the first poll.
        let mut changed = Box::pin(notify.notified_owned());
        changed.as_mut().enable();
        changed
    }
}

impl Drop for KeySubscription<'_> {
    fn drop(&mut self) {
        let mut waiters = self.registry.lock();
        // The map holds only a weak reference, so a count of one means that this is the last subscription.
        if Arc::strong_count(&self.notify) == 1 {
            waiters.remove(&self.name_hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn key_wakes_its_own_waiters_and_those_of_its_prefixes() {
        let waiters = KeyWaiters::default();
        let is_woken = |name: &[u8], key: &[u8]| {
            let subscription = waiters.subscribe(name);
            let change = subscription.next_change();
            waiters.wake(key);
            change.now_or_never().is_some()
        };
        for name in ["a/", "a/b/", "a/b/cd"] {
            assert!(is_woken(name.as_bytes(), b"a/b/cd"), "{name}");
        }
        for name in ["a", "b/", "a/b/c", "a/b/cd/"] {
            assert!(!is_woken(name.as_bytes(), b"a/b/cd"), "{name}");
        }
        let separators = vec![SEPARATOR; 60_000];
        assert!(is_woken(&separators[..50_000], &separators));
        assert!(waiters.lock().is_empty());
    }
}
