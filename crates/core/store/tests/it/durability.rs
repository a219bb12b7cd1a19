//! Durability tests: a reopened store contains exactly the checkpointed data.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, RealDisk};
use quorate_store::{BodyError, OpenError, Store, StoreConfig, StoreError, Unpaced};

use crate::support::{HISTORY, KEYS, StoreFixture, body, check, identity, small_config};

fn fill_checkpoint_and_reopen(disk: Arc<dyn Disk>) {
    let mut fixture = StoreFixture::create(disk.clone(), small_config());
    for round in 0..4u64 {
        for n in 0..60 {
            fixture.put_version(
                format!("key/{n:03}").as_bytes(),
                &body(round * 100 + n, (n as usize * 37) % 3000),
            );
        }
        fixture.put_row(KEYS, b"row-alone", &[1; 1024]);
        fixture.remove(KEYS, format!("key/{:03}", round * 7).as_bytes());
        fixture.check();
        fixture.checkpoint();
        fixture.check();
    }
    let checkpointed = fixture.expected.clone();
    let (meta, hashes) = (fixture.meta(), [KEYS, HISTORY].map(|table| fixture.store.read().hash(table)));
    fixture.put_version(b"after the checkpoint", b"is lost with the process");

    let (store, opened) = Store::open(disk, small_config(), identity(1), 0).expect("the store opens");
    assert_eq!(opened.meta, meta);
    assert_eq!([opened.hashes[&KEYS], opened.hashes[&HISTORY]], hashes);
    check(&store, &checkpointed);
}

#[test]
fn a_checkpoint_survives_on_a_disk_in_memory() {
    fill_checkpoint_and_reopen(Arc::new(MemoryDisk::new()));
}

#[test]
fn a_checkpoint_survives_on_a_real_disk() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    fill_checkpoint_and_reopen(Arc::new(RealDisk::new(dir.path()).expect("the directory is usable")));
}

#[test]
fn store_opens_only_for_member_that_created_it() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let missing = Store::open(disk.clone(), small_config(), identity(1), 0);
    assert!(matches!(missing, Err(OpenError::Missing { .. })));
    StoreFixture::create(disk.clone(), small_config());
    let other = Store::open(disk.clone(), small_config(), identity(2), 0);
    assert!(matches!(other, Err(OpenError::Identity { id_kind: "member", found: 1, expected: 2, .. })));
    let again = Store::create(disk, small_config(), identity(1), 0);
    assert!(matches!(again, Err(OpenError::Exists { .. })));
}

#[test]
fn a_body_larger_than_a_segment_gets_one_of_its_own() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut fixture = StoreFixture::create(disk.clone(), small_config());
    fixture.put(KEYS, b"a", b"", b"small");
    fixture.put(KEYS, b"b", b"", &body(1, 900_000));
    fixture.put(KEYS, b"c", b"", &[]);
    fixture.put(KEYS, &vec![b'k'; 64 * 1024], &[7; 1024], &body(2, 300_000));
    fixture.check();
    fixture.checkpoint();
    let (store, _) = Store::open(disk, small_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);
}

#[test]
fn checkpoint_without_changes_advances_applied_index() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut fixture = StoreFixture::create(disk.clone(), small_config());
    fixture.put(KEYS, b"a", b"row", b"body");
    fixture.checkpoint();
    fixture.index = 500;
    assert_eq!(fixture.checkpoint().written_bytes, 0);
    assert_eq!(fixture.store.durable_index().0, 500);
    let (store, opened) = Store::open(disk, small_config(), identity(1), 0).expect("the store opens");
    assert_eq!(opened.meta.applied_index.0, 500);
    check(&store, &fixture.expected);
}

