//! Length-prefixed gRPC messages.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Body as HttpBody;
use http_body_util::BodyExt;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};

use super::{Code, Status, status_of};
use crate::listener::BodyReservation;

/// The size of a message's prefix: a compression flag and the length.
pub const PREFIX_BYTES: usize = 5;
/// The maximum number of fields in a message, counting each element of a repeated field. Two encoded bytes
/// can take hundreds of bytes once decoded.
pub const FIELDS_MAX: usize = 1 << 17;
/// The maximum number of fields at all levels of a message that is decoded with [`decode_nested`].
const NESTED_FIELDS_MAX: usize = 1 << 20;
/// The depth beyond which fields are not counted. The decoder rejects a message before it reaches this depth.
const DEPTH_MAX: usize = 128;

/// The fields of a message type that contain lists or maps, directly or further down. Without it, a nested
/// message cannot be told from a payload.
pub struct MessageShape(pub &'static [NestedField]);

/// A field that holds a message or a map entry.
pub struct NestedField {
    pub tag: u32,
    pub shape: &'static MessageShape,
}

/// Encodes a message with its prefix.
#[must_use]
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut out = Vec::with_capacity(PREFIX_BYTES + len);
    put_prefix(&mut out, len);
    message.encode_raw(&mut out);
    out.into()
}

/// Writes the prefix of a message of `len` bytes.
pub fn put_prefix(out: &mut impl BufMut, len: usize) {
    out.put_u8(0);
    out.put_u32(u32::try_from(len).unwrap_or(u32::MAX));
}

/// Decodes a message.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    if has_too_many_fields(&bytes) {
        let text = format!("grpc: the message has more than {FIELDS_MAX} fields");
        return Err(Status::with(Code::ResourceExhausted, text));
    }
    M::decode(bytes)
        .map_err(|error| Status::with(Code::Internal, format!("grpc: error unmarshalling request: {error}")))
}

/// Decodes a message that may be very large, and limits the elements of its nested lists and maps too.
pub fn decode_nested<M: Message + Default>(bytes: Bytes, shape: &MessageShape) -> Result<M, Status> {
    let mut remaining = NESTED_FIELDS_MAX;
    // A field takes at least two bytes.
    if bytes.len() > 2 * NESTED_FIELDS_MAX {
        count_fields(&bytes, shape, DEPTH_MAX, &mut remaining);
    }
    if remaining == 0 {
        let text = format!("grpc: the message has {NESTED_FIELDS_MAX} or more nested fields");
        return Err(Status::with(Code::ResourceExhausted, text));
    }
    decode(bytes)
}

/// Subtracts the fields of a message from `remaining`. Returns `None` if it stopped early: at zero, or where
/// the decoder will report an error.
fn count_fields(mut message: &[u8], shape: &MessageShape, depth: usize, remaining: &mut usize) -> Option<()> {
    while !message.is_empty() {
        *remaining = remaining.checked_sub(1)?;
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        let Some(nested) = shape.0.iter().find(|nested| nested.tag == tag) else {
            skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
            continue;
        };
        // The wire type is ignored, because the decoder may ignore that of a map entry too.
        let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        let (inner, rest) = message.split_at_checked(len)?;
        count_fields(inner, nested.shape, depth.checked_sub(1)?, remaining)?;
        message = rest;
    }
    Some(())
}

/// Returns whether a message exceeds [`FIELDS_MAX`]. A malformed message returns `false`, so that the decoder
/// reports the error.
fn has_too_many_fields(mut message: &[u8]) -> bool {
    // A field takes at least two bytes.
    let is_long = message.len() > 2 * FIELDS_MAX;
    let mut skip_next = || {
        let (tag, wire_type) = decode_key(&mut message)?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default())
    };
    is_long && (0..=FIELDS_MAX).all(|_| skip_next().is_ok())
}

