//! Scenarios in which data survives an erasure. The oracle searches each member's disk when it reports.

use bytes::Bytes;
use quorate_ids::Revision;
use quorate_models::streams::{
    self, AppendCommand, ExpectedState, NewEvent, ScavengeCommand, ScavengePhase, ScavengeRequest,
    ScavengeScope, StreamWrite, UploadCommand, scavenge_state,
};
use quorate_models::{ModelId, keys, staged};

use super::{Scenario, has_value, put_many};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("erased-data-stays-in-a-file", |s| erase_under_crashes(s, 0)).tune(small_files).detects(&[
        "erase-without-rewrite",
        "erase-without-merge",
        "erase-without-wal",
        "erase-without-spares",
        "erase-before-removals",
    ]),
    Scenario::new("a-crash-interrupts-an-erasure", |s| erase_under_crashes(s, 8)).tune(small_files),
    Scenario::new("a-member-that-was-away-keeps-erased-data", member_was_away)
        .tune(small_files)
        .detects(&["erase-without-snapshots"]),
    Scenario::new("a-snapshot-undoes-an-erasure", snapshot_from_slower_member).tune(|plan, settings| {
        small_files(plan, settings);
        (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0);
    }),
    Scenario::new("the-quorum-needs-a-follower-that-is-an-erasure-ahead", follower_is_an_erasure_ahead).tune(
        |plan, settings| {
            small_files(plan, settings);
            (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0);
        },
    ),
];

const SECOND: u64 = 1_000_000_000;
const KEY: &str = "SECRET-KEY";
const VALUE: &str = "SECRET-VALUE";
const EVENT: &str = "SECRET-EVENT";
const UPLOADED: &str = "SECRET-UPLOAD";
const ABANDONED: &str = "SECRET-CHUNK";

fn small_files(_: &mut crate::nemesis::FaultPlan, settings: &mut crate::world::MemberSettings) {
    (settings.wal_segment_bytes, settings.segment_bytes_max) = (1 << 20, 1 << 20);
}

fn execute_streams(
    s: &mut Script,
    member: usize,
    command: &streams::Command,
) -> CheckResult<quorate_ids::LogIndex> {
    Ok(s.execute_encoded(member, ModelId::STREAMS, &streams::encode(command))?.0)
}

fn event(id: u8, record: &'static str) -> NewEvent {
    NewEvent { id: [id; 16], virtual_streams: vec!["$et-t".into()], record: record.into() }
}

fn append(event: NewEvent) -> AppendCommand {
    let write = StreamWrite {
        stream: "person".into(),
        expected: ExpectedState::Any,
        events: vec![event],
        virtual_streams_if_new: Vec::new(),
        metadata_for: None,
    };
    AppendCommand { writes: vec![write], checks: Vec::new() }
}

/// Writes the secrets between values that stay, so that no segment is rewritten merely to free space.
fn write_secrets(s: &mut Script, leader: usize) -> CheckResult {
    for number in 0..20 {
        s.put(leader, &format!("kept{number}"), &"k".repeat(10_000))?;
    }
    s.put(leader, KEY, VALUE)?;
    execute_streams(s, leader, &streams::Command::Append(append(event(1, EVENT))))?;
    let mut append = append(event(2, UPLOADED));
    let begin = UploadCommand::Begin { bytes: append.record_bytes() as u64 };
    let upload = execute_streams(s, leader, &streams::Command::Upload(begin))?;
    for chunks in append.take_chunks(1000) {
        execute_streams(s, leader, &streams::Command::Upload(UploadCommand::Chunks { upload, chunks }))?;
    }
    execute_streams(s, leader, &streams::Command::Upload(UploadCommand::Append { upload, append }))?;
    s.wait_until("all members have applied the log", Script::all_applied)?;
    for member in 0..s.members() {
        s.checkpoint(member)?;
        for secret in [KEY, VALUE, EVENT, UPLOADED] {
            ensure!(s.disk_holds(member, secret), "m{member} never had {secret:?} on its disk");
        }
    }
    Ok(())
}

/// Deletes and compacts the key, and tombstones and scavenges the stream.
fn remove_secrets(s: &mut Script, leader: usize) -> CheckResult {
    let delete = keys::DeleteRange { key: KEY.into(), end: keys::RangeEnd::Single, prev_kv: false };
    s.execute(leader, &keys::Command::DeleteRange(delete))?;
    // A compaction keeps the deletions of its own revision.
    s.put(leader, "later", "v")?;
    s.execute(leader, &keys::Command::Compact { revision: Revision(s.oracle().reference().revision()) })?;
    let tombstone = streams::Command::Tombstone {
        stream: "person".into(),
        expected: ExpectedState::Any,
        event: event(3, ""),
    };
    execute_streams(s, leader, &tombstone)?;
    let request = ScavengeRequest {
        id: [1; 16],
        node: String::new(),
        scope: ScavengeScope::All,
        throttle_percent: 100,
    };
    let mut command = ScavengeCommand::Start { running: None, request, requester: 0 };
    loop {
        execute_streams(s, leader, &streams::Command::Scavenge(command))?;
        let state = s.store(leader).map(|store| scavenge_state(&store.read())).unwrap_or_default();
        if state.running.is_none_or(|running| running.phase == ScavengePhase::Removed) {
            return Ok(());
        }
        command = ScavengeCommand::Step { version: state.version, keep_from: u64::MAX };
    }
}

