//! Nodes that join by request. A node either bootstraps its own cluster and is then merged, or starts empty
//! and requests admission under a name.
//!
//! Each seed uses one of the two methods for all nodes without a member. This module plays the nodes'
//! operator and start scripts: it decides which member is told to merge which node, which node is wiped and
//! returns under its old name, which member is removed, and how many voters there should be. The product code
//! makes all other decisions.
//!
//! In addition to the invariants of every world:
//!
//! - A cluster that holds a command or ever had a second member is never abandoned.
//! - A member that reported a move to another cluster restarts as a member of that cluster.
//! - After the faults end, no admission is left incomplete, and every node that is not a member of the
//!   original cluster keeps running in its own cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{ClusterId, MemberId, RequestOrigin};
use quorate_models::accounts::{UsersChange, users_state};
use quorate_models::keys::{self, Command, Put, RangeEnd, RangeQuery};
use quorate_models::{BudgetShare, ModelId, tree};
use quorate_replica::joining::JoinPolicy;
use quorate_replica::peering::votes;
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{Member, MemberIdentity, MemberList, MembershipRequest, ProposalResult, RequestError};

use super::admissions::Admissions;
use super::bootstrap::{CLUSTER, VACANT_IDENTITY, url};
use super::clients::ClientResponse;
use super::{MILLI, SECOND, World, WorldEvent};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, Oracle};
use crate::rng::Rng;

/// The client number that the operator uses for its writes.
pub(super) const OPERATOR_WRITE_CLIENT: usize = usize::MAX - 1;
/// The time within which the cluster must recover after the faults end. A joining member that never appears
/// is abandoned after one minute, and a new leader restarts that timer.
pub(super) const HEAL_NANOS_MAX: u64 = 180 * SECOND;
const REQUEST_TIMEOUT_NANOS: u64 = 12 * SECOND;
/// The time during which a change that removes a voter may still take effect. No disk is wiped in that time.
const CHANGE_NANOS_MAX: u64 = 15 * SECOND;
/// The interval at which members publish their attributes and the leader adjusts the voters.
const MAINTENANCE_INTERVAL_NANOS: u64 = 150 * MILLI;
const VOTERS_MAX: usize = 5;

/// The method by which nodes join in a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinMethod {
    /// Each node bootstraps its own cluster, and a member of the original cluster is told its address.
    Merge,
    /// Each node requests admission under its name, and the leader maintains the configured number of voters.
    RequestAdmission,
}

/// The state of the nodes that join by request.
pub struct Joiners {
    pub(super) rng: Rng,
    pub method: JoinMethod,
    pub join_policy: JoinPolicy,
    interval_nanos: u64,
    wipes: bool,
    /// The target number of voters, if nodes request admission.
    active_size: usize,
    /// The time after which an unresponsive voter is replaced.
    unresponsive_for_nanos: u64,
    pub(super) next_id: u64,
    no_wipe_until: u64,
    pub(super) turn_off_at: BTreeMap<usize, u64>,
    published_at: BTreeMap<usize, u64>,
    voter_adjustments: usize,
    writes: BTreeMap<u64, (ClusterId, RequestOrigin)>,
    operation: u64,
    pub(super) hosting: Admissions,
}

impl Joiners {
    pub fn generate(seed: u64, wipes: bool) -> Self {
        let mut rng = Rng::new(seed ^ 0x6a6f_696e);
        Self {
            method: *rng.pick(&[JoinMethod::Merge, JoinMethod::RequestAdmission]),
            join_policy: JoinPolicy::Anyone,
            interval_nanos: *rng.pick(&[100 * MILLI, 300 * MILLI, SECOND]),
            wipes,
            active_size: *rng.pick(&[3, 3, 4, 5]),
            unresponsive_for_nanos: *rng.pick(&[4, 6]) * SECOND,
            next_id: 0,
            no_wipe_until: 0,
            turn_off_at: BTreeMap::new(),
            published_at: BTreeMap::new(),
            voter_adjustments: 0,
            writes: BTreeMap::new(),
            operation: 0,
            hosting: Admissions::default(),
            rng,
        }
    }
}

impl Joiners {
    /// Returns whether no voter change and no admission is in progress.
    pub fn is_membership_stable(&self, now: u64) -> bool {
        now >= self.no_wipe_until && self.hosting.is_idle()
    }

