//! Fuzz targets for on-disk files: WAL segments and the store's manifest, runs and segments.
//!
//! An input is one byte of flags followed by an encoded directory. If the first flag is set, the checksums
//! are recomputed before the files are opened. Otherwise no mutation would get past the checksum checks.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term};
use quorate_store::{RecordOwners, Store, StoreConfig, TableId, Unpaced};
use quorate_wal::{Config, HardState, MemberIdentity, RecoveredWal, Wal, WalRecord};

use crate::{FuzzOutcome, dir_image};

/// The flag that recomputes the checksums.
pub const FIX_CHECKSUMS: u8 = 1;
/// The flag that links each WAL record to the checksum of the previous record.
const FIX_CHAIN: u8 = 2;

const WAL_DIR: &str = "wal";
const BLOCK_BYTES: usize = 4096;
/// The maximum number of bodies read from each table.
const BODIES_MAX: usize = 64;

fn wal_config() -> Config {
    Config {
        dir: WAL_DIR.to_owned(),
        segment_size_bytes: 2 * BLOCK_BYTES as u64,
        payload_bytes_max: 1024,
        spare_segments_max: 1,
        direct: false,
    }
}

fn wal_identity() -> MemberIdentity {
    MemberIdentity { cluster: ClusterId(1), member: MemberId(2), incarnation: Incarnation(3) }
}

fn recover(disk: &MemoryDisk) -> Option<(Wal, RecoveredWal)> {
    Wal::open(Arc::new(disk.clone()), wal_config(), Some(wal_identity())).ok()
}

/// Recovers the WAL in the directory `wal`. Checks that the entries have no gap, that a second recovery
/// returns the same result, and that an entry appended afterwards is present after a third recovery.
pub fn wal_recovery(input: &[u8]) -> FuzzOutcome {
    let Some((flags, files)) = input.split_first().and_then(|(f, rest)| Some((*f, dir_image::read(rest)?)))
    else {
        return FuzzOutcome::Rejected;
    };
    let mut files = files;
    if flags & FIX_CHECKSUMS != 0 {
        files.iter_mut().for_each(|(_, bytes)| fix_wal_checksums(bytes, flags & FIX_CHAIN != 0));
    }
    let disk = dir_image::to_disk(&files);
    let Some((wal, first)) = recover(&disk) else { return FuzzOutcome::Rejected };
    drop(wal);
    for pair in first.entries.windows(2) {
        assert_eq!(pair[1].0, pair[0].0.next(), "recovered entries have a gap");
    }
    if let Some((index, term, _)) = first.entries.last() {
        assert_eq!((*index, *term), (first.last_index, first.last_term));
    }
    let (mut wal, second) = recover(&disk).expect("a recovered WAL can be recovered again");
    // The first recovery makes its repair durable, so the second one has nothing left to repair.
    let first = RecoveredWal { repaired_tail: None, ..first };
    assert_eq!(first, second, "the second recovery returned a different result");
    // The highest possible index has no successor, and no real log reaches it.
    if first.last_index.0 == u64::MAX {
        return FuzzOutcome::Accepted;
    }
    let (index, term) = (first.last_index.next(), first.last_term);
    let added = WalRecord::Entry { index, term, tag: None, payload: Bytes::from_static(b"added") };
    if wal.append(&[added]).is_err() {
        return FuzzOutcome::Accepted;
    }
    drop(wal);
    let (_, third) = recover(&disk).expect("the WAL can be recovered after an append");
    assert_eq!(third.entries.last(), Some(&(index, term, Bytes::from_static(b"added"))));
    assert_eq!(third.truncated_tail, None, "the append must overwrite the torn tail");
    FuzzOutcome::Accepted
}

/// Recomputes the checksums of a WAL segment. The offsets are documented in `docs/formats/wal.md`.
fn fix_wal_checksums(bytes: &mut [u8], chain: bool) {
    const HEADER_CRC: usize = 508;
    const KIND_SEAL: u8 = 8;
    if bytes.len() < BLOCK_BYTES || bytes[..BLOCK_BYTES].iter().all(|byte| *byte == 0) {
        return;
    }
    let (header, records) = bytes.split_at_mut(BLOCK_BYTES);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..HEADER_CRC]), &header[HEADER_CRC + 4..]);
    header[HEADER_CRC..HEADER_CRC + 4].copy_from_slice(&crc.to_le_bytes());
    let seed = crc32c::crc32c(&header[24..48]);
    let mut previous = u32_at(header, 12);
    let mut rest = records;
    while rest.len() >= 40 && rest[..40].iter().any(|byte| *byte != 0) {
        let framed = (40 + u32_at(rest, 4) as usize).next_multiple_of(8);
        if framed > rest.len() {
            return;
        }
        let (record, remainder) = rest.split_at_mut(framed);
        let chained = chain && record[8] != KIND_SEAL;
        if chained {
            record[12..16].copy_from_slice(&previous.to_le_bytes());
        }
        let crc = crc32c::crc32c_append(seed, &record[4..]);
        record[..4].copy_from_slice(&crc.to_le_bytes());
        if chained {
            previous = crc;
        }
        rest = remainder;
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}

