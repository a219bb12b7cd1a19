//! Peers that say who the members are before consensus hears them.
//!
//! Founders that lost their disks can found a cluster anew while all that met them are away, together with one that never met
//! them (`roster/founders.rs`). Cluster and members have the same ids then, and places in the two logs may look the same: once the
//! others are back, two histories would become one. But both logs name somebody who lost a data folder, each with another one.
//!
//! Invariant: consensus hears no peer whose log contradicts the own one. A peer's list comes first on each connection; until then
//! its messages are held back, but only until a timeout, because the frame with the list may have been dropped.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ids::{MemberId, Monotonic};

/// Messages of consensus that are kept until they may be heard. Consensus sends again what is dropped.
const HELD_MAX: usize = 64;
const HELD_BYTES_MAX: usize = 64 * 1024;

/// Messages that wait, in the order in which they came.
#[derive(Default)]
pub struct Held(Vec<(MemberId, Bytes)>);

impl Held {
    pub fn hold(&mut self, from: MemberId, message: &Bytes) {
        if self.0.len() < HELD_MAX && message.len() <= HELD_BYTES_MAX {
            self.0.push((from, message.clone()));
        }
    }

    /// What came, in order.
    #[must_use]
    pub fn into_messages(self) -> Vec<(MemberId, Bytes)> {
        self.0
    }

    fn take_of(&mut self, peer: MemberId) -> Vec<Bytes> {
        let of_peer = self.0.extract_if(.., |(from, _)| *from == peer);
        of_peer.map(|(_, message)| message).collect()
    }
}

/// The peers that have sent their member list, and those that have yet to.
#[derive(Default)]
pub struct Introductions {
    agreed: BTreeSet<MemberId>,
    contradicted: BTreeSet<MemberId>,
    /// Since when a peer speaks that has not said who the members are.
    silent: BTreeMap<MemberId, Monotonic>,
    held: Held,
}

impl Introductions {
    /// Whether consensus may hear this message now. If not it is kept, or dropped where its sender is of another founding.
    pub fn hears(&mut self, from: MemberId, message: &Bytes, now: Monotonic, patience_nanos: u64) -> bool {
        if self.agreed.contains(&from) {
            return true;
        }
        if self.contradicted.contains(&from) {
            return false;
        }
        let since = *self.silent.entry(from).or_insert(now);
        if now.since(since) >= patience_nanos {
            self.agree(from);
            return true;
        }
        self.held.hold(from, message);
        false
    }

    /// The log of `peer` does not contradict the own one; returns what it has said meanwhile.
    pub fn agree(&mut self, peer: MemberId) -> Vec<Bytes> {
        self.contradicted.remove(&peer);
        self.silent.remove(&peer);
        self.agreed.insert(peer);
        self.held.take_of(peer)
    }

    /// `peer` is of another founding. True if that is news.
    pub fn contradict(&mut self, peer: MemberId) -> bool {
        self.agreed.remove(&peer);
        self.held.take_of(peer);
        self.contradicted.insert(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: MemberId = MemberId(2);
    const OTHER: MemberId = MemberId(3);

    #[test]
    fn a_peer_is_heard_once_it_has_said_who_the_members_are() {
        let mut introductions = Introductions::default();
        for (from, message) in [(PEER, "vote"), (OTHER, "vote"), (PEER, "entry")] {
            assert!(!introductions.hears(from, &Bytes::from(message), Monotonic(0), 10));
        }
        assert_eq!(introductions.agree(PEER), ["vote", "entry"]);
        assert!(introductions.hears(PEER, &Bytes::new(), Monotonic(0), 10));
        assert!(!introductions.hears(OTHER, &Bytes::new(), Monotonic(9), 10));
        assert!(introductions.hears(OTHER, &Bytes::new(), Monotonic(10), 10), "its list was lost");
    }

    #[test]
    fn one_of_another_founding_is_not_heard_until_its_list_is_another() {
        let mut introductions = Introductions::default();
        assert!(!introductions.hears(PEER, &Bytes::from_static(b"vote"), Monotonic(0), 10));
        assert!(introductions.contradict(PEER) && !introductions.contradict(PEER));
        assert!(!introductions.hears(PEER, &Bytes::from_static(b"vote"), Monotonic(100), 10));
        assert!(introductions.agree(PEER).is_empty(), "what it said before is gone");
        assert!(introductions.hears(PEER, &Bytes::new(), Monotonic(100), 10));
    }

    #[test]
    fn what_waits_is_bounded() {
        let mut held = Held::default();
        (0..1000).for_each(|_| held.hold(PEER, &Bytes::from_static(b"vote")));
        assert_eq!(held.into_messages().len(), HELD_MAX);
        let mut held = Held::default();
        held.hold(PEER, &Bytes::from(vec![0; HELD_BYTES_MAX + 1]));
        assert!(held.into_messages().is_empty());
    }
}
