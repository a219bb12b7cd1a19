//! Tests of live watches: which watchers are notified, and what a slow reader gets.

use std::sync::Arc;

use quorate_ids::TreeIndex;
use quorate_models::EventsEvicted;
use quorate_models::tree::{Command, Feed, NodeWrite, TreeEvent, Watch, WatchSet};

use super::machine::{TreeMachine, directory, file, path_of};

fn watch(path: &str, recursive: bool) -> Watch {
    Watch { path: path_of(path), recursive }
}

fn last(machine: &TreeMachine) -> Arc<TreeEvent> {
    machine.events.last().expect("an event was published").clone()
}

#[test]
fn watch_set_finds_exactly_the_matching_watchers() {
    let mut machine = TreeMachine::new();
    let paths = ["/", "/a", "/a/b", "/a/b/c", "/a/_h", "/a/_h/x", "/ab", "/z"];
    let mut set = WatchSet::default();
    let mut watches = Vec::new();
    for path in paths {
        for recursive in [false, true] {
            watches.push((set.add(watch(path, recursive)), watch(path, recursive)));
        }
    }
    let removed = watches.remove(3);
    assert_eq!(set.remove(removed.0), Some(removed.1));
    let commands = [
        Command::Set(file("/a/b/c", "1")),
        Command::Set(file("/a/_h/x", "1")),
        Command::Set(file("/ab", "1")),
        Command::Update(NodeWrite { refresh: true, ..file("/ab", "") }),
        Command::Set(directory("/z")),
        Command::Delete { path: path_of("/z"), dir: true, recursive: false },
        Command::Delete { path: path_of("/a/_h"), dir: true, recursive: true },
        Command::Delete { path: path_of("/a"), dir: true, recursive: true },
    ];
    let mut match_counts = Vec::new();
    for command in commands {
        machine.apply(&command);
        let event = last(&machine);
        let expected: Vec<_> = watches.iter().filter(|(_, w)| w.matches(&event)).map(|(id, _)| *id).collect();
        assert_eq!(set.matches(&event), expected, "{event:?}");
        match_counts.push(expected.len());
    }
    assert_eq!(match_counts[3], 0, "a refresh notifies no watchers");
    // The remaining watchers of `/a` and its descendants, plus the recursive watcher of the root.
    assert_eq!(match_counts[7], 10);
}

#[test]
fn feed_returns_events_in_order_and_reports_evictions() {
    let mut machine = TreeMachine::new();
    let feed = Feed::new(TreeIndex(1), 3, 1 << 20);
    for number in 1..=5 {
        machine.apply(&Command::Set(file("/foo", &number.to_string())));
        feed.push([Arc::new(last(&machine).into())]);
    }
    let indexes = |from: u64, max| {
        feed.since(TreeIndex(from), max)
            .map(|events| events.iter().map(|e| e.event.index.0).collect::<Vec<_>>())
    };
    assert_eq!(indexes(3, 10), Ok(vec![3, 4, 5]));
    assert_eq!(indexes(4, 1), Ok(vec![4]));
    assert_eq!(indexes(6, 10), Ok(vec![]));
    assert_eq!(indexes(2, 10), Err(EventsEvicted { requested: TreeIndex(2), oldest: TreeIndex(3) }));
    feed.restart(TreeIndex(10));
    assert_eq!(feed.next(), TreeIndex(10));
    assert_eq!(indexes(9, 10), Err(EventsEvicted { requested: TreeIndex(9), oldest: TreeIndex(10) }));
}

#[test]
fn a_feed_is_bounded_in_bytes_and_encodes_each_event_once() {
    let mut machine = TreeMachine::new();
    let feed = Feed::new(TreeIndex(1), 1000, 10_000);
    for _ in 0..50 {
        machine.apply(&Command::Set(file("/foo", &"x".repeat(1000))));
        feed.push([Arc::new(last(&machine).into())]);
    }
    let (from, next) =
        (feed.since(TreeIndex(1), 1).expect_err("the first event was evicted").oldest, feed.next());
    assert_eq!(next, TreeIndex(51));
    assert!(next.0 - from.0 < 10, "{from} to {next}");
    let buffered = feed.since(from, 1).expect("the oldest event is buffered");
    let mut encodings = 0;
    for _ in 0..3 {
        buffered[0].encoded(|_| {
            encodings += 1;
            Some("encoded".into())
        });
    }
    assert_eq!(encodings, 1);
}
