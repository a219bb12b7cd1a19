//! Cooperative yielding for long reads, both to the other tasks on their thread and to the other threads on
//! their CPU. Without it, those threads would wait several milliseconds for the kernel's next scheduler tick.

use std::time::{Duration, Instant};

/// Yields between the slices of one long read.
pub(super) struct Yielder {
    started_at: Instant,
    /// The time yielded to other threads so far.
    yielded: Duration,
}

impl Yielder {
    pub fn new() -> Self {
        Self { started_at: Instant::now(), yielded: Duration::ZERO }
    }

    /// Yields once. At most half of the elapsed time goes to other threads, because busy processes would
    /// otherwise take nearly all of it.
    pub async fn yield_now(&mut self) {
        let now = Instant::now();
        if 2 * self.yielded < now - self.started_at {
            std::thread::yield_now();
            self.yielded += now.elapsed();
        }
        tokio::task::yield_now().await;
    }
}
