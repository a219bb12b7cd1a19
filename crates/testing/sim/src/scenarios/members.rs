//! Scenarios for known failure modes of membership changes.

use quorate_consensus::MessageKind;
use quorate_ids::{LogIndex, Term};
use quorate_replica::MembershipRequest;

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("membership-change-overlaps-one-from-the-previous-term", overlapping_changes)
        .members(5)
        .with_vacant_nodes(2),
    Scenario::new("removed-leader-keeps-leading", removed_leader).with_vacant_nodes(1),
    Scenario::new("the-leader-of-two-removes-itself-and-leaves-the-other-alone", leader_of_two)
        .members(2)
        .with_vacant_nodes(1)
        .detects(&["leave-before-removal-is-durable"]),
    Scenario::new("a-removed-server-disrupts", removed_member_does_not_disrupt)
        .with_vacant_nodes(1)
        .tune(|plan, _| plan.pre_vote = false),
    Scenario::new("a-learner-without-the-log-becomes-a-voter", early_promotion)
        .with_vacant_nodes(1)
        .detects(&["promote-too-early"]),
    Scenario::new("a-majority-loses-its-disks-and-bootstraps-again", wiped_majority_bootstraps_again)
        .with_vacant_nodes(1),
    Scenario::new("a-cluster-is-bootstrapped-twice", bootstrapped_twice)
        .with_vacant_nodes(1)
        .detects(&["ignore-bootstrap-mismatch"]),
    Scenario::new("all-others-are-replaced-while-a-member-is-away", all_others_replaced).with_vacant_nodes(2),
];

/// A leader replicates a member addition to two followers but receives no acknowledgement, and then crashes.
/// The next leader has that entry and receives another change before it has committed anything in its own
/// term. The single-server membership algorithm as first published mishandled this case.
fn overlapping_changes(s: &mut Script) -> CheckResult {
    let first = s.wait_for_leader()?;
    let holders = [(first + 1) % 5, (first + 2) % 5];
    s.wait_until("all members have registered", |s| {
        s.all_applied() && (0..5).all(|member| s.is_incarnation_recorded(member))
    })?;
    let before = s.oracle().committed_index();
    s.capture_and_drop(move |_, to, message| {
        message.entries_count() > 0 && !holders.contains(&to) || message.kind() == MessageKind::AppendResponse
    });
    s.begin_membership_change(first, s.add_request(201, 5))?;
    s.wait_until("two followers have the addition in their logs", |s| {
        holders.iter().all(|member| last_index(s, *member) > before)
    })?;
    s.advance(20_000_000)?;
    s.crash(first, CrashKind::Power);
    s.wait_for_membership_change()?;
    ensure!(s.oracle().committed_index() == before, "the addition is already committed");
    // Drop all appends of the next leader, so that it stays at the start of its term.
    s.capture_and_drop(|_, _, message| message.entries_count() > 0);
    let find_leader = |s: &Script| holders.into_iter().find(|member| s.is_leader(*member));
    s.wait_until("one of the two followers is the leader", |s| find_leader(s).is_some())?;
    let second = find_leader(s).expect("one of the two followers was elected");
    // By then the leader has heard from the other members, so their liveness does not block another change.
    s.advance(s.election_timeout_nanos() / 2)?;
    let at_start = last_index(s, second);
    s.begin_membership_change(second, s.add_request(202, 6))?;
    s.advance(3 * s.election_timeout_nanos() / 4)?;
    ensure!(s.is_leader(second), "the next leader has lost its leadership");
    let last = last_index(s, second);
    ensure!(
        last == at_start,
        "a second change was appended at index {last} before the inherited one was committed"
    );
    s.stop_intercepting();
    s.wait_for_membership_change()?;
    s.start(first)?;
    s.wait_until("the inherited addition is committed", |s| s.listed_member(5).is_some())?;
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(5) == s.oracle().committed_index())?;
    if s.listed_member(6).is_none() {
        s.change_membership(second, &s.add_request(203, 6))?;
    }
    s.reconcile_nodes();
    s.wait_until("the second new member has caught up", |s| s.applied(6) == s.oracle().committed_index())
}

fn last_index(s: &Script, member: usize) -> LogIndex {
    s.status(member).map_or(LogIndex::ZERO, |status| status.last_index)
}

