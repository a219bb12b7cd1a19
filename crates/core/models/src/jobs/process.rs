//! The row of a process, and what it says of where the process is listed.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::ids::{Identity, Number};
use super::lanes::Placement;
use super::rows::{self, Name};

pub(super) const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// A unit of priority is worth a day of waiting.
const NANOS_PER_PRIORITY: i64 = 86_400 * 1_000_000_000;

/// Of processes and of workflows; the numbers are in the tables, and are what clients know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum State {
    #[default]
    Waiting = 0,
    Running = 1,
    Successful = 2,
    Failed = 3,
    Cancelled = 4,
}

impl State {
    pub const ALL: [Self; 5] =
        [Self::Waiting, Self::Running, Self::Successful, Self::Failed, Self::Cancelled];

    #[must_use]
    pub fn is_closed(self) -> bool {
        self >= Self::Successful
    }
}

impl fmt::Display for State {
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

/// In seconds and tries; 0 and less: without limit, but for tries, where 0 is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    pub wait_secs: i32,
    pub run_secs: i32,
    pub retries: i32,
}

/// What lists are filtered by, as short hashes: who finds the right one looks into the body, too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tags {
    pub executor_type: u32,
    pub initiator: u32,
    pub label: u32,
}

impl Tags {
    #[must_use]
    pub fn of(text: &str) -> u32 {
        crc32c::crc32c(text.as_bytes())
    }
}

/// Times are nanoseconds of wall time, 0 where there was none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub colony: Number,
    pub graph: Option<Number>,
    pub state: State,
    /// It waits for other processes of its workflow.
    pub waits_for_parents: bool,
    /// Who waits with the least is next.
    pub priority_time: i64,
    pub submitted: u64,
    /// When it began to wait, the last time.
    pub queued: u64,
    pub started: u64,
    pub ended: u64,
    /// The cluster time at which its state runs out; 0: never.
    pub deadline: u64,
    /// Who runs it, or did.
    pub executor: Option<Number>,
    pub retries: u32,
    pub limits: Limits,
    pub tags: Tags,
    /// Where it is run; `None` once it is closed.
    pub placement: Option<Placement>,
}

/// The body of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    pub initiator: Identity,
    pub initiator_name: Name,
    /// The specification, as JSON.
    pub spec: String,
    /// What a cron hands on to it, as a JSON array; empty: nothing.
    pub input: String,
    /// In place of the specification's arguments, as a JSON array; empty: as specified.
    pub arguments: String,
    /// The channels that it has.
    pub channels: Vec<Name>,
}

impl Submitted {
    /// The body of a process, as its table has it.
    #[must_use]
    pub fn read(body: &[u8]) -> Self {
        rows::read(body)
    }
}

impl Process {
    /// An executor may take it.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == State::Waiting && !self.waits_for_parents
    }

    /// What orders it among those of its state.
    pub(super) fn listed_at(&self) -> i64 {
        let time = |nanos: u64| i64::try_from(nanos).unwrap_or(i64::MAX);
        match self.state {
            State::Waiting => self.priority_time,
            State::Running => time(self.started),
            State::Successful | State::Failed | State::Cancelled => time(self.ended),
        }
    }
}

pub(super) fn priority_time(submitted: u64, priority: i32) -> i64 {
    let submitted = i64::try_from(submitted).unwrap_or(i64::MAX);
    submitted.saturating_sub(i64::from(priority).saturating_mul(NANOS_PER_PRIORITY))
}

/// The cluster time `secs` after `now`; 0 where there is no limit.
pub(super) fn deadline(now: u64, secs: i32) -> u64 {
    match u64::try_from(secs) {
        Ok(secs @ 1..) => now.saturating_add(secs * NANOS_PER_SECOND),
        _ => 0,
    }
}
