//! The logic of one cluster member, without threads, sockets, clocks or a runtime.
//!
//! [`pipeline`] contains the stages that a write passes through, and [`peering`] decides which peers belong
//! to the cluster. A driver (the threads of a real member, or the single-threaded simulator) delivers inputs,
//! carries out effects and supplies the time.

#![forbid(unsafe_code)]

pub mod command_kinds;
mod entry_summary;
pub mod envelope;
pub mod event;
mod fields;
pub mod frame;
pub mod joining;
mod log_view;
pub mod membership;
pub mod mutants;
pub mod opening;
pub mod peering;
pub mod pipeline;
mod request;
mod small_file;
mod statistics;

pub use entry_summary::EntrySummary;
pub use event::MemberEvent;
pub use log_view::{LogContent, LogEntry, LogView};
pub use membership::{Member, MemberList, MembershipRequest};
pub use quorate_ids::{LogIndex, MemberIdentity};
pub use request::{
    AppliedResult, MembershipRejection, ProposalResult, ReplicaStatus, RequestError, VisibleState,
};
pub use statistics::{
    AppendStatistics, FollowerStatistics, LatencyStatistics, MessageFlow, MessageRate, ReplicationStatistics,
};
