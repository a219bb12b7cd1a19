//! Scenarios in which commands exceed their work budget. The budget is reduced so that small commands do.

use bytes::Bytes;
use quorate_models::keys::{
    Command, Compare, CompareOp, CompareTarget, DeleteRange, KeysResult, Op, Put, RangeEnd, Txn,
};
use quorate_models::{ApplyRejection, BudgetShare};
use quorate_replica::RequestError;
use quorate_store::WorkKind;

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{RequestOutcome, Script};

const ROWS_WRITTEN_MAX: u64 = 20;
const BYTES_READ_MAX: u64 = 8_000;
const KEYS: usize = 30;

pub const ALL: &[Scenario] = &[
    Scenario::new("a-rejected-command-leaves-changes-behind", rejected_commands_survive_crashes)
        .tune(|_, settings| settings.work_budget.rows_written = ROWS_WRITTEN_MAX)
        .detects(&["keep-rolled-back-changes"]),
    Scenario::new("only-a-member-with-a-cold-cache-rejects", cold_member_agrees)
        .tune(|_, settings| {
            settings.work_budget.bytes_read = BYTES_READ_MAX;
            settings.body_cache_bytes = 0;
            settings.checkpoint_entries = 100_000;
        })
        .detects(&["reject-before-loading"]),
    Scenario::new("a-forwarded-command-outgrows-its-share", shares_survive_forwarding_and_replay)
        .detects(&["drop-forwarded-share"]),
    Scenario::new("an-expensive-expiry-is-rejected-forever", expensive_expiry_completes)
        .tune(|_, settings| settings.work_budget.rows_written = ROWS_WRITTEN_MAX),
];

fn put(number: usize, value: &str, lease: i64) -> Put {
    Put::new(format!("k{number:02}").into(), Bytes::copy_from_slice(value.as_bytes()), lease)
}

fn put_keys(s: &mut Script, member: usize, value: &str, lease: i64) -> CheckResult {
    (0..KEYS).try_for_each(|number| s.execute(member, &Command::Put(put(number, value, lease))).map(drop))
}

fn all_keys() -> RangeEnd {
    RangeEnd::for_prefix(b"k")
}

/// Sends `command` until the cluster rejects it. The oracle checks the reason.
fn send_until_rejected(s: &mut Script, member: usize, command: &Command) -> CheckResult {
    for _ in 0..20 {
        let request = s.send_command(member, command)?;
        if let RequestOutcome::Rejected(RequestError::RejectedByApply { .. }) = s.wait_for_outcome(request)? {
            return Ok(());
        }
        s.advance(s.election_timeout_nanos())?;
    }
    Err(crate::oracle::Violation(format!("member {member} never rejected {command:?}")))
}

/// Two commands exceed the budget after they have changed many rows. Members then restart from a checkpoint,
/// replay the commands, or crash while they are in flight.
fn rejected_commands_survive_crashes(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    put_keys(s, leader, "kept", 0)?;
    let success = (KEYS - 5..2 * KEYS).map(|number| Op::Put(put(number, "rolled back", 0))).collect();
    let commands = [
        Command::Txn(Txn { compare: Vec::new(), success, failure: Vec::new() }),
        Command::DeleteRange(DeleteRange { key: "k".into(), end: all_keys(), prev_kv: true }),
    ];
    let rejection = ApplyRejection::OverBudget { kind: WorkKind::RowsWritten, limit: ROWS_WRITTEN_MAX };
    commands.iter().for_each(|command| s.expect_rejection(command, rejection));
    let watch = s.watch();
    for (round, kind) in [CrashKind::Process, CrashKind::Power, CrashKind::Process].into_iter().enumerate() {
        let leader = s.wait_for_leader()?;
        for command in &commands {
            send_until_rejected(s, leader, command)?;
        }
        s.put(leader, "after", &round.to_string())?;
        s.wait_until("all members have applied the commands", Script::all_applied)?;
        s.watch_all(watch, leader)?;
        s.checkpoint(round)?;
        let in_flight = s.send_command(leader, &commands[round % 2])?;
        let delay = s.random_below(5_000_000);
        s.advance(delay)?;
        (0..s.members()).for_each(|member| s.crash(member, kind));
        (0..s.members()).try_for_each(|member| s.start(member))?;
        s.wait_for_outcome(in_flight)?;
        s.wait_for_leader()?;
        for member in 0..s.members() {
            for (number, count) in [(0, 1), (KEYS - 1, 1), (KEYS, 0)] {
                let found = s.read(member, &format!("k{number:02}"))?;
                ensure!(found.count == count, "m{member} has {found:?} for key {number}");
            }
        }
    }
    Ok(())
}

