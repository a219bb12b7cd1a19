//! Inline execution: the thread that feeds an idle stage runs it, because waking the stage's own thread would
//! cost more than most iterations do.
//!
//! Invariants (see `docs/decisions/0030-run-stages-in-place.md` for the reasons):
//!
//! - Only one thread holds a stage, from taking its inputs until its outputs are routed, so both stay in
//!   order.
//! - No thread holds two stages at once, and only a stage's own thread waits for it.
//! - No urgent input is left in a queue, because a thread checks the queue again after it releases the stage.
//! - A thread other than the stage's own runs at most [`INLINE_ITERATIONS_MAX`] consecutive iterations, and
//!   never waits for the disk in the apply stage.
//! - Only the member's threads run stages, never those of an embedding application.

use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use quorate_replica::pipeline::{INBOX_MAX, LogInput};

use super::inbox::Inbox;
use super::threads::ThreadContext;
use crate::locks::locked;

/// The maximum number of consecutive inline iterations. Any remaining work is left to the stage's own thread.
const INLINE_ITERATIONS_MAX: usize = 4;

/// The slot that holds a stage while no thread runs it. It is empty before the stage's thread starts and
/// after it ends.
pub struct StageSlot<S>(Mutex<Option<S>>);

/// A guard that empties the slot when dropped, however the stage's thread ends.
pub struct StageSlotGuard<'a, S>(&'a StageSlot<S>);

impl<S> Default for StageSlot<S> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<S> StageSlot<S> {
    /// Puts the stage into the slot. Called by the stage's own thread.
    pub fn fill(&self, stage: S) -> StageSlotGuard<'_, S> {
        *locked(&self.0) = Some(stage);
        StageSlotGuard(self)
    }

    /// Runs iterations while `inbox` has urgent inputs, unless another thread holds the stage. `iteration`
    /// consumes the available inputs and returns false if the stage's own thread must take over.
    pub fn run_inline<T>(&self, inbox: &Inbox<T>, mut iteration: impl FnMut(&mut S) -> bool) {
        for _ in 0..INLINE_ITERATIONS_MAX {
            if !inbox.has_urgent() {
                return;
            }
            let Ok(mut slot) = self.0.try_lock() else { return };
            if !slot.as_mut().is_some_and(&mut iteration) {
                drop(slot);
                return inbox.wake();
            }
        }
        inbox.wake_if_urgent();
    }
}

impl<S> StageSlotGuard<'_, S> {
    /// Runs one iteration on the stage's own thread. Returns `None` if an iteration on another thread
    /// panicked.
    pub fn run<R>(&self, run: impl FnOnce(&mut S) -> R) -> Option<R> {
        self.0.0.lock().ok()?.as_mut().map(run)
    }
}

impl<S> Drop for StageSlotGuard<'_, S> {
    fn drop(&mut self) {
        *locked(&self.0.0) = None;
    }
}

/// Whether a thread runs the stages that it feeds.
#[derive(Clone, Copy)]
enum InlineMode {
    Disabled,
    Idle,
    /// The thread has spawned a task that will run this log loop.
    Scheduled(*const LogQueue),
}

thread_local! {
    static INLINE_MODE: Cell<InlineMode> = const { Cell::new(InlineMode::Disabled) };
}

/// Lets the calling thread run idle stages inline for the requests that its tasks make. The thread must drive
/// a single-threaded Tokio runtime for its whole life, and none of its tasks may block.
pub fn enable_inline_stages() {
    INLINE_MODE.set(InlineMode::Idle);
}

/// Returns true if the calling thread is one of a member's threads and runs stages inline.
pub fn runs_stages_inline() -> bool {
    !matches!(INLINE_MODE.get(), InlineMode::Disabled)
}

/// The input queue of the log loop.
pub struct LogQueue {
    pub inbox: Inbox<LogInput>,
    /// Set while the member runs. It is borrowed and never cloned, so that the thread that stops the member
    /// is the one that drops it.
    context: RwLock<Option<Arc<ThreadContext>>>,
}

