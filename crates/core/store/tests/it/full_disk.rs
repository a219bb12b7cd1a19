//! Tests with a full disk: no data is lost, and space can be reclaimed.

use std::sync::Arc;

use quorate_disk::{Disk, OpenMode};
use quorate_store::{MergeStep, RewriteStep, Store, StoreError, Unpaced, generation_dir};

use crate::fault_disk::FaultDisk;
use crate::support::{KEYS, StoreFixture, body, check, identity, small_config};

#[test]
fn checkpoint_succeeds_when_retried_after_full_disk() {
    let disk = FaultDisk::default();
    let mut subject = StoreFixture::create(Arc::new(disk.clone()), small_config());
    (0..20u64).for_each(|n| subject.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 3000)));
    subject.checkpoint();
    (0..40u64).for_each(|n| subject.put(KEYS, &n.to_be_bytes(), b"row", &body(100 + n, 3000)));
    let meta = subject.meta();
    let frozen = subject.store.write().freeze(meta).expect("no memtable is frozen");
    let used = disk.used_bytes();
    // Each limit makes the checkpoint fail at a different point: a segment, the run or the manifest.
    let mut stopped_at = std::collections::BTreeSet::new();
    for extra_bytes in (0..).map(|step| step * 1_000) {
        disk.limit_space(Some(used + extra_bytes));
        match subject.store.checkpoint(&frozen, &mut Unpaced) {
            Err(StoreError::NoSpace { path, .. }) => stopped_at.insert(path),
            Ok(_) => break,
            Err(other) => panic!("with {extra_bytes} additional bytes: {other}"),
        };
        subject.check();
    }
    assert!(stopped_at.len() >= 3, "{stopped_at:?}");
    subject.put(KEYS, b"afterwards", b"row", b"in the next front");
    disk.limit_space(None);
    subject.checkpoint();
    subject.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &subject.expected);
}

/// A merge that fails to start must not consume the partial run's number, or that file would never be
/// overwritten.
#[test]
fn partial_run_from_full_disk_is_not_left_behind() {
    let disk = FaultDisk::default();
    let mut subject = StoreFixture::create(Arc::new(disk.clone()), small_config());
    for n in 0..4u64 {
        subject.put(KEYS, &n.to_be_bytes(), b"row", b"body");
        subject.checkpoint();
    }
    let first = format!("{}/run-{:016x}", generation_dir(0), 0);
    disk.open(&first, OpenMode::default())
        .and_then(|file| file.write_at(&[7; 9], 30))
        .expect("the run can be corrupted");
    (0..4000u64).for_each(|n| subject.put_row(KEYS, &n.to_be_bytes(), &[7; 50]));
    let meta = subject.meta();
    let frozen = subject.store.write().freeze(meta).expect("no memtable is frozen");
    disk.limit_space(Some(disk.used_bytes() + 8192));
    let failed = subject.store.checkpoint(&frozen, &mut Unpaced);
    assert!(matches!(&failed, Err(StoreError::NoSpace { path, .. }) if path.contains("/run-")), "{failed:?}");
    disk.limit_space(None);
    let merge_result = subject.store.merge_step(1000, &mut Unpaced);
    assert!(matches!(merge_result, Err(StoreError::Corrupt { .. })), "{merge_result:?}");
    subject.store.mark_index_for_rebuild();
    subject.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    while subject.store.reindex_step().expect("the reindex step succeeds") != MergeStep::Done {}
    subject.checkpoint();
    subject.store.collect_garbage().expect("obsolete files are deleted");
    let listed_names: Vec<String> =
        subject.store.export().files().into_iter().map(|file| file.name).collect();
    for file in disk.list(&generation_dir(0)).expect("the directory can be listed") {
        let name = file.path.rsplit('/').next().expect("the path has a file name");
        assert!(
            name.starts_with("manifest") || listed_names.iter().any(|n| n == name),
            "{name} is left behind"
        );
    }
    subject.check();
}

#[test]
fn last_segment_is_reclaimed_too() {
    let disk = FaultDisk::default();
    let mut subject = StoreFixture::create(Arc::new(disk.clone()), small_config());
    (0..7u64).for_each(|n| subject.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 1500)));
    subject.checkpoint();
    let full = disk.used_bytes();
    (0..7u64).for_each(|n| subject.remove(KEYS, &n.to_be_bytes()));
    assert!(matches!(subject.store.rewrite_step(1 << 20), Ok(RewriteStep::More)));
    while !subject.store.has_vacated_segments() {
        subject.store.rewrite_step(1 << 20).expect("the rewrite step succeeds");
    }
    subject.checkpoint();
    let left = disk.used_bytes();
    assert!(left * 4 < full, "{left} of {full} bytes are left");
    subject.put(KEYS, b"afterwards", b"row", b"in a segment of its own");
    subject.checkpoint();
    subject.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &subject.expected);
}

#[test]
fn restarts_do_not_leak_space() {
    let disk = FaultDisk::default();
    let mut subject = StoreFixture::create(Arc::new(disk.clone()), small_config());
    subject.put(KEYS, b"key", b"row", &body(1, 1000));
    subject.checkpoint();
    let mut used = None;
    // After each restart, writes go to a new segment, which preallocates space.
    for start in 2..7 {
        (subject.store, _) =
            Store::open(Arc::new(disk.clone()), small_config(), identity(1), 0).expect("the store opens");
        let before = used.replace(disk.used_bytes()).unwrap_or(0);
        assert!(disk.used_bytes() < before + 32 * 1024, "start {start}: {before}, then {used:?}");
        subject.put(KEYS, b"key", b"row", &body(start, 1000));
        subject.checkpoint();
    }
    subject.check();
}

#[test]
fn deleting_and_rewriting_reclaim_space() {
    let disk = FaultDisk::default();
    let mut subject = StoreFixture::create(Arc::new(disk.clone()), small_config());
    for n in 0..600u64 {
        subject.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 3000));
        if n % 60 == 59 {
            subject.checkpoint();
        }
    }
    let full = disk.used_bytes();
    (0..600u64).filter(|n| n % 6 != 0).for_each(|n| subject.remove(KEYS, &n.to_be_bytes()));
    loop {
        match subject.store.rewrite_step(1 << 20).expect("the rewrite step succeeds") {
            RewriteStep::Idle => break,
            RewriteStep::Full => {
                subject.checkpoint();
            }
            RewriteStep::More | RewriteStep::Vacated { .. } => {}
            RewriteStep::Corrupt { .. } => panic!("unexpected corruption"),
        }
    }
    subject.checkpoint();
    let left = disk.used_bytes();
    assert!(left * 5 < full * 2, "{left} of {full} bytes are left");
    subject.check();
    let (store, _) = Store::open(Arc::new(disk), small_config(), identity(1), 0).expect("the store opens");
    check(&store, &subject.expected);
}
