//! The member's stages, with no runtime in them.
//!
//! Each stage is a plain struct with `step(input, now)`; what it wants done comes back as [`Output`]s, which say themselves
//! where they go. A member gives each stage a thread, the simulator runs them on one in the order that its seed picks:
//!
//! ```text
//!  requests, frames ──► LogLoop ──► LogWriter   (one write and one sync in flight)
//!                          │  ▲─────────┘ written
//!                          ├────► ApplyStage ──► answers, visible index, checkpoints to write
//!                          │  ▲─────────┘ applied
//!                          ├────► CheckpointStage (background)
//!                          └────► TransferStage   (background; snapshots to and from peers)
//! ```
//!
//! Invariants over all stages: the log loop never waits for a disk and never runs `apply`; what is handed to the apply
//! stage is committed and durable here; nothing is answered before it is applied here; the log is freed only below the
//! last durable checkpoint.

pub(crate) mod apply;
#[cfg(test)]
mod apply_tests;
mod batching;
#[cfg(test)]
mod batching_tests;
pub(crate) mod checkpoint;
pub(crate) mod clock;
pub(crate) mod divergence;
#[cfg(test)]
mod full_fronts_tests;
#[cfg(test)]
mod installing_tests;
#[cfg(test)]
mod kinds_tests;
#[cfg(test)]
pub(crate) mod leaving_tests;
pub(crate) mod log_loop;
pub(crate) mod log_writer;
pub(crate) mod mending;
mod offers;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod replay;
pub(crate) mod reserve;
mod running;
pub(crate) mod snapshot_meta;
#[cfg(test)]
mod space_tests;
mod tally;
#[cfg(test)]
pub(crate) mod tests;
mod traffic;
pub(crate) mod transfer;
mod way;

use bytes::Bytes;
use quorate_consensus::{Entry, HardState, Membership};
use quorate_ids::{ClusterTime, Incarnation, LogIndex, MemberId, Monotonic, RequestOrigin, Term, WallTime};
use quorate_models::{ModelId, Query};
use quorate_store::{Location, TableId};

use crate::frame::{SnapshotPoint, Space};
use crate::joining;
use crate::membership::{MemberList, MembershipRequest};
use crate::request::MembershipRefusal;

/// Inputs that wait for the log loop, or for the transfer stage, at most: what comes from outside is refused or dropped beyond.
pub const INBOX_MAX: usize = 16 * 1024;

pub use apply::{ApplyStage, CheckpointRule};
pub use checkpoint::{CheckpointInput, CheckpointStage};
pub use divergence::COMPARE_EVERY;
pub use log_loop::{LogLoop, LogLoopConfig, Queues, envelope_of};
pub use log_writer::LogWriter;
pub use mending::{JOB_NANOS_MAX, Mended};
pub use tally::Tally;
pub use transfer::{TransferInput, TransferStage};
pub use way::{Effect, Input, Output, Stage};

/// The time, as one turn of a stage sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    pub monotonic: Monotonic,
    pub wall: WallTime,
}

