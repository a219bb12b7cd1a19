//! Tracks the requests of local clients from their arrival until their outcome is known.
//!
//! Invariant: a request is outstanding in at most one term at a time, and only the leader of that term may
//! propose it. It may be sent again only when the earlier attempt certainly had no effect: either that leader
//! rejected it, or an entry of a later term was committed without the request's entry preceding it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_ids::{Monotonic, Term};
use quorate_models::{BudgetShare, ModelId};

use crate::membership::MembershipRequest;
use crate::mutants::planted;

/// The content of a client's proposal.
#[derive(Clone, Debug)]
pub enum ProposalRequest {
    Command { model: ModelId, share: BudgetShare, command: Bytes },
    Membership(MembershipRequest),
}

impl ProposalRequest {
    pub fn bytes(&self) -> usize {
        match self {
            Self::Command { command, .. } => command.len(),
            Self::Membership(_) => 256,
        }
    }

    /// Returns whether this request ends a pause of apply, so that the pause must not block it.
    pub fn ends_pause(&self) -> bool {
        matches!(self, Self::Membership(MembershipRequest::SkipEntry { .. }))
    }
}

/// A request, with its arrival time and the term in which it is outstanding, if any.
#[derive(Debug)]
struct PendingProposal {
    request: ProposalRequest,
    since: Monotonic,
    sent_in_term: Option<Term>,
}

/// The proposals of local clients whose outcome is not known yet.
#[derive(Debug, Default)]
pub struct PendingProposals {
    pending: BTreeMap<u64, PendingProposal>,
    waiting: VecDeque<u64>,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
    committed_term: Term,
}

impl PendingProposals {
    #[must_use]
    pub fn new(count_max: usize, bytes_max: usize) -> Self {
        Self { count_max, bytes_max, ..Self::default() }
    }

    /// Adds a request. Returns false if the queue is full.
    #[must_use]
    pub fn accept(&mut self, seq: u64, request: ProposalRequest, now: Monotonic) -> bool {
        let bytes = request.bytes();
        let fits = self.pending.len() < self.count_max && self.bytes + bytes <= self.bytes_max;
        if fits {
            self.purge_completed();
            self.bytes += bytes;
            let previous =
                self.pending.insert(seq, PendingProposal { request, since: now, sent_in_term: None });
            assert!(previous.is_none(), "sequence numbers must be unique");
            self.waiting.push_back(seq);
        }
        fits
    }

    /// Purges abandoned requests from `waiting`, where they accumulate while there is no leader. This limits
    /// them to as many as may be pending.
    fn purge_completed(&mut self) {
        if self.waiting.len() >= 2 * self.count_max && !planted!(KeepAbandonedRequests) {
            self.waiting.retain(|seq| self.pending.contains_key(seq));
        }
    }

