//! Who leads: priorities and resigning.
//!
//! Elections know nothing of priorities. A node that has a greater one than its leader, and has caught up, asks that one to hand
//! over. Invariant: leadership moves by itself only to a greater priority, so it comes to rest.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use quorate_net::grpc::{Code, Status};
use quorate_net::listener::Stopping;
use quorate_replica::Member;

use super::Shared;
use super::refused::{NOT_READY, Refused};

/// How a node says its priority, among the URLs for its clients: others leave such a URL alone.
const PRIORITY_URL: &str = "unix://priority/";
/// Between two looks at who leads.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// After a node has asked to lead: writes wait while a leader hands over, also in vain.
const CLAIM_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Leading {
    /// One of the net threads looks.
    pub begun: Once,
    /// This node does not ask to lead until it is told its priority again.
    has_resigned: AtomicBool,
}

impl Default for Leading {
    fn default() -> Self {
        Self { begun: Once::new(), has_resigned: AtomicBool::new(false) }
    }
}

/// What a node of this priority has as the last of its client URLs.
#[must_use]
pub fn priority_url(priority: i32) -> Option<String> {
    (priority != 0).then(|| format!("{PRIORITY_URL}{priority}"))
}

pub(super) fn priority_of(member: &Member) -> i32 {
    member.client_urls.iter().find_map(|url| url.strip_prefix(PRIORITY_URL)?.parse().ok()).unwrap_or(0)
}

impl Shared {
    /// Goes on until the node stops.
    pub(super) async fn lead_by_priority(self: Arc<Self>, stopping: Stopping) {
        let looking = async {
            while self.handle.status().failed.is_none() {
                tokio::time::sleep(LOOK_EVERY).await;
                if self.outranks_leader() && self.fresh().await.is_ok() && self.outranks_leader() {
                    tracing::info!("this node's priority is greater than its leader's: it asks to lead");
                    let asking = self.handle.transfer_leadership(self.handle.identity().member);
                    // Asked once: the next leader may have a greater one.
                    drop(tokio::time::timeout(LOOK_EVERY, asking).await);
                    tokio::time::sleep(CLAIM_PAUSE).await;
                }
            }
        };
        tokio::select! {
            () = looking => {}
            () = stopping.begun() => {}
        }
    }

    fn outranks_leader(&self) -> bool {
        let members = self.handle.members();
        let of = |id| members.iter().find(|member| member.id == id && !member.is_learner).map(priority_of);
        let both = of(self.handle.identity().member).zip(self.handle.status().leader.and_then(of));
        both.is_some_and(|(own, leader)| own > leader) && !self.leading.has_resigned.load(Ordering::Relaxed)
    }

    /// Holds until the node is started again.
    pub(super) async fn set_priority(&self, priority: i32) -> Result<(), Refused> {
        let (members, id) = (self.handle.members(), self.handle.identity().member);
        let own = members
            .iter()
            .find(|member| member.id == id && !member.client_urls.is_empty())
            .ok_or(NOT_READY)?;
        let urls = own.client_urls.iter().filter(|url| !url.starts_with(PRIORITY_URL)).cloned();
        let urls: Vec<String> = urls.chain(priority_url(priority)).collect();
        self.handle.publish(&own.name, &urls).await?;
        self.leading.has_resigned.store(false, Ordering::Relaxed);
        tracing::info!(priority, "an operator has set the node's priority");
        Ok(())
    }

    /// Another node leads from now on, if there is one that can.
    pub(super) async fn resign(&self) -> Result<(), Refused> {
        let (members, own) = (self.handle.members(), self.handle.identity().member);
        let mut others: Vec<&Member> =
            members.iter().filter(|member| member.id != own && !member.is_learner).collect();
        // Alone it can resign to nobody; where others are there and none can lead, that is worth knowing.
        if !self.handle.status().is_leader || others.is_empty() {
            return Ok(());
        }
        self.leading.has_resigned.store(true, Ordering::Relaxed);
        others.retain(|member| self.handle.is_connected(member.id));
        others.sort_by_key(|member| Reverse(priority_of(member)));
        for member in others {
            if self.handle.transfer_leadership(member.id).await.is_ok() {
                return Ok(());
            }
        }
        Err(Status::new(Code::FailedPrecondition, "no other node can lead now: this one goes on").into())
    }
}
