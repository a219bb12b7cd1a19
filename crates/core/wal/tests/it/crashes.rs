//! Power failure tests: at every byte of a batch, at every disk operation, and at random points with random
//! data loss.

use proptest::prelude::*;
use quorate_ids::LogIndex;
use quorate_wal::{Config, Wal, WalError, WalRecord};

use crate::fault_disk::{FaultDisk, SECTOR_BYTES, SeededRng, UnsyncedWrite};
use crate::model::{
    IDENTITY, WalModel, assert_prefix, create_with_spare, entry, restart, small_config, vote,
};

fn open(disk: &FaultDisk) -> (Wal, quorate_wal::RecoveredWal) {
    Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY))
        .expect("a crash is not reported as corruption")
}

/// Builds a log with three acknowledged entries, and cuts the power while the batch `last` is being written.
fn lose_power_during_batch(direct: bool, last: &[WalRecord]) -> (FaultDisk, Vec<WalRecord>, UnsyncedWrite) {
    let disk = FaultDisk::new(direct);
    let mut wal = create_with_spare(&disk);
    let mut records: Vec<_> = (1..=3).map(|i| entry(i, 1, 90)).collect();
    wal.append(&records).unwrap();
    disk.fail_after_changes(0);
    assert!(matches!(wal.append(last), Err(WalError::Failed { .. })));
    records.extend_from_slice(last);
    let unsynced = disk.unsynced();
    assert_eq!(unsynced.len(), 1, "a batch is one write");
    (disk.durable_copy(), records, unsynced.into_iter().next().unwrap())
}

/// Asserts that recovery returns a prefix of `records` and that later appends are durable. Returns the length
/// of the prefix.
fn assert_recovers_and_accepts_appends(
    disk: &FaultDisk,
    records: &[WalRecord],
    acknowledged: usize,
) -> usize {
    let (mut wal, recovered) = open(disk);
    let prefix_len = assert_prefix(&recovered, 1, records, acknowledged, LogIndex::ZERO);
    let mut model = records[..prefix_len].to_vec();
    let next = [entry(recovered.last_index.0 + 1, 9, 5), vote(9, 9, 1)];
    wal.append(&next).unwrap();
    model.extend(next);
    let (_, recovered) = open(disk);
    assert_eq!(WalModel::from_records(1, &model).difference(&recovered, LogIndex::ZERO), None);
    assert_eq!(recovered.truncated_tail, None, "the torn tail was overwritten");
    prefix_len
}

#[test]
fn power_fails_at_every_byte_of_a_batch() {
    let last = [entry(4, 2, 300), entry(5, 2, 3), vote(2, 1, 4), entry(6, 2, 400)];
    for direct in [true, false] {
        let (disk, records, write) = lose_power_during_batch(direct, &last);
        let mut prefix_lens = Vec::new();
        for bytes in 0..=write.data.len() {
            let crashed = disk.copy();
            crashed.patch(&write.path, write.offset, &write.data[..bytes]);
            prefix_lens.push(assert_recovers_and_accepts_appends(&crashed, &records, 3));
        }
        assert!(prefix_lens.is_sorted());
        prefix_lens.dedup();
        assert_eq!(prefix_lens, [3, 4, 5, 6, 7], "every prefix of the batch was recovered at least once");
    }
}

#[test]
fn power_failure_loses_arbitrary_sectors_of_batch() {
    let last = [entry(4, 2, 400), entry(5, 2, 3), vote(2, 1, 4), entry(6, 2, 1200), entry(3, 3, 700)];
    let (disk, records, write) = lose_power_during_batch(true, &last);
    let sectors = write.data.len().div_ceil(SECTOR_BYTES);
    let mut rng = SeededRng(1);
    for round in 0..400u64 {
        // First lose each sector alone, then keep each sector alone, then choose at random.
        let lost = |sector: u64| match round {
            r if r < sectors as u64 => sector == r,
            r if r < 2 * sectors as u64 => sector != r - sectors as u64,
            _ => rng.below(2) == 0,
        };
        let lost: Vec<bool> = (0..sectors as u64).map(lost).collect();
        let crashed = disk.copy();
        for (sector, data) in write.data.chunks(SECTOR_BYTES).enumerate().filter(|(sector, _)| !lost[*sector])
        {
            crashed.patch(&write.path, write.offset + sector * SECTOR_BYTES, data);
        }
        assert_recovers_and_accepts_appends(&crashed, &records, 3);
    }
}

