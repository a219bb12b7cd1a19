//! The queue of streams that are ready to be polled, and the state that a stream shares with its call.
//!
//! A call runs on its connection's task. The call's waker adds the stream to the ready queue, at most once,
//! and wakes the connection if it is parked. When many calls complete together, the connection therefore runs
//! once and writes once.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use http_body::Frame;

use super::super::request_body::RequestAborted;
use super::session::STREAM_WINDOW_BYTES;
use crate::fairness::Permit;

/// The number of bytes that a call must consume before the client is sent a window update.
const WINDOW_UPDATE_THRESHOLD_BYTES: u32 = STREAM_WINDOW_BYTES / 2;
/// The number of bytes that a call may leave unread before they count against the request body budget.
const UNREAD_BYTES_FREE: usize = 4096;

/// The streams of one connection that have been woken and need to be polled.
#[derive(Default)]
pub(super) struct ReadyQueue(Mutex<ReadyQueueState>);

#[derive(Default)]
struct ReadyQueueState {
    streams: Vec<u32>,
    connection_waker: Option<Waker>,
}

impl ReadyQueue {
    fn lock(&self) -> MutexGuard<'_, ReadyQueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the IDs of all ready streams to the end of `into`.
    pub(super) fn drain_into(&self, into: &mut Vec<u32>) {
        into.append(&mut self.lock().streams);
    }

    /// Registers `waker` to be woken when a stream becomes ready. Returns false, without registering it, if a
    /// stream is already ready.
    pub(super) fn park(&self, waker: &Waker) -> bool {
        let mut state = self.lock();
        if !state.streams.is_empty() {
            return false;
        }
        match &mut state.connection_waker {
            Some(registered) => registered.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
        true
    }

    fn add(&self, stream: u32) {
        let mut state = self.lock();
        state.streams.push(stream);
        let waker = state.connection_waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// The state that a stream shares with its call: the call's waker and the request body buffer.
pub(super) struct StreamShared {
    stream: u32,
    ready: Arc<ReadyQueue>,
    /// True while the stream is in the ready queue.
    is_queued: AtomicBool,
    buffer: Mutex<BodyBuffer>,
}

#[derive(Default)]
struct BodyBuffer {
    /// Body bytes that have been received but not yet read.
    data: Vec<u8>,
    /// The part of the request body budget that is reserved for `data`.
    reservation: Option<Permit>,
    end: Option<Result<(), RequestAborted>>,
    reader: Option<Waker>,
    /// The number of bytes consumed since the last window update.
    consumed_bytes: u32,
    /// True once the call has dropped the request body.
    dropped: bool,
}

impl Wake for StreamShared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.ready.add(self.stream);
        }
    }
}

impl StreamShared {
    pub(super) fn new(stream: u32, ready: Arc<ReadyQueue>) -> Arc<Self> {
        Arc::new(Self { stream, ready, is_queued: AtomicBool::new(false), buffer: Mutex::default() })
    }

    /// Marks the stream as dequeued, so that it can be woken again. Must be called before the stream is
    /// polled.
    pub(super) fn mark_dequeued(&self) {
        self.is_queued.store(false, Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, BodyBuffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends `data` to the request body and counts `padding_bytes` as consumed. Returns false if
    /// `reserve` cannot take the bytes from the request body budget.
    pub(super) fn push(
        &self,
        data: &[u8],
        padding_bytes: u32,
        reserve: impl FnOnce(usize) -> Option<Permit>,
    ) -> bool {
        let mut buffer = self.lock();
        buffer.consumed_bytes = buffer.consumed_bytes.saturating_add(padding_bytes);
        if buffer.dropped {
            return true;
        }
        let reserved = buffer.reservation.as_ref().map_or(0, Permit::units);
        let needed = buffer.data.len() + data.len();
        if needed > UNREAD_BYTES_FREE && needed > reserved {
            let Some(more) = reserve(needed - reserved) else { return false };
            match &mut buffer.reservation {
                Some(reserved) => reserved.merge(more),
                none => *none = Some(more),
            }
        }
        buffer.data.extend_from_slice(data);
        let reader = buffer.reader.take();
        drop(buffer);
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }

    /// Records that the request body is complete or was aborted.
    pub(super) fn end(&self, end: Result<(), RequestAborted>) {
        let mut buffer = self.lock();
        if buffer.end.is_some() {
            return;
        }
        buffer.end = Some(end);
        let reader = buffer.reader.take();
        drop(buffer);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Returns the window increment to send to the client, if it is large enough to justify a WINDOW_UPDATE
    /// frame.
    pub(super) fn take_window_increment(&self) -> Option<u32> {
        let mut buffer = self.lock();
        (buffer.consumed_bytes >= WINDOW_UPDATE_THRESHOLD_BYTES)
            .then(|| std::mem::take(&mut buffer.consumed_bytes))
    }
}

/// The body of an HTTP/2 request, as read by its call.
pub struct Http2Body {
    pub(super) shared: Arc<StreamShared>,
}

impl Http2Body {
    pub(in super::super) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestAborted>>> {
        let mut buffer = self.shared.lock();
        if !buffer.data.is_empty() {
            let data = std::mem::take(&mut buffer.data);
            buffer.reservation = None;
            buffer.consumed_bytes = buffer.consumed_bytes.saturating_add(data.len() as u32);
            let needs_window_update =
                buffer.consumed_bytes >= WINDOW_UPDATE_THRESHOLD_BYTES && buffer.end.is_none();
            drop(buffer);
            if needs_window_update {
                self.shared.wake_by_ref();
            }
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from(data)))));
        }
        match &buffer.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(error)) => Poll::Ready(Some(Err(error.clone()))),
            None => {
                buffer.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    pub(in super::super) fn is_end(&self) -> bool {
        let buffer = self.shared.lock();
        buffer.data.is_empty() && matches!(buffer.end, Some(Ok(())))
    }
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        let mut buffer = self.shared.lock();
        buffer.dropped = true;
        (buffer.data, buffer.reservation, buffer.reader) = (Vec::new(), None, None);
    }
}

/// Polls a call with the waker of its stream.
pub(super) fn poll_on<F: Future + ?Sized>(
    shared: &Arc<StreamShared>,
    future: Pin<&mut F>,
) -> Poll<F::Output> {
    let waker = Waker::from(Arc::clone(shared));
    future.poll(&mut Context::from_waker(&waker))
}
