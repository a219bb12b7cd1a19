//! A sans-IO consensus driver around the `raft` crate.
//!
//! The caller feeds in inputs ([`Consensus::tick`], [`Consensus::step`], [`Consensus::propose`], ...) and
//! then collects all outputs of that iteration from [`Consensus::ready`].
//!
//! Invariants:
//!
//! - The crate uses no clock, thread or random source. Time advances through `tick()`, and election timeouts
//!   derive from the seed in [`Config`], so the same inputs in the same order produce the same outputs.
//! - No peer message can cause a panic. A message is checked for internal consistency when it is decoded, and
//!   against this member's log when it is stepped. Anything that would make the `raft` crate abort becomes a
//!   typed error.
//! - A message that makes a promise to a peer is sent only after the promised state is durable; such messages
//!   are in [`Ready::persisted_messages`]. A leader's messages may be sent immediately only once its term is
//!   durable.
//! - Memory is bounded: the log by `log_bytes_max`, proposals by `uncommitted_bytes_max` and reads by
//!   `reads_pending_max`.
//! - No other crate refers to the `raft` crate or its protobuf types. Peers use the wire format in
//!   `docs/formats/raft-messages.md`.

#![forbid(unsafe_code)]

mod codec;
mod config;
mod consensus;
mod election;
mod entry;
mod log;
mod membership;
mod message;
pub mod mutants;
mod observe;
mod outstanding;
mod proposals;
mod reads;
mod ready;
mod restored;
mod status;
mod validation;

pub use codec::{DecodeError, FORMAT_VERSION};
pub use config::{Config, ConfigError};
pub use consensus::{CompactError, Consensus, SnapshotPointError, StartError, TransferError};
pub use entry::{Entry, EntryKind, HardState};
pub use membership::{
    Membership, MembershipChange, MembershipDecodeError, MembershipEntry, MembershipError, SnapshotPoint,
};
pub use message::{AppendResult, AppendSpan, Message, MessageKind};
pub use observe::{OBSERVATIONS_MAX, Observation};
pub use proposals::ProposeError;
pub use reads::{ReadOutcome, ReadToken};
pub use ready::{Ready, RoleChange};
pub use restored::{RestoredState, RestoredStateError};
pub use status::{ConsensusStatus, ReplicationProgress, ReplicationState, Role};
pub use validation::StepError;

/// The maximum size of an entry's data. Larger commands are split into several entries.
pub const ENTRY_BYTES_MAX: usize = 4 * 1024 * 1024 - 4096;
/// The maximum size of an encoded message. A larger one is rejected before it is decoded.
pub const MESSAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of voters, and separately of learners, in a membership.
pub const MEMBERS_MAX: usize = 128;
/// The largest term or log index accepted as input. It leaves enough headroom to keep counting without
/// overflow.
pub const NUMBER_MAX: u64 = 1 << 62;
