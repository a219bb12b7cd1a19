//! Prevents the process's memory from being swapped to disk.

use std::io;

/// Locks all memory that this process touches, currently or in the future, so that it is never swapped out.
/// Allocations fail once the process exceeds `RLIMIT_MEMLOCK`, so that limit should be set to unlimited.
pub fn lock_memory() -> io::Result<()> {
    // Pages are locked when first touched, so memory that is only reserved, such as stacks, costs nothing.
    // SAFETY: `mlockall` takes no pointers and does not change the contents of memory.
    match unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
