use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_ids::{ClusterId, Incarnation};
use quorate_store::{
    BodyError, CheckpointMeta, MemberIdentity, RecordOwners, RewriteStep, StoreConfig, Unpaced,
    generation_dir,
};

use super::*;

const KEYS: TableId = TableId(0x10);
const HISTORY: TableId = TableId(0x11);
const NOW: Monotonic = Monotonic(1_000_000_000);

/// A store with several on-disk versions of one key, each with a history row. The last one is the current
/// version.
struct VersionedStore {
    disk: MemoryDisk,
    store: Store,
}

impl VersionedStore {
    fn new(member: u64, versions: u64) -> Self {
        let disk = MemoryDisk::new();
        let identity = MemberIdentity {
            cluster: ClusterId(7),
            member: MemberId(member),
            incarnation: Incarnation(member),
        };
        let config = StoreConfig { body_cache_bytes: 0, ..StoreConfig::default() };
        let store = Store::create(Arc::new(disk.clone()), config, identity, 0).expect("the store is created");
        let local = Self { disk, store };
        for version in 1..=versions {
            local.put(version);
        }
        local.checkpoint(versions);
        local
    }

    fn put(&self, version: u64) {
        let mut tables = self.store.write();
        tables.begin_command(LogIndex(version));
        let history = version.to_be_bytes();
        let owners = RecordOwners { first: (KEYS, b"key"), second: Some((HISTORY, &history)) };
        let at = tables.append(owners, &[&body(version)]);
        tables.put(KEYS, b"key", &history, Some(at));
        tables.put(HISTORY, &history, b"key", Some(at));
    }

    fn checkpoint(&self, index: u64) {
        let meta = CheckpointMeta { applied_index: LogIndex(index), ..CheckpointMeta::default() };
        let frozen = self.store.write().freeze(meta).expect("no memtable is frozen");
        self.store.checkpoint(&frozen, &mut Unpaced).expect("the checkpoint succeeds");
    }

    fn at(&self, version: u64) -> BodyLocation {
        let tables = self.store.read();
        tables.get(HISTORY, &version.to_be_bytes()).and_then(|entry| entry.body).expect("the version exists")
    }

    /// Flips a bit `within` bytes into a version's record, and returns the record's location.
    fn corrupt(&self, version: u64, within: u64) -> BodyLocation {
        let at = self.at(version);
        let path = format!("{}/segment-{:08x}", generation_dir(0), at.segment);
        let file = self.disk.open(&path, OpenMode::default()).expect("the segment exists");
        let (mut byte, offset) = ([0], u64::from(at.offset) + within);
        file.read_at(&mut byte, offset).expect("the byte can be read");
        file.write_at(&[byte[0] ^ 4], offset).expect("the byte can be written");
        assert!(
            matches!(self.store.load(at), Err(BodyError::Corrupt { .. })),
            "the corruption must be detected"
        );
        at
    }
}

fn body(version: u64) -> Vec<u8> {
    vec![version as u8; 400]
}

const IN_BODY: u64 = 100;
const IN_HEADER: u64 = 5;

fn repairer(peers: &[u64]) -> RecordRepairer {
    let mut repairer = RecordRepairer::default();
    repairer.set_peers(peers.iter().copied().map(MemberId).collect());
    repairer
}

/// Delivers responses, and advances time when no request is pending, until all repairs have finished.
fn run(
    repairer: &mut RecordRepairer,
    local: &VersionedStore,
    progress: RepairProgress,
    responder: &mut dyn FnMut(MemberId, Frame) -> Option<Frame>,
) -> Vec<FinishedRepair> {
    let (mut now, mut finished, mut requests) = (NOW, progress.finished, VecDeque::from(progress.requests));
    for _ in 0..1_000 {
        if repairer.jobs.is_empty() {
            return finished;
        }
        let progress = match requests.pop_front().map(|(to, frame)| (to, responder(to, frame))) {
            Some((from, Some(Frame::Record { request, record }))) => {
                repairer.on_response(from, request, record.as_ref(), &local.store, now)
            }
            Some((_, other)) => {
                assert_eq!(other, None, "a peer responds with a record or not at all");
                continue;
            }
            None => {
                now = now.plus(100_000_000);
                repairer.tick(&local.store, now)
            }
        };
        finished.extend(progress.finished);
        requests.extend(progress.requests);
    }
    panic!("the repair never finished");
}

