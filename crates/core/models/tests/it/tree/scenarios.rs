//! Tests of individual behaviors that clients of etcd's v2 API rely on.

use quorate_ids::{Term, TreeIndex, WallTime};
use quorate_models::tree::{
    Command, CompareFailure, Conditions, NameStyle, NodeWrite, Path, TreeAction, TreeError, TreeEvent,
    TreeResult, Value,
};

use super::machine::{TreeMachine, directory, file, path_of};

fn expect_event(result: TreeResult) -> TreeEvent {
    match result {
        TreeResult::Changed(event) => TreeEvent::clone(&event),
        other => panic!("expected a change: {other:?}"),
    }
}

fn expect_error(result: TreeResult) -> TreeError {
    match result {
        TreeResult::Rejected { error, .. } => error,
        other => panic!("expected a rejection: {other:?}"),
    }
}

fn text(value: &str) -> Value {
    Value::Inline(bytes::Bytes::copy_from_slice(value.as_bytes()))
}

fn delete(path: &str, dir: bool, recursive: bool) -> Command {
    Command::Delete { path: path_of(path), dir, recursive }
}

#[test]
fn the_first_write_after_three_machines_joined_has_index_four() {
    let mut machine = TreeMachine::new();
    for number in 1..=3 {
        let registration = Command::Create(file(&format!("/_etcd/machines/machine{number}"), "raft=…"));
        assert_eq!(expect_event(machine.apply(&registration)).index, TreeIndex(number));
    }
    let set = expect_event(machine.apply(&Command::Set(file("/foo", "bar"))));
    assert_eq!((set.node.created, set.node.modified), (TreeIndex(4), TreeIndex(4)));
    let (_, node, machines) =
        machine.get("/_etcd/machines", false).expect("a hidden node can be read directly");
    assert_eq!((node.created, node.modified, machines.len()), (TreeIndex(1), TreeIndex(1), 3));
    let (_, _, descendants) = machine.get("/", true).expect("the root exists");
    assert_eq!(descendants.len(), 1, "hidden nodes must not be listed: {descendants:?}");
}

#[test]
fn initial_index_is_set_once_and_first_write_follows_it() {
    let mut machine = TreeMachine::new();
    for _ in 0..3 {
        machine.apply(&Command::SetInitialIndex { index: TreeIndex(3) });
    }
    assert_eq!(expect_event(machine.apply(&Command::Set(file("/foo", "bar")))).index, TreeIndex(4));
    machine.apply(&Command::SetInitialIndex { index: TreeIndex(90) });
    assert_eq!(expect_event(machine.apply(&Command::Set(file("/foo", "baz")))).index, TreeIndex(5));
    machine.assert_matches_reference();
}

#[test]
fn rejected_command_consumes_no_index() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/dir/file", "1")));
    let mut twice = |command: &Command| {
        assert_eq!(machine.apply(command).index(), TreeIndex(1));
        expect_error(machine.apply(command))
    };
    let path = path_of;
    assert_eq!(twice(&Command::Set(file("/", "x"))), TreeError::RootReadOnly);
    assert_eq!(twice(&delete("/", true, true)), TreeError::RootReadOnly);
    assert_eq!(twice(&Command::Set(file("/dir", "x"))), TreeError::NotFile { path: path("/dir") });
    assert_eq!(twice(&Command::Set(directory("/dir"))), TreeError::NotFile { path: path("/dir") });
    assert_eq!(
        twice(&Command::Create(file("/dir/file", "x"))),
        TreeError::Exists { path: path("/dir/file") }
    );
    let below_a_file = TreeError::NotDirectory { path: path("/dir/file") };
    assert_eq!(twice(&Command::Set(file("/dir/file/a/b", "x"))), below_a_file);
    assert_eq!(twice(&Command::Update(file("/no/where", "x"))), TreeError::NotFound { path: path("/no") });
    assert_eq!(twice(&Command::Update(file("/dir", "x"))), TreeError::NotFile { path: path("/dir") });
    assert_eq!(twice(&delete("/dir", false, false)), TreeError::NotFile { path: path("/dir") });
    assert_eq!(twice(&delete("/dir", true, false)), TreeError::NotEmpty { path: path("/dir") });
    assert_eq!(twice(&delete("/dir/none", false, false)), TreeError::NotFound { path: path("/dir/none") });
    let late = NodeWrite { ttl_seconds: Some(1 << 40), ..file("/x", "x") };
    assert_eq!(twice(&Command::Set(late)), TreeError::TtlTooLong { seconds: 1 << 40 });
    assert_eq!(machine.reference.statistics.set_fail, 10);
    machine.assert_matches_reference();
}