/// Simulates a disk that tears writes within a sector. The next segment's header is cut off at every byte,
/// both over zeros and over the header of an earlier use.
#[test]
fn power_fails_at_every_byte_of_a_segment_header() {
    for recycled in [false, true] {
        let disk = FaultDisk::new(true);
        let mut wal = create_with_spare(&disk);
        let mut records = Vec::new();
        let mut fill = |wal: &mut Wal, segments: usize| {
            while wal.stats().segments < segments
                || wal.stats().live_bytes % small_config().segment_size_bytes < 15_000
            {
                records.push(entry(records.len() as u64 + 1, 1, 500));
                wal.append(&records[records.len() - 1..]).unwrap();
            }
            LogIndex(records.len() as u64)
        };
        let mut released = LogIndex::ZERO;
        // Rotate until every spare has been used before.
        for _ in 0..if recycled { 8 } else { 0 } {
            released = fill(&mut wal, 2);
            wal.release(released).unwrap();
            wal.write_mark().unwrap();
        }
        fill(&mut wal, 1);
        disk.fail_after_changes(0);
        let last = records.len() as u64;
        let batch = [entry(last + 1, 1, 1000)];
        assert!(matches!(wal.append(&batch), Err(WalError::Failed { .. })));
        let write = disk.unsynced().remove(0);
        let disk = disk.durable_copy();
        assert_eq!((write.offset, write.data.len()), (0, 4096), "the header is written separately");
        assert_eq!(disk.bytes(&write.path)[..8] == [0; 8], !recycled);
        for bytes in (0..=520).chain([4095, 4096]) {
            let crashed = disk.copy();
            crashed.patch(&write.path, 0, &write.data[..bytes]);
            let (mut wal, recovered) = open(&crashed);
            assert_eq!(
                WalModel::from_records(1, &records).difference(&recovered, released),
                None,
                "{bytes} bytes"
            );
            wal.append(&batch).unwrap();
            assert_eq!(open(&crashed).1.last_index, LogIndex(last + 1), "{bytes} bytes");
        }
    }
}

/// A batch from a crashed process lies behind a gap. The next process writes the same first record again, so
/// that only the generation keeps the chain from continuing into the old bytes.
#[test]
fn records_behind_gap_are_not_revived_by_identical_append() {
    let last = [entry(4, 2, 5000), vote(7, 7, 3)];
    let (disk, records, write) = lose_power_during_batch(true, &last);
    // Persist all sectors except the one in which the batch's first record starts.
    let lost_sector_offset = 4096 + 3 * 152 - 4096;
    let lost_sector_offset = lost_sector_offset / SECTOR_BYTES * SECTOR_BYTES;
    for (at, data) in write.data.chunks(SECTOR_BYTES).enumerate() {
        if at * SECTOR_BYTES != lost_sector_offset {
            disk.patch(&write.path, write.offset + at * SECTOR_BYTES, data);
        }
    }
    let (mut wal, recovered) = open(&disk);
    assert_eq!(assert_prefix(&recovered, 1, &records, 3, LogIndex::ZERO), 3);
    assert!(recovered.truncated_tail.is_some(), "a torn tail is reported");
    wal.append(&last[..1]).unwrap();
    let (_, recovered) = open(&disk);
    assert_eq!(WalModel::from_records(1, &records[..4]).difference(&recovered, LogIndex::ZERO), None);
}

