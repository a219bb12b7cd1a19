//! Tests of events whose records are uploaded before their append. `StreamsMachine::apply` compares each
//! result with that of the reference.

use quorate_models::staged::IDLE_TIMEOUT_NANOS;
use quorate_models::streams::tables::{EVENTS_CHUNKS, UPLOADS};
use quorate_models::streams::{UploadCommand, UploadResult};

use super::*;

const EVENTS: u64 = 2000;
const LOST: StreamsResult = StreamsResult::Upload(UploadResult::Lost);

/// Uploads the chunks, skipping the first `skipped` commands, and reopens the model from disk. Returns the
/// append command.
fn upload(machine: &mut StreamsMachine, expected: ExpectedState, skipped: usize) -> Command {
    let mut append = AppendCommand { writes: vec![write("a", expected, 0..EVENTS)], checks: Vec::new() };
    machine.apply(&Command::Upload(UploadCommand::Begin { bytes: append.record_bytes() as u64 }));
    let upload = LogIndex(machine.index);
    for chunks in append.take_chunks(10).into_iter().skip(skipped) {
        machine.apply(&Command::Upload(UploadCommand::Chunks { upload, chunks }));
    }
    machine.checkpoint();
    machine.streams = Streams::open(&machine.store.read());
    Command::Upload(UploadCommand::Append { upload, append })
}

/// Returns the numbers of open uploads and of chunks.
fn row_counts(machine: &StreamsMachine) -> (u64, u64) {
    let tables = machine.store.read();
    (tables.len(UPLOADS), tables.len(EVENTS_CHUNKS))
}

#[test]
fn uploaded_events_round_trip_and_their_chunks_are_reclaimed_with_them() {
    let mut machine = StreamsMachine::new();
    for _sent_again in [false, true] {
        let append = upload(&mut machine, ExpectedState::NoStream, 0);
        assert!(matches!(machine.apply(&append), StreamsResult::Done { position: EVENTS, .. }));
        assert_eq!(machine.apply(&append), LOST);
        assert_eq!(row_counts(&machine), (0, 2 * EVENTS));
    }
    let events = machine.read(|tables| read_all(tables, 0, usize::MAX, false)).events;
    assert_eq!(events.len() as u64, EVENTS);
    for event in events {
        let content: Vec<u8> = event
            .chunks
            .iter()
            .flat_map(|location| machine.store.load(*location).expect("the chunk is readable"))
            .collect();
        assert_eq!(content, event.row.id);
    }
    machine.apply(&Command::Tombstone {
        stream: name("a"),
        expected: ExpectedState::Any,
        event: event(EVENTS),
    });
    machine.scavenge(ScavengeScope::All);
    assert_eq!((row_counts(&machine), machine.reference.chunk_count()), ((0, 0), 0));
}

#[test]
fn rejected_incomplete_aborted_or_idle_upload_leaves_nothing() {
    let mut machine = StreamsMachine::new();
    let rejected = upload(&mut machine, ExpectedState::StreamExists, 0);
    assert!(matches!(machine.apply(&rejected), StreamsResult::Rejected { .. }));
    let incomplete = upload(&mut machine, ExpectedState::Any, 1);
    assert_eq!(machine.apply(&incomplete), LOST);
    let upload_id = LogIndex(machine.index + 1);
    upload(&mut machine, ExpectedState::Any, 0);
    machine.apply(&Command::Upload(UploadCommand::abort(upload_id)));
    let late = upload(&mut machine, ExpectedState::Any, 0);
    for (now, expected) in [(IDLE_TIMEOUT_NANOS - 1, (1, 2 * EVENTS)), (IDLE_TIMEOUT_NANOS, (0, 0))] {
        machine.now = now;
        machine.apply(&Command::Upload(UploadCommand::Expire));
        assert_eq!(row_counts(&machine), expected);
    }
    assert_eq!(machine.apply(&late), LOST);
}
