//! Scenarios about the effect of compaction on revisions, and about members that crash during a compaction.

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::keys::{
    Command, DeleteRange, RangeEnd, RangeQuery, compacted_revision, current_revision, hash_kv,
    physically_compacted_revision,
};

use super::Scenario;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::{RequestOutcome, Script};

pub const ALL: &[Scenario] = &[
    Scenario::new("the-revision-goes-back-at-compaction", revision),
    Scenario::new("members-diverge-after-interrupted-compaction", compaction_resumes_after_crash)
        .tune(|_, settings| settings.checkpoint_entries = 100_000),
];

/// The last change is a delete. All history is compacted and removed, and then all members restart from their
/// disks. The revision must not go back.
fn revision(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    for value in ["1", "2", "3"] {
        s.put(leader, "k", value)?;
    }
    let delete = DeleteRange { key: Bytes::from_static(b"k"), end: RangeEnd::Single, prev_kv: false };
    s.execute(leader, &Command::DeleteRange(delete))?;
    let last = Revision(s.oracle().reference().revision());
    s.execute(leader, &Command::Compact { revision: last })?;
    s.wait_until("all members have removed the compacted history", |s| {
        s.all_applied() && (0..s.members()).all(|member| s.is_compacted(member))
    })?;
    for kind in [CrashKind::Process, CrashKind::Power] {
        for member in 0..s.members() {
            // Take a checkpoint, so that nothing is replayed from the log.
            s.checkpoint(member)?;
        }
        (0..s.members()).for_each(|member| s.crash(member, kind));
        for member in 0..s.members() {
            s.start(member)?;
            let actual = s.store(member).map(|store| current_revision(&store.read()));
            ensure!(actual == Some(last), "m{member} starts at revision {actual:?}, expected {last}");
        }
        s.wait_for_leader()?;
    }
    let leader = s.wait_for_leader()?;
    let next = s.put(leader, "k", "4")?;
    ensure!(next == last.next(), "the put after revision {last} has revision {next}");
    Ok(())
}

/// One member loses power during a compaction and another is killed. Both must resume the compaction after
/// they restart.
fn compaction_resumes_after_crash(s: &mut Script) -> CheckResult {
    const KEYS: u64 = 40;
    const VERSIONS: u64 = 120;
    let leader = s.wait_for_leader()?;
    let mut pending = Vec::new();
    for number in 0..KEYS * VERSIONS {
        let key = format!("k{:02}", number % KEYS);
        pending.push(s.send_command(leader, &crate::world::script::put(&key, &number.to_string()))?);
        if pending.len() == 200 {
            for pending in pending.drain(..) {
                s.wait_for_outcome(pending)?;
            }
        }
    }
    let last = Revision(s.oracle().reference().revision());
    ensure!(last.0 > KEYS * VERSIONS / 2, "most puts were rejected");
    s.wait_until("all members have applied the log", Script::all_applied)?;
    let compacted = Revision(last.0 - KEYS / 2);
    let others: Vec<usize> = (0..s.members()).filter(|member| *member != leader).collect();
    let compaction = s.send_command(leader, &Command::Compact { revision: compacted })?;
    for (&member, kind) in others.iter().zip([CrashKind::Power, CrashKind::Process]) {
        s.wait_until("the member is in the middle of the compaction", |s| {
            has_started_compaction(s, member) && !s.is_compacted(member)
        })?;
        // On one of the two members, part of the progress is also on disk.
        if kind == CrashKind::Process {
            s.checkpoint(member)?;
        }
        s.crash(member, kind);
        s.start(member)?;
    }
    s.wait_for_outcome(compaction)?;
    s.wait_until("all members have removed the compacted history", |s| {
        s.all_applied()
            && (0..s.members())
                .all(|member| purged_revision(s, member) == Some(compacted) && s.is_compacted(member))
    })?;
    let hashes: Vec<_> = (0..s.members())
        .map(|member| {
            s.store(member)
                .map(|store| (hash_kv(store, Revision(0), || ()), hash_kv(store, compacted, || ())))
        })
        .collect();
    ensure!(hashes.iter().all(|hash| hash == &hashes[0]), "members differ after the compaction: {hashes:?}");
    // On every member, the remaining history must match the log.
    for member in 0..s.members() {
        for revision in [compacted, Revision(compacted.0 + 1), last] {
            let everything =
                RangeQuery { revision, ..RangeQuery::new(Bytes::from_static(b"\0"), RangeEnd::Unbounded) };
            let outcome = s.query(member, &everything)?;
            ensure!(
                matches!(outcome, RequestOutcome::Read(_)),
                "reading revision {revision} on m{member} returned {outcome:?}"
            );
        }
        let before = RangeQuery {
            revision: Revision(compacted.0 - 1),
            ..RangeQuery::new(Bytes::from_static(b"\0"), RangeEnd::Unbounded)
        };
        let outcome = s.query(member, &before)?;
        ensure!(
            matches!(outcome, RequestOutcome::ReadRejected(_)),
            "reading a compacted revision on m{member} returned {outcome:?}"
        );
    }
    Ok(())
}

fn purged_revision(s: &Script, member: usize) -> Option<Revision> {
    s.store(member).map(|store| physically_compacted_revision(&store.read()))
}

fn has_started_compaction(s: &Script, member: usize) -> bool {
    s.store(member).is_some_and(|store| compacted_revision(&store.read()) > Revision::ZERO)
}
