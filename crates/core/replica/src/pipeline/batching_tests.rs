//! How many messages and writes requests take, and that nothing waits for longer than it may.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{MemberIdentity, LogIndex, MemberId};
use quorate_models::{ChangeFeeds, ModelId};

use super::tests::{TICK_NANOS, at, config, founding, identity, put};
use super::{ApplyInput, Effect, Input, LogInput, Output};
use crate::opening::{Founding, Stages, open};

const LINGER_NANOS: u64 = TICK_NANOS / 10;

/// Three log loops with their writers. Nothing takes any time, unless a test says so.
#[derive(Default)]
struct Three {
    members: Vec<Stages>,
    nanos: u64,
    write_nanos: u64,
    on_their_way: VecDeque<(usize, LogInput)>,
    dead: Option<usize>,
    frames: usize,
    writes: usize,
    reads: usize,
    seq: u64,
}

impl Three {
    /// With the leader, and the followers.
    fn settled() -> (Self, usize, [usize; 2]) {
        let mut three = Self::default();
        for id in 1..=3 {
            let Founding::Found { members, .. } = founding(3) else { unreachable!() };
            let founding =
                Founding::Found { identity: MemberIdentity { member: MemberId(id), ..identity() }, members };
            let (disk, mut config): (Arc<dyn Disk>, _) = (Arc::new(MemoryDisk::new()), config());
            config.log_loop.linger_nanos = LINGER_NANOS;
            config.log_loop.apply_lag_entries_max = u64::MAX;
            three.members.push(open(&disk, &disk, config, Some(&founding), ChangeFeeds::new(0), at(0)).unwrap());
        }
        (0..100).for_each(|_| three.pass(TICK_NANOS));
        let leader = three.members.iter().position(|member| member.log_loop.status().is_leader).unwrap();
        for _ in 0..20 {
            three.put(leader);
            three.run();
        }
        (three.frames, three.writes) = (0, 0);
        (three, leader, [(leader + 1) % 3, (leader + 2) % 3])
    }

    /// Only those take a turn that asked for one.
    fn pass(&mut self, nanos: u64) {
        self.nanos += nanos;
        for me in 0..3 {
            if self.dead != Some(me) && self.members[me].log_loop.next_turn().0 <= self.nanos {
                self.turn(me);
            }
        }
        self.run();
    }

    fn put(&mut self, to: usize) {
        self.seq += 1;
        self.on_their_way
            .push_back((to, LogInput::Propose { seq: self.seq, model: ModelId::KEYS, command: put() }));
    }

    fn read(&mut self, to: usize) {
        self.on_their_way.push_back((to, LogInput::Read { seq: 1 }));
        self.run();
    }

    fn run(&mut self) {
        while let Some((to, input)) = self.on_their_way.pop_front() {
            if self.dead != Some(to) {
                self.members[to].log_loop.step(input, at(self.nanos));
                self.turn(to);
            }
        }
    }

    fn turn(&mut self, me: usize) {
        for output in self.members[me].log_loop.turn(at(self.nanos)) {
            match output {
                Output::Hand(Input::Writer(batch)) => {
                    self.writes += 1;
                    self.nanos += self.write_nanos;
                    self.on_their_way.push_back((me, self.members[me].log_writer.step(batch)));
                }
                Output::Out(Effect::Send { to, frame, .. }) => {
                    self.frames += 1;
                    let from = MemberId(me as u64 + 1);
                    self.on_their_way.push_back((to.0 as usize - 1, LogInput::Frame { from, frame }));
                }
                Output::Hand(Input::Apply(ApplyInput::Reads { seqs, .. })) => self.reads += seqs.len(),
                _ => {}
            }
        }
    }

    fn committed(&self, member: usize) -> LogIndex {
        self.members[member].log_loop.status().committed
    }
}

#[test]
fn of_puts_that_follow_each_other_only_the_last_commit_is_told_apart() {
    let (mut three, leader, [follower, _]) = Three::settled();
    for _ in 0..10 {
        three.put(leader);
        three.run();
    }
    assert_eq!(three.frames, 10 * 4, "an append and its acknowledgement for each follower");
    three.pass(LINGER_NANOS);
    assert_eq!(three.committed(follower), three.committed(leader));

    three.put(leader);
    three.run();
    assert_eq!(three.committed(follower), three.committed(leader), "after a pause it is told at once");
}

