//! Sequences that build a large state and then apply the commands that cost the most in it.

mod jobs;
mod keys;
mod streams;

use std::time::Duration;

use quorate_models::Command;

use crate::machine::{Applied, Clock, Machine, Proposal, Storage};

/// The default of `--max-request-bytes`.
const REQUEST_BYTES: usize = 1536 * 1024;
/// The leader is considered idle once it has proposed nothing for this many ticks.
const IDLE_TICKS: u32 = 100;
const TICK: Duration = Duration::from_millis(20);

/// One stretch of work on the apply stage.
#[derive(Clone, Copy, Debug)]
pub enum Measurement {
    Command(Applied),
    /// A command that deletes or moves this many keys. Its protocol makes it atomic, so its cost is linear.
    AtomicDelete {
        applied: Applied,
        keys: usize,
    },
    /// The CPU time of one slice of background work.
    Background(Duration),
}

/// A named sequence of commands.
#[derive(Clone, Copy, Debug)]
pub struct WorstCase {
    pub name: &'static str,
    run: fn(&mut Run<'_>),
}

impl WorstCase {
    /// Runs the sequence on a new machine, with a state of about `size` keys or events.
    ///
    /// # Panics
    /// Panics if a command that must be served is rejected.
    pub fn run(&self, size: usize, report: &mut dyn FnMut(Measurement)) {
        let machine = Machine::new(Storage::Warm);
        let mut run = Run { machine, clock: Clock::default(), size, deleted_keys: None, report };
        (self.run)(&mut run);
        run.wait(Duration::ZERO);
    }
}

/// Returns all worst cases.
pub fn worst_cases() -> impl Iterator<Item = &'static WorstCase> {
    [keys::CASES, jobs::CASES, streams::CASES].into_iter().flatten()
}

/// The state of a running worst case.
struct Run<'a> {
    machine: Machine,
    clock: Clock,
    size: usize,
    /// The number of keys that an atomic delete is about to remove.
    deleted_keys: Option<usize>,
    report: &'a mut dyn FnMut(Measurement),
}

impl Run<'_> {
    fn propose(&mut self, proposal: &Proposal) -> Applied {
        self.clock.advance(Duration::from_nanos(100));
        let applied = self.machine.apply(proposal, self.clock);
        (self.report)(match self.deleted_keys.take_if(|_| applied.has_changes) {
            Some(keys) => Measurement::AtomicDelete { applied, keys },
            None => Measurement::Command(applied),
        });
        applied
    }

    /// Applies a command that a limit may reject.
    fn try_apply(&mut self, command: &Command) -> Applied {
        self.propose(&Proposal::new(command))
    }

    fn apply(&mut self, command: &Command) {
        let applied = self.try_apply(command);
        assert!(applied.has_changes && !applied.is_rejected, "{} had no effect: {applied:?}", applied.kind);
    }

    /// Declares that the next command that changes anything deletes `keys` keys atomically.
    fn expect_atomic_delete(&mut self, keys: usize) {
        self.deleted_keys = Some(keys);
    }

    /// Lets time pass, and then applies the leader's commands and background work until there are no more.
    fn wait(&mut self, duration: Duration) {
        // The leader's timers start when they are first polled.
        self.apply_due_commands();
        self.clock.advance(duration);
        self.apply_due_commands();
        while let Some(cpu) = self.machine.run_background_work() {
            (self.report)(Measurement::Background(cpu));
        }
        assert_eq!(self.deleted_keys, None, "the expected delete did not happen");
    }

    fn apply_due_commands(&mut self) {
        let mut idle_ticks = 0;
        while idle_ticks < IDLE_TICKS {
            let proposal = self.machine.next_due_proposal(self.clock);
            if proposal.is_some_and(|proposal| self.propose(&proposal).has_changes) {
                idle_ticks = 0;
            } else {
                idle_ticks += 1;
                self.clock.advance(TICK);
            }
        }
    }
}
