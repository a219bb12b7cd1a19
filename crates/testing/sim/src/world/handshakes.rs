//! Handshakes between members, and requests that members exchange outside of Raft, in worlds with changing
//! membership.
//!
//! No frame is delivered until both sides have validated each other, using the production rules and their
//! peer registries. This module checks the invariant that nodes with an intact disk admit each member under
//! only one incarnation.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{Incarnation, MemberId};
use quorate_replica::frame::{Hello, PROTOCOL_VERSION, Priority};
use quorate_replica::joining::{JoinRequest, JoinResponse, MemberListReport, MembershipOffer};
use quorate_replica::peering::handshake::{self, HandshakeRejection};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{Member, MemberIdentity, MemberList};

use super::member::PeerConnection;
use super::{FrameOrigin, MILLI, World, WorldEvent, member_id};
use crate::network::FrameOutcome;
use crate::oracle::{CheckResult, Violation, ensure};

/// The approximate size of a request or response on the wire.
const REQUEST_BYTES: usize = 400;

impl World {
    /// Returns whether a frame from `from` to `to` can be delivered now, which requires a completed handshake
    /// that is still valid. A frame that has to wait for the handshake to become durable is rescheduled.
    pub(super) fn is_connected(
        &mut self,
        from: usize,
        to: usize,
        sent: FrameOrigin,
        bytes: &Bytes,
    ) -> CheckResult<bool> {
        let now = self.events.now();
        let id = sent.from_id;
        let incarnation = self.nodes[from].identity.incarnation;
        let is_superseded = self.is_superseded(from, to)?;
        let Some(running) = &mut self.nodes[to].running else { return Ok(false) };
        if let Some(connection) =
            running.connections.get(&from).copied().filter(|connection| connection.epoch == sent.from_epoch)
        {
            if connection.open_at > now {
                let retry = WorldEvent::Frame { from, to, origin: sent, bytes: bytes.clone() };
                self.events.schedule_at(connection.open_at, retry);
                return Ok(false);
            }
            let is_rejected = is_superseded
                || running.members.was_removed(id)
                || handshake::check_incarnation(
                    &running.members,
                    &running.provisional_peers,
                    id,
                    incarnation,
                )
                .is_err();
            if is_rejected {
                running.connections.remove(&from);
                self.report_unreachable(from, sent.to_id, MILLI);
            }
            return Ok(!is_rejected);
        }
        let alive = self.nodes[from].epoch == sent.from_epoch && self.nodes[from].serving(now).is_some();
        if !alive {
            return Ok(false);
        }
        match self.handshake(from, to, sent)? {
            Some(open_at) => {
                let running = self.nodes[to].running.as_mut().expect("the member is running");
                running.connections.insert(from, PeerConnection { epoch: sent.from_epoch, open_at });
                self.events
                    .schedule_at(open_at, WorldEvent::Frame { from, to, origin: sent, bytes: bytes.clone() });
            }
            None => self.report_unreachable(from, sent.to_id, MILLI),
        }
        Ok(false)
    }

