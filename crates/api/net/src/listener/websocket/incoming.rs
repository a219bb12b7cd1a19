//! What WebSockets hold of messages that are not whole yet, all of them together.
//!
//! Invariant: a socket whose message would exceed the bound can't be read any more, which ends it. Small messages always fit.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};

use super::super::budget::{Budget, FREE_BYTES, Taken};

/// Of one socket. Clones stand for the same.
#[derive(Clone)]
pub struct Held {
    budget: Arc<Budget>,
    message: Arc<Mutex<Message>>,
}

#[derive(Default)]
struct Message {
    bytes: usize,
    /// For how many bytes there is a share of the budget.
    covered: usize,
    share: Option<Taken>,
}

impl Held {
    pub fn new(budget: Arc<Budget>) -> Self {
        Self { budget, message: Arc::default() }
    }

    /// So many more bytes came.
    fn grow(&self, bytes: usize) -> io::Result<()> {
        let mut message = self.message.lock().unwrap_or_else(PoisonError::into_inner);
        message.bytes = message.bytes.saturating_add(bytes);
        if message.bytes > FREE_BYTES.max(message.covered) {
            // In steps that double, so that the budget is not asked for each piece.
            message.covered = message.bytes.saturating_mul(2);
            message.share = None;
            let share = self.budget.take(message.covered);
            let full = |_| io::Error::other("the messages of WebSockets take up all the memory for them");
            message.share = Some(share.map_err(full)?);
        }
        Ok(())
    }

    /// The message is whole, and somebody else's.
    pub fn passed_on(&self) {
        *self.message.lock().unwrap_or_else(PoisonError::into_inner) = Message::default();
    }
}

/// A socket whose bytes are counted as they come.
pub struct Counted<S> {
    stream: S,
    held: Held,
}

impl<S> Counted<S> {
    pub fn new(stream: S, held: Held) -> Self {
        Self { stream, held }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        match Pin::new(&mut self.stream).poll_read(context, into) {
            Poll::Ready(Ok(())) => Poll::Ready(self.held.grow(into.filled().len() - before)),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_messages_share_one_bound_and_small_ones_need_none() {
        let budget = Arc::new(Budget::new(1 << 20));
        let [one, two, small] = [(); 3].map(|()| Held::new(Arc::clone(&budget)));
        one.grow(400_000).expect("room");
        assert!(two.grow(400_000).is_err(), "the first has most of it");
        small.grow(FREE_BYTES).expect("always");
        one.passed_on();
        two.passed_on();
        two.grow(400_000).expect("room again");
        drop(two);
        one.grow(400_000).expect("what is dropped holds nothing");
    }
}