fn wait_for_all_reports(s: &mut Script) -> CheckResult {
    s.wait_until("all members have reported the erasure", |s| {
        (0..s.members()).all(|member| s.has_erased(member))
    })?;
    for member in 0..s.members() {
        ensure!(
            has_value(&s.read(member, "kept7")?, &"k".repeat(10_000)),
            "m{member} lost a value that was kept"
        );
    }
    Ok(())
}

/// The secrets are in keys, events, an upload and a staged command that its client has abandoned. While the
/// members erase them, clients keep writing, and members and leaders crash up to `crashes` times.
fn erase_under_crashes(s: &mut Script, crashes: u64) -> CheckResult {
    let leader = s.wait_for_leader()?;
    write_secrets(s, leader)?;
    remove_secrets(s, leader)?;
    let abandoned = staged::ChunkedCommand::new(ModelId::KEYS, Bytes::from(ABANDONED));
    let (blob, _) = s.execute_encoded(leader, ModelId::STAGED, &abandoned.begin())?;
    s.execute_encoded(leader, ModelId::STAGED, &abandoned.chunk(blob, 0))?;
    s.erase(leader, &[KEY, VALUE, EVENT, UPLOADED, ABANDONED])?;
    let is_erasing = |s: &Script, member| s.store(member).is_some_and(quorate_store::Store::is_erasing);
    s.wait_until("the erasure has begun", |s| (0..s.members()).any(|member| is_erasing(s, member)))?;
    for _ in 0..crashes {
        let victim = s.random_below(s.members() as u64) as usize;
        let kind = if s.random_below(3) == 0 { CrashKind::Process } else { CrashKind::Power };
        let delay = s.random_below(SECOND / 2);
        s.advance(delay)?;
        if is_erasing(s, victim) && s.random_below(2) == 0 {
            s.request_checkpoint(victim)?;
            s.crash_while_writing(victim, kind)?;
        } else {
            s.crash(victim, kind);
        }
        s.start(victim)?;
        if s.random_below(3) == 0 {
            put_many(s, victim, 2, 100)?;
        }
    }
    wait_for_all_reports(s)
}

/// A member is down during the erasure and returns by snapshot. A slow reader keeps its old store in place.
fn member_was_away(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (away, other) = ((leader + 1) % 3, (leader + 2) % 3);
    write_secrets(s, leader)?;
    s.crash(away, CrashKind::Power);
    remove_secrets(s, leader)?;
    s.erase(leader, &[KEY, VALUE, EVENT, UPLOADED])?;
    s.wait_until("the other members have reported", |s| s.has_erased(leader) && s.has_erased(other))?;
    s.start(away)?;
    let reader = s.store(away).map(quorate_store::Store::export);
    s.wait_until("the snapshot is installed", |s| s.counter("snapshot: installed") > 0)?;
    s.advance(10 * SECOND)?;
    drop(reader);
    wait_for_all_reports(s)
}

/// A follower reports the erasure, and then needs a snapshot from a leader that has not completed it.
fn snapshot_from_slower_member(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let lagging = (leader + 1) % 3;
    write_secrets(s, leader)?;
    remove_secrets(s, leader)?;
    let reader = s.store(leader).map(quorate_store::Store::export);
    s.erase(leader, &[KEY, VALUE, EVENT, UPLOADED])?;
    s.wait_until("the follower has reported", |s| s.has_erased(lagging))?;
    s.isolate(lagging);
    put_many(s, leader, 60, 100)?;
    let (fetches, installed) = (s.counter("snapshot: fetch started"), s.counter("snapshot: installed"));
    s.heal();
    s.wait_until("the follower is offered a snapshot", |s| s.counter("snapshot: fetch started") > fetches)?;
    s.advance(5 * SECOND)?;
    ensure!(
        s.counter("snapshot: installed") == installed,
        "the follower installed files that predate its erasure"
    );
    drop(reader);
    wait_for_all_reports(s)
}

/// A follower reports two erasures while the leader is still in the first. It then needs a snapshot, and the leader
/// can commit nothing without it.
fn follower_is_an_erasure_ahead(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    write_secrets(s, leader)?;
    remove_secrets(s, leader)?;
    let reader = s.store(leader).map(quorate_store::Store::export);
    for _ in 0..2 {
        s.erase(leader, &[KEY, VALUE, EVENT, UPLOADED])?;
        s.wait_until("the follower has reported", |s| s.has_erased(lagging))?;
    }
    s.isolate(lagging);
    put_many(s, leader, 60, 100)?;
    s.crash(other, CrashKind::Power);
    s.heal();
    drop(reader);
    s.wait_until("the leader has reported", |s| s.has_erased(leader))?;
    s.start(other)?;
    wait_for_all_reports(s)
}
