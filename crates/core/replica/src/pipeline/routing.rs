//! The outputs of the stages and their destinations. This is the only description of the routing between
//! stages.
//!
//! | from | to the log loop | to the writer | to apply | to the checkpoint stage | to the transfer stage |
//! |---|---|---|---|---|---|
//! | log loop | | batches to persist | committed entries; reads and queries | | snapshots to fetch and send |
//! | writer | durable batches; disk space | | | | |
//! | apply | applied index; expiries; installed snapshots | | | frozen memtables | records to repair |
//! | checkpoint | releasable log; disk space | | checkpoint completions | | records to repair |
//! | transfer | fetched and abandoned snapshots | | repair outcomes | | |
//!
//! The driver delivers each [`StageInput`] to its [`Stage`], preserving the order of each stage's outputs,
//! and carries out each [`Effect`]. It alone decides which thread runs a stage, and when.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId};
use quorate_models::QueryResult;
use quorate_store::BodyLocation;

use super::containment::Task;
use super::{ApplyInput, CheckpointInput, LogBatch, LogInput, RepairOutcome, TransferInput};
use crate::event::MemberEvent;
use crate::frame::Priority;
use crate::joining::{JoinResponse, MembershipOffer};
use crate::log_view::LogView;
use crate::membership::{Member, MemberList};
use crate::peering::lost_log::LostLogError;
use crate::request::{AppliedResult, ReplicaStatus, RequestError, VisibleState};
use crate::statistics::ReplicationStatistics;

/// A stage of the pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Log,
    Writer,
    Apply,
    Checkpoint,
    Transfer,
}

impl Stage {
    pub const ALL: [Self; 5] = [Self::Log, Self::Writer, Self::Apply, Self::Checkpoint, Self::Transfer];
}

/// An input for one of the stages.
#[derive(Debug)]
pub enum StageInput {
    Log(LogInput),
    Writer(LogBatch),
    Apply(ApplyInput),
    Checkpoint(CheckpointInput),
    Transfer(TransferInput),
}

impl StageInput {
    /// Returns the stage that this input is for.
    #[must_use]
    pub fn stage(&self) -> Stage {
        match self {
            Self::Log(_) => Stage::Log,
            Self::Writer(_) => Stage::Writer,
            Self::Apply(_) => Stage::Apply,
            Self::Checkpoint(_) => Stage::Checkpoint,
            Self::Transfer(_) => Stage::Transfer,
        }
    }
}

/// An output of a stage.
#[derive(Debug)]
pub enum StageOutput {
    /// An input for another stage of the same member.
    ToStage(StageInput),
    /// An effect for the driver to carry out.
    Effect(Effect),
}

/// An action outside the pipeline, which the driver carries out.
#[derive(Debug)]
pub enum Effect {
    /// Sends a frame to a peer. It is dropped if the send queue is full.
    Send { to: MemberId, priority: Priority, frame: Bytes },
    /// The outcome of a command or membership change.
    Respond { seq: u64, outcome: Result<AppliedResult, RequestError> },
    /// A linearizable read may proceed, because all entries up to this index are visible.
    RespondRead { seq: u64, outcome: Result<LogIndex, RequestError> },
    /// The leader's result for a query.
    RespondQuery { seq: u64, outcome: Result<QueryResult, RequestError> },
    /// The response to [`LogInput::ReadLog`].
    RespondLog { seq: u64, view: LogView },
    /// The response to [`LogInput::Statistics`].
    RespondStatistics { seq: u64, statistics: ReplicationStatistics },
    /// Publishes the state that readers may see. It precedes the responses to the commands that it includes.
    Visible(VisibleState),
    /// Publishes the member's status after a change.
    Status(ReplicaStatus),
    /// Publishes the latest member list known to this member.
    Members(Arc<MemberList>),
    /// This member list is durably committed, so no restart can return to an earlier one. The peer registry
    /// records it.
    MembersDurable(Arc<MemberList>),
    /// Sends [`JoinRequest::Members`] to each of these members. Their responses return as
    /// [`LogInput::MembersReported`].
    ///
    /// [`JoinRequest::Members`]: crate::joining::JoinRequest::Members
    RequestMembers(Vec<Member>),
    /// The provisional peers, which may connect although they are not in the local member list yet. Replaces
    /// the previous set.
    ProvisionalPeers(Vec<Member>),
    /// The response to the join request `request_id`.
    JoinResponse { request_id: u64, response: JoinResponse },
    /// Sends an admitted member its membership offer at one of these URLs, in case it has not received it.
    SendOffer { urls: Vec<String>, offer: MembershipOffer },
    /// An event for this member's observer.
    Event(MemberEvent),
    /// The outcome of a repair, for readers that are waiting for the record.
    Repaired { at: BodyLocation, outcome: RepairOutcome },
    /// A store file is corrupt and is being rewritten.
    CorruptFile { file: String },
    /// A panic in `task` was contained.
    Panicked { task: Task, message: String },
    /// The member may stop: it has transferred leadership or was not the leader.
    MayStop,
    /// This member was removed from the cluster, and enough of the other members know that.
    Removed,
    /// This member has lost acknowledged entries and has stopped. Record that on its disk with
    /// [`LostLogError::persist`].
    LostLog(LostLogError),
    /// This member has accepted a merge and abandons the cluster that it bootstrapped. Record the merge
    /// durably ([`record_cluster_switch`]), respond to `request_id` ([`respond_to_offer`]) and restart the member. The
    /// log loop does no further work.
    ///
    /// [`record_cluster_switch`]: crate::opening::record_cluster_switch
    /// [`respond_to_offer`]: crate::opening::respond_to_offer
    Merge { request_id: u64, offer: MembershipOffer },
}

macro_rules! inputs {
    ($($variant:ident($input:ty)),*) => {
        $(impl From<$input> for StageOutput {
            fn from(input: $input) -> Self {
                Self::ToStage(StageInput::$variant(input))
            }
        })*
    };
}

inputs!(
    Log(LogInput),
    Writer(LogBatch),
    Apply(ApplyInput),
    Checkpoint(CheckpointInput),
    Transfer(TransferInput)
);

impl From<Effect> for StageOutput {
    fn from(effect: Effect) -> Self {
        Self::Effect(effect)
    }
}
