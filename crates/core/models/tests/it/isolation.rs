//! Tests that small commands and reads do bounded work per slice, and hold bounded memory, on large data.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, Revision, Term, WallTime};
use quorate_models::keys::tables::KEYS;
use quorate_models::keys::{
    self, COMPARED_VALUES_MAX, Command, Compare, CompareOp, CompareTarget, DeleteRange, HistoryResume, Keys,
    KeysError, KeysResult, LeaseTracker, Op, OpResult, Put, RangeEnd, RangeQuery, RangeReader, SlicedRead,
    SortTarget, Txn, history_slice,
};
use quorate_models::{LeaderState, Model as _, SLICE_RECORDS_MAX};

use crate::machine::{KeysMachine, bytes, put};
use crate::model::read_in_slices;

const MANY: usize = 2 * SLICE_RECORDS_MAX + 100;

fn txn(compare: Vec<Compare>, success: Vec<Op>) -> Command {
    Command::Txn(Txn { compare, success, failure: Vec::new() })
}

/// Puts the keys `k/00000` and up with these values, and evicts them from memory.
fn filled(count: usize, make: impl Fn(usize, Put) -> Put) -> KeysMachine {
    let mut machine = KeysMachine::cold();
    for id in 1..=3 {
        machine.apply(&Command::LeaseGrant { id, ttl_seconds: 60 });
    }
    for number in 0..count {
        machine.apply(&Command::Put(make(number, put(&format!("k/{number:05}"), "v"))));
    }
    machine.checkpoint();
    machine
}

fn all() -> RangeQuery {
    RangeQuery::new(bytes("k/"), RangeEnd::for_prefix(b"k/"))
}

fn compare_all(target: CompareTarget) -> Compare {
    Compare { key: all().key, end: all().end, op: CompareOp::Equal, target }
}

fn delete_all() -> Command {
    Command::DeleteRange(DeleteRange { key: all().key, end: all().end, prev_kv: true })
}

#[test]
fn ranges_in_a_transaction_are_not_read_by_apply() {
    let mut machine =
        filled(MANY, |number, put| Put { value: format!("{:05}", MANY - number).into(), ..put });
    let first_by_value = RangeQuery { limit: 1, sort_target: SortTarget::Value, ..all() };
    let command = txn(vec![], vec![Op::Range(first_by_value), Op::Put(put("k/x", "")), Op::Range(all())]);
    let result = machine.apply_only(&command, &mut |_, _| {});
    assert_eq!((machine.slices, machine.loaded), (1, 0));
    let KeysResult::Txn(result) = result.complete(&machine.store).expect("the result is readable") else {
        panic!("expected a transaction result")
    };
    let [OpResult::Range(sorted), _, OpResult::Range(plain)] = &result.responses[..] else {
        panic!("expected two ranges")
    };
    assert_eq!(sorted.kvs[0].key, format!("k/{:05}", MANY - 1), "the later put is not visible");
    assert_eq!((sorted.count, sorted.more, plain.kvs.len()), (MANY as u64, true, MANY + 1));
}

#[test]
fn sorted_range_holds_only_as_many_results_as_its_limit() {
    let machine = filled(2000, |_, put| put);
    let peak_bytes = |limit| {
        let query = RangeQuery { limit, sort_target: SortTarget::Value, ..all() };
        let reader = RangeReader::start(&machine.store.read(), &query).expect("the revision is readable");
        let mut peak = 0;
        read_in_slices(&machine.store, reader, 16, &mut |reader| peak = peak.max(reader.held_bytes()))
            .expect("the range is readable");
        peak
    };
    assert!(peak_bytes(3) < 4000, "{} bytes", peak_bytes(3));
    assert!(peak_bytes(0) > 200_000, "{} bytes", peak_bytes(0));
}

#[test]
fn deferred_result_survives_the_rollback_of_a_later_command() {
    let mut machine = filled(3, |_, put| put);
    let result = machine.apply_only(&delete_all(), &mut |_, _| {});
    machine.keys.restore_after_rollback(&machine.store.read());
    machine.apply(&Command::Compact { revision: machine.keys.revision() });
    assert!(machine.keys.compact_step(&mut machine.store.write(), 1000), "compaction waits for the result");
    let result = result.complete(&machine.store);
    assert!(
        matches!(&result, Ok(KeysResult::DeleteRange(delete)) if delete.previous.len() == 3),
        "{result:?}"
    );
}

#[test]
fn deferred_result_fails_if_its_history_was_removed_without_regard_to_it() {
    let mut machine = filled(3, |_, put| put);
    let result = machine.apply_only(&delete_all(), &mut |_, _| {});
    // The tables of a snapshot come from a model that does not know this member's pins.
    machine.keys = Keys::open(&machine.store.read());
    machine.apply(&Command::Compact { revision: machine.keys.revision() });
    machine.compact_fully();
    assert!(matches!(result.complete(&machine.store), Err(KeysError::Compacted { .. })));
}

