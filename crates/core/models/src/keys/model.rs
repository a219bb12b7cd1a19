//! The `Model` implementation for keys.

use bytes::Bytes;
use quorate_store::Tables;

use super::codec::kind;
use super::watch::KeysFeed;
use super::{Command, DecodeError, Keys, KeysResult, LeaseTracker, REVISION_FIRST, tables, users};
use crate::accounts::{AuthorizedAt, users_state};
use crate::{
    ApplyCursor, ApplyStep, AuthRevision, CommandKind, EntryTimestamps, FeatureVersion, Model, ModelId,
    TableSpec,
};

const fn kinds(first: u8, last: u8) -> CommandKind {
    CommandKind { model: Keys::ID, first, last, version: 1, since: FeatureVersion::BASE }
}

impl Model for Keys {
    const ID: ModelId = ModelId::KEYS;
    const TABLES: &'static [TableSpec] = tables::TABLES;
    const COMMAND_KINDS: &'static [CommandKind] = &[
        kinds(kind::PUT, kind::ALARM),
        kinds(kind::MOVE, kind::MOVE),
        kinds(kind::AUTHORIZED, kind::CHANGE_USERS),
        kinds(kind::IMPORT, kind::END_IMPORT),
    ];
    type Command = Command;
    type CommandResult = KeysResult;
    type DecodeError = DecodeError;
    type Feed = KeysFeed;
    type LeaderState = LeaseTracker;

    fn open(tables: &Tables) -> Self {
        Self::open(tables)
    }

    fn new_feed(bytes_max: usize) -> KeysFeed {
        KeysFeed::new(REVISION_FIRST, bytes_max)
    }

    fn restart_feed(&self, feed: &KeysFeed) {
        feed.restart(self.revision());
        feed.set_auth_check(self.auth_check);
    }

    fn decode(command: &Bytes) -> Result<Command, DecodeError> {
        super::decode(command)
    }

    fn inner_command_kind(command: &Bytes) -> Option<(u8, u8)> {
        crate::encoding::inner_command_kind(command, kind::AUTHORIZED)
    }

    fn needs_disk_space(command: &Command) -> bool {
        command.needs_disk_space()
    }

    fn authorized_at(command: &Command) -> AuthorizedAt {
        users::authorized_at(command)
    }

    fn stale_auth_result(&self, current: AuthRevision) -> KeysResult {
        KeysResult::StaleAuth { revision: self.revision(), current }
    }

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<KeysResult> {
        self.apply(tables, command, timestamps, cursor)
    }

    fn restore_after_rollback(&mut self, tables: &Tables) {
        let replaced = std::mem::replace(self, Self::open(tables));
        self.inherit_history_pins(replaced);
    }

    fn publish(&mut self, result: &KeysResult, feed: &KeysFeed) -> bool {
        if matches!(result, KeysResult::UsersChanged { .. }) {
            feed.set_auth_check(self.auth_check);
        }
        self.take_events().into_iter().for_each(|events| feed.push(events));
        if matches!(result, KeysResult::Import { .. }) && feed.next_revision() <= self.revision() {
            feed.restart(self.revision());
        }
        matches!(result, KeysResult::Compact { .. } | KeysResult::Import { .. })
    }

    fn run_background_work(&mut self, tables: &mut Tables, records_max: usize) -> bool {
        self.compact_step(tables, records_max)
    }

    fn is_auth_enabled(tables: &Tables) -> bool {
        users_state(tables).enabled
    }
}
