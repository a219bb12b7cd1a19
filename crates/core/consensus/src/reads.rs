//! Types for read rounds, in which a leader confirms a read index with a quorum.

use quorate_ids::MemberId;

/// Matches a read index response to its request. It consists of the requesting member and a number that this
/// member never reuses. The member is included because the leader keeps one round per token, so tokens of
/// different members must differ.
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

/// The immediate result of a read index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum ReadOutcome {
    /// A round has started, and its result will appear in [`crate::Ready::reads`]. It may never arrive if the
    /// leader changes, a message is lost, or the leader has not committed an entry of its term yet. Retry
    /// with a new number when the role or leader changes, or after one or two heartbeat intervals without a
    /// result.
    Started,
    /// This leader has not committed an entry of its own term yet, so it does not know the commit index.
    /// Retry with a new number once its first entry is committed.
    NoCommitInTerm,
    /// No leader is known.
    NoLeader,
    /// `reads_pending_max` rounds are already pending. The read should share one of them.
    Full,
}
