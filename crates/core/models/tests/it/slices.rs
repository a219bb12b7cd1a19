//! Tests of commands and reads that touch more records than fit in one slice.

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Revision, Term, WallTime};
use quorate_models::keys::{
    self, Command, Compare, CompareOp, CompareTarget, DeleteRange, HistoryResume, Keys, KeysResult,
    MovePrefix, Op, RangeEnd, RangeQuery, RangeResume, ReadStep, ReadTxn, ScanProgress, SlicedRead, Txn,
    history_slice, range_slice,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, SLICE_RECORDS_MAX};
use quorate_store::Store;

use crate::machine::{KeysMachine, at_revision, bytes, put};

const MANY: usize = 2 * SLICE_RECORDS_MAX + 100;

fn name(number: usize) -> String {
    format!("key/{number:06}")
}

/// Creates `MANY` keys at revisions 2 and up. If `leased` is set, they alternate between two leases.
fn machine_with_many_keys(leased: bool) -> KeysMachine {
    let mut machine = KeysMachine::new();
    for id in [1, 2] {
        machine.apply(&Command::LeaseGrant { id, ttl_seconds: 60 });
    }
    for number in 0..MANY {
        let lease = if leased { 1 + (number % 2) as i64 } else { 0 };
        machine.apply(&Command::Put(keys::Put { lease, ..put(&name(number), "value") }));
    }
    machine
}

fn all() -> RangeQuery {
    RangeQuery::new(Bytes::new(), RangeEnd::Unbounded)
}

fn delete_all() -> DeleteRange {
    DeleteRange { key: Bytes::new(), end: RangeEnd::Unbounded, prev_kv: false }
}

#[test]
fn large_delete_is_invisible_until_done_and_creates_one_revision() {
    let mut machine = machine_with_many_keys(false);
    let before = machine.keys.revision();
    let count = RangeQuery { count_only: true, ..all() };
    let few = RangeQuery { limit: 5, ..all() };
    let mut pauses = 0;
    let result = machine.apply_with(&Command::DeleteRange(delete_all()), &mut |store, _| {
        pauses += 1;
        let counted = keys::range(store, &count).expect("the count succeeds");
        assert_eq!((counted.count, counted.revision), (MANY as u64, before));
        let first = keys::range(store, &few).expect("the range is readable");
        assert_eq!((first.kvs.len(), first.count, first.more), (5, MANY as u64, true));
        assert_eq!(first.kvs[0].key, bytes(&name(0)));
        let everything = keys::range(store, &all()).expect("the range is readable");
        assert_eq!((everything.kvs.len(), everything.count), (MANY, MANY as u64));
    });
    assert!(pauses >= 2, "the command paused {pauses} times");
    let KeysResult::DeleteRange(result) = result else { panic!("expected a delete result") };
    assert_eq!((result.revision, result.deleted), (before.next(), MANY as u64));
    assert_eq!(machine.range(&count).count, 0);
    assert_eq!(machine.range(&at_revision(count, before.0)).count, MANY as u64);
}

fn move_all() -> MovePrefix {
    MovePrefix { from: bytes("key/"), to: bytes("in/"), replace: true, count: Some(MANY as u64) }
}

