//! The `Model` implementation for jobs.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, WallTime};
use quorate_store::Tables;

use super::apply_context::{ActionStop, ApplyContext};
use super::codec::{KIND_BASE, decode};
use super::feed::{Feed, JobsEvent};
use super::indexes::{DeadlineClock, parse_deadline};
use super::object_rows::Cron;
use super::objects;
use super::tables::JOBS_DEADLINES;
use super::timer::{JobsTimer, NextCron, NextDeadline};
use super::{Command, DecodeError, JobsResult, dispatch, rows, tables};
use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId, TableSpec,
};

/// The jobs model. It caches the earliest deadlines and collects the events of the command being applied.
#[derive(Debug, Default)]
pub struct Jobs {
    next_deadline: Option<NextDeadline>,
    next_cron: Option<NextCron>,
    events: Vec<JobsEvent>,
}

impl Jobs {
    pub(super) fn next_deadline(&self) -> Option<NextDeadline> {
        self.next_deadline
    }

    pub(super) fn next_cron(&self) -> Option<&NextCron> {
        self.next_cron.as_ref()
    }

    fn refresh_deadlines(&mut self, tables: &Tables) {
        let earliest = |clock: DeadlineClock| {
            let keys = rows::keys_with_prefix(tables, JOBS_DEADLINES, &[clock as u8], 1);
            keys.first().and_then(|key| parse_deadline(key))
        };
        self.next_deadline = earliest(DeadlineClock::Cluster).map(|(time, kind, number)| NextDeadline {
            at: ClusterTime(time),
            kind,
            number,
        });
        let cron = earliest(DeadlineClock::Wall);
        let cached = self.next_cron.as_ref().map(|cron| (cron.planned.0, cron.number));
        if cron.map(|(planned, _, number)| (planned, number)) != cached {
            self.next_cron = cron.and_then(|(planned, _, number)| {
                let schedule = objects::get::<Cron>(tables, number)?.value.schedule;
                Some(NextCron { number, planned: WallTime(planned), schedule })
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
            Err(ActionStop::SliceExhausted) => ApplyStep::More,
            Err(ActionStop::NeedBodies(bodies)) => return ApplyStep::NeedBodies(bodies),
        };
        self.refresh_deadlines(tables);
        step
    }

    fn publish(&mut self, _: &JobsResult, feed: &Feed) -> bool {
        if !self.events.is_empty() {
            feed.push(self.events.drain(..).map(Arc::new));
        }
        false
    }
}
