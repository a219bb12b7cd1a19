//! Tests of the log loop while the apply stage installs a snapshot, which can take a long time during which
//! the log keeps growing.

use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterTime, LogIndex, MemberId, RequestOrigin, Term, WallTime};
use quorate_models::{BudgetShare, ModelId};

use super::tests::{at, bootstrap_spec, open_stages, put};
use super::{ApplyInput, CommittedEntry, Effect, LogInput, StageInput, StageOutput, envelope_of};
use crate::envelope::Envelope;
use crate::frame::{Frame, SnapshotId};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::opening::ReplicaStages;

const POINT: SnapshotId = SnapshotId { index: LogIndex(10), term: Term(5) };
const HOUR: u64 = 3_600_000_000_000;

// Message kinds, as defined in `docs/formats/raft-messages.md`.
const APPEND: u8 = 1;
const VOTE_RESPONSE: u8 = 4;
const SNAPSHOT: u8 = 7;
const TIMEOUT_NOW: u8 = 10;

/// Member 1, which is installing a snapshot from member 2 that adds member 77, and its outputs so far.
struct InstallingMember {
    stages: ReplicaStages,
    committed: Vec<CommittedEntry>,
    written: Vec<Envelope>,
    forwarded: usize,
}

impl InstallingMember {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let stages = open_stages(&disk, Some(&bootstrap_spec(3))).expect("the bootstrap succeeds");
        let mut this = Self { stages, committed: Vec::new(), written: Vec::new(), forwarded: 0 };
        let mut snapshot = vec![10, 5, 3];
        [1_u64, 2, 3].iter().for_each(|voter| snapshot.extend(voter.to_le_bytes()));
        snapshot.push(1);
        snapshot.extend(77_u64.to_le_bytes());
        this.receive(SNAPSHOT, 5, &snapshot);
        this.step(LogInput::SnapshotFetched { from: MemberId(2), point: POINT, generation: 2 });
        assert_eq!(this.stages.log_loop.status().committed, POINT.index);
        this
    }

    /// Delivers `input`, then runs the log loop and its writer until both are idle.
    fn step(&mut self, input: LogInput) {
        let ReplicaStages { log_loop, log_writer, .. } = &mut self.stages;
        let mut next = Some(input);
        while let Some(input) = next.take() {
            log_loop.step(input, at(0));
            for output in [log_loop.run_iteration(at(0)), log_loop.run_iteration(at(0))].into_iter().flatten()
            {
                match output {
                    StageOutput::ToStage(StageInput::Writer(batch)) => {
                        self.written.extend(batch.entries.iter().filter_map(envelope_of).flatten());
                        next = Some(log_writer.step(batch));
                    }
                    StageOutput::ToStage(StageInput::Apply(ApplyInput::Entries(entries))) => {
                        self.committed.extend(entries)
                    }
                    StageOutput::Effect(Effect::Send { frame, .. }) => {
                        self.forwarded +=
                            usize::from(matches!(Frame::decode(frame), Ok(Frame::Forward { .. })));
                    }
                    _ => {}
                }
            }
        }
    }

    /// Delivers a Raft message from member 2. All numbers must be below 128.
    fn receive(&mut self, kind: u8, term: u8, body: &[u8]) {
        let bytes = [&[1, kind][..], &2_u64.to_le_bytes(), &1_u64.to_le_bytes(), &[term], body].concat();
        self.step(LogInput::Frame { from: MemberId(2), frame: Frame::Raft(bytes.into()).encode() });
    }

    /// Commits the first request of `origin_member` directly after the snapshot.
    fn commit(&mut self, origin_member: MemberId, model: ModelId, command: Bytes) {
        let origin = RequestOrigin { member: origin_member, run_id: 1, seq: 1 };
        let (cluster_time, wall_time) = (ClusterTime(HOUR), WallTime(HOUR));
        let data =
            Envelope { model, share: BudgetShare::FULL, origin, cluster_time, wall_time, command }.encode();
        let head = [10, 5, 11, 1, 1, 5, u8::try_from(data.len()).expect("the command is short")];
        self.receive(APPEND, 5, &[&head, &data[..]].concat());
    }

    fn finish_install(&mut self) {
        let late = Member { id: MemberId(77), is_learner: true, ..Member::default() };
        let members = MemberList::from_initial_members(self.stages.members.iter().cloned().chain([late]));
        let timestamps = (ClusterTime(HOUR), WallTime(HOUR));
        self.step(LogInput::Installed { point: POINT, members, timestamps, non_empty_tables: Vec::new() });
    }
}

#[test]
fn entries_committed_during_install_use_snapshot_member_list() {
    let mut member = InstallingMember::new();
    let publish =
        MembershipRequest::Publish { id: MemberId(77), name: "late".to_owned(), client_urls: Vec::new() };
    member.commit(MemberId(2), ModelId::MEMBER, publish.encode());
    assert!(member.committed.is_empty(), "{:?}", member.committed);
    member.finish_install();
    let decision = member.committed[0].decision.as_ref().expect("the membership request has a decision");
    assert_eq!(decision.outcome, Ok(()));
    assert_eq!(decision.members.get(MemberId(77)).map(|late| late.name.as_str()), Some("late"));
}

#[test]
fn request_committed_during_install_is_not_forwarded_again() {
    let mut member = InstallingMember::new();
    member.step(LogInput::Propose { seq: 1, model: ModelId::KEYS, share: BudgetShare::FULL, command: put() });
    member.commit(MemberId(1), ModelId::KEYS, put());
    member.receive(APPEND, 6, &[11, 5, 12, 1, 0, 6, 0]);
    member.finish_install();
    assert_eq!((member.committed.len(), member.forwarded), (2, 1));
}

#[test]
fn leader_elected_during_install_continues_from_snapshot_time() {
    let mut member = InstallingMember::new();
    member.receive(TIMEOUT_NOW, 5, &[]);
    member.receive(VOTE_RESPONSE, 6, &[0, 0, 0]);
    assert!(member.stages.log_loop.status().is_leader);
    member.step(LogInput::Propose { seq: 1, model: ModelId::KEYS, share: BudgetShare::FULL, command: put() });
    member.finish_install();
    let timestamps: Vec<_> =
        member.written.iter().map(|entry| (entry.cluster_time.0, entry.wall_time.0)).collect();
    assert_eq!(timestamps, [(HOUR, HOUR)]);
}
