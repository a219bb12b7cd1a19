//! Keeps a removed member running until the cluster no longer needs it, and lets a member discover a removal
//! that it missed.
//!
//! The remaining members may have the removal entry without knowing that it is committed. They then still use
//! the old configuration and may need the removed member's vote or acknowledgement to make progress; in a
//! cluster of two voters they always do. The removed member therefore keeps taking part in consensus, and
//! stops only when a majority of the remaining voters report that they have durably recorded the removal.
//!
//! Once a removal is committed, no member sends to the removed member, and the last message to it may have
//! been lost or sent while it was down. A member that has had no leader for a long time therefore asks the
//! members it knows whether it is still part of the cluster.

use std::collections::BTreeSet;

use quorate_ids::{MemberId, Monotonic};

use crate::membership::{Member, MemberList};

/// The number of election timeouts after which a member without a leader asks its peers for the member list.
/// An election has usually finished by then.
const LEADERLESS_ELECTION_TIMEOUTS: u64 = 2;

/// Tracks how long this member has been without a leader.
#[derive(Default)]
pub struct LeaderAbsence {
    started_at: Option<Monotonic>,
    /// The time at which the leader was lost or the peers were last asked, whichever is later.
    since: Option<Monotonic>,
}

impl LeaderAbsence {
    /// Returns whether it is time to ask the peers for the member list.
    pub fn should_ask_peers(
        &mut self,
        has_leader: bool,
        now: Monotonic,
        election_timeout_nanos: u64,
    ) -> bool {
        if has_leader {
            *self = Self::default();
            return false;
        }
        self.started_at.get_or_insert(now);
        let since = *self.since.get_or_insert(now);
        let should_ask_peers = now.since(since) >= LEADERLESS_ELECTION_TIMEOUTS * election_timeout_nanos;
        if should_ask_peers {
            self.since = Some(now);
        }
        should_ask_peers
    }

    /// Returns whether the leader has been absent long enough for the peers to have been asked.
    #[must_use]
    pub fn is_prolonged(&self, now: Monotonic, election_timeout_nanos: u64) -> bool {
        self.started_at.is_some_and(|started_at| {
            now.since(started_at) >= LEADERLESS_ELECTION_TIMEOUTS * election_timeout_nanos
        })
    }
}

/// The state of a member that is leaving the cluster because it may have been removed.
pub struct LeavingMember {
    /// The newest known member list. It does not contain this member.
    members: MemberList,
    reported: BTreeSet<MemberId>,
    next_request_at: Monotonic,
}

impl LeavingMember {
    /// Creates the state from `members`, the member list after this member's removal.
    #[must_use]
    pub fn new(members: MemberList) -> Self {
        Self { members, reported: BTreeSet::new(), next_request_at: Monotonic::ZERO }
    }

    /// Returns the members to ask for their member list, or an empty vector if the next request is not due
    /// yet.
    pub fn members_to_ask(&mut self, now: Monotonic, interval_nanos: u64) -> Vec<Member> {
        if now < self.next_request_at {
            return Vec::new();
        }
        self.next_request_at = now.plus(interval_nanos);
        self.members.to_vec()
    }

    /// Records the durable member list reported by `reporter`. The report counts only if the list shows that
    /// `local_id` was removed.
    pub fn record_report(&mut self, local_id: MemberId, reporter: MemberId, list: &MemberList) {
        if !list.was_removed(local_id) {
            return;
        }
        self.reported.insert(reporter);
        if list.is_no_older_than(&self.members) {
            self.members = list.clone();
        }
    }

    /// Returns whether a majority of the remaining voters have confirmed the removal.
    #[must_use]
    pub fn is_confirmed_by_majority(&self) -> bool {
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        let confirmed_voters = voters().filter(|voter| self.reported.contains(&voter.id)).count();
        confirmed_voters > voters().count() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::MembershipRequest;

    const LOCAL_ID: MemberId = MemberId(1);

    fn list(ids: impl IntoIterator<Item = u64>) -> MemberList {
        MemberList::from_initial_members(
            ids.into_iter().map(|id| Member { id: MemberId(id), ..Member::default() }),
        )
    }

    fn list_after_removal(ids: impl IntoIterator<Item = u64>) -> MemberList {
        let mut list = list(ids);
        list.apply(&MembershipRequest::Remove { id: LOCAL_ID }).expect("the member exists");
        list
    }

    #[test]
    fn removed_voter_of_two_stays_until_the_other_confirms() {
        let mut leaving = LeavingMember::new(list_after_removal([1, 2]));
        assert_eq!(leaving.members_to_ask(Monotonic(0), 10).len(), 1);
        assert!(leaving.members_to_ask(Monotonic(9), 10).is_empty());
        leaving.record_report(LOCAL_ID, MemberId(2), &list([1, 2]));
        assert!(!leaving.is_confirmed_by_majority(), "the other voter has not recorded the removal yet");
        leaving.record_report(LOCAL_ID, MemberId(2), &list_after_removal([1, 2]));
        assert!(leaving.is_confirmed_by_majority());
    }

    #[test]
    fn member_without_leader_asks_peers_periodically() {
        let mut absence = LeaderAbsence::default();
        let mut should_ask_peers = |has_leader, now| absence.should_ask_peers(has_leader, Monotonic(now), 10);
        assert!(!should_ask_peers(true, 0) && !should_ask_peers(false, 5) && !should_ask_peers(false, 24));
        assert!(should_ask_peers(false, 25) && !should_ask_peers(false, 26) && should_ask_peers(false, 45));
        assert!(
            !should_ask_peers(true, 50)
                && !should_ask_peers(false, 51)
                && !should_ask_peers(false, 70)
                && should_ask_peers(false, 71)
        );
        assert!(
            absence.is_prolonged(Monotonic(72), 10),
            "asking the peers does not reset the duration of the absence"
        );
        assert!(
            !absence.should_ask_peers(true, Monotonic(80), 10) && !absence.is_prolonged(Monotonic(100), 10)
        );
    }

    #[test]
    fn majority_is_computed_from_newest_member_list() {
        let mut leaving = LeavingMember::new(list_after_removal([1, 2, 3]));
        let mut later = list_after_removal([1, 2, 3]);
        later.apply(&MembershipRequest::Remove { id: MemberId(3) }).expect("the member exists");
        leaving.record_report(LOCAL_ID, MemberId(2), &later);
        assert!(leaving.is_confirmed_by_majority());
    }
}
