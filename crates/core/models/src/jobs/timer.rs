//! The leader's timer, which proposes commands when deadlines, crons and generators are due.
//!
//! The timer is paced: after work, it pauses for a time that is proportional to that work. Timeouts, removals
//! and crons therefore leave most of the apply stage to clients, however many of them are due.
//!
//! Invariant: the timer decides nothing. The tables and the command's own timestamps determine what it
//! expires or starts, so a duplicate or premature command has no effect.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::Jobs;
use super::codec::encode;
use super::command::{Command, JobsAction};
use super::deadlines::{Deadline, DeadlineKind};
use super::ids::{Identity, ObjectNumber};
use super::result::JobsResult;
use super::schedule::Schedule;
use crate::expiry_clock::ExpiryClock;
use crate::{LeaderState, NoQuery};

/// The maximum interval between checks of the next cron, because the wall clock can be changed.
const CRON_RECHECK_NANOS: u64 = 10_000_000_000;
/// The pause for each unit of work. A command that spends its whole budget is followed by about 50 ms.
pub(super) const NANOS_PER_WORK_UNIT: u64 = 6_000;
/// The timer pauses only once it owes this much, so that small commands are not delayed.
const BURST_NANOS: u64 = 20_000_000;

/// The cron that runs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NextCron {
    pub number: ObjectNumber,
    pub planned: WallTime,
    /// When it may run. This is after `planned` if the crons of its colony have recently done much work.
    pub due: WallTime,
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
    /// The model's total of timer work for which pauses have been scheduled. `None` until it is first read.
    paced_work: Option<u64>,
    /// The time at which the pauses for all of that work end.
    paused_until: Monotonic,
}

impl JobsTimer {
    /// Schedules the pause for the work that was applied since the last call.
    fn pace(&mut self, jobs: &Jobs, now: Monotonic) {
        let total = jobs.timer_work();
        let work = total.saturating_sub(self.paced_work.replace(total).unwrap_or(total));
        if work > 0 {
            self.paused_until = self.paused_until.max(now).plus(work.saturating_mul(NANOS_PER_WORK_UNIT));
        }
    }

    /// Returns the earliest time for the next command.
    fn resumes_at(&self) -> Monotonic {
        Monotonic(self.paused_until.0.saturating_sub(BURST_NANOS))
    }

    fn fire_if_due(&mut self, cron: &NextCron, wall: WallTime) -> Option<JobsAction> {
        let run = (cron.number, cron.planned);
        if wall < cron.due || self.fired == Some(run) {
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
            Some(now.plus(cron.due.0.saturating_sub(wall.0).min(CRON_RECHECK_NANOS)))
        };
        let deadline = jobs.next_deadline().and_then(|next| self.clock.due_at(ClusterTime(next.due)));
        [deadline, cron()].into_iter().flatten().min().map(|due| due.max(self.resumes_at()))
    }

    fn next_due_command(&mut self, jobs: &Jobs, term: Term, now: Monotonic, wall: WallTime) -> Option<Bytes> {
        self.last_clocks = Some((now, wall));
        self.pace(jobs, now);
        if now < self.resumes_at() {
            return None;
        }
        let next =
            jobs.next_deadline().filter(|next| self.clock.start_expiry_if_due(ClusterTime(next.due), now));
        let action = match next.map(|next| next.deadline) {
            Some(Deadline { kind: DeadlineKind::Generator, number, .. }) => {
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
