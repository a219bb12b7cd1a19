//! Tests with a full disk: no data is lost, and space can be reclaimed.

use std::sync::Arc;

use quorate_disk::{Disk, OpenMode};
use quorate_store::{MergeStep, RewriteStep, Store, StoreError, Unpaced, generation_dir};

use crate::fault_disk::FaultDisk;
use crate::support::{KEYS, StoreFixture, body, check, identity, small_config};

#[test]
fn checkpoint_succeeds_when_retried_after_full_disk() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), small_config());
    (0..20u64).for_each(|n| fixture.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 3000)));
    fixture.checkpoint();
    (0..40u64).for_each(|n| fixture.put(KEYS, &n.to_be_bytes(), b"row", &body(100 + n, 3000)));
    let meta = fixture.meta();
    let frozen = fixture.store.write().freeze(meta).expect("no memtable is frozen");
    let used = disk.used_bytes();
    // Each limit makes the checkpoint fail at a different point: a segment, the run or the manifest.
    let mut stopped_at = std::collections::BTreeSet::new();
    for extra_bytes in (0..).map(|step| step * 1_000) {
        disk.limit_space(Some(used + extra_bytes));
        match fixture.store.checkpoint(&frozen, &mut Unpaced) {
            Err(StoreError::NoSpace { path, .. }) => stopped_at.insert(path),
            Ok(_) => break,
            Err(other) => panic!("with {extra_bytes} additional bytes: {other}"),
        };
        fixture.check();
    }
    assert!(stopped_at.len() >= 3, "{stopped_at:?}");
    fixture.put(KEYS, b"afterwards", b"row", b"in the next front");
    disk.limit_space(None);
    fixture.checkpoint();
    fixture.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);
}

/// A merge that fails to start must not consume the partial run's number, or that file would never be
/// overwritten.
#[test]
fn partial_run_from_full_disk_is_not_left_behind() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), small_config());
    for n in 0..4u64 {
        fixture.put(KEYS, &n.to_be_bytes(), b"row", b"body");
        fixture.checkpoint();
    }
    let first = format!("{}/run-{:016x}", generation_dir(0), 0);
    disk.open(&first, OpenMode::default())
        .and_then(|file| file.write_at(&[7; 9], 30))
        .expect("the run can be corrupted");
    (0..4000u64).for_each(|n| fixture.put_row(KEYS, &n.to_be_bytes(), &[7; 50]));
    let meta = fixture.meta();
    let frozen = fixture.store.write().freeze(meta).expect("no memtable is frozen");
    disk.limit_space(Some(disk.used_bytes() + 8192));
    let failed = fixture.store.checkpoint(&frozen, &mut Unpaced);
    assert!(matches!(&failed, Err(StoreError::NoSpace { path, .. }) if path.contains("/run-")), "{failed:?}");
    disk.limit_space(None);
    let merge_result = fixture.store.merge_step(1000, &mut Unpaced);
    assert!(matches!(merge_result, Err(StoreError::Corrupt { .. })), "{merge_result:?}");
    fixture.store.mark_index_for_rebuild();
    fixture.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    while fixture.store.reindex_step().expect("the reindex step succeeds") != MergeStep::Done {}
    fixture.checkpoint();
    fixture.store.collect_garbage().expect("obsolete files are deleted");
    let listed_names: Vec<String> =
        fixture.store.export().files().into_iter().map(|file| file.name).collect();
    for file in disk.list(&generation_dir(0)).expect("the directory can be listed") {
        let name = file.path.rsplit('/').next().expect("the path has a file name");
        assert!(
            name.starts_with("manifest") || listed_names.iter().any(|n| n == name),
            "{name} is left behind"
        );
    }
    fixture.check();
}

#[test]
fn last_segment_is_reclaimed_too() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), small_config());
    (0..7u64).for_each(|n| fixture.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 1500)));
    fixture.checkpoint();
    let full = disk.used_bytes();
    (0..7u64).for_each(|n| fixture.remove(KEYS, &n.to_be_bytes()));
    assert!(matches!(fixture.store.rewrite_step(1 << 20), Ok(RewriteStep::More)));
    while !fixture.store.has_vacated_segments() {
        fixture.store.rewrite_step(1 << 20).expect("the rewrite step succeeds");
    }
    fixture.checkpoint();
    let left = disk.used_bytes();
    assert!(left * 4 < full, "{left} of {full} bytes are left");
    fixture.put(KEYS, b"afterwards", b"row", b"in a segment of its own");
    fixture.checkpoint();
    fixture.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);
}

#[test]
fn restarts_do_not_leak_space() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), small_config());
    fixture.put(KEYS, b"key", b"row", &body(1, 1000));
    fixture.checkpoint();
    let mut used = None;
    // After each restart, writes go to a new segment, which preallocates space.
    for start in 2..7 {
        (fixture.store, _) =
            Store::open(Arc::new(disk.clone()), small_config(), identity(1), 0).expect("the store opens");
        let before = used.replace(disk.used_bytes()).unwrap_or(0);
        assert!(disk.used_bytes() < before + 32 * 1024, "start {start}: {before}, then {used:?}");
        fixture.put(KEYS, b"key", b"row", &body(start, 1000));
        fixture.checkpoint();
    }
    fixture.check();
}

#[test]
fn deleting_and_rewriting_reclaim_space() {
    let disk = FaultDisk::default();
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), small_config());
    for n in 0..600u64 {
        fixture.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 3000));
        if n % 60 == 59 {
            fixture.checkpoint();
        }
    }
    let full = disk.used_bytes();
    (0..600u64).filter(|n| n % 6 != 0).for_each(|n| fixture.remove(KEYS, &n.to_be_bytes()));
    loop {
        match fixture.store.rewrite_step(1 << 20).expect("the rewrite step succeeds") {
            RewriteStep::Idle => break,
            RewriteStep::Full => {
                fixture.checkpoint();
            }
            RewriteStep::More | RewriteStep::Vacated { .. } => {}
            RewriteStep::Corrupt { .. } => panic!("unexpected corruption"),
        }
    }
    fixture.checkpoint();
    let left = disk.used_bytes();
    assert!(left * 5 < full * 2, "{left} of {full} bytes are left");
    fixture.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);
}
