//! The watchdog, which detects that a part of the member has stopped making progress. See
//! `docs/decisions/0046-a-stalled-member-gives-way.md`.
//!
//! Invariants:
//!
//! - Stages are watched, not their threads, so it does not matter which thread runs a stage.
//! - Idle is not stalled. Only an operation that has begun and not finished can be overdue.
//! - Time counts only while this process is able to run.
//! - The watchdog takes no lock that is held during disk I/O or while the tables are locked.

mod activity;
mod event_loops;
mod run_time;

use std::fmt;
use std::time::Duration;

pub(crate) use self::activity::Activity;
pub use self::event_loops::{EventLoops, WatchedEventLoop};
use self::run_time::ProcessSchedule;

/// The number of samples after which an unfinished operation counts as a stall.
const SAMPLES_PER_TIMEOUT: u32 = 10;

/// A part of a member that the watchdog watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// Writing and syncing the WAL.
    Wal,
    /// Writing and syncing the store's files, mostly for checkpoints.
    StoreWrite,
    /// Reading the store's files.
    StoreRead,
    /// The stage that applies committed entries.
    Apply,
    /// The stage that runs Raft.
    LogLoop,
    /// The threads that serve client and peer connections.
    Network,
}

impl Component {
    /// All components, with likely causes before their effects.
    pub const ALL: [Self; 6] =
        [Self::Wal, Self::StoreWrite, Self::StoreRead, Self::Apply, Self::LogLoop, Self::Network];

    /// Returns the value of the `component` label in the metrics.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Wal => "wal",
            Self::StoreWrite => "store_write",
            Self::StoreRead => "store_read",
            Self::Apply => "apply",
            Self::LogLoop => "log_loop",
            Self::Network => "network",
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::Wal => "disk I/O for the WAL",
            Self::StoreWrite => "a disk write for the store",
            Self::StoreRead => "a disk read for the store",
            Self::Apply => "the apply stage",
            Self::LogLoop => "the log loop",
            Self::Network => "a network thread",
        }
    }
}

/// The reason why a member is stalled. It ends by itself when the components make progress again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stall {
    /// The components that make no progress. There is at least one.
    pub components: Vec<Component>,
    /// The time for which they have made none, at least.
    pub timeout: Duration,
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let components: Vec<_> = self.components.iter().map(|component| component.description()).collect();
        write!(
            f,
            "this member is stalled: no progress for {:?} in {}",
            self.timeout,
            components.join(" and ")
        )
    }
}

impl std::error::Error for Stall {}

/// The operations that the member's threads report to the watchdog.
#[derive(Debug, Default)]
pub(crate) struct Activities {
    pub wal: Activity,
    pub store_write: Activity,
    pub store_read: Activity,
    pub apply: Activity,
    pub log_loop: Activity,
}

/// Decides from periodic samples whether the member is stalled.
pub(crate) struct StallDetector {
    timeout: Duration,
    /// The scheduler's counters at the last sample. They are read only while an operation is overdue.
    schedule: Option<ProcessSchedule>,
}

impl StallDetector {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, schedule: None }
    }

    pub fn sample_interval(&self) -> Duration {
        self.timeout / SAMPLES_PER_TIMEOUT
    }

    /// Takes a sample, `elapsed` after the last one.
    pub fn sample(
        &mut self,
        elapsed: Duration,
        activities: &Activities,
        loops: &EventLoops,
    ) -> Option<Stall> {
        let elapsed = self.run_time(elapsed);
        let loops = loops.all();
        let loop_waits: Vec<Duration> = loops.iter().map(|event_loop| event_loop.sample(elapsed)).collect();
        let waits = Component::ALL.map(|component| match component {
            Component::Wal => activities.wal.sample(elapsed),
            Component::StoreWrite => activities.store_write.sample(elapsed),
            Component::StoreRead => activities.store_read.sample(elapsed),
            Component::Apply => activities.apply.sample(elapsed),
            Component::LogLoop => activities.log_loop.sample(elapsed),
            Component::Network => loop_waits.iter().copied().max().unwrap_or_default(),
        });
        if waits.iter().all(Duration::is_zero) {
            self.schedule = None;
        } else if self.schedule.is_none() {
            self.schedule = Some(ProcessSchedule::read());
        }
        let overdue = Component::ALL.into_iter().zip(waits).filter(|(_, waited)| *waited >= self.timeout);
        let components: Vec<Component> = overdue.map(|(component, _)| component).collect();
        let stall = (!components.is_empty()).then_some(Stall { components, timeout: self.timeout });
        for (event_loop, waited) in loops.iter().zip(loop_waits) {
            event_loop.set_stall(stall.clone().filter(|_| waited >= self.timeout));
        }
        stall
    }

    /// Returns the part of `elapsed` in which the process was able to run.
    fn run_time(&mut self, elapsed: Duration) -> Duration {
        // If the watchdog itself is late, the whole process was frozen or throttled.
        let elapsed = elapsed.min(self.sample_interval());
        let Some(schedule) = &mut self.schedule else { return elapsed };
        let before = std::mem::replace(schedule, ProcessSchedule::read());
        schedule.run_time_since(&before, elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn frozen_process_is_not_stalled_but_an_operation_that_outlasts_many_samples_is() {
        let (activities, loops) = (Activities::default(), EventLoops::default());
        let mut detector = StallDetector::new(TIMEOUT);
        let operation = activities.store_read.begin();
        for _ in 0..SAMPLES_PER_TIMEOUT {
            assert_eq!(detector.sample(HOUR, &activities, &loops), None);
        }
        let stall = (0..1000).find_map(|_| detector.sample(HOUR, &activities, &loops));
        assert_eq!(
            stall.expect("the operation is overdue").to_string(),
            "this member is stalled: no progress for 5s in a disk read for the store"
        );
        drop(operation);
        assert_eq!(detector.sample(HOUR, &activities, &loops), None);
    }
}
