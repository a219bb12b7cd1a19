//! The wait queue that locks and elections share. A client attaches a key to its lease under a name, and
//! waits until all earlier keys of that name are gone.
//!
//! Invariants:
//!
//! - An entry's position is its key's create revision, so the queue order is the log order.
//! - An entry is removed when its lease ends or its client stops waiting, even if it stops before the entry's
//!   proposal is applied. The exception is described at `Cleanup::DeleteUnlessFirst`.
//! - Earlier entries can only disappear, so the local tables show when an entry is first, even without a
//!   leader. A linearizable read then confirms that the entry itself still exists.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, KeyMeta, KeyValue, KeysResult, Op, OpResult,
    Put, RangeEnd, RangeQuery, SortOrder, SortTarget, Txn,
};
use quorate_net::fairness;
use quorate_replica::RequestError;

use super::Etcd3State;
use super::access::CallContext;
use super::errors::{STOPPED, Status};
use super::key_waiters::SEPARATOR;
use super::kv::unexpected_result;

/// The TTL of the lease that is granted for a request without one.
const SESSION_TTL_SECONDS: i64 = 60;
/// The delay between read index attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The name of a queue, which determines the prefix of its keys.
#[derive(Clone)]
pub(super) struct QueueName {
    prefix: Bytes,
}

impl QueueName {
    pub(super) fn new(name: &[u8]) -> Self {
        Self { prefix: [name, &[SEPARATOR]].concat().into() }
    }

    pub(super) fn prefix(&self) -> Bytes {
        self.prefix.clone()
    }

    /// Returns the key for a lease, in the format that etcd's clients use.
    fn key(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        let hex = format!("{sign}{:x}", lease.unsigned_abs());
        [&self.prefix[..], hex.as_bytes()].concat().into()
    }

    fn all_entries_query(&self) -> RangeQuery {
        RangeQuery::new(self.prefix.clone(), RangeEnd::for_prefix(&self.prefix))
    }

    /// Returns the query for the first entry in the queue.
    pub(super) fn first_entry_query(&self) -> RangeQuery {
        RangeQuery {
            limit: 1,
            sort_target: SortTarget::Create,
            sort_order: SortOrder::Ascend,
            ..self.all_entries_query()
        }
    }

    /// Returns the query for the last entry created before revision `created`.
    fn predecessor_query(&self, created: Revision) -> RangeQuery {
        RangeQuery {
            limit: 1,
            sort_target: SortTarget::Create,
            sort_order: SortOrder::Descend,
            max_create_revision: Revision(created.0 - 1),
            keys_only: true,
            ..self.all_entries_query()
        }
    }
}

/// An entry in a queue: a key whose create revision is its position. Dropping it deletes the key, unless
/// [`Self::keep`] was called.
pub(super) struct QueueEntry {
    shared: Arc<Etcd3State>,
    pub(super) key: Bytes,
    pub(super) created: Revision,
    /// The store's revision when the entry was enqueued.
    pub(super) revision: Revision,
    /// The existing version of the key, if the lease already had an entry.
    pub(super) existing: Option<KeyValue>,
    name: QueueName,
    cleanup: Cleanup,
}

/// What dropping a queue entry does to its key.
enum Cleanup {
    Keep,
    Delete,
    /// The call ended before it received the entry that it created. If the entry is first in the queue, it
    /// stays, as after a lost response: the client may have retried with the same lease and been told that it
    /// holds the lock, and deleting the key would admit a second holder.
    DeleteUnlessFirst,
}

impl QueueEntry {
    /// Keeps the entry until its owner deletes it or its lease ends.
    pub(super) fn keep(mut self) {
        self.cleanup = Cleanup::Keep;
    }

    /// Returns the comparison that holds if no earlier entry is in the queue.
    fn is_first_compare(&self) -> Compare {
        let (key, end) = (self.name.prefix(), RangeEnd::for_prefix(&self.name.prefix));
        let target = CompareTarget::Create(super::responses::wire_revision(self.created) - 1);
        Compare { key, end, op: CompareOp::Greater, target }
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let delete = txn_if_created_at(&self.key, self.created, delete_op(&self.key));
        let delete_txn = Command::Txn(match self.cleanup {
            Cleanup::Keep => return,
            Cleanup::Delete => delete,
            Cleanup::DeleteUnlessFirst => Txn {
                compare: vec![self.is_first_compare()],
                success: Vec::new(),
                failure: vec![Op::Txn(Box::new(delete))],
            },
        });
        let shared = Arc::clone(&self.shared);
        runtime.spawn(async move {
            // Try only once. If the delete fails, the entry ends with its lease.
            if let Err(error) = shared.propose_internal(&delete_txn).await {
                tracing::debug!(%error, "cannot delete a queue entry; it will end with its lease");
            }
        });
    }
}

pub(super) fn delete_op(key: &Bytes) -> Op {
    Op::DeleteRange(DeleteRange { key: key.clone(), end: RangeEnd::Single, prev_kv: false })
}

