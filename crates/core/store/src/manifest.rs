//! The manifest, a small file that lists the contents of a store. `docs/formats/store.md` describes its
//! layout.
//!
//! The manifest is replaced atomically: a temporary file is written, synced and renamed, and the directory is
//! synced. A checksum mismatch therefore means corruption, never a torn write. In that case a copy is used
//! instead. The copy is replaced just before the manifest, so it is never older.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_codec::ByteReader;
use quorate_disk::{Disk, OpenMode};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term, UnsupportedFormat};

use crate::config::{METADATA_BYTES_MAX, SEGMENT_BLOCK_BYTES};
use crate::fields::put_bytes;
use crate::paged::LEAF_DIRECTORY_BIT;
use crate::run::RunInfo;
use crate::{CheckpointMeta, MemberIdentity, OpenError, StoreError, TableId, generation_dir};

pub(crate) const MANIFEST_NAME: &str = "manifest";
pub(crate) const COPY_NAME: &str = "manifest.copy";
const MANIFEST_MAGIC: &[u8; 8] = b"QUORMAN\0";
/// The only format version that this code writes and reads. It also covers the layout of the rows.
const MANIFEST_VERSION: u32 = 5;
/// The size of the prefix: magic number, version, length of the remainder and checksum.
const PREFIX_BYTES: usize = 8 + 4 + 4 + 4;
/// The limit on the size of a manifest. It is ample, since a million segments already hold 64 TB.
const MANIFEST_BYTES_MAX: u64 = 128 << 20;

/// The manifest's entry for one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentInfo {
    pub(crate) salt: u32,
    /// The durable length, a multiple of [`SEGMENT_BLOCK_BYTES`].
    pub(crate) len: u32,
    pub(crate) crc: u32,
    pub(crate) records: u32,
    pub(crate) weight_total: u64,
    pub(crate) weight_live: u64,
}

/// The manifest's entry for one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TableInfo {
    pub(crate) hash: u128,
    pub(crate) rows: u64,
}

/// The durable description of a store: its checkpoint metadata, tables, runs and segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) identity: MemberIdentity,
    pub(crate) generation: u64,
    /// The number of manifests committed in this generation.
    pub(crate) counter: u64,
    pub(crate) meta: CheckpointMeta,
    pub(crate) next_segment_number: u32,
    pub(crate) next_run_number: u64,
    /// The number of the last erasure that these files have been through, or 0.
    pub(crate) last_erasure: u64,
    pub(crate) tables: BTreeMap<TableId, TableInfo>,
    /// The runs, from oldest to newest.
    pub(crate) runs: Vec<RunInfo>,
    pub(crate) segments: BTreeMap<u32, SegmentInfo>,
    /// The tables that are paged.
    pub(crate) paged: BTreeSet<TableId>,
}

