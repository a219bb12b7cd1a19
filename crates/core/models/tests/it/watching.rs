//! Tests that a watcher receives every event in its range once and in order, whether live or from the
//! history.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_ids::Revision;
use quorate_models::keys::watch::{KeysFeed, RevisionEvents, WatchId, WatchMatches, WatchSet, Watcher};
use quorate_models::keys::{
    self, Command, EventKind, HistoryResume, KeysError, KeysResult, RangeEnd, history_slice, load_previous,
};

use crate::machine::{KeysMachine, bytes};
use crate::model::command;
use crate::reference::{ReferenceKeys, within};

fn watcher(key: Bytes, end: RangeEnd, from: u64) -> Watcher {
    Watcher { key, end, no_put: false, no_delete: false, prev_kv: false, next_revision: Revision(from) }
}

type ReceivedEvents = Vec<(u64, EventKind, Bytes)>;

/// A thread's watchers and the events that each has received.
struct WatchThread {
    set: WatchSet,
    /// For each watcher, its request (with the resolved start revision) and the events received.
    received: BTreeMap<WatchId, (Watcher, ReceivedEvents)>,
}

impl WatchThread {
    fn new(next: Revision) -> Self {
        Self { set: WatchSet::new(next), received: BTreeMap::new() }
    }

    fn add(&mut self, mut watcher: Watcher) -> WatchId {
        let id = self.set.add(watcher.clone());
        watcher.next_revision = self.set.get(id).expect("the watcher was just added").next_revision;
        self.received.insert(id, (watcher, Vec::new()));
        id
    }

    fn deliver(&mut self, events: &RevisionEvents, matches: &WatchMatches) {
        for (id, indexes) in matches.by_watcher() {
            let received = &mut self.received.get_mut(&id).expect("the watcher exists").1;
            for index in indexes {
                let event = &events.events()[index];
                received.push((events.revision.0, event.kind, event.kv.key.clone()));
            }
        }
    }

    /// Delivers revisions from the feed, or skips ahead if they were evicted.
    fn deliver_from_feed(&mut self, feed: &KeysFeed) {
        match feed.since(self.set.next_revision(), 3) {
            Ok(revisions) => {
                for events in revisions {
                    let matches = self.set.deliver(&events);
                    self.deliver(&events, &matches);
                }
            }
            Err(_) => self.set.skip_to(feed.next_revision()),
        }
    }

    /// Reads one slice of history for unsynced watchers, and cancels those whose revision is compacted.
    fn deliver_from_history(&mut self, machine: &KeysMachine, budget: usize) {
        let Some(from) = self.set.oldest_unsynced_position() else { return };
        let mut resume = from;
        let slice = history_slice(&machine.store.read(), &mut resume, Revision(u64::MAX - 1), budget);
        match slice {
            Ok(slice) => {
                let matches = self.set.catch_up(from, &slice, resume);
                for (events, matches) in slice.iter().zip(&matches) {
                    self.deliver(events, matches);
                }
            }
            Err(KeysError::Compacted { oldest, .. }) => {
                let cancelled = self.set.cancel_compacted(oldest);
                assert!(!cancelled.is_empty(), "the watchers that need compacted revisions are cancelled");
                cancelled.iter().for_each(|id| {
                    self.received.remove(id);
                });
            }
            Err(error) => panic!("{error}"),
        }
    }
}

#[derive(Clone, Debug)]
enum TestAction {
    Apply(Command),
    Watch(Bytes, RangeEnd, u64, bool, bool),
    Unwatch(prop::sample::Index),
    Live,
    History(usize),
}

fn action() -> impl Strategy<Value = TestAction> {
    let end = prop_oneof![
        Just(RangeEnd::Single),
        "[a-d]{1,2}".prop_map(|end| RangeEnd::Before(Bytes::from(end))),
        Just(RangeEnd::Unbounded)
    ];
    prop_oneof![
        5 => command().prop_map(TestAction::Apply),
        2 => ("[a-c]{0,2}", end, 0..20u64, prop::bool::weighted(0.2), prop::bool::weighted(0.2))
            .prop_map(|(key, end, from, no_put, no_delete)| {
                TestAction::Watch(Bytes::from(key), end, from, no_put, no_delete)
            }),
        1 => any::<prop::sample::Index>().prop_map(TestAction::Unwatch),
        2 => Just(TestAction::Live),
        2 => (1..4usize).prop_map(TestAction::History),
    ]
}

