//! Validates messages against this member's state. Messages that would make the `raft` crate abort are
//! rejected here, each with a specific error.

use quorate_ids::{LogIndex, MemberId, Term};
use raft::StateRole;

use crate::consensus::Consensus;
use crate::entry::payload;
use crate::log::ENTRY_OVERHEAD_BYTES;
use crate::message::{Message, MessageKind};

/// The reason why a message was rejected. The message had no effect, which is as safe as losing it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    #[error("message for member {to} was delivered to member {id}")]
    WrongRecipient { to: MemberId, id: MemberId },
    #[error("member {from} is not in this member's view of the cluster")]
    UnknownMember { from: MemberId },
    /// This member has lost entries that it acknowledged, since a leader never sends a commit index beyond a
    /// follower's acknowledgement. It must no longer vote.
    #[error(
        "the leader reports commit index {commit}, but the local log ends at {last}: this member has \
         lost log entries"
    )]
    CommitBeyondLog { commit: LogIndex, last: LogIndex },
    #[error("follower {from} acknowledged index {index}, but the leader's log ends at {last}")]
    AckBeyondLog { from: MemberId, index: LogIndex, last: LogIndex },
    /// Either the rejection is older than a later acknowledgement, or the follower has lost entries. In the
    /// second case the leader must not silently resend them; the next heartbeat makes the follower detect the
    /// loss.
    #[error(
        "follower {from} reports that its log matches only up to {end}, but it acknowledged \
         {acknowledged} in this term"
    )]
    AckRegressed { from: MemberId, end: LogIndex, acknowledged: LogIndex },
    #[error("snapshot at index {index} with term {term} conflicts with the local committed log")]
    SnapshotConflict { index: LogIndex, term: Term },
    #[error(
        "the snapshot's membership does not include this member ({id}); the leader must create a newer \
         snapshot"
    )]
    NotInSnapshot { id: MemberId },
    /// The snapshot's term has ended. Step the message again once a leader is known.
    #[error("the snapshot is from an earlier term, and there is no known leader to respond to")]
    SnapshotWithoutLeader,
    #[error("the log uses {bytes} bytes of memory; appends are rejected until it is compacted")]
    LogFull { bytes: usize },
    #[error("not the leader; only the leader serves read index requests")]
    NotLeader,
    #[error("{pending} read rounds are already pending")]
    ReadsFull { pending: usize },
    /// This candidate could win only with the vote of a member that has lost acknowledged entries.
    #[error("the log of candidate {from} ends at {end}, but index {committed} is known to be committed")]
    CandidateLacksCommitted { from: MemberId, end: LogIndex, committed: LogIndex },
    /// Before a voter starts or wins an election, its state must be durable, its log must contain all entries
    /// known to be committed, and no snapshot may be in progress.
    #[error(
        "this member cannot campaign: it is not a voter, its state is not durable yet, or its log lacks \
         committed entries"
    )]
    CannotCampaign,
    #[error("rejected by the raft crate: {0}")]
    Rejected(String),
}

