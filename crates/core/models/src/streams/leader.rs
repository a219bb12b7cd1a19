//! What only a leader does for streams: it says that the time of consumers and uploads has run out, and that space can come back.

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::Store;

use super::groups::GroupCommand;
use super::reclaim::Sweep;
use super::tables::STREAMS;
use super::{Command, Reply, Streams, Upload, encode};
use crate::due_clock::DueClock;
use crate::{Leader, Nothing};

#[derive(Debug, Default)]
pub struct StreamsLeader {
    groups: DueClock,
    uploads: DueClock,
    sweep: Sweep,
}

impl Leader<Streams> for StreamsLeader {
    type Question = Nothing;
    type Answer = Nothing;

    fn applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic) {
        if !self.groups.has_begun() && store.read().len(STREAMS) > 0 {
            self.sweep.wake(now);
        }
        self.groups.stamped(time, now);
        self.uploads.stamped(time, now);
    }

    fn saw(
        &mut self,
        command: &Command,
        reply: &Reply,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, Nothing)>,
    ) {
        let command = command.bare();
        if matches!(command, Command::Group(GroupCommand::Expire { term: decided_in }) if *decided_in == term.0)
        {
            self.groups.ended(time, now);
        }
        if matches!(command, Command::Upload(Upload::Expire)) {
            self.uploads.ended(time, now);
        }
        self.sweep.saw(command, reply, term, now);
    }

    fn ask(&mut self, _: RequestOrigin, question: Nothing, _: Monotonic) -> Option<Nothing> {
        match question {}
    }

    fn next_deadline(&self, streams: &Streams) -> Option<Monotonic> {
        let of_groups = streams.due.first().and_then(|first| self.groups.due_at(first));
        let of_uploads = streams.uploads.next_deadline().and_then(|first| self.uploads.due_at(first));
        [of_groups, of_uploads, self.sweep.next_deadline()].into_iter().flatten().min()
    }

    fn due(&mut self, streams: &Streams, term: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        if streams.due.first().is_some_and(|first| self.groups.is_due(first, now)) {
            return Some(encode(&Command::Group(GroupCommand::Expire { term: term.0 })));
        }
        if streams.uploads.next_deadline().is_some_and(|first| self.uploads.is_due(first, now)) {
            return Some(encode(&Command::Upload(Upload::Expire)));
        }
        self.sweep.due(term, now).map(|command| encode(&command))
    }
}
