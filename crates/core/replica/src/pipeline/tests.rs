//! Shared fixtures, and tests of opening after badly timed crashes and of snapshots that arrive too late.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::{EntryKind, Message};
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{
    ClusterId, ClusterTime, Incarnation, LogIndex, MemberId, MemberIdentity, Monotonic, Term, WallTime,
};
use quorate_models::{ChangeFeeds, keys};
use quorate_store::StoreConfig;
use quorate_wal::{Wal, WalRecord};

use super::{CheckpointThresholds, CurrentTime, LogLoopConfig};
use crate::envelope::Envelope;
use crate::frame::{Frame, SnapshotId};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::opening::{BootstrapSpec, OpenConfig, OpenError, ReplicaStages, open};
use crate::pipeline::{Effect, LogInput, StageInput, StageOutput, TransferInput};

pub(crate) const TICK_NANOS: u64 = 10_000_000;

pub(crate) fn identity() -> MemberIdentity {
    MemberIdentity { cluster: ClusterId(7), member: MemberId(1), incarnation: Incarnation(9) }
}

pub(crate) fn bootstrap_spec(members: u64) -> BootstrapSpec {
    let members = (1..=members).map(|id| Member {
        id: MemberId(id),
        peer_urls: vec![format!("http://m{id}:2380")],
        ..Member::default()
    });
    BootstrapSpec::NewCluster { identity: identity(), members: MemberList::from_initial_members(members) }
}

pub(crate) fn config() -> OpenConfig {
    OpenConfig {
        wal: quorate_wal::Config {
            segment_size_bytes: 1 << 20,
            payload_bytes_max: 256 << 10,
            direct: false,
            ..quorate_wal::Config::default()
        },
        store: StoreConfig::default(),
        consensus: quorate_consensus::Config::new(MemberId(1), 1),
        log_loop: LogLoopConfig {
            linger_nanos: 0,
            linger_after_batches: 16,
            idle_after_ticks: 20,
            identity: identity(),
            run_id: 1,
            tick_nanos: TICK_NANOS,
            election_timeout_nanos: 10 * TICK_NANOS,
            proposals_max: 10,
            proposal_bytes_max: 1 << 20,
            reads_max: 10,
            request_timeout_nanos: 1_000_000_000,
            apply_lag_entries_max: 100,
            apply_lag_bytes_max: 1 << 20,
            log_retained_bytes: 0,
            learners_max: 1,
            join_policy: crate::joining::JoinPolicy::Anyone,
            promote_learners: false,
            early_first_election: false,
            strict_membership: true,
            verify_bootstrap: false,
            kinds: crate::command_kinds::CommandKinds::default(),
        },
        checkpoint: CheckpointThresholds {
            memtable_bytes: 1 << 20,
            entries: 100,
            log_bytes: 1 << 20,
            memtable_free_bytes_min: 1 << 20,
        },
        reserve_bytes: 0,
        force_new_cluster: false,
        containment: None,
    }
}

/// Returns a small encoded put.
pub(crate) fn put() -> Bytes {
    keys::encode(&keys::Command::Put(keys::Put {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }))
}

pub(crate) fn at(nanos: u64) -> CurrentTime {
    CurrentTime { monotonic: Monotonic(nanos), wall: WallTime(nanos) }
}

pub(crate) fn open_stages(
    disk: &Arc<dyn Disk>,
    bootstrap_spec: Option<&BootstrapSpec>,
) -> Result<ReplicaStages, OpenError> {
    open(disk, disk, config(), bootstrap_spec, ChangeFeeds::new(0), at(0))
}

#[test]
fn interrupted_bootstrap_resumes_at_next_start() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(Wal::create(disk.clone(), config().wal, identity(), 1).expect("the WAL is created"));
    assert!(open_stages(&disk, None).is_err(), "opening without a bootstrap spec must fail");
    let stages = open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap resumes");
    assert_eq!(stages.apply.applied_index(), LogIndex(1));
    drop(stages);
    let again = open_stages(&disk, None).expect("the bootstrapped member opens");
    assert_eq!(again.members.iter().count(), 3);
}

#[test]
fn interrupted_single_member_bootstrap_uses_incarnation_of_wal() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(Wal::create(disk.clone(), config().wal, identity(), 1).expect("the WAL is created"));
    // The next start draws a different incarnation. Later members would reject an initial member whose listed
    // incarnation is wrong.
    let again = MemberIdentity { incarnation: Incarnation(10), ..identity() };
    let local_member = Member { id: again.member, incarnation: again.incarnation, ..Member::default() };
    let bootstrap_spec = BootstrapSpec::NewCluster {
        identity: again,
        members: MemberList::from_initial_members([local_member]),
    };
    let stages = open_stages(&disk, Some(&bootstrap_spec)).expect("the bootstrap resumes");
    assert_eq!(stages.identity, identity());
    let listed = stages.members.get(identity().member).expect("the member is in its own list");
    assert_eq!(listed.incarnation, identity().incarnation);
}

#[test]
fn entries_newer_than_hard_state_are_accepted_as_torn_batch() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap succeeds"));
    let (mut wal, _) = Wal::open(disk.clone(), config().wal, None).expect("the WAL opens");
    let payload = bytes::Bytes::copy_from_slice(&[EntryKind::Empty.code()]);
    // Simulate a torn batch: the hard state of term 4 would have followed this entry.
    wal.append(&[WalRecord::Entry { index: LogIndex(2), term: Term(4), tag: None, payload }])
        .expect("the append succeeds");
    drop(wal);
    let mut stages = open_stages(&disk, Some(&bootstrap_spec(3))).expect("the member starts");
    let reported = stages.log_loop.run_iteration(at(0)).into_iter().find_map(|output| match output {
        StageOutput::Effect(Effect::Status(status)) => Some((status.term, status.last_index)),
        _ => None,
    });
    assert_eq!(reported, Some((Term(4), LogIndex(2))));
}

