//! Scenarios in which acknowledged writes could be lost, for example after a power failure.

use quorate_consensus::MessageKind;

use super::{Scenario, has_value};
use crate::disk::{CrashKind, DiskSnapshot};
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{RequestOutcome, Script, put};

pub const ALL: &[Scenario] = &[
    Scenario::new("single-member-acknowledges-before-sync", single_member_loses_power)
        .members(1)
        .detects(&["skip-sync"]),
    Scenario::new("majority-acknowledges-before-sync", all_members_lose_power)
        .detects(&["skip-sync", "acknowledge-before-write"]),
    Scenario::new("wal-is-released-before-a-checkpoint", restart_without_checkpoint)
        .members(1)
        .tune(|_, settings| {
            settings.checkpoint_entries = 100_000;
            settings.memtable_bytes_max = 16 << 20;
            settings.wal_segment_bytes = 1 << 20;
        })
        .detects(&["free-log-early"]),
    Scenario::new("a-member-comes-back-with-an-older-disk", older_disk).detects(&["ignore-lost-log"]),
    Scenario::new("lagging-member-is-elected-by-a-voter-that-lost-its-log", lagging_leader)
        .detects(&["ignore-known-commit"]),
    Scenario::new("a-member-votes-twice-as-its-disk-lost-the-vote", lost_vote)
        .tune(|plan, _| plan.pre_vote = true)
        .detects(&["trust-one-vote-write"]),
    Scenario::new("more-disks-are-corrupt-than-a-cluster-tolerates", too_many_corrupt_disks),
];

/// A single member has a slow disk, and loses power the moment it acknowledges a put.
fn single_member_loses_power(s: &mut Script) -> CheckResult {
    for round in 0..8 {
        let value = round.to_string();
        s.wait_for_leader()?;
        s.slow_disk(0, 50);
        let request = s.send_command(0, &put("k", &value))?;
        let outcome = s.wait_for_outcome(request)?;
        ensure!(outcome.is_success(), "a put to a single-member cluster returned {outcome:?}");
        s.crash(0, CrashKind::Power);
        s.slow_disk(0, 1);
        s.start(0)?;
        let reply = s.read(0, "k")?;
        ensure!(
            has_value(&reply, &value),
            "put {value} was acknowledged, but after the power failure the read returned {reply:?}"
        );
    }
    Ok(())
}

/// A member fills several WAL segments between two checkpoints and then crashes. The applied entries exist
/// nowhere else on its disk, so it must still have all of those segments.
fn restart_without_checkpoint(s: &mut Script) -> CheckResult {
    for round in 0..3 {
        let value = round.to_string().repeat(60_000);
        s.wait_for_leader()?;
        s.put(0, "first", &value)?;
        for _ in 0..40 {
            s.put(0, "filler", &value)?;
        }
        s.crash(0, CrashKind::Process);
        s.start(0)?;
        let result = s.read(0, "first")?;
        ensure!(has_value(&result, &value), "after restart {round}, the first put was lost");
    }
    Ok(())
}

/// The followers have slow disks, and all members lose power as soon as a put is acknowledged.
fn all_members_lose_power(s: &mut Script) -> CheckResult {
    for round in 0..6 {
        let value = round.to_string();
        let leader = s.wait_for_leader()?;
        (0..s.members()).filter(|member| *member != leader).for_each(|member| s.slow_disk(member, 30));
        let request = s.send_command(leader, &put("k", &value))?;
        if !matches!(s.wait_for_outcome(request)?, RequestOutcome::Applied { .. }) {
            continue;
        }
        for member in 0..s.members() {
            s.crash(member, CrashKind::Power);
            s.slow_disk(member, 1);
        }
        // The old leader is the most likely to have the write, so let the others elect a leader without it.
        for member in (0..s.members()).filter(|member| *member != leader) {
            s.start(member)?;
        }
        let new = s.wait_for_leader()?;
        let reply = s.read(new, "k")?;
        ensure!(
            has_value(&reply, &value),
            "put {value} was acknowledged, but after the power failure the read returned {reply:?}"
        );
        s.start(leader)?;
    }
    Ok(())
}

/// The roles of three members whose key `k` is "old", and a copy of the disk of `older` at that time.
struct ThreeMemberSetup {
    leader: usize,
    older: usize,
    behind: usize,
    copy: DiskSnapshot,
}

