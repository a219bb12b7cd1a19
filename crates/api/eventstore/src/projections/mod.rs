//! Projections: scripts that fold events into state and emit further events.
//!
//! All projection state is stored in streams ([`storage`]), so any node can manage and report on projections.
//! The leader runs them ([`supervisor`]), with each script in a separate process ([`engine`]).
//!
//! Invariant: the results of a batch of events are written in one append, together with the checkpoint after
//! that batch. The append succeeds only if the definition and checkpoint are unchanged since the batch began
//! ([`output`]). Each event is therefore processed exactly once, even if several nodes believe that they are
//! the leader.

mod cleanup;
mod engine;
mod grpc_api;
mod http_api;
mod management;
mod output;
mod runner;
mod source;
mod status;
pub(crate) mod storage;
mod supervisor;
mod system;

use std::path::PathBuf;
use std::time::Duration;

use super::error::EventStoreError;

pub(super) use grpc_api::{METHODS, SERVICE};
pub(super) use storage::PREFIX;

/// The configuration for running projections on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectionsConfig {
    /// An executable that calls `quorate_projection_runtime::serve` when it is run with [`Self::ARGUMENT`],
    /// as the `quorate` binary does.
    pub engine: PathBuf,
    /// The CPU time that a script may use for its initial evaluation, in which it declares its sources and
    /// handlers.
    pub compilation_time: Duration,
    /// The CPU time that a handler may use for one event.
    pub execution_time: Duration,
    /// The maximum number of projections that process events concurrently.
    pub concurrency: u8,
    /// The time after which a transient projection that has stopped running is deleted.
    pub query_expiry: Duration,
}

impl ProjectionsConfig {
    /// The command-line argument that starts the engine.
    pub const ARGUMENT: &'static str = "projection-engine";

    /// Returns the defaults, with the running executable as the engine. This keeps working after an upgrade
    /// has replaced the file.
    #[must_use]
    pub fn with_current_exe() -> Self {
        Self {
            engine: "/proc/self/exe".into(),
            compilation_time: Duration::from_millis(500),
            execution_time: Duration::from_millis(250),
            concurrency: 3,
            query_expiry: Duration::from_secs(300),
        }
    }
}

/// The reason why a projection stopped processing.
#[derive(Debug)]
enum ProjectionHalt {
    /// A failure that would recur. The projection stays faulted until an operator intervenes.
    Fault(String),
    /// A transient failure. The projection restarts from its checkpoint.
    Interrupted(String),
    /// Another writer appended first. This is not an error, and the projection restarts from its checkpoint.
    Conflict,
}

impl From<EventStoreError> for ProjectionHalt {
    fn from(error: EventStoreError) -> Self {
        use quorate_net::grpc::Code::{InvalidArgument, PermissionDenied};
        let message = error.status.message.into_owned();
        match error.status.code {
            InvalidArgument | PermissionDenied => Self::Fault(message),
            _ => Self::Interrupted(message),
        }
    }
}
