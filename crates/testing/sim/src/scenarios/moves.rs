//! Scenarios in which members change their address, possibly with a copy of their data directory. See
//! `docs/decisions/0065-moving-a-member.md`.

use quorate_replica::membership::MoveKind;

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::nemesis::PartitionShape;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("an-old-copy-replaces-a-running-member", old_copy_replaces_running_member)
        .with_vacant_nodes(1)
        .detects(&["keep-progress-of-old-address", "keep-old-address-connected"]),
    Scenario::new("an-old-copy-helps-a-lagging-member-win", old_copy_votes_for_lagging_member)
        .with_vacant_nodes(1)
        .tune(|plan, _| plan.pre_vote = true)
        .detects(&["move-without-demotion", "adopt-unfinished-move"]),
    Scenario::new("two-copies-of-a-member-campaign", two_copies_campaign)
        .with_vacant_nodes(1)
        .tune(|plan, _| plan.pre_vote = true)
        .detects(&["campaign-during-move"]),
    Scenario::new("three-members-move-in-turn-under-crashes", moves_under_crashes)
        .with_vacant_nodes(1)
        .with_background_clients(2),
    Scenario::new("five-members-move-in-turn-under-crashes", moves_under_crashes)
        .members(5)
        .with_vacant_nodes(1)
        .with_background_clients(2),
    Scenario::new("all-members-move-at-once", all_move_at_once).with_vacant_nodes(3),
];

