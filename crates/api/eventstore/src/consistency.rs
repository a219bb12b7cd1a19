//! The consistency of reads: linearizable while this node can reach a quorum, and otherwise from its own state
//! for requests that do not require the leader.
//!
//! Invariant: an election or a slow leader only delays reads. A read is served locally only if this node lacks
//! a leader or its connections to a majority, and no quorum round has succeeded for [`GRACE_ELECTIONS`]
//! election timeouts.

use std::sync::Arc;
use std::time::Instant;

use quorate_net::listener::ShutdownSignal;
use tokio::sync::watch;

use super::EventStoreState;
use super::error::{EventStoreError, NOT_READY};
use super::nodes::BOOTSTRAP_INDEX;

/// The number of election timeouts after which a missing quorum is no longer taken for an election.
const GRACE_ELECTIONS: u32 = 3;

/// What a client accepts when the node has no quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadConsistency {
    /// The request requires the leader, so it fails.
    Linearizable,
    LocalWithoutQuorum,
}

impl ReadConsistency {
    pub fn requiring_leader(requires_leader: bool) -> Self {
        if requires_leader { Self::Linearizable } else { Self::LocalWithoutQuorum }
    }

    /// Reads the header of a gRPC call or of an HTTP request.
    pub fn from_headers(headers: &http::HeaderMap) -> Self {
        let names = ["requires-leader", "kurrent-requireleader", "es-requireleader", "es-requiremaster"];
        let mut values = names.into_iter().filter_map(|name| headers.get(name));
        Self::requiring_leader(values.any(|value| value.as_bytes().eq_ignore_ascii_case(b"true")))
    }
}

/// Whether the quorum is lost. While it is, every check sends `true` again.
#[derive(Default)]
pub(super) struct QuorumLoss(watch::Sender<bool>);

impl EventStoreState {
    /// Returns whether this node lacks a leader, or connections to a majority of the voters.
    fn is_quorum_in_doubt(&self) -> bool {
        let members = self.handle.members();
        let voters = || members.iter().filter(|member| !member.is_learner);
        let connected = voters().filter(|member| self.handle.is_connected(member.id)).count();
        2 * connected <= voters().count()
            || !self.handle.status().leader.is_some_and(|leader| self.handle.is_connected(leader))
    }

    /// Checks for the loss of the quorum until the node stops. It sends nothing while the cluster is healthy.
    pub(super) async fn watch_quorum(self: Arc<Self>, stopping: ShutdownSignal) {
        let election_timeout = self.handle.election_timeout();
        let watching = async {
            let mut confirmed_at = Instant::now();
            while self.handle.status().failed.is_none() {
                let has_quorum = !self.is_quorum_in_doubt()
                    || matches!(tokio::time::timeout(election_timeout, self.read_index()).await, Ok(Ok(())));
                if has_quorum {
                    confirmed_at = Instant::now();
                    self.quorum_loss.0.send_if_modified(std::mem::take);
                } else if confirmed_at.elapsed() >= GRACE_ELECTIONS * election_timeout {
                    self.quorum_loss.0.send_replace(true);
                }
                tokio::time::sleep(election_timeout / 4).await;
            }
        };
        tokio::select! {
            () = watching => {}
            () = stopping.wait() => {}
        }
    }

    /// Waits until this node's state is recent enough for a read.
    pub(super) async fn prepare_read(&self, consistency: ReadConsistency) -> Result<(), EventStoreError> {
        if consistency == ReadConsistency::Linearizable {
            return self.read_index().await;
        }
        let mut loss = self.quorum_loss.0.subscribe();
        let is_lost = *loss.borrow();
        if !(is_lost && self.is_quorum_in_doubt()) {
            let outcome = tokio::select! {
                biased;
                outcome = self.read_index() => Some(outcome),
                () = next_loss(&mut loss) => None,
            };
            match outcome {
                None => {}
                Some(Err(error)) if self.is_quorum_in_doubt() => {
                    let timeout = (GRACE_ELECTIONS + 2) * self.handle.election_timeout();
                    Box::pin(tokio::time::timeout(timeout, next_loss(&mut loss))).await.map_err(|_| error)?;
                }
                Some(outcome) => return outcome,
            }
        }
        self.handle.replayed().await?;
        self.handle.check_serving()?;
        // A node that has never been part of a working cluster must not report that streams do not exist.
        if self.handle.status().applied <= BOOTSTRAP_INDEX { Err(NOT_READY.into()) } else { Ok(()) }
    }
}

/// Waits for a check that finds the quorum lost.
async fn next_loss(loss: &mut watch::Receiver<bool>) {
    while loss.changed().await.is_ok() && !*loss.borrow() {}
}
