//! Transactions: a list of comparisons, and the operations to run if they all succeed or if one fails.

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::request_op::Request;
use quorate_etcd3_wire::etcdserverpb::response_op::Response;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::{Error, ErrorKind, Outcome};
use crate::keys::Keys;
use crate::kv::{
    DeleteOptions, DeleteRangeResponse, PutOptions, PutResponse, RangeOptions, RangeResponse, ResponseHeader,
};
use crate::response::FromWire;

/// A comparison operator. The key's current state is the left operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Is {
    /// The state equals the operand.
    Equal,
    /// The state is greater than the operand.
    Greater,
    /// The state is less than the operand.
    Less,
    /// The state differs from the operand.
    NotEqual,
}

/// A comparison in a transaction. For a range of keys, every key must satisfy it.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Compare(pb::Compare);

impl Compare {
    fn new(keys: Keys, is: Is, target: CompareTarget, operand: TargetUnion) -> Self {
        let result = match is {
            Is::Equal => CompareResult::Equal,
            Is::Greater => CompareResult::Greater,
            Is::Less => CompareResult::Less,
            Is::NotEqual => CompareResult::NotEqual,
        };
        Self(pb::Compare {
            result: result.into(),
            target: target.into(),
            key: keys.key,
            range_end: keys.range_end,
            target_union: Some(operand),
        })
    }

    /// Compares the value. This is never true for a key that does not exist.
    pub fn value(keys: impl Into<Keys>, is: Is, value: impl AsRef<[u8]>) -> Self {
        let value = TargetUnion::Value(Bytes::copy_from_slice(value.as_ref()));
        Self::new(keys.into(), is, CompareTarget::Value, value)
    }

    /// Compares the version: the number of writes since the key was created, or 0 if it does not exist.
    pub fn version(keys: impl Into<Keys>, is: Is, version: i64) -> Self {
        Self::new(keys.into(), is, CompareTarget::Version, TargetUnion::Version(version))
    }

    /// Compares the revision that created the key, which is 0 if it does not exist.
    pub fn create_revision(keys: impl Into<Keys>, is: Is, revision: i64) -> Self {
        Self::new(keys.into(), is, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision that last modified the key, which is 0 if it does not exist.
    pub fn mod_revision(keys: impl Into<Keys>, is: Is, revision: i64) -> Self {
        Self::new(keys.into(), is, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the key's lease ID, which is 0 if it has no lease or does not exist.
    pub fn lease(keys: impl Into<Keys>, is: Is, id: i64) -> Self {
        Self::new(keys.into(), is, CompareTarget::Lease, TargetUnion::Lease(id))
    }
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Op(pb::RequestOp);

impl Op {
    fn new(request: Request) -> Self {
        Self(pb::RequestOp { request: Some(request) })
    }

    /// Reads a key or a range of keys.
    pub fn get(keys: impl Into<Keys>) -> Self {
        Self::get_with(keys, RangeOptions::new())
    }

    /// Reads a key or a range of keys, with options.
    pub fn get_with(keys: impl Into<Keys>, options: RangeOptions) -> Self {
        Self::new(Request::RequestRange(options.request(keys.into())))
    }

    /// Sets `key` to `value`.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Self::put_with(key, value, PutOptions::new())
    }

    /// Sets `key` to `value`, with options.
    pub fn put_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: PutOptions) -> Self {
        Self::new(Request::RequestPut(options.request(key, value)))
    }

    /// Deletes a key or a range of keys.
    pub fn delete(keys: impl Into<Keys>) -> Self {
        Self::delete_with(keys, DeleteOptions::new())
    }

    /// Deletes a key or a range of keys, with options.
    pub fn delete_with(keys: impl Into<Keys>, options: DeleteOptions) -> Self {
        Self::new(Request::RequestDeleteRange(options.request(keys.into())))
    }

    /// Runs a nested transaction.
    pub fn txn(txn: Txn) -> Self {
        Self::new(Request::RequestTxn(txn.request))
    }
}

/// A builder for a transaction.
///
/// ```no_run
/// use quorate_client::{Client, Compare, Is, Op, Txn};
///
/// # async fn example(client: Client) -> Result<(), quorate_client::Error> {
/// // Claim the name only if the key does not exist.
/// let txn = Txn::new()
///     .when([Compare::create_revision("name", Is::Equal, 0)])
///     .and_then([Op::put("name", "me")])
///     .or_else([Op::get("name")]);
/// let response = client.txn(txn).await?;
/// println!("claimed: {}", response.succeeded);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct Txn {
    request: pb::TxnRequest,
}

impl Txn {
    /// Returns an empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds comparisons, which must all succeed. A transaction without comparisons always succeeds.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.request.compare.extend(compares.into_iter().map(|compare| compare.0));
        self
    }

    /// Adds operations to run if all comparisons succeed.
    pub fn and_then(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.request.success.extend(ops.into_iter().map(|op| op.0));
        self
    }

    /// Adds operations to run if any comparison fails.
    pub fn or_else(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.request.failure.extend(ops.into_iter().map(|op| op.0));
        self
    }
}

/// The response to one operation.
#[derive(Clone, Debug, PartialEq)]
pub enum OpResponse {
    /// The response to a read.
    Get(RangeResponse),
    /// The response to a put.
    Put(PutResponse),
    /// The response to a delete.
    Delete(DeleteRangeResponse),
    /// The response to a nested transaction.
    Txn(TxnResponse),
}

/// The response to a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnResponse {
    /// The response header, which holds the store's revision after the transaction.
    pub header: Option<ResponseHeader>,
    /// Whether all comparisons succeeded.
    pub succeeded: bool,
    /// One response per operation of the executed branch, in order.
    pub responses: Vec<OpResponse>,
}

