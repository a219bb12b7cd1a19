//! Request bodies, and the memory budget that the bodies of all of a member's requests share.
//!
//! A request takes a [`BodyReservation`] of a [`BodyBudget`] as its body arrives, and releases it once it has
//! been handled. When the budget is exhausted, reading pauses until memory is free. If none becomes free in
//! time, the request is rejected.
//!
//! Invariants:
//!
//! - One client never holds more than the budget, and clients that hold little can exceed it by a quarter in
//!   total (see [`crate::fairness`]).
//! - A client that sends nothing holds nothing.
//! - No request waits forever, so requests that wait for each other's memory cannot deadlock.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::mpsc;

use super::http2::Http2Body;
use crate::fairness::{ClientId, FairPool, Permit, current_client};

/// The default budget for all request bodies of a member, which is twice the largest body.
pub const BODIES_BYTES_MAX: usize = 128 << 20;
/// How long a body waits for memory by default.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of bytes beyond a request's limit that are still read and discarded. A client that is
/// disconnected while sending may never read the error.
const DISCARDED_BYTES_MAX: usize = 32 << 20;
/// How long the body of a rejected request is read and discarded.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of an incoming request.
pub enum RequestBody {
    /// The body of an HTTP/1 request.
    Http1(Incoming),
    /// The body of an HTTP/2 request.
    Http2(Http2Body),
    /// Chunks sent from within this process.
    InProcess(mpsc::Receiver<Bytes>),
}

impl RequestBody {
    /// Reads and discards the body of a rejected request, within a time and size limit. A client that is
    /// disconnected while sending may never read the error.
    pub async fn discard(mut self) {
        let read = async {
            let mut bytes = 0;
            while bytes <= DISCARDED_BYTES_MAX
                && let Some(Ok(frame)) = self.frame().await
            {
                bytes += frame.data_ref().map_or(0, Bytes::len);
            }
        };
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, read).await;
    }
}

/// The error of a request body that was interrupted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RequestAborted(String);

impl RequestAborted {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = RequestAborted;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestAborted>>> {
        match self.get_mut() {
            Self::Http1(body) => {
                Pin::new(body).poll_frame(context).map_err(|error| RequestAborted::new(error.to_string()))
            }
            Self::Http2(body) => body.poll(context),
            Self::InProcess(chunks) => chunks.poll_recv(context).map(|chunk| Some(Ok(Frame::data(chunk?)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2(body) => body.is_end(),
            Self::InProcess(chunks) => chunks.is_closed() && chunks.is_empty(),
        }
    }
}

/// The memory budget for request bodies. Clones share the same budget.
#[derive(Clone)]
pub struct BodyBudget {
    pool: FairPool,
    bytes_max: usize,
    timeout: Duration,
}

impl fmt::Debug for BodyBudget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "BodyBudget({} of {} bytes left)", self.pool.available(), self.bytes_max)
    }
}

impl Default for BodyBudget {
    fn default() -> Self {
        Self::new(BODIES_BYTES_MAX)
    }
}

impl BodyBudget {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        Self { pool: FairPool::new(bytes_max), bytes_max, timeout: RESERVE_TIMEOUT }
    }

    /// Sets how long a body waits for memory.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the number of bytes that are currently available.
    #[must_use]
    pub fn bytes_left(&self) -> usize {
        self.pool.available()
    }

    /// Reserves `bytes` bytes if they are available to `client` immediately.
    pub(super) fn try_reserve(&self, client: ClientId, bytes: usize) -> Option<Permit> {
        self.pool.try_acquire(client, bytes)
    }

    /// Returns an empty reservation for one request.
    #[must_use]
    pub fn reservation(&self) -> BodyReservation {
        BodyReservation { budget: self.clone(), permits: Arc::default() }
    }
}

/// The memory that one request holds in the budget. It is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct BodyReservation {
    budget: BodyBudget,
    /// Memory is charged to the request's client at the time, which changes when it is authenticated.
    permits: Arc<Mutex<Vec<Permit>>>,
}

impl BodyReservation {
    /// Grows the reservation by `bytes` bytes, waiting for memory if necessary.
    async fn grow_by(&self, bytes: usize) -> Result<(), BodyError> {
        let BodyBudget { pool, bytes_max, timeout } = &self.budget;
        let additional = pool.acquire(current_client(), bytes, *timeout).await;
        self.add_permit(additional.ok_or(BodyError::OverBudget { bytes_max: *bytes_max })?);
        Ok(())
    }

    fn add_permit(&self, additional: Permit) {
        let mut permits = self.lock();
        match permits.iter_mut().find(|permit| permit.client() == additional.client()) {
            Some(permit) => permit.merge(additional),
            None => permits.push(additional),
        }
    }

