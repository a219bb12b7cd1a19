//! A store's copy becomes another store: whatever happened to the first, the second answers as it does.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_ids::{Revision, Term};
use quorate_models::keys::tables::{KEYS, KEYS_META, LEASE_KEYS};
use quorate_models::keys::{
    self, Command, Copy, CopyScan, EventKind, HistoryResume, Import, ImportedChange, ImportedLease,
    ImportedPut, KeysError, Progress, RangeEnd, RangeQuery, Reply, history_slice, load_value, value_of_body,
};

use crate::machine::{Machine, at, bytes, put};
use crate::model::command;

fn copy(machine: &Machine, budget: usize) -> Copy {
    let mut scan = CopyScan::start(&machine.store.read());
    while scan.step(&machine.store.read(), budget) == Ok(Progress::More) {}
    scan.finish()
}

/// The commands that make another store of a copy.
fn imports(machine: &Machine, copy: &Copy, changes_per_command: usize) -> Vec<Command> {
    let change = |change: &keys::CopiedChange| {
        let (revision, sub) = (change.revision, change.sub);
        let Some(body) = change.body else {
            return ImportedChange { revision, sub, key: copy.deleted[&(revision, sub)].clone(), put: None };
        };
        let (key, value) = value_of_body(&machine.store.load(body).expect("a body")).expect("of this model");
        assert_eq!((key.len(), value.len()), (change.key_len as usize, change.value_len as usize));
        let put = ImportedPut { create: change.create, version: change.version, lease: change.lease, value };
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

type Seen = (EventKind, Bytes, u64, u64, u64, i64, Bytes);

/// What a reader sees at a revision, and a watcher from there on; leases that are gone do not count.
fn seen(machine: &Machine, revision: Revision, leases: &BTreeSet<i64>) -> (Vec<Seen>, u64, Vec<Seen>) {
    let shown = |kind, kv: &keys::KeyValue| {
        let lease = if leases.contains(&kv.meta.lease) { kv.meta.lease } else { 0 };
        let value = load_value(&machine.store, &kv.value).expect("a value");
        let meta = kv.meta;
        (kind, kv.key.clone(), meta.create_revision.0, meta.mod_revision.0, meta.version, lease, value)
    };
    let found = machine.range(&at(RangeQuery::new(Bytes::new(), RangeEnd::Unbounded), revision.0));
    let counting = RangeQuery { count_only: true, ..RangeQuery::new(Bytes::new(), RangeEnd::Unbounded) };
    let count = machine.range(&at(counting, revision.0)).count;
    let mut resume = HistoryResume::from(revision);
    let past = history_slice(&machine.store.read(), &mut resume, machine.keys.revision(), usize::MAX);
    let past = past.expect("readable");
    let events = past.iter().flat_map(|events| events.events());
    let events = events.map(|event| shown(event.kind, &event.kv)).collect();
    (found.kvs.iter().map(|kv| shown(EventKind::Put, kv)).collect(), count, events)
}

fn everything() -> RangeQuery {
    RangeQuery::new(Bytes::new(), RangeEnd::Unbounded)
}

proptest! {
    #[test]
    fn a_copy_answers_as_its_original(
        commands in prop::collection::vec(command(), 0..60),
        compacted in 0..40u64,
        forgets in any::<bool>(),
        per_command in 1..6usize,
    ) {
        let mut first = Machine::new();
        commands.iter().for_each(|command| drop(first.apply(command)));
        first.apply(&Command::Compact { revision: Revision(compacted) });
        if forgets {
            first.compact_fully();
        }
        let copied = copy(&first, per_command);
        let leases = copied.leases.iter().map(|lease| lease.id).collect();
        let mut second = Machine::new();
        for command in imports(&first, &copied, per_command) {
            let before = second.range(&everything());
            prop_assert_eq!((before.count, before.kvs.len()), (0, 0), "nothing shows before the end");
            let reply = second.apply(&command);
            prop_assert!(matches!(reply, Reply::Import { .. }), "{:?}", reply);
        }
        for _ in 0..2 {
            for revision in copied.compacted.0.max(1)..=copied.revision.0 {
                let revision = Revision(revision);
                prop_assert_eq!(seen(&first, revision, &leases), seen(&second, revision, &leases));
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
fn a_copy_is_of_one_revision_whatever_happens_meanwhile_but_a_compaction() {
    let mut machine = Machine::new();
    for name in ["a", "b", "c", "d"] {
        machine.put(name, "old");
    }
    machine.apply(&Command::Compact { revision: Revision(5) });
    machine.compact_fully();
    let mut scan = CopyScan::start(&machine.store.read());
    assert_eq!(scan.step(&machine.store.read(), 1), Ok(Progress::More));
    machine.put("c", "new");
    machine.delete("d", RangeEnd::Single);
    machine.put("e", "new");
    while scan.step(&machine.store.read(), 1) == Ok(Progress::More) {}
    let copied = scan.finish();
    let revisions: Vec<u64> = copied.changes.iter().map(|change| change.revision.0).collect();
    assert_eq!((copied.revision, revisions), (Revision(5), vec![2, 3, 4, 5]));

    let mut scan = CopyScan::start(&machine.store.read());
    machine.apply(&Command::Compact { revision: Revision(6) });
    let refused = KeysError::Compacted { asked: Revision(5), oldest: Revision(6) };
    assert_eq!(scan.step(&machine.store.read(), 1), Err(refused));
}

#[test]
fn while_an_import_lasts_nothing_else_changes_and_what_makes_no_sense_is_refused() {
    let change = |revision, sub, version| ImportedChange {
        revision: Revision(revision),
        sub,
        key: bytes("a"),
        put: Some(ImportedPut { create: Revision(2), version, lease: 0, value: bytes("1") }),
    };
    let import = |changes| Command::Import(Import { leases: Vec::new(), changes });
    let error = |reply| match reply {
        Reply::Refused { error, .. } => error,
        other => panic!("{other:?}"),
    };
    let order = |revision, sub| KeysError::ImportOrder { revision: Revision(revision), sub };
    let mut machine = Machine::new();
    assert!(matches!(machine.apply(&import(vec![change(3, 1, 1)])), Reply::Import { .. }));
    assert_eq!(error(machine.apply(&import(vec![change(4, 0, 2), change(3, 1, 2)]))), order(3, 1));
    assert_eq!(error(machine.apply(&import(vec![change(4, 0, 0)]))), order(4, 0));
    assert_eq!(error(machine.apply(&Command::Put(put("b", "1")))), KeysError::Importing);
    assert_eq!(error(machine.apply(&Command::LeaseGrant { id: 1, ttl_seconds: 1 })), KeysError::Importing);
    let expire = Command::LeaseExpire { term: Term(1), ids: vec![1] };
    assert!(matches!(machine.apply(&expire), Reply::LeaseExpire { expired, .. } if expired.is_empty()));
    // As after a restart.
    machine.keys = keys::Keys::open(&machine.store.read());
    assert_eq!(error(machine.apply(&import(vec![change(3, 1, 2)]))), order(3, 1));
    let end = |revision, compacted| Command::EndImport {
        revision: Revision(revision),
        compacted: Revision(compacted),
    };
    assert_eq!(error(machine.apply(&end(2, 0))), order(2, 0));
    assert_eq!(error(machine.apply(&end(9, 10))), order(9, 0));
    assert_eq!(machine.apply(&end(9, 9)), Reply::Import { revision: Revision(9) });
    let late = KeysError::ImportLate { revision: Revision(9) };
    assert_eq!(error(machine.apply(&import(Vec::new()))), late);
    assert_eq!(machine.range(&RangeQuery::point(bytes("a"))).kvs[0].meta.mod_revision, Revision(3));
    machine.put("a", "2");
    assert_eq!(machine.range(&RangeQuery::point(bytes("a"))).kvs[0].meta.version, 2);
}
