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
use quorate_net::listener::{Body, BudgetExceeded, MemoryBudget, MemoryReservation};

use super::error::EventStoreError;

/// The smallest budget, in bytes.
const BYTES_MIN: usize = 256 << 20;
/// The budget is at least this multiple of the largest event, so that any event can be read. It is in memory
/// as loaded, in a page and encoded, and JSON escapes make it up to six times as long.
const BYTES_PER_EVENT_BYTE: usize = 10;
/// The size up to which a single response is not counted.
const UNCOUNTED_BYTES_MAX: usize = 8 << 10;

impl From<BudgetExceeded> for EventStoreError {
    fn from(error: BudgetExceeded) -> Self {
        // Clients retry after this text.
        Status::with(Code::Unavailable, format!("Server Is Too Busy: {error}")).into()
    }
}

/// The memory budget for responses.
pub(super) struct ResponseBudget(MemoryBudget);

/// The memory of a page of events that is being assembled.
pub(super) struct PageMemory<'a> {
    budget: &'a ResponseBudget,
    bytes: usize,
    reservation: Option<MemoryReservation>,
}

impl ResponseBudget {
    pub fn new(event_bytes_max: usize) -> Self {
        Self(MemoryBudget::new(BYTES_MIN.max(event_bytes_max.saturating_mul(BYTES_PER_EVENT_BYTE))))
    }

    pub fn reserve(&self, bytes: usize) -> Result<MemoryReservation, EventStoreError> {
        Ok(self.0.reserve(bytes)?)
    }

    /// Returns an encoded message that counts against the budget until it is dropped.
    pub fn count(&self, message: Bytes) -> Result<Bytes, EventStoreError> {
        let bytes = message.len();
        Ok(self.0.count_response(message, if bytes > UNCOUNTED_BYTES_MAX { bytes } else { 0 })?)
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
    fn pages_and_messages_share_the_budget_until_they_are_dropped() {
        let budget = ResponseBudget(MemoryBudget::new(250_000));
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
