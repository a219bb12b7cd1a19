//! The row of a process, and the sort keys derived from it.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ids::{Identity, ObjectNumber};
use super::queues::Placement;
use super::rows::{self, Name};

pub(super) const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// One unit of priority is equivalent to one day of waiting.
const NANOS_PER_PRIORITY: i64 = 86_400 * 1_000_000_000;

/// The state of a process or workflow. The discriminants are stored in the tables and are visible to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum ProcessState {
    #[default]
    Waiting = 0,
    Running = 1,
    Successful = 2,
    Failed = 3,
    Cancelled = 4,
}

impl ProcessState {
    pub const ALL: [Self; 5] =
        [Self::Waiting, Self::Running, Self::Successful, Self::Failed, Self::Cancelled];

    #[must_use]
    pub fn is_closed(self) -> bool {
        self >= Self::Successful
    }
}

impl fmt::Display for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Successful => "successful",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        })
    }
}

/// The time and retry limits of a process. A time of 0 or less means unlimited. For `retries`, 0 means none
/// and a negative value means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessLimits {
    pub wait_secs: i32,
    pub run_secs: i32,
    pub retries: i32,
}

/// Short hashes of the fields by which lists can be filtered. Hashes can collide, so a match must be
/// confirmed against the body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessTags {
    pub executor_type: u32,
    pub initiator: u32,
    pub label: u32,
}

impl ProcessTags {
    #[must_use]
    pub fn hash(text: &str) -> u32 {
        crc32c::crc32c(text.as_bytes())
    }
}

/// A process. Times are wall clock nanoseconds, or 0 if the event has not happened.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub colony: ObjectNumber,
    pub graph: Option<ObjectNumber>,
    pub state: ProcessState,
    /// The number of parents in its workflow that have not succeeded yet.
    pub open_parents: u32,
    /// Whether the process receives the input with which its workflow was started.
    pub has_start_input: bool,
    /// The accounted size of its attributes.
    pub attribute_bytes: u64,
    /// Queue order: the lowest value is assigned first.
    pub priority_time: i64,
    pub submitted: u64,
    /// When the process most recently started waiting.
    pub queued: u64,
    pub started: u64,
    pub ended: u64,
    /// The cluster time at which the current state times out, or 0 for never.
    pub deadline: u64,
    /// The executor that runs or ran the process.
    pub executor: Option<ObjectNumber>,
    /// The identity with which an executor last took the process. It remains when the process is requeued,
    /// and when the executor registers again with another key.
    pub last_assignee: Option<Identity>,
    pub retries: u32,
    pub limits: ProcessLimits,
    pub tags: ProcessTags,
    /// Where the process may run. `None` once it is closed.
    pub placement: Option<Placement>,
}

/// The body of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessBody {
    pub initiator: Identity,
    pub initiator_name: Name,
    /// The specification, as JSON.
    pub spec: String,
    /// The input of an imported process, as a JSON array. Empty if there is none.
    pub input: String,
    /// The names of the process's channels.
    pub channels: Vec<Name>,
}

impl ProcessBody {
    /// Decodes a stored process body.
    #[must_use]
    pub fn decode(body: &[u8]) -> Self {
        rows::decode(body)
    }
}

impl Process {
    /// Returns whether the process can be assigned to an executor.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == ProcessState::Waiting && self.open_parents == 0
    }

    /// Returns the wall clock time at which the process entered its current state.
    pub(super) fn entered_state(&self) -> u64 {
        match self.state {
            ProcessState::Waiting => self.queued,
            ProcessState::Running => self.started,
            ProcessState::Successful | ProcessState::Failed | ProcessState::Cancelled => self.ended,
        }
    }

    /// Returns the key that orders the process among those in the same state.
    pub(super) fn sort_key(&self) -> i64 {
        let time = |nanos: u64| i64::try_from(nanos).unwrap_or(i64::MAX);
        match self.state {
            ProcessState::Waiting => self.priority_time,
            ProcessState::Running => time(self.started),
            ProcessState::Successful | ProcessState::Failed | ProcessState::Cancelled => time(self.ended),
        }
    }
}

pub(super) fn priority_time(submitted: u64, priority: i32) -> i64 {
    let submitted = i64::try_from(submitted).unwrap_or(i64::MAX);
    submitted.saturating_sub(i64::from(priority).saturating_mul(NANOS_PER_PRIORITY))
}

/// Returns the cluster time `secs` seconds after `now`, or 0 if `secs` means unlimited.
pub(super) fn deadline(now: u64, secs: i32) -> u64 {
    match u64::try_from(secs) {
        Ok(secs @ 1..) => now.saturating_add(secs * NANOS_PER_SECOND),
        _ => 0,
    }
}
