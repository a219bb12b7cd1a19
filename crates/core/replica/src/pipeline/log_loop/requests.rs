//! The requests of this member's clients: taken in, proposed or forwarded, confirmed.

use quorate_models::keys;

use super::*;
use crate::roster::levels::Fitness;
use crate::roster::quorums::{self, Voter};

impl LogLoop {
    /// A request waits in the bounded queue where the log takes nothing for the moment: a client is better off with a
    /// late answer than with one that makes it ask again.
    pub(super) fn accept(&mut self, seq: u64, request: Request, now: Now) {
        self.flight.came(1, request.bytes());
        let refusal = self
            .why_not_serving()
            .or_else(|| {
                (self.is_out_of_space() || self.refuses_for_space(&request)).then_some(RequestError::NoSpace)
            })
            .or_else(|| {
                (!self.proposals.accept(seq, request, now.monotonic)).then_some(RequestError::Overloaded)
            });
        if let Some(error) = refusal {
            self.out.push(Effect::Answer { seq, outcome: Err(error) }.into());
        }
    }

    /// What waited too long is given up.
    pub(super) fn expire_requests(&mut self, now: Now) {
        let limit = now.monotonic.0.saturating_sub(self.config.request_timeout_nanos);
        let (_, leader, _) = self.consensus.leadership();
        for (seq, never_sent) in self.proposals.expire(Monotonic(limit)) {
            let error = match leader {
                _ if !never_sent && !planted!(RefuseTheUnknown) => RequestError::TimedOut,
                Some(_) => RequestError::Overloaded,
                None => RequestError::NoLeader,
            };
            self.out.push(Effect::Answer { seq, outcome: Err(error) }.into());
        }
    }

    pub(super) fn accept_read(&mut self, read: Confirm) {
        match read {
            Confirm::Read { seq } if planted!(SkipReadRound) => {
                let read = ApplyInput::Reads { seqs: vec![seq], index: self.applied };
                return self.out.push(read.into());
            }
            Confirm::Question(asked) if planted!(ConfirmLeaseAlone) && self.leads() => {
                let term = self.consensus.leadership().2;
                let questions = ApplyInput::Questions { asked: vec![asked], index: self.applied, term };
                return self.out.push(questions.into());
            }
            _ => {}
        }
        let refusal = match self.why_not_serving() {
            None if self.reads.accept(read) => return,
            None => RequestError::Overloaded,
            Some(refusal) => refusal,
        };
        self.refuse_read(read, refusal);
    }

    pub(super) fn refuse_read(&mut self, read: Confirm, error: RequestError) {
        match read {
            Confirm::Read { seq } => self.out.push(Effect::AnswerRead { seq, outcome: Err(error) }.into()),
            Confirm::Question(Asked { asker, .. }) if asker.member == self.config.identity.member => {
                self.out.push(Effect::AnswerQuestion { seq: asker.seq, outcome: Err(error) }.into());
            }
            // A peer's question: it asks again.
            Confirm::Question(_) => {}
        }
    }

    pub(super) fn why_not_serving(&self) -> Option<RequestError> {
        if self.giving_up.is_some() || self.given_up {
            return Some(RequestError::Moving);
        }
        if let Some(reason) = &self.failed {
            return Some(RequestError::Stopped { reason: reason.clone() });
        }
        self.roster
            .is_out()
            .then(|| RequestError::Stopped { reason: "this member was removed from the cluster".to_owned() })
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.front_tight
            || self.applying.len() as u64 > self.config.apply_lag_entries_max
            || self.applying_bytes > self.config.apply_lag_bytes_max
    }

    /// Nothing can be written: the log can't grow; or a checkpoint can't, and the fronts have no room to wait for it.
    pub(super) fn is_out_of_space(&self) -> bool {
        self.no_space || (self.store_no_space && self.front_tight)
    }

    /// Proposes or forwards what waits, unless it is better off in a later batch.
    pub(super) fn send_requests(&mut self, now: Now) {
        if self.leads() && self.consensus.is_all_committed() {
            self.flight.is_committed(now.monotonic);
        }
        self.held_until = self.flight.holds_until(now.monotonic);
        if self.held_until.is_some() {
            return;
        }
        let released = self.flight.release();
        let last_index = self.consensus.last_index();
        for (from, term, requests) in std::mem::take(&mut self.forwarded) {
            self.propose_forwarded(from, term, requests, now);
        }
        match self.consensus.leadership() {
            (Role::Leader, _, _) => self.propose_waiting(now),
            (Role::Follower, Some(leader), term) if !self.leader_is_full => {
                self.forward_waiting(leader, term, now)
            }
            _ => {}
        }
        if self.consensus.last_index() > last_index {
            self.flight.leaves(released, now.monotonic);
        }
    }

