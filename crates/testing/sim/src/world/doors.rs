//! Handshakes between members, and what one asks another outside of consensus, where members come and go.
//!
//! Nothing that a machine sends is read before both sides judged each other by the product's own rules and by their peer
//! books. Invariant checked here: each member is let in, by anybody that has its own disk, in one incarnation only.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{Incarnation, MemberId};
use quorate_replica::frame::{Hello, Priority, PROTOCOL_VERSION};
use quorate_replica::joining::{MembershipOffer, JoinRequest, JoinResponse, MemberListReport};
use quorate_replica::pipeline::{StageInput, LogInput};
use quorate_replica::peering::PeerToken;
use quorate_replica::peering::handshake::{self, HandshakeRejection};
use quorate_replica::{MemberIdentity, Member, MemberList};

use super::member::Door;
use super::{Event, MILLI, Sent, World, member_id};
use crate::network::Fate;
use crate::oracle::{Checked, Violation, ensure};

/// About what a question or its answer takes on the wire.
const QUESTION_BYTES: usize = 400;

impl World {
    /// Whether what `from` sent to `to` is read now: there was a handshake, and it still holds. What waits for the
    /// handshake to be durable is delivered again.
    pub(super) fn is_open(&mut self, from: usize, to: usize, sent: Sent, bytes: &Bytes) -> Checked<bool> {
        let now = self.events.now();
        let id = sent.from_id;
        let incarnation = self.machines[from].identity.incarnation;
        let Some(running) = &mut self.machines[to].running else { return Ok(false) };
        if let Some(door) = running.doors.get(&from).copied().filter(|door| door.epoch == sent.from_epoch) {
            if door.open_at > now {
                let again = Event::Frame { from, to, sent, bytes: bytes.clone() };
                self.events.at(door.open_at, again);
                return Ok(false);
            }
            let shut = running.members.was_removed(id)
                || handshake::check_incarnation(&running.members, &running.guests, id, incarnation).is_err();
            if shut {
                running.doors.remove(&from);
                self.unreachable(from, sent.to_id, MILLI);
            }
            return Ok(!shut);
        }
        let alive =
            self.machines[from].epoch == sent.from_epoch && self.machines[from].serving(now).is_some();
        if !alive {
            return Ok(false);
        }
        match self.handshake(from, to, sent)? {
            Some(open_at) => {
                let running = self.machines[to].running.as_mut().expect("it runs");
                running.doors.insert(from, Door { epoch: sent.from_epoch, open_at });
                self.events.at(open_at, Event::Frame { from, to, sent, bytes: bytes.clone() });
            }
            None => self.unreachable(from, sent.to_id, MILLI),
        }
        Ok(false)
    }

    /// Both sides judge each other; returns when what they noted is durable.
    fn handshake(&mut self, from: usize, to: usize, sent: Sent) -> Checked<Option<u64>> {
        let (dials, answers) = (self.machines[from].identity, self.machines[to].identity);
        let hello = |who: MemberIdentity, to: MemberId| Hello {
            version: PROTOCOL_VERSION,
            cluster: who.cluster,
            member: who.member,
            incarnation: who.incarnation,
            priority: Priority::Control,
            to,
        };
        let running = self.machines[to].running.as_ref().expect("it runs");
        let judged = handshake::validate_incoming(answers, &running.members, &running.guests, &hello(dials, sent.to_id));
        if let Err(shut) = judged {
            self.trace(|| format!("m{to} refuses m{from}: {shut}"));
            self.hand_soon(from, LogInput::RejectedByPeer { by: answers.member });
            return self.shut(to, dials, &shut);
        }
        ensure!(
            !running.members.was_removed(dials.member),
            "m{to} lets in member {}, of which it knows that it was removed",
            dials.member
        );
        if !self.is_itself(from, to) {
            self.count("handshake: the caller could not be asked whether it is itself");
            self.hand_soon(from, LogInput::RejectedByPeer { by: answers.member });
            return Ok(None);
        }
        let running = self.machines[from].running.as_ref().expect("it runs");
        let judged =
            handshake::validate_response(dials, &running.members, &running.guests, &hello(answers, dials.member));
        if let Err(shut) = judged {
            self.trace(|| format!("m{from} refuses the answer of m{to}: {shut}"));
            return self.shut(from, answers, &shut);
        }
        let Some(here) = self.meets(to, dials)? else {
            self.hand_soon(from, LogInput::RejectedByPeer { by: answers.member });
            return Ok(None);
        };
        let Some(there) = self.meets(from, answers)? else { return Ok(None) };
        let (open_at, epoch) = (here.max(there), self.machines[from].epoch);
        let input = StageInput::Log(LogInput::Reachable { peer: answers.member });
        self.events.at(open_at, Event::Hand { member: from, epoch, input });
        Ok(Some(open_at))
    }

