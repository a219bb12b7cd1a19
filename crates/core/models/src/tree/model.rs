//! The tree among the models.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, TreeIndex, WallTime};
use quorate_store::{Store, Tables};

use super::codec::kind;
use super::{
    Command, DecodeError, EXPIRED_PER_COMMAND_MAX, FEED_EVENTS_MAX_DEFAULT, Feed, Reply, Tree, auth_state,
    encode, tables,
};
use crate::due_clock::DueClock;
use crate::{Cursor, Kind, Leader, Level, Model, ModelId, Nothing, Stamps, Step, Table};

const fn kinds(first: u8, last: u8) -> Kind {
    Kind { model: Tree::ID, first, last, version: 1, since: Level::BASE }
}

impl Model for Tree {
    const ID: ModelId = ModelId::TREE;
    const TABLES: &'static [Table] = tables::TABLES;
    const KINDS: &'static [Kind] =
        &[kinds(kind::SET, kind::END_IMPORT), kinds(kind::AUTHORISED, kind::CHANGE_AUTH)];
    type Command = Command;
    type Reply = Reply;
    type DecodeError = DecodeError;
    type Feed = Feed;
    type Leader = DueClock;

    fn open(tables: &Tables) -> Self {
        Self::open(tables)
    }

    fn feed(bytes_max: usize) -> Feed {
        Feed::new(TreeIndex::ZERO.next(), FEED_EVENTS_MAX_DEFAULT, bytes_max)
    }

    fn restart(&self, feed: &Feed) {
        feed.restart(self.index().next());
    }

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        super::decode(command)
    }

    fn carried(command: &Bytes) -> Option<(u8, u8)> {
        crate::parts::carried(command, kind::AUTHORISED)
    }

    fn takes_space(command: &Command) -> bool {
        command.takes_space()
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        stamps: &Stamps,
        cursor: &mut Cursor,
    ) -> Step<Reply> {
        self.apply(tables, command, stamps, cursor)
    }

    fn publish(&mut self, reply: &Reply, feed: &Feed) -> bool {
        let jumped = matches!(reply, Reply::Began { .. } | Reply::Imported { .. });
        if jumped && feed.next() <= self.index() {
            feed.restart(self.index().next());
        }
        feed.push(self.take_events().into_iter().map(|event| Arc::new(event.into())));
        false
    }

    fn asks_users(tables: &Tables) -> bool {
        auth_state(tables).enabled
    }
}

impl Leader<Tree> for DueClock {
    type Question = Nothing;
    type Answer = Nothing;

    fn applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.stamped(time, now);
    }

    fn saw(
        &mut self,
        command: &Command,
        _: &Reply,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, Nothing)>,
    ) {
        if matches!(command, Command::Expire { term: decided_in, .. } if *decided_in == term) {
            self.ended(time, now);
        }
    }

    fn ask(&mut self, _: RequestOrigin, question: Nothing, _: Monotonic) -> Option<Nothing> {
        match question {}
    }

    fn next_deadline(&self, tree: &Tree) -> Option<Monotonic> {
        self.due_at(tree.next_deadline()?)
    }

    fn due(&mut self, tree: &Tree, term: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        let is_due = self.is_due(tree.next_deadline()?, now);
        is_due.then(|| encode(&Command::Expire { term, nodes_max: EXPIRED_PER_COMMAND_MAX }))
    }
}
