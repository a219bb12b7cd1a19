//! Chooses the voters of a cluster that is configured with a target number of voters. Additional members
//! stand by as learners.
//!
//! This module performs no I/O. It returns candidate changes, and the leader proposes the first one that is
//! not rejected.

use quorate_ids::MemberId;

use crate::membership::{Member, MembershipRequest};

/// Returns the changes that bring the cluster closer to `target_voters` voters, best first. The result is
/// empty if the target is met. `local_id` is the leader.
#[must_use]
pub fn changes_towards(
    members: &[Member],
    local_id: MemberId,
    target_voters: usize,
) -> Vec<MembershipRequest> {
    let voter_count = members.iter().filter(|member| !member.is_learner).count();
    if voter_count < target_voters {
        let standbys = members.iter().filter(|member| member.is_learner && !member.name.is_empty());
        return standbys.map(|next| MembershipRequest::Promote { id: next.id }).collect();
    }
    if voter_count > target_voters {
        let others = other_voters(members, local_id).into_iter().rev();
        return others
            .map(|last| MembershipRequest::Demote { id: last.id, unresponsive_for_nanos: 0 })
            .collect();
    }
    Vec::new()
}

/// Returns demotions that take effect for voters that have been unresponsive for `unresponsive_for_nanos`, provided
/// that a learner is ready to replace them.
#[must_use]
pub fn demotions_of_unresponsive(
    members: &[Member],
    local_id: MemberId,
    unresponsive_for_nanos: u64,
) -> Vec<MembershipRequest> {
    if !members.iter().any(|member| member.is_learner) {
        return Vec::new();
    }
    let voters = other_voters(members, local_id).into_iter();
    voters.map(|voter| MembershipRequest::Demote { id: voter.id, unresponsive_for_nanos }).collect()
}

/// Returns the voters other than `local_id`, sorted by name.
fn other_voters(members: &[Member], local_id: MemberId) -> Vec<&Member> {
    let mut others: Vec<&Member> =
        members.iter().filter(|member| !member.is_learner && member.id != local_id).collect();
    others.sort_by(|left, right| left.name.cmp(&right.name));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, is_learner: bool) -> Member {
        Member { id: MemberId(id), name: name.to_owned(), is_learner, ..Member::default() }
    }

    #[test]
    fn started_standbys_are_promoted_and_last_voters_by_name_are_demoted() {
        let members = [
            member(1, "c", false),
            member(2, "b", false),
            member(3, "a", true),
            member(4, "", true),
            member(5, "d", false),
        ];
        assert_eq!(
            changes_towards(&members, MemberId(1), 4),
            [MembershipRequest::Promote { id: MemberId(3) }],
            "a learner without a name has not started yet"
        );
        let demote = |id| MembershipRequest::Demote { id: MemberId(id), unresponsive_for_nanos: 0 };
        assert_eq!(
            changes_towards(&members, MemberId(5), 2),
            [demote(1), demote(2)],
            "the leader never demotes itself"
        );
        assert!(changes_towards(&members, MemberId(1), 3).is_empty());
    }

    #[test]
    fn unresponsive_voter_is_not_demoted_without_a_replacement() {
        let voters = [member(1, "a", false), member(2, "b", false)];
        assert!(demotions_of_unresponsive(&voters, MemberId(1), 7).is_empty());
        let members = [member(1, "a", false), member(2, "b", false), member(3, "c", true)];
        let demote = MembershipRequest::Demote { id: MemberId(2), unresponsive_for_nanos: 7 };
        assert_eq!(demotions_of_unresponsive(&members, MemberId(1), 7), [demote]);
    }
}
