//! Scenarios for force-new-cluster recovery after a permanent loss of quorum, with power losses during the
//! recovery.

use quorate_ids::{LogIndex, MemberId};

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{OnDiskState, Script};

pub const ALL: &[Scenario] =
    &[Scenario::new("power-loss-during-force-new-cluster", power_loss_during_recovery)
        .with_vacant_nodes(1)
        // Use small segments, because every start reads them completely.
        .tune(|_, settings| settings.wal_segment_bytes = 512 << 10)
        .detects(&["commit-before-entries", "forget-force-new-cluster"])];

/// Two of three members lose their disks permanently. The third has every acknowledged write but does not
/// know that all of them are committed. It is recovered with force-new-cluster, and loses power before the
/// marker file is written, between the marker and the entries that remove the other members, between those
/// entries and their commit, or after the commit. Once the marker exists, every start completes the recovery,
/// with or without the flag.
fn power_loss_during_recovery(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (recovered, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // Use a random size, so that the log can end anywhere within a sector.
    let bytes = s.random_below(512) as usize;
    put_many(s, leader, 1, bytes)?;
    s.put(leader, "k", "old")?;
    s.wait_until("all members have registered and applied the put", |s| {
        s.all_applied() && (0..3).all(|member| s.is_incarnation_recorded(member))
    })?;
    s.isolate(other);
    s.put(leader, "last", "kept")?;
    let lost = [leader, other].map(|node| (node, s.id(node)));
    s.crash(recovered, CrashKind::Power);
    lost.iter().for_each(|(node, _)| s.decommission(*node));
    s.heal();

    let end = s.on_disk_state(recovered)?.log.last_index;
    s.interrupt_force_new_cluster(recovered, |state| !state.has_marker && state.log.last_index == end)?;
    check_not_recovered(s, recovered)?;
    finish_recovery(s, recovered, end)?;
    s.wait_until("the recovered member is the only voter and the leader", |s| {
        s.is_leader(recovered) && s.oracle().members.voters() == [s.id(recovered)]
    })?;
    check_acknowledged_writes(s, recovered)?;
    check_lost_ids_are_retired(s, recovered, &lost)?;

    s.change_membership(recovered, &s.add_request(201, 3))?;
    s.reconcile_nodes();
    s.wait_until("the new member has caught up", |s| s.applied(3) == s.oracle().committed_index())?;
    check_acknowledged_writes(s, 3)?;
    // A later restart must not remove the member that was added after the recovery.
    s.crash(recovered, CrashKind::Power);
    s.start(recovered)?;
    s.put(recovered, "k", "new")?;
    ensure!(s.oracle().members.voters().len() == 2, "the added member was removed");
    Ok(())
}

/// Starts the member normally and checks that it is still one of three members and serves no reads.
fn check_not_recovered(s: &mut Script, recovered: usize) -> CheckResult {
    s.start(recovered)?;
    s.advance(5 * s.election_timeout_nanos())?;
    let request = s.send_read(recovered, "k")?;
    let outcome = s.wait_for_outcome(request)?;
    ensure!(!outcome.is_success(), "one of three members served a read without a quorum: {outcome:?}");
    s.crash(recovered, CrashKind::Power);
    Ok(())
}

/// Cuts the power at a random point after the marker is written, and then starts the member. Half of the
/// seeds start it without force-new-cluster.
fn finish_recovery(s: &mut Script, recovered: usize, end: LogIndex) -> CheckResult {
    let is_committed = |state: &OnDiskState| state.log.hard_state.commit > end;
    match s.random_below(4) {
        0 => {
            s.interrupt_force_new_cluster(recovered, |state| state.has_marker && state.log.last_index == end)?
        }
        1 => s.interrupt_force_new_cluster(recovered, |state| {
            state.log.last_index > end && !is_committed(state)
        })?,
        2 => s.interrupt_force_new_cluster(recovered, is_committed)?,
        _ => {
            s.force_new_cluster(recovered)?;
            s.wait_until("the member has finished starting", |s| s.is_open(recovered))?;
            s.crash(recovered, CrashKind::Power);
            let state = s.on_disk_state(recovered)?;
            ensure!(
                is_committed(&state) && !state.has_marker,
                "the member had finished starting, but its disk holds {state:?}"
            );
        }
    }
    if s.random_below(2) == 0 { s.force_new_cluster(recovered) } else { s.start(recovered) }
}

fn check_acknowledged_writes(s: &mut Script, member: usize) -> CheckResult {
    for (key, value) in [("k", "old"), ("last", "kept")] {
        let reply = s.read(member, key)?;
        ensure!(has_value(&reply, value), "{key} was acknowledged as {value}, but a read returned {reply:?}");
    }
    Ok(())
}

/// Checks that the IDs of the lost members can never be used again.
fn check_lost_ids_are_retired(s: &mut Script, recovered: usize, lost: &[(usize, MemberId)]) -> CheckResult {
    for (node, id) in lost {
        ensure!(s.oracle().members.was_removed(*id), "{id} was not removed");
        let added = s.try_change_membership(recovered, s.add_request(id.0, *node))?;
        ensure!(!added, "{id} was removed but was added again");
    }
    Ok(())
}
