//! The list of all models, and the types generated from it that the member's apply stage drives.
//!
//! To add a model, add a directory next to the others and a line to the list at the end of this file.
//!
//! Invariants:
//!
//! - The enums are closed and hold commands by value, so dispatching to a model allocates nothing.
//! - Two models never share a table.
//! - A model's background work and expiries never touch another model's tables.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, RequestOrigin, Revision, Term, WallTime};
use quorate_store::{Store, TableId, Tables};

use crate::budget::{ApplyRejection, apply_within_budget};
use crate::mutants::planted;
use crate::{ApplyCursor, ApplyStep, CommandKind, EntryTimestamps, LeaderState, Model, ModelId, TableSpec};

/// Conversions between the types of one registered model and the enums that cover all models.
pub trait RegisteredModel: Model {
    /// Extracts this model's command result. Returns `None` if the result belongs to another model.
    fn unwrap_result(result: CommandResult) -> Option<Self::CommandResult>;
    fn wrap_query(query: <Self::LeaderState as LeaderState<Self>>::Query) -> Query;
    /// Extracts this model's query result. Returns `None` if the result belongs to another model.
    fn unwrap_query_result(
        result: QueryResult,
    ) -> Option<<Self::LeaderState as LeaderState<Self>>::QueryResult>;
}

/// A model and its change feed.
struct ModelWithFeed<M: Model> {
    model: M,
    feed: Arc<M::Feed>,
    /// Whether the model may have pending background work.
    has_background_work: bool,
}

impl<M: Model> ModelWithFeed<M> {
    fn open(tables: &Tables, feed: Arc<M::Feed>) -> Self {
        let model = M::open(tables);
        model.restart_feed(&feed);
        Self { model, feed, has_background_work: true }
    }
}

