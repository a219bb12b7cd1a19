//! Scenarios in which applying an entry, or other work of the apply and checkpoint stages, panics.
//!
//! A script declares the command that the cluster must end up skipping. The oracles then report any trace of
//! that command on any member, and the skipping of any other.

use quorate_ids::LogIndex;
use quorate_models::SLICE_RECORDS_MAX;
use quorate_models::keys::{self, Command, Op, Txn};
use quorate_replica::pipeline::containment::Task;
use quorate_replica::{MembershipRequest, RequestError};

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::nemesis::FaultPlan;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{RequestOutcome, Script, put};
use crate::world::{MemberSettings, PlantedFault};

pub const ALL: &[Scenario] = &[
    scenario("a-command-panics-on-every-member", panics_everywhere)
        .with_background_clients(2)
        .detects(&["keep-panicked-changes"]),
    scenario("a-command-panics-in-its-second-slice", panics_in_second_slice),
    scenario("a-command-panics-while-a-member-is-down", panics_while_member_is_down)
        .detects(&["forget-failed-entry", "skip-without-all-reports"]),
    scenario("members-crash-while-an-entry-is-being-skipped", crashes_during_skip).with_vacant_nodes(1),
    scenario("a-command-panics-on-the-leader-only", panics_on_leader).with_background_clients(2),
    scenario("a-command-panics-on-a-majority", panics_on_majority).with_vacant_nodes(1),
    scenario("a-command-panics-in-replay-only", panics_in_replay).detects(&["count-replay-as-first-attempt"]),
    scenario("a-lagging-follower-runs-a-fixed-binary", lagging_follower_is_fixed)
        .with_vacant_nodes(1)
        .detects(&["commit-ahead-of-skips"]),
    scenario("a-command-kills-every-member", kills_every_member)
        .with_vacant_nodes(1)
        .detects(&["ignore-uncommitted-skips"]),
    scenario("a-kill-loop-pauses-no-member", kill_loop).with_background_clients(2),
    scenario("a-checkpoint-panics", checkpoint_panics),
    scenario("work-besides-commands-panics", other_work_panics).with_background_clients(2),
];

const MEMBERS: [usize; 3] = [0, 1, 2];
const POISON_KEY: &str = "poison";
const MILLI: u64 = 1_000_000;

const fn scenario(name: &'static str, steps: fn(&mut Script) -> CheckResult) -> Scenario {
    Scenario::new(name, steps).tune(contain_panics)
}

/// Enables containment. Members take checkpoints only on request, so that a restart replays the whole log.
fn contain_panics(_: &mut FaultPlan, settings: &mut MemberSettings) {
    settings.contains_panics = true;
    (settings.checkpoint_entries, settings.memtable_bytes_max) = (100_000, 16 << 20);
    settings.log_retained_bytes = 16 << 20;
}

fn poison() -> Command {
    put(POISON_KEY, "applied")
}

fn panic_in(command: &Command) -> PlantedFault {
    PlantedFault::Panic { command: keys::encode(command), slices_before: 0 }
}

/// Waits until the cluster has settled after its bootstrap, and returns the leader.
fn settle(s: &mut Script) -> CheckResult<usize> {
    let leader = s.wait_for_leader()?;
    s.put(leader, "before", "v")?;
    s.wait_until("all members have registered", |s| {
        s.all_applied() && MEMBERS.iter().all(|member| s.is_incarnation_recorded(*member))
    })?;
    s.wait_for_leader()
}

fn plant_everywhere(s: &mut Script, fault: &PlantedFault) {
    MEMBERS.iter().for_each(|member| s.plant_fault(*member, fault.clone()));
}

/// Plants a panic in `command` on every member, and expects the command to be skipped.
fn doom(s: &mut Script, command: &Command) {
    plant_everywhere(s, &panic_in(command));
    s.expect_skip(command);
}

fn paused_at(s: &Script, member: usize) -> Option<LogIndex> {
    Some(s.status(member)?.paused.as_ref()?.index)
}

fn wait_until_paused(s: &mut Script, members: &[usize]) -> CheckResult<LogIndex> {
    s.wait_until("apply is paused", |s| members.iter().all(|member| paused_at(s, *member).is_some()))?;
    Ok(paused_at(s, members[0]).expect("the member is paused"))
}

