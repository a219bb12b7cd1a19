//! Tests of how many messages and writes requests need, and that no delay exceeds its limit.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{LogIndex, MemberId, MemberIdentity};
use quorate_models::{BudgetShare, ChangeFeeds, ModelId};

use super::tests::{TICK_NANOS, at, bootstrap_spec, config, identity, put};
use super::{ApplyInput, Effect, LogInput, StageInput, StageOutput};
use crate::opening::{BootstrapSpec, ReplicaStages, open};

const LINGER_NANOS: u64 = TICK_NANOS / 10;

/// Three log loops with their writers. Time passes only when a test advances it.
#[derive(Default)]
struct ThreeMembers {
    members: Vec<ReplicaStages>,
    nanos: u64,
    write_nanos: u64,
    in_flight: VecDeque<(usize, LogInput)>,
    dead: Option<usize>,
    frames: usize,
    writes: usize,
    reads: usize,
    seq: u64,
}

impl ThreeMembers {
    /// Returns a warmed-up cluster, with the positions of the leader and the followers.
    fn start_with_leader() -> (Self, usize, [usize; 2]) {
        let mut cluster = Self::default();
        for id in 1..=3 {
            let BootstrapSpec::NewCluster { members, .. } = bootstrap_spec(3) else { unreachable!() };
            let bootstrap = BootstrapSpec::NewCluster {
                identity: MemberIdentity { member: MemberId(id), ..identity() },
                members,
            };
            let (disk, mut config): (Arc<dyn Disk>, _) = (Arc::new(MemoryDisk::new()), config());
            config.log_loop.linger_nanos = LINGER_NANOS;
            config.log_loop.apply_lag_entries_max = u64::MAX;
            cluster
                .members
                .push(open(&disk, &disk, config, Some(&bootstrap), ChangeFeeds::new(0), at(0)).unwrap());
        }
        (0..100).for_each(|_| cluster.advance(TICK_NANOS));
        let leader = cluster.members.iter().position(|member| member.log_loop.status().is_leader).unwrap();
        for _ in 0..20 {
            cluster.put(leader);
            cluster.run();
        }
        (cluster.frames, cluster.writes) = (0, 0);
        (cluster, leader, [(leader + 1) % 3, (leader + 2) % 3])
    }

    /// Advances time by `nanos`, and runs only the members whose next iteration is due.
    fn advance(&mut self, nanos: u64) {
        self.nanos += nanos;
        for member_index in 0..3 {
            if self.dead != Some(member_index)
                && self.members[member_index].log_loop.next_iteration_at().0 <= self.nanos
            {
                self.run_iteration(member_index);
            }
        }
        self.run();
    }

    fn put(&mut self, to: usize) {
        self.seq += 1;
        self.in_flight.push_back((
            to,
            LogInput::Propose {
                seq: self.seq,
                model: ModelId::KEYS,
                share: BudgetShare::FULL,
                command: put(),
            },
        ));
    }

    fn read(&mut self, to: usize) {
        self.in_flight.push_back((to, LogInput::Read { seq: 1 }));
        self.run();
    }

    fn run(&mut self) {
        while let Some((to, input)) = self.in_flight.pop_front() {
            if self.dead != Some(to) {
                self.members[to].log_loop.step(input, at(self.nanos));
                self.run_iteration(to);
            }
        }
    }

    fn run_iteration(&mut self, member_index: usize) {
        for output in self.members[member_index].log_loop.run_iteration(at(self.nanos)) {
            match output {
                StageOutput::ToStage(StageInput::Writer(batch)) => {
                    self.writes += 1;
                    self.nanos += self.write_nanos;
                    self.in_flight
                        .push_back((member_index, self.members[member_index].log_writer.step(batch)));
                }
                StageOutput::Effect(Effect::Send { to, frame, .. }) => {
                    self.frames += 1;
                    let from = MemberId(member_index as u64 + 1);
                    self.in_flight.push_back((to.0 as usize - 1, LogInput::Frame { from, frame }));
                }
                StageOutput::ToStage(StageInput::Apply(ApplyInput::Reads { seqs, .. })) => {
                    self.reads += seqs.len()
                }
                _ => {}
            }
        }
    }

    fn committed(&self, member: usize) -> LogIndex {
        self.members[member].log_loop.status().committed
    }
}

#[test]
fn consecutive_puts_need_commit_notice_only_for_last() {
    let (mut cluster, leader, [follower, _]) = ThreeMembers::start_with_leader();
    for _ in 0..10 {
        cluster.put(leader);
        cluster.run();
    }
    assert_eq!(cluster.frames, 10 * 4, "each put needs one append and one acknowledgement per follower");
    cluster.advance(LINGER_NANOS);
    assert_eq!(cluster.committed(follower), cluster.committed(leader));

    cluster.put(leader);
    cluster.run();
    assert_eq!(
        cluster.committed(follower),
        cluster.committed(leader),
        "after a pause, the commit is announced immediately"
    );
}