fn check(actions: Vec<TestAction>, feed_bytes_max: usize) {
    let mut machine = KeysMachine::new();
    let mut reference = ReferenceKeys::new();
    let feed = KeysFeed::new(machine.keys.revision(), feed_bytes_max);
    let mut thread = WatchThread::new(feed.next_revision());
    for action in actions {
        match action {
            TestAction::Apply(command) => {
                machine.apply(&command);
                reference.apply(&command, machine.term);
                machine.events.drain(..).for_each(|events| feed.push(events));
            }
            TestAction::Watch(key, end, from, no_put, no_delete) => {
                thread.add(Watcher { no_put, no_delete, ..watcher(key, end, from) });
            }
            TestAction::Unwatch(choice) if !thread.received.is_empty() => {
                let ids: Vec<_> = thread.received.keys().copied().collect();
                let id = *choice.get(&ids);
                let removed = thread.set.remove(id).expect("the watcher exists");
                let (watcher, received) = thread.received.remove(&id).expect("the watcher exists");
                let until = removed.next_revision.0;
                let complete: Vec<_> =
                    received.into_iter().filter(|(revision, ..)| *revision < until).collect();
                assert_eq!(complete, expected_events(&reference, &watcher, until));
            }
            TestAction::Unwatch(_) => {}
            TestAction::Live => thread.deliver_from_feed(&feed),
            TestAction::History(budget) => thread.deliver_from_history(&machine, budget),
        }
    }
    while thread.set.next_revision() < feed.next_revision() {
        thread.deliver_from_feed(&feed);
    }
    while thread.set.oldest_unsynced_position().is_some() {
        thread.deliver_from_history(&machine, 2);
    }
    assert_eq!(thread.set.len(), thread.received.len());
    for (id, (watcher, received)) in &thread.received {
        assert!(thread.set.is_synced(*id));
        assert_eq!(*received, expected_events(&reference, watcher, u64::MAX), "{watcher:?}");
    }
}

/// Returns the events that a watcher should have received below the revision `until`.
fn expected_events(reference: &ReferenceKeys, watcher: &Watcher, until: u64) -> ReceivedEvents {
    let mut expected = Vec::new();
    for (revision, changes) in
        reference.changes.range(watcher.next_revision.0..until.max(watcher.next_revision.0))
    {
        for change in changes {
            let filtered = match change.kind {
                EventKind::Put => watcher.no_put,
                EventKind::Delete => watcher.no_delete,
            };
            if !filtered && within(&change.key, &watcher.key, &watcher.end) {
                expected.push((*revision, change.kind, change.key.clone()));
            }
        }
    }
    expected
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_watcher_gets_each_of_its_events_once_and_in_order(
        actions in prop::collection::vec(action(), 1..80), feed_bytes_max in prop_oneof![Just(0usize), Just(1500), Just(1 << 20)]
    ) {
        check(actions, feed_bytes_max);
    }
}

#[test]
fn a_watch_from_the_compacted_revision_gets_it_and_one_from_below_is_cancelled() {
    let mut machine = KeysMachine::new();
    machine.put("a", "1");
    machine.delete("a", RangeEnd::Single);
    machine.put("b", "1");
    machine.apply(&Command::Compact { revision: Revision(3) });
    machine.compact_fully();
    let mut thread = WatchThread::new(machine.keys.revision().next());
    let at = thread.add(watcher(Bytes::new(), RangeEnd::Unbounded, 3));
    let below = thread.add(watcher(Bytes::new(), RangeEnd::Unbounded, 2));
    while thread.set.oldest_unsynced_position().is_some() {
        thread.deliver_from_history(&machine, 10);
    }
    assert!(!thread.received.contains_key(&below), "revision 2 is compacted");
    assert_eq!(thread.received[&at].1, [(3, EventKind::Delete, bytes("a")), (4, EventKind::Put, bytes("b"))]);
}

#[test]
fn one_event_finds_its_watchers_among_many_ranges() {
    let mut machine = KeysMachine::new();
    let mut thread = WatchThread::new(machine.keys.revision().next());
    let mut ids = Vec::new();
    for number in 0..3000u32 {
        let (from, to) =
            (format!("{:05}", number * 7 % 3000), format!("{:05}", number * 7 % 3000 + number % 50));
        ids.push(thread.add(watcher(bytes(&from), RangeEnd::Before(bytes(&to)), 0)));
    }
    for id in ids.iter().step_by(3) {
        thread.set.remove(*id);
        thread.received.remove(id);
    }
    machine.put("01500", "value");
    for events in machine.events.drain(..) {
        let matches = thread.set.deliver(&events);
        thread.deliver(&events, &matches);
    }
    let mut matched = 0;
    for (watcher, received) in thread.received.values() {
        let inside = within(b"01500", &watcher.key, &watcher.end);
        assert_eq!(received.len(), usize::from(inside));
        matched += received.len();
    }
    assert!(matched > 5, "{matched} watchers");
}

