use std::sync::atomic::{AtomicBool, Ordering};

use quorate_disk::{MemoryDisk, OpenMode};
use quorate_ids::{ClusterId, Incarnation, LogIndex, Term, WallTime};
use quorate_store::{CheckpointMeta, RecordOwners, StoreConfig, TableId, Unpaced};

use super::*;
use crate::pipeline::{Effect, LogInput, StageInput, StageOutput, TransferInput};

const KEYS: TableId = TableId(0x10);
const SENDER: MemberId = MemberId(1);
const RECEIVER: MemberId = MemberId(2);
const POINT: SnapshotId = SnapshotId { index: LogIndex(1), term: Term(1) };
const SECOND: u64 = 1_000_000_000;
const RESERVE_BYTES: u64 = 3 << 20;

fn at(nanos: u64) -> CurrentTime {
    CurrentTime { monotonic: Monotonic(nanos), wall: WallTime(nanos) }
}

/// Returns a stage whose store holds one body of `body_bytes`.
fn stage(id: MemberId, disk: &MemoryDisk, body_bytes: usize) -> TransferStage {
    let identity = MemberIdentity { cluster: ClusterId(7), member: id, incarnation: Incarnation(id.0) };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store =
        Store::create(shared.clone(), StoreConfig::default(), identity, 1).expect("the store is created");
    let frozen = {
        let mut tables = store.write();
        tables.begin_command(POINT.index);
        let body =
            tables.append(RecordOwners { first: (KEYS, b"key"), second: None }, &[&vec![7; body_bytes]]);
        tables.put(KEYS, b"key", b"row", Some(body));
        let meta =
            CheckpointMeta { applied_index: POINT.index, applied_term: POINT.term, ..Default::default() };
        tables.freeze(meta).expect("no memtable is frozen")
    };
    store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    let reserve = DiskReserve::open(shared.clone(), RESERVE_BYTES, RESERVE_BYTES / 3, RESERVE_BYTES);
    TransferStage::new(shared, store, identity, 1, reserve)
}

/// Exchanges frames between receiver and sender until both are idle, and returns the receiver's other
/// outputs.
fn fetch(receiver: &mut TransferStage, sender: &mut TransferStage, now: u64) -> Vec<StageOutput> {
    let mut outputs = Vec::new();
    let mut pending =
        receiver.step(TransferInput::Fetch { from: SENDER, point: POINT }, at(now), &mut Unpaced);
    while !pending.is_empty() {
        for output in std::mem::take(&mut pending) {
            let StageOutput::Effect(Effect::Send { frame, .. }) = output else {
                outputs.push(output);
                continue;
            };
            let frame = Frame::decode(frame).expect("the frame decodes");
            let responses =
                sender.step(TransferInput::Frame { from: RECEIVER, frame }, at(now), &mut Unpaced);
            for response in responses {
                let StageOutput::Effect(Effect::Send { frame, .. }) = response else {
                    panic!("unexpected output from the sender: {response:?}")
                };
                let frame = Frame::decode(frame).expect("the frame decodes");
                let input = TransferInput::Frame { from: SENDER, frame };
                pending.extend(receiver.step(input, at(now), &mut Unpaced));
            }
        }
    }
    outputs
}

#[test]
fn oversized_snapshot_is_not_started_and_is_retried_later() {
    let (disk, small) = (MemoryDisk::new(), MemoryDisk::new());
    let mut sender = stage(SENDER, &disk, 6 << 20);
    let mut receiver = stage(RECEIVER, &small, 100);
    let used = u64::MAX - {
        small.set_capacity(u64::MAX);
        small.free_bytes().expect("the disk reports its free space")
    };
    // The snapshot can use only two of the reserve's three chunks, which is not enough.
    small.set_capacity(used + (3 << 20));
    let outputs = fetch(&mut receiver, &mut sender, SECOND);
    assert!(
        matches!(
            outputs[..],
            [StageOutput::ToStage(StageInput::Log(LogInput::SnapshotNoSpace { point: POINT, .. }))]
        ),
        "{outputs:?}"
    );
    assert_eq!(
        small.free_bytes().expect("the disk reports its free space"),
        3 << 20,
        "nothing was written and the reserve was not released"
    );
    assert!(receiver.tick(at(2 * SECOND)).is_empty(), "the sender is not notified immediately");
    let outputs = receiver.tick(at(SECOND + SPACE_WAIT_NANOS));
    assert!(
        matches!(
            outputs[..],
            [StageOutput::ToStage(StageInput::Log(LogInput::SnapshotFailed { point: POINT, .. }))]
        ),
        "{outputs:?}"
    );

    let outputs = fetch(&mut receiver, &mut sender, 10 * SECOND);
    assert!(
        matches!(outputs[..], [StageOutput::ToStage(StageInput::Log(LogInput::SnapshotNoSpace { .. }))]),
        "{outputs:?}"
    );
    small.set_capacity(used + (5 << 20));
    let outputs = receiver.tick(at(11 * SECOND));
    assert!(
        matches!(outputs[..], [StageOutput::ToStage(StageInput::Log(LogInput::SnapshotFailed { .. }))]),
        "the wait ends once there is space: {outputs:?}"
    );
    let outputs = fetch(&mut receiver, &mut sender, 12 * SECOND);
    assert!(
        matches!(
            outputs[..],
            [StageOutput::ToStage(StageInput::Log(LogInput::SnapshotFetched { generation: 2, .. }))]
        ),
        "{outputs:?}"
    );
    let space = receiver.reserve.space();
    assert!(space.is_full(), "the transfer used part of the reserve: {space:?}");
}