/// Waits until the first three nodes form an idle cluster. Returns the leader and the two followers.
fn settle(s: &mut Script) -> CheckResult<[usize; 3]> {
    s.enable_moves();
    let leader = s.wait_for_leader()?;
    s.put(leader, "k", "old")?;
    s.wait_until("all members have registered", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    s.advance(s.election_timeout_nanos())?;
    let leader = s.wait_for_leader()?;
    Ok([leader, (leader + 1) % 3, (leader + 2) % 3])
}

fn wait_for_promotion(s: &mut Script, node: usize) -> CheckResult {
    s.wait_until("the moved member votes again", |s| {
        s.listed_member(node).is_some_and(|id| s.oracle().members.is_voter(id))
    })
}

fn check_new_value(s: &mut Script, node: usize) -> CheckResult {
    let reply = s.read(node, "k")?;
    ensure!(has_value(&reply, "new"), "an acknowledged write is missing on m{node}: {reply:?}");
    Ok(())
}

/// An operator points a member at a copy that lacks entries which the original, still running, has acknowledged.
fn old_copy_replaces_running_member(s: &mut Script) -> CheckResult {
    let [leader, original, _] = settle(s)?;
    let copy = s.copy_directory(original);
    put_many(s, leader, 20, 100)?;
    s.put(leader, "k", "new")?;
    s.start_copy(3, &copy)?;
    s.advance(3 * s.election_timeout_nanos())?;
    let has_moved = s.try_change_membership(leader, s.move_request(3, MoveKind::Voter))?;
    ensure!(!has_moved, "a copy displaced a member that was still responding");
    s.request_until_listed(&[leader], &s.update_request(s.id(3), 3), 3, |_| {})?;
    wait_for_promotion(s, 3)?;
    // The original keeps campaigning.
    s.advance(5 * s.election_timeout_nanos())?;
    ensure!(s.is_running(original) && !s.is_leader(original), "the original has stopped or leads");
    s.decommission(original);
    check_new_value(s, 3)
}

/// A write and the move commit on the leader and the original only. The third member learns of the new address
/// from the leader's member list. It and the old copy would be a majority without the write.
fn old_copy_votes_for_lagging_member(s: &mut Script) -> CheckResult {
    let [leader, original, lagging] = settle(s)?;
    let copy = s.copy_directory(original);
    s.capture_and_drop(move |from, to, _| [leader, original].contains(&from) && [lagging, 3].contains(&to));
    s.put(leader, "k", "new")?;
    s.request_until_listed(&[leader], &s.update_request(s.id(original), 3), 3, |_| {})?;
    s.start_copy(3, &copy)?;
    let requests = s.counter("request: member list");
    s.advance(8 * s.election_timeout_nanos())?;
    ensure!(s.counter("request: member list") > requests, "no member asked for a member list");
    s.decommission(original);
    s.crash(leader, CrashKind::Power);
    s.advance(10 * s.election_timeout_nanos())?;
    ensure!(!s.is_leader(lagging) && !s.is_leader(3), "a member without an acknowledged write leads");
    s.stop_intercepting();
    s.start(leader)?;
    wait_for_promotion(s, 3)?;
    check_new_value(s, 3)
}

/// The directory is copied while its log has the move, which only the leader knows to be committed. The copy can
/// then reach the leader, and the original the third member, and each pair looks like a majority to them.
fn two_copies_campaign(s: &mut Script) -> CheckResult {
    let [leader, original, third] = settle(s)?;
    s.put(leader, "k", "new")?;
    let before = s.oracle().committed_index();
    s.capture_and_drop(move |from, _, message| from == leader && message.commit() > before);
    s.request_until_listed(&[leader], &s.update_request(s.id(original), 3), 3, |_| {})?;
    s.wait_until("the original has the move in its log", |s| {
        s.status(original).is_some_and(|status| status.last_index > before)
    })?;
    s.partition(&PartitionShape::Split((0..4).map(|node| node == leader || node == 3).collect()));
    s.crash(original, CrashKind::Process);
    let copy = s.copy_directory(original);
    s.start(original)?;
    s.wait_until("the leader has stepped down", |s| !s.is_leader(leader))?;
    s.stop_intercepting();
    s.start_copy(3, &copy)?;
    let deadline = s.now() + 10 * s.election_timeout_nanos();
    while s.now() < deadline {
        s.advance(s.election_timeout_nanos() / 20)?;
        ensure!(!s.is_leader(3), "the copy was elected while the original could be elected too");
    }
    s.heal();
    wait_for_promotion(s, 3)?;
    s.decommission(original);
    s.put(third, "p", "after")?;
    check_new_value(s, 3)
}

/// Members move one after another, with current or old copies, while their originals stop or keep running and
/// random nodes lose power.
fn moves_under_crashes(s: &mut Script) -> CheckResult {
    s.enable_moves();
    let mut vacant = s.members() - 1;
    let mut members: Vec<usize> = (0..vacant).collect();
    for round in 0..4 {
        let revision = s.put(members[0], "round", &round.to_string())?;
        let committed = s.oracle().committed_index();
        s.wait_until("all members know each other's addresses", |s| {
            members.iter().all(|node| s.applied(*node) >= committed && s.is_incarnation_recorded(*node))
        })?;
        s.advance(s.election_timeout_nanos())?;
        let chosen = s.random_below(members.len() as u64) as usize;
        let original = members.swap_remove(chosen);
        let mut copy = s.copy_directory(original);
        put_many(s, members[0], 5, 100)?;
        let keeps_running = s.random_below(2) == 0;
        if !keeps_running {
            s.crash(original, CrashKind::Power);
        }
        if s.random_below(2) == 0 {
            copy = s.copy_directory(original);
        }
        s.start_copy(vacant, &copy)?;
        let request = match keeps_running {
            true => s.update_request(s.id(vacant), vacant),
            false => s.move_request(vacant, MoveKind::Voter),
        };
        let (hosts, mut crashes) = (members.clone(), 3);
        members.push(vacant);
        let mut crash_one = |s: &mut Script| {
            if crashes > 0 && s.random_below(2) == 0 {
                crashes -= 1;
                let node = members[s.random_below(members.len() as u64) as usize];
                let down_nanos = s.random_below(2 * s.election_timeout_nanos());
                s.power_cycle(node, down_nanos);
            }
        };
        s.request_until_listed(&hosts, &request, vacant, &mut crash_one)?;
        crash_one(s);
        wait_for_promotion(s, vacant)?;
        let reply = s.read(vacant, "round")?;
        ensure!(reply.revision >= revision, "the moved member serves {reply:?}");
        s.decommission(original);
        vacant = original;
    }
    Ok(())
}

/// All members lose power and return at new addresses. They continue only on the operator's confirmation, also if
/// they lose power again before the new addresses are committed.
fn all_move_at_once(s: &mut Script) -> CheckResult {
    let [leader, ..] = settle(s)?;
    s.put(leader, "k", "new")?;
    (0..3).for_each(|node| s.crash(node, CrashKind::Power));
    let moved = [3, 4, 5];
    for node in moved {
        let copy = s.copy_directory(node - 3);
        s.decommission(node - 3);
        s.start_copy(node, &copy)?;
    }
    s.advance(5 * s.election_timeout_nanos())?;
    ensure!(
        moved.iter().all(|node| !s.is_leader(*node)),
        "the members elected a leader without confirmation"
    );
    for node in moved {
        let down_nanos = s.random_below(s.election_timeout_nanos());
        let victim = moved[s.random_below(3) as usize];
        s.power_cycle(victim, down_nanos);
        s.wait_until("all members are running", |s| moved.iter().all(|node| s.is_open(*node)))?;
        let request = s.move_request(node, MoveKind::Confirmed);
        s.request_until_listed(&moved, &request, node, |s| s.confirm_addresses(&moved))?;
    }
    s.confirm_addresses(&moved);
    moved.into_iter().try_for_each(|node| check_new_value(s, node))
}
