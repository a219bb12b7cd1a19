//! What happened lately, for those who wait: executors for work, subscribers for processes and channels.

use super::ids::Number;
use super::process::State;
use super::rows::Name;
use crate::feed;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub colony: Number,
    pub happened: Happened,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Happened {
    /// A process came to a state, or may be taken now.
    Moved { process: Number, executor_type: Name, location: Name, state: State, is_ready: bool },
    /// The colony gives out work again.
    Resumed,
    /// Something was said on a channel of a process.
    Said { process: Number },
}

impl feed::Held for Event {
    type At = u64;

    fn bytes(&self) -> usize {
        size_of::<Self>()
    }
}

/// The recent events.
pub type Feed = feed::Feed<Event>;
