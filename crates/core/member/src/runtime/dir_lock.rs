//! The lock that lets only one process use a data directory at a time.

use std::fs::{File, TryLockError};
use std::path::Path;

use super::start::StartError;

/// The name of the lock file in a data directory. Its presence does not imply that there is data.
pub const LOCK_FILE: &str = "lock";

/// Locks a data directory against other processes for as long as the returned file is open.
///
/// # Errors
/// [`StartError::InUse`] if another process has the lock, or [`StartError::Io`].
pub fn lock_dir(dir: &Path) -> Result<File, StartError> {
    let path = dir.join(LOCK_FILE);
    let io_error = |source| StartError::Io { context: path.display().to_string(), source };
    let file = File::options().create(true).truncate(false).write(true).open(&path).map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse),
        Err(TryLockError::Error(source)) => Err(io_error(source)),
    }
}
