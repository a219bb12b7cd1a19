//! The leader-only state of the streams model. It proposes the expiry of consumers and uploads, and the
//! reclamation of space in bookkeeping streams.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::reclaim::{ReclaimSweep, has_reclaimable_bookkeeping};
use super::subscriptions::SubscriptionCommand;
use super::{Command, Streams, StreamsResult, UploadCommand, encode};
use crate::expiry_clock::ExpiryClock;
use crate::{LeaderState, NoQuery};

/// The leader's timers for subscription deadlines, idle uploads and space reclamation.
#[derive(Debug, Default)]
pub struct StreamsLeaderState {
    subscriptions: ExpiryClock,
    uploads: ExpiryClock,
    sweep: ReclaimSweep,
    /// Whether the list of reclaimable streams was examined after the last command of this model.
    is_reclaimable_checked: bool,
}

impl LeaderState<Streams> for StreamsLeaderState {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic) {
        if self.sweep.next_deadline().is_none()
            && !std::mem::replace(&mut self.is_reclaimable_checked, true)
            && has_reclaimable_bookkeeping(&store.read())
        {
            self.sweep.request_sweep(now);
        }
        self.subscriptions.on_entry_applied(time, now);
        self.uploads.on_entry_applied(time, now);
    }

    fn on_command_applied(
        &mut self,
        command: &Command,
        result: &StreamsResult,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
        let command = command.without_auth();
        if matches!(command, Command::Subscription(SubscriptionCommand::Expire { term: proposed_term }) if *proposed_term == term.0)
        {
            self.subscriptions.on_expiry_applied(time, now);
        }
        if matches!(command, Command::Upload(UploadCommand::Expire)) {
            self.uploads.on_expiry_applied(time, now);
        }
        self.is_reclaimable_checked = false;
        self.sweep.on_command_applied(command, result, term, now);
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, streams: &Streams) -> Option<Monotonic> {
        let subscription_deadline =
            streams.deadlines.first().and_then(|first| self.subscriptions.due_at(first));
        let upload_deadline = streams.uploads.next_deadline().and_then(|first| self.uploads.due_at(first));
        [subscription_deadline, upload_deadline, self.sweep.next_deadline()].into_iter().flatten().min()
    }

    fn next_due_command(
        &mut self,
        streams: &Streams,
        term: Term,
        now: Monotonic,
        _: WallTime,
    ) -> Option<Bytes> {
        if streams.deadlines.first().is_some_and(|first| self.subscriptions.start_expiry_if_due(first, now)) {
            return Some(encode(&Command::Subscription(SubscriptionCommand::Expire { term: term.0 })));
        }
        if streams.uploads.next_deadline().is_some_and(|first| self.uploads.start_expiry_if_due(first, now)) {
            return Some(encode(&Command::Upload(UploadCommand::Expire)));
        }
        self.sweep.next_due_command(term, now).map(|command| encode(&command))
    }
}