impl Consensus {
    /// Rejects messages that would make the `raft` crate panic or would corrupt its state.
    pub(crate) fn validate(&self, message: &Message) -> Result<(), StepError> {
        let raft = &self.node.raft;
        if message.to() != self.config.id {
            return Err(StepError::WrongRecipient { to: message.to(), id: self.config.id });
        }
        let m = &message.raft;
        let last = raft.raft_log.last_index();
        let sender_progress = raft.prs().get(m.from).ok_or(StepError::UnknownMember { from: message.from() });
        match message.kind() {
            MessageKind::Heartbeat if m.term >= raft.term && m.commit > last => {
                Err(StepError::CommitBeyondLog { commit: message.commit(), last: LogIndex(last) })
            }
            MessageKind::Append => {
                let bytes = self.log_bytes();
                let additional_bytes: usize =
                    m.entries.iter().map(|e| payload(e).len() + ENTRY_OVERHEAD_BYTES).sum();
                if additional_bytes > 0 && bytes + additional_bytes > self.config.log_bytes_max {
                    return Err(StepError::LogFull { bytes });
                }
                Ok(())
            }
            MessageKind::AppendResponse => {
                let progress = sender_progress?;
                let is_leader = raft.state == StateRole::Leader && m.term == raft.term;
                if is_leader && m.reject && m.reject_hint < progress.matched {
                    return Err(StepError::AckRegressed {
                        from: message.from(),
                        end: LogIndex(m.reject_hint),
                        acknowledged: LogIndex(progress.matched),
                    });
                }
                let claimed = m.index.max(m.commit);
                if is_leader && claimed > last {
                    return Err(StepError::AckBeyondLog {
                        from: message.from(),
                        index: LogIndex(claimed),
                        last: LogIndex(last),
                    });
                }
                Ok(())
            }
            MessageKind::HeartbeatResponse => sender_progress.map(drop),
            MessageKind::RequestVoteResponse | MessageKind::RequestPreVoteResponse => {
                sender_progress?;
                // The `raft` crate asserts that a winner's log is durable. A genuine response satisfies that,
                // because the request is sent only once the log is durable.
                let may_win = match raft.state {
                    StateRole::Candidate => self.is_durable() && !self.lacks_committed_entries(),
                    StateRole::PreCandidate => self.may_campaign() && !self.lacks_committed_entries(),
                    StateRole::Follower | StateRole::Leader => true,
                };
                if m.reject || may_win { Ok(()) } else { Err(StepError::CannotCampaign) }
            }
            MessageKind::TimeoutNow if self.may_campaign() && !self.lacks_committed_entries() => Ok(()),
            MessageKind::TimeoutNow => Err(StepError::CannotCampaign),
            MessageKind::ReadIndex => {
                if raft.state != StateRole::Leader {
                    return Err(StepError::NotLeader);
                }
                sender_progress?;
                let pending = raft.pending_read_count();
                if pending >= self.config.reads_pending_max {
                    return Err(StepError::ReadsFull { pending });
                }
                Ok(())
            }
            MessageKind::Snapshot => self.validate_snapshot(message),
            // A member with an empty log would consider any candidate up to date, so the request must be
            // dropped.
            MessageKind::RequestVote | MessageKind::RequestPreVote
                if self.must_reject_vote(message) && last == 0 =>
            {
                let (from, end, committed) = (message.from(), LogIndex(m.index), self.known_commit);
                Err(StepError::CandidateLacksCommitted { from, end, committed })
            }
            MessageKind::RequestVote | MessageKind::RequestPreVote => Ok(()),
            MessageKind::Heartbeat | MessageKind::ReadIndexResponse => Ok(()),
        }
    }

    fn validate_snapshot(&self, message: &Message) -> Result<(), StepError> {
        let raft = &self.node.raft;
        let point = message.snapshot_point().expect("a snapshot message has a snapshot point");
        if message.term().0 < raft.term
            && (raft.state != StateRole::Follower || raft.leader_id == 0 || raft.leader_id == raft.id)
        {
            return Err(StepError::SnapshotWithoutLeader);
        }
        let committed = raft.raft_log.committed;
        let conflict = StepError::SnapshotConflict { index: point.index, term: point.term };
        if point.index.0 == committed && !raft.raft_log.match_term(committed, point.term.0) {
            return Err(conflict);
        }
        if point.index.0 > committed {
            // Terms never decrease along a log, so the snapshot's term cannot be lower than that of the last
            // committed entry.
            let committed_term = raft.raft_log.term(committed).unwrap_or(0);
            if point.term.0 < committed_term {
                return Err(conflict);
            }
            if !point.membership.contains(self.config.id) {
                return Err(StepError::NotInSnapshot { id: self.config.id });
            }
        }
        Ok(())
    }

    /// Returns whether the entire log, the term and the vote are durable.
    pub(crate) fn is_durable(&self) -> bool {
        let raft = &self.node.raft;
        raft.raft_log.unstable_entries().is_empty()
            && raft.raft_log.unstable_snapshot().is_none()
            && !self.outstanding.has_unpersisted_log()
            && raft.raft_log.persisted == raft.raft_log.last_index()
            && self.outstanding.durable() == (raft.term, raft.vote)
    }

    /// Returns whether `message` is a vote request from a candidate whose log ends before the known commit
    /// index.
    pub(crate) fn must_reject_vote(&self, message: &Message) -> bool {
        let is_vote_request =
            matches!(message.kind(), MessageKind::RequestVote | MessageKind::RequestPreVote);
        is_vote_request && message.raft.index < self.known_commit.0
    }

    /// Returns whether the local log ends before the known commit index. Such a member may still campaign,
    /// which makes it notice that there is no leader, but must not win.
    pub(crate) fn lacks_committed_entries(&self) -> bool {
        self.node.raft.raft_log.last_index() < self.known_commit.0
    }

    /// Returns whether an election may start. It may not while a snapshot is being installed, because
    /// committed entries cannot be read from the log then. A sole voter wins immediately, so all of its state
    /// must be durable first.
    pub(crate) fn may_campaign(&self) -> bool {
        let raft = &self.node.raft;
        raft.promotable()
            && raft.raft_log.unstable_snapshot().is_none()
            && !self.outstanding.has_unpersisted_snapshot()
            && raft.raft_log.applied >= self.node.store().compacted().0
            && (!raft.prs().is_singleton() || self.is_durable())
    }
}
