//! Long reads let others go first: the tasks of their thread, and the threads of their processor. The kernel would let those wait
//! until its next tick, some milliseconds.

use std::time::{Duration, Instant};

/// Between the slices of one read.
pub(super) struct Pauses {
    begun: Instant,
    /// What other threads took of it.
    given: Duration,
}

impl Pauses {
    pub fn begin() -> Self {
        Self { begun: Instant::now(), given: Duration::ZERO }
    }

    /// Half of the time at most is given to other threads: busy programs would take nearly all.
    pub async fn take(&mut self) {
        let now = Instant::now();
        if 2 * self.given < now - self.begun {
            std::thread::yield_now();
            self.given += now.elapsed();
        }
        tokio::task::yield_now().await;
    }
}