impl LogQueue {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { inbox: Inbox::with_timer(INBOX_MAX)?, context: RwLock::default() })
    }

    /// Sets the context through which tasks run the stages. With `None`, returns once no task is running a
    /// stage.
    pub(super) fn set_context(&self, context: Option<Arc<ThreadContext>>) {
        *self.context.write().unwrap_or_else(PoisonError::into_inner) = context;
    }

    /// Queues an input, or returns it if the queue is full. A thread with inline execution runs the log loop
    /// after its other ready tasks, so that all their inputs share one iteration.
    #[allow(clippy::result_large_err)]
    pub fn submit(self: &Arc<Self>, input: LogInput) -> Result<(), LogInput> {
        self.inbox.push_without_wake(input)?;
        match INLINE_MODE.get() {
            InlineMode::Disabled => self.inbox.wake_if_urgent(),
            InlineMode::Scheduled(queue) if queue == Arc::as_ptr(self) => {}
            InlineMode::Idle | InlineMode::Scheduled(_) => {
                INLINE_MODE.set(InlineMode::Scheduled(Arc::as_ptr(self)));
                let queue = Arc::clone(self);
                tokio::spawn(async move { queue.run() });
            }
        }
        Ok(())
    }

    fn run(&self) {
        INLINE_MODE.set(InlineMode::Idle);
        match self.context.read().unwrap_or_else(PoisonError::into_inner).as_deref() {
            Some(context) => context.catch_panic("a stage", || {
                context.run_log_loop_inline();
                context.apply_inline();
            }),
            None => self.inbox.wake(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    /// Each feeder waits for its input to be processed before it sends the next, so an input left in the
    /// queue would stay there forever.
    #[test]
    fn no_input_is_left_queued_whichever_thread_runs_the_stage() {
        const FEEDERS: usize = 4;
        const INPUTS: usize = 5_000;
        let (slot, inbox) = (StageSlot::default(), Inbox::<mpsc::Sender<()>>::new(FEEDERS));
        let iteration = |done: &mut usize| {
            let mut inputs = Vec::new();
            inbox.take(&mut inputs, Duration::ZERO);
            *done += inputs.len();
            inputs.iter().for_each(|ack| ack.send(()).expect("the feeder is waiting"));
            *done < FEEDERS * INPUTS
        };
        std::thread::scope(|scope| {
            for _ in 0..FEEDERS {
                scope.spawn(|| {
                    let (ack, acked) = mpsc::channel();
                    for _ in 0..INPUTS {
                        inbox
                            .push_without_wake(ack.clone())
                            .expect("the queue has capacity for one input per feeder");
                        slot.run_inline(&inbox, iteration);
                        acked.recv_timeout(LONG / 10).expect("some thread processes the input");
                    }
                });
            }
            let guard = slot.fill(0);
            while guard.run(iteration).expect("no iteration panics") {
                inbox.wait(LONG);
            }
        });
    }

    #[test]
    fn feeder_stops_running_a_stage_that_is_always_busy() {
        let (slot, inbox) = (StageSlot::default(), Inbox::new(1));
        let guard = slot.fill(0);
        inbox.force_push_without_wake(());
        slot.run_inline(&inbox, |iterations| {
            *iterations += 1;
            true
        });
        assert_eq!(guard.run(|iterations| *iterations), Some(INLINE_ITERATIONS_MAX));
    }

    #[test]
    fn stage_is_not_run_again_after_a_panic() {
        let (slot, inbox) = (StageSlot::default(), Inbox::new(1));
        let guard = slot.fill(());
        inbox.force_push_without_wake(());
        let run = || slot.run_inline(&inbox, |()| panic!("injected panic"));
        assert!(std::panic::catch_unwind(run).is_err());
        run();
        assert_eq!(guard.run(|()| ()), None);
    }
}
