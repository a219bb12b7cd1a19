//! Raft messages between members. A message is opaque and always internally consistent.
//!
//! A [`Message`] can come only from this member's own consensus instance or from [`Message::decode`], which
//! validates it.

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId, Term};
use raft::eraftpb::{self, MessageType};

use crate::codec::{self, DecodeError};
use crate::entry::{Entry, payload};
use crate::membership::SnapshotPoint;

/// The type of a message. The discriminants are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    Append = 1,
    AppendResponse = 2,
    RequestVote = 3,
    RequestVoteResponse = 4,
    RequestPreVote = 5,
    RequestPreVoteResponse = 6,
    Snapshot = 7,
    Heartbeat = 8,
    HeartbeatResponse = 9,
    TimeoutNow = 10,
    ReadIndex = 11,
    ReadIndexResponse = 12,
}

/// Maps each kind to the `raft` crate's message type. That crate's other types are either local to one
/// process, or are forwarded proposals and transfers, which Quorate does not use.
const KINDS: [(MessageKind, MessageType); 12] = [
    (MessageKind::Append, MessageType::MsgAppend),
    (MessageKind::AppendResponse, MessageType::MsgAppendResponse),
    (MessageKind::RequestVote, MessageType::MsgRequestVote),
    (MessageKind::RequestVoteResponse, MessageType::MsgRequestVoteResponse),
    (MessageKind::RequestPreVote, MessageType::MsgRequestPreVote),
    (MessageKind::RequestPreVoteResponse, MessageType::MsgRequestPreVoteResponse),
    (MessageKind::Snapshot, MessageType::MsgSnapshot),
    (MessageKind::Heartbeat, MessageType::MsgHeartbeat),
    (MessageKind::HeartbeatResponse, MessageType::MsgHeartbeatResponse),
    (MessageKind::TimeoutNow, MessageType::MsgTimeoutNow),
    (MessageKind::ReadIndex, MessageType::MsgReadIndex),
    (MessageKind::ReadIndexResponse, MessageType::MsgReadIndexResp),
];

impl MessageKind {
    /// Returns the kind that `code` encodes, together with the corresponding `raft` type.
    pub(crate) fn from_code(code: u8) -> Option<(Self, MessageType)> {
        KINDS.iter().copied().find(|(kind, _)| *kind as u8 == code)
    }
}

/// The range of the log that an append covers: the entries after `after`, up to and including `through`. The
/// two are equal if the append has no entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendSpan {
    pub after: LogIndex,
    pub through: LogIndex,
}

/// A follower's response to an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResult {
    /// The follower's log matches the leader's up to `through`.
    Accepted { through: LogIndex },
    /// The follower's log ends before `after` or conflicts with the leader's at that index.
    Rejected { after: LogIndex },
}

/// A message from one member to another.
#[derive(Clone, PartialEq)]
pub struct Message {
    kind: MessageKind,
    pub(crate) raft: eraftpb::Message,
}

impl Message {
    /// Returns the sender.
    #[must_use]
    pub fn from(&self) -> MemberId {
        MemberId(self.raft.from)
    }

    /// Returns the receiver.
    #[must_use]
    pub fn to(&self) -> MemberId {
        MemberId(self.raft.to)
    }

