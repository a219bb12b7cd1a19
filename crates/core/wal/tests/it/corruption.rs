//! Corruption tests. Corruption before the provably durable end of the log is always detected. Unknown files,
//! newer formats and missing segments each have their own error.

use quorate_disk::{Disk, OpenMode};
use quorate_ids::{ClusterId, LogIndex, MemberId, Term};
use quorate_wal::{Config, MemberIdentity, RecoveredWal, Wal, WalError, WalRecord};

use crate::fault_disk::{FaultDisk, SeededRng};
use crate::model::{IDENTITY, WalModel, create_with_spare, entry, restart, small_config, vote};

const MARK_BYTES: usize = 40;

/// Builds a log of several segments, some of them recycled, that ends with a mark.
///
/// Returns the disk, the records written, the released index, and the file and offset of the mark.
fn marked_log() -> (FaultDisk, Vec<WalRecord>, LogIndex, (String, usize)) {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let mut records = Vec::new();
    for index in 1..=120u64 {
        let batch = [entry(index, 1, 1 + (index * 53 % 600) as usize), vote(1, 2, index)];
        wal.append(&batch).unwrap();
        records.extend(batch);
        wal.release(LogIndex(index.saturating_sub(70))).unwrap();
    }
    wal.write_mark().unwrap();
    let stats = wal.stats();
    assert!(stats.segments >= 3 && stats.first_index > LogIndex(1), "{stats:?}");
    let end = Wal::open(disk.to_dyn_disk(), small_config(), None).unwrap().1.end.0
        % small_config().segment_size_bytes;
    let mark = end as usize - MARK_BYTES;
    // The active segment is the one that has a mark followed by zeros at this offset.
    let is_active = |path: &String| {
        let bytes = disk.bytes(path);
        bytes[mark + 8] == 3 && bytes[end as usize..end as usize + 40] == [0; 40]
    };
    let active = disk.paths().into_iter().find(is_active).expect("a segment ends in the mark");
    (disk, records, LogIndex(50), (active, mark))
}

fn open(disk: &FaultDisk) -> Result<RecoveredWal, WalError> {
    Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).map(|(_, recovered)| recovered)
}

/// Opens a tampered log and asserts that either no record is missing or the error names a file. Returns true
/// for an error.
fn assert_complete_or_rejected(
    disk: &FaultDisk,
    records: &[WalRecord],
    released: LogIndex,
    context: &str,
) -> bool {
    match open(disk) {
        Ok(recovered) => {
            assert_eq!(
                WalModel::from_records(1, records).difference(&recovered, released),
                None,
                "{context}"
            );
            false
        }
        Err(WalError::Corrupt { file, .. } | WalError::UnknownFile { file }) => {
            assert!(file.starts_with("wal"), "{context}: {file}");
            true
        }
        Err(other) => panic!("{context}: {other}"),
    }
}

#[test]
fn any_flipped_bit_is_detected_or_harmless() {
    let (disk, records, released, _) = marked_log();
    let mut rejections = 0;
    let mut rng = SeededRng(3);
    for path in disk.paths() {
        let len = disk.bytes(&path).len();
        // Cover the headers and the first records densely, and sample the rest.
        let offsets = (0..560).step_by(3).chain(4096..4500).chain((5000..len).step_by(19));
        for offset in offsets {
            let mask = 1 << rng.below(8);
            disk.flip(&path, offset, mask);
            let context = format!("{path} byte {offset} mask {mask:#x}");
            rejections += usize::from(assert_complete_or_rejected(&disk, &records, released, &context));
            disk.flip(&path, offset, mask);
        }
    }
    assert!(rejections > 2000, "{rejections}");
}

#[test]
fn every_flipped_bit_before_mark_is_corruption() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    wal.append(&[entry(1, 1, 33), vote(1, 1, 1)]).unwrap();
    let end = wal.append(&[entry(2, 1, 4100)]).unwrap();
    wal.write_mark().unwrap();
    let path = disk.paths().remove(0);
    for offset in (0..4096).step_by(3).chain(4096..4250).chain((4250..end.0 as usize).step_by(17)) {
        for bit in 0..8 {
            disk.flip(&path, offset, 1 << bit);
            match open(&disk) {
                Err(WalError::Corrupt { file, .. }) => assert_eq!(file, path),
                Err(WalError::UnknownFile { .. }) => {
                    assert!(offset < 8, "only the magic number identifies the file as a segment")
                }
                other => panic!("byte {offset} bit {bit}: {other:?}"),
            }
            disk.flip(&path, offset, 1 << bit);
        }
    }
}

