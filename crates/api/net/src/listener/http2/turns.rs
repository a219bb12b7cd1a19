//! Which streams of a connection have something to do, and what a stream shares with the call that it carries.
//!
//! A call runs on the task of its connection. What wakes it puts its stream into a list, once, and wakes the connection
//! where the list was empty: however many calls are answered together, the connection runs once and writes once.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use http_body::Frame;
use tokio::sync::OwnedSemaphorePermit;

use super::super::request_body::{BodyBudget, RequestBroken};
use super::session::STREAM_WINDOW_BYTES;

/// A client is told that it may send more once so much was read.
const TELL_BYTES: u32 = STREAM_WINDOW_BYTES / 2;
/// Bytes that a call may leave unread before they count in the budget for bodies.
const UNREAD_BYTES_FREE: usize = 4096;

/// The streams of one connection that were woken.
#[derive(Default)]
pub(super) struct Turns(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    streams: Vec<u32>,
    connection: Option<Waker>,
}

impl Turns {
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the streams that were woken to the end of `into`.
    pub(super) fn take(&self, into: &mut Vec<u32>) {
        into.append(&mut self.lock().streams);
    }

    /// The connection rests until a stream is woken. False: one was already.
    pub(super) fn rest(&self, waker: &Waker) -> bool {
        let mut waiting = self.lock();
        if !waiting.streams.is_empty() {
            return false;
        }
        match &mut waiting.connection {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
        true
    }

    fn add(&self, stream: u32) {
        let mut waiting = self.lock();
        waiting.streams.push(stream);
        let waker = waiting.connection.take();
        drop(waiting);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// What a stream shares with its call: whose turn it is, and the request's body.
pub(super) struct Line {
    stream: u32,
    turns: Arc<Turns>,
    /// The stream is in the list.
    listed: AtomicBool,
    inbox: Mutex<Inbox>,
}

#[derive(Default)]
struct Inbox {
    /// What came and was not read.
    data: Vec<u8>,
    /// Its share of the budget.
    held: Option<OwnedSemaphorePermit>,
    end: Option<Result<(), RequestBroken>>,
    reader: Option<Waker>,
    /// Bytes that were read since the client was last allowed to send more.
    read: u32,
    /// The call reads no more.
    dropped: bool,
}

impl Wake for Line {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.listed.swap(true, Ordering::AcqRel) {
            self.turns.add(self.stream);
        }
    }
}

impl Line {
    pub(super) fn new(stream: u32, turns: Arc<Turns>) -> Arc<Self> {
        Arc::new(Self { stream, turns, listed: AtomicBool::new(false), inbox: Mutex::default() })
    }

    /// Its turn has come: from here on it can be woken again.
    pub(super) fn begin_turn(&self) {
        self.listed.store(false, Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds to the request's body what came with so many bytes of padding. False: the bodies of all requests hold as much as
    /// they may.
    pub(super) fn push(&self, data: &[u8], padding_bytes: u32, budget: &BodyBudget) -> bool {
        let mut inbox = self.lock();
        inbox.read = inbox.read.saturating_add(padding_bytes);
        if inbox.dropped {
            return true;
        }
        let held = inbox.held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let wanted = inbox.data.len() + data.len();
        if wanted > UNREAD_BYTES_FREE && wanted > held {
            let Some(more) = budget.try_take(wanted - held) else { return false };
            match &mut inbox.held {
                Some(held) => held.merge(more),
                none => *none = Some(more),
            }
        }
        inbox.data.extend_from_slice(data);
        let reader = inbox.reader.take();
        drop(inbox);
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }

    /// The request is whole, or broke off.
    pub(super) fn end(&self, end: Result<(), RequestBroken>) {
        let mut inbox = self.lock();
        if inbox.end.is_some() {
            return;
        }
        inbox.end = Some(end);
        let reader = inbox.reader.take();
        drop(inbox);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// How many bytes more the client may send now, where that is worth telling it.
    pub(super) fn more_wanted(&self) -> Option<u32> {
        let mut inbox = self.lock();
        (inbox.read >= TELL_BYTES).then(|| std::mem::take(&mut inbox.read))
    }
}

/// The body of a request, at its call.
pub struct Arriving {
    pub(super) line: Arc<Line>,
}

impl Arriving {
    pub(in super::super) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestBroken>>> {
        let mut inbox = self.line.lock();
        if !inbox.data.is_empty() {
            let data = std::mem::take(&mut inbox.data);
            inbox.held = None;
            inbox.read = inbox.read.saturating_add(data.len() as u32);
            let tell = inbox.read >= TELL_BYTES && inbox.end.is_none();
            drop(inbox);
            if tell {
                self.line.wake_by_ref();
            }
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from(data)))));
        }
        match &inbox.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(broken)) => Poll::Ready(Some(Err(broken.clone()))),
            None => {
                inbox.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    pub(in super::super) fn is_end(&self) -> bool {
        let inbox = self.line.lock();
        inbox.data.is_empty() && matches!(inbox.end, Some(Ok(())))
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        let mut inbox = self.line.lock();
        inbox.dropped = true;
        (inbox.data, inbox.held, inbox.reader) = (Vec::new(), None, None);
    }
}

/// Polls a call on its stream's behalf.
pub(super) fn poll_on<F: Future + ?Sized>(line: &Arc<Line>, future: Pin<&mut F>) -> Poll<F::Output> {
    let waker = Waker::from(Arc::clone(line));
    future.poll(&mut Context::from_waker(&waker))
}