/// Checks that nothing ends the pause of `members` at `index` for a long time.
fn check_stays_paused(s: &mut Script, members: &[usize], index: LogIndex) -> CheckResult {
    s.advance(10 * s.election_timeout_nanos())?;
    for &member in members {
        ensure!(paused_at(s, member) == Some(index), "member {member} did not stay paused at entry {index}");
    }
    Ok(())
}

fn restart(s: &mut Script, member: usize) -> CheckResult {
    let kind = if s.random_below(2) == 0 { CrashKind::Power } else { CrashKind::Process };
    s.crash(member, kind);
    s.start(member)
}

fn restart_with_fixed_binary(s: &mut Script, member: usize) -> CheckResult {
    s.fix_binary(member);
    restart(s, member)
}

/// Checks that every member serves reads, and that the poisoned key exists only if `is_applied`.
fn check_outcome(s: &mut Script, is_applied: bool) -> CheckResult {
    for member in MEMBERS {
        let reply = s.read(member, POISON_KEY)?;
        ensure!(has_value(&reply, "applied") == is_applied, "member {member} read {reply:?}");
    }
    Ok(())
}

/// The cluster skips the entry by itself and tells the client. Replay with a fixed binary skips it too.
fn panics_everywhere(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    doom(s, &poison());
    let request = s.send_command((leader + 1) % 3, &poison())?;
    let outcome = s.wait_for_outcome(request)?;
    ensure!(matches!(outcome, RequestOutcome::Rejected(RequestError::RejectedByApply { .. })), "{outcome:?}");
    check_outcome(s, false)?;
    MEMBERS.into_iter().try_for_each(|member| restart_with_fixed_binary(s, member))?;
    check_outcome(s, false)
}

/// Only the last slice can be rolled back, so the members restart to skip the entry.
fn panics_in_second_slice(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    let keys = std::iter::once(POISON_KEY.to_owned()).chain((0..SLICE_RECORDS_MAX).map(|n| format!("s{n}")));
    let puts = keys.filter_map(|key| match put(&key, "applied") {
        Command::Put(put) => Some(Op::Put(put)),
        _ => None,
    });
    let txn = Command::Txn(Txn { compare: Vec::new(), success: puts.collect(), failure: Vec::new() });
    plant_everywhere(s, &PlantedFault::Panic { command: keys::encode(&txn), slices_before: 1 });
    s.expect_skip(&txn);
    let request = s.send_command(leader, &txn)?;
    s.wait_for_outcome(request)?;
    s.wait_until("a member has restarted", |s| s.counter("member: restarted to skip an entry") > 0)?;
    check_outcome(s, false)
}

/// The member that is down may have applied the entry, so the others wait for it. They hold on to their
/// reports across restarts, and elect a leader while they are paused.
fn panics_while_member_is_down(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    let (up, down) = ([leader, (leader + 1) % 3], (leader + 2) % 3);
    s.crash(down, CrashKind::Process);
    doom(s, &poison());
    let request = s.send_command(leader, &poison())?;
    let index = wait_until_paused(s, &up)?;
    let (read, write) = (s.send_read(up[1], "before")?, s.send_command(up[1], &put("k", "v"))?);
    for request in [request, read, write] {
        let outcome = s.wait_for_outcome(request)?;
        ensure!(matches!(outcome, RequestOutcome::Rejected(RequestError::ApplyPaused { .. })), "{outcome:?}");
    }
    up.into_iter().try_for_each(|member| restart_with_fixed_binary(s, member))?;
    check_stays_paused(s, &up, index)?;
    s.start(down)?;
    check_outcome(s, false)
}