/// Returns WALs of one and of three segments that cover the record kinds.
pub fn wal_seeds() -> Vec<(String, Vec<u8>)> {
    let entry = |index: u64, term: u64, bytes: usize| WalRecord::Entry {
        index: LogIndex(index),
        term: Term(term),
        tag: None,
        payload: Bytes::from(vec![index as u8; bytes]),
    };
    let vote = |term: u64, commit: u64| {
        WalRecord::HardState(HardState { term: Term(term), vote: MemberId(2), commit: LogIndex(commit) })
    };
    let build_wal = |write: &dyn Fn(&mut Wal)| {
        let disk = MemoryDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let mut wal = Wal::create(shared, wal_config(), wal_identity(), 1).expect("a WAL can be created");
        write(&mut wal);
        drop(wal);
        dir_image::write(&dir_image::from_disk(&disk, WAL_DIR))
    };
    let short = build_wal(&|wal| {
        wal.append(&[entry(1, 1, 8), entry(2, 1, 0), vote(1, 1)]).expect("the write succeeds");
        wal.append(&[entry(2, 2, 30), vote(2, 2)]).expect("the write succeeds");
        wal.write_mark().expect("the mark is written");
    });
    let long = build_wal(&|wal| {
        for index in 1..=9 {
            wal.append(&[entry(index, 1, 700), vote(1, index - 1)]).expect("the write succeeds");
        }
        wal.release(LogIndex(4)).expect("the entries are released");
        wal.write_mark().expect("the mark is written");
    });
    let restarted = build_wal(&|wal| {
        wal.append(&[entry(1, 1, 8), vote(1, 1)]).expect("the write succeeds");
        let restart = WalRecord::Restart { index: LogIndex(9), term: Term(3), store_generation: 2 };
        wal.append(&[restart, vote(3, 9)]).expect("the write succeeds");
        wal.append(&[entry(10, 3, 16), vote(3, 10)]).expect("the write succeeds");
    });
    let flags = [("as-it-is", 0), ("sealed", FIX_CHECKSUMS), ("chained", FIX_CHECKSUMS | FIX_CHAIN)];
    let logs = [("short", short), ("long", long), ("restarted", restarted)];
    with_each_flag(&flags, &logs)
}

/// Returns every combination of a flag byte followed by an encoded directory.
pub fn with_each_flag(flags: &[(&str, u8)], dirs: &[(&str, Vec<u8>)]) -> Vec<(String, Vec<u8>)> {
    let prefixed = |flag: u8, dir: &[u8]| [&[flag], dir].concat();
    let variants = |(name, dir): &(&str, Vec<u8>)| {
        flags
            .iter()
            .map(|(flag_name, flag)| (format!("{name}-{flag_name}"), prefixed(*flag, dir)))
            .collect::<Vec<_>>()
    };
    dirs.iter().flat_map(variants).collect()
}

pub fn store_identity() -> quorate_store::MemberIdentity {
    quorate_store::MemberIdentity { cluster: ClusterId(1), member: MemberId(2), incarnation: Incarnation(3) }
}

