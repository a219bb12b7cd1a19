//! In-memory storage, for a single replica and for tests. Its data is lost when the process exits.
//!
//! Invariants:
//!
//! - Every operation holds the single mutex from its first read to its last write, so it is atomic.
//! - Expired leases and their keys are removed before anything is read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::atomic::{
    AtomicStorage, Commit, CommitOutcome, Condition, Entry, Is, KeySnapshot, LeaseGuard, LeaseStorage, Page,
    StorageFuture, Write,
};
use crate::error::StorageError;
use crate::limits::Limits;
use crate::lock::LockLost;

/// The number of renewals per TTL.
const RENEWALS_PER_TTL: u32 = 3;

/// The in-memory back end. Clones share the same data.
#[derive(Clone)]
pub struct Memory {
    inner: Arc<MemoryInner>,
}

struct MemoryInner {
    limits: Limits,
    state: Mutex<MemoryState>,
    /// Notified after each change.
    changed: watch::Sender<()>,
}

struct MemoryState {
    revision: i64,
    keys: BTreeMap<Bytes, Entry>,
    leases: BTreeMap<i64, MemoryLease>,
    last_lease: i64,
}

struct MemoryLease {
    ttl: Duration,
    expires_at: Instant,
    keys: BTreeSet<Bytes>,
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("Memory").field("revision", &state.revision).field("keys", &state.keys.len()).finish()
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new()
    }
}

impl Memory {
    /// Creates an empty storage with the default limits.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// Creates an empty storage with the given limits.
    #[must_use]
    pub fn with_limits(limits: Limits) -> Self {
        let state = MemoryState {
            revision: 1,
            keys: BTreeMap::new(),
            leases: BTreeMap::new(),
            last_lease: random_lease_id(),
        };
        let changed = watch::Sender::new(());
        Self { inner: Arc::new(MemoryInner { limits, state: Mutex::new(state), changed }) }
    }

    fn state(&self) -> MutexGuard<'_, MemoryState> {
        let mut state = self.inner.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.expire(Instant::now());
        state
    }

    /// Renews a lease. Returns whether it still exists.
    fn renew(&self, id: i64) -> bool {
        let mut state = self.state();
        let Some(lease) = state.leases.get_mut(&id) else { return false };
        lease.expires_at = Instant::now() + lease.ttl;
        true
    }
}

impl MemoryState {
    fn read<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> KeySnapshot {
        let entries = keys.map(|key| self.keys.get(key).cloned()).collect();
        KeySnapshot { revision: self.revision, entries, source: 0 }
    }

    fn holds(&self, condition: &Condition) -> bool {
        let row = self.keys.get(&condition.key);
        match &condition.is {
            Is::Absent => row.is_none(),
            Is::Present => row.is_some(),
            Is::Value(value) => row.is_some_and(|row| row.value == *value),
            // As in a cluster, the revisions of a key that does not exist are 0.
            Is::ModRevision(revision) => row.map_or(0, |row| row.mod_revision) == *revision,
            Is::CreateRevision(revision) => row.map_or(0, |row| row.create_revision) == *revision,
        }
    }

    fn commit(&mut self, commit: Commit) -> Result<CommitOutcome, StorageError> {
        let are_locks_held = commit
            .tokens
            .iter()
            .all(|token| self.keys.get(&token.key).is_some_and(|row| row.create_revision == token.revision));
        if !are_locks_held || !commit.conditions.iter().all(|condition| self.holds(condition)) {
            let reading = self.read(commit.conditions.iter().map(|condition| &condition.key));
            return Ok(CommitOutcome::Conflict { reading, are_locks_held });
        }
        let unknown = commit.writes.iter().find_map(|write| match write {
            Write::Put { lease, .. } if *lease != 0 && !self.leases.contains_key(lease) => Some(*lease),
            _ => None,
        });
        if let Some(lease) = unknown {
            return Err(StorageError::NoLease { lease });
        }
        let deletes = commit.writes.iter().any(|write| self.keys.contains_key(write.key_bytes()));
        let puts = commit.writes.iter().any(|write| matches!(write, Write::Put { .. }));
        if deletes || puts {
            self.revision += 1;
        }
        let mut deleted = 0;
        for write in commit.writes {
            match write {
                Write::Put { key, value, lease } => self.put(key, value, lease),
                Write::Delete { key } => deleted += usize::from(self.delete(&key)),
            }
        }
        Ok(CommitOutcome::Applied { revision: self.revision, deleted })
    }

