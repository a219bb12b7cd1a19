//! The slow-request log.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Etcd3Thread;
use super::methods::Method;
use super::request_summary::summarize;

/// A guard for a unary request in progress. When it is dropped, it logs the request if it took too long,
/// regardless of the result.
pub(super) struct SlowRequestGuard {
    method: Method,
    message: Bytes,
    started_at: Instant,
    limit: Duration,
}

impl SlowRequestGuard {
    /// Starts timing a request. Returns `None` if no time limit applies to it.
    pub fn new(thread: &Etcd3Thread, method: Method, message: &Bytes) -> Option<Self> {
        // These calls wait for other clients, so a long duration is normal.
        if matches!(method, Method::Lock | Method::Campaign) {
            return None;
        }
        let limit = thread.shared.config.slow_request?;
        Some(Self { method, message: message.clone(), started_at: Instant::now(), limit })
    }
}

impl Drop for SlowRequestGuard {
    fn drop(&mut self) {
        let took = self.started_at.elapsed();
        if took > self.limit {
            let (method, expected) = (self.method.entry().path, self.limit);
            let request = summarize(self.method, &self.message).map(|summary| summary.to_string());
            let (request, bytes) = (request.unwrap_or_default(), self.message.len());
            tracing::warn!(method, ?took, ?expected, request, bytes, "request took too long");
        }
    }
}
