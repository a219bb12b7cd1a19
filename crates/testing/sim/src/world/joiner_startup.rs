//! The startup of a member in worlds where members join by request, and the checks on its identity after a
//! restart.

use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId};
use quorate_replica::joining::MembershipOffer;
use quorate_replica::opening::{BootstrapSpec, pending_cluster_switch};
use quorate_replica::{MemberIdentity, MemberList, MembershipRequest};
use quorate_wal::Wal;

use super::bootstrap::{StartDecision, VACANT_IDENTITY, url};
use super::joiners::{JoinMethod, single_member_list};
use super::{MILLI, World};
use crate::oracle::{CheckResult, Oracle, ensure};

impl World {
    /// Prepares a vacant node to bootstrap its own cluster or to request admission.
    pub(super) fn set_up_joiner(&mut self, node: usize) {
        let Some(joiners) = &mut self.joiners else { return };
        joiners.next_id += 1;
        joiners.turn_off_at.remove(&node);
        let id = joiners.next_id;
        let incarnation = Incarnation(joiners.rng.draw().max(1));
        let identity = match joiners.method {
            JoinMethod::Merge => {
                MemberIdentity { cluster: ClusterId(1_000 + id), member: MemberId(10_000 + id), incarnation }
            }
            JoinMethod::RequestAdmission => VACANT_IDENTITY,
        };
        let sim_node = &mut self.nodes[node];
        sim_node.identity = identity;
        sim_node.own_cluster = (identity != VACANT_IDENTITY).then_some(identity);
        sim_node.joined_existing_cluster = true;
        sim_node.accepted_offer = None;
        sim_node.declined_id = None;
        sim_node.admission_request = None;
        sim_node.requests_admission = identity == VACANT_IDENTITY;
        sim_node.failed_permanently = false;
        sim_node.served = 0;
        sim_node.written_term = 0;
        sim_node.log_end = LogIndex::ZERO;
        sim_node.durable_members = Arc::new(MemberList::default());
        if identity != VACANT_IDENTITY {
            self.node_by_member_id.insert(identity.member, node);
            self.other_oracles
                .insert(identity.cluster, Oracle::bootstrapped(&single_member_list(node, identity)));
        }
        self.trace(|| format!("m{node} is set up as {:?}", identity.member));
    }

    /// Determines how a node's member starts in worlds where members join by request.
    pub(super) fn joiner_start_mode(&mut self, node: usize, wal: &quorate_wal::Config) -> StartDecision {
        let disk: Arc<dyn Disk> = Arc::new(self.nodes[node].disk.clone());
        let Ok(exists) = Wal::exists(disk.as_ref(), wal) else { return StartDecision::Later };
        match pending_cluster_switch(disk.as_ref()) {
            Ok(Some(offer)) => self.adopt_offer(node, &offer),
            Ok(None) => {}
            Err(error) => {
                self.trace(|| format!("m{node} cannot read its pending move: {error}"));
                return StartDecision::Later;
            }
        }
        let has_pending_move = matches!(pending_cluster_switch(disk.as_ref()), Ok(Some(_)));
        match self.nodes[node].own_cluster {
            Some(own_identity) => {
                // Each start generates a new incarnation. An existing log keeps the one with which it was
                // created.
                let incarnation = Incarnation(self.joiners_rng().draw().max(1));
                let identity = MemberIdentity { incarnation, ..own_identity };
                let members = single_member_list(node, identity);
                StartDecision::Start(Some(BootstrapSpec::NewCluster { identity, members }))
            }
            // The node already has data or a pending move, so it starts from its disk.
            None if exists || has_pending_move => StartDecision::Start(None),
            None => {
                self.begin_join_attempt(node);
                StartDecision::Never
            }
        }
    }

