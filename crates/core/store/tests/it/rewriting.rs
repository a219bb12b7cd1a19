//! Tests that rewriting reclaims space, including with concurrent readers and corrupt records.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_ids::LogIndex;
use quorate_store::{
    BodyError, CheckpointMeta, RecordOwners, RewriteStep, Store, StoreConfig, Unpaced, generation_dir,
};

use crate::support::{HISTORY, KEYS, StoreFixture, body, check, identity, rows_of, small_config};

fn uncached_config() -> StoreConfig {
    StoreConfig { body_cache_bytes: 0, ..small_config() }
}

fn count_segments(disk: &MemoryDisk) -> usize {
    let listing = disk.list(&generation_dir(0)).expect("the directory can be listed");
    listing.iter().filter(|file| file.path.contains("/segment-")).count()
}

/// Builds a store with several segments of which a tenth is live.
fn sparse_store(disk: &MemoryDisk) -> StoreFixture {
    let mut fixture = StoreFixture::create(Arc::new(disk.clone()), uncached_config());
    (0..100u64).for_each(|n| fixture.put(KEYS, &n.to_be_bytes(), b"row", &body(n, 2000)));
    fixture.checkpoint();
    (0..100u64).filter(|n| n % 10 != 0).for_each(|n| fixture.remove(KEYS, &n.to_be_bytes()));
    fixture.checkpoint();
    fixture
}

fn rewrite_until_idle(fixture: &mut StoreFixture) -> Vec<RewriteStep> {
    let mut outcomes = Vec::new();
    loop {
        match fixture.store.rewrite_step(1).expect("the rewrite step succeeds") {
            RewriteStep::Idle => return outcomes,
            RewriteStep::Full => {
                fixture.checkpoint();
            }
            RewriteStep::More => {}
            end => outcomes.push(end),
        }
    }
}

#[test]
fn pin_retains_old_segments_until_dropped() {
    let disk = MemoryDisk::new();
    let mut fixture = sparse_store(&disk);
    let before = count_segments(&disk);
    let hash = fixture.store.read().hash(KEYS);
    let pin = fixture.store.pin();
    let rows = rows_of(&fixture.store, KEYS);
    assert!(rewrite_until_idle(&mut fixture).len() >= 2);
    assert_eq!(fixture.store.read().hash(KEYS), hash);
    fixture.checkpoint();
    let moved = rows_of(&fixture.store, KEYS);
    assert!(rows.iter().zip(&moved).all(|(old, new)| old.1 == new.1));
    let changed: Vec<_> =
        rows.iter().zip(&moved).filter(|(old, new)| old.2 != new.2).map(|(old, _)| old).collect();
    assert!(changed.len() >= 6, "{} records moved", changed.len());
    assert!(count_segments(&disk) >= before);
    for (key, _, at) in &changed {
        let expected = &fixture.expected[&KEYS][key].1;
        assert_eq!(&fixture.store.load(at.expect("the row has a body")).ok(), expected);
    }
    drop(pin);
    fixture.store.collect_garbage().expect("obsolete files are deleted");
    assert!(count_segments(&disk) < before, "{} of {before} segments are left", count_segments(&disk));
    for (_, _, at) in &changed {
        let result = fixture.store.load(at.expect("the row has a body"));
        assert!(matches!(result, Err(BodyError::SegmentDeleted { .. })), "{result:?}");
    }
    fixture.check();
    let (store, _) = Store::open(Arc::new(disk), uncached_config(), identity(1), 0).expect("the store opens");
    check(&store, &fixture.expected);
}

#[test]
fn a_record_with_two_owners_moves_for_both() {
    let disk = MemoryDisk::new();
    let mut fixture = StoreFixture::create(Arc::new(disk), uncached_config());
    (0..60u64).for_each(|n| fixture.put_version(&(n % 20).to_be_bytes(), &body(n, 2000)));
    fixture.checkpoint();
    // Compact all history except every tenth version. Current versions lose only one of their two owners.
    for revision in (1..=60u64).filter(|n| n % 10 != 0) {
        let key = revision.to_be_bytes();
        let mut tables = fixture.store.write();
        let at = tables.get(HISTORY, &key).and_then(|entry| entry.body).expect("the version exists");
        tables.remove(HISTORY, &key);
        fixture.expected.get_mut(&HISTORY).expect("the table exists").remove(key.as_slice());
        if revision <= 40 {
            tables.retire(at);
        }
    }
    assert!(!rewrite_until_idle(&mut fixture).is_empty());
    fixture.checkpoint();
    fixture.check();
    let key = 19u64.to_be_bytes();
    let tables = fixture.store.read();
    let current = tables.get(KEYS, &key).and_then(|entry| entry.body);
    assert_eq!(current, tables.get(HISTORY, &60u64.to_be_bytes()).and_then(|entry| entry.body));
}

