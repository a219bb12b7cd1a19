//! A wrapper around the store's disk that measures the duration of each sync, which is the main indicator of
//! a slow disk.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_disk::{Disk, File, FileInfo, OpenMode};

use crate::metrics::Metrics;

/// A disk that measures how long each sync takes.
pub struct TimedDisk {
    disk: Arc<dyn Disk>,
    /// The log's directory. Files in it are not measured, because the log has its own metric.
    wal_dir: String,
    metrics: Arc<Metrics>,
}

impl TimedDisk {
    pub fn new(disk: Arc<dyn Disk>, wal_dir: String, metrics: Arc<Metrics>) -> Self {
        Self { disk, wal_dir, metrics }
    }
}

struct TimedFile {
    file: Arc<dyn File>,
    /// Whether each write is durable when it returns.
    syncs_on_write: bool,
    metrics: Arc<Metrics>,
}

fn timed(metrics: &Metrics, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let started = Instant::now();
    let result = work();
    metrics.record_store_sync(started.elapsed());
    result
}

impl Disk for TimedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(path, mode)?;
        if path.starts_with(&self.wal_dir) {
            return Ok(file);
        }
        Ok(Arc::new(TimedFile { file, syncs_on_write: mode.sync, metrics: self.metrics.clone() }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        timed(&self.metrics, || self.disk.sync_dir(dir))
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
        if self.syncs_on_write {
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
