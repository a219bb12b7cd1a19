//! The jobs among the models.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, WallTime};
use quorate_store::Tables;

use super::codec::{KIND, decode};
use super::feed::{Event, Feed};
use super::indexes::{Clock, parse_deadline};
use super::objects;
use super::parties::Cron;
use super::tables::JOBS_DEADLINES;
use super::timer::{First, FirstCron, Timer};
use super::turn::{ApplyContext, Stop};
use super::{Command, DecodeError, Reply, dispatch, rows, tables};
use crate::{Cursor, Kind, Level, Model, ModelId, Stamps, Step, Table};

/// The model: caches of what is due next, and what happened in the command that is under way.
#[derive(Debug, Default)]
pub struct Jobs {
    first: Option<First>,
    first_cron: Option<FirstCron>,
    events: Vec<Event>,
}

impl Jobs {
    pub(super) fn first(&self) -> Option<First> {
        self.first
    }

    pub(super) fn first_cron(&self) -> Option<&FirstCron> {
        self.first_cron.as_ref()
    }

    fn look_at_deadlines(&mut self, tables: &Tables) {
        let first = |clock: Clock| {
            let keys = rows::keys_below(tables, JOBS_DEADLINES, &[clock as u8], 1);
            keys.first().and_then(|key| parse_deadline(key))
        };
        self.first =
            first(Clock::Cluster).map(|(time, due, number)| First { at: ClusterTime(time), due, number });
        let cron = first(Clock::Wall);
        let known = self.first_cron.as_ref().map(|cron| (cron.planned.0, cron.number));
        if cron.map(|(planned, _, number)| (planned, number)) != known {
            self.first_cron = cron.and_then(|(planned, _, number)| {
                let schedule = objects::get::<Cron>(tables, number)?.is.schedule;
                Some(FirstCron { number, planned: WallTime(planned), schedule })
            });
        }
    }
}

impl Model for Jobs {
    const ID: ModelId = ModelId::JOBS;
    const TABLES: &'static [Table] = tables::TABLES;
    const KINDS: &'static [Kind] =
        &[Kind { model: Self::ID, first: KIND, last: KIND, version: 1, since: Level::BASE }];
    /// On the heap, so that commands of other models do not carry room for it.
    type Command = Box<Command>;
    type Reply = Reply;
    type DecodeError = DecodeError;
    type Feed = Feed;
    type Leader = Timer;

    fn open(tables: &Tables) -> Self {
        let mut jobs = Self::default();
        jobs.look_at_deadlines(tables);
        jobs
    }

    fn feed(bytes_max: usize) -> Feed {
        Feed::new(0, usize::MAX, bytes_max)
    }

    fn restart(&self, feed: &Feed) {
        // Whoever waits has to look at the tables.
        feed.restart(feed.next() + 1);
    }

    fn decode(command: &Bytes) -> Result<Self::Command, DecodeError> {
        decode(command).map(Box::new)
    }

    fn takes_space(command: &Self::Command) -> bool {
        command.action.takes_space()
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Self::Command,
        stamps: &Stamps,
        cursor: &mut Cursor,
    ) -> Step<Reply> {
        let mut context = ApplyContext::new(tables, stamps, cursor, &mut self.events, command.by);
        let outcome = dispatch::carry_out(&mut context, command);
        let step = match outcome {
            Ok(reply) => Step::Done(reply),
            Err(Stop::Refused(refusal)) => Step::Done(Reply::Refused(refusal)),
            Err(Stop::More) => Step::More,
            Err(Stop::Need(bodies)) => return Step::Need(bodies),
        };
        self.look_at_deadlines(tables);
        step
    }

    fn publish(&mut self, _: &Reply, feed: &Feed) -> bool {
        if !self.events.is_empty() {
            feed.push(self.events.drain(..).map(Arc::new));
        }
        false
    }
}
