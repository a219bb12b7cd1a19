//! Transfers a checkpoint, as a manifest and complete files, to another member or into a backup.
//!
//! - A [`CheckpointExport`] is a durable checkpoint. A pin retains its files for as long as it exists, while
//!   writes, checkpoints and rewriting continue.
//! - An [`IncomingCheckpoint`] receives a checkpoint as a new generation next to the receiver's own store.
//!   Files arrive one after another, and a completed file survives a restart of the receiver. Nothing takes
//!   effect until the manifest is committed, which happens after all other files have been synced, read back
//!   and verified.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_disk::{DIRECT_ALIGN_BYTES, Disk, File, OpenMode};

use crate::checkpoint::remove_if_exists;
use crate::config::{CHUNK_BYTES, SEGMENT_BLOCK_BYTES, run_name, segment_name};
use crate::manifest::{Manifest, SegmentInfo};
use crate::paced::PacedFile;
use crate::run::{RunInfo, RunReader};
use crate::scan::SegmentScan;
use crate::segment::{SegmentFactory, check_header};
use crate::{CheckpointMeta, MemberIdentity, OpenError, Pin, Store, StoreError, WritePacer, generation_dir};

/// A file of an export, or one that a receiver still needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportFile {
    pub name: String,
    pub len: u64,
    /// The CRC32C of the entire file.
    pub crc: u32,
}

/// A chunk of an exported file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileChunk {
    pub offset: u64,
    pub bytes: Bytes,
    /// The CRC32C of `bytes`.
    pub crc: u32,
}

/// A run or segment listed in a manifest.
#[derive(Clone, Copy)]
enum ManifestFile {
    Run(RunInfo),
    Segment(u32, SegmentInfo),
}

impl ManifestFile {
    fn file(&self) -> ExportFile {
        match *self {
            Self::Run(run) => ExportFile { name: run_name(run.number), len: run.len, crc: run.crc },
            Self::Segment(number, info) => {
                ExportFile { name: segment_name(number), len: info.len.into(), crc: info.crc }
            }
        }
    }
}

/// Returns all files that a manifest lists, in the order in which they are sent.
fn manifest_files(manifest: &Manifest) -> impl Iterator<Item = ManifestFile> + '_ {
    let runs = manifest.runs.iter().map(|&run| ManifestFile::Run(run));
    runs.chain(manifest.segments.iter().map(|(&number, &info)| ManifestFile::Segment(number, info)))
}

pub(crate) fn files_of(manifest: &Manifest) -> Vec<ExportFile> {
    manifest_files(manifest).map(|entry| entry.file()).collect()
}

/// A durable checkpoint that is being sent or backed up. Dropping it allows its files to be deleted.
pub struct CheckpointExport {
    disk: Arc<dyn Disk>,
    manifest: Arc<Manifest>,
    /// The most recently read file, cached because chunks are requested in order.
    open_file: Mutex<Option<(String, Arc<dyn File>)>>,
    _pin: Pin,
}

impl Store {
    /// Exports the current durable checkpoint.
    #[must_use]
    pub fn export(&self) -> CheckpointExport {
        let (manifest, pin) = {
            // Take the pin under this lock, so that no file of this manifest can become obsolete first.
            let durable = self.inner.durable_manifest.read().unwrap_or_else(PoisonError::into_inner);
            (durable.clone(), self.pin())
        };
        CheckpointExport { disk: self.inner.disk.clone(), manifest, open_file: Mutex::new(None), _pin: pin }
    }
}

impl CheckpointExport {
    #[must_use]
    pub fn meta(&self) -> &CheckpointMeta {
        &self.manifest.meta
    }

