//! Tests with full memtables on the leader: requests wait until a checkpoint frees capacity.

use quorate_models::{BudgetShare, ModelId, keys};

use super::leaving_tests::TwoMembers;
use super::tests::{TICK_NANOS, at, config};
use crate::pipeline::LogInput;
use crate::request::RequestError;

fn propose(cluster: &mut TwoMembers, member_index: usize, seq: u64) {
    let command = keys::encode(&keys::Command::LeaseRevoke { id: 7 });
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[member_index]
        .log_loop
        .step(LogInput::Propose { seq, model: ModelId::KEYS, share: BudgetShare::FULL, command }, now);
}

fn set_memtable_pressure(cluster: &mut TwoMembers, member_index: usize, tight: bool) {
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[member_index].log_loop.step(LogInput::MemtablePressure(tight), now);
}

fn ticks(cluster: &mut TwoMembers, ticks: u64) {
    for _ in 0..ticks {
        cluster.tick();
    }
}

#[test]
fn requests_on_every_member_wait_for_capacity_and_commit_once() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    let before = cluster.committed(leader);
    set_memtable_pressure(&mut cluster, leader, true);
    for seq in 1..=5 {
        propose(&mut cluster, leader, seq);
        propose(&mut cluster, follower, 10 + seq);
    }
    ticks(&mut cluster, 50);
    assert_eq!((cluster.committed(leader), cluster.rejected.len()), (before, 0));
    set_memtable_pressure(&mut cluster, leader, false);
    ticks(&mut cluster, 50);
    assert_eq!((cluster.committed(leader), cluster.rejected.len()), (before + 10, 0));
}

#[test]
fn full_queue_rejects_immediately() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    set_memtable_pressure(&mut cluster, leader, true);
    let capacity = config().log_loop.proposals_max as u64;
    for member_index in [leader, follower] {
        for seq in 0..capacity + 2 {
            propose(&mut cluster, member_index, 1 + seq);
        }
        cluster.tick();
        let rejected = std::mem::take(&mut cluster.rejected);
        assert_eq!(
            rejected,
            [capacity + 1, capacity + 2].map(|seq| (member_index, seq, RequestError::Overloaded))
        );
    }
}

#[test]
fn request_waiting_past_timeout_is_rejected_and_never_committed() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    let before = cluster.committed(leader);
    set_memtable_pressure(&mut cluster, leader, true);
    propose(&mut cluster, leader, 1);
    propose(&mut cluster, follower, 2);
    ticks(&mut cluster, config().log_loop.request_timeout_nanos / TICK_NANOS + 5);
    let mut rejected = cluster.rejected.clone();
    rejected.sort_by_key(|(_, seq, _)| *seq);
    assert_eq!(rejected, [(leader, 1, RequestError::Overloaded), (follower, 2, RequestError::Overloaded)]);
    set_memtable_pressure(&mut cluster, leader, false);
    ticks(&mut cluster, 50);
    assert_eq!(cluster.committed(leader), before);
}

#[test]
fn reads_complete_while_member_pauses_appends() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    for lagging in [follower, leader] {
        set_memtable_pressure(&mut cluster, lagging, true);
        let now = at(cluster.ticks * TICK_NANOS);
        cluster.members[follower].log_loop.step(LogInput::Read { seq: 1 }, now);
        // A lost round would be retried only after half an election timeout.
        ticks(&mut cluster, 3);
        assert_eq!(std::mem::take(&mut cluster.completed_reads), [(follower, 1)]);
        set_memtable_pressure(&mut cluster, lagging, false);
    }
}
