//! Tests of leader behavior: membership changes, leadership transfer, reads, restarts and invalid
//! acknowledgements.

use bytes::Bytes;
use quorate_consensus::{
    Config, Consensus, MembershipChange, Message, ProposeError, ReadOutcome, RestoredState, Role, StartError,
    StepError,
};
use quorate_ids::LogIndex;

use crate::network::{TestCluster, id, members};
use crate::wire;

#[test]
fn a_follower_names_the_leader_instead_of_forwarding() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let result = cluster.consensus(2).propose(Bytes::from_static(b"x"));
    assert_eq!(result, Err(ProposeError::NotLeader { leader: Some(id(1)) }));
}

#[test]
fn a_removed_leader_steps_down_when_its_removal_is_applied() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.consensus(1).propose_membership(MembershipChange::Remove(id(1)), Bytes::new()).unwrap();
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).consensus.status().role, Role::Follower);
    assert_eq!(cluster.member(1).consensus.membership(), members(&[2, 3], &[]));
    cluster.run_ticks(60);
    assert!(matches!(cluster.leader(), Some(2 | 3)), "the remaining members elect a leader");
    assert!(!cluster.consensus(1).campaign(), "the removed member is no longer a voter");
}

#[test]
fn one_change_at_a_time_and_a_rejected_one_changes_nothing() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.members.values_mut().for_each(|member| member.rejects_membership = true);
    let add = MembershipChange::AddLearner(id(4));
    cluster.consensus(1).propose_membership(add, Bytes::new()).unwrap();
    let second = cluster.consensus(1).propose_membership(add, Bytes::new());
    assert!(matches!(second, Err(ProposeError::MembershipPending { .. })), "{second:?}");
    cluster.run_until_idle();
    assert_eq!(cluster.member(2).consensus.membership(), members(&[1, 2, 3], &[]));
    assert!(
        cluster.consensus(1).propose_membership(add, Bytes::new()).is_ok(),
        "the next change is accepted"
    );
}

#[test]
fn leader_with_stalled_disk_transfers_unpersisted_entries() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.member_mut(1).stalled = true;
    cluster.propose(1, "a");
    cluster.consensus(1).transfer_leadership(id(2)).unwrap();
    let result = cluster.consensus(1).propose(Bytes::from_static(b"b"));
    assert_eq!(result, Err(ProposeError::Transferring { to: id(2) }));
    cluster.run_until_idle();
    assert_eq!(cluster.member(2).consensus.status().role, Role::Leader);
    assert_eq!(cluster.member(2).commands, ["a"]);
    cluster.member_mut(1).stalled = false;
    cluster.run_ticks(2);
    assert_eq!(cluster.member(1).commands, ["a"], "the entry is applied once it is locally durable");
}

#[test]
fn reads_are_rejected_until_first_commit_of_term() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    assert_eq!(cluster.consensus(2).read_index(1), ReadOutcome::NoLeader);
    cluster.elect(1);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    assert_eq!(cluster.consensus(1).read_index(1), ReadOutcome::Started);
    assert_eq!(
        cluster.consensus(2).read_index(1),
        ReadOutcome::Started,
        "another member may use the same number"
    );
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).reads, [(1, LogIndex(3))]);
    assert_eq!(cluster.member(2).reads, [(1, LogIndex(3))]);
    let mut alone = TestCluster::bootstrap(&[7]);
    assert!(alone.consensus(7).campaign());
    assert_eq!(
        alone.consensus(7).read_index(1),
        ReadOutcome::NoCommitInTerm,
        "the leader's first entry is not durable yet"
    );
    alone.run_until_idle();
    assert_eq!(alone.consensus(7).read_index(2), ReadOutcome::Started);
    alone.run_until_idle();
    assert_eq!(alone.member(7).reads, [(2, LogIndex(2))], "the rejected read gets no result");
}

#[test]
fn sole_voter_holds_messages_until_its_vote_is_durable() {
    let disk = RestoredState::bootstrap(members(&[1], &[2]));
    let mut leader = Consensus::new(Config::new(id(1), 1), disk).unwrap();
    assert!(leader.campaign());
    let ready = leader.ready().unwrap();
    assert_eq!(leader.status().role, Role::Leader);
    assert!(ready.messages.is_empty() && !ready.persisted_messages.is_empty() && ready.must_sync);
    leader.report_persisted(ready.number);
    while leader.ready().is_some() {}
    leader.propose(Bytes::from_static(b"x")).unwrap();
    assert!(
        leader.ready().unwrap().persisted_messages.is_empty(),
        "messages are sent immediately once the term is durable"
    );
}

#[test]
fn a_vote_survives_a_restart() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let vote = cluster.member(2).consensus.status().vote;
    assert_eq!(vote, Some(id(1)));
    cluster.restart(2);
    assert_eq!(cluster.member(2).consensus.status().vote, vote);
}

