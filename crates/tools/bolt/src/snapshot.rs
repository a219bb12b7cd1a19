//! What `etcdctl snapshot save` writes: a database, and its SHA-256 behind it.

use std::fs::File;
use std::path::Path;

use sha2::{Digest, Sha256};

use crate::Error;
use crate::etcd::{KEYS, RevisionKey};
use crate::read::{Database, FileSource, Source, Tree, Walk};

/// Behind the database.
pub const CHECKSUM_BYTES: usize = 32;
/// A database's length is a multiple of this, so that its file tells whether a checksum follows.
const PAGE_BYTES_MIN: u64 = 512;
const READ_BYTES: usize = 1 << 20;

/// Opens a snapshot and checks it. With `check` false it may lack its checksum, as a member's own file does.
pub fn open(path: &Path, check: bool) -> Result<Database<FileSource>, Error> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let has_checksum = len % PAGE_BYTES_MIN == CHECKSUM_BYTES as u64;
    let content = if has_checksum { len - CHECKSUM_BYTES as u64 } else { len };
    let source = FileSource { file, len: content };
    if check {
        if !has_checksum {
            return Err(Error::NoChecksum);
        }
        let whole = FileSource { file: source.file.try_clone()?, len };
        let mut told = [0; CHECKSUM_BYTES];
        whole.read(content, &mut told)?;
        if sha256(&source)? != told {
            return Err(Error::Checksum);
        }
    }
    Database::open(source)
}

fn sha256(source: &FileSource) -> Result<[u8; CHECKSUM_BYTES], Error> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut at = 0;
    while at < source.len {
        let len = (source.len - at).min(READ_BYTES as u64) as usize;
        source.read(at, &mut buffer[..len])?;
        hasher.update(&buffer[..len]);
        at += len as u64;
    }
    Ok(hasher.finalize().into())
}

/// What `etcdctl snapshot status` tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of the names of all buckets, their keys and values.
    pub hash: u32,
    /// Of the last change.
    pub revision: u64,
    /// Entries of all buckets.
    pub keys: u64,
    pub bytes: u64,
}

/// Reads all of a snapshot.
pub fn status<S: Source>(database: &Database<S>) -> Result<Status, Error> {
    let mut status = Status { hash: 0, revision: 0, keys: 0, bytes: database.bytes() };
    let mut buckets = Walk::new(database.root());
    while let Some(bucket) = buckets.next(database)? {
        status.hash = crc32c::crc32c_append(status.hash, &bucket.key);
        let mut entries = Walk::new(Tree::of(&bucket)?);
        while let Some(entry) = entries.next(database)? {
            status.hash = crc32c::crc32c_append(status.hash, &entry.key);
            status.hash = crc32c::crc32c_append(status.hash, &entry.value);
            status.keys += 1;
            if bucket.key == KEYS.as_bytes() {
                let revision = RevisionKey::read(&entry.key);
                let why = "a key is no revision";
                status.revision = revision.ok_or(Error::Damaged { page: 0, why })?.main;
            }
        }
    }
    Ok(status)
}