#[test]
fn overwritten_ranges_are_detected_or_harmless() {
    let (disk, records, released, mark) = marked_log();
    let mut rng = SeededRng(11);
    for round in 0..600 {
        let paths = disk.paths();
        let path = &paths[rng.below(paths.len() as u64) as usize];
        let bytes = disk.bytes(path);
        let sectors = bytes.len() as u64 / 512;
        let start = (rng.below(sectors) * 512) as usize;
        let len = ((1 + rng.below(20)) * 512).min((bytes.len() - start) as u64) as usize;
        // If the mark is overwritten too, nothing proves that the last batch was durable.
        if *path == mark.0 && (start..start + len).contains(&mark.1) {
            continue;
        }
        let tampered = disk.copy();
        match rng.below(3) {
            0 => tampered.patch(path, start, &vec![0; len]),
            1 => tampered.patch(path, start, &(0..len).map(|_| rng.next_u64() as u8).collect::<Vec<_>>()),
            _ => {
                // Simulate a misdirected write by copying bytes from another location.
                let other = disk.bytes(&paths[rng.below(paths.len() as u64) as usize]);
                tampered.patch(path, start, &other[other.len() - len..]);
            }
        }
        assert_complete_or_rejected(
            &tampered,
            &records,
            released,
            &format!("round {round}: {path} at {start}+{len}"),
        );
    }
}

#[test]
fn lost_zeroed_or_truncated_segment_is_corruption() {
    let (disk, records, released, _) = marked_log();
    let mut rejections = 0;
    for path in disk.paths() {
        for tamper in 0..3 {
            let tampered = disk.copy();
            match tamper {
                0 => tampered.delete_file(&path),
                1 => tampered.replace(&path, &vec![0; 16 << 10]),
                _ => tampered.replace(&path, &disk.bytes(&path)[..8 << 10]),
            }
            let context = format!("{path} tamper {tamper}");
            rejections += usize::from(assert_complete_or_rejected(&tampered, &records, released, &context));
        }
    }
    assert!(rejections >= 6, "{rejections}");
}

#[test]
fn gap_before_later_batch_is_corruption_and_error_names_remedy() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let first = wal.append(&[entry(1, 1, 100)]).unwrap();
    wal.append(&[entry(2, 1, 3000)]).unwrap();
    wal.append(&[entry(3, 1, 3000)]).unwrap();
    let path = disk.paths().remove(0);
    disk.flip(&path, first.0 as usize + 60, 1);
    let error = open(&disk).unwrap_err();
    let WalError::Corrupt { file, offset, .. } = &error else { panic!("{error}") };
    assert_eq!((file, *offset), (&path, first.0));
    assert!(error.to_string().contains("--discard-data"), "{error}");
}

#[test]
fn corruption_of_large_last_batch_is_detected_only_after_mark() {
    for mark in [false, true] {
        let disk = FaultDisk::new(true);
        let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
        let first = wal.append(&[entry(1, 1, 100)]).unwrap();
        wal.append(&[entry(2, 1, 3000), entry(3, 1, 3000)]).unwrap();
        assert_eq!(wal.tail_copy_range(), None);
        if mark {
            wal.write_mark().unwrap();
        }
        disk.flip(&disk.paths()[0], first.0 as usize + 60, 1);
        match open(&disk) {
            Err(WalError::Corrupt { offset, .. }) => assert!(mark && offset == first.0),
            Ok(recovered) => {
                assert!(!mark);
                assert_eq!(recovered.last_index, LogIndex(1));
                assert_eq!(recovered.truncated_tail.map(|location| location.offset), Some(first.0));
            }
            Err(other) => panic!("{other}"),
        }
    }
}

/// Modifies a segment's header and recomputes its CRC.
fn patch_header(disk: &FaultDisk, path: &str, change: impl FnOnce(&mut [u8])) {
    let mut block = disk.bytes(path)[..4096].to_vec();
    change(&mut block);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&block[..508]), &block[512..]);
    block[508..512].copy_from_slice(&crc.to_le_bytes());
    disk.patch(path, 0, &block);
}

#[test]
fn unsupported_format_version_is_rejected_and_named_in_error() {
    for version in [quorate_wal::FORMAT_VERSION as u8 - 1, quorate_wal::FORMAT_VERSION as u8 + 1] {
        let disk = FaultDisk::new(true);
        drop(Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap());
        assert_eq!(Wal::check_format(disk.to_dyn_disk().as_ref(), &small_config()), Ok(()));
        patch_header(&disk, &disk.paths()[0], |block| block[8] = version);
        let error = open(&disk).unwrap_err();
        assert!(matches!(error, WalError::UnsupportedFormat(_)), "{error}");
        assert!(error.to_string().contains(&format!("format version {version},")), "{error}");
        assert!(Wal::check_format(disk.to_dyn_disk().as_ref(), &small_config()).is_err());
    }
}

