//! Response bodies: empty, a single buffer, or a queue of chunks that a task fills.
//!
//! Invariant: a queue counts its bytes until the connection consumes them, so that the producer can apply
//! backpressure.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body::{Frame, SizeHint};
use tokio::sync::Notify;

use super::unsent::UnsentCharge;
use crate::traces::ActiveSpan;

/// The memory that a queued chunk takes besides its data: its slot and its allocation's overhead.
const CHUNK_OVERHEAD_BYTES: usize = 64;

/// The error of an aborted response. The stream is reset, so that the client does not mistake a partial
/// response for a complete one.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the response was aborted: {0}")]
pub struct BodyAborted(pub String);

/// The body of a response.
pub enum Body {
    /// A single buffer and an optional static trailer, which avoids allocating a header map.
    Full { data: Option<Bytes>, trailer: Option<&'static (HeaderName, HeaderValue)> },
    /// Chunks that are sent as they are produced.
    Streamed(Arc<ChunkQueue>),
}

impl Body {
    /// Returns an empty body.
    #[must_use]
    pub fn empty() -> Self {
        Self::Full { data: None, trailer: None }
    }

    /// Returns a body that consists of `data`.
    #[must_use]
    pub fn full(data: Bytes) -> Self {
        Self::Full { data: Some(data), trailer: None }
    }
}

/// The chunks of a streamed response, shared between its producer and the connection.
#[derive(Default)]
pub struct ChunkQueue {
    state: Mutex<QueueState>,
    /// Notified when the connection consumes a chunk or closes.
    consumed: Notify,
    /// Notified when the connection closes. It is separate from `consumed`, so that a task that waits only
    /// for this is not woken by every chunk.
    closed: Notify,
}

#[derive(Default)]
struct QueueState {
    chunks: VecDeque<Bytes>,
    bytes: usize,
    /// The size of all chunks so far, including consumed ones.
    pushed_bytes: u64,
    end: Option<BodyEnd>,
    reader: Option<Waker>,
    /// Whether the chunks have been discarded, usually because the connection dropped the body.
    dropped: bool,
    span: Option<Box<ActiveSpan>>,
    /// The size of the chunk that the connection is sending. It holds that chunk until it polls again.
    sending_bytes: usize,
    charge: Option<UnsentCharge>,
}

impl QueueState {
    /// Charges the unsent chunks to the connection. Returns `false` if they grew and do not fit.
    fn update_charge(&mut self) -> bool {
        let bytes = self.bytes + self.sending_bytes + self.chunks.len() * CHUNK_OVERHEAD_BYTES;
        self.charge.as_mut().is_none_or(|charge| charge.try_resize(bytes))
    }
}

enum BodyEnd {
    Trailers(HeaderMap),
    Aborted(BodyAborted),
    Complete,
}

impl ChunkQueue {
    /// Attaches a span that ends when the connection is done with the response.
    pub(super) fn attach_span(&self, span: Box<ActiveSpan>) {
        self.lock().span = Some(span);
    }

    /// Counts the chunks in `charge` from now on. Aborts the response if they do not fit.
    pub(super) fn attach_charge(&self, charge: UnsentCharge) {
        let mut state = self.lock();
        state.charge = Some(charge);
        if !state.update_charge() {
            self.abort_unread(state);
        }
    }