    /// Returns the sender's term, or [`Term::ZERO`] for [`MessageKind::ReadIndex`], which has no term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.raft.term)
    }

    /// Returns the type of the message.
    #[must_use]
    pub fn kind(&self) -> MessageKind {
        self.kind
    }

    /// Returns the total data size of the log entries in the message. A read token, which is also stored in
    /// an entry, does not count.
    #[must_use]
    pub fn entries_bytes(&self) -> usize {
        self.raft.entries.iter().take(self.entries_count()).map(|entry| payload(entry).len()).sum()
    }

    /// Returns the number of log entries in the message.
    #[must_use]
    pub fn entries_count(&self) -> usize {
        if self.kind == MessageKind::Append { self.raft.entries.len() } else { 0 }
    }

    /// Returns the commit index that an append or a heartbeat reports.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        LogIndex(self.raft.commit)
    }

    /// Lowers the commit index that an append or a heartbeat reports to at most `limit`. The receiver then
    /// learns of the later commits from another message.
    pub fn lower_commit(&mut self, limit: LogIndex) {
        self.raft.commit = self.raft.commit.min(limit.0);
    }

    /// Returns the range that an append covers, or `None` for other kinds.
    #[must_use]
    pub fn append_span(&self) -> Option<AppendSpan> {
        (self.kind == MessageKind::Append).then(|| {
            let after = LogIndex(self.raft.index);
            let through = self.raft.entries.last().map_or(after, |entry| LogIndex(entry.index));
            AppendSpan { after, through }
        })
    }

    /// Returns the result in an append response, or `None` for other kinds.
    #[must_use]
    pub fn append_result(&self) -> Option<AppendResult> {
        let index = LogIndex(self.raft.index);
        (self.kind == MessageKind::AppendResponse).then_some(if self.raft.reject {
            AppendResult::Rejected { after: index }
        } else {
            AppendResult::Accepted { through: index }
        })
    }

    /// Returns the log entries in the message.
    pub fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        self.raft.entries.iter().take(self.entries_count()).map(Entry::from_raft)
    }

    /// Returns the snapshot that the sender offers, if this is a snapshot message. The receiver must fetch
    /// the store's files before it steps the message, however long that takes.
    #[must_use]
    pub fn snapshot_point(&self) -> Option<SnapshotPoint> {
        (self.kind == MessageKind::Snapshot).then(|| SnapshotPoint::from_raft(self.raft.get_snapshot()))
    }

    /// Appends the encoding specified in `docs/formats/raft-messages.md` to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        codec::encode(self.kind, &self.raft, out);
    }

    /// Decodes one message, which must span all of `bytes`. Entry data is copied; see
    /// [`Self::decode_shared`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > crate::MESSAGE_BYTES_MAX {
            return Err(DecodeError::TooLong { len: bytes.len() });
        }
        Self::decode_shared(&Bytes::copy_from_slice(bytes))
    }

    /// Decodes like [`Self::decode`], but entry data shares memory with `bytes` instead of being copied.
    pub fn decode_shared(bytes: &Bytes) -> Result<Self, DecodeError> {
        codec::decode(bytes).map(|(kind, raft)| Self { kind, raft })
    }

    /// Wraps a `raft` message. Returns `None` for a type that is never sent to a peer.
    pub(crate) fn from_raft(raft: eraftpb::Message) -> Option<Self> {
        let (kind, _) = KINDS.iter().find(|(_, raft_type)| *raft_type == raft.get_msg_type())?;
        Some(Self { kind: *kind, raft })
    }

    /// Makes a vote request look as if the candidate's log were empty, so that it is rejected.
    pub(crate) fn clear_candidate_log(&mut self) {
        (self.raft.index, self.raft.log_term) = (0, 0);
    }

    /// Replaces the sender and the term of the message.
    pub(crate) fn readdress(&mut self, from: u64, term: u64) {
        self.raft.from = from;
        self.raft.term = term;
    }
}

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let m = &self.raft;
        write!(f, "{:?} {:x}->{:x} term {}", self.kind, m.from, m.to, m.term)?;
        match self.kind {
            MessageKind::Append => {
                write!(f, " after {}/{} commit {}", m.index, m.log_term, m.commit)?;
                if let (Some(first), Some(last)) = (m.entries.first(), m.entries.last()) {
                    write!(f, " entries {}/{}..={}/{}", first.index, first.term, last.index, last.term)?;
                }
                Ok(())
            }
            MessageKind::AppendResponse if m.reject => {
                write!(f, " rejects {} hint {}/{}", m.index, m.reject_hint, m.log_term)
            }
            MessageKind::AppendResponse => write!(f, " has {}", m.index),
            MessageKind::RequestVote | MessageKind::RequestPreVote => {
                write!(f, " last {}/{}", m.index, m.log_term)?;
                if m.context.is_empty() { Ok(()) } else { write!(f, " transfer") }
            }
            MessageKind::RequestVoteResponse | MessageKind::RequestPreVoteResponse => {
                write!(f, " {}", if m.reject { "rejects" } else { "grants" })
            }
            MessageKind::Snapshot => {
                let point = SnapshotPoint::from_raft(m.get_snapshot());
                write!(f, " at {}/{}", point.index, point.term)
            }
            MessageKind::Heartbeat | MessageKind::HeartbeatResponse => {
                write!(f, " commit {}", m.commit)?;
                if m.context.is_empty() { Ok(()) } else { write!(f, " with read") }
            }
            MessageKind::ReadIndexResponse => write!(f, " index {}", m.index),
            MessageKind::TimeoutNow | MessageKind::ReadIndex => Ok(()),
        }
    }
}

