//! What a member knows about itself and, as leader, about the others. For decisions and metrics; not for safety.

use std::collections::BTreeMap;

use quorate_ids::{LogIndex, MemberId, Term};

/// The part that a member plays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Asks for votes.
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

/// How a leader sends the log to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationState {
    /// Looks for where the logs agree, one message per heartbeat.
    Probe,
    /// Sends ahead of acknowledgements.
    Replicate,
    /// Waits for a snapshot to be installed or to fail ([`crate::Consensus::report_snapshot`]).
    Snapshot,
}

/// A leader's view of one other member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The highest index known to be durable there.
    pub matched: LogIndex,
    pub state: ReplicationState,
    /// It was heard from since the last check for a majority.
    pub recent_active: bool,
}

/// A member's state at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub id: MemberId,
    pub role: Role,
    pub term: Term,
    pub vote: Option<MemberId>,
    pub leader: Option<MemberId>,
    pub commit: LogIndex,
    /// What [`crate::Consensus::applied`] last said, or a snapshot brought.
    pub applied: LogIndex,
    /// The end of the durable part of the log.
    pub persisted: LogIndex,
    pub last_index: LogIndex,
    /// The first index still in memory.
    pub first_index: LogIndex,
    /// Bytes that the log takes in memory.
    pub log_bytes: usize,
    /// Whether this leader has committed an entry of its own term: from then on it answers reads.
    pub committed_in_term: bool,
    /// The member that leadership is being handed to.
    pub transferring_to: Option<MemberId>,
    /// Readies handed out and not yet reported as persisted.
    pub readies_unpersisted: usize,
    /// The timeout that the seed gave for the present wait.
    pub election_timeout_ticks: usize,
    /// As leader: the others.
    pub progress: BTreeMap<MemberId, Progress>,
}
