//! Tests of individual rules of etcd's semantics.

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DecodeError, KeysError, KeysResult, Op, Put, PutResult,
    RangeEnd, RangeQuery, TXN_DEPTH_MAX, Txn, USER_KEY_BYTES_MAX, decode, encode, load_value,
};

use crate::machine::{KeysMachine, at_revision, bytes, put};

#[test]
fn store_starts_at_revision_1_and_each_put_increments_it() {
    let mut machine = KeysMachine::new();
    assert_eq!(machine.keys.revision(), Revision(1));
    assert_eq!(machine.put("a", "1"), KeysResult::Put(PutResult { revision: Revision(2), previous: None }));
    assert_eq!(machine.put("a", "2"), KeysResult::Put(PutResult { revision: Revision(3), previous: None }));
    let result = machine.range(&RangeQuery::point(bytes("a")));
    let meta = result.kvs[0].meta;
    assert_eq!((meta.create_revision, meta.mod_revision, meta.version), (Revision(2), Revision(3), 2));
    assert_eq!(load_value(&machine.store, &result.kvs[0].value), Ok(bytes("2")));
    let old = machine.range(&at_revision(RangeQuery::point(bytes("a")), 2));
    assert_eq!(load_value(&machine.store, &old.kvs[0].value), Ok(bytes("1")));
    assert_eq!((old.revision, old.count), (Revision(3), 1));
}

#[test]
fn delete_of_no_keys_creates_no_revision() {
    let mut machine = KeysMachine::new();
    machine.put("a", "1");
    let KeysResult::DeleteRange(result) = machine.delete("b", RangeEnd::Unbounded) else {
        panic!("expected a delete result")
    };
    assert_eq!((result.revision, result.deleted), (Revision(2), 0));
    let KeysResult::DeleteRange(result) = machine.delete("a", RangeEnd::Single) else {
        panic!("expected a delete result")
    };
    assert_eq!((result.revision, result.deleted, result.previous.len()), (Revision(3), 1, 1));
}

#[test]
fn compaction_rejects_future_and_compacted_revisions_and_keeps_its_own_readable() {
    let mut machine = KeysMachine::new();
    for value in ["1", "2", "3"] {
        machine.put("a", value);
    }
    let compact = |revision| Command::Compact { revision: Revision(revision) };
    let rejected = |error| KeysResult::Rejected { revision: Revision(4), error };
    let future = KeysError::FutureRevision { requested: Revision(5), current: Revision(4) };
    assert_eq!(machine.apply(&compact(5)), rejected(future));
    assert_eq!(machine.apply(&compact(3)), KeysResult::Compact { revision: Revision(4) });
    let compacted = KeysError::Compacted { requested: Revision(3), oldest: Revision(3) };
    assert_eq!(machine.apply(&compact(3)), rejected(compacted));
    machine.compact_fully();
    let old = machine.range(&at_revision(RangeQuery::point(bytes("a")), 3));
    assert_eq!(load_value(&machine.store, &old.kvs[0].value), Ok(bytes("2")));
    let too_old = quorate_models::keys::range(&machine.store, &at_revision(RangeQuery::point(bytes("a")), 2));
    assert_eq!(too_old, Err(KeysError::Compacted { requested: Revision(2), oldest: Revision(3) }));
}

fn value_compare(key: &str, end: RangeEnd, value: &str) -> Compare {
    Compare { key: bytes(key), end, op: CompareOp::Equal, target: CompareTarget::Value(bytes(value)) }
}

#[test]
fn comparison_loads_uncached_values_before_any_change() {
    let mut machine = KeysMachine::cold();
    for key in ["a", "b", "c"] {
        machine.put(key, "same");
    }
    machine.checkpoint();
    let txn = |end, value| Txn {
        compare: vec![value_compare("a", end, value)],
        success: vec![Op::Put(Put { ignore_value: true, value: Bytes::new(), ..put("b", "") })],
        failure: vec![],
    };
    let KeysResult::Txn(result) = machine.apply(&Command::Txn(txn(RangeEnd::Unbounded, "same"))) else {
        panic!("expected a transaction result")
    };
    assert!(result.succeeded);
    assert_eq!(machine.loaded, 3, "each body is loaded once, although b's is both compared and reused");
    let current = machine.range(&RangeQuery::point(bytes("b")));
    assert_eq!(load_value(&machine.store, &current.kvs[0].value), Ok(bytes("same")));
    assert_eq!(current.kvs[0].meta.version, 2);
    let KeysResult::Txn(result) = machine.apply(&Command::Txn(txn(RangeEnd::Unbounded, "other"))) else {
        panic!("expected a transaction result")
    };
    assert!(!result.succeeded);
}

