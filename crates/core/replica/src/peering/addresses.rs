//! Decides at which address a peer is dialed and verified. See `docs/decisions/0065-moving-a-member.md`.
//!
//! Invariant: a peer has one set of addresses at any time, so only one copy of its data directory is admitted.
//! They are those of the local member list, unless a newer committed list or an operator overrides them.

use std::collections::BTreeMap;

use quorate_ids::MemberId;

use crate::membership::{Member, MemberList};
use crate::mutants::planted;

/// Returns whether two lists of URLs have a host and port in common, regardless of the scheme.
#[must_use]
pub fn shares_address(left: &[String], right: &[String]) -> bool {
    fn address(url: &str) -> &str {
        url.split_once("://").map_or(url, |(_, address)| address).trim_end_matches('/')
    }
    left.iter().any(|url| right.iter().any(|other| address(url) == address(other)))
}

struct VersionedUrls {
    /// See [`Member::address_version`].
    version: u64,
    urls: Vec<String>,
}

/// The addresses of peers that are newer than those in the local member list.
#[derive(Default)]
pub struct PeerAddresses {
    /// Addresses from committed lists. Each applies until the local list reaches its version.
    committed: BTreeMap<MemberId, VersionedUrls>,
    /// Addresses that an operator has confirmed. Each applies until the version that it overrides is replaced.
    confirmed: BTreeMap<MemberId, VersionedUrls>,
}

impl PeerAddresses {
    /// Starts with the addresses of `committed`, the list that this member will have after replaying its log.
    /// The replay then never readmits an address that an earlier run had refused.
    #[must_use]
    pub fn new(committed: &MemberList) -> Self {
        let mut addresses = Self::default();
        committed.iter().for_each(|member| addresses.record(member));
        addresses
    }

    fn record(&mut self, member: &Member) {
        let urls = VersionedUrls { version: member.address_version, urls: member.peer_urls.clone() };
        self.committed.insert(member.id, urls);
    }

    fn newest_committed<'a>(&'a self, member: &'a Member) -> (u64, &'a [String]) {
        match self.committed.get(&member.id).filter(|newer| newer.version > member.address_version) {
            Some(newer) => (newer.version, &newer.urls),
            None => (member.address_version, &member.peer_urls),
        }
    }

    /// Returns the current URLs of `member`, which is an entry of the local list.
    #[must_use]
    pub fn urls_of<'a>(&'a self, member: &'a Member) -> &'a [String] {
        let (version, urls) = self.newest_committed(member);
        let confirmed = self.confirmed.get(&member.id).filter(|confirmed| confirmed.version == version);
        confirmed.map_or(urls, |confirmed| &confirmed.urls)
    }

    /// Adopts the newer addresses in the committed list of a peer, and returns whether there were any.
    ///
    /// A move that is still in progress is ignored: this member would count the new process as a voter while
    /// the old one can still be part of a quorum.
    pub fn learn_from(&mut self, local: &MemberList, reported: &MemberList) -> bool {
        if local.find_incarnation_conflict(reported).is_some() {
            return false;
        }
        let mut has_changed = false;
        for member in reported.iter().filter(|member| !member.is_moving() || planted!(AdoptUnfinishedMove)) {
            let known = local.get(member.id).map(|listed| self.newest_committed(listed).0);
            if known.is_some_and(|version| version < member.address_version) {
                self.record(member);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Accepts an address for `member` that is not committed, on an operator's confirmation.
    pub fn accept_confirmed(&mut self, member: &Member, urls: Vec<String>) {
        let version = self.newest_committed(member).0;
        self.confirmed.insert(member.id, VersionedUrls { version, urls });
    }

    /// Drops the addresses of removed members.
    pub fn forget_removed(&mut self, members: &MemberList) {
        self.committed.retain(|member, _| !members.was_removed(*member));
        self.confirmed.retain(|member, _| !members.was_removed(*member));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{MembershipRequest, MoveKind};

    const MOVER: MemberId = MemberId(2);

    fn initial() -> MemberList {
        let member =
            |id| Member { id: MemberId(id), peer_urls: urls(&format!("m{id}")), ..Member::default() };
        MemberList::from_initial_members([1, 2, 3].map(member))
    }

    fn urls(host: &str) -> Vec<String> {
        vec![format!("http://{host}:1")]
    }

    fn moved(mut list: MemberList, host: &str, kind: MoveKind) -> MemberList {
        list.apply(&MembershipRequest::Move { id: MOVER, peer_urls: urls(host), kind }).expect("it can move");
        list
    }

    fn current(addresses: &PeerAddresses, list: &MemberList) -> Vec<String> {
        addresses.urls_of(list.get(MOVER).expect("it is a member")).to_vec()
    }

    #[test]
    fn reported_address_is_adopted_only_after_the_promotion() {
        let (local, mut addresses) = (initial(), PeerAddresses::default());
        let mut reported = moved(initial(), "new", MoveKind::Voter);
        assert!(!addresses.learn_from(&local, &reported));
        reported.apply(&MembershipRequest::Promote { id: MOVER }).expect("it is a learner");
        assert!(addresses.learn_from(&local, &reported));
        assert!(!addresses.learn_from(&local, &initial()), "an older list changes nothing");
        assert_eq!(current(&addresses, &local), urls("new"));
        assert_eq!(current(&addresses, &moved(reported, "newer", MoveKind::Voter)), urls("newer"));
    }

    #[test]
    fn confirmed_address_lasts_until_the_log_changes_the_address() {
        let (local, mut addresses) = (initial(), PeerAddresses::default());
        addresses.accept_confirmed(local.get(MOVER).expect("it is a member"), urls("confirmed"));
        assert_eq!(current(&addresses, &local), urls("confirmed"));
        assert_eq!(current(&addresses, &moved(local, "new", MoveKind::Voter)), urls("new"));
    }

    #[test]
    fn replay_does_not_return_to_an_old_address() {
        let addresses = PeerAddresses::new(&moved(initial(), "new", MoveKind::Voter));
        assert_eq!(current(&addresses, &initial()), urls("new"));
    }

    #[test]
    fn scheme_is_not_part_of_an_address() {
        assert!(shares_address(&["https://a:1/".to_owned()], &urls("a")));
        assert!(!shares_address(&["http://a:2".to_owned()], &urls("a")));
    }
}
