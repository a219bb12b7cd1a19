//! The leader's decisions about joining members and about when a learner may be promoted. This module
//! performs no I/O.

use std::collections::BTreeMap;

use quorate_consensus::{ReplicationProgress, ReplicationState};
use quorate_ids::{LogIndex, MemberId, Monotonic};

use crate::membership::{Member, MemberList, MembershipRequest};
use crate::request::MembershipRejection;

/// The maximum number of members that may be joining at the same time through join requests.
pub const JOINING_MAX: usize = 16;
/// The time after which the leader repeats its invitation to a joining member that has sent no message.
pub const INVITE_AFTER_NANOS: u64 = 3_000_000_000;
/// The time after which the leader removes a joining member that has sent no message.
pub const JOIN_NANOS_MAX: u64 = 60_000_000_000;
/// A learner within this many entries of the end of the log counts as caught up. The leader has about as many
/// entries in flight to any follower.
const CAUGHT_UP_ENTRIES: u64 = 1000;

/// Returns the next membership change needed to carry out `request`.
///
/// If another incarnation already has the joining member's name, the joining member replaces it, provided
/// that the two share a peer URL and the old incarnation is no longer responsive according to
/// `is_responsive`. A member that lost its disk can therefore rejoin without an operator, but no other host
/// can take the place of a member that is down.
pub fn next_change_for(
    request: MembershipRequest,
    members: &MemberList,
    is_responsive: impl Fn(MemberId) -> bool,
) -> Result<MembershipRequest, MembershipRejection> {
    let MembershipRequest::Join { name, incarnation, peer_urls, .. } = &request else { return Ok(request) };
    match members.find_by_name(name) {
        None => {
            let joining = members.iter().filter(|member| member.is_joining || member.auto_promote).count();
            if joining >= JOINING_MAX { Err(MembershipRejection::TooManyJoining) } else { Ok(request) }
        }
        Some(existing) if existing.incarnation == *incarnation => Err(MembershipRejection::AlreadyJoined),
        Some(existing) if !existing.peer_urls.iter().any(|url| peer_urls.contains(url)) => {
            Err(MembershipRejection::NameExists)
        }
        Some(existing) if is_responsive(existing.id) => Err(MembershipRejection::NameHolderIsAlive),
        Some(existing) => Ok(MembershipRequest::Remove { id: existing.id }),
    }
}

/// Returns whether a learner has replicated enough of the log to become a voter.
pub fn has_caught_up(learner: &ReplicationProgress, last_index: LogIndex) -> bool {
    // A learner that received everything through a snapshot stays in the probe state until the next entry, so
    // its match index decides, and the replicate state is not required.
    learner.state != ReplicationState::Snapshot
        && learner.recent_active
        && learner.matched > LogIndex::ZERO
        && last_index.0.saturating_sub(learner.matched.0) <= CAUGHT_UP_ENTRIES
}

/// The leader's next action for a joining member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinAction {
    Wait,
    /// Notify the member again that it has been added.
    Invite,
    /// Remove the member, because it never started.
    Remove,
}

/// Tracks the last contact with each member and the progress of joining members. All times come from the
/// local monotonic clock.
#[derive(Debug, Default)]
pub struct JoinTracker {
    heard_from: BTreeMap<MemberId, Monotonic>,
    leader_since: Option<Monotonic>,
    /// For each joining member checked in this term: the time of the first check and the time of the last
    /// invitation.
    joining_members: BTreeMap<MemberId, (Monotonic, Monotonic)>,
}

impl JoinTracker {
    pub fn record_contact(&mut self, from: MemberId, now: Monotonic) {
        self.heard_from.insert(from, now);
    }

    /// Records the time at which this member became leader, or `None` if it lost leadership.
    pub fn set_leader_since(&mut self, since: Option<Monotonic>) {
        self.leader_since = since;
        self.joining_members.clear();
    }

    /// Drops the state of members that are no longer in `members`.
    pub fn retain_members(&mut self, members: &MemberList) {
        self.heard_from.retain(|id, _| members.get(*id).is_some());
        self.joining_members.retain(|id, _| members.get(*id).is_some());
    }

    /// Returns whether `id` sent a message within the last `timeout_nanos`. A leader that was elected more
    /// recently than that considers every member responsive.
    #[must_use]
    pub fn is_responsive(&self, id: MemberId, now: Monotonic, timeout_nanos: u64) -> bool {
        let last_contact = self.heard_from.get(&id).copied().max(self.leader_since);
        last_contact.is_some_and(|from| now.since(from) < timeout_nanos)
    }

    /// Returns whether `id` sent a message within the last `timeout_nanos`, regardless of when the leader
    /// changed.
    #[must_use]
    pub fn has_recent_contact(&self, id: MemberId, now: Monotonic, timeout_nanos: u64) -> bool {
        self.heard_from.get(&id).is_some_and(|contact_at| now.since(*contact_at) < timeout_nanos)
    }