#[test]
fn in_order_keys_are_named_after_their_index_in_both_styles() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/a", "1")));
    let in_order = |style| Command::CreateInOrder { write: file("/queue", "job"), style };
    let plain = expect_event(machine.apply(&in_order(NameStyle::Plain)));
    assert_eq!((plain.action, plain.node.path), (TreeAction::Create, path_of("/queue/2")));
    let padded = expect_event(machine.apply(&in_order(NameStyle::Padded)));
    assert_eq!(padded.node.path, path_of("/queue/00000000000000000003"));
    machine.apply(&Command::Set(file("/queue/5", "taken")));
    assert_eq!(
        expect_error(machine.apply(&in_order(NameStyle::Plain))),
        TreeError::Exists { path: path_of("/queue/5") }
    );
    let at_root = Command::CreateInOrder { write: file("/", "job"), style: NameStyle::Plain };
    assert_eq!(expect_event(machine.apply(&at_root)).node.path, path_of("/5"));
}

#[test]
fn failed_comparison_reports_expected_and_actual() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/foo", "one")));
    let swap = |value: Option<&str>, index: Option<u64>| Command::CompareAndSwap {
        write: file("/foo", "two"),
        conditions: Conditions {
            value: value.map(|value| value.to_owned().into()),
            index: index.map(TreeIndex),
        },
    };
    // Evict the value, so that the comparison has to load it.
    machine.checkpoint();
    let value = Some(("zero".into(), "one".into()));
    let index = Some((TreeIndex(9), TreeIndex(1)));
    let compare_failure = |result| match expect_error(result) {
        TreeError::CompareFailed(failure) => failure,
        other => panic!("{other}"),
    };
    let only_value = CompareFailure { value: value.clone(), index: None };
    assert_eq!(compare_failure(machine.apply(&swap(Some("zero"), None))), only_value);
    assert_eq!(
        compare_failure(machine.apply(&swap(Some("zero"), Some(1)))),
        only_value,
        "the index condition is satisfied"
    );
    assert_eq!(compare_failure(machine.apply(&swap(None, Some(9)))), CompareFailure { value: None, index });
    assert_eq!(compare_failure(machine.apply(&swap(Some("zero"), Some(9)))), CompareFailure { value, index });
    let swapped = expect_event(machine.apply(&swap(Some("one"), Some(1))));
    assert_eq!((swapped.action, swapped.index), (TreeAction::CompareAndSwap, TreeIndex(2)));
    assert_eq!(swapped.node.created, TreeIndex(1), "a swap updates the existing node");
    assert_eq!(swapped.previous.expect("the event has a previous node").value, text("one"));
}

#[test]
fn set_creates_a_new_node_and_update_keeps_the_old_one() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/foo", "1")));
    let set = expect_event(machine.apply(&Command::Set(file("/foo", "2"))));
    assert_eq!((set.node.created, set.node.modified), (TreeIndex(2), TreeIndex(2)));
    let update = expect_event(machine.apply(&Command::Update(file("/foo", "3"))));
    assert_eq!((update.node.created, update.node.modified), (TreeIndex(2), TreeIndex(3)));
    let replaced = expect_event(machine.apply(&Command::Set(directory("/foo"))));
    assert!(replaced.node.dir, "a file may become a directory");
    assert_eq!(replaced.previous.expect("the event has a previous node").value, text("3"));
}

#[test]
fn a_directorys_update_changes_its_ttl_and_not_its_index() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(directory("/dir")));
    let update = NodeWrite { ttl_seconds: Some(10), ..directory("/dir") };
    let event = expect_event(machine.apply(&Command::Update(update)));
    assert_eq!((event.index, event.node.modified), (TreeIndex(2), TreeIndex(2)));
    let (_, node, _) = machine.get("/dir", false).expect("the directory exists");
    assert_eq!(node.modified, TreeIndex(1));
    assert_eq!(node.expiration, Some(WallTime(1_700_000_010_000_000_000)));
    machine.apply(&Command::Update(NodeWrite { ttl_seconds: None, ..directory("/dir") }));
    assert_eq!(
        machine.get("/dir", false).expect("the directory exists").1.expiration,
        None,
        "an update without a TTL clears it"
    );
}

#[test]
fn refresh_keeps_the_value_renews_the_ttl_and_notifies_no_watcher() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(5), ..file("/foo", "kept") }));
    machine.checkpoint();
    machine.seconds = 4;
    let refresh = NodeWrite { ttl_seconds: Some(5), refresh: true, ..file("/foo", "") };
    let event = expect_event(machine.apply(&Command::Update(refresh.clone())));
    assert!(event.refresh);
    assert_eq!(event.node.value, text("kept"));
    machine.seconds = 8;
    assert_eq!(machine.apply(&expire(1)), TreeResult::Expired { index: TreeIndex(2), nodes: 0 });
    let missing = NodeWrite { path: path_of("/none"), ..refresh };
    assert_eq!(
        expect_error(machine.apply(&Command::Set(missing))),
        TreeError::NotFound { path: path_of("/none") }
    );
}

