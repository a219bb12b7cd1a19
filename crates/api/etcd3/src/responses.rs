//! Converts the model's results to protobuf responses.
//!
//! Invariants:
//!
//! - The length of a range response is known before its values are read, so the values can be streamed in
//!   chunks.
//! - A value is read only when it is needed, and released once the connection has consumed it.

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use quorate_etcd3_wire::{etcdserverpb as pb, mvccpb};
use quorate_ids::Revision;
use quorate_member::MemberHandle;
use quorate_models::keys::{
    DeleteResult, KeyMeta, KeyValue, KeysError, KeysResult, OpResult, PutResult, RANGE_SLICE_KEYS,
    RangeResult, TxnResult, Value, unreadable_error, value_in,
};
use quorate_net::listener::MemoryReservation;
use quorate_store::Pin;

use super::errors::Status;

/// Converts a revision to the signed form used in messages.
#[must_use]
pub fn wire_revision(revision: Revision) -> i64 {
    i64::try_from(revision.0).unwrap_or(i64::MAX)
}

/// Returns a value, loading it from disk if necessary.
pub async fn value(handle: &MemberHandle, value: Value) -> Result<Bytes, KeysError> {
    match value {
        Value::Inline(bytes) => Ok(bytes),
        Value::Absent => Ok(Bytes::new()),
        Value::Stored(location) => value_in(&handle.load(location).await.map_err(unreadable_error)?),
    }
}

/// Converts a key version to its message.
pub async fn key_value(handle: &MemberHandle, kv: KeyValue) -> Result<mvccpb::KeyValue, Status> {
    Ok(mvccpb::KeyValue {
        value: value(handle, kv.value).await?,
        create_revision: wire_revision(kv.meta.create_revision),
        mod_revision: wire_revision(kv.meta.mod_revision),
        version: i64::try_from(kv.meta.version).unwrap_or(i64::MAX),
        lease: kv.meta.lease,
        key: kv.key,
    })
}

