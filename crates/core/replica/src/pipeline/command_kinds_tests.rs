//! Tests of a mixed-version cluster: a command that some member does not support never enters the log.

use bytes::Bytes;
use quorate_models::{BudgetShare, CommandKind, ModelId, keys};

use super::leaving_tests::{IDS, TwoMembers};
use super::tests::{TICK_NANOS, at};
use crate::command_kinds::{CommandKinds, FeatureVersion};
use crate::frame::Frame;
use crate::peering::feature_versions::UNSUPPORTED_KIND_MESSAGE;
use crate::pipeline::LogInput;
use crate::request::RequestError;

const OLD: FeatureVersion = FeatureVersion::BASE;
const NEW: FeatureVersion = FeatureVersion(2);

/// A table of kinds in which granting a lease requires a newer feature version.
static TABLE: &[&[CommandKind]] = &[&[
    CommandKind { model: ModelId::KEYS, first: 1, last: 4, version: 1, since: OLD },
    CommandKind { model: ModelId::KEYS, first: 5, last: 5, version: 1, since: NEW },
    CommandKind { model: ModelId::KEYS, first: 6, last: 10, version: 1, since: OLD },
    CommandKind { model: ModelId::MEMBER, first: 1, last: 8, version: 1, since: OLD },
]];

fn cluster_with_versions(versions: [FeatureVersion; 2]) -> TwoMembers {
    let mut cluster = TwoMembers::bootstrap_with(|member, config| {
        let local_version = if member == IDS[0] { versions[0] } else { versions[1] };
        config.log_loop.kinds = CommandKinds { model_kinds: TABLE, local_version, ..CommandKinds::default() };
    });
    cluster.run_until("a leader has committed an entry of its term", |cluster| {
        cluster.leader().is_some_and(|at| cluster.committed(at) > 1)
    });
    for _ in 0..20 {
        cluster.tick();
    }
    cluster
}

fn propose(cluster: &mut TwoMembers, member_index: usize, seq: u64, command: Bytes) {
    let now = at(cluster.ticks * TICK_NANOS);
    cluster.members[member_index]
        .log_loop
        .step(LogInput::Propose { seq, model: ModelId::KEYS, share: BudgetShare::FULL, command }, now);
}

fn grant() -> Bytes {
    keys::encode(&keys::Command::LeaseGrant { id: 7, ttl_seconds: 60 })
}

fn revoke() -> Bytes {
    keys::encode(&keys::Command::LeaseRevoke { id: 7 })
}

#[test]
fn kind_unsupported_by_one_member_is_rejected_on_any_member() {
    for versions in [[OLD, NEW], [NEW, OLD]] {
        let mut cluster = cluster_with_versions(versions);
        let before = cluster.committed(0);
        for member_index in [0, 1] {
            propose(&mut cluster, member_index, 10 + member_index as u64, grant());
            propose(&mut cluster, member_index, 20 + member_index as u64, revoke());
        }
        cluster.run_until("the commands that both support are committed", |cluster| {
            [0, 1].iter().all(|member_index| cluster.committed(*member_index) >= before + 2)
        });
        cluster.run_until("the unsupported commands are rejected", |cluster| cluster.rejected.len() == 2);
        let mut rejected = cluster.rejected.clone();
        rejected.sort_by_key(|(member_index, ..)| *member_index);
        assert_eq!(
            rejected,
            [(0, 10, RequestError::UnsupportedCommand), (1, 11, RequestError::UnsupportedCommand)]
        );
        for _ in 0..50 {
            cluster.tick();
        }
        assert_eq!(cluster.committed(0), before + 2, "nothing else is in the log");
        assert!(cluster.members.iter().all(|member| member.log_loop.status().failed.is_none()));
    }
}

#[test]
fn supported_kind_is_accepted_while_peer_is_down_or_restarting() {
    let mut cluster = cluster_with_versions([NEW, NEW]);
    let leader = cluster.leader().expect("a leader was elected");
    let before = cluster.committed(leader);
    let now = at(cluster.ticks * TICK_NANOS);
    // The follower restarts. Both members remember each other's feature version.
    cluster.members[leader].log_loop.step(LogInput::Unreachable { to: IDS[1 - leader] }, now);
    cluster.members[1 - leader].log_loop.step(LogInput::Unreachable { to: IDS[leader] }, now);
    propose(&mut cluster, leader, 1, grant());
    propose(&mut cluster, 1 - leader, 2, grant());
    cluster.run_until("both commands are committed", |cluster| cluster.committed(leader) == before + 2);
    assert_eq!(cluster.rejected, []);
}

#[test]
fn member_stops_with_error_at_unsupported_command() {
    let mut cluster = cluster_with_versions([NEW, NEW]);
    let leader = cluster.leader().expect("a leader was elected");
    let before = cluster.committed(leader);
    propose(&mut cluster, leader, 1, grant());
    cluster.run_until("both members have committed the command", |cluster| {
        (0..2).all(|member_index| cluster.committed(member_index) == before + 1)
    });
    // The follower restarts with an older binary. A kind that is already in the log remains allowed.
    let now = at(cluster.ticks * TICK_NANOS);
    let version_frame = Frame::FeatureVersion(OLD).encode();
    cluster.members[leader]
        .log_loop
        .step(LogInput::Frame { from: IDS[1 - leader], frame: version_frame }, now);
    cluster.members[1 - leader].log_loop.set_command_kinds(CommandKinds {
        model_kinds: TABLE,
        local_version: OLD,
        ..CommandKinds::default()
    });
    propose(&mut cluster, leader, 2, grant());
    cluster.run_until("the follower stops", |cluster| {
        cluster.members[1 - leader].log_loop.status().failed.is_some()
    });
    let reason = cluster.members[1 - leader].log_loop.status().failed.clone().unwrap_or_default();
    assert!(reason.contains(UNSUPPORTED_KIND_MESSAGE), "{reason}");
    assert_eq!(cluster.rejected, []);
}

#[test]
fn learner_with_older_feature_version_is_not_promoted() {
    use crate::membership::MembershipRequest::{Demote, Promote};
    let mut cluster = cluster_with_versions([NEW, NEW]);
    let leader = cluster.leader().expect("a leader was elected");
    let id = IDS[1 - leader];
    propose(&mut cluster, leader, 1, grant());
    let steps = [
        (NEW, Demote { id, unresponsive_for_nanos: 0 }, true),
        (OLD, Promote { id }, true),
        (NEW, Promote { id }, false),
    ];
    for (seq, (version, request, is_learner)) in (2..).zip(steps) {
        let (now, log_loop) = (at(cluster.ticks * TICK_NANOS), &mut cluster.members[leader].log_loop);
        log_loop.step(LogInput::Frame { from: id, frame: Frame::FeatureVersion(version).encode() }, now);
        log_loop.step(LogInput::ChangeMembership { seq, request }, now);
        for _ in 0..20 {
            cluster.tick();
        }
        assert_eq!(cluster.members[1 - leader].log_loop.status().is_learner, is_learner, "request {seq}");
    }
}
