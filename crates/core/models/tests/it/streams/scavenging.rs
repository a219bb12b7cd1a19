//! Tests of scavenges and of the grace period of automatic ones. Each command advances the clock by a second.

use quorate_models::streams::{
    ScavengeCommand, ScavengePhase, ScavengeRequest, ScavengeResult, ScavengeScope, ScavengeState,
    scavenge_state,
};

use super::*;

const GRACE_SECS: u64 = 1000;
const AUTOMATIC: ScavengeScope = ScavengeScope::Automatic { grace_secs: GRACE_SECS };

impl StreamsMachine {
    pub(super) fn scavenge_state(&self) -> ScavengeState {
        scavenge_state(&self.store.read())
    }

    fn start_scavenge(&mut self, scope: ScavengeScope) {
        let id = u128::from(self.index).to_be_bytes();
        let request = ScavengeRequest { id, node: String::new(), scope, throttle_percent: 100 };
        let running = self.scavenge_state().running.map(|running| running.request.id);
        self.apply(&Command::Scavenge(ScavengeCommand::Start { running, request, requester: 1 }));
    }

    /// Runs all steps of a new scavenge, and returns the number of events that it removed.
    fn scavenge_below(&mut self, scope: ScavengeScope, keep_from: u64) -> u64 {
        self.start_scavenge(scope);
        loop {
            let ScavengeState { version, running, .. } = self.scavenge_state();
            let Some(running) = running else { return 0 };
            if running.phase == ScavengePhase::Removed {
                return running.removed_events;
            }
            self.apply(&Command::Scavenge(ScavengeCommand::Step { version, keep_from }));
        }
    }

    pub(super) fn scavenge(&mut self, scope: ScavengeScope) -> u64 {
        self.scavenge_below(scope, u64::MAX)
    }

    fn set_limits(&mut self, stream: &str, limits: StreamLimits) {
        let metadata_for = Some(LimitsUpdate { stream: name(stream), limits });
        self.append(vec![StreamWrite { metadata_for, ..write("$$limits", ExpectedState::Any, []) }]);
    }

    fn events_in_all(&self) -> usize {
        self.read(|tables| read_all(tables, 1, 4096, false)).events.len()
    }
}

fn with_events(stream: &str, count: u64) -> StreamsMachine {
    let mut machine = StreamsMachine::new();
    machine.append(vec![write(stream, ExpectedState::Any, 1..=count)]);
    machine
}

fn max_count(max_count: u64) -> StreamLimits {
    StreamLimits { max_count, ..StreamLimits::default() }
}

#[test]
fn only_bookkeeping_streams_are_reclaimed_without_a_scavenge() {
    for (stream, remaining) in [("ledger", 5), ("$projections-$checkpoint/p", 1)] {
        let mut machine = with_events(stream, 5);
        machine.set_limits(stream, max_count(1));
        machine.apply(&Command::Reclaim { term: Term(0), from: name("") });
        assert_eq!(machine.events_in_all(), remaining, "{stream}");
        machine.set_limits(stream, StreamLimits::default());
        assert_eq!(machine.row(stream).expect("the stream exists").visible().count(), remaining, "{stream}");
    }
}

#[test]
fn automatic_scavenge_removes_only_what_has_been_unreadable_for_the_whole_period() {
    let mut machine = with_events("a", 200);
    machine.set_limits("a", max_count(100));
    machine.index += 10 * GRACE_SECS;
    assert_eq!(machine.scavenge(AUTOMATIC), 0, "the period begins when a scavenge first finds the events");
    machine.set_limits("a", StreamLimits { max_age_secs: 1, ..max_count(1) });
    machine.index += GRACE_SECS / 2;
    assert_eq!(machine.scavenge(AUTOMATIC), 0);
    machine.index += GRACE_SECS / 2;
    assert_eq!(machine.scavenge(AUTOMATIC), 100, "the stricter limits have their own period");
    assert_eq!(machine.scavenge(AUTOMATIC), 0);
    machine.index += GRACE_SECS;
    assert_eq!(machine.scavenge(AUTOMATIC), 100);
}

#[test]
fn events_that_were_readable_in_between_get_a_new_period() {
    let mut machine = with_events("a", 5);
    machine.set_limits("a", max_count(1));
    assert_eq!(machine.scavenge(AUTOMATIC), 0);
    machine.set_limits("a", max_count(4));
    machine.index += GRACE_SECS;
    machine.set_limits("a", max_count(1));
    assert_eq!(machine.scavenge(AUTOMATIC), 1);
}

#[test]
fn automatic_scavenge_keeps_the_events_from_a_position_on() {
    let mut machine = with_events("a", 5);
    machine.set_limits("a", max_count(1));
    machine.scavenge(AUTOMATIC);
    machine.index += GRACE_SECS;
    assert_eq!(machine.scavenge_below(AUTOMATIC, 3), 2);
    assert_eq!(machine.scavenge_state().running.map(|running| running.newest_position), Some(4));
    assert_eq!(machine.scavenge(AUTOMATIC), 2, "the events that were kept need no second period");
}

#[test]
fn step_that_was_proposed_before_a_stop_removes_nothing() {
    let mut machine = with_events("a", 5);
    machine.set_limits("a", max_count(1));
    machine.start_scavenge(ScavengeScope::All);
    let ScavengeState { version, running, .. } = machine.scavenge_state();
    let id = running.expect("the scavenge runs").request.id;
    machine.apply(&Command::Scavenge(ScavengeCommand::Stop { id }));
    machine.start_scavenge(ScavengeScope::All);
    let late = machine.apply(&Command::Scavenge(ScavengeCommand::Step { version, keep_from: 0 }));
    assert_eq!((late, machine.events_in_all()), (StreamsResult::Scavenge(ScavengeResult::Stale), 5));
}

#[test]
fn metadata_of_a_tombstoned_stream_is_scavenged_with_it() {
    let mut machine = with_events("a", 2);
    machine.append(vec![write("$$a", ExpectedState::Any, [7])]);
    machine.apply(&Command::Tombstone { stream: name("a"), expected: ExpectedState::Any, event: event(9) });
    assert_eq!((machine.scavenge(ScavengeScope::All), machine.events_in_all()), (3, 1));
}
