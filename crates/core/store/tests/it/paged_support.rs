//! A fixture that keeps the same rows in a paged table, an ordinary table and a plain map.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::{LogIndex, Term};
use quorate_store::{
    BodyError, CheckpointMeta, DurableCheckpoint, FoldStep, MergeStep, MissingLeaf, RecordOwners,
    RewriteStep, Store, StoreConfig, StoreError, TableId, Tables, Unpaced,
};

use crate::support::{ExpectedRows, identity};

pub const EVENTS: TableId = TableId(0x30);

/// Returns a configuration with a small leaf cache, no allowance for pending rows and small segments.
pub fn config() -> StoreConfig {
    StoreConfig {
        memtable_bytes_max: 256 * 1024,
        segment_bytes_max: 64 * 1024,
        body_cache_bytes: 16 * 1024,
        small_segments_max: 3,
        merge_width: 3,
        paged: vec![EVENTS],
        leaf_cache_bytes: 20 * 1024,
        pending_bytes_max: 0,
        ..StoreConfig::default()
    }
}

/// A store with a paged table, and the rows that it is expected to hold.
pub struct PagedFixture {
    pub store: Store,
    /// A store that holds the same rows in an unpaged table.
    pub unpaged: Store,
    pub index: u64,
    pub expected: ExpectedRows,
}

/// Runs `query` as a command would: loads each missing leaf and retries.
pub fn query_with_loading<T>(
    store: &Store,
    mut query: impl FnMut(&mut Tables) -> Result<T, MissingLeaf>,
) -> T {
    for _ in 0..100 {
        let result = query(&mut store.write());
        match result {
            Ok(value) => return value,
            Err(MissingLeaf(at)) => drop(store.load(at).expect("the leaf loads")),
        }
    }
    panic!("the query still reports missing leaves after 100 attempts");
}

impl PagedFixture {
    pub fn create(disk: Arc<dyn Disk>, config: StoreConfig) -> Self {
        let store = Store::create(disk, config, identity(1), 0).expect("the store is created");
        Self { store, unpaged: Store::in_memory(), index: 0, expected: ExpectedRows::new() }
    }

    pub fn put(&mut self, key: &[u8], row: &[u8], body: Option<&[u8]>) {
        self.index += 1;
        for store in [&self.store, &self.unpaged] {
            store.write().begin_command(LogIndex(self.index));
            query_with_loading(store, |tables| {
                let old = tables.get_row(EVENTS, key)?.and_then(|old| old.body);
                let owners = RecordOwners { first: (EVENTS, key), second: None };
                let at = body.map(|body| tables.append(owners, &[body]));
                tables.put(EVENTS, key, row, at);
                old.into_iter().for_each(|old| tables.retire(old));
                Ok(())
            });
        }
        self.expected.insert(key.to_vec(), (row.to_vec(), body.map(Bytes::copy_from_slice)));
    }

    pub fn remove(&mut self, key: &[u8]) {
        self.index += 1;
        let expected = self.expected.remove(key).is_some();
        for store in [&self.store, &self.unpaged] {
            store.write().begin_command(LogIndex(self.index));
            let removed = query_with_loading(store, |tables| {
                let old = tables.get_row(EVENTS, key)?.and_then(|old| old.body);
                let removed = tables.remove(EVENTS, key);
                old.into_iter().for_each(|old| tables.retire(old));
                Ok(removed)
            });
            assert_eq!(removed, expected);
        }
    }

    pub fn try_checkpoint(&mut self) -> Result<DurableCheckpoint, StoreError> {
        let meta = CheckpointMeta {
            applied_index: LogIndex(self.index),
            applied_term: Term(3),
            metadata: Bytes::new(),
        };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen");
        self.store.checkpoint(&frozen, &mut Unpaced)
    }

    pub fn checkpoint(&mut self) {
        self.try_checkpoint().expect("the checkpoint succeeds");
    }

    /// Folds until nothing is pending, taking checkpoints as needed.
    pub fn fold(&mut self) {
        loop {
            match self.store.fold_step().expect("the fold step succeeds") {
                FoldStep::Idle => return,
                FoldStep::Full => self.checkpoint(),
                FoldStep::More => {}
                FoldStep::Corrupt(record) => panic!("unexpected corruption: {record:?}"),
            }
        }
    }

