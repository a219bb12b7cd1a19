//! Quorum checks for adding and removing voters. They follow etcd's rules: a change must leave a responsive
//! majority, and a newly added member counts as unresponsive.

use quorate_ids::MemberId;

use crate::request::MembershipRejection;

/// The state of a current voter.
#[derive(Clone, Copy, Debug)]
pub struct VoterState {
    pub id: MemberId,
    /// Whether the member has started at least once.
    pub has_started: bool,
    pub is_responsive: bool,
}

/// Returns the size of a majority of `voters` voters.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Checks whether a member may be added. The check also applies to learners, because they are meant to become
/// voters.
pub fn check_add(voters: &[VoterState], is_learner: bool) -> Result<(), MembershipRejection> {
    // A single-member cluster can only grow by adding a member that cannot have started yet.
    if voters.len() == 1 {
        return Ok(());
    }
    let needed = quorum(voters.len() + 1);
    let started = voters.iter().filter(|voter| voter.has_started).count();
    if !is_learner && started < needed {
        return Err(MembershipRejection::NotEnoughStarted);
    }
    check_responsive(voters, needed)
}

/// Checks whether a voter may be removed or demoted.
pub fn check_remove_voter(voters: &[VoterState], removed: MemberId) -> Result<(), MembershipRejection> {
    let remaining: Vec<VoterState> = voters.iter().copied().filter(|voter| voter.id != removed).collect();
    let needed = quorum(remaining.len());
    if remaining.iter().filter(|voter| voter.has_started).count() < needed {
        return Err(MembershipRejection::NotEnoughStarted);
    }
    check_responsive(&remaining, needed)
}

/// Checks whether a responsive learner may be promoted.
pub fn check_promote(voters: &[VoterState]) -> Result<(), MembershipRejection> {
    let started = voters.iter().filter(|voter| voter.has_started).count() + 1;
    if started < quorum(voters.len() + 1) { Err(MembershipRejection::NotEnoughStarted) } else { Ok(()) }
}

fn check_responsive(voters: &[VoterState], needed: usize) -> Result<(), MembershipRejection> {
    let responsive = voters.iter().filter(|voter| voter.is_responsive).count();
    if responsive < needed { Err(MembershipRejection::Unhealthy) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a list with the given numbers of responsive voters, voters that started but are unresponsive,
    /// and voters that never started.
    fn voters(responsive: usize, unresponsive: usize, unstarted: usize) -> Vec<VoterState> {
        let states = [(responsive, true, true), (unresponsive, true, false), (unstarted, false, false)];
        let all = states.into_iter().flat_map(|(count, has_started, is_responsive)| {
            std::iter::repeat_n((has_started, is_responsive), count)
        });
        (1..)
            .zip(all)
            .map(|(id, (has_started, is_responsive))| VoterState {
                id: MemberId(id),
                has_started,
                is_responsive,
            })
            .collect()
    }

    #[test]
    fn add_requires_responsive_majority_without_the_new_member() {
        use MembershipRejection::{NotEnoughStarted, Unhealthy};
        for (responsive, unresponsive, unstarted, voter, learner) in [
            (1, 0, 0, Ok(()), Ok(())),
            (2, 0, 0, Ok(()), Ok(())),
            (3, 0, 0, Ok(()), Ok(())),
            (2, 1, 0, Err(Unhealthy), Err(Unhealthy)),
            (2, 0, 1, Err(NotEnoughStarted), Err(Unhealthy)),
            (4, 1, 0, Ok(()), Ok(())),
            (3, 2, 0, Err(Unhealthy), Err(Unhealthy)),
        ] {
            let voters = voters(responsive, unresponsive, unstarted);
            assert_eq!(check_add(&voters, false), voter, "adding a voter to {voters:?}");
            assert_eq!(check_add(&voters, true), learner, "adding a learner to {voters:?}");
        }
    }

    #[test]
    fn removal_requires_responsive_majority_of_remaining_voters() {
        let one_unresponsive = voters(2, 1, 0);
        assert_eq!(
            check_remove_voter(&one_unresponsive, MemberId(3)),
            Ok(()),
            "the unresponsive voter can be removed"
        );
        assert_eq!(check_remove_voter(&one_unresponsive, MemberId(1)), Err(MembershipRejection::Unhealthy));
        assert_eq!(
            check_remove_voter(&voters(1, 0, 1), MemberId(2)),
            Ok(()),
            "the voter that never started can be removed"
        );
        assert_eq!(
            check_remove_voter(&voters(2, 0, 1), MemberId(1)),
            Err(MembershipRejection::NotEnoughStarted)
        );
    }

    #[test]
    fn promotion_requires_started_majority() {
        assert_eq!(check_promote(&voters(2, 0, 1)), Ok(()));
        assert_eq!(check_promote(&voters(1, 0, 2)), Err(MembershipRejection::NotEnoughStarted));
    }
}
