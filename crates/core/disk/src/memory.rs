//! An in-memory disk, for memory-only members and for tests.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock};

use crate::{Disk, File, FileInfo, OpenMode};

/// The bytes of one file, shared by all its open handles.
#[derive(Default)]
struct FileContents(RwLock<Vec<u8>>);

/// A directory tree in memory. Clones share the same files.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    files: Arc<RwLock<BTreeMap<String, Arc<FileContents>>>>,
    /// The limit on the total size of all files in bytes, if any. When there is a limit, this lock is held
    /// while a file grows.
    capacity: Arc<Mutex<Option<u64>>>,
    sync_gate: Arc<SyncGate>,
}

#[derive(Default)]
struct SyncGate {
    /// The syncs of the files whose paths start with this wait.
    blocked_prefix: Mutex<Option<String>>,
    opened: Condvar,
}

/// Blocks syncs until it is dropped; see [`MemoryDisk::block_syncs`].
pub struct BlockedSyncs(Arc<SyncGate>);

impl Drop for BlockedSyncs {
    fn drop(&mut self) {
        *self.0.blocked_prefix.lock().unwrap_or_else(PoisonError::into_inner) = None;
        self.0.opened.notify_all();
    }
}

impl std::fmt::Debug for MemoryDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemoryDisk").finish_non_exhaustive()
    }
}

impl MemoryDisk {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Limits the total size of all files to `bytes`. A write that would exceed the limit fails with
    /// `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        *self.capacity.lock().unwrap_or_else(PoisonError::into_inner) = Some(bytes);
    }

    /// Simulates a disk that hangs: syncs of the files whose paths start with `prefix` do not return until
    /// the result is dropped.
    #[must_use]
    pub fn block_syncs(&self, prefix: &str) -> BlockedSyncs {
        *self.sync_gate.blocked_prefix.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(prefix.to_owned());
        BlockedSyncs(self.sync_gate.clone())
    }

    fn used_bytes(&self) -> u64 {
        let files = self.files.read().expect("the file table lock is not poisoned");
        files
            .values()
            .map(|contents| contents.0.read().expect("the file lock is not poisoned").len() as u64)
            .sum()
    }

    /// Extends `contents` to at least `len` bytes.
    fn grow(&self, contents: &FileContents, len: usize) -> io::Result<()> {
        let current_len = || contents.0.read().expect("the file lock is not poisoned").len();
        if len <= current_len() {
            return Ok(());
        }
        let capacity_guard = self.capacity.lock().unwrap_or_else(PoisonError::into_inner);
        let capacity = *capacity_guard;
        // Without a limit, files can grow concurrently, so the lock is released.
        let _growth_guard = capacity.is_some().then_some(capacity_guard);
        if capacity.is_some_and(|bytes| self.used_bytes() + len.saturating_sub(current_len()) as u64 > bytes)
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut bytes = contents.0.write().expect("the file lock is not poisoned");
        if bytes.len() < len {
            bytes.resize(len, 0);
        }
        Ok(())
    }
}

fn not_found(path: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{path}: no such file"))
}

impl Disk for MemoryDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut files = self.files.write().expect("the file table lock is not poisoned");
        if let Some(existing) = files.get(path) {
            if mode.create_new {
                return Err(io::Error::new(
                    io::ErrorKind::AlreadyExists,
                    format!("{path}: file already exists"),
                ));
            }
            return Ok(Arc::new(MemoryFile {
                contents: existing.clone(),
                path: path.to_owned(),
                disk: self.clone(),
            }));
        }
        if !mode.create && !mode.create_new {
            return Err(not_found(path));
        }
        let contents = Arc::new(FileContents::default());
        files.insert(path.to_owned(), contents.clone());
        Ok(Arc::new(MemoryFile { contents, path: path.to_owned(), disk: self.clone() }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let files = self.files.read().expect("the file table lock is not poisoned");
        let is_direct_child = |path: &str| -> bool {
            let rest = if dir.is_empty() {
                Some(path)
            } else {
                path.strip_prefix(dir).and_then(|rest| rest.strip_prefix('/'))
            };
            rest.is_some_and(|rest| !rest.contains('/'))
        };
        Ok(files
            .iter()
            .filter(|(path, _)| is_direct_child(path))
            .map(|(path, contents)| FileInfo {
                path: path.clone(),
                len: contents.0.read().expect("the file lock is not poisoned").len() as u64,
            })
            .collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.files.write().expect("the file table lock is not poisoned");
        let contents = files.remove(from).ok_or_else(|| not_found(from))?;
        files.insert(to.to_owned(), contents);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let removed = self.files.write().expect("the file table lock is not poisoned").remove(path);
        removed.map(|_| ()).ok_or_else(|| not_found(path))
    }

    fn sync_dir(&self, _dir: &str) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let capacity = *self.capacity.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes())))
    }
}

struct MemoryFile {
    contents: Arc<FileContents>,
    /// The path under which the file was opened.
    path: String,
    disk: MemoryDisk,
}

impl File for MemoryFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = self.contents.0.read().expect("the file lock is not poisoned");
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = start.checked_add(buf.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        let source = bytes.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(source);
        Ok(())
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_at(buf, offset).map(|()| true)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        let end = start + data.len();
        self.disk.grow(&self.contents, end)?;
        let mut bytes = self.contents.0.write().expect("the file lock is not poisoned");
        bytes[start..end].copy_from_slice(data);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let gate = &self.disk.sync_gate;
        let prefix = gate.blocked_prefix.lock().unwrap_or_else(PoisonError::into_inner);
        drop(gate.opened.wait_while(prefix, |prefix| {
            prefix.as_ref().is_some_and(|prefix| self.path.starts_with(prefix))
        }));
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.contents.0.read().expect("the file lock is not poisoned").len() as u64)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        self.disk.grow(&self.contents, len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::InvalidInput)?;
        self.contents.0.write().expect("the file lock is not poisoned").resize(len, 0);
        Ok(())
    }

    fn is_direct(&self) -> bool {
        false
    }
}
