//! Whoever feeds an idle stage runs it: waking the stage's thread would cost more than most turns do.
//!
//! Invariants (`docs/decisions/0030-stages-run-in-place.md` has the reasons):
//!
//! - One thread at a time has a stage, from taking its inputs until its outputs are carried on: both keep their order.
//! - No thread has two stages at once, and none waits for a stage but the stage's own.
//! - Nothing pressing stays in a queue: whoever leaves a stage looks at its queue afterwards.
//! - Another thread than the stage's own takes [`TURNS_MAX`] turns in a row at most, and waits for no disk in the apply stage.
//! - Only threads of the member run stages, never those of a program that embeds it.

use std::cell::Cell;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use quorate_replica::pipeline::{INBOX_MAX, LogInput};

use super::inbox::Inbox;
use super::threads::Links;
use crate::locks::locked;

/// What is left after so many turns is for the stage's own thread.
const TURNS_MAX: usize = 4;

/// Where a stage is while nobody runs it. It is empty before the stage's thread began and after it ended.
pub struct Seat<S>(Mutex<Option<S>>);

/// Empties a seat when it goes, however the stage's thread ends.
pub struct Seated<'a, S>(&'a Seat<S>);

impl<S> Default for Seat<S> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<S> Seat<S> {
    /// For the stage's own thread.
    pub fn fill(&self, stage: S) -> Seated<'_, S> {
        *locked(&self.0) = Some(stage);
        Seated(self)
    }

    /// Takes turns for what presses in `inbox`, unless another thread does. A turn takes what is there, and returns false
    /// where the stage's own thread has to go on.
    pub fn run_in_place<T>(&self, inbox: &Inbox<T>, mut turn: impl FnMut(&mut S) -> bool) {
        for _ in 0..TURNS_MAX {
            if !inbox.presses() {
                return;
            }
            let Ok(mut seat) = self.0.try_lock() else { return };
            if !seat.as_mut().is_some_and(&mut turn) {
                drop(seat);
                return inbox.wake();
            }
        }
        inbox.wake_if_pressing();
    }
}

impl<S> Seated<'_, S> {
    /// A turn on the stage's own thread. `None`: a turn on another one hit a defect.
    pub fn turn<R>(&self, turn: impl FnOnce(&mut S) -> R) -> Option<R> {
        self.0.0.lock().ok()?.as_mut().map(turn)
    }
}

impl<S> Drop for Seated<'_, S> {
    fn drop(&mut self) {
        *locked(&self.0.0) = None;
    }
}

/// Whether a thread runs the stages that it feeds.
#[derive(Clone, Copy)]
enum Lending {
    Never,
    Idle,
    /// It has a task that is about to run this log loop.
    Due(*const LogQueue),
}

thread_local! {
    static LENDING: Cell<Lending> = const { Cell::new(Lending::Never) };
}

/// From now on the calling thread runs idle stages for the requests that its tasks make. It must drive a Tokio runtime of one
/// thread for as long as it lives, and none of its tasks may block.
pub fn lend_thread() {
    LENDING.set(Lending::Idle);
}

/// Whether the calling thread is one of a member's.
pub fn is_lent() -> bool {
    !matches!(LENDING.get(), Lending::Never)
}

/// The way into the log loop.
pub struct LogQueue {
    pub inbox: Inbox<LogInput>,
    /// While the member runs. Borrowed and never cloned: whoever stops the member is the one that drops them.
    links: RwLock<Option<Arc<Links>>>,
}

impl LogQueue {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self { inbox: Inbox::with_alarm(INBOX_MAX)?, links: RwLock::default() })
    }

    /// Says where the stages are; with `None`, returns once no task runs one any more.
    pub(super) fn link(&self, links: Option<Arc<Links>>) {
        *self.links.write().unwrap_or_else(PoisonError::into_inner) = links;
    }

    /// Queues an input, or gives it back where the queue is full. A thread that is lent runs the log loop after its other tasks
    /// that are ready, so that all that they bring is one turn.
    #[allow(clippy::result_large_err)]
    pub fn feed(self: &Arc<Self>, input: LogInput) -> Result<(), LogInput> {
        self.inbox.offer_quietly(input)?;
        match LENDING.get() {
            Lending::Never => self.inbox.wake_if_pressing(),
            Lending::Due(queue) if queue == Arc::as_ptr(self) => {}
            Lending::Idle | Lending::Due(_) => {
                LENDING.set(Lending::Due(Arc::as_ptr(self)));
                let queue = Arc::clone(self);
                tokio::spawn(async move { queue.run() });
            }
        }
        Ok(())
    }

    fn run(&self) {
        LENDING.set(Lending::Idle);
        match self.links.read().unwrap_or_else(PoisonError::into_inner).as_deref() {
            Some(links) => links.guarded("a stage", || {
                links.log_in_place();
                links.apply_in_place();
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

    /// Each feeder waits for its input before it brings the next, so one that stayed in the queue would stay for good.
    #[test]
    fn whoever_runs_the_stage_no_input_is_left_behind() {
        const FEEDERS: usize = 4;
        const INPUTS: usize = 5_000;
        let (seat, inbox) = (Seat::default(), Inbox::<mpsc::Sender<()>>::new(FEEDERS));
        let turn = |done: &mut usize| {
            let mut inputs = Vec::new();
            inbox.take(&mut inputs, Duration::ZERO);
            *done += inputs.len();
            inputs.iter().for_each(|answer| answer.send(()).expect("its feeder waits"));
            *done < FEEDERS * INPUTS
        };
        std::thread::scope(|scope| {
            for _ in 0..FEEDERS {
                scope.spawn(|| {
                    let (answer, answered) = mpsc::channel();
                    for _ in 0..INPUTS {
                        inbox.offer_quietly(answer.clone()).expect("room for one of each");
                        seat.run_in_place(&inbox, turn);
                        answered.recv_timeout(LONG / 10).expect("somebody takes the input");
                    }
                });
            }
            let seated = seat.fill(0);
            while seated.turn(turn).expect("no defect") {
                inbox.wait(LONG);
            }
        });
    }

    #[test]
    fn a_feeder_leaves_a_stage_that_never_rests() {
        let (seat, inbox) = (Seat::default(), Inbox::new(1));
        let seated = seat.fill(0);
        inbox.report_quietly(());
        seat.run_in_place(&inbox, |turns| {
            *turns += 1;
            true
        });
        assert_eq!(seated.turn(|turns| *turns), Some(TURNS_MAX));
    }

    #[test]
    fn nobody_runs_a_stage_that_hit_a_defect() {
        let (seat, inbox) = (Seat::default(), Inbox::new(1));
        let seated = seat.fill(());
        inbox.report_quietly(());
        let run = || seat.run_in_place(&inbox, |()| panic!("a defect"));
        assert!(std::panic::catch_unwind(run).is_err());
        run();
        assert_eq!(seated.turn(|()| ()), None);
    }
}
