//! Tests of how pauses and skipped entries interact with the rest of a member.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{Entry, EntryKind};
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterTime, LogIndex, RequestOrigin, Revision, Term, WallTime};
use quorate_models::keys::{self, Command, DeleteRange, KeysResult, Put, RangeEnd};
use quorate_models::{BudgetShare, ChangeFeeds, CommandResult, ModelId};
use quorate_wal::{Wal, WalRecord};

use super::containment::{ContainmentConfig, FaultHook, PausedEntry, Task};
use super::leaving_tests::TwoMembers;
use super::log_writer::encode_entry;
use super::tests::{TICK_NANOS, at, bootstrap_spec, config, identity, open_stages, put};
use super::{ApplyInput, CommittedEntry, Effect, LogInput, StageOutput};
use crate::envelope::Envelope;
use crate::frame::SnapshotId;
use crate::membership::MembershipRequest;
use crate::opening::{OpenConfig, ReplayError, open, replay_to_checkpoint};
use crate::request::{AppliedResult, ProposalResult};

/// A binary in which every put of [`put`] panics.
#[derive(Debug)]
struct PanicsOnPut;

impl FaultHook for PanicsOnPut {
    fn on_task(&self, task: Task, entry: &[u8]) {
        assert!(task != Task::Command || !entry.ends_with(&put()), "planted panic");
    }
}

fn faulty_config() -> OpenConfig {
    OpenConfig {
        containment: Some(ContainmentConfig { fault_hook: Some(Arc::new(PanicsOnPut)) }),
        ..config()
    }
}

/// Returns an entry with a request from the member under test.
fn entry(index: u64, model: ModelId, command: Bytes) -> Entry {
    let origin = RequestOrigin { member: identity().member, run_id: 1, seq: index };
    let (cluster_time, wall_time) = (ClusterTime(index), WallTime(index));
    let data =
        Envelope { model, share: BudgetShare::FULL, origin, cluster_time, wall_time, command }.encode();
    Entry { index: LogIndex(index), term: Term(1), kind: EntryKind::Command, data }
}

/// Returns the disk of a stopped member whose log holds two puts, and then a request to skip the first.
fn disk_with_skipped_entry() -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap succeeds"));
    let request = MembershipRequest::SkipEntry { index: LogIndex(2) }.encode();
    let entries =
        [entry(2, ModelId::KEYS, put()), entry(3, ModelId::KEYS, put()), entry(4, ModelId::MEMBER, request)];
    let records = entries.map(|entry| WalRecord::Entry {
        index: entry.index,
        term: entry.term,
        tag: None,
        payload: encode_entry(&entry),
    });
    let (mut wal, _) = Wal::open(disk.clone(), config().wal, None).expect("the WAL opens");
    wal.append(&records).expect("the append succeeds");
    disk
}

#[test]
fn offline_replay_can_end_between_a_skipped_entry_and_its_request() {
    let replay = |last| {
        let disk = disk_with_skipped_entry();
        let export = replay_to_checkpoint(&disk, &disk, faulty_config(), LogIndex(last));
        export.map(|export| export.meta().applied_index)
    };
    let Err(ReplayError::Entry { index, reason }) = replay(4) else { panic!("the second put must fail") };
    assert!(index == LogIndex(3) && reason.contains("planted panic"), "{index}: {reason}");
    assert_eq!(replay(2).expect("the first put is skipped"), LogIndex(2));
}

#[test]
fn panic_keeps_the_history_that_an_earlier_response_needs() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut stages =
        open(&disk, &disk, faulty_config(), Some(&bootstrap_spec(3)), ChangeFeeds::new(0), at(0))
            .expect("the member opens");
    let key = Bytes::from_static(b"other");
    let put_other = Command::Put(Put {
        key: key.clone(),
        value: key.clone(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    });
    let delete = Command::DeleteRange(DeleteRange { key, end: RangeEnd::Unbounded, prev_kv: true });
    let commands = [&put_other, &delete, &put_other, &Command::Compact { revision: Revision(4) }];
    let entries = (2..).zip(commands.map(keys::encode).into_iter().chain([put()]));
    let committed =
        |(index, command)| CommittedEntry { entry: entry(index, ModelId::KEYS, command), decision: None };
    stages.apply.step(ApplyInput::Entries(entries.map(committed).collect()));
    let mut outputs = Vec::new();
    while stages.apply.has_work() {
        outputs.extend(stages.apply.work(at(0)));
    }
    assert_eq!(stages.apply.pause_reason(), Some("planted panic"));
    for _ in 0..10 {
        stages.apply.run_background_work();
    }
    let deleted = outputs.into_iter().find_map(|output| match output {
        StageOutput::Effect(Effect::Respond { seq: 3, outcome: Ok(AppliedResult { reply, .. }) }) => {
            Some(reply)
        }
        _ => None,
    });
    let Some(ProposalResult::Model(CommandResult::Keys(result @ KeysResult::Deferred(_)))) = deleted else {
        panic!("the result of the delete must be deferred")
    };
    let result = result.complete(&stages.store);
    assert!(
        matches!(&result, Ok(KeysResult::DeleteRange(delete)) if delete.previous.len() == 1),
        "{result:?}"
    );
}

/// Passes `input` to the log loop of a member, and runs the cluster for two election timeouts.
fn step_and_run(cluster: &mut TwoMembers, member: usize, input: LogInput) {
    cluster.members[member].log_loop.step(input, at(cluster.ticks * TICK_NANOS));
    (0..20).for_each(|_| cluster.tick());
}

fn paused_at(index: LogIndex) -> LogInput {
    let entry = PausedEntry { index, kind: String::new(), fingerprint: 0, is_first_attempt: true };
    LogInput::ApplyPaused { entry, members: Vec::new() }
}

#[test]
fn paused_member_applies_backpressure_only_during_its_repair() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    let propose =
        |seq| LogInput::Propose { seq, model: ModelId::KEYS, share: BudgetShare::FULL, command: put() };
    let index = LogIndex(cluster.committed(leader) + 1);
    cluster.members[follower].apply.step(ApplyInput::Hold(vec![index]));
    step_and_run(&mut cluster, leader, propose(1));
    step_and_run(&mut cluster, follower, paused_at(index));
    step_and_run(&mut cluster, follower, LogInput::MemtablePressure(true));
    step_and_run(&mut cluster, leader, propose(2));
    assert_eq!(cluster.members[follower].log_loop.status().last_index, index.next());

    let point = SnapshotId { index, term: cluster.members[leader].log_loop.status().term };
    let membership = cluster.members[leader].apply.membership().clone();
    step_and_run(&mut cluster, leader, LogInput::Checkpointed { point, membership });
    step_and_run(&mut cluster, leader, propose(3));
    let last_index = |member: usize| cluster.members[member].log_loop.status().last_index;
    assert_eq!((last_index(leader), last_index(follower)), (index.next().next(), index.next()));
}

#[test]
fn stalled_leader_does_not_give_way_to_a_paused_member() {
    let (mut cluster, leader, follower) = TwoMembers::start_with_leader();
    let term = cluster.members[leader].log_loop.status().term;
    step_and_run(&mut cluster, follower, paused_at(LogIndex(1000)));
    step_and_run(&mut cluster, leader, LogInput::Stalled(true));
    assert_eq!((cluster.leader(), cluster.members[leader].log_loop.status().term), (Some(leader), term));
}
