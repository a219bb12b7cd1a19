//! What must not go to disk behind everybody's back: the process's memory.

use std::io;

/// Keeps what this process touches in memory, now and later, from being swapped out. Beyond the process's limit on locked
/// memory (`RLIMIT_MEMLOCK`) the system gives it none any more: see to it that there is no limit.
pub fn lock_memory() -> io::Result<()> {
    // Pages are locked as they are touched: what is only reserved, such as stacks, takes nothing.
    // SAFETY: it takes no pointers, and changes nothing about what memory holds.
    match unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
