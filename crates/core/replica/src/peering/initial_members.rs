//! Prevents a cluster from being bootstrapped a second time.
//!
//! Initial members that have lost their disks look exactly as they did at their first start. Two out of three
//! could bootstrap the cluster again, empty, next to the member that still has the data. Any member that saw
//! them earlier detects this and rejects them. Therefore, until a member has seen all other initial members,
//! it takes part in no election after a start until each of them has either admitted it or had one election
//! timeout to reject it.
//!
//! If two clusters result from the same bootstrap configuration, the newer one is that whose member a peer
//! has recorded with a different data directory. A directory can be seen only after it was created, so the
//! recorded one existed first. Reports from a peer that itself returned with a different directory are
//! ignored.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::{Incarnation, MemberId, MemberIdentity, Monotonic};

use super::introductions::BufferedMessages;
use crate::membership::MemberList;

/// The start of the error message of a member that stops because a peer has recorded it with a different data
/// directory.
pub const LOST_DATA_DIR_MESSAGE: &str = "this member lost its data directory";

/// The state of a startup that is waiting for the other initial members.
pub struct BootstrapCheck {
    awaited: BTreeSet<MemberId>,
    deadline: Monotonic,
    held: BufferedMessages,
}

impl BootstrapCheck {
    #[must_use]
    pub fn new(awaited: BTreeSet<MemberId>, deadline: Monotonic) -> Self {
        Self { awaited, deadline, held: BufferedMessages::default() }
    }

    /// Records that `peer` admitted this member, so it has not recorded a different data directory for it.
    pub fn on_admitted_by(&mut self, peer: MemberId) {
        self.awaited.remove(&peer);
    }

    pub fn hold(&mut self, from: MemberId, message: &Bytes) {
        self.held.push(from, message);
    }

    #[must_use]
    pub fn is_over(&self, now: Monotonic) -> bool {
        self.awaited.is_empty() || now >= self.deadline
    }

    /// Returns the messages that were held in the meantime, in order.
    #[must_use]
    pub fn into_held(self) -> Vec<(MemberId, Bytes)> {
        self.held.into_messages()
    }
}

/// Returns whether the peer `reporter_id`, whose member list is `reported`, has recorded this member with a
/// different data directory and can be trusted on that. `known` is the incarnation with which this member
/// first saw that peer.
#[must_use]
pub fn is_wiped(
    identity: MemberIdentity,
    reporter_id: MemberId,
    reported: &MemberList,
    known: Incarnation,
) -> bool {
    let in_list = |id| reported.get(id).map_or(Incarnation::ZERO, |member| member.incarnation);
    let (first, reporter) = (in_list(identity.member), in_list(reporter_id));
    let is_trusted = known == Incarnation::ZERO || known == reporter;
    is_trusted && first != Incarnation::ZERO && first != identity.incarnation
}

#[cfg(test)]
mod tests {
    use quorate_ids::ClusterId;

    use super::*;
    use crate::membership::Member;

    #[test]
    fn member_recorded_with_other_incarnation_is_wiped_unless_reporter_is() {
        let member = |id, incarnation| Member {
            id: MemberId(id),
            incarnation: Incarnation(incarnation),
            ..Member::default()
        };
        let reported = MemberList::from_initial_members([member(1, 10), member(2, 20), member(3, 30)]);
        let identity = |incarnation| MemberIdentity {
            cluster: ClusterId(7),
            member: MemberId(1),
            incarnation: Incarnation(incarnation),
        };
        let is_reported_wiped =
            |own, known| is_wiped(identity(own), MemberId(3), &reported, Incarnation(known));
        assert!(is_reported_wiped(11, 0), "the reporter was never seen before");
        assert!(is_reported_wiped(11, 30));
        assert!(!is_reported_wiped(11, 31), "the reporter lost its disk too");
        assert!(!is_reported_wiped(10, 0), "this is the recorded incarnation");
        let unseen = MemberList::from_initial_members([member(1, 0), member(3, 30)]);
        assert!(!is_wiped(identity(11), MemberId(3), &unseen, Incarnation(0)));
    }

    #[test]
    fn startup_waits_for_unseen_members_until_deadline() {
        let mut check = BootstrapCheck::new(BTreeSet::from([MemberId(2), MemberId(3)]), Monotonic(10));
        check.on_admitted_by(MemberId(2));
        assert!(!check.is_over(Monotonic(9)) && check.is_over(Monotonic(10)));
        check.hold(MemberId(2), &Bytes::from_static(b"vote"));
        check.on_admitted_by(MemberId(3));
        assert!(check.is_over(Monotonic(0)));
        assert_eq!(check.into_held().len(), 1);
    }
}
