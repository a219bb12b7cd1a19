//! Measures how long the threads of this process were able to run, so that a frozen process or a saturated
//! machine is not mistaken for a stall.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

/// An interval counts for at least its length divided by this. Otherwise one starved background thread could
/// hide a stall for ever.
const SLOWDOWN_MAX: u32 = 10;

/// What the kernel's scheduler reports about one thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ThreadSchedule {
    is_runnable: bool,
    cpu_nanos: u64,
    /// The time spent waiting for a CPU. A wait is added only when it ends.
    queued_nanos: u64,
}

impl ThreadSchedule {
    fn read(task_dir: &Path) -> Option<Self> {
        let read = |name| std::fs::read_to_string(task_dir.join(name)).ok();
        let (stat, schedstat) = (read("stat")?, read("schedstat")?);
        let mut numbers = schedstat.split_whitespace().map(|number| number.parse().ok());
        Some(Self {
            // The state follows the thread's name, which is in parentheses and may contain anything.
            is_runnable: stat.rsplit_once(") ")?.1.starts_with('R'),
            cpu_nanos: numbers.next()??,
            queued_nanos: numbers.next()??,
        })
    }

    /// Returns how long the thread has waited for a CPU during the `interval` since `before`.
    fn starved_since(self, before: Self, interval: Duration) -> Duration {
        if self.is_runnable && self == before {
            return interval;
        }
        Duration::from_nanos(self.queued_nanos.saturating_sub(before.queued_nanos))
    }
}

/// The scheduler's counters for all threads of this process. It is empty if the kernel has none.
#[derive(Debug, Default)]
pub(super) struct ProcessSchedule(BTreeMap<OsString, ThreadSchedule>);

impl ProcessSchedule {
    pub fn read() -> Self {
        let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        Self(tasks.filter_map(|task| Some((task.file_name(), ThreadSchedule::read(&task.path())?))).collect())
    }

    /// Returns the part of the `interval` since `before` in which even the most starved thread did not wait
    /// for a CPU. All threads count, because any of them may hold a lock that a watched thread needs.
    pub fn run_time_since(&self, before: &Self, interval: Duration) -> Duration {
        let starved =
            self.0.iter().filter_map(|(id, now)| Some(now.starved_since(*before.0.get(id)?, interval)));
        interval.saturating_sub(starved.max().unwrap_or_default()).max(interval / SLOWDOWN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spent_waiting_for_a_cpu_does_not_count() {
        let process = |is_runnable, cpu_ms: u64, queued_ms: u64| {
            let sleeper = ThreadSchedule { is_runnable: false, cpu_nanos: 1, queued_nanos: 1 };
            let worker = ThreadSchedule {
                is_runnable,
                cpu_nanos: cpu_ms * 1_000_000,
                queued_nanos: queued_ms * 1_000_000,
            };
            ProcessSchedule([("1".into(), sleeper), ("2".into(), worker)].into())
        };
        let run_time_ms =
            |before, now: ProcessSchedule| now.run_time_since(&before, Duration::from_secs(1)).as_millis();
        assert_eq!(run_time_ms(process(false, 5, 5), process(false, 5, 5)), 1000, "deadlocked");
        assert_eq!(run_time_ms(process(true, 5, 5), process(true, 1005, 5)), 1000, "in an endless loop");
        assert_eq!(run_time_ms(process(true, 5, 5), process(true, 305, 705)), 300, "sharing a CPU");
        assert_eq!(run_time_ms(process(true, 5, 5), process(true, 5, 5)), 100, "never scheduled");
        assert_eq!(run_time_ms(ProcessSchedule::default(), process(true, 5, 5)), 1000, "unknown");
    }
}
