//! Tests that a paged table matches a plain map across folding, rewriting, merging, reopening and crashes.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use quorate_disk::{Disk, MemoryDisk};
use quorate_store::{
    BodyError, FoldStep, IncomingCheckpoint, MergeStep, OpenError, RewriteStep, Store, StoreConfig,
    StoreError, Unpaced,
};

use crate::fault_disk::FaultDisk;
use crate::paged_support::{EVENTS, PagedFixture, check, config, walk_all_rows};
use crate::support::{ExpectedRows, body, identity};
use crate::transfer::send_missing_files;

fn key(number: u64) -> Vec<u8> {
    // Keys vary in length, and some are prefixes of others.
    let mut key = format!("{:03}", number % 400).into_bytes();
    key.resize(3 + (number as usize * 7) % 5, b'/');
    key
}

/// An operation that is applied to both the paged table and the expected rows.
#[derive(Clone, Debug)]
enum Operation {
    Put { from: u64, keys: u64, row: usize, body: Option<usize> },
    Remove { from: u64, keys: u64 },
    PutAgainAfterRemove { key: u64 },
    Checkpoint,
    Fold(usize),
    Merge,
    Rewrite,
    Open,
    Transfer,
}

fn step() -> impl Strategy<Value = Operation> {
    let len = proptest::option::weighted(0.3, 0..1500usize);
    prop_oneof![
        8 => (0..400u64, 1..60u64, 0..400usize, len)
            .prop_map(|(from, keys, row, body)| Operation::Put { from, keys, row, body }),
        4 => (0..400u64, 1..80u64).prop_map(|(from, keys)| Operation::Remove { from, keys }),
        1 => (0..400u64).prop_map(|key| Operation::PutAgainAfterRemove { key }),
        2 => Just(Operation::Checkpoint),
        6 => (1..20usize).prop_map(Operation::Fold),
        1 => Just(Operation::Merge),
        2 => Just(Operation::Rewrite),
        1 => Just(Operation::Open),
        1 => Just(Operation::Transfer),
    ]
}

/// Transfers the checkpoint of `from` into another generation.
fn transfer_to_generation(from: &Store, disk: &Arc<dyn Disk>, generation: u64) {
    let export = from.export();
    let mut incoming = IncomingCheckpoint::begin(disk.clone(), identity(1), generation, &export.manifest())
        .expect("the transfer starts");
    send_missing_files(&export, &mut incoming)
        .and_then(|()| incoming.finish())
        .expect("the transfer succeeds");
}

fn run(steps: Vec<Operation>) {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = PagedFixture::create(disk.clone(), config());
    let mut generation = 0;
    for step in steps {
        match step {
            Operation::Put { from, keys, row, body: len } => {
                for number in from..from + keys {
                    let value = len.map(|len| body(number, len));
                    events.put(&key(number), &body(events.index, row), value.as_deref());
                }
            }
            Operation::Remove { from, keys } => {
                (from..from + keys).for_each(|number| events.remove(&key(number)))
            }
            Operation::PutAgainAfterRemove { key: number } => {
                // Within one command, a row that was read once may be changed any number of times.
                let key = key(number);
                events.index += 1;
                for store in [&events.store, &events.unpaged] {
                    store.write().begin_command(quorate_ids::LogIndex(events.index));
                    crate::paged_support::query_with_loading(store, |tables| {
                        let old = tables.get_row(EVENTS, &key)?.and_then(|row| row.body);
                        old.into_iter().for_each(|at| tables.retire(at));
                        tables.remove(EVENTS, &key);
                        tables.put(EVENTS, &key, b"again", None);
                        tables.remove(EVENTS, &key);
                        tables.put(EVENTS, &key, b"and again", None);
                        Ok(())
                    });
                }
                events.expected.insert(key, (b"and again".to_vec(), None));
            }
            Operation::Checkpoint => events.checkpoint(),
            Operation::Fold(steps) => {
                for _ in 0..steps {
                    if events.store.fold_step().expect("the fold step succeeds") == FoldStep::Full {
                        events.checkpoint();
                    }
                }
            }
            Operation::Merge => {
                events.store.merge_step(200, &mut Unpaced).expect("the merge step succeeds");
            }
            Operation::Rewrite => {
                let step = events.store.rewrite_step(20_000).expect("the rewrite step succeeds");
                assert!(!matches!(step, RewriteStep::Corrupt { .. }), "unexpected corruption: {step:?}");
            }
            Operation::Open => {
                events.checkpoint();
                let opened =
                    Store::open(disk.clone(), config(), identity(1), generation).expect("the store opens");
                assert_eq!(
                    opened.1.hashes.get(&EVENTS).copied().unwrap_or(0),
                    events.unpaged.read().hash(EVENTS)
                );
                events.store = opened.0;
            }
            Operation::Transfer => {
                events.checkpoint();
                transfer_to_generation(&events.store, &disk, generation + 1);
                events.store.replace_with(generation + 1).expect("the store switches to the new generation");
                generation += 1;
            }
        }
        assert_eq!(events.store.read().hash(EVENTS), events.unpaged.read().hash(EVENTS));
    }
    events.check();
    let rows = events.expected.iter().map(|(key, (row, _))| (key.clone(), row.clone()));
    assert_eq!(walk_all_rows(&events.store), rows.collect());
    events.run_background_work();
    events.check();
    events.checkpoint();
    let (store, _) = Store::open(disk, config(), identity(1), generation).expect("the store opens");
    check(&store, &events.expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn paged_table_matches_map(steps in proptest::collection::vec(step(), 1..60)) {
        run(steps);
    }
}

/// A late reader may use a location whose segment has been deleted while its data is still in memory.
#[test]
fn dead_body_is_returned_or_reported_deleted() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = PagedFixture::create(disk, StoreConfig { body_cache_bytes: 1 << 20, ..config() });
    let mut locations = Vec::new();
    for round in 0..30 {
        for number in 0..40 {
            let value = body(round * 100 + number, 1500);
            events.put(&key(number), b"row", Some(&value));
            let row = events
                .store
                .get_row(EVENTS, &key(number))
                .expect("the read succeeds")
                .expect("the row was just put");
            locations.push((row.body.expect("the row has a body"), value));
        }
        events.checkpoint();
        events.run_background_work();
        for (at, value) in &locations {
            match events.store.load(*at) {
                Ok(found) => assert_eq!(found, value[..]),
                Err(error) => assert!(matches!(error, BodyError::SegmentDeleted { .. }), "{error}"),
            }
        }
    }
}