#[test]
fn restarted_member_without_leader_serves_committed_state_after_timeout() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap succeeds"));
    let (mut wal, _) = Wal::open(disk.clone(), config().wal, None).expect("the WAL opens");
    let entry = |index| {
        let payload = bytes::Bytes::copy_from_slice(&[EntryKind::Empty.code()]);
        WalRecord::Entry { index: LogIndex(index), term: Term(1), tag: None, payload }
    };
    let hard_state = quorate_wal::HardState { term: Term(1), vote: MemberId::ZERO, commit: LogIndex(3) };
    // An earlier run may also have applied and served the fourth entry.
    wal.append(&[entry(2), entry(3), entry(4), WalRecord::HardState(hard_state)])
        .expect("the append succeeds");
    drop(wal);
    let mut stages = open_stages(&disk, None).expect("the member starts");
    let mut serves_from = None;
    for tick in 0..200 {
        let now = at(tick * TICK_NANOS);
        for output in stages.log_loop.run_iteration(now) {
            match output {
                StageOutput::ToStage(StageInput::Apply(input)) => stages.apply.step(input),
                StageOutput::ToStage(StageInput::Writer(batch)) => {
                    let written = stages.log_writer.step(batch);
                    stages.log_loop.step(written, now);
                }
                StageOutput::Effect(Effect::Status(status)) if status.replayed => {
                    serves_from.get_or_insert((status.applied, tick));
                }
                _ => {}
            }
        }
        for output in stages.apply.work(now) {
            if let StageOutput::ToStage(StageInput::Log(LogInput::Applied { index })) = output {
                stages.log_loop.step(LogInput::Applied { index }, now);
            }
        }
    }
    assert_eq!(
        serves_from,
        Some((LogIndex(3), 100)),
        "reads must start after ten election timeouts of ten ticks each"
    );
}

/// Ticks an isolated member until it requests votes, and returns that request.
fn first_vote_request(stages: &mut ReplicaStages) -> Message {
    for tick in 1..100 {
        for output in stages.log_loop.run_iteration(at(tick * TICK_NANOS)) {
            if let StageOutput::Effect(Effect::Send { frame, .. }) = output
                && let Ok(Frame::Raft(bytes)) = Frame::decode(frame)
            {
                return Message::decode(&bytes).expect("the member's own message decodes");
            }
        }
    }
    panic!("a member without a leader never requested a vote")
}

#[test]
fn late_snapshot_is_discarded_and_sender_notified() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut stages = open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap succeeds");
    let message = first_vote_request(&mut stages);
    let (from, point) = (MemberId(2), SnapshotId { index: LogIndex(1), term: Term(1) });
    stages.log_loop.set_pending_snapshot(from, point, message);
    stages.log_loop.step(LogInput::SnapshotFetched { from, point, generation: 2 }, at(0));
    let outputs = stages.log_loop.run_iteration(at(0));
    let dropped = |output: &StageOutput| {
        matches!(output, StageOutput::ToStage(StageInput::Transfer(TransferInput::Discard { generation: 2 })))
    };
    assert!(outputs.iter().any(dropped), "{outputs:?}");
    let notified = outputs.iter().any(|output| match output {
        StageOutput::Effect(Effect::Send { to, frame, .. }) if *to == from => {
            let notified = Frame::decode(frame.clone()).expect("the frame decodes");
            notified == Frame::SnapshotStatus { point, installed: true }
        }
        _ => false,
    });
    assert!(notified, "{outputs:?}");
}

#[test]
fn leader_restored_from_snapshot_continues_cluster_time() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let ReplicaStages { mut log_loop, mut log_writer, members, .. } =
        open_stages(&disk, Some(&bootstrap_spec(1))).expect("the bootstrap succeeds");
    let hour = 3_600_000_000_000;
    let timestamps = (ClusterTime(hour), WallTime(2 * hour));
    let point = SnapshotId { index: LogIndex(1), term: Term(1) };
    log_loop.step(LogInput::Installed { point, members, timestamps, non_empty_tables: Vec::new() }, at(0));
    let publish =
        MembershipRequest::Publish { id: identity().member, name: "n".to_owned(), client_urls: Vec::new() };
    log_loop.step(LogInput::ChangeMembership { seq: 1, request: publish }, at(0));
    let mut first_timestamps = None;
    for tick in 1..100 {
        for output in log_loop.run_iteration(at(tick * TICK_NANOS)) {
            let StageOutput::ToStage(StageInput::Writer(batch)) = output else { continue };
            let commands = batch.entries.iter().filter(|entry| entry.kind == EntryKind::Command);
            for entry in commands {
                let envelope = Envelope::decode(&entry.data).expect("the envelope decodes");
                first_timestamps.get_or_insert((envelope.cluster_time, envelope.wall_time));
            }
            let written = log_writer.step(batch);
            log_loop.step(written, at(tick * TICK_NANOS));
        }
    }
    let (cluster_time, wall_time) = first_timestamps.expect("the publish request is in the log");
    assert!(cluster_time >= timestamps.0 && wall_time >= timestamps.1, "{cluster_time:?} {wall_time:?}");
}
