//! Tests of the apply stage: commands wait until all their corrupt records are repaired, and the stage
//! produces the right outputs.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{Entry, EntryKind};
use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_ids::{ClusterTime, LogIndex, MemberId, Monotonic, RequestOrigin, Term, WallTime};
use quorate_models::keys::tables::KEYS;
use quorate_models::keys::{
    self, Command, Compare, CompareOp, CompareTarget, LeaseQuery, LeaseStatus, Op, Put, RangeEnd, Txn,
};
use quorate_models::{BudgetShare, ChangeFeeds, ModelId, Query, QueryResult};
use quorate_store::{BodyLocation, StoreConfig, Unpaced};

use super::reserve::no_reserve;
use super::tests::{at, bootstrap_spec, config};
use super::{CheckpointStage, CommittedEntry, LeaderQuery, RepairOutcome};
use crate::envelope::Envelope;
use crate::frame::{Frame, Priority};
use crate::opening::{OpenConfig, ReplicaStages, open};
use crate::pipeline::{
    ApplyInput, CheckpointInput, Effect, LogInput, StageInput, StageOutput, TransferInput,
};

/// A member with two values that exist only on disk.
struct ApplyFixture {
    disk: MemoryDisk,
    stages: ReplicaStages,
}

fn entry(index: u64, command: &Command) -> CommittedEntry {
    let envelope = Envelope {
        model: ModelId::KEYS,
        share: BudgetShare::FULL,
        origin: RequestOrigin::default(),
        cluster_time: ClusterTime(index),
        wall_time: WallTime(index),
        command: keys::encode(command),
    };
    let data = envelope.encode();
    let entry = Entry { index: LogIndex(index), term: Term(1), kind: EntryKind::Command, data };
    CommittedEntry { entry, decision: None }
}

