//! A wrapper around a disk that reports every blocking call to the watchdog, and measures the duration of the
//! store's syncs, which is the main indicator of a slow disk.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use quorate_disk::{Disk, File, FileInfo, OpenMode};

use crate::metrics::Metrics;
use crate::watchdog::{Activities, Activity};

/// A disk whose calls are watched and measured.
pub struct TimedDisk {
    disk: Arc<dyn Disk>,
    wal_dir: String,
    metrics: Arc<Metrics>,
    activities: Arc<Activities>,
}

impl TimedDisk {
    pub fn new(
        disk: Arc<dyn Disk>,
        wal_dir: String,
        metrics: Arc<Metrics>,
        activities: Arc<Activities>,
    ) -> Self {
        Self { disk, wal_dir, metrics, activities }
    }

    fn writes_to(&self, path: &str) -> &Activity {
        if path.starts_with(&self.wal_dir) { &self.activities.wal } else { &self.activities.store_write }
    }

    fn reads_of(&self, path: &str) -> &Activity {
        if path.starts_with(&self.wal_dir) { &self.activities.wal } else { &self.activities.store_read }
    }
}

struct TimedFile {
    file: Arc<dyn File>,
    /// Whether the file belongs to the WAL. Its syncs are not measured here, because it has its own metric.
    is_wal: bool,
    /// Whether each write is durable when it returns.
    syncs_on_write: bool,
    metrics: Arc<Metrics>,
    activities: Arc<Activities>,
}

impl TimedFile {
    fn writes(&self) -> &Activity {
        if self.is_wal { &self.activities.wal } else { &self.activities.store_write }
    }

    fn reads(&self) -> &Activity {
        if self.is_wal { &self.activities.wal } else { &self.activities.store_read }
    }

    fn sync(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.writes().track(|| if self.is_wal { work() } else { timed(&self.metrics, work) })
    }
}

fn timed(metrics: &Metrics, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let started = Instant::now();
    let result = work();
    metrics.record_store_sync(started.elapsed());
    result
}

impl Disk for TimedDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let activity = if mode.read_only { self.reads_of(path) } else { self.writes_to(path) };
        Ok(Arc::new(TimedFile {
            file: activity.track(|| self.disk.open(path, mode))?,
            is_wal: path.starts_with(&self.wal_dir),
            syncs_on_write: mode.sync,
            metrics: self.metrics.clone(),
            activities: self.activities.clone(),
        }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        self.reads_of(dir).track(|| self.disk.list(dir))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.writes_to(to).track(|| self.disk.rename(from, to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.writes_to(path).track(|| self.disk.remove(path))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.writes_to(dir).track(|| timed(&self.metrics, || self.disk.sync_dir(dir)))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.activities.store_read.track(|| self.disk.free_bytes())
    }
}

impl File for TimedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reads().track(|| self.file.read_at(buf, offset))
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.try_read_at(buf, offset)
    }

    fn prefetch(&self, offset: u32, len: u32) {
        self.file.prefetch(offset, len);
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let write = || self.file.write_at(data, offset);
        if self.syncs_on_write { self.sync(write) } else { self.writes().track(write) }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(|| self.file.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.reads().track(|| self.file.len())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.writes().track(|| self.file.preallocate(len))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.writes().track(|| self.file.truncate(len))
    }

    fn is_direct(&self) -> bool {
        self.file.is_direct()
    }
}
