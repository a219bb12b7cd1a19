//! The interface to durable storage.
//!
//! All of Quorate's disk I/O goes through [`Disk`] and [`File`], so that the simulator can control every
//! byte. An implementation must uphold these invariants:
//!
//! - Paths are relative to the data directory and use `/` as the separator. They are never absolute and never
//!   contain `..`.
//! - Once [`File::sync_data`] (or a write to a file opened with [`OpenMode::sync`]) has returned, the data
//!   and the file's length survive a crash. Until then, any part of an unsynced write may be lost or torn.
//! - Creating, renaming or removing a file is durable only after [`Disk::sync_dir`] on its directory.
//! - All calls block. Callers that must not block run them on a dedicated thread.

mod memory;
mod overlay;
mod real;
mod swap;

use std::io;
use std::sync::Arc;

pub use memory::{BlockedSyncs, MemoryDisk};
pub use overlay::OverlayDisk;
pub use real::{RealDisk, create_private_dir};
pub use swap::lock_memory;

/// Alignment, in bytes, of offsets, lengths and buffers for files opened with [`OpenMode::direct`].
pub const DIRECT_ALIGN_BYTES: usize = 4096;

/// Options for opening a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenMode {
    /// Creates the file if it does not exist.
    pub create: bool,
    /// Fails if the file exists. Implies `create`.
    pub create_new: bool,
    /// Opens the file for reading only.
    pub read_only: bool,
    /// Bypasses the page cache if the file system supports it; see [`File::is_direct`].
    pub direct: bool,
    /// Makes each write durable before it returns (`O_DSYNC`).
    pub sync: bool,
}

/// A file's path, relative to the data directory, and its length in bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileInfo {
    pub path: String,
    pub len: u64,
}

/// A directory tree on durable storage.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file. If `create` is set, missing parent directories are created too.
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Returns the files directly inside `dir` (`""` is the root), sorted by name. The list is empty if the
    /// directory does not exist.
    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Makes the directory entries of `dir` durable.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    /// Returns the number of bytes that can still be written, as far as that is known.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// An open file. Dropping it closes it.
// `len` performs I/O and can fail, which an `is_empty` method would obscure.
#[allow(clippy::len_without_is_empty)]
pub trait File: Send + Sync {
    /// Fills `buf` with the bytes at `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads like [`Self::read_at`], but returns `Ok(false)` instead of waiting for the device.
    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool>;
    /// Hints that this range may be read soon. Does not wait for the data.
    fn prefetch(&self, _offset: u32, _len: u32) {}
    /// Writes all of `data` at `offset`, extending the file if necessary.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    fn sync_data(&self) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    /// Allocates space so that writes below `len` cannot fail for lack of it. Newly allocated space reads as
    /// zeros.
    fn preallocate(&self, len: u64) -> io::Result<()>;
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Returns whether reads and writes must be aligned to [`DIRECT_ALIGN_BYTES`].
    fn is_direct(&self) -> bool;
}

/// A zeroed byte buffer whose start is aligned to [`DIRECT_ALIGN_BYTES`].
pub struct AlignedBuf {
    storage: Vec<u8>,
    start: usize,
    len: usize,
}

impl AlignedBuf {
    /// Allocates a buffer of `len` zero bytes.
    #[must_use]
    pub fn zeroed(len: usize) -> Self {
        let storage = vec![0u8; len + DIRECT_ALIGN_BYTES];
        let start = storage.as_ptr().align_offset(DIRECT_ALIGN_BYTES);
        assert!(start <= DIRECT_ALIGN_BYTES);
        Self { storage, start, len }
    }
}

impl std::ops::Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.storage[self.start..self.start + self.len]
    }
}

impl std::ops::DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.storage[self.start..self.start + self.len]
    }
}
