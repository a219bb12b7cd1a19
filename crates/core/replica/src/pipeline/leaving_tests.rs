//! Tests of removing one of two voters. The other must be able to continue, whichever messages are lost.

use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterId, Incarnation, MemberId, MemberIdentity};
use quorate_models::ChangeFeeds;

use super::tests::{TICK_NANOS, at, config};
use crate::joining::{JoinRequest, JoinResponse, MemberListReport};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::opening::{BootstrapSpec, OpenConfig, ReplicaStages, open};
use crate::pipeline::{Effect, LogInput, StageInput, StageOutput};
use crate::request::RequestError;

pub(crate) const IDS: [MemberId; 2] = [MemberId(1), MemberId(2)];

/// A two-member cluster whose stages run sequentially on the test's thread.
pub(crate) struct TwoMembers {
    pub members: [ReplicaStages; 2],
    pub ticks: u64,
    /// The member, if any, that receives no messages.
    isolated: Option<usize>,
    exited: [bool; 2],
    requested_members: bool,
    /// The rejected requests: member position, sequence number and error.
    pub rejected: Vec<(usize, u64, RequestError)>,
    /// The completed reads: member position and sequence number.
    pub completed_reads: Vec<(usize, u64)>,
}

impl TwoMembers {
    fn bootstrap() -> Self {
        Self::bootstrap_with(|_, _| {})
    }

    pub fn bootstrap_with(change: impl Fn(MemberId, &mut OpenConfig)) -> Self {
        let list = MemberList::from_initial_members(IDS.map(|id| Member { id, ..Member::default() }));
        let members = IDS.map(|member| {
            let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
            let identity =
                MemberIdentity { cluster: ClusterId(7), member, incarnation: Incarnation(member.0) };
            let spec = BootstrapSpec::NewCluster { identity, members: list.clone() };
            let mut config = config();
            config.consensus.seed = member.0;
            config.log_loop.identity = identity;
            change(member, &mut config);
            open(&disk, &disk, config, Some(&spec), ChangeFeeds::new(0), at(0))
                .expect("the bootstrap succeeds")
        });
        Self {
            members,
            ticks: 0,
            isolated: None,
            exited: [false; 2],
            requested_members: false,
            rejected: Vec::new(),
            completed_reads: Vec::new(),
        }
    }

    pub fn leader(&self) -> Option<usize> {
        self.members.iter().position(|member| member.log_loop.status().is_leader)
    }

    pub fn committed(&self, member: usize) -> u64 {
        self.members[member].log_loop.status().committed.0
    }

    pub fn tick(&mut self) {
        self.ticks += 1;
        let now = at(self.ticks * TICK_NANOS);
        for member_index in [0, 1] {
            for output in self.members[member_index].log_loop.run_iteration(now) {
                self.route_output(member_index, output);
            }
            for output in self.members[member_index].apply.work(now) {
                match output {
                    StageOutput::ToStage(StageInput::Log(LogInput::Applied { index })) => {
                        self.members[member_index].log_loop.step(LogInput::Applied { index }, now);
                    }
                    StageOutput::Effect(Effect::RespondRead { seq, .. }) => {
                        self.completed_reads.push((member_index, seq))
                    }
                    _ => {}
                }
            }
        }
    }

