//! Read-only access to the data directory of a stopped member.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_disk::{Disk, OverlayDisk, RealDisk};
use quorate_ids::{LogIndex, UnsupportedFormat};
use quorate_replica::opening::{
    OpenConfig, OpenError, ReplayError, StoredLog, read_log, replay_to_checkpoint,
};
use quorate_store::CheckpointExport;
use quorate_wal::Wal;

use super::data_format::{check_data_format, store_generations};
use super::dir_lock::LOCK_FILE;
use super::start::open_config;
use crate::config::Config;

/// The reason why a directory cannot be read as a stopped member's.
#[derive(Debug, thiserror::Error)]
pub enum StoppedMemberError {
    #[error("cannot read {}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is in use by a running member; stop that member first", .dir.display())]
    Running { dir: PathBuf },
    #[error("{} is not the data directory of a Quorate member", .dir.display())]
    NoData { dir: PathBuf },
    #[error("{} is not a member's data directory, but {} is", .dir.display(), .inner.display())]
    DataInSubdirectory { dir: PathBuf, inner: PathBuf },
    #[error(
        "{} contains no WAL; if the member has a separate WAL directory, name it with --wal-dir",
        .dir.display()
    )]
    NoWal { dir: PathBuf },
    #[error(transparent)]
    UnsupportedFormat(#[from] UnsupportedFormat),
}

/// The data directory of a stopped member. No member can start in it while this exists.
///
/// Invariant: no file is created or opened for writing. What recovery and replay write stays in memory.
pub struct StoppedMember {
    data: Arc<dyn Disk>,
    wal: Arc<dyn Disk>,
    config: OpenConfig,
    _lock: Option<File>,
}

impl StoppedMember {
    /// Opens `data_dir`. `wal_dir` is the directory of the WAL, if it has its own.
    pub fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Self, StoppedMemberError> {
        let data = existing_disk(data_dir)?;
        let lock = lock_shared(data_dir)?;
        check_has_store(data_dir)?;
        check_data_format(data_dir, wal_dir)?;
        let wal_dir = wal_dir.unwrap_or(data_dir);
        let (wal, config) = (existing_disk(wal_dir)?, open_config(&Config::new("offline")));
        if !Wal::exists(wal.as_ref(), &config.wal).map_err(io_error(wal_dir))? {
            return Err(StoppedMemberError::NoWal { dir: wal_dir.to_owned() });
        }
        Ok(Self { data, wal, config, _lock: lock })
    }

    /// Returns the log as the member would recover it at its next start.
    pub fn log(&self) -> Result<StoredLog, OpenError> {
        read_log(&overlay(&self.wal), self.data.as_ref(), &self.config.wal)
    }

    /// Returns a checkpoint of the tables after all entries of the log up to and including `last`, whether
    /// or not the member knew them to be committed. Read it before dropping `self`.
    pub fn replay(&self, last: LogIndex) -> Result<CheckpointExport, ReplayError> {
        replay_to_checkpoint(&overlay(&self.wal), &overlay(&self.data), self.config.clone(), last)
    }
}

fn overlay(base: &Arc<dyn Disk>) -> Arc<dyn Disk> {
    Arc::new(OverlayDisk::new(base.clone()))
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> StoppedMemberError {
    move |source| StoppedMemberError::Io { path: path.to_owned(), source }
}

/// Opens `dir` only if it exists, because [`RealDisk::new`] would create it.
fn existing_disk(dir: &Path) -> Result<Arc<dyn Disk>, StoppedMemberError> {
    Ok(Arc::new(std::fs::read_dir(dir).and_then(|_| RealDisk::new(dir)).map_err(io_error(dir))?))
}

/// Excludes members, but not other readers. A copy of a data directory may have no lock file.
fn lock_shared(dir: &Path) -> Result<Option<File>, StoppedMemberError> {
    let path = dir.join(LOCK_FILE);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(io_error(&path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(StoppedMemberError::Running { dir: dir.to_owned() }),
        Err(TryLockError::Error(source)) => Err(io_error(&path)(source)),
    }
}

/// Checks that `dir` has a store. Some server commands keep it one level below the configured directory.
fn check_has_store(dir: &Path) -> Result<(), StoppedMemberError> {
    let has_store = |dir: &Path| store_generations(dir).next().is_some();
    if has_store(dir) {
        return Ok(());
    }
    let children = std::fs::read_dir(dir).map_err(io_error(dir))?.flatten().map(|entry| entry.path());
    Err(match children.filter(|child| has_store(child)).min() {
        Some(inner) => StoppedMemberError::DataInSubdirectory { dir: dir.to_owned(), inner },
        None => StoppedMemberError::NoData { dir: dir.to_owned() },
    })
}
