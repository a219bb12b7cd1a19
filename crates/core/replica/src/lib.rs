//! One member of a cluster, without threads, sockets, clocks or a runtime.
//!
//! [`pipeline`] has the stages that a write passes, [`roster`] what decides who belongs to the cluster. Whoever drives them
//! (the threads of a member, or the simulator on one) carries inputs in and outputs out, and says what time it is.

#![forbid(unsafe_code)]

pub mod envelope;
pub mod event;
mod fields;
pub mod frame;
pub mod joining;
pub mod kinds;
mod log_view;
pub mod membership;
pub mod mutants;
pub mod opening;
pub mod pipeline;
mod request;
pub mod roster;
mod small_file;
mod statistics;

pub use event::Event;
pub use log_view::{LogContent, LogEntry, LogView};
pub use membership::{Member, MemberList, MembershipRequest};
pub use quorate_ids::MemberIdentity;
pub use request::{Applied, MembershipRefusal, Reply, RequestError, Status, Visible};
pub use statistics::{AppendStatistics, Flow, FollowerStatistics, Latency, Rate, Statistics};
