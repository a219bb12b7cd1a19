//! Tests of elections and basic replication.

use quorate_consensus::Role;

use crate::network::TestCluster;

#[test]
fn three_members_elect_a_leader_by_ticks_and_replicate() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.run_ticks(40);
    let leader = cluster.leader().expect("a leader was elected");
    cluster.propose(leader, "a");
    cluster.propose(leader, "b");
    cluster.run_until_idle();
    for member in cluster.members.values() {
        assert_eq!(member.commands, ["a", "b"]);
        assert_eq!(member.consensus.status().leader.unwrap().0, leader);
    }
}

#[test]
fn the_same_seed_gives_the_same_election() {
    let run = || {
        let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
        cluster.run_ticks(40);
        cluster.trace
    };
    assert_eq!(run(), run());
}

#[test]
fn single_member_elects_itself() {
    let mut cluster = TestCluster::bootstrap(&[7]);
    cluster.run_ticks(25);
    assert_eq!(cluster.member(7).consensus.status().role, Role::Leader);
    cluster.propose(7, "alone");
    cluster.run_until_idle();
    assert_eq!(cluster.member(7).commands, ["alone"]);
}

#[test]
fn member_returning_from_partition_does_not_disrupt_leader() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let term = cluster.member(1).consensus.status().term;
    cluster.isolate(3);
    cluster.run_ticks(60);
    assert_eq!(cluster.member(3).consensus.status().term, term, "a pre-vote does not increase the term");
    cluster.heal();
    cluster.run_ticks(5);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.member(1).consensus.status().term, term);
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.run_ticks(21);
    assert_ne!(cluster.member(1).consensus.status().role, Role::Leader);
}
