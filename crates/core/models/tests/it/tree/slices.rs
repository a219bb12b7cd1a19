//! Tests of large changes that are applied in slices.

use quorate_ids::{ClusterTime, Term};
use quorate_models::tree::tables::{TREE, TREE_DEADLINES};
use quorate_models::tree::{Command, EXPIRED_PER_COMMAND_MAX, GetQuery, NodeWrite, TreeResult, get};
use quorate_models::{Model as _, SLICE_RECORDS_MAX};

use super::machine::{TreeMachine, file, path_of, read};

fn filled(nodes: usize) -> TreeMachine {
    let mut machine = TreeMachine::new();
    for number in 0..nodes {
        machine.apply(&Command::Set(file(&format!("/big/{}/{number}", number % 7), "value")));
    }
    machine
}

#[test]
fn large_directory_disappears_atomically_and_is_removed_in_slices() {
    let mut machine = filled(SLICE_RECORDS_MAX + 500);
    machine.apply(&Command::Set(file("/other", "stays")));
    let delete = Command::Delete { path: path_of("/big"), dir: false, recursive: true };
    let mut pauses = 0;
    machine.records_per_slice = 1000;
    machine.apply_with(&delete, &mut |store, _| {
        pauses += 1;
        let (_, _, descendants) = read(store, &path_of("/"), true).expect("the root exists");
        assert_eq!(descendants.len(), 1, "no part of the deleted directory is visible");
        assert!(read(store, &path_of("/big/3"), true).is_err());
    });
    assert!(pauses >= 1, "the delete must take more than one slice");
    assert!(machine.store.read().len(TREE) > 500, "the delete leaves the rest to later commands");
    machine.apply(&Command::Set(file("/big/3/new", "between the steps")));
    assert_eq!(machine.tree.next_deadline(), Some(ClusterTime(0)), "the leader must propose the next step");
    machine.apply(&expire());
    assert_eq!((machine.store.read().len(TREE), machine.tree.next_deadline()), (4, None));
    machine.assert_matches_reference();
}

fn expire() -> Command {
    Command::Expire { term: Term(1), nodes_max: EXPIRED_PER_COMMAND_MAX }
}

#[test]
fn nodes_awaiting_removal_neither_expire_nor_delay_other_expiries() {
    let with_ttl =
        |path: &str, seconds| Command::Set(NodeWrite { ttl_seconds: Some(seconds), ..file(path, "v") });
    let hashes = [SLICE_RECORDS_MAX, 13].map(|records_per_slice| {
        let mut machine = filled(2 * SLICE_RECORDS_MAX + 500);
        (machine.records_per_slice, machine.restarts) = (records_per_slice, true);
        machine.apply(&with_ttl("/big/last/deleted", 1));
        machine.apply(&with_ttl("/live", 2));
        machine.apply(&Command::Delete { path: path_of("/big"), dir: false, recursive: true });
        assert_eq!(machine.store.read().len(TREE_DEADLINES), 2);
        machine.seconds = 5;
        assert!(matches!(machine.apply(&expire()), TreeResult::Expired { nodes: 1, .. }));
        assert!(machine.store.read().len(TREE) > 0, "the sweep is not finished");
        let hash = machine.store.read().hash(TREE);
        machine.apply(&expire());
        machine.assert_matches_reference();
        hash
    });
    assert_eq!(hashes[0], hashes[1], "the size of slices must not affect what a command removes");
}

#[test]
fn restarts_between_slices_do_not_change_the_result() {
    let (mut straight, mut restarted) = (filled(300), filled(300));
    restarted.restarts = true;
    restarted.records_per_slice = 13;
    let delete = Command::Delete { path: path_of("/big"), dir: false, recursive: true };
    assert_eq!(straight.apply(&delete), restarted.apply(&delete));
    assert!(restarted.slices > 20, "{} slices", restarted.slices);
    for table in quorate_models::tree::Tree::TABLES {
        assert_eq!(straight.store.read().hash(table.id), restarted.store.read().hash(table.id), "{table:?}");
    }
}

#[test]
fn recreated_directory_has_none_of_the_old_contents() {
    let mut machine = filled(50);
    machine.apply(&Command::Delete { path: path_of("/big"), dir: true, recursive: true });
    machine.apply(&Command::Set(file("/big/3/new", "x")));
    let result =
        get(&machine.store, &GetQuery { path: path_of("/big"), recursive: true, bytes_max: 1 << 20 });
    assert_eq!(result.expect("the directory exists").descendants.len(), 2);
    machine.assert_matches_reference();
}

#[test]
fn shrinking_the_window_trims_history_in_slices() {
    let mut machine = filled(200);
    machine.records_per_slice = 7;
    let result = machine.apply(&Command::SetHistoryWindow { events: 3 });
    assert!(matches!(result, TreeResult::HistoryWindow { events: 3, .. }));
    assert!(machine.slices > 20, "{} slices", machine.slices);
    machine.assert_matches_reference();
}

#[test]
fn deleted_values_are_freed_once_they_leave_the_history() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::SetHistoryWindow { events: 5 });
    let live = |machine: &TreeMachine| machine.store.read().record_bytes().1;
    let empty = live(&machine);
    for round in 0..3 {
        for number in 0..20 {
            machine.apply(&Command::Set(file(&format!("/dir/{number}"), &format!("{round}"))));
        }
    }
    machine.apply(&Command::Delete { path: path_of("/dir"), dir: true, recursive: true });
    for _ in 0..5 {
        machine.apply(&Command::Set(file("/empty", "")));
    }
    assert_eq!(live(&machine), empty, "no unreferenced record remains");
}

#[test]
fn names_count_as_data_until_they_are_deleted() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::SetHistoryWindow { events: 1 });
    let data_bytes = |machine: &TreeMachine| quorate_models::keys::data_bytes(&machine.store.read());
    machine.apply(&Command::Set(file("/empty", "")));
    let before = data_bytes(&machine);
    machine.apply(&Command::Set(file(&format!("/dir/{}/empty", "n".repeat(10_000)), "")));
    let filled = data_bytes(&machine);
    assert!(filled > before + 30_000, "the node, its parent link and the event each hold the name");
    machine.checkpoint();
    machine.restart();
    assert_eq!(data_bytes(&machine), filled);
    machine.apply(&Command::Delete { path: path_of("/dir"), dir: true, recursive: true });
    machine.apply(&Command::Set(file("/empty", "")));
    assert!(data_bytes(&machine) < before + 100, "only the encoding of indexes may differ");
}

#[test]
fn long_history_shrinks_in_several_commands() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::SetHistoryWindow { events: 5000 });
    for _ in 0..2100 {
        machine.apply(&Command::Set(file("/key", "")));
    }
    (machine.records_per_slice, machine.restarts) = (100, true);
    for reached in [1076, 52, 3] {
        let result = machine.apply(&Command::SetHistoryWindow { events: 3 });
        assert!(
            matches!(result, TreeResult::HistoryWindow { events, .. } if events == reached),
            "{result:?}"
        );
        machine.assert_matches_reference();
    }
}