#[test]
fn start_fails_if_log_ends_before_applied_or_commit_index() {
    let start = |disk| Consensus::new(Config::new(id(1), 1), disk).err();
    let mut disk = RestoredState::bootstrap(members(&[1, 2, 3], &[]));
    disk.applied = LogIndex(2);
    assert!(matches!(start(disk.clone()), Some(StartError::Restored(_))));
    disk.applied = LogIndex(1);
    disk.hard_state.commit = LogIndex(2);
    assert!(matches!(start(disk.clone()), Some(StartError::Restored(_))));
    disk.hard_state.commit = LogIndex(0);
    let started = Consensus::new(Config::new(id(1), 1), disk).unwrap();
    assert_eq!(started.status().commit, LogIndex(1), "applied entries count as committed");
}

#[test]
fn impossible_acknowledgement_or_snapshot_is_rejected() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let (term, last) = (cluster.member(1).consensus.status().term.0, 2);
    let step = |cluster: &mut TestCluster, to, bytes: Vec<u8>| {
        cluster.consensus(to).step(Message::decode(&bytes).unwrap())
    };
    let ack = step(&mut cluster, 1, wire::append_response(2, 1, term, last + 1, 0, None));
    assert!(matches!(ack, Err(StepError::AckBeyondLog { .. })), "{ack:?}");
    let commit = step(&mut cluster, 2, wire::heartbeat(8, 1, 2, term, last + 1, None));
    assert!(matches!(commit, Err(StepError::CommitBeyondLog { .. })), "{commit:?}");
    let conflict = step(&mut cluster, 2, wire::snapshot(1, 2, term, (last, term - 1), &[1, 2, 3], &[]));
    assert!(matches!(conflict, Err(StepError::SnapshotConflict { .. })), "{conflict:?}");
    let without = step(&mut cluster, 2, wire::snapshot(1, 2, term, (last + 5, term), &[1, 3], &[]));
    assert_eq!(without, Err(StepError::NotInSnapshot { id: id(2) }));
}

/// The leader does not silently resend the lost entries; the follower detects the loss.
#[test]
fn follower_with_rolled_back_disk_detects_lost_entries() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let older = cluster.member(2).disk.clone();
    cluster.propose(1, "a");
    cluster.run_until_idle();
    cluster.member_mut(2).disk = older;
    cluster.restart(2);
    cluster.consensus(1).report_unreachable(id(2));
    cluster.propose(1, "b");
    cluster.run_until_idle();
    assert!(cluster.member(2).commands.is_empty(), "{:?}", cluster.member(2).commands);
    cluster.trace.clear();
    cluster.run_ticks(3);
    let loss_detected = cluster
        .trace
        .iter()
        .any(|line| line.starts_with("2 rejects") && line.contains("has lost log entries"));
    assert!(loss_detected, "{:#?}", cluster.trace);
    assert_eq!(cluster.member(3).commands, ["a", "b"], "the other members continue");
}

/// A member that has lost acknowledged entries would vote for a candidate that never had them.
#[test]
fn member_lacking_known_committed_entries_cannot_lead() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    let older = cluster.member(2).disk.clone();
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    cluster.isolate(1);
    cluster.member_mut(2).disk = older;
    cluster.restart(2);
    let committed = cluster.member(1).consensus.status().commit;
    cluster.consensus(3).record_peer_commit(committed);
    cluster.heal();
    cluster.isolate(1);
    assert!(!cluster.consensus(3).campaign(), "its log ends before the known commit index");
    cluster.run_ticks(60);
    assert_eq!(cluster.leader(), None, "{:#?}", cluster.trace);
    cluster.heal();
    cluster.run_ticks(60);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.member(3).commands, ["a"]);
}

/// Without pre-vote, a partitioned member's term runs far ahead of the others'. They reject its vote requests
/// and continue from its term.
#[test]
fn member_lacking_committed_entries_does_not_block_election() {
    let mut cluster = TestCluster::default();
    for voter in [1, 2, 3] {
        let config = Config { pre_vote: false, ..Config::new(id(voter), 1) };
        cluster.start(config, RestoredState::bootstrap(members(&[1, 2, 3], &[])));
    }
    cluster.elect(1);
    cluster.isolate(3);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    cluster.run_ticks(400);
    cluster.heal();
    cluster.isolate(1);
    assert!(cluster.member(3).consensus.status().term > cluster.member(2).consensus.status().term);
    cluster.run_ticks(100);
    assert_eq!(cluster.leader(), Some(2), "{:#?}", cluster.trace);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_take_effect() {
    use quorate_consensus::mutants::{Mutant, plant};
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    plant(Some(Mutant::ForgetVote));
    cluster.elect(1);
    assert_eq!(cluster.member(2).disk.hard_state.vote, None, "the vote was not persisted");
    plant(Some(Mutant::CommitWithoutQuorum));
    cluster.isolate(1);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    plant(None);
    assert_eq!(cluster.member(1).commands, ["a"], "the entry was committed without a quorum");
}