/// Builds a log with one record, then changes that record's type and flag and recomputes its CRC.
fn log_with_record_type(kind: u8, flag: u8) -> FaultDisk {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let end = wal.append(&[entry(1, 1, 8)]).unwrap();
    let path = disk.paths().remove(0);
    let mut record = disk.bytes(&path)[4096..end.0 as usize].to_vec();
    record[8] = kind;
    record[9] = flag;
    let mut identity = Vec::new();
    for number in [IDENTITY.cluster.0, IDENTITY.member.0, IDENTITY.incarnation.0] {
        identity.extend(number.to_le_bytes());
    }
    let crc = crc32c::crc32c_append(crc32c::crc32c(&identity), &record[4..]);
    record[..4].copy_from_slice(&crc.to_le_bytes());
    disk.patch(&path, 4096, &record);
    disk
}

#[test]
fn newer_records_are_rejected_and_malformed_records_are_corruption() {
    assert!(open(&log_with_record_type(2, 0)).is_ok(), "the unmodified entry is valid");
    for (kind, flag) in [(7, 0), (0, 0), (200, 0), (2, 1)] {
        let error = open(&log_with_record_type(kind, flag)).unwrap_err();
        assert!(matches!(error, WalError::NewerFormat { offset: 4096, .. }), "type {kind}: {error}");
    }
    // A 24-byte body would be a valid hard state, but is invalid for these record types.
    for kind in [3, 5, 6] {
        let error = open(&log_with_record_type(kind, 0)).unwrap_err();
        assert!(matches!(error, WalError::Corrupt { offset: 4096, .. }), "type {kind}: {error}");
    }
}

#[test]
fn inconsistent_header_is_corruption() {
    let words =
        [(16, 7u64), (48, 0), (48, u64::MAX), (56, 0), (56, u64::MAX), (64, u64::MAX - 5), (64, 4097)];
    for (offset, value) in words {
        let (disk, ..) = marked_log();
        for path in disk.paths() {
            patch_header(&disk, &path, |block| {
                block[offset..offset + 8].copy_from_slice(&value.to_le_bytes())
            });
        }
        let error = open(&disk).unwrap_err();
        assert!(matches!(error, WalError::Corrupt { .. }), "word at {offset} = {value}: {error}");
    }
}

#[test]
fn unknown_files_are_reported_and_left_unchanged() {
    let mut rng = SeededRng(1);
    let garbage: Vec<u8> = (0..16 << 10).map(|_| rng.next_u64() as u8).collect();
    for (name, bytes) in
        [("wal/notes.txt", &b"hello"[..]), ("wal/00000000000000ff.wal", &garbage), ("wal/ff.wal", &garbage)]
    {
        let (disk, ..) = marked_log();
        disk.replace(name, bytes);
        let error = open(&disk).unwrap_err();
        assert!(matches!(&error, WalError::UnknownFile { file } if file == name), "{error}");
        assert_eq!(disk.bytes(name), bytes);
    }
    for len in [0, 1, 511, 4095, 5000] {
        let (disk, ..) = marked_log();
        disk.replace("wal/00000000000000ff.wal", &garbage[..len]);
        assert!(matches!(open(&disk), Err(WalError::Corrupt { .. })), "{len} bytes");
    }
}

#[test]
fn garbage_segments_never_cause_panic() {
    let mut rng = SeededRng(77);
    let (disk, ..) = marked_log();
    let paths = disk.paths();
    for _ in 0..200 {
        let tampered = disk.copy();
        for path in &paths {
            let mut bytes = disk.bytes(path);
            let keep = if rng.below(2) == 0 { 8 } else { 4096 };
            bytes[keep..].iter_mut().for_each(|byte| *byte = rng.next_u64() as u8);
            tampered.replace(path, &bytes);
        }
        assert!(open(&tampered).is_err());
    }
}

#[test]
fn segment_of_another_member_is_rejected() {
    let (disk, ..) = marked_log();
    let other = FaultDisk::new(true);
    let identity = MemberIdentity { cluster: ClusterId(9), member: MemberId(9), ..IDENTITY };
    drop(Wal::create(other.to_dyn_disk(), small_config(), identity, 1).unwrap());
    disk.replace("wal/00000000000000ee.wal", &other.bytes(&other.paths()[0]));
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, WalError::WrongIdentity { found, .. } if found == identity), "{error}");
    let error = Wal::open(disk.to_dyn_disk(), small_config(), None).map(|_| ()).unwrap_err();
    assert!(matches!(error, WalError::WrongIdentity { .. }), "{error}");
}