#[test]
fn sequential_rows_fill_leaves_and_use_little_memory() {
    let config = StoreConfig { pending_bytes_max: 64 * 1024, leaf_cache_bytes: 64 * 1024, ..config() };
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = PagedFixture::create(disk.clone(), config.clone());
    const ROWS: u64 = 30_000;
    for position in 0..ROWS {
        events.put(&position.to_be_bytes(), &(position * 3).to_le_bytes(), None);
        if position % 100 == 0 {
            events.fold();
            let tables = events.store.read();
            let memory = tables.memory();
            assert!(memory.leaves <= config.leaf_cache_bytes, "{memory:?}");
            if tables.needs_freeze() {
                drop(tables);
                events.checkpoint();
            }
        }
    }
    let bytes = events.store.read().index_bytes(EVENTS) as u64;
    assert!(bytes < ROWS * 3, "{bytes} bytes in memory for {ROWS} rows");
    events.checkpoint();
    let (store, _) = Store::open(disk, config, identity(1), 0).expect("the store opens");
    check(&store, &events.expected);
}

#[test]
fn emptied_table_has_no_live_records() {
    let mut events = PagedFixture::create(Arc::new(MemoryDisk::new()), config());
    (0..3000u64).for_each(|n| events.put(&n.to_be_bytes(), &[7; 50], None));
    events.run_background_work();
    // Remove every second row first, so that shrinking leaves are merged.
    (0..3000u64).step_by(2).for_each(|n| events.remove(&n.to_be_bytes()));
    events.run_background_work();
    events.check();
    (0..3000u64).skip(1).step_by(2).for_each(|n| events.remove(&n.to_be_bytes()));
    events.run_background_work();
    events.check();
    assert_eq!(events.store.read().hash(EVENTS), 0);
    let (total, live) = events.store.read().record_bytes();
    assert_eq!(live, 0, "none of the {total} bytes in segments is live");
}

#[test]
fn empty_paged_tables_do_not_change_files() {
    let files = |config: StoreConfig| {
        let disk = MemoryDisk::new();
        let mut fixture = crate::support::StoreFixture::create(Arc::new(disk.clone()), config);
        (0..50u64).for_each(|n| fixture.put(crate::support::KEYS, &n.to_be_bytes(), b"row", &body(n, 100)));
        fixture.checkpoint();
        let read = |path: &str| {
            let file = disk.open(path, quorate_disk::OpenMode::default()).expect("the file opens");
            let mut bytes = vec![0; file.len().expect("the file has a length") as usize];
            file.read_at(&mut bytes, 0).expect("the file can be read");
            bytes
        };
        let listing = disk.list(&quorate_store::generation_dir(0)).expect("the directory can be listed");
        listing.into_iter().map(|file| (file.path.clone(), read(&file.path))).collect::<BTreeMap<_, _>>()
    };
    assert!(files(config()) == files(StoreConfig { paged: Vec::new(), ..config() }));
}

#[test]
fn existing_unpaged_table_stays_unpaged() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = PagedFixture::create(disk.clone(), StoreConfig { paged: Vec::new(), ..config() });
    (0..500u64).for_each(|n| events.put(&n.to_be_bytes(), b"row", None));
    events.checkpoint();
    let (store, _) = Store::open(disk, config(), identity(1), 0).expect("the store opens");
    assert!(!store.read().is_paged(EVENTS));
    events.store = store;
    events.put(b"new", b"row", Some(b"body"));
    events.check();
}