/// What reaches the log loop.
#[derive(Debug)]
pub enum LogInput {
    /// A command of this member's clients.
    Propose { seq: u64, model: ModelId, command: Bytes },
    /// A client of this member wants the member list changed.
    ChangeMembership { seq: u64, request: MembershipRequest },
    /// A linearizable read of this member's clients.
    Read { seq: u64 },
    /// A client asks what only the leader knows.
    Ask { seq: u64, question: Query },
    /// The apply stage saw something run out while this member led `term`: this command ends it.
    Expire { term: Term, model: ModelId, command: Bytes },
    /// Somebody wants `to` to lead.
    TransferLeadership { to: MemberId },
    /// Somebody wants to see the log from here on.
    ReadLog { seq: u64, from: LogIndex, entries_max: usize },
    /// Somebody wants to know what is counted of appends.
    Statistics { seq: u64 },
    /// Make a checkpoint as soon as one can be cut.
    Checkpoint,
    /// A whole frame from a peer whose handshake went through.
    Frame { from: MemberId, frame: Bytes },
    /// A connection to a peer stands.
    Reachable { peer: MemberId },
    /// A peer does not let this member in.
    ShutOut { by: MemberId },
    /// A peer was refused: it came back with another data folder ([`gate::Shut::Wiped`]).
    CameBackEmpty { member: MemberId },
    /// A peer can't be reached, or its queue is full.
    Unreachable { to: MemberId },
    /// The log writer made batch `number` durable.
    Written { number: u64 },
    /// The log has no space for the next batch; the writer goes on trying.
    NoSpace,
    /// The apply stage is done with everything up to here.
    Applied { index: LogIndex },
    /// The store's fronts are nearly full (`true`), or have room again.
    FrontTight(bool),
    /// What this member's tables hold at `index`, to be compared with the others'.
    Hashed { index: LogIndex, hash: u64 },
    /// A checkpoint finds no space (`true`), or has found it.
    StoreNoSpace(bool),
    /// How much space the log's disk has.
    LogSpace(Space),
    /// How much space the store's disk has.
    StoreSpace(Space),
    /// A checkpoint is durable: the log below it may go.
    Checkpointed { point: SnapshotPoint, membership: Membership },
    /// A peer's snapshot lies verified in `generation` of the store.
    SnapshotFetched { from: MemberId, point: SnapshotPoint, generation: u64 },
    /// The snapshot takes `bytes`, and the disk has `room`. [`Self::SnapshotFailed`] follows after a while.
    SnapshotHasNoRoom { point: SnapshotPoint, bytes: u64, room: u64 },
    /// The snapshot was given up: its sender is to be told.
    SnapshotFailed { from: MemberId, point: SnapshotPoint },
    /// The apply stage switched to the snapshot's tables, in which these stamps are the greatest.
    Installed {
        point: SnapshotPoint,
        members: MemberList,
        stamps: (ClusterTime, WallTime),
        /// The tables that hold anything: they show what the log held.
        filled: Vec<TableId>,
    },
    /// A question about joining came to the peer port, never [`joining::Question::Admit`]. `hosts`: this member has an admission
    /// in hand for somebody else.
    JoinQuestion { ask: u64, question: joining::Question, hosts: bool },
    /// A peer went through the handshake in this incarnation, now or at an earlier run.
    Met { member: MemberId, incarnation: Incarnation },
    /// A peer of this cluster that is in no list here wants to speak ([`gate::Shut::Unknown`]).
    Knocked { member: MemberId, incarnation: Incarnation },
    /// A member answered who the members are.
    MembersTold { by: MemberId, members: MemberList },
    /// A newcomer that was invited refuses to be a member.
    InvitationRefused { member: MemberId },
    /// A stage failed for good.
    Failed { reason: String },
    /// The member is to stop: hand leadership on if it is ours.
    Stop,
}

/// What one write and one sync make durable.
#[derive(Clone, Debug, Default)]
pub struct LogBatch {
    /// Counts batches from 1.
    pub number: u64,
    /// An installed snapshot: the log starts anew after it, and the store's `generation` counts.
    pub restart: Option<(SnapshotPoint, u64)>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// Entries up to here are in a durable checkpoint.
    pub release: Option<LogIndex>,
}

/// What reaches the apply stage.
#[derive(Debug)]
pub enum ApplyInput {
    /// Committed entries, without a gap.
    Entries(Vec<Committed>),
    /// Answer these reads once `index` is applied.
    Reads { seqs: Vec<u64>, index: LogIndex },
    /// Answer these questions for the leader once `index` is applied, if this member still leads `term`.
    Questions { asked: Vec<Asked>, index: LogIndex, term: Term },
    /// This member leads `term` from now on.
    Lead { term: Term },
    /// This member does not lead any more.
    Follow,
    /// A checkpoint is wanted as soon as it can be cut: a peer needs it.
    CheckpointNow,
    /// Switch to the snapshot in `generation`; everything before it is settled.
    Install { point: SnapshotPoint, generation: u64 },
    /// The checkpoint that was cut last is durable up to here; `None`: it was given up.
    CheckpointDone(Option<LogIndex>),
    /// What became of a damaged record that a command may wait for.
    Mended(Location, Mended),
}

/// A question for the leader, and who asks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    pub asker: RequestOrigin,
    pub question: Query,
}

/// A committed entry and, for a membership entry, what the log loop judged.
#[derive(Debug)]
pub struct Committed {
    pub entry: Entry,
    pub verdict: Option<Verdict>,
}

/// What a membership request came to, and the list and membership after it.
#[derive(Clone, Debug)]
pub struct Verdict {
    pub outcome: Result<(), MembershipRefusal>,
    pub members: MemberList,
    pub membership: Membership,
}