#[test]
fn puts_that_each_wait_until_a_follower_shows_the_last_are_seldom_delayed() {
    let (mut three, leader, [follower, _]) = Three::settled();
    let mut delayed = 0;
    for _ in 0..1000 {
        three.put(leader);
        three.run();
        if three.committed(follower) < three.committed(leader) {
            delayed += 1;
            three.pass(LINGER_NANOS);
        }
    }
    assert!(delayed < 10, "{delayed}");
}

#[test]
fn a_follower_whose_client_waits_hears_of_the_commit_at_once() {
    let (mut three, leader, [writer, reader]) = Three::settled();
    let before = three.committed(leader);
    three.put(writer);
    three.run();
    assert_eq!((three.committed(writer), three.committed(reader)), (before.next(), before));
    three.read(reader);
    assert_eq!((three.reads, three.committed(reader)), (1, before.next()));
}

#[test]
fn puts_that_come_during_a_batch_are_the_next() {
    let (mut three, leader, _) = Three::settled();
    let before = three.committed(leader);
    (0..8).for_each(|_| three.put(leader));
    three.run();
    assert_eq!((three.committed(leader).0 - before.0, three.writes, three.frames), (8, 2 * 3, 2 * 4));
}

#[test]
fn a_forward_that_was_lost_holds_up_the_next_for_a_moment_only() {
    let (mut three, leader, [follower, _]) = Three::settled();
    for dead in [None, Some(leader), None] {
        three.dead = dead;
        three.put(follower);
        three.run();
    }
    let before = three.committed(leader);
    three.pass(2 * LINGER_NANOS);
    assert_eq!(three.committed(follower), before.next());
}

#[test]
fn a_read_round_asks_one_follower_and_the_other_where_that_is_silent() {
    for dead in 0..2 {
        let (mut three, leader, followers) = Three::settled();
        three.read(leader);
        three.frames = 0;
        three.read(leader);
        assert_eq!((three.reads, three.frames), (2, 2));
        three.dead = Some(followers[dead]);
        three.read(leader);
        three.pass(LINGER_NANOS);
        three.read(leader);
        assert_eq!(three.reads, 4, "the one that answered is asked first from then on");
    }
}

#[test]
fn clients_that_ask_again_at_once_share_one_batch_and_one_that_is_left_alone_waits_once() {
    let (mut three, leader, _) = Three::settled();
    three.write_nanos = LINGER_NANOS / 20;
    // One of them is answered first, and the others wait for its next put.
    (0..8).for_each(|_| three.put(leader));
    three.run();
    three.put(leader);
    three.run();
    three.writes = 0;
    for _ in 0..10 * 8 {
        three.put(leader);
        three.run();
    }
    assert_eq!(three.writes, 10 * 3);

    let before = three.committed(leader);
    three.put(leader);
    three.run();
    three.pass(LINGER_NANOS);
    for alone in 1..4 {
        assert_eq!(three.committed(leader).0, before.0 + alone);
        three.put(leader);
        three.run();
    }
}

#[test]
fn an_idle_leader_beats_less_often_and_its_death_is_noticed_as_soon() {
    let (mut three, leader, followers) = Three::settled();
    let term = |three: &Three| followers.map(|at| three.members[at].log_loop.status().term);
    let frames_in = |three: &mut Three, ticks| {
        three.frames = 0;
        (0..ticks).for_each(|_| three.pass(TICK_NANOS));
        three.frames
    };
    let before = term(&three);
    let awake = frames_in(&mut three, 18);
    frames_in(&mut three, 300);
    assert!(2 * frames_in(&mut three, 18) < awake);
    assert_eq!(term(&three), before);
    three.dead = Some(leader);
    frames_in(&mut three, 2 * config().log_loop.election_timeout_nanos / TICK_NANOS);
    assert!(
        followers
            .iter()
            .all(|&at| three.members[at].log_loop.status().leader != Some(MemberId(leader as u64 + 1)))
    );
}