/// Reads the messages of a request body one by one.
pub struct MessageReader<B> {
    body: B,
    message_bytes_max: usize,
    /// A chunk that arrived while nothing was buffered. Messages are sliced from it without copying.
    chunk: Bytes,
    /// The buffer for a message that spans several chunks.
    buffer: BytesMut,
    /// The memory reserved in the request body budget for an incomplete message.
    reservation: BodyReservation,
    /// The error in the trailers, if the body is a response.
    failure: Option<Box<Status>>,
}

impl<B> MessageReader<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    pub fn new(body: B, message_bytes_max: usize, reservation: BodyReservation) -> Self {
        Self {
            body,
            message_bytes_max,
            chunk: Bytes::new(),
            buffer: BytesMut::new(),
            reservation,
            failure: None,
        }
    }

    /// Returns the error with which a response has ended, if any.
    pub fn failure(&self) -> Option<&Status> {
        self.failure.as_deref()
    }

    /// Returns the next message, or `None` when the client has finished sending. It is cancellation-safe.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.try_parse_message()? {
                self.reservation.release();
                return Ok(Some(message));
            }
            self.reservation.grow_to(self.chunk.len() + self.buffer.len()).await?;
            match self.body.frame().await {
                None if self.chunk.is_empty() && self.buffer.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Internal, "unexpected EOF")),
                Some(Err(error)) => {
                    return Err(Status::with(
                        Code::Canceled,
                        format!("the request was interrupted: {error}"),
                    ));
                }
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.add(data),
                    Err(frame) => {
                        self.failure =
                            frame.trailers_ref().and_then(status_of).and_then(Result::err).map(Box::new);
                    }
                },
            }
        }
    }

    /// Returns the single message of a unary call.
    pub async fn single_message(&mut self) -> Result<Bytes, Status> {
        let message = self.next().await?;
        message.ok_or(Status::new(Code::Internal, "cardinality violation: no request message was sent"))
    }

    /// Returns the single message of a unary call, if it arrives within `timeout`.
    pub async fn single_message_within(&mut self, timeout: Duration) -> Result<Bytes, Status> {
        let timed_out = Status::new(Code::DeadlineExceeded, "timed out reading the request");
        let mut single_message = std::pin::pin!(self.single_message());
        // Poll once first, so that a request that arrived together with its headers needs no timer.
        tokio::select! {
            biased;
            message = &mut single_message => message,
            () = std::future::ready(()) => tokio::time::timeout(timeout, single_message).await.map_err(|_| timed_out)?,
        }
    }

    /// Discards the rest of the request, until it ends or `timeout` expires.
    pub async fn discard(mut self, timeout: Duration) {
        drop((self.chunk, self.buffer, self.reservation));
        let rest = async { while let Some(Ok(_)) = self.body.frame().await {} };
        let _ = tokio::time::timeout(timeout, rest).await;
    }

    fn add(&mut self, data: Bytes) {
        if self.chunk.is_empty() && self.buffer.is_empty() {
            self.chunk = data;
            return;
        }
        if !self.chunk.is_empty() {
            self.buffer.extend_from_slice(&self.chunk);
            self.chunk = Bytes::new();
        }
        self.buffer.extend_from_slice(&data);
    }

    fn try_parse_message(&mut self) -> Result<Option<Bytes>, Status> {
        let available: &[u8] = if self.buffer.is_empty() { &self.chunk } else { &self.buffer };
        if available.len() < PREFIX_BYTES {
            return Ok(None);
        }
        match available[0] {
            0 => {}
            1 => {
                return Err(Status::new(
                    Code::Internal,
                    "grpc: compressed flag set with identity or empty encoding",
                ));
            }
            flag => {
                return Err(Status::with(
                    Code::Internal,
                    format!("grpc: received unexpected payload format {flag}"),
                ));
            }
        }
        let len = u32::from_be_bytes([available[1], available[2], available[3], available[4]]) as usize;
        if len > self.message_bytes_max {
            let max = self.message_bytes_max;
            return Err(Status::with(
                Code::ResourceExhausted,
                format!("grpc: received message larger than max ({len} vs. {max})"),
            ));
        }
        if available.len() - PREFIX_BYTES < len {
            return Ok(None);
        }
        if self.buffer.is_empty() {
            self.chunk.advance(PREFIX_BYTES);
            return Ok(Some(self.chunk.split_to(len)));
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(len).freeze();
        // Move the rest out of the buffer, so that an idle stream does not keep a large allocation.
        self.chunk = Bytes::copy_from_slice(&std::mem::take(&mut self.buffer));
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{Full, StreamBody};

    use super::*;
    use crate::listener::BodyBudget;

    const MAX: usize = 100;

    #[tokio::test]
    async fn error_in_the_trailers_of_a_response_is_retained() {
        let (outgoing, body) = crate::listener::body_channel();
        outgoing.finish(crate::grpc::trailers(&Status::new(Code::Unavailable, "busy")));
        let mut reader = MessageReader::new(body, MAX, BodyBudget::default().reservation());
        assert!(matches!(reader.next().await, Ok(None)));
        assert_eq!(reader.failure().map(|status| status.code), Some(Code::Unavailable));
    }

    #[test]
    fn message_with_too_many_fields_is_rejected() {
        use quorate_eventstore_wire::eventstore::streams::BatchAppendReq;
        let encoded = |events| {
            framed(&BatchAppendReq {
                proposed_messages: vec![Default::default(); events],
                ..Default::default()
            })
        };
        let decoded = |events| {
            decode::<BatchAppendReq>(encoded(events).slice(PREFIX_BYTES..))
                .map(drop)
                .map_err(|status| status.code)
        };
        assert_eq!((decoded(FIELDS_MAX), decoded(FIELDS_MAX + 1)), (Ok(()), Err(Code::ResourceExhausted)));
    }

    fn block_on<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("a runtime can be built")
            .block_on(future)
    }

    fn in_chunks(
        bytes: &[u8],
        chunk: usize,
    ) -> impl HttpBody<Data = Bytes, Error = Infallible> + Unpin + use<> {
        let frames: Vec<_> = bytes
            .chunks(chunk)
            .map(|chunk| Ok::<_, Infallible>(http_body::Frame::data(Bytes::copy_from_slice(chunk))))
            .collect();
        StreamBody::new(tokio_stream::iter(frames))
    }

    #[test]
    fn messages_are_reassembled_from_any_chunk_size() {
        let sent = [b"first".as_slice(), b"", b"third message"];
        let mut bytes = BytesMut::new();
        for message in sent {
            put_prefix(&mut bytes, message.len());
            bytes.extend_from_slice(message);
        }
        for chunk in 1..bytes.len() {
            let mut messages =
                MessageReader::new(in_chunks(&bytes, chunk), MAX, BodyBudget::default().reservation());
            for message in sent {
                assert_eq!(
                    block_on(messages.next()),
                    Ok(Some(Bytes::copy_from_slice(message))),
                    "chunks of {chunk}"
                );
            }
            assert_eq!(block_on(messages.next()), Ok(None));
        }
    }

    #[test]
    fn incomplete_or_malformed_messages_are_rejected() {
        let code = |bytes: &'static [u8]| {
            let mut messages = MessageReader::new(
                Full::new(Bytes::from_static(bytes)),
                MAX,
                BodyBudget::default().reservation(),
            );
            block_on(messages.single_message()).expect_err("the message is rejected").code
        };
        assert_eq!(code(b""), Code::Internal, "nothing");
        assert_eq!(code(b"\0\0\0"), Code::Internal, "half a prefix");
        assert_eq!(code(b"\0\0\0\0\x05abc"), Code::Internal, "half a message");
        assert_eq!(code(b"\0\xff\xff\xff\xffabc"), Code::ResourceExhausted, "a huge length");
        assert_eq!(code(b"\0\0\0\0\x65"), Code::ResourceExhausted, "one byte more than allowed");
        assert_eq!(code(b"\x01\0\0\0\x01a"), Code::Internal, "compressed");
        assert_eq!(code(b"\x07\0\0\0\x01a"), Code::Internal, "an unknown flag");
    }
}
