//! Storage in a Quorate cluster, or in any other cluster that implements the etcd v3 API.
//!
//! A commit is a single request: the cluster evaluates the conditions in the same transaction that applies
//! the writes.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{
    Client, Compare, ErrorKind, Is as Comparison, KeyValue, Keys, LeaseLost, Op, OpResponse, PutOptions,
    RangeOptions, StatusResponse, Txn, TxnResponse,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::atomic::{
    AtomicStorage, Commit, CommitOutcome, Condition, Entry, Is, KeySnapshot, LeaseGuard, LeaseStorage, Page,
    StorageFuture, Write,
};
use crate::error::StorageError;
use crate::limits::Limits;
use crate::lock::{FencingToken, LockLost};

/// The number of keys per request of a prefix scan.
const SCAN_PAGE_KEYS: i64 = 1000;
/// The maximum number of attempts of a scan. A scan restarts if its revision is compacted.
const SCAN_ATTEMPTS_MAX: u32 = 5;

/// The result of probing one endpoint.
#[derive(Debug)]
pub struct Probe {
    /// The endpoint that was probed.
    pub endpoint: String,
    /// The member's status, or the error from requesting it.
    pub status: Result<StatusResponse, quorate_client::Error>,
}

impl Probe {
    /// Returns whether the member responded and has a leader.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.leader != 0)
    }
}

/// The back end that stores data in a cluster. Clones share their connections and endpoints.
#[derive(Clone, Debug)]
pub struct Cluster {
    client: Client,
    limits: Limits,
}

impl Cluster {
    /// Creates a storage that uses `client`, with its timeouts, endpoints and TLS settings.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client, limits: Limits::default() }
    }

    /// Like [`Cluster::new`], with the limits that the cluster's servers are configured with.
    #[must_use]
    pub fn with_limits(client: Client, limits: Limits) -> Self {
        Self { client, limits }
    }

    /// Returns the underlying client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Replaces the endpoints for all users of this storage, even while requests are in flight. The endpoints
    /// must belong to the same cluster; to move to another cluster, see [`crate::Switch`].
    ///
    /// # Errors
    /// - `Rejected`: the list is empty or contains an invalid endpoint. The endpoints are unchanged; correct
    ///   the list.
    pub fn set_endpoints(
        &self,
        endpoints: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(), StorageError> {
        self.client.set_endpoints(endpoints).map_err(|source| StorageError::Rejected { source })
    }

    /// Requests the status of all endpoints concurrently. This takes as long as the slowest endpoint, up to
    /// the client's request timeout.
    pub async fn probe(&self) -> Vec<Probe> {
        let mut probes = self.start_probes().join_all().await;
        let order = self.client.endpoints();
        probes.sort_by_key(|probe| order.iter().position(|endpoint| *endpoint == probe.endpoint));
        probes
    }

    /// Probes all endpoints concurrently, and returns as soon as one is healthy.
    ///
    /// # Errors
    /// Returns the results of all probes if no endpoint is healthy. It is safe to retry.
    pub async fn wait_healthy(&self) -> Result<(), Vec<Probe>> {
        let mut pending = self.start_probes();
        let mut unhealthy = Vec::new();
        while let Some(Ok(probe)) = pending.join_next().await {
            if probe.is_healthy() {
                return Ok(());
            }
            unhealthy.push(probe);
        }
        Err(unhealthy)
    }

    fn start_probes(&self) -> JoinSet<Probe> {
        let mut pending = JoinSet::new();
        for endpoint in self.client.endpoints() {
            let client = self.client.clone();
            pending.spawn(async move {
                let status = client.status(&endpoint).await;
                Probe { endpoint, status }
            });
        }
        pending
    }

    async fn read_page(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: i64,
        revision: i64,
    ) -> Result<Page, StorageError> {
        let keys = match after.filter(|after| *after >= prefix) {
            // The immediate successor of a key is that key followed by a zero byte.
            Some(after) => Keys::prefix_from(prefix, [after, b"\0"].concat()),
            None => Keys::prefix(prefix),
        };
        let options = RangeOptions::new().limit(limit).revision(revision);
        let reply = self.client.range(keys, options).await?;
        let revision = reply.header.map_or(0, |header| header.revision);
        Ok(Page { revision, more: reply.more, entries: reply.kvs.into_iter().map(entry).collect() })
    }

    /// Reads all pages at the revision of the first one.
    async fn scan_once(&self, prefix: &[u8]) -> Result<Vec<Entry>, StorageError> {
        let mut page = self.read_page(prefix, None, SCAN_PAGE_KEYS, 0).await?;
        let revision = page.revision;
        let mut entries = std::mem::take(&mut page.entries);
        while page.more {
            let last = entries.last().map(|entry| entry.key.clone());
            page = self.read_page(prefix, last.as_deref(), SCAN_PAGE_KEYS, revision).await?;
            entries.append(&mut page.entries);
        }
        Ok(entries)
    }
}