/// A member that crashes before it has recorded its failure is no longer on its first attempt, and the
/// operator has to decide.
fn crashes_during_skip(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    doom(s, &poison());
    let _ = s.send_command(leader, &poison())?;
    s.wait_until("the command has panicked", |s| s.counter("panic: in a command") > 0)?;
    let index = s.applied(leader).next();
    for _ in 0..6 {
        let limit = [MILLI, 10 * MILLI, 2 * s.election_timeout_nanos()][s.random_below(3) as usize];
        let (delay, member) = (s.random_below(limit), s.random_below(3) as usize);
        s.advance(delay)?;
        let paused = s.status(member).and_then(|status| status.paused.as_ref());
        if paused.is_some_and(|entry| entry.is_first_attempt) || s.applied(member) >= index {
            s.fix_binary(member);
        }
        restart(s, member)?;
    }
    s.advance(10 * s.election_timeout_nanos())?;
    if s.applied(leader) < index {
        s.change_membership(leader, &MembershipRequest::SkipEntry { index })?;
    }
    check_outcome(s, false)
}

/// The leader gives way and is repaired under load, although it crashes in the meantime.
fn panics_on_leader(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    s.plant_fault(leader, panic_in(&poison()));
    let _ = s.send_command(leader, &poison())?;
    wait_until_paused(s, &[leader])?;
    s.wait_until("a snapshot has arrived", |s| s.counter("snapshot: fetched") > 0)?;
    ensure!(!s.is_leader(leader), "the paused member is still the leader");
    let delay = s.random_below(5 * MILLI);
    s.advance(delay)?;
    restart(s, leader)?;
    // The other clients may have deleted the key by now. The oracles compare this read with the log.
    s.read(leader, POISON_KEY).map(drop)
}

/// One member's success is enough to keep the entry, even against the operator's request.
fn panics_on_majority(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    let (failing, healthy) = ([leader, (leader + 1) % 3], (leader + 2) % 3);
    failing.iter().for_each(|member| s.plant_fault(*member, panic_in(&poison())));
    // Without a checkpoint to fetch, the pause lasts.
    s.plant_fault(healthy, PlantedFault::Tasks(&[Task::Checkpoint]));
    let _ = s.send_command(leader, &poison())?;
    let index = wait_until_paused(s, &failing)?;
    let is_skipped = s.try_change_membership(leader, MembershipRequest::SkipEntry { index })?;
    ensure!(!is_skipped, "an entry was skipped although a member has applied it");
    s.put(healthy, "the paused members", "still replicate")?;
    check_stays_paused(s, &failing, index)?;
    s.fix_binary(healthy);
    check_outcome(s, true)?;
    failing.into_iter().try_for_each(|member| restart(s, member))?;
    check_outcome(s, true)
}

/// The command was acknowledged before a faulty binary replayed it, so it must not be skipped.
fn panics_in_replay(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    s.execute(leader, &poison())?;
    s.wait_until("all members have applied the command", Script::all_applied)?;
    plant_everywhere(s, &panic_in(&poison()));
    MEMBERS.into_iter().try_for_each(|member| restart(s, member))?;
    let index = wait_until_paused(s, &MEMBERS)?;
    check_stays_paused(s, &MEMBERS, index)?;
    MEMBERS.into_iter().try_for_each(|member| restart_with_fixed_binary(s, member))?;
    check_outcome(s, true)
}

/// The operator skips an entry while a follower is down. The follower then receives the entry several
/// messages ahead of the request to skip it.
fn lagging_follower_is_fixed(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    let (up, down) = ([leader, (leader + 1) % 3], (leader + 2) % 3);
    s.crash(down, CrashKind::Process);
    doom(s, &poison());
    up.iter().for_each(|member| s.stall_applying(*member));
    let large = "x".repeat(100_000);
    let filler = (0..8).map(|n| put(&format!("filler{n}"), &large));
    for command in std::iter::once(poison()).chain(filler) {
        let committed = s.oracle().committed_index();
        let _ = s.send_command(leader, &command)?;
        s.wait_until("the command is committed", |s| s.oracle().committed_index() > committed)?;
    }
    up.iter().for_each(|member| s.resume_applying(*member));
    let index = wait_until_paused(s, &up)?;
    s.change_membership(up[1], &MembershipRequest::SkipEntry { index })?;
    s.fix_binary(down);
    s.start(down)?;
    check_outcome(s, false)?;
    ensure!(s.counter("snapshot: installed") == 0, "the follower did not catch up from the log");
    Ok(())
}

