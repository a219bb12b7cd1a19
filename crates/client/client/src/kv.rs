//! Reading and writing keys.

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::Client;
use crate::call::CallPolicy;
use crate::error::Error;
use crate::keys::Keys;
use crate::response::FromWire;

pub use crate::response::{
    CompactionResponse, DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, ResponseHeader,
};

/// The maximum size of a response. It matches the largest length that the standard gRPC clients support.
pub(crate) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The field by which the results of a range read are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// The key, in byte order.
    Key,
    /// The number of writes since the key was created.
    Version,
    /// The revision that created the key.
    CreateRevision,
    /// The revision that last modified the key.
    ModRevision,
    /// The value, in byte order.
    Value,
}

/// Options for a range read. The default is a linearizable read of all matching keys at the latest revision,
/// in key order.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct RangeOptions {
    request: pb::RangeRequest,
}

impl RangeOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the result to `keys` keys. 0 means no limit.
    pub fn limit(mut self, keys: i64) -> Self {
        self.request.limit = keys;
        self
    }

    /// Reads the state at `revision`. 0 means the latest.
    pub fn revision(mut self, revision: i64) -> Self {
        self.request.revision = revision;
        self
    }

    /// Sorts the results in ascending order.
    pub fn ascending(self, by: SortBy) -> Self {
        self.sort(by, SortOrder::Ascend)
    }

    /// Sorts the results in descending order.
    pub fn descending(self, by: SortBy) -> Self {
        self.sort(by, SortOrder::Descend)
    }

    fn sort(mut self, by: SortBy, order: SortOrder) -> Self {
        let target = match by {
            SortBy::Key => SortTarget::Key,
            SortBy::Version => SortTarget::Version,
            SortBy::CreateRevision => SortTarget::Create,
            SortBy::ModRevision => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
        };
        self.request.sort_order = order.into();
        self.request.sort_target = target.into();
        self
    }

    /// Reads the responding member's local state, which may be stale. This has lower latency and works
    /// without a quorum.
    pub fn serializable(mut self) -> Self {
        self.request.serializable = true;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Self {
        self.request.count_only = true;
        self
    }

    /// Returns only keys last modified between these revisions, inclusive. 0 leaves that side unbounded.
    pub fn mod_revisions(mut self, min: i64, max: i64) -> Self {
        self.request.min_mod_revision = min;
        self.request.max_mod_revision = max;
        self
    }

    /// Returns only keys created between these revisions, inclusive. 0 leaves that side unbounded.
    pub fn create_revisions(mut self, min: i64, max: i64) -> Self {
        self.request.min_create_revision = min;
        self.request.max_create_revision = max;
        self
    }

    pub(crate) fn request(self, keys: Keys) -> pb::RangeRequest {
        pb::RangeRequest { key: keys.key, range_end: keys.range_end, ..self.request }
    }
}

/// Options for a put.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct PutOptions {
    request: pb::PutRequest,
}

impl PutOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Attaches the key to a lease. The key is deleted when the lease expires or is revoked.
    pub fn lease(mut self, id: i64) -> Self {
        self.request.lease = id;
        self
    }

    /// Includes the previous key and value in the response.
    pub fn previous(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Keeps the current value. The key must exist, and the value passed to the put must be empty.
    pub fn keep_value(mut self) -> Self {
        self.request.ignore_value = true;
        self
    }

    /// Keeps the current lease. The key must exist.
    pub fn keep_lease(mut self) -> Self {
        self.request.ignore_lease = true;
        self
    }

    pub(crate) fn request(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
        pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_ref()),
            value: Bytes::copy_from_slice(value.as_ref()),
            ..self.request
        }
    }
}

/// Options for a delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct DeleteOptions {
    previous: bool,
}

impl DeleteOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Includes the deleted keys and values in the response.
    pub fn previous(mut self) -> Self {
        self.previous = true;
        self
    }

    pub(crate) fn request(self, keys: Keys) -> pb::DeleteRangeRequest {
        pb::DeleteRangeRequest { key: keys.key, range_end: keys.range_end, prev_kv: self.previous }
    }
}

