//! Whether enough voters are there for one more or one less, by etcd's rules: a change must leave a majority that answers,
//! and a member that is added counts as one that does not.

use quorate_ids::MemberId;

use crate::request::MembershipRefusal;

/// One who votes now.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    pub id: MemberId,
    /// It has been started once.
    pub has_started: bool,
    pub answers: bool,
}

/// How many of so many voters are a majority.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a member may be added: learners, too, since they are there to get a vote.
pub fn may_add(voters: &[Voter], is_learner: bool) -> Result<(), MembershipRefusal> {
    // One member becomes two with a member that can't have started yet: there is no other way to grow.
    if voters.len() == 1 {
        return Ok(());
    }
    let needed = quorum(voters.len() + 1);
    let started = voters.iter().filter(|voter| voter.has_started).count();
    if !is_learner && started < needed {
        return Err(MembershipRefusal::NotEnoughStarted);
    }
    are_there(voters, needed)
}

/// Whether a voter may lose its vote.
pub fn may_take_vote(voters: &[Voter], of: MemberId) -> Result<(), MembershipRefusal> {
    let rest: Vec<Voter> = voters.iter().copied().filter(|voter| voter.id != of).collect();
    let needed = quorum(rest.len());
    if rest.iter().filter(|voter| voter.has_started).count() < needed {
        return Err(MembershipRefusal::NotEnoughStarted);
    }
    are_there(&rest, needed)
}

/// Whether a learner that answers may get a vote.
pub fn may_give_vote(voters: &[Voter]) -> Result<(), MembershipRefusal> {
    let started = voters.iter().filter(|voter| voter.has_started).count() + 1;
    if started < quorum(voters.len() + 1) { Err(MembershipRefusal::NotEnoughStarted) } else { Ok(()) }
}

fn are_there(voters: &[Voter], needed: usize) -> Result<(), MembershipRefusal> {
    let there = voters.iter().filter(|voter| voter.answers).count();
    if there < needed { Err(MembershipRefusal::Unhealthy) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// So many that answer, that started once and are silent, and that were added and not started yet.
    fn voters(there: usize, silent: usize, unstarted: usize) -> Vec<Voter> {
        let states = [(there, true, true), (silent, true, false), (unstarted, false, false)];
        let all = states
            .into_iter()
            .flat_map(|(count, has_started, answers)| std::iter::repeat_n((has_started, answers), count));
        (1..)
            .zip(all)
            .map(|(id, (has_started, answers))| Voter { id: MemberId(id), has_started, answers })
            .collect()
    }

    #[test]
    fn a_member_is_added_where_a_majority_answers_even_if_it_never_comes() {
        use MembershipRefusal::{NotEnoughStarted, Unhealthy};
        for (there, silent, unstarted, voter, learner) in [
            (1, 0, 0, Ok(()), Ok(())),
            (2, 0, 0, Ok(()), Ok(())),
            (3, 0, 0, Ok(()), Ok(())),
            (2, 1, 0, Err(Unhealthy), Err(Unhealthy)),
            (2, 0, 1, Err(NotEnoughStarted), Err(Unhealthy)),
            (4, 1, 0, Ok(()), Ok(())),
            (3, 2, 0, Err(Unhealthy), Err(Unhealthy)),
        ] {
            let voters = voters(there, silent, unstarted);
            assert_eq!(may_add(&voters, false), voter, "a voter, {voters:?}");
            assert_eq!(may_add(&voters, true), learner, "a learner, {voters:?}");
        }
    }

    #[test]
    fn a_vote_is_taken_where_the_rest_has_a_majority_that_answers() {
        let one_silent = voters(2, 1, 0);
        assert_eq!(may_take_vote(&one_silent, MemberId(3)), Ok(()), "the silent one");
        assert_eq!(may_take_vote(&one_silent, MemberId(1)), Err(MembershipRefusal::Unhealthy));
        assert_eq!(may_take_vote(&voters(1, 0, 1), MemberId(2)), Ok(()), "one that never came");
        assert_eq!(may_take_vote(&voters(2, 0, 1), MemberId(1)), Err(MembershipRefusal::NotEnoughStarted));
    }

    #[test]
    fn a_vote_is_given_where_a_majority_has_been_started() {
        assert_eq!(may_give_vote(&voters(2, 0, 1)), Ok(()));
        assert_eq!(may_give_vote(&voters(1, 0, 2)), Err(MembershipRefusal::NotEnoughStarted));
    }
}