#[test]
fn feed_respects_its_size_limit_and_reports_evictions() {
    let mut machine = KeysMachine::new();
    let feed = KeysFeed::new(Revision(1), 20_000);
    for _ in 0..100 {
        machine.put("a", &"v".repeat(500));
    }
    machine.events.drain(..).for_each(|events| feed.push(events));
    let too_old = feed.since(Revision(2), 10).expect_err("revision 2 was evicted");
    assert!(too_old.oldest > Revision(60), "{too_old}");
    let buffered = feed.since(too_old.oldest, 1000).expect("the oldest revision is still buffered");
    assert_eq!(buffered.last().map(|events| events.revision), Some(Revision(101)));
    assert!(feed.since(Revision(102), 10).expect("a future revision is not an error").is_empty());
}

#[test]
fn a_revision_too_large_for_memory_reaches_watchers_through_history() {
    let mut machine = KeysMachine::new();
    let feed = KeysFeed::new(Revision(1), 64 << 20);
    let mut thread = WatchThread::new(feed.next_revision());
    let id = thread.add(watcher(Bytes::new(), RangeEnd::Unbounded, 0));
    let ops = (0..20_000).map(|number| keys::Op::Put(crate::machine::put(&format!("{number:06}"), "value")));
    let txn = keys::Txn { compare: vec![], success: ops.collect(), failure: vec![] };
    assert!(matches!(machine.apply(&Command::Txn(txn)), KeysResult::Txn(_)));
    machine.put("after", "value");
    assert!(machine.events[0].events.is_none(), "20,000 events exceed the in-memory limit for one revision");
    machine.events.drain(..).for_each(|events| feed.push(events));
    thread.deliver_from_feed(&feed);
    assert!(!thread.set.is_synced(id));
    let mut late = None;
    while thread.set.oldest_unsynced_position().is_some() {
        thread.deliver_from_history(&machine, 1000);
        // This watcher joins while the large revision is being delivered in parts, and must still receive all
        // of it.
        late.get_or_insert_with(|| thread.add(watcher(Bytes::new(), RangeEnd::Unbounded, 2)));
    }
    for id in [id, late.expect("the late watcher was added")] {
        let received = &thread.received[&id].1;
        assert_eq!(received.len(), 20_001);
        assert!(received.is_sorted_by_key(|(revision, ..)| *revision));
    }
    assert_eq!(HistoryResume::from(Revision(7)).revision(), Revision(7));
}

#[test]
fn previous_value_survives_record_moves_until_compacted() {
    let mut machine = KeysMachine::cold();
    for number in 0..50 {
        machine.put(&format!("{number:02}"), &"before".repeat(100));
    }
    machine.checkpoint();
    for number in 0..50 {
        machine.put(&format!("{number:02}"), "after");
    }
    let events: Vec<_> = machine.events.drain(..).flat_map(|events| events.events().to_vec()).collect();
    let previous = |machine: &KeysMachine, event| {
        load_previous(&machine.store, event).expect("the previous value is readable")
    };
    let before = |kv: keys::KeyValue| kv.value == keys::Value::Inline(bytes(&"before".repeat(100)));
    assert!(events[..50].iter().all(|event| previous(&machine, event).is_none()));
    assert!(events[50..].iter().all(|event| previous(&machine, event).is_some_and(before)));
    // Compaction removes most old versions. The rewrite then moves the remaining records and deletes their
    // segments.
    machine.apply(&Command::Compact { revision: Revision(97) });
    machine.compact_fully();
    machine.checkpoint();
    machine.rewrite();
    let moved =
        |event: &&keys::KeyEvent| match &event.previous.as_ref().expect("the event is an overwrite").value {
            keys::Value::Stored(at) => machine.store.load(*at).is_err(),
            _ => false,
        };
    assert!(events[97..].iter().filter(moved).count() > 0, "no record moved, so the test proves nothing");
    // Revision 97 is still readable, so the versions superseded after it still exist.
    for event in &events[50..] {
        let matched = previous(&machine, event);
        let still_there = event.kv.meta.mod_revision > Revision(97);
        assert!(matched.is_some() || !still_there);
        assert!(matched.is_none_or(before));
    }
}
