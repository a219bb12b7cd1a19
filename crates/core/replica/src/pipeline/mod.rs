//! The stages of a member's write pipeline, independent of any runtime.
//!
//! Each stage is a plain struct with a `step(input, now)` method. It returns the work that it wants done as
//! [`StageOutput`]s, each of which names its destination. A real member runs each stage on its own thread;
//! the simulator runs them all on one thread, in an order determined by its seed.
//!
//! ```text
//!  requests, frames ──► LogLoop ──► LogWriter   (one write and one sync in flight)
//!                          │  ▲─────────┘ written
//!                          ├────► ApplyStage ──► responses, visible index, checkpoints to write
//!                          │  ▲─────────┘ applied
//!                          ├────► CheckpointStage (background)
//!                          └────► TransferStage   (background; snapshots to and from peers)
//! ```
//!
//! Invariants across all stages:
//! - The log loop never waits for a disk and never runs `apply`.
//! - Entries passed to the apply stage are committed and locally durable.
//! - No request gets its result before it has been applied locally.
//! - The log is released only up to the last durable checkpoint.

pub(crate) mod apply;
#[cfg(test)]
mod apply_tests;
mod batching;
#[cfg(test)]
mod batching_tests;
pub(crate) mod checkpoint;
pub(crate) mod clock;
#[cfg(test)]
mod command_kinds_tests;
pub mod containment;
#[cfg(test)]
mod containment_tests;
mod counters;
pub(crate) mod divergence;
#[cfg(test)]
mod full_memtable_tests;
#[cfg(test)]
mod installing_tests;
#[cfg(test)]
pub(crate) mod leaving_tests;
pub(crate) mod log_loop;
pub(crate) mod log_writer;
mod offers;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod repair;
pub(crate) mod replay;
pub(crate) mod reserve;
mod routing;
mod running_entry;
pub(crate) mod snapshot_meta;
#[cfg(test)]
mod space_tests;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;
pub(crate) mod transfer;

use bytes::Bytes;
use quorate_consensus::{Entry, HardState, Membership};
use quorate_ids::{ClusterTime, Incarnation, LogIndex, MemberId, Monotonic, RequestOrigin, Term, WallTime};
use quorate_models::{BudgetShare, ModelId, Query};
use quorate_store::{BodyLocation, TableId};

use self::containment::PausedEntry;
use crate::frame::{DiskSpace, SnapshotId};
use crate::joining;
use crate::membership::{MemberList, MembershipRequest};
use crate::request::MembershipRejection;

/// The maximum number of queued inputs for the log loop or the transfer stage. External inputs beyond it are
/// rejected or dropped.
pub const INBOX_MAX: usize = 16 * 1024;

/// The start of the reason with which a member stops to skip a command that it had partly applied.
pub const RESTART_TO_SKIP_MESSAGE: &str =
    "a command was partly applied before it panicked; restart this member, which then skips log entry";

pub use apply::{ApplyStage, CheckpointThresholds};
pub use checkpoint::{CheckpointInput, CheckpointStage};
pub use counters::{ApplyCounters, EntryWork};
pub use divergence::COMPARE_EVERY;
pub use log_loop::{ErasureInput, LogLoop, LogLoopConfig, QueueLengths, envelope_of, skipped_by};
pub use log_writer::LogWriter;
pub use repair::{REPAIR_JOB_TIMEOUT_NANOS, RepairOutcome};
pub use routing::{Effect, Stage, StageInput, StageOutput};
pub use transfer::{TransferInput, TransferStage};

/// The current time, as read once for an iteration of a stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CurrentTime {
    pub monotonic: Monotonic,
    pub wall: WallTime,
}

