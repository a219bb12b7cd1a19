//! Subscription groups: consumers that share the events of a stream. Each event is given to one of them at a time, until somebody
//! has settled it.
//!
//! All of it is in the log: who consumes, what was given to whom, and what became of it. So no change of leader loses or repeats any
//! of it. What the model does not do is to choose: which event goes to which consumer is *dealt* by a face, which knows filters and
//! strategies; a deal that others were quicker than changes nothing.
//!
//! Invariants:
//!
//! - an event of a group is settled, or held by one consumer, or waits to be given again, or has never been given;
//! - what was settled is never given again;
//! - a consumer whose node is not heard of any more holds nothing.

mod apply;
mod command;
mod due;
mod query;
mod rows;

pub(super) use apply::Turn;
pub use command::{
    Begin, Deal, Given, GroupCommand, GroupName, GroupReply, Lane, Outcome, Place, Rules, Session, Settled,
};
pub(super) use due::Due;
pub use query::{checkpoint, consumer, consumers, find, first_consumer, group, groups, waiting};
pub use rows::{Consumer, GROUP_BYTES_MAX, Group, Held, Waiting};

/// For so long a node is taken to live after it said so, in nanoseconds of cluster time.
pub const SESSION_NANOS: u64 = 15_000_000_000;
/// Events that one consumer may hold.
pub const ROOM_MAX: u32 = 5000;
