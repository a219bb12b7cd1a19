//! The reserve, a file that holds disk space which is released when the disk fills up, so that the member can
//! still free space.
//!
//! The file `reserve` consists of a header block that records the reserve's full size (see
//! `docs/formats/reserve.md`), followed by that much allocated space, which is never read.
//!
//! Invariants:
//!
//! - The file's length shows whether part of the reserve has been released, so that state survives a restart.
//! - The reserve is released one chunk at a time to a stage that ran out of space. The last chunk never goes
//!   to a snapshot, because the WAL, or the checkpoint that releases the WAL, needs it.
//! - The reserve is reacquired in full, and only if a quarter of its size stays free in addition. Writes
//!   resume after that.
//! - While it is intact, the reserve grows with the data. Freeing space writes the data at most twice, once
//!   from a memtable and once from a segment.
//! - The reserve holds no data. Any problem with it is logged, and the member continues without it.

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_disk::{Disk, File, OpenMode};

use crate::frame::DiskSpace;

pub(crate) const FILE: &str = "reserve";
const MAGIC: &[u8; 8] = b"QUORRSV\0";
const VERSION: u32 = 1;
const HEADER_BYTES: u64 = 4096;
/// The size of the header fields: magic number, version, size and CRC.
const FIELDS_BYTES: usize = 8 + 4 + 8 + 4;
/// A disk that cannot spare the full reserve gets a half, a quarter or an eighth of it.
const HALVINGS_MAX: u32 = 3;
/// The number of chunks for an empty store: one for the WAL, one for the first checkpoint, and the last
/// chunk.
const CHUNKS_MIN: u64 = 3;

/// The reserve file of one disk, and that disk's space level.
pub struct DiskReserve {
    disk: Arc<dyn Disk>,
    chunk_bytes: u64,
    state: Mutex<ReserveState>,
    space: AtomicU8,
}

/// The reserve file and its sizes.
#[derive(Default)]
struct ReserveState {
    file: Option<Arc<dyn File>>,
    /// The size of the reserve when nothing has been released, or 0 if there is no reserve.
    full_bytes: u64,
    /// The space that the file currently holds.
    held_bytes: u64,
    /// The size to which the reserve may grow.
    full_bytes_max: u64,
}

