//! Quorate's own types for log entries and the hard state.
//!
//! Internally, entries use the `raft` crate's type. A membership entry carries our encoding (see
//! [`crate::MembershipEntry`]) in that type's `context` field. Its `data` field matters only when the entry
//! is proposed, so it is neither sent nor stored.

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId, Term};
use raft::eraftpb;

/// The kind of a log entry. The discriminants are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// The first entry of a new leader. Its data is empty.
    Empty = 0,
    /// A command. Its data is never empty.
    Command = 1,
    /// A membership change. Its data decodes as a [`crate::MembershipEntry`].
    Membership = 2,
}

impl EntryKind {
    /// Returns the byte that encodes this kind in messages, and that a log may use too.
    #[must_use]
    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns the kind that `code` encodes, if any.
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Empty, Self::Command, Self::Membership].into_iter().find(|kind| kind.code() == code)
    }

    /// Returns whether an entry of this kind may have `len` bytes of data.
    pub(crate) fn is_valid_len(self, len: usize) -> bool {
        match self {
            Self::Empty => len == 0,
            Self::Command | Self::Membership => len > 0,
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: LogIndex,
    pub term: Term,
    pub kind: EntryKind,
    pub data: Bytes,
}

impl Entry {
    pub(crate) fn into_raft(self) -> eraftpb::Entry {
        raft_entry(self.kind, self.term.0, self.index.0, self.data)
    }

    pub(crate) fn from_raft(entry: &eraftpb::Entry) -> Self {
        Self {
            index: LogIndex(entry.index),
            term: Term(entry.term),
            kind: kind(entry),
            data: payload(entry).clone(),
        }
    }
}

/// Returns the kind of a `raft` entry.
pub(crate) fn kind(entry: &eraftpb::Entry) -> EntryKind {
    match entry.get_entry_type() {
        eraftpb::EntryType::EntryNormal if entry.data.is_empty() => EntryKind::Empty,
        eraftpb::EntryType::EntryNormal => EntryKind::Command,
        eraftpb::EntryType::EntryConfChange | eraftpb::EntryType::EntryConfChangeV2 => EntryKind::Membership,
    }
}

/// Returns the bytes of a `raft` entry that are sent and stored.
pub(crate) fn payload(entry: &eraftpb::Entry) -> &Bytes {
    match kind(entry) {
        EntryKind::Membership => &entry.context,
        EntryKind::Empty | EntryKind::Command => &entry.data,
    }
}

/// Builds a `raft` entry from received or restored parts.
pub(crate) fn raft_entry(kind: EntryKind, term: u64, index: u64, data: Bytes) -> eraftpb::Entry {
    let mut entry = eraftpb::Entry { term, index, ..Default::default() };
    match kind {
        EntryKind::Empty => {}
        EntryKind::Command => entry.data = data,
        EntryKind::Membership => {
            entry.set_entry_type(eraftpb::EntryType::EntryConfChangeV2);
            entry.context = data;
        }
    }
    entry
}

/// The Raft state that must survive a restart, in addition to the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that this member has seen.
    pub term: Term,
    /// The member that it voted for in that term.
    pub vote: Option<MemberId>,
    /// The highest index that it knows to be committed.
    pub commit: LogIndex,
}

impl HardState {
    pub(crate) fn to_raft(self) -> eraftpb::HardState {
        eraftpb::HardState {
            term: self.term.0,
            vote: self.vote.map_or(0, |vote| vote.0),
            commit: self.commit.0,
            ..Default::default()
        }
    }

    pub(crate) fn from_raft(state: &eraftpb::HardState) -> Self {
        Self { term: Term(state.term), vote: optional_member_id(state.vote), commit: LogIndex(state.commit) }
    }
}

/// Converts a `raft` member ID, in which 0 means none.
pub(crate) fn optional_member_id(id: u64) -> Option<MemberId> {
    (id != 0).then_some(MemberId(id))
}
