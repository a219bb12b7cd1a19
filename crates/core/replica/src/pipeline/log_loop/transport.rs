//! Sends Raft messages to peers, and counts the traffic in both directions.

use quorate_consensus::{Message, MessageKind};
use quorate_ids::{LogIndex, MemberId, Monotonic};

use super::LogLoopConfig;
use super::outbox::Outbox;
use crate::frame::{Frame, Priority};
use crate::membership::MemberList;
use crate::pipeline::Effect;
use crate::pipeline::batching::MessageDelayer;
use crate::pipeline::traffic::TrafficTracker;
use crate::statistics::ReplicationStatistics;

/// Sends Raft messages, and delays or drops those that a later message is likely to supersede.
///
/// Invariants:
///
/// - A message is at worst delayed or lost, which Raft tolerates of any network.
/// - The last heartbeat that a tick produces for a follower is sent at once.
/// - All appends have the same priority. An empty append that overtook one with entries would be rejected,
///   and the entries would be sent again.
pub(super) struct RaftTransport {
    delayed: MessageDelayer,
    traffic: TrafficTracker,
    /// Whether every follower needs this iteration's heartbeats immediately. Otherwise they only confirm
    /// leadership for a read round (ReadIndex), and some of them may be delayed.
    heartbeats_required: bool,
}

impl RaftTransport {
    pub fn new(config: &LogLoopConfig) -> Self {
        Self {
            delayed: MessageDelayer::new(config.linger_nanos, config.linger_after_batches),
            traffic: TrafficTracker::default(),
            heartbeats_required: false,
        }
    }

    /// Exempts heartbeats from delays until the end of this iteration.
    pub fn require_heartbeats(&mut self) {
        self.heartbeats_required = true;
    }

    pub fn end_iteration(&mut self) {
        self.heartbeats_required = false;
    }

    pub fn send(&mut self, messages: Vec<Message>, now: Monotonic, out: &mut Outbox) {
        let mut messages = messages.into_iter();
        while let Some(message) = messages.next() {
            // Ticks that are processed together need only their last heartbeat.
            let is_heartbeat =
                |other: &Message| other.kind() == MessageKind::Heartbeat && other.to() == message.to();
            if self.heartbeats_required
                && is_heartbeat(&message)
                && messages.as_slice().iter().any(is_heartbeat)
            {
                continue;
            }
            if let Some(message) = self.delayed.hold_or_pass(message, !self.heartbeats_required, now) {
                self.send_now(&message, now, out);
            }
        }
    }

    /// Sends the delayed messages whose deadline has passed.
    pub fn send_due(&mut self, now: Monotonic, out: &mut Outbox) {
        self.delayed.take_due(now).iter().for_each(|message| self.send_now(message, now, out));
    }

    /// Sends all delayed messages and resets the heuristics that delay them.
    pub fn flush(&mut self, now: Monotonic, out: &mut Outbox) {
        self.delayed.reset().iter().for_each(|message| self.send_now(message, now, out));
    }

    fn send_now(&mut self, message: &Message, now: Monotonic, out: &mut Outbox) {
        let frame = Frame::encode_raft(message);
        self.traffic.sent(message, frame.len(), now);
        let priority =
            if message.kind() == MessageKind::Append { Priority::Entries } else { Priority::Control };
        out.push(Effect::Send { to: message.to(), priority, frame });
    }

    /// Returns the earliest deadline of a delayed message.
    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.delayed.next_due()
    }

    /// Notifies `follower` of commits up to `index` without delay, because its clients wait for them.
    pub fn expedite_commits(&mut self, follower: MemberId, index: LogIndex) {
        self.delayed.await_commit(follower, index);
    }

    /// Records that `follower` responded to a heartbeat during a read round.
    pub fn record_read_confirmation(&mut self, follower: MemberId, completed_all_rounds: bool) {
        self.delayed.on_heartbeat_response(follower, completed_all_rounds);
    }

    pub fn record_received(&mut self, message: &Message, bytes: usize, now: Monotonic) {
        self.traffic.received(message, bytes, now);
    }

    pub fn peer_disconnected(&mut self, peer: MemberId) {
        self.traffic.on_connection_lost(peer);
    }

    /// Drops the messages that are delayed for `peer`.
    pub fn discard_delayed(&mut self, peer: MemberId) {
        self.delayed.discard(peer);
    }

    pub fn role_changed(&mut self, now: Monotonic, out: &mut Outbox) {
        self.flush(now, out);
        self.traffic.role_changed();
    }

    /// Drops the statistics of peers that are no longer in `members`.
    pub fn retain_members(&mut self, members: &MemberList) {
        self.traffic.retain_members(members);
    }

    pub fn statistics(&self, now: Monotonic) -> ReplicationStatistics {
        self.traffic.statistics(now)
    }
}
