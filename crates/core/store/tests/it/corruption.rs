//! Corruption tests. A flipped bit is reported with its file and offset, is never served and never causes a
//! panic.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_store::{
    BodyError, IncomingCheckpoint, MergeStep, OpenError, RewriteStep, Store, StoreConfig, StoreError,
    Unpaced, generation_dir,
};

use crate::support::{HISTORY, KEYS, StoreFixture, body, check, identity, rows_of, small_config};
use crate::transfer::send_missing_files;

fn uncached_config() -> StoreConfig {
    StoreConfig { body_cache_bytes: 0, ..small_config() }
}

fn filled_store(disk: &MemoryDisk) -> StoreFixture {
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), uncached_config());
    for n in 0..30u64 {
        fixture.put(KEYS, format!("key/{n:04}").as_bytes(), b"a row", &body(n, 100 + n as usize));
        if n % 10 == 9 {
            fixture.checkpoint();
        }
    }
    fixture
}

fn flip(disk: &MemoryDisk, path: &str, offset: u64) {
    let file = disk.open(path, OpenMode::default()).expect("the file exists");
    let mut byte = [0];
    file.read_at(&mut byte, offset).expect("the byte can be read");
    file.write_at(&[byte[0] ^ (1 << (offset % 8))], offset).expect("the byte can be written");
}

fn files(disk: &MemoryDisk, kind: &str) -> Vec<(String, u64)> {
    let listing = disk.list(&generation_dir(0)).expect("the directory can be listed");
    listing.into_iter().filter(|file| file.path.contains(kind)).map(|file| (file.path, file.len)).collect()
}

#[test]
fn any_flipped_bit_of_the_manifest_is_repaired_from_its_copy() {
    let disk = MemoryDisk::new();
    let fixture = filled_store(&disk);
    let (path, len) = files(&disk, "/manifest").remove(0);
    for offset in 0..len {
        flip(&disk, &path, offset);
        let open = || {
            Store::open(Arc::new(disk.clone()), uncached_config(), identity(1), 0)
                .expect("the store opens from the manifest's copy")
        };
        let (store, opened) = open();
        let repaired = opened.repaired.expect("the repair is reported");
        assert!(repaired.contains(&path), "{repaired}");
        assert_eq!(opened.meta, fixture.meta());
        check(&store, &fixture.expected);
        assert_eq!(open().1.repaired, None, "the manifest was rewritten");
    }
}

#[test]
fn flipped_manifest_bit_fails_open_if_copy_is_corrupt_too() {
    let disk = MemoryDisk::new();
    filled_store(&disk);
    let manifests = files(&disk, "/manifest");
    let [(path, len), (copy, _)] = &manifests[..] else { panic!("{manifests:?}") };
    flip(&disk, copy, 30);
    for offset in 0..*len {
        flip(&disk, path, offset);
        match Store::open(Arc::new(disk.clone()), uncached_config(), identity(1), 0).map(|_| ()) {
            Err(OpenError::Store(StoreError::Corrupt { path: reported_path, .. })) => {
                assert_eq!(reported_path, *path);
            }
            other => panic!("byte {offset} of the manifest: {other:?}"),
        }
        flip(&disk, path, offset);
    }
    Store::open(Arc::new(disk), uncached_config(), identity(1), 0)
        .expect("the store opens once the manifest is intact");
}

#[test]
fn flipped_run_bit_fails_open() {
    let disk = MemoryDisk::new();
    let fixture = filled_store(&disk);
    let lengths: Vec<_> = fixture.store.export().files();
    for (path, _) in files(&disk, "/run-") {
        let len =
            lengths.iter().find(|file| path.ends_with(&file.name)).expect("the export lists the run").len;
        for offset in 0..len {
            flip(&disk, &path, offset);
            match Store::open(Arc::new(disk.clone()), uncached_config(), identity(1), 0).map(|_| ()) {
                Err(OpenError::Store(StoreError::Corrupt { path: reported_path, .. })) => {
                    assert_eq!(reported_path, path)
                }
                other => panic!("byte {offset} of {path}: {other:?}"),
            }
            flip(&disk, &path, offset);
        }
    }
}

