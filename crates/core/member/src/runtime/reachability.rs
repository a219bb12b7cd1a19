//! Logs the state of a peer's connections. It writes one line when the peer is connected, lost or
//! unreachable, rather than one per connection and attempt.
//!
//! Invariant: two consecutive lines about a peer are never the same.

use std::sync::Mutex;

use quorate_replica::membership::Member;

use crate::locks::locked;

const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// The state that was last logged.
#[derive(Debug, PartialEq, Eq)]
enum LoggedState {
    Unknown,
    Connected,
    Lost,
    /// The peer is unreachable for this reason.
    Failed(String),
}

/// The logged connection state of one peer, shared by all its connections.
#[derive(Debug)]
pub struct Reachability {
    peer: Member,
    logged: Mutex<LoggedState>,
}

impl Reachability {
    pub fn new(peer: Member) -> Self {
        Self { peer, logged: Mutex::new(LoggedState::Unknown) }
    }

    pub fn record_connected(&self) {
        if self.transition_to(LoggedState::Connected) {
            // These are etcd's words. The entry point of bitnami's image waits for them at every restart.
            let message = "established TCP streaming connection with remote peer";
            tracing::info!(peer = %self.peer.id, name = self.peer.name, "{message}");
        }
    }

    pub fn record_lost(&self) {
        if self.transition_to(LoggedState::Lost) {
            tracing::info!(peer = %self.peer.id, name = self.peer.name, "lost the connection to a peer");
        }
    }

    /// Returns true if no failure has been logged since the peer was last connected.
    pub fn was_connected(&self) -> bool {
        matches!(*locked(&self.logged), LoggedState::Connected | LoggedState::Lost)
    }

    /// Records a failed connection attempt. A peer that is merely down (`is_down`) is logged only if it was
    /// not connected before.
    pub fn record_failure(&self, error: &str, is_down: bool) {
        if is_down && self.was_connected() {
            return;
        }
        if !self.transition_to(LoggedState::Failed(error.to_owned())) {
            return;
        }
        let Member { id, name, peer_urls, .. } = &self.peer;
        if is_down {
            tracing::info!(peer = %id, name, urls = peer_urls.join(","), error, "cannot connect to a peer yet");
        } else if error.contains(CLUSTER_MISMATCH) {
            // Scripts written for etcd look for a field `error` with exactly this value.
            let (detail, error) = (error, CLUSTER_MISMATCH);
            tracing::warn!(peer = %id, name, urls = peer_urls.join(","), error, detail, "cannot connect to a peer");
        } else {
            tracing::warn!(peer = %id, name, urls = peer_urls.join(","), error, "cannot connect to a peer");
        }
    }

    fn transition_to(&self, state: LoggedState) -> bool {
        let mut last = locked(&self.logged);
        let changed = *last != state;
        *last = state;
        changed
    }
}
