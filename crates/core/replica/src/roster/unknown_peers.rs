//! Peers of this cluster that are in no list here: members that joined while this one was away. The one that leads now
//! may be one of them, so without letting it in this member would never hear what happened.
//!
//! Whether such a peer is a member is asked of the members that are known. One that is told to be a member becomes a
//! *guest*: it may speak, and is spoken to, until this member's own list names it or says that it was removed.
//! Invariants: a guest speaks in the incarnation that the telling member knows; nothing that a guest says is counted
//! before the own list names it (consensus counts its own members only); unknown peers are bounded.

use std::collections::BTreeMap;

use quorate_ids::{Incarnation, MemberId, Monotonic};

use crate::membership::{Member, MemberList};

/// Unknown peers that are asked about, and guests, at a time.
const UNKNOWN_MAX: usize = 16;

struct UnknownPeer {
    incarnation: Incarnation,
    knocked: Monotonic,
}

/// Peers that are in no member list here, and the guests among them.
#[derive(Default)]
pub struct UnknownPeers {
    asking: BTreeMap<MemberId, UnknownPeer>,
    asked: Option<Monotonic>,
    guests: BTreeMap<MemberId, Member>,
}

impl UnknownPeers {
    /// An unknown peer connects. True if the known members are to be asked about it now.
    pub fn knocked(
        &mut self,
        member: MemberId,
        incarnation: Incarnation,
        now: Monotonic,
        pause_nanos: u64,
    ) -> bool {
        if self.guests.contains_key(&member) {
            return false;
        }
        if self.asking.len() >= UNKNOWN_MAX && !self.asking.contains_key(&member) {
            let oldest = self.asking.iter().min_by_key(|(_, peer)| peer.knocked).map(|(id, _)| *id);
            self.asking.retain(|id, _| Some(*id) != oldest);
        }
        self.asking.insert(member, UnknownPeer { incarnation, knocked: now });
        // One answer tells of all: whoever knocks under ever new names costs no more.
        let asks = self.asked.is_none_or(|asked| now.since(asked) >= pause_nanos);
        if asks {
            self.asked = Some(now);
        }
        asks
    }

    /// A known member told who the members are. True if there are guests now that there were not before.
    pub fn told(&mut self, list: &MemberList) -> bool {
        let mut news = false;
        self.asking.retain(|id, peer| {
            if list.was_removed(*id) {
                return false;
            }
            let Some(member) = list.get(*id) else { return true };
            let first = member.incarnation == Incarnation::ZERO || member.incarnation == peer.incarnation;
            if !first || self.guests.len() >= UNKNOWN_MAX {
                return false;
            }
            // What the list does not know, the peer book notes at the first meeting.
            let guest = Member { incarnation: peer.incarnation, ..member.clone() };
            self.guests.insert(*id, guest);
            news = true;
            false
        });
        news
    }

    /// This member's own list changed. True if guests went: it names them now, or says that they were removed.
    pub fn listed(&mut self, list: &MemberList) -> bool {
        let known = |id: &MemberId| list.get(*id).is_some() || list.was_removed(*id);
        self.asking.retain(|id, _| !known(id));
        let before = self.guests.len();
        self.guests.retain(|id, _| !known(id));
        self.guests.len() != before
    }

    #[must_use]
    pub fn guests(&self) -> Vec<Member> {
        self.guests.values().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipRequest;

    const PAUSE_NANOS: u64 = 100;

    fn list(incarnation: u64) -> MemberList {
        let member = |id, incarnation| Member {
            id: MemberId(id),
            incarnation: Incarnation(incarnation),
            ..Member::default()
        };
        MemberList::founded_by([member(1, 10), member(5, incarnation)])
    }

    fn knocked(incarnation: u64) -> UnknownPeers {
        let mut peers = UnknownPeers::default();
        assert!(peers.knocked(MemberId(5), Incarnation(incarnation), Monotonic(0), PAUSE_NANOS));
        peers
    }

    #[test]
    fn a_leader_that_joined_meanwhile_is_let_in_on_a_known_members_word() {
        let mut peers = knocked(50);
        assert!(!peers.told(&MemberList::default()), "who is as far behind knows nothing");
        assert!(peers.told(&list(50)));
        assert_eq!(peers.guests()[0].incarnation, Incarnation(50));
        assert!(!peers.knocked(MemberId(5), Incarnation(50), Monotonic(9), PAUSE_NANOS));
        assert!(peers.listed(&list(50)), "now the own list has it");
        assert!(peers.guests().is_empty());
    }

    #[test]
    fn a_wiped_or_removed_peer_is_no_guest() {
        assert!(!knocked(51).told(&list(50)), "it came back with an empty folder");
        let mut removed = list(50);
        removed.judge(&MembershipRequest::Remove { id: MemberId(5) }).expect("a member");
        let mut peers = knocked(50);
        assert!(!peers.told(&removed) && peers.guests().is_empty());
    }

    #[test]
    fn one_that_knocks_all_the_time_is_asked_about_now_and_then() {
        let mut peers = knocked(50);
        assert!(!peers.knocked(MemberId(5), Incarnation(50), Monotonic(99), PAUSE_NANOS));
        assert!(peers.knocked(MemberId(5), Incarnation(50), Monotonic(100), PAUSE_NANOS));
        let knocks = (101..1101)
            .filter(|id| peers.knocked(MemberId(*id), Incarnation(1), Monotonic(*id), PAUSE_NANOS));
        assert_eq!(knocks.count(), 10, "ever new names are asked about no more often");
        assert!(peers.asking.len() <= UNKNOWN_MAX);
    }
}