fn response_from(peer: &Store, request_frame: Frame) -> Option<Frame> {
    let Frame::RecordRequest { request, table, key, index, ordinal } = request_frame else {
        panic!("expected a record request")
    };
    Some(record_response(peer, request, table, &key, index, ordinal))
}

#[test]
fn record_round_trips_and_truncation_is_rejected() {
    let record = FetchedRecord {
        stamp: RecordStamp { index: LogIndex(5), ordinal: 6 },
        first: (TableId(1), b"key".to_vec()),
        second: Some((TableId(2), b"other".to_vec())),
        row: b"row".to_vec(),
        body: Bytes::from_static(b"body"),
    };
    let bytes = encode_record(&record);
    assert_eq!(decode_record(&bytes), Some(record));
    for keep in 0..bytes.len() {
        assert_eq!(decode_record(&bytes.slice(..keep)), None);
    }
}

#[test]
fn current_and_superseded_versions_are_repaired_and_redirected() {
    for within in [IN_BODY, IN_HEADER] {
        let (local, peer) = (VersionedStore::new(1, 3), VersionedStore::new(2, 3));
        let mut repairer = repairer(&[2]);
        for version in [1, 3] {
            let at = local.corrupt(version, within);
            let progress = repairer.begin(at, &local.store, NOW);
            let finished =
                run(&mut repairer, &local, progress, &mut |_, request| response_from(&peer.store, request));
            assert_eq!(finished, [(at, RepairOutcome::Done)], "version {version}, corrupt at byte {within}");
            assert_eq!(local.store.load(at).expect("the record was repaired"), body(version));
            assert_ne!(local.at(version), at);
            assert_eq!(local.store.load(local.at(version)).expect("the record was repaired"), body(version));
        }
    }
}

#[test]
fn peer_with_compacted_history_is_asked_by_key() {
    let (local, peer) = (VersionedStore::new(1, 1), VersionedStore::new(2, 1));
    let at = local.corrupt(1, IN_BODY);
    peer.store.write().remove(HISTORY, &1u64.to_be_bytes());
    let mut repairer = repairer(&[2]);
    let progress = repairer.begin(at, &local.store, NOW);
    let finished =
        run(&mut repairer, &local, progress, &mut |_, request| response_from(&peer.store, request));
    assert_eq!(finished, [(at, RepairOutcome::Done)]);
}

#[test]
fn a_peer_that_is_ahead_has_the_version_in_its_history() {
    let (local, peer) = (VersionedStore::new(1, 1), VersionedStore::new(2, 2));
    let at = local.corrupt(1, IN_BODY);
    let mut repairer = repairer(&[2]);
    let progress = repairer.begin(at, &local.store, NOW);
    let finished =
        run(&mut repairer, &local, progress, &mut |_, request| response_from(&peer.store, request));
    assert_eq!(finished, [(at, RepairOutcome::Done)]);
    assert_eq!(local.store.load(at).expect("the record was repaired"), body(1));
}

#[test]
fn key_overwritten_during_repair_keeps_old_version() {
    let (local, peer) = (VersionedStore::new(1, 1), VersionedStore::new(2, 1));
    let at = local.corrupt(1, IN_BODY);
    let mut repairer = repairer(&[2]);
    let progress = repairer.begin(at, &local.store, NOW);
    local.put(2);
    let finished =
        run(&mut repairer, &local, progress, &mut |_, request| response_from(&peer.store, request));
    assert_eq!(finished, [(at, RepairOutcome::Done)]);
    assert_eq!(local.store.load(local.at(1)).expect("the record was repaired"), body(1));
}