    /// Runs all of a member's background work to completion.
    pub fn run_background_work(&mut self) {
        self.fold();
        while self.store.merge_step(1000, &mut Unpaced).expect("the merge step succeeds") != MergeStep::Idle {
        }
        loop {
            match self.store.rewrite_step(100_000).expect("the rewrite step succeeds") {
                RewriteStep::Idle => return,
                RewriteStep::Full => self.checkpoint(),
                RewriteStep::More | RewriteStep::Vacated { .. } => {}
                RewriteStep::Corrupt { records, .. } => panic!("unexpected corruption: {records:?}"),
            }
        }
    }

    pub fn check(&self) {
        assert_eq!(self.store.read().hash(EVENTS), self.unpaged.read().hash(EVENTS));
        check(&self.store, &self.expected);
    }
}

/// Asserts that the paged table matches `expected` in rows, bodies, counts and positions, in both scan
/// directions.
pub fn check(store: &Store, expected: &ExpectedRows) {
    let tables = store.read();
    assert_eq!(tables.len(EVENTS), expected.len() as u64);
    assert_eq!(tables.hash(EVENTS), tables.rehash(EVENTS));
    tables.check_superseded(EVENTS);
    drop(tables);
    let found = store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows can be read");
    assert_eq!(found.len(), expected.len());
    for ((key, found), (expected_key, (row, body))) in found.iter().zip(expected) {
        assert_eq!((key, &found.row[..]), (expected_key, &row[..]));
        assert_eq!(&found.body.map(|at| store.load(at).expect("the body loads")), body, "body of {key:?}");
    }
    let reversed = store.rows(EVENTS, (b"", None), true, usize::MAX).expect("all rows can be read");
    assert!(reversed.iter().rev().eq(&found));
    let keys: Vec<&Vec<u8>> = expected.keys().collect();
    for (position, key) in keys.iter().enumerate().step_by(keys.len() / 23 + 1) {
        let (nth, row) =
            store.nth(EVENTS, position as u64).expect("the read succeeds").expect("the position is in range");
        assert_eq!((&nth, &row), (*key, &found[position].1));
        assert_eq!(store.get_row(EVENTS, key).expect("the read succeeds"), Some(row));
        check_range(store, expected, key, None);
        check_range(
            store,
            expected,
            &[&key[..], b"\0"].concat(),
            Some(keys[(position * 7 + 3) % keys.len()]),
        );
    }
    assert_eq!(store.nth(EVENTS, keys.len() as u64).expect("the read succeeds"), None);
}

fn check_range(store: &Store, expected: &ExpectedRows, from: &[u8], to: Option<&[u8]>) {
    let is_inside = |key: &&Vec<u8>| ***key >= *from && to.is_none_or(|to| ***key < *to);
    let inside: Vec<&Vec<u8>> = expected.keys().filter(is_inside).collect();
    assert_eq!(store.count_rows(EVENTS, from, to).expect("the count succeeds"), inside.len() as u64);
    let keys = |reverse| {
        let rows = store.rows(EVENTS, (from, to), reverse, 5).expect("the rows can be read");
        rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    assert!(keys(false).iter().eq(inside.iter().copied().take(5)));
    assert!(keys(true).iter().eq(inside.iter().rev().copied().take(5)));
}

/// Repairs an unreadable record from `peer`, as a member would. Returns false if the peer has no usable copy.
pub fn repair_from_peer(store: &Store, peer: &Store, error_at: quorate_store::BodyLocation) -> bool {
    let unreadable = store.identify_by_header(error_at);
    let unreadable = unreadable.unwrap_or_else(|| store.identify_by_rows(&[error_at]).remove(0));
    let stamp = unreadable.stamp.filter(|stamp| stamp.index > LogIndex::ZERO);
    unreadable.owners.iter().any(|(table, key)| {
        let Ok(Some(copy)) = peer.fetch_record(*table, key, stamp) else { return false };
        matches!(store.repair(*table, key, error_at, &copy), Ok(Some(_)))
    })
}

/// Returns the location and error of the leaf for `key`, if it is uncached and unreadable.
pub fn unreadable_leaf(store: &Store, key: &[u8]) -> Option<(quorate_store::BodyLocation, BodyError)> {
    let Err(MissingLeaf(at)) = store.read().get_row(EVENTS, key) else { return None };
    store.load(at).err().map(|error| (at, error))
}

/// Returns all rows by key, as a single command would read them.
pub fn walk_all_rows(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    query_with_loading(store, |tables| {
        let mut rows = BTreeMap::new();
        tables.walk(EVENTS, (b"", None), false, &mut |key, entry| {
            rows.insert(key.to_vec(), entry.row.to_vec());
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    })
}
