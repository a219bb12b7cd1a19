//! The traits and descriptors that every model implements.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::{Store, TableId, Tables};

use crate::accounts::AuthorizedAt;
use crate::{ApplyCursor, ApplyStep, AuthRevision, EntryTimestamps};

/// Identifies the model to which a command belongs. The number is stored in the log and is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelId(pub u16);

impl ModelId {
    /// The member's own commands: membership and the cluster version.
    pub const MEMBER: Self = Self(0);
}

/// A version number that determines which command kinds a binary supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureVersion(pub u16);

impl FeatureVersion {
    /// The first feature version, which every binary supports.
    pub const BASE: Self = Self(1);
}

/// A range of command kinds in one encoding version, and the feature version that introduced them.
#[derive(Clone, Copy, Debug)]
pub struct CommandKind {
    pub model: ModelId,
    pub first: u8,
    pub last: u8,
    pub version: u8,
    pub since: FeatureVersion,
}

/// The description of a table that belongs to a model. Two models never share a table.
#[derive(Clone, Copy, Debug)]
pub struct TableSpec {
    pub id: TableId,
    pub model: ModelId,
    /// Whether members compare this table's hash. If so, its contents are identical on all members at the
    /// same applied index.
    pub compared: bool,
    /// The command kind that populates this table, or `None` if all versions know the table. A binary that
    /// supports that kind knows the table. Older members compare hashes without the table, which gives the
    /// same result as long as it is empty.
    pub filled_by: Option<u8>,
    /// Whether the table is paged. Its rows are then read with [`Tables::get_row`] and [`Tables::walk`],
    /// which may require a leaf to be loaded first. This flag must not change once the table has rows.
    pub is_larger_than_memory: bool,
}

impl TableSpec {
    /// Describes a table that all versions know and that is identical on all members.
    #[must_use]
    pub const fn compared(id: TableId, model: ModelId) -> Self {
        Self { id, model, compared: true, filled_by: None, is_larger_than_memory: false }
    }

    /// Describes a table whose contents are local to each member.
    #[must_use]
    pub const fn local(id: TableId, model: ModelId) -> Self {
        Self { id, model, compared: false, filled_by: None, is_larger_than_memory: false }
    }

    /// Marks the table as empty until a command of this kind is applied, so that it can be introduced
    /// together with that kind.
    #[must_use]
    pub const fn filled_by(self, kind: u8) -> Self {
        Self { filled_by: Some(kind), ..self }
    }

    #[must_use]
    pub const fn larger_than_memory(self) -> Self {
        Self { is_larger_than_memory: true, ..self }
    }
}

/// A deterministic state machine over its own tables. It owns no durable state, and its caches can be rebuilt
/// from the tables.
pub trait Model: Sized {
    const ID: ModelId;
    /// The model's tables. Their hashes are combined in this order, so it must never change. New tables may
    /// be inserted anywhere.
    const TABLES: &'static [TableSpec];
    const COMMAND_KINDS: &'static [CommandKind];
    type Command: Clone + Debug + PartialEq;
    type CommandResult: Clone + Debug + PartialEq;
    type DecodeError: std::error::Error + Copy + Eq + 'static;
    /// The buffer of recent events. The apply stage pushes to it, and all readers share it.
    type Feed;
    type LeaderState: LeaderState<Self>;

    /// Opens the model on the current contents of `tables`.
    fn open(tables: &Tables) -> Self;

    /// Creates an empty feed limited to `bytes_max`.
    fn new_feed(bytes_max: usize) -> Self::Feed;

    /// Restarts the feed at the state of the tables. Called after the model is opened.
    fn restart_feed(&self, feed: &Self::Feed);

    fn decode(command: &Bytes) -> Result<Self::Command, Self::DecodeError>;

    /// Returns the kind and version of the inner command, if the command wraps one on behalf of a user.
    fn inner_command_kind(_command: &Bytes) -> Option<(u8, u8)> {
        None
    }

    /// Returns whether a command may use more disk space than it frees. Such commands are rejected while the
    /// disk is full.
    fn needs_disk_space(command: &Self::Command) -> bool;

    /// Returns the auth revision at which a command was authorized.
    fn authorized_at(_command: &Self::Command) -> AuthorizedAt {
        AuthorizedAt::NotRequired
    }

    /// Returns the result of a command that was rejected because it was not authorized at the current auth
    /// revision.
    fn stale_auth_result(&self, _current: AuthRevision) -> Self::CommandResult {
        unreachable!("no command of this model requires authorization")
    }