    /// Runs the handshake validation on both sides. Returns the time at which their registry updates are
    /// durable, or `None` if the handshake is rejected.
    fn handshake(&mut self, from: usize, to: usize, sent: FrameOrigin) -> CheckResult<Option<u64>> {
        let (dialer, listener) = (self.nodes[from].identity, self.nodes[to].identity);
        let hello = |identity: MemberIdentity, to: MemberId| Hello {
            version: PROTOCOL_VERSION,
            cluster: identity.cluster,
            member: identity.member,
            incarnation: identity.incarnation,
            priority: Priority::Control,
            to,
        };
        let running = self.nodes[to].running.as_ref().expect("the member is running");
        let validation = handshake::validate_incoming(
            listener,
            &running.members,
            &running.provisional_peers,
            &hello(dialer, sent.to_id),
        );
        if let Err(rejection) = validation {
            self.trace(|| format!("m{to} rejects m{from}: {rejection}"));
            self.deliver_soon(from, LogInput::RejectedByPeer { peer: listener.member });
            return self.on_handshake_rejected(to, dialer, &rejection);
        }
        ensure!(
            !running.members.was_removed(dialer.member),
            "m{to} admits member {}, although it knows that the member was removed",
            dialer.member
        );
        if !self.verify_dialer(from, to) {
            self.count("handshake: caller's identity could not be verified");
            self.deliver_soon(from, LogInput::RejectedByPeer { peer: listener.member });
            return Ok(None);
        }
        let running = self.nodes[from].running.as_ref().expect("the member is running");
        let validation = handshake::validate_response(
            dialer,
            &running.members,
            &running.provisional_peers,
            &hello(listener, dialer.member),
        );
        if let Err(rejection) = validation {
            self.trace(|| format!("m{from} rejects the response of m{to}: {rejection}"));
            return self.on_handshake_rejected(from, listener, &rejection);
        }
        let Some(listener_durable_at) = self.register_peer(to, dialer)? else {
            self.deliver_soon(from, LogInput::RejectedByPeer { peer: listener.member });
            return Ok(None);
        };
        let Some(dialer_durable_at) = self.register_peer(from, listener)? else { return Ok(None) };
        let (open_at, epoch) = (listener_durable_at.max(dialer_durable_at), self.nodes[from].epoch);
        let input = StageInput::Log(LogInput::Reachable { peer: listener.member });
        self.events.schedule_at(open_at, WorldEvent::HandOff { member: from, epoch, input });
        Ok(Some(open_at))
    }

    /// Returns whether `to` knows the token of the connecting member, or can verify it by calling that member
    /// back.
    fn verify_dialer(&mut self, from: usize, to: usize) -> bool {
        let (now, listener) = (self.events.now(), self.id_of(to));
        let (dialer, token) = (self.id_of(from), self.token_of(from, listener));
        // The callback reaches the process at the address that the listener knows.
        let is_at_known_address = self.moves.is_none() || self.route(to, dialer) == Some(from);
        let caller = self.nodes[from].running.as_mut().expect("the member is running");
        let token = caller.peer_tokens.issued_for(listener, || token);
        let is_own = is_at_known_address && caller.peer_tokens.is_own(listener, token);
        let cut = self.network.is_cut(now, to, from);
        let peer_tokens = &mut self.nodes[to].running.as_mut().expect("the member is running").peer_tokens;
        if !peer_tokens.is_verified(dialer, token) && is_own && !cut {
            peer_tokens.mark_verified(dialer, token);
        }
        peer_tokens.is_verified(dialer, token)
    }

    fn deliver_soon(&mut self, member: usize, input: LogInput) {
        let epoch = self.nodes[member].epoch;
        self.events
            .schedule_after(MILLI, WorldEvent::HandOff { member, epoch, input: StageInput::Log(input) });
    }

    fn on_handshake_rejected(
        &mut self,
        member: usize,
        other: MemberIdentity,
        rejection: &HandshakeRejection,
    ) -> CheckResult<Option<u64>> {
        match rejection {
            HandshakeRejection::Unknown { .. } => {
                self.count("handshake: peer not known yet");
                let input = LogInput::UnknownPeer { member: other.member, incarnation: other.incarnation };
                self.enqueue_input(member, StageInput::Log(input))?;
            }
            HandshakeRejection::Wiped { .. } => {
                self.count("handshake: rejected, wiped");
                self.deliver_soon(member, LogInput::PeerWasWiped { member: other.member });
            }
            HandshakeRejection::Removed { .. } => self.count("handshake: rejected, removed"),
            HandshakeRejection::WrongRecipient { .. } => self.count("handshake: rejected, wrong recipient"),
            HandshakeRejection::Cluster { peer_cluster, local: me, .. }
                if peer_cluster != &me.cluster && self.joiners.is_some() =>
            {
                self.count("handshake: rejected, different cluster");
            }
            HandshakeRejection::Version { .. }
            | HandshakeRejection::Cluster { .. }
            | HandshakeRejection::Impostor { .. }
            | HandshakeRejection::Superseded { .. }
            | HandshakeRejection::Unverified { .. } => {
                return Err(Violation(format!(
                    "all members belong to one cluster, but m{member} reports: {rejection}"
                )));
            }
        }
        Ok(None)
    }

