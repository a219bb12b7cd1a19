//! An in-memory disk that tracks unsynced data separately and can lose it as a real disk would.
//!
//! A crash keeps or loses each 512-byte sector of each unsynced write independently, and keeps some prefix of
//! the unsynced directory changes. Tests can also cut the power at the n-th modifying operation, limit the
//! space and flip bits.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_disk::{DIRECT_ALIGN_BYTES, Disk, File, FileInfo, OpenMode};

pub const SECTOR_BYTES: usize = 512;

/// A seeded random number generator that decides what survives a crash.
pub struct SeededRng(pub u64);

impl SeededRng {
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }
}

/// A write that has not been synced.
#[derive(Clone, Debug)]
pub struct UnsyncedWrite {
    pub path: String,
    pub offset: usize,
    pub data: Vec<u8>,
}

/// The bytes of one file: what reads see, what survives a crash, and the unsynced writes in between.
#[derive(Clone, Default)]
struct FileContents {
    visible: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

/// A directory change that is not durable until the directory is synced.
#[derive(Clone)]
enum NameChange {
    Link(String, u64),
    Unlink(String),
}

#[derive(Clone, Default)]
struct FaultDiskState {
    direct: bool,
    contents: BTreeMap<u64, FileContents>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    name_changes: Vec<NameChange>,
    next_id: u64,
    /// The number of modifying operations that still succeed. The next one is partly performed and fails, as
    /// do all later ones.
    changes_left: Option<u64>,
    power_is_off: bool,
    changes: u64,
    space_bytes: Option<u64>,
    writes: u64,
    syncs: u64,
    reads: u64,
    /// The number of a read that returns wrong data, and the file contents that it reads from instead.
    bad_read: Option<(u64, Vec<u8>)>,
}

/// An in-memory disk with injectable faults. Clones share the same state.
#[derive(Clone)]
pub struct FaultDisk(Arc<Mutex<FaultDiskState>>);

fn power_failed() -> io::Error {
    io::Error::other("the power failed")
}

impl FaultDiskState {
    /// Counts one modifying operation, and fails if the power is off.
    fn count_change(&mut self) -> io::Result<()> {
        self.changes += 1;
        match &mut self.changes_left {
            Some(0) => {
                self.power_is_off = true;
                Err(power_failed())
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn used_bytes(&self) -> u64 {
        self.names.values().map(|id| self.contents[id].visible.len() as u64).sum()
    }

    fn change_name(&mut self, change: NameChange) {
        apply(&mut self.names, &change);
        self.name_changes.push(change);
    }
}

fn apply(names: &mut BTreeMap<String, u64>, change: &NameChange) {
    match change {
        NameChange::Link(path, id) => drop(names.insert(path.clone(), *id)),
        NameChange::Unlink(path) => drop(names.remove(path)),
    }
}

fn put(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if bytes.len() < offset + data.len() {
        bytes.resize(offset + data.len(), 0);
    }
    bytes[offset..offset + data.len()].copy_from_slice(data);
}

impl FaultDisk {
    pub fn new(direct: bool) -> Self {
        Self(Arc::new(Mutex::new(FaultDiskState { direct, ..FaultDiskState::default() })))
    }

    fn lock(&self) -> MutexGuard<'_, FaultDiskState> {
        self.0.lock().expect("the fault disk lock is not poisoned")
    }

    pub fn to_dyn_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Returns an independent disk with the same contents, all of them durable.
    pub fn copy(&self) -> Self {
        let disk = Self(Arc::new(Mutex::new(self.lock().clone())));
        disk.make_all_durable();
        disk
    }

    fn make_all_durable(&self) {
        let mut inner = self.lock();
        for contents in inner.contents.values_mut() {
            contents.durable = contents.visible.clone();
            contents.unsynced.clear();
        }
        inner.durable_names = inner.names.clone();
        inner.name_changes.clear();
        inner.changes_left = None;
        inner.power_is_off = false;
    }

    /// Returns the disk as it would be after a crash. `rng` decides which sectors of unsynced writes, and how
    /// many unsynced directory changes, survive.
    pub fn crashed_copy(&self, rng: &mut SeededRng) -> Self {
        let mut inner = self.lock().clone();
        for contents in inner.contents.values_mut() {
            let mut surviving = std::mem::take(&mut contents.durable);
            if surviving.len() < contents.visible.len() && rng.below(2) == 0 {
                surviving.resize(contents.visible.len(), 0);
            }
            // Sometimes keep everything or nothing, so that ordinary crashes are tested as often as unusual
            // ones.
            let style = rng.below(4);
            for (offset, data) in contents.unsynced.drain(..) {
                for (at, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                    let keep = match style {
                        0 => true,
                        1 => false,
                        _ => rng.below(2) == 0,
                    };
                    if keep {
                        put(&mut surviving, offset + at * SECTOR_BYTES, sector);
                    }
                }
            }
            contents.visible = surviving.clone();
            contents.durable = surviving;
        }
        let surviving_changes = rng.below(inner.name_changes.len() as u64 + 1) as usize;
        let mut names = inner.durable_names.clone();
        inner.name_changes.drain(..).take(surviving_changes).for_each(|change| apply(&mut names, &change));
        inner.durable_names = names.clone();
        inner.names = names;
        inner.changes_left = None;
        inner.power_is_off = false;
        Self(Arc::new(Mutex::new(inner)))
    }

    /// Returns a disk that holds only the durable data.
    pub fn durable_copy(&self) -> Self {
        let mut inner = self.lock().clone();
        for contents in inner.contents.values_mut() {
            contents.visible = contents.durable.clone();
            contents.unsynced.clear();
        }
        inner.names = inner.durable_names.clone();
        inner.name_changes.clear();
        inner.changes_left = None;
        inner.power_is_off = false;
        Self(Arc::new(Mutex::new(inner)))
    }

    pub fn unsynced(&self) -> Vec<UnsyncedWrite> {
        let inner = self.lock();
        let unsynced_writes_of = |(path, id): (&String, &u64)| {
            let writes = inner.contents[id].unsynced.iter();
            writes
                .map(|(offset, data)| UnsyncedWrite {
                    path: path.clone(),
                    offset: *offset,
                    data: data.clone(),
                })
                .collect::<Vec<_>>()
        };
        inner.names.iter().flat_map(unsynced_writes_of).collect()
    }

    pub fn fail_after_changes(&self, changes: u64) {
        self.lock().changes_left = Some(changes);
    }

    pub fn restore_power(&self) {
        let mut inner = self.lock();
        inner.changes_left = None;
        inner.power_is_off = false;
    }

    pub fn limit_space(&self, bytes: Option<u64>) {
        self.lock().space_bytes = bytes;
    }

    pub fn used_bytes(&self) -> u64 {
        self.lock().used_bytes()
    }

    pub fn changes(&self) -> u64 {
        self.lock().changes
    }

    /// Returns the numbers of writes and syncs so far.
    pub fn write_and_sync_counts(&self) -> (u64, u64) {
        let inner = self.lock();
        (inner.writes, inner.syncs)
    }

    pub fn reads(&self) -> u64 {
        self.lock().reads
    }

    /// Makes one future read return data from the same offset of `file`. `number` counts reads from this call
    /// on, starting at 0.
    pub fn inject_bad_read(&self, number: u64, file: Vec<u8>) {
        let mut inner = self.lock();
        inner.bad_read = Some((inner.reads + number, file));
    }

    pub fn paths(&self) -> Vec<String> {
        self.lock().names.keys().cloned().collect()
    }

    pub fn bytes(&self, path: &str) -> Vec<u8> {
        let inner = self.lock();
        inner.contents[&inner.names[path]].visible.clone()
    }

    /// Overwrites bytes of a file directly, as corruption would.
    pub fn patch(&self, path: &str, offset: usize, data: &[u8]) {
        let mut inner = self.lock();
        let id = inner.names[path];
        let contents = inner.contents.get_mut(&id).expect("a linked file has contents");
        put(&mut contents.visible, offset, data);
        put(&mut contents.durable, offset, data);
    }

    pub fn flip(&self, path: &str, offset: usize, mask: u8) {
        let byte = self.bytes(path)[offset];
        self.patch(path, offset, &[byte ^ mask]);
    }

    /// Replaces or creates a file.
    pub fn replace(&self, path: &str, data: &[u8]) {
        let mut inner = self.lock();
        inner.next_id += 1;
        let id = inner.next_id;
        let contents = FileContents { visible: data.to_vec(), durable: data.to_vec(), unsynced: Vec::new() };
        inner.contents.insert(id, contents);
        inner.names.insert(path.to_owned(), id);
        inner.durable_names.insert(path.to_owned(), id);
    }

    pub fn delete_file(&self, path: &str) {
        let mut inner = self.lock();
        inner.names.remove(path);
        inner.durable_names.remove(path);
    }
}

impl Disk for FaultDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut inner = self.lock();
        let id = match inner.names.get(path) {
            Some(_) if mode.create_new => return Err(io::ErrorKind::AlreadyExists.into()),
            Some(id) => *id,
            None if mode.create || mode.create_new => {
                inner.count_change()?;
                inner.next_id += 1;
                let id = inner.next_id;
                inner.contents.insert(id, FileContents::default());
                inner.change_name(NameChange::Link(path.to_owned(), id));
                id
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        let direct = inner.direct && mode.direct;
        Ok(Arc::new(FaultFile { disk: self.clone(), id, direct, sync: mode.sync }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let inner = self.lock();
        let is_direct_child = |path: &String| {
            path.strip_prefix(dir)
                .and_then(|rest| rest.strip_prefix('/'))
                .is_some_and(|rest| !rest.contains('/'))
        };
        let file_info = |(path, id): (&String, &u64)| FileInfo {
            path: path.clone(),
            len: inner.contents[id].visible.len() as u64,
        };
        Ok(inner.names.iter().filter(|(path, _)| is_direct_child(path)).map(file_info).collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.count_change()?;
        let id = *inner.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        inner.change_name(NameChange::Link(to.to_owned(), id));
        inner.change_name(NameChange::Unlink(from.to_owned()));
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.count_change()?;
        inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        inner.change_name(NameChange::Unlink(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, _dir: &str) -> io::Result<()> {
        let mut inner = self.lock();
        inner.count_change()?;
        inner.durable_names = inner.names.clone();
        inner.name_changes.clear();
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let inner = self.lock();
        Ok(inner.space_bytes.map_or(u64::MAX, |space| space.saturating_sub(inner.used_bytes())))
    }
}

struct FaultFile {
    disk: FaultDisk,
    id: u64,
    direct: bool,
    sync: bool,
}

impl FaultFile {
    fn with_contents<T>(&self, run: impl FnOnce(&mut FileContents) -> T) -> T {
        run(self.disk.lock().contents.get_mut(&self.id).expect("an open file has contents"))
    }

    fn check_aligned(&self, address: usize, len: usize, offset: u64) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(|_| io::ErrorKind::InvalidInput)?;
        let aligned = [address, len, offset].iter().all(|n| n.is_multiple_of(DIRECT_ALIGN_BYTES));
        if self.direct && !aligned { Err(io::ErrorKind::InvalidInput.into()) } else { Ok(()) }
    }

    fn flush(&self) {
        self.with_contents(|contents| {
            contents.durable = contents.visible.clone();
            contents.unsynced.clear();
        });
    }
}

impl File for FaultFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.check_aligned(buf.as_ptr() as usize, buf.len(), offset)?;
        let start = offset as usize;
        let mut inner = self.disk.lock();
        inner.reads += 1;
        if let Some((_, file)) = inner.bad_read.as_ref().filter(|(number, _)| *number + 1 == inner.reads) {
            buf.copy_from_slice(&file[start..start + buf.len()]);
            return Ok(());
        }
        drop(inner);
        self.with_contents(|contents| {
            let source =
                contents.visible.get(start..start + buf.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
            buf.copy_from_slice(source);
            Ok(())
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_at(buf, offset).map(|()| true)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_aligned(data.as_ptr() as usize, data.len(), offset)?;
        let result = {
            let mut inner = self.disk.lock();
            inner.writes += 1;
            if inner.power_is_off {
                return Err(power_failed());
            }
            inner.count_change()
        };
        // The write during which the power fails is in flight, so a crash may keep any part of it.
        self.with_contents(|contents| {
            put(&mut contents.visible, offset as usize, data);
            contents.unsynced.push((offset as usize, data.to_vec()));
        });
        result?;
        if self.sync {
            self.disk.lock().syncs += 1;
            self.flush();
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut inner = self.disk.lock();
        inner.syncs += 1;
        inner.count_change()?;
        drop(inner);
        self.flush();
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.with_contents(|contents| contents.visible.len() as u64))
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut inner = self.disk.lock();
        inner.count_change()?;
        let additional = len.saturating_sub(inner.contents[&self.id].visible.len() as u64);
        if inner.space_bytes.is_some_and(|space| inner.used_bytes() + additional > space) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        drop(inner);
        self.with_contents(|contents| {
            let len = contents.visible.len().max(len as usize);
            contents.visible.resize(len, 0);
        });
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.disk.lock().count_change()?;
        self.with_contents(|contents| contents.visible.resize(len as usize, 0));
        Ok(())
    }

    fn is_direct(&self) -> bool {
        self.direct
    }
}
