//! The frames of the peer protocol.
//!
//! A frame consists of: length u32 (of everything after it) | CRC32C u32 (of everything after it) | kind u8 |
//! group u8 = 0 | body. `docs/formats/peer-frames.md` describes the bodies. Every length is checked before
//! anything is allocated. A malformed frame produces a typed error and closes its connection.

mod codec;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, MemberIdentity, Term};
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_models::{BudgetShare, ModelId, Query, QueryResult};

use crate::command_kinds::FeatureVersion;
use crate::peering::PeerToken;
use crate::request::MembershipRejection;

/// The maximum size of a frame. It leaves ample space for sending the record of the largest command to a peer
/// that lost it.
pub const FRAME_BYTES_MAX: usize = COMMAND_BYTES_MAX + 16 * 1024 * 1024;
/// The version of the peer protocol. A peer with a different version is rejected during the handshake.
pub const PROTOCOL_VERSION: u16 = 4;
/// The size of the length, CRC, kind and group fields.
pub const FRAME_HEADER_BYTES: usize = 4 + 4 + 1 + 1;
/// The maximum amount of file data in one snapshot chunk.
pub const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// The traffic class of a frame. Each class has its own connection to a peer, so that urgent frames never
/// wait behind bulk data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// Votes, heartbeats, acknowledgements and read index (ReadIndex) messages.
    Control,
    /// Appends and forwarded requests.
    Entries,
    /// Snapshot files and records for repair.
    Bulk,
}

impl Priority {
    pub const ALL: [Self; 3] = [Self::Control, Self::Entries, Self::Bulk];

    fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|priority| *priority as u8 == byte)
    }
}

/// The handshake, which each side sends as the first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub version: u16,
    pub cluster: ClusterId,
    pub member: MemberId,
    pub incarnation: Incarnation,
    pub priority: Priority,
    /// The member that the sender intends to reach.
    pub to: MemberId,
}

impl Hello {
    /// Builds the handshake from `identity` to `to`, with this binary's protocol version.
    #[must_use]
    pub fn new(identity: MemberIdentity, priority: Priority, to: MemberId) -> Self {
        let MemberIdentity { cluster, member, incarnation } = identity;
        Self { version: PROTOCOL_VERSION, cluster, member, incarnation, priority, to }
    }
}

/// A request that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedRequest {
    /// Identifies the run of the forwarding process, which changes with every restart.
    pub run_id: u64,
    /// The request's sequence number within that run.
    pub seq: u64,
    pub body: ForwardedBody,
}

/// The payload of a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardedBody {
    Command { model: ModelId, share: BudgetShare, command: Bytes },
    Membership { request: Bytes },
}

/// The free disk space of a member, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    #[default]
    Enough,
    /// The reserve is intact, but little space is free beyond it.
    Low,
    /// The disk is full: part of the reserve has been released, or it could never be created.
    Full,
    /// The disk is full, and less than half of the reserve is left or the WAL has no spare segment.
    Critical,
}

impl DiskSpace {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        [Self::Enough, Self::Low, Self::Full, Self::Critical].into_iter().find(|space| *space as u8 == byte)
    }

    /// Returns whether writes that add data must be rejected.
    #[must_use]
    pub fn is_full(self) -> bool {
        self >= Self::Full
    }
}

/// The reason why a leader rejected a forwarded request. In every case the request was definitely not
/// proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardRejection {
    NotLeader,
    Overloaded,
    NoSpace,
    /// Not all members support commands of this kind.
    UnsupportedCommand,
    Membership(MembershipRejection),
}

impl ForwardRejection {
    fn code(self) -> u8 {
        match self {
            Self::NotLeader => 0,
            Self::Overloaded => 1,
            Self::NoSpace => 2,
            Self::UnsupportedCommand => 3,
            Self::Membership(rejection) => 16 + rejection.code(),
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::NotLeader),
            1 => Some(Self::Overloaded),
            2 => Some(Self::NoSpace),
            3 => Some(Self::UnsupportedCommand),
            code => MembershipRejection::from_code(code.checked_sub(16)?).map(Self::Membership),
        }
    }
}

/// Identifies a snapshot by its log index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    pub index: LogIndex,
    pub term: Term,
}

