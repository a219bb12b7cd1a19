//! Events of another server keep their revisions and times.

use quorate_models::streams::{Import, Imported, TOMBSTONE, import_progress};

use super::*;

fn imported(stream: &str, revision: u64) -> Imported {
    let (event, lists_when_new) = (event(revision), vec![name("$streams")]);
    Imported { stream: name(stream), revision, created: 7, event, lists_when_new, governs: None }
}

fn import(number: u64, is_last: bool, events: impl IntoIterator<Item = Imported>) -> Command {
    Command::Import(Import { number, bookmark: name("here"), is_last, events: events.into_iter().collect() })
}

#[test]
fn a_stream_may_begin_at_any_revision_and_goes_on_from_there() {
    for first in (0..70).chain([1000, 4095]) {
        let mut machine = Machine::new();
        machine.apply(&import(0, true, (first..first + 40).map(|revision| imported("a", revision))));
        machine.checkpoint();
        machine.append(vec![write("a", Expected::Revision(first + 39), [first + 40])]);
        // It is held against an event that is not there.
        machine.append(vec![write("a", Expected::NoStream, [9999])]);
        let row = stream(&machine.store.read(), b"a").expect("it is there");
        assert_eq!(row.visible(), first..first + 41);
        for revision in row.visible() {
            let found = machine.read(|tables| of_stream(tables, &row, revision, 1, false));
            assert_eq!((found[0].row.id, found[0].row.revision()), (event(revision).id, revision));
            assert_eq!(found[0].row.created == 7, revision < first + 40);
        }
    }
}

#[test]
fn an_import_is_whole_and_once_or_changes_nothing() {
    let mut machine = Machine::new();
    let first = import(0, false, [imported("a", 0), imported("b", TOMBSTONE)]);
    assert!(matches!(machine.apply(&first), Reply::Done { position: 2, .. }));
    let behind = |event| import(1, true, [imported("c", 0), event]);
    for refused in [first, behind(imported("a", 0)), behind(imported("b", 0)), behind(imported("c", 0))] {
        assert!(matches!(machine.apply(&refused), Reply::Refused { .. }));
    }
    let progress = import_progress(&machine.store.read());
    assert_eq!((progress.number, &progress.bookmark[..]), (1, &b"here"[..]));
    assert_eq!(stream(&machine.store.read(), b"c"), None);
    assert!(decode(&encode(&behind(imported("a", u64::MAX)))).is_err());
}

#[test]
fn what_old_metadata_hide_is_kept_until_the_import_has_ended() {
    let mut machine = Machine::new();
    let keeping = |revision, max_count| Imported {
        governs: Some(LimitsUpdate { stream: name("a"), limits: Limits { max_count, ..Limits::default() } }),
        ..imported("$$a", revision)
    };
    let reclaim = Command::Reclaim { term: Term(0), from: name("") };
    machine.apply(&import(0, false, (0..9).map(|revision| imported("a", revision)).chain([keeping(0, 1)])));
    assert!(matches!(machine.apply(&reclaim), Reply::Reclaimed { events: 0, expires: true, .. }));
    machine.apply(&import(1, true, [keeping(1, 7)]));
    assert!(matches!(machine.apply(&reclaim), Reply::Reclaimed { events: 2, .. }));
}