fn create_leftover(disk: &MemoryDisk, path: &str) {
    let file =
        disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("the file can be created");
    file.write_at(b"left", 0).expect("the file can be written");
}

#[test]
fn abandoned_partial_snapshot_is_eventually_deleted() {
    let disk = MemoryDisk::new();
    let mut receiver = stage(RECEIVER, &disk, 100);
    let path = "store-0000000000000002/segment-00000001.part";
    create_leftover(&disk, path);
    receiver.tick(at(SECOND));
    receiver.tick(at(30 * SECOND));
    assert_eq!(
        disk.list("store-0000000000000002").expect("the directory can be listed").len(),
        1,
        "the partial snapshot is retained for the next attempt"
    );
    receiver.tick(at(60 * SECOND));
    assert_eq!(disk.list("store-0000000000000002").expect("the directory can be listed"), Vec::new());
}

#[test]
fn startup_deletes_all_earlier_generations() {
    let disk = MemoryDisk::new();
    let TransferStage { store, identity, reserve, .. } = stage(RECEIVER, &disk, 100);
    drop(store);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store =
        Store::create(shared.clone(), StoreConfig::default(), identity, 5).expect("the store is created");
    create_leftover(&disk, "store-0000000000000003/manifest");
    let mut receiver = TransferStage::new(shared, store, identity, 5, reserve);
    receiver.tick(at(SECOND));
    for before in 1..5 {
        let dir = generation_dir(before);
        assert_eq!(disk.list(&dir).expect("the directory can be listed"), Vec::new(), "{dir}");
    }
}

/// A disk that can be made to fail the next sync of generation 1's directory.
struct FailingDisk {
    disk: MemoryDisk,
    fail_next: AtomicBool,
}

impl Disk for FailingDisk {
    fn open(&self, path: &str, mode: OpenMode) -> std::io::Result<Arc<dyn quorate_disk::File>> {
        self.disk.open(path, mode)
    }
    fn list(&self, dir: &str) -> std::io::Result<Vec<quorate_disk::FileInfo>> {
        self.disk.list(dir)
    }
    fn rename(&self, from: &str, to: &str) -> std::io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove(&self, path: &str) -> std::io::Result<()> {
        self.disk.remove(path)
    }
    fn sync_dir(&self, dir: &str) -> std::io::Result<()> {
        if dir == generation_dir(1) && self.fail_next.swap(false, Ordering::Relaxed) {
            return Err(std::io::Error::from_raw_os_error(5));
        }
        self.disk.sync_dir(dir)
    }
    fn free_bytes(&self) -> std::io::Result<u64> {
        self.disk.free_bytes()
    }
}

#[test]
fn failed_deletion_of_old_generation_is_retried() {
    let disk = MemoryDisk::new();
    let TransferStage { store, identity, reserve, .. } = stage(RECEIVER, &disk, 100);
    drop(store);
    let failing_disk = Arc::new(FailingDisk { disk: disk.clone(), fail_next: AtomicBool::new(false) });
    let store = Store::create(failing_disk.clone(), StoreConfig::default(), identity, 2)
        .expect("the store is created");
    let mut receiver = TransferStage::new(failing_disk.clone(), store, identity, 2, reserve);
    failing_disk.fail_next.store(true, Ordering::Relaxed);
    receiver.tick(at(SECOND));
    assert_ne!(
        disk.list(&generation_dir(1)).expect("the directory can be listed"),
        Vec::new(),
        "the first deletion failed"
    );
    receiver.tick(at(60 * SECOND));
    assert_eq!(disk.list(&generation_dir(1)).expect("the directory can be listed"), Vec::new());
}
