//! Sends a response to the client frame by frame.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use bytes::{Buf as _, Bytes};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderValue, Response};
use http_body::Body as _;

use super::frames::{
    self, CONTINUATION, DATA, END_HEADERS, END_STREAM, FRAME_HEADER_BYTES, HEADERS, PAYLOAD_BYTES_MAX,
};
use super::hpack::HpackEncoder;
use super::ready_queue::StreamShared;
use crate::listener::Body;

/// The unsent remainder of a response.
pub(super) struct ResponseWriter {
    stream: u32,
    body: Body,
    /// Data taken from the body but not sent yet.
    chunk: Bytes,
    /// Whether `chunk` is the entire data of a non-streamed body.
    is_buffered: bool,
}

/// The result of one send step.
pub(super) enum SendProgress {
    Data(usize),
    /// This step completed the response.
    LastData(usize),
    /// There is nothing to send until the stream is woken.
    Pending,
    /// The flow-control window is exhausted.
    NoWindow,
    /// The response was aborted.
    Aborted,
}

impl ResponseWriter {
    /// Writes the response headers. Returns `None` if there is no body to send.
    pub(super) fn begin(
        stream: u32,
        response: Response<Body>,
        head_only: bool,
        encoder: &mut HpackEncoder,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        let (head, mut body) = response.into_parts();
        let ends = head_only || body.is_end_stream();
        put_header_block(out, stream, ends, |out| {
            encoder.put_status(out, head.status);
            encoder.put(out, &head.headers);
            // gRPC needs neither `Content-Length` nor `Date`.
            if head
                .headers
                .get(CONTENT_TYPE)
                .is_none_or(|kind| !kind.as_bytes().starts_with(b"application/grpc"))
            {
                if let Some(bytes) = body.size_hint().exact()
                    && !head.headers.contains_key(CONTENT_LENGTH)
                    && !head.status.is_informational()
                {
                    encoder.put_header(out, &CONTENT_LENGTH, &HeaderValue::from(bytes));
                }
                if !head.headers.contains_key(DATE)
                    && let Ok(now) = HeaderValue::from_str(&httpdate::fmt_http_date(SystemTime::now()))
                {
                    encoder.put_header(out, &DATE, &now);
                }
            }
        });
        if ends {
            return None;
        }
        let chunk = if let Body::Full { data, .. } = &mut body { data.take() } else { None };
        let is_buffered = chunk.is_some();
        Some(Self { stream, body, chunk: chunk.unwrap_or_default(), is_buffered })
    }

    /// Returns the unsent bytes of a non-streamed body, or 0 for a streamed one.
    pub(super) fn buffered_bytes(&self) -> usize {
        if self.is_buffered { self.chunk.len() } else { 0 }
    }

    /// Writes one DATA frame of at most `window` bytes, or the end of the response.
    pub(super) fn step(
        &mut self,
        stream_state: &Arc<StreamShared>,
        window: i64,
        encoder: &mut HpackEncoder,
        out: &mut Vec<u8>,
    ) -> SendProgress {
        if self.chunk.is_empty() && !self.is_buffered {
            let waker = Waker::from(Arc::clone(stream_state));
            match Pin::new(&mut self.body).poll_frame(&mut Context::from_waker(&waker)) {
                Poll::Pending => return SendProgress::Pending,
                Poll::Ready(None) => {
                    frames::put_frame_header(out, 0, DATA, END_STREAM, self.stream);
                    return SendProgress::LastData(0);
                }
                Poll::Ready(Some(Err(_))) => return SendProgress::Aborted,
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(chunk) => self.chunk = chunk,
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        put_header_block(out, self.stream, true, |out| {
                            encoder.begin(out);
                            encoder.put(out, &trailers);
                        });
                        return SendProgress::LastData(0);
                    }
                },
            }
        }
        let len = self.chunk.len().min(PAYLOAD_BYTES_MAX).min(usize::try_from(window).unwrap_or(0));
        if len == 0 && !self.chunk.is_empty() {
            return SendProgress::NoWindow;
        }
        let last = self.is_buffered && len == self.chunk.len();
        let trailer = match &mut self.body {
            Body::Full { trailer, .. } if last => trailer.take(),
            _ => None,
        };
        let flags = if last && trailer.is_none() { END_STREAM } else { 0 };
        frames::put_frame_header(out, len, DATA, flags, self.stream);
        out.extend_from_slice(&self.chunk[..len]);
        self.chunk.advance(len);
        if self.chunk.is_empty() {
            // An empty slice would hold its buffer, and the buffer's memory budget, while the stream is idle.
            self.chunk = Bytes::new();
        }
        if let Some((name, value)) = trailer {
            put_header_block(out, self.stream, true, |out| {
                encoder.begin(out);
                encoder.put_header(out, name, value);
            });
        }
        if last { SendProgress::LastData(len) } else { SendProgress::Data(len) }
    }
}

/// Writes a header block, split into as many frames as necessary.
fn put_header_block(out: &mut Vec<u8>, stream: u32, ends_stream: bool, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let flags = if ends_stream { END_STREAM } else { 0 };
    frames::put_frame_header(out, 0, HEADERS, flags | END_HEADERS, stream);
    put(out);
    let len = out.len() - start - FRAME_HEADER_BYTES;
    if len <= PAYLOAD_BYTES_MAX {
        out[start..start + 3].copy_from_slice(&(len as u32).to_be_bytes()[1..]);
        return;
    }
    let block = out.split_off(start + FRAME_HEADER_BYTES);
    out.truncate(start);
    let last = len.div_ceil(PAYLOAD_BYTES_MAX) - 1;
    for (index, part) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
        let (kind, flags) = if index == 0 { (HEADERS, flags) } else { (CONTINUATION, 0) };
        frames::put_frame_header(
            out,
            part.len(),
            kind,
            flags | if index == last { END_HEADERS } else { 0 },
            stream,
        );
        out.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::{MemoryBudget, body_channel};

    #[test]
    fn idle_stream_does_not_hold_its_last_chunk() {
        let (budget, (outgoing, body)) = (MemoryBudget::new(100), body_channel());
        outgoing.push(budget.count_response("event".into(), 100).expect("the budget is free"));
        let (mut encoder, mut out) = (HpackEncoder::new(), Vec::new());
        let mut writer = ResponseWriter::begin(1, Response::new(body), false, &mut encoder, &mut out)
            .expect("the response has a body");
        let stream = StreamShared::new(1, Arc::default());
        assert!(matches!(writer.step(&stream, 100, &mut encoder, &mut out), SendProgress::Data(5)));
        assert!(budget.reserve_exactly(100).is_ok());
    }
}
