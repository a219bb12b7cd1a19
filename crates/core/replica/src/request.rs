//! The results and errors of requests, and the member's status. These types are shared by the pipeline stages
//! and their callers.

use std::sync::Arc;

use quorate_ids::{LogIndex, MemberId, Revision, Term};
use quorate_models::ApplyRejection;
use quorate_store::Pin;

use crate::membership::Member;
use crate::membership::limits::{MEMBER_IDS_MAX, MEMBERS_MAX, NAME_BYTES_MAX, URLS_BYTES_MAX, URLS_MAX};
use crate::mutants::planted;
use crate::pipeline::containment::PausedEntry;

/// The result of an applied proposal.
#[derive(Clone, Debug, PartialEq)]
pub enum ProposalResult {
    Model(quorate_models::CommandResult),
    Members(Vec<Member>),
}

/// The result of a request, with the log index and term at which it was applied.
#[derive(Clone, Debug)]
pub struct AppliedResult<R = ProposalResult> {
    pub index: LogIndex,
    pub term: Term,
    pub reply: R,
    /// Retains the bodies that the result refers to. Drop it once they are loaded.
    pub pin: Arc<Pin>,
}

impl<R> AppliedResult<R> {
    /// Converts the result with `convert`. Returns `None` if the conversion does.
    pub fn try_map<T>(self, convert: impl FnOnce(R) -> Option<T>) -> Option<AppliedResult<T>> {
        let Self { index, term, reply, pin } = self;
        convert(reply).map(|reply| AppliedResult { index, term, reply, pin })
    }
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No leader is known. The request had no effect.
    #[error(
        "no quorum: no leader is known, because a majority of the voters is unreachable or is still electing one"
    )]
    NoLeader,
    /// The leader changed while the request was in flight. The outcome is unknown.
    #[error("the leader changed while the request was in flight; its outcome is unknown")]
    LeaderChanged,
    /// The request timed out. The outcome is unknown.
    #[error("the request timed out and its outcome is unknown; the cluster has no quorum or is overloaded")]
    TimedOut,
    /// A queue is full. The request had no effect.
    #[error("too many requests are in flight")]
    Overloaded,
    /// The request exceeds the size limit and had no effect.
    #[error("request of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// A large command is staged in chunks, and not all of them reached the log. The request had no effect.
    #[error(
        "a chunk of the request did not reach the log, which can happen during a leader change; the \
         request had no effect, retry it"
    )]
    ChunkLost,
    /// The disk of this member or of the leader is full. The request had no effect.
    #[error(
        "no space is left on the disk; deletes and compaction still work, and writes resume once space \
         is available"
    )]
    NoSpace,
    /// Not all members support this kind of command. The request had no effect.
    #[error(
        "some members run an older version of Quorate that does not support this command; upgrade or \
         remove them first. The request had no effect"
    )]
    UnsupportedCommand,
    /// The member has just restarted and cannot serve reads from its local state yet. The request had no
    /// effect.
    #[error("this member is replaying its log after a restart and cannot serve serializable reads yet")]
    Replaying,
    /// The member cannot apply the entry at `index`, and waits for the cluster or an operator to resolve
    /// that. The outcome is unknown.
    #[error(
        "this member cannot apply log entry {index} and is paused; the outcome of the request is unknown. \
         Use another member, or see the member's log"
    )]
    ApplyPaused { index: LogIndex },
    /// The member is stopping or has failed, for the given reason.
    #[error("this member is not serving requests: {reason}")]
    Stopped { reason: String },
    /// The member is abandoning the cluster that it bootstrapped alone, to join another. The request had no
    /// effect and may be retried.
    #[error("this member is joining another cluster")]
    JoiningOtherCluster,
    /// The membership request was rejected before it entered the log, and had no effect.
    #[error("{reason}")]
    Rejected { reason: MembershipRejection },
    /// The command entered the log, and all members rejected it when they applied it. It had no effect, and
    /// retrying it unchanged does not help.
    #[error("{reason}")]
    RejectedByApply { reason: ApplyRejection },
}

