//! Tests of what the paged layout costs: the leaves that commands and reads load, and the memory per stream.

use quorate_models::streams::tables::{STREAMS, STREAMS_INDEX, STREAMS_RECLAIMABLE};
use quorate_models::streams::{NAME_BYTES_MAX, RECENT_EVENTS, missing_event_leaves};

use super::*;

/// Returns a name that sorts unpredictably, as one with a UUID does.
fn scattered_name(prefix: &str, number: u64) -> String {
    format!("{prefix}{:036x}", u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

/// Returns an append that creates the streams with these numbers, with one correlated event each.
fn new_streams(numbers: impl Iterator<Item = u64>) -> Command {
    let writes = numbers.map(|number| {
        let mut write = write(&scattered_name("order-", number), ExpectedState::NoStream, [number]);
        write.events[0].virtual_streams.push(scattered_name("$bc-", number).into());
        write
    });
    Command::Append(AppendCommand { writes: writes.collect(), checks: Vec::new() })
}

fn append_one(write: StreamWrite) -> Command {
    Command::Append(AppendCommand { writes: vec![write], checks: Vec::new() })
}

/// Runs `work` with nothing cached, and returns the number of leaves that it loaded.
fn cold_loads(machine: &mut StreamsMachine, work: impl FnOnce(&mut StreamsMachine)) -> usize {
    machine.checkpoint();
    machine.store.write().begin_command(LogIndex(machine.index));
    machine.loads.set(0);
    work(machine);
    machine.loads.get()
}

#[test]
fn scattered_events_are_located_without_reading_them() {
    let mut machine = StreamsMachine::new();
    for id in 0..100 {
        machine.run(&append_one(write("a", ExpectedState::Any, [id])));
        machine.run(&append_one(write("between", ExpectedState::Any, id * 200..id * 200 + 200)));
    }
    let row = machine.row("a").expect("the stream exists");
    let mut missing = BTreeSet::new();
    let index_loads = cold_loads(&mut machine, |machine| {
        missing = machine.read(|tables| missing_event_leaves(tables, &row, 20, 30, false));
    });
    assert_eq!((index_loads, missing.len()), (1, 30));
    missing.into_iter().for_each(|leaf| drop(machine.store.load(leaf).expect("the leaf is readable")));
    let events = read_stream(&machine.store.read(), &row, 20, 30, false).expect("all leaves are loaded");
    assert!(events.iter().map(|event| event.position).eq((20..50).map(|revision| revision * 201 + 1)));

    // A conflict reads the stream's row and one block, and a retry only the row.
    let conflict = append_one(write("a", ExpectedState::Revision(10), [999]));
    let loads = cold_loads(&mut machine, |machine| {
        assert!(matches!(machine.run(&conflict), StreamsResult::Rejected { .. }));
    });
    assert_eq!(loads, 2);
    let retry = append_one(write("a", ExpectedState::Revision(10), 11..41));
    let loads = cold_loads(&mut machine, |machine| {
        assert_eq!(
            machine.run(&retry),
            StreamsResult::Done { position: 40 * 201 + 1, revisions: vec![Some(40)] }
        );
    });
    assert_eq!(loads, 1);
}

#[test]
fn retry_of_an_event_that_is_no_longer_recent_is_recognized() {
    let mut machine = StreamsMachine::new();
    let first = append_one(write("a", ExpectedState::NoStream, [0]));
    let done = machine.run(&first);
    // These events are more than a leaf apart.
    for id in 0..50 {
        machine.run(&append_one(write("scattered", ExpectedState::Any, [id])));
        machine.run(&append_one(write("between", ExpectedState::Any, id * 200..id * 200 + 200)));
    }
    for batch in 0..RECENT_EVENTS / 10_000 {
        machine.run(&append_one(write("b", ExpectedState::Any, batch * 10_000..(batch + 1) * 10_000)));
    }
    assert_eq!(machine.run(&first), done);
    let retry = append_one(write("scattered", ExpectedState::NoStream, 0..50));
    let loads = cold_loads(&mut machine, |machine| {
        assert_eq!(
            machine.run(&retry),
            StreamsResult::Done { position: 49 * 201 + 2, revisions: vec![Some(49)] }
        );
    });
    assert!(loads > 25 && machine.waits <= 5, "{loads} leaves in {} batches", machine.waits);
    assert!(matches!(
        machine.run(&append_one(write("a", ExpectedState::NoStream, [1]))),
        StreamsResult::Rejected { .. }
    ));
}

#[test]
fn append_to_more_streams_than_leaves_are_cached_is_atomic() {
    let mut machine = StreamsMachine::new();
    machine.run(&new_streams(0..3000));
    machine.cached_leaves_max = 1;
    let loads = cold_loads(&mut machine, |machine| {
        assert!(matches!(machine.run(&new_streams(3000..4000)), StreamsResult::Done { position: 4000, .. }));
    });
    assert!(loads > 30, "{loads}");
    machine.checkpoint();
    let tables = machine.store.read();
    assert_eq!((tables.len(STREAMS), tables.hash(STREAMS)), (8002, tables.rehash(STREAMS)));
    assert_eq!(tables.len(STREAMS_INDEX), 2 * 4000 / 32, "only `$streams` and `$et-t` have blocks");
}

#[test]
fn streams_with_long_names_stay_distinct_and_are_reclaimed() {
    let mut machine = StreamsMachine::new();
    let names = [40, 63, 64, 65, NAME_BYTES_MAX - 1, NAME_BYTES_MAX].map(|len| "n".repeat(len));
    for (id, stream) in (0..).zip(&names) {
        machine.append(vec![write(stream, ExpectedState::NoStream, id * 40..id * 40 + 40)]);
        machine.apply(&Command::Tombstone {
            stream: name(stream),
            expected: ExpectedState::Any,
            event: event(999),
        });
        machine.checkpoint();
    }
    machine.scavenge(ScavengeScope::All);
    assert_eq!(machine.store.read().len(STREAMS_RECLAIMABLE), 0);
    let streams = machine.row("$streams").expect("the stream exists");
    let listed = machine.read(|tables| read_stream(tables, &streams, 0, u64::MAX, false));
    let bodies = listed.iter().map(|event| machine.store.load(event.body).expect("the body is readable"));
    let listed: Vec<_> =
        bodies.map(|body| EventBody::decode(&body).expect("the body is well formed").stream).collect();
    assert_eq!(listed, names);
    machine.assert_matches_reference();
}

/// Creates streams with one correlation ID each, and returns the memory that each of these rows leaves in the
/// index once everything is folded.
fn index_bytes_per_row(streams: u64) -> f64 {
    let mut machine = StreamsMachine::new();
    for first in (0..streams).step_by(1000) {
        machine.run(&new_streams(first..first + 1000));
        if (first + 1000).is_multiple_of(50_000) {
            machine.checkpoint();
        }
    }
    machine.checkpoint();
    let tables = machine.store.read();
    let bytes = tables.index_bytes(STREAMS) + tables.index_bytes(STREAMS_INDEX);
    bytes as f64 / tables.len(STREAMS) as f64
}

#[test]
fn streams_and_correlation_ids_take_almost_no_memory() {
    let bytes = index_bytes_per_row(5000);
    assert!(bytes < 10.0, "{bytes} bytes per row");
}

/// Set `STREAMS` to the number of streams, and pass `--ignored --nocapture`.
#[test]
#[ignore = "a measurement"]
#[expect(clippy::disallowed_methods, reason = "the variable sets the size of the measurement")]
fn measure_memory_per_stream() {
    let streams = std::env::var("STREAMS").map_or(100_000, |text| text.parse().expect("STREAMS is a number"));
    let bytes = index_bytes_per_row(streams);
    println!("{streams} streams and as many correlation IDs: {bytes:.2} bytes of memory each");
}
