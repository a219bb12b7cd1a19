//! Says which requests take long.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Thread;
use super::described::describe;
use super::methods::Method;

/// A unary request under way. Once it is over, however it ended, it is logged if it took too long.
pub(super) struct Watched {
    method: Method,
    message: Bytes,
    begun: Instant,
    limit: Duration,
}

impl Watched {
    /// `None`: it may take as long as it likes.
    pub fn new(thread: &Thread, method: Method, message: &Bytes) -> Option<Self> {
        // Others may hold what these wait for.
        if matches!(method, Method::Lock | Method::Campaign) {
            return None;
        }
        let limit = thread.shared.config.slow_request?;
        Some(Self { method, message: message.clone(), begun: Instant::now(), limit })
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        let took = self.begun.elapsed();
        if took > self.limit {
            let (method, expected) = (self.method.entry().path, self.limit);
            let request = describe(self.method, &self.message).map(|described| described.to_string());
            let (request, bytes) = (request.unwrap_or_default(), self.message.len());
            tracing::warn!(method, ?took, ?expected, request, bytes, "request took too long");
        }
    }
}
