//! Tests of the tail copy. The last records are stored twice, so their corruption loses no data, with or
//! without a mark.

use quorate_ids::LogIndex;
use quorate_wal::{Wal, WalError, WalRecord};

use crate::fault_disk::{FaultDisk, SeededRng};
use crate::model::{IDENTITY, WalModel, entry, small_config, vote};

const BLOCK_BYTES: usize = 4096;

/// Builds a single-segment log with one batch for each payload size, and returns it with the records written.
fn build_log(payloads: &[usize]) -> (FaultDisk, Wal, Vec<WalRecord>) {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let mut records = Vec::new();
    for (index, &payload_bytes) in (1..).zip(payloads) {
        let batch = [entry(index, 1, payload_bytes), vote(1, 1, index)];
        wal.append(&batch).unwrap();
        records.extend(batch);
    }
    (disk, wal, records)
}

/// Asserts that all `records` are recovered and that appending works. Returns whether the tail was repaired.
fn assert_recovers_completely(disk: &FaultDisk, records: &[WalRecord], context: &str) -> bool {
    let (mut wal, recovered) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).expect(context);
    assert_eq!(WalModel::from_records(1, records).difference(&recovered, LogIndex::ZERO), None, "{context}");
    assert_eq!(recovered.truncated_tail, None, "{context}");
    let next = [entry(recovered.last_index.0 + 1, 2, 20)];
    wal.append(&next).unwrap();
    let all = [records, &next].concat();
    let (_, reopened) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).expect(context);
    assert_eq!(WalModel::from_records(1, &all).difference(&reopened, LogIndex::ZERO), None, "{context}");
    assert_eq!(reopened.repaired_tail, None, "{context}");
    recovered.repaired_tail.is_some()
}

#[test]
fn every_flipped_bit_in_unmarked_last_batch_is_repaired() {
    // Cover both cases: the tail copy fits in the same block, and it does not.
    for payloads in [&[33, 7][..], &[1500, 1500]] {
        let (disk, wal, records) = build_log(payloads);
        let (path, copied) = wal.tail_copy_range().expect("a small batch has a tail copy");
        let (path, copied) = (path.to_owned(), copied.start as usize..copied.end as usize);
        assert_eq!(copied.end as u64, wal.position().0);
        for offset in copied.step_by(if payloads[0] < 100 { 1 } else { 97 }) {
            for bit in [offset % 8, (offset + 5) % 8] {
                let corrupt = disk.copy();
                corrupt.flip(&path, offset, 1 << bit);
                assert!(assert_recovers_completely(&corrupt, &records, &format!("byte {offset} bit {bit}")));
            }
        }
        assert!(!assert_recovers_completely(&disk, &records, "nothing flipped"));
    }
}

#[test]
fn lost_block_after_mark_is_repaired_or_detected() {
    let mut rng = SeededRng(5);
    for payloads in [&[33, 7][..], &[700; 5], &[3000, 20], &[5000, 20], &[20, 5000]] {
        let (disk, mut wal, records) = build_log(payloads);
        let end = wal.write_mark().unwrap().0 as usize;
        let path = disk.paths().remove(0);
        let garbage: Vec<u8> = (0..BLOCK_BYTES).map(|_| rng.next_u64() as u8).collect();
        for block in 1..=end / BLOCK_BYTES {
            for bytes in [&[0; BLOCK_BYTES][..], &garbage] {
                let corrupt = disk.copy();
                corrupt.patch(&path, block * BLOCK_BYTES, bytes);
                let context = format!("{payloads:?} without block {block}");
                match Wal::open(corrupt.to_dyn_disk(), small_config(), Some(IDENTITY)) {
                    Ok((_, recovered)) => {
                        assert_eq!(
                            WalModel::from_records(1, &records).difference(&recovered, LogIndex::ZERO),
                            None,
                            "{context}"
                        );
                    }
                    Err(WalError::Corrupt { file, .. }) => assert_eq!(file, path, "{context}"),
                    Err(other) => panic!("{context}: {other}"),
                }
            }
        }
    }
}

/// Recovery writes a repair to disk before anything is appended.
#[test]
fn repair_is_durable_before_next_append() {
    for direct in [true, false] {
        let (disk, wal, records) = build_log(&[33, 7]);
        let first = wal.tail_copy_range().expect("the batch has a tail copy").1.start as usize;
        let path = disk.paths().remove(0);
        let corrupt = if direct { disk } else { disk.copy() };
        let original = corrupt.bytes(&path);
        corrupt.flip(&path, first + 60, 4);
        drop(Wal::open(corrupt.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap());
        assert!(corrupt.durable_copy().bytes(&path) == original);
        assert!(!assert_recovers_completely(&corrupt, &records, "already repaired"));
    }
}
