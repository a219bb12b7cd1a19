use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, Incarnation, MemberId, Term};
use quorate_store::{CheckpointMeta, MemberIdentity, Owners, StoreConfig, TableId, Tables, Unpaced};

use super::*;
use crate::pipeline::{CheckpointInput, Input, LogInput, Output};

const PIECE_BYTES: u64 = 1 << 20;
const PIECES: u64 = 3;

/// A checkpoint of a body of so many bytes.
fn checkpoint_of(store: &Store, body_bytes: usize) -> CheckpointInput {
    let mut tables = store.write();
    tables.begin(LogIndex(1));
    let body =
        tables.append(Owners { first: (TableId(0x10), b"key"), second: None }, &[&vec![7; body_bytes]]);
    tables.put(TableId(0x10), b"key", b"row", Some(body));
    frozen_at(&mut tables, 1)
}

fn frozen_at(tables: &mut Tables, index: u64) -> CheckpointInput {
    let point = SnapshotPoint { index: LogIndex(index), term: Term(1) };
    let meta = CheckpointMeta { applied_index: point.index, applied_term: point.term, ..Default::default() };
    let frozen = tables.freeze(meta).expect("no front is frozen");
    CheckpointInput { frozen, point, membership: Membership::default() }
}

fn is_durable(told: &[Output]) -> bool {
    told.iter().any(|output| matches!(output, Output::Hand(Input::Log(LogInput::Checkpointed { .. }))))
}

#[test]
fn on_a_full_disk_a_checkpoint_may_take_all_of_the_reserve() {
    let small = MemoryDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(small.clone());
    let identity = MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(1) };
    let store = Store::create(disk.clone(), StoreConfig::default(), identity, 1).expect("a new store");
    let reserve = Reserve::open(disk.clone(), PIECES * PIECE_BYTES, PIECE_BYTES, PIECES * PIECE_BYTES);
    small.set_capacity(u64::MAX);
    let used = u64::MAX - disk.free_bytes().expect("it says");
    small.set_capacity(used);
    // It frees the log, which the last piece would take no further than to its next segment.
    let input = checkpoint_of(&store, ((PIECES - 1) * PIECE_BYTES + PIECE_BYTES / 2) as usize);
    let mut stage = CheckpointStage::new(store, reserve.clone(), reserve.clone());
    let mut told = Vec::new();
    stage.step(input, &mut Unpaced, &mut told);
    assert!(is_durable(&told), "{told:?}");
    assert!(!reserve.give(), "all of it is given free");
    assert!(!stage.is_stuck());
}

/// Checkpoints follow each other without a pause, and between two of them is one piece of background work.
#[test]
fn values_that_are_overwritten_all_the_time_take_twice_their_size_and_a_constant() {
    const KEYS: u64 = 200;
    const BODY_BYTES: usize = 20_000;
    const PUTS_OF_A_CHECKPOINT: u64 = 100;
    let disk = MemoryDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let identity = MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(1) };
    let config = StoreConfig {
        front_bytes_max: 4 << 20,
        segment_bytes_max: 4 << 20,
        body_cache_bytes: 0,
        ..StoreConfig::default()
    };
    let store = Store::create(shared.clone(), config, identity, 1).expect("a new store");
    let reserve = Reserve::open(shared, 0, 1, 0);
    let mut stage = CheckpointStage::new(store.clone(), reserve.clone(), reserve);
    let (mut draw, mut index, mut most) = (1u64, 0, 0);
    for checkpoint in 0..60 {
        let mut tables = store.write();
        for n in 0..PUTS_OF_A_CHECKPOINT {
            draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let key =
                if checkpoint < 2 { checkpoint * PUTS_OF_A_CHECKPOINT + n } else { (draw >> 33) % KEYS };
            let (table, key) = (TableId(0x10), key.to_be_bytes());
            index += 1;
            tables.begin(LogIndex(index));
            let old = tables.get(table, &key).and_then(|entry| entry.body);
            let at = tables.append(Owners { first: (table, &key), second: None }, &[&vec![7; BODY_BYTES]]);
            tables.put(table, &key, b"row", Some(at));
            old.into_iter().for_each(|old| tables.retire(old));
        }
        let (input, mut told) = (frozen_at(&mut tables, index), Vec::new());
        drop(tables);
        stage.step(input, &mut Unpaced, &mut told);
        assert!(is_durable(&told), "{told:?}");
        stage.background(&mut Unpaced, &mut told);
        let files = disk.list("store-0000000000000001").expect("a listing");
        let segments = files.iter().filter(|file| file.path.contains("/segment-"));
        most = most.max(segments.map(|file| file.len).sum::<u64>());
    }
    let live = KEYS * BODY_BYTES as u64;
    assert!(most < 2 * live + (8 << 20), "{most} bytes on disk for {live} that are needed");
}

#[test]
fn runs_stay_few_where_the_background_never_has_its_turn() {
    const ROWS: u64 = MERGE_ENTRIES_PER_STEP;
    let (store, reserve) = (Store::in_memory(), Reserve::open(Arc::new(MemoryDisk::new()), 0, 1, 0));
    let mut stage = CheckpointStage::new(store.clone(), reserve.clone(), reserve);
    for index in 1..=60 {
        let mut tables = store.write();
        tables.begin(LogIndex(index));
        for key in index * ROWS..(index + 1) * ROWS {
            tables.put(TableId(0x10), &key.to_be_bytes(), b"", None);
        }
        let (input, mut told) = (frozen_at(&mut tables, index), Vec::new());
        drop(tables);
        stage.step(input, &mut Unpaced, &mut told);
        assert!(is_durable(&told), "{told:?}");
        assert!(
            store.runs() <= 2 * StoreConfig::default().runs_max,
            "{} runs after {index} checkpoints",
            store.runs()
        );
    }
}
