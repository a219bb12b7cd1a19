//! Memory accounting for partially received WebSocket messages, across all sockets.
//!
//! Invariant: if a message would exceed the budget, reading from its socket fails, which closes the socket.
//! Small messages always fit.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use super::super::budget::{MemoryBudget, MemoryReservation, UNCOUNTED_BYTES_MAX};

/// The size of the header of a masked control frame.
const CONTROL_HEADER_BYTES: usize = 6;

/// Tracks the memory used by the incoming message of one socket. Clones share the same state.
#[derive(Clone)]
pub struct MessageMemoryTracker {
    budget: Arc<MemoryBudget>,
    message: Arc<Mutex<PartialMessage>>,
}

#[derive(Default)]
struct PartialMessage {
    bytes: usize,
    /// The number of bytes reserved in the budget.
    reserved_bytes: usize,
    reservation: Option<MemoryReservation>,
}

impl MessageMemoryTracker {
    pub fn new(budget: Arc<MemoryBudget>) -> Self {
        Self { budget, message: Arc::default() }
    }

    /// Accounts for `bytes` more received bytes. Fails if the budget is exhausted.
    fn grow(&self, bytes: usize) -> io::Result<()> {
        let mut message = self.message.lock().unwrap_or_else(PoisonError::into_inner);
        message.bytes = message.bytes.saturating_add(bytes);
        if message.bytes > UNCOUNTED_BYTES_MAX.max(message.reserved_bytes) {
            // Double the reservation, to avoid going to the budget for every chunk.
            message.reserved_bytes = message.bytes.saturating_mul(2);
            message.reservation = None;
            let reservation = self.budget.reserve(message.reserved_bytes);
            let to_io_error =
                |_| io::Error::other("the memory budget for incoming WebSocket messages is exhausted");
            message.reservation = Some(reservation.map_err(to_io_error)?);
        }
        Ok(())
    }

    /// Stops counting a ping or pong, which may arrive between the frames of a message.
    pub fn release_control_frame(&self, payload_bytes: usize) {
        let mut message = self.message.lock().unwrap_or_else(PoisonError::into_inner);
        message.bytes = message.bytes.saturating_sub(CONTROL_HEADER_BYTES + payload_bytes);
        if message.bytes <= UNCOUNTED_BYTES_MAX {
            *message = PartialMessage { bytes: message.bytes, ..PartialMessage::default() };
        }
    }

    /// Releases the reservation once the message is complete and has been handed to the caller.
    pub fn release(&self) {
        *self.message.lock().unwrap_or_else(PoisonError::into_inner) = PartialMessage::default();
    }
}

/// A reader that charges the bytes it receives to the memory budget.
pub struct MeteredReader<S> {
    stream: S,
    memory: MessageMemoryTracker,
}

impl<S> MeteredReader<S> {
    pub fn new(stream: S, memory: MessageMemoryTracker) -> Self {
        Self { stream, memory }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredReader<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        match Pin::new(&mut self.stream).poll_read(context, buffer) {
            Poll::Ready(Ok(())) => Poll::Ready(self.memory.grow(buffer.filled().len() - before)),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_messages_share_one_budget_and_small_ones_are_exempt() {
        let budget = Arc::new(MemoryBudget::new(1 << 20));
        let [first, second, small] = [(); 3].map(|()| MessageMemoryTracker::new(Arc::clone(&budget)));
        first.grow(400_000).expect("the budget has capacity");
        assert!(second.grow(400_000).is_err(), "the first socket has reserved most of the budget");
        small.grow(UNCOUNTED_BYTES_MAX).expect("small messages always fit");
        first.release();
        second.release();
        second.grow(400_000).expect("the budget has capacity again");
        drop(second);
        first.grow(400_000).expect("dropping a tracker releases its reservation");
    }
}
