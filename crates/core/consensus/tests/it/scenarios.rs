//! Classic Raft scenarios: entries of earlier terms, conflicting log tails, learners, membership changes at
//! the start of a term, and the behavior at each limit.

use bytes::Bytes;
use quorate_consensus::{
    Config, MembershipChange, Message, MessageKind, ProposeError, ReadOutcome, RestoredState, Role, StepError,
};
use quorate_ids::LogIndex;

use crate::network::{TestCluster, id, members};
use crate::wire;

const MIB: usize = 1024 * 1024;

fn bootstrap_with(voters: &[u64], configure: impl Fn(&mut Config)) -> TestCluster {
    let mut network = TestCluster::default();
    for voter in voters {
        let mut config = Config::new(id(*voter), 1);
        configure(&mut config);
        network.start(config, RestoredState::bootstrap(members(voters, &[])));
    }
    network
}

/// Handles all readies, syncs all disks and delivers one message. Returns false if the cluster was idle.
fn step(network: &mut TestCluster) -> bool {
    let mut made_progress = false;
    for member in network.members.keys().copied().collect::<Vec<_>>() {
        made_progress |= network.handle_readies(member);
        made_progress |= network.sync(member);
    }
    network.deliver_one() || made_progress
}

/// Ticks until member `number` becomes leader, and stops before any entry of its term is delivered.
fn tick_until_leader(network: &mut TestCluster, number: u64) {
    for _ in 0..200 {
        network.members.values_mut().for_each(|member| member.consensus.tick());
        loop {
            if network.member(number).consensus.status().role == Role::Leader {
                return;
            }
            if !step(network) {
                break;
            }
        }
    }
    panic!("member {number} never became leader");
}

#[test]
fn earlier_term_entry_commits_only_with_current_term_entry() {
    // Send one entry per append, so that the old entry arrives separately from the new one.
    let mut network = bootstrap_with(&[1, 2, 3], |config| config.message_bytes_max = 1);
    network.elect(1);
    network.isolate(1);
    network.propose(1, "old");
    network.run();
    [1, 2, 3].into_iter().for_each(|member| network.restart(member));
    assert_eq!(network.member(1).consensus.status().last_index, LogIndex(3));
    assert_eq!(network.member(2).consensus.status().last_index, LogIndex(2), "only member 1 has the entry");
    network.heal();
    assert!(network.consensus(1).campaign());
    tick_until_leader(&mut network, 1);
    let mut old_on_a_majority = 0;
    loop {
        let status = network.member(1).consensus.status();
        let replicas = status.progress.values().filter(|follower| follower.matched == LogIndex(3)).count();
        old_on_a_majority += usize::from(replicas > 0 && status.commit == LogIndex(2));
        assert_ne!(
            status.commit,
            LogIndex(3),
            "an entry of an earlier term was committed by counting replicas"
        );
        if !step(&mut network) {
            break;
        }
    }
    assert!(old_on_a_majority > 0, "the old entry must have been on a majority while uncommitted");
    assert_eq!(
        network.member(1).consensus.status().commit,
        LogIndex(4),
        "committing the new leader's entry commits both"
    );
    network.ticks(2);
    for member in network.members.values() {
        assert_eq!(member.commands, ["old"]);
    }
}

#[test]
fn uncommitted_tail_is_overwritten_by_new_leader() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.isolate(1);
    for lost in ["x", "y", "z"] {
        network.propose(1, lost);
    }
    network.run();
    network.ticks(60);
    let leader = network.leader().expect("another member became leader");
    network.propose(leader, "a");
    network.run();
    network.heal();
    network.ticks(5);
    network.propose(leader, "b");
    network.ticks(2);
    let expected = network.member(leader).disk.entries.clone();
    assert_eq!(network.member(1).disk.entries, expected, "the old leader's log equals the new leader's");
    assert_eq!(network.member(1).commands, ["a", "b"]);
    network.restart(1);
    network.ticks(5);
    assert_eq!(
        network.member(1).commands,
        ["a", "b"],
        "the overwritten entries do not reappear after a restart"
    );
}

