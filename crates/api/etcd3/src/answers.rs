//! From what the model answers to the bytes that clients get.
//!
//! Invariants: the length of a range's answer is known before its values are read, so that its values can follow piece
//! by piece; a value is read at the moment it is needed and let go once the connection has taken it.

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use quorate_etcd3_wire::{etcdserverpb as pb, mvccpb};
use quorate_ids::Revision;
use quorate_member::MemberHandle;
use quorate_models::keys::{
    DeleteResult, KeyMeta, KeyValue, KeysError, OpResult, PutResult, RangeResult, TxnResult, Value, unreadable_error,
    value_in,
};
use quorate_store::Pin;

use super::errors::Status;

/// A revision as messages carry it.
#[must_use]
pub fn signed(revision: Revision) -> i64 {
    i64::try_from(revision.0).unwrap_or(i64::MAX)
}

/// Reads a value, wherever it lies.
pub async fn value(handle: &MemberHandle, value: Value) -> Result<Bytes, KeysError> {
    match value {
        Value::Inline(bytes) => Ok(bytes),
        Value::Absent => Ok(Bytes::new()),
        Value::Stored(at) => value_in(&handle.load(at).await.map_err(unreadable_error)?),
    }
}

/// A version as a message.
pub async fn key_value(handle: &MemberHandle, kv: KeyValue) -> Result<mvccpb::KeyValue, Status> {
    Ok(mvccpb::KeyValue {
        value: value(handle, kv.value).await?,
        create_revision: signed(kv.meta.create_revision),
        mod_revision: signed(kv.meta.mod_revision),
        version: i64::try_from(kv.meta.version).unwrap_or(i64::MAX),
        lease: kv.meta.lease,
        key: kv.key,
    })
}

async fn key_values(handle: &MemberHandle, kvs: Vec<KeyValue>) -> Result<Vec<mvccpb::KeyValue>, Status> {
    let mut out = Vec::with_capacity(kvs.len());
    for kv in kvs {
        out.push(key_value(handle, kv).await?);
    }
    Ok(out)
}

pub async fn put(
    handle: &MemberHandle,
    header: Option<pb::ResponseHeader>,
    reply: PutResult,
) -> Result<pb::PutResponse, Status> {
    let prev_kv = match reply.previous {
        Some(kv) => Some(key_value(handle, kv).await?),
        None => None,
    };
    Ok(pb::PutResponse { header, prev_kv })
}

pub async fn delete_range(
    handle: &MemberHandle,
    header: Option<pb::ResponseHeader>,
    reply: DeleteResult,
) -> Result<pb::DeleteRangeResponse, Status> {
    let prev_kvs = key_values(handle, reply.previous).await?;
    Ok(pb::DeleteRangeResponse {
        header,
        deleted: i64::try_from(reply.deleted).unwrap_or(i64::MAX),
        prev_kvs,
    })
}

pub async fn range(
    handle: &MemberHandle,
    header: Option<pb::ResponseHeader>,
    reply: RangeResult,
) -> Result<pb::RangeResponse, Status> {
    let kvs = key_values(handle, reply.kvs).await?;
    Ok(pb::RangeResponse {
        header,
        kvs,
        more: reply.more,
        count: i64::try_from(reply.count).unwrap_or(i64::MAX),
    })
}

/// The answers of a transaction's operations have headers that hold nothing but a revision.
pub async fn txn(
    handle: &MemberHandle,
    header: Option<pb::ResponseHeader>,
    reply: TxnResult,
) -> Result<pb::TxnResponse, Status> {
    use pb::response_op::Response;
    let mut responses = Vec::with_capacity(reply.responses.len());
    for op in reply.responses {
        let header = |revision| Some(pb::ResponseHeader { revision: signed(revision), ..Default::default() });
        let response = match op {
            OpResult::Range(reply) => {
                Response::ResponseRange(range(handle, header(reply.revision), reply).await?)
            }
            OpResult::Put(reply) => Response::ResponsePut(put(handle, header(reply.revision), reply).await?),
            OpResult::DeleteRange(reply) => {
                Response::ResponseDeleteRange(delete_range(handle, header(reply.revision), reply).await?)
            }
            // That of a nested transaction is there and tells nothing.
            OpResult::Txn(reply) => {
                let header = Some(pb::ResponseHeader::default());
                Response::ResponseTxn(Box::pin(txn(handle, header, reply)).await?)
            }
        };
        responses.push(pb::ResponseOp { response: Some(response) });
    }
    Ok(pb::TxnResponse { header, succeeded: reply.succeeded, responses })
}

/// Bytes that a version's key and value take in an answer, about.
fn kv_bytes(kv: &KeyValue) -> usize {
    const META_BYTES: usize = 64;
    kv.key.len() + value_len(kv).unwrap_or(0) + META_BYTES
}

/// Bytes that the values in a put's answer take.
#[must_use]
pub fn put_bytes(reply: &PutResult) -> usize {
    reply.previous.as_ref().map_or(0, kv_bytes)
}

/// Bytes that the values in a delete's answer take.
#[must_use]
pub fn delete_bytes(reply: &DeleteResult) -> usize {
    reply.previous.iter().map(kv_bytes).sum()
}

/// Bytes that the values in a transaction's answer take.
#[must_use]
pub fn txn_bytes(reply: &TxnResult) -> usize {
    let of_op = |op: &OpResult| match op {
        OpResult::Range(reply) => reply.kvs.iter().map(kv_bytes).sum(),
        OpResult::Put(reply) => put_bytes(reply),
        OpResult::DeleteRange(reply) => delete_bytes(reply),
        OpResult::Txn(reply) => txn_bytes(reply),
    };
    reply.responses.iter().map(of_op).sum()
}

