//! What waits in the log loop: each of it has a bound in [`LogLoopConfig`](super::LogLoopConfig).

use super::LogLoop;

/// How much waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Requests of this member's clients whose outcome is not known: at most `proposals_max`.
    pub requests: usize,
    /// Places in the queue of those that are to be sent: at most twice as many.
    pub requests_to_send: usize,
    /// Reads that wait for a quorum: at most twice `reads_max`, one round and the next.
    pub reads: usize,
    /// Expiries that this leader decided and has not proposed.
    pub expiries: usize,
    /// Committed entries that the apply stage has not reported back, and their bytes. Beyond `apply_lag_entries_max` and
    /// `apply_lag_bytes_max` only what was under way by then comes in.
    pub applying: usize,
    pub applying_bytes: usize,
    /// Committed entries that wait for the member list of a snapshot.
    pub unjudged: usize,
    /// Bytes of the log in memory.
    pub log_bytes: usize,
}

impl LogLoop {
    #[must_use]
    pub fn queues(&self) -> Queues {
        let (requests, requests_to_send) = self.proposals.counts();
        Queues {
            requests,
            requests_to_send,
            reads: self.reads.count(),
            expiries: self.expiries.len(),
            applying: self.applying.len(),
            applying_bytes: self.applying_bytes,
            unjudged: self.unjudged.len(),
            log_bytes: self.consensus.log_bytes(),
        }
    }
}
