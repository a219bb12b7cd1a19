//! Compares a store in which steps are rolled back with a store that never ran those steps.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use proptest::prelude::*;
use quorate_disk::MemoryDisk;
use quorate_ids::{LogIndex, Term};
use quorate_store::{
    CheckpointMeta, FoldStep, OwnedRow, RecordOwners, RewriteStep, Store, StoreConfig, TableId, Tables,
    Unpaced, Work,
};

use crate::paged_support::{EVENTS, config, query_with_loading};
use crate::support::{HISTORY, KEYS, body, identity};

const TABLES: [TableId; 3] = [KEYS, HISTORY, EVENTS];

#[derive(Clone, Debug)]
struct Change {
    table: TableId,
    key: u8,
    /// The new row, or `None` to remove the key.
    row: Option<Vec<u8>>,
    body_len: Option<usize>,
}

#[derive(Clone, Debug)]
enum Operation {
    Commit(Vec<Change>),
    PanicAndRollBack(Vec<Change>),
    Checkpoint,
    Fold,
    Rewrite,
    Reopen,
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let row = proptest::option::weighted(0.7, (0..900usize).prop_map(|len| body(len as u64, len)));
    // The long bodies open new segments and span several chunks of the memtable.
    let body_len = proptest::option::of(prop_oneof![30 => 0..3000usize, 1 => 200_000..600_000usize]);
    let change = (0..TABLES.len(), 0..24u8, row, body_len).prop_map(|(table, key, row, body_len)| Change {
        table: TABLES[table],
        key,
        row,
        body_len,
    });
    proptest::collection::vec(change, 0..20)
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        4 => changes().prop_map(Operation::Commit),
        4 => changes().prop_map(Operation::PanicAndRollBack),
        2 => Just(Operation::Checkpoint),
        2 => Just(Operation::Fold),
        1 => Just(Operation::Rewrite),
        1 => Just(Operation::Reopen),
    ]
}

fn apply_change(tables: &mut Tables, change: &Change) {
    let Change { table, key, .. } = *change;
    let old = tables.get_row(table, &[key]).expect("the leaf is loaded").and_then(|old| old.body);
    match &change.row {
        Some(row) => {
            let owners = RecordOwners { first: (table, &[key]), second: None };
            let at = change.body_len.map(|len| tables.append(owners, &[&body(key.into(), len)]));
            tables.put(table, &[key], row, at);
        }
        None => drop(tables.remove(table, &[key])),
    }
    old.into_iter().for_each(|old| tables.retire(old));
}

/// Everything that can be observed of a store, including the locations of its bodies.
#[derive(Debug, PartialEq)]
struct Contents {
    rows: Vec<Vec<(Vec<u8>, OwnedRow)>>,
    hashes: [u128; 3],
    lens: [u64; 3],
    table_ids: Vec<TableId>,
    record_bytes: (u64, u64),
    memtable_bytes: u64,
}

struct Member {
    disk: Arc<MemoryDisk>,
    store: Store,
    index: u64,
}

impl Member {
    fn config() -> StoreConfig {
        StoreConfig { leaf_cache_bytes: 1 << 20, ..config() }
    }

    fn create() -> Self {
        let disk = Arc::new(MemoryDisk::new());
        let store =
            Store::create(disk.clone(), Self::config(), identity(1), 0).expect("the store is created");
        Self { disk, store, index: 0 }
    }

    fn begin_command(&mut self, changes: &[Change]) {
        self.index += 1;
        self.store.write().begin_command(LogIndex(self.index));
        for change in changes {
            query_with_loading(&self.store, |tables| tables.get_row(change.table, &[change.key]));
        }
    }

    fn run_step(&self, changes: &[Change], panics: bool) {
        let mut tables = self.store.write();
        tables.begin_step();
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            changes.iter().for_each(|change| apply_change(&mut tables, change));
            if panics {
                resume_unwind(Box::new(()));
            }
        }));
        assert_eq!(outcome.is_err(), panics);
        if panics { tables.roll_back_step() } else { tables.commit_step() }
    }

    fn checkpoint(&self) {
        let meta = CheckpointMeta {
            applied_index: LogIndex(self.index),
            applied_term: Term(1),
            ..Default::default()
        };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    fn run(&mut self, operation: &Operation, runs_failing_steps: bool) {
        match operation {
            Operation::Commit(changes) => {
                self.begin_command(changes);
                self.run_step(changes, false);
            }
            Operation::PanicAndRollBack(changes) => {
                self.begin_command(changes);
                if runs_failing_steps {
                    self.run_step(changes, true);
                }
            }
            Operation::Checkpoint => self.checkpoint(),
            Operation::Fold => {
                let step = self.store.fold_step().expect("the fold step succeeds");
                assert!(!matches!(step, FoldStep::Corrupt(_)), "{step:?}");
            }
            Operation::Rewrite => {
                let step = self.store.rewrite_step(100_000).expect("the rewrite step succeeds");
                assert!(!matches!(step, RewriteStep::Corrupt { .. }), "{step:?}");
            }
            Operation::Reopen => {
                self.checkpoint();
                let opened = Store::open(self.disk.clone(), Self::config(), identity(1), 0);
                self.store = opened.expect("the store opens").0;
            }
        }
    }

    fn contents(&self) -> Contents {
        let rows_of = |table| self.store.rows(table, (b"", None), false, usize::MAX).expect("the rows load");
        let rows = TABLES.map(rows_of).to_vec();
        let tables = self.store.read();
        assert_eq!(TABLES.map(|table| tables.hash(table)), TABLES.map(|table| tables.rehash(table)));
        Contents {
            rows,
            hashes: TABLES.map(|table| tables.hash(table)),
            lens: TABLES.map(|table| tables.len(table)),
            table_ids: tables.table_ids().collect(),
            record_bytes: tables.record_bytes(),
            memtable_bytes: tables.memtable_bytes(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn rolled_back_steps_leave_no_trace(operations in proptest::collection::vec(operation(), 1..40)) {
        let (mut rolled_back, mut reference) = (Member::create(), Member::create());
        for operation in operations.iter().chain([&Operation::Reopen, &Operation::Rewrite]) {
            rolled_back.run(operation, true);
            reference.run(operation, false);
            prop_assert_eq!(rolled_back.contents(), reference.contents());
        }
        for (key, found) in rolled_back.contents().rows.concat() {
            let Some(at) = found.body else { continue };
            let loaded = rolled_back.store.load(at).expect("the body loads");
            prop_assert!(loaded == body(key[0].into(), at.len as usize));
        }
    }
}

#[test]
fn work_is_the_same_for_paged_and_unpaged_tables() {
    for table in [KEYS, EVENTS] {
        let mut member = Member::create();
        let put = |key| Change { table, key, row: Some(vec![0; 10]), body_len: Some(100) };
        member.run(&Operation::Commit((0..5).map(put).collect()), false);
        member.run(&Operation::Fold, false);
        member.begin_command(&[put(0)]);
        let mut tables = member.store.write();
        tables.begin_step();
        apply_change(&mut tables, &put(0));
        tables.walk(table, (b"", None), false, &mut |_, _| ControlFlow::Continue(())).expect("it is loaded");
        assert_eq!(tables.count_rows(table, b"", None), Ok(5));
        tables.commit_step();
        assert!(tables.get_row(table, &[0]).is_ok(), "a read outside a step is not counted");
        assert_eq!(
            tables.step_work(),
            Work { rows_read: 8, bytes_read: 66, rows_written: 1, bytes_written: 111 }
        );
    }
}
