//! Scenarios in which a linearizable read could return stale data.

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{RequestOutcome, Script};

pub const ALL: &[Scenario] = &[
    Scenario::new("a-paused-leader-answers-with-old-data", paused_leader).detects(&["skip-read-round"]),
    Scenario::new("read-misses-acknowledged-writes", read_on_lagging_follower)
        .detects(&["read-before-apply"]),
    Scenario::new("status-goes-back-after-a-restart", status_after_restart)
        .tune(|_, settings| settings.checkpoint_entries = 100_000)
        .detects(&["report-status-during-replay"]),
];

/// A leader is paused, or its whole host is suspended, while another member is elected and commits a write.
/// When it resumes, it still believes that it is the leader and receives reads.
fn paused_leader(s: &mut Script) -> CheckResult {
    for suspends in [false, true] {
        let old = s.wait_for_leader()?;
        let others: Vec<usize> = (0..s.members()).filter(|member| *member != old).collect();
        s.put(old, "k", "old")?;
        if suspends {
            s.suspend(old)
        } else {
            s.pause(old)
        }
        // One read waits in the member's inbox during the pause, and another arrives as soon as it resumes.
        let early = s.send_read(old, "k")?;
        s.isolate(old);
        let new = s.wait_for_leader_among(&others)?;
        s.put(new, "k", "new")?;
        ensure!(
            s.is_leader(old) && s.term(old) < s.term(new),
            "the old leader already knows that it was deposed"
        );
        let late = s.send_read(old, "k")?;
        s.resume(old);
        // Keep the old leader isolated until it steps down.
        s.wait_until("the old leader has stepped down", |s| !s.is_leader(old))?;
        s.heal();
        for read in [early, late] {
            if let RequestOutcome::Read(reply) = s.wait_for_outcome(read)? {
                ensure!(has_value(&reply, "new"), "a deposed leader returned {reply:?}");
            }
        }
        let reply = s.read(old, "k")?;
        ensure!(has_value(&reply, "new"), "the old leader, which is now a follower, returned {reply:?}");
    }
    Ok(())
}

/// A follower receives heartbeats, but entries reach it late. It receives a read for a write that the other
/// members have already committed.
fn read_on_lagging_follower(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let lagging = (leader + 1) % s.members();
    s.put(leader, "k", "0")?;
    for round in 1..=5 {
        s.capture_and_drop(move |_, to, message| to == lagging && message.entries_count() > 0);
        let value = round.to_string();
        s.put(leader, "k", &value)?;
        let request = s.send_read(lagging, "k")?;
        s.advance(s.election_timeout_nanos())?;
        ensure!(
            s.outcome(&request).is_none() && s.applied(lagging) < s.applied(leader),
            "a follower without the entry returned {:?}",
            s.outcome(&request)
        );
        s.stop_intercepting();
        let outcome = s.wait_for_outcome(request)?;
        let is_current = matches!(&outcome, RequestOutcome::Read(reply) if has_value(reply, &value));
        ensure!(is_current, "a lagging follower returned {outcome:?} after {value} was put");
    }
    Ok(())
}

/// A member is asked for its status throughout the replay of its log.
fn status_after_restart(s: &mut Script) -> CheckResult {
    let member = s.wait_for_leader()?;
    put_many(s, member, 30, 10)?;
    s.read(member, "k")?;
    s.crash(member, CrashKind::Process);
    s.start(member)?;
    s.stall_applying(member);
    s.wait_until("the member has started", |s| s.is_open(member))?;
    s.advance(s.election_timeout_nanos() / 2)?;
    s.request_status(member)?;
    s.resume_applying(member);
    s.wait_until("the member has replayed its log", |s| {
        s.status(member).is_some_and(|status| status.replayed)
    })?;
    s.request_status(member)?;
    ensure!(
        s.counter("oracle: status compared across a restart") > 0,
        "the member never reported its status"
    );
    Ok(())
}
