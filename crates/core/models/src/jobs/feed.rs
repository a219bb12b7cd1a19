//! Recent events for waiting clients: executors that wait for work, and subscribers to processes and
//! channels.

use super::ids::ObjectNumber;
use super::process::ProcessState;
use super::rows::Name;
use crate::feed;

/// A change in a colony that waiting clients may need to react to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobsEvent {
    pub colony: ObjectNumber,
    pub kind: JobsEventKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobsEventKind {
    /// A process changed its state or became ready for assignment.
    ProcessChanged {
        process: ObjectNumber,
        executor_type: Name,
        location: Name,
        state: ProcessState,
        is_ready: bool,
    },
    /// The colony resumed assigning work.
    Resumed,
    /// A message was appended to a channel of a process.
    ChannelAppended { process: ObjectNumber },
}

impl feed::FeedEvent for JobsEvent {
    type Position = u64;

    fn size_bytes(&self) -> usize {
        let name_bytes = match &self.kind {
            JobsEventKind::ProcessChanged { executor_type, location, .. } => {
                executor_type.as_str().len() + location.as_str().len()
            }
            JobsEventKind::Resumed | JobsEventKind::ChannelAppended { .. } => 0,
        };
        size_of::<Self>() + name_bytes
    }
}

/// The change feed of the jobs model.
pub type Feed = feed::ChangeFeed<JobsEvent>;
