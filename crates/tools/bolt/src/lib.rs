//! The file that etcd 3 keeps its data in: bbolt's format.
//!
//! A file is pages of one size. A page is a meta page, a branch or a leaf of a B+ tree, or the list of free pages; a large
//! one takes several pages' room. A leaf of the topmost tree names the *buckets*, each a tree of its own. [`format`] has the
//! bytes, [`read`] reads a file that may be anything, [`write`] makes one as a stream, [`etcd`] says what etcd keeps in which
//! bucket, [`snapshot`] what `etcdctl snapshot save` makes of it.

#![forbid(unsafe_code)]

pub mod etcd;
pub mod format;
pub mod read;
pub mod snapshot;
pub mod write;

use std::io;

/// Why a file can't be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is no database of etcd 3: neither of its first two pages has a valid head")]
    NotADatabase,
    #[error("page {page} is damaged: {why}")]
    Damaged { page: u64, why: &'static str },
    #[error(
        "it has no checksum at its end, as 'etcdctl snapshot save' writes it: it was cut short, or is a copy of a member's file"
    )]
    NoChecksum,
    #[error("its checksum is not that of its content: it is damaged")]
    Checksum,
}
