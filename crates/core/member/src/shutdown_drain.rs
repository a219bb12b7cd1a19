//! Fails in-flight requests during shutdown if no leader is left to complete them.
//!
//! A stopping member closes its ports and lets in-flight requests finish. The last members of a cluster to
//! stop no longer have a quorum, so requests that need one would delay the shutdown until they time out.

use std::time::Instant;

use crate::handle::MemberHandle;

/// Monitors the in-flight requests of a member that is shutting down.
pub struct ShutdownDrain {
    pub(crate) handle: MemberHandle,
    /// The time since which no leader has been known.
    pub(crate) leaderless_since: Option<Instant>,
}

impl ShutdownDrain {
    /// Checks for a leader, and must be called repeatedly while requests are draining. Once no leader has
    /// been known for an election timeout, all requests that need one fail with an error saying that the
    /// member stopped.
    pub fn poll(&mut self) {
        if self.handle.status().leader.is_some() {
            self.leaderless_since = None;
            return;
        }
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        // Wait for one election timeout, because the other members may still elect a leader.
        if since.elapsed() >= self.handle.shared.election_timeout {
            self.handle.shared.fail_pending_requests("the member stopped");
        }
    }
}
