//! The state machines that interpret the commands in the Raft log. This crate performs no I/O.
//!
//! A *model* is a deterministic state machine over the store's tables. Invariants:
//!
//! - `apply` reads only the command, its [`EntryTimestamps`] and the tables. It never reads a clock, a
//!   setting or a random number.
//! - A model owns no durable state. All of it is stored in tables, and any cache can be rebuilt from them.
//! - A command changes nothing before it has returned its last [`ApplyStep::NeedBodies`]. A rejected command
//!   changes nothing at all.
//! - Every command has a work budget ([`WORK_BUDGET`]). One that exceeds it is rolled back and rejected.
//! - A command that touches many records is applied in *slices* ([`ApplyStep::More`]). It keeps its progress
//!   in the [`ApplyCursor`], which checkpoints persist. Readers never see a partially applied command: they
//!   pin a revision, and a command's revision becomes visible only after its last slice.

#![forbid(unsafe_code)]

pub mod accounts;
mod auth_records;
mod budget;
pub mod bump;
mod encoding;
pub mod erasure;
mod expiry_clock;
pub mod feed;
pub mod jobs;
pub mod keys;
mod model;
pub mod mutants;
mod registry;
mod scans;
pub mod staged;
pub mod streams;
pub mod tree;

pub use auth_records::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_RECORDS_MAX, AuthRevision,
    Authorization,
};
pub use budget::{ApplyRejection, BudgetShare, CommandBudget, WORK_BUDGET};
pub use feed::EventsEvicted;
pub use model::{CommandKind, FeatureVersion, LeaderState, Model, ModelId, NoQuery, TableSpec};
pub use registry::{
    COMMAND_KINDS, ChangeFeeds, Command, CommandResult, DecodeError, LeaderStates, Models, Query,
    QueryResult, RegisteredModel, TABLES, has_pending_removals, inner_command_kind, is_auth_enabled, table,
    table_hashes, tables_larger_than_memory,
};

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Term, WallTime};
use quorate_store::BodyLocation;

/// The maximum number of records that one slice of a command may touch.
pub const SLICE_RECORDS_MAX: usize = 4096;

/// The index, term and timestamps of the log entry that carries a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryTimestamps {
    pub index: LogIndex,
    pub term: Term,
    pub cluster_time: ClusterTime,
    pub wall_time: WallTime,
}

/// The progress of a command between slices, and the uncached bodies that were loaded for it.
#[derive(Clone, Debug, Default)]
pub struct ApplyCursor {
    /// Model-specific progress, empty at the start of a command. Limited to [`quorate_store::ROW_BYTES_MAX`].
    pub state: Vec<u8>,
    /// The bodies requested by [`ApplyStep::NeedBodies`]. They are valid for this command only and are never
    /// persisted.
    pub loaded: BTreeMap<BodyLocation, Bytes>,
    /// The command's work budget. [`Models::apply`] maintains it, and models do not change it.
    pub budget: CommandBudget,
}

impl ApplyCursor {
    /// Returns whether no slice of the command has run yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.state.is_empty()
    }
}

/// The outcome of one call to `apply`.
#[derive(Clone, Debug, PartialEq)]
pub enum ApplyStep<R> {
    /// The command is complete.
    Done(R),
    /// One slice is complete. Call `apply` again with the same cursor.
    More,
    /// Nothing was changed. Load these bodies into [`ApplyCursor::loaded`] and call `apply` again.
    NeedBodies(Vec<BodyLocation>),
}

impl<R> ApplyStep<R> {
    /// Converts the result of a completed command, and leaves the other variants unchanged.
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> ApplyStep<T> {
        match self {
            Self::Done(result) => ApplyStep::Done(convert(result)),
            Self::More => ApplyStep::More,
            Self::NeedBodies(locations) => ApplyStep::NeedBodies(locations),
        }
    }
}
