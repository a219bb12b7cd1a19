//! Where the append requests have lists and maps. These requests may be hundreds of megabytes long, and an
//! element of two bytes takes dozens once it is decoded, so the elements are counted first.

use quorate_net::grpc::{MessageShape, NestedField};

/// `AppendReq` of the first protocol version.
pub(super) static APPEND: MessageShape = MessageShape(&[NestedField { tag: 2, shape: &PROPOSED_MESSAGE }]);
/// `BatchAppendReq`.
pub(super) static BATCH_APPEND: MessageShape =
    MessageShape(&[NestedField { tag: 3, shape: &PROPOSED_MESSAGE }]);
/// `AppendRequest`, a message of an append session.
pub(super) static SESSION_APPEND: MessageShape = MessageShape(&[NestedField { tag: 2, shape: &RECORD }]);
/// `AppendRecordsRequest`.
pub(super) static APPEND_RECORDS: MessageShape = MessageShape(&[NestedField { tag: 1, shape: &RECORD }]);

static PROPOSED_MESSAGE: MessageShape = MessageShape(&[NestedField { tag: 2, shape: &METADATA_ENTRY }]);
static METADATA_ENTRY: MessageShape = MessageShape(&[]);
static RECORD: MessageShape = MessageShape(&[NestedField { tag: 2, shape: &PROPERTY_ENTRY }]);
static PROPERTY_ENTRY: MessageShape = MessageShape(&[NestedField { tag: 2, shape: &VALUE }]);
static VALUE: MessageShape =
    MessageShape(&[NestedField { tag: 5, shape: &STRUCT }, NestedField { tag: 6, shape: &LIST }]);
static STRUCT: MessageShape = MessageShape(&[NestedField { tag: 1, shape: &PROPERTY_ENTRY }]);
static LIST: MessageShape = MessageShape(&[NestedField { tag: 1, shape: &VALUE }]);

#[cfg(test)]
mod tests {
    use prost::encoding::bytes::encode;
    use quorate_eventstore_wire::eventstore::streams::{AppendReq, BatchAppendReq};
    use quorate_eventstore_wire::kurrentdb::{AppendRecordsRequest, AppendRequest};
    use quorate_net::grpc::{Code, decode_nested};

    use super::*;

    /// Decodes a message that has a million empty fields with the last tag of `path`, inside the other ones.
    fn decode<M: prost::Message + Default>(shape: &MessageShape, path: &[u8]) -> Result<(), Code> {
        let (last, outer) = path.split_last().expect("the path is not empty");
        let message = outer.iter().rev().fold([last << 3 | 2, 0].repeat(1 << 20), |inner, tag| {
            let mut message = Vec::new();
            encode(u32::from(*tag), &inner, &mut message);
            message
        });
        decode_nested::<M>(message.into(), shape).map(drop).map_err(|status| status.code)
    }

    #[test]
    fn nested_elements_are_limited_but_payloads_are_not_examined() {
        let rejected = Err(Code::ResourceExhausted);
        assert_eq!(decode::<AppendReq>(&APPEND, &[2, 2]), rejected);
        assert_eq!(decode::<BatchAppendReq>(&BATCH_APPEND, &[3, 2]), rejected);
        assert_eq!(decode::<AppendRequest>(&SESSION_APPEND, &[2, 2, 2, 6, 1]), rejected);
        assert_eq!(decode::<AppendRecordsRequest>(&APPEND_RECORDS, &[1, 2, 2, 5, 1, 2, 6, 1]), rejected);
        assert_eq!(decode::<AppendReq>(&APPEND, &[2, 4, 1]), Ok(()));
    }
}
