//! Scenarios in which a former leader could wrongly revoke or renew a lease.

use quorate_models::keys::{Command, KeysResult, LeaseStatus, Put};

use super::{Scenario, has_value};
use crate::oracle::{CheckResult, Violation, ensure};
use crate::world::script::{RequestOutcome, Script, put};

const SECOND: u64 = 1_000_000_000;
const TTL_SECONDS: i64 = 12;
const LEASE: i64 = 7;

pub const ALL: &[Scenario] = &[
    Scenario::new("an-old-leader-revokes-a-lease-that-was-renewed", old_leader_revokes_renewed_lease)
        .detects(&["revoke-in-a-later-term"]),
    Scenario::new("deposed-leader-renews-a-lease", deposed_leader_renews_lease)
        .detects(&["confirm-lease-alone"]),
    Scenario::new("reelected-leader-reuses-its-old-lease-clock", reelected_leader_resets_lease_clock)
        .detects(&["keep-lease-clock"]),
];

fn grant(s: &mut Script, leader: usize, lease: i64) -> CheckResult {
    s.execute(leader, &Command::LeaseGrant { id: lease, ttl_seconds: TTL_SECONDS })?;
    let Command::Put(put) = put("k", "leased") else {
        return Err(Violation("the command is not a put".to_owned()));
    };
    let reply = s.execute(leader, &Command::Put(Put { lease, ..put }))?;
    ensure!(matches!(reply, KeysResult::Put(_)), "{reply:?}");
    Ok(())
}

fn renew(s: &mut Script, member: usize, lease: i64) -> CheckResult<RequestOutcome> {
    let request = s.send_keep_alive(member, lease)?;
    s.wait_for_outcome(request)
}

fn is_alive(outcome: &RequestOutcome) -> bool {
    matches!(outcome, RequestOutcome::Lease(LeaseStatus::Alive { .. }))
}

/// The leader's apply stage stalls from before a lease expires until after leadership has moved to another
/// member, through which the lease is renewed all the time. The stage then resumes with an entry of its old
/// term. By the lease clock of that term the lease has expired, and it has not yet applied the entry that
/// ends the term. At that point the member is either a follower or the leader of a later term. In both cases
/// the revocation that was decided in the old term must be dropped.
fn old_leader_revokes_renewed_lease(s: &mut Script) -> CheckResult {
    for (lease, leads_again) in [(LEASE, true), (LEASE + 1, false)] {
        let old = s.wait_for_leader()?;
        let new = (old + 1) % s.members();
        grant(s, old, lease)?;
        let until = s.now() + (TTL_SECONDS as u64 + 1) * SECOND;
        s.stall_applying(old);
        let committed = s.oracle().committed_index();
        let request = s.send_command(old, &put("p", "to be applied"))?;
        s.wait_until("the last entry of the old term is committed", |s| {
            s.status(old).is_some_and(|status| status.committed > committed)
        })?;
        let term = s.term(old);
        s.elect_without_waiting(new)?;
        while s.now() < until {
            let outcome = renew(s, new, lease)?;
            ensure!(
                is_alive(&outcome),
                "the new leader returned {outcome:?} for a lease that is being renewed"
            );
            s.advance(SECOND)?;
        }
        if leads_again {
            s.elect_without_waiting(old)?;
        }
        ensure!(
            s.applied(old) <= committed && s.term(old) > term,
            "the old leader applied the term change before the lease expired"
        );
        s.resume_applying(old);
        s.advance(s.election_timeout_nanos())?;
        s.wait_for_outcome(request)?;
        s.elect(old)?;
        s.advance(s.election_timeout_nanos())?;
        let outcome = renew(s, old, lease)?;
        ensure!(is_alive(&outcome), "renewing a live lease returned {outcome:?}");
        let reply = s.read(old, "k")?;
        ensure!(has_value(&reply, "leased"), "reading the key of a renewed lease returned {reply:?}");
    }
    Ok(())
}

/// The leader's host is suspended and is isolated when it wakes up. It immediately receives a keep-alive that
/// the next leader never sees.
fn deposed_leader_renews_lease(s: &mut Script) -> CheckResult {
    let old = s.wait_for_leader()?;
    grant(s, old, LEASE)?;
    s.suspend(old);
    s.isolate(old);
    let others: Vec<usize> = (0..s.members()).filter(|member| *member != old).collect();
    let new = s.wait_for_leader_among(&others)?;
    s.advance(SECOND)?;
    ensure!(s.is_leader(old), "the old leader already knows that it was deposed");
    // The oracle checks this response when the lease expires, which is one second earlier by the next
    // leader's clock.
    let request = s.send_keep_alive(old, LEASE)?;
    s.resume(old);
    s.wait_for_outcome(request)?;
    s.wait_until("the lease has expired", |s| s.oracle().reference().leases() == 0)?;
    s.heal();
    let reply = s.read(new, "k")?;
    ensure!(reply.kvs.is_empty(), "reading the key of an expired lease returned {reply:?}");
    Ok(())
}

/// A lease is renewed through a second leader beyond the deadline that it had on the first leader. Then the
/// first member becomes leader again.
fn reelected_leader_resets_lease_clock(s: &mut Script) -> CheckResult {
    let first = s.wait_for_leader()?;
    grant(s, first, LEASE)?;
    let second = (first + 1) % s.members();
    s.elect(second)?;
    let until = s.now() + (TTL_SECONDS as u64 + 2) * SECOND;
    while s.now() < until {
        let outcome = renew(s, second, LEASE)?;
        ensure!(is_alive(&outcome), "{outcome:?}");
        s.advance(SECOND)?;
    }
    s.elect(first)?;
    s.advance(2 * SECOND)?;
    let outcome = renew(s, first, LEASE)?;
    ensure!(is_alive(&outcome), "renewing a recently renewed lease returned {outcome:?}");
    Ok(())
}