/// Every member dies in the entry until it starts paused. The leader then loses power just as the operator's
/// request commits, and replays its log alone with a fixed binary.
fn kills_every_member(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    plant_everywhere(s, &PlantedFault::Death { command: keys::encode(&poison()) });
    s.expect_skip(&poison());
    let _ = s.send_command(leader, &poison())?;
    let index = wait_until_paused(s, &MEMBERS)?;
    check_stays_paused(s, &MEMBERS, index)?;
    s.wait_until("a leader is elected", |s| MEMBERS.iter().any(|member| s.is_leader(*member)))?;
    let leader = MEMBERS.into_iter().find(|member| s.is_leader(*member)).expect("a leader was elected");
    let committed = s.oracle().committed_index();
    s.begin_membership_change(leader, MembershipRequest::SkipEntry { index })?;
    s.wait_until("the request is committed", |s| s.oracle().committed_index() > committed)?;
    s.isolate(leader);
    s.fix_binary(leader);
    s.crash(leader, CrashKind::Power);
    s.start(leader)?;
    s.advance(3 * s.election_timeout_nanos())?;
    s.heal();
    check_outcome(s, false)
}

/// Kills that have nothing to do with an entry, many of them during replay, must not be blamed on one.
fn kill_loop(s: &mut Script) -> CheckResult {
    let victim = (settle(s)? + 1) % 3;
    let mut kills_in_replay = 0;
    for _ in 0..20 {
        // The background clients may cause a checkpoint at any time, which leaves little to replay.
        let checkpoint = s.store(victim).map_or(0, |store| store.durable_index().0);
        if s.oracle().committed_index().0 < checkpoint + 200 {
            let leader = s.wait_for_leader()?;
            put_many(s, leader, 200, 100)?;
        }
        restart(s, victim)?;
        let target = LogIndex(checkpoint + 1 + s.random_below(250));
        s.wait_until("the member has replayed part of its log", |s| {
            s.applied(victim) >= target.min(s.oracle().committed_index()) || paused_at(s, victim).is_some()
        })?;
        ensure!(paused_at(s, victim).is_none(), "the member paused although no entry harms it");
        kills_in_replay += u32::from(s.applied(victim) < LogIndex(checkpoint + 200));
    }
    ensure!(kills_in_replay >= 4, "only {kills_in_replay} kills interrupted a replay");
    Ok(())
}

/// The old checkpoint and the log survive the failed attempts, and a later attempt succeeds.
fn checkpoint_panics(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    s.checkpoint(leader)?;
    let durable_index = |s: &Script| s.store(leader).map(|store| store.durable_index());
    let is_failing = |s: &Script| s.status(leader).is_some_and(|status| status.is_checkpoint_failing);
    let old = durable_index(s);
    s.plant_fault(leader, PlantedFault::Tasks(&[Task::Checkpoint]));
    for attempt in 0..2 {
        if attempt > 0 {
            restart(s, leader)?;
        }
        put_many(s, leader, 20, 100)?;
        let panics_before = s.counter("panic: in a checkpoint");
        s.request_checkpoint(leader)?;
        s.wait_until("the alarm is raised", is_failing)?;
        s.advance(10_000 * MILLI)?;
        let panics = s.counter("panic: in a checkpoint") - panics_before;
        ensure!((2..=5).contains(&panics), "the checkpoint was attempted {panics} times in 10 s");
        ensure!(durable_index(s) == old, "a checkpoint that panicked became durable");
    }
    s.fix_binary(leader);
    s.wait_until("the alarm has ended", |s| !is_failing(s) && durable_index(s) > old)?;
    restart(s, leader)
}

/// Commands keep succeeding, watches miss nothing and no lease expires early.
fn other_work_panics(s: &mut Script) -> CheckResult {
    let leader = settle(s)?;
    plant_everywhere(s, &PlantedFault::Tasks(&[Task::Publish, Task::LeaderState, Task::BackgroundWork]));
    let watch = s.watch();
    put_many(s, leader, 20, 10)?;
    s.wait_until("each task has panicked again after a delay", |s| {
        s.counter("panic: while publishing") > 3
            && s.counter("panic: in background work") > 3
            && s.counter("panic: in the leader state") > 1
    })?;
    MEMBERS.iter().for_each(|member| s.fix_binary(*member));
    s.watch_all(watch, leader)
}