/// Splits an append with more than `bytes_max` bytes of entries into several consecutive appends. The `raft`
/// crate merges the appends of one iteration without a size limit.
pub(crate) fn split_append(mut message: eraftpb::Message, bytes_max: usize) -> Vec<eraftpb::Message> {
    let total: usize = message.entries.iter().map(|entry| payload(entry).len()).sum();
    if message.get_msg_type() != MessageType::MsgAppend || total <= bytes_max {
        return vec![message];
    }
    let entries: Vec<eraftpb::Entry> = message.take_entries().into();
    let mut parts = Vec::new();
    let mut part = message.clone();
    let mut part_bytes = 0;
    for entry in entries {
        let len = payload(&entry).len();
        if part_bytes > 0 && part_bytes + len > bytes_max {
            let last = part.entries.last().expect("a part with a nonzero size has an entry");
            let mut next = message.clone();
            (next.index, next.log_term) = (last.index, last.term);
            parts.push(std::mem::replace(&mut part, next));
            part_bytes = 0;
        }
        part_bytes += len;
        part.entries.push(entry);
    }
    parts.push(part);
    parts
}

/// Corrects an append's previous index and term to match its first entry. `term_of` looks up the term of an
/// entry in the leader's log. If that term is no longer known, the append is dropped, which is as safe as
/// network loss.
///
/// This works around a bug in the `raft` crate (0.7), which merges new entries into an empty append for the
/// same follower that is still in its outbox, regardless of that append's previous index. The indexes differ
/// once a follower's log has turned out to be shorter than assumed, and the follower would then append old
/// entries after newer ones.
pub(crate) fn fix_previous_index(
    mut message: eraftpb::Message,
    term_of: impl Fn(u64) -> Option<u64>,
) -> Option<eraftpb::Message> {
    let Some(first) = message.entries.first().map(|entry| entry.index) else { return Some(message) };
    if message.get_msg_type() == MessageType::MsgAppend && message.index + 1 != first {
        message.index = first - 1;
        message.log_term = if message.index == 0 { 0 } else { term_of(message.index)? };
    }
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(index: u64, log_term: u64, entries: &[u64]) -> eraftpb::Message {
        let entry = |index: &u64| eraftpb::Entry { index: *index, term: 2, ..Default::default() };
        let mut message = eraftpb::Message { index, log_term, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(entries.iter().map(entry).collect::<Vec<_>>().into());
        message
    }

    #[test]
    fn previous_index_is_corrected_for_merged_entries() {
        let fixed =
            fix_previous_index(append(614, 2, &[552, 553]), |index| (index == 551).then_some(1)).unwrap();
        assert_eq!((fixed.index, fixed.log_term), (551, 1));
        assert_eq!(fixed.entries.len(), 2);
        assert!(
            fix_previous_index(append(614, 2, &[552]), |_| None).is_none(),
            "the previous entry has been compacted"
        );
        let consistent = append(551, 1, &[552]);
        assert_eq!(fix_previous_index(consistent.clone(), |_| None), Some(consistent));
        let empty = append(614, 2, &[]);
        assert_eq!(fix_previous_index(empty.clone(), |_| None), Some(empty));
    }
}
