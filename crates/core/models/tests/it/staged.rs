//! Tests of commands staged in chunks, and of the cleanup of incomplete ones.

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, Term, WallTime};
use quorate_models::staged::{
    AssembledCommand, BLOBS_MAX, COMMAND_BYTES_MAX, ChunkedCommand, Command, IDLE_TIMEOUT_NANOS, STAGED,
    Staged, StagedLeaderState, StagedResult, decode, encode,
};
use quorate_models::{ApplyCursor, ApplyStep, EntryTimestamps, LeaderState, Model, ModelId};
use quorate_store::Store;

struct StagedMachine {
    store: Store,
    staged: Staged,
    index: u64,
    time: u64,
}

impl StagedMachine {
    fn new() -> Self {
        let store = Store::in_memory();
        let staged = Staged::open(&store.read());
        Self { store, staged, index: 1, time: 0 }
    }

    fn apply(&mut self, command: &Bytes) -> StagedResult {
        let command = decode(command).expect("the command decodes");
        self.index += 1;
        let (index, cluster_time) = (LogIndex(self.index), ClusterTime(self.time));
        let timestamps = EntryTimestamps { index, cluster_time, ..EntryTimestamps::default() };
        let mut cursor = ApplyCursor::default();
        self.store.write().begin_command(index);
        loop {
            let step = self.staged.apply(&mut self.store.write(), &command, &timestamps, &mut cursor);
            match step {
                ApplyStep::Done(result) => return result,
                ApplyStep::More => unreachable!("staging commands complete in one slice"),
                ApplyStep::NeedBodies(bodies) => {
                    cursor.loaded.extend(bodies.into_iter().map(|location| {
                        (location, self.store.load(location).expect("the chunk is readable"))
                    }));
                }
            }
        }
    }

    fn begin(&mut self, chunked: &ChunkedCommand) -> LogIndex {
        assert_eq!(self.apply(&chunked.begin()), StagedResult::Begun);
        LogIndex(self.index)
    }

    /// Returns whether the table contains no staged data.
    fn is_empty(&self) -> bool {
        self.store.read().len(STAGED) == 0 && self.store.read().hash(STAGED) == 0
    }
}

fn chunked() -> ChunkedCommand {
    ChunkedCommand::with_chunk_size(4, ModelId::TREE, Bytes::from_static(b"0123456789"))
}

#[test]
fn chunks_may_be_reordered_and_duplicated() {
    let (mut machine, chunked) = (StagedMachine::new(), chunked());
    let (first, other) = (machine.begin(&chunked), machine.begin(&chunked));
    for number in [2, 0, 0, 1, 2] {
        assert_eq!(machine.apply(&chunked.chunk(first, number)), StagedResult::Stored);
    }
    // A member that restarts here behaves the same.
    machine.staged = Staged::open(&machine.store.read());
    let StagedResult::Assembled(AssembledCommand { model, chunks }) = machine.apply(&chunked.commit(first))
    else {
        panic!("expected an assembled command")
    };
    assert_eq!((model, chunks.concat()), (ModelId::TREE, b"0123456789".to_vec()));
    assert_eq!(machine.apply(&chunked.commit(first)), StagedResult::Lost, "a blob commits only once");
    assert_eq!(
        machine.apply(&chunked.chunk(first, 0)),
        StagedResult::Lost,
        "the blob is gone after its commit"
    );
    assert_eq!(
        machine.apply(&chunked.commit(other)),
        StagedResult::Lost,
        "the chunks of another blob do not count"
    );
    assert!(machine.is_empty());
}

#[test]
fn blob_with_missing_chunk_or_wrong_content_is_discarded() {
    let (mut machine, chunked) = (StagedMachine::new(), chunked());
    for missing in 0..3 {
        let blob = machine.begin(&chunked);
        (0..3).filter(|number| *number != missing).for_each(|number| {
            machine.apply(&chunked.chunk(blob, number));
        });
        assert_eq!(machine.apply(&chunked.commit(blob)), StagedResult::Lost, "without chunk {missing}");
        assert!(machine.is_empty());
    }
    let blob = machine.begin(&chunked);
    let other = ChunkedCommand::with_chunk_size(10, ModelId::TREE, Bytes::from_static(b"0123456780"));
    assert_eq!(machine.apply(&other.chunk(blob, 0)), StagedResult::Stored);
    assert_eq!(machine.apply(&chunked.chunk(blob, 1)), StagedResult::Lost, "more than was reserved");
    assert_eq!(machine.apply(&chunked.commit(blob)), StagedResult::Lost);
    assert!(machine.is_empty());
}

#[test]
fn staging_limits_are_enforced() {
    let mut machine = StagedMachine::new();
    let begin = |bytes| encode(&Command::Begin { bytes });
    assert_eq!(machine.apply(&begin(COMMAND_BYTES_MAX as u64 + 1)), StagedResult::Full);
    assert_eq!(machine.apply(&begin(u64::MAX)), StagedResult::Full);
    for _ in 0..4 {
        assert_eq!(machine.apply(&begin(COMMAND_BYTES_MAX as u64)), StagedResult::Begun);
    }
    assert_eq!(machine.apply(&begin(1)), StagedResult::Full);
    let mut machine = StagedMachine::new();
    for _ in 0..BLOBS_MAX {
        assert_eq!(machine.apply(&begin(1)), StagedResult::Begun);
    }
    assert_eq!(machine.apply(&begin(1)), StagedResult::Full);
}

#[test]
fn abandoned_blob_expires_by_the_entry_timestamp() {
    let (mut machine, chunked) = (StagedMachine::new(), chunked());
    let (abandoned, alive) = (machine.begin(&chunked), machine.begin(&chunked));
    machine.time = 5;
    machine.apply(&chunked.chunk(alive, 0));
    let mut leader = StagedLeaderState::default();
    leader.on_log_applied(&machine.store, ClusterTime(5), Monotonic(100));
    assert_eq!(leader.next_deadline(&machine.staged), Some(Monotonic(95 + IDLE_TIMEOUT_NANOS)));
    let now = Monotonic(95 + IDLE_TIMEOUT_NANOS);
    let expire =
        leader.next_due_command(&machine.staged, Term(1), now, WallTime(0)).expect("an expiry is due");
    assert_eq!(
        leader.next_due_command(&machine.staged, Term(1), now, WallTime(0)),
        None,
        "an expiry is already in flight"
    );
    machine.time = IDLE_TIMEOUT_NANOS - 1;
    assert_eq!(machine.apply(&expire), StagedResult::Expired);
    assert_eq!(
        machine.apply(&chunked.chunk(abandoned, 0)),
        StagedResult::Stored,
        "the blob had not expired yet"
    );
    machine.time += 6;
    machine.apply(&expire);
    assert_eq!(machine.apply(&chunked.chunk(alive, 1)), StagedResult::Lost);
    machine.time += IDLE_TIMEOUT_NANOS;
    machine.apply(&expire);
    assert!(machine.is_empty());
}