#[test]
fn large_move_is_invisible_until_done_and_creates_one_revision() {
    let mut machine = KeysMachine::cold();
    for number in 0..MANY {
        machine.put(&name(number), &format!("new {number}"));
    }
    for key in ["in/000003", "in/other", "beside"] {
        machine.put(key, "old");
    }
    machine.checkpoint();
    let before = machine.keys.revision();
    let under = |prefix: &str| RangeQuery::new(bytes(prefix), RangeEnd::for_prefix(prefix.as_bytes()));
    let mut pauses = 0;
    let result = machine.apply_with(&Command::Move(move_all()), &mut |store, keys| {
        pauses += 1;
        let read_prefix = |prefix| keys::range(store, &under(prefix)).expect("the range is readable");
        assert_eq!((read_prefix("in/").count, read_prefix("in/").revision), (2, before));
        assert_eq!(read_prefix("key/").count, MANY as u64);
        // Simulate a restart.
        *keys = Keys::open(&store.read());
    });
    assert!(pauses >= 2 && machine.loaded > 0, "{pauses} pauses, {} bodies from disk", machine.loaded);
    assert!(matches!(result, KeysResult::Move { revision, .. } if revision == before.next()), "{result:?}");
    let moved = machine.range(&under("in/"));
    assert_eq!((moved.count, machine.range(&under("key/")).count), (MANY as u64, 0));
    for (number, kv) in moved.kvs.iter().enumerate() {
        let value = keys::load_value(&machine.store, &kv.value).expect("the value is readable");
        assert_eq!((&kv.key, &value), (&bytes(&format!("in/{number:06}")), &bytes(&format!("new {number}"))));
        assert_eq!((kv.meta.create_revision, kv.meta.version, kv.meta.lease), (before.next(), 1, 0));
    }
    assert_eq!(
        machine.range(&at_revision(under("in/"), before.0)).count,
        2,
        "the earlier revision is unchanged"
    );
    assert_eq!(machine.range(&RangeQuery::new(bytes("beside"), RangeEnd::Single)).count, 1);
}

#[test]
fn incomplete_or_conflicting_move_changes_nothing() {
    let mut machine = KeysMachine::new();
    for key in ["new/1", "new/2", "in/1"] {
        machine.put(key, "v");
    }
    let before = (machine.hashes(), machine.keys.revision());
    let moving = |from: &str, to: &str, replace, count| MovePrefix {
        from: bytes(from),
        to: bytes(to),
        replace,
        count,
    };
    for (invalid, error) in [
        (moving("new/", "in/", true, Some(3)), keys::KeysError::MoveIncomplete { actual: 2, expected: 3 }),
        (moving("new/", "in/", false, Some(2)), keys::KeysError::MoveOntoKeys { count: 1 }),
        (moving("new/", "new/in/", true, None), keys::KeysError::MoveIntoItself),
        (moving("new/", "longer/", true, None), keys::KeysError::MoveIntoItself),
        (moving("", "", true, None), keys::KeysError::MoveIntoItself),
    ] {
        let result = machine.apply(&Command::Move(invalid.clone()));
        assert_eq!(result, KeysResult::Rejected { revision: before.1, error }, "{invalid:?}");
        assert_eq!((machine.hashes(), machine.keys.revision()), before);
    }
    // The source keys are not cleared, although they lie under the destination prefix.
    let result = machine.apply(&Command::Move(moving("new/", "", true, Some(2))));
    assert_eq!(result, KeysResult::Move { revision: before.1.next(), moved: 2, replaced: 1 });
    let all: Vec<_> = machine.range(&all()).kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(all, [bytes("1"), bytes("2")]);
}

/// Applies `command`, simulating a restart after each slice: the model is reopened and only the cursor's
/// persisted state survives.
fn apply_with_restarts(machine: &mut KeysMachine, command: &Command) -> KeysResult {
    machine.index += 1;
    let timestamps = EntryTimestamps {
        index: LogIndex(machine.index),
        term: Term(machine.term),
        cluster_time: ClusterTime(0),
        wall_time: WallTime(0),
    };
    machine.store.write().begin_command(timestamps.index);
    let mut state = Vec::new();
    loop {
        let mut cursor = ApplyCursor { state, ..ApplyCursor::default() };
        machine.keys = Keys::open(&machine.store.read());
        match machine.keys.apply(&mut machine.store.write(), command, &timestamps, &mut cursor) {
            ApplyStep::Done(result) => {
                machine.events.extend(machine.keys.take_events());
                return result;
            }
            ApplyStep::More => state = cursor.state,
            ApplyStep::NeedBodies(_) => panic!("all bodies are in memory"),
        }
    }
}

