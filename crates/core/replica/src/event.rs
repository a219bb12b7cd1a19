//! What happens in a member, for people who follow it: elections, changes of the configuration, replication.
//!
//! Invariants: only what happened is told; a member that nobody observes makes no events.

pub use quorate_consensus::{MembershipChange, Observation};
use quorate_ids::{LogIndex, MemberId};

use crate::membership::Member;

/// A member of the cluster, as an event names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub id: MemberId,
    /// Empty until it is known.
    pub name: String,
    /// `host:port` of its first peer URL; empty where it has none.
    pub address: String,
    pub is_learner: bool,
    /// A learner that will be a voter once it has caught up.
    pub wants_vote: bool,
}

impl Peer {
    #[must_use]
    pub fn of(member: &Member) -> Self {
        let url = member.peer_urls.first().map_or("", String::as_str);
        let address = url.split_once("://").map_or(url, |(_, address)| address);
        Self {
            id: member.id,
            name: member.name.clone(),
            address: address.to_owned(),
            is_learner: member.is_learner,
            wants_vote: member.wants_vote,
        }
    }
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// What the member's data held when it was opened. Nobody: it was new.
    InitialConfiguration { index: LogIndex, servers: Vec<Peer> },
    /// Of elections and replication.
    Consensus(Observation<Peer>),
    /// As leader: a change entered the log, and the servers once it counts.
    UpdatingConfiguration { change: MembershipChange, server: Peer, servers: Vec<Peer> },
    /// As leader: from now on entries are sent to this member.
    AddedPeer { peer: Peer },
    /// As leader: no entries are sent to this member any more.
    RemovedPeer { peer: Peer, last: LogIndex },
    /// So many events were left out here.
    Lost { count: u64 },
}
