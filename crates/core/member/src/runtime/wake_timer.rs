//! A timed wait whose deadline other threads can change without waking the waiter, which a condition variable
//! does not allow.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::time::Duration;

/// A `timerfd` for the deadline, paired with an `eventfd` for immediate wake-ups.
pub struct WakeTimer {
    timer: File,
    wake_event: File,
}

impl WakeTimer {
    pub fn new() -> io::Result<Self> {
        let owned = |descriptor| match descriptor {
            ..0 => Err(io::Error::last_os_error()),
            // SAFETY: the descriptor was just opened and has no other owner.
            _ => Ok(unsafe { File::from_raw_fd(descriptor) }),
        };
        let flags = libc::TFD_CLOEXEC | libc::TFD_NONBLOCK;
        // SAFETY: the call takes only integer arguments.
        let timer = owned(unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, flags) })?;
        // SAFETY: the call takes only integer arguments.
        let wake_event = owned(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
        Ok(Self { timer, wake_event })
    }

    /// Sets the deadline to `after` from now, replacing the previous one.
    pub fn set(&self, after: Duration) {
        // A zero duration would disarm the timer.
        let after = after.max(Duration::from_nanos(1));
        let it_value = libc::timespec { tv_sec: after.as_secs() as _, tv_nsec: after.subsec_nanos().into() };
        let spec = libc::itimerspec { it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        // SAFETY: the descriptor is open, `spec` outlives the call, and the pointer for the old value is
        // null.
        let status = unsafe { libc::timerfd_settime(self.timer.as_raw_fd(), 0, &spec, std::ptr::null_mut()) };
        assert_eq!(status, 0, "setting an open timer cannot fail");
    }

    /// Ends the current wait, or the next one if no thread is waiting.
    pub fn wake(&self) {
        // This fails only if the counter overflows, after 2^64 calls.
        let _ = (&self.wake_event).write(&1u64.to_ne_bytes());
    }

    /// Waits until the deadline or a wake-up. A signal may end the wait early.
    pub fn wait(&self) {
        let poll_fd = |file: &File| libc::pollfd { fd: file.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let mut fds = [poll_fd(&self.wake_event), poll_fd(&self.timer)];
        // SAFETY: `fds` has two elements, which is the count passed to the call.
        unsafe { libc::poll(fds.as_mut_ptr(), 2, -1) };
        if fds[0].revents != 0 {
            let _ = (&self.wake_event).read(&mut [0; 8]);
        }
    }
}