/// Opens the store of generation 0. If it opens, checks that the tables match their recorded hashes and can
/// be scanned completely.
pub fn store_open(input: &[u8]) -> FuzzOutcome {
    let Some((flags, files)) = input.split_first().and_then(|(f, rest)| Some((*f, dir_image::read(rest)?)))
    else {
        return FuzzOutcome::Rejected;
    };
    let mut files = files;
    if flags & FIX_CHECKSUMS != 0 {
        for (name, bytes) in &mut files {
            match name.rsplit('/').next() {
                Some("manifest") => fix_manifest_checksum(bytes),
                Some(name) if name.starts_with("run-") => fix_run_checksums(bytes),
                _ => {}
            }
        }
    }
    let disk = dir_image::to_disk(&files);
    let opened = Store::open(Arc::new(disk), StoreConfig::default(), store_identity(), 0);
    let Ok((store, _)) = opened else { return FuzzOutcome::Rejected };
    let tables: Vec<TableId> = store.read().table_ids().collect();
    for table in tables {
        let read = store.read();
        assert_eq!(read.rehash(table), read.hash(table));
        if read.is_paged(table) {
            drop(read);
            // Leaves are verified when they are read, so a corrupt leaf may return an error but must not
            // panic.
            let _ = store.rows(table, (b"", None), true, BODIES_MAX);
            let _ = store.nth(table, 1).and_then(|_| store.count_rows(table, b"k", Some(b"l")));
            let _ = store.verify_bodies(table, b"", BODIES_MAX);
            continue;
        }
        let mut rows = 0;
        read.scan(table, b"", None, &mut |_, _| {
            rows += 1;
            ControlFlow::Continue(())
        });
        assert_eq!((rows, rows), (read.len(table), read.count(table, b"", None)));
        drop(read);
        // A body that is corrupt, or not at the location in its row, may return an error but must not panic.
        let _ = store.verify_bodies(table, b"", BODIES_MAX);
    }
    FuzzOutcome::Accepted
}

/// Recomputes the length and checksum of a manifest.
pub fn fix_manifest_checksum(bytes: &mut [u8]) {
    let Some((prefix, rest)) = bytes.split_at_mut_checked(20) else { return };
    prefix[12..16].copy_from_slice(&(rest.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&prefix[..16]), rest);
    prefix[16..].copy_from_slice(&crc.to_le_bytes());
}

/// Recomputes the checksum of each block of a run.
pub fn fix_run_checksums(bytes: &mut [u8]) {
    const HEADER_BYTES: usize = 24;
    let mut rest = bytes;
    while rest.len() >= HEADER_BYTES {
        let block_bytes = HEADER_BYTES + u32_at(rest, 4) as usize;
        if block_bytes > rest.len() {
            return;
        }
        let (block, remainder) = rest.split_at_mut(block_bytes);
        let crc = crc32c::crc32c(&block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        rest = remainder;
    }
}

/// Returns an empty store, a store with one checkpoint, and a store with two checkpoints and deletes between
/// them.
pub fn store_seeds() -> Vec<(String, Vec<u8>)> {
    let flags = [("as-it-is", 0), ("sealed", FIX_CHECKSUMS)];
    let stores = [("empty", encoded_store(0)), ("one", encoded_store(1)), ("two", encoded_store(2))];
    with_each_flag(&flags, &stores)
}

pub fn encoded_store(checkpoints: u64) -> Vec<u8> {
    let disk = MemoryDisk::new();
    let config = StoreConfig::default();
    let store =
        Store::create(Arc::new(disk.clone()), config, store_identity(), 0).expect("a store can be created");
    for round in 1..=checkpoints {
        let mut tables = store.write();
        tables.begin_command(LogIndex(round));
        for number in 0..12u64 {
            let key = format!("key/{round}/{number}");
            let (first, second) = (TableId(0x10), TableId(0x11));
            let owners = RecordOwners {
                first: (first, key.as_bytes()),
                second: Some((second, &number.to_be_bytes())),
            };
            let body = tables.append(owners, &[b"a body of ", key.as_bytes()]);
            tables.put(first, key.as_bytes(), &[number as u8; 5], Some(body));
            tables.put(second, &number.to_be_bytes(), b"", Some(body));
            tables.put(TableId(0x12), key.as_bytes(), b"a row alone", None);
        }
        tables.remove(TableId(0x12), b"key/1/3");
        let metadata = Bytes::from_static(b"extra");
        let meta =
            quorate_store::CheckpointMeta { applied_index: LogIndex(round), applied_term: Term(1), metadata };
        let frozen = tables.freeze(meta).expect("no other checkpoint is in progress");
        drop(tables);
        store.checkpoint(&frozen, &mut Unpaced).expect("the write succeeds");
    }
    drop(store);
    let mut files = dir_image::from_disk(&disk, &quorate_store::generation_dir(0));
    for (name, bytes) in &mut files {
        // The preallocated space after the end of a segment may be missing.
        if name.contains("/segment-") {
            let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            bytes.truncate(used.next_multiple_of(BLOCK_BYTES));
        }
    }
    dir_image::write(&files)
}
