//! The memory budget for responses, which all clients of gRPC, AtomPub and TCP share.
//!
//! Three things count against it: an event from before it is loaded until it is dropped, a page of events while
//! it is assembled, and an encoded message until the connection has sent it. Events and pages of up to 64 KiB
//! are not counted, and neither are 8 KiB of a call's messages.
//!
//! Invariant: a write is never rejected because of its response, since it has already taken effect by then.

use bytes::Bytes;
use http::Response;
use quorate_net::grpc::{Code, Status};
use quorate_net::listener::{Body, BodySender, BudgetExceeded, MemoryBudget, MemoryReservation};

use super::error::EventStoreError;

/// The smallest budget, in bytes.
const BYTES_MIN: usize = 256 << 20;
/// The budget is at least this multiple of the largest event, so that any event can be read. It is in memory
/// as loaded, in a page and encoded, and JSON escapes make it up to six times as long.
const BYTES_PER_EVENT_BYTE: usize = 10;
/// The size up to which a single response is not counted. Streamed responses are counted in units of this
/// size.
const UNCOUNTED_BYTES_MAX: usize = 8 << 10;
/// Reading pauses while more than this many bytes are queued for the client.
pub(super) const QUEUED_BYTES_MAX: usize = 256 << 10;
/// The maximum number of reads and catch-up subscriptions in progress. Clients that have few may exceed it.
const STREAMING_CALLS_MAX: usize = 32_768;
/// The maximum number of consumers of persistent subscriptions on one node. Clients that have few may exceed it.
/// One user cannot reach the cluster's limit through seven nodes.
const CONSUMERS_MAX: usize = quorate_models::streams::subscriptions::ALL_CONSUMERS_MAX / 8;

impl From<BudgetExceeded> for EventStoreError {
    fn from(error: BudgetExceeded) -> Self {
        // Clients retry after this text.
        Status::with(Code::Unavailable, format!("Server Is Too Busy: {error}")).into()
    }
}

/// The memory budget for responses.
pub(super) struct ResponseBudget {
    memory: MemoryBudget,
    /// One unit for each streaming call, which bounds the memory that calls hold without being counted.
    calls: MemoryBudget,
    /// One unit for each consumer.
    consumers: MemoryBudget,
}

/// The memory of a page of events that is being assembled.
pub(super) struct PageMemory<'a> {
    budget: &'a ResponseBudget,
    bytes: usize,
    reservation: Option<MemoryReservation>,
}

impl ResponseBudget {
    pub fn new(event_bytes_max: usize) -> Self {
        Self::with_bytes_max(BYTES_MIN.max(event_bytes_max.saturating_mul(BYTES_PER_EVENT_BYTE)))
    }

    fn with_bytes_max(bytes_max: usize) -> Self {
        Self {
            memory: MemoryBudget::new(bytes_max),
            calls: MemoryBudget::new(STREAMING_CALLS_MAX),
            consumers: MemoryBudget::new(CONSUMERS_MAX),
        }
    }

    /// Counts a streaming call for as long as the returned value lives.
    pub fn admit_call(&self) -> Result<MemoryReservation, EventStoreError> {
        self.calls.reserve_exactly(1).map_err(|_| {
            let message = format!(
                "Server Is Too Busy: this node serves {STREAMING_CALLS_MAX} reads and subscriptions; end \
                 some of them, or use another node"
            );
            Status::with(Code::Unavailable, message).into()
        })
    }

    /// Counts a consumer of a persistent subscription for as long as the returned value lives.
    pub fn admit_consumer(&self) -> Result<MemoryReservation, EventStoreError> {
        self.consumers.reserve_exactly(1).map_err(|_| {
            let message = format!(
                "Server Is Too Busy: this node serves {CONSUMERS_MAX} consumers of persistent subscriptions; \
                 disconnect some of them, or use another node"
            );
            Status::with(Code::Unavailable, message).into()
        })
    }

    /// Queues a message of a streaming call. The message that completes a unit is charged for all of it, so
    /// that small messages are counted without a reservation for each.
    pub fn push(&self, outgoing: &BodySender, message: Bytes) -> Result<(), EventStoreError> {
        let uncounted = (outgoing.pushed_bytes() % UNCOUNTED_BYTES_MAX as u64) as usize;
        let units = (uncounted + message.len()) / UNCOUNTED_BYTES_MAX;
        outgoing.push(self.memory.count_response(message, units * UNCOUNTED_BYTES_MAX)?);
        Ok(())
    }

