//! Tests with a full disk and with a failing disk.

use quorate_ids::LogIndex;
use quorate_wal::{Wal, WalError, WalRecord};

use crate::fault_disk::FaultDisk;
use crate::model::{IDENTITY, WalModel, entry, small_config, vote};

/// Creates a log, fills up the disk, and appends until the log runs out of space. Returns the log and the
/// appended records.
fn fill_until_no_space(disk: &FaultDisk) -> (Wal, Vec<WalRecord>) {
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    assert!(wal.has_spare());
    disk.limit_space(Some(disk.used_bytes()));
    let mut records = Vec::new();
    for index in 1.. {
        let record = entry(index, 1, 1000);
        let end = wal.position();
        match wal.append(std::slice::from_ref(&record)) {
            Ok(_) => records.push(record),
            Err(WalError::NoSpace { needed_bytes, .. }) => {
                assert_eq!(needed_bytes, small_config().segment_size_bytes);
                assert_eq!(wal.position(), end, "no part of a rejected batch is written");
                break;
            }
            Err(other) => panic!("{other}"),
        }
    }
    (wal, records)
}

#[test]
fn full_disk_rejects_only_batches_that_need_new_segment() {
    let disk = FaultDisk::new(true);
    let (mut wal, mut records) = fill_until_no_space(&disk);
    assert!(records.len() > 15, "the spare was used up first");
    assert!(!wal.has_spare());
    let small_record = vote(5, 5, 3);
    wal.append(std::slice::from_ref(&small_record)).expect("a record that still fits is accepted");
    records.push(small_record);
    assert!(matches!(wal.prepare_spare_incrementally(), Err(WalError::NoSpace { .. })));
    assert_eq!(disk.paths().len(), 2, "a failed preparation leaves no file behind: {:?}", disk.paths());
    let recovered = Wal::open(disk.copy().to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(WalModel::from_records(1, &records).difference(&recovered, LogIndex::ZERO), None);

    disk.limit_space(None);
    let next = entry(recovered.last_index.0 + 1, 5, 1000);
    wal.append(std::slice::from_ref(&next)).expect("the same append succeeds once there is space");
    wal.prepare_spare_incrementally().unwrap();
    assert!(wal.has_spare());
    records.push(next);
    let recovered = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(WalModel::from_records(1, &records).difference(&recovered, LogIndex::ZERO), None);
}

#[test]
fn multi_segment_batch_on_full_disk_is_rejected_entirely() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    disk.limit_space(Some(disk.used_bytes() + (16 << 10)));
    let batch: Vec<_> = (1..=60).map(|i| entry(i, 1, 1000)).collect();
    let end = wal.position();
    assert!(matches!(wal.append(&batch), Err(WalError::NoSpace { .. })));
    assert_eq!(wal.position(), end);
    wal.append(&batch[..20]).unwrap();
    let recovered = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(WalModel::from_records(1, &batch[..20]).difference(&recovered, LogIndex::ZERO), None);
}

#[test]
fn release_frees_space_on_full_disk() {
    let disk = FaultDisk::new(true);
    let (mut wal, mut records) = fill_until_no_space(&disk);
    let last = wal.stats().last_index;
    wal.release(last).unwrap();
    for index in last.0 + 1..last.0 + 200 {
        let record = entry(index, 2, 1000);
        wal.append(std::slice::from_ref(&record)).expect("released segments are recycled");
        records.push(record);
        wal.release(LogIndex(index)).unwrap();
    }
    let recovered = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(WalModel::from_records(1, &records).difference(&recovered, LogIndex(last.0 + 199)), None);
}

#[test]
fn log_can_open_mark_and_release_on_full_disk() {
    let disk = FaultDisk::new(true);
    let (wal, mut records) = fill_until_no_space(&disk);
    drop(wal);
    // Start and mark records have reserved space.
    for _ in 0..3 {
        let (mut wal, recovered) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap();
        assert_eq!(WalModel::from_records(1, &records).difference(&recovered, LogIndex::ZERO), None);
        wal.write_mark().expect("a mark fits");
    }
    let (mut wal, recovered) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap();
    wal.release(recovered.last_index).unwrap();
    let next = entry(recovered.last_index.0 + 1, 1, 1000);
    wal.append(std::slice::from_ref(&next)).expect("the release frees a segment");
    records.push(next);
    let recovered = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(WalModel::from_records(1, &records).difference(&recovered, recovered.last_index), None);
}

#[test]
fn every_call_returns_same_error_after_failed_write_or_sync() {
    // Fail either the batch's write or, without direct I/O, the sync that follows it.
    for (direct, changes) in [(true, 0), (false, 0), (false, 1)] {
        let disk = FaultDisk::new(direct);
        let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
        wal.append(&[entry(1, 1, 10)]).unwrap();
        disk.fail_after_changes(changes);
        let first = wal.append(&[entry(2, 1, 10)]).unwrap_err();
        assert!(matches!(first, WalError::Failed { .. }), "{first}");
        disk.restore_power();
        let (writes, syncs) = disk.write_and_sync_counts();
        let later = [
            wal.append(&[entry(2, 1, 10)]).map(|_| ()),
            wal.append(&[]).map(|_| ()),
            wal.write_mark().map(|_| ()),
            wal.release(LogIndex(1)),
            wal.prepare_spare_incrementally(),
        ];
        for result in later {
            assert_eq!(result.unwrap_err().to_string(), first.to_string());
        }
        assert_eq!(disk.write_and_sync_counts(), (writes, syncs), "a failed log performs no I/O");
        let recovered = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
        assert!((1..=2).contains(&recovered.last_index.0));
    }
}

#[test]
fn append_does_not_prepare_next_spare() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let mut index = 0;
    while wal.has_spare() {
        index += 1;
        wal.append(&[entry(index, 1, 1000)]).unwrap();
    }
    assert_eq!(disk.paths().len(), 2);
    wal.prepare_spare_incrementally().unwrap();
    assert!(wal.has_spare());
    assert_eq!(disk.paths().len(), 3);
}

#[cfg(feature = "mutants")]
#[test]
fn the_planted_bug_loses_an_acknowledged_batch() {
    use quorate_wal::mutants::{Mutant, plant};
    let disk = FaultDisk::new(true);
    plant(Some(Mutant::SkipSync));
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    wal.append(&[entry(1, 1, 10)]).unwrap();
    plant(None);
    let recovered = Wal::open(disk.durable_copy().to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
    assert_eq!(recovered.last_index, LogIndex::ZERO);
}

#[test]
fn incrementally_prepared_spare_is_preallocated_and_crash_safe() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    assert!(disk.paths().iter().any(|path| path.ends_with(".new")));
    disk.limit_space(Some(disk.used_bytes()));
    let mut index = 0;
    while wal.stats().segments == 1 {
        wal.prepare_spare_incrementally().unwrap();
        index += 1;
        wal.append(&[entry(index, 1, 1000)]).unwrap();
        let recovered =
            Wal::open(disk.durable_copy().to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().1;
        assert_eq!(recovered.last_index, LogIndex(index));
    }
    assert!(matches!(wal.prepare_spare_incrementally(), Err(WalError::NoSpace { .. })));
    assert!(!wal.has_spare());
}
