//! Damaged leaves: named, never served, and mended from a peer whose leaves are others.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_store::{BodyError, FoldStep, RewriteStep, Store, StoreConfig, generation_folder};

use crate::paged_support::{EVENTS, Events, check, cold_leaf, config, mend};
use crate::support::{body, identity};

fn cold() -> StoreConfig {
    StoreConfig { body_cache_bytes: 0, leaf_cache_bytes: 0, ..config() }
}

/// Two members with the same rows in different leaves; the first one's disk.
fn members(with_bodies: bool) -> (MemoryDisk, Events, Events) {
    let disk = MemoryDisk::new();
    let mut ours = Events::create(Arc::new(disk.clone()), cold());
    let mut peers = Events::create(Arc::new(MemoryDisk::new()), cold());
    for events in [&mut ours, &mut peers] {
        for n in 0..600u64 {
            let value = (with_bodies && n % 2 == 0).then(|| body(n, 50));
            events.put(&n.to_be_bytes(), &body(n, 100), value.as_deref());
        }
    }
    ours.fold();
    for n in (0..600u64).step_by(5) {
        ours.put(&n.to_be_bytes(), b"changed", None);
        peers.put(&n.to_be_bytes(), b"changed", None);
        ours.remove(&(n + 1).to_be_bytes());
        peers.remove(&(n + 1).to_be_bytes());
        if n == 300 {
            peers.fold();
        }
    }
    ours.checkpoint();
    peers.checkpoint();
    (disk, ours, peers)
}

fn flip(disk: &MemoryDisk, segment: u32, offset: u64) {
    let file = disk
        .open(&format!("{}/segment-{segment:08x}", generation_folder(0)), OpenMode::default())
        .expect("a segment");
    let mut byte = [0];
    file.read_at(&mut byte, offset).expect("a byte");
    file.write_at(&[byte[0] ^ 4], offset).expect("a byte");
}

#[test]
fn a_damaged_leaf_is_not_served_and_comes_back_from_a_peer_with_other_leaves() {
    // The leaf itself (first round), and the head of its record, so that only the directory knows whose it was.
    for offset_in_record in [300, 2] {
        let (disk, ours, peers) = members(true);
        let mut leaves = 0;
        for n in (2..600u64).step_by(100) {
            let key = n.to_be_bytes();
            let Err(quorate_store::Cold(at)) = ours.store.read().look(EVENTS, &key) else {
                continue;
            };
            flip(&disk, at.segment, u64::from(at.offset) + offset_in_record);
            let (failed, error) = cold_leaf(&ours.store, &key).expect("it can't be read");
            assert!(matches!(error, BodyError::Corrupt { .. }), "{error}");
            assert!(matches!(ours.store.look(EVENTS, &key), Err(BodyError::Corrupt { .. })));
            assert!(mend(&ours.store, &peers.store, failed), "the peer has the same rows");
            let row = ours.store.look(EVENTS, &key).expect("a row").expect("a row");
            assert_eq!(row.row, ours.expected[&key[..]].0);
            leaves += 1;
        }
        assert_eq!(leaves, 6);
        assert_eq!(ours.store.read().hash(EVENTS), ours.twin.read().hash(EVENTS));
        // Bodies whose places were in those leaves alone come from the peer as they are read.
        let rows = ours.store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows");
        let mut lost = 0;
        for at in rows.iter().filter_map(|(_, row)| row.body) {
            if let Err(error) = ours.store.load(at) {
                assert!(matches!(error, BodyError::Corrupt { .. }), "{error}");
                assert!(mend(&ours.store, &peers.store, at), "the peer has the body");
                lost += 1;
            }
        }
        assert!(lost > 0);
        ours.check();
    }
}

#[test]
fn a_peer_that_is_ahead_in_the_range_of_a_leaf_does_not_mend_it() {
    let (disk, ours, mut peers) = members(false);
    let key = 2u64.to_be_bytes();
    let Err(quorate_store::Cold(at)) = ours.store.read().look(EVENTS, &key) else {
        panic!("it is in a leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    peers.put(&4u64.to_be_bytes(), b"a newer row", None);
    assert!(!mend(&ours.store, &peers.store, at));
    assert!(matches!(ours.store.look(EVENTS, &key), Err(BodyError::Corrupt { .. })));
    peers.put(&4u64.to_be_bytes(), &ours.expected[&4u64.to_be_bytes()[..]].0.clone(), None);
    assert!(mend(&ours.store, &peers.store, at));
    ours.check();
}

#[test]
fn folding_and_rewriting_leave_alone_what_hangs_on_a_damaged_leaf_until_it_is_mended() {
    let (disk, mut ours, peers) = members(true);
    let key = 302u64.to_be_bytes();
    let Err(quorate_store::Cold(at)) = ours.store.read().look(EVENTS, &key) else {
        panic!("it is in a leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    let mut damaged = None;
    for _ in 0..200 {
        match ours.store.fold_step().expect("a step") {
            FoldStep::Damaged(record) => damaged = Some(record),
            FoldStep::Full => ours.checkpoint(),
            FoldStep::Idle | FoldStep::More => {}
        }
    }
    assert_eq!(damaged.expect("folding came across it").at, at);
    // Segments with bodies that a damaged leaf may need are kept.
    let names: Vec<String> = ours.store.export().files().into_iter().map(|file| file.name).collect();
    names.iter().filter(|name| name.starts_with("segment-")).for_each(|name| {
        ours.store.condemn(name);
    });
    let mut kept = 0;
    for _ in 0..500 {
        match ours.store.rewrite_step(1 << 20).expect("a step") {
            RewriteStep::Damaged { records, .. } => {
                assert!(records.iter().any(|record| record.at == at), "{records:?}");
                kept += 1;
            }
            RewriteStep::Full => ours.checkpoint(),
            RewriteStep::Idle => break,
            RewriteStep::More | RewriteStep::Vacated { .. } => {}
        }
    }
    assert!(kept > 0);
    ours.checkpoint();
    assert!(mend(&ours.store, &peers.store, at));
    ours.store.settled(at);
    let rows = ours.store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows");
    for at in rows.iter().filter_map(|(_, row)| row.body) {
        assert!(ours.store.load(at).is_ok() || mend(&ours.store, &peers.store, at));
    }
    ours.check();
    ours.fold();
    ours.checkpoint();
    let (store, _) = Store::open(Arc::new(disk), cold(), identity(1), 0).expect("an open");
    check(&store, &ours.expected);
}

#[test]
fn a_damaged_leaf_is_found_by_a_check_of_all_that_is_stored() {
    let (disk, ours, _) = members(false);
    let key = 2u64.to_be_bytes();
    let Err(quorate_store::Cold(at)) = ours.store.read().look(EVENTS, &key) else {
        panic!("it is in a leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    let export = ours.store.export();
    let damaged = export.files().iter().filter(|file| export.verify(&file.name).is_err()).count();
    assert_eq!(damaged, 1);
    assert!(ours.store.verify(EVENTS, b"", 10_000).is_err(), "its rows can't be checked");
}