    /// Returns the generation of the exported store.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.manifest.generation
    }

    /// Returns the encoded manifest, for [`IncomingCheckpoint::begin`].
    #[must_use]
    pub fn manifest(&self) -> Bytes {
        self.manifest.encode().into()
    }

    #[must_use]
    pub fn files(&self) -> Vec<ExportFile> {
        files_of(&self.manifest)
    }

    /// Reads up to `len_max` bytes of a file, starting at `offset`. Returns fewer at the end of the file.
    pub fn read_chunk(&self, name: &str, offset: u64, len_max: usize) -> Result<FileChunk, StoreError> {
        let file = manifest_files(&self.manifest).map(|entry| entry.file()).find(|file| file.name == name);
        let Some(file) = file.filter(|file| offset <= file.len) else {
            return Err(StoreError::NoSuchFile { name: name.to_owned() });
        };
        let len = (file.len - offset).min(len_max as u64) as usize;
        let path = format!("{}/{name}", generation_dir(self.manifest.generation));
        let reader = self.reader(&path).map_err(|e| StoreError::io(&path, e))?;
        let mut bytes = vec![0; len];
        reader.read_at(&mut bytes, offset).map_err(|e| StoreError::from_read_error(&path, offset, e))?;
        Ok(FileChunk { offset, crc: crc32c::crc32c(&bytes), bytes: bytes.into() })
    }

    /// Reads an entire file and checks it against the manifest. A receiver would reject a corrupt file only
    /// after receiving all of it.
    pub fn verify(&self, name: &str) -> Result<(), StoreError> {
        let file = manifest_files(&self.manifest).map(|entry| entry.file()).find(|file| file.name == name);
        let Some(file) = file else { return Err(StoreError::NoSuchFile { name: name.to_owned() }) };
        let path = format!("{}/{name}", generation_dir(self.manifest.generation));
        if crate::mutants::planted!(SkipSnapshotCheck) {
            return Ok(());
        }
        check_file_crc(self.disk.as_ref(), &path, &file)
    }

    fn reader(&self, path: &str) -> std::io::Result<Arc<dyn File>> {
        let mut open_file = self.open_file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, file)) = open_file.as_ref().filter(|(opened, _)| opened == path) {
            return Ok(file.clone());
        }
        let file = self.disk.open(path, OpenMode { read_only: true, ..OpenMode::default() })?;
        *open_file = Some((path.to_owned(), file.clone()));
        Ok(file)
    }
}

/// An error from receiving a checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("rejected a snapshot from cluster {found:x}: this member belongs to cluster {expected:x}")]
    WrongCluster { found: u64, expected: u64 },
    #[error("the chunk of {name} at offset {offset} does not match its checksum; send it again")]
    CorruptChunk { name: String, offset: u64 },
    #[error(
        "received a chunk of {name} at offset {offset}, but expected {expected} at offset {expected_offset}"
    )]
    OutOfOrder { name: String, offset: u64, expected: String, expected_offset: u64 },
    #[error("{name} does not match the manifest ({reason}) and was discarded; send it again")]
    CorruptFile { name: String, reason: String },
    #[error("{files} files are still missing; fetch them first")]
    Incomplete { files: usize },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ReceiveError {
    /// Returns whether the disk is full. If so, the file that was being written is missing again, and
    /// everything else is unchanged.
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        matches!(self, Self::Store(StoreError::NoSpace { .. }))
    }
}

/// A checkpoint that is being received.
pub struct IncomingCheckpoint {
    disk: Arc<dyn Disk>,
    manifest: Manifest,
    dir: String,
    /// The files that are not complete yet, in the order in which they are expected.
    missing: Vec<ManifestFile>,
    /// The writer for the first missing file, and the number of bytes received.
    receiving: Option<(PacedFile, u64)>,
}

fn complete_len(file: &ExportFile) -> u64 {
    file.len.next_multiple_of(DIRECT_ALIGN_BYTES as u64)
}

