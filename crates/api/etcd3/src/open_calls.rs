//! The memory budget for what a client can keep open indefinitely: streams, watchers, and locks and campaigns
//! that wait. The budget for request bodies covers a request only while it arrives.

use quorate_net::listener::{MemoryBudget, MemoryReservation};

use super::errors::{Code, Status};

/// The approximate memory of a call without its request. The next constant is that of a watcher without its
/// keys.
const CALL_BYTES: usize = 8 * 1024;
const WATCHER_BYTES: usize = 768;
/// A call keeps its request, and may derive a key and a prefix from it.
const REQUEST_COPIES: usize = 3;

const EXHAUSTED: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: too many watchers, streams and waiting locks are open on this member; close some, or use \
     another member",
);

pub(super) struct OpenCallBudget(MemoryBudget);

impl OpenCallBudget {
    pub fn new(bytes_max: usize) -> Self {
        Self(MemoryBudget::new(bytes_max))
    }

    /// Reserves the memory of a call of the current client.
    pub fn reserve_call(&self, request_bytes: usize) -> Result<MemoryReservation, Status> {
        self.0.reserve_exactly(CALL_BYTES + REQUEST_COPIES * request_bytes).map_err(|_| EXHAUSTED)
    }

    /// Reserves the memory of a watcher of the current client. Its keys share the memory of its request.
    pub fn reserve_watcher(&self, request_bytes: usize) -> Result<MemoryReservation, Status> {
        self.0.reserve_exactly(WATCHER_BYTES + request_bytes).map_err(|_| EXHAUSTED)
    }
}