fn expire(term: u64) -> Command {
    Command::Expire { term: Term(term), nodes_max: 1000 }
}

#[test]
fn node_expires_at_its_deadline_and_not_before() {
    let mut machine = TreeMachine::new();
    machine.seconds = 100;
    let event =
        expect_event(machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(5), ..file("/foo", "bar") })));
    assert_eq!(event.node.expiration, Some(WallTime(1_700_000_105_000_000_000)));
    machine.seconds = 104;
    assert_eq!(machine.apply(&expire(1)), TreeResult::Expired { index: TreeIndex(1), nodes: 0 });
    machine.seconds = 105;
    assert_eq!(machine.apply(&expire(1)), TreeResult::Expired { index: TreeIndex(2), nodes: 1 });
    let ended = machine.events.last().expect("an event was published").clone();
    assert_eq!((ended.action, ended.index), (TreeAction::Expire, TreeIndex(2)));
    assert_eq!(ended.previous.as_ref().expect("the event has a previous node").value, text("bar"));
    assert!(machine.get("/foo", false).is_err());
}

#[test]
fn an_expiry_of_an_earlier_term_changes_nothing() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(1), ..file("/foo", "bar") }));
    machine.seconds = 10;
    machine.term = 2;
    assert_eq!(machine.apply(&expire(1)), TreeResult::Expired { index: TreeIndex(1), nodes: 0 });
    assert_eq!(machine.apply(&expire(2)), TreeResult::Expired { index: TreeIndex(2), nodes: 1 });
}

#[test]
fn expiring_directory_removes_its_contents_in_one_event() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(1), ..directory("/dir") }));
    for name in ["a", "b", "c"] {
        machine
            .apply(&Command::Set(NodeWrite { ttl_seconds: Some(1), ..file(&format!("/dir/{name}"), "x") }));
    }
    machine.seconds = 10;
    machine.records_per_slice = 1;
    assert_eq!(machine.apply(&expire(1)), TreeResult::Expired { index: TreeIndex(5), nodes: 1 });
    machine.assert_matches_reference();
    assert_eq!(machine.tree.next_deadline(), None);
}

#[test]
fn expiry_respects_its_limit_and_takes_oldest_deadlines_first() {
    let mut machine = TreeMachine::new();
    for (name, ttl) in [("a", 3), ("b", 1), ("c", 2)] {
        machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(ttl), ..file(name, "x") }));
    }
    machine.seconds = 10;
    machine.apply(&Command::Expire { term: Term(1), nodes_max: 2 });
    let (_, _, remaining) = machine.get("/", true).expect("the root exists");
    assert_eq!(remaining.iter().map(|node| node.path.clone()).collect::<Vec<_>>(), [path_of("/a")]);
}

#[test]
fn deep_long_and_binary_paths_work_normally() {
    let mut machine = TreeMachine::new();
    let deep = "/d".repeat(quorate_models::tree::DEPTH_MAX);
    machine.apply(&Command::Set(file(&deep, "deep")));
    assert_eq!(machine.get(&deep, false).expect("the file exists").1.value, text("deep"));
    let long = format!("/{}", "x".repeat(quorate_models::tree::PATH_BYTES_MAX - 1));
    machine.apply(&Command::Set(NodeWrite { ttl_seconds: Some(1), ..file(&long, "long") }));
    machine.seconds = 2;
    machine.apply(&expire(1));
    assert!(machine.get(&long, false).is_err());
    let odd = Path::clean(&[b'/', 0, b'/', 0xff, 1]).expect("the path is valid");
    machine.apply(&Command::Set(NodeWrite::file(odd.clone(), "odd".into())));
    machine.apply(&delete("/d", false, true));
    machine.assert_matches_reference();
    let in_order = Command::CreateInOrder { write: file(&long, ""), style: NameStyle::Plain };
    assert!(matches!(expect_error(machine.apply(&in_order)), TreeError::Path(_)));
}

#[test]
fn oversized_listing_is_rejected() {
    let mut machine = TreeMachine::new();
    for number in 0..600 {
        machine.apply(&Command::Set(file(&format!("/dir/{number}"), "x")));
    }
    let get = |bytes_max| {
        let get = quorate_models::tree::GetQuery { path: path_of("/"), recursive: true, bytes_max };
        quorate_models::tree::get(&machine.store, &get).map(|result| result.descendants.len())
    };
    assert_eq!(get(1 << 20), Ok(601));
    assert_eq!(get(4096), Err(TreeError::ListingTooLarge { bytes_max: 4096 }));
}
