//! Whether a cluster is founded for the first time.
//!
//! Founders that lost their disks look as they did at first, and two of three of them would found their cluster anew, empty,
//! beside the one that has the data. Whoever met them before knows better, and refuses them. So while a member has not met
//! all that founded the cluster with it, it takes part in no election after a start before each of them has let it in,
//! or had an election timeout to refuse it.
//!
//! Which of two clusters of one founding is the younger one: that whose member is remembered with another data folder. A
//! folder is met after it was made, so the one that is remembered was there before. Who came back with another folder
//! itself has no say in it.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_ids::{MemberIdentity, Incarnation, MemberId, Monotonic};

use super::introductions::Held;
use crate::membership::MemberList;

/// With this begins what a member says that stops because another one knows it with another data folder.
pub const LOST_ITS_DISK: &str = "this member lost its data folder";

/// A start that waits for the other founders.
pub struct Inquiry {
    waits_for: BTreeSet<MemberId>,
    until: Monotonic,
    held: Held,
}

impl Inquiry {
    #[must_use]
    pub fn new(waits_for: BTreeSet<MemberId>, until: Monotonic) -> Self {
        Self { waits_for, until, held: Held::default() }
    }

    /// `by` let this member in: it does not know it with another folder.
    pub fn let_in(&mut self, by: MemberId) {
        self.waits_for.remove(&by);
    }

    pub fn hold(&mut self, from: MemberId, message: &Bytes) {
        self.held.hold(from, message);
    }

    #[must_use]
    pub fn is_over(&self, now: Monotonic) -> bool {
        self.waits_for.is_empty() || now >= self.until
    }

    /// What came meanwhile, in order.
    #[must_use]
    pub fn into_held(self) -> Vec<(MemberId, Bytes)> {
        self.held.into_messages()
    }
}

/// Whether `by`, whose members are `told`, remembers this member with another data folder and has a say in it. `known` is
/// the incarnation in which `by` was first met here.
#[must_use]
pub fn is_the_younger(me: MemberIdentity, by: MemberId, told: &MemberList, known: Incarnation) -> bool {
    let in_list = |id| told.get(id).map_or(Incarnation::ZERO, |member| member.incarnation);
    let (first, teller) = (in_list(me.member), in_list(by));
    let has_a_say = known == Incarnation::ZERO || known == teller;
    has_a_say && first != Incarnation::ZERO && first != me.incarnation
}

#[cfg(test)]
mod tests {
    use quorate_ids::ClusterId;

    use super::*;
    use crate::membership::Member;

    #[test]
    fn who_is_remembered_with_another_folder_is_the_younger_unless_the_other_lost_its_own() {
        let member = |id, incarnation| Member {
            id: MemberId(id),
            incarnation: Incarnation(incarnation),
            ..Member::default()
        };
        let told = MemberList::founded_by([member(1, 10), member(2, 20), member(3, 30)]);
        let me = |incarnation| MemberIdentity {
            cluster: ClusterId(7),
            member: MemberId(1),
            incarnation: Incarnation(incarnation),
        };
        let judged = |mine, known| is_the_younger(me(mine), MemberId(3), &told, Incarnation(known));
        assert!(judged(11, 0), "it never met the teller");
        assert!(judged(11, 30));
        assert!(!judged(11, 31), "the teller lost its disk, too");
        assert!(!judged(10, 0), "it is the one that is remembered");
        let unmet = MemberList::founded_by([member(1, 0), member(3, 30)]);
        assert!(!is_the_younger(me(11), MemberId(3), &unmet, Incarnation(0)));
    }

    #[test]
    fn a_start_waits_for_those_that_were_never_met_but_not_for_long() {
        let mut inquiry = Inquiry::new(BTreeSet::from([MemberId(2), MemberId(3)]), Monotonic(10));
        inquiry.let_in(MemberId(2));
        assert!(!inquiry.is_over(Monotonic(9)) && inquiry.is_over(Monotonic(10)));
        inquiry.hold(MemberId(2), &Bytes::from_static(b"vote"));
        inquiry.let_in(MemberId(3));
        assert!(inquiry.is_over(Monotonic(0)));
        assert_eq!(inquiry.into_held().len(), 1);
    }
}
