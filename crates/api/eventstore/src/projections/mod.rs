//! Projections: scripts that fold events into states, and emit further events.
//!
//! All that is known of them is in streams ([`kept`]), so any node manages and shows them. The leader runs them ([`leading`]), each
//! script in a process of its own ([`engine`]).
//!
//! Invariant: what a batch of events leads to is one append, with the checkpoint behind that batch; the log takes it only if
//! definition and checkpoint are still those that it began with ([`writing`]). So each event counts once, however many nodes
//! believe that they lead.

mod by_grpc;
mod by_http;
mod clearing;
mod engine;
mod kept;
mod leading;
mod managing;
mod running;
mod source;
mod told;
mod writing;

use std::path::PathBuf;
use std::time::Duration;

use super::refused::Refused;

pub(super) use by_grpc::{METHODS, SERVICE};
pub(super) use kept::PREFIX;

/// How a node runs projections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Projections {
    /// A program that calls `quorate_projection_runtime::serve` where its argument is [`Self::ARGUMENT`], as the binary `quorate` does.
    pub engine: PathBuf,
    /// Time on a processor that a script may take to say what it is.
    pub compilation_time: Duration,
    /// Time on a processor that a handler may take for one event.
    pub execution_time: Duration,
    /// So many projections work at a time.
    pub at_a_time: u8,
    /// A transient projection is deleted so long after it has come to rest.
    pub query_expiry: Duration,
}

impl Projections {
    /// What the engine is started with.
    pub const ARGUMENT: &'static str = "projection-engine";

    /// The defaults, with the running program as the engine: also after its file was replaced by an upgrade.
    #[must_use]
    pub fn by_this_program() -> Self {
        Self {
            engine: "/proc/self/exe".into(),
            compilation_time: Duration::from_millis(500),
            execution_time: Duration::from_millis(250),
            at_a_time: 3,
            query_expiry: Duration::from_secs(300),
        }
    }
}

/// Why a projection does not go on.
#[derive(Debug)]
enum Halt {
    /// It would happen again: the projection rests until somebody sees to it.
    Fault(String),
    /// It is begun again from its checkpoint.
    Interrupted(String),
    /// The same, where nothing is wrong: somebody else wrote first.
    Overtaken,
}

impl From<Refused> for Halt {
    fn from(refused: Refused) -> Self {
        use quorate_net::grpc::Code::{InvalidArgument, PermissionDenied};
        let message = refused.status.message.into_owned();
        match refused.status.code {
            InvalidArgument | PermissionDenied => Self::Fault(message),
            _ => Self::Interrupted(message),
        }
    }
}
