//! Tests that imported events keep their positions, revisions and times.

use quorate_models::streams::{ImportedEvent, StreamsImport, TOMBSTONE, import_progress};

use super::*;

fn imported(stream: &str, revision: u64) -> ImportedEvent {
    let (event, virtual_streams_if_new) = (event(revision), vec![name("$streams")]);
    ImportedEvent {
        stream: name(stream),
        position: 0,
        revision,
        created: 7,
        event,
        virtual_streams_if_new,
        metadata_for: None,
    }
}

fn import(number: u64, is_last: bool, events: impl IntoIterator<Item = ImportedEvent>) -> Command {
    Command::Import(StreamsImport {
        number,
        bookmark: name("here"),
        is_last,
        first_new_position: 0,
        events: events.into_iter().collect(),
    })
}

#[test]
fn imported_stream_may_start_at_any_revision() {
    for first in (0..70).chain([1000, 4095]) {
        let mut machine = StreamsMachine::new();
        machine.apply(&import(0, true, (first..first + 40).map(|revision| imported("a", revision))));
        machine.checkpoint();
        machine.append(vec![write("a", ExpectedState::Revision(first + 39), [first + 40])]);
        // Duplicate detection compares this append with an event that may not exist.
        machine.append(vec![write("a", ExpectedState::NoStream, [9999])]);
        let row = machine.row(b"a").expect("the stream exists");
        assert_eq!(row.visible(), first..first + 41);
        for revision in row.visible() {
            let stored = machine.read(|tables| read_stream(tables, &row, revision, 1, false));
            assert_eq!((stored[0].row.id, stored[0].row.revision()), (event(revision).id, revision));
            assert_eq!(stored[0].row.created == 7, revision < first + 40);
        }
    }
}

#[test]
fn import_batch_is_atomic_and_applied_once() {
    let mut machine = StreamsMachine::new();
    let first = import(0, false, [imported("a", 0), imported("b", TOMBSTONE)]);
    assert!(matches!(machine.apply(&first), StreamsResult::Done { position: 2, .. }));
    let second_batch = |event| import(1, true, [imported("c", 0), event]);
    for invalid in [
        first,
        second_batch(imported("a", 0)),
        second_batch(imported("b", 0)),
        second_batch(imported("c", 0)),
    ] {
        assert!(matches!(machine.apply(&invalid), StreamsResult::Rejected { .. }));
    }
    let progress = import_progress(&machine.store.read());
    assert_eq!((progress.number, &progress.bookmark[..]), (1, &b"here"[..]));
    assert_eq!(machine.row(b"c"), None);
    assert!(decode(&encode(&second_batch(imported("a", u64::MAX)))).is_err());
}

#[test]
fn events_hidden_by_old_metadata_are_retained_until_the_import_ends() {
    let mut machine = StreamsMachine::new();
    let with_max_count = |revision, max_count| ImportedEvent {
        metadata_for: Some(LimitsUpdate {
            stream: name("a"),
            limits: StreamLimits { max_count, ..StreamLimits::default() },
        }),
        ..imported("$$a", revision)
    };
    machine.apply(&import(
        0,
        false,
        (0..9).map(|revision| imported("a", revision)).chain([with_max_count(0, 1)]),
    ));
    assert_eq!(machine.scavenge(ScavengeScope::All), 0);
    let outcome = machine.scavenge_state().last.map(|ended| ended.outcome);
    assert_eq!(outcome, Some(quorate_models::streams::ScavengeOutcome::BlockedByImport));
    machine.apply(&import(1, true, [with_max_count(1, 7)]));
    assert_eq!(machine.scavenge(ScavengeScope::All), 2);
}

#[test]
fn imported_events_keep_their_positions_and_new_ones_follow_the_sources_end() {
    let mut machine = StreamsMachine::new();
    let at = |position, revision| ImportedEvent { position, ..imported("a", revision) };
    let batch = |number, first_new_position, events: Vec<_>| {
        Command::Import(StreamsImport {
            number,
            is_last: true,
            first_new_position,
            events,
            ..Default::default()
        })
    };
    // The events of an explicit transaction share their commit position.
    machine.apply(&batch(0, 1 << 32, vec![at(100, 0), at(900, 1), at(900, 2)]));
    machine.apply(&batch(1, 1 << 33, vec![at(5_000_000, 3)]));
    machine.append(vec![write("a", ExpectedState::Revision(3), [4, 5])]);
    let from = |position| -> Vec<u64> {
        let page = machine.read(|tables| read_all(tables, position, 10, false));
        page.events.iter().map(|stored| stored.position).collect()
    };
    assert_eq!(from(0), [100, 900, 901, 5_000_000, 1 << 33, (1 << 33) + 1]);
    assert_eq!(from(6_000_000), [1 << 33, (1 << 33) + 1], "a checkpoint in a gap resumes at the next event");
    let retried = machine.append(vec![write("a", ExpectedState::Revision(0), [1])]);
    assert!(matches!(retried, StreamsResult::Done { position: 900, .. }), "{retried:?}");
    assert!(decode(&encode(&batch(2, u64::MAX, Vec::new()))).is_err());
}