    /// Returns the number of pending requests and the length of the send queue.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.pending.len(), self.waiting.len())
    }

    /// Returns the next request to send. It stays at the front until [`Self::mark_sent`] or
    /// [`Self::complete`] is called.
    pub fn next_waiting(&mut self) -> Option<(u64, ProposalRequest)> {
        while let Some(seq) = self.waiting.front().copied() {
            if let Some(pending) = self.pending.get(&seq).filter(|pending| pending.sent_in_term.is_none()) {
                return Some((seq, pending.request.clone()));
            }
            self.waiting.pop_front();
        }
        None
    }

    /// Records that request `seq` was sent to the leader of `term`.
    pub fn mark_sent(&mut self, seq: u64, term: Term) {
        if let Some(pending) = self.pending.get_mut(&seq) {
            assert!(pending.sent_in_term.is_none(), "a request may be outstanding in only one term");
            pending.sent_in_term = Some(term);
        }
        if self.waiting.front() == Some(&seq) {
            self.waiting.pop_front();
        }
    }

    /// Removes `seq` because its outcome is known or it was abandoned. Returns false if it was already
    /// removed.
    pub fn complete(&mut self, seq: u64) -> bool {
        let Some(completed) = self.pending.remove(&seq) else { return false };
        self.bytes -= completed.request.bytes();
        assert!(self.bytes <= self.bytes_max, "the byte count must not underflow");
        assert!(
            self.bytes == 0 || !self.pending.is_empty(),
            "the byte count must be 0 when no requests are pending"
        );
        true
    }

    /// Returns whether `seq` is outstanding at the leader of `term`.
    #[must_use]
    pub fn is_sent_in_term(&self, seq: u64, term: Term) -> bool {
        self.pending.get(&seq).is_some_and(|pending| pending.sent_in_term == Some(term))
    }

    /// Records that the leader of `term` did not propose `seqs`. They are queued again, ahead of later
    /// requests.
    pub fn requeue(&mut self, seqs: &[u64], term: Term) {
        for seq in seqs.iter().rev() {
            if let Some(pending) =
                self.pending.get_mut(seq).filter(|pending| pending.sent_in_term == Some(term))
            {
                pending.sent_in_term = None;
                self.waiting.push_front(*seq);
            }
        }
    }

    /// Records that an entry of `term`, and thus all earlier entries, is committed locally. Requests still
    /// pending from an earlier term never took effect, and are queued again.
    pub fn on_committed_term(&mut self, term: Term) {
        if term <= self.committed_term {
            return;
        }
        self.committed_term = term;
        for (seq, pending) in &mut self.pending {
            if pending.sent_in_term.is_some_and(|sent| sent < term) {
                pending.sent_in_term = None;
                self.waiting.push_back(*seq);
            }
        }
    }

    /// Abandons all requests that were sent to a leader, because their outcome can no longer be determined.
    pub fn abandon_sent(&mut self) -> Vec<u64> {
        self.abandon_matching(|pending| pending.sent_in_term.is_some())
    }

    /// Abandons all requests that wait for a pause of apply to end.
    pub fn abandon_paused(&mut self) -> Vec<u64> {
        self.abandon_matching(|pending| !pending.request.ends_pause())
    }

    fn abandon_matching(&mut self, matches: impl Fn(&PendingProposal) -> bool) -> Vec<u64> {
        let matching = self.pending.iter().filter(|(_, pending)| matches(pending));
        let abandoned: Vec<u64> = matching.map(|(seq, _)| *seq).collect();
        for seq in &abandoned {
            self.complete(*seq);
        }
        abandoned
    }

    /// Abandons all requests.
    pub fn abandon_all(&mut self) -> Vec<u64> {
        self.waiting.clear();
        self.bytes = 0;
        std::mem::take(&mut self.pending).into_keys().collect()
    }

    /// Abandons the requests that arrived before `cutoff`. Returns each sequence number, with true if the
    /// request was not outstanding at any leader.
    pub fn expire(&mut self, cutoff: Monotonic) -> Vec<(u64, bool)> {
        let old = self.pending.iter().take_while(|(_, pending)| pending.since < cutoff);
        let old: Vec<(u64, bool)> =
            old.map(|(seq, pending)| (*seq, pending.sent_in_term.is_none())).collect();
        for (seq, _) in &old {
            self.complete(*seq);
        }
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> ProposalRequest {
        ProposalRequest::Command {
            model: ModelId::KEYS,
            share: BudgetShare::FULL,
            command: Bytes::from_static(b"x"),
        }
    }

    fn proposals_with(seqs: &[u64]) -> PendingProposals {
        let mut proposals = PendingProposals::new(8, 1024);
        for seq in seqs {
            assert!(proposals.accept(*seq, command(), Monotonic(*seq)));
        }
        proposals
    }

    fn waiting(proposals: &mut PendingProposals) -> Option<u64> {
        proposals.next_waiting().map(|(seq, _)| seq)
    }

    #[test]
    fn a_request_sent_under_a_term_is_not_sent_again_in_it() {
        let mut proposals = proposals_with(&[1]);
        proposals.mark_sent(1, Term(2));
        assert_eq!(waiting(&mut proposals), None);
        proposals.on_committed_term(Term(2));
        assert_eq!(waiting(&mut proposals), None);
    }

    #[test]
    fn resent_request_is_outstanding_only_in_new_term() {
        let mut proposals = proposals_with(&[1]);
        proposals.mark_sent(1, Term(2));
        assert!(proposals.is_sent_in_term(1, Term(2)));
        proposals.on_committed_term(Term(3));
        assert_eq!(waiting(&mut proposals), Some(1));
        proposals.mark_sent(1, Term(3));
        assert!(!proposals.is_sent_in_term(1, Term(2)) && proposals.is_sent_in_term(1, Term(3)));
    }

    #[test]
    fn commit_in_later_term_requeues_pending_request() {
        let mut proposals = proposals_with(&[1, 2]);
        proposals.mark_sent(1, Term(2));
        proposals.mark_sent(2, Term(2));
        assert!(proposals.complete(2), "the request was pending when its entry committed");
        proposals.on_committed_term(Term(3));
        assert_eq!(waiting(&mut proposals), Some(1));
        proposals.mark_sent(1, Term(3));
        assert_eq!(waiting(&mut proposals), None);
    }

    #[test]
    fn stale_rejection_does_not_requeue_resent_request() {
        let mut proposals = proposals_with(&[1]);
        proposals.mark_sent(1, Term(2));
        proposals.on_committed_term(Term(3));
        proposals.mark_sent(1, Term(3));
        proposals.requeue(&[1], Term(2));
        assert_eq!(waiting(&mut proposals), None);
    }

    #[test]
    fn requeued_requests_precede_later_ones() {
        let mut proposals = proposals_with(&[1, 2, 3]);
        proposals.mark_sent(1, Term(2));
        proposals.mark_sent(2, Term(2));
        proposals.requeue(&[1, 2], Term(2));
        for seq in [1, 2, 3] {
            assert_eq!(waiting(&mut proposals), Some(seq));
            proposals.mark_sent(seq, Term(2));
        }
    }

    #[test]
    fn requests_abandoned_without_leader_leave_queue() {
        let mut proposals = proposals_with(&[]);
        for seq in 0..1_000 {
            assert!(proposals.accept(seq, command(), Monotonic(seq)));
            proposals.expire(Monotonic(seq + 1));
            assert!(proposals.counts().1 <= 16, "{:?}", proposals.counts());
        }
        assert!(proposals.accept(1_000, command(), Monotonic(1_000)));
        assert_eq!(waiting(&mut proposals), Some(1_000));
    }

    #[test]
    fn the_queue_is_bounded_and_expiry_frees_it() {
        let mut proposals = proposals_with(&[1, 2, 3, 4, 5, 6, 7, 8]);
        assert!(!proposals.accept(9, command(), Monotonic(9)));
        proposals.mark_sent(1, Term(1));
        assert_eq!(proposals.expire(Monotonic(3)), vec![(1, false), (2, true)]);
        assert!(proposals.accept(9, command(), Monotonic(9)));
    }
}
