//! Converts response messages of any size to JSON.
//!
//! A decoded message takes many times the memory of its encoding. A large one is therefore never decoded as a
//! whole: its nested messages are converted one at a time, and other tasks run in between.

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use quorate_net::listener::{MemoryBudget, MemoryReservation};

use super::json::to_json;
use crate::errors::{Code, Status};
use crate::yielder::Yielder;

/// Messages up to this size are decoded as a whole. It is also the amount of JSON written between yields.
const CHUNK_BYTES: usize = 32 * 1024;

/// The JSON text of one response, which is counted in the response memory budget as it grows.
pub struct ResponseJson<'a> {
    budget: &'a MemoryBudget,
    reservation: MemoryReservation,
    /// The size of the encoded message, which stays in memory during the conversion.
    message_bytes: usize,
    text: Vec<u8>,
    yielder: Yielder,
    next_yield_at: usize,
}

impl<'a> ResponseJson<'a> {
    pub fn new(budget: &'a MemoryBudget, reservation: MemoryReservation) -> Self {
        Self {
            budget,
            reservation,
            message_bytes: 0,
            text: Vec::new(),
            yielder: Yielder::new(),
            next_yield_at: CHUNK_BYTES,
        }
    }

    pub fn push_str(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
    }

    pub async fn push_message(
        &mut self,
        descriptor: MessageDescriptor,
        message: Bytes,
    ) -> Result<(), Status> {
        self.message_bytes = self.message_bytes.max(message.len());
        if message.len() <= CHUNK_BYTES {
            self.text.extend(to_json(descriptor, message)?);
        } else {
            Box::pin(self.push_fields(descriptor, message)).await?;
        }
        if self.text.len() >= self.next_yield_at {
            self.next_yield_at = self.text.len() + CHUNK_BYTES;
            self.budget.grow(&mut self.reservation, self.message_bytes + self.text.len())?;
            self.yielder.yield_now().await;
        }
        Ok(())
    }

    /// Writes the nested messages and then the other fields. The elements of a repeated field must be
    /// adjacent, as they are in all messages that this API encodes.
    async fn push_fields(&mut self, descriptor: MessageDescriptor, mut message: Bytes) -> Result<(), Status> {
        let (mut scalars, mut previous) = (Vec::new(), None::<FieldDescriptor>);
        self.push_str("{");
        while let Some(nested) = next_nested(&descriptor, &mut message, &mut scalars)? {
            if previous.as_ref().is_some_and(|previous| previous.number() == nested.field.number()) {
                self.push_str(",");
            } else {
                self.end_field(previous.as_ref(), ",");
                let bracket = if nested.field.is_list() { "[" } else { "" };
                self.push_str(&format!("\"{}\":{bracket}", nested.field.name()));
            }
            self.push_message(nested.descriptor, nested.message).await?;
            previous = Some(nested.field);
        }
        let object = to_json(descriptor, scalars.into())?;
        self.end_field(previous.as_ref(), if object == b"{}" { "" } else { "," });
        self.text.extend_from_slice(&object[1..]);
        Ok(())
    }

    fn end_field(&mut self, field: Option<&FieldDescriptor>, separator: &str) {
        if let Some(field) = field {
            self.push_str(if field.is_list() { "]" } else { "" });
            self.push_str(separator);
        }
    }

    /// Returns the text, which stays reserved until the connection has consumed it.
    pub fn finish(mut self) -> Result<Bytes, Status> {
        self.budget.resize(&mut self.reservation, self.text.len())?;
        Ok(self.reservation.attach_to(self.text.into()))
    }
}

struct NestedMessage {
    field: FieldDescriptor,
    descriptor: MessageDescriptor,
    message: Bytes,
}

/// Consumes `message` through its next nested message. The fields before that are copied to `scalars`.
fn next_nested(
    descriptor: &MessageDescriptor,
    message: &mut Bytes,
    scalars: &mut Vec<u8>,
) -> Result<Option<NestedMessage>, Status> {
    let malformed = |error: prost::DecodeError| {
        Status::with(Code::Internal, format!("cannot convert the response to JSON: {error}"))
    };
    while !message.is_empty() {
        let start = message.clone();
        let (tag, wire_type) = decode_key(message).map_err(malformed)?;
        let mut value = message.clone();
        skip_field(wire_type, tag, message, DecodeContext::default()).map_err(malformed)?;
        if wire_type == WireType::LengthDelimited
            && let Some(field) = descriptor.get_field(tag).filter(|field| !field.is_map())
            && let Kind::Message(descriptor) = field.kind()
        {
            decode_varint(&mut value).map_err(malformed)?;
            value.truncate(value.len() - message.len());
            return Ok(Some(NestedMessage { field, descriptor, message: value }));
        }
        scalars.extend_from_slice(&start[..start.len() - message.len()]);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quorate_etcd3_wire::{etcdserverpb as pb, mvccpb};

    use super::super::Gateway;
    use super::*;
    use crate::methods::Method;

    fn large_txn_response() -> Bytes {
        let kv = |value: Bytes| mvccpb::KeyValue { key: "k".into(), value, version: 1, ..Default::default() };
        let mut kvs = vec![kv("v".into()); 5000];
        kvs.push(kv(vec![7; 2 * CHUNK_BYTES].into()));
        let range = |count| pb::RangeResponse { kvs: kvs.clone(), count, ..Default::default() };
        let op =
            |count| pb::ResponseOp { response: Some(pb::response_op::Response::ResponseRange(range(count))) };
        let header = Some(pb::ResponseHeader { revision: 3, ..Default::default() });
        pb::TxnResponse { header, succeeded: true, responses: vec![op(0), op(9)] }.encode_to_vec().into()
    }

    async fn convert(budget: &MemoryBudget, message: Bytes) -> Result<Bytes, Status> {
        let mut json = ResponseJson::new(budget, budget.reserve(0)?);
        json.push_message(Gateway::default().method_types(Method::Txn).output, message).await?;
        json.finish()
    }

    #[tokio::test]
    async fn large_message_has_the_same_json_as_if_it_were_decoded_whole() {
        let message = large_txn_response();
        let whole = to_json(Gateway::default().method_types(Method::Txn).output, message.clone());
        let in_parts = convert(&MemoryBudget::new(usize::MAX), message).await;
        let parse =
            |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).expect("the JSON is valid");
        assert_eq!(
            parse(&in_parts.expect("the budget suffices")),
            parse(&whole.expect("the message is valid"))
        );
    }

    #[tokio::test]
    async fn json_counts_against_the_budget_until_it_is_dropped() {
        let budget = MemoryBudget::new(1 << 20);
        let first = convert(&budget, large_txn_response()).await.expect("one response fits");
        let second = convert(&budget, large_txn_response()).await.expect_err("two responses do not fit");
        assert_eq!(second.code, Code::ResourceExhausted);
        drop(first);
        convert(&budget, large_txn_response()).await.expect("the memory was released");
    }
}
