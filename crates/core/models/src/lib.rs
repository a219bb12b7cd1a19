//! What the log's commands mean, as pure code.
//!
//! A model is a deterministic state machine over the store's tables. Invariants:
//!
//! - `apply` reads nothing but the command, its [`Stamps`] and the tables: no clock, no flag, no random number.
//! - A model owns no durable state: all of it lives in tables; what it caches can be rebuilt from them.
//! - A command changes nothing before it returned its last [`Step::Need`]; a refused command changes nothing at all.
//! - A command that touches many records does so in slices ([`Step::More`]); what it must remember between them is in
//!   the [`Cursor`], which a checkpoint stores. No reader sees a part of a command: readers pin a revision, and a
//!   command's revision becomes visible when its last slice is done.

#![forbid(unsafe_code)]

pub mod accounts;
mod due_clock;
pub mod feed;
pub mod jobs;
pub mod keys;
mod list;
mod model;
pub mod mutants;
mod parts;
mod records;
mod scans;
pub mod staged;
pub mod streams;
pub mod tree;

pub use feed::TooOld;
pub use list::{
    Answer, Command, DecodeError, Feeds, KINDS, Leaders, Listed, Models, Question, Reply, TABLES, asks_users,
    carried, table, table_hashes, tables_larger_than_memory,
};
pub use model::{Kind, Leader, Level, Model, ModelId, Nothing, Table};
pub use records::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_RECORDS_MAX, AuthRevision, Authority,
};

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, Term, WallTime};
use quorate_store::Location;

/// Records that one slice of a command may touch.
pub const SLICE_RECORDS_MAX: usize = 4096;

/// What an entry carries besides its command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamps {
    pub index: LogIndex,
    pub term: Term,
    pub cluster_time: ClusterTime,
    pub wall_time: WallTime,
}

/// What a command remembers between slices, and the cold bodies that were loaded for it.
#[derive(Clone, Debug, Default)]
pub struct Cursor {
    /// The model's own, empty at the start of a command. Bounded by [`quorate_store::ROW_BYTES_MAX`].
    pub state: Vec<u8>,
    /// Bodies that a [`Step::Need`] asked for. Only for this command, never stored.
    pub loaded: BTreeMap<Location, Bytes>,
}

impl Cursor {
    /// No slice of the command has run yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.state.is_empty()
    }
}

/// What one call of `apply` came to.
#[derive(Clone, Debug, PartialEq)]
pub enum Step<R> {
    /// The command is done.
    Done(R),
    /// A slice is done; call again with the same cursor.
    More,
    /// Nothing was changed. Load these bodies into [`Cursor::loaded`] and call again.
    Need(Vec<Location>),
}

impl<R> Step<R> {
    /// The same step with another answer.
    pub fn map<T>(self, answer: impl FnOnce(R) -> T) -> Step<T> {
        match self {
            Self::Done(reply) => Step::Done(answer(reply)),
            Self::More => Step::More,
            Self::Need(locations) => Step::Need(locations),
        }
    }
}
