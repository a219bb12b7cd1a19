//! Tables larger than memory: they hold what a map holds, whatever is folded, rewritten, merged, opened, lost in a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use quorate_disk::{Disk, MemoryDisk};
use quorate_store::{
    BodyError, FoldStep, Incoming, MergeStep, OpenError, RewriteStep, Store, StoreConfig, StoreError, Unpaced,
};

use crate::fault_disk::FaultDisk;
use crate::paged_support::{EVENTS, Events, check, config, walked};
use crate::support::{Rows, body, identity};
use crate::transfer::send;

fn key(number: u64) -> Vec<u8> {
    // Some are longer than others, and some are the start of others.
    let mut key = format!("{:03}", number % 400).into_bytes();
    key.resize(3 + (number as usize * 7) % 5, b'/');
    key
}

#[derive(Clone, Debug)]
enum Step {
    Put { from: u64, keys: u64, row: usize, body: Option<usize> },
    Remove { from: u64, keys: u64 },
    PutAgainAfterRemove { key: u64 },
    Checkpoint,
    Fold(usize),
    Merge,
    Rewrite,
    Open,
    Move,
}

fn step() -> impl Strategy<Value = Step> {
    let len = proptest::option::weighted(0.3, 0..1500usize);
    prop_oneof![
        8 => (0..400u64, 1..60u64, 0..400usize, len)
            .prop_map(|(from, keys, row, body)| Step::Put { from, keys, row, body }),
        4 => (0..400u64, 1..80u64).prop_map(|(from, keys)| Step::Remove { from, keys }),
        1 => (0..400u64).prop_map(|key| Step::PutAgainAfterRemove { key }),
        2 => Just(Step::Checkpoint),
        6 => (1..20usize).prop_map(Step::Fold),
        1 => Just(Step::Merge),
        2 => Just(Step::Rewrite),
        1 => Just(Step::Open),
        1 => Just(Step::Move),
    ]
}

/// The store of `from`, received into another generation.
fn moved(from: &Store, disk: &Arc<dyn Disk>, generation: u64) {
    let export = from.export();
    let mut incoming =
        Incoming::begin(disk.clone(), identity(1), generation, &export.manifest()).expect("a begin");
    send(&export, &mut incoming).and_then(|()| incoming.finish()).expect("a transfer");
}