impl IncomingCheckpoint {
    /// Starts or resumes receiving into `generation`, which must not contain a store. `manifest` is the
    /// sender's; the installed one carries `identity` instead. Complete files from an earlier attempt are
    /// reused if they are still needed.
    pub fn begin(
        disk: Arc<dyn Disk>,
        identity: MemberIdentity,
        generation: u64,
        manifest: &[u8],
    ) -> Result<Self, ReceiveError> {
        let sent = Manifest::decode(manifest, "the received manifest")?;
        let (found, expected) = (sent.identity.cluster.0, identity.cluster.0);
        if found != expected {
            return Err(ReceiveError::WrongCluster { found, expected });
        }
        let dir = generation_dir(generation);
        if Manifest::read(disk.as_ref(), generation)?.is_some() {
            return Err(OpenError::Exists { dir }.into());
        }
        let manifest = Manifest { identity, generation, ..sent };
        let needed: BTreeMap<String, ManifestFile> =
            manifest_files(&manifest).map(|entry| (format!("{dir}/{}", entry.file().name), entry)).collect();
        let mut complete = std::collections::BTreeSet::new();
        for file_info in disk.list(&dir).map_err(|e| StoreError::io(&dir, e))? {
            match needed.get(&file_info.path) {
                Some(entry) if complete_len(&entry.file()) == file_info.len => {
                    complete.insert(file_info.path);
                }
                _ => remove_if_exists(disk.as_ref(), &file_info.path)?,
            }
        }
        let is_missing = |entry: &ManifestFile| !complete.contains(&format!("{dir}/{}", entry.file().name));
        let missing = manifest_files(&manifest).filter(is_missing).collect();
        Ok(Self { disk, manifest, dir, missing, receiving: None })
    }

    /// Returns the number of the last erasure that the sender's files have been through, or 0.
    #[must_use]
    pub fn last_erasure(&self) -> u64 {
        self.manifest.last_erasure
    }

    /// Returns the offset at which the first incomplete file continues, and all incomplete files in the
    /// expected order.
    #[must_use]
    pub fn missing(&self) -> (u64, Vec<ExportFile>) {
        let offset = self.receiving.as_ref().map_or(0, |(_, offset)| *offset);
        (offset, self.missing.iter().map(ManifestFile::file).collect())
    }

    /// Writes the next chunk of the first missing file. If the completed file has a wrong checksum, it is
    /// discarded and becomes missing again.
    pub fn write_chunk(
        &mut self,
        name: &str,
        chunk: &FileChunk,
        pacer: &mut dyn WritePacer,
    ) -> Result<(), ReceiveError> {
        if crc32c::crc32c(&chunk.bytes) != chunk.crc {
            return Err(ReceiveError::CorruptChunk { name: name.to_owned(), offset: chunk.offset });
        }
        let expected_offset = self.receiving.as_ref().map_or(0, |(_, offset)| *offset);
        let expected = self.missing.first().map(ManifestFile::file);
        let Some(file) = expected.as_ref().filter(|file| {
            let end = chunk.offset.checked_add(chunk.bytes.len() as u64);
            file.name == name && chunk.offset == expected_offset && end.is_some_and(|end| end <= file.len)
        }) else {
            let expected = expected.map_or_else(|| "nothing".to_owned(), |file| file.name);
            let (name, offset) = (name.to_owned(), chunk.offset);
            return Err(ReceiveError::OutOfOrder { name, offset, expected, expected_offset });
        };
        let part = format!("{}/{name}.part", self.dir);
        let (mut out, offset) = match self.receiving.take() {
            Some(receiving) => receiving,
            None => (PacedFile::create(self.disk.as_ref(), &part)?, 0),
        };
        // On an error, `receiving` stays `None`, so the file starts over.
        out.push(&chunk.bytes, pacer)?;
        let offset = offset + chunk.bytes.len() as u64;
        if offset < file.len {
            self.receiving = Some((out, offset));
            return Ok(());
        }
        let (_, crc) = out.finish(pacer)?;
        if crc != file.crc && !crate::mutants::planted!(SkipSnapshotCheck) {
            remove_if_exists(self.disk.as_ref(), &part)?;
            let reason = "its checksum does not match".to_owned();
            return Err(ReceiveError::CorruptFile { name: name.to_owned(), reason });
        }
        let path = format!("{}/{name}", self.dir);
        self.disk.rename(&part, &path).map_err(|e| StoreError::io(&path, e))?;
        self.disk.sync_dir(&self.dir).map_err(|e| StoreError::io(&self.dir, e))?;
        self.missing.remove(0);
        Ok(())
    }

