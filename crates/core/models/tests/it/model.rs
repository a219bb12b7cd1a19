//! Checks random commands against [`crate::reference`]: results, reads at every readable revision, events and
//! history. Also checks that the pace of compaction is never visible.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_ids::{Revision, Term};
use quorate_models::keys::{
    self, Command, Compare, CompareOp, CompareTarget, DeleteRange, HistoryResume, KeyEvent, KeyValue, Keys,
    KeysError, KeysResult, MovePrefix, Op, OpResult, Put, RangeEnd, RangeQuery, RangeReader, RangeResult,
    ReadStep, ReadTxn, SlicedRead, SortOrder, SortTarget, Txn, TxnResult, history_slice, load_value,
};
use quorate_store::Store;

use crate::machine::KeysMachine;
use crate::reference::{CommandOutcome, KeyChange, Kv, RangeOutcome, ReferenceKeys};

#[derive(Clone, Debug)]
pub enum TestAction {
    Apply(Command),
    /// Compacts to this many revisions before the current one.
    CompactBack(u64),
    CompactStep(usize),
    /// Reopens the model, as after a restart.
    Reopen,
    /// Writes a checkpoint, which evicts bodies from memory.
    Checkpoint,
    /// Rewrites segments, which moves bodies.
    Rewrite,
    Read(RangeQuery, u64),
    /// Runs a read-only transaction outside the log.
    ReadTxn(Txn),
}

fn key() -> impl Strategy<Value = Bytes> {
    let short = "[a-c]{1,2}".prop_map(Bytes::from);
    let long = "[a-c]".prop_map(|letter| Bytes::from(letter.repeat(1000)));
    prop_oneof![9 => short, 1 => long]
}

fn end() -> impl Strategy<Value = RangeEnd> {
    prop_oneof![3 => Just(RangeEnd::Single), 2 => key().prop_map(RangeEnd::Before), 1 => Just(RangeEnd::Unbounded)]
}

fn value() -> impl Strategy<Value = Bytes> {
    "[x-z]{0,3}".prop_map(Bytes::from)
}