impl TxnResponse {
    fn try_from_wire(reply: pb::TxnResponse) -> Result<Self, Error> {
        let read = |op: pb::ResponseOp| match op.response {
            Some(Response::ResponseRange(reply)) => Ok(OpResponse::Get(FromWire::from_wire(reply))),
            Some(Response::ResponsePut(reply)) => Ok(OpResponse::Put(FromWire::from_wire(reply))),
            Some(Response::ResponseDeleteRange(reply)) => Ok(OpResponse::Delete(FromWire::from_wire(reply))),
            Some(Response::ResponseTxn(reply)) => Self::try_from_wire(reply).map(OpResponse::Txn),
            None => {
                Err(Error::new(ErrorKind::Other, "the server returned an empty response for an operation")
                    .with_outcome(Outcome::Unknown))
            }
        };
        let responses = reply.responses.into_iter().map(read).collect::<Result<_, _>>()?;
        Ok(Self { header: FromWire::from_wire(reply.header), succeeded: reply.succeeded, responses })
    }
}

fn is_read_only(request: &pb::TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(inner)) => is_read_only(inner),
        _ => false,
    })
}

impl Client {
    /// Executes a transaction atomically. A failed comparison is not an error; see
    /// [`TxnResponse::succeeded`].
    ///
    /// When this returns `Ok`, a majority of the members has synced any writes to disk. A read-only
    /// transaction is retried like a read if a member fails.
    ///
    /// # Errors
    /// - `TooManyOperations`, `DuplicateKey`, `RequestTooLarge`: the transaction is invalid or too large;
    ///   change it.
    /// - `NoSpace`: the store is full; delete keys and compact, or raise the quota.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let policy = if is_read_only(&txn.request) { CallPolicy::Read } else { CallPolicy::Write };
        self.txn_with_policy(txn, policy).await
    }

    /// Executes a transaction that the caller knows to be idempotent. If a member fails, the transaction is
    /// sent to the next one, even though the first may have executed it.
    ///
    /// # Errors
    /// The same as for [`Client::txn`], except that it is always safe to retry.
    pub async fn txn_repeatable(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.txn_with_policy(txn, CallPolicy::IdempotentWrite).await
    }

    /// Executes a transaction with the retry policy chosen by the caller.
    pub(crate) async fn txn_with_policy(&self, txn: Txn, policy: CallPolicy) -> Result<TxnResponse, Error> {
        TxnResponse::try_from_wire(unary!(self, policy, KvClient, txn, txn.request)?)
    }
}