/// A comparison of all values fails at the first key. A member whose values are only on disk cannot see that,
/// and goes on to request more values than the budget allows.
fn cold_member_agrees(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    put_keys(s, leader, &"v".repeat(1000), 0)?;
    s.wait_until("all members have the keys", Script::all_applied)?;
    s.checkpoint((leader + 1) % 3)?;
    let compare_all = |op| {
        let target = CompareTarget::Value("other".into());
        let compare = vec![Compare { key: "k".into(), end: all_keys(), op, target }];
        Command::Txn(Txn { compare, success: Vec::new(), failure: vec![Op::Put(put(KEYS, "failed", 0))] })
    };
    let result = s.execute(leader, &compare_all(CompareOp::Equal))?;
    ensure!(matches!(&result, KeysResult::Txn(txn) if !txn.succeeded), "unexpected result {result:?}");

    // This comparison holds for every key, so every member reaches the limit.
    let command = compare_all(CompareOp::NotEqual);
    let limit = BYTES_READ_MAX + 2 * quorate_models::keys::encode(&command).len() as u64;
    s.expect_rejection(&command, ApplyRejection::OverBudget { kind: WorkKind::BytesRead, limit });
    send_until_rejected(s, leader, &command)?;
    s.wait_until("all members have applied the transactions", Script::all_applied)
}

/// A follower forwards a command that fits the budget but not its share. Every member rejects it, also when it
/// replays the log, and applies a small command with the same share.
fn shares_survive_forwarding_and_replay(s: &mut Script) -> CheckResult {
    let follower = (s.wait_for_leader()? + 1) % 3;
    let success = (0..4 * KEYS).map(|number| Op::Put(put(number, "rolled back", 0))).collect();
    let command = Command::Txn(Txn { compare: Vec::new(), success, failure: Vec::new() });
    s.expect_rejection(&command, ApplyRejection::OverShare);
    s.set_budget_share(BudgetShare::SMALLEST);
    send_until_rejected(s, follower, &command)?;
    s.execute(follower, &Command::Put(put(0, "kept", 0)))?;
    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Power));
    (0..s.members()).try_for_each(|member| s.start(member))?;
    s.wait_for_leader()?;
    for member in 0..s.members() {
        for (key, count) in [("k00", 1), ("k01", 0)] {
            let found = s.read(member, key)?;
            ensure!(found.count == count, "m{member} has {found:?} for key {key}");
        }
    }
    Ok(())
}

/// A lease has more keys than the budget covers. The leader's expiry must delete them all the same.
fn expensive_expiry_completes(s: &mut Script) -> CheckResult {
    const LEASE: i64 = 7;
    s.allow_overruns();
    let leader = s.wait_for_leader()?;
    s.execute(leader, &Command::LeaseGrant { id: LEASE, ttl_seconds: 5 })?;
    put_keys(s, leader, "leased", LEASE)?;
    s.wait_until("the expiry has overrun its budget", |s| s.oracle().budget.overruns > 0)?;
    let found = s.read(leader, "k00")?;
    ensure!(found.count == 0, "a key outlived its lease: {found:?}");
    Ok(())
}
