//! The backup file format: a header with a checkpoint's manifest, followed by the files that the manifest
//! lists. `docs/formats/backup.md` is the specification.
//!
//! Invariant: every byte is verified before it takes effect, by the manifest's own checksum or by a checksum
//! stored in the manifest.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::UnsupportedFormat;

use crate::manifest::Manifest;
use crate::transfer::files_of;
use crate::{
    CHUNK_BYTES, CheckpointExport, CheckpointMeta, ExportFile, FileChunk, IncomingCheckpoint, MemberIdentity,
    OpenError, ReceiveError, Unpaced,
};

/// The magic number at the start of a backup.
pub const BACKUP_MAGIC: &[u8; 8] = b"QUORBAK\0";
const VERSION: u32 = 2;
const MANIFEST_BYTES_MAX: u32 = 256 << 20;

/// An error from reading or installing a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a backup that this version of Quorate can read")]
    UnknownFormat,
    #[error(transparent)]
    Version(#[from] UnsupportedFormat),
    #[error("the backup is truncated; take a new one")]
    Truncated,
    #[error("the backup is corrupt ({0}); take a new one")]
    Corrupt(String),
    #[error("cannot read the backup: {0}")]
    Io(io::Error),
    #[error(transparent)]
    Manifest(#[from] OpenError),
    #[error(transparent)]
    Install(#[from] ReceiveError),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Truncated } else { Self::Io(error) }
    }
}

impl CheckpointExport {
    /// Returns the header that precedes [`CheckpointExport::files`] in a backup.
    #[must_use]
    pub fn backup_header(&self) -> Bytes {
        let manifest = self.manifest();
        let len = u32::try_from(manifest.len()).expect("a manifest is smaller than 4 GiB");
        [&BACKUP_MAGIC[..], &VERSION.to_le_bytes(), &len.to_le_bytes(), &manifest].concat().into()
    }

    /// Returns a reader that yields this checkpoint as a backup.
    #[must_use]
    pub fn into_backup_reader(self) -> impl Read + 'static {
        let (pending, files) = (self.backup_header(), self.files().into());
        BackupReader { export: self, pending, files, offset: 0 }
    }
}

struct BackupReader {
    export: CheckpointExport,
    pending: Bytes,
    /// The files that are left, and the next offset in the first of them.
    files: VecDeque<ExportFile>,
    offset: u64,
}

impl Read for BackupReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.is_empty() {
            let Some(file) = self.files.front() else { return Ok(0) };
            if self.offset >= file.len {
                self.files.pop_front();
                self.offset = 0;
                continue;
            }
            let chunk = self.export.read_chunk(&file.name, self.offset, CHUNK_BYTES);
            self.pending = chunk.map_err(io::Error::other)?.bytes;
            self.offset += self.pending.len() as u64;
        }
        let bytes = self.pending.split_to(buffer.len().min(self.pending.len()));
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

/// An open backup whose header has been read.
pub struct Backup {
    manifest: Manifest,
    reader: Box<dyn Read>,
}

impl Backup {
    /// Reads and validates the header.
    pub fn open(mut reader: impl Read + 'static) -> Result<Self, BackupError> {
        let (mut magic, mut version, mut len) = ([0; 8], [0; 4], [0; 4]);
        for field in [&mut magic[..], &mut version, &mut len] {
            reader.read_exact(field)?;
        }
        let (version, len) = (u32::from_le_bytes(version), u32::from_le_bytes(len));
        if magic == *BACKUP_MAGIC && version != VERSION {
            let file = "the backup".to_owned();
            return Err(UnsupportedFormat { file, found: version, supported: VERSION }.into());
        }
        if magic != *BACKUP_MAGIC || len > MANIFEST_BYTES_MAX {
            return Err(BackupError::UnknownFormat);
        }
        let mut manifest = vec![0; len as usize];
        reader.read_exact(&mut manifest)?;
        Ok(Self { manifest: Manifest::decode(&manifest, "the backup header")?, reader: Box::new(reader) })
    }

    /// Returns the metadata of the checkpoint, including its log position.
    #[must_use]
    pub fn meta(&self) -> &CheckpointMeta {
        &self.manifest.meta
    }

    /// Returns the encoded manifest, which uniquely identifies the backup.
    #[must_use]
    pub fn manifest(&self) -> Vec<u8> {
        self.manifest.encode()
    }

    /// Returns the member from which the backup was taken.
    #[must_use]
    pub fn source(&self) -> MemberIdentity {
        self.manifest.identity
    }

    /// Reads the entire backup and verifies its checksums.
    pub fn verify(self) -> Result<(), BackupError> {
        self.for_each_chunk(|_, _| Ok(()))
    }

    /// Installs the backup as the store of the member `identity`, which may belong to any cluster. `meta`
    /// replaces the backup's checkpoint metadata.
    pub fn install(
        self,
        disk: Arc<dyn Disk>,
        identity: MemberIdentity,
        generation: u64,
        meta: CheckpointMeta,
    ) -> Result<(), BackupError> {
        let adopted = Manifest { identity, meta, ..self.manifest.clone() };
        let mut incoming = IncomingCheckpoint::begin(disk, identity, generation, &adopted.encode())?;
        self.for_each_chunk(|name, chunk| incoming.write_chunk(name, chunk, &mut Unpaced))?;
        Ok(incoming.finish()?)
    }

    fn for_each_chunk(
        mut self,
        mut consume: impl FnMut(&str, &FileChunk) -> Result<(), ReceiveError>,
    ) -> Result<(), BackupError> {
        for file in files_of(&self.manifest) {
            let mut crc = 0;
            for offset in (0..file.len).step_by(CHUNK_BYTES) {
                let mut bytes = vec![0; (file.len - offset).min(CHUNK_BYTES as u64) as usize];
                self.reader.read_exact(&mut bytes)?;
                crc = crc32c::crc32c_append(crc, &bytes);
                if offset + bytes.len() as u64 == file.len && crc != file.crc {
                    return Err(BackupError::Corrupt(file.name));
                }
                consume(&file.name, &FileChunk { offset, crc: crc32c::crc32c(&bytes), bytes: bytes.into() })?;
            }
        }
        match self.reader.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(BackupError::Corrupt("unexpected data after its end".to_owned())),
        }
    }
}
