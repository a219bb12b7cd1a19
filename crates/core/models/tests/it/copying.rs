//! Tests that importing a copy of a store yields a store that responds identically, whatever the original's
//! history.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_ids::{Revision, Term};
use quorate_models::keys::tables::{KEYS, KEYS_META, LEASE_KEYS};
use quorate_models::keys::{
    self, Command, CopyScan, EventKind, HistoryResume, Import, ImportedChange, ImportedLease, ImportedPut,
    KeysCopy, KeysError, KeysResult, RangeEnd, RangeQuery, ScanProgress, history_slice, load_value,
    split_key_and_value,
};

use crate::machine::{KeysMachine, at_revision, bytes, put};
use crate::model::command;

fn copy(machine: &KeysMachine, budget: usize) -> KeysCopy {
    let mut scan = CopyScan::start(&machine.store.read());
    while scan.step(&machine.store.read(), budget) == Ok(ScanProgress::More) {}
    scan.finish()
}

/// Returns the commands that import `copy` into another store.
fn imports(machine: &KeysMachine, copy: &KeysCopy, changes_per_command: usize) -> Vec<Command> {
    let change = |change: &keys::CopiedChange| {
        let (revision, sub) = (change.revision, change.sub);
        let Some(body) = change.body else {
            return ImportedChange { revision, sub, key: copy.deleted[&(revision, sub)].clone(), put: None };
        };
        let (key, value) = split_key_and_value(&machine.store.load(body).expect("the body is readable"))
            .expect("the body is well formed");
        assert_eq!((key.len(), value.len()), (change.key_len as usize, change.value_len as usize));
        let put = ImportedPut {
            create_revision: change.create_revision,
            version: change.version,
            lease: change.lease,
            value,
        };
        ImportedChange { revision, sub, key, put: Some(put) }
    };
    let lease = |lease: &keys::Lease| ImportedLease { id: lease.id, ttl_seconds: lease.ttl_seconds };
    let leases = Import { leases: copy.leases.iter().map(lease).collect(), changes: Vec::new() };
    let changes = copy.changes.chunks(changes_per_command);
    let changes =
        changes.map(|chunk| Import { leases: Vec::new(), changes: chunk.iter().map(change).collect() });
    let end = Command::EndImport { revision: copy.revision, compacted: copy.compacted };
    std::iter::once(leases).chain(changes).map(Command::Import).chain([end]).collect()
}

type ObservedKey = (EventKind, Bytes, u64, u64, u64, i64, Bytes);

/// Returns what a reader sees at a revision, and what a watcher sees from there on. Leases that no longer
/// exist are treated as absent.
fn observe(
    machine: &KeysMachine,
    revision: Revision,
    leases: &BTreeSet<i64>,
) -> (Vec<ObservedKey>, u64, Vec<ObservedKey>) {
    let to_observed = |kind, kv: &keys::KeyValue| {
        let lease = if leases.contains(&kv.meta.lease) { kv.meta.lease } else { 0 };
        let value = load_value(&machine.store, &kv.value).expect("the value is readable");
        let meta = kv.meta;
        (kind, kv.key.clone(), meta.create_revision.0, meta.mod_revision.0, meta.version, lease, value)
    };
    let range = machine.range(&at_revision(RangeQuery::new(Bytes::new(), RangeEnd::Unbounded), revision.0));
    let counting = RangeQuery { count_only: true, ..RangeQuery::new(Bytes::new(), RangeEnd::Unbounded) };
    let count = machine.range(&at_revision(counting, revision.0)).count;
    let mut resume = HistoryResume::from(revision);
    let past = history_slice(&machine.store.read(), &mut resume, machine.keys.revision(), usize::MAX);
    let past = past.expect("the history is readable");
    let events = past.iter().flat_map(|events| events.events());
    let events = events.map(|event| to_observed(event.kind, &event.kv)).collect();
    (range.kvs.iter().map(|kv| to_observed(EventKind::Put, kv)).collect(), count, events)
}

fn everything() -> RangeQuery {
    RangeQuery::new(Bytes::new(), RangeEnd::Unbounded)
}

