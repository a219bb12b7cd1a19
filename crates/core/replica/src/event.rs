//! Events for observers of a member: elections, configuration changes and replication.
//!
//! Invariants: events report only what actually happened, and a member without an observer produces none.

pub use quorate_consensus::{MembershipChange, Observation};
use quorate_ids::{LogIndex, MemberId};

use crate::membership::Member;

/// The description of a cluster member in an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerInfo {
    pub id: MemberId,
    /// The member's name, or empty if it is not known yet.
    pub name: String,
    /// The `host:port` of the member's first peer URL, or empty if it has none.
    pub address: String,
    pub is_learner: bool,
    /// Whether the member is a learner that will be promoted once it has caught up.
    pub auto_promote: bool,
}

impl PeerInfo {
    #[must_use]
    pub fn from_member(member: &Member) -> Self {
        let url = member.peer_urls.first().map_or("", String::as_str);
        let address = url.split_once("://").map_or(url, |(_, address)| address);
        Self {
            id: member.id,
            name: member.name.clone(),
            address: address.to_owned(),
            is_learner: member.is_learner,
            auto_promote: member.auto_promote,
        }
    }
}

/// An event in the life of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// The configuration stored in the data directory when it was opened. `servers` is empty for a new
    /// directory.
    InitialConfiguration { index: LogIndex, servers: Vec<PeerInfo> },
    /// An election or replication event.
    Consensus(Observation<PeerInfo>),
    /// On a leader: a membership change was appended to the log. `servers` is the configuration once it takes
    /// effect.
    UpdatingConfiguration { change: MembershipChange, server: PeerInfo, servers: Vec<PeerInfo> },
    /// On a leader: replication to this member has started.
    AddedPeer { peer: PeerInfo },
    /// On a leader: replication to this member has stopped.
    RemovedPeer { peer: PeerInfo, last: LogIndex },
    /// `count` events were dropped.
    Lost { count: u64 },
}
