//! The `Model` implementation for the tree.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, TreeIndex, WallTime};
use quorate_store::{Store, Tables};

use super::codec::kind;
use super::{
    Command, DecodeError, EXPIRED_PER_COMMAND_MAX, FEED_EVENTS_MAX_DEFAULT, Feed, Tree, TreeResult,
    auth_state, encode, tables,
};
use crate::expiry_clock::ExpiryClock;
use crate::{
    ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, FeatureVersion, LeaderState, Model, ModelId,
    NoQuery, TableSpec,
};

const fn kinds(first: u8, last: u8) -> CommandKind {
    CommandKind { model: Tree::ID, first, last, version: 1, since: FeatureVersion::BASE }
}

impl Model for Tree {
    const ID: ModelId = ModelId::TREE;
    const TABLES: &'static [TableSpec] = tables::TABLES;
    const COMMAND_KINDS: &'static [CommandKind] =
        &[kinds(kind::SET, kind::END_IMPORT), kinds(kind::AUTHORIZED, kind::CHANGE_AUTH)];
    type Command = Command;
    type CommandResult = TreeResult;
    type DecodeError = DecodeError;
    type Feed = Feed;
    type LeaderState = ExpiryClock;

    fn open(tables: &Tables) -> Self {
        Self::open(tables)
    }

    fn new_feed(bytes_max: usize) -> Feed {
        Feed::new(TreeIndex::ZERO.next(), FEED_EVENTS_MAX_DEFAULT, bytes_max)
    }

    fn restart_feed(&self, feed: &Feed) {
        feed.restart(self.index().next());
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

    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<TreeResult> {
        self.apply(tables, command, timestamps, cursor)
    }

    fn has_pending_removals(tables: &Tables, _: quorate_ids::LogIndex) -> bool {
        tables.len(super::tables::TREE_ORPHANS) > 0
    }

    fn publish(&mut self, result: &TreeResult, feed: &Feed) -> bool {
        let index_jumped = matches!(result, TreeResult::InitialIndexSet { .. } | TreeResult::Imported { .. });
        if index_jumped && feed.next() <= self.index() {
            feed.restart(self.index().next());
        }
        feed.push(self.take_events().into_iter().map(|event| Arc::new(event.into())));
        false
    }

    fn is_auth_enabled(tables: &Tables) -> bool {
        auth_state(tables).enabled
    }
}

impl LeaderState<Tree> for ExpiryClock {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, _: &Store, time: ClusterTime, now: Monotonic) {
        self.on_entry_applied(time, now);
    }

    fn on_command_applied(
        &mut self,
        command: &Command,
        _: &TreeResult,
        (term, time): (Term, ClusterTime),
        now: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
        if matches!(command, Command::Expire { term: proposed_term, .. } if *proposed_term == term) {
            self.on_expiry_applied(time, now);
        }
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, tree: &Tree) -> Option<Monotonic> {
        self.due_at(tree.next_deadline()?)
    }

    fn next_due_command(&mut self, tree: &Tree, term: Term, now: Monotonic, _: WallTime) -> Option<Bytes> {
        let is_due = self.start_expiry_if_due(tree.next_deadline()?, now);
        is_due.then(|| encode(&Command::Expire { term, nodes_max: EXPIRED_PER_COMMAND_MAX }))
    }
}