/// The leader removes itself. It must step down and stop serving requests.
fn removed_leader(s: &mut Script) -> CheckResult {
    let old = s.wait_for_leader()?;
    let others: Vec<usize> = (0..3).filter(|member| *member != old).collect();
    s.put(old, "k", "old")?;
    s.change_membership(old, &MembershipRequest::Remove { id: s.id(old) })?;
    s.wait_until("the removed leader has stepped down", |s| !s.is_leader(old))?;
    let new = s.wait_for_leader_among(&others)?;
    s.put(new, "k", "new")?;
    if s.is_running(old) {
        let request = s.send_read(old, "k")?;
        let outcome = s.wait_for_outcome(request)?;
        ensure!(!outcome.is_success(), "a removed member responded with {outcome:?}");
    }
    s.wait_until("the removed member has exited", |s| s.has_failed_permanently(old))?;
    let reply = s.read(new, "k")?;
    ensure!(has_value(&reply, "new"), "{reply:?}");
    Ok(())
}

/// The leader of a two-member cluster is removed while the other member receives no heartbeats for a while.
/// The other member must not be left without a quorum.
fn leader_of_two(s: &mut Script) -> CheckResult {
    let old = s.wait_for_leader()?;
    let other = 1 - old;
    s.put(old, "k", "1")?;
    s.wait_until("both members have applied the put", Script::all_applied)?;
    // The other member receives the removal entry but never learns that it is committed.
    let committed = s.oracle().committed_index();
    s.capture_and_drop(move |from, _, message| from == old && message.entries_count() == 0);
    s.begin_membership_change(old, MembershipRequest::Remove { id: s.id(old) })?;
    s.wait_until("the removal is committed", |s| s.oracle().committed_index() > committed)?;
    s.advance(4 * s.election_timeout_nanos())?;
    s.stop_intercepting();
    s.wait_for_membership_change()?;
    s.wait_until("the other member is the only voter and the leader", |s| {
        s.is_leader(other) && s.oracle().members.voters() == [s.id(other)]
    })?;
    s.put(other, "k", "2")?;
    s.wait_until("the removed member has exited", |s| s.has_failed_permanently(old))
}

/// A member is removed while it is isolated. It does not know that and, without PreVote, requests votes in
/// ever higher terms. Each of two defences must suffice alone. Members that hear from their leader ignore
/// vote requests, so messages on existing connections change nothing. New connections are rejected, which is
/// checked on every handshake.
fn removed_member_does_not_disrupt(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let absent = (leader + 1) % 3;
    s.put(leader, "k", "1")?;
    s.wait_until("all members have caught up", |s| s.all_applied())?;
    s.isolate(absent);
    s.capture_and_drop(move |from, _, message| from == absent && message.kind() == MessageKind::RequestVote);
    s.change_membership(leader, &MembershipRequest::Remove { id: s.id(absent) })?;
    let leader = s.wait_for_leader()?;
    let term = s.term(leader);
    let others: Vec<usize> = (0..3).filter(|member| *member != absent).collect();
    s.wait_until("the removed member has sent vote requests with higher terms to both other members", |s| {
        let vote_requests = |to: usize| {
            s.captured().iter().filter(move |captured| captured.to == to && captured.message.term() > term)
        };
        others.iter().all(|to| vote_requests(*to).count() >= 3)
    })?;
    ensure!(s.is_running(absent), "the isolated member already knows about its removal");
    for vote_requests in s.stop_intercepting() {
        s.deliver(&vote_requests)?;
        s.advance(s.election_timeout_nanos() / 8)?;
    }
    s.advance(s.election_timeout_nanos())?;
    check_leader_unchanged(s, leader, term)?;
    s.heal();
    s.wait_until("the removed member has exited", |s| s.has_failed_permanently(absent))?;
    // The operator restarts the removed member with its old data.
    s.advance(10 * s.election_timeout_nanos())?;
    s.put(leader, "k", "2")?;
    check_leader_unchanged(s, leader, term)
}

fn check_leader_unchanged(s: &Script, leader: usize, term: Term) -> CheckResult {
    ensure!(
        s.is_leader(leader) && s.term(leader) == term,
        "a removed member deposed the leader of term {term}: {:?}",
        s.status(leader)
    );
    Ok(())
}