    fn put(&mut self, key: Bytes, value: Bytes, lease: i64) {
        let revision = self.revision;
        let old = self.keys.get(&key);
        let create_revision = old.map_or(revision, |row| row.create_revision);
        self.detach(&key);
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.insert(key.clone());
        }
        self.keys.insert(key.clone(), Entry { key, value, create_revision, mod_revision: revision, lease });
    }

    fn delete(&mut self, key: &Bytes) -> bool {
        self.detach(key);
        self.keys.remove(key).is_some()
    }

    /// Detaches `key` from its lease, if it has one.
    fn detach(&mut self, key: &Bytes) {
        let lease = self.keys.get(key).map_or(0, |row| row.lease);
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.remove(key);
        }
    }

    fn end_lease(&mut self, id: i64) {
        let Some(lease) = self.leases.remove(&id) else { return };
        if !lease.keys.is_empty() {
            self.revision += 1;
        }
        for key in lease.keys {
            self.keys.remove(&key);
        }
    }

    fn expire(&mut self, now: Instant) {
        let expired: Vec<i64> =
            self.leases.iter().filter(|(_, lease)| lease.expires_at <= now).map(|(id, _)| *id).collect();
        for id in expired {
            self.end_lease(id);
        }
    }

    fn page(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Page {
        let from = match after.filter(|after| *after >= prefix) {
            Some(after) => Bound::Excluded(after),
            None => Bound::Included(prefix),
        };
        let mut matching = self
            .keys
            .range::<[u8], _>((from, Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(prefix));
        let limit = if limit == 0 { usize::MAX } else { limit };
        let entries = matching.by_ref().take(limit).map(|(_, row)| row.clone()).collect();
        Page { revision: self.revision, entries, more: matching.next().is_some() }
    }
}

impl AtomicStorage for Memory {
    fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot> {
        Box::pin(async move {
            self.inner.limits.check_keys(keys.iter().map(|key| &key[..]))?;
            Ok(self.state().read(keys.iter()))
        })
    }

    fn page<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
        limit: usize,
    ) -> StorageFuture<'a, Page> {
        Box::pin(async move { Ok(self.state().page(prefix, after, limit)) })
    }

    fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>> {
        Box::pin(async move { Ok(self.state().page(prefix, None, 0).entries) })
    }

    fn commit(&self, commit: Commit) -> StorageFuture<'_, CommitOutcome> {
        Box::pin(async move {
            self.inner.limits.check(&commit)?;
            let result = self.state().commit(commit)?;
            if matches!(result, CommitOutcome::Applied { .. }) {
                self.inner.changed.send_replace(());
            }
            Ok(result)
        })
    }
}

/// Returns the ID after which a storage numbers its leases. It is random, so that a lease from before a
/// [`crate::Switch`] replaced the storage is not mistaken for one of the new storage.
fn random_lease_id() -> i64 {
    use std::hash::{BuildHasher as _, RandomState};
    (RandomState::new().hash_one(()) >> 2) as i64
}

impl LeaseStorage for Memory {
    fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64> {
        Box::pin(async move {
            let mut state = self.state();
            state.last_lease += 1;
            let (id, ttl) = (state.last_lease, Duration::from_secs(u64::from(ttl_seconds.max(1))));
            state
                .leases
                .insert(id, MemoryLease { ttl, expires_at: Instant::now() + ttl, keys: BTreeSet::new() });
            Ok(id)
        })
    }

    fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard> {
        Box::pin(async move {
            let pause = match self.state().leases.get(&lease) {
                Some(lease) => lease.ttl / RENEWALS_PER_TTL,
                None => return Err(StorageError::NoLease { lease }),
            };
            let (sender, lost) = watch::channel(None);
            let memory = self.clone();
            let task = tokio::spawn(async move {
                while memory.renew(lease) {
                    sleep(pause).await;
                }
                sender.send_replace(Some(LockLost::LeaseEnded));
            });
            Ok(LeaseGuard::new(lost, task.abort_handle()))
        })
    }

    fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()> {
        Box::pin(async move {
            self.state().end_lease(lease);
            self.inner.changed.send_replace(());
            Ok(())
        })
    }

    fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>> {
        Box::pin(async move {
            let state = self.state();
            let remaining = state.leases.get(&lease).map(|lease| lease.expires_at - Instant::now());
            Ok(remaining.map(|remaining| i64::try_from(remaining.as_secs()).unwrap_or(i64::MAX)))
        })
    }

    fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()> {
        Box::pin(async move {
            let mut changed = self.inner.changed.subscribe();
            loop {
                let expires_at = {
                    let state = self.state();
                    let row = state.keys.get(key).filter(|row| row.create_revision == create_revision);
                    let Some(row) = row else { return Ok(()) };
                    state.leases.get(&row.lease).map(|lease| lease.expires_at)
                };
                let expired = async {
                    match expires_at {
                        Some(expires_at) => sleep_until(expires_at).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    _ = changed.changed() => {}
                    () = expired => {}
                }
            }
        })
    }
}