fn entry(KeyValue { key, value, create_revision, mod_revision, lease, .. }: KeyValue) -> Entry {
    Entry { key, value, create_revision, mod_revision, lease }
}

fn compare(condition: &Condition) -> Compare {
    let key = &condition.key;
    match &condition.is {
        Is::Absent => Compare::create_revision(key, Comparison::Equal, 0),
        Is::Present => Compare::create_revision(key, Comparison::Greater, 0),
        Is::Value(value) => Compare::value(key, Comparison::Equal, value),
        Is::ModRevision(revision) => Compare::mod_revision(key, Comparison::Equal, *revision),
        Is::CreateRevision(revision) => Compare::create_revision(key, Comparison::Equal, *revision),
    }
}

fn op(write: &Write) -> Op {
    match write {
        Write::Put { key, value, lease } => Op::put_with(key, value, PutOptions::new().lease(*lease)),
        Write::Delete { key } => Op::delete(key),
    }
}

fn reading(revision: i64, responses: Vec<OpResponse>, keys: usize) -> Result<KeySnapshot, StorageError> {
    let mut entries = Vec::with_capacity(keys);
    for response in responses.into_iter().take(keys) {
        match response {
            OpResponse::Get(mut reply) => entries.push(reply.kvs.pop().map(entry)),
            _ => {
                return Err(StorageError::InvalidResponse("a read operation has a response of another type"));
            }
        }
    }
    if entries.len() < keys {
        return Err(StorageError::InvalidResponse("a read operation has no response"));
    }
    Ok(KeySnapshot { revision, entries, source: 0 })
}

fn to_commit_result(commit: &Commit, reply: TxnResponse) -> Result<CommitOutcome, StorageError> {
    let revision = reply.header.map_or(0, |header| header.revision);
    if reply.succeeded {
        let deleted = reply.responses.iter().map(|response| match response {
            OpResponse::Delete(reply) => usize::try_from(reply.deleted).unwrap_or(0),
            _ => 0,
        });
        return Ok(CommitOutcome::Applied { revision, deleted: deleted.sum() });
    }
    let (conditions, tokens) = (commit.conditions.len(), commit.tokens.len());
    let mut all = reading(revision, reply.responses, conditions + tokens)?;
    let locks = all.entries.split_off(conditions);
    let are_locks_held =
        commit.tokens.iter().zip(&locks).all(|(token, entry)| {
            entry.as_ref().is_some_and(|entry| entry.create_revision == token.revision)
        });
    Ok(CommitOutcome::Conflict { reading: all, are_locks_held })
}

/// Converts the error of a failed commit, adding the lease ID or request size where relevant.
fn commit_error(commit: &Commit, limits: Limits, error: quorate_client::Error) -> StorageError {
    let lease = commit.writes.iter().find_map(|write| match write {
        Write::Put { lease, .. } if *lease != 0 => Some(*lease),
        _ => None,
    });
    match (error.kind(), lease) {
        (ErrorKind::LeaseNotFound, Some(lease)) => StorageError::NoLease { lease },
        (ErrorKind::RequestTooLarge, _) => {
            StorageError::TooLarge { bytes: commit.size_bytes(), max: limits.request_bytes_max }
        }
        _ => error.into(),
    }
}