/// Both other members are replaced while a member is down. It no longer knows any current member, but must
/// still rejoin.
fn all_others_replaced(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    s.put(leader, "k", "1")?;
    s.wait_until("all members have registered", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    let absent = (leader + 1) % 3;
    s.crash(absent, CrashKind::Process);
    for (id, node) in [(201, 3), (202, 4)] {
        s.change_membership(leader, &s.add_request(id, node))?;
        s.reconcile_nodes();
        s.wait_until("the new member has caught up", |s| {
            s.is_incarnation_recorded(node) && s.applied(node) == s.oracle().committed_index()
        })?;
    }
    for removed in (0..3).filter(|member| *member != absent) {
        let id = s.id(removed);
        s.change_membership(3, &MembershipRequest::Remove { id })?;
        s.wait_until("the removed member has exited", |s| s.has_failed_permanently(removed))?;
        s.decommission(removed);
    }
    s.put(3, "k", "2")?;
    s.start(absent)?;
    s.wait_until("the returning member has caught up", |s| s.applied(absent) == s.oracle().committed_index())
}

/// Two initial members lose their disks and restart with their bootstrap configuration while the third still
/// has the data. They must not bootstrap an empty cluster. The operator then restarts the third with
/// force-new-cluster, and it must have every acknowledged write.
fn wiped_majority_bootstraps_again(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    s.put(leader, "k", "old")?;
    s.wait_until("all members have registered and applied the put", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    let intact_member = (leader + 1) % 3;
    let lost: Vec<usize> = (0..3).filter(|member| *member != intact_member).collect();
    let committed = s.oracle().committed_index();
    for member in &lost {
        s.wipe(*member);
    }
    for member in &lost {
        s.start(*member)?;
    }
    let stopped = |s: &Script| s.counter("member: stopped, a peer knows it with a different data directory");
    s.wait_until("both wiped members have stopped, and have stopped again after a restart", |s| {
        stopped(s) >= 4
    })?;
    ensure!(s.oracle().committed_index() == committed, "an empty cluster was bootstrapped");
    s.force_new_cluster(intact_member)?;
    s.wait_until("the recovered member is the only voter and the leader", |s| {
        s.is_leader(intact_member) && s.oracle().members.voters() == [s.id(intact_member)]
    })?;
    let reply = s.read(intact_member, "k")?;
    ensure!(has_value(&reply, "old"), "{reply:?}");
    s.put(intact_member, "k", "new")?;
    Ok(())
}

/// Two of three initial members bootstrap a cluster. One of them loses its disk while the other is down, and
/// bootstraps the cluster again with the third, which has never met either. When the member that was down
/// returns, only one of the two histories may survive.
fn bootstrapped_twice(s: &mut Script) -> CheckResult {
    let late = 2;
    s.wipe(late);
    let leader = s.wait_for_leader_among(&[0, 1])?;
    s.put(leader, "k", "old")?;
    s.wait_until("both members have applied the put", |s| {
        (0..2).all(|member| {
            s.is_incarnation_recorded(member) && s.applied(member) == s.oracle().committed_index()
        })
    })?;
    let (intact_member, lost) = (leader, 1 - leader);
    s.crash(intact_member, CrashKind::Process);
    s.wipe(lost);
    s.bootstrap_again(&[lost, late])?;
    s.wait_until("the cluster is bootstrapped a second time", |s| s.is_leader(lost) || s.is_leader(late))?;
    s.advance(3 * s.election_timeout_nanos())?;
    s.start(intact_member)?;
    let alone_until = s.now() + 10 * s.election_timeout_nanos();
    while s.now() < alone_until {
        let request = s.send_read(intact_member, "k")?;
        let outcome = s.wait_for_outcome(request)?;
        ensure!(
            !outcome.is_success(),
            "the member formed a quorum with a member that has a different history and responded with \
             {outcome:?}"
        );
    }
    let stopped = "member: stopped, a peer knows it with a different data directory";
    ensure!(s.counter(stopped) > 0, "the wiped member did not stop");
    s.force_new_cluster(intact_member)?;
    s.wait_until("the recovered member is the only voter and the leader", |s| {
        s.is_leader(intact_member) && s.oracle().members.voters() == [s.id(intact_member)]
    })?;
    let reply = s.read(intact_member, "k")?;
    ensure!(has_value(&reply, "old"), "{reply:?}");
    s.wait_until("the third member has learned of its removal", |s| s.has_failed_permanently(late))
}

/// Tries to promote a learner that has almost none of the log.
fn early_promotion(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    put_many(s, leader, 60, 500)?;
    let MembershipRequest::Add { id, name, peer_urls, .. } = s.add_request(201, 3) else {
        unreachable!("the request is an addition")
    };
    s.change_membership(leader, &MembershipRequest::Add { id, name, peer_urls, is_learner: true })?;
    // The learner is not even started. A new leader has no liveness information yet and can only decide by
    // the log.
    for new_leader in 0..3 {
        s.elect_without_waiting(new_leader)?;
        let promoted = s.try_change_membership(new_leader, MembershipRequest::Promote { id })?;
        ensure!(!promoted, "a learner that never ran was promoted");
    }
    let leader = s.wait_for_leader()?;
    s.reconcile_nodes();
    s.wait_until("the learner has caught up", |s| s.applied(3) == s.oracle().committed_index())?;
    s.change_membership(leader, &MembershipRequest::Promote { id })
}