#[test]
fn a_learner_does_not_count_until_it_is_promoted() {
    let mut network = TestCluster::bootstrap(&[1]);
    network.elect(1);
    network.start_joining(2);
    network.consensus(1).propose_membership(MembershipChange::AddLearner(id(2)), Bytes::new()).unwrap();
    network.run();
    network.member_mut(1).compact();
    network.ticks(3);
    assert!(!network.consensus(2).campaign(), "a learner cannot campaign");
    network.isolate(2);
    network.propose(1, "without the learner");
    network.run();
    assert_eq!(network.member(1).commands, ["without the learner"]);
    network.heal();
    network.ticks(3);
    assert_eq!(network.member(2).commands, ["without the learner"]);

    network.consensus(1).propose_membership(MembershipChange::Promote(id(2)), Bytes::new()).unwrap();
    network.ticks(3);
    assert_eq!(network.member(2).consensus.membership(), members(&[1, 2], &[]));
    network.isolate(2);
    network.propose(1, "needs both");
    network.run();
    assert_eq!(network.member(1).commands.len(), 1, "the promoted member is needed for a quorum");
    network.heal();
    network.ticks(3);
    assert_eq!(network.member(1).commands.len(), 2);
    assert_eq!(network.member(2).commands.len(), 2);
}

#[test]
fn unreachable_voter_is_demoted_and_learns_of_it_on_return() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.isolate(3);
    network.consensus(1).propose_membership(MembershipChange::Demote(id(3)), Bytes::new()).unwrap();
    network.ticks(3);
    assert_eq!(network.member(2).consensus.membership(), members(&[1, 2], &[3]));
    assert!(
        network.consensus(1).propose_membership(MembershipChange::Demote(id(3)), Bytes::new()).is_err(),
        "a learner cannot be demoted"
    );
    // The isolated member keeps campaigning, which has no effect on the others.
    network.ticks(60);
    assert_eq!(network.leader(), Some(1));
    network.propose(1, "without it");
    network.run();
    assert_eq!(network.member(2).commands, ["without it"]);
    network.heal();
    network.ticks(30);
    assert_eq!(network.leader(), Some(1));
    assert_eq!(network.member(3).consensus.membership(), members(&[1, 2], &[3]));
    assert_eq!(network.member(3).commands, ["without it"]);
    assert!(!network.consensus(3).campaign(), "a demoted member cannot campaign");
    // A quorum needs both remaining voters.
    network.isolate(2);
    network.propose(1, "needs both");
    network.run();
    assert_eq!(network.member(3).commands.len(), 1, "a demoted member does not count toward the quorum");
    network.heal();
    network.ticks(3);
    network.consensus(1).propose_membership(MembershipChange::Promote(id(3)), Bytes::new()).unwrap();
    network.ticks(3);
    assert_eq!(network.member(3).consensus.membership(), members(&[1, 2, 3], &[]));
    network.restart(3);
    network.ticks(5);
    assert_eq!(network.member(3).commands, ["without it", "needs both"]);
}

#[test]
fn new_leader_applies_inherited_entries_before_changing_membership() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    // Member 2 has the change, but its acknowledgement is lost, so no member knows whether the change is
    // committed.
    network.cut.extend([(id(2), id(1)), (id(1), id(3)), (id(3), id(1))]);
    network.consensus(1).propose_membership(MembershipChange::AddLearner(id(4)), Bytes::new()).unwrap();
    network.run();
    network.heal();
    network.isolate(1);
    tick_until_leader(&mut network, 2);
    assert_eq!(network.member(2).consensus.membership(), members(&[1, 2, 3], &[]));
    let second = MembershipChange::Remove(id(1));
    let result = network.consensus(2).propose_membership(second, Bytes::new());
    assert_eq!(result, Err(ProposeError::MembershipPending { until: LogIndex(3) }));
    network.run();
    assert_eq!(
        network.member(2).consensus.membership(),
        members(&[1, 2, 3], &[4]),
        "the inherited change is applied first"
    );
    network.consensus(2).propose_membership(second, Bytes::new()).expect("the next change is accepted");
    network.run();
    assert_eq!(network.member(3).consensus.membership(), members(&[2, 3], &[4]));
}

