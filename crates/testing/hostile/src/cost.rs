//! Measures what a command costs.

use std::time::Duration;

use quorate_store::Work;

/// The cost of one command. A *step* is one call into a model, during which the tables are locked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The CPU time for decoding, all steps and publishing. The next command in the log waits this long.
    pub cpu: Duration,
    /// The work of all steps.
    pub work: Work,
    /// The most rows that one step read and wrote.
    pub step_rows_max: u64,
    /// The most by which one step grew the heap, at any moment. 0 without the tracking allocator.
    pub step_heap_bytes_max: u64,
    /// The heap memory that only the result holds. 0 without the tracking allocator.
    pub result_bytes: u64,
    /// Whether the command exceeded its work budget when it could no longer be rejected.
    pub has_overrun: bool,
}

/// Returns the CPU time of the calling thread, which does not depend on other load on the machine.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    cpu_time(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Returns the CPU time of all threads of this process.
#[must_use]
pub fn process_cpu_time() -> Duration {
    cpu_time(libc::CLOCK_PROCESS_CPUTIME_ID)
}

fn cpu_time(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid `timespec`, and the call writes nothing else.
    let status = unsafe { libc::clock_gettime(clock, &raw mut time) };
    assert_eq!(status, 0, "the CPU clock can be read");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