macro_rules! models {
    ($($id:ident = $number:literal, $name:ident in $field:ident: $model:ty;)+) => {
        impl ModelId {
            $(pub const $id: Self = Self($number);)+

            /// Returns the name of the model, for messages.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    Self::MEMBER => "membership",
                    $(Self::$id => stringify!($field),)+
                    _ => "unknown",
                }
            }
        }

        /// A command of any model.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Command {
            $($name(<$model as Model>::Command)),+
        }

        /// The result of a command of any model.
        #[derive(Clone, Debug, PartialEq)]
        pub enum CommandResult {
            $($name(<$model as Model>::CommandResult),)+
            /// The command was rejected without a result of its model, and changed nothing.
            Rejected(ApplyRejection),
        }

        /// A query to the leader, for any model.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Query {
            $($name(<<$model as Model>::LeaderState as LeaderState<$model>>::Query)),+
        }

        /// The result of a query to the leader.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum QueryResult {
            $($name(<<$model as Model>::LeaderState as LeaderState<$model>>::QueryResult)),+
        }

        /// The reason why bytes cannot be decoded as a command that this binary supports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum DecodeError {
            #[error("the command is for model {0}, which this binary does not support; run a newer version \
                 of Quorate")]
            UnknownModel(u16),
            $(#[error(transparent)] $name(<$model as Model>::DecodeError)),+
        }

        /// The command kinds of all models.
        pub const COMMAND_KINDS: &[&[CommandKind]] = &[$(<$model>::COMMAND_KINDS),+];
        /// The tables of all models.
        pub const TABLES: &[&[TableSpec]] = &[$(<$model>::TABLES),+];

        $(impl RegisteredModel for $model {
            fn unwrap_result(result: CommandResult) -> Option<Self::CommandResult> {
                if let CommandResult::$name(result) = result { Some(result) } else { None }
            }

            fn wrap_query(query: <Self::LeaderState as LeaderState<Self>>::Query) -> Query {
                Query::$name(query)
            }

            fn unwrap_query_result(result: QueryResult) -> Option<<Self::LeaderState as LeaderState<Self>>::QueryResult> {
                match result {
                    QueryResult::$name(result) => Some(result),
                    // Unreachable if no other model supports queries.
                    #[allow(unreachable_patterns)]
                    _ => None,
                }
            }
        })+

        impl Command {
            /// Decodes a command of `model`. The member's own commands (`ModelId::MEMBER`) are not handled
            /// here.
            pub fn decode(model: ModelId, bytes: &Bytes) -> Result<Self, DecodeError> {
                match model {
                    $(<$model>::ID => <$model>::decode(bytes).map(Self::$name).map_err(DecodeError::$name),)+
                    other => Err(DecodeError::UnknownModel(other.0)),
                }
            }

            /// Returns whether this command may use more disk space than it frees. Such commands are rejected
            /// while the disk is full.
            #[must_use]
            pub fn needs_disk_space(&self) -> bool {
                match self {
                    $(Self::$name(command) => <$model>::needs_disk_space(command),)+
                }
            }
        }

        /// Returns the kind and version of the inner command, if `command` wraps one on behalf of a user.
        #[must_use]
        pub fn inner_command_kind(model: ModelId, command: &Bytes) -> Option<(u8, u8)> {
            match model {
                $(<$model>::ID => <$model>::inner_command_kind(command),)+
                _ => None,
            }
        }

        /// Returns whether authentication is enabled for any API.
        #[must_use]
        pub fn is_auth_enabled(tables: &Tables) -> bool {
            $(<$model>::is_auth_enabled(tables))||+
        }

        /// Returns whether any model has unfinished removals; see [`Model::has_pending_removals`].
        #[must_use]
        pub fn has_pending_removals(tables: &Tables, through: LogIndex) -> bool {
            $(<$model>::has_pending_removals(tables, through))||+
        }

        /// The change feeds of all models. The apply stage pushes to them, and all readers share them.
        #[derive(Clone)]
        pub struct ChangeFeeds {
            $(pub $field: Arc<<$model as Model>::Feed>),+
        }

        impl ChangeFeeds {
            /// Creates empty feeds, each limited to `bytes_max`.
            #[must_use]
            pub fn new(bytes_max: usize) -> Self {
                Self { $($field: Arc::new(<$model>::new_feed(bytes_max))),+ }
            }
        }

        /// All models of one member. They hold only caches; durable state is in the tables.
        pub struct Models {
            $($field: ModelWithFeed<$model>),+
        }

        impl Models {
            /// Opens the models on the current contents of `tables`, and restarts the feeds from that state.
            #[must_use]
            pub fn open(tables: &Tables, feeds: ChangeFeeds) -> Self {
                Self { $($field: ModelWithFeed::open(tables, feeds.$field)),+ }
            }

            #[must_use]
            pub fn feeds(&self) -> ChangeFeeds {
                ChangeFeeds { $($field: self.$field.feed.clone()),+ }
            }

            /// Applies a command, or one slice of it, unless it fails the auth revision check or exceeds
            /// the budget in `cursor`. The caller must have called [`Tables::begin_command`] once for the command.
            /// If the caller has begun a step, it stays open; otherwise the slice is committed.
            pub fn apply(
                &mut self,
                tables: &mut Tables,
                command: &Command,
                timestamps: &EntryTimestamps,
                cursor: &mut ApplyCursor,
            ) -> ApplyStep<CommandResult> {
                let auth_check = self.keys.model.auth_check;
                match command {
                    $(Command::$name(command) => {
                        let model = &mut self.$field.model;
                        if auth_check.rejects(<$model>::authorized_at(command)) {
                            return ApplyStep::Done(CommandResult::$name(model.stale_auth_result(auth_check.revision)));
                        }
                        match apply_within_budget(model, tables, command, timestamps, cursor) {
                            Ok(step) => step.map(CommandResult::$name),
                            Err(rejection) => ApplyStep::Done(CommandResult::Rejected(rejection)),
                        }
                    })+
                }
            }

            /// Publishes the changes of a completed command to the feeds.
            pub fn publish(&mut self, result: &CommandResult) {
                match result {
                    $(CommandResult::$name(result) => {
                        let entry = &mut self.$field;
                        entry.has_background_work |= entry.model.publish(result, &entry.feed);
                    })+
                    CommandResult::Rejected(_) => {}
                }
            }

            /// Returns whether any model has background work to do when the apply stage is idle.
            #[must_use]
            pub fn has_background_work(&self) -> bool {
                $(self.$field.has_background_work)||+
            }

            /// Performs one slice of background work, covering about `records_max` records.
            pub fn run_background_work(&mut self, tables: &mut Tables, records_max: usize) {
                $(if self.$field.has_background_work {
                    self.$field.has_background_work = self.$field.model.run_background_work(tables, records_max);
                    return;
                })+
            }
        }

        /// The leader-only state of all models for one term.
        #[derive(Default)]
        pub struct LeaderStates {
            $($field: <$model as Model>::LeaderState),+
        }

        impl LeaderStates {
            /// Records that the log is applied up to an entry of the current term. `time` is the greatest
            /// entry timestamp so far.
            pub fn on_log_applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic) {
                $(LeaderState::<$model>::on_log_applied(&mut self.$field, store, time, now);)+
            }

            /// Records that a command was applied while this member was the leader, in the given term and at
            /// the given cluster time. Returns the results of the queries that were waiting for it.
            pub fn on_command_applied(
                &mut self,
                command: &Command,
                result: &CommandResult,
                leadership: (Term, ClusterTime),
                now: Monotonic,
            ) -> Vec<(RequestOrigin, QueryResult)> {
                match (command, result) {
                    $((Command::$name(command), CommandResult::$name(result)) => {
                        let mut results = Vec::new();
                        LeaderState::<$model>::on_command_applied(&mut self.$field, command, result, leadership, now, &mut results);
                        results.into_iter().map(|(origin, result)| (origin, QueryResult::$name(result))).collect()
                    })+
                    (_, CommandResult::Rejected(_)) => Vec::new(),
                    _ => unreachable!("a command and its result belong to the same model"),
                }
            }

            /// Runs a query. Returns `None` if [`Self::on_command_applied`] will return the result later.
            pub fn query(&mut self, origin: RequestOrigin, query: Query, now: Monotonic) -> Option<QueryResult> {
                match query {
                    $(Query::$name(query) => {
                        LeaderState::<$model>::query(&mut self.$field, origin, query, now).map(QueryResult::$name)
                    })+
                }
            }

            /// Returns the earliest deadline of any model.
            #[must_use]
            pub fn next_deadline(&self, models: &Models) -> Option<Monotonic> {
                [$(self.$field.next_deadline(&models.$field.model)),+].into_iter().flatten().min()
            }

            /// Returns a command that expires something whose deadline has passed by `now`. Call this
            /// repeatedly until it returns `None`.
            pub fn next_due_command(
                &mut self,
                models: &Models,
                term: Term,
                now: Monotonic,
                wall: WallTime,
            ) -> Option<(ModelId, Bytes)> {
                $(if let Some(command) = LeaderState::next_due_command(&mut self.$field, &models.$field.model, term, now, wall) {
                    return Some((<$model>::ID, command));
                })+
                None
            }
        }
    };
}