#[test]
fn appends_respect_size_limit_for_large_batches() {
    const BYTES_MAX: usize = 1000;
    let mut network = bootstrap_with(&[1, 2, 3], |config| config.message_bytes_max = BYTES_MAX);
    network.elect(1);
    for _ in 0..30 {
        network.propose(1, &"x".repeat(100));
    }
    network.propose(1, &"y".repeat(3 * BYTES_MAX));
    let mut appends = 0;
    loop {
        for (_, _, bytes) in &network.in_flight {
            let message = Message::decode(bytes).unwrap();
            if message.kind() == MessageKind::Append && message.entries_count() > 0 {
                appends += 1;
                assert!(
                    message.entries_bytes() <= BYTES_MAX || message.entries_count() == 1,
                    "{message:?} has {} bytes",
                    message.entries_bytes()
                );
            }
        }
        if !step(&mut network) {
            break;
        }
    }
    assert!(appends > 0);
    for member in network.members.values() {
        assert_eq!(member.commands.len(), 31, "all commands arrive in order");
        assert_eq!(member.commands[30].len(), 3 * BYTES_MAX);
    }
}

#[test]
fn leader_rejects_proposals_at_uncommitted_limit() {
    let mut network = bootstrap_with(&[1, 2, 3], |config| config.uncommitted_bytes_max = 4 * MIB);
    network.elect(1);
    network.isolate(1);
    let mebibyte = Bytes::from(vec![7; MIB]);
    for _ in 0..4 {
        network.consensus(1).propose(mebibyte.clone()).unwrap();
    }
    let result = network.consensus(1).propose(Bytes::from_static(b"x"));
    assert_eq!(result, Err(ProposeError::UncommittedFull { bytes: 4 * MIB }));
    network.heal();
    network.ticks(3);
    assert_eq!(network.member(2).commands.len(), 4);
    network.consensus(1).propose(mebibyte).expect("the proposal fits after the commit");
}

#[test]
fn full_log_rejects_proposals_until_compacted() {
    let configure =
        |config: &mut Config| (config.uncommitted_bytes_max, config.log_bytes_max) = (4 * MIB, 4 * MIB);
    let mut network = bootstrap_with(&[1], configure);
    network.elect(1);
    let mebibyte = Bytes::from(vec![7; MIB]);
    for _ in 0..3 {
        network.consensus(1).propose(mebibyte.clone()).unwrap();
        network.run();
    }
    let result = network.consensus(1).propose(mebibyte.clone());
    assert!(matches!(result, Err(ProposeError::LogFull { bytes }) if bytes > 3 * MIB), "{result:?}");
    network.member_mut(1).compact();
    network.consensus(1).propose(mebibyte).expect("the proposal fits after compaction");
}

#[test]
fn reads_share_a_bounded_number_of_rounds() {
    let mut network = bootstrap_with(&[1, 2, 3], |config| config.reads_pending_max = 2);
    network.elect(1);
    network.isolate(1);
    assert_eq!(network.consensus(1).read_index(1), ReadOutcome::Started);
    assert_eq!(network.consensus(1).read_index(2), ReadOutcome::Started);
    network.run();
    assert_eq!(network.consensus(1).read_index(3), ReadOutcome::Full);
    network.heal();
    network.ticks(2);
    assert_eq!(
        network.member(1).reads,
        [(1, LogIndex(2)), (2, LogIndex(2))],
        "the rejected read gets no result"
    );
    assert_eq!(network.consensus(1).read_index(4), ReadOutcome::Started);
}

