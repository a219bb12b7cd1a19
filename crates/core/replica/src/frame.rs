//! What members say to each other, as bytes.
//!
//! A frame is: length u32 (of all that follows) | CRC32C u32 (of all that follows it) | kind u8 | group u8 = 0 | body.
//! Layouts are in `docs/formats/peer-frames.md`. Every length is checked before anything is allocated; a frame that
//! makes no sense is a typed error and ends its connection.

mod codec;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_ids::{ClusterId, MemberIdentity, Incarnation, LogIndex, MemberId, Term};
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_models::{QueryResult, ModelId, Query};

use crate::kinds::FeatureVersion;
use crate::request::MembershipRefusal;
use crate::roster::Pass;

/// The longest frame, in bytes: the record of the longest command, for a peer that lost it, with room to spare.
pub const FRAME_BYTES_MAX: usize = COMMAND_BYTES_MAX + 16 * 1024 * 1024;
/// The protocol of this file; a peer with another is refused at the handshake.
pub const PROTOCOL_VERSION: u16 = 2;
/// Length, CRC, kind and group.
pub const FRAME_HEADER_BYTES: usize = 4 + 4 + 1 + 1;
/// A snapshot chunk carries at most this many bytes of a file.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// Which of a peer's connections a frame takes: what must not wait behind data has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Votes, heartbeats, acks, read rounds.
    Control,
    /// Appends and forwarded requests.
    Entries,
    /// Snapshot files and mended records.
    Bulk,
}

impl Lane {
    pub const ALL: [Self; 3] = [Self::Control, Self::Entries, Self::Bulk];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| *lane as u8 == byte)
    }
}

/// The first frame of a connection, from each side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub version: u16,
    pub cluster: ClusterId,
    pub member: MemberId,
    pub incarnation: Incarnation,
    pub lane: Lane,
    /// Whom the caller means to talk to.
    pub to: MemberId,
}

impl Hello {
    /// What `me` says to `to`, in the protocol of this program.
    #[must_use]
    pub fn new(me: MemberIdentity, lane: Lane, to: MemberId) -> Self {
        let MemberIdentity { cluster, member, incarnation } = me;
        Self { version: PROTOCOL_VERSION, cluster, member, incarnation, lane, to }
    }
}

/// A command on its way to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub start: u64,
    pub seq: u64,
    pub body: ForwardedBody,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardedBody {
    Command { model: ModelId, command: Bytes },
    Membership { request: Bytes },
}

/// How much space a member's disk has. Each one is worse than the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    #[default]
    Enough,
    /// The reserve is whole, and not much is free beside it.
    Nearly,
    /// The disk is full: a part of the reserve is given free, or there never was one.
    Short,
    /// And less than half of the reserve is left, or there is no next segment for the log.
    Last,
}

impl Space {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        [Self::Enough, Self::Nearly, Self::Short, Self::Last].into_iter().find(|space| *space as u8 == byte)
    }

    /// Nothing may be put.
    #[must_use]
    pub fn is_full(self) -> bool {
        self >= Self::Short
    }
}

/// Why a leader did not take a forwarded command. In each case it is certain that it was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardRefusal {
    NotLeader,
    Overloaded,
    NoSpace,
    /// Not every member knows commands of this kind.
    TooNew,
    Membership(MembershipRefusal),
}

impl ForwardRefusal {
    fn code(self) -> u8 {
        match self {
            Self::NotLeader => 0,
            Self::Overloaded => 1,
            Self::NoSpace => 2,
            Self::TooNew => 3,
            Self::Membership(refusal) => 16 + refusal.code(),
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::NotLeader),
            1 => Some(Self::Overloaded),
            2 => Some(Self::NoSpace),
            3 => Some(Self::TooNew),
            code => MembershipRefusal::from_code(code.checked_sub(16)?).map(Self::Membership),
        }
    }
}

/// The point in the log that a snapshot stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotPoint {
    pub index: LogIndex,
    pub term: Term,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The handshake.
    Hello(Hello),
    /// The handshake failed; the connection ends after this.
    Refused { reason: String },
    /// A message of consensus, in its own encoding.
    Raft(Bytes),
    /// Requests for the leader of `term`, which alone may propose them.
    Forward { term: Term, requests: Vec<Forwarded> },
    /// These requests of the run `start` were not proposed in `term`.
    ForwardRefused { start: u64, term: Term, seqs: Vec<u64>, reason: ForwardRefusal },
    /// Asks for the manifest of a snapshot that was offered.
    SnapshotOpen { point: SnapshotPoint },
    /// Says which files the snapshot has.
    SnapshotManifest { point: SnapshotPoint, manifest: Bytes },
    /// The sender does not have that snapshot any more.
    SnapshotGone { point: SnapshotPoint },
    /// Asks for a part of one of its files.
    ChunkRequest { point: SnapshotPoint, file: String, offset: u64, len: u32 },
    /// That part: at most [`CHUNK_BYTES_MAX`].
    Chunk { point: SnapshotPoint, file: String, offset: u64, bytes: Bytes },
    /// The receiver is done with a transfer.
    SnapshotStatus { point: SnapshotPoint, installed: bool },
    /// Asks for a record by table, key and stamp, to mend a damaged one.
    RecordRequest { request: u64, table: u8, key: Bytes, index: LogIndex, place: u32 },
    /// The record that was asked for; `None`: the sender has none that it can read.
    Record { request: u64, record: Option<Bytes> },
    /// Table hashes at an applied index, to find divergence.
    Hashes { index: LogIndex, hash: u64 },
    /// Questions for the leader: run, sequence, and what is asked.
    Questions { asked: Vec<(u64, u64, Query)> },
    /// Answers to a run's questions, by sequence.
    Answers { start: u64, answers: Vec<(u64, QueryResult)> },
    /// The answer to a joiner that has no cluster yet.
    Members { cluster: ClusterId, list: Bytes },
    /// A question about joining, in its own encoding. With its answer and the one above, the only frames that
    /// go between members of different clusters.
    JoinQuestion(Bytes),
    /// The answer to it.
    JoinAnswer(Bytes),
    /// Asks the leader of `term` to hand leadership to `to`.
    Transfer { term: Term, to: MemberId },
    /// How much of what may stand in the log the sender knows; see [`crate::kinds`].
    Level(FeatureVersion),
    /// Shown behind the hello of whoever dials. See [`crate::roster::Passes`].
    Pass(Pass),
    /// Tells the leader how much space the sender's disk has.
    Space(Space),
    /// The leader of `term` goes on without a member whose disk is full: it need not take what takes space.
    Spared { term: Term },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {0} bytes; at most {FRAME_BYTES_MAX} are allowed")]
    Long(usize),
    #[error("a first frame of {0} bytes: no hello or question is so long")]
    LongFirst(usize),
    #[error("a frame of {0} bytes is shorter than its header")]
    Short(usize),
    #[error("a frame's checksum does not match")]
    Checksum,
    #[error("a frame of kind {0} that this program does not know")]
    Kind(u8),
    #[error("a frame for group {0}; there is only group 0")]
    Group(u8),
    #[error("a frame of kind {0} ends early or holds a value that makes no sense")]
    Body(u8),
    #[error("this is not a Quorate peer")]
    Magic,
}
