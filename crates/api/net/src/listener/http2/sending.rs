//! An answer on its way to the client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use bytes::{Buf as _, Bytes};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderValue, Response};
use http_body::Body as _;

use super::frames::{
    self, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEAD_BYTES, HEADERS, PAYLOAD_BYTES_MAX,
};
use super::hpack::Encoder;
use super::turns::Line;
use crate::listener::Body;

/// What is left of an answer.
pub(super) struct Sending {
    stream: u32,
    body: Body,
    /// Taken from the body and not sent yet.
    piece: Bytes,
    /// The piece is all there was in a body that came whole.
    whole: bool,
}

/// What one step put out.
pub(super) enum Sent {
    Data(usize),
    /// With it the answer is out.
    LastData(usize),
    /// There is nothing to send until the stream is woken.
    Nothing,
    /// The client has to allow more first.
    NoWindow,
    /// The answer broke off.
    Broken,
}

impl Sending {
    /// Puts out the headers. `None`: that was all.
    pub(super) fn begin(
        stream: u32,
        response: Response<Body>,
        head_only: bool,
        encoder: &mut Encoder,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        let (head, mut body) = response.into_parts();
        let ends = head_only || body.is_end_stream();
        put_block(out, stream, ends, |out| {
            encoder.put_status(out, head.status);
            encoder.put(out, &head.headers);
            // gRPC has no use for these.
            if head
                .headers
                .get(CONTENT_TYPE)
                .is_none_or(|kind| !kind.as_bytes().starts_with(b"application/grpc"))
            {
                if let Some(bytes) = body.size_hint().exact()
                    && !head.headers.contains_key(CONTENT_LENGTH)
                    && !head.status.is_informational()
                {
                    encoder.put_one(out, &CONTENT_LENGTH, &HeaderValue::from(bytes));
                }
                if !head.headers.contains_key(DATE)
                    && let Ok(now) = HeaderValue::from_str(&httpdate::fmt_http_date(SystemTime::now()))
                {
                    encoder.put_one(out, &DATE, &now);
                }
            }
        });
        if ends {
            return None;
        }
        let piece = if let Body::Whole { data, .. } = &mut body { data.take() } else { None };
        let whole = piece.is_some();
        Some(Self { stream, body, piece: piece.unwrap_or_default(), whole })
    }

    /// What a body that came whole still holds.
    pub(super) fn whole_bytes(&self) -> usize {
        if self.whole { self.piece.len() } else { 0 }
    }

    /// Puts out one frame of data, at most `window` bytes of it, or the end.
    pub(super) fn step(
        &mut self,
        line: &Arc<Line>,
        window: i64,
        encoder: &mut Encoder,
        out: &mut Vec<u8>,
    ) -> Sent {
        if self.piece.is_empty() && !self.whole {
            let waker = Waker::from(Arc::clone(line));
            match Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&waker)) {
                Poll::Pending => return Sent::Nothing,
                Poll::Ready(None) => {
                    frames::put_head(out, 0, DATA, END_STREAM, self.stream);
                    return Sent::LastData(0);
                }
                Poll::Ready(Some(Err(_))) => return Sent::Broken,
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(piece) => self.piece = piece,
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        put_block(out, self.stream, true, |out| {
                            encoder.begin(out);
                            encoder.put(out, &trailers);
                        });
                        return Sent::LastData(0);
                    }
                },
            }
        }
        let len = self.piece.len().min(PAYLOAD_BYTES_MAX).min(usize::try_from(window).unwrap_or(0));
        if len == 0 && !self.piece.is_empty() {
            return Sent::NoWindow;
        }
        let last = self.whole && len == self.piece.len();
        let trailer = match &mut self.body {
            Body::Whole { trailer, .. } if last => trailer.take(),
            _ => None,
        };
        let flags = if last && trailer.is_none() { END_STREAM } else { 0 };
        frames::put_head(out, len, DATA, flags, self.stream);
        out.extend_from_slice(&self.piece[..len]);
        self.piece.advance(len);
        if let Some((name, value)) = trailer {
            put_block(out, self.stream, true, |out| {
                encoder.begin(out);
                encoder.put_one(out, name, value);
            });
        }
        if last { Sent::LastData(len) } else { Sent::Data(len) }
    }
}

/// Puts out a block of headers, in as many frames as it needs.
fn put_block(out: &mut Vec<u8>, stream: u32, ends_stream: bool, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let flags = if ends_stream { END_STREAM } else { 0 };
    frames::put_head(out, 0, HEADERS, flags | END_HEADERS, stream);
    put(out);
    let len = out.len() - start - HEAD_BYTES;
    if len <= PAYLOAD_BYTES_MAX {
        out[start..start + 3].copy_from_slice(&(len as u32).to_be_bytes()[1..]);
        return;
    }
    let block = out.split_off(start + HEAD_BYTES);
    out.truncate(start);
    let last = len.div_ceil(PAYLOAD_BYTES_MAX) - 1;
    for (at, part) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
        let (kind, flags) = if at == 0 { (HEADERS, flags) } else { (CONTINUATION, 0) };
        frames::put_head(out, part.len(), kind, flags | if at == last { END_HEADERS } else { 0 }, stream);
        out.extend_from_slice(part);
    }
}
