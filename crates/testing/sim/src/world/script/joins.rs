//! Script operations of a cluster operator: membership changes, and nodes that join by request.

use quorate_ids::{ClusterId, MemberId};
use quorate_replica::MembershipRequest;

use super::Script;
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, Oracle, Violation};
use crate::world::bootstrap::{CLUSTER, REBOOTSTRAPPED_CLUSTER, initial_members, url};

impl Script {
    /// Returns the ID of the member on a node.
    #[must_use]
    pub fn id(&self, node: usize) -> MemberId {
        self.world.id_of(node)
    }

    /// Returns the member that the committed log lists at a node's address.
    #[must_use]
    pub fn listed_member(&self, node: usize) -> Option<MemberId> {
        self.world.oracle.members.find_by_url(&url(node))
    }

    /// Sends one membership change request to the member `via`, and returns whether the change was made.
    pub fn try_change_membership(&mut self, via: usize, request: MembershipRequest) -> CheckResult<bool> {
        let changes_before = self.counter("members: change made");
        self.begin_membership_change(via, request)?;
        self.wait_for_membership_change()?;
        Ok(self.counter("members: change made") > changes_before)
    }

    /// Sends a membership change request without waiting for its result.
    pub fn begin_membership_change(&mut self, via: usize, request: MembershipRequest) -> CheckResult {
        if let MembershipRequest::Add { id, peer_urls, .. } = &request
            && let Some(node) = self.world.node_at(&peer_urls[0])
        {
            self.world.node_by_member_id.insert(*id, node);
        }
        self.world.request_change_via(via, request)
    }

    /// Waits until the requested membership change has succeeded or failed.
    pub fn wait_for_membership_change(&mut self) -> CheckResult {
        self.wait_until("the membership change has finished", |script| {
            script.world.operator.as_ref().is_none_or(|operator| !operator.is_busy())
        })
    }

    /// Retries a membership change until it succeeds.
    pub fn change_membership(&mut self, via: usize, request: &MembershipRequest) -> CheckResult {
        for _ in 0..100 {
            self.wait_until("the member is running", |script| script.world.serving_clients(via).is_some())?;
            if self.try_change_membership(via, request.clone())? {
                return Ok(());
            }
            self.advance(self.election_timeout_nanos())?;
        }
        Err(Violation(format!("{request:?} never succeeded")))
    }

    /// Returns a request to add a new member on a node.
    #[must_use]
    pub fn add_request(&self, id: u64, node: usize) -> MembershipRequest {
        let peer_urls = vec![url(node)];
        MembershipRequest::Add { id: MemberId(id), name: String::new(), peer_urls, is_learner: false }
    }

    /// Returns whether the log has recorded the current incarnation of a node's data directory.
    #[must_use]
    pub fn is_incarnation_recorded(&self, node: usize) -> bool {
        let (id, incarnation) = (self.id(node), self.world.nodes[node].identity.incarnation);
        self.world.oracle.members.incarnation(id) == incarnation
    }

    /// Starts the added members on their empty nodes, and turns off the nodes of removed members.
    pub fn reconcile_nodes(&mut self) {
        self.world.reconcile_nodes();
    }

    /// Crashes a node and gives it an empty disk.
    pub fn wipe(&mut self, node: usize) {
        self.crash(node, CrashKind::Power);
        self.world.lose_disk(node);
    }

    /// Starts nodes without data with the original bootstrap configuration, while all members that remember
    /// the cluster are unavailable.
    pub fn bootstrap_again(&mut self, nodes: &[usize]) -> CheckResult {
        let initial_members = initial_members(self.world.kind, self.world.plan.initial_members);
        self.world.other_oracles.insert(REBOOTSTRAPPED_CLUSTER, Oracle::bootstrapped(&initial_members));
        for &node in nodes {
            self.world.nodes[node].bootstrapped_again = true;
        }
        nodes.iter().try_for_each(|node| self.start(*node))
    }

    /// Restarts a member with force-new-cluster, which turns its data into a single-member cluster.
    pub fn force_new_cluster(&mut self, node: usize) -> CheckResult {
        self.crash(node, CrashKind::Process);
        self.world.nodes[node].force_new_cluster = true;
        self.start(node)
    }

    /// Returns whether the node's member has failed permanently and will not restart by itself.
    #[must_use]
    pub fn has_failed_permanently(&self, node: usize) -> bool {
        self.world.nodes[node].failed_permanently
    }

    /// Turns a node off and leaves it empty. Its member never returns.
    pub fn decommission(&mut self, node: usize) {
        self.world.turn_off(node);
    }

    // ---- Joining by request ----

    /// Makes a node bootstrap its own single-member cluster.
    pub fn bootstrap_alone(&mut self, node: usize) -> CheckResult {
        self.world.set_up_joiner(node);
        self.start(node)
    }

    #[must_use]
    pub fn cluster(&self, node: usize) -> ClusterId {
        self.world.nodes[node].identity.cluster
    }

    #[must_use]
    pub fn is_in_original_cluster(&self, node: usize) -> bool {
        self.cluster(node) == CLUSTER
    }

    /// Writes a key to the node's own cluster.
    pub fn write_to_own_cluster(&mut self, node: usize) -> CheckResult {
        self.world.write_to_own_cluster(node)?;
        self.wait_until("the node's own cluster stores a key", |script| {
            script.world.other_oracles.get(&script.cluster(node)).is_some_and(Oracle::has_user_commands)
        })
    }

    /// Tells the member `host` to merge a node's cluster into its own, and waits for the result.
    pub fn merge(&mut self, host: usize, node: usize) -> CheckResult {
        self.begin_merge(host, node)?;
        self.wait_for_merge()
    }

    /// Starts a merge without waiting for its result.
    pub fn begin_merge(&mut self, host: usize, node: usize) -> CheckResult {
        self.world.begin_merge(host, &format!("m{node}"), node, true)
    }

    pub fn wait_for_merge(&mut self) -> CheckResult {
        self.wait_until("the merge has finished", |script| {
            script.world.joiners.as_ref().is_none_or(|joiners| joiners.hosting.is_idle())
        })
    }

    /// Waits until the node's member is the leader of its own cluster.
    pub fn wait_until_leads_own_cluster(&mut self, node: usize) -> CheckResult {
        self.wait_until("the member is the leader of its own cluster", |script| {
            script.is_leader(node) && script.status(node).is_some_and(|status| status.applied.0 > 1)
        })
    }
}