    fn bytes(&self) -> usize {
        self.lock().iter().map(Permit::units).sum()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Permit>> {
        self.permits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grows the reservation to at least `bytes` bytes, waiting for memory if necessary.
    pub async fn grow_to(&self, bytes: usize) -> Result<(), BodyError> {
        let held = self.bytes();
        if bytes > held { self.grow_by(bytes - held).await } else { Ok(()) }
    }

    /// Grows the reservation to at least `bytes` bytes without waiting. A large waiting reservation would
    /// block all later ones.
    pub fn try_grow_to(&self, bytes: usize) -> Result<(), BodyError> {
        let additional = self.budget.try_reserve(current_client(), bytes.saturating_sub(self.bytes()));
        self.add_permit(additional.ok_or(BodyError::OverBudget { bytes_max: self.budget.bytes_max })?);
        Ok(())
    }

    /// Releases whatever the reservation holds beyond `bytes` bytes.
    pub fn shrink_to(&self, bytes: usize) {
        let mut remaining = bytes;
        self.lock().retain_mut(|permit| {
            permit.shrink_to(remaining);
            remaining -= permit.units();
            permit.units() > 0
        });
    }

    /// Releases the whole reservation. The request continues without holding budgeted memory.
    pub fn release(&self) {
        self.lock().clear();
    }
}

/// The reason why a request body could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body was not received completely, for the given reason.
    #[error("the request body is incomplete: {0}")]
    Incomplete(String),
    /// The body is larger than `bytes_max` bytes.
    #[error("the request body is larger than {bytes_max} bytes")]
    TooLong { bytes_max: usize },
    /// The budget is exhausted. Nothing was changed, so the request can be retried.
    #[error(
        "in-flight requests have exhausted the memory budget for request bodies ({bytes_max} bytes); \
         nothing was changed, try again shortly"
    )]
    OverBudget { bytes_max: usize },
}

/// Reads a complete body of at most `bytes_max` bytes, and charges its memory to `reservation`.
pub async fn read_full_body<B>(
    body: B,
    bytes_max: usize,
    reservation: &BodyReservation,
) -> Result<Bytes, BodyError>
where
    B: http_body::Body + Send,
    B::Data: Send,
    B::Error: fmt::Display,
{
    let mut body = std::pin::pin!(body);
    let (mut collected, mut len) = (BytesMut::new(), 0usize);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| BodyError::Incomplete(error.to_string()))?;
        // Trailers are ignored.
        let Ok(data) = frame.into_data() else { continue };
        len = len.saturating_add(data.remaining());
        if len <= bytes_max {
            reservation.grow_by(data.remaining()).await?;
            collected.put(data);
        } else {
            collected = BytesMut::new();
        }
        if len > bytes_max.saturating_add(DISCARDED_BYTES_MAX) {
            break;
        }
    }
    if len > bytes_max { Err(BodyError::TooLong { bytes_max }) } else { Ok(collected.freeze()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(bytes: usize) -> http_body_util::Full<Bytes> {
        http_body_util::Full::new(vec![0; bytes].into())
    }

    #[tokio::test]
    async fn body_waits_for_memory_and_is_rejected_on_timeout() {
        let budget = BodyBudget::new(100).with_timeout(Duration::from_millis(50));
        let (first, second) = (budget.reservation(), budget.reservation());
        assert_eq!(read_full_body(body(80), 1000, &first).await.map(|body| body.len()), Ok(80));
        let rejected = read_full_body(body(30), 1000, &second).await;
        assert_eq!(rejected, Err(BodyError::OverBudget { bytes_max: 100 }));
        assert_eq!(read_full_body(body(20), 1000, &second).await.map(|body| body.len()), Ok(20));
        drop(second);

        let long_timeout = budget.clone().with_timeout(Duration::from_secs(60));
        let third = long_timeout.reservation();
        let waiting =
            tokio::spawn(async move { read_full_body(body(100), 1000, &third).await.map(|body| body.len()) });
        drop(first);
        assert_eq!(waiting.await.expect("the task does not panic"), Ok(100));
        assert_eq!(budget.bytes_left(), 100, "the whole budget is available again");
    }

    #[tokio::test]
    async fn oversized_body_reserves_no_more_than_the_request_limit() {
        let budget = BodyBudget::new(100);
        let reservation = budget.reservation();
        assert_eq!(
            read_full_body(body(81), 80, &reservation).await,
            Err(BodyError::TooLong { bytes_max: 80 })
        );
        assert_eq!(budget.bytes_left(), 100);
        assert_eq!(
            read_full_body(body(101), 1000, &reservation).await,
            Err(BodyError::OverBudget { bytes_max: 100 })
        );
    }
}
