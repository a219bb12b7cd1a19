//! Node priorities and leader resignation.
//!
//! Elections ignore priorities. A node that is caught up and has a higher priority than the leader requests a
//! leadership transfer.
//!
//! Invariant: leadership moves automatically only to a higher priority, so it stabilizes.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use quorate_net::grpc::{Code, Status};
use quorate_net::listener::ShutdownSignal;
use quorate_replica::Member;

use super::EventStoreState;
use super::error::{EventStoreError, NOT_READY};

/// The prefix of the pseudo-URL with which a node advertises its priority among its client URLs. Other APIs
/// ignore such URLs.
const PRIORITY_URL: &str = "unix://priority/";
/// The interval between checks of the leader's priority.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a transfer request, because even a failed transfer stalls writes.
const TRANSFER_BACKOFF: Duration = Duration::from_secs(10);

/// The state of priority-based leadership transfer on this node.
pub(super) struct LeadershipState {
    /// Ensures that only one network thread starts the background tasks.
    pub tasks_started: Once,
    /// A node that has resigned does not request leadership until its priority is set again.
    has_resigned: AtomicBool,
}

impl Default for LeadershipState {
    fn default() -> Self {
        Self { tasks_started: Once::new(), has_resigned: AtomicBool::new(false) }
    }
}

/// Returns the pseudo-URL that a node with this priority appends to its client URLs.
#[must_use]
pub fn priority_url(priority: i32) -> Option<String> {
    (priority != 0).then(|| format!("{PRIORITY_URL}{priority}"))
}

pub(super) fn priority_of(member: &Member) -> i32 {
    member.client_urls.iter().find_map(|url| url.strip_prefix(PRIORITY_URL)?.parse().ok()).unwrap_or(0)
}

impl EventStoreState {
    /// Requests leadership whenever this node outranks the leader, until the node stops.
    pub(super) async fn lead_by_priority(self: Arc<Self>, stopping: ShutdownSignal) {
        let monitoring = async {
            while self.handle.status().failed.is_none() {
                tokio::time::sleep(CHECK_INTERVAL).await;
                if self.outranks_leader() && self.read_index().await.is_ok() && self.outranks_leader() {
                    tracing::info!(
                        "this node has a higher priority than the leader; requesting leadership transfer"
                    );
                    let transfer = self.handle.transfer_leadership(self.handle.identity().member);
                    // Do not keep retrying, because the next leader may have a higher priority.
                    drop(tokio::time::timeout(CHECK_INTERVAL, transfer).await);
                    tokio::time::sleep(TRANSFER_BACKOFF).await;
                }
            }
        };
        tokio::select! {
            () = monitoring => {}
            () = stopping.wait() => {}
        }
    }

    fn outranks_leader(&self) -> bool {
        let members = self.handle.members();
        let voter_priority =
            |id| members.iter().find(|member| member.id == id && !member.is_learner).map(priority_of);
        let priorities = voter_priority(self.handle.identity().member)
            .zip(self.handle.status().leader.and_then(voter_priority));
        priorities.is_some_and(|(local, leader)| local > leader)
            && !self.leadership.has_resigned.load(Ordering::Relaxed)
    }

    /// Sets this node's priority until it restarts.
    pub(super) async fn set_priority(&self, priority: i32) -> Result<(), EventStoreError> {
        let (members, id) = (self.handle.members(), self.handle.identity().member);
        let local_member = members
            .iter()
            .find(|member| member.id == id && !member.client_urls.is_empty())
            .ok_or(NOT_READY)?;
        let urls = local_member.client_urls.iter().filter(|url| !url.starts_with(PRIORITY_URL)).cloned();
        let urls: Vec<String> = urls.chain(priority_url(priority)).collect();
        self.handle.publish(&local_member.name, &urls).await?;
        self.leadership.has_resigned.store(false, Ordering::Relaxed);
        tracing::info!(priority, "node priority changed by an operator");
        Ok(())
    }

    /// Transfers leadership to another node, if one is able to lead.
    pub(super) async fn resign(&self) -> Result<(), EventStoreError> {
        let (members, local_id) = (self.handle.members(), self.handle.identity().member);
        let mut others: Vec<&Member> =
            members.iter().filter(|member| member.id != local_id && !member.is_learner).collect();
        // A single node has no successor, so this succeeds without effect. It is an error only if there are
        // other nodes and none can lead.
        if !self.handle.status().is_leader || others.is_empty() {
            return Ok(());
        }
        self.leadership.has_resigned.store(true, Ordering::Relaxed);
        others.retain(|member| self.handle.is_connected(member.id));
        others.sort_by_key(|member| Reverse(priority_of(member)));
        for member in others {
            if self.handle.transfer_leadership(member.id).await.is_ok() {
                return Ok(());
            }
        }
        Err(Status::new(
            Code::FailedPrecondition,
            "no other node can take over leadership now; this node remains the leader",
        )
        .into())
    }
}
