//! A cluster whose members do not all run the same version: what not all of them know is in no log.

use bytes::Bytes;
use quorate_models::{CommandKind, ModelId, keys};

use super::leaving_tests::{IDS, Two};
use super::tests::{TICK_NANOS, at};
use crate::frame::Frame;
use crate::kinds::{Kinds, FeatureVersion};
use crate::pipeline::LogInput;
use crate::request::RequestError;
use crate::roster::levels::TOO_OLD;

const OLD: FeatureVersion = FeatureVersion::BASE;
const NEW: FeatureVersion = FeatureVersion(2);

/// As if the grant of a lease were a new kind.
static TABLE: &[&[CommandKind]] = &[&[
    CommandKind { model: ModelId::KEYS, first: 1, last: 4, version: 1, since: OLD },
    CommandKind { model: ModelId::KEYS, first: 5, last: 5, version: 1, since: NEW },
    CommandKind { model: ModelId::KEYS, first: 6, last: 10, version: 1, since: OLD },
    CommandKind { model: ModelId::MEMBER, first: 1, last: 8, version: 1, since: OLD },
]];

fn two_of(levels: [FeatureVersion; 2]) -> Two {
    let mut two = Two::founded_with(|member, config| {
        let own = if member == IDS[0] { levels[0] } else { levels[1] };
        config.log_loop.kinds = Kinds { of_models: TABLE, own };
    });
    two.until("a leader that committed in its term", |two| {
        two.leader().is_some_and(|at| two.committed(at) > 1)
    });
    for _ in 0..20 {
        two.tick();
    }
    two
}

fn ask(two: &mut Two, me: usize, seq: u64, command: Bytes) {
    let now = at(two.ticks * TICK_NANOS);
    two.members[me].log_loop.step(LogInput::Propose { seq, model: ModelId::KEYS, command }, now);
}

fn grant() -> Bytes {
    keys::encode(&keys::Command::LeaseGrant { id: 7, ttl_seconds: 60 })
}

fn revoke() -> Bytes {
    keys::encode(&keys::Command::LeaseRevoke { id: 7 })
}

#[test]
fn a_kind_that_one_member_does_not_know_is_refused_whoever_is_asked_and_whoever_leads() {
    for levels in [[OLD, NEW], [NEW, OLD]] {
        let mut two = two_of(levels);
        let before = two.committed(0);
        for me in [0, 1] {
            ask(&mut two, me, 10 + me as u64, grant());
            ask(&mut two, me, 20 + me as u64, revoke());
        }
        two.until("what both know goes on", |two| [0, 1].iter().all(|me| two.committed(*me) >= before + 2));
        two.until("the others are refused", |two| two.refused.len() == 2);
        let mut refused = two.refused.clone();
        refused.sort_by_key(|(me, ..)| *me);
        assert_eq!(refused, [(0, 10, RequestError::TooNew), (1, 11, RequestError::TooNew)]);
        for _ in 0..50 {
            two.tick();
        }
        assert_eq!(two.committed(0), before + 2, "nothing else is in the log");
        assert!(two.members.iter().all(|member| member.log_loop.status().failed.is_none()));
    }
}

#[test]
fn a_kind_that_all_know_is_taken_whoever_is_away_or_was_just_started() {
    let mut two = two_of([NEW, NEW]);
    let leader = two.leader().expect("a leader");
    let before = two.committed(leader);
    let now = at(two.ticks * TICK_NANOS);
    // The follower's process ends and comes back: neither forgets what the other is.
    two.members[leader].log_loop.step(LogInput::Unreachable { to: IDS[1 - leader] }, now);
    two.members[1 - leader].log_loop.step(LogInput::Unreachable { to: IDS[leader] }, now);
    ask(&mut two, leader, 1, grant());
    ask(&mut two, 1 - leader, 2, grant());
    two.until("both are committed", |two| two.committed(leader) == before + 2);
    assert_eq!(two.refused, []);
}

#[test]
fn a_member_that_meets_what_its_program_does_not_know_stops_and_says_so() {
    let mut two = two_of([NEW, NEW]);
    let leader = two.leader().expect("a leader");
    let before = two.committed(leader);
    ask(&mut two, leader, 1, grant());
    two.until("both have it", |two| (0..2).all(|me| two.committed(me) == before + 1));
    // The other one comes back with an older program; what the log holds, it goes on to hold.
    let now = at(two.ticks * TICK_NANOS);
    let told = Frame::Level(OLD).encode();
    two.members[leader].log_loop.step(LogInput::Frame { from: IDS[1 - leader], frame: told }, now);
    two.members[1 - leader].log_loop.runs(Kinds { of_models: TABLE, own: OLD });
    ask(&mut two, leader, 2, grant());
    two.until("it stops", |two| two.members[1 - leader].log_loop.status().failed.is_some());
    let reason = two.members[1 - leader].log_loop.status().failed.clone().unwrap_or_default();
    assert!(reason.contains(TOO_OLD), "{reason}");
    assert_eq!(two.refused, []);
}

#[test]
fn a_learner_that_is_older_than_the_log_gets_no_vote() {
    use crate::membership::MembershipRequest::{Demote, Promote};
    let mut two = two_of([NEW, NEW]);
    let leader = two.leader().expect("there is one");
    let id = IDS[1 - leader];
    ask(&mut two, leader, 1, grant());
    let steps = [
        (NEW, Demote { id, silent_nanos: 0 }, true),
        (OLD, Promote { id }, true),
        (NEW, Promote { id }, false),
    ];
    for (seq, (level, request, is_learner)) in (2..).zip(steps) {
        let (now, log_loop) = (at(two.ticks * TICK_NANOS), &mut two.members[leader].log_loop);
        log_loop.step(LogInput::Frame { from: id, frame: Frame::Level(level).encode() }, now);
        log_loop.step(LogInput::ChangeMembership { seq, request }, now);
        for _ in 0..20 {
            two.tick();
        }
        assert_eq!(two.members[1 - leader].log_loop.status().is_learner, is_learner, "request {seq}");
    }
}
