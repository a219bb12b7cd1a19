//! Handles peers of this cluster that are missing from the local member list because they joined while this
//! member was down. One of them may be the current leader, so this member could never catch up if it rejected
//! them.
//!
//! This member asks the members it knows whether such a peer is a member. If one confirms it, the peer
//! becomes a *provisional peer*: messages are exchanged with it until the local member list either contains
//! it or shows that it was removed.
//!
//! Invariants:
//!
//! - A provisional peer must use the incarnation that the confirming member knows.
//! - A provisional peer's votes and acknowledgements do not count until the local list contains it, because
//!   consensus counts only its own members.
//! - The number of tracked unknown peers is bounded.

use std::collections::BTreeMap;

use quorate_ids::{Incarnation, MemberId, Monotonic};

use crate::membership::{Member, MemberList};

/// The limit on unknown peers awaiting confirmation, and separately on provisional peers.
const UNKNOWN_PEERS_MAX: usize = 16;

/// A peer that tried to connect and that no known member has confirmed yet.
struct UnknownPeer {
    incarnation: Incarnation,
    last_attempt_at: Monotonic,
}

/// The peers that are missing from the local member list, including those admitted provisionally.
#[derive(Default)]
pub struct UnknownPeers {
    unconfirmed: BTreeMap<MemberId, UnknownPeer>,
    last_request_at: Option<Monotonic>,
    provisional_peers: BTreeMap<MemberId, Member>,
}

impl UnknownPeers {
    /// Records a connection attempt by an unknown peer. Returns true if the known members should be asked
    /// about it immediately.
    pub fn record_attempt(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        now: Monotonic,
        interval_nanos: u64,
    ) -> bool {
        if self.provisional_peers.contains_key(&member) {
            return false;
        }
        if self.unconfirmed.len() >= UNKNOWN_PEERS_MAX && !self.unconfirmed.contains_key(&member) {
            let oldest =
                self.unconfirmed.iter().min_by_key(|(_, peer)| peer.last_attempt_at).map(|(id, _)| *id);
            self.unconfirmed.retain(|id, _| Some(*id) != oldest);
        }
        self.unconfirmed.insert(member, UnknownPeer { incarnation, last_attempt_at: now });
        // One response covers all unknown peers, so a client that keeps connecting under new ids causes no
        // additional requests.
        let should_ask =
            self.last_request_at.is_none_or(|last_request_at| now.since(last_request_at) >= interval_nanos);
        if should_ask {
            self.last_request_at = Some(now);
        }
        should_ask
    }

    /// Processes a member list reported by a known member. Returns true if new provisional peers were
    /// admitted.
    pub fn on_reported_list(&mut self, list: &MemberList) -> bool {
        let mut admitted_any = false;
        self.unconfirmed.retain(|id, peer| {
            if list.was_removed(*id) {
                return false;
            }
            let Some(member) = list.get(*id) else { return true };
            let incarnation_matches =
                member.incarnation == Incarnation::ZERO || member.incarnation == peer.incarnation;
            if !incarnation_matches || self.provisional_peers.len() >= UNKNOWN_PEERS_MAX {
                return false;
            }
            // If the list has no incarnation for the peer, the peer registry records it on first contact.
            let provisional = Member { incarnation: peer.incarnation, ..member.clone() };
            self.provisional_peers.insert(*id, provisional);
            admitted_any = true;
            false
        });
        admitted_any
    }

    /// Processes a change of the local member list. Returns true if provisional peers were dropped because
    /// the list contains them or shows that they were removed.
    pub fn on_local_list(&mut self, list: &MemberList) -> bool {
        let known = |id: &MemberId| list.get(*id).is_some() || list.was_removed(*id);
        self.unconfirmed.retain(|id, _| !known(id));
        let before = self.provisional_peers.len();
        self.provisional_peers.retain(|id, _| !known(id));
        self.provisional_peers.len() != before
    }

    #[must_use]
    pub fn provisional_peers(&self) -> Vec<Member> {
        self.provisional_peers.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipRequest;

    const INTERVAL_NANOS: u64 = 100;

    fn list(incarnation: u64) -> MemberList {
        let member = |id, incarnation| Member {
            id: MemberId(id),
            incarnation: Incarnation(incarnation),
            ..Member::default()
        };
        MemberList::from_initial_members([member(1, 10), member(5, incarnation)])
    }

    fn with_attempt(incarnation: u64) -> UnknownPeers {
        let mut peers = UnknownPeers::default();
        assert!(peers.record_attempt(MemberId(5), Incarnation(incarnation), Monotonic(0), INTERVAL_NANOS));
        peers
    }

    #[test]
    fn unknown_leader_is_admitted_when_known_member_confirms_it() {
        let mut peers = with_attempt(50);
        assert!(
            !peers.on_reported_list(&MemberList::default()),
            "a member that is equally far behind cannot confirm the peer"
        );
        assert!(peers.on_reported_list(&list(50)));
        assert_eq!(peers.provisional_peers()[0].incarnation, Incarnation(50));
        assert!(!peers.record_attempt(MemberId(5), Incarnation(50), Monotonic(9), INTERVAL_NANOS));
        assert!(peers.on_local_list(&list(50)), "the local list contains the peer");
        assert!(peers.provisional_peers().is_empty());
    }

    #[test]
    fn wiped_or_removed_peer_is_not_admitted() {
        assert!(
            !with_attempt(51).on_reported_list(&list(50)),
            "the peer returned with an empty data directory"
        );
        let mut removed = list(50);
        removed.apply(&MembershipRequest::Remove { id: MemberId(5) }).expect("the member exists");
        let mut peers = with_attempt(50);
        assert!(!peers.on_reported_list(&removed) && peers.provisional_peers().is_empty());
    }

    #[test]
    fn requests_about_unknown_peers_are_rate_limited() {
        let mut peers = with_attempt(50);
        assert!(!peers.record_attempt(MemberId(5), Incarnation(50), Monotonic(99), INTERVAL_NANOS));
        assert!(peers.record_attempt(MemberId(5), Incarnation(50), Monotonic(100), INTERVAL_NANOS));
        let requests = (101..1101)
            .filter(|id| peers.record_attempt(MemberId(*id), Incarnation(1), Monotonic(*id), INTERVAL_NANOS));
        assert_eq!(requests.count(), 10, "new ids do not increase the request rate");
        assert!(peers.unconfirmed.len() <= UNKNOWN_PEERS_MAX);
    }
}