fn mixed_txn() -> Txn {
    let absent = Compare {
        key: bytes("zz"),
        end: RangeEnd::Single,
        op: CompareOp::Equal,
        target: CompareTarget::Create(0),
    };
    let nested = Txn {
        // This is evaluated before the delete that precedes it.
        compare: vec![Compare {
            key: bytes(&name(0)),
            end: RangeEnd::Single,
            op: CompareOp::Greater,
            target: CompareTarget::Version(0),
        }],
        success: vec![Op::Put(put("zz/nested", "1")), Op::Range(all())],
        failure: vec![Op::Put(put("zz/wrong", "1"))],
    };
    Txn {
        compare: vec![absent],
        success: vec![
            Op::Put(put("zz", "1")),
            Op::Range(all()),
            Op::DeleteRange(DeleteRange {
                key: bytes("key/"),
                end: RangeEnd::Before(bytes("key0")),
                prev_kv: true,
            }),
            Op::Txn(Box::new(nested)),
        ],
        failure: vec![],
    }
}

#[test]
fn restarts_between_slices_do_not_change_hashes() {
    for command in [
        Command::DeleteRange(delete_all()),
        Command::LeaseRevoke { id: 1 },
        Command::LeaseExpire { term: Term(1), ids: vec![2, 7, 1] },
        Command::Txn(mixed_txn()),
        Command::Move(move_all()),
    ] {
        let mut steady = machine_with_many_keys(true);
        let mut restarted = machine_with_many_keys(true);
        steady.apply(&command);
        assert!(steady.slices > 1, "{command:?} must take several slices");
        apply_with_restarts(&mut restarted, &command);
        assert_eq!(steady.hashes(), restarted.hashes(), "{command:?}");
        let hash = |machine: &KeysMachine| {
            keys::hash_kv(&machine.store, Revision(0), || ()).expect("the hash can be computed")
        };
        assert_eq!(hash(&steady), hash(&restarted));
        let changes = |machine: &KeysMachine| -> Vec<_> {
            let from = machine.keys.revision();
            history(&machine.store, from).into_iter().map(|event| (event.kind, event.kv.key)).collect()
        };
        assert_eq!(changes(&steady), changes(&restarted));
        let lost = restarted.events.last().expect("a revision was created");
        assert!(lost.events.is_none(), "events from before a restart are available only from the history");
    }
}

fn history(store: &Store, from: Revision) -> Vec<keys::KeyEvent> {
    let mut resume = HistoryResume::from(from);
    let mut events = Vec::new();
    loop {
        let slice = history_slice(&store.read(), &mut resume, Revision(u64::MAX - 1), 1000)
            .expect("the history is readable");
        if slice.is_empty() {
            return events;
        }
        let last = slice.last().is_some_and(|part| part.complete);
        assert!(last || slice.len() == 1, "a revision is split only if it fills the slice by itself");
        slice.iter().for_each(|part| events.extend_from_slice(part.events()));
    }
}

#[test]
fn large_transaction_reads_its_own_writes_and_evaluates_comparisons_first() {
    let mut machine = machine_with_many_keys(true);
    let before = machine.keys.revision();
    let result = machine.apply(&Command::Txn(mixed_txn()));
    let KeysResult::Txn(result) = result else { panic!("expected a transaction result") };
    assert!(result.succeeded);
    assert_eq!(result.revision, before.next());
    let keys::OpResult::Range(range) = &result.responses[1] else { panic!("expected a range result") };
    assert_eq!((range.count, range.kvs.len()), (MANY as u64 + 1, MANY + 1));
    let keys::OpResult::DeleteRange(delete) = &result.responses[2] else {
        panic!("expected a delete result")
    };
    assert_eq!((delete.deleted, delete.previous.len()), (MANY as u64, MANY));
    let keys::OpResult::Txn(nested) = &result.responses[3] else { panic!("expected a transaction result") };
    assert!(nested.succeeded);
    let keys::OpResult::Range(range) = &nested.responses[1] else { panic!("expected a range result") };
    assert_eq!(
        range.kvs.iter().map(|kv| kv.key.clone()).collect::<Vec<_>>(),
        [bytes("zz"), bytes("zz/nested")]
    );
    let history = history(&machine.store, before.next());
    let tables = machine.store.read();
    assert_eq!(history.len(), MANY + 2);
    assert!(keys::lease_keys(&tables, 1, None, 1).is_empty(), "deleted keys are detached from their lease");
}

