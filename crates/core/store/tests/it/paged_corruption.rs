//! Tests with corrupt leaves, which are reported, never served, and repaired from a peer with a different
//! leaf layout.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_store::{BodyError, FoldStep, RewriteStep, Store, StoreConfig, generation_dir};

use crate::paged_support::{EVENTS, PagedFixture, check, config, repair_from_peer, unreadable_leaf};
use crate::support::{body, identity};

fn uncached_config() -> StoreConfig {
    StoreConfig { body_cache_bytes: 0, leaf_cache_bytes: 0, ..config() }
}

/// Builds two members with the same rows in different leaves. Also returns the first member's disk.
fn members(with_bodies: bool) -> (MemoryDisk, PagedFixture, PagedFixture) {
    let disk = MemoryDisk::new();
    let mut local = PagedFixture::create(Arc::new(disk.clone()), uncached_config());
    let mut peer = PagedFixture::create(Arc::new(MemoryDisk::new()), uncached_config());
    for events in [&mut local, &mut peer] {
        for n in 0..600u64 {
            let value = (with_bodies && n % 2 == 0).then(|| body(n, 50));
            events.put(&n.to_be_bytes(), &body(n, 100), value.as_deref());
        }
    }
    local.fold();
    for n in (0..600u64).step_by(5) {
        local.put(&n.to_be_bytes(), b"changed", None);
        peer.put(&n.to_be_bytes(), b"changed", None);
        local.remove(&(n + 1).to_be_bytes());
        peer.remove(&(n + 1).to_be_bytes());
        if n == 300 {
            peer.fold();
        }
    }
    local.checkpoint();
    peer.checkpoint();
    (disk, local, peer)
}

fn flip(disk: &MemoryDisk, segment: u32, offset: u64) {
    let file = disk
        .open(&format!("{}/segment-{segment:08x}", generation_dir(0)), OpenMode::default())
        .expect("the segment exists");
    let mut byte = [0];
    file.read_at(&mut byte, offset).expect("the byte can be read");
    file.write_at(&[byte[0] ^ 4], offset).expect("the byte can be written");
}

#[test]
fn corrupt_leaf_is_not_served_and_is_repaired_from_peer() {
    // The first round corrupts the leaf. The second corrupts its record header, so that only the directory
    // identifies it.
    for offset_in_record in [300, 2] {
        let (disk, local, peer) = members(true);
        let mut leaves = 0;
        for n in (2..600u64).step_by(100) {
            let key = n.to_be_bytes();
            let Err(quorate_store::MissingLeaf(at)) = local.store.read().get_row(EVENTS, &key) else {
                continue;
            };
            flip(&disk, at.segment, u64::from(at.offset) + offset_in_record);
            let (failed, error) = unreadable_leaf(&local.store, &key).expect("the leaf is unreadable");
            assert!(matches!(error, BodyError::Corrupt { .. }), "{error}");
            assert!(matches!(local.store.get_row(EVENTS, &key), Err(BodyError::Corrupt { .. })));
            assert!(repair_from_peer(&local.store, &peer.store, failed), "the peer has the same rows");
            let row = local.store.get_row(EVENTS, &key).expect("the read succeeds").expect("the row exists");
            assert_eq!(row.row, local.expected[&key[..]].0);
            leaves += 1;
        }
        assert_eq!(leaves, 6);
        assert_eq!(local.store.read().hash(EVENTS), local.unpaged.read().hash(EVENTS));
        // Bodies whose locations were lost with those leaves are fetched from the peer when they are read.
        let rows = local.store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows can be read");
        let mut lost = 0;
        for at in rows.iter().filter_map(|(_, row)| row.body) {
            if let Err(error) = local.store.load(at) {
                assert!(matches!(error, BodyError::Corrupt { .. }), "{error}");
                assert!(repair_from_peer(&local.store, &peer.store, at), "the peer has the body");
                lost += 1;
            }
        }
        assert!(lost > 0);
        local.check();
    }
}

#[test]
fn peer_that_is_ahead_cannot_repair_leaf() {
    let (disk, local, mut peer) = members(false);
    let key = 2u64.to_be_bytes();
    let Err(quorate_store::MissingLeaf(at)) = local.store.read().get_row(EVENTS, &key) else {
        panic!("the row must be in an uncached leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    peer.put(&4u64.to_be_bytes(), b"a newer row", None);
    assert!(!repair_from_peer(&local.store, &peer.store, at));
    assert!(matches!(local.store.get_row(EVENTS, &key), Err(BodyError::Corrupt { .. })));
    peer.put(&4u64.to_be_bytes(), &local.expected[&4u64.to_be_bytes()[..]].0.clone(), None);
    assert!(repair_from_peer(&local.store, &peer.store, at));
    local.check();
}

#[test]
fn folding_and_rewriting_wait_for_repair_of_corrupt_leaf() {
    let (disk, mut local, peer) = members(true);
    let key = 302u64.to_be_bytes();
    let Err(quorate_store::MissingLeaf(at)) = local.store.read().get_row(EVENTS, &key) else {
        panic!("the row must be in an uncached leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    let mut corrupt = None;
    for _ in 0..200 {
        match local.store.fold_step().expect("the fold step succeeds") {
            FoldStep::Corrupt(record) => corrupt = Some(record),
            FoldStep::Full => local.checkpoint(),
            FoldStep::Idle | FoldStep::More => {}
        }
    }
    assert_eq!(corrupt.expect("folding reported the corrupt leaf").at, at);
    // Segments with bodies that the corrupt leaf may refer to are retained.
    let names: Vec<String> = local.store.export().files().into_iter().map(|file| file.name).collect();
    names.iter().filter(|name| name.starts_with("segment-")).for_each(|name| {
        local.store.mark_for_rewrite(name);
    });
    let mut retained = 0;
    for _ in 0..500 {
        match local.store.rewrite_step(1 << 20).expect("the rewrite step succeeds") {
            RewriteStep::Corrupt { records, .. } => {
                assert!(records.iter().any(|record| record.at == at), "{records:?}");
                retained += 1;
            }
            RewriteStep::Full => local.checkpoint(),
            RewriteStep::Idle => break,
            RewriteStep::More | RewriteStep::Vacated { .. } => {}
        }
    }
    assert!(retained > 0);
    local.checkpoint();
    assert!(repair_from_peer(&local.store, &peer.store, at));
    local.store.mark_resolved(at);
    let rows = local.store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows can be read");
    for at in rows.iter().filter_map(|(_, row)| row.body) {
        assert!(local.store.load(at).is_ok() || repair_from_peer(&local.store, &peer.store, at));
    }
    local.check();
    local.fold();
    local.checkpoint();
    let (store, _) = Store::open(Arc::new(disk), uncached_config(), identity(1), 0).expect("the store opens");
    check(&store, &local.expected);
}

#[test]
fn scrub_detects_corrupt_leaf() {
    let (disk, local, _) = members(false);
    let key = 2u64.to_be_bytes();
    let Err(quorate_store::MissingLeaf(at)) = local.store.read().get_row(EVENTS, &key) else {
        panic!("the row must be in an uncached leaf")
    };
    flip(&disk, at.segment, u64::from(at.offset) + 300);
    let export = local.store.export();
    let corrupt = export.files().iter().filter(|file| export.verify(&file.name).is_err()).count();
    assert_eq!(corrupt, 1);
    assert!(
        local.store.verify_bodies(EVENTS, b"", 10_000).is_err(),
        "the rows of a corrupt leaf cannot be verified"
    );
}