    fn route_output(&mut self, member_index: usize, output: StageOutput) {
        let (now, other) = (at(self.ticks * TICK_NANOS), 1 - member_index);
        let is_reachable = self.isolated != Some(other) && !self.exited[other];
        match output {
            StageOutput::ToStage(StageInput::Writer(batch)) => {
                let written = self.members[member_index].log_writer.step(batch);
                self.members[member_index].log_loop.step(written, now);
            }
            StageOutput::ToStage(StageInput::Apply(input)) => self.members[member_index].apply.step(input),
            StageOutput::Effect(Effect::Send { frame, .. }) if is_reachable => {
                self.members[other].log_loop.step(LogInput::Frame { from: IDS[member_index], frame }, now);
            }
            StageOutput::Effect(Effect::RequestMembers(_)) => {
                self.requested_members = true;
                if is_reachable {
                    let request = LogInput::JoinRequest {
                        request_id: 1,
                        request: JoinRequest::Members,
                        is_admitting: false,
                    };
                    self.members[other].log_loop.step(request, now);
                }
            }
            StageOutput::Effect(Effect::JoinResponse {
                response: JoinResponse::Members(MemberListReport { reporter: by, members, .. }),
                ..
            }) => {
                self.members[other].log_loop.step(LogInput::MembersReported { reporter: by, members }, now);
            }
            StageOutput::Effect(Effect::Removed) => self.exited[member_index] = true,
            StageOutput::Effect(Effect::Respond { seq, outcome: Err(error) }) => {
                self.rejected.push((member_index, seq, error))
            }
            _ => {}
        }
    }

    /// Returns a cluster with a stable leader, and the positions of the leader and the follower.
    pub fn start_with_leader() -> (Self, usize, usize) {
        let mut cluster = Self::bootstrap();
        cluster.run_until("a leader has committed an entry of its term", |cluster| {
            cluster.leader().is_some_and(|at| cluster.committed(at) > 1)
        });
        let leader = cluster.leader().expect("a leader was elected");
        for _ in 0..20 {
            cluster.tick();
        }
        (cluster, leader, 1 - leader)
    }

    /// Asks the member at `leader` to remove the one at `target`.
    fn remove(&mut self, leader: usize, target: usize) {
        let remove = MembershipRequest::Remove { id: IDS[target] };
        let now = at(self.ticks * TICK_NANOS);
        self.members[leader].log_loop.step(LogInput::ChangeMembership { seq: 1, request: remove }, now);
    }

    pub fn run_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        for _ in 0..500 {
            if condition(self) {
                return;
            }
            self.tick();
        }
        panic!("timed out waiting until {description}");
    }
}

#[test]
fn leader_that_removes_itself_stays_until_follower_knows() {
    let (mut cluster, leader, other) = TwoMembers::start_with_leader();
    let before = cluster.committed(leader);
    cluster.remove(leader, leader);
    // The follower acknowledges the entry but then receives nothing, so it does not learn of the commit.
    while cluster.committed(leader) == before {
        cluster.tick();
        let status = cluster.members[other].log_loop.status().clone();
        if status.last_index.0 > before {
            cluster.isolated = Some(other);
        }
    }
    for _ in 0..50 {
        cluster.tick();
    }
    assert_eq!(cluster.committed(other), before, "the follower has not learned of the commit");
    assert!(
        cluster.requested_members && !cluster.exited[leader],
        "the removed leader keeps running while it is needed"
    );
    cluster.isolated = None;
    cluster.run_until("the follower leads alone and the removed member has exited", |cluster| {
        cluster.exited[leader] && cluster.leader() == Some(other) && cluster.committed(other) > before
    });
    cluster.run_until("the remaining member commits alone", |cluster| cluster.committed(other) > before + 1);
}

#[test]
fn follower_that_misses_its_removal_queries_members_and_exits() {
    let (mut cluster, leader, other) = TwoMembers::start_with_leader();
    let before = cluster.committed(leader);
    cluster.remove(leader, other);
    // The follower acknowledges the entry that removes it, but then receives nothing from the leader.
    while cluster.committed(leader) == before {
        cluster.tick();
        if cluster.members[other].log_loop.status().last_index.0 > before {
            cluster.isolated = Some(other);
        }
    }
    assert_eq!(cluster.committed(other), before, "the follower has not learned of its removal");
    cluster.run_until("the removed follower exits", |cluster| cluster.exited[other]);
    assert!(cluster.leader() == Some(leader) && !cluster.exited[leader]);
}
