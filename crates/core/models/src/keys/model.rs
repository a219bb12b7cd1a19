//! The keys among the models.

use bytes::Bytes;
use quorate_store::Tables;

use super::codec::kind;
use super::watch::Feed;
use super::{Command, DecodeError, Keys, LeaseKeeper, REVISION_FIRST, Reply, tables, users};
use crate::accounts::{Warrant, users_state};
use crate::{AuthRevision, Cursor, Kind, Level, Model, ModelId, Stamps, Step, Table};

const fn kinds(first: u8, last: u8) -> Kind {
    Kind { model: Keys::ID, first, last, version: 1, since: Level::BASE }
}

impl Model for Keys {
    const ID: ModelId = ModelId::KEYS;
    const TABLES: &'static [Table] = tables::TABLES;
    const KINDS: &'static [Kind] = &[
        kinds(kind::PUT, kind::ALARM),
        kinds(kind::MOVE, kind::MOVE),
        kinds(kind::AUTHORISED, kind::CHANGE_USERS),
        kinds(kind::IMPORT, kind::END_IMPORT),
    ];
    type Command = Command;
    type Reply = Reply;
    type DecodeError = DecodeError;
    type Feed = Feed;
    type Leader = LeaseKeeper;

    fn open(tables: &Tables) -> Self {
        Self::open(tables)
    }

    fn feed(bytes_max: usize) -> Feed {
        Feed::new(REVISION_FIRST, bytes_max)
    }

    fn restart(&self, feed: &Feed) {
        feed.restart(self.revision());
        feed.set_accounts(self.asked);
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

    fn warrant(command: &Command) -> Warrant {
        users::warrant(command)
    }

    fn outdated(&self, current: AuthRevision) -> Reply {
        Reply::Outdated { revision: self.revision(), current }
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
        if matches!(reply, Reply::UsersChanged { .. }) {
            feed.set_accounts(self.asked);
        }
        self.take_events().into_iter().for_each(|events| feed.push(events));
        if matches!(reply, Reply::Import { .. }) && feed.next_revision() <= self.revision() {
            feed.restart(self.revision());
        }
        matches!(reply, Reply::Compact { .. } | Reply::Import { .. })
    }

    fn background(&mut self, tables: &mut Tables, records_max: usize) -> bool {
        self.compact_step(tables, records_max)
    }

    fn asks_users(tables: &Tables) -> bool {
        users_state(tables).enabled
    }
}
