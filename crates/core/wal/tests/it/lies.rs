//! Disks that put a write elsewhere, or answer a read with other bytes: a log that opens lacks nothing for it.

use quorate_ids::LogIndex;
use quorate_wal::{Record, Wal, WalError};

use crate::fault_disk::FaultDisk;
use crate::model::{IDENTITY, Model, create_with_spare, entry, small, vote};

const BLOCK_BYTES: usize = 4096;

/// A log of several segments without a mark, the disk as it was before its last batch, and what was written and released.
fn unmarked_log() -> (FaultDisk, FaultDisk, Vec<Record>, LogIndex) {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.shared(), small(), IDENTITY, 1).unwrap();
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

/// Opens the log; true where it is refused, for a reason that names a file.
fn refuses(disk: &FaultDisk, records: &[Record], released: LogIndex, what: &str) -> bool {
    match Wal::open(disk.shared(), small(), Some(IDENTITY)) {
        Ok((_, recovered)) => {
            assert_eq!(Model::of(1, records).difference(&recovered, released), None, "{what}");
            false
        }
        Err(WalError::Damaged { file, .. } | WalError::Unsteady { file, .. }) => {
            assert!(file.starts_with("wal/"), "{what}: {file}");
            true
        }
        Err(other) => panic!("{what}: {other}"),
    }
}

#[test]
fn a_last_batch_that_landed_elsewhere_in_the_log_is_missed() {
    let (disk, before, records, released) = unmarked_log();
    let changed = |path: &String| disk.bytes(path) != before.bytes(path);
    let active = disk.paths().into_iter().find(changed).expect("the last batch went somewhere");
    let (new, old) = (disk.bytes(&active), before.bytes(&active));
    let differs = |block: &usize| {
        new[block * BLOCK_BYTES..][..BLOCK_BYTES] != old[block * BLOCK_BYTES..][..BLOCK_BYTES]
    };
    let blocks: Vec<usize> = (0..new.len() / BLOCK_BYTES).filter(differs).collect();
    let written = &new[blocks[0] * BLOCK_BYTES..(blocks[blocks.len() - 1] + 1) * BLOCK_BYTES];
    let mut refused = 0;
    for path in before.paths() {
        for offset in (0..=new.len() - written.len()).step_by(BLOCK_BYTES) {
            if path == active && offset == blocks[0] * BLOCK_BYTES {
                continue;
            }
            let astray = before.copy();
            astray.patch(&path, offset, written);
            refused += usize::from(refuses(&astray, &records, released, &format!("{path} at {offset}")));
        }
    }
    assert!(refused >= 8, "{refused}");
}

#[test]
fn one_read_that_gives_old_or_other_bytes_shortens_no_log() {
    let (disk, before, records, released) = unmarked_log();
    let (probe, mut refused) = (disk.copy(), 0);
    assert!(!refuses(&probe, &records, released, "the log itself"));
    let reads = probe.reads() - disk.reads();
    for number in 0..reads {
        let files = [&disk, &before]
            .into_iter()
            .flat_map(|disk| disk.paths().into_iter().map(|path| disk.bytes(&path)));
        for (which, file) in files.chain([vec![0; 16 << 10]]).enumerate() {
            let lying = disk.copy();
            lying.lie_once(number, file);
            refused += usize::from(refuses(
                &lying,
                &records,
                released,
                &format!("read {number} gives file {which}"),
            ));
        }
    }
    assert!(refused as u64 > 2 * reads, "{refused} of {reads}");
}

/// Not to be taken for a file that somebody put there: whoever moved it away would lose what it proves.
#[test]
fn a_batch_that_landed_on_the_header_of_a_spare_segment_is_damage_and_not_a_foreign_file() {
    let disk = FaultDisk::new(true);
    let mut wal = create_with_spare(&disk);
    wal.append(&[entry(1, 1, 100)]).unwrap();
    let before = disk.copy();
    wal.append(&[entry(2, 1, 100)]).unwrap();
    let paths = disk.paths();
    before.patch(&paths[1], 0, &disk.bytes(&paths[0])[BLOCK_BYTES..2 * BLOCK_BYTES]);
    let error = Wal::open(before.shared(), small(), Some(IDENTITY)).map(|_| ()).unwrap_err();
    assert!(matches!(&error, WalError::Damaged { file, .. } if *file == paths[1]), "{error}");
}

/// Each planted mistake makes a log end early that is refused without it.
#[cfg(feature = "mutants")]
#[test]
fn recovery_that_checks_less_loses_the_end_of_a_log() {
    use quorate_wal::mutants::{Mutant, plant};
    let disk = FaultDisk::new(true);
    let mut wal = create_with_spare(&disk);
    let first = wal.append(&[entry(1, 1, 100)]).unwrap().0 as usize;
    let before = disk.copy();
    wal.append(&[entry(2, 1, 100)]).unwrap();
    let paths = disk.paths();
    let astray = before.copy();
    astray.patch(&paths[1], 2 * BLOCK_BYTES, &disk.bytes(&paths[0])[BLOCK_BYTES..2 * BLOCK_BYTES]);
    let rotten = disk.copy();
    rotten.flip(&paths[0], first + 60, 1);
    // So long that nothing stands there twice any more.
    wal.append(&[entry(3, 1, 5000)]).unwrap();
    let torn = disk.copy();
    torn.flip(&paths[0], first + 60, 1);
    // Two reads of each header come first.
    let lying = disk.copy();
    lying.lie_once(2 * paths.len() as u64, before.bytes(&paths[0]));
    for (mutant, disk) in [
        (Mutant::OverlookStrays, astray),
        (Mutant::OverlookEchoes, rotten),
        (Mutant::IgnoreSynced, torn),
        (Mutant::TrustOneRead, lying),
    ] {
        plant(Some(mutant));
        let (_, recovered) = Wal::open(disk.shared(), small(), Some(IDENTITY)).unwrap();
        plant(None);
        assert_eq!(recovered.last_index, LogIndex(1), "{mutant:?}");
    }
}
