//! One process at a time may use a data folder.

use std::fs::{File, TryLockError};
use std::path::Path;

use super::start::StartError;

/// What the lock of a data folder is called. It says nothing of data.
pub const LOCK_FILE: &str = "lock";

/// Keeps a second process out of a data folder, for as long as the file is open.
pub fn lock_folder(folder: &Path) -> Result<File, StartError> {
    let path = folder.join(LOCK_FILE);
    let failed = |source| StartError::Io { what: path.display().to_string(), source };
    let file = File::options().create(true).truncate(false).write(true).open(&path).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse),
        Err(TryLockError::Error(source)) => Err(failed(source)),
    }
}