impl Client {
    /// Returns the latest version of `key`, or `None` if it does not exist. The read is linearizable.
    ///
    /// # Errors
    /// - `KeyNotProvided`: the key is empty.
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), quorate_client::Error> {
    /// let client = quorate_client::Client::new(["127.0.0.1:2379"])?;
    /// client.put("greeting", "hello").await?;
    /// let kv = client.get("greeting").await?.expect("the key was just written");
    /// assert_eq!(kv.value, "hello");
    /// # Ok(()) }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let mut response = self.range(Keys::one(key), RangeOptions::new()).await?;
        Ok(response.kvs.pop())
    }

    /// Reads a range of keys at a single revision. The read is linearizable unless `options` makes it
    /// serializable.
    ///
    /// # Errors
    /// - `Compacted`, `FutureRevision`: the requested revision is not available; read at another one.
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use quorate_client::{Client, Keys, RangeOptions};
    ///
    /// # async fn example(client: Client) -> Result<(), quorate_client::Error> {
    /// let page = client.range(Keys::prefix("jobs/"), RangeOptions::new().limit(100)).await?;
    /// println!("read {} of {} keys", page.kvs.len(), page.count);
    /// # Ok(()) }
    /// ```
    pub async fn range(&self, keys: impl Into<Keys>, options: RangeOptions) -> Result<RangeResponse, Error> {
        let request = options.request(keys.into());
        let policy = if request.serializable { CallPolicy::LocalRead } else { CallPolicy::Read };
        unary!(self, policy, KvClient, range, request).map(FromWire::from_wire)
    }

    /// Sets `key` to `value`. The response header holds the revision of the write.
    ///
    /// When this returns `Ok`, a majority of the members has synced the write to disk. Key and value together
    /// are limited by the server's `--max-request-bytes` (1.5 MiB by default).
    ///
    /// # Errors
    /// - `KeyNotProvided`, `RequestTooLarge`: the key is empty or the request is too large; correct it.
    /// - `NoSpace`: the store is full; delete keys and compact, or raise the quota.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<PutResponse, Error> {
        self.put_with(key, value, PutOptions::new()).await
    }

    /// Like [`Client::put`], with options.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease has expired or was revoked; grant a new one.
    /// - `KeyNotFound`: the options keep the value or lease of a key that does not exist.
    /// - Otherwise the same as for [`Client::put`].
    pub async fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: PutOptions,
    ) -> Result<PutResponse, Error> {
        unary!(self, CallPolicy::Write, KvClient, put, options.request(key, value)).map(FromWire::from_wire)
    }

    /// Deletes keys atomically. The response holds the number of deleted keys.
    ///
    /// When this returns `Ok`, a majority of the members has synced the deletion to disk.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn delete(&self, keys: impl Into<Keys>) -> Result<DeleteRangeResponse, Error> {
        self.delete_with(keys, DeleteOptions::new()).await
    }

    /// Like [`Client::delete`], with options.
    ///
    /// # Errors
    /// The same as for [`Client::delete`].
    pub async fn delete_with(
        &self,
        keys: impl Into<Keys>,
        options: DeleteOptions,
    ) -> Result<DeleteRangeResponse, Error> {
        unary!(self, CallPolicy::Write, KvClient, delete_range, options.request(keys.into()))
            .map(FromWire::from_wire)
    }

    /// Discards the history before `revision`. With `physical`, the call returns only after the old revisions
    /// have been physically removed.
    ///
    /// # Errors
    /// - `Compacted`: the history is already compacted at or beyond this revision; nothing needs to be done.
    /// - `FutureRevision`: the revision does not exist yet; pass a lower one.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<CompactionResponse, Error> {
        unary!(self, CallPolicy::Write, KvClient, compact, pb::CompactionRequest { revision, physical })
            .map(FromWire::from_wire)
    }
}
