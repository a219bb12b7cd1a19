//! Tracks whether operations finish, without reading a clock on the threads that perform them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::runtime::nanos;

/// The unfinished operations of one kind, which any number of threads may perform at once.
///
/// Operations are counted in two generations. New ones join the current generation, and the watchdog starts
/// the next only when the previous one is empty. An operation that hangs is therefore noticed even while
/// others complete around it.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    unfinished: [AtomicUsize; 2],
    /// The index of the current generation. Only the watchdog changes it.
    current: AtomicUsize,
    /// How long the watchdog has waited for the previous generation.
    waited_nanos: AtomicU64,
}

/// Counts an operation as unfinished until it is dropped.
pub(crate) struct Operation<'a>(&'a AtomicUsize);

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Activity {
    #[must_use]
    pub fn begin(&self) -> Operation<'_> {
        let generation = &self.unfinished[self.current.load(Relaxed)];
        generation.fetch_add(1, Relaxed);
        Operation(generation)
    }

    /// Runs `work` as one operation.
    pub fn track<T>(&self, work: impl FnOnce() -> T) -> T {
        let _operation = self.begin();
        work()
    }

    /// Returns how long the watchdog has waited for the oldest unfinished operation. `elapsed` is the time
    /// since the last call.
    pub(super) fn sample(&self, elapsed: Duration) -> Duration {
        let previous = 1 - self.current.load(Relaxed);
        let waited_nanos = if self.unfinished[previous].load(Relaxed) == 0 {
            self.current.store(previous, Relaxed);
            0
        } else {
            self.waited_nanos.load(Relaxed) + nanos(elapsed)
        };
        self.waited_nanos.store(waited_nanos, Relaxed);
        Duration::from_nanos(waited_nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn hung_operation_is_noticed_while_others_complete() {
        let activity = Activity::default();
        let hung = activity.begin();
        for seconds in 0..5 {
            activity.track(|| ());
            assert_eq!(activity.sample(SECOND), seconds * SECOND);
        }
        drop(hung);
        assert_eq!(activity.sample(SECOND), Duration::ZERO);
    }

    #[test]
    fn activity_that_is_never_idle_is_not_overdue() {
        let activity = Activity::default();
        let mut operation = activity.begin();
        for _ in 0..5 {
            assert_eq!(activity.sample(SECOND), Duration::ZERO);
            drop(std::mem::replace(&mut operation, activity.begin()));
        }
    }
}
