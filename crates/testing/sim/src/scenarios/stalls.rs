//! Scenarios about leadership while members are stalled.

use super::{Scenario, has_value};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("a-leader-that-cannot-apply-stays-leader", stuck_leader_gives_way),
    Scenario::new("a-stalled-member-wins-the-election", stalled_member_loses_elections)
        .detects(&["campaign-while-stalled"]),
    Scenario::new("leadership-circles-among-slow-members", slow_members_keep_their_leader)
        .detects(&["ignore-peer-stalls"]),
    Scenario::new("stalled-members-elect-no-leader", stalled_members_elect_a_leader),
];

/// Returns the members of a cluster of three other than `member`.
fn others(member: usize) -> [usize; 2] {
    [(member + 1) % 3, (member + 2) % 3]
}

/// The leader still sends heartbeats, so Raft alone would never replace it. One follower is stalled too.
fn stuck_leader_gives_way(s: &mut Script) -> CheckResult {
    let stuck = s.wait_for_leader()?;
    let [also_stalled, healthy] = others(stuck);
    s.put(stuck, "k", "before")?;
    s.report_stall(also_stalled, true)?;
    s.stall_applying(stuck);
    s.advance(2 * s.election_timeout_nanos())?;
    ensure!(s.is_leader(stuck), "the leader was replaced before its watchdog reported the stall");
    let term = s.term(stuck);
    s.report_stall(stuck, true)?;
    s.wait_for_leader_among(&[healthy])?;
    ensure!(s.term(healthy) == term.next(), "leadership did not move directly to the healthy member");
    s.put(healthy, "k", "during")?;
    s.resume_applying(stuck);
    s.report_stall(stuck, false)?;
    s.report_stall(also_stalled, false)?;
    let reply = s.read(stuck, "k")?;
    ensure!(has_value(&reply, "during"), "{reply:?}");
    Ok(())
}

/// The leader crashes. Both followers have the whole log, and the healthy one needs the stalled one's vote.
fn stalled_member_loses_elections(s: &mut Script) -> CheckResult {
    for round in 0..8 {
        let leader = s.wait_for_leader()?;
        let [stalled, healthy] = others(leader);
        s.put(leader, "k", &round.to_string())?;
        s.wait_until("all members have applied the put", Script::all_applied)?;
        s.report_stall(stalled, true)?;
        s.crash(leader, CrashKind::Process);
        s.wait_until("a follower is elected", |s| s.is_leader(stalled) || s.is_leader(healthy))?;
        ensure!(s.is_leader(healthy), "the stalled member m{stalled} won the election");
        s.report_stall(stalled, false)?;
        s.start(leader)?;
    }
    Ok(())
}

/// Whichever member leads stalls for a while. Once each has had its turn, leadership must stay, until a stall
/// does not end.
fn slow_members_keep_their_leader(s: &mut Script) -> CheckResult {
    let timeout_nanos = s.election_timeout_nanos();
    let first = s.wait_for_leader()?;
    let first_term = s.term(first);
    for _ in 0..6 {
        let leader = s.wait_for_leader()?;
        s.report_stall(leader, true)?;
        s.advance(3 * timeout_nanos)?;
        s.report_stall(leader, false)?;
        s.advance(timeout_nanos / 2)?;
    }
    let leader = s.wait_for_leader()?;
    let changes = s.term(leader).0 - first_term.0;
    ensure!(changes == 2, "leadership changed {changes} times among three equally slow members");
    // Keep the followers on probation, so that only the length of the leader's stall can move leadership.
    s.report_stall(leader, true)?;
    for _ in 0..6 {
        for is_stalled in [true, false] {
            let followers: Vec<usize> =
                others(leader).into_iter().filter(|member| !s.is_leader(*member)).collect();
            followers.into_iter().try_for_each(|member| s.report_stall(member, is_stalled))?;
            s.advance(if is_stalled { timeout_nanos / 2 } else { 2 * timeout_nanos })?;
        }
    }
    ensure!(!s.is_leader(leader), "a leader that never recovered did not give way to slow members");
    s.report_stall(leader, false)
}

/// All members are stalled when the leader crashes. A slow leader is better than none.
fn stalled_members_elect_a_leader(s: &mut Script) -> CheckResult {
    let old = s.wait_for_leader()?;
    s.put(old, "k", "before")?;
    others(old).into_iter().try_for_each(|member| s.report_stall(member, true))?;
    s.crash(old, CrashKind::Process);
    let leader = s.wait_for_leader_among(&others(old))?;
    let term = s.term(leader);
    s.advance(40 * s.election_timeout_nanos())?;
    s.put(leader, "k", "after")?;
    ensure!(s.is_leader(leader) && s.term(leader) == term, "leadership moved between stalled members");
    others(old).into_iter().try_for_each(|member| s.report_stall(member, false))
}