/// A member's failure to apply an entry. See [`crate::pipeline::containment::PausedEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyFailure {
    pub index: LogIndex,
    pub fingerprint: u32,
    pub is_first_attempt: bool,
}

/// The progress of a member's apply stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyStatus {
    pub applied: LogIndex,
    /// The checkpoint that the member can send. Its index is 0 if the member has written none since it
    /// started.
    pub checkpoint: SnapshotId,
    /// Present if apply is paused.
    pub failure: Option<ApplyFailure>,
}

/// A message of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The handshake.
    Hello(Hello),
    /// The handshake was rejected. The connection closes after this frame.
    Rejected { reason: String },
    /// An encoded Raft message.
    Raft(Bytes),
    /// Forwarded requests, which only the leader of `term` may propose.
    Forward { term: Term, requests: Vec<ForwardedRequest> },
    /// The requests `seqs` were not proposed in `term`. `run_id` identifies the run of the process that
    /// forwarded them.
    ForwardRejected { run_id: u64, term: Term, seqs: Vec<u64>, reason: ForwardRejection },
    /// Requests the manifest of an offered snapshot.
    SnapshotOpen { point: SnapshotId },
    /// The manifest of a snapshot, which lists its files.
    SnapshotManifest { point: SnapshotId, manifest: Bytes },
    /// The sender no longer has that snapshot.
    SnapshotGone { point: SnapshotId },
    /// Requests a chunk of a snapshot file.
    ChunkRequest { point: SnapshotId, file: String, offset: u64, len: u32 },
    /// A chunk of a snapshot file, of at most [`CHUNK_BYTES_MAX`].
    Chunk { point: SnapshotId, file: String, offset: u64, bytes: Bytes },
    /// The receiver has completed or abandoned a transfer.
    SnapshotStatus { point: SnapshotId, installed: bool },
    /// Requests a record by table, key, log index and ordinal, to repair a corrupt one.
    RecordRequest { request: u64, table: u8, key: Bytes, index: LogIndex, ordinal: u32 },
    /// The requested record, or `None` if the sender has no readable copy.
    Record { request: u64, record: Option<Bytes> },
    /// The hash of the tables at an applied index, used to detect divergence.
    Hashes { index: LogIndex, hash: u64 },
    /// Queries for the leader, each as `(start, seq, query)`; see [`ForwardedRequest`].
    Queries { queries: Vec<(u64, u64, Query)> },
    /// The results of queries, by sequence number. `run_id` identifies the run of the process that sent the
    /// queries.
    QueryResults { run_id: u64, results: Vec<(u64, QueryResult)> },
    /// The member list, sent to a joining member that has no cluster yet.
    Members { cluster: ClusterId, list: Bytes },
    /// An encoded join request. This frame, its response and `Members` are the only frames exchanged between
    /// members of different clusters.
    JoinRequest(Bytes),
    /// An encoded join response.
    JoinResponse(Bytes),
    /// Asks the leader of `term` to transfer leadership to `to`.
    TransferLeadership { term: Term, to: MemberId },
    /// The sender's feature version. See [`crate::command_kinds`].
    FeatureVersion(FeatureVersion),
    /// A token that the dialing side sends after its handshake. See [`crate::peering::PeerTokens`].
    Token(PeerToken),
    /// Reports the sender's free disk space to the leader.
    DiskSpace(DiskSpace),
    /// The leader of `term` can commit without the receiver, whose disk is full, so the receiver need not
    /// accept entries that use space.
    NotNeededForQuorum { term: Term },
    /// Sent periodically by a member whose apply is paused, and in response by one whose apply is not.
    ApplyStatus(ApplyStatus),
    /// The sender has stopped making progress (`true`) or has resumed (`false`).
    Stalled(bool),
}

/// An error from decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {0} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLong(usize),
    #[error("first frame of {0} bytes is too long for a handshake or a join request")]
    FirstFrameTooLong(usize),
    #[error("frame of {0} bytes is shorter than its header")]
    TooShort(usize),
    #[error("frame checksum mismatch")]
    Checksum,
    #[error("frame has kind {0}, which this binary does not support")]
    Kind(u8),
    #[error("frame is for group {0}, but only group 0 exists")]
    Group(u8),
    #[error("frame of kind {0} is truncated or contains an invalid value")]
    Body(u8),
    #[error("the remote end is not a Quorate peer")]
    Magic,
}