#[test]
fn comparisons_over_large_ranges_run_in_slices_up_to_a_limit() {
    let mut machine = filled(MANY, |_, put| put);
    let succeeds = |machine: &mut KeysMachine, target| {
        let result = machine.apply(&txn(vec![compare_all(target)], vec![Op::Put(put("x", ""))]));
        assert!(machine.slices >= 3, "{} slices", machine.slices);
        matches!(result, KeysResult::Txn(result) if result.succeeded)
    };
    assert!(succeeds(&mut machine, CompareTarget::Version(1)));
    assert!(succeeds(&mut machine, CompareTarget::Value(bytes("v"))));
    let before = machine.hashes();
    let compares =
        vec![compare_all(CompareTarget::Value(bytes("v"))); COMPARED_VALUES_MAX as usize / MANY + 1];
    let result = machine.apply(&txn(compares, vec![Op::Put(put("x", ""))]));
    assert!(
        matches!(result, KeysResult::Rejected { error: KeysError::TxnOverLimit { .. }, .. }),
        "{result:?}"
    );
    assert_eq!(machine.hashes(), before);
    machine.put(&format!("k/{:05}", MANY - 1), "other");
    assert!(!succeeds(&mut machine, CompareTarget::Version(1)));
    assert!(!succeeds(&mut machine, CompareTarget::Value(bytes("v"))));
}

#[test]
fn large_values_are_kept_and_watched_in_slices() {
    let value = Bytes::from(vec![7; 1 << 20]);
    let mut machine = filled(10, |_, put| Put { value: value.clone(), ..put });
    let keep =
        |number: usize| Op::Put(Put { ignore_value: true, ..put(&format!("k/{:05}", number % 10), "") });
    let mut pauses = 0;
    machine.apply_with(&txn(vec![], (0..10).map(keep).collect()), &mut |_, _| pauses += 1);
    assert_eq!(pauses, 2);
    for kv in machine.range(&all()).kvs {
        assert!(kv.meta.version == 2 && keys::load_value(&machine.store, &kv.value) == Ok(value.clone()));
    }
    let result = machine.apply(&txn(vec![], (0..65).map(keep).collect()));
    assert!(
        matches!(result, KeysResult::Rejected { error: KeysError::TxnOverLimit { .. }, .. }),
        "{result:?}"
    );
    let history =
        history_slice(&machine.store.read(), &mut HistoryResume::from(Revision(2)), Revision(99), 1000);
    assert_eq!(history.expect("the history is readable").len(), 4);
}

#[test]
fn long_keys_are_deleted_in_smaller_slices() {
    let mut machine = filled(150, |_, put| Put { key: [&put.key[..], &[0; 60_000]].concat().into(), ..put });
    let result = machine.apply(&delete_all());
    assert!(matches!(result, KeysResult::DeleteRange(result) if result.previous.len() == 150));
    assert_eq!(machine.slices, 3);
}

#[test]
fn expiry_stops_after_a_lease_with_many_keys() {
    let mut machine =
        filled(SLICE_RECORDS_MAX + 10, |number, put| Put { lease: number.min(2) as i64, ..put });
    let result = machine.apply(&Command::LeaseExpire { term: Term(1), ids: vec![3, 2, 1] });
    assert!(matches!(&result, KeysResult::LeaseExpire { expired, .. } if *expired == [3, 2]), "{result:?}");
    assert_eq!(machine.store.read().len(KEYS), 2);
}

#[test]
fn leader_proposes_a_mass_expiry_one_command_at_a_time() {
    let mut machine = KeysMachine::new();
    for id in 1..=2500 {
        machine.apply(&Command::LeaseGrant { id, ttl_seconds: 1 });
    }
    let (mut tracker, now) = (LeaseTracker::default(), Monotonic(3600 * 1_000_000_000));
    tracker.on_log_applied(&machine.store, ClusterTime(0), Monotonic(0));
    let mut commands = 0;
    while let Some(command) = tracker.next_due_command(&machine.keys, Term(1), now, WallTime(0)) {
        assert_eq!(tracker.next_due_command(&machine.keys, Term(1), now, WallTime(0)), None);
        assert_eq!(tracker.next_deadline(&machine.keys), None);
        let command = keys::decode(&command).expect("the command is valid");
        let result = machine.apply(&command);
        tracker.on_command_applied(&command, &result, (Term(1), ClusterTime(0)), now, &mut Vec::new());
        commands += 1;
    }
    assert_eq!((commands, keys::leases(&machine.store.read(), None, 1)), (3, Vec::new()));
}
