//! Batches write requests, and proposes them on the leader or forwards them from a follower.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_consensus::Role;
use quorate_ids::{MemberId, Monotonic, RequestOrigin, Term};
use quorate_models::{BudgetShare, ModelId, keys};

use super::outbox::Outbox;
use super::proposer::Proposer;
use super::{LogLoopConfig, is_leader};
use crate::envelope::LEADER_COMMAND_SEQ;
use crate::frame::{ForwardRejection, ForwardedBody, ForwardedRequest, Frame, Priority};
use crate::membership::MembershipRequest;
use crate::mutants::planted;
use crate::peering::feature_versions::VersionSupport;
use crate::pipeline::CurrentTime;
use crate::pipeline::batching::RequestBatcher;
use crate::pipeline::proposals::{PendingProposals, ProposalRequest};
use crate::request::RequestError;

const FRAME_REQUESTS_MAX: usize = 1024;
/// A frame of forwarded requests is closed once it holds this many bytes.
const FRAME_REQUEST_BYTES: usize = 1024 * 1024;

/// A command that expires something, such as a lease, whose deadline passed while this member led `term`.
pub(super) struct Expiry {
    pub term: Term,
    pub model: ModelId,
    pub command: Bytes,
}

/// The requests of one frame that a follower forwarded to the leader of `term`.
pub(super) struct ForwardedBatch {
    pub from: MemberId,
    pub term: Term,
    pub requests: Vec<ForwardedRequest>,
}

/// The write requests that wait to enter the log, and the local ones that wait for their commit.
///
/// Invariants:
///
/// - A local request is sent again only if it is certain that the earlier attempt can't commit.
/// - Forwarded requests and expiries are proposed only in the term for which they were issued.
/// - Forwarded requests outlast an iteration only while the batching delay holds them.
pub(super) struct WriteQueue {
    linger_nanos: u64,
    request_timeout_nanos: u64,
    local: PendingProposals,
    forwarded: Vec<ForwardedBatch>,
    expiries: VecDeque<Expiry>,
    batching: RequestBatcher,
    /// The queued requests wait for a larger batch until this time at the latest.
    held_until: Option<Monotonic>,
    /// The leader had no capacity for forwarded requests. Forwarding resumes at the next tick.
    leader_overloaded: bool,
}