/// The history of one log on one disk: the records that were submitted and those that were acknowledged.
struct CrashHistory {
    disk: FaultDisk,
    records: Vec<WalRecord>,
    acknowledged: usize,
    released: LogIndex,
    last_index: u64,
    next_term: u64,
}

impl CrashHistory {
    fn next_random_batch(&mut self, rng: &mut SeededRng) -> Vec<WalRecord> {
        let mut batch = Vec::new();
        let mut last = self.last_index;
        let mut floor = self.released.0;
        for _ in 0..=rng.below(5) {
            match rng.below(12) {
                0..=1 => batch.push(vote(self.next_term, rng.below(3), last)),
                2 if last > floor => {
                    self.next_term += 1;
                    last -= rng.below(4).min(last - floor - 1);
                    batch.push(entry(last, self.next_term, rng.below(300) as usize));
                }
                3 if rng.below(12) == 0 => {
                    last += rng.below(20);
                    floor = last;
                    batch.push(restart(last, self.next_term, rng.below(100)));
                }
                _ => {
                    last += 1;
                    let bytes = if rng.below(10) == 0 { 8 << 10 } else { 400 };
                    batch.push(entry(last, self.next_term, rng.below(bytes) as usize));
                }
            }
        }
        self.last_index = last;
        batch
    }

    /// Appends random batches until the power fails.
    fn append_until_power_fails(&mut self, wal: &mut Wal, rng: &mut SeededRng) {
        loop {
            let batch = self.next_random_batch(rng);
            self.records.extend_from_slice(&batch);
            match wal.append(&batch) {
                Ok(_) => self.acknowledged = self.records.len(),
                Err(WalError::Failed { .. } | WalError::Io { .. }) => return,
                Err(other) => panic!("{other}"),
            }
            let restarted = batch.iter().rev().find_map(|record| match record {
                WalRecord::Restart { index, .. } => Some(*index),
                _ => None,
            });
            self.released = self.released.max(restarted.unwrap_or_default());
            if rng.below(4) == 0 {
                let through = self.released.0 + rng.below(self.last_index - self.released.0 + 1);
                self.released = LogIndex(through);
                wal.release(self.released).unwrap();
            }
            if wal.prepare_spare_incrementally().is_err() || (rng.below(8) == 0 && wal.write_mark().is_err())
            {
                return;
            }
        }
    }

    /// Recovers the log, checks the surviving records and drops the others from the history.
    fn recover(&mut self, config: &Config) -> Wal {
        let opened = Wal::open(self.disk.to_dyn_disk(), config.clone(), Some(IDENTITY));
        let (wal, recovered) = opened.expect("a crash is not reported as corruption");
        let prefix_len = assert_prefix(&recovered, 1, &self.records, self.acknowledged, self.released);
        self.records.truncate(prefix_len);
        self.acknowledged = prefix_len;
        // An unacknowledged restart record that survived has also released the entries that it dropped.
        self.released = self.released.max(recovered.restart.index);
        self.last_index = recovered.last_index.0;
        wal
    }
}