impl DiskReserve {
    /// Opens the reserve, or creates one sized for `data_bytes`. It holds at most `bytes`, and less if the
    /// disk would otherwise not keep as much free. It is released in chunks of `chunk_bytes`. A `bytes` of 0
    /// disables the reserve.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, bytes: u64, chunk_bytes: u64, data_bytes: u64) -> Arc<Self> {
        let needed_bytes = required_bytes(data_bytes, chunk_bytes.max(1));
        let state =
            if bytes == 0 { ReserveState::default() } else { load_state(disk.as_ref(), bytes, needed_bytes) };
        let this = Self {
            disk,
            chunk_bytes: chunk_bytes.max(1),
            state: Mutex::new(state),
            space: AtomicU8::new(DiskSpace::Enough as u8),
        };
        this.reacquire(&mut this.lock());
        this.update_space_level(&this.lock());
        if bytes > 0 && this.lock().full_bytes == 0 {
            tracing::warn!(
                bytes,
                "not enough free disk space for a reserve; if the disk fills up, space may have to be \
                 freed manually"
            );
        }
        Arc::new(this)
    }

    fn lock(&self) -> MutexGuard<'_, ReserveState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the space level as of the last check.
    #[must_use]
    pub fn space(&self) -> DiskSpace {
        DiskSpace::from_byte(self.space.load(Ordering::Acquire)).unwrap_or_default()
    }

    /// Releases one chunk. Returns false if none is left.
    pub fn release_chunk(&self) -> bool {
        self.release_down_to(0)
    }

    /// Releases one chunk, unless it is the last.
    pub fn release_chunk_except_last(&self) -> bool {
        self.release_down_to(self.chunk_bytes)
    }

    fn release_down_to(&self, left_min: u64) -> bool {
        let mut state = self.lock();
        let Some(file) = state.file.clone() else { return false };
        let left_min = left_min.min(state.full_bytes / 2);
        let left = state.held_bytes.saturating_sub(self.chunk_bytes).max(left_min);
        if left >= state.held_bytes {
            return false;
        }
        let released = file.truncate(HEADER_BYTES + left).and_then(|()| file.sync_data());
        if let Err(error) = released {
            tracing::warn!(%error, "cannot release space from the reserve file");
            return false;
        }
        state.held_bytes = left;
        self.update_space_level(&state);
        true
    }

    /// Returns the number of bytes that can be written to the disk without using the last chunk of the
    /// reserve.
    #[must_use]
    pub fn available_bytes(&self) -> u64 {
        let held = self.lock().held_bytes.saturating_sub(self.chunk_bytes);
        self.disk.free_bytes().unwrap_or(0).saturating_add(held)
    }

    /// Reacquires the reserve if the disk has space again, and updates the space level. Call it periodically.
    pub fn refresh(&self) {
        let mut state = self.lock();
        self.reacquire(&mut state);
        self.update_space_level(&state);
    }

    /// Grows the reserve to what a store of `data_bytes` needs, as far as free space allows.
    pub fn grow_for(&self, data_bytes: u64) {
        let mut state = self.lock();
        let target_bytes = required_bytes(data_bytes, self.chunk_bytes).min(state.full_bytes_max);
        let Some(file) = state.file.clone() else { return };
        while state.held_bytes == state.full_bytes && state.full_bytes < target_bytes {
            let grown = target_bytes.min(state.full_bytes + self.chunk_bytes);
            if self.disk.free_bytes().unwrap_or(0) < grown - state.full_bytes {
                return;
            }
            // Allocate before updating the header, because a file shorter than its header records indicates a
            // full disk.
            let allocated = (file.preallocate(HEADER_BYTES + grown).and_then(|()| file.sync_data()))
                .and_then(|()| file.write_at(&header(grown), 0))
                .and_then(|()| file.sync_data());
            if let Err(error) = allocated {
                tracing::debug!(%error, "cannot grow the reserve file yet");
                let _ = file.truncate(HEADER_BYTES + state.held_bytes);
                return;
            }
            (state.full_bytes, state.held_bytes) = (grown, grown);
        }
    }

    fn reacquire(&self, state: &mut ReserveState) {
        let missing = state.full_bytes - state.held_bytes;
        let Some(file) = state.file.as_ref().filter(|_| missing > 0) else { return };
        let free = self.disk.free_bytes().unwrap_or(0);
        if free < missing.saturating_add(state.full_bytes / 4) {
            return;
        }
        let allocated = file.preallocate(HEADER_BYTES + state.full_bytes).and_then(|()| file.sync_data());
        match allocated {
            Ok(()) => state.held_bytes = state.full_bytes,
            // Some file systems keep a partial allocation after running out of space. Free it for other
            // files.
            Err(error) => {
                tracing::debug!(%error, "cannot reacquire the reserve yet");
                let _ = file.truncate(HEADER_BYTES + state.held_bytes);
            }
        }
    }

    fn update_space_level(&self, state: &ReserveState) {
        let space = if state.held_bytes < state.full_bytes / 2 {
            DiskSpace::Critical
        } else if state.held_bytes < state.full_bytes {
            DiskSpace::Full
        } else if state.full_bytes > 0 && self.disk.free_bytes().is_ok_and(|free| free < 2 * state.full_bytes)
        {
            DiskSpace::Low
        } else {
            DiskSpace::Enough
        };
        self.space.store(space as u8, Ordering::Release);
    }
}

/// Retries `attempt` for as long as it fails for lack of space and `free_space` releases some.
pub(crate) fn retry_with_space<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_no_space: impl Fn(&E) -> bool,
    mut free_space: impl FnMut() -> bool,
) -> Result<T, E> {
    loop {
        match attempt() {
            Err(error) if is_no_space(&error) && free_space() => {}
            result => return result,
        }
    }
}

fn required_bytes(data_bytes: u64, chunk_bytes: u64) -> u64 {
    (CHUNKS_MIN + 2 * data_bytes / chunk_bytes) * chunk_bytes
}

/// Opens the existing reserve file, or creates an empty one.
fn load_state(disk: &dyn Disk, configured_bytes: u64, needed_bytes: u64) -> ReserveState {
    let opened = open_file(disk).and_then(|file| {
        let len = file.len()?;
        Ok((read_header(file.as_ref(), len), file, len))
    });
    let (recorded_size, file, len) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            tracing::warn!(%error, "cannot open the reserve file");
            return ReserveState::default();
        }
    };
    let held_bytes = recorded_size.map_or(0, |full_size| len.saturating_sub(HEADER_BYTES).min(full_size));
    let free = disk.free_bytes().unwrap_or(0).saturating_add(held_bytes);
    let fits =
        (0..=HALVINGS_MAX).map(|halvings| configured_bytes >> halvings).find(|bytes| free / 2 >= *bytes);
    let full_bytes_max = fits.unwrap_or(0);
    let fits = full_bytes_max.min(needed_bytes);
    let full_bytes = match recorded_size {
        // Do not shrink the reserve on a full disk, because that would admit writes again.
        Some(full_size) if full_size <= configured_bytes && held_bytes < full_size => full_size,
        Some(full_size) => fits.max(full_size.min(configured_bytes)),
        None => fits,
    };
    if full_bytes == 0 {
        // There is no reserve, so remove the file. An empty one would only get in the way of the next start.
        drop(file);
        let _ = disk.remove(FILE);
        return ReserveState::default();
    }
    let held_bytes = held_bytes.min(full_bytes);
    if recorded_size != Some(full_bytes) {
        let written = file
            .truncate(HEADER_BYTES + held_bytes)
            .and_then(|()| file.write_at(&header(full_bytes), 0))
            .and_then(|()| file.sync_data())
            .and_then(|()| disk.sync_dir(""));
        if let Err(error) = written {
            tracing::warn!(%error, "cannot write the reserve file");
            return ReserveState::default();
        }
    }
    // The file's length does not prove that its space is allocated, because a copy may be sparse.
    let held_bytes = match file.preallocate(HEADER_BYTES + held_bytes) {
        Ok(()) => held_bytes,
        Err(_) => file.truncate(HEADER_BYTES).map_or(held_bytes, |()| 0),
    };
    ReserveState { file: Some(file), full_bytes, held_bytes, full_bytes_max }
}

