//! Tests of the history window, and of how a watch finds its first event.

use quorate_ids::TreeIndex;
use quorate_models::tree::{
    self, Command, HISTORY_EVENTS_DEFAULT, HistorySearch, TreeAction, TreeError, Watch, load_event,
};

use super::machine::{TreeMachine, file, path_of};

fn first_match_from(
    machine: &TreeMachine,
    path: &str,
    recursive: bool,
    from: u64,
) -> Result<HistorySearch, TreeError> {
    let watch = Watch { path: path_of(path), recursive };
    tree::first_match(&machine.store.read(), &watch, TreeIndex(from), 10_000)
}

fn index_of(search: Result<HistorySearch, TreeError>) -> u64 {
    match search.expect("the history is not cleared") {
        HistorySearch::Event(event) => event.index.0,
        other => panic!("expected an event: {other:?}"),
    }
}

#[test]
fn last_thousand_events_are_retained_and_older_ones_reported_as_cleared() {
    let mut machine = TreeMachine::new();
    for number in 1..=HISTORY_EVENTS_DEFAULT + 7 {
        machine.apply(&Command::Set(file("/foo", &number.to_string())));
    }
    assert_eq!(index_of(first_match_from(&machine, "/foo", false, 8)), 8);
    let cleared = TreeError::HistoryCleared { oldest: TreeIndex(8), requested: TreeIndex(7) };
    assert_eq!(first_match_from(&machine, "/foo", false, 7), Err(cleared.clone()));
    assert_eq!(cleared.to_string(), "the requested history has been cleared [8/7]");
    machine.checkpoint();
    machine.restart();
    assert_eq!(index_of(first_match_from(&machine, "/foo", false, 8)), 8, "the history survives a restart");
    machine.assert_matches_reference();
}

#[test]
fn watch_finds_first_event_from_its_index_or_waits() {
    let mut machine = TreeMachine::new();
    for path in ["/a", "/b/c", "/b/_hidden", "/a"] {
        machine.apply(&Command::Set(file(path, "x")));
    }
    assert_eq!(index_of(first_match_from(&machine, "/a", false, 1)), 1);
    assert_eq!(index_of(first_match_from(&machine, "/a", false, 2)), 4);
    assert_eq!(index_of(first_match_from(&machine, "/", true, 2)), 2);
    assert_eq!(
        index_of(first_match_from(&machine, "/", true, 3)),
        4,
        "a hidden node is not reported to watchers of its ancestors"
    );
    assert_eq!(
        index_of(first_match_from(&machine, "/b/_hidden", false, 1)),
        3,
        "a hidden node is reported to its own watchers"
    );
    assert_eq!(first_match_from(&machine, "/b", false, 1), Ok(HistorySearch::NoMatch(TreeIndex(5))));
    assert_eq!(
        first_match_from(&machine, "/a", false, 9),
        Ok(HistorySearch::NoMatch(TreeIndex(9))),
        "a watch from a future index waits"
    );
    let watch = Watch { path: path_of("/a"), recursive: false };
    let search = tree::first_match(&machine.store.read(), &watch, TreeIndex(2), 2);
    assert_eq!(search, Ok(HistorySearch::More(TreeIndex(4))), "the search stops at its budget");
}

#[test]
fn directory_deletion_notifies_watchers_inside_it() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/dir/file", "x")));
    machine.apply(&Command::Delete { path: path_of("/dir"), dir: false, recursive: true });
    assert_eq!(index_of(first_match_from(&machine, "/dir/file", false, 2)), 2);
    assert_eq!(first_match_from(&machine, "/directory", false, 2), Ok(HistorySearch::NoMatch(TreeIndex(3))));
}

#[test]
fn event_values_stay_readable_after_records_move() {
    let mut machine = TreeMachine::new();
    machine.apply(&Command::Set(file("/foo", "one")));
    machine.apply(&Command::Set(file("/foo", "two")));
    let live = machine.events[1].clone();
    for number in 0..100 {
        machine.apply(&Command::Set(file("/bar", &"z".repeat(1000 + number))));
    }
    machine.checkpoint();
    machine.apply(&Command::SetHistoryWindow { events: 101 });
    machine.checkpoint();
    machine.rewrite();
    let event = load_event(&machine.store, &live).expect("both values are readable");
    assert_eq!(event.action, TreeAction::Set);
    assert_eq!(event.node.value, tree::Value::Inline("two".into()));
    assert_eq!(
        event.previous.expect("the event has a previous node").value,
        tree::Value::Inline("one".into())
    );
}
