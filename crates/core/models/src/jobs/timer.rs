//! What the leader does by itself: says that time has run out, and that crons and generators are due.
//!
//! Invariant: nothing is decided here. What a command may end or start follows from the tables and from its own stamps; said
//! twice, or too early, it changes nothing.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::Jobs;
use super::codec::encode;
use super::command::{Action, Command};
use super::ids::{Identity, Number};
use super::indexes::Due;
use super::reply::Reply;
use super::schedule::Schedule;
use crate::due_clock::DueClock;
use crate::{Leader, Nothing};

/// A cron is looked at so often, in nanoseconds: wall clocks may be set.
const LOOK_AGAIN_NANOS: u64 = 10_000_000_000;

/// What is due first, by cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct First {
    pub at: ClusterTime,
    pub due: Due,
    pub number: Number,
}

/// The cron that is due first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FirstCron {
    pub number: Number,
    pub planned: WallTime,
    pub schedule: Schedule,
}

/// The leader's timer for deadlines, crons and generators.
#[derive(Debug, Default)]
pub struct Timer {
    clock: DueClock,
    /// The clocks at one moment.
    seen: Option<(Monotonic, WallTime)>,
    /// The run that was proposed, until it is applied.
    fired: Option<(Number, WallTime)>,
}

impl Timer {
    fn cron_is_due(&mut self, cron: &FirstCron, wall: WallTime) -> Option<Action> {
        let run = (cron.number, cron.planned);
        if wall < cron.planned || self.fired == Some(run) {
            return None;
        }
        self.fired = Some(run);
        // Runs that were missed are made up for by one.
        let next = cron.schedule.after(wall.max(cron.planned)).unwrap_or(WallTime(u64::MAX));
        Some(Action::fire(cron.number, cron.planned, next))
    }
}

impl Leader<Jobs> for Timer {
    type Question = Nothing;
    type Answer = Nothing;

    fn applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.clock.stamped(time, now);
    }

    fn saw(
        &mut self,
        command: &Box<Command>,
        _: &Reply,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, Nothing)>,
    ) {
        match &command.action {
            Action::Expire { term: decided_in } | Action::Flush { term: decided_in, .. }
                if *decided_in == term.0 =>
            {
                self.clock.ended(time, now);
            }
            _ => {}
        }
    }

    fn ask(&mut self, _: RequestOrigin, question: Nothing, _: Monotonic) -> Option<Nothing> {
        match question {}
    }

    fn next_deadline(&self, jobs: &Jobs) -> Option<Monotonic> {
        let cron = || {
            let (now, wall) = self.seen?;
            let cron = jobs.first_cron().filter(|cron| self.fired != Some((cron.number, cron.planned)))?;
            Some(now.plus(cron.planned.0.saturating_sub(wall.0).min(LOOK_AGAIN_NANOS)))
        };
        let first = jobs.first().and_then(|first| self.clock.due_at(first.at));
        [first, cron()].into_iter().flatten().min()
    }

    fn due(&mut self, jobs: &Jobs, term: Term, now: Monotonic, wall: WallTime) -> Option<Bytes> {
        self.seen = Some((now, wall));
        let first = jobs.first().filter(|first| self.clock.is_due(first.at, now));
        let action = match first {
            Some(First { due: Due::Generator, number, .. }) => {
                Some(Action::Flush { generator: number, term: term.0 })
            }
            Some(_) => Some(Action::expire(term)),
            None if self.clock.has_begun() => jobs.first_cron().and_then(|cron| self.cron_is_due(cron, wall)),
            None => None,
        };
        action.map(|action| encode(&Command { by: Identity::default(), action }))
    }
}
