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
    let mut cluster = TestCluster::default();
    for voter in voters {
        let mut config = Config::new(id(*voter), 1);
        configure(&mut config);
        cluster.start(config, RestoredState::bootstrap(members(voters, &[])));
    }
    cluster
}

/// Handles all readies, syncs all disks and delivers one message. Returns false if the cluster was idle.
fn step(cluster: &mut TestCluster) -> bool {
    let mut made_progress = false;
    for member in cluster.members.keys().copied().collect::<Vec<_>>() {
        made_progress |= cluster.handle_readies(member);
        made_progress |= cluster.sync(member);
    }
    cluster.deliver_one() || made_progress
}

/// Ticks until member `number` becomes leader, and stops before any entry of its term is delivered.
fn tick_until_leader(cluster: &mut TestCluster, number: u64) {
    for _ in 0..200 {
        cluster.members.values_mut().for_each(|member| member.consensus.tick());
        loop {
            if cluster.member(number).consensus.status().role == Role::Leader {
                return;
            }
            if !step(cluster) {
                break;
            }
        }
    }
    panic!("member {number} never became leader");
}

#[test]
fn earlier_term_entry_commits_only_with_current_term_entry() {
    // Send one entry per append, so that the old entry arrives separately from the new one.
    let mut cluster = bootstrap_with(&[1, 2, 3], |config| config.message_bytes_max = 1);
    cluster.elect(1);
    cluster.isolate(1);
    cluster.propose(1, "old");
    cluster.run_until_idle();
    [1, 2, 3].into_iter().for_each(|member| cluster.restart(member));
    assert_eq!(cluster.member(1).consensus.status().last_index, LogIndex(3));
    assert_eq!(cluster.member(2).consensus.status().last_index, LogIndex(2), "only member 1 has the entry");
    cluster.heal();
    assert!(cluster.consensus(1).campaign());
    tick_until_leader(&mut cluster, 1);
    let mut old_on_a_majority = 0;
    loop {
        let status = cluster.member(1).consensus.status();
        let replicas = status.progress.values().filter(|follower| follower.matched == LogIndex(3)).count();
        old_on_a_majority += usize::from(replicas > 0 && status.commit == LogIndex(2));
        assert_ne!(
            status.commit,
            LogIndex(3),
            "an entry of an earlier term was committed by counting replicas"
        );
        if !step(&mut cluster) {
            break;
        }
    }
    assert!(old_on_a_majority > 0, "the old entry must have been on a majority while uncommitted");
    assert_eq!(
        cluster.member(1).consensus.status().commit,
        LogIndex(4),
        "committing the new leader's entry commits both"
    );
    cluster.run_ticks(2);
    for member in cluster.members.values() {
        assert_eq!(member.commands, ["old"]);
    }
}

#[test]
fn uncommitted_tail_is_overwritten_by_new_leader() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(1);
    for lost in ["x", "y", "z"] {
        cluster.propose(1, lost);
    }
    cluster.run_until_idle();
    cluster.run_ticks(60);
    let leader = cluster.leader().expect("another member became leader");
    cluster.propose(leader, "a");
    cluster.run_until_idle();
    cluster.heal();
    cluster.run_ticks(5);
    cluster.propose(leader, "b");
    cluster.run_ticks(2);
    let expected = cluster.member(leader).disk.entries.clone();
    assert_eq!(cluster.member(1).disk.entries, expected, "the old leader's log equals the new leader's");
    assert_eq!(cluster.member(1).commands, ["a", "b"]);
    cluster.restart(1);
    cluster.run_ticks(5);
    assert_eq!(
        cluster.member(1).commands,
        ["a", "b"],
        "the overwritten entries do not reappear after a restart"
    );
}