impl WriteQueue {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            linger_nanos: config.linger_nanos,
            request_timeout_nanos: config.request_timeout_nanos,
            local: PendingProposals::new(config.proposals_max, config.proposal_bytes_max),
            forwarded: Vec::new(),
            expiries: VecDeque::new(),
            batching: RequestBatcher::new(config.linger_nanos),
            held_until: None,
            leader_overloaded: false,
        }
    }

    /// Returns the number of local requests whose outcome is not known yet.
    pub fn open_requests(&self) -> usize {
        self.local.counts().0
    }

    pub fn send_queue_slots(&self) -> usize {
        self.local.counts().1
    }

    pub fn pending_expiries(&self) -> usize {
        self.expiries.len()
    }

    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.held_until
    }

    /// Queues a local request, unless the caller has a `rejection` for it or the queue is full.
    ///
    /// The request waits even if the log accepts nothing at the moment, because a late response serves a
    /// client better than an error that makes it retry.
    pub fn accept(
        &mut self,
        seq: u64,
        request: ProposalRequest,
        rejection: Option<RequestError>,
        now: Monotonic,
        out: &mut Outbox,
    ) {
        self.batching.add_waiting(1, request.bytes());
        if let Some(error) = rejection {
            out.reject(seq, error);
        } else if !self.local.accept(seq, request, now) {
            out.reject(seq, RequestError::Overloaded);
        }
    }

    pub fn accept_forwarded(&mut self, batch: ForwardedBatch, frame_bytes: usize) {
        self.batching.add_waiting(batch.requests.len(), frame_bytes);
        self.forwarded.push(batch);
    }

    pub fn accept_expiry(&mut self, expiry: Expiry) {
        self.expiries.push_back(expiry);
    }

    /// Drops the expiries of `term` that are not in the log yet.
    pub fn discard_expiries(&mut self, term: Term) {
        self.expiries.retain(|expiry| expiry.term != term);
    }

    /// Proposes or forwards the queued requests, unless they should wait for a larger batch.
    pub fn dispatch(&mut self, proposer: &mut Proposer<'_>, now: CurrentTime) {
        if is_leader(proposer.consensus) && proposer.consensus.is_all_committed() {
            self.batching.on_committed(now.monotonic);
        }
        self.held_until = self.batching.hold_deadline(now.monotonic);
        if self.held_until.is_some() {
            return;
        }
        let released = self.batching.release();
        let last_index = proposer.consensus.last_index();
        for batch in std::mem::take(&mut self.forwarded) {
            propose_forwarded(batch, proposer, now);
        }
        match proposer.consensus.leadership() {
            (Role::Leader, _, term) => {
                self.propose_expiries(term, proposer, now);
                self.propose_local(proposer, now);
            }
            (Role::Follower, Some(leader), term) if !self.leader_overloaded => {
                self.forward_local(leader, term, proposer, now.monotonic);
            }
            _ => {}
        }
        if proposer.consensus.last_index() > last_index {
            self.batching.on_sent(released, now.monotonic);
        }
    }

    fn propose_expiries(&mut self, term: Term, proposer: &mut Proposer<'_>, now: CurrentTime) {
        while let Some(mut expiry) = self.expiries.pop_front() {
            if planted!(RevokeInALaterTerm)
                && let Ok(keys::Command::LeaseExpire { ids, .. }) = keys::decode(&expiry.command)
            {
                expiry.term = term;
                expiry.command = keys::encode(&keys::Command::LeaseExpire { term, ids });
            }
            if expiry.term != term {
                continue;
            }
            let request = ProposalRequest::Command {
                model: expiry.model,
                share: BudgetShare::FULL,
                command: expiry.command.clone(),
            };
            match proposer.propose(proposer.config.origin(LEADER_COMMAND_SEQ), request, now) {
                // The model repeats an expiry that is too new for some member. It must not block other
                // requests.
                Ok(_) | Err(ForwardRejection::UnsupportedCommand) => {}
                Err(_) => return self.expiries.push_front(expiry),
            }
        }
    }

    fn propose_local(&mut self, proposer: &mut Proposer<'_>, now: CurrentTime) {
        while let Some((seq, request)) = self.local.next_waiting() {
            match proposer.propose(proposer.config.origin(seq), request, now).map_err(permanent_error) {
                Ok(term) => self.local.mark_sent(seq, term),
                Err(Some(error)) => self.reject(seq, error, proposer.out),
                Err(None) => return,
            }
        }
    }

    fn forward_local(&mut self, leader: MemberId, term: Term, proposer: &mut Proposer<'_>, now: Monotonic) {
        loop {
            let requests = self.take_frame_of_requests(leader, term, proposer);
            if requests.is_empty() {
                return;
            }
            self.batching.on_sent(requests.len(), now);
            if planted!(ForwardTwice) && requests[0].seq.is_multiple_of(16) {
                proposer.out.send(
                    leader,
                    Priority::Entries,
                    &Frame::Forward { term, requests: requests.clone() },
                );
            }
            proposer.out.send(leader, Priority::Entries, &Frame::Forward { term, requests });
        }
    }

    /// Marks as many waiting requests as sent as fit in one frame, and returns them.
    fn take_frame_of_requests(
        &mut self,
        leader: MemberId,
        term: Term,
        proposer: &mut Proposer<'_>,
    ) -> Vec<ForwardedRequest> {
        let (mut requests, mut bytes) = (Vec::new(), 0);
        while requests.len() < FRAME_REQUESTS_MAX && bytes < FRAME_REQUEST_BYTES {
            let Some((seq, request)) = self.local.next_waiting() else { break };
            match proposer.versions.check_forwarding(leader, &request) {
                VersionSupport::Supported => {}
                VersionSupport::TooNewFor(_) => {
                    self.reject(seq, RequestError::UnsupportedCommand, proposer.out);
                    continue;
                }
                VersionSupport::NotYetReported => break,
            }
            self.local.mark_sent(seq, term);
            let body = match request {
                ProposalRequest::Command { model, share, command } => {
                    ForwardedBody::Command { model, share, command }
                }
                ProposalRequest::Membership(request) => {
                    ForwardedBody::Membership { request: request.encode() }
                }
            };
            bytes += match &body {
                ForwardedBody::Command { command, .. } => command.len(),
                ForwardedBody::Membership { request } => request.len(),
            };
            requests.push(ForwardedRequest { run_id: proposer.config.run_id, seq, body });
        }
        requests
    }

    /// Handles the rejection of requests that this member forwarded to the leader of `term`.
    pub fn forwarding_rejected(
        &mut self,
        term: Term,
        seqs: &[u64],
        reason: ForwardRejection,
        out: &mut Outbox,
    ) {
        self.leader_overloaded |= reason == ForwardRejection::Overloaded;
        let Some(error) = permanent_error(reason) else { return self.local.requeue(seqs, term) };
        for &seq in seqs {
            // If the request has since been sent to another leader, that leader's response counts.
            if self.local.is_sent_in_term(seq, term) {
                self.reject(seq, error.clone(), out);
            }
        }
    }

    /// Lets a follower try an overloaded leader again.
    pub fn resume_forwarding(&mut self) {
        self.leader_overloaded = false;
    }

    /// On a follower, records a completed WAL write, whose acknowledgement starts the leader's next batch.
    pub fn on_wal_write_completed(&mut self, now: Monotonic) {
        self.batching.on_completed(now);
    }

    /// On a follower, records that `requests` local requests were committed. Their clients are likely to send
    /// more.
    pub fn expect_follow_ups(&mut self, requests: usize, now: Monotonic) {
        self.batching.on_responses_sent(requests, now);
    }

    /// Requeues the requests that were sent before `term`. They can't commit after an entry of `term` has.
    pub fn term_committed(&mut self, term: Term) {
        self.local.on_committed_term(term);
    }

    /// Stops tracking a committed request. The apply stage responds to it.
    pub fn request_committed(&mut self, seq: u64) {
        self.local.complete(seq);
    }

    pub fn role_changed(&mut self, role: Role) {
        if role != Role::Leader {
            self.expiries.clear();
        }
        self.batching = RequestBatcher::new(self.linger_nanos);
    }

    fn reject(&mut self, seq: u64, error: RequestError, out: &mut Outbox) {
        if self.local.complete(seq) {
            out.reject(seq, error);
        }
    }

    /// Fails the requests that have timed out. Only one that was never sent is known to have had no effect.
    pub fn reject_timed_out(&mut self, has_leader: bool, now: Monotonic, out: &mut Outbox) {
        let accepted_before = Monotonic(now.0.saturating_sub(self.request_timeout_nanos));
        for (seq, never_sent) in self.local.expire(accepted_before) {
            let error = if !never_sent && !planted!(RejectUnknownOutcome) {
                RequestError::TimedOut
            } else if has_leader {
                RequestError::Overloaded
            } else {
                RequestError::NoLeader
            };
            out.reject(seq, error);
        }
    }

    /// Fails the requests that were already sent. A snapshot has replaced the entries that would reveal their
    /// outcome.
    pub fn reject_sent(&mut self, out: &mut Outbox) {
        self.local.abandon_sent().into_iter().for_each(|seq| out.reject(seq, RequestError::LeaderChanged));
    }

    /// Fails the requests that wait for a pause of apply to end.
    pub fn reject_paused(&mut self, error: &RequestError, out: &mut Outbox) {
        self.local.abandon_paused().into_iter().for_each(|seq| out.reject(seq, error.clone()));
    }

    pub fn reject_all(&mut self, error: &RequestError, out: &mut Outbox) {
        self.local.abandon_all().into_iter().for_each(|seq| out.reject(seq, error.clone()));
    }
}