    pub fn describe(&self) -> String {
        format!("\n  joins: {:?}, active size {}, {}", self.method, self.active_size, self.hosting.describe())
    }
}

/// Returns the default name of a node's member.
fn default_name(member: usize) -> String {
    format!("m{member}")
}

/// Returns the member list of the single-member cluster that a node bootstraps.
pub(super) fn single_member_list(member: usize, identity: MemberIdentity) -> MemberList {
    MemberList::from_initial_members([Member {
        id: identity.member,
        name: default_name(member),
        peer_urls: vec![url(member)],
        incarnation: identity.incarnation,
        ..Member::default()
    }])
}

impl World {
    pub(super) fn joins_by_request(&self) -> bool {
        self.joiners.is_some()
    }

    pub(super) fn member_name(&self, member: usize) -> String {
        self.nodes[member].configured_name.clone().unwrap_or_else(|| default_name(member))
    }

    /// Returns whether the node's member belongs to the original cluster.
    pub(super) fn is_in_original_cluster(&self, member: usize) -> bool {
        self.nodes[member].identity.cluster == CLUSTER && self.id_of(member) != MemberId::ZERO
    }

    /// Returns the nodes that serve in a cluster other than the original one.
    fn nodes_in_other_clusters(&self) -> Vec<usize> {
        let now = self.events.now();
        let other = |member: &usize| {
            self.nodes[*member].serving(now).is_some() && self.nodes[*member].identity.cluster != CLUSTER
        };
        (0..self.plan.members).filter(other).collect()
    }

    fn serving_in_original_cluster(&self) -> Vec<usize> {
        let now = self.events.now();
        let serves = |m: &usize| self.nodes[*m].serving(now).is_some() && self.is_member(*m);
        (0..self.plan.members).filter(serves).collect()
    }

    // ---- Operator actions ----

    pub(super) fn step_joiners(&mut self) -> CheckResult {
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let wait = joiners.rng.exponential(joiners.interval_nanos).max(MILLI);
        self.events.schedule_after(wait, WorldEvent::Operator);
        self.turn_off_removed_members();
        self.wipe_failed_node();
        if self.faults_active { self.take_random_join_action() } else { self.complete_joins() }
    }

    fn take_random_join_action(&mut self) -> CheckResult {
        let now = self.events.now();
        let (nodes_in_other_clusters, serving) =
            (self.nodes_in_other_clusters(), self.serving_in_original_cluster());
        let vacant: Vec<usize> = (0..self.plan.members)
            .filter(|m| self.id_of(*m) == MemberId::ZERO && self.nodes[*m].failed_permanently)
            .collect();
        let busy = self.operator.as_ref().is_some_and(super::operator::Operator::is_busy);
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let rng = &mut joiners.rng;
        match rng.below(14) {
            0..=2 if !vacant.is_empty() => {
                let node = *rng.pick(&vacant);
                self.start_vacant_node(node);
                Ok(())
            }
            3..=6 if !nodes_in_other_clusters.is_empty() && !serving.is_empty() => {
                let node = *rng.pick(&nodes_in_other_clusters);
                // Occasionally tell two members at once.
                for _ in 0..if rng.one_in(4) { 2 } else { 1 } {
                    let host = *self.joiners_rng().pick(&serving);
                    self.request_merge(host, node)?;
                }
                Ok(())
            }
            7 if nodes_in_other_clusters.len() > 1 => {
                let (host, node) = (*rng.pick(&nodes_in_other_clusters), *rng.pick(&nodes_in_other_clusters));
                self.request_merge(host, node)
            }
            // Request a merge again for a node that is already a member.
            7 if joiners.method == JoinMethod::Merge && serving.len() > 1 => {
                let (host, node) = (*rng.pick(&serving), *rng.pick(&serving));
                self.request_merge(host, node)
            }
            8 if !nodes_in_other_clusters.is_empty() && rng.one_in(3) => {
                let node = *rng.pick(&nodes_in_other_clusters);
                self.write_to_own_cluster(node)
            }
            9 if joiners.method == JoinMethod::RequestAdmission => {
                joiners.active_size = *rng.pick(&[3, 3, 4, 5]);
                Ok(())
            }
            10 if !busy => self.remove_random_member(),
            11..=13 if joiners.wipes && now >= joiners.no_wipe_until => {
                let node = rng.below(self.plan.members as u64) as usize;
                self.wipe_and_rejoin(node)
            }
            _ => Ok(()),
        }
    }