#[test]
fn a_learner_does_not_count_until_it_is_promoted() {
    let mut cluster = TestCluster::bootstrap(&[1]);
    cluster.elect(1);
    cluster.start_joining(2);
    cluster.consensus(1).propose_membership(MembershipChange::AddLearner(id(2)), Bytes::new()).unwrap();
    cluster.run_until_idle();
    cluster.member_mut(1).compact();
    cluster.run_ticks(3);
    assert!(!cluster.consensus(2).campaign(), "a learner cannot campaign");
    cluster.isolate(2);
    cluster.propose(1, "without the learner");
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).commands, ["without the learner"]);
    cluster.heal();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(2).commands, ["without the learner"]);

    cluster.consensus(1).propose_membership(MembershipChange::Promote(id(2)), Bytes::new()).unwrap();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(2).consensus.membership(), members(&[1, 2], &[]));
    cluster.isolate(2);
    cluster.propose(1, "needs both");
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).commands.len(), 1, "the promoted member is needed for a quorum");
    cluster.heal();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(1).commands.len(), 2);
    assert_eq!(cluster.member(2).commands.len(), 2);
}

#[test]
fn unreachable_voter_is_demoted_and_learns_of_it_on_return() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(3);
    cluster.consensus(1).propose_membership(MembershipChange::Demote(id(3)), Bytes::new()).unwrap();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(2).consensus.membership(), members(&[1, 2], &[3]));
    assert!(
        cluster.consensus(1).propose_membership(MembershipChange::Demote(id(3)), Bytes::new()).is_err(),
        "a learner cannot be demoted"
    );
    // The isolated member keeps campaigning, which has no effect on the others.
    cluster.run_ticks(60);
    assert_eq!(cluster.leader(), Some(1));
    cluster.propose(1, "without it");
    cluster.run_until_idle();
    assert_eq!(cluster.member(2).commands, ["without it"]);
    cluster.heal();
    cluster.run_ticks(30);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.member(3).consensus.membership(), members(&[1, 2], &[3]));
    assert_eq!(cluster.member(3).commands, ["without it"]);
    assert!(!cluster.consensus(3).campaign(), "a demoted member cannot campaign");
    // A quorum needs both remaining voters.
    cluster.isolate(2);
    cluster.propose(1, "needs both");
    cluster.run_until_idle();
    assert_eq!(cluster.member(3).commands.len(), 1, "a demoted member does not count toward the quorum");
    cluster.heal();
    cluster.run_ticks(3);
    cluster.consensus(1).propose_membership(MembershipChange::Promote(id(3)), Bytes::new()).unwrap();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(3).consensus.membership(), members(&[1, 2, 3], &[]));
    cluster.restart(3);
    cluster.run_ticks(5);
    assert_eq!(cluster.member(3).commands, ["without it", "needs both"]);
}

#[test]
fn new_leader_applies_inherited_entries_before_changing_membership() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    // Member 2 has the change, but its acknowledgement is lost, so no member knows whether the change is
    // committed.
    cluster.blocked_links.extend([(id(2), id(1)), (id(1), id(3)), (id(3), id(1))]);
    cluster.consensus(1).propose_membership(MembershipChange::AddLearner(id(4)), Bytes::new()).unwrap();
    cluster.run_until_idle();
    cluster.heal();
    cluster.isolate(1);
    tick_until_leader(&mut cluster, 2);
    assert_eq!(cluster.member(2).consensus.membership(), members(&[1, 2, 3], &[]));
    let second = MembershipChange::Remove(id(1));
    let result = cluster.consensus(2).propose_membership(second, Bytes::new());
    assert_eq!(result, Err(ProposeError::MembershipPending { until: LogIndex(3) }));
    cluster.run_until_idle();
    assert_eq!(
        cluster.member(2).consensus.membership(),
        members(&[1, 2, 3], &[4]),
        "the inherited change is applied first"
    );
    cluster.consensus(2).propose_membership(second, Bytes::new()).expect("the next change is accepted");
    cluster.run_until_idle();
    assert_eq!(cluster.member(3).consensus.membership(), members(&[2, 3], &[4]));
}