/// Payloads are client data. Bytes that imitate a record of this log, even with the right position, must
/// neither be read as a record nor count as proof of corruption.
#[test]
fn a_payload_that_imitates_records_changes_nothing() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    wal.append(&[entry(1, 1, 40)]).unwrap();
    let start = wal.position().0;
    let mut forged = Vec::new();
    for i in 0..110u64 {
        let position = start + 56 + i * 40;
        let mut record = [0u8; 40];
        record[8] = 3;
        for (at, word) in [(16, 1), (24, position), (32, position)] {
            record[at..at + 8].copy_from_slice(&u64::to_le_bytes(word));
        }
        // The forged record is valid except for the CRC seed.
        let crc = crc32c::crc32c(&record[4..]);
        record[..4].copy_from_slice(&crc.to_le_bytes());
        forged.extend(record);
    }
    let payload = forged.into();
    wal.append(&[WalRecord::Entry { index: LogIndex(2), term: Term(1), tag: None, payload }]).unwrap();
    disk.flip(&disk.paths()[0], start as usize + 44, 1);
    let recovered = open(&disk).expect("an unproven last batch is a torn tail");
    assert_eq!(recovered.last_index, LogIndex(1));
}

#[test]
fn corrupt_restart_record_is_detected() {
    let disk = FaultDisk::new(true);
    let mut wal = Wal::create(disk.to_dyn_disk(), small_config(), IDENTITY, 1).unwrap();
    let first = wal.append(&[entry(1, 1, 10)]).unwrap();
    wal.append(&[restart(50, 2, 9)]).unwrap();
    wal.append(&[entry(51, 2, 5000)]).unwrap();
    wal.write_mark().unwrap();
    disk.flip(&disk.paths()[0], first.0 as usize + 41, 4);
    assert!(matches!(open(&disk), Err(WalError::Corrupt { .. })));
}

#[test]
fn opening_corrupt_log_changes_nothing_on_disk() {
    let (disk, ..) = marked_log();
    let path = disk.paths().remove(1);
    disk.flip(&path, 4200, 1);
    let before: Vec<_> = disk.paths().iter().map(|path| disk.bytes(path)).collect();
    let (writes, _) = disk.write_and_sync_counts();
    open(&disk).unwrap_err();
    assert_eq!(disk.paths().iter().map(|path| disk.bytes(path)).collect::<Vec<_>>(), before);
    assert_eq!(disk.write_and_sync_counts().0, writes);
    assert!(disk.open(&path, OpenMode::default()).is_ok());
}

#[test]
fn config_with_another_dir_does_not_see_log() {
    let (disk, ..) = marked_log();
    let config = Config { dir: "elsewhere/wal".to_owned(), ..small_config() };
    let missing = Wal::open(disk.to_dyn_disk(), config.clone(), None);
    assert!(matches!(missing, Err(WalError::Missing { dir }) if dir == "elsewhere/wal"));
    drop(Wal::create(disk.to_dyn_disk(), config.clone(), IDENTITY, 1).unwrap());
    let crashed = disk.crashed_copy(&mut SeededRng(0));
    assert!(Wal::open(crashed.to_dyn_disk(), config, Some(IDENTITY)).is_ok());
}

/// A crash after a segment's header is written, but before the previous segment is sealed, leaves no seal.
/// The records themselves must then prove that their segment existed.
#[test]
fn lost_header_is_corruption_even_without_preceding_seal() {
    let disk = FaultDisk::new(true);
    let mut wal = create_with_spare(&disk);
    let mut index = 0;
    while wal.stats().live_bytes < 15_000 {
        index += 1;
        wal.append(&[entry(index, 1, 500)]).unwrap();
    }
    disk.fail_after_changes(1);
    let failed = wal.append(&[entry(index + 1, 1, 1000)]);
    assert!(matches!(failed, Err(WalError::Failed { .. })), "writing the seal fails");
    let disk = disk.durable_copy();
    let mut wal = Wal::open(disk.to_dyn_disk(), small_config(), Some(IDENTITY)).unwrap().0;
    assert_eq!(wal.stats().segments, 2);
    wal.append(&[entry(index + 1, 1, 10)]).unwrap();
    let active = disk.paths().remove(1);
    for tamper in [&[0u8; 4096][..], &[0x55]] {
        let tampered = disk.copy();
        tampered.patch(&active, if tamper.len() == 1 { 100 } else { 0 }, tamper);
        let error = open(&tampered).unwrap_err();
        assert!(matches!(&error, WalError::Corrupt { file, .. } if *file == active), "{error}");
    }
}
