//! Events that report the progress of elections and replication to an observer. They never influence
//! consensus.
//!
//! Invariants:
//! - Unless [`crate::Config::observe`] is set, nothing is recorded or compared.
//! - Observations are derived by comparing the state before and after a call, so they report only what
//!   actually happened.
//! - At most [`OBSERVATIONS_MAX`] observations are buffered, and the number of dropped ones is reported.

use quorate_ids::{LogIndex, MemberId, Term};
use raft::{GetEntriesContext, ProgressState, StateRole, Storage};

use crate::consensus::Consensus;
use crate::entry::{Entry, optional_member_id};
use crate::message::{Message, MessageKind};

/// The maximum number of buffered observations.
pub const OBSERVATIONS_MAX: usize = 4096;

/// A consensus event. `M` is the type that identifies members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation<M = MemberId> {
    /// An election timeout passed without a message from a leader. `again` is true if the previous election
    /// did not produce a leader either.
    ElectionTimeout { last_leader: Option<M>, again: bool },
    /// This member became a candidate.
    Candidate { term: Term },
    /// The number of votes that this candidate needs to win.
    VotesNeeded { needed: usize },
    /// This member received a vote. `tally` is its total so far, starting with its own vote.
    VoteGranted { from: M, term: Term, tally: usize },
    /// A member rejected this candidate's vote request.
    VoteRejected { from: M, term: Term },
    /// A majority has voted for this member.
    ElectionWon { tally: usize },
    /// This member became the leader.
    Leader { term: Term },
    /// This member became a follower, possibly with no known leader, or learned of a new leader.
    Follower { leader: Option<M> },
    /// On a leader: a follower lacks the entry that precedes an append. The leader resends from index `next`.
    AppendRejected { peer: M, next: LogIndex },
    /// On a leader: a follower's log matches, so entries are sent without waiting for acknowledgements.
    Pipelining { peer: M },
    /// On a follower: the previous entry of an append is past the end of the local log.
    PreviousMissing { previous: LogIndex, last: LogIndex },
    /// On a follower: the previous entry of an append has a different term in the local log.
    PreviousDiffers { previous: LogIndex, local_term: Term, leader_term: Term },
    /// `count` observations were dropped because the buffer was full.
    Lost { count: u64 },
}

/// The observations that have not been taken yet.
#[derive(Debug, Default)]
pub(crate) struct ObservationBuffer {
    pending: Vec<Observation>,
    lost: u64,
    /// Whether the `Follower` event is deferred until the leader's first entries arrive, because the local
    /// log is empty.
    follower_event_deferred: bool,
}

/// The state before a call, for comparison with the state after it.
pub(crate) struct StateBeforeCall {
    state: StateRole,
    term: u64,
    leader: u64,
    votes_granted: usize,
    /// The voter whose response the call processes, and whether it grants the vote.
    vote: Option<(MemberId, bool)>,
    /// The follower whose response the call processes, with its replication state and next index.
    follower: Option<(MemberId, ProgressState, u64)>,
    append_mismatch: Option<Observation>,
    /// Whether the call processes a heartbeat.
    is_heartbeat: bool,
    /// Whether the call processes entries or a snapshot from a leader.
    carries_entries: bool,
}

impl Consensus {
    /// Returns whether observations are recorded.
    #[must_use]
    pub fn is_observed(&self) -> bool {
        self.config.observe
    }

    /// Returns the observations since the last call, in order.
    pub fn take_observations(&mut self) -> Vec<Observation> {
        let mut pending = std::mem::take(&mut self.observations.pending);
        let lost = std::mem::take(&mut self.observations.lost);
        if lost > 0 {
            pending.push(Observation::Lost { count: lost });
        }
        pending
    }

    fn record_observation(&mut self, observation: Observation) {
        if self.observations.pending.len() < OBSERVATIONS_MAX {
            self.observations.pending.push(observation);
        } else {
            self.observations.lost += 1;
        }
    }

    /// Captures the state before a call that may change it. `message` is the message that the call processes,
    /// if any.
    pub(crate) fn capture_state(&self, message: Option<&Message>) -> Option<StateBeforeCall> {
        if !self.config.observe {
            return None;
        }
        let raft = &self.node.raft;
        let (mut vote, mut follower, mut append_mismatch) = (None, None, None);
        if let Some(message) = message {
            let m = &message.raft;
            match message.kind() {
                MessageKind::RequestVoteResponse
                    if raft.state == StateRole::Candidate && m.term == raft.term =>
                {
                    vote = Some((message.from(), !m.reject));
                }
                MessageKind::AppendResponse if raft.state == StateRole::Leader => {
                    let progress = raft.prs().get(m.from);
                    follower = progress.map(|pr| (message.from(), pr.state, pr.next_idx));
                }
                MessageKind::Append if m.term >= raft.term => {
                    append_mismatch = self.find_append_mismatch(m.index, m.log_term)
                }
                _ => {}
            }
        }
        let granted = raft.prs().tally_votes().0;
        let kind = message.map(Message::kind);
        Some(StateBeforeCall {
            state: raft.state,
            term: raft.term,
            leader: raft.leader_id,
            votes_granted: granted,
            vote,
            follower,
            append_mismatch,
            is_heartbeat: kind == Some(MessageKind::Heartbeat),
            carries_entries: matches!(kind, Some(MessageKind::Append | MessageKind::Snapshot)),
        })
    }