    /// Returns the number of queued bytes at which a call pauses. Queues are kept short while memory is
    /// scarce, so that many slow subscribers wait instead of failing.
    pub fn queued_bytes_max(&self, outgoing: &BodySender) -> usize {
        let is_scarce = outgoing.queued_bytes() >= UNCOUNTED_BYTES_MAX && self.memory.is_half_used();
        if is_scarce { UNCOUNTED_BYTES_MAX } else { QUEUED_BYTES_MAX }
    }

    /// Returns whether the current page must end. Waiting for a slow client while holding a pin would prevent
    /// space from being reclaimed.
    pub fn is_full(&self, outgoing: &BodySender) -> bool {
        outgoing.queued_bytes() > 2 * self.queued_bytes_max(outgoing)
    }

    /// Called before each page. Applies backpressure from a slow client, and yields to the thread's other
    /// calls.
    pub async fn apply_backpressure(&self, outgoing: &BodySender) {
        outgoing.wait_until_below(self.queued_bytes_max(outgoing)).await;
        tokio::task::consume_budget().await;
    }

    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, EventStoreError> {
        Ok(self.memory.reserve(bytes)?)
    }

    /// Returns an encoded message that counts against the budget until it is dropped.
    pub fn count(&self, message: Bytes) -> Result<Bytes, EventStoreError> {
        let bytes = message.len();
        Ok(self.memory.count_response(message, if bytes > UNCOUNTED_BYTES_MAX { bytes } else { 0 })?)
    }

    /// Applies [`Self::count`] to a response whose body is a single buffer.
    pub fn count_response(&self, mut response: Response<Body>) -> Result<Response<Body>, EventStoreError> {
        if let Body::Full { data, .. } = response.body_mut() {
            *data = data.take().map(|data| self.count(data)).transpose()?;
        }
        Ok(response)
    }

    pub fn page(&self) -> PageMemory<'_> {
        PageMemory { budget: self, bytes: 0, reservation: None }
    }
}

impl PageMemory<'_> {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts an event that joins the page.
    pub fn add(&mut self, event: &impl prost::Message) -> Result<(), EventStoreError> {
        self.bytes += event.encoded_len();
        self.reservation = None;
        self.reservation = Some(self.budget.reserve(self.bytes)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_messages_of_stalled_calls_shorten_the_queues_and_then_exhaust_the_budget() {
        let budget = ResponseBudget::with_bytes_max(4 << 20);
        let stall = || {
            let (outgoing, body) = quorate_net::listener::body_channel();
            while !budget.is_full(&outgoing) {
                budget.push(&outgoing, vec![0; 1000].into()).ok()?;
            }
            Some((outgoing, body))
        };
        let calls: Vec<_> = std::iter::from_fn(stall).take(1000).collect();
        let queued: Vec<_> = calls.iter().map(|(outgoing, _)| outgoing.queued_bytes()).collect();
        assert_eq!((queued[0], queued[100]), (525_000, 17_000));
        assert!(queued.iter().sum::<usize>() < 5 << 20, "{} calls", calls.len());
        drop(calls);
        assert!(budget.reserve(4 << 20).is_ok());
    }

    #[test]
    fn streaming_calls_and_consumers_are_limited() {
        let budget = ResponseBudget::new(0);
        let calls: Vec<_> = (0..=STREAMING_CALLS_MAX).map_while(|_| budget.admit_call().ok()).collect();
        assert_eq!(calls.len(), STREAMING_CALLS_MAX);
        let consumers: Vec<_> = (0..=CONSUMERS_MAX).map_while(|_| budget.admit_consumer().ok()).collect();
        assert_eq!(consumers.len(), CONSUMERS_MAX);
    }

    #[test]
    fn pages_and_messages_share_the_budget_until_they_are_dropped() {
        let budget = ResponseBudget::with_bytes_max(250_000);
        let response = Response::new(Body::full(vec![0; 100_000].into()));
        let response = budget.count_response(response).expect("the response fits");
        let (mut page, small_event) = (budget.page(), "x".repeat(1000));
        let events = (0..1000).take_while(|_| page.add(&small_event).is_ok()).count();
        assert_eq!(events, 149);
        drop((page, response));
        let message = budget.count(vec![0; 250_000].into()).expect("the whole budget is free");
        let error = budget.count(message.slice(..100_000)).expect_err("the budget is exhausted");
        assert!(error.status.code == Code::Unavailable && error.status.message.contains("Too Busy"));
    }
}
