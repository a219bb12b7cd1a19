//! Tests with full disks: which requests are rejected, and how much log the leader retains for members that
//! reject entries.

use bytes::Bytes;
use quorate_consensus::Membership;
use quorate_ids::LogIndex;
use quorate_models::{BudgetShare, ModelId, keys};

use super::leaving_tests::{IDS, TwoMembers};
use super::tests::{TICK_NANOS, at, put};
use crate::frame::{DiskSpace, SnapshotId};
use crate::pipeline::{LogInput, StageInput, StageOutput};
use crate::request::RequestError;

fn delete() -> Bytes {
    let (key, end) = (Bytes::from_static(b"k"), keys::RangeEnd::Single);
    keys::encode(&keys::Command::DeleteRange(keys::DeleteRange { key, end, prev_kv: false }))
}

fn propose(cluster: &mut TwoMembers, member_index: usize, seq: u64, command: Bytes) {
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[member_index]
        .log_loop
        .step(LogInput::Propose { seq, model: ModelId::KEYS, share: BudgetShare::FULL, command }, now);
}

fn set_space(cluster: &mut TwoMembers, member_index: usize, space: DiskSpace) {
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[member_index].log_loop.step(LogInput::StoreSpace(space), now);
    (0..20).for_each(|_| cluster.tick());
}

#[test]
fn full_disk_rejects_puts_on_every_member_and_accepts_deletes() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    // With two members, the one that has space is not a majority.
    for (full, seq) in [(leader, 10), (follower, 20)] {
        set_space(&mut cluster, full, DiskSpace::Full);
        let before = cluster.committed(leader);
        for member_index in [leader, follower] {
            propose(&mut cluster, member_index, seq + 1, put());
            propose(&mut cluster, member_index, seq + 2, delete());
        }
        (0..20).for_each(|_| cluster.tick());
        let mut rejected = std::mem::take(&mut cluster.rejected);
        rejected.sort_by_key(|(member_index, ..)| *member_index);
        assert_eq!(rejected, [0, 1].map(|member_index| (member_index, seq + 1, RequestError::NoSpace)));
        assert_eq!(cluster.committed(leader), before + 2, "deletes were committed");
        set_space(&mut cluster, full, DiskSpace::Enough);
        propose(&mut cluster, follower, seq + 3, put());
        (0..20).for_each(|_| cluster.tick());
        assert_eq!(
            (cluster.committed(leader), cluster.rejected.len()),
            (before + 3, 0),
            "puts are accepted again"
        );
    }
}

#[test]
fn member_without_space_for_snapshot_counts_as_full_until_caught_up() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    let next = LogIndex(cluster.committed(leader) + 1);
    let point = SnapshotId { index: next, term: cluster.members[leader].log_loop.status().term };
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[follower]
        .log_loop
        .step(LogInput::SnapshotNoSpace { point, bytes: 2, free_bytes: 1 }, now);
    (0..20).for_each(|_| cluster.tick());
    assert!(cluster.members[follower].log_loop.status().no_space);
    propose(&mut cluster, leader, 1, put());
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(std::mem::take(&mut cluster.rejected), [(leader, 1, RequestError::NoSpace)]);
    // In this test, the log delivers what the snapshot would have contained.
    propose(&mut cluster, leader, 2, delete());
    (0..20).for_each(|_| cluster.tick());
    assert!(!cluster.members[follower].log_loop.status().no_space);
    propose(&mut cluster, leader, 3, put());
    (0..20).for_each(|_| cluster.tick());
    assert_eq!(cluster.rejected, []);
}

/// Returns the index up to which the leader releases its log after its next checkpoint.
fn release_index_after_checkpoint(cluster: &mut TwoMembers, leader: usize) -> Option<LogIndex> {
    propose(cluster, leader, 9, delete());
    (0..5).for_each(|_| cluster.tick());
    let status = cluster.members[leader].log_loop.status();
    let point = SnapshotId { index: status.applied, term: status.term };
    let membership = Membership { voters: IDS.to_vec(), learners: Vec::new() };
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[leader].log_loop.step(LogInput::Checkpointed { point, membership }, now);
    let outputs = cluster.members[leader].log_loop.run_iteration(now);
    outputs.iter().find_map(|output| match output {
        StageOutput::ToStage(StageInput::Writer(batch)) => batch.release,
        _ => None,
    })
}

#[test]
fn leader_retains_no_log_for_member_that_rejects_entries() {
    let mut cluster = TwoMembers::bootstrap_with(|_, config| config.log_loop.log_retained_bytes = 1 << 20);
    cluster.run_until("a leader has committed an entry of its term", |cluster| {
        cluster.leader().is_some_and(|at| cluster.committed(at) > 1)
    });
    let leader = cluster.leader().expect("a leader was elected");
    (0..20).for_each(|_| cluster.tick());
    let released_through = release_index_after_checkpoint(&mut cluster, leader);
    assert!(
        released_through.is_none_or(|through| through <= LogIndex(1)),
        "a small log is retained: {released_through:?}"
    );
    let mut cluster = TwoMembers::bootstrap_with(|_, config| config.log_loop.log_retained_bytes = 1 << 20);
    cluster.run_until("a leader has committed an entry of its term", |cluster| {
        cluster.leader().is_some_and(|at| cluster.committed(at) > 1)
    });
    let leader = cluster.leader().expect("a leader was elected");
    set_space(&mut cluster, 1 - leader, DiskSpace::Critical);
    let released_through = release_index_after_checkpoint(&mut cluster, leader);
    assert_eq!(
        released_through,
        Some(LogIndex(cluster.committed(leader))),
        "the full member can catch up only by snapshot"
    );
}
