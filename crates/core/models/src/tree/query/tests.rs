//! Tests of reads while the tree changes between slices.

use proptest::prelude::*;
use quorate_ids::{ClusterTime, LogIndex, Term, WallTime};

use super::super::{Command, NodeWrite, Tree};
use super::*;
use crate::{ApplyCursor, ApplyStep, EntryTimestamps};

struct TestTree {
    store: Store,
    tree: Tree,
    log_index: u64,
}

impl TestTree {
    fn new() -> Self {
        let store = Store::in_memory();
        let tree = Tree::open(&store.read());
        Self { store, tree, log_index: 0 }
    }

    fn apply(&mut self, command: &Command) {
        self.log_index += 1;
        let timestamps = EntryTimestamps {
            index: LogIndex(self.log_index),
            term: Term(1),
            cluster_time: ClusterTime(self.log_index * 1_000_000_000),
            wall_time: WallTime(self.log_index * 1_000_000_000),
        };
        let mut tables = self.store.write();
        tables.begin_command(timestamps.index);
        let mut cursor = ApplyCursor::default();
        while self.tree.apply(&mut tables, command, &timestamps, &mut cursor) == ApplyStep::More {}
    }
}

fn path(text: &str) -> Path {
    Path::clean(text.as_bytes()).expect("the path is valid")
}

fn unlimited_get(root: &str, recursive: bool) -> GetQuery {
    GetQuery { path: path(root), recursive, bytes_max: usize::MAX }
}

fn finished(walk: TreeWalk<'_>) -> (u64, Option<Node>, Vec<Node>, usize) {
    (walk.index, walk.node, walk.descendants.into_values().collect(), walk.bytes)
}

fn some_path() -> impl Strategy<Value = Path> {
    let name = prop::sample::select(vec!["a", "b", "c", "_h"]);
    prop::collection::vec(name, 1..5).prop_map(|names| path(&names.join("/")))
}

fn write() -> impl Strategy<Value = NodeWrite> {
    (some_path(), "[xyz]{0,3}", prop::bool::weighted(0.3), prop::option::of(0..40u64)).prop_map(
        |(path, value, dir, ttl_seconds)| {
            let value = if dir { Bytes::new() } else { value.into() };
            NodeWrite { path, value, dir, ttl_seconds, refresh: false }
        },
    )
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        6 => write().prop_map(Command::Set),
        2 => write().prop_map(Command::Update),
        2 => some_path().prop_map(|path| Command::Delete { path, dir: true, recursive: true }),
        1 => Just(Command::Expire { term: Term(1), nodes_max: 3 }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 384, ..ProptestConfig::default() })]

    #[test]
    fn sliced_walk_equals_a_single_read_at_its_final_index(
        before in prop::collection::vec(command(), 0..40),
        between in prop::collection::vec(prop::collection::vec(command(), 0..4), 0..60),
        slice in 1..4usize,
        root in prop_oneof![3 => Just("/"), 1 => Just("/a"), 1 => Just("/a/b")],
        recursive in prop::bool::weighted(0.8),
    ) {
        let mut harness = TestTree::new();
        before.iter().for_each(|command| harness.apply(command));
        let get = unlimited_get(root, recursive);
        let mut walk = TreeWalk { slice, ..TreeWalk::new(&get) };
        let mut between = between.into_iter();
        loop {
            let progress = walk.slice(&harness.store.read());
            match progress {
                Ok(WalkProgress::More) => {}
                // The requested node was replaced, so the walk starts over.
                Ok(WalkProgress::Behind) => walk = TreeWalk { slice, ..TreeWalk::new(&get) },
                Ok(WalkProgress::Done) => {
                    let mut single_slice = TreeWalk { slice: usize::MAX, ..TreeWalk::new(&get) };
                    prop_assert!(matches!(single_slice.slice(&harness.store.read()), Ok(WalkProgress::Done)));
                    prop_assert_eq!(finished(walk), finished(single_slice));
                    break;
                }
                Err(error) => {
                    let mut single_slice = TreeWalk { slice: usize::MAX, ..TreeWalk::new(&get) };
                    prop_assert_eq!(single_slice.slice(&harness.store.read()).err(), Some(error));
                    break;
                }
            }
            between.next().into_iter().flatten().for_each(|command| harness.apply(&command));
        }
    }
}

#[test]
fn walk_that_falls_behind_the_history_starts_over() {
    let mut harness = TestTree::new();
    for name in 0..20 {
        harness.apply(&Command::Set(NodeWrite::file(path(&format!("/{name}")), "x".into())));
    }
    harness.apply(&Command::SetHistoryWindow { events: 2 });
    let get = unlimited_get("/", true);
    let mut walk = TreeWalk { slice: 5, ..TreeWalk::new(&get) };
    assert!(matches!(walk.slice(&harness.store.read()), Ok(WalkProgress::More)));
    for round in 0..3 {
        harness.apply(&Command::Set(NodeWrite::file(path("/3"), format!("{round}").into())));
    }
    assert!(matches!(walk.slice(&harness.store.read()), Ok(WalkProgress::Behind)));
}

#[test]
fn directory_ttl_update_during_a_walk_keeps_its_contents() {
    let mut harness = TestTree::new();
    for name in ["/a/1", "/a/2", "/b"] {
        harness.apply(&Command::Set(NodeWrite::file(path(name), "x".into())));
    }
    let get = unlimited_get("/", true);
    let mut walk = TreeWalk { slice: 3, ..TreeWalk::new(&get) };
    assert!(matches!(walk.slice(&harness.store.read()), Ok(WalkProgress::More)));
    let renewed = NodeWrite { ttl_seconds: Some(60), ..NodeWrite::file(path("/a"), Bytes::new()) };
    harness.apply(&Command::Update(renewed));
    assert!(matches!(walk.slice(&harness.store.read()), Ok(WalkProgress::Done)));
    let mut single_slice = TreeWalk::new(&get);
    assert!(matches!(single_slice.slice(&harness.store.read()), Ok(WalkProgress::Done)));
    assert_eq!(finished(walk), finished(single_slice));
}
