//! Tests with misdirected writes and bad reads. If the log opens at all, no record may be missing.

use quorate_ids::LogIndex;
use quorate_wal::{Wal, WalError, WalRecord};

use crate::fault_disk::FaultDisk;
use crate::model::{IDENTITY, WalModel, create_with_spare, entry, small_config, vote};

const BLOCK_BYTES: usize = 4096;

/// Builds a log of several segments without a mark. Returns the disk, a copy of it from before the last
/// batch, the records written and the released index.
fn unmarked_log() -> (FaultDisk, FaultDisk, Vec<WalRecord>, LogIndex) {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let (mut records, mut before) = (Vec::new(), disk.copy());
    for index in 1..=80u64 {
        let batch = [entry(index, 1, 1 + (index * 53 % 600) as usize), vote(1, 2, index)];
        before = disk.copy();
        wal.append(&batch).unwrap();
        records.extend(batch);
        wal.release(LogIndex(index.saturating_sub(40))).unwrap();
    }
    assert!(wal.stats().segments >= 2, "{:?}", wal.stats());
    (disk, before, records, LogIndex(40))
}

/// Opens the log and returns whether that fails. Asserts that an error names a file and that a recovered log
/// is complete.
fn open_fails(disk: &FaultDisk, records: &[WalRecord], released: LogIndex, context: &str) -> bool {
    match Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)) {
        Ok((_, recovered)) => {
            assert_eq!(
                WalModel::from_records(1, records).difference(&recovered, released),
                None,
                "{context}"
            );
            false
        }
        Err(WalError::Corrupt { file, .. } | WalError::InconsistentRead { file, .. }) => {
            assert!(file.starts_with("wal/"), "{context}: {file}");
            true
        }
        Err(other) => panic!("{context}: {other}"),
    }
}

#[test]
fn misdirected_last_batch_is_detected() {
    let (disk, before, records, released) = unmarked_log();
    let changed = |path: &String| disk.bytes(path) != before.bytes(path);
    let active = disk.paths().into_iter().find(changed).expect("the last batch changed a file");
    let (new, old) = (disk.bytes(&active), before.bytes(&active));
    let differs = |block: &usize| {
        new[block * BLOCK_BYTES..][..BLOCK_BYTES] != old[block * BLOCK_BYTES..][..BLOCK_BYTES]
    };
    let blocks: Vec<usize> = (0..new.len() / BLOCK_BYTES).filter(differs).collect();
    let written = &new[blocks[0] * BLOCK_BYTES..(blocks[blocks.len() - 1] + 1) * BLOCK_BYTES];
    let mut rejections = 0;
    for path in before.paths() {
        for offset in (0..=new.len() - written.len()).step_by(BLOCK_BYTES) {
            if path == active && offset == blocks[0] * BLOCK_BYTES {
                continue;
            }
            let misdirected = before.copy();
            misdirected.patch(&path, offset, written);
            rejections +=
                usize::from(open_fails(&misdirected, &records, released, &format!("{path} at {offset}")));
        }
    }
    assert!(rejections >= 8, "{rejections}");
}

#[test]
fn single_stale_or_misdirected_read_never_truncates_log() {
    let (disk, before, records, released) = unmarked_log();
    let (probe, mut rejections) = (disk.copy(), 0);
    assert!(!open_fails(&probe, &records, released, "no fault"));
    let reads = probe.reads() - disk.reads();
    for number in 0..reads {
        let files = [&disk, &before]
            .into_iter()
            .flat_map(|disk| disk.paths().into_iter().map(|path| disk.bytes(&path)));
        for (file_number, file) in files.chain([vec![0; 16 << 10]]).enumerate() {
            let bad_read_disk = disk.copy();
            bad_read_disk.inject_bad_read(number, file);
            rejections += usize::from(open_fails(
                &bad_read_disk,
                &records,
                released,
                &format!("read {number} returns data from file {file_number}"),
            ));
        }
    }
    assert!(rejections as u64 > 2 * reads, "{rejections} of {reads}");
}

/// The file must not be reported as unknown: an operator would move it away and lose the evidence of the
/// missing write.
#[test]
fn batch_misdirected_onto_spare_header_is_corruption() {
    let disk = FaultDisk::new(true);
    let mut wal = create_with_spare(&disk);
    wal.append(&[entry(1, 1, 100)]).unwrap();
    let before = disk.copy();
    wal.append(&[entry(2, 1, 100)]).unwrap();
    let paths = disk.paths();
    before.patch(&paths[1], 0, &disk.bytes(&paths[0])[BLOCK_BYTES..2 * BLOCK_BYTES]);
    let error = Wal::open(before.to_dyn_disk(), small_config(), Some(IDENTITY)).map(|_| ()).unwrap_err();
    assert!(matches!(&error, WalError::Corrupt { file, .. } if *file == paths[1]), "{error}");
}

/// Each planted bug silently truncates a log that correct recovery would reject or repair.
#[cfg(feature = "mutants")]
#[test]
fn planted_recovery_bugs_truncate_log() {
    use quorate_wal::mutants::{Mutant, plant};
    let disk = FaultDisk::new(true);
    let mut wal = create_with_spare(&disk);
    let first = wal.append(&[entry(1, 1, 100)]).unwrap().0 as usize;
    let before = disk.copy();
    wal.append(&[entry(2, 1, 100)]).unwrap();
    let paths = disk.paths();
    let misdirected = before.copy();
    misdirected.patch(&paths[1], 2 * BLOCK_BYTES, &disk.bytes(&paths[0])[BLOCK_BYTES..2 * BLOCK_BYTES]);
    let corrupt = disk.copy();
    corrupt.flip(&paths[0], first + 60, 1);
    // This entry is too large to get a tail copy.
    wal.append(&[entry(3, 1, 5000)]).unwrap();
    let torn = disk.copy();
    torn.flip(&paths[0], first + 60, 1);
    // Skip the first reads: each header is read twice.
    let bad_read_disk = disk.copy();
    bad_read_disk.inject_bad_read(2 * paths.len() as u64, before.bytes(&paths[0]));
    for (mutant, disk) in [
        (Mutant::IgnoreMisdirectedWrites, misdirected),
        (Mutant::IgnoreTailCopies, corrupt),
        (Mutant::IgnoreSynced, torn),
        (Mutant::TrustOneRead, bad_read_disk),
    ] {
        plant(Some(mutant));
        let (_, recovered) = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap();
        plant(None);
        assert_eq!(recovered.last_index, LogIndex(1), "{mutant:?}");
    }
}