fn put(key: &'static str) -> Command {
    Command::Put(Put {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(&[7; 300]),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// Returns a transaction that compares both values.
fn compare_both() -> Command {
    let compare = |key: &'static str| Compare {
        key: Bytes::from_static(key.as_bytes()),
        end: RangeEnd::Single,
        op: CompareOp::Equal,
        target: CompareTarget::Value(Bytes::from_static(&[7; 300])),
    };
    Command::Txn(Txn { compare: vec![compare("a"), compare("b")], success: Vec::new(), failure: Vec::new() })
}

impl ApplyFixture {
    fn new() -> Self {
        let disk = MemoryDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let store = StoreConfig { body_cache_bytes: 0, ..StoreConfig::default() };
        let config = OpenConfig { store, ..config() };
        let stages = open(&shared, &shared, config, Some(&bootstrap_spec(3)), ChangeFeeds::new(0), at(0))
            .expect("the member opens");
        let mut fixture = Self { disk, stages };
        fixture.apply(vec![entry(2, &put("a")), entry(3, &put("b"))]);
        fixture.checkpoint();
        fixture
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Vec<StageOutput> {
        self.stages.apply.step(ApplyInput::Entries(entries));
        self.work(0)
    }

    fn work(&mut self, now: u64) -> Vec<StageOutput> {
        let mut out = self.stages.apply.work(at(now));
        while self.stages.apply.has_work() {
            out.extend(self.stages.apply.work(at(now)));
        }
        out
    }

    fn checkpoint(&mut self) {
        self.stages.apply.step(ApplyInput::CheckpointNow);
        for output in self.work(0) {
            if let StageOutput::ToStage(StageInput::Checkpoint(CheckpointInput {
                frozen,
                point,
                membership,
            })) = output
            {
                let mut stage = CheckpointStage::new(self.stages.store.clone(), no_reserve(), no_reserve());
                let mut outputs = Vec::new();
                stage.step(CheckpointInput { frozen, point, membership }, &mut Unpaced, &mut outputs);
                let [StageOutput::ToStage(StageInput::Apply(done @ ApplyInput::CheckpointDone(Some(_)))), ..] =
                    &mut outputs[..]
                else {
                    panic!("{outputs:?}")
                };
                self.stages.apply.step(std::mem::replace(done, ApplyInput::CheckpointNow));
            }
        }
    }

    fn corrupt(&self, key: &str) -> BodyLocation {
        let store = &self.stages.store;
        let at =
            store.read().get(KEYS, key.as_bytes()).and_then(|entry| entry.body).expect("the key has a value");
        let path = format!("{}/segment-{:08x}", quorate_store::generation_dir(1), at.segment);
        let file = self.disk.open(&path, OpenMode::default()).expect("the segment exists");
        let (mut byte, offset) = ([0], u64::from(at.offset) + 100);
        file.read_at(&mut byte, offset).expect("the byte can be read");
        file.write_at(&[byte[0] ^ 1], offset).expect("the byte can be written");
        at
    }

    fn repair_from(&mut self, peer: &Self, key: &str, location: BodyLocation) {
        let copy = peer
            .stages
            .store
            .fetch_record(KEYS, key.as_bytes(), None)
            .expect("the read succeeds")
            .expect("the peer has the record");
        let repaired =
            self.stages.store.repair(KEYS, key.as_bytes(), location, &copy).expect("the copy matches");
        assert!(repaired.is_some());
        self.stages.apply.step(ApplyInput::Repaired(location, RepairOutcome::Done));
    }
}

fn repair_requests(outputs: &[StageOutput]) -> Vec<BodyLocation> {
    let location = |output: &StageOutput| match output {
        StageOutput::ToStage(StageInput::Transfer(TransferInput::Repair(at))) => Some(*at),
        _ => None,
    };
    outputs.iter().filter_map(location).collect()
}

fn failed(outputs: &[StageOutput]) -> bool {
    outputs
        .iter()
        .any(|output| matches!(output, StageOutput::ToStage(StageInput::Log(LogInput::Failed { .. }))))
}

#[test]
fn brief_work_waits_neither_for_readers_nor_for_the_disk() {
    let mut fixture = ApplyFixture::new();
    let ReplicaStages { apply, store, .. } = &mut fixture.stages;
    apply.step(ApplyInput::Entries(vec![
        entry(4, &put("c")),
        entry(5, &compare_both()),
        entry(6, &put("d")),
    ]));
    let reader = store.read();
    assert!(!apply.has_brief_work());
    drop(reader);
    assert!(apply.has_brief_work());
    // Any disk read would detect this corruption.
    let corrupt_location = fixture.corrupt("a");
    let apply = &mut fixture.stages.apply;
    assert_eq!(repair_requests(&apply.work_briefly(at(0))), []);
    assert_eq!(apply.applied_index(), LogIndex(4));
    assert!(apply.has_work() && !apply.has_brief_work());
    assert_eq!(repair_requests(&fixture.work(0)), [corrupt_location]);
}

#[test]
fn command_waits_until_all_corrupt_records_are_repaired() {
    let (mut fixture, peer) = (ApplyFixture::new(), ApplyFixture::new());
    let (a, b) = (fixture.corrupt("a"), fixture.corrupt("b"));
    let outputs = fixture.apply(vec![entry(4, &compare_both())]);
    assert_eq!(repair_requests(&outputs), [a, b]);
    assert!(!failed(&outputs) && !fixture.stages.apply.has_work());
    fixture.repair_from(&peer, "b", b);
    assert_eq!(repair_requests(&fixture.work(1)), []);
    assert_eq!(fixture.stages.apply.applied_index(), LogIndex(3), "one record is still corrupt");
    fixture.repair_from(&peer, "a", a);
    let outputs = fixture.work(2);
    assert!(!failed(&outputs), "{outputs:?}");
    assert_eq!(fixture.stages.apply.applied_index(), LogIndex(4));
}

#[test]
fn record_corrupted_during_repair_is_repaired_too() {
    let (mut fixture, peer) = (ApplyFixture::new(), ApplyFixture::new());
    let a = fixture.corrupt("a");
    assert_eq!(repair_requests(&fixture.apply(vec![entry(4, &compare_both())])), [a]);
    let other = fixture.corrupt("b");
    fixture.repair_from(&peer, "a", a);
    let outputs = fixture.work(1);
    assert!(!failed(&outputs), "{outputs:?}");
    // The second value was either read before it was corrupted, or is requested for repair here.
    for location in repair_requests(&outputs) {
        assert_eq!(location, other);
        fixture.repair_from(&peer, "b", location);
    }
    assert!(!failed(&fixture.work(2)));
    assert_eq!(fixture.stages.apply.applied_index(), LogIndex(4));
}

#[test]
fn rejected_repair_is_retried_and_lost_record_stops_member() {
    let mut fixture = ApplyFixture::new();
    let a = fixture.corrupt("a");
    assert_eq!(repair_requests(&fixture.apply(vec![entry(4, &compare_both())])), [a]);
    fixture.stages.apply.step(ApplyInput::Repaired(a, RepairOutcome::Busy));
    let next_retry = fixture.stages.apply.next_work_at().expect("a retry is scheduled");
    assert!(next_retry > Monotonic(0));
    assert_eq!(repair_requests(&fixture.stages.apply.work(at(next_retry.0))), [a]);
    fixture.stages.apply.step(ApplyInput::Repaired(a, RepairOutcome::Lost));
    let outputs = fixture.work(next_retry.0);
    assert!(failed(&outputs), "{outputs:?}");
    assert_eq!(fixture.stages.apply.applied_index(), LogIndex(3));
}

/// Returns a transaction that would write a large value only if key `a` did not exist.
fn large_no_op_txn() -> Command {
    let absent = Compare {
        key: Bytes::from_static(b"a"),
        end: RangeEnd::Single,
        op: CompareOp::Equal,
        target: CompareTarget::Create(0),
    };
    let Command::Put(put) = put("large") else { unreachable!() };
    let put = Put { value: Bytes::from(vec![7; 200 << 10]), ..put };
    Command::Txn(Txn { compare: vec![absent], success: vec![Op::Put(put)], failure: Vec::new() })
}

#[test]
fn no_op_entries_trigger_checkpoint_to_release_log() {
    let mut fixture = ApplyFixture::new();
    let has_checkpoint = |outputs: &[StageOutput]| {
        outputs.iter().any(|output| {
            matches!(output, StageOutput::ToStage(StageInput::Checkpoint(CheckpointInput { .. })))
        })
    };
    for index in 4..9 {
        let outputs = fixture.apply(vec![entry(index, &large_no_op_txn())]);
        assert!(!has_checkpoint(&outputs), "the log has not reached 1 MiB at index {index}");
    }
    assert!(has_checkpoint(&fixture.apply(vec![entry(9, &large_no_op_txn())])));
}

#[test]
fn lease_queries_of_one_member_share_one_response_frame() {
    let mut fixture = ApplyFixture::new();
    let queries = [7, 8, 9].map(|seq| LeaderQuery {
        origin: RequestOrigin { member: MemberId(2), run_id: 5, seq },
        query: Query::Keys(LeaseQuery { lease: 404, renew: true }),
    });
    fixture.stages.apply.step(ApplyInput::Lead { term: Term(1) });
    fixture.stages.apply.step(ApplyInput::Queries {
        queries: queries.into(),
        index: LogIndex(3),
        term: Term(1),
    });
    let outputs = fixture.work(0);
    let sent = outputs.iter().filter_map(|output| match output {
        StageOutput::Effect(Effect::Send { to, priority: Priority::Control, frame }) => {
            Some((*to, frame.clone()))
        }
        _ => None,
    });
    let results = [7, 8, 9].map(|seq| (seq, QueryResult::Keys(LeaseStatus::NotFound))).to_vec();
    let expected = Frame::QueryResults { run_id: 5, results }.encode();
    assert_eq!(sent.collect::<Vec<_>>(), [(MemberId(2), expected)]);
}
