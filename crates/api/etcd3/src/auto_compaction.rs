//! Automatic compaction by age or by number of revisions, as configured by etcd's flags.
//!
//! Every member tracks the schedule, so that a new leader can continue immediately, but only the leader
//! compacts.
//!
//! Invariants:
//!
//! - A revision is compacted only after it has reached the configured age, or once the configured number of
//!   newer revisions exists. A member that has just started waits a full period.
//! - A member's clock affects the log only through the compaction commands that it proposes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_ids::Revision;
use quorate_models::keys::{self, Command, KeysError, KeysResult};

use super::Etcd3State;

/// The rule for automatic compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Automatic compaction is disabled.
    #[default]
    Off,
    /// Compacts versions that were superseded longer ago than this.
    OlderThan(Duration),
    /// Compacts versions that were superseded more than this many revisions ago.
    KeepRevisions(u64),
}

/// The maximum interval between compactions, which applies to longer retention periods.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The number of times that the revision is sampled per interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// The minimum time between samples. More frequent sampling would only add overhead.
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The time between checks in revision mode.
const REVISION_CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// Decides when to compact and to which revision. It reads no clock; the caller supplies the time.
#[derive(Debug)]
struct CompactionSchedule {
    rule: AutoCompaction,
    /// The sampled revisions, oldest first. Once the queue is full, its first element is one retention period
    /// old.
    samples: VecDeque<Revision>,
    samples_max: usize,
    compacted_at: Duration,
    /// Whether a compaction has happened. The first one waits a full period, and later ones wait one
    /// interval.
    compacted_once: bool,
    last_compacted: Revision,
}

impl CompactionSchedule {
    fn new(rule: AutoCompaction) -> Self {
        let samples_max = match rule {
            AutoCompaction::OlderThan(period) => {
                let samples = period.as_nanos() / sample_interval(rule).as_nanos().max(1);
                usize::try_from(samples).unwrap_or(usize::MAX).saturating_add(1)
            }
            AutoCompaction::Off | AutoCompaction::KeepRevisions(_) => 0,
        };
        let (samples, last_compacted) = (VecDeque::new(), Revision::ZERO);
        Self {
            rule,
            samples,
            samples_max,
            compacted_at: Duration::ZERO,
            compacted_once: false,
            last_compacted,
        }
    }

    /// Records a sample and returns the revision to compact to, if a compaction is due. `now` is the time
    /// since startup. It must be called every [`sample_interval`].
    fn sample(&mut self, now: Duration, newest: Revision) -> Option<Revision> {
        let due = match self.rule {
            AutoCompaction::Off => None,
            AutoCompaction::KeepRevisions(keep) => newest.0.checked_sub(keep).map(Revision),
            AutoCompaction::OlderThan(period) => {
                let wait = if self.compacted_once { period.min(INTERVAL_MAX) } else { period };
                let due = self.samples.front().copied().filter(|_| now >= self.compacted_at + wait);
                self.samples.push_back(newest);
                if self.samples.len() > self.samples_max {
                    self.samples.pop_front();
                }
                due
            }
        };
        due.filter(|revision| *revision > self.last_compacted)
    }

    fn record_compaction(&mut self, now: Duration, revision: Revision) {
        self.compacted_once = true;
        self.compacted_at = now;
        self.last_compacted = revision;
    }
}

fn sample_interval(rule: AutoCompaction) -> Duration {
    match rule {
        AutoCompaction::OlderThan(period) => {
            (period.min(INTERVAL_MAX) / SAMPLES_PER_INTERVAL).max(SAMPLE_INTERVAL_MIN)
        }
        AutoCompaction::Off | AutoCompaction::KeepRevisions(_) => REVISION_CHECK_INTERVAL,
    }
}

/// Runs the schedule until the runtime shuts down.
pub(super) async fn run(shared: Arc<Etcd3State>) {
    let rule = shared.config.auto_compaction;
    let mut schedule = CompactionSchedule::new(rule);
    let start = tokio::time::Instant::now();
    let mut ticks = tokio::time::interval(sample_interval(rule));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let newest = keys::current_revision(&shared.handle.store().read());
        let Some(revision) = schedule.sample(start.elapsed(), newest) else { continue };
        if !shared.handle.status().is_leader {
            continue;
        }
        match shared.propose_internal(&Command::Compact { revision }).await {
            Ok(
                KeysResult::Compact { .. } | KeysResult::Rejected { error: KeysError::Compacted { .. }, .. },
            ) => {
                tracing::info!(%revision, "automatic compaction completed");
                schedule.record_compaction(start.elapsed(), revision);
            }
            // The next sample retries.
            other => tracing::warn!(%revision, ?other, "automatic compaction failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_older_than_the_period_are_compacted_each_interval() {
        let period = Duration::from_secs(600);
        let rule = AutoCompaction::OlderThan(period);
        let (mut schedule, interval) = (CompactionSchedule::new(rule), sample_interval(rule));
        assert_eq!(interval, Duration::from_secs(60));
        let mut compactions = Vec::new();
        // Simulate one revision per second.
        for tick in 0..=30u32 {
            let now = interval * tick;
            if let Some(revision) = schedule.sample(now, Revision(1 + now.as_secs())) {
                schedule.record_compaction(now, revision);
                compactions.push((now.as_secs(), revision.0));
            }
        }
        assert_eq!(
            compactions,
            [(600, 1), (1200, 541), (1800, 1141)],
            "at least one full period is always retained"
        );
    }

    #[test]
    fn a_long_period_is_compacted_every_hour() {
        let rule = AutoCompaction::OlderThan(Duration::from_secs(5 * 3600));
        let (mut schedule, interval) = (CompactionSchedule::new(rule), sample_interval(rule));
        let mut hours = Vec::new();
        for tick in 0..=80u32 {
            let now = interval * tick;
            if let Some(revision) = schedule.sample(now, Revision(1 + now.as_secs())) {
                assert!(now.as_secs() + 1 - revision.0 >= 5 * 3600, "{revision} at {now:?}");
                schedule.record_compaction(now, revision);
                hours.push(now.as_secs() / 3600);
            }
        }
        assert_eq!(hours, [5, 6, 7, 8]);
    }

    #[test]
    fn configured_number_of_revisions_is_retained() {
        let mut schedule = CompactionSchedule::new(AutoCompaction::KeepRevisions(100));
        assert_eq!(schedule.sample(Duration::ZERO, Revision(100)), None);
        assert_eq!(schedule.sample(REVISION_CHECK_INTERVAL, Revision(150)), Some(Revision(50)));
        schedule.record_compaction(REVISION_CHECK_INTERVAL, Revision(50));
        assert_eq!(
            schedule.sample(REVISION_CHECK_INTERVAL * 2, Revision(150)),
            None,
            "there are no new revisions"
        );
        assert_eq!(schedule.sample(REVISION_CHECK_INTERVAL * 3, Revision(151)), Some(Revision(51)));
    }

    #[test]
    fn failed_compaction_is_retried() {
        let rule = AutoCompaction::OlderThan(Duration::from_secs(1));
        let mut schedule = CompactionSchedule::new(rule);
        for tick in 0..=9u32 {
            assert_eq!(schedule.sample(sample_interval(rule) * tick, Revision(7)), None);
        }
        assert_eq!(schedule.sample(Duration::from_secs(1), Revision(8)), Some(Revision(7)));
        assert_eq!(schedule.sample(Duration::from_millis(1100), Revision(8)), Some(Revision(7)));
    }
}
