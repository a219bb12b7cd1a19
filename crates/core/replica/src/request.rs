//! What becomes of a request, and how a member stands: the words that the stages and whoever asks them share.

use std::sync::Arc;

use quorate_ids::{LogIndex, MemberId, Revision, Term};
use quorate_store::Pin;

use crate::membership::Member;

/// What a request is answered with.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Model(quorate_models::CommandResult),
    Members(Vec<Member>),
}

/// A request's place in the log and its answer.
#[derive(Clone, Debug)]
pub struct Applied<R = Reply> {
    pub index: LogIndex,
    pub term: Term,
    pub reply: R,
    /// Keeps the bodies that the reply names; drop it once they are loaded.
    pub pin: Arc<Pin>,
}

impl<R> Applied<R> {
    /// The same with the reply in the words of whoever asked; `None` where it has none.
    pub fn of<T>(self, words: impl FnOnce(R) -> Option<T>) -> Option<Applied<T>> {
        let Self { index, term, reply, pin } = self;
        words(reply).map(|reply| Applied { index, term, reply, pin })
    }
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Nothing happened: no leader is known.
    #[error("no leader is known; the cluster may have lost its majority, or is electing")]
    NoLeader,
    /// Outcome unknown: the leader changed while the request was on its way.
    #[error("the leader changed while the request was on its way; its outcome is unknown")]
    LeaderChanged,
    /// Outcome unknown.
    #[error("the request timed out; its outcome is unknown")]
    TimedOut,
    /// Nothing happened: a queue is full.
    #[error("too many requests are in flight")]
    Overloaded,
    /// Nothing happened.
    #[error("the request has {bytes} bytes; at most {bytes_max} are allowed")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// Nothing happened: a command goes into the log in pieces where it is too long for one, and not all of them came there.
    #[error(
        "a part of the request got lost on its way into the log, as may happen while leaders change; nothing was done, send \
         it again"
    )]
    PieceLost,
    /// Nothing happened: the disk of this member or of the leader is full.
    #[error(
        "no space is left on the disk; deletes and compaction still work, and writes will once space is back"
    )]
    NoSpace,
    /// Nothing happened: the command is of a kind that not every member knows.
    #[error(
        "some members run an older version of Quorate, which does not know this kind of command: upgrade or remove them \
         first; nothing was done"
    )]
    TooNew,
    /// Nothing happened: a member that was just started again answers only for the cluster, not yet for itself.
    #[error("this member applies its log again after a start, and does not know yet how far it once was")]
    Replaying,
    /// The member is stopping or has failed; the reason says why.
    #[error("this member does not serve: {reason}")]
    Stopped { reason: String },
    /// Nothing happened: this member gives up the cluster that it founded alone, to join another. Ask again.
    #[error("this member is joining another cluster")]
    Moving,
    /// Nothing happened: the command was refused before it entered the log.
    #[error("{reason}")]
    Refused { reason: MembershipRefusal },
}

/// Why a membership change was refused. Texts for people; faces map the variants to their protocol's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefusal {
    #[error("no such member")]
    NotFound,
    #[error("the member exists already")]
    IdExists,
    #[error("a member with one of these peer URLs exists already")]
    PeerUrlExists,
    #[error("a member with this name exists already: remove it first, or take another name")]
    NameExists,
    #[error("only a learner can be promoted")]
    NotLearner,
    #[error("the learner has not caught up with the leader yet")]
    LearnerNotReady,
    #[error("the cluster has as many learners as it may have")]
    TooManyLearners,
    #[error("too few started members would be left for a majority")]
    NotEnoughStarted,
    #[error("the cluster's majority does not answer")]
    Unhealthy,
    #[error("this member is not the leader")]
    NotLeader,
    #[error("leadership can't be moved to this member")]
    BadTransferee,
    #[error("another membership change is in progress")]
    InProgress,
    #[error("the last voter can't be removed")]
    LastVoter,
    #[error("the member that has this name still answers: stop or remove it first, or take another name")]
    NameAnswers,
    #[error("this newcomer has joined already")]
    AlreadyJoined,
    #[error("as many newcomers as may are joining at this moment")]
    TooManyJoining,
    #[error("only a voter can be demoted")]
    NotVoter,
    #[error("the member still answers")]
    StillAnswers,
    #[error("the leader can't be demoted: hand leadership on first")]
    Leads,
    #[error(
        "this cluster takes in nobody who was not added to it: add the member first (member add, as root where clients are \
         asked who they are), then start it with initial-cluster-state existing"
    )]
    Closed,
}

impl MembershipRefusal {
    const ALL: [Self; 20] = [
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
        Self::NameAnswers,
        Self::AlreadyJoined,
        Self::TooManyJoining,
        Self::NotVoter,
        Self::StillAnswers,
        Self::Leads,
        Self::Closed,
    ];

    /// The byte that stands for this refusal between peers.
    #[must_use]
    pub fn code(self) -> u8 {
        self as u8
    }

    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.get(usize::from(code)).copied()
    }
}

/// A moment's view of the member, for status calls, metrics and health.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub leader: Option<MemberId>,
    pub is_leader: bool,
    pub is_learner: bool,
    pub term: Term,
    pub committed: LogIndex,
    pub applied: LogIndex,
    pub last_index: LogIndex,
    /// Set when the member no longer serves: why.
    pub failed: Option<String>,
    /// True while this member's disk is full, or has no room for a snapshot that it needs.
    pub no_space: bool,
    /// Whether reads that ask nobody else may be answered: see `Handle::replayed` of the member.
    pub replayed: bool,
}

/// What readers may see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Visible {
    pub index: LogIndex,
    pub revision: Revision,
    pub term: Term,
}
