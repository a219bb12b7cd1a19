//! The results of jobs commands.

use super::access::AccessDenied;
use super::ids::ObjectNumber;
use super::objects::ObjectKind;
use super::process::ProcessState;

/// The result of a jobs command.
#[derive(Clone, Debug, PartialEq)]
pub enum JobsResult {
    Done,
    /// This object was created or changed.
    Stored(ObjectNumber),
    /// This process was assigned to the caller.
    Assigned(ObjectNumber),
    /// No process that the caller can run is waiting.
    NoWork,
    /// The colony is paused and assigns no work.
    Paused,
    /// The command was rejected and changed nothing.
    Rejected(JobsRejection),
}

/// The reason why a jobs command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobsRejection {
    #[error(transparent)]
    Denied(#[from] AccessDenied),
    #[error("the cluster has no server owner yet; start a server with COLONIES_SERVER_ID set")]
    NoOwner,
    #[error("the cluster is owned by a different server ID")]
    AnotherOwner,
    #[error("the {0} already exists")]
    Exists(ObjectKind),
    #[error("the {0} does not exist")]
    NotFound(ObjectKind),
    #[error("the process does not exist")]
    NoProcess,
    #[error("the workflow does not exist")]
    NoGraph,
    #[error("the process is not assigned")]
    NotAssigned,
    #[error("the process is assigned to another executor")]
    NotOwner,
    #[error("the process is not running")]
    NotRunning,
    #[error("the process is {0}")]
    Closed(ProcessState),
    #[error("the process is part of a workflow")]
    InGraph,
    #[error("the process or workflow is still running")]
    Running,
    #[error("only an executor can perform this operation")]
    NotAnExecutor,
    #[error("the process has no such channel")]
    NoChannel,
    #[error("the colony has reached its limit of {0} waiting or running processes")]
    ColonyFull(u32),
    #[error("cannot add the {kind}: the colony has reached its limit of {max}; remove some first")]
    TooManyObjects { kind: ObjectKind, max: u32 },
    #[error("channel log is full")]
    ChannelFull,
    #[error("{0} blueprints of this kind still exist")]
    InUse(u64),
    #[error(
        "the batch does not continue from the current import position; check whether another import is \
         running"
    )]
    OutOfSequence,
    #[error("The message is replayed: its nonce was used before")]
    Replayed,
    #[error("too many nonces were used in the last minutes; send fewer requests and retry later")]
    TooManyNonces,
    #[error("the operation involves more than {max} {what}, which is the limit")]
    TooLarge { what: &'static str, max: u64 },
    #[error("a removed colony is still being deleted; retry the import when that has finished")]
    ColonyRemovalPending,
    #[error(
        "the colony has used its share of the cluster's memory quota of {bytes_max} bytes; remove processes, \
         files or other objects, or raise COLONIES_MEMORY_BYTES"
    )]
    MemoryFull { bytes_max: u64 },
}