    /// Returns the next action for a joining member that has not yet reported that it started.
    pub fn next_action(&mut self, joining_member: &Member, now: Monotonic) -> JoinAction {
        let id = joining_member.id;
        let (since, invited_at) = self.joining_members.entry(id).or_insert((now, now));
        if self.heard_from.contains_key(&id) {
            return JoinAction::Wait;
        }
        if now.since(*since) > JOIN_NANOS_MAX {
            return JoinAction::Remove;
        }
        if now.since(*invited_at) > INVITE_AFTER_NANOS {
            *invited_at = now;
            return JoinAction::Invite;
        }
        JoinAction::Wait
    }
}

#[cfg(test)]
mod tests {
    use quorate_ids::Incarnation;

    use super::*;

    fn join(name: &str, incarnation: u64) -> MembershipRequest {
        MembershipRequest::Join {
            id: MemberId(100 + incarnation),
            name: name.to_owned(),
            incarnation: Incarnation(incarnation),
            peer_urls: vec![format!("http://{name}")],
            client_urls: Vec::new(),
            auto_promote: true,
        }
    }

    fn list(names: &[(&str, u64)]) -> MemberList {
        let mut list = MemberList::from_initial_members([Member {
            id: MemberId(1),
            name: "n1".to_owned(),
            ..Member::default()
        }]);
        for (name, incarnation) in names {
            list.apply(&join(name, *incarnation)).expect("the join request is accepted");
        }
        list
    }

    #[test]
    fn joining_member_replaces_earlier_incarnation_only_if_unresponsive() {
        let members = list(&[("n2", 7)]);
        let unresponsive = |_: MemberId| false;
        assert_eq!(next_change_for(join("n3", 9), &members, unresponsive), Ok(join("n3", 9)));
        assert_eq!(
            next_change_for(join("n2", 8), &members, unresponsive),
            Ok(MembershipRequest::Remove { id: MemberId(107) })
        );
        assert_eq!(
            next_change_for(join("n2", 8), &members, |_| true),
            Err(MembershipRejection::NameHolderIsAlive)
        );
        assert_eq!(
            next_change_for(join("n2", 7), &members, unresponsive),
            Err(MembershipRejection::AlreadyJoined)
        );
        let mut at_other_url = join("n2", 8);
        if let MembershipRequest::Join { peer_urls, .. } = &mut at_other_url {
            *peer_urls = vec!["http://elsewhere".to_owned()];
        }
        assert_eq!(
            next_change_for(at_other_url, &members, unresponsive),
            Err(MembershipRejection::NameExists)
        );
    }

    #[test]
    fn number_of_joining_members_is_limited() {
        let names: Vec<String> = (0..JOINING_MAX).map(|i| format!("m{i}")).collect();
        let names: Vec<(&str, u64)> = names.iter().map(String::as_str).zip(10..).collect();
        let result = next_change_for(join("more", 9), &list(&names), |_| true);
        assert_eq!(result, Err(MembershipRejection::TooManyJoining));
    }

    #[test]
    fn new_leader_considers_all_members_responsive() {
        let mut joins = JoinTracker::default();
        assert!(!joins.is_responsive(MemberId(2), Monotonic(0), 100));
        joins.set_leader_since(Some(Monotonic(1000)));
        assert!(joins.is_responsive(MemberId(2), Monotonic(1099), 100));
        assert!(!joins.is_responsive(MemberId(2), Monotonic(1100), 100));
        joins.record_contact(MemberId(2), Monotonic(1090));
        assert!(joins.is_responsive(MemberId(2), Monotonic(1150), 100));
    }

    #[test]
    fn joining_member_that_never_starts_is_invited_then_removed() {
        let mut joins = JoinTracker::default();
        let joining_member = Member { id: MemberId(5), is_joining: true, ..Member::default() };
        joins.set_leader_since(Some(Monotonic(0)));
        assert_eq!(joins.next_action(&joining_member, Monotonic(1)), JoinAction::Wait);
        assert_eq!(joins.next_action(&joining_member, Monotonic(2 + INVITE_AFTER_NANOS)), JoinAction::Invite);
        assert_eq!(joins.next_action(&joining_member, Monotonic(3 + INVITE_AFTER_NANOS)), JoinAction::Wait);
        assert_eq!(joins.next_action(&joining_member, Monotonic(2 + JOIN_NANOS_MAX)), JoinAction::Remove);
        joins.record_contact(MemberId(5), Monotonic(4));
        assert_eq!(joins.next_action(&joining_member, Monotonic(2 + JOIN_NANOS_MAX)), JoinAction::Wait);
    }
}
