//! The fuzz target for snapshots received from a peer: a manifest, and files that arrive in chunks.
//!
//! An input is one byte of flags followed by an encoded directory, as for [`crate::store_open`]. If the flag
//! is set, the checksums of the blocks, the files and the manifest are recomputed first. Otherwise no
//! mutation would get past the checksum checks.

use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_store::{FileChunk, IncomingCheckpoint, Store, StoreConfig, TableId, Unpaced};

use crate::dir_image::{self, NamedFile};
use crate::files::{
    FIX_CHECKSUMS, encoded_store, fix_manifest_checksum, fix_run_checksums, store_identity, with_each_flag,
};
use crate::{FuzzOutcome, mutate::SplitMix64};

/// The store generation that the receiver creates.
const GENERATION: u64 = 1;
const CHUNK_BYTES_MAX: usize = 4096;

/// Receives the snapshot, restarting the transfer halfway, and opens the resulting store. If it opens, checks
/// that the tables match the hashes in the manifest.
pub fn snapshot_restore(input: &[u8]) -> FuzzOutcome {
    let Some((flags, files)) = input.split_first().and_then(|(f, rest)| Some((*f, dir_image::read(rest)?)))
    else {
        return FuzzOutcome::Rejected;
    };
    let mut files = files;
    let Some(position) = files.iter().position(|(name, _)| name == "manifest") else {
        return FuzzOutcome::Rejected;
    };
    let (_, mut manifest) = files.swap_remove(position);
    if flags & FIX_CHECKSUMS != 0 {
        files
            .iter_mut()
            .filter(|(name, _)| name.starts_with("run-"))
            .for_each(|(_, bytes)| fix_run_checksums(bytes));
        // A manifest that cannot be parsed is left unchanged.
        let _ = fix_file_checksums(&mut manifest, &files);
        fix_manifest_checksum(&mut manifest);
    }
    let disk = MemoryDisk::new();
    let mut rng = SplitMix64::new(input.len() as u64);
    if receive(&disk, &manifest, &files, &mut rng).is_none() {
        return FuzzOutcome::Rejected;
    }
    let opened = Store::open(Arc::new(disk), StoreConfig::default(), store_identity(), GENERATION);
    let Ok((store, _)) = opened else { return FuzzOutcome::Rejected };
    let read = store.read();
    let tables: Vec<TableId> = read.table_ids().collect();
    for table in tables {
        assert_eq!(read.rehash(table), read.hash(table));
        if read.is_paged(table) {
            continue;
        }
        let mut rows = 0;
        read.scan(table, b"", None, &mut |_, _| {
            rows += 1;
            ControlFlow::Continue(())
        });
        assert_eq!(rows, read.len(table));
    }
    FuzzOutcome::Accepted
}

/// Receives all files, and returns `None` if the receiver rejects anything. The transfer restarts halfway,
/// and files that are complete by then must be kept.
fn receive(disk: &MemoryDisk, manifest: &[u8], files: &[NamedFile], rng: &mut SplitMix64) -> Option<()> {
    let begin = || {
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        IncomingCheckpoint::begin(shared, store_identity(), GENERATION, manifest).ok()
    };
    let mut incoming = begin()?;
    let restart_before = incoming.missing().1.len() / 2;
    let mut restarted = false;
    loop {
        let (offset, missing) = incoming.missing();
        let Some(file) = missing.first() else { break };
        if missing.len() <= restart_before && !restarted {
            restarted = true;
            incoming = begin()?;
            assert!(incoming.missing().1.len() <= missing.len(), "the restart lost files that were complete");
            continue;
        }
        let (_, bytes) = files.iter().find(|(name, _)| *name == file.name)?;
        // A real sender has the complete file, but a mutated input may have truncated it.
        let rest = bytes.get(usize::try_from(offset).ok()?..).filter(|rest| !rest.is_empty())?;
        let chunk_len = (file.len - offset).min(1 + rng.below(CHUNK_BYTES_MAX) as u64) as usize;
        let part = bytes::Bytes::copy_from_slice(&rest[..chunk_len.min(rest.len())]);
        let chunk = FileChunk { offset, crc: crc32c::crc32c(&part), bytes: part };
        incoming.write_chunk(&file.name.clone(), &chunk, &mut Unpaced).ok()?;
    }
    incoming.finish().ok()
}

/// Recomputes the file checksums in the manifest, as far as the manifest can be parsed. The offsets are
/// documented in `docs/formats/store.md`.
fn fix_file_checksums(manifest: &mut [u8], files: &[NamedFile]) -> Option<()> {
    const EXTRA_OFFSET: usize = 20 + 8 * 8 + 4;
    const TABLE_BYTES: usize = 1 + 16 + 8;
    /// The size of a manifest record for either a run or a segment. The length field has the same offset in
    /// both.
    const FILE_RECORD_BYTES: usize = 36;
    const LEN_OFFSET: usize = 8;
    let number = |manifest: &[u8], position: usize| {
        let bytes = manifest.get(position..position.checked_add(4)?)?;
        Some(u32::from_le_bytes(bytes.try_into().ok()?) as usize)
    };
    let mut position = EXTRA_OFFSET.checked_add(4 + number(manifest, EXTRA_OFFSET)?)?;
    position = position.checked_add(4 + number(manifest, position)?.checked_mul(TABLE_BYTES)?)?;
    let run: fn(usize) -> String = |number| format!("run-{number:016x}");
    let segment: fn(usize) -> String = |number| format!("segment-{number:08x}");
    for (name, crc_offset) in [(run, 32), (segment, 12)] {
        let count = number(manifest, position)?;
        position += 4;
        for _ in 0..count {
            let (name, len) = (name(number(manifest, position)?), number(manifest, position + LEN_OFFSET)?);
            let bytes = files.iter().find(|(file, _)| *file == name).and_then(|(_, bytes)| bytes.get(..len));
            if let Some(bytes) = bytes {
                let crc_field = manifest.get_mut(position + crc_offset..position + crc_offset + 4)?;
                crc_field.copy_from_slice(&crc32c::crc32c(bytes).to_le_bytes());
            }
            position += FILE_RECORD_BYTES;
        }
    }
    Some(())
}

/// Returns snapshots of stores with zero, one and two checkpoints.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let snapshot = |checkpoints| {
        let files = dir_image::read(&encoded_store(checkpoints)).expect("the encoded directory is valid");
        let strip_dir =
            |(path, bytes): NamedFile| (path.rsplit('/').next().unwrap_or_default().to_owned(), bytes);
        let sent = files.into_iter().map(strip_dir).filter(|(name, _)| name != "manifest.copy");
        dir_image::write(&sent.collect::<Vec<_>>())
    };
    let snapshots = [("empty", snapshot(0)), ("one", snapshot(1)), ("two", snapshot(2))];
    with_each_flag(&[("as-it-is", 0), ("sealed", FIX_CHECKSUMS)], &snapshots)
}
