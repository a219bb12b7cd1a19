//! Schedules Raft ticks, with fewer wake-ups while the cluster is idle.

use quorate_ids::Monotonic;

use super::LogLoopConfig;

/// The most overdue ticks that one iteration processes, not counting those that were deferred on purpose.
const CATCH_UP_TICKS_MAX: u64 = 3;
const TICKS_PER_HEARTBEAT_MAX: u64 = 3;
const HEARTBEATS_PER_TIMEOUT_MIN: u64 = 3;
/// With an election timeout of fewer ticks, a follower can't afford to tick late.
const PIGGYBACK_ELECTION_TICKS_MIN: u64 = 8;

/// Decides when ticks are due and when the log loop must wake up for them.
///
/// Invariants:
///
/// - An idle leader still sends at least three heartbeats per election timeout.
/// - A follower defers ticks only right after a heartbeat, so it wakes up long before an election is due.
/// - Time during which the member itself was stalled does not count against its peers.
pub(super) struct Ticker {
    tick_nanos: u64,
    election_timeout_nanos: u64,
    idle_after_ticks: u32,
    next_tick: Monotonic,
    /// A heartbeat has arrived since the last tick, so the next heartbeat is expected to trigger the next
    /// tick.
    piggybacks_on_heartbeats: bool,
    /// Ticks since the last activity other than heartbeats.
    idle_ticks: u32,
    /// The loop sleeps through this many ticks and processes them with the following one.
    deferred_ticks: u64,
}

impl Ticker {
    pub fn new(config: &LogLoopConfig, now: Monotonic) -> Self {
        Self {
            tick_nanos: config.tick_nanos,
            election_timeout_nanos: config.election_timeout_nanos,
            idle_after_ticks: config.idle_after_ticks,
            next_tick: now.plus(config.tick_nanos),
            piggybacks_on_heartbeats: false,
            idle_ticks: 0,
            deferred_ticks: 0,
        }
    }

    /// Advances the schedule to `now` and returns the number of ticks to process.
    pub fn take_due_ticks(&mut self, now: Monotonic) -> u64 {
        let mut ticks = 0;
        while now >= self.next_tick {
            self.piggybacks_on_heartbeats = false;
            self.idle_ticks = self.idle_ticks.saturating_add(1);
            if ticks == CATCH_UP_TICKS_MAX + self.deferred_ticks {
                self.skip_to(now);
                break;
            }
            self.next_tick = self.next_tick.plus(self.tick_nanos);
            ticks += 1;
        }
        ticks
    }

    /// Drops all overdue ticks and schedules the next one a full interval after `now`.
    pub fn skip_to(&mut self, now: Monotonic) {
        self.next_tick = now.plus(self.tick_nanos);
    }

    /// Records activity other than a heartbeat, which ends an idle period.
    pub fn record_activity(&mut self) {
        self.idle_ticks = 0;
    }

    pub fn piggybacks_on_heartbeats(&self) -> bool {
        self.piggybacks_on_heartbeats
    }

    /// Records a heartbeat from the current leader.
    pub fn record_heartbeat(&mut self) {
        self.piggybacks_on_heartbeats =
            self.election_timeout_nanos >= PIGGYBACK_ELECTION_TICKS_MIN * self.tick_nanos;
    }

    pub fn role_changed(&mut self) {
        self.piggybacks_on_heartbeats = false;
        self.record_activity();
    }

    /// Decides at the end of an iteration how many ticks to sleep through.
    pub fn plan_sleep(&mut self, is_leader: bool, is_log_committed: bool) {
        let is_idle = self.idle_ticks >= self.idle_after_ticks && is_log_committed;
        let may_defer = is_idle && (is_leader || self.piggybacks_on_heartbeats);
        let ticks_per_heartbeat = self.election_timeout_nanos / self.tick_nanos / HEARTBEATS_PER_TIMEOUT_MIN;
        self.deferred_ticks =
            if may_defer { ticks_per_heartbeat.clamp(1, TICKS_PER_HEARTBEAT_MAX) - 1 } else { 0 };
    }

    /// Returns when the loop must wake up if no input arrives.
    pub fn wake_at(&self) -> Monotonic {
        // While heartbeats arrive, each of them triggers the iteration that a tick needs.
        let slack_nanos = if self.piggybacks_on_heartbeats { self.tick_nanos * 3 / 2 } else { 0 };
        self.due_at().plus(slack_nanos)
    }

    /// Returns whether an iteration that begins at `now` is more than a whole tick late.
    pub fn is_late(&self, now: Monotonic) -> bool {
        now.since(self.due_at()) > self.tick_nanos
    }

    fn due_at(&self) -> Monotonic {
        self.next_tick.plus(self.deferred_ticks * self.tick_nanos)
    }
}
