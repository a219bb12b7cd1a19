//! A member's view of its own consensus state and, on a leader, of its followers. It serves policy decisions
//! and metrics; safety must not depend on it.

use std::collections::BTreeMap;

use quorate_ids::{LogIndex, MemberId, Term};

/// The Raft role of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    /// The member is running a pre-vote to find out whether it could win an election.
    PreCandidate,
    /// The member is requesting votes.
    Candidate,
    Leader,
}

impl Role {
    pub(crate) fn from_raft(role: raft::StateRole) -> Self {
        match role {
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::PreCandidate => Self::PreCandidate,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// The mode in which a leader replicates its log to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationState {
    /// The leader searches for the last matching entry, with one message per heartbeat.
    Probe,
    /// The leader sends entries without waiting for acknowledgements.
    Replicate,
    /// The leader waits until a snapshot is installed or fails (see [`crate::Consensus::report_snapshot`]).
    Snapshot,
}

/// A leader's view of one other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationProgress {
    /// The highest index known to be durable on that member.
    pub matched: LogIndex,
    pub state: ReplicationState,
    /// Whether the member has responded since the last quorum check.
    pub recent_active: bool,
}

/// A point-in-time view of a member's consensus state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsensusStatus {
    pub id: MemberId,
    pub role: Role,
    pub term: Term,
    pub vote: Option<MemberId>,
    pub leader: Option<MemberId>,
    pub commit: LogIndex,
    /// The index last passed to [`crate::Consensus::report_applied`], or that of an installed snapshot.
    pub applied: LogIndex,
    /// The index of the last durable entry.
    pub persisted: LogIndex,
    pub last_index: LogIndex,
    /// The index of the first entry that is still in memory.
    pub first_index: LogIndex,
    /// The memory used by the log.
    pub log_bytes: usize,
    /// Whether this member is the leader and has committed an entry of its own term, which it needs to serve
    /// reads.
    pub committed_in_term: bool,
    /// The target of the leadership transfer in progress, if any.
    pub transferring_to: Option<MemberId>,
    /// The number of readies that have been returned but not yet reported as persisted.
    pub readies_unpersisted: usize,
    /// The randomized election timeout that is currently in effect.
    pub election_timeout_ticks: usize,
    /// The replication progress of all other members. Empty unless this member is the leader.
    pub progress: BTreeMap<MemberId, ReplicationProgress>,
}