impl Manifest {
    pub(crate) fn empty(identity: MemberIdentity, generation: u64) -> Self {
        Self { identity, generation, ..Self::default() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; PREFIX_BYTES];
        for number in [
            self.identity.cluster.0,
            self.identity.member.0,
            self.identity.incarnation.0,
            self.generation,
            self.counter,
            self.meta.applied_index.0,
            self.meta.applied_term.0,
            self.next_run_number,
            self.last_erasure,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.next_segment_number.to_le_bytes());
        put_bytes(&mut out, &self.meta.metadata);
        out.extend_from_slice(&(self.tables.len() as u32).to_le_bytes());
        for (table, info) in &self.tables {
            out.push(table.0);
            out.extend_from_slice(&info.hash.to_le_bytes());
            out.extend_from_slice(&info.rows.to_le_bytes());
        }
        out.extend_from_slice(&(self.runs.len() as u32).to_le_bytes());
        for run in &self.runs {
            for number in [run.number, run.len, run.entries, run.tombstones] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            out.extend_from_slice(&run.crc.to_le_bytes());
        }
        out.extend_from_slice(&(self.segments.len() as u32).to_le_bytes());
        for (number, segment) in &self.segments {
            for field in [*number, segment.salt, segment.len, segment.crc, segment.records] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            out.extend_from_slice(&segment.weight_total.to_le_bytes());
            out.extend_from_slice(&segment.weight_live.to_le_bytes());
        }
        out.extend_from_slice(&(self.paged.len() as u32).to_le_bytes());
        out.extend(self.paged.iter().map(|table| table.0));
        let (prefix, rest) = out.split_at_mut(PREFIX_BYTES);
        prefix[..8].copy_from_slice(MANIFEST_MAGIC);
        prefix[8..12].copy_from_slice(&MANIFEST_VERSION.to_le_bytes());
        prefix[12..16].copy_from_slice(&(rest.len() as u32).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&prefix[..16]), rest);
        prefix[16..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes and validates a manifest. `path` is used only in error messages.
    pub(crate) fn decode(bytes: &[u8], path: &str) -> Result<Self, OpenError> {
        let corrupt = |reason| OpenError::Store(StoreError::corrupt(path, 0, reason));
        let Some((prefix, rest)) = bytes.split_at_checked(PREFIX_BYTES) else {
            return Err(corrupt("the manifest is truncated"));
        };
        if &prefix[..8] != MANIFEST_MAGIC {
            return Err(corrupt("not a manifest"));
        }
        let mut fields = ByteReader::new(&prefix[8..]);
        let mut field = || fields.u32().expect("the prefix is long enough");
        let (version, len, crc) = (field(), field(), field());
        if len as usize != rest.len() || crc32c::crc32c_append(crc32c::crc32c(&prefix[..16]), rest) != crc {
            return Err(corrupt("the manifest does not match its checksum"));
        }
        // The checksum covers the version, so a corrupt version field is not mistaken for another format.
        if version != MANIFEST_VERSION {
            let file = path.to_owned();
            return Err(UnsupportedFormat { file, found: version, supported: MANIFEST_VERSION }.into());
        }
        let manifest = Self::decode_body(rest).ok_or_else(|| corrupt("the manifest is malformed"))?;
        manifest
            .is_consistent()
            .then_some(manifest)
            .ok_or_else(|| corrupt("the manifest has inconsistent fields"))
    }

    fn decode_body(rest: &[u8]) -> Option<Self> {
        let mut fields = ByteReader::new(rest);
        let identity = MemberIdentity {
            cluster: ClusterId(fields.u64()?),
            member: MemberId(fields.u64()?),
            incarnation: Incarnation(fields.u64()?),
        };
        let (generation, counter) = (fields.u64()?, fields.u64()?);
        let (applied_index, applied_term) = (LogIndex(fields.u64()?), Term(fields.u64()?));
        let (next_run_number, last_erasure, next_segment_number) =
            (fields.u64()?, fields.u64()?, fields.u32()?);
        let metadata = Bytes::copy_from_slice(fields.bytes()?);
        let meta = CheckpointMeta { applied_index, applied_term, metadata };
        let mut manifest = Self {
            identity,
            generation,
            counter,
            meta,
            next_segment_number,
            next_run_number,
            last_erasure,
            ..Self::default()
        };
        for _ in 0..fields.u32()? {
            let table = TableId(fields.u8()?);
            manifest.tables.insert(table, TableInfo { hash: fields.u128()?, rows: fields.u64()? });
        }
        for _ in 0..fields.u32()? {
            manifest.runs.push(RunInfo {
                number: fields.u64()?,
                len: fields.u64()?,
                entries: fields.u64()?,
                tombstones: fields.u64()?,
                crc: fields.u32()?,
            });
        }
        for _ in 0..fields.u32()? {
            let number = fields.u32()?;
            let segment = SegmentInfo {
                salt: fields.u32()?,
                len: fields.u32()?,
                crc: fields.u32()?,
                records: fields.u32()?,
                weight_total: fields.u64()?,
                weight_live: fields.u64()?,
            };
            manifest.segments.insert(number, segment);
        }
        for _ in 0..fields.u32()? {
            manifest.paged.insert(TableId(fields.u8()?));
        }
        fields.rest().is_empty().then_some(manifest)
    }

    fn is_consistent(&self) -> bool {
        let run_numbers: std::collections::BTreeSet<u64> = self.runs.iter().map(|run| run.number).collect();
        let is_valid_segment_len =
            |len: u32| len >= SEGMENT_BLOCK_BYTES && len.is_multiple_of(SEGMENT_BLOCK_BYTES);
        self.meta.metadata.len() <= METADATA_BYTES_MAX
            && run_numbers.len() == self.runs.len()
            && self.runs.iter().all(|run| run.number < self.next_run_number)
            && self
                .paged
                .iter()
                .all(|table| table.0 & LEAF_DIRECTORY_BIT == 0 && self.tables.contains_key(table))
            && self
                .segments
                .iter()
                .all(|(&number, s)| number < self.next_segment_number && is_valid_segment_len(s.len))
    }

    pub(crate) fn path(generation: u64) -> String {
        format!("{}/{MANIFEST_NAME}", generation_dir(generation))
    }

    /// Atomically makes this the store's manifest. After this returns, an open finds this manifest; until
    /// then it finds either this one or its predecessor. All listed files and their directory entries must be
    /// durable.
    pub(crate) fn commit(&self, disk: &dyn Disk) -> Result<(), StoreError> {
        assert!(self.is_consistent(), "the manifest must pass the validation that open performs");
        let dir = generation_dir(self.generation);
        let bytes = self.encode();
        assert!(
            bytes.len() as u64 <= MANIFEST_BYTES_MAX,
            "the manifest must not exceed the size that open accepts"
        );
        let names = [COPY_NAME, MANIFEST_NAME];
        for name in names {
            write_temporary_file(disk, &format!("{dir}/{name}.new"), &bytes)?;
        }
        // The new manifest must not become visible before the directory entries of the files that it lists
        // are durable.
        let sync_error = |e| StoreError::io(&dir, e);
        disk.sync_dir(&dir).map_err(sync_error)?;
        // From here on, either manifest may be the durable one, so no failure can be retried, not even a full
        // disk.
        for name in names {
            let path = format!("{dir}/{name}");
            let renamed = disk.rename(&format!("{path}.new"), &path);
            renamed.map_err(|error| StoreError::Io { path, error })?;
            disk.sync_dir(&dir).map_err(|error| StoreError::Io { path: dir.clone(), error })?;
        }
        Ok(())
    }

    /// Reads the manifest of a generation, or returns `None` if there is none. If the manifest is corrupt,
    /// its copy is used.
    pub(crate) fn read(disk: &dyn Disk, generation: u64) -> Result<Option<LoadedManifest>, OpenError> {
        match Self::read_named(disk, generation, MANIFEST_NAME) {
            Ok(loaded) => Ok(loaded.map(|manifest| LoadedManifest { manifest, corruption: None })),
            Err(error @ OpenError::Store(StoreError::Corrupt { .. })) => {
                match Self::read_named(disk, generation, COPY_NAME) {
                    Ok(Some(manifest)) => {
                        Ok(Some(LoadedManifest { manifest, corruption: Some(error.to_string()) }))
                    }
                    Err(version @ OpenError::Version(_)) => Err(version),
                    // Report the manifest's error, which is more informative than the copy's.
                    Ok(None) | Err(_) => Err(error),
                }
            }
            Err(error) => Err(error),
        }
    }

    fn read_named(disk: &dyn Disk, generation: u64, name: &str) -> Result<Option<Self>, OpenError> {
        let path = format!("{}/{name}", generation_dir(generation));
        let to_error = |e| OpenError::Store(StoreError::from_read_error(&path, 0, e));
        let file = match disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }) {
            Ok(file) => file,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(to_error(e)),
        };
        let len = file.len().map_err(to_error)?;
        if len > MANIFEST_BYTES_MAX {
            return Err(StoreError::corrupt(&path, 0, "the file is too large to be a manifest").into());
        }
        let mut bytes = vec![0; len as usize];
        file.read_at(&mut bytes, 0).map_err(to_error)?;
        let manifest = Self::decode(&bytes, &path)?;
        if manifest.generation != generation {
            return Err(StoreError::corrupt(&path, 0, "the manifest belongs to another generation").into());
        }
        Ok(Some(manifest))
    }
}

/// A manifest read from disk.
pub(crate) struct LoadedManifest {
    pub(crate) manifest: Manifest,
    /// If the copy was used, a description of the primary manifest's corruption.
    pub(crate) corruption: Option<String>,
}

fn write_temporary_file(disk: &dyn Disk, path: &str, bytes: &[u8]) -> Result<(), StoreError> {
    let to_error = |e| StoreError::io(path, e);
    let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).map_err(to_error)?;
    file.truncate(0).map_err(to_error)?;
    file.write_at(bytes, 0).map_err(to_error)?;
    file.sync_data().map_err(to_error)
}
