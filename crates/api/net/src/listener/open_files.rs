//! Derives the connection limit from the process's limit on open files.
//!
//! Invariant: client connections alone never exhaust the file descriptors. A share is reserved for the log,
//! the store, peer connections and everything else in the process.

use rustix::io::Errno;

/// The number of file descriptors reserved for other uses, if the limit allows it.
const RESERVED_FDS: usize = 512;

/// Returns the number of client connections that the limit on open files allows.
pub(super) fn connections_max() -> usize {
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return connection_capacity(usize::try_from(limit).unwrap_or(usize::MAX));
    }
    usize::MAX
}

fn connection_capacity(open_files_max: usize) -> usize {
    open_files_max - RESERVED_FDS.min(open_files_max / 2)
}

/// Returns whether an error means that no file descriptor was available.
pub(super) fn is_fd_exhaustion(error: &std::io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_under_any_limit() {
        assert_eq!(connection_capacity(1 << 20), (1 << 20) - RESERVED_FDS);
        assert_eq!(connection_capacity(1024), 512);
        assert_eq!(connection_capacity(64), 32);
        assert_eq!(connection_capacity(0), 0);
    }
}