fn open_file(disk: &dyn Disk) -> io::Result<Arc<dyn File>> {
    disk.open(FILE, OpenMode { create: true, ..OpenMode::default() })
}

/// Returns the full size recorded in the header, or `None` if the header is invalid.
fn read_header(file: &dyn File, len: u64) -> Option<u64> {
    let mut bytes = [0; FIELDS_BYTES];
    if len < HEADER_BYTES || file.read_at(&mut bytes, 0).is_err() {
        return None;
    }
    let full_size = u64::from_le_bytes(bytes[12..20].try_into().expect("the slice has eight bytes"));
    (bytes[..] == header(full_size)[..FIELDS_BYTES] && full_size > 0).then_some(full_size)
}

fn header(full_bytes: u64) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend(VERSION.to_le_bytes());
    out.extend(full_bytes.to_le_bytes());
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out.resize(HEADER_BYTES as usize, 0);
    out
}

#[cfg(test)]
pub(crate) fn no_reserve() -> Arc<DiskReserve> {
    DiskReserve::open(Arc::new(quorate_disk::MemoryDisk::new()), 0, 1, 0)
}

#[cfg(test)]
mod tests {
    use quorate_disk::{FileInfo, MemoryDisk};

    use super::*;

    /// An in-memory disk with a limited capacity.
    #[derive(Clone)]
    struct SmallDisk {
        files: MemoryDisk,
        capacity: Arc<Mutex<u64>>,
    }

    struct SmallFile(Arc<dyn File>, SmallDisk);

    impl SmallDisk {
        fn new(capacity: u64) -> Self {
            Self { files: MemoryDisk::new(), capacity: Arc::new(Mutex::new(capacity)) }
        }

        fn set_capacity(&self, capacity: u64) {
            *self.capacity.lock().expect("the lock is not poisoned") = capacity;
        }

        fn reserve(&self, bytes: u64, chunk: u64) -> Arc<DiskReserve> {
            DiskReserve::open(Arc::new(self.clone()), bytes, chunk, bytes)
        }

        fn len(&self) -> Option<u64> {
            self.list("").expect("the directory can be listed").first().map(|file| file.len)
        }
    }

