//! The exchange of member lists that precedes Raft traffic from a peer.
//!
//! Initial members that lost their disks can bootstrap the cluster again, together with a member that never
//! met them, while every member that did meet them is down (`peering/initial_members.rs`). The cluster ID and
//! member IDs are then the same, and positions in the two logs may look identical, so the two histories would
//! be mixed when the other members return. However, the two logs record different data directories for a
//! member that lost its disk.
//!
//! Invariant: Raft receives no messages from a peer whose log contradicts the local one. A peer sends its
//! member list first on each connection. Its messages are held back until the list arrives, but only until a
//! timeout, because the frame with the list may have been dropped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ids::{MemberId, Monotonic};

/// Limits on the number and the individual size of buffered consensus messages. Consensus retransmits
/// anything that is dropped.
const BUFFERED_MESSAGES_MAX: usize = 64;
const BUFFERED_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Buffered consensus messages, in order of arrival.
#[derive(Default)]
pub struct BufferedMessages(Vec<(MemberId, Bytes)>);

impl BufferedMessages {
    pub fn push(&mut self, from: MemberId, message: &Bytes) {
        if self.0.len() < BUFFERED_MESSAGES_MAX && message.len() <= BUFFERED_MESSAGE_BYTES_MAX {
            self.0.push((from, message.clone()));
        }
    }

    /// Returns the buffered messages in order of arrival.
    #[must_use]
    pub fn into_messages(self) -> Vec<(MemberId, Bytes)> {
        self.0
    }

    fn take_from(&mut self, peer: MemberId) -> Vec<Bytes> {
        let from_peer = self.0.extract_if(.., |(from, _)| *from == peer);
        from_peer.map(|(_, message)| message).collect()
    }
}

/// Tracks which peers have sent their member list, and whether it agreed with the local one.
#[derive(Default)]
pub struct Introductions {
    agreed: BTreeSet<MemberId>,
    contradicted: BTreeSet<MemberId>,
    /// The time of the first message from each peer that has not sent its member list yet.
    waiting_since: BTreeMap<MemberId, Monotonic>,
    buffered: BufferedMessages,
}

impl Introductions {
    /// Returns whether the message may be delivered to consensus immediately. Otherwise the message is
    /// buffered, or dropped if its sender belongs to a different bootstrap of the cluster.
    pub fn may_deliver(
        &mut self,
        from: MemberId,
        message: &Bytes,
        now: Monotonic,
        timeout_nanos: u64,
    ) -> bool {
        if self.agreed.contains(&from) {
            return true;
        }
        if self.contradicted.contains(&from) {
            return false;
        }
        let since = *self.waiting_since.entry(from).or_insert(now);
        if now.since(since) >= timeout_nanos {
            self.mark_agreed(from);
            return true;
        }
        self.buffered.push(from, message);
        false
    }

    /// Records that the log of `peer` does not contradict the local log, and returns the peer's buffered
    /// messages.
    pub fn mark_agreed(&mut self, peer: MemberId) -> Vec<Bytes> {
        self.contradicted.remove(&peer);
        self.waiting_since.remove(&peer);
        self.agreed.insert(peer);
        self.buffered.take_from(peer)
    }

    /// Records that `peer` belongs to a different bootstrap of the cluster. Returns true if this was not
    /// known before.
    pub fn mark_contradicted(&mut self, peer: MemberId) -> bool {
        self.agreed.remove(&peer);
        self.buffered.take_from(peer);
        self.contradicted.insert(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: MemberId = MemberId(2);
    const OTHER: MemberId = MemberId(3);

    #[test]
    fn messages_are_delivered_after_peer_sends_member_list() {
        let mut introductions = Introductions::default();
        for (from, message) in [(PEER, "vote"), (OTHER, "vote"), (PEER, "entry")] {
            assert!(!introductions.may_deliver(from, &Bytes::from(message), Monotonic(0), 10));
        }
        assert_eq!(introductions.mark_agreed(PEER), ["vote", "entry"]);
        assert!(introductions.may_deliver(PEER, &Bytes::new(), Monotonic(0), 10));
        assert!(!introductions.may_deliver(OTHER, &Bytes::new(), Monotonic(9), 10));
        assert!(introductions.may_deliver(OTHER, &Bytes::new(), Monotonic(10), 10), "its list was lost");
    }

    #[test]
    fn peer_from_different_bootstrap_is_ignored_until_its_list_agrees() {
        let mut introductions = Introductions::default();
        assert!(!introductions.may_deliver(PEER, &Bytes::from_static(b"vote"), Monotonic(0), 10));
        assert!(introductions.mark_contradicted(PEER) && !introductions.mark_contradicted(PEER));
        assert!(!introductions.may_deliver(PEER, &Bytes::from_static(b"vote"), Monotonic(100), 10));
        assert!(introductions.mark_agreed(PEER).is_empty(), "the peer's earlier messages were dropped");
        assert!(introductions.may_deliver(PEER, &Bytes::new(), Monotonic(100), 10));
    }

    #[test]
    fn message_buffer_is_bounded() {
        let mut buffered = BufferedMessages::default();
        (0..1000).for_each(|_| buffered.push(PEER, &Bytes::from_static(b"vote")));
        assert_eq!(buffered.into_messages().len(), BUFFERED_MESSAGES_MAX);
        let mut buffered = BufferedMessages::default();
        buffered.push(PEER, &Bytes::from(vec![0; BUFFERED_MESSAGE_BYTES_MAX + 1]));
        assert!(buffered.into_messages().is_empty());
    }
}
