//! Tests of the observations about elections and replication.

use quorate_consensus::{Config, Observation, RestoredState, Role};
use quorate_ids::LogIndex;

use crate::network::{TestCluster, id, members};

fn observed_cluster(voters: &[u64]) -> TestCluster {
    let mut cluster = TestCluster::default();
    let membership = members(voters, &[]);
    for voter in voters {
        let config = Config { observe: true, ..Config::new(id(*voter), 1) };
        cluster.start(config, RestoredState::bootstrap(membership.clone()));
    }
    cluster
}

fn take_observations(cluster: &mut TestCluster, number: u64) -> Vec<Observation> {
    cluster.consensus(number).take_observations()
}

#[test]
fn single_member_reports_every_election_step() {
    let mut cluster = observed_cluster(&[7]);
    cluster.run_ticks(25);
    let term = cluster.member(7).consensus.status().term;
    assert_eq!(
        take_observations(&mut cluster, 7),
        [
            Observation::ElectionTimeout { last_leader: None, again: false },
            Observation::Candidate { term },
            Observation::VotesNeeded { needed: 1 },
            Observation::VoteGranted { from: id(7), term, tally: 1 },
            Observation::ElectionWon { tally: 1 },
            Observation::Leader { term },
        ]
    );
    cluster.run_ticks(5);
    assert_eq!(take_observations(&mut cluster, 7), [], "an idle member reports nothing");
}

#[test]
fn three_members_report_votes_and_leader() {
    let mut cluster = observed_cluster(&[1, 2, 3]);
    cluster.elect(1);
    let term = cluster.member(1).consensus.status().term;
    let leader = take_observations(&mut cluster, 1);
    assert_eq!(leader[0], Observation::Candidate { term });
    assert_eq!(leader[1], Observation::VotesNeeded { needed: 2 });
    assert_eq!(leader[2], Observation::VoteGranted { from: id(1), term, tally: 1 });
    assert!(matches!(leader[3], Observation::VoteGranted { tally: 2, .. }), "{leader:?}");
    assert_eq!(leader[4], Observation::ElectionWon { tally: 2 });
    assert_eq!(leader[5], Observation::Leader { term });
    assert!(leader.contains(&Observation::Pipelining { peer: id(2) }), "{leader:?}");
    let follower = take_observations(&mut cluster, 2);
    assert_eq!(follower, [Observation::Follower { leader: Some(id(1)) }]);
}

#[test]
fn election_timeout_names_last_leader() {
    let mut cluster = observed_cluster(&[1, 2, 3]);
    cluster.elect(1);
    for number in 1..=3 {
        take_observations(&mut cluster, number);
    }
    cluster.isolate(1);
    cluster.run_ticks(60);
    let leader = cluster.leader().expect("a new leader was elected");
    let events = take_observations(&mut cluster, leader);
    assert_eq!(events[0], Observation::ElectionTimeout { last_leader: Some(id(1)), again: false });
    assert_eq!(cluster.member(leader).consensus.status().role, Role::Leader);
}

#[test]
fn lagging_follower_and_leader_report_missing_entries() {
    let mut cluster = observed_cluster(&[1, 2, 3]);
    cluster.elect(1);
    cluster.isolate(3);
    for command in ["a", "b", "c"] {
        cluster.propose(1, command);
        cluster.run_until_idle();
    }
    cluster.run_ticks(1);
    take_observations(&mut cluster, 1);
    take_observations(&mut cluster, 3);
    cluster.heal();
    // The next entry follows entries that member 3 never received.
    cluster.propose(1, "d");
    cluster.run_until_idle();
    cluster.run_ticks(3);
    let last = cluster.member(1).consensus.status().last_index;
    assert_eq!(cluster.member(3).consensus.status().last_index, last);
    let follower = take_observations(&mut cluster, 3);
    let missing = |event: &Observation| matches!(event, Observation::PreviousMissing { previous, last } if previous > last);
    assert!(follower.iter().any(missing), "{follower:?}");
    let leader = take_observations(&mut cluster, 1);
    let rejected = |event: &Observation| matches!(event, Observation::AppendRejected { peer, next } if *peer == id(3) && *next <= last);
    let position = leader.iter().position(rejected).unwrap_or_else(|| panic!("{leader:?}"));
    assert!(leader[position..].contains(&Observation::Pipelining { peer: id(3) }), "{leader:?}");
}

#[test]
fn nothing_is_recorded_without_observer() {
    let mut cluster = TestCluster::bootstrap(&[1]);
    cluster.run_ticks(25);
    assert_eq!(take_observations(&mut cluster, 1), []);
}

#[test]
fn entries_from_respects_limits_and_compaction() {
    let mut cluster = observed_cluster(&[1]);
    cluster.elect(1);
    for command in ["a", "b", "c", "d"] {
        cluster.propose(1, command);
        cluster.run_until_idle();
    }
    let read = |cluster: &mut TestCluster, from: u64, count: usize| -> Vec<u64> {
        let entries = cluster.consensus(1).entries_from(LogIndex(from), count, 1 << 20);
        entries.iter().map(|entry| entry.index.0).collect()
    };
    let last = cluster.member(1).consensus.status().last_index.0;
    assert_eq!(read(&mut cluster, 0, 100).last(), Some(&last));
    assert_eq!(read(&mut cluster, last - 1, 1), [last - 1]);
    assert_eq!(read(&mut cluster, last + 1, 5), [0_u64; 0]);
    assert_eq!(read(&mut cluster, u64::MAX, usize::MAX), [0_u64; 0]);
    cluster.member_mut(1).compact();
    assert_eq!(read(&mut cluster, 0, 100), [0_u64; 0], "the entries were compacted");
}
