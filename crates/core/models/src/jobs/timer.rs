//! The leader's timer, which proposes commands when deadlines, crons and generators are due.
//!
//! Invariant: the timer decides nothing. The tables and the command's own timestamps determine what it
//! expires or starts, so a duplicate or premature command has no effect.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::Jobs;
use super::codec::encode;
use super::command::{Command, JobsAction};
use super::ids::{Identity, ObjectNumber};
use super::indexes::DeadlineKind;
use super::result::JobsResult;
use super::schedule::Schedule;
use crate::expiry_clock::ExpiryClock;
use crate::{LeaderState, NoQuery};

/// The maximum interval between checks of the next cron, because the wall clock can be changed.
const CRON_RECHECK_NANOS: u64 = 10_000_000_000;

/// The earliest deadline in cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextDeadline {
    pub at: ClusterTime,
    pub kind: DeadlineKind,
    pub number: ObjectNumber,
}

/// The cron with the earliest next run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NextCron {
    pub number: ObjectNumber,
    pub planned: WallTime,
    pub schedule: Schedule,
}

/// The leader's timer for deadlines, crons and generators.
#[derive(Debug, Default)]
pub struct JobsTimer {
    clock: ExpiryClock,
    /// The last pair of simultaneous monotonic and wall clock readings.
    last_clocks: Option<(Monotonic, WallTime)>,
    /// The cron run that has been proposed and not yet applied.
    fired: Option<(ObjectNumber, WallTime)>,
}

impl JobsTimer {
    fn fire_if_due(&mut self, cron: &NextCron, wall: WallTime) -> Option<JobsAction> {
        let run = (cron.number, cron.planned);
        if wall < cron.planned || self.fired == Some(run) {
            return None;
        }
        self.fired = Some(run);
        // A single run makes up for any number of missed runs.
        let next = cron.schedule.next_after(wall.max(cron.planned)).unwrap_or(WallTime(u64::MAX));
        Some(JobsAction::fire(cron.number, cron.planned, next))
    }
}

impl LeaderState<Jobs> for JobsTimer {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.clock.on_entry_applied(time, now);
    }

    fn on_command_applied(
        &mut self,
        command: &Box<Command>,
        _: &JobsResult,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
        match &command.action {
            JobsAction::Expire { term: proposed_term }
            | JobsAction::FlushGenerator { term: proposed_term, .. }
                if *proposed_term == term.0 =>
            {
                self.clock.on_expiry_applied(time, now);
            }
            _ => {}
        }
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, jobs: &Jobs) -> Option<Monotonic> {
        let cron = || {
            let (now, wall) = self.last_clocks?;
            let cron = jobs.next_cron().filter(|cron| self.fired != Some((cron.number, cron.planned)))?;
            Some(now.plus(cron.planned.0.saturating_sub(wall.0).min(CRON_RECHECK_NANOS)))
        };
        let deadline = jobs.next_deadline().and_then(|deadline| self.clock.due_at(deadline.at));
        [deadline, cron()].into_iter().flatten().min()
    }

    fn next_due_command(&mut self, jobs: &Jobs, term: Term, now: Monotonic, wall: WallTime) -> Option<Bytes> {
        self.last_clocks = Some((now, wall));
        let deadline =
            jobs.next_deadline().filter(|deadline| self.clock.start_expiry_if_due(deadline.at, now));
        let action = match deadline {
            Some(NextDeadline { kind: DeadlineKind::Generator, number, .. }) => {
                Some(JobsAction::FlushGenerator { generator: number, term: term.0 })
            }
            Some(_) => Some(JobsAction::expire(term)),
            None if self.clock.has_started() => {
                jobs.next_cron().and_then(|cron| self.fire_if_due(cron, wall))
            }
            None => None,
        };
        action.map(|action| encode(&Command { sender: Identity::default(), action }))
    }
}
