//! A checkpoint as one file: a head with its manifest, then the files that the manifest names. `docs/formats/backup.md` is the
//! specification.
//!
//! Invariant: every byte is checked before it counts, by the checksum of the manifest or by one within it.

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::UnsupportedFormat;

use crate::manifest::Manifest;
use crate::transfer::files_of;
use crate::{
    CheckpointMeta, Chunk, Export, MemberIdentity, Incoming, IncomingError, OpenError, PIECE_BYTES, Unpaced,
};

/// What a backup begins with.
pub const BACKUP_MAGIC: &[u8; 8] = b"QUORBAK\0";
const VERSION: u32 = 2;
const MANIFEST_BYTES_MAX: u32 = 256 << 20;

/// Why a backup is of no use.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is no backup that this version of Quorate reads")]
    Unknown,
    #[error(transparent)]
    Version(#[from] UnsupportedFormat),
    #[error("the backup was cut short: take another one")]
    Short,
    #[error("the backup is damaged, in {0}: take another one")]
    Damaged(String),
    #[error("reading the backup: {0}")]
    Io(io::Error),
    #[error(transparent)]
    Manifest(#[from] OpenError),
    #[error(transparent)]
    Install(#[from] IncomingError),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Short } else { Self::Io(error) }
    }
}

impl Export {
    /// What stands before [`Export::files`] in a backup.
    #[must_use]
    pub fn backup_head(&self) -> Bytes {
        let manifest = self.manifest();
        let len = u32::try_from(manifest.len()).expect("a manifest has some bytes for each file");
        [&BACKUP_MAGIC[..], &VERSION.to_le_bytes(), &len.to_le_bytes(), &manifest].concat().into()
    }
}

/// A backup whose head was read.
pub struct Backup {
    manifest: Manifest,
    rest: Box<dyn Read>,
}

impl Backup {
    /// Reads and checks the head.
    pub fn open(mut from: impl Read + 'static) -> Result<Self, BackupError> {
        let (mut magic, mut version, mut len) = ([0; 8], [0; 4], [0; 4]);
        for field in [&mut magic[..], &mut version, &mut len] {
            from.read_exact(field)?;
        }
        let (version, len) = (u32::from_le_bytes(version), u32::from_le_bytes(len));
        if magic == *BACKUP_MAGIC && version != VERSION {
            let file = "the backup".to_owned();
            return Err(UnsupportedFormat { file, found: version, supported: VERSION }.into());
        }
        if magic != *BACKUP_MAGIC || len > MANIFEST_BYTES_MAX {
            return Err(BackupError::Unknown);
        }
        let mut manifest = vec![0; len as usize];
        from.read_exact(&mut manifest)?;
        Ok(Self { manifest: Manifest::decode(&manifest, "the head of the backup")?, rest: Box::new(from) })
    }

    /// Where the log stood when it was taken.
    #[must_use]
    pub fn meta(&self) -> &CheckpointMeta {
        &self.manifest.meta
    }

    /// Bytes that tell it from any other backup.
    #[must_use]
    pub fn manifest(&self) -> Vec<u8> {
        self.manifest.encode()
    }

    /// Reads all of it, and compares it with its checksums.
    pub fn check(self) -> Result<(), BackupError> {
        self.each_chunk(|_, _| Ok(()))
    }

    /// Makes it the store of a member of any cluster. `meta` takes the place of its own.
    pub fn install(
        self,
        disk: Arc<dyn Disk>,
        identity: MemberIdentity,
        generation: u64,
        meta: CheckpointMeta,
    ) -> Result<(), BackupError> {
        let adopted = Manifest { identity, meta, ..self.manifest.clone() };
        let mut incoming = Incoming::begin(disk, identity, generation, &adopted.encode())?;
        self.each_chunk(|name, chunk| incoming.write_chunk(name, chunk, &mut Unpaced))?;
        Ok(incoming.finish()?)
    }

    fn each_chunk(
        mut self,
        mut take: impl FnMut(&str, &Chunk) -> Result<(), IncomingError>,
    ) -> Result<(), BackupError> {
        for file in files_of(&self.manifest) {
            let mut crc = 0;
            for offset in (0..file.len).step_by(PIECE_BYTES) {
                let mut bytes = vec![0; (file.len - offset).min(PIECE_BYTES as u64) as usize];
                self.rest.read_exact(&mut bytes)?;
                crc = crc32c::crc32c_append(crc, &bytes);
                if offset + bytes.len() as u64 == file.len && crc != file.crc {
                    return Err(BackupError::Damaged(file.name));
                }
                take(&file.name, &Chunk { offset, crc: crc32c::crc32c(&bytes), bytes: bytes.into() })?;
            }
        }
        match self.rest.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(BackupError::Damaged("what follows its end".to_owned())),
        }
    }
}