fn run(steps: Vec<Step>) {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = Events::create(disk.clone(), config());
    let mut generation = 0;
    for step in steps {
        match step {
            Step::Put { from, keys, row, body: len } => {
                for number in from..from + keys {
                    let value = len.map(|len| body(number, len));
                    events.put(&key(number), &body(events.index, row), value.as_deref());
                }
            }
            Step::Remove { from, keys } => (from..from + keys).for_each(|number| events.remove(&key(number))),
            Step::PutAgainAfterRemove { key: number } => {
                // In one command: what it looked at once it may change as often as it likes.
                let key = key(number);
                events.index += 1;
                for store in [&events.store, &events.twin] {
                    store.write().begin(quorate_ids::LogIndex(events.index));
                    crate::paged_support::asked(store, |tables| {
                        let old = tables.look(EVENTS, &key)?.and_then(|row| row.body);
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
            Step::Checkpoint => events.checkpoint(),
            Step::Fold(steps) => {
                for _ in 0..steps {
                    if events.store.fold_step().expect("a step") == FoldStep::Full {
                        events.checkpoint();
                    }
                }
            }
            Step::Merge => drop(events.store.merge_step(200, &mut Unpaced).expect("a step")),
            Step::Rewrite => {
                let step = events.store.rewrite_step(20_000).expect("a step");
                assert!(!matches!(step, RewriteStep::Damaged { .. }), "nothing was damaged: {step:?}");
            }
            Step::Open => {
                events.checkpoint();
                let opened = Store::open(disk.clone(), config(), identity(1), generation).expect("an open");
                assert_eq!(
                    opened.1.hashes.get(&EVENTS).copied().unwrap_or(0),
                    events.twin.read().hash(EVENTS)
                );
                events.store = opened.0;
            }
            Step::Move => {
                events.checkpoint();
                moved(&events.store, &disk, generation + 1);
                events.store.replace_with(generation + 1).expect("the switch");
                generation += 1;
            }
        }
        assert_eq!(events.store.read().hash(EVENTS), events.twin.read().hash(EVENTS));
    }
    events.check();
    let rows = events.expected.iter().map(|(key, (row, _))| (key.clone(), row.clone()));
    assert_eq!(walked(&events.store), rows.collect());
    events.background();
    events.check();
    events.checkpoint();
    let (store, _) = Store::open(disk, config(), identity(1), generation).expect("an open");
    check(&store, &events.expected);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn a_paged_table_holds_what_a_map_holds(steps in proptest::collection::vec(step(), 1..60)) {
        run(steps);
    }
}

/// Who reads late may name a place whose segment has been removed, while what it held is in memory still.
#[test]
fn what_nobody_needs_any_more_is_given_or_gone() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = Events::create(disk, StoreConfig { body_cache_bytes: 1 << 20, ..config() });
    let mut shown = Vec::new();
    for round in 0..30 {
        for number in 0..40 {
            let value = body(round * 100 + number, 1500);
            events.put(&key(number), b"row", Some(&value));
            let row = events.store.look(EVENTS, &key(number)).expect("readable").expect("just put");
            shown.push((row.body.expect("it has one"), value));
        }
        events.checkpoint();
        events.background();
        for (at, value) in &shown {
            match events.store.load(*at) {
                Ok(found) => assert_eq!(found, value[..]),
                Err(error) => assert!(matches!(error, BodyError::Gone { .. }), "{error}"),
            }
        }
    }
}

#[test]
fn rows_that_come_in_order_leave_full_leaves_and_little_in_memory() {
    let config = StoreConfig { pending_bytes_max: 64 * 1024, leaf_cache_bytes: 64 * 1024, ..config() };
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = Events::create(disk.clone(), config.clone());
    const ROWS: u64 = 30_000;
    for position in 0..ROWS {
        events.put(&position.to_be_bytes(), &(position * 3).to_le_bytes(), None);
        if position % 100 == 0 {
            events.fold();
            let tables = events.store.read();
            let memory = tables.memory();
            assert!(memory.leaves <= config.leaf_cache_bytes, "{memory:?}");
            if tables.wants_freeze() {
                drop(tables);
                events.checkpoint();
            }
        }
    }
    let bytes = events.store.read().index_bytes(EVENTS) as u64;
    assert!(bytes < ROWS * 3, "{bytes} bytes in memory for {ROWS} rows");
    events.checkpoint();
    let (store, _) = Store::open(disk, config, identity(1), 0).expect("an open");
    check(&store, &events.expected);
}

#[test]
fn a_table_that_was_emptied_takes_nothing() {
    let mut events = Events::create(Arc::new(MemoryDisk::new()), config());
    (0..3000u64).for_each(|n| events.put(&n.to_be_bytes(), &[7; 50], None));
    events.background();
    // Every second one first: leaves that get small join.
    (0..3000u64).step_by(2).for_each(|n| events.remove(&n.to_be_bytes()));
    events.background();
    events.check();
    (0..3000u64).skip(1).step_by(2).for_each(|n| events.remove(&n.to_be_bytes()));
    events.background();
    events.check();
    assert_eq!(events.store.read().hash(EVENTS), 0);
    let (total, live) = events.store.read().record_bytes();
    assert_eq!(live, 0, "of {total} bytes in segments nothing is needed");
}

#[test]
fn a_store_whose_paged_tables_are_empty_is_one_of_before() {
    let files = |config: StoreConfig| {
        let disk = MemoryDisk::new();
        let mut subject = crate::support::Subject::create(Arc::new(disk.clone()), config);
        (0..50u64).for_each(|n| subject.put(crate::support::KEYS, &n.to_be_bytes(), b"row", &body(n, 100)));
        subject.checkpoint();
        let read = |path: &str| {
            let file = disk.open(path, quorate_disk::OpenMode::default()).expect("a file");
            let mut bytes = vec![0; file.len().expect("a length") as usize];
            file.read_at(&mut bytes, 0).expect("its bytes");
            bytes
        };
        let listed = disk.list(&quorate_store::generation_folder(0)).expect("a listing");
        listed.into_iter().map(|file| (file.path.clone(), read(&file.path))).collect::<BTreeMap<_, _>>()
    };
    assert!(files(config()) == files(StoreConfig { paged: Vec::new(), ..config() }));
}

#[test]
fn a_table_with_rows_in_memory_stays_there() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut events = Events::create(disk.clone(), StoreConfig { paged: Vec::new(), ..config() });
    (0..500u64).for_each(|n| events.put(&n.to_be_bytes(), b"row", None));
    events.checkpoint();
    let (store, _) = Store::open(disk, config(), identity(1), 0).expect("an open");
    assert!(!store.read().is_paged(EVENTS));
    events.store = store;
    events.put(b"new", b"row", Some(b"body"));
    events.check();
}

type Begun = BTreeMap<u64, Rows>;

fn checkpoint(events: &mut Events, begun: &mut Begun) -> Result<(), StoreError> {
    begun.insert(events.index, events.expected.clone());
    events.try_checkpoint().map(|_| ())
}

/// Changes, folds, merges and rewriting, until a write fails.
fn work(events: &mut Events, begun: &mut Begun) -> Result<(), StoreError> {
    for round in 0..2u64 {
        for n in (round..130).step_by(23) {
            let value = (n % 3 == 0).then(|| body(round + n, 400));
            events.put(&key(n), &body(round * 100 + n, 200), value.as_deref());
            events.remove(&key(n + 5));
        }
        while events.store.fold_step()? == FoldStep::More {}
        checkpoint(events, begun)?;
        while events.store.merge_step(300, &mut Unpaced)? != MergeStep::Idle {}
        while !matches!(events.store.rewrite_step(8192)?, RewriteStep::Idle | RewriteStep::Full) {}
    }
    checkpoint(events, begun)?;
    events.store.collect()
}

#[test]
fn a_crash_at_any_operation_leaves_the_rows_of_a_checkpoint() {
    let config = StoreConfig { front_bytes_max: 1 << 20, ..config() };
    let mut crash_after = 0;
    loop {
        let disk = FaultDisk::default();
        let mut events = Events::create(Arc::new(disk.clone()), config.clone());
        let mut begun = Begun::from([(0, Rows::new())]);
        for n in 0..130u64 {
            events.put(&key(n), &body(n, 250), (n % 8 == 0).then(|| body(n, 300)).as_deref());
        }
        events.fold();
        checkpoint(&mut events, &mut begun).expect("no crash yet");
        disk.crash_after(crash_after);
        let done = work(&mut events, &mut begun);
        assert_eq!(done.is_err(), disk.has_crashed(), "after {crash_after} operations: {done:?}");
        let durable = events.store.durable_index().0;
        let context = format!("crash after {crash_after} operations");
        let found = Arc::new(disk.after_crash(7919 + crash_after));
        let (store, opened) = Store::open(found, config.clone(), identity(1), 0).expect(&context);
        let index = opened.meta.applied_index.0;
        assert!(index >= durable, "{context}: went back from {durable} to {index}");
        check(&store, begun.get(&index).expect(&context));
        if done.is_ok() {
            break;
        }
        crash_after += 1;
    }
    assert!(crash_after > 60, "only {crash_after} operations were tried");
}

#[test]
fn a_full_disk_loses_no_row_and_folding_goes_on_afterwards() {
    let disk = FaultDisk::default();
    let mut events = Events::create(Arc::new(disk.clone()), config());
    (0..2500u64).for_each(|n| events.put(&n.to_be_bytes(), &body(n, 150), None));
    events.fold();
    events.checkpoint();
    (0..2500u64).step_by(3).for_each(|n| events.put(&n.to_be_bytes(), &body(n + 1, 150), None));
    let mut was_full = 0;
    // What is reserved ahead is given back where it is needed: a checkpoint alone could do with that.
    disk.limit(Some(disk.used_bytes() - (1 << 20)));
    for more in 1.. {
        while events.store.fold_step().expect("no write of its own") == FoldStep::More {}
        let meta = quorate_store::CheckpointMeta {
            applied_index: quorate_ids::LogIndex(events.index),
            ..Default::default()
        };
        let Some(frozen) = events.store.write().freeze(meta) else { panic!("one front at a time") };
        while let Err(error) = events.store.checkpoint(&frozen, &mut Unpaced) {
            assert!(matches!(error, StoreError::NoSpace { .. }), "{error}");
            was_full += 1;
            events.check();
            disk.limit(Some(disk.used_bytes() - (1 << 20) + was_full * 64 * 1024));
        }
        if more == 3 {
            break;
        }
    }
    assert!(was_full > 0);
    disk.limit(None);
    events.background();
    events.checkpoint();
    events.check();
    let (store, _) = Store::open(Arc::new(disk), config(), identity(1), 0).expect("an open");
    check(&store, &events.expected);
}

#[test]
fn a_table_stays_paged_even_if_the_config_no_longer_lists_it() {
    let disk = MemoryDisk::new();
    let mut events = Events::create(Arc::new(disk.clone()), config());
    events.put(b"a", b"row", None);
    events.checkpoint();
    let opened = Store::open(Arc::new(disk), StoreConfig { paged: Vec::new(), ..config() }, identity(1), 0);
    let Ok((store, _)) = opened else {
        panic!("{:?}", opened.err().map(|error: OpenError| error.to_string()))
    };
    assert!(store.read().is_paged(EVENTS), "a store says itself what is paged");
    check(&store, &events.expected);
}