    pub(super) fn propose_waiting(&mut self, now: Now) {
        assert!(self.leads(), "only a leader proposes");
        while let Some((mut term, model, mut command)) = self.expiries.pop_front() {
            if planted!(RevokeInALaterTerm)
                && let Ok(keys::Command::LeaseExpire { ids, .. }) = keys::decode(&command)
            {
                term = self.consensus.leadership().2;
                command = keys::encode(&keys::Command::LeaseExpire { term, ids });
            }
            let request = Request::Command { model, command: command.clone() };
            if term != self.consensus.leadership().2 {
                continue;
            }
            match self.propose(self.origin(0), request, now) {
                // The model asks again later: nothing else waits for members of an older version.
                Ok(_) | Err(ForwardRefusal::TooNew) => {}
                Err(_) => {
                    self.expiries.push_front((term, model, command));
                    break;
                }
            }
        }
        while let Some((seq, request)) = self.proposals.next_waiting() {
            match self.propose(self.origin(seq), request, now) {
                Ok(term) => self.proposals.sent(seq, term),
                Err(ForwardRefusal::NotLeader | ForwardRefusal::Overloaded) => return,
                Err(ForwardRefusal::NoSpace) => self.refuse(seq, RequestError::NoSpace),
                Err(ForwardRefusal::TooNew) => self.refuse(seq, RequestError::TooNew),
                Err(ForwardRefusal::Membership(reason)) => self.refuse(seq, RequestError::Refused { reason }),
            }
        }
    }

    pub(super) fn refuse(&mut self, seq: u64, error: RequestError) {
        if self.proposals.settle(seq) {
            self.out.push(Effect::Answer { seq, outcome: Err(error) }.into());
        }
    }

    /// Puts a request into the log, as the leader of the current term.
    pub(super) fn propose(
        &mut self,
        origin: Origin,
        request: Request,
        now: Now,
    ) -> Result<Term, ForwardRefusal> {
        if self.is_out_of_space() || self.refuses_for_space(&request) {
            return Err(ForwardRefusal::NoSpace);
        }
        // Stamps, members and levels are those of a snapshot only once it is installed.
        if self.is_lagging() || self.installing.is_some() {
            return Err(ForwardRefusal::Overloaded);
        }
        let mut proposed_change = None;
        let (model, command, change) = match request {
            Request::Command { model, command } => (model, command, None),
            Request::Membership(request) => {
                let request = self.step_of(request, now).map_err(ForwardRefusal::Membership)?;
                self.may_change(&request, now).map_err(ForwardRefusal::Membership)?;
                let parts = (ModelId::MEMBER, request.encode(), change_of(&request));
                proposed_change = Some(request);
                parts
            }
        };
        self.may_be_logged(model, &command)?;
        self.lead_time(self.consensus.leadership().2, now);
        let (cluster_time, mut wall_time) = self.stamper.stamp(now);
        if planted!(FollowWallClock) {
            wall_time = now.wall;
        }
        let data = Envelope { model, origin, cluster_time, wall_time, command }.encode();
        let proposed = match change {
            None => self.consensus.propose(data),
            Some(change) => self.consensus.propose_membership(change, data),
        };
        let (_, term) = proposed.map_err(|error| match error {
            ProposeError::NotLeader { .. } | ProposeError::Transferring { .. } => ForwardRefusal::NotLeader,
            ProposeError::MembershipPending { .. } => {
                ForwardRefusal::Membership(MembershipRefusal::InProgress)
            }
            _ => ForwardRefusal::Overloaded,
        })?;
        if let Some(request) = proposed_change {
            self.tell_proposed(&request);
        }
        Ok(term)
    }

