//! Frames from peers and to them.

use super::*;

impl LogLoop {
    pub(super) fn frame(&mut self, from: MemberId, frame: Bytes, now: Now) {
        if !self.takes_part() {
            return;
        }
        self.roster.joins.heard(from, now.monotonic);
        let bytes = frame.len();
        let frame = match Frame::decode(frame) {
            Ok(frame) => frame,
            Err(error) => return tracing::warn!(peer = %from, %error, "a frame of a peer was dropped"),
        };
        if !matches!(frame, Frame::Level(_)) {
            self.levels.heard(from);
        }
        if !matches!(frame, Frame::Raft(_) | Frame::Level(_)) {
            self.idle_ticks = 0;
        }
        match frame {
            Frame::Raft(bytes) => self.raft_message(from, &bytes, now),
            Frame::Forward { term, requests } => {
                self.flight.came(requests.len(), bytes);
                self.forwarded.push((from, term, requests));
            }
            Frame::ForwardRefused { start, term, seqs, reason } if start == self.config.start => {
                self.forward_refused(term, seqs, reason);
            }
            Frame::SnapshotStatus { point, installed } => {
                self.out.push(TransferInput::Close { to: from, point, installed }.into());
                self.consensus.report_snapshot(from, installed);
            }
            Frame::Space(space) => self.peer_space(from, space, now),
            Frame::Spared { term } => self.spared(term, now),
            Frame::Hashes { index, hash } => {
                self.consensus.hear_committed(index);
                self.compare(from, index, hash);
            }
            Frame::Transfer { term, to } => {
                if self.consensus.leadership().2 == term {
                    self.transfer(to, now);
                }
            }
            Frame::Level(level) => self.level_told(from, level),
            Frame::Questions { asked } => {
                for (start, seq, question) in asked {
                    let asker = Origin { member: from, start, seq };
                    self.accept_read(Confirm::Question(Asked { asker, question }));
                }
            }
            Frame::Answers { start, answers } if start == self.config.start => {
                let answered =
                    |(seq, answer)| Output::Out(Effect::AnswerQuestion { seq, outcome: Ok(answer) });
                self.out.extend(answers.into_iter().map(answered));
            }
            // For an earlier run.
            Frame::Answers { .. } | Frame::ForwardRefused { .. } => {}
            Frame::SnapshotOpen { .. }
            | Frame::SnapshotManifest { .. }
            | Frame::SnapshotGone { .. }
            | Frame::ChunkRequest { .. }
            | Frame::Chunk { .. }
            | Frame::RecordRequest { .. }
            | Frame::Record { .. } => {
                if matches!(frame, Frame::SnapshotOpen { .. } | Frame::ChunkRequest { .. }) {
                    self.offers.heard(from, now.monotonic);
                }
                self.out.push(TransferInput::Frame { from, frame }.into());
            }
            Frame::Members { list, .. } => match MemberList::decode(&list) {
                Ok(told) => self.introduced(from, &told, now),
                Err(error) => tracing::warn!(peer = %from, %error, "a member list of a peer was dropped"),
            },
            Frame::Hello(_)
            | Frame::Refused { .. }
            | Frame::Pass(_)
            | Frame::JoinQuestion(_)
            | Frame::JoinAnswer(_) => {
                tracing::warn!(peer = %from, "a frame that has no place here was dropped");
            }
        }
    }

    pub(super) fn raft_message(&mut self, from: MemberId, bytes: &Bytes, now: Now) {
        if let Some(asks) = &mut self.roster.founding {
            return asks.hold(from, bytes);
        }
        let patience = self.config.election_timeout_nanos;
        if self.config.checks_founding
            && !planted!(OverlookFounding)
            && !self.roster.introductions.hears(from, bytes, now.monotonic, patience)
        {
            return;
        }
        let message = match Message::decode_shared(bytes) {
            Ok(message) if message.from() == from => message,
            Ok(message) => {
                tracing::warn!(peer = %from, claimed = %message.from(), "a message under another member's id was dropped");
                return;
            }
            Err(error) => return tracing::warn!(peer = %from, %error, "a consensus message was dropped"),
        };
        self.traffic.received(&message, bytes.len(), now.monotonic);
        if message.kind() == MessageKind::Heartbeat && self.consensus.leadership().1 == Some(from) {
            self.tick_with_leader(now);
        }
        if !matches!(message.kind(), MessageKind::Heartbeat | MessageKind::HeartbeatResponse) {
            self.idle_ticks = 0;
        }
        if message.entries_bytes() > 0 && self.is_lagging() {
            // The leader sends it again; until then the apply stage catches up.
            return;
        }
        if self.has_no_space_for(&message, now) {
            return;
        }
        match message.is_snapshot() {
            Some(point) => {
                let point = SnapshotPoint { index: point.index, term: point.term };
                self.snapshot_offered(from, point, message);
            }
            None if message.kind() == MessageKind::HeartbeatResponse && self.consensus.has_open_reads() => {
                self.step_message(message);
                self.lingering.confirmed(from, !self.consensus.has_open_reads());
            }
            None => self.step_message(message),
        }
    }

