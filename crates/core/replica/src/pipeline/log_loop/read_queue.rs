//! Linearizable reads, and queries that only the leader can answer.

use quorate_consensus::{Consensus, ReadOutcome, Role};
use quorate_ids::{LogIndex, MemberId, Monotonic};

use super::LogLoopConfig;
use super::outbox::Outbox;
use crate::frame::{Frame, Priority};
use crate::pipeline::reads::ReadIndexBatcher;
use crate::pipeline::{ApplyInput, Effect, LeaderQuery};
use crate::request::RequestError;

/// A request that waits for a quorum to confirm the leader.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingRead {
    Read { seq: u64 },
    LeaderQuery(LeaderQuery),
}

/// Batches reads into Raft read-index rounds.
///
/// Invariants: one round is open at a time, and a read is served only by a round that began after the read
/// arrived.
pub(super) struct ReadQueue {
    local_id: MemberId,
    round_timeout_nanos: u64,
    pending: ReadIndexBatcher<PendingRead>,
}

impl ReadQueue {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            local_id: config.identity.member,
            round_timeout_nanos: config.election_timeout_nanos / 2,
            pending: ReadIndexBatcher::new(config.run_id, config.reads_max),
        }
    }

    pub fn count(&self) -> usize {
        self.pending.count()
    }

    /// Queues `read` for the next round, or rejects it if the queue is full.
    pub fn accept(&mut self, read: PendingRead, out: &mut Outbox) {
        if !self.pending.accept(read) {
            self.reject(read, RequestError::Overloaded, out);
        }
    }

    pub fn reject(&self, read: PendingRead, error: RequestError, out: &mut Outbox) {
        match read {
            PendingRead::Read { seq } => out.push(Effect::RespondRead { seq, outcome: Err(error) }),
            PendingRead::LeaderQuery(LeaderQuery { origin, .. }) if origin.member == self.local_id => {
                out.push(Effect::RespondQuery { seq: origin.seq, outcome: Err(error) });
            }
            // The peer that sent the query will retry it.
            PendingRead::LeaderQuery(_) => {}
        }
    }

    pub fn reject_all(&mut self, error: &RequestError, out: &mut Outbox) {
        for read in self.pending.abandon_all() {
            self.reject(read, error.clone(), out);
        }
    }

    pub fn needs_round(&self) -> bool {
        self.pending.needs_round()
    }

    /// Starts a round if reads are waiting and no round is open, or the open round has timed out.
    pub fn start_round(&mut self, consensus: &mut Consensus, now: Monotonic) {
        self.pending.abandon_round(Some(Monotonic(now.0.saturating_sub(self.round_timeout_nanos))));
        if self.needs_round() {
            let token = self.pending.begin_round(now);
            if consensus.read_index(token) != ReadOutcome::Started {
                self.abandon_round();
            }
        }
    }

    /// Abandons the open round. Its reads join the next one.
    pub fn abandon_round(&mut self) {
        self.pending.abandon_round(None);
    }

    /// Passes the reads of a confirmed round to the apply stage. A follower forwards its leader queries
    /// instead.
    pub fn complete_round(&mut self, token: u64, index: LogIndex, consensus: &Consensus, out: &mut Outbox) {
        let (mut seqs, mut queries) = (Vec::new(), Vec::new());
        for read in self.pending.complete_round(token) {
            match read {
                PendingRead::Read { seq } => seqs.push(seq),
                PendingRead::LeaderQuery(query) => queries.push(query),
            }
        }
        if !seqs.is_empty() {
            out.push(ApplyInput::Reads { seqs, index });
        }
        if queries.is_empty() {
            return;
        }
        match consensus.leadership() {
            (Role::Leader, _, term) => out.push(ApplyInput::Queries { queries, index, term }),
            (_, Some(leader), _) => {
                let local = queries.iter().filter(|query| query.origin.member == self.local_id);
                let forwarded =
                    local.map(|LeaderQuery { origin, query }| (origin.run_id, origin.seq, *query)).collect();
                out.send(leader, Priority::Control, &Frame::Queries { queries: forwarded });
            }
            (_, None, _) => {}
        }
    }
}