async fn key_values(handle: &MemberHandle, kvs: Vec<KeyValue>) -> Result<Vec<mvccpb::KeyValue>, Status> {
    let mut out = Vec::with_capacity(kvs.len());
    for kv in kvs {
        out.push(key_value(handle, kv).await?);
        if out.len().is_multiple_of(RANGE_SLICE_KEYS) {
            tokio::task::yield_now().await;
        }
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

/// Builds a transaction response. The responses of its operations have headers with only a revision.
pub async fn txn(
    handle: &MemberHandle,
    header: Option<pb::ResponseHeader>,
    reply: TxnResult,
) -> Result<pb::TxnResponse, Status> {
    use pb::response_op::Response;
    let mut responses = Vec::with_capacity(reply.responses.len());
    for op in reply.responses {
        let header =
            |revision| Some(pb::ResponseHeader { revision: wire_revision(revision), ..Default::default() });
        let response = match op {
            OpResult::Range(reply) => {
                Response::ResponseRange(range(handle, header(reply.revision), reply).await?)
            }
            OpResult::Put(reply) => Response::ResponsePut(put(handle, header(reply.revision), reply).await?),
            OpResult::DeleteRange(reply) => {
                Response::ResponseDeleteRange(delete_range(handle, header(reply.revision), reply).await?)
            }
            // A nested transaction's header is present but empty.
            OpResult::Txn(reply) => {
                let header = Some(pb::ResponseHeader::default());
                Response::ResponseTxn(Box::pin(txn(handle, header, reply)).await?)
            }
        };
        responses.push(pb::ResponseOp { response: Some(response) });
    }
    Ok(pb::TxnResponse { header, succeeded: reply.succeeded, responses })
}

/// Returns the approximate size of a key version in a response.
pub(crate) fn kv_bytes(kv: &KeyValue) -> usize {
    const META_BYTES: usize = 64;
    kv.key.len() + value_len(kv).unwrap_or(0) + META_BYTES
}

/// Returns the approximate size of the values in a put response.
#[must_use]
pub fn put_bytes(reply: &PutResult) -> usize {
    reply.previous.as_ref().map_or(0, kv_bytes)
}

/// Returns the approximate size of the values in a delete response.
#[must_use]
pub fn delete_bytes(reply: &DeleteResult) -> usize {
    reply.previous.iter().map(kv_bytes).sum()
}

/// Returns the approximate size of the values in a transaction response.
#[must_use]
pub fn txn_bytes(reply: &TxnResult) -> usize {
    let per_op = |op: &OpResult| match op {
        OpResult::Range(reply) => reply.kvs.iter().map(kv_bytes).sum(),
        OpResult::Put(reply) => put_bytes(reply),
        OpResult::DeleteRange(reply) => delete_bytes(reply),
        OpResult::Txn(reply) => txn_bytes(reply),
    };
    reply.responses.iter().map(per_op).sum()
}

/// Returns the approximate size of the values in the response to a command.
pub(crate) fn result_bytes(reply: &KeysResult) -> usize {
    match reply {
        KeysResult::Put(reply) => put_bytes(reply),
        KeysResult::DeleteRange(reply) => delete_bytes(reply),
        KeysResult::Txn(reply) => txn_bytes(reply),
        _ => 0,
    }
}

/// Returns the number of range operations that a transaction executed.
#[must_use]
pub fn count_ranges(reply: &TxnResult) -> u64 {
    let per_op = |op: &OpResult| match op {
        OpResult::Range(_) => 1,
        OpResult::Txn(reply) => count_ranges(reply),
        OpResult::Put(_) | OpResult::DeleteRange(_) => 0,
    };
    reply.responses.iter().map(per_op).sum()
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

/// The encoded size of each of these tags.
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

/// Returns the length of a value without reading it.
#[must_use]
pub fn value_len(kv: &KeyValue) -> Option<usize> {
    match &kv.value {
        Value::Inline(value) => Some(value.len()),
        Value::Absent => Some(0),
        // In a stored body, the value follows the key's length and the key.
        Value::Stored(location) => {
            (location.len as usize).checked_sub(encoded_len_varint(kv.key.len() as u64) + kv.key.len())
        }
    }
}

/// Returns the encoded length of a key version's message.
#[must_use]
pub fn key_value_len(kv: &KeyValue, value_len: usize) -> usize {
    version_len(kv.key.len(), &kv.meta, value_len)
}

/// Returns the same length as [`key_value_len`], from the lengths of the key and value alone.
#[must_use]
pub fn version_len(key_len: usize, meta: &KeyMeta, value_len: usize) -> usize {
    bytes_len(key_len)
        + number_len(meta.create_revision.0)
        + number_len(meta.mod_revision.0)
        + number_len(meta.version)
        + bytes_len(value_len)
        + number_len(meta.lease as u64)
}

/// Encodes a key version whose value is in memory.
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

/// A range response whose values are loaded as it is encoded.
pub struct RangeResponseEncoder {
    /// The header, until it has been written.
    header: Option<pb::ResponseHeader>,
    kvs: std::vec::IntoIter<KeyValue>,
    more: bool,
    count: u64,
    len: usize,
    /// Keeps the stored values from being reclaimed.
    _pin: Pin,
    reservation: Option<MemoryReservation>,
}

impl RangeResponseEncoder {
    /// Creates the response. `pin` must have been taken before the range was read. It is held until the
    /// response is dropped, and `reservation` passes to [`Self::last_chunk`].
    pub fn new(
        header: pb::ResponseHeader,
        reply: RangeResult,
        pin: Pin,
        reservation: Option<MemoryReservation>,
    ) -> Result<Self, Status> {
        let RangeResult { kvs, more, count, .. } = reply;
        let header_len = header.encoded_len();
        let mut len = TAG_BYTES + encoded_len_varint(header_len as u64) + header_len;
        len += number_len(more.into()) + number_len(count);
        for kv in &kvs {
            let value_len =
                value_len(kv).ok_or_else(|| unreadable_error("a record is shorter than its key"))?;
            let kv_len = key_value_len(kv, value_len);
            len += TAG_BYTES + encoded_len_varint(kv_len as u64) + kv_len;
        }
        Ok(Self { header: Some(header), kvs: kvs.into_iter(), more, count, len, _pin: pin, reservation })
    }

    /// Returns the last chunk of the message, which holds the reservation until the connection has consumed it.
    #[must_use]
    pub fn last_chunk(&mut self, chunk: Vec<u8>) -> Bytes {
        match self.reservation.take() {
            Some(reservation) => reservation.attach_to_last(chunk.into()),
            None => chunk.into(),
        }
    }

    /// Returns the length of the encoded message in bytes.
    #[must_use]
    pub fn message_bytes(&self) -> usize {
        self.len
    }

    /// Continues encoding until `out` has at least `bytes` bytes or the message is complete, loading values
    /// as needed. Returns whether more remains.
    pub async fn write(
        &mut self,
        handle: &MemberHandle,
        out: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<bool, Status> {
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
            let value_len = value_len(&kv).expect("the length was validated when the response was created");
            let value = value(handle, std::mem::replace(&mut kv.value, Value::Absent)).await?;
            if value.len() != value_len {
                let reason = format!("a value has {} bytes, but {value_len} were expected", value.len());
                return Err(KeysError::Unreadable { reason }.into());
            }
            put_len(out, tag::RANGE_KVS, key_value_len(&kv, value_len));
            put_key_value(out, &kv, &value);
        }
        Ok(true)
    }
}