    /// Whether `to` knows the pass of the one that dials it, or can ask that one for it.
    fn is_itself(&mut self, from: usize, to: usize) -> bool {
        let (now, answers) = (self.events.now(), self.id_of(to));
        let (dials, epoch) = (self.id_of(from), self.machines[from].epoch);
        let caller = self.machines[from].running.as_mut().expect("it runs");
        let pass = caller.passes.issued_for(answers, || PeerToken(u128::from(epoch) << 64 | u128::from(answers.0)));
        let is_own = caller.passes.is_own(answers, pass);
        let cut = self.network.is_cut(now, to, from);
        let passes = &mut self.machines[to].running.as_mut().expect("it runs").passes;
        if !passes.is_verified(dials, pass) && is_own && !cut {
            passes.mark_verified(dials, pass);
        }
        passes.is_verified(dials, pass)
    }

    fn hand_soon(&mut self, member: usize, input: LogInput) {
        let epoch = self.machines[member].epoch;
        self.events.after(MILLI, Event::Hand { member, epoch, input: StageInput::Log(input) });
    }

    fn shut(&mut self, member: usize, other: MemberIdentity, shut: &HandshakeRejection) -> Checked<Option<u64>> {
        match shut {
            HandshakeRejection::Unknown { .. } => {
                self.count("handshake: not known yet");
                let input = LogInput::UnknownPeer { member: other.member, incarnation: other.incarnation };
                self.push(member, StageInput::Log(input))?;
            }
            HandshakeRejection::Wiped { .. } => {
                self.count("handshake: refused, wiped");
                self.hand_soon(member, LogInput::PeerWasWiped { member: other.member });
            }
            HandshakeRejection::Removed { .. } => self.count("handshake: refused, removed"),
            HandshakeRejection::WrongRecipient { .. } => self.count("handshake: refused, another is meant"),
            HandshakeRejection::Cluster { peer_cluster, local: me, .. } if theirs != &me.cluster && self.newcomers.is_some() => {
                self.count("handshake: refused, of another cluster");
            }
            HandshakeRejection::Version { .. } | HandshakeRejection::Cluster { .. } | HandshakeRejection::Impostor { .. } | HandshakeRejection::Unverified { .. } => {
                return Err(Violation(format!("all are of one cluster, yet m{member} says: {shut}")));
            }
        }
        Ok(None)
    }

    /// The peer book has the last word: a first meeting is durable before the peer is answered.
    fn meets(&mut self, member: usize, peer: MemberIdentity) -> Checked<Option<u64>> {
        let now = self.events.now();
        let machine = &mut self.machines[member];
        machine.disk.begin(now);
        let running = machine.running.as_ref().expect("it runs");
        let book = running.book.as_ref().expect("a book, where members come and go");
        let admitted = book.admit(peer.member, peer.incarnation);
        let open_at = machine.disk.busy_until();
        machine.book_at = machine.book_at.max(open_at);
        let epoch = machine.epoch;
        match admitted {
            Ok(true) => {}
            Ok(false) => {
                self.trace(|| format!("m{member} knows {} in another incarnation", peer.member));
                self.count("handshake: refused, wiped");
                self.hand_soon(member, LogInput::PeerWasWiped { member: peer.member });
                return Ok(None);
            }
            Err(error) => {
                self.trace(|| format!("m{member} can't write its peer book: {error}"));
                return Ok(None);
            }
        }
        self.is_its_first(member, peer)?;
        let input = StageInput::Log(LogInput::PeerSeen { member: peer.member, incarnation: peer.incarnation });
        self.events.at(open_at, Event::Hand { member, epoch, input });
        Ok(Some(open_at))
    }

    fn is_its_first(&mut self, by: usize, peer: MemberIdentity) -> Checked {
        // Who lost its own disk knows nobody. What must not come of that, the scenario of a lost majority looks at.
        let knows_nobody = self.machines[by].wiped || self.machines[by].refounds;
        let Some(operator) = self.operator.as_mut().filter(|_| !knows_nobody) else { return Ok(()) };
        let first = *operator.first.entry(peer.member).or_insert(peer.incarnation);
        ensure!(
            first == peer.incarnation,
            "m{by} lets member {} in with an empty folder: it was met in incarnation {first} before",
            peer.member
        );
        Ok(())
    }

    /// What a member durably knows goes into its peer book.
    pub(super) fn members_kept(&mut self, member: usize, at: u64, list: Arc<MemberList>) {
        let machine = &mut self.machines[member];
        // A copy: it outlives the member's run.
        machine.kept = Arc::new(list.as_ref().clone());
        let Some(running) = &machine.running else { return };
        let Some(book) = &running.book else { return };
        machine.disk.begin(at);
        let learned = book.record_member_list(&list);
        machine.book_at = machine.book_at.max(machine.disk.busy_until());
        if let Err(error) = learned {
            self.trace(|| format!("m{member} can't write its peer book: {error}"));
        }
    }