    /// Checks `peer` against the member's peer registry, which has the final say. A first contact is durable
    /// before the peer gets a response.
    fn register_peer(&mut self, member: usize, peer: MemberIdentity) -> CheckResult<Option<u64>> {
        let now = self.events.now();
        let node = &mut self.nodes[member];
        node.disk.begin_step(now);
        let running = node.running.as_ref().expect("the member is running");
        let registry =
            running.peer_registry.as_ref().expect("a peer registry exists when membership can change");
        let admitted = registry.admit(peer.member, peer.incarnation);
        let open_at = node.disk.busy_until();
        node.registry_durable_at = node.registry_durable_at.max(open_at);
        let epoch = node.epoch;
        match admitted {
            Ok(true) => {}
            Ok(false) => {
                self.trace(|| format!("m{member} knows {} under a different incarnation", peer.member));
                self.count("handshake: rejected, wiped");
                self.deliver_soon(member, LogInput::PeerWasWiped { member: peer.member });
                return Ok(None);
            }
            Err(error) => {
                self.trace(|| format!("m{member} cannot write its peer registry: {error}"));
                return Ok(None);
            }
        }
        self.check_first_incarnation(member, peer)?;
        let input =
            StageInput::Log(LogInput::PeerSeen { member: peer.member, incarnation: peer.incarnation });
        self.events.schedule_at(open_at, WorldEvent::HandOff { member, epoch, input });
        Ok(Some(open_at))
    }

    fn check_first_incarnation(&mut self, by: usize, peer: MemberIdentity) -> CheckResult {
        // A node that lost its own disk knows no peers. The lost-majority scenario checks the consequences of
        // that.
        let lost_its_registry = self.nodes[by].wiped || self.nodes[by].bootstrapped_again;
        let Some(operator) = self.operator.as_mut().filter(|_| !lost_its_registry) else { return Ok(()) };
        let first = *operator.first_incarnations.entry(peer.member).or_insert(peer.incarnation);
        ensure!(
            first == peer.incarnation,
            "m{by} admits member {} with an empty data directory, although it was seen with incarnation \
             {first} before",
            peer.member
        );
        Ok(())
    }

    /// Records the member's durable member list in its peer registry.
    pub(super) fn on_members_durable(&mut self, member: usize, at: u64, list: Arc<MemberList>) {
        let node = &mut self.nodes[member];
        // Copy the list, because it outlives the member's process.
        node.durable_members = Arc::new(list.as_ref().clone());
        let Some(running) = &node.running else { return };
        let Some(registry) = &running.peer_registry else { return };
        node.disk.begin_step(at);
        let learned = registry.record_member_list(&list);
        node.registry_durable_at = node.registry_durable_at.max(node.disk.busy_until());
        if let Err(error) = learned {
            self.trace(|| format!("m{member} cannot write its peer registry: {error}"));
        }
    }

    /// Returns whether the node's peer registry durably records member `id` with this incarnation.
    pub(super) fn has_registered(&self, member: usize, id: MemberId, incarnation: Incarnation) -> bool {
        let node = &self.nodes[member];
        let registry = node.running.as_ref().and_then(|running| running.peer_registry.as_ref());
        node.registry_durable_at <= self.events.now()
            && registry.is_some_and(|registry| registry.known(id) == Some(incarnation))
    }

    /// Connects a starting initial member to the other initial members before it has anything to send, as a
    /// real member does.
    pub(super) fn dial_initial_members(&mut self, member: usize, at: u64) {
        if self.operator.is_none() || self.nodes[member].joined_existing_cluster {
            return;
        }
        let epoch = self.nodes[member].epoch;
        for to in (0..self.plan.initial_members).filter(|to| *to != member) {
            self.events.schedule_at(at, WorldEvent::Dial { from: member, epoch, to });
        }
    }