fn put() -> impl Strategy<Value = Put> {
    let flags = (any::<bool>(), prop::bool::weighted(0.1), prop::bool::weighted(0.1));
    (key(), value(), prop_oneof![3 => Just(0i64), 2 => 1..4i64, 1 => Just(-5)], flags).prop_map(
        |(key, value, lease, (prev_kv, ignore_value, ignore_lease))| Put {
            key,
            value: if ignore_value { Bytes::new() } else { value },
            lease: if ignore_lease { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRange> {
    (key(), end(), any::<bool>()).prop_map(|(key, end, prev_kv)| DeleteRange { key, end, prev_kv })
}

fn query() -> impl Strategy<Value = RangeQuery> {
    let order = prop_oneof![Just(SortOrder::None), Just(SortOrder::Ascend), Just(SortOrder::Descend)];
    let target = prop_oneof![
        4 => Just(SortTarget::Key),
        1 => Just(SortTarget::Version),
        1 => Just(SortTarget::Create),
        1 => Just(SortTarget::Mod),
        1 => Just(SortTarget::Value)
    ];
    let bound = || prop_oneof![8 => Just(0u64), 1 => 1..40u64].prop_map(Revision);
    let flags = (prop::bool::weighted(0.2), prop::bool::weighted(0.2));
    let end = prop_oneof![end(), Just(RangeEnd::Unbounded)];
    (key(), end, 0..5u64, order, target, flags, [bound(), bound(), bound(), bound()]).prop_map(
        |(key, end, limit, sort_order, sort_target, (keys_only, count_only), bounds)| RangeQuery {
            limit,
            sort_order,
            sort_target,
            keys_only,
            count_only,
            min_mod_revision: bounds[0],
            max_mod_revision: bounds[1],
            min_create_revision: bounds[2],
            max_create_revision: bounds[3],
            ..RangeQuery::new(key, end)
        },
    )
}

fn compare() -> impl Strategy<Value = Compare> {
    let op = prop_oneof![
        Just(CompareOp::Equal),
        Just(CompareOp::Greater),
        Just(CompareOp::Less),
        Just(CompareOp::NotEqual)
    ];
    let target = prop_oneof![
        (0..4i64).prop_map(CompareTarget::Version),
        (0..40i64).prop_map(CompareTarget::Create),
        (0..40i64).prop_map(CompareTarget::Mod),
        value().prop_map(CompareTarget::Value),
        (-1..4i64).prop_map(CompareTarget::Lease)
    ];
    (key(), end(), op, target).prop_map(|(key, end, op, target)| Compare { key, end, op, target })
}

fn range_op() -> impl Strategy<Value = Op> {
    (query(), prop_oneof![3 => Just(0u64), 1 => 0..30u64])
        .prop_map(|(query, revision)| Op::Range(RangeQuery { revision: Revision(revision), ..query }))
}

fn txn() -> impl Strategy<Value = Txn> {
    txn_of(prop_oneof![
        3 => put().prop_map(Op::Put),
        1 => delete().prop_map(Op::DeleteRange),
        1 => range_op()
    ])
}

fn txn_of(leaf: impl Strategy<Value = Op> + 'static) -> impl Strategy<Value = Txn> {
    let with_ops = |op: BoxedStrategy<Op>| {
        (
            prop::collection::vec(compare(), 0..3),
            prop::collection::vec(op.clone(), 0..4),
            prop::collection::vec(op, 0..4),
        )
            .prop_map(|(compare, success, failure)| Txn { compare, success, failure })
    };
    let nested = leaf
        .prop_recursive(3, 12, 3, move |op| {
            with_ops(op.boxed()).prop_map(|txn| Op::Txn(Box::new(txn))).boxed()
        })
        .boxed();
    with_ops(nested)
}

fn move_prefix() -> impl Strategy<Value = MovePrefix> {
    let to = "[a-c]{0,1}".prop_map(Bytes::from);
    let count = prop_oneof![3 => Just(None), 1 => (0..4u64).prop_map(Some)];
    ("[a-c]{1,2}".prop_map(Bytes::from), to, any::<bool>(), count)
        .prop_map(|(from, to, replace, count)| MovePrefix { from, to, replace, count })
}

pub fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        8 => put().prop_map(Command::Put),
        3 => delete().prop_map(Command::DeleteRange),
        4 => txn().prop_map(Command::Txn),
        1 => move_prefix().prop_map(Command::Move),
        1 => (0..40u64).prop_map(|revision| Command::Compact { revision: Revision(revision) }),
        2 => (1..4i64, 1..100i64).prop_map(|(id, ttl_seconds)| Command::LeaseGrant { id, ttl_seconds }),
        1 => (1..4i64).prop_map(|id| Command::LeaseRevoke { id }),
        1 => (1..3u64, prop::collection::vec(1..4i64, 0..3))
            .prop_map(|(term, ids)| Command::LeaseExpire { term: Term(term), ids }),
        1 => (any::<bool>(), any::<u64>(), 1..3u8)
            .prop_map(|(activate, member, alarm)| Command::Alarm { activate, member, alarm }),
    ]
}

pub fn action() -> impl Strategy<Value = TestAction> {
    prop_oneof![
        12 => command().prop_map(TestAction::Apply),
        1 => (0..6u64).prop_map(TestAction::CompactBack),
        2 => (1..5usize).prop_map(TestAction::CompactStep),
        1 => Just(TestAction::Reopen),
        1 => Just(TestAction::Checkpoint),
        1 => Just(TestAction::Rewrite),
        3 => (query(), 0..8u64).prop_map(|(query, back)| TestAction::Read(query, back)),
        3 => txn_of(range_op()).prop_map(TestAction::ReadTxn),
    ]
}

fn kv(store: &Store, kv: &KeyValue) -> Kv {
    Kv {
        key: kv.key.clone(),
        create: kv.meta.create_revision.0,
        modified: kv.meta.mod_revision.0,
        version: kv.meta.version,
        lease: kv.meta.lease,
        value: load_value(store, &kv.value).expect("the value is readable"),
    }
}

fn kvs(store: &Store, stored: &[KeyValue]) -> Vec<Kv> {
    stored.iter().map(|stored| kv(store, stored)).collect()
}

fn range_outcome(store: &Store, result: &RangeResult) -> RangeOutcome {
    RangeOutcome { kvs: kvs(store, &result.kvs), count: result.count, more: result.more }
}

fn outcome_of(store: &Store, result: &KeysResult) -> CommandOutcome {
    match result {
        KeysResult::Put(put) => {
            CommandOutcome::Put(put.revision.0, put.previous.as_ref().map(|old| kv(store, old)))
        }
        KeysResult::DeleteRange(result) => {
            CommandOutcome::Delete(result.revision.0, result.deleted, kvs(store, &result.previous))
        }
        KeysResult::Txn(result) => txn_outcome(store, result),
        KeysResult::Move { revision, moved, replaced } => {
            CommandOutcome::Moved(revision.0, *moved, *replaced)
        }
        KeysResult::Compact { revision }
        | KeysResult::LeaseGrant { revision, .. }
        | KeysResult::LeaseRevoke { revision }
        | KeysResult::Alarm { revision }
        | KeysResult::Import { revision } => CommandOutcome::Ok(revision.0),
        KeysResult::LeaseExpire { revision, expired } => CommandOutcome::Expired(revision.0, expired.clone()),
        KeysResult::Rejected { revision, .. } => CommandOutcome::Rejected(revision.0),
        KeysResult::Deferred(_) => unreachable!("the result has been completed"),
        KeysResult::StaleAuth { .. } | KeysResult::UsersChanged { .. } => {
            unreachable!("users and roles are tested separately")
        }
    }
}

fn txn_outcome(store: &Store, result: &TxnResult) -> CommandOutcome {
    let outcomes = result.responses.iter().map(|result| match result {
        OpResult::Range(result) => CommandOutcome::Range(result.revision.0, range_outcome(store, result)),
        OpResult::Put(put) => outcome_of(store, &KeysResult::Put(put.clone())),
        OpResult::DeleteRange(delete) => outcome_of(store, &KeysResult::DeleteRange(delete.clone())),
        OpResult::Txn(txn) => txn_outcome(store, txn),
    });
    CommandOutcome::Txn(0, result.succeeded, outcomes.collect())
}

fn change(store: &Store, event: &KeyEvent) -> KeyChange {
    KeyChange {
        kind: event.kind,
        key: event.kv.key.clone(),
        after: (event.kind == keys::EventKind::Put).then(|| kv(store, &event.kv)),
        before: event.previous.as_ref().map(|before| kv(store, before)),
    }
}

/// Runs a read in very small slices, to exercise resumption, and calls `between` between them.
pub fn read_in_slices<R: SlicedRead>(
    store: &Store,
    mut reading: R,
    budget: usize,
    between: &mut dyn FnMut(&R),
) -> Result<R::Output, KeysError> {
    loop {
        let step = reading.step(&store.read(), budget)?;
        match step {
            ReadStep::Done(result) => return Ok(result),
            ReadStep::More => {}
            ReadStep::NeedBodies(bodies) => {
                assert!(!bodies.is_empty(), "a request for bodies must not be empty");
                for location in bodies {
                    reading.loaded(location, store.load(location).expect("the body is readable"));
                }
            }
        }
        between(&reading);
    }
}

/// Checks that a read-only transaction returns the same result as it would through the log.
fn check_read_txn(machine: &KeysMachine, reference: &ReferenceKeys, txn: &Txn) {
    let expected = reference.clone().apply(&Command::Txn(txn.clone()), machine.term);
    for budget in [1, 2, 1000] {
        let reading = ReadTxn::start(&machine.store.read(), txn);
        let actual = match read_in_slices(&machine.store, reading, budget, &mut |_| {}) {
            Ok(result) => txn_outcome(&machine.store, &result),
            Err(_) => CommandOutcome::Rejected(reference.revision()),
        };
        assert_eq!(actual, expected, "{txn:?} in slices of {budget}");
    }
}

fn check_history(machine: &KeysMachine, reference: &ReferenceKeys, budget: usize) {
    let from = reference.compacted.max(2);
    let mut resume = HistoryResume::from(Revision(from));
    let mut changes: Vec<(u64, KeyChange)> = Vec::new();
    while resume.revision().0 <= reference.revision() {
        let slice = history_slice(&machine.store.read(), &mut resume, Revision(u64::MAX - 1), budget)
            .expect("the history is readable");
        for part in slice {
            let part_changes =
                part.events().iter().map(|event| (part.revision.0, change(&machine.store, event)));
            changes.extend(part_changes);
        }
    }
    let mut expected = Vec::new();
    for (revision, list) in reference.changes.range(from..) {
        let compacted = *revision == reference.compacted;
        // At the compacted revision itself, changes are retained but their previous versions are not.
        for change in list {
            let before = change.before.clone().filter(|_| !compacted);
            expected.push((*revision, KeyChange { before, ..change.clone() }));
        }
    }
    assert_eq!(changes, expected);
}

fn check_everything(machine: &KeysMachine, reference: &ReferenceKeys) {
    let everything = RangeQuery::new(Bytes::new(), RangeEnd::Unbounded);
    for revision in reference.compacted.max(1)..=reference.revision() {
        let query = RangeQuery { revision: Revision(revision), ..everything.clone() };
        let result = machine.range(&query);
        assert_eq!(
            range_outcome(&machine.store, &result),
            reference.range(&query).expect("the revision is readable"),
            "at {revision}"
        );
    }
    check_history(machine, reference, 2);
}

pub fn check(actions: Vec<TestAction>) {
    let mut machine = KeysMachine::cold();
    // A second member applies the same commands but never compacts physically. Its hashes must match.
    let mut other = KeysMachine::new();
    let mut reference = ReferenceKeys::new();
    for action in actions {
        match action {
            TestAction::Apply(command) => apply_all(&mut machine, &mut other, &mut reference, &command),
            TestAction::CompactBack(back) => {
                let revision = Revision(reference.revision().saturating_sub(back));
                apply_all(&mut machine, &mut other, &mut reference, &Command::Compact { revision });
            }
            TestAction::CompactStep(budget) => {
                machine.keys.compact_step(&mut machine.store.write(), budget);
            }
            TestAction::Reopen => machine.keys = Keys::open(&machine.store.read()),
            TestAction::Checkpoint => machine.checkpoint(),
            TestAction::Rewrite => machine.rewrite(),
            TestAction::ReadTxn(txn) => check_read_txn(&machine, &reference, &txn),
            TestAction::Read(query, back) => {
                let at = Revision(reference.revision().saturating_sub(back).max(1).max(reference.compacted));
                let query = RangeQuery { revision: at, ..query };
                let expected = reference.range(&query).expect("the revision is readable");
                for budget in [1, 2, 1000] {
                    let reading = RangeReader::start(&machine.store.read(), &query);
                    let result = reading
                        .and_then(|reading| read_in_slices(&machine.store, reading, budget, &mut |_| {}))
                        .expect("the revision is readable");
                    assert_eq!(
                        range_outcome(&machine.store, &result),
                        expected,
                        "{query:?} in slices of {budget}"
                    );
                }
            }
        }
        assert_eq!(machine.hashes(), other.hashes(), "the pace of compaction changed the hashes");
    }
    check_everything(&machine, &reference);
    machine.compact_fully();
    check_everything(&machine, &reference);
    check_events(&machine, &reference);
    let hash = |machine: &KeysMachine| {
        keys::hash_kv(&machine.store, Revision(0), || ()).expect("the hash can be computed").hash
    };
    assert_eq!(hash(&machine), hash(&other));
}

fn apply_all(
    machine: &mut KeysMachine,
    other: &mut KeysMachine,
    reference: &mut ReferenceKeys,
    command: &Command,
) {
    let result = machine.apply(command);
    other.apply(command);
    let expected = reference.apply(command, machine.term);
    assert_eq!(outcome_of(&machine.store, &result), expected, "{command:?}");
    if let KeysResult::Txn(result) = result {
        assert_eq!(result.revision.0, reference.revision());
    }
    assert_eq!(machine.keys.revision().0, reference.revision());
    assert_eq!(machine.keys.compacted().0, reference.compacted);
}

/// Checks the live events. A previous value may have been compacted since, so only its metadata is compared.
fn check_events(machine: &KeysMachine, reference: &ReferenceKeys) {
    let mut live = Vec::new();
    for events in &machine.events {
        for event in events.events() {
            let kind = event.kind;
            let previous = event.previous.as_ref().map(|kv| (kv.meta.mod_revision.0, kv.meta.version));
            live.push((events.revision.0, kind, event.kv.key.clone(), previous));
        }
    }
    let expected: Vec<_> = reference
        .changes
        .iter()
        .flat_map(|(revision, list)| list.iter().map(|change| (*revision, change.clone())))
        .map(|(revision, change)| {
            let previous = change.before.map(|kv| (kv.modified, kv.version));
            (revision, change.kind, change.key, previous)
        })
        .collect();
    assert_eq!(live, expected);
}

/// Applies all commands, compacts all history, and only then reads the deferred results.
fn check_deferred_results(commands: &[Command], budget: usize) {
    let (mut machine, mut reference) = (KeysMachine::cold(), ReferenceKeys::new());
    let mut unread = Vec::new();
    for command in commands {
        let expected = reference.apply(command, machine.term);
        if let KeysResult::Deferred(deferred) = machine.apply_only(command, &mut |_, _| {}) {
            unread.push((deferred, expected));
        }
        machine.keys.compact_step(&mut machine.store.write(), budget);
    }
    machine.apply(&Command::Compact { revision: machine.keys.revision() });
    machine.checkpoint();
    for (deferred, expected) in unread {
        for _ in 0..3 {
            machine.keys.compact_step(&mut machine.store.write(), 1000);
        }
        let result = read_in_slices(&machine.store, deferred.reader(), budget, &mut |_| {});
        assert_eq!(outcome_of(&machine.store, &result.expect("the history is pinned")), expected);
    }
    machine.compact_fully();
    assert_eq!(keys::physically_compacted_revision(&machine.store.read()), machine.keys.revision());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_commands_reads_and_compactions_agree_with_the_reference(actions in prop::collection::vec(action(), 1..60)) {
        check(actions);
    }

    #[test]
    fn deferred_results_show_their_own_entry_after_later_changes_and_compaction(
        commands in prop::collection::vec(command(), 1..40), budget in 1..5usize
    ) {
        check_deferred_results(&commands, budget);
    }

    #[test]
    fn random_bytes_never_panic_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(command) = keys::decode(&bytes) {
            prop_assert_eq!(keys::decode(&keys::encode(&command)), Ok(command));
        }
    }

    #[test]
    fn corrupt_command_never_panics_the_decoder(
        command in command(), cut in any::<prop::sample::Index>(), flip in any::<prop::sample::Index>(), bit in 0..8u8
    ) {
        let encoded = keys::encode(&command);
        prop_assert_eq!(keys::decode(&encoded), Ok(command));
        let short = encoded.slice(..cut.index(encoded.len()));
        prop_assert!(keys::decode(&short).is_err(), "a truncated command must not decode");
        let mut flipped = encoded.to_vec();
        flipped[flip.index(encoded.len())] ^= 1 << bit;
        if let Ok(command) = keys::decode(&Bytes::from(flipped)) {
            prop_assert_eq!(keys::decode(&keys::encode(&command)), Ok(command));
        }
    }
}
