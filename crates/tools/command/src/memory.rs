//! Returns the memory used by large responses to the operating system.
//!
//! The C allocator retains freed memory for later allocations, and large responses fragment the heap so much
//! that most of it is never released. Buffers of at least `MMAP_THRESHOLD_BYTES` are therefore mapped
//! individually and unmapped when freed. The rest is trimmed periodically, preferably while the process is
//! idle, because trimming takes the allocator's locks. Only our own binary does this; an embedding program
//! configures its allocator itself.

use std::time::Duration;

/// The mmap threshold. Unless it is set explicitly, the C library raises it to the size of freed blocks.
const MMAP_THRESHOLD_BYTES: libc::c_int = 1 << 20;
/// The free memory retained at the top of a heap, because each page that is released and reused costs a page
/// fault.
const TOP_PAD_BYTES: libc::c_int = 8 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The process counts as idle while it uses less than this percentage of one core.
const BUSY_PERCENT: u32 = 20;
/// The growth since the last trim that triggers a trim while the process is idle.
const IDLE_GROWTH_BYTES: u64 = 32 << 20;
/// The growth that triggers a trim while the process is busy. A trim may block each thread's allocations for
/// a few milliseconds.
const BUSY_GROWTH_BYTES: u64 = 256 << 20;

/// Configures the allocator and starts a thread that trims the heap for the lifetime of the process.
pub fn start_trimming() {
    // SAFETY: these calls only set allocator parameters, and the allocator takes its own lock to do so.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TOP_PAD, TOP_PAD_BYTES);
    }
    let started = std::thread::Builder::new().name("quorate-memory".to_owned()).spawn(|| {
        let mut policy = TrimPolicy::default();
        loop {
            let before = cpu_time();
            std::thread::sleep(CHECK_INTERVAL);
            let Some((resident, cpu_used)) = resident_bytes().zip(cpu_time().checked_sub(before)) else {
                continue;
            };
            if policy.is_due(resident, cpu_used) {
                // SAFETY: the call only releases unused pages, under the allocator's own locks.
                unsafe { libc::malloc_trim(0) };
                policy.baseline_bytes = resident_bytes().unwrap_or(resident);
                tracing::debug!(
                    before = resident,
                    after = policy.baseline_bytes,
                    "released free memory to the operating system"
                );
            }
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "cannot start the memory trimming thread; free memory will not be released to the operating \
             system");
    }
}

/// Decides when to trim the heap.
#[derive(Default)]
struct TrimPolicy {
    /// The lowest resident set size since the last trim.
    baseline_bytes: u64,
}

impl TrimPolicy {
    /// Returns whether to trim, given the resident set size in bytes and the CPU time used since the last
    /// check.
    fn is_due(&mut self, resident: u64, cpu_used: Duration) -> bool {
        self.baseline_bytes = self.baseline_bytes.min(resident);
        let is_idle = cpu_used * 100 < CHECK_INTERVAL * BUSY_PERCENT;
        resident - self.baseline_bytes >= if is_idle { IDLE_GROWTH_BYTES } else { BUSY_GROWTH_BYTES }
    }
}

/// Returns the total CPU time used by all threads of the process.
fn cpu_time() -> Duration {
    // SAFETY: `rusage` contains only integers, for which zero is valid, and the call writes only to that
    // struct.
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
    fn heap_is_trimmed_after_growth_and_sooner_when_idle() {
        let (idle, work) = (Duration::from_millis(100), Duration::from_secs(3));
        let mut policy = TrimPolicy { baseline_bytes: 50 * MIB };
        assert!(!policy.is_due(60 * MIB, idle), "too little growth");
        assert!(!policy.is_due(200 * MIB, work), "busy");
        assert!(policy.is_due(200 * MIB, idle));
        assert!(policy.is_due(900 * MIB, work), "large growth triggers a trim even when busy");
        policy.baseline_bytes = 800 * MIB;
        assert!(!policy.is_due(800 * MIB, idle), "all resident memory is in use");
        assert!(!policy.is_due(40 * MIB, idle));
        assert!(policy.is_due(90 * MIB, idle), "the baseline follows a shrinking resident set");
    }
}