    /// Aborts a response whose chunks do not fit in the client's share, even if it has already ended.
    fn abort_unread(&self, mut state: MutexGuard<'_, QueueState>) {
        state.end = Some(BodyEnd::Aborted(BodyAborted("the client has too much unread data".to_owned())));
        let waker = state.reader.take();
        self.discard(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Frees the chunks, and reports to the producer that the client has disconnected.
    fn discard(&self, mut state: MutexGuard<'_, QueueState>) {
        state.dropped = true;
        state.span = None;
        state.charge = None;
        state.chunks.clear();
        state.bytes = 0;
        drop(state);
        self.consumed.notify_waiters();
        self.closed.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The producer's end of a streamed body. If it is dropped before the body is ended, the response is aborted.
pub struct BodySender {
    queue: Arc<ChunkQueue>,
}

/// Creates a streamed body. A task fills it through the sender, and the connection drains it.
#[must_use]
pub fn body_channel() -> (BodySender, Body) {
    let queue = Arc::new(ChunkQueue::default());
    (BodySender { queue: Arc::clone(&queue) }, Body::Streamed(queue))
}

impl BodySender {
    /// Appends a chunk. Returns `false` if the client has disconnected or the body has ended.
    pub fn push(&self, chunk: Bytes) -> bool {
        let mut state = self.queue.lock();
        if state.dropped || state.end.is_some() {
            return false;
        }
        state.bytes += chunk.len();
        state.pushed_bytes += chunk.len() as u64;
        state.chunks.push_back(chunk);
        if !state.update_charge() {
            self.queue.abort_unread(state);
            return false;
        }
        let waker = state.reader.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    /// Returns the number of bytes that the connection has not consumed yet.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    /// Returns the number of bytes that have been appended in total.
    #[must_use]
    pub fn pushed_bytes(&self) -> u64 {
        self.queue.lock().pushed_bytes
    }

    /// Returns whether the receiving body has been dropped, so that nothing more can be sent.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.queue.lock().dropped
    }

    /// Waits until fewer than `bytes` bytes are queued. Returns `false` if the client has disconnected.
    pub async fn wait_until_below(&self, bytes: usize) -> bool {
        loop {
            let consumed = self.queue.consumed.notified();
            tokio::pin!(consumed);
            // Register before checking the state, so that no notification is missed in between.
            consumed.as_mut().enable();
            {
                let state = self.queue.lock();
                if state.dropped {
                    return false;
                }
                if state.bytes < bytes {
                    return true;
                }
            }
            consumed.await;
        }
    }

    /// Waits until the client disconnects.
    pub async fn disconnected(&self) {
        loop {
            let disconnected = self.queue.closed.notified();
            tokio::pin!(disconnected);
            disconnected.as_mut().enable();
            if self.is_disconnected() {
                return;
            }
            disconnected.await;
        }
    }

    /// Ends the response with `trailers`.
    pub fn finish(&self, trailers: HeaderMap) {
        self.end(BodyEnd::Trailers(trailers));
    }

    /// Ends the response without trailers.
    pub fn close(&self) {
        self.end(BodyEnd::Complete);
    }

    /// Aborts the response.
    pub fn abort(&self, reason: String) {
        self.end(BodyEnd::Aborted(BodyAborted(reason)));
    }

    fn end(&self, end: BodyEnd) {
        let mut state = self.queue.lock();
        if state.end.is_some() {
            return;
        }
        state.end = Some(end);
        let waker = state.reader.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Drop for BodySender {
    fn drop(&mut self) {
        self.end(BodyEnd::Aborted(BodyAborted("its task exited".to_owned())));
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        if let Self::Streamed(queue) = self {
            queue.discard(queue.lock());
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BodyAborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyAborted>>> {
        match &mut *self {
            Self::Full { data, trailer } => {
                if let Some(data) = data.take() {
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Poll::Ready(
                    trailer
                        .take()
                        .map(|trailer| Ok(Frame::trailers(HeaderMap::from_iter([trailer.clone()])))),
                )
            }
            Self::Streamed(queue) => {
                let mut state = queue.lock();
                let chunk = state.chunks.pop_front();
                state.sending_bytes = chunk.as_ref().map_or(0, Bytes::len);
                state.bytes -= state.sending_bytes;
                // The charge can only shrink here.
                state.update_charge();
                if let Some(chunk) = chunk {
                    drop(state);
                    queue.consumed.notify_waiters();
                    return Poll::Ready(Some(Ok(Frame::data(chunk))));
                }
                match state.end.as_mut() {
                    None => {
                        state.reader = Some(context.waker().clone());
                        Poll::Pending
                    }
                    Some(end) => Poll::Ready(match std::mem::replace(end, BodyEnd::Complete) {
                        BodyEnd::Trailers(trailers) => {
                            if let Some(span) = &mut state.span {
                                super::traced::record_grpc_status(span, &trailers);
                            }
                            Some(Ok(Frame::trailers(trailers)))
                        }
                        BodyEnd::Aborted(error) => Some(Err(error)),
                        BodyEnd::Complete => None,
                    }),
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Full { data: None, trailer: None })
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full { data, .. } => {
                SizeHint::with_exact(data.as_ref().map_or(0, |data| data.len() as u64))
            }
            Self::Streamed(_) => SizeHint::default(),
        }
    }
}