    impl Disk for SmallDisk {
        fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
            Ok(Arc::new(SmallFile(self.files.open(path, mode)?, self.clone())))
        }
        fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
            self.files.list(dir)
        }
        fn rename(&self, from: &str, to: &str) -> io::Result<()> {
            self.files.rename(from, to)
        }
        fn remove(&self, path: &str) -> io::Result<()> {
            self.files.remove(path)
        }
        fn sync_dir(&self, _: &str) -> io::Result<()> {
            Ok(())
        }
        fn free_bytes(&self) -> io::Result<u64> {
            let used: u64 = self.files.list("")?.iter().map(|file| file.len).sum();
            Ok(self.capacity.lock().expect("the lock is not poisoned").saturating_sub(used))
        }
    }

    impl File for SmallFile {
        fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
            self.0.read_at(buf, offset)
        }
        fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
            self.0.try_read_at(buf, offset)
        }
        fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
            self.0.write_at(data, offset)
        }
        fn sync_data(&self) -> io::Result<()> {
            Ok(())
        }
        fn len(&self) -> io::Result<u64> {
            self.0.len()
        }
        fn preallocate(&self, len: u64) -> io::Result<()> {
            let free = self.1.free_bytes()?;
            let additional = len.saturating_sub(self.0.len()?);
            // Like some file systems, keep a partial allocation on failure.
            self.0.preallocate(self.0.len()? + additional.min(free))?;
            if additional > free { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        }
        fn truncate(&self, len: u64) -> io::Result<()> {
            self.0.truncate(len)
        }
        fn is_direct(&self) -> bool {
            false
        }
    }

    const CHUNK: u64 = 16 << 10;
    const FULL: u64 = 5 * CHUNK;

    #[test]
    fn reserve_is_released_in_chunks_and_reacquired_in_full() {
        let disk = SmallDisk::new(1 << 20);
        let reserve = disk.reserve(FULL, CHUNK);
        assert_eq!((reserve.space(), disk.len()), (DiskSpace::Enough, Some(HEADER_BYTES + FULL)));
        disk.set_capacity(HEADER_BYTES + FULL);
        assert!(reserve.release_chunk_except_last());
        assert_eq!((reserve.space(), disk.len()), (DiskSpace::Full, Some(HEADER_BYTES + 4 * CHUNK)));
        (0..3).for_each(|_| assert!(reserve.release_chunk_except_last()));
        assert!(!reserve.release_chunk_except_last());
        assert!(reserve.release_chunk() && !reserve.release_chunk());
        assert_eq!((reserve.space(), reserve.available_bytes()), (DiskSpace::Critical, FULL));
        reserve.refresh();
        assert_eq!(reserve.space(), DiskSpace::Critical, "no space would remain free beyond the reserve");
        disk.set_capacity(HEADER_BYTES + FULL + FULL / 4);
        reserve.refresh();
        assert_eq!((reserve.space(), disk.len()), (DiskSpace::Low, Some(HEADER_BYTES + FULL)));
        disk.set_capacity(1 << 20);
        reserve.refresh();
        assert_eq!(reserve.space(), DiskSpace::Enough);
    }

    #[test]
    fn reserve_grows_with_data_except_on_full_disk() {
        let disk = SmallDisk::new(1 << 20);
        let open = || DiskReserve::open(Arc::new(disk.clone()), FULL, CHUNK, 0);
        let reserve = open();
        assert_eq!(disk.len(), Some(HEADER_BYTES + 3 * CHUNK));
        reserve.grow_for(CHUNK / 2);
        assert_eq!((open().space(), disk.len()), (DiskSpace::Enough, Some(HEADER_BYTES + 4 * CHUNK)));
        assert!(reserve.release_chunk());
        reserve.grow_for(FULL);
        assert_eq!(disk.len(), Some(HEADER_BYTES + 3 * CHUNK));
        reserve.refresh();
        reserve.grow_for(FULL);
        assert_eq!((reserve.space(), disk.len()), (DiskSpace::Enough, Some(HEADER_BYTES + FULL)));
    }

    #[test]
    fn full_disk_state_survives_restart() {
        let disk = SmallDisk::new(1 << 20);
        let reserve = disk.reserve(FULL, CHUNK);
        disk.set_capacity(HEADER_BYTES + FULL);
        assert!(reserve.release_chunk());
        disk.set_capacity(HEADER_BYTES + 4 * CHUNK);
        drop(reserve);
        let reserve = disk.reserve(FULL, CHUNK);
        assert_eq!((reserve.space(), disk.len()), (DiskSpace::Full, Some(HEADER_BYTES + 4 * CHUNK)));
        assert!(reserve.release_chunk());
        disk.set_capacity(1 << 20);
        assert_eq!(disk.reserve(FULL, CHUNK).space(), DiskSpace::Enough);
    }

    #[test]
    fn small_disk_gets_small_reserve_and_full_disk_none() {
        let disk = SmallDisk::new(HEADER_BYTES + FULL);
        assert_eq!(disk.reserve(FULL, CHUNK).space(), DiskSpace::Low);
        assert_eq!(disk.len(), Some(HEADER_BYTES + FULL / 2));
        disk.set_capacity(1 << 20);
        assert_eq!(disk.reserve(FULL, CHUNK).space(), DiskSpace::Enough);
        assert_eq!(disk.len(), Some(HEADER_BYTES + FULL), "the reserve grows with the disk");

        let full = SmallDisk::new(FULL / 8);
        let reserve = full.reserve(FULL, CHUNK);
        assert_eq!((reserve.space(), full.len()), (DiskSpace::Enough, None));
        assert!(!reserve.release_chunk());
    }

    #[test]
    fn invalid_reserve_file_is_rewritten() {
        let disk = SmallDisk::new(1 << 20);
        let file =
            disk.open(FILE, OpenMode { create: true, ..OpenMode::default() }).expect("the file is created");
        file.write_at(&[7; 9000], 0).expect("the write succeeds");
        assert_eq!(disk.reserve(FULL, CHUNK).space(), DiskSpace::Enough);
        assert_eq!(disk.len(), Some(HEADER_BYTES + FULL));
        let rewritten = disk.open(FILE, OpenMode::default()).expect("the file exists");
        assert_eq!(read_header(rewritten.as_ref(), HEADER_BYTES), Some(FULL));
    }
}
