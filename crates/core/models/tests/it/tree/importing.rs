//! Tests of importing another tree's nodes with their indexes.

use quorate_ids::{TreeIndex, WallTime};
use quorate_models::tree::{
    Command, Conditions, IMPORTED_PER_COMMAND_MAX, ImportedNode, NameStyle, TreeAction, TreeError,
    TreeImportError, TreeResult, Value,
};

use super::machine::{TreeMachine, file, path_of};

/// Returns a file, or a directory if `value` is `None`.
fn node(path: &str, value: Option<&str>, created: u64, modified: u64) -> ImportedNode {
    ImportedNode {
        path: path_of(path),
        value: value.map(|value| value.to_owned().into()),
        created: TreeIndex(created),
        modified: TreeIndex(modified),
        expiration: None,
    }
}

fn import(nodes: &[ImportedNode]) -> Command {
    Command::Import { nodes: nodes.to_vec() }
}

fn end(index: u64) -> Command {
    Command::EndImport { index: TreeIndex(index) }
}

fn import_error(result: TreeResult) -> TreeImportError {
    match result {
        TreeResult::Rejected { error: TreeError::Import(error), .. } => error,
        other => panic!("expected an import error: {other:?}"),
    }
}

const BATCH_ACCEPTED: TreeResult = TreeResult::Imported { index: TreeIndex(0) };

#[test]
fn imported_nodes_appear_atomically_and_indexes_continue_after_them() {
    let mut machine = TreeMachine::new();
    let first = [node("/dir", None, 5, 5), node("/dir/old", Some("x"), 5, 9), node("/empty", Some(""), 7, 7)];
    assert_eq!(machine.apply(&import(&first)), BATCH_ACCEPTED);
    assert!(machine.get("/dir", false).is_err(), "nothing is visible before the import ends");
    assert_eq!(machine.get("/", true).expect("the root exists").2, []);
    assert_eq!(machine.apply(&import(&[node("/dir/_hidden", Some("h"), 3, 3)])), BATCH_ACCEPTED);
    machine.checkpoint();
    machine.restart();
    assert_eq!(machine.apply(&end(40)), TreeResult::Imported { index: TreeIndex(40) });
    let (index, old, _) = machine.get("/dir/old", false).expect("the file was imported");
    assert_eq!((index, old.created, old.modified), (TreeIndex(40), TreeIndex(5), TreeIndex(9)));
    assert_eq!(old.value, Value::Inline("x".into()));
    assert_eq!(
        machine.get("/dir", true).expect("the directory was imported").2.len(),
        1,
        "hidden nodes stay hidden"
    );
    // After the import, they behave like any other nodes.
    let conditions = Conditions { value: Some("x".into()), index: Some(TreeIndex(9)) };
    let swap = Command::CompareAndSwap { write: file("/dir/old", "y"), conditions };
    assert_eq!(machine.apply(&swap).index(), TreeIndex(41));
    let event = machine.events.last().expect("an event was published").clone();
    assert_eq!((event.action, event.node.created), (TreeAction::CompareAndSwap, TreeIndex(5)));
    assert_eq!(event.previous.as_ref().expect("the event has a previous node").modified, TreeIndex(9));
    let in_order = Command::CreateInOrder { write: file("/queue", "job"), style: NameStyle::Padded };
    machine.apply(&in_order);
    assert!(machine.get("/queue/00000000000000000042", false).is_ok());
    machine.apply(&Command::Delete { path: path_of("/dir"), dir: true, recursive: true });
    machine.assert_matches_reference();
}

#[test]
fn only_a_tree_that_never_changed_imports_and_only_once() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/foo", "bar")));
    let nodes = [node("/x", Some("1"), 1, 1)];
    assert_eq!(import_error(machine.apply(&import(&nodes))), TreeImportError::Changed);
    assert_eq!(import_error(machine.apply(&end(9))), TreeImportError::Changed);
    let mut fresh = TreeMachine::new();
    fresh.apply(&import(&nodes));
    fresh.apply(&end(9));
    assert_eq!(import_error(fresh.apply(&import(&nodes))), TreeImportError::Changed);
    assert_eq!(import_error(fresh.apply(&end(9))), TreeImportError::Changed);
    fresh.assert_matches_reference();
}