#[test]
fn appends_respect_size_limit_for_large_batches() {
    const BYTES_MAX: usize = 1000;
    let mut cluster = bootstrap_with(&[1, 2, 3], |config| config.message_bytes_max = BYTES_MAX);
    cluster.elect(1);
    for _ in 0..30 {
        cluster.propose(1, &"x".repeat(100));
    }
    cluster.propose(1, &"y".repeat(3 * BYTES_MAX));
    let mut appends = 0;
    loop {
        for (_, _, bytes) in &cluster.in_flight {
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
        if !step(&mut cluster) {
            break;
        }
    }
    assert!(appends > 0);
    for member in cluster.members.values() {
        assert_eq!(member.commands.len(), 31, "all commands arrive in order");
        assert_eq!(member.commands[30].len(), 3 * BYTES_MAX);
    }
}

#[test]
fn leader_rejects_proposals_at_uncommitted_limit() {
    let mut cluster = bootstrap_with(&[1, 2, 3], |config| config.uncommitted_bytes_max = 4 * MIB);
    cluster.elect(1);
    cluster.isolate(1);
    let mebibyte = Bytes::from(vec![7; MIB]);
    for _ in 0..4 {
        cluster.consensus(1).propose(mebibyte.clone()).unwrap();
    }
    let result = cluster.consensus(1).propose(Bytes::from_static(b"x"));
    assert_eq!(result, Err(ProposeError::UncommittedFull { bytes: 4 * MIB }));
    cluster.heal();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(2).commands.len(), 4);
    cluster.consensus(1).propose(mebibyte).expect("the proposal fits after the commit");
}

#[test]
fn full_log_rejects_proposals_until_compacted() {
    let configure =
        |config: &mut Config| (config.uncommitted_bytes_max, config.log_bytes_max) = (4 * MIB, 4 * MIB);
    let mut cluster = bootstrap_with(&[1], configure);
    cluster.elect(1);
    let mebibyte = Bytes::from(vec![7; MIB]);
    for _ in 0..3 {
        cluster.consensus(1).propose(mebibyte.clone()).unwrap();
        cluster.run_until_idle();
    }
    let result = cluster.consensus(1).propose(mebibyte.clone());
    assert!(matches!(result, Err(ProposeError::LogFull { bytes }) if bytes > 3 * MIB), "{result:?}");
    cluster.member_mut(1).compact();
    cluster.consensus(1).propose(mebibyte).expect("the proposal fits after compaction");
}

#[test]
fn reads_share_a_bounded_number_of_rounds() {
    let mut cluster = bootstrap_with(&[1, 2, 3], |config| config.reads_pending_max = 2);
    cluster.elect(1);
    cluster.isolate(1);
    assert_eq!(cluster.consensus(1).read_index(1), ReadOutcome::Started);
    assert_eq!(cluster.consensus(1).read_index(2), ReadOutcome::Started);
    cluster.run_until_idle();
    assert_eq!(cluster.consensus(1).read_index(3), ReadOutcome::Full);
    cluster.heal();
    cluster.run_ticks(2);
    assert_eq!(
        cluster.member(1).reads,
        [(1, LogIndex(2)), (2, LogIndex(2))],
        "the rejected read gets no result"
    );
    assert_eq!(cluster.consensus(1).read_index(4), ReadOutcome::Started);
}

#[test]
fn unrequested_votes_do_not_elect_leader() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.member_mut(1).stalled = true;
    assert!(cluster.consensus(1).campaign());
    let granted =
        |kind, from, term| Message::decode(&wire::vote_response(kind, from, 1, term, false, (0, 0))).unwrap();
    cluster.consensus(1).step(granted(6, 2, 2)).expect("a member with a durable log may campaign");
    let status = cluster.member(1).consensus.status();
    assert_eq!((status.role, status.term.0), (Role::Candidate, 2));
    let early = cluster.consensus(1).step(granted(4, 3, 2));
    assert_eq!(
        early,
        Err(StepError::CannotCampaign),
        "the candidate's vote is not durable, so it has sent no vote requests"
    );
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).consensus.status().role, Role::Candidate);
    cluster.member_mut(1).stalled = false;
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).consensus.status().role, Role::Leader);
}

