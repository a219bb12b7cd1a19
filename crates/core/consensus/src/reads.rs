//! Read rounds: what a read asks a majority, and who asked.

use quorate_ids::MemberId;

/// What ties an answer to its question: the member that asked, and a number that it never uses again. The leader keeps
/// one open round per token, so tokens of different members must differ; that is why the member is part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReadToken {
    pub member: MemberId,
    pub number: u64,
}

impl ReadToken {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [self.member.0.to_le_bytes(), self.number.to_le_bytes()].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[member, number], []) = bytes.as_chunks() else { return None };
        Some(Self { member: MemberId(u64::from_le_bytes(member)), number: u64::from_le_bytes(number) })
    }
}

/// What became of a question for the read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum ReadOutcome {
    /// A round has begun; the answer comes in [`crate::Ready::reads`]. It may never come: the leader changes, or a
    /// message is lost, or a leader that was asked has no commit of its term yet. Ask again, with a fresh number, when
    /// the role or leader changes or a heartbeat or two pass without an answer.
    Started,
    /// This leader has not committed an entry of its own term yet, so it cannot know what is committed. Ask again, with
    /// a fresh number, when its first entry is committed.
    NoCommitInTerm,
    /// Nobody to ask: no leader is known.
    NoLeader,
    /// As many rounds as `reads_pending_max` are open already. Share one of them.
    Full,
}