/// The reason why a membership change was rejected. The messages are for operators; each API maps the
/// variants to its protocol's own errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRejection {
    #[error("no such member")]
    NotFound,
    #[error("the member already exists")]
    IdExists,
    #[error("a member with one of these peer URLs already exists")]
    PeerUrlExists,
    #[error("a member with this name already exists; remove it first, or choose another name")]
    NameExists,
    #[error("only a learner can be promoted")]
    NotLearner,
    #[error("the learner has not caught up with the leader yet")]
    LearnerNotReady,
    #[error("the cluster already has the maximum number of learners")]
    TooManyLearners,
    #[error("too few started members would remain to form a quorum")]
    NotEnoughStarted,
    #[error("a quorum of the cluster is not responding")]
    Unhealthy,
    #[error("this member is not the leader")]
    NotLeader,
    #[error("leadership cannot be transferred to this member")]
    BadTransferee,
    #[error("another membership change is in progress")]
    InProgress,
    #[error("the last voter cannot be removed")]
    LastVoter,
    #[error("the member with this name is still responding; stop or remove it first, or choose another name")]
    NameHolderIsAlive,
    #[error("this member has already joined")]
    AlreadyJoined,
    #[error("too many members are joining at the same time")]
    TooManyJoining,
    #[error("only a voter can be demoted")]
    NotVoter,
    #[error("the member is still responding")]
    StillResponding,
    #[error("the leader cannot be demoted; transfer leadership first")]
    IsLeader,
    #[error(
        "this cluster admits only members that were added to it: add the member first (member add, as \
         root if authentication is enabled), then start it with initial-cluster-state existing"
    )]
    JoinNotAllowed,
    #[error("the leader is not paused at this log entry, or the entry is already being skipped")]
    NotPausedAtEntry,
    #[error(
        "a member has applied this log entry, so clients may have seen its effect; the paused members are \
         repaired from that member's snapshot instead"
    )]
    EntryWasApplied,
    #[error("a member's name may be at most {NAME_BYTES_MAX} bytes long")]
    NameTooLong,
    #[error(
        "a member may have at most {URLS_MAX} peer URLs with a total of {URLS_BYTES_MAX} bytes, and the same \
         limits apply to its client URLs"
    )]
    UrlsTooLong,
    #[error("a cluster may have at most {MEMBERS_MAX} members, including learners")]
    TooManyMembers,
    #[error(
        "the cluster has had {MEMBER_IDS_MAX} members, including removed ones, which is the limit; to add \
         more, restore a backup into a new cluster"
    )]
    TooManyRemoved,
}

impl MembershipRejection {
    const ALL: [Self; 26] = [
        Self::NotFound,
        Self::IdExists,
        Self::PeerUrlExists,
        Self::NameExists,
        Self::NotLearner,
        Self::LearnerNotReady,
        Self::TooManyLearners,
        Self::NotEnoughStarted,
        Self::Unhealthy,
        Self::NotLeader,
        Self::BadTransferee,
        Self::InProgress,
        Self::LastVoter,
        Self::NameHolderIsAlive,
        Self::AlreadyJoined,
        Self::TooManyJoining,
        Self::NotVoter,
        Self::StillResponding,
        Self::IsLeader,
        Self::JoinNotAllowed,
        Self::NotPausedAtEntry,
        Self::EntryWasApplied,
        Self::NameTooLong,
        Self::UrlsTooLong,
        Self::TooManyMembers,
        Self::TooManyRemoved,
    ];

    /// Returns the byte that encodes this rejection in peer frames.
    #[must_use]
    pub fn code(self) -> u8 {
        self as u8
    }

    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }
}

/// A point-in-time view of the member, for status calls, metrics and health checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    pub leader: Option<MemberId>,
    pub is_leader: bool,
    pub is_learner: bool,
    pub term: Term,
    pub committed: LogIndex,
    pub applied: LogIndex,
    pub last_index: LogIndex,
    /// The reason why the member has stopped serving, if it has.
    pub failed: Option<String>,
    /// Whether this member's disk is full, or has too little space for a snapshot that it needs.
    pub no_space: bool,
    /// Whether serializable reads may be served; see `MemberHandle::replayed` in the member crate.
    pub replayed: bool,
    /// The entry at which apply is paused, if it is.
    pub paused: Option<PausedEntry>,
    /// Whether the last attempt to take a checkpoint panicked.
    pub is_checkpoint_failing: bool,
}

impl ReplicaStatus {
    /// Returns whether the member's revision and indexes may be reported to clients. During replay they are
    /// lower than before the restart. A member that cannot continue its replay reports them anyway, with its
    /// problem.
    #[must_use]
    pub fn may_be_reported(&self) -> bool {
        self.replayed || self.paused.is_some() || self.failed.is_some() || planted!(ReportStatusDuringReplay)
    }
}

/// The applied state that is visible to readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VisibleState {
    pub index: LogIndex,
    pub revision: Revision,
    pub term: Term,
}
