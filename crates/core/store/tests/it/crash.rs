//! Crash tests at every disk operation. Opening must find either the last checkpoint or the one that was
//! being committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_store::{MergeStep, RewriteStep, Store, StoreConfig, StoreError, TableId, Unpaced};

use crate::fault_disk::FaultDisk;
use crate::support::{ExpectedRows, KEYS, StoreFixture, body, check, identity};

fn config() -> StoreConfig {
    StoreConfig {
        segment_bytes_max: 16 * 1024,
        memtable_bytes_max: 64 * 1024,
        merge_width: 3,
        ..StoreConfig::default()
    }
}

type ExpectedTables = BTreeMap<TableId, ExpectedRows>;

/// The expected contents of the store at each index at which a checkpoint was started.
type StartedCheckpoints = BTreeMap<u64, ExpectedTables>;

fn checkpoint(fixture: &mut StoreFixture, started: &mut StartedCheckpoints) -> Result<(), StoreError> {
    started.insert(fixture.index, fixture.expected.clone());
    fixture.try_checkpoint().map(|_| ())
}

/// Runs checkpoints, merges and rewrites until one of them fails.
fn run_workload(fixture: &mut StoreFixture, started: &mut StartedCheckpoints) -> Result<(), StoreError> {
    for round in 0..2u64 {
        for n in 0..12 {
            fixture.put(KEYS, format!("k{:02}", n % 9).as_bytes(), b"row", &body(round * 50 + n, 600));
        }
        fixture.remove(KEYS, b"k04");
        checkpoint(fixture, started)?;
        while fixture.store.merge_step(5, &mut Unpaced)? != MergeStep::Idle {}
        while !matches!(fixture.store.rewrite_step(4096)?, RewriteStep::Idle | RewriteStep::Full) {}
    }
    checkpoint(fixture, started)?;
    fixture.store.collect_garbage()
}

#[test]
fn a_crash_at_any_operation_leaves_the_last_checkpoint_or_the_new_one() {
    let mut crash_after = 0;
    loop {
        let disk = FaultDisk::default();
        let mut fixture = StoreFixture::create(Arc::new(disk.clone()), config());
        let mut started = StartedCheckpoints::from([(0, ExpectedTables::new())]);
        for n in 0..30u64 {
            fixture.put(KEYS, format!("old{n:02}").as_bytes(), b"row", &body(n, 500));
        }
        checkpoint(&mut fixture, &mut started).expect("no crash is scheduled yet");
        (0..30u64).step_by(2).for_each(|n| fixture.remove(KEYS, format!("old{n:02}").as_bytes()));
        disk.crash_after(crash_after);
        let result = run_workload(&mut fixture, &mut started);
        assert_eq!(result.is_err(), disk.has_crashed(), "after {crash_after} operations: {result:?}");
        let durable = fixture.store.durable_index().0;
        for seed in 1..=3u64 {
            let crashed_disk = disk.after_crash(seed * 7919 + crash_after);
            let context = format!("crash after {crash_after} operations, seed {seed}");
            let (store, opened) =
                Store::open(Arc::new(crashed_disk.clone()), config(), identity(1), 0).expect(&context);
            let index = opened.meta.applied_index.0;
            assert!(index >= durable, "{context}: the durable index regressed from {durable} to {index}");
            let expected = started.get(&index).expect(&context);
            check(&store, expected);
            // The recovered store must accept new writes.
            let mut recovered = StoreFixture { store, index, expected: expected.clone() };
            recovered.put(KEYS, b"after", b"row", &body(9, 5000));
            recovered.checkpoint();
            let (store, _) = Store::open(Arc::new(crashed_disk), config(), identity(1), 0).expect(&context);
            check(&store, &recovered.expected);
        }
        if result.is_ok() {
            break;
        }
        crash_after += 1;
    }
    assert!(crash_after > 60, "only {crash_after} operations were tried");
}

#[test]
fn state_opened_after_kill_survives_power_loss() {
    for crash_after in 0.. {
        let disk = FaultDisk::default();
        let mut fixture = StoreFixture::create(Arc::new(disk.clone()), config());
        fixture.put(KEYS, b"a", b"row", b"body");
        disk.crash_after(crash_after);
        let result = fixture.try_checkpoint();
        let killed = disk.after_kill();
        let (_, after_kill) =
            Store::open(Arc::new(killed.clone()), config(), identity(1), 0).expect("the store opens");
        for seed in 1..=8 {
            let crashed_disk = Arc::new(killed.after_crash(seed));
            let (_, opened) = Store::open(crashed_disk, config(), identity(1), 0).expect("the store opens");
            assert_eq!(opened.meta, after_kill.meta, "killed after {crash_after} operations, seed {seed}");
        }
        if result.is_ok() {
            return;
        }
    }
}

#[test]
fn nothing_more_is_written_after_a_failed_write() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), config());
    fixture.put(KEYS, b"a", b"row", b"body");
    disk.crash_after(2);
    let meta = fixture.meta();
    let frozen = fixture.store.write().freeze(meta).expect("no memtable is frozen");
    let first = fixture.store.checkpoint(&frozen, &mut Unpaced);
    assert!(matches!(first, Err(StoreError::Io { .. })), "{first:?}");
    let second = fixture.store.checkpoint(&frozen, &mut Unpaced);
    assert!(matches!(second, Err(StoreError::Stopped)), "{second:?}");
    fixture.check();
}
