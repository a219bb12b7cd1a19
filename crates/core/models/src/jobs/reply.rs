//! What comes back.

use super::access::Denied;
use super::ids::Number;
use super::objects::What;
use super::process::State;

/// What a command came to.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Done,
    /// A thing was made, or changed.
    Made(Number),
    /// The caller runs this process from now on.
    Assigned(Number),
    /// Nothing that the caller could run waits.
    NothingWaits,
    /// The colony gives out no work for now.
    Paused,
    /// Nothing was changed.
    Refused(Refusal),
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error("no server has given this cluster an owner yet: start one with COLONIES_SERVER_ID")]
    NoOwner,
    #[error("this cluster belongs to another server id")]
    AnotherOwner,
    #[error("there is such a {0} already")]
    Exists(What),
    #[error("there is no such {0}")]
    Missing(What),
    #[error("there is no such process")]
    NoProcess,
    #[error("there is no such workflow")]
    NoGraph,
    #[error("the process is not assigned")]
    NotAssigned,
    #[error("the process is assigned to another executor")]
    NotYours,
    #[error("the process is not running")]
    NotRunning,
    #[error("the process is {0}")]
    Closed(State),
    #[error("the process is part of a workflow")]
    InGraph,
    #[error("it is running")]
    Running,
    #[error("only an executor can do that")]
    NotAnExecutor,
    #[error("the channel is not one of the process")]
    NoChannel,
    #[error("the colony has {0} processes that wait or run, and may have no more")]
    Full(u32),
    #[error("channel log is full")]
    ChannelFull,
    #[error("{0} blueprints of this kind are left")]
    InUse(u64),
    #[error("the import is elsewhere than this batch begins: does another one run?")]
    OutOfTurn,
    #[error("The message is replayed: its nonce was used before")]
    Replayed,
}