#[test]
fn pinned_read_ignores_writes_between_slices() {
    for backwards in [false, true] {
        let mut machine = KeysMachine::new();
        for number in 0..200 {
            machine.put(&name(number), "old");
        }
        let pinned = machine.keys.revision();
        let mut query = RangeQuery { limit: 150, ..all() };
        if backwards {
            query.sort_order = keys::SortOrder::Descend;
        }
        let expected = machine.range(&query);
        let mut resume = RangeResume::default();
        let mut round = 0;
        loop {
            let progress = range_slice(&machine.store.read(), &query, pinned, &mut resume, 7)
                .expect("the pinned revision is readable");
            if progress == ScanProgress::Done {
                break;
            }
            round += 1;
            // Overwrite, delete, recreate and create keys on both sides of the reader's position.
            for number in [round * 5 % 200, (round * 31 + 7) % 200] {
                machine.put(&name(number), "new");
                machine.delete(&name((number + 3) % 200), RangeEnd::Single);
                machine.put(&format!("{}/new", name(number)), "new");
            }
        }
        let actual: Vec<_> = resume.kvs.iter().map(|kv| (kv.key.clone(), kv.meta)).collect();
        let expected_kvs: Vec<_> = expected.kvs.iter().map(|kv| (kv.key.clone(), kv.meta)).collect();
        assert_eq!(actual, expected_kvs);
        assert_eq!((resume.count, resume.more), (200, true));
    }
}

#[test]
fn read_only_transaction_ignores_writes_between_slices() {
    let mut machine = KeysMachine::cold();
    for number in 0..200 {
        machine.put(&name(number), "old");
    }
    machine.checkpoint();
    let pinned = machine.keys.revision();
    let compare = |target| keys::Compare {
        key: bytes("key"),
        end: RangeEnd::Unbounded,
        op: keys::CompareOp::Equal,
        target,
    };
    let by_value = RangeQuery { sort_target: keys::SortTarget::Value, ..all() };
    let nested = Txn {
        compare: vec![compare(keys::CompareTarget::Version(1))],
        success: vec![Op::Range(by_value)],
        failure: vec![],
    };
    let txn = Txn {
        compare: vec![compare(keys::CompareTarget::Value(bytes("old")))],
        success: vec![Op::Range(all()), Op::Txn(Box::new(nested))],
        failure: vec![],
    };
    let _pin = machine.store.pin();
    let (mut round, mut needed) = (0, 0);
    let mut reading = ReadTxn::start(&machine.store.read(), &txn);
    let result = loop {
        let step = reading.step(&machine.store.read(), 7).expect("the pinned revision is readable");
        match step {
            ReadStep::Done(result) => break result,
            ReadStep::More => {}
            ReadStep::NeedBodies(bodies) => {
                // A slice visits seven rows in each of two tables: current keys and deleted keys.
                assert!((1..=14).contains(&bodies.len()), "{} bodies for a slice of 7", bodies.len());
                needed += bodies.len();
                for at in bodies {
                    reading.loaded(at, machine.store.load(at).expect("the body is readable"));
                }
            }
        }
        round += 1;
        machine.put(&name(round * 5 % 200), "new");
        machine.delete(&name((round * 31 + 7) % 200), RangeEnd::Single);
    };
    assert!(
        needed >= 400,
        "values must be loaded from disk for comparing and sorting, but only {needed} were"
    );
    assert!(result.succeeded);
    assert_eq!(result.revision, pinned);
    let [keys::OpResult::Range(plain), keys::OpResult::Txn(nested)] = &result.responses[..] else {
        panic!("{result:?}")
    };
    let [keys::OpResult::Range(sorted)] = &nested.responses[..] else { panic!("{nested:?}") };
    for range in [plain, sorted] {
        assert_eq!((range.count, range.kvs.len()), (200, 200));
        assert!(range.kvs.iter().all(|kv| kv.meta.version == 1 && kv.meta.mod_revision <= pinned));
    }
}

