//! A test with far more body data than the memory budget.

use std::sync::Arc;

use quorate_disk::RealDisk;
use quorate_ids::LogIndex;
use quorate_store::{CheckpointMeta, RecordOwners, Store, StoreConfig, Unpaced};

use crate::support::{KEYS, identity};

const BODY_BYTES: usize = 64 * 1024;
const BODIES: u64 = 200 * 1024 * 1024 / BODY_BYTES as u64;

fn body(n: u64, pattern: &[u8]) -> [Vec<u8>; 2] {
    [n.to_le_bytes().to_vec(), pattern[n as usize % 100..][..BODY_BYTES].to_vec()]
}

#[test]
fn store_holds_200_mib_of_bodies_with_small_memtable_and_cache() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let config =
        StoreConfig { memtable_bytes_max: 16 << 20, body_cache_bytes: 16 << 20, ..StoreConfig::default() };
    let disk = Arc::new(RealDisk::new(dir.path()).expect("the directory is usable"));
    let store = Store::create(disk.clone(), config.clone(), identity(1), 0).expect("the store is created");
    let pattern: Vec<u8> = (0..BODY_BYTES + 100).map(|n| (n * 7 + n / 251) as u8).collect();
    for n in 0..BODIES {
        let key = n.to_be_bytes();
        let [first, second] = body(n, &pattern);
        {
            let mut tables = store.write();
            tables.begin_command(LogIndex(n + 1));
            let at = tables.append(RecordOwners { first: (KEYS, &key), second: None }, &[&first, &second]);
            tables.put(KEYS, &key, b"row", Some(at));
        }
        assert!(store.memtable_bytes() <= config.memtable_bytes_max + BODY_BYTES as u64 + 100);
        if store.read().needs_freeze() {
            let meta = CheckpointMeta { applied_index: LogIndex(n + 1), ..CheckpointMeta::default() };
            let frozen = store.write().freeze(meta).expect("no memtable is frozen");
            store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
        }
    }
    let check = |store: &Store, n: u64| {
        let at = store
            .read()
            .get(KEYS, &n.to_be_bytes())
            .and_then(|entry| entry.body)
            .expect("the row has a body");
        assert_eq!(store.load(at).expect("the body loads"), body(n, &pattern).concat(), "body {n}");
    };
    (0..BODIES).step_by(13).for_each(|n| check(&store, n));
    let meta = CheckpointMeta { applied_index: LogIndex(BODIES), ..CheckpointMeta::default() };
    let frozen = store.write().freeze(meta).expect("no memtable is frozen");
    store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    drop(store);
    let (store, opened) = Store::open(disk, config, identity(1), 0).expect("the store opens");
    assert_eq!(opened.meta.applied_index, LogIndex(BODIES));
    (0..BODIES).step_by(17).for_each(|n| check(&store, n));
}
