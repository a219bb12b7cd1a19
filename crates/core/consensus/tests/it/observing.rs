//! Tests of the observations about elections and replication.

use quorate_consensus::{Config, Observation, RestoredState, Role};
use quorate_ids::LogIndex;

use crate::network::{TestCluster, id, members};

fn observed_cluster(voters: &[u64]) -> TestCluster {
    let mut network = TestCluster::default();
    let membership = members(voters, &[]);
    for voter in voters {
        let config = Config { observe: true, ..Config::new(id(*voter), 1) };
        network.start(config, RestoredState::bootstrap(membership.clone()));
    }
    network
}

fn take_observations(network: &mut TestCluster, number: u64) -> Vec<Observation> {
    network.consensus(number).take_observations()
}

#[test]
fn single_member_reports_every_election_step() {
    let mut network = observed_cluster(&[7]);
    network.ticks(25);
    let term = network.member(7).consensus.status().term;
    assert_eq!(
        take_observations(&mut network, 7),
        [
            Observation::ElectionTimeout { last_leader: None, again: false },
            Observation::Candidate { term },
            Observation::VotesNeeded { needed: 1 },
            Observation::VoteGranted { from: id(7), term, tally: 1 },
            Observation::ElectionWon { tally: 1 },
            Observation::Leader { term },
        ]
    );
    network.ticks(5);
    assert_eq!(take_observations(&mut network, 7), [], "an idle member reports nothing");
}

#[test]
fn three_members_report_votes_and_leader() {
    let mut network = observed_cluster(&[1, 2, 3]);
    network.elect(1);
    let term = network.member(1).consensus.status().term;
    let leader = take_observations(&mut network, 1);
    assert_eq!(leader[0], Observation::Candidate { term });
    assert_eq!(leader[1], Observation::VotesNeeded { needed: 2 });
    assert_eq!(leader[2], Observation::VoteGranted { from: id(1), term, tally: 1 });
    assert!(matches!(leader[3], Observation::VoteGranted { tally: 2, .. }), "{leader:?}");
    assert_eq!(leader[4], Observation::ElectionWon { tally: 2 });
    assert_eq!(leader[5], Observation::Leader { term });
    assert!(leader.contains(&Observation::Pipelining { peer: id(2) }), "{leader:?}");
    let follower = take_observations(&mut network, 2);
    assert_eq!(follower, [Observation::Follower { leader: Some(id(1)) }]);
}

#[test]
fn election_timeout_names_last_leader() {
    let mut network = observed_cluster(&[1, 2, 3]);
    network.elect(1);
    for number in 1..=3 {
        take_observations(&mut network, number);
    }
    network.isolate(1);
    network.ticks(60);
    let leader = network.leader().expect("a new leader was elected");
    let events = take_observations(&mut network, leader);
    assert_eq!(events[0], Observation::ElectionTimeout { last_leader: Some(id(1)), again: false });
    assert_eq!(network.member(leader).consensus.status().role, Role::Leader);
}

#[test]
fn lagging_follower_and_leader_report_missing_entries() {
    let mut network = observed_cluster(&[1, 2, 3]);
    network.elect(1);
    network.isolate(3);
    for command in ["a", "b", "c"] {
        network.propose(1, command);
        network.run();
    }
    network.ticks(1);
    take_observations(&mut network, 1);
    take_observations(&mut network, 3);
    network.heal();
    // The next entry follows entries that member 3 never received.
    network.propose(1, "d");
    network.run();
    network.ticks(3);
    let last = network.member(1).consensus.status().last_index;
    assert_eq!(network.member(3).consensus.status().last_index, last);
    let follower = take_observations(&mut network, 3);
    let missing = |event: &Observation| matches!(event, Observation::PreviousMissing { previous, last } if previous > last);
    assert!(follower.iter().any(missing), "{follower:?}");
    let leader = take_observations(&mut network, 1);
    let rejected = |event: &Observation| matches!(event, Observation::AppendRejected { peer, next } if *peer == id(3) && *next <= last);
    let position = leader.iter().position(rejected).unwrap_or_else(|| panic!("{leader:?}"));
    assert!(leader[position..].contains(&Observation::Pipelining { peer: id(3) }), "{leader:?}");
}

#[test]
fn nothing_is_recorded_without_observer() {
    let mut network = TestCluster::bootstrap(&[1]);
    network.ticks(25);
    assert_eq!(take_observations(&mut network, 1), []);
}

#[test]
fn entries_from_respects_limits_and_compaction() {
    let mut network = observed_cluster(&[1]);
    network.elect(1);
    for command in ["a", "b", "c", "d"] {
        network.propose(1, command);
        network.run();
    }
    let read = |network: &mut TestCluster, from: u64, count: usize| -> Vec<u64> {
        let entries = network.consensus(1).entries_from(LogIndex(from), count, 1 << 20);
        entries.iter().map(|entry| entry.index.0).collect()
    };
    let last = network.member(1).consensus.status().last_index.0;
    assert_eq!(read(&mut network, 0, 100).last(), Some(&last));
    assert_eq!(read(&mut network, last - 1, 1), [last - 1]);
    assert_eq!(read(&mut network, last + 1, 5), [0_u64; 0]);
    assert_eq!(read(&mut network, u64::MAX, usize::MAX), [0_u64; 0]);
    network.member_mut(1).compact();
    assert_eq!(read(&mut network, 0, 100), [0_u64; 0], "the entries were compacted");
}