/// Returns a transaction that runs `op` if the key was created at `revision`.
pub(super) fn txn_if_created_at(key: &Bytes, revision: Revision, op: Op) -> Txn {
    let target = CompareTarget::Create(super::responses::wire_revision(revision));
    let compare = Compare { key: key.clone(), end: RangeEnd::Single, op: CompareOp::Equal, target };
    Txn { compare: vec![compare], success: vec![op], failure: Vec::new() }
}

impl CallContext<'_> {
    /// Returns the lease that a request names, or grants a new one.
    pub(super) async fn lease_or_grant(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let id = super::lease::next_id(&self.shared.lease_ids);
        match self.propose(&Command::LeaseGrant { id, ttl_seconds: SESSION_TTL_SECONDS }).await? {
            KeysResult::LeaseGrant { id, .. } => Ok(id),
            other => Err(unexpected_result(&other)),
        }
    }

    /// Appends an entry to the queue, or returns the one that the lease already has.
    pub(super) async fn enqueue(
        &self,
        name: &QueueName,
        lease: i64,
        value: Bytes,
    ) -> Result<QueueEntry, Status> {
        // A proposal cannot be canceled. The task outlives this call, and drops an entry that nobody awaits.
        let (thread, head, name) = (self.thread.clone(), self.head.clone(), name.clone());
        let task = fairness::spawn(async move {
            CallContext { thread: &thread, head: &head }.propose_entry(name, lease, value).await
        });
        let mut entry = task.await.map_err(|_| STOPPED)??;
        entry.cleanup = Cleanup::Delete;
        Ok(entry)
    }

    async fn propose_entry(&self, name: QueueName, lease: i64, value: Bytes) -> Result<QueueEntry, Status> {
        let key = name.key(lease);
        let get = Op::Range(RangeQuery::point(key.clone()));
        let put = Op::Put(Put::new(key.clone(), value, lease));
        let txn = Txn { failure: vec![get], ..txn_if_created_at(&key, Revision::ZERO, put) };
        let reply = self.propose_txn(txn).await?.output;
        let existing = match reply.responses.first() {
            Some(OpResult::Range(range)) => range.kvs.first().cloned(),
            _ => None,
        };
        let created = existing.as_ref().map_or(reply.revision, |kv| kv.meta.create_revision);
        let shared = Arc::clone(&self.shared);
        let cleanup = if existing.is_some() { Cleanup::Keep } else { Cleanup::DeleteUnlessFirst };
        Ok(QueueEntry { shared, key, created, revision: reply.revision, existing, name, cleanup })
    }

    /// Waits until the entry is first in the queue. Returns the store's revision, or `None` if the entry was
    /// lost with its lease in the meantime.
    pub(super) async fn wait_until_first(
        &self,
        name: &QueueName,
        entry: &QueueEntry,
    ) -> Result<Option<Revision>, Status> {
        let mut waited = false;
        while let Some(predecessor) = self.read_range(&name.predecessor_query(entry.created)).await?.kvs.pop()
        {
            waited = true;
            let subscription = self.key_waiters.subscribe(&predecessor.key);
            loop {
                let change = subscription.next_change();
                let current = self.key_meta(&predecessor.key).await?.1;
                if current.is_none_or(|current| current.create_revision != predecessor.meta.create_revision) {
                    break;
                }
                change.await;
            }
        }
        if !waited {
            return Ok(Some(entry.revision));
        }
        self.read_index_with_retry().await?;
        let (revision, own_meta) = self.key_meta(&entry.key).await?;
        Ok(own_meta.filter(|own_meta| own_meta.create_revision == entry.created).map(|_| revision))
    }

    /// Returns the store's revision and the key's metadata, if the key exists.
    async fn key_meta(&self, key: &Bytes) -> Result<(Revision, Option<KeyMeta>), Status> {
        let query = RangeQuery { keys_only: true, ..RangeQuery::point(key.clone()) };
        let reply = self.read_range(&query).await?;
        Ok((reply.revision, reply.kvs.first().map(|kv| kv.meta)))
    }

    /// Performs a read index, retrying for as long as an election takes. Only the client's own deadline
    /// limits the wait.
    pub(super) async fn read_index_with_retry(&self) -> Result<(), Status> {
        loop {
            match self.handle().read_index().await {
                Ok(_) => return Ok(()),
                Err(
                    RequestError::NoLeader
                    | RequestError::LeaderChanged
                    | RequestError::TimedOut
                    | RequestError::Overloaded,
                ) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_match_the_format_of_etcd_clients() {
        let name = QueueName::new(b"locks/a");
        assert_eq!(name.key(0x1ff), "locks/a/1ff");
        assert_eq!(name.key(-0x10), "locks/a/-10");
        assert_eq!(
            name.all_entries_query().end,
            RangeEnd::Before("locks/a0".into()),
            "the byte after the separator"
        );
        assert_eq!(QueueName::new(b"").key(7), "/7");
    }
}
