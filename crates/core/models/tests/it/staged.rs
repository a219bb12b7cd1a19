//! Commands that come in pieces, and what is left of those that do not come whole.

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, Term, WallTime};
use quorate_models::staged::{
    BLOBS_MAX, COMMAND_BYTES_MAX, Command, Cut, KEPT_NANOS, Reply, STAGED, Staged, StagedKeeper, Whole,
    decode, encode,
};
use quorate_models::{Cursor, Leader, Model, ModelId, Stamps, Step};
use quorate_store::Store;

struct Machine {
    store: Store,
    staged: Staged,
    index: u64,
    time: u64,
}

impl Machine {
    fn new() -> Self {
        let store = Store::in_memory();
        let staged = Staged::open(&store.read());
        Self { store, staged, index: 1, time: 0 }
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        let command = decode(command).expect("a command");
        self.index += 1;
        let (index, cluster_time) = (LogIndex(self.index), ClusterTime(self.time));
        let stamps = Stamps { index, cluster_time, ..Stamps::default() };
        let mut cursor = Cursor::default();
        self.store.write().begin(index);
        loop {
            let step = self.staged.apply(&mut self.store.write(), &command, &stamps, &mut cursor);
            match step {
                Step::Done(reply) => return reply,
                Step::More => unreachable!("no command takes slices"),
                Step::Need(bodies) => {
                    cursor.loaded.extend(
                        bodies.into_iter().map(|at| (at, self.store.load(at).expect("a readable piece"))),
                    );
                }
            }
        }
    }

    fn begin(&mut self, cut: &Cut) -> LogIndex {
        assert_eq!(self.apply(&cut.begin()), Reply::Begun);
        LogIndex(self.index)
    }

    /// Whether nothing is staged, as the tables say.
    fn is_empty(&self) -> bool {
        self.store.read().len(STAGED) == 0 && self.store.read().hash(STAGED) == 0
    }
}

fn cut() -> Cut {
    Cut::into_pieces_of(4, ModelId::TREE, Bytes::from_static(b"0123456789"))
}

#[test]
fn pieces_come_in_any_order_and_any_number_of_times() {
    let (mut machine, cut) = (Machine::new(), cut());
    let (one, other) = (machine.begin(&cut), machine.begin(&cut));
    for number in [2, 0, 0, 1, 2] {
        assert_eq!(machine.apply(&cut.piece(one, number)), Reply::Taken);
    }
    // A member that starts here goes on alike.
    machine.staged = Staged::open(&machine.store.read());
    let Reply::Whole(Whole { model, pieces }) = machine.apply(&cut.commit(one)) else { panic!("not whole") };
    assert_eq!((model, pieces.concat()), (ModelId::TREE, b"0123456789".to_vec()));
    assert_eq!(machine.apply(&cut.commit(one)), Reply::Lost, "once");
    assert_eq!(machine.apply(&cut.piece(one, 0)), Reply::Lost, "too late");
    assert_eq!(machine.apply(&cut.commit(other)), Reply::Lost, "another's pieces do not count");
    assert!(machine.is_empty());
}

#[test]
fn what_lacks_a_piece_or_has_another_content_comes_to_nothing() {
    let (mut machine, cut) = (Machine::new(), cut());
    for missing in 0..3 {
        let blob = machine.begin(&cut);
        (0..3).filter(|number| *number != missing).for_each(|number| {
            machine.apply(&cut.piece(blob, number));
        });
        assert_eq!(machine.apply(&cut.commit(blob)), Reply::Lost, "without piece {missing}");
        assert!(machine.is_empty());
    }
    let blob = machine.begin(&cut);
    let other = Cut::into_pieces_of(10, ModelId::TREE, Bytes::from_static(b"0123456780"));
    assert_eq!(machine.apply(&other.piece(blob, 0)), Reply::Taken);
    assert_eq!(machine.apply(&cut.piece(blob, 1)), Reply::Lost, "more than was reserved");
    assert_eq!(machine.apply(&cut.commit(blob)), Reply::Lost);
    assert!(machine.is_empty());
}

#[test]
fn no_more_is_begun_than_may_be_staged() {
    let mut machine = Machine::new();
    let begin = |bytes| encode(&Command::Begin { bytes });
    assert_eq!(machine.apply(&begin(COMMAND_BYTES_MAX as u64 + 1)), Reply::Full);
    assert_eq!(machine.apply(&begin(u64::MAX)), Reply::Full);
    for _ in 0..4 {
        assert_eq!(machine.apply(&begin(COMMAND_BYTES_MAX as u64)), Reply::Begun);
    }
    assert_eq!(machine.apply(&begin(1)), Reply::Full);
    let mut machine = Machine::new();
    for _ in 0..BLOBS_MAX {
        assert_eq!(machine.apply(&begin(1)), Reply::Begun);
    }
    assert_eq!(machine.apply(&begin(1)), Reply::Full);
}

#[test]
fn what_nobody_goes_on_with_ends_by_the_stamp_of_the_expiry() {
    let (mut machine, cut) = (Machine::new(), cut());
    let (left, alive) = (machine.begin(&cut), machine.begin(&cut));
    machine.time = 5;
    machine.apply(&cut.piece(alive, 0));
    let mut keeper = StagedKeeper::default();
    keeper.applied(&machine.store, ClusterTime(5), Monotonic(100));
    assert_eq!(keeper.next_deadline(&machine.staged), Some(Monotonic(95 + KEPT_NANOS)));
    let now = Monotonic(95 + KEPT_NANOS);
    let expire = keeper.due(&machine.staged, Term(1), now, WallTime(0)).expect("due");
    assert_eq!(keeper.due(&machine.staged, Term(1), now, WallTime(0)), None, "one is on its way");
    machine.time = KEPT_NANOS - 1;
    assert_eq!(machine.apply(&expire), Reply::Expired);
    assert_eq!(machine.apply(&cut.piece(left, 0)), Reply::Taken, "its time had not come");
    machine.time += 6;
    machine.apply(&expire);
    assert_eq!(machine.apply(&cut.piece(alive, 1)), Reply::Lost);
    machine.time += KEPT_NANOS;
    machine.apply(&expire);
    assert!(machine.is_empty());
}
