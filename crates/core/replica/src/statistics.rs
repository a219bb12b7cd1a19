//! Replication statistics, for operators and for etcd's statistics endpoints.

use std::collections::BTreeMap;

use quorate_ids::MemberId;

/// The replication statistics of a member since it started.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReplicationStatistics {
    /// Statistics of appends only, which carry entries or commit notifications.
    pub appends: AppendStatistics,
    /// Statistics that also count heartbeats as empty appends, as older Raft implementations do.
    pub with_heartbeats: AppendStatistics,
}

/// The appends that a member has sent and received.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppendStatistics {
    pub sent: MessageFlow,
    pub received: MessageFlow,
    /// The statistics of each member to which this member sent appends while it was the leader.
    pub followers: BTreeMap<MemberId, FollowerStatistics>,
}

/// The count and rate of messages in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MessageFlow {
    pub count: u64,
    /// The rate over the last 200 messages, or `None` if the last one is more than a second old.
    pub rate: Option<MessageRate>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MessageRate {
    pub messages_per_second: f64,
    pub bytes_per_second: f64,
}

/// The outcomes and latency of the appends that a leader sent to one follower.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct FollowerStatistics {
    /// The number of appends that were acknowledged.
    pub success: u64,
    /// The number of appends that were rejected, lost with a connection or sent again.
    pub fail: u64,
    /// The time from sending an append to its acknowledgement, which includes the follower's disk sync.
    /// `None` before the first acknowledgement.
    pub latency: Option<LatencyStatistics>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencyStatistics {
    pub current_ms: f64,
    pub average_ms: f64,
    pub standard_deviation_ms: f64,
    pub minimum_ms: f64,
    pub maximum_ms: f64,
}