    /// Starts a vacant node. Occasionally it uses the name of another node, which may or may not be running.
    fn start_vacant_node(&mut self, node: usize) {
        let members = self.plan.members as u64;
        let keeps_own_name = self.forbids_name_takeover();
        let Some(joiners) = &mut self.joiners else { return };
        let other = joiners.rng.below(members) as usize;
        let uses_other_name = !keeps_own_name && joiners.rng.one_in(4) && other != node;
        self.set_up_joiner(node);
        self.nodes[node].configured_name = uses_other_name.then(|| default_name(other));
        self.count(if uses_other_name {
            "joins: started under another node's name"
        } else {
            "joins: set up"
        });
        self.restart_after(node, MILLI);
    }

    pub(super) fn joiners_rng(&mut self) -> &mut Rng {
        &mut self.joiners.as_mut().expect("nodes join by request in this world").rng
    }

    fn request_merge(&mut self, host: usize, node: usize) -> CheckResult {
        let rng = self.joiners_rng();
        let member_name = if rng.one_in(15) { "nobody".to_owned() } else { default_name(node) };
        let auto_promote = !rng.one_in(6);
        // Members beyond the voter limit become learners.
        let auto_promote = auto_promote && self.oracle.members.voters().len() < VOTERS_MAX;
        self.count("joins: merge requested");
        self.trace(|| format!("m{host} is told to merge {member_name} at m{node}"));
        self.begin_merge(host, &member_name, node, auto_promote)
    }

