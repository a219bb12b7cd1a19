//! An in-memory disk that can crash at a given operation, lose or tear unsynced writes, and run out of space.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_disk::{Disk, File, FileInfo, OpenMode};

/// An unsynced change to the contents or length of a file.
#[derive(Clone)]
enum FileChange {
    Write { offset: usize, data: Vec<u8> },
    Len(usize),
}

/// The bytes of one file: what reads see, what survives a crash, and the unsynced changes in between.
#[derive(Clone, Default)]
struct Inode {
    current: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<FileChange>,
}

/// A directory change that is not durable until the directory is synced.
#[derive(Clone)]
enum NameChange {
    Create { path: String, inode: usize },
    Rename { from: String, to: String, inode: usize },
    Remove { path: String },
}

#[derive(Clone, Default)]
struct FaultDiskState {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    unsynced_names: Vec<NameChange>,
    operations: u64,
    crash_at: Option<u64>,
    bytes_max: Option<u64>,
}

/// Resizes `bytes`, filling with zeros. `Vec::resize` works byte by byte in unoptimized builds, which is too
/// slow for preallocated files.
fn set_len(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    let additional = vec![0; len - bytes.len()];
    bytes.extend_from_slice(&additional);
}

fn apply(bytes: &mut Vec<u8>, change: &FileChange, keep: usize) {
    match change {
        FileChange::Len(len) => set_len(bytes, *len),
        FileChange::Write { offset, data } => {
            let data = &data[..keep.min(data.len())];
            if bytes.len() < offset + data.len() {
                set_len(bytes, offset + data.len());
            }
            bytes[*offset..offset + data.len()].copy_from_slice(data);
        }
    }
}

fn apply_name(names: &mut BTreeMap<String, usize>, change: &NameChange) {
    match change {
        NameChange::Create { path, inode } => {
            names.insert(path.clone(), *inode);
        }
        NameChange::Rename { from, to, inode } => {
            names.remove(from);
            names.insert(to.clone(), *inode);
        }
        NameChange::Remove { path } => {
            names.remove(path);
        }
    }
}

impl FaultDiskState {
    /// Counts a modifying operation, and fails it if the disk has crashed. The operation at which the crash
    /// occurs may still take effect.
    fn count_operation(&mut self) -> io::Result<()> {
        self.operations += 1;
        match self.crash_at {
            Some(at) if self.operations > at => Err(io::Error::other("the host has crashed")),
            _ => Ok(()),
        }
    }

    fn check_free_space(&self, inode: usize, len: usize) -> io::Result<()> {
        let used: usize = self.names.values().map(|&n| self.inodes[n].current.len()).sum();
        let additional = len.saturating_sub(self.inodes[inode].current.len());
        if self.bytes_max.is_some_and(|max| (used + additional) as u64 > max) && additional > 0 {
            return Err(io::Error::from(io::ErrorKind::StorageFull));
        }
        Ok(())
    }

    fn record_change(&mut self, inode: usize, change: FileChange) {
        apply(&mut self.inodes[inode].current, &change, usize::MAX);
        self.inodes[inode].unsynced.push(change);
    }
}

/// An in-memory disk with injectable faults. Clones share the same state.
#[derive(Clone, Default)]
pub struct FaultDisk(Arc<Mutex<FaultDiskState>>);

