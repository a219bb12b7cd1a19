//! Events whose records come ahead of their append. `Machine::apply` compares each reply with the reference's.

use quorate_models::staged::KEPT_NANOS;
use quorate_models::streams::tables::{EVENTS_PIECES, UPLOADS};
use quorate_models::streams::{Upload, UploadReply};

use super::*;

const EVENTS: u64 = 2000;
const LOST: Reply = Reply::Upload(UploadReply::Lost);

/// Sends all but `left_out` commands of pieces, and starts anew from the disk. Returns the append.
fn upload(machine: &mut Machine, expected: Expected, left_out: usize) -> Command {
    let mut append = Append { writes: vec![write("a", expected, 0..EVENTS)], checks: Vec::new() };
    machine.apply(&Command::Upload(Upload::Begin { bytes: append.record_bytes() as u64 }));
    let upload = LogIndex(machine.index);
    for pieces in append.take_pieces(10).into_iter().skip(left_out) {
        machine.apply(&Command::Upload(Upload::Pieces { upload, pieces }));
    }
    machine.checkpoint();
    machine.streams = Streams::open(&machine.store.read());
    Command::Upload(Upload::Append { upload, append })
}

/// Open uploads, and pieces.
fn kept(machine: &Machine) -> (u64, u64) {
    let tables = machine.store.read();
    (tables.len(UPLOADS), tables.len(EVENTS_PIECES))
}

#[test]
fn uploaded_events_say_what_was_sent_and_take_their_pieces_along_when_they_go() {
    let mut machine = Machine::new();
    for _sent_again in [false, true] {
        let append = upload(&mut machine, Expected::NoStream, 0);
        assert!(matches!(machine.apply(&append), Reply::Done { position: EVENTS, .. }));
        assert_eq!(machine.apply(&append), LOST);
        assert_eq!(kept(&machine), (0, 2 * EVENTS));
    }
    let events = machine.read(|tables| all(tables, 0, usize::MAX, false)).events;
    assert_eq!(events.len() as u64, EVENTS);
    for event in events {
        let said: Vec<u8> =
            event.pieces.iter().flat_map(|at| machine.store.load(*at).expect("a piece")).collect();
        assert_eq!(said, event.row.id);
    }
    machine.apply(&Command::Tombstone { stream: name("a"), expected: Expected::Any, event: event(EVENTS) });
    while machine.reference.pieces() > 0 {
        machine.apply(&Command::Reclaim { term: Term(0), from: name("") });
    }
    assert_eq!(kept(&machine), (0, 0));
}

#[test]
fn nothing_stays_of_an_upload_that_is_refused_lacks_a_piece_is_aborted_or_is_left_alone() {
    let mut machine = Machine::new();
    let refused = upload(&mut machine, Expected::StreamExists, 0);
    assert!(matches!(machine.apply(&refused), Reply::Refused { .. }));
    let lacking = upload(&mut machine, Expected::Any, 1);
    assert_eq!(machine.apply(&lacking), LOST);
    let name = LogIndex(machine.index + 1);
    upload(&mut machine, Expected::Any, 0);
    machine.apply(&Command::Upload(Upload::abort(name)));
    let late = upload(&mut machine, Expected::Any, 0);
    for (now, expected) in [(KEPT_NANOS - 1, (1, 2 * EVENTS)), (KEPT_NANOS, (0, 0))] {
        machine.now = now;
        machine.apply(&Command::Upload(Upload::Expire));
        assert_eq!(kept(&machine), expected);
    }
    assert_eq!(machine.apply(&late), LOST);
}
