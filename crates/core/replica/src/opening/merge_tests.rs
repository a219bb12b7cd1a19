//! Tests of merging a bootstrapped member into another cluster: requests, rejections and crashes at every
//! step.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_ids::{ClusterId, Incarnation, MemberId, MemberIdentity};
use quorate_models::{BudgetShare, ModelId};
use quorate_store::Store;
use quorate_wal::Wal;

use crate::joining::{JoinRejection, JoinRequest, JoinResponse, MembershipOffer, MergeRejection};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::opening::{ReplicaStages, pending_cluster_switch, record_cluster_switch, respond_to_offer};
use crate::pipeline::tests::{self, TICK_NANOS, at, bootstrap_spec, config, identity, open_stages};
use crate::pipeline::{Effect, LogInput, StageInput, StageOutput};
use crate::request::RequestError;

fn offer() -> MembershipOffer {
    let member = |id, is_learner| Member {
        id: MemberId(id),
        peer_urls: vec![format!("http://m{id}:2380")],
        is_learner,
        ..Member::default()
    };
    MembershipOffer {
        cluster: ClusterId(8),
        member: MemberId(5),
        incarnation: identity().incarnation,
        members: MemberList::from_initial_members([member(4, false), member(5, true)]),
    }
}

fn put() -> LogInput {
    LogInput::Propose { seq: 1, model: ModelId::KEYS, share: BudgetShare::FULL, command: tests::put() }
}

/// A member whose stages run sequentially on the test's thread.
struct TestMember {
    stages: ReplicaStages,
    ticks: u64,
    outputs: Vec<StageOutput>,
}

impl TestMember {
    /// Bootstraps a member of a cluster with `members` voters.
    fn bootstrapped(members: u64) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let stages = open_stages(&disk, Some(&bootstrap_spec(members))).expect("the bootstrap succeeds");
        Self { stages, ticks: 0, outputs: Vec::new() }
    }

    /// Bootstraps a single-member cluster and waits until it has a leader.
    fn leading() -> Self {
        let mut member_under_test = Self::bootstrapped(1);
        member_under_test.run_ticks(100);
        assert!(member_under_test.stages.log_loop.status().is_leader);
        member_under_test
    }

    fn deliver(&mut self, input: LogInput) {
        self.stages.log_loop.step(input, at(self.ticks * TICK_NANOS));
    }

    fn send_request(&mut self, request: JoinRequest, is_admitting: bool) {
        self.deliver(LogInput::JoinRequest { request_id: 7, request, is_admitting });
    }

    /// Advances time by `ticks`, delivering all messages between the stages immediately.
    fn run_ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.ticks += 1;
            let now = at(self.ticks * TICK_NANOS);
            for output in self.stages.log_loop.run_iteration(now) {
                match output {
                    StageOutput::ToStage(StageInput::Writer(batch)) => {
                        let written = self.stages.log_writer.step(batch);
                        self.stages.log_loop.step(written, now);
                    }
                    StageOutput::ToStage(StageInput::Apply(input)) => self.stages.apply.step(input),
                    other => self.outputs.push(other),
                }
            }
            for output in self.stages.apply.work(now) {
                if let StageOutput::ToStage(StageInput::Log(LogInput::Applied { index })) = output {
                    self.stages.log_loop.step(LogInput::Applied { index }, now);
                }
            }
        }
    }

    fn last_response(&self) -> Option<&JoinResponse> {
        self.outputs.iter().rev().find_map(|output| match output {
            StageOutput::Effect(Effect::JoinResponse { request_id: 7, response: last_response }) => {
                Some(last_response)
            }
            _ => None,
        })
    }

    fn accepted_merge(&self) -> bool {
        self.outputs
            .iter()
            .any(|output| matches!(output, StageOutput::Effect(Effect::Merge { request_id: 7, .. })))
    }

    fn rejection(&self) -> Option<MergeRejection> {
        match self.last_response() {
            Some(JoinResponse::Rejected(JoinRejection::Merge(rejection))) => Some(*rejection),
            Some(JoinResponse::Identity(me)) => me.merge_rejection,
            _ => None,
        }
    }
}

#[test]
fn empty_member_accepts_merge_and_rejects_further_commands() {
    let mut member_under_test = TestMember::leading();
    let publish = MembershipRequest::Publish {
        id: identity().member,
        name: "n".to_owned(),
        client_urls: vec!["http://c".to_owned()],
    };
    member_under_test.deliver(LogInput::ChangeMembership { seq: 9, request: publish });
    member_under_test.run_ticks(3);
    member_under_test.send_request(JoinRequest::Identify, false);
    member_under_test.run_ticks(1);
    assert!(
        matches!(member_under_test.last_response(), Some(JoinResponse::Identity(me)) if me.merge_rejection.is_none() && me.name == "n")
    );
    member_under_test.send_request(JoinRequest::Merge(offer()), false);
    member_under_test.run_ticks(3);
    assert!(member_under_test.accepted_merge(), "{:?}", member_under_test.outputs);
    member_under_test.deliver(put());
    member_under_test.run_ticks(1);
    let is_rejected = |output: &StageOutput| {
        matches!(
            output,
            StageOutput::Effect(Effect::Respond { seq: 1, outcome: Err(RequestError::JoiningOtherCluster) })
        )
    };
    assert!(member_under_test.outputs.iter().any(is_rejected), "{:?}", member_under_test.outputs);
    member_under_test
        .send_request(JoinRequest::Merge(MembershipOffer { cluster: ClusterId(99), ..offer() }), false);
    member_under_test.run_ticks(1);
    assert_eq!(member_under_test.rejection(), Some(MergeRejection::AlreadyMerging));
}

