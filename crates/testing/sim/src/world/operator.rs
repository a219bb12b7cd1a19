//! The simulated operator, who adds, promotes, removes and replaces members and wipes disks.
//!
//! The operator sends one request at a time, through any member, and reads the outcome from the committed
//! log. It follows the rules that a real operator must follow:
//!
//! - It starts every member that it added.
//! - It removes a wiped member before it does anything else.
//! - It does not wipe a second disk until the first wiped node is turned off.
//! - It turns off a removed member's node only after the other members know about the removal.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_ids::{Incarnation, LogIndex, MemberId, RequestOrigin};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{MemberList, MembershipRequest, RequestError};

use super::bootstrap::{VACANT_IDENTITY, url};
use super::clients::ClientResponse;
use super::joiners::JoinMethod;
use super::{MILLI, SECOND, World, WorldEvent};
use crate::disk::CrashKind;
use crate::nemesis::FaultPlan;
use crate::oracle::{CheckResult, ensure};
use crate::rng::Rng;

/// The operator's client number.
pub(super) const OPERATOR_CLIENT: usize = usize::MAX;
/// The timeout of the operator's requests.
const REQUEST_TIMEOUT_NANOS: u64 = 12 * SECOND;
/// The time within which a change with an unknown outcome takes effect, if it ever does.
const UNKNOWN_OUTCOME_NANOS: u64 = 15 * SECOND;
const VOTERS_MAX: usize = 5;
const LEARNERS_MAX: usize = 2;

struct PendingChange {
    origin: RequestOrigin,
    operation: u64,
}

/// The simulated operator of a run.
pub struct Operator {
    rng: Rng,
    interval_nanos: u64,
    wipes: bool,
    /// Whether leaders promote learners automatically.
    pub auto_promote: bool,
    next_id: u64,
    operation: u64,
    pending: Option<PendingChange>,
    /// The time until which a change with an unknown outcome may still take effect.
    unknown_outcome_until: u64,
    /// The incarnation with which each member was first admitted by any peer.
    pub first_incarnations: BTreeMap<MemberId, Incarnation>,
    /// The nodes to turn off, with the time for each.
    turn_off_at: BTreeMap<usize, u64>,
}

impl Operator {
    /// Returns whether no change is in progress and no change with an unknown outcome can still take effect.
    pub fn is_settled(&self, now: u64) -> bool {
        self.pending.is_none() && now >= self.unknown_outcome_until
    }

    /// Returns whether a change is in progress.
    pub fn is_busy(&self) -> bool {
        self.pending.is_some()
    }

    pub fn new(mut rng: Rng, plan: &FaultPlan) -> Self {
        Self {
            interval_nanos: *rng.pick(&[200 * MILLI, 600 * MILLI, 2 * SECOND]),
            wipes: plan.wipes,
            auto_promote: rng.one_in(4),
            next_id: 100,
            operation: 0,
            pending: None,
            unknown_outcome_until: 0,
            first_incarnations: BTreeMap::new(),
            turn_off_at: BTreeMap::new(),
            rng,
        }
    }
}

impl World {
    pub(super) fn step_operator(&mut self) -> CheckResult {
        let Some(operator) = &mut self.operator else { return Ok(()) };
        if self.draining {
            return Ok(());
        }
        let wait = operator.rng.exponential(operator.interval_nanos).max(MILLI);
        let busy = operator.pending.is_some();
        self.events.schedule_after(wait, WorldEvent::Operator);
        self.reconcile_nodes();
        if busy {
            return Ok(());
        }
        // A wiped member must be removed before anything else happens.
        if let Some(wiped) = (0..self.plan.members).find(|m| self.nodes[*m].wiped && self.is_member(*m)) {
            let id = self.id_of(wiped);
            let soon = self.operator.as_mut().is_some_and(|operator| operator.rng.one_in(3));
            return if soon || !self.faults_active {
                self.request_change(MembershipRequest::Remove { id })
            } else {
                Ok(())
            };
        }
        // The same applies to a member that cannot start because its disk is corrupt.
        if let Some(dead) = self.corrupted_member().filter(|member| self.nodes[*member].failed_permanently) {
            let id = self.id_of(dead);
            let soon = self.operator.as_mut().is_some_and(|operator| operator.rng.one_in(3));
            return if soon || !self.faults_active { self.remove_member(id) } else { Ok(()) };
        }
        if !self.faults_active {
            return Ok(());
        }
        self.make_random_change()
    }