impl AtomicStorage for Cluster {
    fn read<'a>(&'a self, keys: &'a [Bytes]) -> StorageFuture<'a, KeySnapshot> {
        Box::pin(async move {
            self.limits.check_keys(keys.iter().map(|key| &key[..]))?;
            let txn = Txn::new().and_then(keys.iter().map(Op::get));
            let reply = self.client.txn(txn).await?;
            reading(reply.header.map_or(0, |header| header.revision), reply.responses, keys.len())
        })
    }

    fn page<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
        limit: usize,
    ) -> StorageFuture<'a, Page> {
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        Box::pin(self.read_page(prefix, after, limit, 0))
    }

    fn get_prefix<'a>(&'a self, prefix: &'a [u8]) -> StorageFuture<'a, Vec<Entry>> {
        Box::pin(async move {
            for _ in 1..SCAN_ATTEMPTS_MAX {
                match self.scan_once(prefix).await {
                    Err(StorageError::Rejected { source }) if source.kind() == ErrorKind::Compacted => {}
                    result => return result,
                }
            }
            self.scan_once(prefix).await
        })
    }

    fn commit(&self, commit: Commit) -> StorageFuture<'_, CommitOutcome> {
        Box::pin(async move {
            self.limits.check(&commit)?;
            let token_compare = |token: &FencingToken| {
                Compare::create_revision(&token.key, Comparison::Equal, token.revision)
            };
            let txn = Txn::new()
                .when(commit.conditions.iter().map(compare))
                .when(commit.tokens.iter().map(token_compare))
                .and_then(commit.writes.iter().map(op))
                .or_else(commit.conditions.iter().map(|condition| Op::get(&condition.key)))
                .or_else(commit.tokens.iter().map(|token| Op::get(&token.key)));
            let result = match commit.repeatable {
                true => self.client.txn_repeatable(txn).await,
                false => self.client.txn(txn).await,
            };
            to_commit_result(&commit, result.map_err(|error| commit_error(&commit, self.limits, error))?)
        })
    }
}

impl LeaseStorage for Cluster {
    fn grant_lease(&self, ttl_seconds: u32) -> StorageFuture<'_, i64> {
        Box::pin(async move { Ok(self.client.lease_grant(i64::from(ttl_seconds)).await?.id) })
    }

    fn keep_lease_alive(&self, lease: i64) -> StorageFuture<'_, LeaseGuard> {
        Box::pin(async move {
            let alive = match self.client.lease_keep_alive(lease).await {
                Err(error) if error.kind() == ErrorKind::LeaseNotFound => {
                    return Err(StorageError::NoLease { lease });
                }
                result => result?,
            };
            let (sender, lost) = watch::channel(None);
            let task = tokio::spawn(async move {
                let reason = match alive.lost().await {
                    LeaseLost::Gone => LockLost::LeaseEnded,
                    LeaseLost::NotRenewed => LockLost::NotRenewed,
                };
                sender.send_replace(Some(reason));
            });
            Ok(LeaseGuard::new(lost, task.abort_handle()))
        })
    }

    fn revoke_lease(&self, lease: i64) -> StorageFuture<'_, ()> {
        Box::pin(async move {
            match self.client.lease_revoke(lease).await {
                Err(error) if error.kind() != ErrorKind::LeaseNotFound => Err(error.into()),
                _ => Ok(()),
            }
        })
    }

    fn lease_seconds_left(&self, lease: i64) -> StorageFuture<'_, Option<i64>> {
        Box::pin(async move {
            let remaining = self.client.lease_time_to_live(lease, false).await?;
            Ok(remaining.map(|remaining| remaining.remaining_seconds))
        })
    }

    fn wait_gone<'a>(&'a self, key: &'a [u8], create_revision: i64) -> StorageFuture<'a, ()> {
        /// The pause between attempts to watch while the cluster is unavailable.
        const RETRY_INTERVAL: Duration = Duration::from_millis(200);
        Box::pin(async move {
            loop {
                match self.client.wait_gone(key, create_revision).await.map_err(StorageError::from) {
                    Err(StorageError::Unavailable { .. } | StorageError::OutcomeUnknown { .. }) => {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    result => return result,
                }
            }
        })
    }
}