    pub(super) fn step_message(&mut self, message: Message) {
        match self.consensus.step(message) {
            Ok(()) => {}
            Err(StepError::CommitBeyondLog { commit, last }) if !planted!(OverlookAmnesia) => {
                let amnesia = Amnesia { acknowledged: commit, end: last };
                self.out.push(Effect::Amnesia(amnesia).into());
                self.fail(amnesia.to_string());
            }
            Err(error) => tracing::debug!(%error, "a consensus message was refused"),
        }
    }

    pub(super) fn propose_forwarded(
        &mut self,
        from: MemberId,
        term: Term,
        requests: Vec<Forwarded>,
        now: Now,
    ) {
        let (role, _, now_in) = self.consensus.leadership();
        let leads = role == Role::Leader && now_in == term;
        let mut refused: Vec<(ForwardRefusal, u64, Vec<u64>)> = Vec::new();
        for Forwarded { start, seq, body } in requests {
            let request = match body {
                ForwardedBody::Command { model, command } => Some(Request::Command { model, command }),
                ForwardedBody::Membership { request } => {
                    MembershipRequest::decode(&request).ok().map(Request::Membership)
                }
            };
            let Some(request) = request else {
                tracing::warn!(peer = %from, "a forwarded membership request that makes no sense was dropped");
                continue;
            };
            let origin = Origin { member: from, start, seq };
            let proposed =
                if leads { self.propose(origin, request, now) } else { Err(ForwardRefusal::NotLeader) };
            if let Err(reason) = proposed {
                match refused.iter_mut().find(|(r, s, _)| *r == reason && *s == start) {
                    Some((_, _, seqs)) => seqs.push(seq),
                    None => refused.push((reason, start, vec![seq])),
                }
            }
        }
        if leads {
            self.lingering.awaits(from, self.consensus.last_index());
        }
        for (reason, start, seqs) in refused {
            self.send(from, Lane::Entries, &Frame::ForwardRefused { start, term, seqs, reason });
        }
    }

    pub(super) fn forward_refused(&mut self, term: Term, seqs: Vec<u64>, reason: ForwardRefusal) {
        let error = match reason {
            ForwardRefusal::NotLeader => return self.proposals.returned(&seqs, term),
            ForwardRefusal::Overloaded => {
                self.leader_is_full = true;
                return self.proposals.returned(&seqs, term);
            }
            ForwardRefusal::NoSpace => RequestError::NoSpace,
            ForwardRefusal::TooNew => RequestError::TooNew,
            ForwardRefusal::Membership(reason) => RequestError::Refused { reason },
        };
        for seq in seqs {
            // Another leader may have it by now, and that one's answer counts.
            if self.proposals.is_sent_under(seq, term) {
                self.refuse(seq, error.clone());
            }
        }
    }

    pub(super) fn send(&mut self, to: MemberId, lane: Lane, frame: &Frame) {
        self.out.push(Effect::Send { to, lane, frame: frame.encode() }.into());
    }

    pub(super) fn send_messages(&mut self, messages: Vec<Message>, now: Now) {
        // Ticks that are taken together need one heartbeat: the last says all that the others do.
        let mut messages = messages.into_iter();
        while let Some(message) = messages.next() {
            let is_beat =
                |other: &Message| other.kind() == MessageKind::Heartbeat && other.to() == message.to();
            if self.beats && is_beat(&message) && messages.as_slice().iter().any(is_beat) {
                continue;
            }
            if let Some(message) = self.lingering.sort(message, !self.beats, now.monotonic) {
                self.send_now(&message, now);
            }
        }
    }

    pub(super) fn send_lingering(&mut self, now: Now) {
        self.lingering.due(now.monotonic).iter().for_each(|message| self.send_now(message, now));
    }

    pub(super) fn stop_lingering(&mut self, now: Now) {
        self.lingering.start_over().iter().for_each(|message| self.send_now(message, now));
    }

    fn send_now(&mut self, message: &Message, now: Now) {
        let frame = Frame::encode_raft(message);
        self.traffic.sent(message, frame.len(), now.monotonic);
        // An append without entries that overtook one with entries would be rejected, and they would be sent again.
        let lane = if message.kind() == MessageKind::Append { Lane::Entries } else { Lane::Control };
        self.out.push(Effect::Send { to: message.to(), lane, frame }.into());
    }

    // ---- comparing tables ----

    pub(super) fn hashed(&mut self, index: LogIndex, hash: u64) {
        let frame = Frame::Hashes { index, hash }.encode();
        for to in self.roster.others() {
            self.out.push(Effect::Send { to: to.id, lane: Lane::Control, frame: frame.clone() }.into());
        }
        self.compare(self.config.identity.member, index, hash);
    }

    fn compare(&mut self, member: MemberId, index: LogIndex, hash: u64) {
        let me = self.config.identity.member;
        match self.comparison.tell(index, member, hash, me, &self.roster.membership.voters) {
            Some(Divergence::Mine { index }) => self.fail(format!(
                "this member's data differs from what a majority has at log index {index}: remove it from the cluster, \
                 start it with --give-up-data and add it again"
            )),
            Some(Divergence::Theirs { index, member }) => {
                tracing::error!(%member, %index, "a member's data differs from this one's");
            }
            None => {}
        }
    }
}
