//! The format written by `etcdctl snapshot save`: a database followed by its SHA-256 hash.

use std::fs::File;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::Error;
use crate::etcd::{KEYS, RevisionKey};
use crate::read::{ByteSource, Database, FileSource, Tree, TreeCursor};

/// The length of the checksum that follows the database.
pub const CHECKSUM_BYTES: usize = 32;
/// A database's length is a multiple of this value, so the file length reveals whether a checksum follows.
const PAGE_BYTES_MIN: u64 = 512;
const READ_BYTES: usize = 1 << 20;

/// Opens a snapshot and verifies its checksum. If `verify_checksum` is false, the checksum is not verified
/// and may be absent, as in a member's own database file.
pub fn open(path: &Path, verify_checksum: bool) -> Result<Database<FileSource>, Error> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let has_checksum = len % PAGE_BYTES_MIN == CHECKSUM_BYTES as u64;
    let content_len = if has_checksum { len - CHECKSUM_BYTES as u64 } else { len };
    let source = FileSource { file, len: content_len };
    if verify_checksum {
        if !has_checksum {
            return Err(Error::NoChecksum);
        }
        let entire_file = FileSource { file: source.file.try_clone()?, len };
        let mut stored_checksum = [0; CHECKSUM_BYTES];
        entire_file.read(content_len, &mut stored_checksum)?;
        if sha256(&source)? != stored_checksum {
            return Err(Error::Checksum);
        }
    }
    Database::open(source)
}

fn sha256(source: &FileSource) -> Result<[u8; CHECKSUM_BYTES], Error> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut offset = 0;
    while offset < source.len {
        let len = (source.len - offset).min(READ_BYTES as u64) as usize;
        source.read(offset, &mut buffer[..len])?;
        hasher.update(&buffer[..len]);
        offset += len as u64;
    }
    Ok(hasher.finalize().into())
}

/// The summary that `etcdctl snapshot status` prints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// The revision of the last change.
    pub revision: u64,
    /// The number of entries in all buckets.
    pub keys: u64,
    pub bytes: u64,
}

/// Computes the status by reading the entire snapshot.
pub fn status<S: ByteSource>(database: &Database<S>) -> Result<SnapshotStatus, Error> {
    let mut status = SnapshotStatus { hash: 0, revision: 0, keys: 0, bytes: database.size_bytes() };
    let mut buckets = TreeCursor::new(database.root());
    while let Some(bucket) = buckets.next(database)? {
        status.hash = crc32c::crc32c_append(status.hash, &bucket.key);
        let mut entries = TreeCursor::new(Tree::from_entry(&bucket)?);
        while let Some(entry) = entries.next(database)? {
            status.hash = crc32c::crc32c_append(status.hash, &entry.key);
            status.hash = crc32c::crc32c_append(status.hash, &entry.value);
            status.keys += 1;
            if bucket.key == KEYS.as_bytes() {
                let revision = RevisionKey::decode(&entry.key);
                let reason = "a key in the key bucket is not a valid revision";
                status.revision = revision.ok_or(Error::Corrupt { page: 0, reason })?.main;
            }
        }
    }
    Ok(status)
}
