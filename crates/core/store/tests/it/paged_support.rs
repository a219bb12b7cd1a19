//! A paged table under test, beside the same rows in an ordinary one and in a plain map.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::{LogIndex, Term};
use quorate_store::{
    BodyError, CheckpointMeta, Cold, Durable, FoldStep, MergeStep, Owners, RewriteStep, Store, StoreConfig,
    StoreError, TableId, Tables, Unpaced,
};

use crate::support::{Rows, identity};

pub const EVENTS: TableId = TableId(0x30);

/// Small bounds: few leaves are in memory, little may be pending, segments are full soon.
pub fn config() -> StoreConfig {
    StoreConfig {
        front_bytes_max: 256 * 1024,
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

pub struct Events {
    pub store: Store,
    /// The same rows in a table whose index is in memory.
    pub twin: Store,
    pub index: u64,
    pub expected: Rows,
}

/// Runs a question as a command does: what it needs is loaded, then it is asked again.
pub fn asked<T>(store: &Store, mut question: impl FnMut(&mut Tables) -> Result<T, Cold>) -> T {
    for _ in 0..100 {
        let asked = question(&mut store.write());
        match asked {
            Ok(answer) => return answer,
            Err(Cold(at)) => drop(store.load(at).expect("a leaf")),
        }
    }
    panic!("a command never has what it needs");
}

impl Events {
    pub fn create(disk: Arc<dyn Disk>, config: StoreConfig) -> Self {
        let store = Store::create(disk, config, identity(1), 0).expect("a new store");
        Self { store, twin: Store::in_memory(), index: 0, expected: Rows::new() }
    }

    pub fn put(&mut self, key: &[u8], row: &[u8], body: Option<&[u8]>) {
        self.index += 1;
        for store in [&self.store, &self.twin] {
            store.write().begin(LogIndex(self.index));
            asked(store, |tables| {
                let old = tables.look(EVENTS, key)?.and_then(|old| old.body);
                let owners = Owners { first: (EVENTS, key), second: None };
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
        for store in [&self.store, &self.twin] {
            store.write().begin(LogIndex(self.index));
            let removed = asked(store, |tables| {
                let old = tables.look(EVENTS, key)?.and_then(|old| old.body);
                let removed = tables.remove(EVENTS, key);
                old.into_iter().for_each(|old| tables.retire(old));
                Ok(removed)
            });
            assert_eq!(removed, expected);
        }
    }

    pub fn try_checkpoint(&mut self) -> Result<Durable, StoreError> {
        let meta = CheckpointMeta {
            applied_index: LogIndex(self.index),
            applied_term: Term(3),
            metadata: Bytes::new(),
        };
        let frozen = self.store.write().freeze(meta).expect("no front is frozen yet");
        self.store.checkpoint(&frozen, &mut Unpaced)
    }

    pub fn checkpoint(&mut self) {
        self.try_checkpoint().expect("a checkpoint");
    }

    /// Folds until nothing is left to fold, with checkpoints where they are needed.
    pub fn fold(&mut self) {
        loop {
            match self.store.fold_step().expect("a step") {
                FoldStep::Idle => return,
                FoldStep::Full => self.checkpoint(),
                FoldStep::More => {}
                FoldStep::Damaged(record) => panic!("nothing is damaged: {record:?}"),
            }
        }
    }

    /// All that a member does in the background, to its end.
    pub fn background(&mut self) {
        self.fold();
        while self.store.merge_step(1000, &mut Unpaced).expect("a step") != MergeStep::Idle {}
        loop {
            match self.store.rewrite_step(100_000).expect("a step") {
                RewriteStep::Idle => return,
                RewriteStep::Full => self.checkpoint(),
                RewriteStep::More | RewriteStep::Vacated { .. } => {}
                RewriteStep::Damaged { records, .. } => panic!("nothing is damaged: {records:?}"),
            }
        }
    }

    pub fn check(&self) {
        assert_eq!(self.store.read().hash(EVENTS), self.twin.read().hash(EVENTS));
        check(&self.store, &self.expected);
    }
}

/// A paged table holds what a map holds: by rows, bodies, counts, places, in both directions.
pub fn check(store: &Store, expected: &Rows) {
    let tables = store.read();
    assert_eq!(tables.len(EVENTS), expected.len() as u64);
    assert_eq!(tables.hash(EVENTS), tables.rehash(EVENTS));
    tables.check_superseded(EVENTS);
    drop(tables);
    let found = store.rows(EVENTS, (b"", None), false, usize::MAX).expect("all rows");
    assert_eq!(found.len(), expected.len());
    for ((key, found), (expected_key, (row, body))) in found.iter().zip(expected) {
        assert_eq!((key, &found.row[..]), (expected_key, &row[..]));
        assert_eq!(&found.body.map(|at| store.load(at).expect("a body")), body, "body of {key:?}");
    }
    let reversed = store.rows(EVENTS, (b"", None), true, usize::MAX).expect("all rows");
    assert!(reversed.iter().rev().eq(&found));
    let keys: Vec<&Vec<u8>> = expected.keys().collect();
    for (place, key) in keys.iter().enumerate().step_by(keys.len() / 23 + 1) {
        let (nth, row) = store.nth(EVENTS, place as u64).expect("a row").expect("as many rows");
        assert_eq!((&nth, &row), (*key, &found[place].1));
        assert_eq!(store.look(EVENTS, key).expect("a row"), Some(row));
        check_range(store, expected, key, None);
        check_range(store, expected, &[&key[..], b"\0"].concat(), Some(keys[(place * 7 + 3) % keys.len()]));
    }
    assert_eq!(store.nth(EVENTS, keys.len() as u64).expect("an answer"), None);
}

fn check_range(store: &Store, expected: &Rows, from: &[u8], to: Option<&[u8]>) {
    let is_inside = |key: &&Vec<u8>| ***key >= *from && to.is_none_or(|to| ***key < *to);
    let inside: Vec<&Vec<u8>> = expected.keys().filter(is_inside).collect();
    assert_eq!(store.count_rows(EVENTS, from, to).expect("a count"), inside.len() as u64);
    let keys = |reverse| {
        let rows = store.rows(EVENTS, (from, to), reverse, 5).expect("rows");
        rows.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
    };
    assert!(keys(false).iter().eq(inside.iter().copied().take(5)));
    assert!(keys(true).iter().eq(inside.iter().rev().copied().take(5)));
}

/// Asks a peer for what can't be read, as a member does. False where the peer can't help.
pub fn mend(store: &Store, peer: &Store, error_at: quorate_store::Location) -> bool {
    let wanted = store.wanted_by_header(error_at);
    let wanted = wanted.unwrap_or_else(|| store.wanted_by_rows(&[error_at]).remove(0));
    let stamp = wanted.stamp.filter(|stamp| stamp.index > LogIndex::ZERO);
    wanted.owners.iter().any(|(table, key)| {
        let Ok(Some(good)) = peer.record(*table, key, stamp) else { return false };
        matches!(store.mend(*table, key, error_at, &good), Ok(Some(_)))
    })
}

/// Where a command would find a leaf missing that can't be read.
pub fn cold_leaf(store: &Store, key: &[u8]) -> Option<(quorate_store::Location, BodyError)> {
    let Err(Cold(at)) = store.read().look(EVENTS, key) else { return None };
    store.load(at).err().map(|error| (at, error))
}

/// All rows by key, as a command sees them in one go.
pub fn walked(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    asked(store, |tables| {
        let mut rows = BTreeMap::new();
        tables.walk(EVENTS, (b"", None), false, &mut |key, entry| {
            rows.insert(key.to_vec(), entry.row.to_vec());
            ControlFlow::Continue(())
        })?;
        Ok(rows)
    })
}