    /// Whether a machine's peer book durably has a member in this incarnation.
    pub(super) fn has_met(&self, member: usize, id: MemberId, incarnation: Incarnation) -> bool {
        let machine = &self.machines[member];
        let book = machine.running.as_ref().and_then(|running| running.book.as_ref());
        machine.book_at <= self.events.now() && book.is_some_and(|book| book.known(id) == Some(incarnation))
    }

    /// A founder that starts connects to the others before it has anything to say, as a real one does.
    pub(super) fn dial_founders(&mut self, member: usize, at: u64) {
        if self.operator.is_none() || self.machines[member].joins {
            return;
        }
        let epoch = self.machines[member].epoch;
        for to in (0..self.plan.founders).filter(|to| *to != member) {
            self.events.at(at, Event::Dial { from: member, epoch, to });
        }
    }

    pub(super) fn dialled(&mut self, from: usize, epoch: u64, to: usize) -> Checked {
        let now = self.events.now();
        let timeout = self.settings.tick_nanos * self.settings.election_ticks as u64;
        let machine = &self.machines[from];
        let Some(dials) = machine.serving(now).filter(|_| machine.epoch == epoch) else { return Ok(()) };
        if now > dials.ready_at + 2 * timeout {
            return Ok(());
        }
        let cut = self.network.is_cut(now, from, to) || self.network.is_cut(now, to, from);
        if cut || self.machines[to].serving(now).is_none() {
            self.events.after(50 * MILLI, Event::Dial { from, epoch, to });
            return Ok(());
        }
        let connected = |door: &Door| door.epoch == epoch;
        if self.machines[to].running.as_ref().is_some_and(|it| it.doors.get(&from).is_some_and(connected)) {
            return Ok(());
        }
        let sent = Sent {
            from_id: self.id_of(from),
            from_epoch: epoch,
            to_id: member_id(to),
            to_epoch: self.machines[to].epoch,
            lane: Priority::Control as u8,
            breaks: 0,
            strict: false,
        };
        if let Some(open_at) = self.handshake(from, to, sent)? {
            let running = self.machines[to].running.as_mut().expect("it runs");
            running.doors.insert(from, Door { epoch, open_at });
        }
        Ok(())
    }

    // ---- questions ----

    /// A member tells another one, which is not let in there, who the members are.
    pub(super) fn tell_members(&mut self, from: usize, offer: MembershipOffer) {
        let Some(&to) = self.numbers.get(&offer.member) else { return };
        self.count("told who the members are");
        let now = self.events.now();
        let fate = self.network.send(now, from, to, Priority::Bulk as u8, false, QUESTION_BYTES);
        if let Fate::Arrives { at, .. } = fate {
            let question = JoinRequest::Merge(offer);
            // Nobody waits for the answer.
            let input = StageInput::Log(LogInput::JoinRequest { request_id: 0, request, is_admitting: false });
            let epoch = self.machines[to].epoch;
            self.events.at(at, Event::Hand { member: to, epoch, input });
        }
    }

    pub(super) fn ask_members(&mut self, from: usize, members: &[Member]) {
        let now = self.events.now();
        let from_epoch = self.machines[from].epoch;
        for of in members {
            let Some(&to) = self.numbers.get(&of.id) else { continue };
            self.count("question: who are the members");
            let fate = self.network.send(now, from, to, Priority::Bulk as u8, false, QUESTION_BYTES);
            if let Fate::Arrives { at, .. } = fate {
                self.events.at(at, Event::Question { from, from_epoch, to, of: of.id });
            }
        }
    }

    pub(super) fn questioned(&mut self, from: usize, from_epoch: u64, to: usize, of: MemberId) -> Checked {
        let there = self.machines[to].serving(self.events.now()).is_some() && self.id_of(to) == of;
        if !there {
            return Ok(());
        }
        let ask = self.taken;
        self.questions.insert(ask, (from, from_epoch));
        self.push(to, StageInput::Log(LogInput::JoinRequest { request_id, request: JoinRequest::Members, is_admitting: false }))
    }

    pub(super) fn replied(&mut self, to: usize, ask: u64, reply: JoinResponse) {
        if Self::is_about_joining(ask) {
            return self.send_reply(ask, reply);
        }
        let Some((from, epoch)) = self.questions.remove(&ask) else { return };
        let JoinResponse::Members(MemberListReport { by, members, .. }) = reply else { return };
        let now = self.events.now();
        let fate = self.network.send(now, to, from, Priority::Bulk as u8, false, QUESTION_BYTES);
        if let Fate::Arrives { at, .. } = fate {
            let input = StageInput::Log(LogInput::MembersReported { by, members });
            self.events.at(at, Event::Hand { member: from, epoch, input });
        }
    }
}