#[test]
fn only_one_memtable_is_frozen_and_it_is_checkpointed_once() {
    let mut fixture = StoreFixture::create(Arc::new(MemoryDisk::new()), small_config());
    let free_bytes = fixture.store.memtable_free_bytes();
    fixture.put(KEYS, b"a", b"row", &body(1, 10_000));
    let used = free_bytes - fixture.store.memtable_free_bytes();
    assert!((10_000..10_200).contains(&used), "a body of 10,000 bytes used {used} bytes");
    let meta = fixture.meta();
    let frozen = fixture.store.write().freeze(meta.clone()).expect("the first freeze succeeds");
    assert!(fixture.store.write().freeze(meta).is_none());
    assert_eq!(fixture.store.memtable_free_bytes(), small_config().memtable_bytes_max);
    fixture.put(KEYS, b"b", b"row", b"in the next front");
    fixture.check();
    fixture.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    let again = fixture.store.checkpoint(&frozen, &mut Unpaced);
    assert!(matches!(again, Err(StoreError::NotPending)));
    fixture.check();
}

#[test]
fn merged_runs_hold_the_same_rows_and_no_tombstones() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut fixture = StoreFixture::create(disk.clone(), small_config());
    for round in 0..40u64 {
        for n in 0..20 {
            fixture.put(
                KEYS,
                format!("key/{:03}", (round * 13 + n) % 90).as_bytes(),
                b"row",
                &body(round, 50),
            );
        }
        fixture.remove(KEYS, format!("key/{:03}", (round * 13) % 90).as_bytes());
        fixture.checkpoint();
        while fixture.store.merge_step(7, &mut Unpaced).expect("the merge step succeeds")
            != quorate_store::MergeStep::Idle
        {}
        assert!(fixture.store.run_count() < 8, "{} runs", fixture.store.run_count());
    }
    fixture.check();
    let (store, _) = Store::open(disk.clone(), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);

    let all: Vec<Vec<u8>> = fixture.expected[&KEYS].keys().cloned().collect();
    all.iter().for_each(|key| fixture.remove(KEYS, key));
    let aggressive = StoreConfig { runs_max: 1, merge_width: 64, ..small_config() };
    fixture.checkpoint();
    drop(fixture);
    let (store, _) = Store::open(disk.clone(), aggressive, identity(1), 0).expect("the store opens");
    while store.merge_step(1000, &mut Unpaced).expect("the merge step succeeds")
        != quorate_store::MergeStep::Idle
    {}
    assert_eq!(store.run_count(), 1);
    let runs = disk.list("store-0000000000000000").expect("the directory can be listed");
    let run = runs.iter().find(|file| file.path.contains("/run-")).expect("one run remains");
    assert!(run.len <= 4096, "a run without entries uses {} bytes", run.len);
    check(&store, &BTreeMap::new());
}

#[test]
fn invalid_location_is_rejected() {
    let mut fixture = StoreFixture::create(Arc::new(MemoryDisk::new()), small_config());
    fixture.put(KEYS, b"a", b"row", &body(1, 100));
    let mut at =
        fixture.store.read().get(KEYS, b"a").and_then(|entry| entry.body).expect("the row has a body");
    for _ in 0..3 {
        fixture.put(KEYS, b"b", b"row", &body(2, 30_000));
        fixture.checkpoint();
    }
    assert_eq!(fixture.store.load(at).expect("the body loads"), body(1, 100));
    for (segment, offset, len) in [(0, 1, 0), (0, 1, 0), (0, 0, 1), (0, 1 << 30, 0), (9, 0, 0)] {
        (at.segment, at.offset, at.len) = (at.segment + segment, at.offset + offset, at.len + len);
        let error = fixture.store.load(at).expect_err("there is no record at this location");
        assert!(matches!(error, BodyError::Corrupt { .. } | BodyError::SegmentDeleted { .. }), "{error}");
    }
}

/// Each checkpoint fills only part of a chunk, and the cache must use memory only for that part.
#[test]
fn the_bodies_of_many_small_checkpoints_stay_within_the_cache() {
    let config = StoreConfig { body_cache_bytes: 100_000, ..small_config() };
    let mut fixture = StoreFixture::create(Arc::new(MemoryDisk::new()), config.clone());
    for round in 0..50 {
        fixture.put(KEYS, format!("key/{round:03}").as_bytes(), b"row", &body(round, 100));
        fixture.checkpoint();
        let cached = fixture.store.read().memory().cache;
        assert!(cached > 0 && cached <= config.body_cache_bytes, "{cached} bytes after {round} checkpoints");
    }
    fixture.check();
}
