//! Detects a running etcd by the locks on its WAL files. A data directory is read only while etcd is stopped.

use std::fs::{File, TryLockError};
use std::path::Path;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::wal::files;
use crate::error::Error;

/// Fails if an etcd process is using this WAL.
pub(crate) fn ensure_not_in_use(wal: &Path) -> Result<(), Error> {
    for (_, _, path) in files(wal)? {
        let in_use = || Error::InUse { file: path.clone() };
        let file = File::open(&path).map_err(Error::io("opening", &path))?;
        match file.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use()),
            // If the file system does not support locks, none can be held.
            Err(TryLockError::Error(_)) => {}
        }
        // etcd 3.x uses fcntl locks instead of flock. Closing the file releases both kinds.
        if let Err(Errno::ACCESS | Errno::AGAIN) = fcntl_lock(&file, FlockOperation::NonBlockingLockShared) {
            return Err(in_use());
        }
    }
    Ok(())
}