#[test]
fn read_fails_if_compacted_between_slices() {
    let mut machine = KeysMachine::new();
    for number in 0..20 {
        machine.put(&name(number), "value");
    }
    let pinned = machine.keys.revision();
    let mut resume = RangeResume::default();
    let slice = |machine: &KeysMachine, resume: &mut RangeResume| {
        range_slice(&machine.store.read(), &all(), pinned, resume, 7)
    };
    assert_eq!(slice(&machine, &mut resume), Ok(ScanProgress::More));
    machine.put("more", "value");
    machine.apply(&Command::Compact { revision: pinned.next() });
    let compacted = keys::KeysError::Compacted { requested: pinned, oldest: pinned.next() };
    assert_eq!(slice(&machine, &mut resume), Err(compacted));
}

#[test]
fn long_version_chain_is_followed_in_slices() {
    let mut machine = KeysMachine::new();
    machine.put("a", "first");
    machine.put("b", "first");
    let pinned = machine.keys.revision();
    for _ in 0..500 {
        machine.put("a", "again");
    }
    let mut resume = RangeResume::default();
    let mut slices = 1;
    while range_slice(&machine.store.read(), &all(), pinned, &mut resume, 10)
        .expect("the pinned revision is readable")
        == ScanProgress::More
    {
        slices += 1;
        machine.put("a", "again");
    }
    assert!(slices > 50, "500 links at 10 per slice");
    assert_eq!(resume.kvs.iter().map(|kv| kv.meta.version).collect::<Vec<_>>(), [1, 1]);
}

#[test]
fn compaction_of_everything_leaves_nothing_behind() {
    let mut machine = machine_with_many_keys(false);
    machine.delete("key/0000", RangeEnd::Before(bytes("key/0001")));
    let long = "x".repeat(2000);
    for value in ["1", "2", "3"] {
        machine.put(&long, value);
    }
    machine.delete(&long, RangeEnd::Single);
    machine.put("last", "value");
    machine.apply(&Command::Compact { revision: machine.keys.revision() });
    machine.compact_fully();
    let tables = machine.store.read();
    // The changes at the compacted revision itself can still be watched.
    assert_eq!(tables.len(quorate_models::keys::tables::HISTORY), 1);
    assert_eq!(tables.len(quorate_models::keys::tables::GRAVEYARD), 0);
    assert_eq!(tables.len(quorate_models::keys::tables::HISTORY_KEYS), 0);
}

#[test]
fn revision_survives_restart_after_final_delete_is_compacted() {
    let mut machine = KeysMachine::cold();
    for key in ["a", "b"] {
        machine.put(key, "value");
    }
    machine.delete("a", RangeEnd::Unbounded);
    let last = machine.keys.revision();
    machine.apply(&Command::Compact { revision: last });
    machine.compact_fully();
    machine.checkpoint();
    let reopened = Keys::open(&machine.store.read());
    assert_eq!(reopened.revision(), last, "the revision survives a restart");
    machine.keys = reopened;
    let KeysResult::Put(result) = machine.put("c", "value") else { panic!("expected a put result") };
    assert_eq!(result.revision, last.next());
}