    pub(super) fn on_dial(&mut self, from: usize, epoch: u64, to: usize) -> CheckResult {
        let now = self.events.now();
        let timeout = self.settings.tick_nanos * self.settings.election_ticks as u64;
        let node = &self.nodes[from];
        let Some(dialer) = node.serving(now).filter(|_| node.epoch == epoch) else { return Ok(()) };
        if now > dialer.ready_at + 2 * timeout {
            return Ok(());
        }
        let cut = self.network.is_cut(now, from, to) || self.network.is_cut(now, to, from);
        if cut || self.nodes[to].serving(now).is_none() {
            self.events.schedule_after(50 * MILLI, WorldEvent::Dial { from, epoch, to });
            return Ok(());
        }
        let connected = |connection: &PeerConnection| connection.epoch == epoch;
        if self.nodes[to]
            .running
            .as_ref()
            .is_some_and(|peer| peer.connections.get(&from).is_some_and(connected))
        {
            return Ok(());
        }
        let sent = FrameOrigin {
            from_id: self.id_of(from),
            from_epoch: epoch,
            to_id: member_id(to),
            to_epoch: self.nodes[to].epoch,
            priority: Priority::Control as u8,
            breaks: 0,
            strict: false,
        };
        if let Some(open_at) = self.handshake(from, to, sent)? {
            let running = self.nodes[to].running.as_mut().expect("the member is running");
            running.connections.insert(from, PeerConnection { epoch, open_at });
        }
        Ok(())
    }

    // ---- Requests outside of Raft ----

    /// Sends the member list to a peer that rejects this member's connections.
    pub(super) fn push_member_list(&mut self, from: usize, offer: MembershipOffer) {
        let Some(to) = self.route(from, offer.member) else { return };
        self.count("member list pushed to a peer");
        let now = self.events.now();
        let outcome = self.network.send(now, from, to, Priority::Bulk as u8, false, REQUEST_BYTES);
        if let FrameOutcome::Arrives { at, .. } = outcome {
            let request = JoinRequest::Merge(offer);
            // The sender does not wait for the response.
            let input =
                StageInput::Log(LogInput::JoinRequest { request_id: 0, request, is_admitting: false });
            let epoch = self.nodes[to].epoch;
            self.events.schedule_at(at, WorldEvent::HandOff { member: to, epoch, input });
        }
    }

    pub(super) fn request_member_lists(&mut self, from: usize, members: &[Member]) {
        let now = self.events.now();
        let from_epoch = self.nodes[from].epoch;
        for target in members {
            let Some(to) = self.route(from, target.id) else { continue };
            self.count("request: member list");
            let outcome = self.network.send(now, from, to, Priority::Bulk as u8, false, REQUEST_BYTES);
            if let FrameOutcome::Arrives { at, .. } = outcome {
                self.events
                    .schedule_at(at, WorldEvent::MemberListRequest { from, from_epoch, to, of: target.id });
            }
        }
    }

    pub(super) fn on_member_list_request(
        &mut self,
        from: usize,
        from_epoch: u64,
        to: usize,
        target: MemberId,
    ) -> CheckResult {
        let is_reachable = self.nodes[to].serving(self.events.now()).is_some() && self.id_of(to) == target;
        if !is_reachable {
            return Ok(());
        }
        let request_id = self.events_processed;
        self.peer_requests.insert(request_id, (from, from_epoch));
        self.enqueue_input(
            to,
            StageInput::Log(LogInput::JoinRequest {
                request_id,
                request: JoinRequest::Members,
                is_admitting: false,
            }),
        )
    }

    pub(super) fn on_reply(&mut self, to: usize, request_id: u64, reply: JoinResponse) {
        if Self::is_join_request(request_id) {
            return self.send_reply(request_id, reply);
        }
        let Some((from, epoch)) = self.peer_requests.remove(&request_id) else { return };
        let JoinResponse::Members(MemberListReport { reporter: by, members, .. }) = reply else { return };
        let now = self.events.now();
        let outcome = self.network.send(now, to, from, Priority::Bulk as u8, false, REQUEST_BYTES);
        if let FrameOutcome::Arrives { at, .. } = outcome {
            let input = StageInput::Log(LogInput::MembersReported { reporter: by, members });
            self.events.schedule_at(at, WorldEvent::HandOff { member: from, epoch, input });
        }
    }
}