#[test]
fn import_blocks_other_changes() {
    let mut machine = TreeMachine::new();
    let due = ImportedNode { expiration: Some(WallTime(1)), ..node("/gone", Some("1"), 1, 1) };
    machine.apply(&import(&[due]));
    for command in [Command::Set(file("/foo", "bar")), Command::Create(file("/foo", "bar"))] {
        let result = machine.apply(&command);
        assert_eq!(result, TreeResult::Rejected { index: TreeIndex(0), error: TreeError::Importing });
    }
    assert_eq!(machine.tree.next_deadline(), None);
    let expire = Command::Expire { term: quorate_ids::Term(1), nodes_max: 10 };
    assert_eq!(machine.apply(&expire), TreeResult::Expired { index: TreeIndex(0), nodes: 0 });
    assert_eq!(
        machine.apply(&Command::SetInitialIndex { index: TreeIndex(3) }),
        TreeResult::InitialIndexSet { index: TreeIndex(0) }
    );
    machine.apply(&end(6));
    assert_eq!(
        machine.apply(&expire),
        TreeResult::Expired { index: TreeIndex(7), nodes: 1 },
        "the node expired during the import"
    );
    machine.assert_matches_reference();
}

#[test]
fn imported_node_keeps_its_remaining_ttl_and_expiration() {
    let mut machine = TreeMachine::new();
    machine.seconds = 100;
    let expiration = WallTime((1_700_000_000 + 130) * 1_000_000_000);
    machine.apply(&import(&[ImportedNode { expiration: Some(expiration), ..node("/foo", Some("1"), 1, 2) }]));
    machine.apply(&end(2));
    assert_eq!(machine.get("/foo", false).expect("the file was imported").1.expiration, Some(expiration));
    let deadline = machine.tree.next_deadline().expect("the node has a deadline");
    assert_eq!(deadline, quorate_ids::ClusterTime(130 * 1_000_000_000));
    machine.assert_matches_reference();
}

#[test]
fn batch_with_an_invalid_node_is_rejected_entirely() {
    let mut machine = TreeMachine::new();
    machine.apply(&import(&[node("/file", Some("1"), 1, 1)]));
    let path = path_of;
    let mut rejection_of = |nodes: &[ImportedNode]| import_error(machine.apply(&import(nodes)));
    let good = node("/good", Some("2"), 2, 2);
    assert_eq!(
        rejection_of(&[good.clone(), node("/a/b", Some("3"), 3, 3)]),
        TreeImportError::NoDirectory { path: path("/a/b") }
    );
    assert_eq!(
        rejection_of(&[node("/file/x", Some("3"), 3, 3)]),
        TreeImportError::NoDirectory { path: path("/file/x") }
    );
    assert_eq!(rejection_of(&[node("/file", None, 3, 3)]), TreeImportError::Exists { path: path("/file") });
    assert_eq!(rejection_of(&[good.clone(), good.clone()]), TreeImportError::Exists { path: path("/good") });
    assert_eq!(rejection_of(&[node("/", None, 1, 1)]), TreeImportError::Exists { path: path("/") });
    assert_eq!(
        rejection_of(&[good.clone(), node("/other", Some("3"), 1, 1)]),
        TreeImportError::IndexTaken { path: path("/other"), index: TreeIndex(1) },
        "two files cannot have the same modified index"
    );
    assert!(matches!(rejection_of(&[node("/odd", Some("3"), 4, 3)]), TreeImportError::Indexes { .. }));
    let early = TreeImportError::EndsBefore { index: TreeIndex(0), modified: TreeIndex(1) };
    assert_eq!(import_error(machine.apply(&end(0))), early);
    machine.apply(&import(&[good]));
    machine.apply(&end(2));
    assert_eq!(
        machine.get("/", true).expect("the root exists").2.len(),
        2,
        "rejected batches leave no nodes"
    );
    machine.assert_matches_reference();
}

#[test]
fn large_import_ends_in_slices_that_are_invisible_to_readers() {
    let mut machine = TreeMachine::new();
    let nodes: Vec<ImportedNode> =
        (1..=IMPORTED_PER_COMMAND_MAX as u64).map(|n| node(&format!("/{n}"), Some("x"), n, n)).collect();
    machine.apply(&import(&nodes));
    machine.records_per_slice = 60;
    machine.restarts = true;
    machine.apply_with(&end(5000), &mut |store, _| {
        assert!(super::machine::read(store, &path_of("/7"), false).is_err());
    });
    assert!(machine.slices > 15, "{} slices", machine.slices);
    assert_eq!(machine.get("/", true).expect("the root exists").2.len(), nodes.len());
    machine.assert_matches_reference();
}