    /// Returns the reason why entries cannot be appended after index `previous` with `log_term`, if there is
    /// one.
    fn find_append_mismatch(&self, previous: u64, log_term: u64) -> Option<Observation> {
        let raft_log = &self.node.raft.raft_log;
        let last = raft_log.last_index();
        if previous > last {
            return Some(Observation::PreviousMissing { previous: LogIndex(previous), last: LogIndex(last) });
        }
        let local_term = raft_log.term(previous).ok()?;
        (previous > raft_log.committed && local_term != log_term).then_some(Observation::PreviousDiffers {
            previous: LogIndex(previous),
            local_term: Term(local_term),
            leader_term: Term(log_term),
        })
    }

    /// Records observations by comparing the current state with `before`. `timed_out` is true if the call was
    /// a tick that ended an election timeout.
    pub(crate) fn observe_changes(&mut self, before: Option<StateBeforeCall>, timed_out: bool) {
        let Some(before) = before else { return };
        if let Some(append_mismatch) = before.append_mismatch {
            self.record_observation(append_mismatch);
        }
        self.observe_follower_changes(&before);
        let raft = &self.node.raft;
        let (state, term, leader) = (raft.state, Term(raft.term), raft.leader_id);
        if timed_out && state != StateRole::Follower {
            let again = before.state != StateRole::Follower;
            self.record_observation(Observation::ElectionTimeout {
                last_leader: optional_member_id(before.leader),
                again,
            });
        }
        let mut tally = before.votes_granted;
        if term.0 > before.term && matches!(state, StateRole::Candidate | StateRole::Leader) {
            self.record_observation(Observation::Candidate { term });
            let needed = self.membership().voters.len() / 2 + 1;
            self.record_observation(Observation::VotesNeeded { needed });
            tally = 1;
            self.record_observation(Observation::VoteGranted { from: self.config.id, term, tally });
        }
        if let Some((from, is_granted)) = before.vote {
            // A winner has already counted its votes and reset the tally.
            let counted =
                state == StateRole::Leader || self.node.raft.prs().tally_votes().0 > before.votes_granted;
            if !is_granted {
                self.record_observation(Observation::VoteRejected { from, term });
            } else if counted {
                tally = before.votes_granted + 1;
                self.record_observation(Observation::VoteGranted { from, term, tally });
            }
        }
        match state {
            StateRole::Leader if before.state != StateRole::Leader => {
                self.record_observation(Observation::ElectionWon { tally });
                self.record_observation(Observation::Leader { term });
            }
            StateRole::Follower
                if before.state != StateRole::Follower || (leader != before.leader && leader != 0) =>
            {
                // On a joining member, defer this event so that the reason why the leader must send older
                // entries is reported first.
                let log = &self.node.raft.raft_log;
                self.observations.follower_event_deferred =
                    before.is_heartbeat && leader != 0 && log.last_index() < log.first_index();
                if !self.observations.follower_event_deferred {
                    self.record_observation(Observation::Follower { leader: optional_member_id(leader) });
                }
            }
            StateRole::Follower if self.observations.follower_event_deferred && before.carries_entries => {
                self.observations.follower_event_deferred = false;
                self.record_observation(Observation::Follower { leader: optional_member_id(leader) });
            }
            _ => {}
        }
    }

    fn observe_follower_changes(&mut self, before: &StateBeforeCall) {
        let Some((peer, state, next)) = before.follower else { return };
        let Some(progress) = self.node.raft.prs().get(peer.0) else { return };
        let (state_now, next_now) = (progress.state, progress.next_idx);
        if next_now < next {
            self.record_observation(Observation::AppendRejected { peer, next: LogIndex(next_now) });
        }
        if state != ProgressState::Replicate && state_now == ProgressState::Replicate {
            self.record_observation(Observation::Pipelining { peer });
        }
    }

    /// Returns the entries starting at index `from` that are still in memory, limited to `entries_max`
    /// entries and about `bytes_max` bytes.
    #[must_use]
    pub fn entries_from(&self, from: LogIndex, entries_max: usize, bytes_max: usize) -> Vec<Entry> {
        let log = self.node.store();
        let low = from.0.max(log.compacted().0 + 1);
        let high = (log.last() + 1).min(low.saturating_add(entries_max as u64));
        if low >= high {
            return Vec::new();
        }
        let entries = log.entries(low, high, Some(bytes_max as u64), GetEntriesContext::empty(false));
        entries.unwrap_or_default().iter().map(Entry::from_raft).collect()
    }
}
