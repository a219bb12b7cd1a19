//! Decodes transactions, the only requests that nest. An empty operation takes two bytes in the message and
//! about a hundred once decoded, so operations are counted at every depth before any is decoded.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_net::grpc::{self, FIELDS_MAX};

use super::errors::{Status, TOO_MANY_OPS};

/// The field numbers of a transaction's branches, and that of a nested transaction in an operation.
const BRANCH_FIELDS: [u32; 2] = [2, 3];
const NESTED_TXN_FIELD: u32 = 4;

pub(super) fn decode_txn(message: Bytes) -> Result<pb::TxnRequest, Status> {
    // A field takes at least two bytes.
    if message.len() > 2 * FIELDS_MAX && has_too_many_fields(&message) {
        return Err(TOO_MANY_OPS);
    }
    Ok(grpc::decode(message)?)
}

/// Returns whether the transaction and those nested in it have more than [`FIELDS_MAX`] fields together.
/// Malformed parts are left for the decoder to report.
fn has_too_many_fields(txn: &[u8]) -> bool {
    let (mut pending, mut count) = (vec![txn], 0);
    while let Some(txn) = pending.pop() {
        for field in fields(txn) {
            count += 1;
            let operation = if BRANCH_FIELDS.contains(&field.number) { field.content } else { &[] };
            let nested = fields(operation).filter(|field| field.number == NESTED_TXN_FIELD);
            pending.extend(nested.take(FIELDS_MAX).map(|field| field.content));
            if count + pending.len() > FIELDS_MAX {
                return true;
            }
        }
    }
    false
}

struct Field<'a> {
    number: u32,
    /// Empty unless the field is length-delimited.
    content: &'a [u8],
}

/// Returns the fields of a message, up to the first malformed one.
fn fields(mut message: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(move || {
        if message.is_empty() {
            return None;
        }
        let (number, wire_type) = decode_key(&mut message).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
            return Some(Field { number, content: &[] });
        }
        let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        Some(Field { number, content: message.split_off(..len)? })
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    fn nested(success: Vec<pb::RequestOp>) -> Bytes {
        let inner = pb::TxnRequest { success, ..Default::default() };
        let operation = pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) };
        pb::TxnRequest { failure: vec![operation], ..Default::default() }.encode_to_vec().into()
    }

    #[test]
    fn nested_operations_are_counted_but_values_are_not_inspected() {
        let empty_operations = vec![pb::RequestOp::default(); FIELDS_MAX + 1];
        assert_eq!(decode_txn(nested(empty_operations)).map(drop), Err(TOO_MANY_OPS));
        // These bytes would be valid as a message with many empty operations.
        let put = pb::PutRequest { value: [0x12, 0].repeat(2 * FIELDS_MAX).into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
        assert!(decode_txn(nested(vec![put])).is_ok());
    }
}