/// Returns the error for the client, or `None` if the request should be retried.
fn permanent_error(reason: ForwardRejection) -> Option<RequestError> {
    match reason {
        ForwardRejection::NotLeader | ForwardRejection::Overloaded => None,
        ForwardRejection::NoSpace => Some(RequestError::NoSpace),
        ForwardRejection::UnsupportedCommand => Some(RequestError::UnsupportedCommand),
        ForwardRejection::Membership(reason) => Some(RequestError::Rejected { reason }),
    }
}

/// Proposes a follower's requests, and reports the rejected ones back to it, grouped by reason.
fn propose_forwarded(batch: ForwardedBatch, proposer: &mut Proposer<'_>, now: CurrentTime) {
    let ForwardedBatch { from, term, requests } = batch;
    let (role, _, current_term) = proposer.consensus.leadership();
    let leads_term = role == Role::Leader && current_term == term;
    let mut rejected: Vec<(ForwardRejection, u64, Vec<u64>)> = Vec::new();
    for ForwardedRequest { run_id, seq, body } in requests {
        let request = match body {
            ForwardedBody::Command { model, share, command } => {
                let share = if planted!(DropForwardedShare) { BudgetShare::FULL } else { share };
                Some(ProposalRequest::Command { model, share, command })
            }
            ForwardedBody::Membership { request } => {
                MembershipRequest::decode(&request).ok().map(ProposalRequest::Membership)
            }
        };
        let Some(request) = request else {
            tracing::warn!(peer = %from, "dropped an invalid forwarded membership request");
            continue;
        };
        let origin = RequestOrigin { member: from, run_id, seq };
        let proposed = if leads_term {
            proposer.propose(origin, request, now)
        } else {
            Err(ForwardRejection::NotLeader)
        };
        if let Err(reason) = proposed {
            match rejected.iter_mut().find(|(r, s, _)| *r == reason && *s == run_id) {
                Some((_, _, seqs)) => seqs.push(seq),
                None => rejected.push((reason, run_id, vec![seq])),
            }
        }
    }
    if leads_term {
        proposer.transport.expedite_commits(from, proposer.consensus.last_index());
    }
    for (reason, run_id, seqs) in rejected {
        proposer.out.send(from, Priority::Entries, &Frame::ForwardRejected { run_id, term, seqs, reason });
    }
}