#[test]
fn missing_keys_fail_value_comparisons_and_otherwise_compare_as_zero() {
    let mut machine = KeysMachine::new();
    machine.put("a", "1");
    let mut succeeds = |end: RangeEnd, op, target| {
        let compare = Compare { key: bytes("missing"), end, op, target };
        let txn = Txn { compare: vec![compare], success: vec![], failure: vec![] };
        match machine.apply(&Command::Txn(txn)) {
            KeysResult::Txn(result) => result.succeeded,
            other => panic!("{other:?}"),
        }
    };
    for end in
        [RangeEnd::Single, RangeEnd::Unbounded, RangeEnd::Before(bytes("n")), RangeEnd::Before(bytes("a"))]
    {
        assert!(!succeeds(end.clone(), CompareOp::NotEqual, CompareTarget::Value(bytes("x"))));
        assert!(succeeds(end.clone(), CompareOp::Equal, CompareTarget::Version(0)));
        assert!(succeeds(end.clone(), CompareOp::Less, CompareTarget::Create(1)));
        assert!(succeeds(end.clone(), CompareOp::Greater, CompareTarget::Mod(-1)));
        assert!(!succeeds(end, CompareOp::NotEqual, CompareTarget::Lease(0)));
    }
    assert_eq!(
        machine.keys.revision(),
        Revision(2),
        "a transaction that changes nothing creates no revision"
    );
}

#[test]
fn invalid_operation_rejects_the_transaction_only_in_the_chosen_branch() {
    let mut machine = KeysMachine::new();
    machine.put("a", "1");
    let bad = Op::Put(Put { lease: 77, ..put("b", "1") });
    let missing = Op::Put(Put { ignore_lease: true, ..put("missing", "1") });
    let future = Op::Range(RangeQuery { revision: Revision(3), ..RangeQuery::point(bytes("a")) });
    for (op, error) in [
        (bad.clone(), KeysError::LeaseNotFound { id: 77 }),
        (missing, KeysError::KeyNotFound),
        (future, KeysError::FutureRevision { requested: Revision(3), current: Revision(2) }),
    ] {
        let nested = Txn { compare: vec![], success: vec![op], failure: vec![] };
        let success = vec![Op::Put(put("c", "1")), Op::Txn(Box::new(nested))];
        let txn = Txn { compare: vec![], success, failure: vec![] };
        let rejected = KeysResult::Rejected { revision: Revision(2), error };
        assert_eq!(machine.apply(&Command::Txn(txn)), rejected);
    }
    assert_eq!(machine.range(&RangeQuery::new(Bytes::new(), RangeEnd::Unbounded)).count, 1);
    let txn = Txn { compare: vec![], success: vec![Op::Put(put("c", "1"))], failure: vec![bad] };
    assert!(matches!(machine.apply(&Command::Txn(txn)), KeysResult::Txn(_)));
}

#[test]
fn oversized_keys_are_rejected() {
    let mut machine = KeysMachine::new();
    let longest = "k".repeat(USER_KEY_BYTES_MAX);
    assert!(matches!(machine.put(&longest, "v"), KeysResult::Put(_)));
    machine.put(&longest, "w");
    machine.delete(&longest, RangeEnd::Single);
    assert_eq!(machine.range(&at_revision(RangeQuery::point(bytes(&longest)), 3)).count, 1);
    let (len, max) = (USER_KEY_BYTES_MAX + 1, USER_KEY_BYTES_MAX);
    let rejected = KeysResult::Rejected { revision: Revision(4), error: KeysError::KeyTooLong { len, max } };
    assert_eq!(machine.put(&"k".repeat(len), "v"), rejected);
}

#[test]
fn a_transaction_nested_too_deep_does_not_decode() {
    let nest = |depth| {
        let mut txn = Txn { compare: vec![], success: vec![], failure: vec![] };
        for _ in 1..depth {
            txn = Txn { compare: vec![], success: vec![Op::Txn(Box::new(txn))], failure: vec![] };
        }
        Command::Txn(txn)
    };
    assert!(decode(&encode(&nest(TXN_DEPTH_MAX))).is_ok());
    assert_eq!(decode(&encode(&nest(TXN_DEPTH_MAX + 1))), Err(DecodeError::TooDeep));
}

#[test]
fn a_key_of_the_longest_length_can_be_leased() {
    let mut machine = KeysMachine::new();
    machine.apply(&Command::LeaseGrant { id: 1, ttl_seconds: 60 });
    let longest = "k".repeat(USER_KEY_BYTES_MAX);
    machine.apply(&Command::Put(Put { lease: 1, ..put(&longest, "v") }));
    assert_eq!(
        machine.apply(&Command::LeaseRevoke { id: 1 }),
        KeysResult::LeaseRevoke { revision: Revision(3) }
    );
}
