//! The deadlines of each colony, and the order in which the leader serves the colonies.
//!
//! Each colony has its own deadlines, sorted by time. The schedule lists each colony once per clock, at its
//! earliest deadline or at the time to which it was postponed, whichever is later. A colony with a million
//! overdue deadlines is postponed after each step, so it delays the others by one step only.
//!
//! Invariant: a colony is in the schedule of a clock exactly if it has a deadline on that clock.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::ids::ObjectNumber;
use super::rows;
use super::tables::{JOBS_DEADLINES, JOBS_SCHEDULE};

/// The first byte of the schedule's keys, which says how the rest is sorted.
const BY_COLONY: u8 = 0;
const BY_TIME: u8 = 1;

/// The clock against which a deadline is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum DeadlineClock {
    Cluster = 0,
    Wall = 1,
}

/// The kind of thing that a deadline belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum DeadlineKind {
    Process = 0,
    Generator = 1,
    Cron = 2,
    /// The removal of a process's channels, some time after it was closed.
    Channels = 3,
    /// The periodic removal of stale executors and of objects past their retention.
    Sweep = 4,
    /// The expiry of an executor's lease.
    Lease = 5,
    /// The next step of a group of unfinished tasks.
    Tasks = 6,
}

impl DeadlineKind {
    const ALL: [Self; 7] =
        [Self::Process, Self::Generator, Self::Cron, Self::Channels, Self::Sweep, Self::Lease, Self::Tasks];

    fn clock(self) -> DeadlineClock {
        if self == Self::Cron { DeadlineClock::Wall } else { DeadlineClock::Cluster }
    }

    /// Returns the deadline of this kind for an object. Cluster-wide deadlines belong to colony 0.
    pub fn of(self, colony: ObjectNumber, number: ObjectNumber) -> Deadline {
        Deadline { kind: self, colony, number }
    }
}

/// Identifies a deadline, apart from its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    pub kind: DeadlineKind,
    pub colony: ObjectNumber,
    pub number: ObjectNumber,
}

/// The deadline that is served next on a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NextDeadline {
    pub deadline: Deadline,
    /// The time for which the deadline was set.
    pub time: u64,
    /// When it may be served. This is after `time` if its colony was postponed.
    pub due: u64,
}

/// A colony's entry in the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ScheduleEntry {
    not_before: u64,
    due: u64,
    /// The kind of the earliest deadline. It orders colonies that are due at the same time.
    kind: u8,
}

impl Deadline {
    fn key(self, time: u64) -> Vec<u8> {
        let (clock, kind) = ([self.kind.clock() as u8], [self.kind as u8]);
        [&clock[..], &self.colony.key(), &time.to_be_bytes(), &kind, &self.number.key()].concat()
    }

    /// Moves the deadline from the time `before` to the time `after`. A time of 0 means no deadline.
    pub fn set(self, tables: &mut Tables, before: u64, after: u64) {
        if before == after {
            return;
        }
        if before != 0 {
            tables.remove(JOBS_DEADLINES, &self.key(before));
        }
        if after != 0 {
            tables.put(JOBS_DEADLINES, &self.key(after), &[], None);
        }
        postpone(tables, self.kind.clock(), self.colony, |not_before| not_before);
    }
}

/// Returns a colony's earliest deadline, regardless of any postponement.
fn earliest(tables: &Tables, clock: DeadlineClock, colony: ObjectNumber) -> Option<NextDeadline> {
    let key = rows::first_key(tables, JOBS_DEADLINES, &[&[clock as u8][..], &colony.key()].concat())?;
    let (time, kind) = (ObjectNumber::from_key(&key[9..]).0, DeadlineKind::ALL[usize::from(key[17])]);
    Some(NextDeadline { deadline: kind.of(colony, ObjectNumber::from_key(&key[18..])), time, due: time })
}

/// Returns the deadline that is served next on a clock.
pub(super) fn next(tables: &Tables, clock: DeadlineClock) -> Option<NextDeadline> {
    let key = rows::first_key(tables, JOBS_SCHEDULE, &[BY_TIME, clock as u8])?;
    let first = earliest(tables, clock, ObjectNumber::from_key(&key[11..]))?;
    Some(NextDeadline { due: ObjectNumber::from_key(&key[2..]).0, ..first })
}

/// Changes the time before which none of a colony's deadlines are served, and updates its schedule entry.
pub(super) fn postpone(
    tables: &mut Tables,
    clock: DeadlineClock,
    colony: ObjectNumber,
    change: impl FnOnce(u64) -> u64,
) {
    let by_colony = [&[BY_COLONY, clock as u8][..], &colony.key()].concat();
    let by_time = |entry: ScheduleEntry| {
        [&[BY_TIME, clock as u8][..], &entry.due.to_be_bytes(), &[entry.kind], &colony.key()].concat()
    };
    let before: Option<ScheduleEntry> =
        tables.get(JOBS_SCHEDULE, &by_colony).map(|entry| rows::decode(entry.row));
    let not_before = change(before.map_or(0, |entry| entry.not_before));
    let after = earliest(tables, clock, colony).map(|first| ScheduleEntry {
        not_before,
        due: first.time.max(not_before),
        kind: first.deadline.kind as u8,
    });
    if before == after {
        return;
    }
    if let Some(before) = before {
        tables.remove(JOBS_SCHEDULE, &by_time(before));
    }
    if let Some(after) = after {
        tables.put(JOBS_SCHEDULE, &by_time(after), &[], None);
        tables.put(JOBS_SCHEDULE, &by_colony, &rows::encode(&after), None);
    } else {
        tables.remove(JOBS_SCHEDULE, &by_colony);
    }
}
