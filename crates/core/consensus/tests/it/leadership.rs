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
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    let result = network.consensus(2).propose(Bytes::from_static(b"x"));
    assert_eq!(result, Err(ProposeError::NotLeader { leader: Some(id(1)) }));
}

#[test]
fn a_removed_leader_steps_down_when_its_removal_is_applied() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.consensus(1).propose_membership(MembershipChange::Remove(id(1)), Bytes::new()).unwrap();
    network.run();
    assert_eq!(network.member(1).consensus.status().role, Role::Follower);
    assert_eq!(network.member(1).consensus.membership(), members(&[2, 3], &[]));
    network.ticks(60);
    assert!(matches!(network.leader(), Some(2 | 3)), "the remaining members elect a leader");
    assert!(!network.consensus(1).campaign(), "the removed member is no longer a voter");
}

#[test]
fn one_change_at_a_time_and_a_rejected_one_changes_nothing() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.members.values_mut().for_each(|member| member.rejects_membership = true);
    let add = MembershipChange::AddLearner(id(4));
    network.consensus(1).propose_membership(add, Bytes::new()).unwrap();
    let second = network.consensus(1).propose_membership(add, Bytes::new());
    assert!(matches!(second, Err(ProposeError::MembershipPending { .. })), "{second:?}");
    network.run();
    assert_eq!(network.member(2).consensus.membership(), members(&[1, 2, 3], &[]));
    assert!(
        network.consensus(1).propose_membership(add, Bytes::new()).is_ok(),
        "the next change is accepted"
    );
}

#[test]
fn leader_with_stalled_disk_transfers_unpersisted_entries() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.member_mut(1).stalled = true;
    network.propose(1, "a");
    network.consensus(1).transfer_leadership(id(2)).unwrap();
    let result = network.consensus(1).propose(Bytes::from_static(b"b"));
    assert_eq!(result, Err(ProposeError::Transferring { to: id(2) }));
    network.run();
    assert_eq!(network.member(2).consensus.status().role, Role::Leader);
    assert_eq!(network.member(2).commands, ["a"]);
    network.member_mut(1).stalled = false;
    network.ticks(2);
    assert_eq!(network.member(1).commands, ["a"], "the entry is applied once it is locally durable");
}

#[test]
fn reads_are_rejected_until_first_commit_of_term() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    assert_eq!(network.consensus(2).read_index(1), ReadOutcome::NoLeader);
    network.elect(1);
    network.propose(1, "a");
    network.run();
    assert_eq!(network.consensus(1).read_index(1), ReadOutcome::Started);
    assert_eq!(
        network.consensus(2).read_index(1),
        ReadOutcome::Started,
        "another member may use the same number"
    );
    network.run();
    assert_eq!(network.member(1).reads, [(1, LogIndex(3))]);
    assert_eq!(network.member(2).reads, [(1, LogIndex(3))]);
    let mut alone = TestCluster::bootstrap(&[7]);
    assert!(alone.consensus(7).campaign());
    assert_eq!(
        alone.consensus(7).read_index(1),
        ReadOutcome::NoCommitInTerm,
        "the leader's first entry is not durable yet"
    );
    alone.run();
    assert_eq!(alone.consensus(7).read_index(2), ReadOutcome::Started);
    alone.run();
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
    leader.persisted(ready.number);
    while leader.ready().is_some() {}
    leader.propose(Bytes::from_static(b"x")).unwrap();
    assert!(
        leader.ready().unwrap().persisted_messages.is_empty(),
        "messages are sent immediately once the term is durable"
    );
}

