//! A wait whose end other threads can move without waking the one that waits, which a condition variable's can't be.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::time::Duration;

pub struct Alarm {
    timer: File,
    bell: File,
}

impl Alarm {
    pub fn new() -> io::Result<Self> {
        let owned = |descriptor| match descriptor {
            ..0 => Err(io::Error::last_os_error()),
            // SAFETY: it was opened just now, and nobody else has it.
            _ => Ok(unsafe { File::from_raw_fd(descriptor) }),
        };
        let flags = libc::TFD_CLOEXEC | libc::TFD_NONBLOCK;
        // SAFETY: it takes numbers alone.
        let timer = owned(unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, flags) })?;
        // SAFETY: as above.
        let bell = owned(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
        Ok(Self { timer, bell })
    }

    /// Waits end from `after` on, whatever was set before.
    pub fn set(&self, after: Duration) {
        // Zero would turn it off.
        let after = after.max(Duration::from_nanos(1));
        let it_value = libc::timespec { tv_sec: after.as_secs() as _, tv_nsec: after.subsec_nanos().into() };
        let once = libc::itimerspec { it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        // SAFETY: the descriptor is open, `once` outlives the call, and no old value is asked for.
        let failed = unsafe { libc::timerfd_settime(self.timer.as_raw_fd(), 0, &once, std::ptr::null_mut()) };
        assert_eq!(failed, 0, "an open timer takes any time");
    }

    /// Ends the present wait, or the next.
    pub fn ring(&self) {
        // It fails only where it has been rung 2^64 times.
        let _ = (&self.bell).write(&1u64.to_ne_bytes());
    }

    /// May end early, as a signal comes.
    pub fn wait(&self) {
        let watched = |file: &File| libc::pollfd { fd: file.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let mut both = [watched(&self.bell), watched(&self.timer)];
        // SAFETY: `both` has the two elements that the call is told of.
        unsafe { libc::poll(both.as_mut_ptr(), 2, -1) };
        if both[0].revents != 0 {
            let _ = (&self.bell).read(&mut [0; 8]);
        }
    }
}