#[test]
fn unrequested_votes_do_not_elect_leader() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.member_mut(1).stalled = true;
    assert!(network.consensus(1).campaign());
    let granted =
        |kind, from, term| Message::decode(&wire::vote_response(kind, from, 1, term, false, (0, 0))).unwrap();
    network.consensus(1).step(granted(6, 2, 2)).expect("a member with a durable log may campaign");
    let status = network.member(1).consensus.status();
    assert_eq!((status.role, status.term.0), (Role::Candidate, 2));
    let early = network.consensus(1).step(granted(4, 3, 2));
    assert_eq!(
        early,
        Err(StepError::CannotCampaign),
        "the candidate's vote is not durable, so it has sent no vote requests"
    );
    network.run();
    assert_eq!(network.member(1).consensus.status().role, Role::Candidate);
    network.member_mut(1).stalled = false;
    network.run();
    assert_eq!(network.member(1).consensus.status().role, Role::Leader);
}

fn acks(network: &TestCluster) -> usize {
    network.trace.iter().filter(|line| line.contains("AppendResponse")).count()
}

#[test]
fn commit_notification_is_not_acknowledged() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    network.ticks(2);
    let before = acks(&network);
    network.propose(1, "a");
    network.run();
    assert_eq!(acks(&network), before + 2, "each follower acknowledges only the entry");
    let commit_of = |number: u64| network.member(number).consensus.status().commit;
    assert_eq!((commit_of(2), commit_of(3)), (commit_of(1), commit_of(1)));
}

#[test]
fn lost_acknowledgement_is_repeated_when_leader_retries() {
    let mut network = TestCluster::bootstrap(&[1, 2]);
    network.elect(1);
    let committed = network.member(1).consensus.status().commit;
    network.cut.insert((id(2), id(1)));
    network.propose(1, "a");
    network.run();
    assert_eq!(network.member(1).consensus.status().commit, committed);
    network.heal();
    network.ticks(3);
    assert_eq!(network.member(1).consensus.status().commit, committed.next());
}

#[test]
fn a_follower_that_is_a_quorum_with_its_leader_reads_without_a_round() {
    for (voters, reads) in [(&[1, 2, 3][..], 1), (&[1, 2, 3, 4], 0), (&[1, 2, 3, 4, 5], 0)] {
        let mut network = TestCluster::bootstrap(voters);
        network.elect(1);
        voters[2..].iter().for_each(|other| network.isolate(*other));
        assert_eq!(network.consensus(2).read_index(1), ReadOutcome::Started);
        network.handle_readies(id(2));
        network.deliver_one();
        network.handle_readies(id(1));
        network.deliver_one();
        network.handle_readies(id(2));
        assert_eq!(network.member(2).reads.len(), reads, "after two messages, of {voters:?}");
        network.run();
        assert_eq!(network.member(2).reads.len(), reads, "{voters:?}");
    }
}

#[test]
fn follower_ignores_read_index_from_deposed_leader() {
    let mut network = TestCluster::bootstrap(&[1, 2, 3]);
    network.elect(1);
    assert_eq!(network.consensus(2).read_index(1), ReadOutcome::Started);
    network.handle_readies(id(2));
    let request = network.in_flight.pop_back().expect("the follower sent a read request to the leader");
    network.isolate(1);
    // The old leader does not tick.
    for _ in 0..100 {
        [2, 3].into_iter().for_each(|member| network.consensus(member).tick());
        network.run();
    }
    assert!(network.member(2).consensus.status().term > network.member(1).consensus.status().term);
    assert_eq!(network.member(1).consensus.status().role, Role::Leader);
    network.heal();
    network.in_flight.push_back(request);
    network.run();
    assert_eq!(network.member(2).reads, []);
}

#[test]
fn batched_proposals_count_as_one_inflight_message() {
    let mut network = TestCluster::bootstrap(&[1, 2]);
    network.elect(1);
    let count = 10 * network.member(1).config.inflight_messages_max;
    for _ in 0..count {
        network.consensus(1).propose(Bytes::from_static(b"x")).unwrap();
    }
    let sent = network.consensus(1).ready().unwrap().messages;
    assert_eq!(sent.iter().map(|message| message.entries_count()).collect::<Vec<_>>(), [count]);
}