#[test]
fn a_vote_survives_a_restart() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    let vote = network.member(2).consensus.status().vote;
    assert_eq!(vote, Some(id(1)));
    network.restart(2);
    assert_eq!(network.member(2).consensus.status().vote, vote);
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
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    let (term, last) = (network.member(1).consensus.status().term.0, 2);
    let step = |network: &mut TestCluster, to, bytes: Vec<u8>| {
        network.consensus(to).step(Message::decode(&bytes).unwrap())
    };
    let ack = step(&mut network, 1, wire::append_response(2, 1, term, last + 1, 0, None));
    assert!(matches!(ack, Err(StepError::AckBeyondLog { .. })), "{ack:?}");
    let commit = step(&mut network, 2, wire::heartbeat(8, 1, 2, term, last + 1, None));
    assert!(matches!(commit, Err(StepError::CommitBeyondLog { .. })), "{commit:?}");
    let conflict = step(&mut network, 2, wire::snapshot(1, 2, term, (last, term - 1), &[1, 2, 3], &[]));
    assert!(matches!(conflict, Err(StepError::SnapshotConflict { .. })), "{conflict:?}");
    let without = step(&mut network, 2, wire::snapshot(1, 2, term, (last + 5, term), &[1, 3], &[]));
    assert_eq!(without, Err(StepError::NotInSnapshot { id: id(2) }));
}

/// The leader does not silently resend the lost entries; the follower detects the loss.
#[test]
fn follower_with_rolled_back_disk_detects_lost_entries() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    let older = network.member(2).disk.clone();
    network.propose(1, "a");
    network.run();
    network.member_mut(2).disk = older;
    network.restart(2);
    network.consensus(1).report_unreachable(id(2));
    network.propose(1, "b");
    network.run();
    assert!(network.member(2).commands.is_empty(), "{:?}", network.member(2).commands);
    network.trace.clear();
    network.ticks(3);
    let loss_detected = network
        .trace
        .iter()
        .any(|line| line.starts_with("2 refuses") && line.contains("has lost log entries"));
    assert!(loss_detected, "{:#?}", network.trace);
    assert_eq!(network.member(3).commands, ["a", "b"], "the other members continue");
}

/// A member that has lost acknowledged entries would vote for a candidate that never had them.
#[test]
fn member_lacking_known_committed_entries_cannot_lead() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    let older = network.member(2).disk.clone();
    network.isolate(3);
    network.propose(1, "a");
    network.run();
    network.isolate(1);
    network.member_mut(2).disk = older;
    network.restart(2);
    let committed = network.member(1).consensus.status().commit;
    network.consensus(3).record_peer_commit(committed);
    network.heal();
    network.isolate(1);
    assert!(!network.consensus(3).campaign(), "its log ends before the known commit index");
    network.ticks(60);
    assert_eq!(network.leader(), None, "{:#?}", network.trace);
    network.heal();
    network.ticks(60);
    assert_eq!(network.leader(), Some(1));
    assert_eq!(network.member(3).commands, ["a"]);
}

/// Without pre-vote, a partitioned member's term runs far ahead of the others'. They reject its vote requests
/// and continue from its term.
#[test]
fn member_lacking_committed_entries_does_not_block_election() {
    let mut network = TestCluster::default();
    for voter in [1, 2, 3] {
        let config = Config { pre_vote: false, ..Config::new(id(voter), 1) };
        network.start(config, RestoredState::bootstrap(members(&[1, 2, 3], &[])));
    }
    network.elect(1);
    network.isolate(3);
    network.propose(1, "a");
    network.run();
    network.ticks(400);
    network.heal();
    network.isolate(1);
    assert!(network.member(3).consensus.status().term > network.member(2).consensus.status().term);
    network.ticks(100);
    assert_eq!(network.leader(), Some(2), "{:#?}", network.trace);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_take_effect() {
    use quorate_consensus::mutants::{Mutant, plant};
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    plant(Some(Mutant::ForgetVote));
    network.elect(1);
    assert_eq!(network.member(2).disk.hard_state.vote, None, "the vote was not persisted");
    plant(Some(Mutant::CommitWithoutQuorum));
    network.isolate(1);
    network.propose(1, "a");
    network.run();
    plant(None);
    assert_eq!(network.member(1).commands, ["a"], "the entry was committed without a quorum");
}
