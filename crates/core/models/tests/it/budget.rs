//! Tests of the work budget, through the registry that enforces it for all models.

use bytes::Bytes;
use quorate_ids::{LogIndex, Term};
use quorate_models::keys::{
    self, Compare, CompareOp, CompareTarget, DeleteRange, KeysResult, Op, Put, RangeEnd, Txn,
};
use quorate_models::{
    ApplyCursor, ApplyRejection, ApplyStep, ChangeFeeds, Command, CommandBudget, CommandResult,
    EntryTimestamps, Models, SLICE_RECORDS_MAX, WORK_BUDGET, table_hashes,
};
use quorate_store::{CheckpointMeta, Store, Unpaced, Work, WorkKind};

use crate::machine::KeysMachine;

struct Machine {
    store: Store,
    models: Models,
    index: LogIndex,
}

struct Applied {
    result: CommandResult,
    budget: CommandBudget,
}

impl Machine {
    fn new() -> Self {
        let store = KeysMachine::cold().store;
        let models = Models::open(&store.read(), ChangeFeeds::new(1 << 20));
        Self { store, models, index: LogIndex::ZERO }
    }

    /// Leaves all bodies only on disk.
    fn evict_bodies(&self) {
        let meta = CheckpointMeta { applied_index: self.index, ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    fn apply(&mut self, command: keys::Command, budget: CommandBudget) -> Applied {
        self.index = self.index.next();
        let timestamps = EntryTimestamps { index: self.index, term: Term(1), ..EntryTimestamps::default() };
        let (command, mut cursor) =
            (Command::Keys(command), ApplyCursor { budget, ..ApplyCursor::default() });
        self.store.write().begin_command(self.index);
        for _ in 0..100 {
            let step = self.models.apply(&mut self.store.write(), &command, &timestamps, &mut cursor);
            match step {
                ApplyStep::Done(result) => {
                    self.models.publish(&result);
                    return Applied { result, budget: cursor.budget };
                }
                ApplyStep::More => {}
                ApplyStep::NeedBodies(needed) => {
                    let load = |at| (at, self.store.load(at).expect("the body loads"));
                    cursor.loaded.extend(needed.into_iter().map(load));
                }
            }
        }
        panic!("the command has not finished after 100 steps");
    }

    fn hashes(&self) -> Vec<u128> {
        table_hashes(&self.store.read(), |_| true).collect()
    }
}

fn put(number: usize, value: Bytes) -> Op {
    Op::Put(Put::new(format!("k{number:06}").into(), value, 0))
}

fn txn(success: impl IntoIterator<Item = Op>) -> keys::Command {
    keys::Command::Txn(Txn { compare: Vec::new(), success: Vec::from_iter(success), failure: Vec::new() })
}

fn put_keys(count: usize) -> keys::Command {
    txn((0..count).map(|number| put(number, "value".into())))
}

fn rows_written(limit: u64) -> CommandBudget {
    CommandBudget::new(Work { rows_written: limit, ..WORK_BUDGET }, 0)
}

#[test]
fn command_that_is_interrupted_at_any_write_changes_nothing() {
    let mut reference = Machine::new();
    let expected = reference.apply(put_keys(5), CommandBudget::default());
    let needed = expected.budget.used().rows_written;
    let mut machine = Machine::new();
    let (hashes, revision) = (machine.hashes(), machine.models.revision());
    for limit in 0..needed {
        let rejection = ApplyRejection::OverBudget { kind: WorkKind::RowsWritten, limit };
        assert_eq!(
            machine.apply(put_keys(5), rows_written(limit)).result,
            CommandResult::Rejected(rejection)
        );
        assert_eq!((machine.hashes(), machine.models.revision()), (hashes.clone(), revision));
        assert_eq!(machine.store.memtable_bytes(), 0);
    }
    assert_eq!(machine.apply(put_keys(5), rows_written(needed)).result, expected.result);
    assert_eq!(machine.hashes(), reference.hashes());
}

#[test]
fn sliced_delete_may_exceed_the_budget_in_total() {
    let count = 5 * SLICE_RECORDS_MAX;
    let mut machine = Machine::new();
    machine.apply(put_keys(count), CommandBudget::default());
    let per_slice = 2 * SLICE_RECORDS_MAX as u64;
    let budget = CommandBudget::new(Work { rows_read: per_slice, rows_written: per_slice, ..WORK_BUDGET }, 0);
    let delete = DeleteRange { key: "k".into(), end: RangeEnd::for_prefix(b"k"), prev_kv: false };
    let Applied { result, budget } = machine.apply(keys::Command::DeleteRange(delete), budget);
    let CommandResult::Keys(KeysResult::DeleteRange(result)) = result else { panic!("{result:?}") };
    assert_eq!(result.deleted, count as u64);
    assert!(budget.used().rows_written > per_slice && !budget.has_overrun(), "{budget:?}");
}

#[test]
fn later_slice_over_the_budget_completes_and_is_reported() {
    let small = (0..SLICE_RECORDS_MAX).map(|number| put(number, Bytes::new()));
    let command = txn(small.chain([put(SLICE_RECORDS_MAX, vec![0; 2 << 20].into())]));
    let budget = CommandBudget::new(Work { bytes_written: 1 << 20, ..WORK_BUDGET }, 0);
    let Applied { result, budget } = Machine::new().apply(command, budget);
    assert!(matches!(result, CommandResult::Keys(KeysResult::Txn(_))));
    assert!(budget.has_overrun());
}

#[test]
fn byte_limits_grow_with_the_command() {
    let command = txn([put(0, vec![0; 1 << 20].into())]);
    let limits = Work { bytes_written: 1000, ..WORK_BUDGET };
    let budget = CommandBudget::new(limits, keys::encode(&command).len());
    assert!(matches!(Machine::new().apply(command, budget).result, CommandResult::Keys(KeysResult::Txn(_))));
}

/// Returns a transaction that compares all keys with `target`, and then puts one.
fn compare_all(target: CompareTarget) -> keys::Command {
    let compare =
        Compare { key: "k".into(), end: RangeEnd::for_prefix(b"k"), op: CompareOp::NotEqual, target };
    keys::Command::Txn(Txn {
        compare: vec![compare],
        success: vec![put(0, "new".into())],
        failure: Vec::new(),
    })
}

#[test]
fn slices_before_the_first_change_share_one_budget() {
    let count = 3 * SLICE_RECORDS_MAX + 10;
    let mut machine = Machine::new();
    machine.apply(put_keys(count), CommandBudget::default());
    let hashes = machine.hashes();
    // The first limit is crossed by a slice that only reads, and the second by the slice that writes.
    for limit in [2 * SLICE_RECORDS_MAX as u64, count as u64] {
        let budget = CommandBudget::new(Work { rows_read: limit, ..WORK_BUDGET }, 0);
        let rejection = ApplyRejection::OverBudget { kind: WorkKind::RowsRead, limit };
        let applied = machine.apply(compare_all(CompareTarget::Version(0)), budget);
        assert_eq!(applied.result, CommandResult::Rejected(rejection));
        assert_eq!(machine.hashes(), hashes);
    }
}

#[test]
fn later_slice_that_is_interrupted_while_bodies_are_on_disk_counts_the_same_work() {
    const LIMIT: u64 = 50_000;
    let mut machine = Machine::new();
    machine.apply(put_keys(200), CommandBudget::default());
    machine.apply(txn([put(200, vec![0; 2 * LIMIT as usize].into())]), CommandBudget::default());
    let command = compare_all(CompareTarget::Value("other".into()));
    let budget = CommandBudget::new(Work { bytes_read: LIMIT, ..WORK_BUDGET }, 0);
    let warm = machine.apply(command.clone(), budget.clone());
    machine.evict_bodies();
    let cold = machine.apply(command, budget);
    let rejection = ApplyRejection::OverBudget { kind: WorkKind::BytesRead, limit: LIMIT };
    assert_eq!(warm.result, CommandResult::Rejected(rejection));
    assert_eq!((cold.result, cold.budget.used()), (warm.result, warm.budget.used()));
}
