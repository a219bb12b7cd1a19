//! The `Model` implementation for jobs.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::WallTime;
use quorate_store::Tables;

use super::apply_context::{ActionStop, ApplyContext};
use super::codec::{KIND_BASE, decode};
use super::deadlines::{self, DeadlineClock, NextDeadline};
use super::feed::{Feed, JobsEvent};
use super::object_rows::Cron;
use super::objects;
use super::timer::{JobsTimer, NextCron};
use super::{Command, DecodeError, JobsAction, JobsResult, dispatch, tables};
use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId, TableSpec,
};

/// The jobs model. It caches the earliest deadlines and collects the events of the command being applied.
#[derive(Debug, Default)]
pub struct Jobs {
    next_deadline: Option<NextDeadline>,
    next_cron: Option<NextCron>,
    events: Vec<JobsEvent>,
    /// The total work of the leader's commands since the model was opened. It paces the leader's timer and has
    /// no effect on the tables.
    timer_work: u64,
}

impl Jobs {
    pub(super) fn next_deadline(&self) -> Option<NextDeadline> {
        self.next_deadline
    }

    pub(super) fn next_cron(&self) -> Option<&NextCron> {
        self.next_cron.as_ref()
    }

    pub(super) fn timer_work(&self) -> u64 {
        self.timer_work
    }

    fn refresh_deadlines(&mut self, tables: &Tables) {
        self.next_deadline = deadlines::next(tables, DeadlineClock::Cluster);
        let next = deadlines::next(tables, DeadlineClock::Wall);
        let cached = self.next_cron.as_ref().map(|cron| (cron.number, cron.planned.0, cron.due.0));
        if next.map(|next| (next.deadline.number, next.time, next.due)) != cached {
            self.next_cron = next.and_then(|NextDeadline { deadline, time, due }| {
                let schedule = objects::get::<Cron>(tables, deadline.number)?.value.schedule;
                Some(NextCron {
                    number: deadline.number,
                    planned: WallTime(time),
                    due: WallTime(due),
                    schedule,
                })
            });
        }
    }
}

impl Model for Jobs {
    const ID: ModelId = ModelId::JOBS;
    const TABLES: &'static [TableSpec] = tables::TABLES;
    const COMMAND_KINDS: &'static [CommandKind] = &[CommandKind {
        model: Self::ID,
        first: KIND_BASE,
        last: KIND_BASE,
        version: 1,
        since: FeatureVersion::BASE,
    }];
    /// Boxed, so that it does not enlarge the enum that holds the commands of all models.
    type Command = Box<Command>;
    type CommandResult = JobsResult;
    type DecodeError = DecodeError;
    type Feed = Feed;
    type LeaderState = JobsTimer;

    fn open(tables: &Tables) -> Self {
        let mut jobs = Self::default();
        jobs.refresh_deadlines(tables);
        jobs
    }

    fn new_feed(bytes_max: usize) -> Feed {
        Feed::new(0, usize::MAX, bytes_max)
    }

    fn restart_feed(&self, feed: &Feed) {
        // Skip a position so that waiting readers are forced to reread the tables.
        feed.restart(feed.next() + 1);
    }

    fn decode(command: &Bytes) -> Result<Self::Command, DecodeError> {
        decode(command).map(Box::new)
    }

    fn needs_disk_space(command: &Self::Command) -> bool {
        command.action.needs_disk_space()
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Self::Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<JobsResult> {
        let mut context = ApplyContext::new(tables, timestamps, cursor, &mut self.events, command.sender);
        let outcome = dispatch::execute(&mut context, command);
        let step = match outcome {
            Ok(result) => ApplyStep::Done(result),
            Err(ActionStop::Rejected(rejection)) => ApplyStep::Done(JobsResult::Rejected(rejection)),
            Err(ActionStop::NeedBodies(bodies)) => return ApplyStep::NeedBodies(bodies),
        };
        if matches!(
            command.action,
            JobsAction::Expire { .. } | JobsAction::FireCron { .. } | JobsAction::FlushGenerator { .. }
        ) {
            self.timer_work += context.work;
        }
        self.refresh_deadlines(tables);
        step
    }

    fn has_pending_removals(tables: &Tables, through: quorate_ids::LogIndex) -> bool {
        super::tasks::has_tasks_through(tables, through)
    }

    fn publish(&mut self, _: &JobsResult, feed: &Feed) -> bool {
        if !self.events.is_empty() {
            feed.push(self.events.drain(..).map(Arc::new));
        }
        false
    }
}
