//! Tests that an erasure leaves no removed key, row or body in any file.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_store::{ErasureStep, MergeStep, RewriteStep, Unpaced, generation_dir};

use crate::paged_support::{PagedFixture, config};
use crate::support::body;

const SECRETS: [&[u8]; 3] = [b"SECRET-KEY", b"SECRET-ROW", b"SECRET-BODY"];

fn disk_holds(disk: &MemoryDisk, secret: &[u8]) -> bool {
    disk.list(&generation_dir(0)).expect("the directory can be listed").iter().any(|info| {
        let file = disk.open(&info.path, OpenMode::default()).expect("the file opens");
        let mut bytes = vec![0; file.len().expect("the file has a length") as usize];
        file.read_at(&mut bytes, 0).expect("the file is readable");
        bytes.windows(secret.len()).any(|window| window == secret)
    })
}

/// Builds a store whose leaves and segments are almost entirely live, and from which the secrets were removed.
fn store_with_removed_secrets(disk: &MemoryDisk) -> PagedFixture {
    let mut fixture = PagedFixture::create(Arc::new(disk.clone()), config());
    let secret_key = [&100u64.to_be_bytes()[..], SECRETS[0]].concat();
    for n in 0..600u64 {
        let (row, body) =
            if n == 300 { (SECRETS[1], SECRETS[2].to_vec()) } else { (&b"row"[..], body(n, 300)) };
        fixture.put(&n.to_be_bytes(), row, Some(&body));
    }
    fixture.put(&secret_key, b"row", None);
    fixture.checkpoint();
    fixture.run_background_work();
    fixture.remove(&secret_key);
    fixture.put(&300u64.to_be_bytes(), b"new", None);
    fixture.checkpoint();
    assert!(SECRETS.iter().all(|secret| disk_holds(disk, secret)));
    fixture
}

/// Runs the erasure and the work that it relies on, but no ordinary fold, until nothing is left to do.
fn erase_until_idle(fixture: &mut PagedFixture) {
    loop {
        let store = &fixture.store;
        let is_idle = (store.erasure_step().expect("the step succeeds") == ErasureStep::Idle)
            & (store.rewrite_step(10_000).expect("the step succeeds") == RewriteStep::Idle)
            & (store.merge_step(100, &mut Unpaced).expect("the step succeeds") == MergeStep::Idle);
        if store.needs_checkpoint() {
            fixture.checkpoint();
        } else if is_idle {
            return;
        }
    }
}

#[test]
fn removed_keys_rows_and_bodies_are_erased() {
    let disk = MemoryDisk::new();
    let mut fixture = store_with_removed_secrets(&disk);
    fixture.store.begin_erasure(1);
    erase_until_idle(&mut fixture);
    assert_eq!(fixture.store.last_erasure(), 1);
    assert_eq!(SECRETS.map(|secret| disk_holds(&disk, secret)), [false; 3]);
    fixture.check();

    let segments = || {
        let files = disk.list(&generation_dir(0)).expect("the directory can be listed");
        files
            .into_iter()
            .map(|info| info.path)
            .filter(|path| path.contains("segment-"))
            .collect::<BTreeSet<_>>()
    };
    let clean = segments();
    fixture.store.begin_erasure(2);
    erase_until_idle(&mut fixture);
    assert_eq!(fixture.store.last_erasure(), 2);
    assert!(clean.intersection(&segments()).count() > clean.len() / 2, "clean segments are not copied");
}

#[test]
fn erasure_waits_for_a_reader_of_the_old_files() {
    let disk = MemoryDisk::new();
    let mut fixture = store_with_removed_secrets(&disk);
    let reader = fixture.store.pin();
    fixture.store.begin_erasure(1);
    erase_until_idle(&mut fixture);
    assert!(fixture.store.is_erasing() && disk_holds(&disk, SECRETS[2]));
    drop(reader);
    erase_until_idle(&mut fixture);
    assert!(!fixture.store.is_erasing() && !disk_holds(&disk, SECRETS[2]));
}

#[test]
fn erasure_that_is_requested_during_another_follows_it() {
    let disk = MemoryDisk::new();
    let mut fixture = store_with_removed_secrets(&disk);
    let reader = fixture.store.pin();
    fixture.store.begin_erasure(1);
    erase_until_idle(&mut fixture);
    fixture.store.begin_erasure(2);
    drop(reader);
    fixture.store.erasure_step().expect("the step succeeds");
    assert_eq!(fixture.store.last_erasure(), 1, "the first erasure was not restarted");
    erase_until_idle(&mut fixture);
    assert_eq!(fixture.store.last_erasure(), 2);
}
