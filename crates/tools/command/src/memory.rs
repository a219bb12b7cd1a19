//! Memory that large answers took goes back to the system.
//!
//! The C library keeps what was freed for the next allocation, and what large answers were made of is in so many pieces that most
//! of it stays for good. So buffers of [`MAPPED_FROM_BYTES`] and more are mapped each for itself, and go back when they are
//! freed; the rest is given back, rather while the process has little to do, for that takes the allocator's locks. This is for programs
//! that are ours alone: an embedding one decides on its allocator itself.

use std::time::Duration;

/// The C library raises this bound by itself to the size of what is freed, unless it is set.
const MAPPED_FROM_BYTES: libc::c_int = 1 << 20;
/// Free memory at the end of a heap that stays there: each page that goes back and is taken again costs a fault.
const KEPT_BYTES: libc::c_int = 8 << 20;
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// It has little to do while it takes less of one core than this.
const BUSY_PERCENT: u32 = 20;
/// Grown by less than this since memory was last given back, the process keeps what it has,
const GROWN_BYTES_MIN: u64 = 32 << 20;
/// or by less than this while it is busy: each thread may have to wait some milliseconds for memory then.
const GROWN_BYTES_BUSY: u64 = 256 << 20;

/// Sees to it for as long as the process runs.
pub fn give_back() {
    // SAFETY: they set numbers of the allocator, which takes its own lock for that.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_FROM_BYTES);
        libc::mallopt(libc::M_TOP_PAD, KEPT_BYTES);
    }
    let started = std::thread::Builder::new().name("quorate-sim-allocator".to_owned()).spawn(|| {
        let mut keeper = Keeper::default();
        loop {
            let before = cpu_time();
            std::thread::sleep(LOOK_EVERY);
            let Some((resident, busy)) = resident_bytes().zip(cpu_time().checked_sub(before)) else {
                continue;
            };
            if keeper.is_due(resident, busy) {
                // SAFETY: it gives back pages that hold nothing, under the allocator's own locks.
                unsafe { libc::malloc_trim(0) };
                keeper.kept = resident_bytes().unwrap_or(resident);
                tracing::debug!(before = resident, after = keeper.kept, "free memory was given back");
            }
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "memory that is free stays with the process: no thread gives it back");
    }
}

/// Decides when.
#[derive(Default)]
struct Keeper {
    /// What was resident when memory was last given back.
    kept: u64,
}

impl Keeper {
    /// With so much resident, after `busy` on processors since the last look.
    fn is_due(&mut self, resident: u64, busy: Duration) -> bool {
        self.kept = self.kept.min(resident);
        let rests = busy * 100 < LOOK_EVERY * BUSY_PERCENT;
        resident - self.kept >= if rests { GROWN_BYTES_MIN } else { GROWN_BYTES_BUSY }
    }
}

/// What all threads of the process took of processors so far.
fn cpu_time() -> Duration {
    // SAFETY: numbers alone are in it, for which zeros are good, and the call writes nothing but them.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut usage);
        usage
    };
    let spent = |time: libc::timeval| {
        Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_micros(time.tv_usec.unsigned_abs())
    };
    spent(usage.ru_utime) + spent(usage.ru_stime)
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?.strip_suffix("kB")?;
    Some(kibibytes.trim().parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn memory_is_given_back_once_it_grew_and_sooner_while_the_process_rests() {
        let (rest, work) = (Duration::from_millis(100), Duration::from_secs(3));
        let mut keeper = Keeper { kept: 50 * MIB };
        assert!(!keeper.is_due(60 * MIB, rest), "hardly more than before");
        assert!(!keeper.is_due(200 * MIB, work), "busy");
        assert!(keeper.is_due(200 * MIB, rest));
        assert!(keeper.is_due(900 * MIB, work), "busy, but it is much");
        keeper.kept = 800 * MIB;
        assert!(!keeper.is_due(800 * MIB, rest), "all of that is in use");
        assert!(!keeper.is_due(40 * MIB, rest));
        assert!(keeper.is_due(90 * MIB, rest), "it had become less by itself");
    }
}