impl Models {
    /// Rebuilds all caches from `tables` and restarts the feeds, after a panic has left them in an unknown
    /// state. The results of earlier commands stay readable.
    pub fn reopen(&mut self, tables: &Tables) {
        let reopened = Self::open(tables, self.feeds());
        let replaced = std::mem::replace(self, reopened);
        self.keys.model.inherit_history_pins(replaced.keys.model);
    }

    /// Returns the current revision of the `keys` model.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.keys.model.revision()
    }
}

/// Returns the table with this ID, or `None` if this binary does not know it.
#[must_use]
pub fn table(id: TableId) -> Option<&'static TableSpec> {
    TABLES.iter().copied().flatten().find(|table| table.id == id)
}

/// Returns the tables whose rows need not all fit in memory.
#[must_use]
pub fn tables_larger_than_memory() -> Vec<TableId> {
    let all = TABLES.iter().copied().flatten();
    all.filter(|table| table.is_larger_than_memory).map(|table| table.id).collect()
}

/// Returns the hash of each table that must be identical on all members at the same applied index.
/// `is_supported` selects the tables that the binary supports.
///
/// A table added in a later version is left out while it is empty. Members running an older version that
/// lacks the table therefore compute the same hashes during a rolling upgrade.
pub fn table_hashes(
    tables: &Tables,
    is_supported: impl Fn(&TableSpec) -> bool,
) -> impl Iterator<Item = u128> {
    let compared =
        TABLES.iter().copied().flatten().filter(move |table| table.compared && is_supported(table));
    let hashes = compared.map(|table| (table, tables.hash(table.id)));
    let is_included =
        |table: &TableSpec, hash: u128| hash != 0 || table.filled_by.is_none() || planted!(CountEmptyTables);
    hashes.filter(move |(table, hash)| is_included(table, *hash)).map(|(_, hash)| hash)
}

/// Checks at compile time that table IDs are unique.
const _: () = {
    let (mut seen, mut model) = ([false; 256], 0);
    while model < TABLES.len() {
        let mut index = 0;
        while index < TABLES[model].len() {
            let number = TABLES[model][index].id.0 as usize;
            assert!(!seen[number], "two tables have the same ID");
            seen[number] = true;
            index += 1;
        }
        model += 1;
    }
};

models! {
    KEYS = 1, Keys in keys: crate::keys::Keys;
    TREE = 2, Tree in tree: crate::tree::Tree;
    JOBS = 3, Jobs in jobs: crate::jobs::Jobs;
    STREAMS = 4, Streams in streams: crate::streams::Streams;
    ERASURE = 7, Erasure in erasure: crate::erasure::Erasures;
    STAGED = 8, Staged in staged: crate::staged::Staged;
}
