//! Converts between protobuf messages and JSON.

use std::fmt::Display;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions};
use quorate_net::grpc;
use quorate_net::json::{JsonDepthScanner, has_more_values_than};
use quorate_net::listener::{BodyReservation, RequestBody};
use serde::de::IgnoredAny;
use serde_json::Deserializer;

use super::super::errors::{Code, Status};

/// The request and response types of a method.
pub struct MethodTypes {
    pub input: MessageDescriptor,
    pub output: MessageDescriptor,
}

/// Returns the size limit for the JSON of a message of at most `message_bytes_max` bytes. Base64, escapes and
/// field names make JSON longer.
pub fn bytes_max(message_bytes_max: usize) -> usize {
    const NAMES_BYTES: usize = 64 * 1024;
    message_bytes_max.saturating_mul(2).saturating_add(NAMES_BYTES)
}

/// The limits on the JSON of one request message.
#[derive(Clone, Copy)]
pub struct JsonLimits {
    bytes_max: usize,
    /// A value can take three bytes of text and hundreds once parsed.
    values_max: usize,
}

impl JsonLimits {
    pub fn new(message_bytes_max: usize, txn_ops_max: usize) -> Self {
        /// Enough for a comparison and two operations that set all of their fields.
        const VALUES_PER_TXN_OP: usize = 64;
        /// Leaves space for nested transactions.
        const VALUES_MIN: usize = 32 * 1024;
        let values_max = txn_ops_max.saturating_mul(VALUES_PER_TXN_OP).max(VALUES_MIN);
        Self { bytes_max: bytes_max(message_bytes_max), values_max }
    }
}

/// Converts an encoded message to JSON.
pub fn to_json(descriptor: MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let internal_error = |error: &dyn Display| {
        Status::with(Code::Internal, format!("cannot convert the response to JSON: {error}"))
    };
    let message = DynamicMessage::decode(descriptor, message).map_err(|error| internal_error(&error))?;
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .skip_default_fields(true)
        .stringify_64_bit_integers(true);
    let mut out = Vec::new();
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut out), &options)
        .map_err(|error| internal_error(&error))?;
    Ok(out)
}

/// Parses JSON into a message.
pub fn from_json(descriptor: MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, Status> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    DynamicMessage::deserialize_with_options(descriptor, &mut Deserializer::from_slice(json), &options)
        .map_err(|error| invalid_json(&error))
}

/// Moves the rest of a buffer to a new allocation after a message of `consumed` bytes has been taken from it,
/// so that an idle stream does not keep a large one. It copies no more than was consumed.
pub fn detach_rest(buffer: &mut BytesMut, consumed: usize) {
    if buffer.len() <= consumed {
        *buffer = BytesMut::from(&buffer[..]);
    }
}

fn invalid_json(error: &serde_json::Error) -> Status {
    Status::with(Code::InvalidArgument, error.to_string())
}

/// Reads the messages in a request body and frames them for gRPC. Each message is one JSON value, optionally
/// separated by whitespace.
pub struct JsonRequestReader {
    body: RequestBody,
    descriptor: MessageDescriptor,
    /// Whether the body may contain several messages, each of which is returned as soon as it is complete.
    is_streaming: bool,
    limits: JsonLimits,
    buffer: BytesMut,
    /// The number of buffered bytes that have been scanned, and the scanner's state after them.
    scanned: (usize, JsonDepthScanner),
    /// The buffer's reservation in the memory budget.
    reservation: BodyReservation,
    ended: bool,
}

impl JsonRequestReader {
    pub fn new(
        body: RequestBody,
        descriptor: MessageDescriptor,
        is_streaming: bool,
        limits: JsonLimits,
        reservation: BodyReservation,
    ) -> Self {
        Self {
            body,
            descriptor,
            is_streaming,
            limits,
            buffer: BytesMut::new(),
            scanned: Default::default(),
            reservation,
            ended: false,
        }
    }

    /// Returns the next message, or `None` if there are no more.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if (self.ended || (self.is_streaming && self.should_parse()))
                && let Some(message) = self.try_parse_message()?
            {
                self.reservation.release();
                return Ok(Some(message));
            }
            if self.ended {
                return Ok(None);
            }
            self.reservation.grow_to(self.buffer.len()).await.map_err(grpc::Status::from)?;
            match self.body.frame().await {
                None => self.ended = true,
                Some(Err(error)) => {
                    return Err(Status::with(
                        Code::Canceled,
                        format!("the request was interrupted: {error}"),
                    ));
                }
                Some(Ok(frame)) => {
                    let Ok(data) = frame.into_data() else { continue };
                    if self.buffer.len().saturating_add(data.len()) > self.limits.bytes_max {
                        let message_text =
                            format!("the request has more than {} bytes of JSON", self.limits.bytes_max);
                        return Err(Status::with(Code::ResourceExhausted, message_text));
                    }
                    self.buffer.extend_from_slice(&data);
                }
            }
        }
    }

    /// Returns whether to try parsing the buffer. A long value that arrives in chunks is parsed once, at its
    /// end. A short one is parsed immediately, so that errors are reported early.
    fn should_parse(&mut self) -> bool {
        const SHORT_BYTES: usize = 1024;
        let from = std::mem::replace(&mut self.scanned.0, self.buffer.len());
        self.scanned.1.may_end_in(&self.buffer[from..]) || self.buffer.len() <= SHORT_BYTES
    }

    /// Removes and returns the first message if it is complete.
    fn try_parse_message(&mut self) -> Result<Option<Bytes>, Status> {
        let mut values = Deserializer::from_slice(&self.buffer).into_iter::<IgnoredAny>();
        let end = match values.next() {
            None => return Ok(None),
            Some(Ok(_)) => values.byte_offset(),
            Some(Err(error)) if error.is_eof() && !self.ended => return Ok(None),
            Some(Err(error)) => return Err(invalid_json(&error)),
        };
        if has_more_values_than(&self.buffer[..end], self.limits.values_max) {
            let text = format!("the request has more than {} JSON values", self.limits.values_max);
            return Err(Status::with(Code::InvalidArgument, text));
        }
        let message = from_json(self.descriptor.clone(), &self.buffer[..end])?;
        self.buffer.advance(end);
        detach_rest(&mut self.buffer, end);
        self.scanned = Default::default();
        Ok(Some(grpc::framed(&message)))
    }
}
