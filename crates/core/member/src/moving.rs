//! The part of a member's handle that concerns changes of address. See
//! `docs/decisions/0065-moving-a-member.md`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_replica::RequestError;

use crate::handle::MemberHandle;
use crate::locks::locked;

const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl MemberHandle {
    /// Returns the peer URLs at which this process runs. The member list has others until a move is committed.
    #[must_use]
    pub fn advertised_peer_urls(&self) -> &[String] {
        &self.shared.advertised_peer_urls
    }

    /// Replaces the peer URLs at which the other configured nodes were last found, for example through DNS. A
    /// member without a leader looks for its cluster there, and trusts these URLs like its configuration.
    pub fn set_peer_hints(&self, urls: Vec<String>) {
        *locked(&self.shared.peer_hints) = urls;
    }

    /// Returns whether this member has changed its address and is not a voter again yet.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        self.shared.is_moving.load(Ordering::Acquire)
    }

    /// Waits until a moved member votes again. Health checks are reads, and a rolling restart that took one for
    /// success any earlier could stop a voter that the quorum still needs.
    pub(crate) async fn wait_for_promotion(&self) -> Result<(), RequestError> {
        let promoted = async {
            while self.is_moving() {
                tokio::time::sleep(PROMOTION_POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(self.shared.request_timeout, promoted).await.map_err(|_| RequestError::TimedOut)
    }
}