    /// Checks the identity that a member reports at startup. It must be its previous identity, or the one to
    /// which it reported to have moved.
    pub(super) fn check_restart_identity(
        &mut self,
        node: usize,
        identity: MemberIdentity,
        list: &MemberList,
    ) -> CheckResult {
        let sim_node = &mut self.nodes[node];
        if let Some(offer) = &sim_node.accepted_offer {
            let expected = MemberIdentity {
                cluster: offer.cluster,
                member: offer.member,
                incarnation: offer.incarnation,
            };
            ensure!(
                identity == expected,
                "m{node} reported a move to {expected:?} but restarted as {identity:?}"
            );
        }
        ensure!(
            sim_node.declined_id != Some(identity.member),
            "m{node} declined to become {} but restarted as that member",
            identity.member
        );
        let before = std::mem::replace(&mut sim_node.identity, identity);
        let same = (identity.cluster, identity.member) == (before.cluster, before.member);
        ensure!(same, "m{node} restarted as {identity:?}, expected {before:?}");
        let listed = list.get(identity.member).map_or(Incarnation::ZERO, |me| me.incarnation);
        ensure!(
            listed == Incarnation::ZERO || listed == identity.incarnation,
            "m{node} is {identity:?}, but its own member list has incarnation {listed}"
        );
        if identity.incarnation == before.incarnation {
            return Ok(());
        }
        // A bootstrap that a crash interrupted either starts over or continues with the incarnation that the
        // log recorded.
        let is_own_cluster = sim_node.own_cluster.is_some_and(|own| own.cluster == identity.cluster);
        let has_commits = self.oracle_at(node).committed_index() > LogIndex::ZERO;
        ensure!(is_own_cluster && !has_commits, "m{node} restarted as {identity:?}, expected {before:?}");
        self.other_oracles
            .insert(identity.cluster, Oracle::bootstrapped(&single_member_list(node, identity)));
        Ok(())
    }

    /// Returns whether a peer reports that a starting node's member was removed while it was down.
    pub(super) fn peer_reports_removal(&self, node: usize) -> bool {
        let requests_admission =
            self.joiners.as_ref().is_some_and(|joiners| joiners.method == JoinMethod::RequestAdmission);
        let now = self.events.now();
        let id = self.id_of(node);
        requests_admission
            && id != MemberId::ZERO
            && (0..self.plan.members)
                .filter(|other| *other != node && self.nodes[*other].serving(now).is_some())
                .filter(|other| !self.network.is_cut(now, *other, node))
                .map(|other| self.nodes[other].durable_members.was_removed(id))
                .next()
                .unwrap_or(false)
    }

    /// Makes a removed member discard its data and request admission again.
    pub(super) fn rejoin(&mut self, node: usize) -> CheckResult {
        self.count("joins: removed member rejoins");
        self.trace(|| format!("m{node} was removed while it was down and requests admission again"));
        self.nodes[node].disk.wipe();
        self.set_up_joiner(node);
        self.restart_after(node, MILLI);
        Ok(())
    }

    pub(super) fn adopt_offer(&mut self, member: usize, offer: &MembershipOffer) {
        let node = &mut self.nodes[member];
        let identity =
            MemberIdentity { cluster: offer.cluster, member: offer.member, incarnation: offer.incarnation };
        if node.identity != identity && node.own_cluster.is_some() {
            // The node's progress in its own cluster does not carry over to the new cluster.
            node.log_end = LogIndex::ZERO;
            node.durable_members = Arc::new(MemberList::default());
            node.served = 0;
            node.written_term = 0;
        }
        node.identity = identity;
        self.node_by_member_id.insert(offer.member, member);
    }

    /// Maps a joining member's ID to its node, by its peer URL, as soon as it becomes a member.
    pub(super) fn record_joiner(&mut self, request: &MembershipRequest) {
        let MembershipRequest::Join { id, peer_urls, .. } = request else { return };
        let at = (0..self.plan.members).find(|member| peer_urls.contains(&url(*member)));
        if let Some(at) = at {
            self.node_by_member_id.entry(*id).or_insert(at);
        }
    }
}