fn crash_repeatedly(seed: u64, direct: bool, starts: usize) {
    let rng = &mut SeededRng(seed);
    let config = Config { spare_segments_max: 1 + rng.below(3) as usize, ..small_config() };
    let disk = FaultDisk::new(direct);
    let mut wal = Wal::create(disk.to_dyn_disk(), config.clone(), IDENTITY, 1).unwrap();
    let mut history = CrashHistory {
        disk,
        records: Vec::new(),
        acknowledged: 0,
        released: LogIndex::ZERO,
        last_index: 0,
        next_term: 1,
    };
    for _ in 0..starts {
        history.disk.fail_after_changes(rng.below(150));
        history.append_until_power_fails(&mut wal, rng);
        history.disk = history.disk.crashed_copy(rng);
        if rng.below(3) == 0 {
            // The power fails again during recovery.
            history.disk.fail_after_changes(rng.below(4));
            drop(Wal::open(history.disk.to_dyn_disk(), config.clone(), Some(IDENTITY)));
            history.disk = history.disk.crashed_copy(rng);
        }
        wal = history.recover(&config);
    }
    // A mark frees all released segments, and no other files may remain.
    wal.write_mark().unwrap();
    let stats = wal.stats();
    assert_eq!(
        history.disk.paths().len(),
        stats.segments + stats.spare_segments,
        "{:?}",
        history.disk.paths()
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_batches_and_crashes_lose_nothing_acknowledged(seed: u64, direct: bool) {
        crash_repeatedly(seed, direct, 12);
    }
}

#[test]
fn power_fails_at_every_disk_operation() {
    let run = |disk: &FaultDisk| -> (Vec<WalRecord>, usize, Result<(), WalError>) {
        let (mut records, mut acknowledged) = (Vec::new(), 0);
        let mut steps = || -> Result<(), WalError> {
            let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1)?;
            for index in 1..=70u64 {
                let batch = [entry(index, 1, 900), vote(1, 1, index)];
                records.extend_from_slice(&batch);
                wal.append(&batch)?;
                acknowledged = records.len();
                wal.prepare_spare_incrementally()?;
                wal.release(LogIndex(index.saturating_sub(25)))?;
                if index % 10 == 0 {
                    wal.write_mark()?;
                }
            }
            Ok(())
        };
        let result = steps();
        (records, acknowledged, result)
    };
    let reference_disk = FaultDisk::new(true);
    run(&reference_disk).2.unwrap();
    let rng = &mut SeededRng(5);
    for at in 0..reference_disk.changes() {
        let disk = FaultDisk::new(true);
        disk.fail_after_changes(at);
        let (records, acknowledged, result) = run(&disk);
        assert!(result.is_err() || acknowledged == records.len());
        let crashed = disk.crashed_copy(rng);
        if acknowledged == 0 && !Wal::exists(crashed.to_dyn_disk().as_ref(), &small_config()).unwrap() {
            drop(
                Wal::create(crashed.to_dyn_disk(), small_config(), IDENTITY, 1)
                    .expect("an interrupted creation can be repeated"),
            );
            continue;
        }
        let (_, recovered) = open(&crashed);
        assert_prefix(&recovered, 1, &records, acknowledged, LogIndex(45));
    }
}

/// The process crashes at each disk operation while the host keeps running, so the next process sees all
/// writes, synced or not. Everything that this process recovers or appends must survive a later power
/// failure.
#[test]
fn process_crash_at_every_operation_then_power_failure() {
    for direct in [true, false] {
        let mut at = 0;
        loop {
            let disk = FaultDisk::new(direct);
            let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
            disk.fail_after_changes(at);
            let mut records = Vec::new();
            let died = (1..=30u64).any(|index| {
                records.push(entry(index, 1, 1000));
                wal.append(&records[index as usize - 1..]).is_err()
                    || wal.prepare_spare_incrementally().is_err()
            });
            disk.restore_power();
            let (mut wal, recovered) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap();
            records.truncate(recovered.last_index.0 as usize);
            let reported = open(&disk.durable_copy()).1;
            assert_eq!(
                WalModel::from_records(1, &records).difference(&reported, LogIndex::ZERO),
                None,
                "change {at}"
            );
            for index in records.len() as u64 + 1..=50 {
                let segments = wal.stats().segments;
                records.push(entry(index, 2, 1000));
                wal.append(&records[index as usize - 1..]).unwrap();
                if wal.stats().segments > segments {
                    let after_power_loss = open(&disk.durable_copy()).1;
                    assert_eq!(
                        WalModel::from_records(1, &records).difference(&after_power_loss, LogIndex::ZERO),
                        None,
                        "change {at}"
                    );
                }
            }
            let after_power_loss = open(&disk.durable_copy()).1;
            assert_eq!(
                WalModel::from_records(1, &records).difference(&after_power_loss, LogIndex::ZERO),
                None,
                "change {at}"
            );
            if !died {
                break;
            }
            at += 1;
        }
        assert!(at > 30, "{at}");
    }
}
