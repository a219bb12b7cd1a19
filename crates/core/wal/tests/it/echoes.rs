//! What a log holds last stands there twice: damage to it loses nothing, marked or not.

use quorate_ids::LogIndex;
use quorate_wal::{Record, Wal, WalError};

use crate::fault_disk::{Dice, FaultDisk};
use crate::model::{IDENTITY, Model, entry, small, vote};

const BLOCK_BYTES: usize = 4096;

/// A log whose last batch ends at this place of its only segment, and what was written.
fn log(payloads: &[usize]) -> (FaultDisk, Wal, Vec<Record>) {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.shared(), small(), IDENTITY, 1).unwrap();
    let mut records = Vec::new();
    for (index, &payload_bytes) in (1..).zip(payloads) {
        let batch = [entry(index, 1, payload_bytes), vote(1, 1, index)];
        wal.append(&batch).unwrap();
        records.extend(batch);
    }
    (disk, wal, records)
}

fn assert_whole(disk: &FaultDisk, records: &[Record], what: &str) -> bool {
    let (mut wal, recovered) = Wal::open(disk.shared(), small(), Some(IDENTITY)).expect(what);
    assert_eq!(Model::of(1, records).difference(&recovered, LogIndex::ZERO), None, "{what}");
    assert_eq!(recovered.cut_tail, None, "{what}");
    let next = [entry(recovered.last_index.0 + 1, 2, 20)];
    wal.append(&next).unwrap();
    let all = [records, &next].concat();
    let (_, again) = Wal::open(disk.shared(), small(), Some(IDENTITY)).expect(what);
    assert_eq!(Model::of(1, &all).difference(&again, LogIndex::ZERO), None, "{what}");
    assert_eq!(again.mended_tail, None, "{what}");
    recovered.mended_tail.is_some()
}

#[test]
fn every_flipped_bit_of_a_last_batch_that_nothing_followed_is_mended() {
    // Where the block has room for the second copy, and where it has not.
    for payloads in [&[33, 7][..], &[1500, 1500]] {
        let (disk, wal, records) = log(payloads);
        let (path, twice) = wal.echoed().expect("a small batch stands there twice");
        let (path, twice) = (path.to_owned(), twice.start as usize..twice.end as usize);
        assert_eq!(twice.end as u64, wal.position().0);
        for offset in twice.step_by(if payloads[0] < 100 { 1 } else { 97 }) {
            for bit in [offset % 8, (offset + 5) % 8] {
                let rotten = disk.copy();
                rotten.flip(&path, offset, 1 << bit);
                assert!(assert_whole(&rotten, &records, &format!("byte {offset} bit {bit}")));
            }
        }
        assert!(!assert_whole(&disk, &records, "nothing flipped"));
    }
}

#[test]
fn after_a_mark_the_loss_of_any_block_is_mended_or_damage() {
    let mut dice = Dice(5);
    for payloads in [&[33, 7][..], &[700; 5], &[3000, 20], &[5000, 20], &[20, 5000]] {
        let (disk, mut wal, records) = log(payloads);
        let end = wal.mark().unwrap().0 as usize;
        let path = disk.paths().remove(0);
        let garbage: Vec<u8> = (0..BLOCK_BYTES).map(|_| dice.roll() as u8).collect();
        for block in 1..=end / BLOCK_BYTES {
            for bytes in [&[0; BLOCK_BYTES][..], &garbage] {
                let rotten = disk.copy();
                rotten.patch(&path, block * BLOCK_BYTES, bytes);
                let what = format!("{payloads:?} without block {block}");
                match Wal::open(rotten.shared(), small(), Some(IDENTITY)) {
                    Ok((_, recovered)) => {
                        assert_eq!(
                            Model::of(1, &records).difference(&recovered, LogIndex::ZERO),
                            None,
                            "{what}"
                        );
                    }
                    Err(WalError::Damaged { file, .. }) => assert_eq!(file, path, "{what}"),
                    Err(other) => panic!("{what}: {other}"),
                }
            }
        }
    }
}

/// What a start finds mended is so on disk before anything follows it.
#[test]
fn a_mended_log_is_whole_on_disk_before_it_goes_on() {
    for direct in [true, false] {
        let (disk, wal, records) = log(&[33, 7]);
        let first = wal.echoed().expect("it stands there twice").1.start as usize;
        let path = disk.paths().remove(0);
        let rotten = if direct { disk } else { disk.copy() };
        let whole = rotten.bytes(&path);
        rotten.flip(&path, first + 60, 4);
        drop(Wal::open(rotten.shared(), small(), Some(IDENTITY)).unwrap());
        assert!(rotten.durable().bytes(&path) == whole);
        assert!(!assert_whole(&rotten, &records, "mended once"));
    }
}
