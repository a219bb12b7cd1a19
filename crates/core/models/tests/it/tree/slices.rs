//! Tests of large changes that are applied in slices.

use quorate_models::tree::{Command, GetQuery, TreeResult, get};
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
    machine.apply_with(&delete, &mut |store, _| {
        pauses += 1;
        let (_, _, descendants) = read(store, &path_of("/"), true).expect("the root exists");
        assert_eq!(descendants.len(), 1, "no part of the deleted directory is visible");
        assert!(read(store, &path_of("/big/3"), true).is_err());
    });
    assert!(pauses >= 1, "the delete must take more than one slice");
    machine.assert_matches_reference();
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
