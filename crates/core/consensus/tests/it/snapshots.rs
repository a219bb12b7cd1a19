//! Tests with followers that need entries that the leader has compacted.

use quorate_ids::LogIndex;

use crate::network::{TestCluster, id};

#[test]
fn a_lagging_follower_gets_a_snapshot_and_then_the_log() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    let mut restarted = TestCluster::bootstrap(&[1]);
    restarted.elect(1);
    restarted.propose(1, "x");
    restarted.run_until_idle();
    restarted.restart(1);
    restarted.run_ticks(25);
    assert_eq!(
        restarted.member(1).commands,
        ["x"],
        "committed entries after the checkpoint are applied again"
    );
    cluster.member_mut(1).compact();
    cluster.propose(1, "b");
    cluster.run_until_idle();
    cluster.heal();
    cluster.run_ticks(2);
    let third = cluster.member(3);
    assert_eq!(third.commands, ["b"], "command a is part of the snapshot");
    assert_eq!(third.disk.compacted.0, LogIndex(3));
    assert_eq!(third.consensus.status().commit, cluster.member(1).consensus.status().commit);
}

#[test]
fn joining_member_waits_for_snapshot_that_includes_it() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.start_joining(4);
    let change = quorate_consensus::MembershipChange::AddLearner(id(4));
    cluster.consensus(1).propose_membership(change, "four".into()).unwrap();
    cluster.run_until_idle();
    cluster.run_ticks(2);
    assert!(cluster.member(1).snapshot_requests.contains(&id(4)), "no snapshot to offer yet");
    assert!(cluster.member(4).consensus.membership().is_empty());
    cluster.member_mut(1).compact();
    cluster.run_ticks(2);
    assert!(cluster.member(4).consensus.membership().is_learner(id(4)));
    cluster.propose(1, "a");
    cluster.run_until_idle();
    assert_eq!(cluster.member(4).commands, ["a"]);
}

#[test]
fn snapshot_from_earlier_term_is_installed_and_acknowledged_to_new_leader() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    cluster.member_mut(1).compact();
    cluster.member_mut(2).compact();
    cluster.member_mut(3).hold_snapshots = true;
    cluster.heal();
    cluster.run_ticks(2);
    let held = cluster.member_mut(3).held_snapshots.pop().expect("the snapshot message was held back");
    cluster.consensus(1).transfer_leadership(id(2)).unwrap();
    cluster.run_until_idle();
    assert_eq!(cluster.leader(), Some(2));
    cluster.consensus(3).step(held.clone()).unwrap();
    cluster.run_until_idle();
    assert_eq!(cluster.member(3).disk.compacted.0, LogIndex(3));
    cluster.propose(2, "b");
    cluster.run_ticks(2);
    assert_eq!(cluster.member(3).commands, ["b"]);
    cluster.consensus(3).step(held).unwrap();
    let ready = cluster.consensus(3).ready();
    assert!(ready.is_none_or(|ready| ready.snapshot.is_none()), "a repeated snapshot is ignored");
}