#[test]
fn a_silent_peer_is_asked_again_and_the_record_is_not_lost_meanwhile() {
    let (local, peer) = (VersionedStore::new(1, 1), VersionedStore::new(3, 1));
    let at = local.corrupt(1, IN_BODY);
    let mut repairer = repairer(&[2, 3]);
    let progress = repairer.begin(at, &local.store, NOW);
    let empty = VersionedStore::new(2, 0);
    let mut requests_to_peer = 0;
    let finished = run(&mut repairer, &local, progress, &mut |to, request| {
        requests_to_peer += u32::from(to == MemberId(3));
        match to {
            MemberId(2) => response_from(&empty.store, request),
            _ if requests_to_peer < 4 => None,
            _ => response_from(&peer.store, request),
        }
    });
    assert_eq!((finished, requests_to_peer), (vec![(at, RepairOutcome::Done)], 4));
}

#[test]
fn unavailable_record_is_lost_unless_unneeded() {
    let (local, empty) = (VersionedStore::new(1, 1), VersionedStore::new(2, 0));
    let at = local.corrupt(1, IN_BODY);
    let mut repairer = repairer(&[2, 3]);
    let progress = repairer.begin(at, &local.store, NOW);
    assert!(repairer.begin(at, &local.store, NOW).requests.is_empty(), "the repair is already in progress");
    let finished =
        run(&mut repairer, &local, progress, &mut |_, request| response_from(&empty.store, request));
    assert_eq!(finished, [(at, RepairOutcome::Lost)]);
    // No peer responds at all.
    let progress = repairer.begin(at, &local.store, NOW);
    let finished = run(&mut repairer, &local, progress, &mut |_, _| None);
    assert_eq!(finished, [(at, RepairOutcome::Lost)]);
    local.store.write().remove(KEYS, b"key");
    local.store.write().remove(HISTORY, &1u64.to_be_bytes());
    let progress = repairer.begin(at, &local.store, NOW);
    assert_eq!(progress.finished, [(at, RepairOutcome::Done)]);
}

#[test]
fn rewrite_does_not_wait_for_unneeded_corrupt_record() {
    let local = VersionedStore::new(1, 3);
    let at = local.corrupt(2, IN_BODY);
    assert!(local.store.mark_for_rewrite(&format!("segment-{:08x}", at.segment)));
    let rewrite = || loop {
        match local.store.rewrite_step(1 << 20).expect("the rewrite step succeeds") {
            RewriteStep::More => {}
            end => return end,
        }
    };
    match rewrite() {
        RewriteStep::Corrupt { records, .. } => assert_eq!(records[0].at, at),
        other => panic!("{other:?}"),
    }
    assert_eq!(rewrite(), RewriteStep::Idle, "the rewrite waits for the repair");
    local.store.write().remove(HISTORY, &2u64.to_be_bytes());
    let progress = repairer(&[2]).begin(at, &local.store, NOW);
    assert_eq!(progress.finished, [(at, RepairOutcome::Done)]);
    assert_eq!(rewrite(), RewriteStep::Vacated { segment: at.segment });
}

#[test]
fn repair_waits_for_first_member_list() {
    let (local, peer) = (VersionedStore::new(1, 1), VersionedStore::new(2, 1));
    let at = local.corrupt(1, IN_BODY);
    let mut repairer = RecordRepairer::default();
    let begun = repairer.begin(at, &local.store, NOW);
    assert!(begun.requests.is_empty() && begun.finished.is_empty());
    let late = NOW.plus(10 * REPAIR_JOB_TIMEOUT_NANOS);
    let ticked = repairer.tick(&local.store, late);
    assert!(ticked.requests.is_empty() && ticked.finished.is_empty());
    repairer.set_peers(vec![MemberId(2)]);
    let progress = repairer.tick(&local.store, late);
    let finished =
        run(&mut repairer, &local, progress, &mut |_, request| response_from(&peer.store, request));
    assert_eq!(finished, [(at, RepairOutcome::Done)]);
}

#[test]
fn repairs_beyond_limit_are_rejected() {
    let local = VersionedStore::new(1, 1);
    let mut repairer = RecordRepairer::default();
    for offset in 0..CONCURRENT_REPAIRS_MAX as u32 {
        let at = BodyLocation { segment: 99, offset, len: 1 };
        assert!(repairer.begin(at, &local.store, NOW).finished.is_empty());
    }
    let at = local.corrupt(1, IN_BODY);
    assert_eq!(repairer.begin(at, &local.store, NOW).finished, [(at, RepairOutcome::Busy)]);
}