type StartedCheckpoints = BTreeMap<u64, ExpectedRows>;

fn checkpoint(events: &mut PagedFixture, started: &mut StartedCheckpoints) -> Result<(), StoreError> {
    started.insert(events.index, events.expected.clone());
    events.try_checkpoint().map(|_| ())
}

/// Runs changes, folds, merges and rewrites until a write fails.
fn run_workload(events: &mut PagedFixture, started: &mut StartedCheckpoints) -> Result<(), StoreError> {
    for round in 0..2u64 {
        for n in (round..130).step_by(23) {
            let value = (n % 3 == 0).then(|| body(round + n, 400));
            events.put(&key(n), &body(round * 100 + n, 200), value.as_deref());
            events.remove(&key(n + 5));
        }
        while events.store.fold_step()? == FoldStep::More {}
        checkpoint(events, started)?;
        while events.store.merge_step(300, &mut Unpaced)? != MergeStep::Idle {}
        while !matches!(events.store.rewrite_step(8192)?, RewriteStep::Idle | RewriteStep::Full) {}
    }
    checkpoint(events, started)?;
    events.store.collect_garbage()
}

#[test]
fn a_crash_at_any_operation_leaves_the_rows_of_a_checkpoint() {
    let config = StoreConfig { memtable_bytes_max: 1 << 20, ..config() };
    let mut crash_after = 0;
    loop {
        let disk = FaultDisk::default();
        let mut events = PagedFixture::create(Arc::new(disk.clone()), config.clone());
        let mut started = StartedCheckpoints::from([(0, ExpectedRows::new())]);
        for n in 0..130u64 {
            events.put(&key(n), &body(n, 250), (n % 8 == 0).then(|| body(n, 300)).as_deref());
        }
        events.fold();
        checkpoint(&mut events, &mut started).expect("no crash is scheduled yet");
        disk.crash_after(crash_after);
        let result = run_workload(&mut events, &mut started);
        assert_eq!(result.is_err(), disk.has_crashed(), "after {crash_after} operations: {result:?}");
        let durable = events.store.durable_index().0;
        let context = format!("crash after {crash_after} operations");
        let found = Arc::new(disk.after_crash(7919 + crash_after));
        let (store, opened) = Store::open(found, config.clone(), identity(1), 0).expect(&context);
        let index = opened.meta.applied_index.0;
        assert!(index >= durable, "{context}: the durable index regressed from {durable} to {index}");
        check(&store, started.get(&index).expect(&context));
        if result.is_ok() {
            break;
        }
        crash_after += 1;
    }
    assert!(crash_after > 60, "only {crash_after} operations were tried");
}

#[test]
fn full_disk_loses_no_row_and_folding_resumes() {
    let disk = FaultDisk::default();
    let mut events = PagedFixture::create(Arc::new(disk.clone()), config());
    (0..2500u64).for_each(|n| events.put(&n.to_be_bytes(), &body(n, 150), None));
    events.fold();
    events.checkpoint();
    (0..2500u64).step_by(3).for_each(|n| events.put(&n.to_be_bytes(), &body(n + 1, 150), None));
    let mut no_space_errors = 0;
    // Set the limit below the current usage, because a checkpoint could otherwise succeed by freeing
    // preallocated space.
    disk.limit_space(Some(disk.used_bytes() - (1 << 20)));
    for round in 1.. {
        while events.store.fold_step().expect("folding does not write to disk") == FoldStep::More {}
        let meta = quorate_store::CheckpointMeta {
            applied_index: quorate_ids::LogIndex(events.index),
            ..Default::default()
        };
        let Some(frozen) = events.store.write().freeze(meta) else { panic!("a memtable is already frozen") };
        while let Err(error) = events.store.checkpoint(&frozen, &mut Unpaced) {
            assert!(matches!(error, StoreError::NoSpace { .. }), "{error}");
            no_space_errors += 1;
            events.check();
            disk.limit_space(Some(disk.used_bytes() - (1 << 20) + no_space_errors * 64 * 1024));
        }
        if round == 3 {
            break;
        }
    }
    assert!(no_space_errors > 0);
    disk.limit_space(None);
    events.run_background_work();
    events.checkpoint();
    events.check();
    let (store, _) = Store::open(Arc::new(disk), config(), identity(1), 0).expect("the store opens");
    check(&store, &events.expected);
}

#[test]
fn a_table_stays_paged_even_if_the_config_no_longer_lists_it() {
    let disk = MemoryDisk::new();
    let mut events = PagedFixture::create(Arc::new(disk.clone()), config());
    events.put(b"a", b"row", None);
    events.checkpoint();
    let opened = Store::open(Arc::new(disk), StoreConfig { paged: Vec::new(), ..config() }, identity(1), 0);
    let Ok((store, _)) = opened else {
        panic!("{:?}", opened.err().map(|error: OpenError| error.to_string()))
    };
    assert!(store.read().is_paged(EVENTS), "the manifest records which tables are paged");
    check(&store, &events.expected);
}
