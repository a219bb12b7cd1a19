use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, Incarnation, MemberId, Term};
use quorate_store::{CheckpointMeta, MemberIdentity, RecordOwners, StoreConfig, TableId, Tables, Unpaced};

use super::*;
use crate::pipeline::{CheckpointInput, LogInput, StageInput, StageOutput};

const CHUNK_BYTES: u64 = 1 << 20;
const CHUNKS: u64 = 3;

/// Returns a checkpoint that contains one body of `body_bytes`.
fn checkpoint_of(store: &Store, body_bytes: usize) -> CheckpointInput {
    let mut tables = store.write();
    tables.begin_command(LogIndex(1));
    let body =
        tables.append(RecordOwners { first: (TableId(0x10), b"key"), second: None }, &[&vec![7; body_bytes]]);
    tables.put(TableId(0x10), b"key", b"row", Some(body));
    frozen_at(&mut tables, 1)
}

fn frozen_at(tables: &mut Tables, index: u64) -> CheckpointInput {
    let point = SnapshotId { index: LogIndex(index), term: Term(1) };
    let meta = CheckpointMeta { applied_index: point.index, applied_term: point.term, ..Default::default() };
    let frozen = tables.freeze(meta).expect("no memtable is frozen");
    CheckpointInput { frozen, point, membership: Membership::default() }
}

fn is_durable(outputs: &[StageOutput]) -> bool {
    outputs
        .iter()
        .any(|output| matches!(output, StageOutput::ToStage(StageInput::Log(LogInput::Checkpointed { .. }))))
}

#[test]
fn checkpoint_may_use_entire_reserve_on_full_disk() {
    let small = MemoryDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(small.clone());
    let identity = MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(1) };
    let store =
        Store::create(disk.clone(), StoreConfig::default(), identity, 1).expect("the store is created");
    let reserve = DiskReserve::open(disk.clone(), CHUNKS * CHUNK_BYTES, CHUNK_BYTES, CHUNKS * CHUNK_BYTES);
    small.set_capacity(u64::MAX);
    let used = u64::MAX - disk.free_bytes().expect("the disk reports its free space");
    small.set_capacity(used);
    // The checkpoint may use even the last chunk: it releases the log, whereas that chunk would give the WAL
    // only one more segment.
    let input = checkpoint_of(&store, ((CHUNKS - 1) * CHUNK_BYTES + CHUNK_BYTES / 2) as usize);
    let mut stage = CheckpointStage::new(store, reserve.clone(), reserve.clone());
    let mut outputs = Vec::new();
    stage.step(input, &mut Unpaced, &mut outputs);
    assert!(is_durable(&outputs), "{outputs:?}");
    assert!(!reserve.release_chunk(), "the entire reserve was released");
    assert!(!stage.is_stuck());
}

/// Checkpoints run back to back, with only one step of background work between them.
#[test]
fn constantly_overwritten_values_use_twice_their_size_plus_constant() {
    const KEYS: u64 = 200;
    const BODY_BYTES: usize = 20_000;
    const PUTS_PER_CHECKPOINT: u64 = 100;
    let disk = MemoryDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let identity = MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(1) };
    let config = StoreConfig {
        memtable_bytes_max: 4 << 20,
        segment_bytes_max: 4 << 20,
        body_cache_bytes: 0,
        ..StoreConfig::default()
    };
    let store = Store::create(shared.clone(), config, identity, 1).expect("the store is created");
    let reserve = DiskReserve::open(shared, 0, 1, 0);
    let mut stage = CheckpointStage::new(store.clone(), reserve.clone(), reserve);
    let (mut draw, mut index, mut peak_bytes) = (1u64, 0, 0);
    for checkpoint in 0..60 {
        let mut tables = store.write();
        for n in 0..PUTS_PER_CHECKPOINT {
            draw = draw.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let key = if checkpoint < 2 { checkpoint * PUTS_PER_CHECKPOINT + n } else { (draw >> 33) % KEYS };
            let (table, key) = (TableId(0x10), key.to_be_bytes());
            index += 1;
            tables.begin_command(LogIndex(index));
            let old = tables.get(table, &key).and_then(|entry| entry.body);
            let at =
                tables.append(RecordOwners { first: (table, &key), second: None }, &[&vec![7; BODY_BYTES]]);
            tables.put(table, &key, b"row", Some(at));
            old.into_iter().for_each(|old| tables.retire(old));
        }
        let (input, mut outputs) = (frozen_at(&mut tables, index), Vec::new());
        drop(tables);
        stage.step(input, &mut Unpaced, &mut outputs);
        assert!(is_durable(&outputs), "{outputs:?}");
        stage.run_background_work(&mut Unpaced, &mut outputs);
        let files = disk.list("store-0000000000000001").expect("the directory can be listed");
        let segments = files.iter().filter(|file| file.path.contains("/segment-"));
        peak_bytes = peak_bytes.max(segments.map(|file| file.len).sum::<u64>());
    }
    let live = KEYS * BODY_BYTES as u64;
    assert!(peak_bytes < 2 * live + (8 << 20), "{peak_bytes} bytes on disk for {live} live bytes");
}

#[test]
fn run_count_stays_bounded_without_background_work() {
    const ROWS: u64 = MERGE_ENTRIES_PER_STEP;
    let (store, reserve) = (Store::in_memory(), DiskReserve::open(Arc::new(MemoryDisk::new()), 0, 1, 0));
    let mut stage = CheckpointStage::new(store.clone(), reserve.clone(), reserve);
    for index in 1..=60 {
        let mut tables = store.write();
        tables.begin_command(LogIndex(index));
        for key in index * ROWS..(index + 1) * ROWS {
            tables.put(TableId(0x10), &key.to_be_bytes(), b"", None);
        }
        let (input, mut outputs) = (frozen_at(&mut tables, index), Vec::new());
        drop(tables);
        stage.step(input, &mut Unpaced, &mut outputs);
        assert!(is_durable(&outputs), "{outputs:?}");
        assert!(
            store.run_count() <= 2 * StoreConfig::default().runs_max,
            "{} runs after {index} checkpoints",
            store.run_count()
        );
    }
}
