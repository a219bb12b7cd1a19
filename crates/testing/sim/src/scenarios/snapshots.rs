//! Scenarios in which a snapshot overlaps with another snapshot or with newer data.

use bytes::Bytes;
use quorate_consensus::MessageKind;
use quorate_ids::Revision;
use quorate_models::keys::{Command, DeleteRange, RangeEnd};

use super::{Scenario, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("two-snapshots-in-a-row-from-one-leader", |s| two_in_a_row(s, false))
        .members(5)
        .tune(small_log),
    Scenario::new("two-snapshots-in-a-row-across-a-change-of-leader", |s| two_in_a_row(s, true))
        .members(5)
        .tune(small_log),
    Scenario::new("a-snapshot-outlives-the-compactions-of-its-sender", |s| {
        snapshot_outlives_sender_state(s, false)
    })
    .tune(large_snapshots),
    Scenario::new("a-snapshot-outlives-the-leadership-of-its-sender", |s| {
        snapshot_outlives_sender_state(s, true)
    })
    .tune(large_snapshots),
    Scenario::new("a-stale-snapshot-takes-the-place-of-newer-data", stale_snapshot_offer).tune(small_log),
];

fn small_log(_: &mut crate::nemesis::FaultPlan, settings: &mut crate::world::MemberSettings) {
    (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0);
    settings.wal_segment_bytes = 1 << 20;
}

/// Configures snapshots of dozens of files that take seconds to transfer, and a sender that retains no log.
fn large_snapshots(plan: &mut crate::nemesis::FaultPlan, settings: &mut crate::world::MemberSettings) {
    small_log(plan, settings);
    (settings.segment_bytes_max, settings.snapshot_kib_nanos) = (128 << 10, 1_000_000);
}

/// During a snapshot transfer, the sender deletes and compacts all of the snapshot's data, rewrites or
/// removes each of its segments, writes several checkpoints and, if `resigns` is set, gives up its
/// leadership. The snapshot must still be installed.
fn snapshot_outlives_sender_state(s: &mut Script, resigns: bool) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (lagging, next) = ((leader + 1) % 3, (leader + 2) % 3);
    s.isolate(lagging);
    put_many(s, leader, 150, 20_000)?;
    s.wait_until("the other follower has caught up", |s| s.applied(next) >= s.applied(leader))?;
    s.heal();
    s.wait_until("the member is fetching a snapshot", |s| s.counter("snapshot: fetch started") > 0)?;
    let segments = |s: &Script| -> Vec<String> {
        let files = s.store(leader).map(|store| store.export().files()).unwrap_or_default();
        files.into_iter().map(|file| file.name).collect()
    };
    let snapshot_files = segments(s);
    ensure!(snapshot_files.len() > 20, "the snapshot has only {} files", snapshot_files.len());
    if resigns {
        s.elect(next)?;
    }
    let everything = DeleteRange {
        key: Bytes::from_static(b"p"),
        end: RangeEnd::Before(Bytes::from_static(b"q")),
        prev_kv: false,
    };
    let via = s.wait_for_leader()?;
    s.execute(via, &Command::DeleteRange(everything))?;
    let revision = Revision(s.oracle().reference().revision());
    s.execute(via, &Command::Compact { revision })?;
    for _ in 0..3 {
        put_many(s, via, 16, 100)?;
        s.wait_until("the sender has caught up", |s| s.applied(leader) >= s.applied(via))?;
        s.checkpoint(leader)?;
    }
    s.wait_until("the sender's latest checkpoint has none of the snapshot's files", |s| {
        let current_files = segments(s);
        snapshot_files.iter().all(|name| !current_files.contains(name))
    })?;
    ensure!(s.counter("snapshot: installed") == 0, "the snapshot was installed too early for this scenario");
    s.wait_until("the snapshot is installed", |s| {
        s.counter("snapshot: installed after a newer checkpoint") > 0
    })?;
    s.wait_until("the member has caught up", |s| s.applied(lagging) == s.oracle().committed_index())
}

/// A member fetches a snapshot over slow links while so much is written that a second snapshot is offered.
fn two_in_a_row(s: &mut Script, leader_changes: bool) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (lagging, next) = ((leader + 1) % 5, (leader + 2) % 5);
    s.isolate(lagging);
    put_many(s, leader, 150, 20_000)?;
    s.wait_until("all other members have caught up", |s| {
        (0..5).filter(|m| *m != lagging).all(|m| s.applied(m) >= s.applied(leader))
    })?;
    s.heal();
    (0..5).filter(|member| *member != lagging).for_each(|member| s.slow_link(member, lagging, 100_000_000));
    s.wait_until("the member is fetching a snapshot", |s| s.counter("snapshot: fetch started") > 0)?;
    let installed = s.counter("snapshot: installed");
    if leader_changes {
        s.elect(next)?;
    }
    ensure!(
        s.counter("snapshot: installed") == installed,
        "the first snapshot was installed too early for this scenario"
    );
    // Keep writing and checkpointing until a second snapshot is offered, regardless of the first one's
    // progress.
    let fetches_before = s.counter("snapshot: fetch started");
    let mut rounds = 0;
    while s.counter("snapshot: fetch started") == fetches_before {
        rounds += 1;
        ensure!(rounds < 200, "no second snapshot was ever offered");
        let leader = s.wait_for_leader()?;
        put_many(s, leader, 20, 20_000)?;
    }
    s.heal();
    s.wait_until("the member has caught up", |s| {
        s.counter("snapshot: installed") > installed && s.applied(lagging) == s.oracle().committed_index()
    })?;
    // The member must be able to restart from the installed snapshot.
    s.crash(lagging, CrashKind::Power);
    s.start(lagging)
}

/// The message that offered a snapshot is delivered again after the member has moved past it.
fn stale_snapshot_offer(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let lagging = (leader + 1) % s.members();
    s.isolate(lagging);
    put_many(s, leader, 150, 2_000)?;
    s.capture_copies(move |_, to, message| to == lagging && message.kind() == MessageKind::Snapshot);
    s.heal();
    s.wait_until("the member has installed the snapshot", |s| s.counter("snapshot: installed") > 0)?;
    let old = s.stop_intercepting();
    ensure!(!old.is_empty(), "no snapshot was offered");
    // Deliver it while the sender still has the snapshot, then after the member has restarted, and then after
    // the snapshot is long gone.
    for (count, crash) in [(3, false), (3, true), (100, false)] {
        let leader = s.wait_for_leader()?;
        put_many(s, leader, count, 2_000)?;
        if crash {
            s.crash(lagging, CrashKind::Power);
            s.start(lagging)?;
        }
        s.wait_until("the member has caught up", |s| s.applied(lagging) == s.oracle().committed_index())?;
        let (applied, fetches_before) = (s.applied(lagging), s.counter("snapshot: fetch started"));
        for captured in &old {
            s.deliver(captured)?;
        }
        put_many(s, leader, 2, 100)?;
        s.wait_until("the member has applied more entries", |s| s.applied(lagging) > applied)?;
        s.advance(s.election_timeout_nanos() / 2)?;
        ensure!(
            s.counter("snapshot: fetch started") == fetches_before,
            "the member fetched a stale snapshot"
        );
    }
    Ok(())
}