proptest! {
    #[test]
    fn imported_copy_responds_like_the_original(
        commands in prop::collection::vec(command(), 0..60),
        compacted in 0..40u64,
        compacts_physically in any::<bool>(),
        per_command in 1..6usize,
    ) {
        let mut first = KeysMachine::new();
        commands.iter().for_each(|command| drop(first.apply(command)));
        first.apply(&Command::Compact { revision: Revision(compacted) });
        if compacts_physically {
            first.compact_fully();
        }
        let copied = copy(&first, per_command);
        let leases = copied.leases.iter().map(|lease| lease.id).collect();
        let mut second = KeysMachine::new();
        for command in imports(&first, &copied, per_command) {
            let before = second.range(&everything());
            prop_assert_eq!((before.count, before.kvs.len()), (0, 0), "nothing is visible before the import ends");
            let result = second.apply(&command);
            prop_assert!(matches!(result, KeysResult::Import { .. }), "{:?}", result);
        }
        for _ in 0..2 {
            for revision in copied.compacted.0.max(1)..=copied.revision.0 {
                let revision = Revision(revision);
                prop_assert_eq!(observe(&first, revision, &leases), observe(&second, revision, &leases));
            }
            for table in [KEYS, KEYS_META, LEASE_KEYS] {
                prop_assert_eq!(first.store.read().hash(table), second.store.read().hash(table));
            }
            first.compact_fully();
            second.compact_fully();
        }
        let again = copy(&second, 100);
        prop_assert_eq!(again.changes.len(), copied.changes.len());
    }
}

#[test]
fn copy_is_unaffected_by_concurrent_writes_but_fails_on_compaction() {
    let mut machine = KeysMachine::new();
    for name in ["a", "b", "c", "d"] {
        machine.put(name, "old");
    }
    machine.apply(&Command::Compact { revision: Revision(5) });
    machine.compact_fully();
    let mut scan = CopyScan::start(&machine.store.read());
    assert_eq!(scan.step(&machine.store.read(), 1), Ok(ScanProgress::More));
    machine.put("c", "new");
    machine.delete("d", RangeEnd::Single);
    machine.put("e", "new");
    while scan.step(&machine.store.read(), 1) == Ok(ScanProgress::More) {}
    let copied = scan.finish();
    let revisions: Vec<u64> = copied.changes.iter().map(|change| change.revision.0).collect();
    assert_eq!((copied.revision, revisions), (Revision(5), vec![2, 3, 4, 5]));

    let mut scan = CopyScan::start(&machine.store.read());
    machine.apply(&Command::Compact { revision: Revision(6) });
    let rejected = KeysError::Compacted { requested: Revision(5), oldest: Revision(6) };
    assert_eq!(scan.step(&machine.store.read(), 1), Err(rejected));
}

#[test]
fn import_blocks_other_writes_and_rejects_invalid_changes() {
    let change = |revision, sub, version| ImportedChange {
        revision: Revision(revision),
        sub,
        key: bytes("a"),
        put: Some(ImportedPut { create_revision: Revision(2), version, lease: 0, value: bytes("1") }),
    };
    let import = |changes| Command::Import(Import { leases: Vec::new(), changes });
    let error = |result| match result {
        KeysResult::Rejected { error, .. } => error,
        other => panic!("{other:?}"),
    };
    let order = |revision, sub| KeysError::ImportOrder { revision: Revision(revision), sub };
    let mut machine = KeysMachine::new();
    assert!(matches!(machine.apply(&import(vec![change(3, 1, 1)])), KeysResult::Import { .. }));
    assert_eq!(error(machine.apply(&import(vec![change(4, 0, 2), change(3, 1, 2)]))), order(3, 1));
    assert_eq!(error(machine.apply(&import(vec![change(4, 0, 0)]))), order(4, 0));
    assert_eq!(error(machine.apply(&Command::Put(put("b", "1")))), KeysError::Importing);
    assert_eq!(error(machine.apply(&Command::LeaseGrant { id: 1, ttl_seconds: 1 })), KeysError::Importing);
    let expire = Command::LeaseExpire { term: Term(1), ids: vec![1] };
    assert!(matches!(machine.apply(&expire), KeysResult::LeaseExpire { expired, .. } if expired.is_empty()));
    // Simulate a restart.
    machine.keys = keys::Keys::open(&machine.store.read());
    assert_eq!(error(machine.apply(&import(vec![change(3, 1, 2)]))), order(3, 1));
    let end = |revision, compacted| Command::EndImport {
        revision: Revision(revision),
        compacted: Revision(compacted),
    };
    assert_eq!(error(machine.apply(&end(2, 0))), order(2, 0));
    assert_eq!(error(machine.apply(&end(9, 10))), order(9, 0));
    assert_eq!(machine.apply(&end(9, 9)), KeysResult::Import { revision: Revision(9) });
    let late = KeysError::ImportIntoUsedStore { revision: Revision(9) };
    assert_eq!(error(machine.apply(&import(Vec::new()))), late);
    assert_eq!(machine.range(&RangeQuery::point(bytes("a"))).kvs[0].meta.mod_revision, Revision(3));
    machine.put("a", "2");
    assert_eq!(machine.range(&RangeQuery::point(bytes("a"))).kvs[0].meta.version, 2);
}