fn set_up_three(s: &mut Script) -> CheckResult<ThreeMemberSetup> {
    let leader = s.wait_for_leader()?;
    let (older, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    s.put(leader, "k", "old")?;
    s.wait_until("all members have applied the put", Script::all_applied)?;
    Ok(ThreeMemberSetup { leader, older, behind, copy: s.copy_disk(older) })
}

/// Two of three members acknowledge writes, and then one of them is restored from an older copy of its disk.
/// Once the other tells it about the loss, it must never vote again. Otherwise the third member, which lacks
/// the writes, could be elected with its vote.
fn older_disk(s: &mut Script) -> CheckResult {
    let ThreeMemberSetup { leader, older, behind, copy } = set_up_three(s)?;
    s.crash(behind, CrashKind::Process);
    for _ in 0..10 {
        s.put(leader, "k", "kept")?;
    }
    s.wait_until("both members have applied the puts", Script::all_applied)?;
    s.crash(older, CrashKind::Process);
    s.restore_disk(older, &copy);
    s.start(older)?;
    s.wait_until("the member detects its lost entries and stops", |s| {
        s.counter("member: lost acknowledged entries") > 0 && !s.is_running(older)
    })?;
    s.crash(leader, CrashKind::Process);
    s.start(behind)?;
    s.wait_until("the member refuses to start", |s| s.has_failed_permanently(older))?;
    check_writes_survive(s, leader, behind)
}

/// Two of three members acknowledge writes. One then loses them with its disk, and the other is down. The
/// third also lacks the writes, but knows that the commit index is higher. It must neither become the leader
/// nor vote for the member that lost them.
fn lagging_leader(s: &mut Script) -> CheckResult {
    let ThreeMemberSetup { leader, older, behind, copy } = set_up_three(s)?;
    s.capture_and_drop(move |_, to, message| to == behind && message.entries_count() > 0);
    for _ in 0..10 {
        s.put(leader, "k", "kept")?;
    }
    s.crash(leader, CrashKind::Process);
    s.crash(older, CrashKind::Process);
    // Deliver one of the delayed messages, which carries the commit index.
    let missed = s.stop_intercepting();
    let newest = missed
        .iter()
        .max_by_key(|captured_message| captured_message.message.append_span().map(|span| span.after));
    s.deliver(newest.expect("the puts were sent to the follower"))?;
    s.restore_disk(older, &copy);
    s.start(older)?;
    check_writes_survive(s, leader, behind)
}

/// Checks that `member` serves no reads while `up_to_date`, which has the acknowledged writes, is down, and
/// that the writes are intact once `up_to_date` is back.
fn check_writes_survive(s: &mut Script, up_to_date: usize, member: usize) -> CheckResult {
    check_no_reads_succeed(s, member, 10)?;
    s.start(up_to_date)?;
    let leader = s.wait_for_leader()?;
    let reply = s.read(leader, "k")?;
    ensure!(has_value(&reply, "kept"), "an acknowledged write was lost: {reply:?}");
    Ok(())
}

/// Checks that no read on `member` succeeds for `timeouts` election timeouts.
fn check_no_reads_succeed(s: &mut Script, member: usize, timeouts: u64) -> CheckResult {
    let deadline = s.now() + timeouts * s.election_timeout_nanos();
    while s.now() < deadline {
        let request = s.send_read(member, "k")?;
        let outcome = s.wait_for_outcome(request)?;
        ensure!(!outcome.is_success(), "a member that lacks acknowledged writes served a read: {outcome:?}");
    }
    Ok(())
}

/// A disk loses the one write that holds a vote, and its member crashes immediately. The member must either
/// remember its vote or refuse to start.
fn lost_vote(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (voter, candidate) = ((leader + 1) % 3, (leader + 2) % 3);
    s.put(leader, "k", "1")?;
    s.wait_until("all members have applied the put", Script::all_applied)?;
    // Wait until the log is idle and its idle marker has been written.
    s.advance(2_000_000_000)?;
    s.lose_next_write(voter)?;
    s.capture_and_drop(move |from, to, message| {
        let is_campaigning = matches!(message.kind(), MessageKind::RequestPreVote | MessageKind::RequestVote);
        from == voter && is_campaigning || to == voter && message.entries_count() > 0
    });
    s.crash(leader, CrashKind::Process);
    s.wait_until("the candidate wins the election", |s| s.is_leader(candidate))?;
    let term = s.term(candidate);
    s.crash(voter, CrashKind::Power);
    s.isolate(voter);
    s.start(voter)?;
    s.advance(20_000_000)?;
    ensure!(
        !s.is_running(voter) || s.term(voter) >= term,
        "the member voted in term {term}, but restarted in term {} without an error",
        s.term(voter)
    );
    s.stop_intercepting();
    s.heal();
    s.start(leader)?;
    s.wait_for_leader()?;
    Ok(())
}

/// Two of three disks are corrupted where acknowledged writes are stored. No member may serve the remaining
/// data as if it were complete. The two members must report the corruption, the third cannot continue alone,
/// and nothing is lost once the two disks are restored.
fn too_many_corrupt_disks(s: &mut Script) -> CheckResult {
    let intact_member = s.wait_for_leader()?;
    let others: Vec<usize> = (0..s.members()).filter(|member| *member != intact_member).collect();
    for number in 0..20 {
        s.put(intact_member, &format!("k{number}"), "kept")?;
    }
    s.wait_until("all members have applied the puts", Script::all_applied)?;
    let mut bits = Vec::new();
    for &member in &others {
        bits.push(s.pick_log_bit(member)?);
    }
    // Later writes prove that those records were durable, and overwrite their tail copy.
    for number in 0..30 {
        s.put(intact_member, "later", &format!("{number:0400}"))?;
    }
    s.wait_until("all members have applied the later puts", Script::all_applied)?;
    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Process));
    for (&member, bit) in others.iter().zip(&bits) {
        s.corrupt(bit)?;
        s.start(member)?;
        ensure!(!s.is_running(member), "member {member} started despite a corrupt log");
    }
    s.start(intact_member)?;
    let deadline = s.now() + 20 * s.election_timeout_nanos();
    while s.now() < deadline {
        let read = s.send_read(intact_member, "k0")?;
        let write = s.send_command(intact_member, &put("k0", "alone"))?;
        for request in [read, write] {
            let outcome = s.wait_for_outcome(request)?;
            ensure!(!outcome.is_success(), "one member of three served a request alone: {outcome:?}");
        }
    }
    s.wait_until("both members have failed permanently", |s| {
        others.iter().all(|member| s.has_failed_permanently(*member))
    })?;
    for (&member, bit) in others.iter().zip(&bits) {
        s.undo_corruption(bit)?;
        s.start(member)?;
    }
    let leader = s.wait_for_leader()?;
    for number in 0..20 {
        let reply = s.read(leader, &format!("k{number}"))?;
        // The puts sent without a quorum have an unknown outcome, so the first key may have either value.
        let is_intact = has_value(&reply, "kept") || number == 0 && has_value(&reply, "alone");
        ensure!(
            is_intact,
            "k{number} was acknowledged, but with all disks restored the read returned {reply:?}"
        );
    }
    Ok(())
}
