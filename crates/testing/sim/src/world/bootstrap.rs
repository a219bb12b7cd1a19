//! The identities that members start with: initial members, and members that are added to a running cluster.
//!
//! In worlds with changing membership, a node is identified by its peer URL, as in production. An added
//! member asks a running member for its identity, records the response durably, and then starts.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::{ClusterId, Incarnation, MemberId};
use quorate_replica::joining::{MemberListReport, MembershipOffer, select_trusted_report};
use quorate_replica::opening::{BootstrapSpec, pending_cluster_switch, record_cluster_switch};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{Member, MemberIdentity, MemberList};
use quorate_wal::Wal;

use super::{World, WorldEvent, WorldKind, member_id};
use crate::oracle::CheckResult;

pub(super) const CLUSTER: ClusterId = ClusterId(77);
/// The ID of the same cluster after it is bootstrapped a second time, by members that do not know about the
/// first.
pub(super) const REBOOTSTRAPPED_CLUSTER: ClusterId = ClusterId(78);
/// The identity of a vacant node.
pub(super) const VACANT_IDENTITY: MemberIdentity =
    MemberIdentity { cluster: CLUSTER, member: MemberId::ZERO, incarnation: Incarnation::ZERO };

/// Returns the identity of the initial member on this node.
pub(super) fn identity(member: usize) -> MemberIdentity {
    MemberIdentity {
        cluster: CLUSTER,
        member: member_id(member),
        incarnation: Incarnation(1_000 + member as u64),
    }
}

pub(super) fn url(member: usize) -> String {
    format!("http://m{member}:2380")
}

/// Returns the initial member list, as it appears in every initial member's configuration.
fn members(count: usize) -> MemberList {
    MemberList::from_initial_members((0..count).map(|member| Member {
        id: member_id(member),
        name: format!("m{member}"),
        peer_urls: vec![url(member)],
        ..Member::default()
    }))
}

/// Returns the member list that the initial members bootstrap with. Initial members do not know each other's
/// incarnations, but in worlds with fixed membership these are filled in so that they need not be learned.
pub(super) fn initial_members(kind: WorldKind, count: usize) -> MemberList {
    match kind {
        WorldKind::Members | WorldKind::Joins => members(count),
        WorldKind::Fixed | WorldKind::Full => {
            members(count).with_incarnations(|id| Some(Incarnation(999 + id.0)))
        }
    }
}

/// The decision on whether and how a node starts.
pub(super) enum StartDecision {
    Start(Option<BootstrapSpec>),
    /// The node cannot learn its identity at the moment, and tries again later.
    Later,
    /// The node has learned that it must not start.
    Never,
}

impl World {
    /// Decides how the member on this node starts. An added member without data first asks its peers for its
    /// identity.
    pub(super) fn decide_start(&mut self, member: usize, wal: &quorate_wal::Config) -> StartDecision {
        let identity = self.nodes[member].identity;
        if !self.nodes[member].joined_existing_cluster {
            let members = initial_members(self.kind, self.plan.initial_members);
            return StartDecision::Start(Some(BootstrapSpec::NewCluster { identity, members }));
        }
        if self.joins_by_request() {
            return self.joiner_start_mode(member, wal);
        }
        let disk: Arc<dyn Disk> = Arc::new(self.nodes[member].disk.clone());
        let Ok(exists) = Wal::exists(disk.as_ref(), wal) else { return StartDecision::Later };
        match pending_cluster_switch(disk.as_ref()) {
            Ok(Some(offer)) => {
                self.adopt_offer(member, &offer);
                return StartDecision::Start(None);
            }
            Ok(None) if exists => return StartDecision::Start(None),
            Ok(None) => {}
            Err(error) => {
                self.trace(|| format!("m{member} cannot read its join record: {error}"));
                return StartDecision::Later;
            }
        }
        self.request_identity(member, &disk)
    }

    fn request_identity(&mut self, member: usize, disk: &Arc<dyn Disk>) -> StartDecision {
        let now = self.events.now();
        let peers: Vec<usize> = (0..self.plan.members)
            .filter(|other| *other != member && self.nodes[*other].serving(now).is_some())
            .filter(|other| {
                !self.network.is_cut(now, *other, member) && !self.network.is_cut(now, member, *other)
            })
            .collect();
        // Query only some of the peers, as a real configuration may list only some.
        let peers: Vec<MemberListReport> = peers
            .into_iter()
            .filter(|_| !self.rng.one_in(3))
            .filter_map(|other| {
                let node = &self.nodes[other];
                node.running.as_ref()?;
                Some(MemberListReport {
                    cluster: CLUSTER,
                    reporter: node.identity.member,
                    members: (*node.durable_members).clone(),
                })
            })
            .collect();
        let own_urls = [url(member)];
        let Some(MemberListReport { members: list, .. }) = select_trusted_report(&peers, &own_urls) else {
            return StartDecision::Later;
        };
        let Some(me) = list.iter().find(|peer| peer.peer_urls.contains(&own_urls[0])) else {
            return StartDecision::Later;
        };
        if me.incarnation != Incarnation::ZERO {
            self.trace(|| {
                format!("m{member} was {} with a different data directory; it does not start", me.id)
            });
            self.count("members: wiped, rejected at startup");
            self.nodes[member].failed_permanently = true;
            return StartDecision::Never;
        }
        let incarnation = Incarnation(self.rng.draw().max(1));
        let offer = MembershipOffer { cluster: CLUSTER, member: me.id, incarnation, members: list.clone() };
        if record_cluster_switch(disk.as_ref(), &offer).is_err() {
            return StartDecision::Later;
        }
        self.adopt_offer(member, &offer);
        StartDecision::Start(None)
    }

    /// Reports to a starting member's log loop the peers that it registered before the restart.
    pub(super) fn report_registered_peers(&mut self, member: usize, at: u64) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let Some(registry) = &running.peer_registry else { return Ok(()) };
        let epoch = self.nodes[member].epoch;
        for (id, incarnation) in registry.all() {
            let input = StageInput::Log(LogInput::PeerSeen { member: id, incarnation });
            self.events.schedule_at(at, WorldEvent::HandOff { member, epoch, input });
        }
        Ok(())
    }
}