#[test]
fn in_flight_command_prevents_merge() {
    let mut member_under_test = TestMember::leading();
    member_under_test.deliver(put());
    member_under_test.send_request(JoinRequest::Merge(offer()), false);
    assert_eq!(member_under_test.last_response(), None, "there is no response while the command is pending");
    member_under_test.run_ticks(5);
    assert!(!member_under_test.accepted_merge());
    assert_eq!(member_under_test.rejection(), Some(MergeRejection::HasUserData));
    // The member keeps serving as if there had been no offer.
    let before = member_under_test.stages.apply.applied_index();
    member_under_test.deliver(put());
    member_under_test.run_ticks(3);
    assert!(member_under_test.stages.apply.applied_index() > before);
}

#[test]
fn offer_to_ineligible_member_is_rejected_with_reason() {
    let mut member_under_test = TestMember::leading();
    member_under_test.send_request(JoinRequest::Merge(offer()), true);
    member_under_test.run_ticks(1);
    assert_eq!(member_under_test.rejection(), Some(MergeRejection::IsAdmitting));
    member_under_test
        .send_request(JoinRequest::Merge(MembershipOffer { incarnation: Incarnation(1), ..offer() }), false);
    member_under_test.run_ticks(1);
    assert_eq!(member_under_test.rejection(), Some(MergeRejection::IncarnationChanged));
    member_under_test.deliver(put());
    member_under_test.run_ticks(3);
    for request in [JoinRequest::Identify, JoinRequest::Merge(offer())] {
        member_under_test.send_request(request, false);
        member_under_test.run_ticks(1);
        assert_eq!(member_under_test.rejection(), Some(MergeRejection::HasUserData));
    }
    let mut one_of_three_voters = TestMember::bootstrapped(3);
    one_of_three_voters.send_request(JoinRequest::Merge(offer()), false);
    one_of_three_voters.run_ticks(1);
    assert_eq!(one_of_three_voters.rejection(), Some(MergeRejection::HadOtherMembers));
    assert!(!member_under_test.accepted_merge() && !one_of_three_voters.accepted_merge());
}

#[test]
fn offer_of_current_membership_is_confirmed() {
    let mut member_under_test = TestMember::leading();
    let me = identity();
    let same = MembershipOffer { cluster: me.cluster, member: me.member, ..offer() };
    member_under_test.send_request(JoinRequest::Merge(same), false);
    member_under_test.run_ticks(1);
    assert_eq!(member_under_test.last_response(), Some(&JoinResponse::Merged));
}

fn merged_identity() -> MemberIdentity {
    MemberIdentity { cluster: ClusterId(8), member: MemberId(5), incarnation: identity().incarnation }
}

/// Returns the disk of a bootstrapped member with a pending merge.
fn disk_with_pending_switch() -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(open_stages(&disk, Some(&bootstrap_spec(1))).expect("the bootstrap succeeds"));
    record_cluster_switch(disk.as_ref(), &offer()).expect("the merge can be recorded");
    disk
}

#[test]
fn crash_at_any_merge_step_leaves_member_of_other_cluster() {
    type Step = fn(&Arc<dyn Disk>, MemberIdentity);
    let steps: [Step; 4] = [
        |disk, _| Wal::remove(disk.clone(), config().wal).expect("the old WAL can be removed"),
        |disk, _| Store::erase(disk.as_ref(), 1).expect("the old store can be erased"),
        |disk, new| drop(Wal::create(disk.clone(), config().wal, new, 1).expect("the WAL is created")),
        |disk, new| drop(Store::create(disk.clone(), config().store, new, 1).expect("the store is created")),
    ];
    for crash_after in 0..=steps.len() {
        let disk = disk_with_pending_switch();
        for step in &steps[..crash_after] {
            step(&disk, merged_identity());
        }
        // The member still has the settings of its original bootstrap.
        let stages = open_stages(&disk, Some(&bootstrap_spec(1))).expect("the member starts");
        assert_eq!(stages.identity, merged_identity(), "after step {crash_after}");
        assert_eq!(stages.members.iter().count(), 2);
        assert_eq!(pending_cluster_switch(disk.as_ref()).expect("the merge record can be looked up"), None);
        drop(stages);
        let again = open_stages(&disk, Some(&bootstrap_spec(1))).expect("the member starts again");
        assert_eq!(again.identity, merged_identity());
    }
}

#[test]
fn unfinished_merge_record_is_ignored() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    drop(open_stages(&disk, Some(&bootstrap_spec(1))).expect("the bootstrap succeeds"));
    let file = disk
        .open("joining.new", OpenMode { create: true, ..OpenMode::default() })
        .expect("the file is created");
    file.write_at(b"half", 0).expect("the temporary file can be written");
    assert_eq!(open_stages(&disk, Some(&bootstrap_spec(1))).expect("the member starts").identity, identity());
}

/// The record may exist even though the directory sync failed, so the host must not revert the admission.
#[test]
fn possibly_recorded_merge_is_not_rejected() {
    let failed = Err(std::io::Error::other("the disk is gone"));
    assert!(
        matches!(respond_to_offer(&failed), JoinResponse::RetryLater { .. }),
        "{:?}",
        respond_to_offer(&failed)
    );
    assert_eq!(respond_to_offer(&Ok(())), JoinResponse::Merged);
}

#[test]
fn corrupt_merge_record_error_names_remedy() {
    let disk = disk_with_pending_switch();
    let file = disk.open("joining", OpenMode::default()).expect("the record exists");
    file.write_at(&[0xff], 12).expect("the record can be overwritten");
    let error = open_stages(&disk, Some(&bootstrap_spec(1)))
        .err()
        .expect("a corrupt merge record prevents the start")
        .to_string();
    assert!(error.contains("--discard-data"), "{error}");
}
