//! The store's disk, with a clock beside it: how long each sync takes is what a slow disk shows by.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_disk::{Disk, File, FileInfo, OpenMode};

use crate::metrics::Metrics;

/// A disk that measures how long each sync takes.
pub struct TimedDisk {
    disk: Arc<dyn Disk>,
    /// The log may be on it, too, and has a metric of its own.
    wal_folder: String,
    metrics: Arc<Metrics>,
}

impl TimedDisk {
    pub fn new(disk: Arc<dyn Disk>, wal_folder: String, metrics: Arc<Metrics>) -> Self {
        Self { disk, wal_folder, metrics }
    }
}

struct TimedFile {
    file: Arc<dyn File>,
    /// A write is durable when it returns.
    syncs: bool,
    metrics: Arc<Metrics>,
}

fn timed(metrics: &Metrics, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let since = Instant::now();
    let outcome = work();
    metrics.store_synced(since.elapsed());
    outcome
}

impl Disk for TimedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(path, mode)?;
        if path.starts_with(&self.wal_folder) {
            return Ok(file);
        }
        Ok(Arc::new(TimedFile { file, syncs: mode.sync, metrics: self.metrics.clone() }))
    }

    fn list(&self, folder: &str) -> io::Result<Vec<FileInfo>> {
        self.disk.list(folder)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, folder: &str) -> io::Result<()> {
        timed(&self.metrics, || self.disk.sync_dir(folder))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
}

impl File for TimedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buf, offset)
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.try_read_at(buf, offset)
    }

    fn prefetch(&self, offset: u32, len: u32) {
        self.file.prefetch(offset, len);
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        if self.syncs {
            return timed(&self.metrics, || self.file.write_at(data, offset));
        }
        self.file.write_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        timed(&self.metrics, || self.file.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn is_direct(&self) -> bool {
        self.file.is_direct()
    }
}