    /// What only the leader can judge before a membership request enters the log.
    pub(super) fn may_change(&self, request: &MembershipRequest, now: Now) -> Result<(), MembershipRefusal> {
        self.roster.members.check(request)?;
        let is_strict = self.config.strict_membership;
        match request {
            MembershipRequest::Add { is_learner, .. } => {
                if *is_learner && self.roster.membership.learners.len() >= self.config.learners_max {
                    return Err(MembershipRefusal::TooManyLearners);
                }
                if is_strict { quorums::may_add(&self.voters(now), *is_learner) } else { Ok(()) }
            }
            MembershipRequest::Remove { id } | MembershipRequest::Demote { id, .. }
                if self.roster.membership.is_voter(*id) =>
            {
                if self.roster.membership.voters.len() == 1 {
                    return Err(MembershipRefusal::LastVoter);
                }
                if is_strict { quorums::may_take_vote(&self.voters(now), *id) } else { Ok(()) }
            }
            MembershipRequest::Promote { id } => {
                let status = self.consensus.status();
                let matched = status.progress.get(id).map_or(0, |learner| learner.matched.0);
                let ready = matched as f64 >= status.last_index.0 as f64 * 0.9 || planted!(PromoteTooEarly);
                if !ready {
                    return Err(MembershipRefusal::LearnerNotReady);
                }
                if is_strict { quorums::may_give_vote(&self.voters(now)) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// Who votes, and what this leader knows of them. Each is heard of at least once a heartbeat.
    fn voters(&self, now: Now) -> Vec<Voter> {
        let me = self.config.identity.member;
        let patience = self.config.election_timeout_nanos;
        let voter = |id: &MemberId| {
            let answers = *id == me || self.roster.joins.is_heard(*id, now.monotonic, patience);
            let has_name = self.roster.members.get(*id).is_some_and(|member| !member.name.is_empty());
            Voter { id: *id, has_started: answers || has_name, answers }
        };
        self.roster.membership.voters.iter().map(voter).collect()
    }

    pub(super) fn forward_waiting(&mut self, leader: MemberId, term: Term, now: Now) {
        const FRAME_REQUESTS_MAX: usize = 1024;
        const FRAME_REQUEST_BYTES: usize = 1024 * 1024;
        assert!(!self.leads(), "a leader forwards nothing");
        loop {
            let (mut requests, mut bytes) = (Vec::new(), 0);
            while requests.len() < FRAME_REQUESTS_MAX && bytes < FRAME_REQUEST_BYTES {
                let Some((seq, request)) = self.proposals.next_waiting() else { break };
                match self.is_known_to(leader, &request) {
                    Fitness::Known => {}
                    Fitness::TooNewFor(_) => {
                        self.refuse(seq, RequestError::TooNew);
                        continue;
                    }
                    Fitness::NotYetTold => break,
                }
                self.proposals.sent(seq, term);
                let body = match request {
                    Request::Command { model, command } => ForwardedBody::Command { model, command },
                    Request::Membership(request) => ForwardedBody::Membership { request: request.encode() },
                };
                bytes += match &body {
                    ForwardedBody::Command { command, .. } => command.len(),
                    ForwardedBody::Membership { request } => request.len(),
                };
                requests.push(Forwarded { start: self.config.start, seq, body });
            }
            if requests.is_empty() {
                return;
            }
            self.flight.leaves(requests.len(), now.monotonic);
            if planted!(ForwardTwice) && requests[0].seq.is_multiple_of(16) {
                self.send(leader, Lane::Entries, &Frame::Forward { term, requests: requests.clone() });
            }
            self.send(leader, Lane::Entries, &Frame::Forward { term, requests });
        }
    }

    pub(super) fn read_round(&mut self, now: Now) {
        let patience = self.config.election_timeout_nanos / 2;
        self.reads.give_up_round(Some(Monotonic(now.monotonic.0.saturating_sub(patience))));
        if self.reads.wants_round() {
            let token = self.reads.begin(now.monotonic);
            if self.consensus.read_index(token) != ReadOutcome::Started {
                self.reads.give_up_round(None);
            }
        }
    }

    pub(super) fn round_answered(&mut self, token: u64, index: LogIndex) {
        let (role, leader, term) = self.consensus.leadership();
        let (mut seqs, mut asked) = (Vec::new(), Vec::new());
        for read in self.reads.answered(token) {
            match read {
                Confirm::Read { seq } => seqs.push(seq),
                Confirm::Question(question) => asked.push(question),
            }
        }
        if !seqs.is_empty() {
            self.out.push(ApplyInput::Reads { seqs, index }.into());
        }
        if asked.is_empty() {
            return;
        }
        match leader {
            _ if role == Role::Leader => self.out.push(ApplyInput::Questions { asked, index, term }.into()),
            Some(leader) => {
                let mine = asked.iter().filter(|asked| asked.asker.member == self.config.identity.member);
                let asked =
                    mine.map(|Asked { asker, question }| (asker.start, asker.seq, *question)).collect();
                self.send(leader, Lane::Control, &Frame::Questions { asked });
            }
            None => {}
        }
    }
}
