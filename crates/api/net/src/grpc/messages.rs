//! Messages behind five bytes each.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::Body as HttpBody;
use http_body_util::BodyExt;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use super::{Code, Status};
use crate::listener::Share;

/// What stands before each message: a flag and its length.
pub const PREFIX_BYTES: usize = 5;
/// Of a message, each element of its lists counted: two bytes of one may be hundreds once they are decoded.
const FIELDS_MAX: usize = 1 << 17;

/// A message behind its prefix.
#[must_use]
pub fn framed(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut out = Vec::with_capacity(PREFIX_BYTES + len);
    put_prefix(&mut out, len);
    message.encode_raw(&mut out);
    out.into()
}

/// The prefix of a message of `len` bytes.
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

/// What can't be read has not: the decoder says what is wrong with it.
fn has_too_many_fields(mut message: &[u8]) -> bool {
    // A field takes two bytes at least.
    let is_long = message.len() > 2 * FIELDS_MAX;
    let mut pass_over = || {
        let (tag, kind) = decode_key(&mut message)?;
        skip_field(kind, tag, &mut message, DecodeContext::default())
    };
    is_long && (0..=FIELDS_MAX).all(|_| pass_over().is_ok())
}

/// The messages of a request, one after the other.
pub struct Messages<B> {
    body: B,
    message_bytes_max: usize,
    /// A piece that came alone: messages are slices of it.
    piece: Bytes,
    /// What did not come whole.
    parts: BytesMut,
    /// The memory that a message takes until it is whole.
    share: Share,
}

impl<B> Messages<B>
where
    B: HttpBody<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    pub fn new(body: B, message_bytes_max: usize, share: Share) -> Self {
        Self { body, message_bytes_max, piece: Bytes::new(), parts: BytesMut::new(), share }
    }

    /// The next message; `None`: the client sends no more. May be given up and asked again.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.take()? {
                self.share.give_back();
                return Ok(Some(message));
            }
            self.share.grow_to(self.piece.len() + self.parts.len()).await?;
            match self.body.frame().await {
                None if self.piece.is_empty() && self.parts.is_empty() => return Ok(None),
                None => return Err(Status::new(Code::Internal, "unexpected EOF")),
                Some(Err(error)) => {
                    return Err(Status::with(Code::Canceled, format!("the request broke off: {error}")));
                }
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.add(data);
                    }
                }
            }
        }
    }

    /// The only message of a unary call.
    pub async fn only(&mut self) -> Result<Bytes, Status> {
        let message = self.next().await?;
        message.ok_or(Status::new(Code::Internal, "cardinality violation: no request message was sent"))
    }

    /// The same, if it comes within `time`.
    pub async fn only_within(&mut self, time: Duration) -> Result<Bytes, Status> {
        let late = Status::new(Code::DeadlineExceeded, "the request did not come whole in time");
        let mut only = std::pin::pin!(self.only());
        // A request that came whole with its headers costs no timer.
        tokio::select! {
            biased;
            message = &mut only => message,
            () = std::future::ready(()) => tokio::time::timeout(time, only).await.map_err(|_| late)?,
        }
    }

    /// Throws away what the client still sends, until its end or for `time`.
    pub async fn discard(mut self, time: Duration) {
        drop((self.piece, self.parts, self.share));
        let rest = async { while let Some(Ok(_)) = self.body.frame().await {} };
        let _ = tokio::time::timeout(time, rest).await;
    }

    fn add(&mut self, data: Bytes) {
        if self.piece.is_empty() && self.parts.is_empty() {
            self.piece = data;
            return;
        }
        if !self.piece.is_empty() {
            self.parts.extend_from_slice(&self.piece);
            self.piece = Bytes::new();
        }
        self.parts.extend_from_slice(&data);
    }

    fn take(&mut self) -> Result<Option<Bytes>, Status> {
        let have: &[u8] = if self.parts.is_empty() { &self.piece } else { &self.parts };
        if have.len() < PREFIX_BYTES {
            return Ok(None);
        }
        match have[0] {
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
        let len = u32::from_be_bytes([have[1], have[2], have[3], have[4]]) as usize;
        if len > self.message_bytes_max {
            let max = self.message_bytes_max;
            return Err(Status::with(
                Code::ResourceExhausted,
                format!("grpc: received message larger than max ({len} vs. {max})"),
            ));
        }
        if have.len() - PREFIX_BYTES < len {
            return Ok(None);
        }
        if self.parts.is_empty() {
            self.piece.advance(PREFIX_BYTES);
            return Ok(Some(self.piece.split_to(len)));
        }
        self.parts.advance(PREFIX_BYTES);
        Ok(Some(self.parts.split_to(len).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{Full, StreamBody};

    use super::*;
    use crate::listener::BodyBudget;

    const MAX: usize = 100;

    #[test]
    fn a_message_of_very_many_empty_parts_is_not_decoded() {
        use quorate_eventstore_wire::eventstore::streams::BatchAppendReq;
        let of = |events| {
            framed(&BatchAppendReq {
                proposed_messages: vec![Default::default(); events],
                ..Default::default()
            })
        };
        let decoded = |events| {
            decode::<BatchAppendReq>(of(events).slice(PREFIX_BYTES..)).map(drop).map_err(|status| status.code)
        };
        assert_eq!((decoded(FIELDS_MAX), decoded(FIELDS_MAX + 1)), (Ok(()), Err(Code::ResourceExhausted)));
    }

    fn block_on<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
    }

    fn in_pieces(
        bytes: &[u8],
        piece: usize,
    ) -> impl HttpBody<Data = Bytes, Error = Infallible> + Unpin + use<> {
        let frames: Vec<_> = bytes
            .chunks(piece)
            .map(|piece| Ok::<_, Infallible>(http_body::Frame::data(Bytes::copy_from_slice(piece))))
            .collect();
        StreamBody::new(tokio_stream::iter(frames))
    }

    #[test]
    fn messages_come_whole_however_they_are_cut() {
        let sent = [b"first".as_slice(), b"", b"third message"];
        let mut bytes = BytesMut::new();
        for message in sent {
            put_prefix(&mut bytes, message.len());
            bytes.extend_from_slice(message);
        }
        for piece in 1..bytes.len() {
            let mut messages = Messages::new(in_pieces(&bytes, piece), MAX, BodyBudget::default().share());
            for message in sent {
                assert_eq!(
                    block_on(messages.next()),
                    Ok(Some(Bytes::copy_from_slice(message))),
                    "pieces of {piece}"
                );
            }
            assert_eq!(block_on(messages.next()), Ok(None));
        }
    }

    #[test]
    fn what_is_not_a_whole_message_is_refused() {
        let code = |bytes: &'static [u8]| {
            let mut messages =
                Messages::new(Full::new(Bytes::from_static(bytes)), MAX, BodyBudget::default().share());
            block_on(messages.only()).expect_err("hostile").code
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