impl FaultDisk {
    fn state(&self) -> MutexGuard<'_, FaultDiskState> {
        self.0.lock().expect("no test panics while holding the lock")
    }

    /// Schedules a crash after `operations` more modifying operations have succeeded.
    pub fn crash_after(&self, operations: u64) {
        let mut state = self.state();
        state.crash_at = Some(state.operations + operations);
    }

    pub fn has_crashed(&self) -> bool {
        let state = self.state();
        state.crash_at.is_some_and(|at| state.operations > at)
    }

    pub fn limit_space(&self, bytes_max: Option<u64>) {
        self.state().bytes_max = bytes_max;
    }

    pub fn used_bytes(&self) -> u64 {
        let state = self.state();
        state.names.values().map(|&n| state.inodes[n].current.len() as u64).sum()
    }

    /// Returns the disk as a restarted process sees it after a kill: with all writes, synced or not.
    pub fn after_kill(&self) -> Self {
        let mut state = self.state().clone();
        (state.crash_at, state.bytes_max) = (None, None);
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the disk as it is after a power failure: each unsynced change is kept, lost or torn.
    pub fn after_crash(&self, seed: u64) -> Self {
        let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut draw = move |below: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            (random >> 11) % below
        };
        let mut state = self.state().clone();
        for change in std::mem::take(&mut state.unsynced_names) {
            if draw(2) == 0 {
                apply_name(&mut state.durable_names, &change);
            }
        }
        state.names = state.durable_names.clone();
        for inode in &mut state.inodes {
            for change in std::mem::take(&mut inode.unsynced) {
                match (draw(3), &change) {
                    (0, _) => {}
                    (1, FileChange::Write { data, .. }) => {
                        let keep = draw(data.len() as u64 + 1) as usize;
                        apply(&mut inode.durable, &change, keep);
                    }
                    _ => apply(&mut inode.durable, &change, usize::MAX),
                }
            }
            inode.current = inode.durable.clone();
        }
        (state.crash_at, state.bytes_max) = (None, None);
        Self(Arc::new(Mutex::new(state)))
    }
}

fn not_found() -> io::Error {
    io::Error::from(io::ErrorKind::NotFound)
}

impl Disk for FaultDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state();
        let inode = match state.names.get(path) {
            Some(_) if mode.create_new => return Err(io::Error::from(io::ErrorKind::AlreadyExists)),
            Some(&inode) => inode,
            None if mode.create || mode.create_new => {
                state.count_operation()?;
                let inode = state.inodes.len();
                state.inodes.push(Inode::default());
                state.names.insert(path.to_owned(), inode);
                state.unsynced_names.push(NameChange::Create { path: path.to_owned(), inode });
                inode
            }
            None => return Err(not_found()),
        };
        Ok(Arc::new(FaultFile { disk: self.clone(), inode }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let state = self.state();
        let inside = |path: &str| path.strip_prefix(dir).and_then(|rest| rest.strip_prefix('/')).is_some();
        let files = state.names.iter().filter(|(path, _)| inside(path));
        Ok(files
            .map(|(path, &n)| FileInfo { path: path.clone(), len: state.inodes[n].current.len() as u64 })
            .collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        let result = state.count_operation();
        let inode = *state.names.get(from).ok_or_else(not_found)?;
        let change = NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode };
        apply_name(&mut state.names, &change);
        state.unsynced_names.push(change);
        result
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.state();
        let result = state.count_operation();
        state.names.remove(path).ok_or_else(not_found)?;
        state.unsynced_names.push(NameChange::Remove { path: path.to_owned() });
        result
    }

    fn sync_dir(&self, _dir: &str) -> io::Result<()> {
        let mut state = self.state();
        state.count_operation()?;
        state.unsynced_names.clear();
        state.durable_names = state.names.clone();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

struct FaultFile {
    disk: FaultDisk,
    inode: usize,
}

impl File for FaultFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.disk.state();
        let bytes = &state.inodes[self.inode].current;
        let found = bytes.get(offset as usize..offset as usize + buf.len());
        buf.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// Always reports that the read would block, so that tests exercise the blocking path.
    fn try_read_at(&self, _buf: &mut [u8], _offset: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        let result = state.count_operation();
        state.check_free_space(self.inode, offset as usize + data.len())?;
        if !self.disk.is_past_crash(&state) || result.is_ok() {
            state.record_change(
                self.inode,
                FileChange::Write { offset: offset as usize, data: data.to_vec() },
            );
        }
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;
        let inode = &mut state.inodes[self.inode];
        for change in std::mem::take(&mut inode.unsynced) {
            apply(&mut inode.durable, &change, usize::MAX);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.state().inodes[self.inode].current.len() as u64)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;
        state.check_free_space(self.inode, len as usize)?;
        if (state.inodes[self.inode].current.len() as u64) < len {
            state.record_change(self.inode, FileChange::Len(len as usize));
        }
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;
        state.record_change(self.inode, FileChange::Len(len as usize));
        Ok(())
    }

    fn is_direct(&self) -> bool {
        true
    }
}

impl FaultDisk {
    /// Returns whether the operation that crashed is in the past, so that writes no longer take effect.
    fn is_past_crash(&self, state: &FaultDiskState) -> bool {
        state.crash_at.is_some_and(|at| state.operations > at + 1)
    }
}