fn count_acks(cluster: &TestCluster) -> usize {
    cluster.trace.iter().filter(|line| line.contains("AppendResponse")).count()
}

#[test]
fn commit_notification_is_not_acknowledged() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    cluster.run_ticks(2);
    let before = count_acks(&cluster);
    cluster.propose(1, "a");
    cluster.run_until_idle();
    assert_eq!(count_acks(&cluster), before + 2, "each follower acknowledges only the entry");
    let commit_of = |number: u64| cluster.member(number).consensus.status().commit;
    assert_eq!((commit_of(2), commit_of(3)), (commit_of(1), commit_of(1)));
}

#[test]
fn lost_acknowledgement_is_repeated_when_leader_retries() {
    let mut cluster = TestCluster::bootstrap(&[1, 2]);
    cluster.elect(1);
    let committed = cluster.member(1).consensus.status().commit;
    cluster.blocked_links.insert((id(2), id(1)));
    cluster.propose(1, "a");
    cluster.run_until_idle();
    assert_eq!(cluster.member(1).consensus.status().commit, committed);
    cluster.heal();
    cluster.run_ticks(3);
    assert_eq!(cluster.member(1).consensus.status().commit, committed.next());
}

#[test]
fn a_follower_that_is_a_quorum_with_its_leader_reads_without_a_round() {
    for (voters, reads) in [(&[1, 2, 3][..], 1), (&[1, 2, 3, 4], 0), (&[1, 2, 3, 4, 5], 0)] {
        let mut cluster = TestCluster::bootstrap(voters);
        cluster.elect(1);
        voters[2..].iter().for_each(|other| cluster.isolate(*other));
        assert_eq!(cluster.consensus(2).read_index(1), ReadOutcome::Started);
        cluster.handle_readies(id(2));
        cluster.deliver_one();
        cluster.handle_readies(id(1));
        cluster.deliver_one();
        cluster.handle_readies(id(2));
        assert_eq!(cluster.member(2).reads.len(), reads, "after two messages, of {voters:?}");
        cluster.run_until_idle();
        assert_eq!(cluster.member(2).reads.len(), reads, "{voters:?}");
    }
}

#[test]
fn follower_ignores_read_index_from_deposed_leader() {
    let mut cluster = TestCluster::bootstrap(&[1, 2, 3]);
    cluster.elect(1);
    assert_eq!(cluster.consensus(2).read_index(1), ReadOutcome::Started);
    cluster.handle_readies(id(2));
    let request = cluster.in_flight.pop_back().expect("the follower sent a read request to the leader");
    cluster.isolate(1);
    // The old leader does not tick.
    for _ in 0..100 {
        [2, 3].into_iter().for_each(|member| cluster.consensus(member).tick());
        cluster.run_until_idle();
    }
    assert!(cluster.member(2).consensus.status().term > cluster.member(1).consensus.status().term);
    assert_eq!(cluster.member(1).consensus.status().role, Role::Leader);
    cluster.heal();
    cluster.in_flight.push_back(request);
    cluster.run_until_idle();
    assert_eq!(cluster.member(2).reads, []);
}

#[test]
fn batched_proposals_count_as_one_inflight_message() {
    let mut cluster = TestCluster::bootstrap(&[1, 2]);
    cluster.elect(1);
    let count = 10 * cluster.member(1).config.inflight_messages_max;
    for _ in 0..count {
        cluster.consensus(1).propose(Bytes::from_static(b"x")).unwrap();
    }
    let sent = cluster.consensus(1).ready().unwrap().messages;
    assert_eq!(sent.iter().map(|message| message.entries_count()).collect::<Vec<_>>(), [count]);
}