#[test]
fn a_flipped_bit_of_a_segment_is_never_served_nor_installed() {
    let disk = MemoryDisk::new();
    let fixture = filled_store(&disk);
    let store = &fixture.store;
    let rows = rows_of(store, KEYS);
    let (path, _) = files(&disk, "/segment-").remove(0);
    for offset in (0..17_000u64).step_by(7) {
        flip(&disk, &path, offset);
        let mut rejected = 0;
        for (key, _, at) in &rows {
            let at = at.expect("the row has a body");
            match store.load(at) {
                Ok(body) => assert_eq!(Some(body), fixture.expected[&KEYS][key].1),
                Err(BodyError::Corrupt { segment, offset: start, .. }) => {
                    assert_eq!((segment, start), (at.segment, at.offset));
                    assert!(
                        offset >= u64::from(start) && offset < u64::from(start) + 36 + 8 + u64::from(at.len)
                    );
                    rejected += 1;
                }
                Err(other) => panic!("byte {offset}: {other}"),
            }
        }
        let inside = rows.iter().filter_map(|(_, _, at)| *at).any(|at| {
            (u64::from(at.offset)..u64::from(at.offset) + 36 + 8 + u64::from(at.len)).contains(&offset)
        });
        assert_eq!(rejected, usize::from(inside), "byte {offset}");
        if offset % 490 == 0 && offset < 16_384 {
            let export = store.export();
            let mut incoming =
                IncomingCheckpoint::begin(Arc::new(MemoryDisk::new()), identity(2), 0, &export.manifest())
                    .expect("the transfer starts");
            let rejected = send_missing_files(&export, &mut incoming).and_then(|()| incoming.finish());
            assert!(rejected.is_err(), "a snapshot with corrupt byte {offset} was installed");
        }
        flip(&disk, &path, offset);
    }
    fixture.check();
}

#[test]
fn missing_or_truncated_file_fails_open() {
    for kind in ["/segment-", "/run-"] {
        let disk = MemoryDisk::new();
        filled_store(&disk);
        let (path, _) = files(&disk, kind).remove(0);
        disk.open(&path, OpenMode::default())
            .and_then(|file| file.truncate(20))
            .expect("the file can be truncated");
        let open = || Store::open(Arc::new(disk.clone()), uncached_config(), identity(1), 0).map(|_| ());
        let corrupt = |result: Result<(), OpenError>| match result {
            Err(OpenError::Store(StoreError::Corrupt { path: reported_path, .. })) => {
                assert_eq!(reported_path, path)
            }
            other => panic!("{path}: {other:?}"),
        };
        corrupt(open());
        disk.remove(&path).expect("the file can be removed");
        corrupt(open());
    }
}

/// Rewrites and checkpoints until all corrupt files have been replaced.
fn replace_corrupt_files(fixture: &mut StoreFixture) {
    for _ in 0..50 {
        let index = loop {
            match fixture.store.reindex_step().expect("the reindex step succeeds") {
                MergeStep::More => {}
                end => break end,
            }
        };
        let segments = loop {
            match fixture.store.rewrite_step(1 << 20).expect("the rewrite step succeeds") {
                RewriteStep::More | RewriteStep::Vacated { .. } => {}
                end => break end,
            }
        };
        let done = index == MergeStep::Idle && segments == RewriteStep::Idle;
        if done && !fixture.store.needs_checkpoint() {
            return;
        }
        fixture.checkpoint();
    }
    panic!("the store never stops requesting checkpoints");
}

#[test]
fn unread_corrupt_file_is_detected_on_export_and_rewritten() {
    for kind in ["/segment-", "/run-"] {
        let disk = MemoryDisk::new();
        let mut fixture = filled_store(&disk);
        // Corrupt the start of the file, which is read only on open or by a snapshot receiver.
        let files = files(&disk, kind);
        let (path, _) = files.last().expect("there is a file of this kind");
        let name = path.rsplit('/').next().expect("the path has a file name");
        flip(&disk, path, 2);
        let export = fixture.store.export();
        match export.verify(name) {
            Err(StoreError::Corrupt { path: reported_path, .. }) => assert_eq!(reported_path, *path),
            other => panic!("{path}: {other:?}"),
        }
        assert!(fixture.store.mark_for_rewrite(name));
        drop(export);
        replace_corrupt_files(&mut fixture);
        fixture.store.collect_garbage().expect("obsolete files are deleted");
        let export = fixture.store.export();
        assert!(export.files().iter().all(|file| file.name != name), "{name} still exists");
        let target = MemoryDisk::new();
        let mut incoming =
            IncomingCheckpoint::begin(Arc::new(target.clone()), identity(2), 0, &export.manifest())
                .expect("the transfer starts");
        send_missing_files(&export, &mut incoming)
            .and_then(|()| incoming.finish())
            .expect("the snapshot is valid");
        let (store, _) =
            Store::open(Arc::new(target), uncached_config(), identity(2), 0).expect("the store opens");
        check(&store, &fixture.expected);
        fixture.check();
        let (store, _) =
            Store::open(Arc::new(disk), uncached_config(), identity(1), 0).expect("the store opens");
        check(&store, &fixture.expected);
    }
}

