//! Reader and writer for bbolt database files, in which etcd 3 stores its data.
//!
//! A file consists of fixed-size pages. A page is a meta page, a B+ tree branch or leaf, or the freelist; a
//! large page spans several consecutive pages. The leaves of the root tree name the *buckets*, each of which
//! is a tree of its own.
//!
//! - [`format`](mod@format) defines the byte layout.
//! - [`read`] reads an untrusted file.
//! - [`write`](mod@write) writes a file as a stream.
//! - [`etcd`] describes what etcd stores in each bucket.
//! - [`snapshot`] handles the files written by `etcdctl snapshot save`.

#![forbid(unsafe_code)]

pub mod etcd;
pub mod format;
pub mod read;
pub mod snapshot;
pub mod write;

use std::io;

/// An error from reading a bbolt file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not an etcd 3 database: neither of the first two pages is a valid meta page")]
    NotADatabase,
    #[error("page {page} is corrupt: {reason}")]
    Corrupt { page: u64, reason: &'static str },
    #[error(
        "the file lacks the trailing checksum that 'etcdctl snapshot save' writes: it is truncated, or \
         is a copy of a member's database file"
    )]
    NoChecksum,
    #[error("checksum mismatch: the file is corrupt")]
    Checksum,
}