    /// Writes a key to a single-member cluster, after which that cluster must never be abandoned.
    pub(super) fn write_to_own_cluster(&mut self, node: usize) -> CheckResult {
        self.trace(|| format!("m{node} is asked to store a key"));
        self.count("joins: key written to a single-member cluster");
        let put = Put {
            key: Bytes::from(format!("k{}", self.joiners_rng().draw())),
            value: Bytes::from_static(b"alone"),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        self.send_operator_command(node, ModelId::KEYS, keys::encode(&Command::Put(put)))
    }

    /// Disables authentication, because nodes cannot join by request while it is enabled. Returns whether it
    /// was enabled.
    fn disable_auth(&mut self, node: usize) -> CheckResult<bool> {
        let Some(running) = &self.nodes[node].running else { return Ok(false) };
        let tables = running.stages.store.read();
        let (keys_auth, tree_auth) = (users_state(&tables), tree::auth_state(&tables));
        drop(tables);
        if keys_auth.enabled {
            let change =
                Command::ChangeUsers { auth_revision: keys_auth.revision, change: UsersChange::Disable };
            self.send_operator_command(node, ModelId::KEYS, keys::encode(&change))?;
        }
        if tree_auth.enabled {
            let change = tree::Command::ChangeAuth {
                auth_revision: tree_auth.revision,
                change: tree::AuthChange::Disable,
            };
            self.send_operator_command(node, ModelId::TREE, tree::encode(&change))?;
        }
        Ok(keys_auth.enabled || tree_auth.enabled)
    }

    fn send_operator_command(&mut self, node: usize, model: ModelId, command: Bytes) -> CheckResult {
        let cluster = self.nodes[node].identity.cluster;
        let (seq, run_id) = self.next_seq(node);
        let origin = RequestOrigin { member: self.id_of(node), run_id, seq };
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        joiners.operation += 1;
        let operation = joiners.operation;
        joiners.writes.insert(operation, (cluster, origin));
        self.oracle_at(node).started(origin);
        let epoch = self.nodes[node].epoch;
        self.pending_requests.insert((node, epoch, seq), (OPERATOR_WRITE_CLIENT, operation));
        let timed_out = WorldEvent::ClientOutcome {
            client: OPERATOR_WRITE_CLIENT,
            operation,
            response: ClientResponse::TimedOut,
        };
        self.events.schedule_after(REQUEST_TIMEOUT_NANOS, timed_out);
        self.enqueue_input(
            node,
            StageInput::Log(LogInput::Propose { seq, model, share: BudgetShare::FULL, command }),
        )
    }

    pub(super) fn on_operator_response(&mut self, operation: u64, response: ClientResponse) -> CheckResult {
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let Some((cluster, origin)) = joiners.writes.remove(&operation) else { return Ok(()) };
        self.pending_requests.retain(|_, request| *request != (OPERATOR_WRITE_CLIENT, operation));
        let oracle = match cluster {
            CLUSTER => &mut self.oracle,
            _ => match self.other_oracles.get_mut(&cluster) {
                Some(oracle) => oracle,
                None => return Ok(()),
            },
        };
        match response {
            ClientResponse::Applied(applied) => match applied.reply {
                ProposalResult::Model(reply) => oracle.check_response(origin, applied.index, Some(&reply)),
                ProposalResult::Members(_) => Ok(()),
            },
            ClientResponse::Rejected(error) => {
                let unknown = matches!(
                    error,
                    RequestError::LeaderChanged | RequestError::TimedOut | RequestError::Stopped { .. }
                );
                oracle.check_failure(origin, !unknown)
            }
            _ => oracle.check_failure(origin, false),
        }
    }

    // ---- Departing members ----

    fn remove_random_member(&mut self) -> CheckResult {
        let now = self.events.now();
        let voters = self.oracle.members.voters();
        let learners = self.oracle.members.learners();
        let all_alive = self.unhealthy_member_count() == 0;
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let id = match joiners.rng.one_in(2) {
            true if voters.len() > 1 && all_alive => *joiners.rng.pick(&voters),
            _ if !learners.is_empty() => *joiners.rng.pick(&learners),
            _ => return Ok(()),
        };
        joiners.no_wipe_until = now + CHANGE_NANOS_MAX;
        self.remove_member(id)
    }

    /// Simulates a start script that wipes the node's disk and restarts it as a joining member under its old
    /// name.
    fn wipe_and_rejoin(&mut self, node: usize) -> CheckResult {
        let now = self.events.now();
        let id = self.id_of(node);
        // If two nodes claim the same name, a member may lose its vote while it is paused.
        let contested = self.nodes.iter().any(|node| node.configured_name.is_some());
        if id == MemberId::ZERO || self.nodes[node].failed_permanently || contested {
            return Ok(());
        }
        if self.is_in_original_cluster(node) {
            let voters = self.oracle.members.voters();
            // A voter may be paused. If two voters are unavailable, the quorum may be lost.
            let awake = voters.iter().all(|voter| {
                let at = self.node_by_member_id.get(voter).copied().filter(|at| self.id_of(*at) == *voter);
                at.is_some_and(|at| {
                    self.nodes[at].serving(now).is_some() && self.nodes[at].paused_until <= now
                })
            });
            let is_member = self.oracle.members.is_member(id);
            if is_member && (self.unhealthy_member_count() > 0 || voters.len() < 3 || !awake) {
                return Ok(());
            }
        } else if self.oracle_at(node).members.total_ever() > 1 {
            return Ok(());
        }
        self.count("joins: node wiped");
        self.trace(|| format!("m{node} ({id}) is wiped"));
        let down_nanos = self.joiners_rng().between(1, 1_500) * MILLI;
        self.crash(node, CrashKind::Process, down_nanos);
        self.nodes[node].disk.wipe();
        self.clear_corruption(node);
        self.set_up_joiner(node);
        Ok(())
    }

    /// Turns off removed members after a random delay. Their nodes are wiped and may join again.
    fn turn_off_removed_members(&mut self) {
        let now = self.events.now();
        for node in 0..self.plan.members {
            let is_removed =
                self.is_in_original_cluster(node) && self.oracle.members.was_removed(self.id_of(node));
            if !is_removed {
                continue;
            }
            let Some(joiners) = &mut self.joiners else { return };
            let linger_nanos = if self.faults_active { joiners.rng.below(6 * SECOND) } else { 0 };
            let turn_off_at = *joiners.turn_off_at.entry(node).or_insert(now + linger_nanos);
            if now < turn_off_at || !self.is_removal_known(node) {
                continue;
            }
            self.trace(|| format!("m{node} is turned off and wiped"));
            self.crash(node, CrashKind::Process, 0);
            let rejoins = self.joiners_rng().one_in(2);
            let sim_node = &mut self.nodes[node];
            sim_node.running = None;
            sim_node.epoch += 1;
            sim_node.disk.wipe();
            self.clear_corruption(node);
            let sim_node = &mut self.nodes[node];
            if rejoins && self.faults_active {
                self.set_up_joiner(node);
                self.restart_after(node, MILLI);
            } else {
                sim_node.identity = VACANT_IDENTITY;
                sim_node.failed_permanently = true;
                sim_node.admission_request = None;
            }
        }
    }

    // ---- Background tasks of members and leaders ----

    pub(super) fn run_member_maintenance(&mut self) -> CheckResult {
        self.events.schedule_after(MAINTENANCE_INTERVAL_NANOS, WorldEvent::Maintenance);
        for node in 0..self.plan.members {
            self.publish(node)?;
        }
        if self.joiners.as_ref().is_some_and(|joiners| joiners.method == JoinMethod::RequestAdmission) {
            self.adjust_voters()?;
        }
        Ok(())
    }

    /// Publishes a started member's name and client URLs.
    fn publish(&mut self, node: usize) -> CheckResult {
        let now = self.events.now();
        let Some(running) = self.nodes[node].serving(now) else { return Ok(()) };
        let id = self.id_of(node);
        let is_published = running.members.get(id).is_some_and(|me| {
            !me.is_joining && me.name == self.member_name(node) && me.client_urls == [url(node)]
        });
        if is_published || running.status.leader.is_none() {
            return Ok(());
        }
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let last = joiners.published_at.entry(node).or_insert(0);
        if now < *last + SECOND {
            return Ok(());
        }
        *last = now;
        let name = self.member_name(node);
        let request = MembershipRequest::Publish { id, name, client_urls: vec![url(node)] };
        let (seq, _) = self.next_seq(node);
        self.enqueue_input(node, StageInput::Log(LogInput::ChangeMembership { seq, request }))
    }

    /// Lets the leader of the original cluster promote and demote members.
    fn adjust_voters(&mut self) -> CheckResult {
        let now = self.events.now();
        let leaders: Vec<usize> = (0..self.plan.members)
            .filter(|m| self.is_in_original_cluster(*m))
            .filter(|m| self.nodes[*m].serving(now).is_some_and(|running| running.status.is_leader))
            .collect();
        let dead = self.unhealthy_member_count() > 0;
        let corrupted = self.corrupted_member().map(|member| self.id_of(member));
        for node in leaders {
            let me = self.id_of(node);
            let Some(running) = &self.nodes[node].running else { continue };
            let list = running.members.to_vec();
            let Some(joiners) = &mut self.joiners else { return Ok(()) };
            joiners.voter_adjustments += 1;
            let mut changes = votes::changes_towards(&list, me, joiners.active_size);
            if joiners.voter_adjustments.is_multiple_of(4) {
                changes = votes::demotions_of_unresponsive(&list, me, joiners.unresponsive_for_nanos);
            }
            let demotes_live_voter = |request: &MembershipRequest| {
                matches!(request, MembershipRequest::Demote { unresponsive_for_nanos: 0, .. })
            };
            // The simulator does not demote a live voter while a dead one still counts towards the quorum.
            changes.retain(|request| {
                !(demotes_live_voter(request) && dead) && super::corruption::is_safe_for(corrupted, request)
            });
            if changes.is_empty() {
                continue;
            }
            let request = changes[joiners.voter_adjustments / 4 % changes.len()].clone();
            if demotes_live_voter(&request) {
                joiners.no_wipe_until = now + CHANGE_NANOS_MAX;
            }
            let (seq, _) = self.next_seq(node);
            self.enqueue_input(node, StageInput::Log(LogInput::ChangeMembership { seq, request }))?;
        }
        Ok(())
    }

    // ---- After the faults ----

    /// After the faults have ended, merges each node that bootstrapped again under a name that the original
    /// cluster still lists.
    fn complete_joins(&mut self) -> CheckResult {
        let busy = self.operator.as_ref().is_none_or(super::operator::Operator::is_busy);
        let serving = self.serving_in_original_cluster();
        if self.draining || serving.is_empty() {
            return Ok(());
        }
        let via = *self.joiners_rng().pick(&serving);
        if self.disable_auth(via)? {
            return Ok(());
        }
        // If two nodes keep claiming the same name, the operator renames one of them.
        for node in 0..self.plan.members {
            let holder = self.oracle.members.find_by_name(&self.member_name(node));
            // A name that is registered for another node is never reassigned, whether or not that node is
            // running.
            let is_taken =
                |holder| self.is_member_running(holder) || self.node_by_member_id.get(&holder) != Some(&node);
            if self.nodes[node].admission_request.is_some() && holder.is_some_and(is_taken) {
                self.nodes[node].configured_name = Some(format!("another-{node}"));
            }
        }
        for node in self.nodes_in_other_clusters() {
            let Some(holder) = self.oracle.members.find_by_name(&default_name(node)) else { continue };
            if self.is_being_admitted(node) {
                continue;
            }
            let oracle = self.oracle_at(node);
            let must_be_preserved = oracle.has_user_commands() || oracle.members.total_ever() > 1;
            if must_be_preserved && !busy {
                // The node's own cluster must be preserved, so remove the name from the original cluster.
                return self.remove_member(holder);
            }
            if !must_be_preserved {
                let host = *self.joiners_rng().pick(&serving);
                self.request_merge(host, node)?;
            }
        }
        Ok(())
    }

    /// Returns whether a node is running as this member.
    fn is_member_running(&self, id: MemberId) -> bool {
        let at = self.node_by_member_id.get(&id).copied().filter(|at| self.id_of(*at) == id);
        at.is_some_and(|at| self.nodes[at].running.is_some())
    }

    /// Returns whether all joins are complete: every member of the original cluster is running, and no
    /// admission is in progress.
    pub(super) fn all_joins_complete(&self) -> bool {
        let Some(joiners) = &self.joiners else { return true };
        let idle = self.operator.as_ref().is_none_or(|operator| !operator.is_busy());
        let members = &self.oracle.members;
        let all = [members.voters(), members.learners()].concat();
        let all_running = all.iter().all(|id| self.is_member_running(*id));
        let has_target_voters = match joiners.method {
            JoinMethod::Merge => true,
            // No other voter is demoted while a disk is corrupt (see `corruption::is_safe_for`).
            JoinMethod::RequestAdmission => {
                let has_corruption = self.corrupted_member().is_some();
                has_corruption
                    || members.learners().is_empty()
                    || members.voters().len() == joiners.active_size
            }
        };
        let is_joining = self.nodes.iter().any(|node| node.admission_request.is_some());
        idle && all_running
            && has_target_voters
            && !is_joining
            && members.pending_count() == 0
            && joiners.hosting.is_idle()
    }

    /// Returns whether each node in a cluster other than the original one has applied that cluster's entire
    /// log.
    pub(super) fn other_clusters_settled(&self) -> bool {
        let is_name_registered = |m: usize| self.oracle.members.find_by_name(&default_name(m)).is_some();
        (0..self.plan.members).filter(|m| self.nodes[*m].identity.cluster != CLUSTER).all(|member| {
            let node = &self.nodes[member];
            let Some(oracle) = self.other_oracles.get(&node.identity.cluster) else { return false };
            let Some(running) = &node.running else { return node.failed_permanently };
            !is_name_registered(member)
                && running.status.leader.is_some()
                && oracle.members.pending_count() == 0
                && running.stages.apply.applied_index() == oracle.committed_index()
        })
    }

    pub(super) fn check_other_clusters(&mut self) -> CheckResult {
        let everything = RangeQuery::new(Bytes::from_static(b"\0"), RangeEnd::Unbounded);
        for member in 0..self.plan.members {
            let cluster = self.nodes[member].identity.cluster;
            let Some(running) = &self.nodes[member].running else { continue };
            let Some(oracle) = self.other_oracles.get_mut(&cluster) else { continue };
            let store = &running.stages.store;
            let _pin = store.pin();
            let result = keys::range(store, &everything);
            let result = result.and_then(|reply| super::loading::load_range(store, reply));
            let floor = oracle.floor();
            oracle.check_read(member, Some(floor), &everything, result)?;
            self.count("joins: separate cluster verified");
        }
        Ok(())
    }

    /// Returns the oracle of the cluster to which the node's member belongs.
    pub(super) fn oracle_at(&mut self, node: usize) -> &mut Oracle {
        let cluster = self.nodes[node].oracle_cluster();
        self.other_oracles.get_mut(&cluster).unwrap_or(&mut self.oracle)
    }

    pub(super) fn node_at(&self, peer_url: &str) -> Option<usize> {
        (0..self.plan.members).find(|member| url(*member) == peer_url)
    }
}