#[test]
fn corrupt_segment_is_rewritten_from_cached_records() {
    // The first round corrupts bodies. The second corrupts headers, so that only the index leads to the
    // records.
    for offset_in_record in [60, 2] {
        let disk = MemoryDisk::new();
        let config = StoreConfig { body_cache_bytes: 1 << 20, ..small_config() };
        let mut fixture = StoreFixture::create(Arc::new(disk.clone()), config);
        for n in 0..5u64 {
            fixture.put(KEYS, format!("key/{n:04}").as_bytes(), b"a row", &body(n, 100));
        }
        fixture.checkpoint();
        let (path, _) = files(&disk, "/segment-").remove(0);
        let name = path.rsplit('/').next().expect("the path has a file name");
        for (_, _, at) in rows_of(&fixture.store, KEYS).iter().take(3) {
            flip(&disk, &path, u64::from(at.expect("the row has a body").offset) + offset_in_record);
        }
        assert!(fixture.store.mark_for_rewrite(name));
        replace_corrupt_files(&mut fixture);
        fixture.store.collect_garbage().expect("obsolete files are deleted");
        assert!(files(&disk, "/segment-").iter().all(|(left, _)| *left != path), "{path} still exists");
        fixture.check();
        let (store, _) =
            Store::open(Arc::new(disk), uncached_config(), identity(1), 0).expect("the store opens");
        check(&store, &fixture.expected);
    }
}

/// A merge that started after an index rebuild would use runs that are dropped before it finishes.
#[test]
fn runs_about_to_be_dropped_are_not_merged() {
    let disk = MemoryDisk::new();
    let mut fixture = filled_store(&disk);
    for n in 0..6 {
        fixture.put(KEYS, b"key", b"a row", &body(n, 100));
        fixture.checkpoint();
    }
    fixture.store.mark_index_for_rebuild();
    while fixture.store.reindex_step().expect("the reindex step succeeds") != MergeStep::Done {}
    for _ in 0..2 {
        assert_eq!(
            fixture.store.merge_step(1, &mut Unpaced).expect("the merge step succeeds"),
            MergeStep::Idle
        );
        fixture.checkpoint();
        while fixture.store.merge_step(1000, &mut Unpaced).expect("the merge step succeeds")
            != MergeStep::Idle
        {}
    }
    fixture.check();
}

#[test]
fn index_is_rebuilt_while_rows_change() {
    let disk = MemoryDisk::new();
    let mut fixture = filled_store(&disk);
    for n in 0..60_000u64 {
        fixture.put_row(HISTORY, format!("row/{n:06}").as_bytes(), b"first");
    }
    fixture.checkpoint();
    let (path, _) = files(&disk, "/run-").remove(0);
    flip(&disk, &path, 40);
    fixture.store.mark_index_for_rebuild();
    let mut steps = 0u64;
    while fixture.store.reindex_step().expect("the reindex step succeeds") != MergeStep::Done {
        steps += 1;
        for n in [steps, 9_000 - steps, 59_500 - steps] {
            fixture.put_row(HISTORY, format!("row/{n:06}").as_bytes(), b"second");
            fixture.remove(HISTORY, format!("row/{:06}", n + 300).as_bytes());
        }
        fixture.checkpoint();
    }
    assert!(steps > 1, "the rebuild spans more than one memtable");
    replace_corrupt_files(&mut fixture);
    fixture.check();
    let (store, _) = Store::open(Arc::new(disk), uncached_config(), identity(1), 0)
        .expect("the store opens without the corrupt run");
    check(&store, &fixture.expected);
}