    /// Applies a command, or one slice of it. The caller must have called [`Tables::begin_command`] once for
    /// the command.
    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Self::Command,
        timestamps: &EntryTimestamps,
        cursor: &mut ApplyCursor,
    ) -> ApplyStep<Self::CommandResult>;

    /// Restores the caches after a call to [`Self::apply`] was interrupted at an arbitrary table operation
    /// and its changes were rolled back. The feed is not restarted. Clients can trigger this at will, so a
    /// model whose [`Self::open`] reads an unbounded number of rows must override it.
    fn restore_after_rollback(&mut self, tables: &Tables) {
        *self = Self::open(tables);
    }

    /// Returns whether a command keeps its progress across [`ApplyStep::NeedBodies`] instead of repeating the
    /// slice. What its last attempt reads then depends on the member's caches, so its reads are not counted,
    /// and the size of the command must bound them.
    fn resumes_after_loading(_command: &Self::Command) -> bool {
        false
    }

    /// Publishes the changes of a completed command to the feed. Returns whether the command left background
    /// work.
    fn publish(&mut self, result: &Self::CommandResult, feed: &Self::Feed) -> bool;

    /// Performs one slice of background work, covering about `records_max` records. Returns whether more
    /// remains.
    fn run_background_work(&mut self, _tables: &mut Tables, _records_max: usize) -> bool {
        false
    }

    /// Returns whether the tables still hold data that entries up to `through` have removed or abandoned, and
    /// that later entries will delete. An erasure waits until they do not.
    fn has_pending_removals(_tables: &Tables, _through: LogIndex) -> bool {
        false
    }

    /// Returns whether authentication is enabled for this model's clients.
    fn is_auth_enabled(_tables: &Tables) -> bool {
        false
    }
}

/// The in-memory state that only the leader keeps for a model, such as deadlines, liveness and pending
/// queries. It is reset in each term.
pub trait LeaderState<M: Model>: Default {
    /// A client's query to the leader. The result is sent after a quorum has confirmed the leadership.
    type Query: Copy + Debug + Eq;
    type QueryResult: Copy + Debug + Eq;

    /// Records that the log is applied up to an entry of the current term. `time` is the greatest entry
    /// timestamp so far.
    fn on_log_applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic);

    /// Records that a command was applied, in the given term and at the given cluster time. Appends the
    /// results of the queries that were waiting for it.
    fn on_command_applied(
        &mut self,
        command: &M::Command,
        result: &M::CommandResult,
        applied_at: (Term, ClusterTime),
        now: Monotonic,
        results: &mut Vec<(RequestOrigin, Self::QueryResult)>,
    );

    /// Runs a query. Returns `None` if [`Self::on_command_applied`] will produce the result later.
    fn query(
        &mut self,
        origin: RequestOrigin,
        query: Self::Query,
        now: Monotonic,
    ) -> Option<Self::QueryResult>;

    /// Returns the earliest deadline.
    fn next_deadline(&self, model: &M) -> Option<Monotonic>;

    /// Returns a command that expires something whose deadline has passed by `now`. Call this repeatedly
    /// until it returns `None`.
    ///
    /// The command includes the term in which it was created, and has no effect if it is committed in a later
    /// term. `wall` is this member's wall clock time.
    fn next_due_command(&mut self, model: &M, term: Term, now: Monotonic, wall: WallTime) -> Option<Bytes>;
}

/// The implementation for models that have no leader-only state.
impl<M: Model> LeaderState<M> for () {
    type Query = NoQuery;
    type QueryResult = NoQuery;

    fn on_log_applied(&mut self, _: &Store, _: ClusterTime, _: Monotonic) {}

    fn on_command_applied(
        &mut self,
        _: &M::Command,
        _: &M::CommandResult,
        _: (Term, ClusterTime),
        _: Monotonic,
        _: &mut Vec<(RequestOrigin, NoQuery)>,
    ) {
    }

    fn query(&mut self, _: RequestOrigin, query: NoQuery, _: Monotonic) -> Option<NoQuery> {
        match query {}
    }

    fn next_deadline(&self, _: &M) -> Option<Monotonic> {
        None
    }

    fn next_due_command(&mut self, _: &M, _: Term, _: Monotonic, _: WallTime) -> Option<Bytes> {
        None
    }
}

/// The uninhabited query and result type of models that support no queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoQuery {}
