//! Watches the threads that run an async runtime, by giving each a task and waiting for it to run.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::runtime::Handle;

use super::Stall;
use crate::locks::locked;
use crate::runtime::nanos;

/// The network threads that a member's watchdog watches. Clones refer to the same set.
#[derive(Clone, Debug, Default)]
pub struct EventLoops(Arc<Mutex<Vec<Weak<WatchedEventLoop>>>>);

impl EventLoops {
    /// Watches the thread that drives the single-threaded `runtime`, for as long as the result exists.
    #[must_use]
    pub fn watch(&self, runtime: &Handle) -> Arc<WatchedEventLoop> {
        let event_loop = Arc::new(WatchedEventLoop {
            runtime: runtime.clone(),
            is_probe_pending: Arc::default(),
            waited_nanos: AtomicU64::new(0),
            stall: Mutex::new(None),
        });
        let mut all = locked(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&event_loop));
        event_loop
    }

    pub(super) fn all(&self) -> Vec<Arc<WatchedEventLoop>> {
        locked(&self.0).iter().filter_map(Weak::upgrade).collect()
    }
}

/// A network thread that the watchdog watches.
#[derive(Debug)]
pub struct WatchedEventLoop {
    runtime: Handle,
    is_probe_pending: Arc<AtomicBool>,
    /// How long the watchdog has waited for the pending probe.
    waited_nanos: AtomicU64,
    stall: Mutex<Option<Stall>>,
}

/// Ends a probe when its task has run, or when a runtime that has shut down discards the task.
struct Probe(Arc<AtomicBool>);

impl Drop for Probe {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl WatchedEventLoop {
    /// Returns the member's stall if this thread is part of it.
    #[must_use]
    pub fn stall(&self) -> Option<Stall> {
        locked(&self.stall).clone()
    }

    pub(super) fn set_stall(&self, stall: Option<Stall>) {
        *locked(&self.stall) = stall;
    }

    /// Returns how long the thread has not run its tasks. `elapsed` is the time since the last call.
    pub(super) fn sample(&self, elapsed: Duration) -> Duration {
        if self.is_probe_pending.load(Relaxed) {
            self.waited_nanos.fetch_add(nanos(elapsed), Relaxed);
            return Duration::from_nanos(self.waited_nanos.load(Relaxed));
        }
        self.waited_nanos.store(0, Relaxed);
        // The count is odd while the thread waits for events. An idle thread need not be woken.
        if self.runtime.metrics().worker_park_unpark_count(0).is_multiple_of(2) {
            self.is_probe_pending.store(true, Relaxed);
            let probe = Probe(self.is_probe_pending.clone());
            self.runtime.spawn(async move { drop(probe) });
        }
        Duration::ZERO
    }
}