/// An input to the log loop.
#[derive(Debug)]
pub enum LogInput {
    /// A command from a local client.
    Propose { seq: u64, model: ModelId, share: BudgetShare, command: Bytes },
    /// A membership change requested by a local client.
    ChangeMembership { seq: u64, request: MembershipRequest },
    /// A linearizable read from a local client.
    Read { seq: u64 },
    /// A query from a local client that only the leader can serve.
    Query { seq: u64, query: Query },
    /// The apply stage found that a deadline passed while this member led `term`. `command` carries out the
    /// expiry.
    Expire { term: Term, model: ModelId, command: Bytes },
    /// A request to transfer leadership to `to`.
    TransferLeadership { to: MemberId },
    /// A request to view the log, starting at `from`.
    ReadLog { seq: u64, from: LogIndex, entries_max: usize },
    /// A request for the replication statistics.
    Statistics { seq: u64 },
    /// A request to take a checkpoint as soon as possible.
    Checkpoint,
    /// A complete frame from a peer that has passed the handshake.
    Frame { from: MemberId, frame: Bytes },
    /// A connection to a peer was established.
    Reachable { peer: MemberId },
    /// A peer rejected this member's handshake.
    RejectedByPeer { peer: MemberId },
    /// A peer was rejected because it returned with a different data directory
    /// ([`Wiped`](crate::peering::handshake::HandshakeRejection::Wiped)).
    PeerWasWiped { member: MemberId },
    /// A peer is unreachable, or its send queue is full.
    Unreachable { to: MemberId },
    /// The log writer made batch `number` durable.
    Written { number: u64 },
    /// The WAL has no space for the next batch. The writer keeps retrying.
    NoSpace,
    /// The apply stage has applied all entries up to `index`.
    Applied { index: LogIndex },
    /// The apply stage has paused at `entry`. `members` are those that may have applied it.
    ApplyPaused { entry: PausedEntry, members: Vec<MemberId> },
    /// The apply stage has dropped its state as the leader of `term`, after a panic in that state or because
    /// it is paused. Another [`ApplyInput::Lead`] rebuilds it.
    LeaderStateDropped { term: Term, has_panicked: bool },
    /// An attempt to take a checkpoint panicked, and will be repeated.
    CheckpointPanicked,
    /// The memtables are nearly full (`true`) or have capacity again (`false`).
    MemtablePressure(bool),
    /// The hash of this member's tables at `index`, for comparison with the other members.
    Hashed { index: LogIndex, hash: u64 },
    /// A checkpoint ran out of disk space (`true`) or has succeeded (`false`).
    StoreNoSpace(bool),
    /// The free space on the WAL's disk has changed.
    LogSpace(DiskSpace),
    /// The free space on the store's disk has changed.
    StoreSpace(DiskSpace),
    /// A checkpoint is durable, so the log up to it may be released.
    Checkpointed { point: SnapshotId, membership: Membership },
    /// Another stage has made progress with an erasure.
    Erasure(ErasureInput),
    /// A peer's snapshot has been received and verified as store generation `generation`.
    SnapshotFetched { from: MemberId, point: SnapshotId, generation: u64 },
    /// The snapshot needs `bytes`, but the disk has only `free_bytes`. [`Self::SnapshotFailed`] follows after
    /// a delay.
    SnapshotNoSpace { point: SnapshotId, bytes: u64, free_bytes: u64 },
    /// The snapshot transfer was abandoned, and its sender must be notified.
    SnapshotFailed { from: MemberId, point: SnapshotId },
    /// The apply stage has switched to the snapshot's tables. `timestamps` are the snapshot's highest
    /// timestamps.
    Installed {
        point: SnapshotId,
        members: MemberList,
        timestamps: (ClusterTime, WallTime),
        /// The tables that are not empty, which indicate the command kinds that the log has contained.
        non_empty_tables: Vec<TableId>,
    },
    /// A join request arrived on the peer port. It is never `JoinRequest::Admit`. `is_admitting` is true if
    /// this member is currently admitting another one.
    JoinRequest { request_id: u64, request: joining::JoinRequest, is_admitting: bool },
    /// A peer completed a handshake with this incarnation, in this run or an earlier one.
    PeerSeen { member: MemberId, incarnation: Incarnation },
    /// A peer of this cluster that is not in the local member list tried to connect
    /// ([`Unknown`](crate::peering::handshake::HandshakeRejection::Unknown)).
    UnknownPeer { member: MemberId, incarnation: Incarnation },
    /// A peer reported its member list.
    MembersReported { reporter: MemberId, members: MemberList },
    /// An admitted member rejected its membership offer.
    OfferRejected { member: MemberId },
    /// The log loop sends this to itself, after the member list with which the transport disconnects the old
    /// process of a moved member. All frames of that process precede it.
    OldProcessDisconnected { member: MemberId },
    /// A stage failed permanently.
    Failed { reason: String },
    /// The watchdog found that a part of this member makes no progress (`true`), or that all parts do again
    /// (`false`).
    Stalled(bool),
    /// The member is shutting down. If it is the leader, it transfers leadership first.
    Stop,
}

/// The records that one WAL write and sync make durable.
#[derive(Clone, Debug, Default)]
pub struct LogBatch {
    /// The batch's sequence number, starting at 1.
    pub number: u64,
    /// An installed snapshot and its store generation. The log restarts after the snapshot, and that
    /// generation becomes the current one.
    pub restart: Option<(SnapshotId, u64)>,
    /// The store generation that becomes the current one while the log is retained. It holds a snapshot of
    /// committed entries that the log already has.
    pub store_generation: Option<u64>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// The index up to which a durable checkpoint covers the entries.
    pub release: Option<LogIndex>,
    /// The number of an erasure, for which the WAL replaces all files that it has after this batch.
    pub erasure: Option<u64>,
}

/// An input to the apply stage.
#[derive(Debug)]
pub enum ApplyInput {
    /// Consecutive committed entries.
    Entries(Vec<CommittedEntry>),
    /// The entries for which the log holds a skip request. None of them may be started before its request
    /// is committed. Replaces the previous list.
    Hold(Vec<LogIndex>),
    /// Fails the local requests that wait for a pause to end.
    RejectWaitingRequests,
    /// Completes these reads once `index` is applied.
    Reads { seqs: Vec<u64>, index: LogIndex },
    /// Serves these leader queries once `index` is applied, if this member still leads `term`.
    Queries { queries: Vec<LeaderQuery>, index: LogIndex, term: Term },
    /// This member became the leader of `term`.
    Lead { term: Term },
    /// This member is no longer the leader.
    Follow,
    /// Requests a checkpoint as soon as possible, for example because a peer needs a snapshot.
    CheckpointNow,
    /// Switches to the snapshot in `generation`, which supersedes all earlier entries.
    Install { point: SnapshotId, generation: u64 },
    /// The last checkpoint is durable up to this index, or was abandoned (`None`).
    CheckpointDone(Option<LogIndex>),
    /// The outcome of repairing a corrupt record, for which a command may be waiting.
    Repaired(BodyLocation, RepairOutcome),
}

/// A query for the leader, with the origin of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderQuery {
    pub origin: RequestOrigin,
    pub query: Query,
}

/// A committed entry, with the log loop's decision if it is a membership entry.
#[derive(Debug)]
pub struct CommittedEntry {
    pub entry: Entry,
    pub decision: Option<MembershipDecision>,
}

/// The outcome of a membership request, with the resulting member list and Raft membership.
#[derive(Clone, Debug)]
pub struct MembershipDecision {
    pub outcome: Result<(), MembershipRejection>,
    pub members: MemberList,
    pub membership: Membership,
}
