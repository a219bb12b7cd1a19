//! What the log says about a peer's connections: one line when the peer is reached, lost or not to be had, not one for
//! each lane and each try.
//!
//! Invariant: two lines in a row about one peer never say the same.

use std::sync::Mutex;

use quorate_replica::membership::Member;

use crate::locks::locked;

/// What was said last.
#[derive(Debug, PartialEq, Eq)]
enum Said {
    Nothing,
    Connected,
    Lost,
    /// Not to be had, for this reason.
    Failed(String),
}

/// The news of one peer, told by all its lanes.
#[derive(Debug)]
pub struct Reachability {
    peer: Member,
    said: Mutex<Said>,
}

impl Reachability {
    pub fn new(peer: Member) -> Self {
        Self { peer, said: Mutex::new(Said::Nothing) }
    }

    pub fn connected(&self) {
        if self.changes_to(Said::Connected) {
            tracing::info!(peer = %self.peer.id, name = self.peer.name, "connected to a peer");
        }
    }

    pub fn lost(&self) {
        if self.changes_to(Said::Lost) {
            tracing::info!(peer = %self.peer.id, name = self.peer.name, "lost the connection to a peer");
        }
    }

    /// Nothing went wrong with it since it was last spoken to.
    pub fn was_there(&self) -> bool {
        matches!(*locked(&self.said), Said::Connected | Said::Lost)
    }

    /// A try failed. A peer that is just not there (`absent`) is news only if it never was.
    pub fn failed(&self, error: &str, absent: bool) {
        if absent && self.was_there() {
            return;
        }
        if !self.changes_to(Said::Failed(error.to_owned())) {
            return;
        }
        let Member { id, name, peer_urls, .. } = &self.peer;
        if absent {
            tracing::info!(peer = %id, name, urls = peer_urls.join(","), error, "no connection to a peer yet");
        } else {
            tracing::warn!(peer = %id, name, urls = peer_urls.join(","), error, "no connection to a peer");
        }
    }

    fn changes_to(&self, said: Said) -> bool {
        let mut last = locked(&self.said);
        let changes = *last != said;
        *last = said;
        changes
    }
}