    /// Reads all files back, verifies them and commits the manifest, after which [`Store::replace_with`] can
    /// open the store. A corrupt file is discarded and becomes missing again.
    pub fn finish(&mut self) -> Result<(), ReceiveError> {
        if !self.missing.is_empty() {
            return Err(ReceiveError::Incomplete { files: self.missing.len() });
        }
        for entry in manifest_files(&self.manifest).filter(|_| !crate::mutants::planted!(SkipSnapshotCheck)) {
            let file = entry.file();
            let path = format!("{}/{}", self.dir, file.name);
            let checked = check_file_crc(self.disk.as_ref(), &path, &file).and_then(|()| match entry {
                ManifestFile::Run(info) => check_run(self.disk.as_ref(), &path, info),
                ManifestFile::Segment(number, info) => self.check_segment(number, info),
            });
            match checked {
                Ok(()) => {}
                Err(StoreError::Corrupt { reason, offset, .. }) => {
                    remove_if_exists(self.disk.as_ref(), &path)?;
                    self.missing.push(entry);
                    let reason = format!("at offset {offset}: {reason}");
                    return Err(ReceiveError::CorruptFile { name: file.name, reason });
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.manifest.commit(self.disk.as_ref())?;
        self.disk.sync_dir("").map_err(|e| StoreError::io(".", e))?;
        Ok(())
    }

    fn check_segment(&self, number: u32, info: SegmentInfo) -> Result<(), StoreError> {
        let segment_factory =
            SegmentFactory::new(self.disk.clone(), self.manifest.identity, self.manifest.generation);
        let file = segment_factory.existing_segment(number, info.salt);
        let corrupt = |offset: u32, reason| StoreError::corrupt(&file.path, offset.into(), reason);
        let mut block = vec![0; SEGMENT_BLOCK_BYTES as usize];
        let reader = file.reader().map_err(|e| StoreError::io(&file.path, e))?;
        reader.read_at(&mut block, 0).map_err(|e| StoreError::from_read_error(&file.path, 0, e))?;
        check_header(&block, number, info.salt).map_err(|reason| corrupt(0, reason))?;

        let scan = SegmentScan { file: file.clone(), end: info.len };
        let (mut offset, mut records) = (SEGMENT_BLOCK_BYTES, 0);
        while offset < info.len {
            let window = scan.read_window(offset, CHUNK_BYTES)?;
            for &record in &window.records {
                let (at, head, body) = window.record(record, offset, info.salt);
                if !head.matches_body(body) {
                    return Err(corrupt(at, "a record's body does not match its checksum"));
                }
            }
            if window.hit_corrupt_header {
                let at = offset + window.parsed_bytes as u32;
                return Err(corrupt(at, "a record's header does not match its checksum"));
            }
            offset += window.parsed_bytes as u32;
            records += window.records.len() as u32;
        }
        if records != info.records {
            return Err(corrupt(offset, "the segment's record count does not match the manifest"));
        }
        Ok(())
    }
}

/// Checks that the file has the checksum recorded in the manifest.
fn check_file_crc(disk: &dyn Disk, path: &str, file: &ExportFile) -> Result<(), StoreError> {
    let reader = disk
        .open(path, OpenMode { read_only: true, ..OpenMode::default() })
        .map_err(|e| StoreError::io(path, e))?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let (mut offset, mut crc) = (0, 0);
    while offset < file.len {
        let len = ((file.len - offset) as usize).min(CHUNK_BYTES);
        reader
            .read_at(&mut buffer[..len], offset)
            .map_err(|e| StoreError::from_read_error(path, offset, e))?;
        crc = crc32c::crc32c_append(crc, &buffer[..len]);
        offset += len as u64;
    }
    if crc != file.crc {
        return Err(StoreError::corrupt(path, 0, "the file does not match its checksum"));
    }
    Ok(())
}

/// Checks that every block and entry of a run is valid.
fn check_run(disk: &dyn Disk, path: &str, info: RunInfo) -> Result<(), StoreError> {
    let mut reader = RunReader::open(disk, path, info)?;
    while reader.advance()? {}
    Ok(())
}