/// Ranges that a transaction read.
#[must_use]
pub fn ranges_in(reply: &TxnResult) -> u64 {
    let of_op = |op: &OpResult| match op {
        OpResult::Range(_) => 1,
        OpResult::Txn(reply) => ranges_in(reply),
        OpResult::Put(_) | OpResult::DeleteRange(_) => 0,
    };
    reply.responses.iter().map(of_op).sum()
}

mod tag {
    pub const RANGE_HEADER: u32 = 1;
    pub const RANGE_KVS: u32 = 2;
    pub const RANGE_MORE: u32 = 3;
    pub const RANGE_COUNT: u32 = 4;
    pub const KV_KEY: u32 = 1;
    pub const KV_CREATE: u32 = 2;
    pub const KV_MOD: u32 = 3;
    pub const KV_VERSION: u32 = 4;
    pub const KV_VALUE: u32 = 5;
    pub const KV_LEASE: u32 = 6;
}

/// All of these tags take one byte.
const TAG_BYTES: usize = 1;

fn number_len(number: u64) -> usize {
    if number == 0 { 0 } else { TAG_BYTES + encoded_len_varint(number) }
}

fn bytes_len(len: usize) -> usize {
    if len == 0 { 0 } else { TAG_BYTES + encoded_len_varint(len as u64) + len }
}

pub fn put_number(out: &mut impl BufMut, tag: u32, number: u64) {
    if number != 0 {
        encode_key(tag, WireType::Varint, out);
        encode_varint(number, out);
    }
}

pub fn put_len(out: &mut impl BufMut, tag: u32, len: usize) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

/// What a value takes, known without reading it.
#[must_use]
pub fn value_len(kv: &KeyValue) -> Option<usize> {
    match &kv.value {
        Value::Inline(value) => Some(value.len()),
        Value::Absent => Some(0),
        // In a body it stands behind the key and its length.
        Value::Stored(at) => {
            (at.len as usize).checked_sub(encoded_len_varint(kv.key.len() as u64) + kv.key.len())
        }
    }
}

/// A version's length as a message.
#[must_use]
pub fn key_value_len(kv: &KeyValue, value_len: usize) -> usize {
    version_len(kv.key.len(), &kv.meta, value_len)
}

/// The same where key and value are not at hand.
#[must_use]
pub fn version_len(key_len: usize, meta: &KeyMeta, value_len: usize) -> usize {
    bytes_len(key_len)
        + number_len(meta.create_revision.0)
        + number_len(meta.mod_revision.0)
        + number_len(meta.version)
        + bytes_len(value_len)
        + number_len(meta.lease as u64)
}

/// Writes a version whose value is at hand.
pub fn put_key_value(out: &mut impl BufMut, kv: &KeyValue, value: &[u8]) {
    if !kv.key.is_empty() {
        put_len(out, tag::KV_KEY, kv.key.len());
        out.put_slice(&kv.key);
    }
    put_number(out, tag::KV_CREATE, kv.meta.create_revision.0);
    put_number(out, tag::KV_MOD, kv.meta.mod_revision.0);
    put_number(out, tag::KV_VERSION, kv.meta.version);
    if !value.is_empty() {
        put_len(out, tag::KV_VALUE, value.len());
        out.put_slice(value);
    }
    put_number(out, tag::KV_LEASE, kv.meta.lease as u64);
}

/// A range's answer, of which the values may not be read yet.
pub struct RangeAnswer {
    /// Until it is written.
    header: Option<pb::ResponseHeader>,
    kvs: std::vec::IntoIter<KeyValue>,
    more: bool,
    count: u64,
    len: usize,
    /// Keeps what the values' locations name.
    _pin: Pin,
}

impl RangeAnswer {
    /// `pin` is older than the read.
    pub fn new(header: pb::ResponseHeader, reply: RangeResult, pin: Pin) -> Result<Self, Status> {
        let RangeResult { kvs, more, count, .. } = reply;
        let header_len = header.encoded_len();
        let mut len = TAG_BYTES + encoded_len_varint(header_len as u64) + header_len;
        len += number_len(more.into()) + number_len(count);
        for kv in &kvs {
            let value_len = value_len(kv).ok_or_else(|| unreadable_error("a record is shorter than its key"))?;
            let kv_len = key_value_len(kv, value_len);
            len += TAG_BYTES + encoded_len_varint(kv_len as u64) + kv_len;
        }
        Ok(Self { header: Some(header), kvs: kvs.into_iter(), more, count, len, _pin: pin })
    }

    /// The message's length in bytes.
    #[must_use]
    pub fn message_bytes(&self) -> usize {
        self.len
    }

    /// Writes on until `out` has `bytes` or more, or the message is whole; whether there is more to write. A value
    /// that is not at hand is read.
    pub async fn write(&mut self, handle: &MemberHandle, out: &mut Vec<u8>, bytes: usize) -> Result<bool, Status> {
        if let Some(header) = self.header.take() {
            put_len(out, tag::RANGE_HEADER, header.encoded_len());
            header.encode_raw(out);
        }
        while out.len() < bytes {
            let Some(mut kv) = self.kvs.next() else {
                put_number(out, tag::RANGE_MORE, self.more.into());
                put_number(out, tag::RANGE_COUNT, self.count);
                return Ok(false);
            };
            let value_len = value_len(&kv).expect("it had one when the length was told");
            let value = value(handle, std::mem::replace(&mut kv.value, Value::Absent)).await?;
            if value.len() != value_len {
                let reason = format!("a value has {} bytes where {value_len} were expected", value.len());
                return Err(KeysError::Unreadable { reason }.into());
            }
            put_len(out, tag::RANGE_KVS, key_value_len(&kv, value_len));
            put_key_value(out, &kv, &value);
        }
        Ok(true)
    }
}