    fn make_random_change(&mut self) -> CheckResult {
        let (voters, learners) = (self.oracle.members.voters(), self.oracle.members.learners());
        let vacant: Vec<usize> = (0..self.plan.members).filter(|m| self.is_vacant(*m)).collect();
        let removed = self.oracle.members.all_removed();
        // If one disk is corrupt, two other voters must remain.
        let corrupted = self.corrupted_member().map(|member| self.id_of(member));
        // The corrupt member may stop at any time, so all other voters must have received entries before
        // another voter is added.
        let must_wait = corrupted
            .is_some_and(|corrupted| voters.iter().any(|id| *id != corrupted && !self.has_log_entries(*id)));
        let Some(operator) = &mut self.operator else { return Ok(()) };
        let rng = &mut operator.rng;
        match rng.below(12) {
            0..=2 if !vacant.is_empty() && voters.len() < VOTERS_MAX && !must_wait => {
                let node = *rng.pick(&vacant);
                self.add_member(node, None, false)
            }
            3..=4 if !vacant.is_empty() && learners.len() < LEARNERS_MAX => {
                let node = *rng.pick(&vacant);
                self.add_member(node, None, true)
            }
            5..=6 if !learners.is_empty() => {
                let id = *rng.pick(&learners);
                self.request_change(MembershipRequest::Promote { id })
            }
            7..=8 if voters.len() > 1 => {
                let id = *rng.pick(&voters);
                let spared = corrupted.is_some_and(|corrupted| corrupted != id && voters.len() <= 3);
                if spared { Ok(()) } else { self.remove_member(id) }
            }
            9 if !learners.is_empty() => {
                let id = *rng.pick(&learners);
                self.remove_member(id)
            }
            10 if !removed.is_empty() && !vacant.is_empty() => {
                // Member IDs are never reused, so this must be rejected.
                let (id, node) = (*rng.pick(&removed), *rng.pick(&vacant));
                self.add_member(node, Some(id), false)
            }
            11 if operator.wipes && corrupted.is_none() => {
                let all = [voters, learners].concat();
                let id = *rng.pick(&all);
                self.wipe_if_safe(id);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a member has received any log entries.
    fn has_log_entries(&self, id: MemberId) -> bool {
        let at = self.node_by_member_id.get(&id).copied().filter(|at| self.id_of(*at) == id);
        at.is_some_and(|at| self.nodes[at].log_end > LogIndex::ZERO)
    }

    fn is_vacant(&self, member: usize) -> bool {
        self.id_of(member) == MemberId::ZERO && self.oracle.members.find_by_url(&url(member)).is_none()
    }

    fn add_member(&mut self, node: usize, id: Option<MemberId>, is_learner: bool) -> CheckResult {
        let Some(operator) = &mut self.operator else { return Ok(()) };
        let id = id.unwrap_or_else(|| {
            operator.next_id += 1;
            MemberId(operator.next_id)
        });
        if !self.oracle.members.was_removed(id) {
            self.node_by_member_id.insert(id, node);
        }
        let peer_urls = vec![url(node)];
        self.request_change(MembershipRequest::Add { id, name: String::new(), peer_urls, is_learner })
    }

    pub(super) fn remove_member(&mut self, id: MemberId) -> CheckResult {
        // A member that is down must later be able to reach a member that it knows. Otherwise it would have
        // to be replaced too.
        if !self.all_can_reconnect_without(id) {
            return Ok(());
        }
        self.request_change(MembershipRequest::Remove { id })
    }

    /// Requests a membership change through a random running member.
    fn request_change(&mut self, request: MembershipRequest) -> CheckResult {
        let serving: Vec<usize> =
            (0..self.plan.members).filter(|member| self.serving_clients(*member).is_some()).collect();
        let Some(operator) = &mut self.operator else { return Ok(()) };
        if serving.is_empty() {
            return Ok(());
        }
        let member = *operator.rng.pick(&serving);
        self.request_change_via(member, request)
    }

    /// Requests a membership change through the given running member.
    pub(super) fn request_change_via(&mut self, member: usize, request: MembershipRequest) -> CheckResult {
        let Some(operator) = &mut self.operator else { return Ok(()) };
        operator.operation += 1;
        let operation = operator.operation;
        let (seq, run_id) = self.next_seq(member);
        let origin = RequestOrigin { member: self.id_of(member), run_id, seq };
        if let Some(operator) = &mut self.operator {
            operator.pending = Some(PendingChange { origin, operation });
        }
        self.trace(|| format!("operator sends {request:?} to m{member}"));
        self.oracle.started(origin);
        let epoch = self.nodes[member].epoch;
        self.pending_requests.insert((member, epoch, seq), (OPERATOR_CLIENT, operation));
        self.events.schedule_after(
            REQUEST_TIMEOUT_NANOS,
            WorldEvent::ChangeOutcome { operation, response: ClientResponse::TimedOut },
        );
        self.enqueue_input(member, StageInput::Log(LogInput::ChangeMembership { seq, request }))
    }

    /// Handles the outcome of a membership change.
    pub(super) fn on_change_outcome(&mut self, operation: u64, delivery: ClientResponse) -> CheckResult {
        let Some(operator) = &mut self.operator else { return Ok(()) };
        let Some(PendingChange { origin, .. }) =
            operator.pending.take_if(|pending| pending.operation == operation)
        else {
            return Ok(());
        };
        let rejected = matches!(delivery, ClientResponse::Rejected(RequestError::Rejected { .. }));
        if !rejected && !matches!(delivery, ClientResponse::Applied(_)) {
            operator.unknown_outcome_until = self.events.now() + UNKNOWN_OUTCOME_NANOS;
        }
        self.pending_requests.retain(|_, request| *request != (OPERATOR_CLIENT, operation));
        match delivery {
            ClientResponse::Applied(_) => {
                self.count("members: change made");
                self.trace(|| "operator: done".to_owned());
                self.oracle.check_membership_change(origin)
            }
            // The change was committed and then rejected when it was applied.
            ClientResponse::Rejected(RequestError::Rejected { reason }) if self.oracle.is_in_log(origin) => {
                self.count("members: change rejected on apply");
                self.trace(|| format!("operator: rejected on apply: {reason}"));
                self.oracle.check_membership_change(origin)
            }
            ClientResponse::Rejected(error) => {
                self.count("members: change rejected");
                self.trace(|| format!("operator: {error}"));
                let unknown = matches!(
                    error,
                    RequestError::LeaderChanged
                        | RequestError::TimedOut
                        | RequestError::Stopped { .. }
                        | RequestError::ApplyPaused { .. }
                );
                self.oracle.check_failure(origin, !unknown)
            }
            _ => self.oracle.check_failure(origin, false),
        }
    }

    /// Starts the members that were added, and turns off those that were removed.
    pub(super) fn reconcile_nodes(&mut self) {
        let now = self.events.now();
        for member in 0..self.plan.members {
            let listed = self.oracle.members.find_by_url(&url(member));
            if self.id_of(member) == MemberId::ZERO {
                if let Some(id) = listed {
                    self.set_up_added_member(member, id);
                }
                continue;
            }
            if self.is_member(member) {
                continue;
            }
            // A removed member may keep running for a while, whether or not it knows about its removal.
            let Some(operator) = &mut self.operator else { return };
            let linger_nanos = if self.faults_active { operator.rng.below(6 * SECOND) } else { 0 };
            let turn_off_at = *operator.turn_off_at.entry(member).or_insert(now + linger_nanos);
            if now >= turn_off_at && self.is_removal_known(member) {
                self.turn_off(member);
            }
        }
    }

    /// Returns whether a majority of the voters has persisted the removal of this node's member.
    pub(super) fn is_removal_known(&self, member: usize) -> bool {
        let id = self.id_of(member);
        let voters = self.oracle.members.voters();
        let informed = voters.iter().filter(|voter| {
            let node = self.node_by_member_id.get(voter).map(|at| &self.nodes[*at]);
            node.is_some_and(|node| node.durable_members.was_removed(id) && node.identity.member == **voter)
        });
        informed.count() > voters.len() / 2
    }

    fn set_up_added_member(&mut self, member: usize, id: MemberId) {
        self.trace(|| format!("m{member} is set up as {id}"));
        let node = &mut self.nodes[member];
        node.identity = quorate_replica::MemberIdentity { member: id, ..VACANT_IDENTITY };
        node.joined_existing_cluster = true;
        node.wiped = false;
        node.failed_permanently = false;
        node.restart_pending = false;
        node.served = 0;
        node.log_end = LogIndex::ZERO;
        node.durable_members = Arc::new(MemberList::default());
        self.node_by_member_id.insert(id, member);
        let wait = self.rng.below(SECOND);
        self.restart_after(member, wait);
    }

    pub(super) fn turn_off(&mut self, member: usize) {
        self.trace(|| format!("m{member} is turned off and wiped"));
        self.crash(member, CrashKind::Process, 0);
        if let Some(operator) = &mut self.operator {
            operator.turn_off_at.remove(&member);
        }
        let node = &mut self.nodes[member];
        node.running = None;
        node.epoch += 1;
        node.failed_permanently = true;
        node.wiped = false;
        node.identity = VACANT_IDENTITY;
        node.disk.wipe();
        self.clear_corruption(member);
    }

    /// Wipes a member's disk if that must be harmless: a quorum remains, and all other members know the
    /// member's current incarnation.
    fn wipe_if_safe(&mut self, id: MemberId) {
        let now = self.events.now();
        let Some(&member) = self.node_by_member_id.get(&id) else { return };
        let voters = self.oracle.members.voters();
        // Two wiped initial members would confirm to each other that this is the first bootstrap.
        if self.nodes.iter().any(|node| node.wiped) {
            return;
        }
        if self.id_of(member) != id || (voters.contains(&id) && voters.len() < 3) {
            return;
        }
        let incarnation = self.nodes[member].identity.incarnation;
        let others: Vec<MemberId> = [voters, self.oracle.members.learners()].concat();
        let is_known_to_all = others.iter().filter(|other| **other != id).all(|other| {
            let at = self.node_by_member_id.get(other).copied().filter(|at| self.id_of(*at) == *other);
            at.is_some_and(|at| {
                self.nodes[at].serving(now).is_some() && self.has_registered(at, id, incarnation)
            })
        });
        let is_recorded =
            self.oracle.members.incarnation(id) == incarnation && incarnation != Incarnation::ZERO;
        if !is_known_to_all || !is_recorded || self.nodes[member].failed_permanently {
            return;
        }
        let down_nanos = self.rng.between(1, 1_000) * MILLI;
        self.trace(|| format!("m{member} ({id}) loses its disk"));
        self.count("members: wiped");
        self.crash(member, CrashKind::Process, down_nanos);
        self.lose_disk(member);
    }

    /// Gives a stopped node an empty disk. Its member restarts with a new incarnation.
    pub(super) fn lose_disk(&mut self, member: usize) {
        let new_incarnation = Incarnation(self.rng.draw().max(1));
        let node = &mut self.nodes[member];
        node.disk.wipe();
        node.wiped = true;
        node.log_end = LogIndex::ZERO;
        node.durable_members = Arc::new(MemberList::default());
        node.written_term = 0;
        node.identity.incarnation = new_incarnation;
        // The configuration of a sole initial member would bootstrap the cluster again. A real operator would
        // have changed that configuration by now.
        node.joined_existing_cluster |= self.plan.initial_members == 1;
    }

    /// Handles the exit of a removed member's process.
    pub(super) fn on_removed_member_exit(&mut self, member: usize) -> CheckResult {
        let id = self.id_of(member);
        ensure!(
            self.operator.is_some() && self.oracle.members.was_removed(id),
            "m{member} exited as if it had been removed"
        );
        self.trace(|| format!("m{member} exits because it was removed"));
        self.count("members: exited after removal");
        self.crash(member, CrashKind::Process, 300 * MILLI);
        // A node that joins by requesting admission is restarted and requests it again.
        let requests_admission =
            self.joiners.as_ref().is_some_and(|joiners| joiners.method == JoinMethod::RequestAdmission);
        self.nodes[member].failed_permanently = !requests_admission;
        Ok(())
    }

    /// Checks that a learner is only promoted once its log has nearly caught up.
    pub(super) fn check_promotions(&mut self) -> CheckResult {
        for (id, index) in self.oracle.members.take_promoted() {
            let Some(&at) = self.node_by_member_id.get(&id) else { continue };
            let node = &self.nodes[at];
            let log_end = node.log_end.0;
            let required = (index.0 - 1) * 9 / 10;
            ensure!(
                node.identity.member != id || node.wiped || log_end >= required,
                "{id} became a voter at index {index} with a log that ends at {log_end}"
            );
        }
        Ok(())
    }

    /// Returns whether every member is running, none is wiped and no change is in progress.
    pub(super) fn all_members_running(&self) -> bool {
        if self.joiners.is_some() {
            return self.all_joins_complete();
        }
        let idle = self.operator.as_ref().is_none_or(|operator| operator.pending.is_none());
        let all = [self.oracle.members.voters(), self.oracle.members.learners()].concat();
        idle && all.iter().all(|id| {
            let at = self.node_by_member_id.get(id).copied().filter(|at| self.id_of(*at) == *id);
            at.is_some_and(|at| self.nodes[at].running.is_some() && !self.nodes[at].wiped)
        })
    }
}
