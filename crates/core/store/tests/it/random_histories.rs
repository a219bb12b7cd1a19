//! Compares random histories with a plain map, interleaved with checkpoints, merges, rewrites and reopening.

use std::sync::Arc;

use proptest::prelude::*;
use quorate_disk::MemoryDisk;
use quorate_store::{RewriteStep, Store, StoreConfig, TableId, Unpaced};

use crate::support::{StoreFixture, body, check, identity};

/// An operation that is applied to both the store and the expected rows.
#[derive(Clone, Debug)]
enum Operation {
    Put { table: u8, key: u8, len: usize, seed: u64 },
    PutRow { table: u8, key: u8, row: Vec<u8> },
    PutVersion { key: u8, len: usize },
    Remove { table: u8, key: u8 },
    Checkpoint,
    Merge,
    Rewrite,
    Open,
}

fn step() -> impl Strategy<Value = Operation> {
    prop_oneof![
        8 => (0..3u8, any::<u8>(), 0..2000usize, any::<u64>())
            .prop_map(|(table, key, len, seed)| Operation::Put { table, key: key % 40, len, seed }),
        2 => (0..3u8, any::<u8>(), proptest::collection::vec(any::<u8>(), 0..1024))
            .prop_map(|(table, key, row)| Operation::PutRow { table, key: key % 40, row }),
        2 => (any::<u8>(), 0..3000usize).prop_map(|(key, len)| Operation::PutVersion { key, len }),
        4 => (0..3u8, any::<u8>()).prop_map(|(table, key)| Operation::Remove { table, key: key % 40 }),
        2 => Just(Operation::Checkpoint),
        1 => Just(Operation::Merge),
        2 => Just(Operation::Rewrite),
        1 => Just(Operation::Open),
    ]
}

fn config() -> StoreConfig {
    StoreConfig {
        memtable_bytes_max: 64 * 1024,
        segment_bytes_max: 12 * 1024,
        body_cache_bytes: 8 * 1024,
        small_segments_max: 3,
        merge_width: 3,
        runs_max: 5,
        ..StoreConfig::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn store_matches_map(steps in proptest::collection::vec(step(), 1..120)) {
        let disk = Arc::new(MemoryDisk::new());
        let mut fixture = StoreFixture::create(disk.clone(), config());
        for step in steps {
            match step {
                Operation::Put { table, key, len, seed } => fixture.put(TableId(table), &[key], b"r", &body(seed, len)),
                Operation::PutRow { table, key, row } => fixture.put_row(TableId(table), &[key], &row),
                Operation::PutVersion { key, len } => fixture.put_version(&[key], &body(key.into(), len)),
                Operation::Remove { table, key } => fixture.remove(TableId(table), &[key]),
                Operation::Checkpoint => { fixture.checkpoint(); }
                Operation::Merge => { fixture.store.merge_step(50, &mut Unpaced).expect("the merge step succeeds"); }
                Operation::Rewrite => {
                    let step = fixture.store.rewrite_step(5000).expect("the rewrite step succeeds");
                    let is_corrupt = matches!(step, RewriteStep::Corrupt { .. });
                    prop_assert!(!is_corrupt, "unexpected corruption: {:?}", step);
                }
                Operation::Open => {
                    fixture.checkpoint();
                    let (store, opened) = Store::open(disk.clone(), config(), identity(1), 0).expect("the store opens");
                    prop_assert_eq!(opened.meta, fixture.meta());
                    fixture.store = store;
                }
            }
        }
        fixture.check();
        fixture.checkpoint();
        fixture.check();
        let (store, _) = Store::open(disk, config(), identity(1), 0).expect("the store opens");
        check(&store, &fixture.expected);
    }
}