#[test]
fn puts_that_wait_for_follower_commit_are_rarely_delayed() {
    let (mut cluster, leader, [follower, _]) = ThreeMembers::start_with_leader();
    let mut delayed = 0;
    for _ in 0..1000 {
        cluster.put(leader);
        cluster.run();
        if cluster.committed(follower) < cluster.committed(leader) {
            delayed += 1;
            cluster.advance(LINGER_NANOS);
        }
    }
    assert!(delayed < 10, "{delayed}");
}

#[test]
fn follower_with_waiting_client_learns_commit_immediately() {
    let (mut cluster, leader, [writer, reader]) = ThreeMembers::start_with_leader();
    let before = cluster.committed(leader);
    cluster.put(writer);
    cluster.run();
    assert_eq!((cluster.committed(writer), cluster.committed(reader)), (before.next(), before));
    cluster.read(reader);
    assert_eq!((cluster.reads, cluster.committed(reader)), (1, before.next()));
}

#[test]
fn puts_arriving_during_batch_form_next_batch() {
    let (mut cluster, leader, _) = ThreeMembers::start_with_leader();
    let before = cluster.committed(leader);
    (0..8).for_each(|_| cluster.put(leader));
    cluster.run();
    assert_eq!((cluster.committed(leader).0 - before.0, cluster.writes, cluster.frames), (8, 2 * 3, 2 * 4));
}

#[test]
fn lost_forward_delays_next_only_briefly() {
    let (mut cluster, leader, [follower, _]) = ThreeMembers::start_with_leader();
    for dead in [None, Some(leader), None] {
        cluster.dead = dead;
        cluster.put(follower);
        cluster.run();
    }
    let before = cluster.committed(leader);
    cluster.advance(2 * LINGER_NANOS);
    assert_eq!(cluster.committed(follower), before.next());
}

#[test]
fn read_round_falls_back_to_second_follower() {
    for dead in 0..2 {
        let (mut cluster, leader, followers) = ThreeMembers::start_with_leader();
        cluster.read(leader);
        cluster.frames = 0;
        cluster.read(leader);
        assert_eq!((cluster.reads, cluster.frames), (2, 2));
        cluster.dead = Some(followers[dead]);
        cluster.read(leader);
        cluster.advance(LINGER_NANOS);
        cluster.read(leader);
        assert_eq!(cluster.reads, 4, "later rounds go first to the follower that responded");
    }
}

#[test]
fn closed_loop_clients_share_batch_and_last_client_waits_once() {
    let (mut cluster, leader, _) = ThreeMembers::start_with_leader();
    cluster.write_nanos = LINGER_NANOS / 20;
    // One client receives its response first, and the others wait for its next put.
    (0..8).for_each(|_| cluster.put(leader));
    cluster.run();
    cluster.put(leader);
    cluster.run();
    cluster.writes = 0;
    for _ in 0..10 * 8 {
        cluster.put(leader);
        cluster.run();
    }
    assert_eq!(cluster.writes, 10 * 3);

    let before = cluster.committed(leader);
    cluster.put(leader);
    cluster.run();
    cluster.advance(LINGER_NANOS);
    for alone in 1..4 {
        assert_eq!(cluster.committed(leader).0, before.0 + alone);
        cluster.put(leader);
        cluster.run();
    }
}

#[test]
fn idle_leader_sends_fewer_heartbeats_without_slower_failover() {
    let (mut cluster, leader, followers) = ThreeMembers::start_with_leader();
    let term = |cluster: &ThreeMembers| followers.map(|at| cluster.members[at].log_loop.status().term);
    let frames_in = |cluster: &mut ThreeMembers, ticks| {
        cluster.frames = 0;
        (0..ticks).for_each(|_| cluster.advance(TICK_NANOS));
        cluster.frames
    };
    let before = term(&cluster);
    let active_frames = frames_in(&mut cluster, 18);
    frames_in(&mut cluster, 300);
    assert!(2 * frames_in(&mut cluster, 18) < active_frames);
    assert_eq!(term(&cluster), before);
    cluster.dead = Some(leader);
    frames_in(&mut cluster, 2 * config().log_loop.election_timeout_nanos / TICK_NANOS);
    assert!(
        followers
            .iter()
            .all(|&at| cluster.members[at].log_loop.status().leader != Some(MemberId(leader as u64 + 1)))
    );
}