#[test]
fn corrupt_record_retains_segment_until_repaired() {
    // Corrupt first the body, then the header, which stops the scan of the file.
    for offset_in_record in [60, 5] {
        let disk = MemoryDisk::new();
        let (mut fixture, peer) = (sparse_store(&disk), sparse_store(&MemoryDisk::new()));
        let key = 20u64.to_be_bytes();
        let at =
            fixture.store.read().get(KEYS, &key).and_then(|entry| entry.body).expect("the row has a body");
        let path = format!("{}/segment-{:08x}", generation_dir(0), at.segment);
        let file = disk.open(&path, OpenMode::default()).expect("the segment exists");
        let mut byte = [0];
        let offset = u64::from(at.offset) + offset_in_record;
        file.read_at(&mut byte, offset).expect("the byte can be read");
        file.write_at(&[byte[0] ^ 4], offset).expect("the byte can be written");

        let Err(BodyError::Corrupt { segment, offset, .. }) = fixture.store.load(at) else {
            panic!("a corrupt body was served")
        };
        assert_eq!((segment, offset), (at.segment, at.offset));
        let stamp = fixture.store.identify_by_header(at).and_then(|unreadable| unreadable.stamp);
        assert_eq!(stamp.is_some(), offset_in_record == 60);
        let steps = rewrite_until_idle(&mut fixture);
        let corrupt = steps.iter().find_map(|step| match step {
            RewriteStep::Corrupt { records, .. } => Some(records.clone()),
            _ => None,
        });
        let corrupt = corrupt.expect("rewriting reported the corruption");
        assert_eq!(corrupt.len(), 1);
        assert_eq!((corrupt[0].table, corrupt[0].key.as_slice(), corrupt[0].at), (KEYS, &key[..], at));
        fixture.checkpoint();
        assert!(fixture.store.load(at).is_err(), "the segment must be retained");

        let other = peer
            .store
            .fetch_record(KEYS, &30u64.to_be_bytes(), None)
            .expect("the read succeeds")
            .expect("the peer has the record");
        assert!(fixture.store.repair(KEYS, &key, at, &other).is_err(), "another key's record was accepted");
        let copy = peer
            .store
            .fetch_record(KEYS, &key, stamp)
            .expect("the read succeeds")
            .expect("the peer has the record");
        let mut wrong = copy.clone();
        match stamp {
            // An intact header identifies the correct body. Rows are not compared then, because members may
            // have compacted history differently.
            Some(_) => wrong.body = vec![1; copy.body.len()].into(),
            None => wrong.row = b"other".to_vec(),
        }
        assert!(
            fixture.store.repair(KEYS, &key, at, &wrong).is_err(),
            "another version's record was accepted"
        );
        assert!(fixture.store.repair(KEYS, &key, at, &copy).expect("the copy matches").is_some());
        fixture.check();
        assert!(
            rewrite_until_idle(&mut fixture).iter().all(|step| matches!(step, RewriteStep::Vacated { .. }))
        );
        fixture.checkpoint();
        fixture.check();
        let (store, _) =
            Store::open(Arc::new(disk), uncached_config(), identity(1), 0).expect("the store opens");
        check(&store, &fixture.expected);
    }
}

#[test]
fn pinned_readers_load_every_body_during_rewriting() {
    let disk = MemoryDisk::new();
    let fixture = sparse_store(&disk);
    let stop = AtomicBool::new(false);
    let loaded = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let _pin = fixture.store.pin();
                    for (key, _, at) in rows_of(&fixture.store, HISTORY) {
                        let found = fixture
                            .store
                            .load(at.expect("the row has a body"))
                            .expect("a pinned body can be loaded");
                        assert_eq!(found[..8], key[..], "loaded the body of another key");
                        loaded.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        let store = fixture.store.clone();
        let index = fixture.index;
        for round in 1..=60u64 {
            for n in 0..12u64 {
                let key = (n * 5 % 12).to_be_bytes();
                let mut tables = store.write();
                tables.begin_command(LogIndex(index + round));
                let old = tables.get(HISTORY, &key).and_then(|entry| entry.body);
                let owners = RecordOwners { first: (HISTORY, &key), second: None };
                let at = tables.append(owners, &[&key, &vec![n as u8; 1500]]);
                tables.put(HISTORY, &key, &round.to_be_bytes(), Some(at));
                old.into_iter().for_each(|old| tables.retire(old));
            }
            let meta = CheckpointMeta { applied_index: LogIndex(index + round), ..CheckpointMeta::default() };
            let frozen = store.write().freeze(meta).expect("no memtable is frozen");
            store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
            while matches!(
                store.rewrite_step(1).expect("the rewrite step succeeds"),
                RewriteStep::More | RewriteStep::Vacated { .. }
            ) {}
        }
        stop.store(true, Ordering::Relaxed);
    });
    assert!(loaded.into_inner() > 0);
    fixture.store.collect_garbage().expect("obsolete files are deleted");
    assert!(count_segments(&disk) < 8, "{} segments are left", count_segments(&disk));
}
