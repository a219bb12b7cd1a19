//! A read-only view of the log, for operators.

use bytes::Bytes;
use quorate_ids::{LogIndex, Term};
use quorate_models::ModelId;

use crate::membership::MembershipRequest;

/// A range of log entries, with the bounds of the log. Entries that a checkpoint has replaced are not
/// available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogView {
    /// The first index that is still available.
    pub first: LogIndex,
    /// The last index, whether durable or not.
    pub last: LogIndex,
    pub committed: LogIndex,
    /// The entries in order, starting at the requested index or else at the first available one.
    pub entries: Vec<LogEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub index: LogIndex,
    pub term: Term,
    pub content: LogContent,
}

/// The decoded content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogContent {
    /// A new leader's first entry.
    NewTerm,
    Membership(MembershipRequest),
    /// A model's command, in that model's encoding.
    Command {
        model: ModelId,
        command: Bytes,
    },
    /// An entry that this binary cannot decode.
    Unknown {
        reason: String,
    },
}
