//! Admissions of joining members that are in progress, and their requests and responses on the simulated
//! network.
//!
//! Invariants:
//!
//! - Nothing that belongs to a member's process before a restart is delivered afterwards.
//! - Every request completes exactly once, with a response or with an error, as on a connection that breaks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_disk::Disk;
use quorate_ids::{Incarnation, MemberId, Monotonic};
use quorate_replica::RequestError;
use quorate_replica::frame::Priority;
use quorate_replica::joining::{
    Admission, AdmissionAction, AdmissionInput, AdmissionTimeouts, HostView, JoinAction, JoinAttempt,
    JoinError, JoinPolicy, JoinRequest, JoinResponse, JoiningMember, MembershipOffer,
};
use quorate_replica::opening::{record_cluster_switch, respond_to_offer};
use quorate_replica::pipeline::{LogInput, StageInput};

use super::bootstrap::url;
use super::clients::ClientResponse;
use super::{MILLI, SECOND, World, WorldEvent};
use crate::disk::{CrashKind, DiskFaults};
use crate::network::FrameOutcome;
use crate::oracle::{CheckResult, ensure};
use crate::rng::Ppm;

/// The client number under which admitting members submit requests.
pub(super) const ADMISSION_CLIENT: usize = usize::MAX - 2;
/// The bit that distinguishes the IDs of join requests from those of member list requests.
const JOIN_REQUEST_BIT: u64 = 1 << 63;
const RESPONSE_TIMEOUT_NANOS: u64 = 20 * SECOND;
const REQUEST_BYTES: usize = 400;

/// The initiator of an admission.
enum AdmissionInitiator {
    Operator,
    /// The sender of the join request with this ID.
    JoinRequest(u64),
}

/// An admission in progress on the node `host`, in the process with this `epoch`.
struct ActiveAdmission {
    host: usize,
    epoch: u64,
    admission: Admission,
    /// The node of the joining member, if it is known.
    joiner: Option<usize>,
    initiator: AdmissionInitiator,
}

/// The sender of a join request.
#[derive(Clone, Copy)]
enum JoinRequestSender {
    Admission(u64),
    Joiner {
        node: usize,
        epoch: u64,
    },
    /// A leader that repeats its invitation to a member.
    Invite {
        node: usize,
        epoch: u64,
        member: MemberId,
    },
}

struct PendingJoinRequest {
    sender: JoinRequestSender,
    from: usize,
    to: usize,
    request: JoinRequest,
    /// The epoch of the member that has received the request.
    received_in_epoch: Option<u64>,
}

/// All admissions and join requests that are in progress.
#[derive(Default)]
pub struct Admissions {
    admissions: BTreeMap<u64, ActiveAdmission>,
    join_requests: BTreeMap<u64, PendingJoinRequest>,
    /// The pending log requests of admissions. Each value is the admission ID, and whether the request is
    /// only a read that confirms the member list.
    log_requests: BTreeMap<u64, (u64, bool)>,
    last_id: u64,
}

impl Admissions {
    pub fn is_idle(&self) -> bool {
        self.admissions.is_empty() && self.join_requests.is_empty()
    }

    pub fn describe(&self) -> String {
        format!("{} admissions, {} join requests", self.admissions.len(), self.join_requests.len())
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl World {
    fn admissions_mut(&mut self) -> &mut Admissions {
        &mut self.joiners.as_mut().expect("this world has joining members").hosting
    }

    /// Returns the admission policy. In worlds where nodes join by request, any node may join unless a script
    /// closes the cluster.
    pub(super) fn join_policy(&self) -> JoinPolicy {
        self.joiners.as_ref().map_or(JoinPolicy::AddedOnly, |joiners| joiners.join_policy)
    }

    fn is_admitting(&mut self, node: usize) -> bool {
        let epoch = self.nodes[node].epoch;
        self.admissions_mut().admissions.values().any(|active| (active.host, active.epoch) == (node, epoch))
    }

    /// Returns whether an admission of this node's member is in progress.
    pub(super) fn is_being_admitted(&mut self, node: usize) -> bool {
        self.admissions_mut().admissions.values().any(|active| active.joiner == Some(node))
    }

    fn join_timeouts(&self) -> AdmissionTimeouts {
        let election_timeout_nanos = self.settings.tick_nanos * self.settings.election_ticks as u64;
        AdmissionTimeouts {
            request_timeout_nanos: 3 * SECOND + 2 * election_timeout_nanos,
            election_timeout_nanos,
        }
    }

    pub(super) fn begin_merge(
        &mut self,
        host: usize,
        name: &str,
        node: usize,
        auto_promote: bool,
    ) -> CheckResult {
        let now = self.nodes[host].now(self.events.now());
        let join_timeouts = self.join_timeouts();
        let (admission, action) = Admission::for_merge(name, &url(node), auto_promote, join_timeouts, now);
        self.begin_admission(host, admission, Some(node), AdmissionInitiator::Operator, action)
    }

    fn begin_admission(
        &mut self,
        host: usize,
        admission: Admission,
        joiner: Option<usize>,
        initiator: AdmissionInitiator,
        action: AdmissionAction,
    ) -> CheckResult {
        let epoch = self.nodes[host].epoch;
        let id = self.admissions_mut().next_id();
        let active = ActiveAdmission { host, epoch, admission, joiner, initiator };
        self.admissions_mut().admissions.insert(id, active);
        self.run_admission_action(id, action)
    }

    fn run_admission_action(&mut self, id: u64, action: AdmissionAction) -> CheckResult {
        let Some(active) = self.admissions_mut().admissions.get(&id) else { return Ok(()) };
        let (host, epoch) = (active.host, active.epoch);
        match action {
            AdmissionAction::ReadBarrier => {
                self.submit_for_admission(host, id, true, |seq| LogInput::Read { seq })
            }
            AdmissionAction::Change(change) => {
                self.record_joiner(&change);
                self.submit_for_admission(host, id, false, |seq| LogInput::ChangeMembership {
                    seq,
                    request: change,
                })
            }
            AdmissionAction::Send { url, request } => {
                if matches!(request, JoinRequest::Merge(_)) {
                    self.maybe_crash_soon(host);
                }
                self.send_join_request(JoinRequestSender::Admission(id), host, &url, request);
                Ok(())
            }
            AdmissionAction::Pause { nanos } => {
                self.events.schedule_after(nanos, WorldEvent::AdmissionResumed { admission: id, epoch });
                Ok(())
            }
            AdmissionAction::Done(outcome) => {
                let active = self.admissions_mut().admissions.remove(&id).expect("the admission exists");
                self.trace(|| format!("m{host} admission {id}: {outcome:?}"));
                self.count(match &outcome {
                    Ok(_) => "joins: admitted",
                    Err(JoinError::Rejected(_)) => "joins: rejected",
                    Err(_) => "joins: interrupted",
                });
                if let AdmissionInitiator::JoinRequest(request_id) = active.initiator {
                    self.send_reply(request_id, outcome.into());
                }
                Ok(())
            }
        }
    }

    fn submit_for_admission(
        &mut self,
        host: usize,
        id: u64,
        is_read: bool,
        input: impl FnOnce(u64) -> LogInput,
    ) -> CheckResult {
        let epoch = self.nodes[host].epoch;
        let alive = self.admissions_mut().admissions.get(&id).is_some_and(|active| active.epoch == epoch);
        if !alive || self.nodes[host].running.is_none() {
            return Ok(());
        }
        let (seq, _) = self.next_seq(host);
        let operation = self.admissions_mut().next_id();
        self.admissions_mut().log_requests.insert(operation, (id, is_read));
        self.pending_requests.insert((host, epoch, seq), (ADMISSION_CLIENT, operation));
        let timeout = self.join_timeouts().request_timeout_nanos;
        self.events.schedule_after(
            timeout,
            WorldEvent::ClientOutcome {
                client: ADMISSION_CLIENT,
                operation,
                response: ClientResponse::TimedOut,
            },
        );
        self.enqueue_input(host, StageInput::Log(input(seq)))
    }

    /// Passes the outcome of a log request to its admission.
    pub(super) fn on_admission_response(&mut self, operation: u64, response: ClientResponse) -> CheckResult {
        let Some((id, is_read)) = self.admissions_mut().log_requests.remove(&operation) else {
            return Ok(());
        };
        self.pending_requests.retain(|_, pending| *pending != (ADMISSION_CLIENT, operation));
        let failed = |error| {
            if is_read {
                AdmissionInput::ReadBarrierPassed(Err(error))
            } else {
                AdmissionInput::Changed(Err(error))
            }
        };
        let event = match response {
            ClientResponse::Applied(_) => AdmissionInput::Changed(Ok(())),
            ClientResponse::ReadIndex { .. } => AdmissionInput::ReadBarrierPassed(Ok(())),
            ClientResponse::Rejected(error) => failed(error),
            ClientResponse::TimedOut => failed(RequestError::TimedOut),
            ClientResponse::MemberCrashed => {
                self.end_admission(id);
                return Ok(());
            }
            ClientResponse::Lease(_) => return Ok(()),
        };
        self.step_admission(id, event)
    }

    pub(super) fn on_admission_pause_over(&mut self, id: u64, epoch: u64) -> CheckResult {
        let is_current =
            self.admissions_mut().admissions.get(&id).is_some_and(|active| active.epoch == epoch);
        if is_current { self.step_admission(id, AdmissionInput::Paused) } else { Ok(()) }
    }

    fn step_admission(&mut self, id: u64, event: AdmissionInput) -> CheckResult {
        let (now, join_policy) = (self.events.now(), self.join_policy());
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let Some(active) = joiners.hosting.admissions.get_mut(&id) else { return Ok(()) };
        let node = &self.nodes[active.host];
        let running = node.running.as_ref().filter(|_| node.epoch == active.epoch);
        let Some(running) = running else {
            self.end_admission(id);
            return Ok(());
        };
        let members = running.members.to_vec();
        let is_open = join_policy.is_open(&running.stages.store.read());
        let view =
            HostView { identity: node.identity, members: &members, now: node.now(now), join_policy, is_open };
        let action = active.admission.step(event, view);
        self.run_admission_action(id, action)
    }

    /// Ends an admission whose host has crashed. The requester sees its connection break.
    fn end_admission(&mut self, id: u64) {
        let Some(active) = self.admissions_mut().admissions.remove(&id) else { return };
        if let AdmissionInitiator::JoinRequest(request_id) = active.initiator {
            self.events.schedule_after(MILLI, WorldEvent::JoinConnectionLost { request_id });
        }
    }

    /// Drops the admissions and requests that a node was handling when its process ended.
    pub(super) fn drop_admissions_of(&mut self, node: usize) {
        if self.joiners.is_none() {
            return;
        }
        let is_hosted_here = |active: &ActiveAdmission| active.host == node;
        let ended: Vec<u64> = self
            .admissions_mut()
            .admissions
            .iter()
            .filter(|(_, active)| is_hosted_here(active))
            .map(|(id, _)| *id)
            .collect();
        for id in ended {
            self.end_admission(id);
        }
        let received: Vec<u64> = self
            .admissions_mut()
            .join_requests
            .iter()
            .filter(|(_, pending)| pending.to == node && pending.received_in_epoch.is_some())
            .map(|(id, _)| *id)
            .collect();
        for request_id in received {
            self.events.schedule_after(MILLI, WorldEvent::JoinConnectionLost { request_id });
        }
        self.nodes[node].admission_request = None;
    }

    /// May schedule a crash at the most critical moments of a join: while a member is offered a place in a
    /// cluster, and while it abandons its own.
    fn maybe_crash_soon(&mut self, member: usize) {
        let joiners = self.joiners.as_mut().expect("this world has joining members");
        let rng = &mut joiners.rng;
        if !self.faults_active || !self.plan.crashes || !rng.one_in(5) {
            return;
        }
        let kind = if self.plan.power_loss && rng.one_in(2) { CrashKind::Power } else { CrashKind::Process };
        let (wait, down_nanos) = (rng.below(15 * MILLI), rng.between(1, 4_000) * MILLI);
        let epoch = self.nodes[member].epoch;
        self.events.schedule_after(wait, WorldEvent::Crash { member, epoch, kind, down_nanos });
    }

    // ---- Join requests ----

    fn send_join_request(&mut self, sender: JoinRequestSender, from: usize, url: &str, request: JoinRequest) {
        let now = self.events.now();
        let Some(to) = self.node_at(url) else { return };
        let id = JOIN_REQUEST_BIT | self.admissions_mut().next_id();
        self.admissions_mut()
            .join_requests
            .insert(id, PendingJoinRequest { sender, from, to, request, received_in_epoch: None });
        self.count("request: join");
        self.events.schedule_after(RESPONSE_TIMEOUT_NANOS, WorldEvent::JoinConnectionLost { request_id: id });
        match self.network.send(now, from, to, Priority::Bulk as u8, false, REQUEST_BYTES) {
            FrameOutcome::Arrives { at, .. } => {
                self.events.schedule_at(at, WorldEvent::JoinRequest { request_id: id })
            }
            FrameOutcome::Broken { .. } | FrameOutcome::Corrupt { .. } | FrameOutcome::Lost => {
                self.events.schedule_after(50 * MILLI, WorldEvent::JoinConnectionLost { request_id: id })
            }
        }
    }

    /// Delivers a join request to its recipient.
    pub(super) fn on_join_request(&mut self, request_id: u64) -> CheckResult {
        let (now, join_policy) = (self.events.now(), self.join_policy());
        let Some(joiners) = &mut self.joiners else { return Ok(()) };
        let Some(pending) = joiners.hosting.join_requests.get_mut(&request_id) else { return Ok(()) };
        let to = pending.to;
        let node = &self.nodes[to];
        if node.serving(now).is_none() || node.paused_until > now {
            self.events.schedule_after(MILLI, WorldEvent::JoinConnectionLost { request_id });
            return Ok(());
        }
        pending.received_in_epoch = Some(node.epoch);
        match pending.request.clone() {
            JoinRequest::Admit(joiner) => {
                let running = node.running.as_ref().expect("the member is serving");
                let (members, is_open) =
                    (running.members.to_vec(), join_policy.is_open(&running.stages.store.read()));
                let now = node.now(now);
                let view = HostView { identity: node.identity, members: &members, now, join_policy, is_open };
                let join_timeouts = self.join_timeouts();
                let (admission, action) = Admission::for_request(&joiner, join_timeouts, view);
                self.begin_admission(to, admission, None, AdmissionInitiator::JoinRequest(request_id), action)
            }
            request => {
                let is_admitting = self.is_admitting(to);
                if matches!(request, JoinRequest::Merge(_)) {
                    self.maybe_crash_soon(to);
                }
                self.enqueue_input(
                    to,
                    StageInput::Log(LogInput::JoinRequest { request_id, request, is_admitting }),
                )
            }
        }
    }

    /// Sends the recipient's response to a join request.
    pub(super) fn send_reply(&mut self, request_id: u64, reply: JoinResponse) {
        let now = self.events.now();
        let Some(pending) = self.admissions_mut().join_requests.get(&request_id) else { return };
        let (from, to) = (pending.to, pending.from);
        match self.network.send(now, from, to, Priority::Bulk as u8, false, REQUEST_BYTES) {
            FrameOutcome::Arrives { at, .. } => {
                self.events.schedule_at(at, WorldEvent::JoinResponse { request_id, reply })
            }
            FrameOutcome::Broken { .. } | FrameOutcome::Corrupt { .. } | FrameOutcome::Lost => {
                self.events.schedule_after(50 * MILLI, WorldEvent::JoinConnectionLost { request_id })
            }
        }
    }

    pub(super) fn is_join_request(request_id: u64) -> bool {
        request_id & JOIN_REQUEST_BIT != 0
    }

    pub(super) fn on_join_response(
        &mut self,
        request_id: u64,
        response: Result<JoinResponse, String>,
    ) -> CheckResult {
        let now = self.events.now();
        let Some(PendingJoinRequest { sender, .. }) = self.admissions_mut().join_requests.remove(&request_id)
        else {
            return Ok(());
        };
        match sender {
            JoinRequestSender::Admission(id) => self.step_admission(id, AdmissionInput::Response(response)),
            JoinRequestSender::Joiner { node, epoch } => {
                let state = &mut self.nodes[node];
                let at = Monotonic(state.clock.monotonic(now));
                let Some(attempt) = state.admission_request.as_mut().filter(|_| state.epoch == epoch) else {
                    return Ok(());
                };
                let action = attempt.on_response(response, at);
                self.run_join_action(node, action)
            }
            JoinRequestSender::Invite { node, epoch, member } => {
                let is_rejected = matches!(response, Ok(JoinResponse::Rejected(_)));
                if is_rejected && self.nodes[node].epoch == epoch {
                    return self.enqueue_input(node, StageInput::Log(LogInput::OfferRejected { member }));
                }
                Ok(())
            }
        }
    }

    pub(super) fn invite(&mut self, from: usize, urls: &[String], offer: MembershipOffer) {
        if self.joiners.is_none() {
            return self.push_member_list(from, offer);
        }
        let epoch = self.nodes[from].epoch;
        self.count("joins: invitation repeated");
        let sender = JoinRequestSender::Invite { node: from, epoch, member: offer.member };
        if let Some(url) = urls.first() {
            self.send_join_request(sender, from, url, JoinRequest::Merge(offer));
        }
    }

    // ---- Abandoning a cluster to merge into another ----

    pub(super) fn abandon_cluster(
        &mut self,
        member: usize,
        at: u64,
        request_id: u64,
        offer: MembershipOffer,
    ) -> CheckResult {
        let cluster = self.nodes[member].identity.cluster;
        let oracle = self.oracle_at(member);
        ensure!(
            !oracle.has_user_commands() && oracle.members.total_ever() == 1,
            "m{member} abandons its cluster {cluster}, which holds commands or had other members"
        );
        self.trace(|| format!("m{member} abandons its cluster for {offer:?}"));
        self.maybe_crash_soon(member);
        if self.faults_active && self.plan.disk_errors && self.joiners_random_below(2) == 0 {
            let rate = Ppm(300_000);
            let faults =
                DiskFaults { write_error: rate, sync_error: rate, error_budget: 1, ..DiskFaults::default() };
            self.nodes[member].has_io_errors = true;
            self.nodes[member].disk.set_faults(faults);
            self.events.schedule_after(100 * MILLI, WorldEvent::HealDisk { member });
        }
        let node = &mut self.nodes[member];
        node.disk.begin_step(at);
        let record_result = record_cluster_switch(&node.disk.clone(), &offer);
        let (durable_at, epoch) = (node.disk.busy_until(), node.epoch);
        let reply = respond_to_offer(&record_result);
        self.events.schedule_at(durable_at, WorldEvent::Moved { member, epoch, request_id, offer, reply });
        Ok(())
    }

    /// Called when the record of a move to another cluster has become durable, or could not be written.
    pub(super) fn on_move_recorded(
        &mut self,
        member: usize,
        epoch: u64,
        request_id: u64,
        offer: MembershipOffer,
        reply: JoinResponse,
    ) -> CheckResult {
        if self.nodes[member].epoch != epoch {
            return Ok(());
        }
        match reply {
            JoinResponse::Merged => {
                self.count("joins: own cluster abandoned");
                self.nodes[member].accepted_offer = Some(offer);
                self.send_reply(request_id, JoinResponse::Merged);
                self.admissions_mut()
                    .join_requests
                    .entry(request_id)
                    .and_modify(|pending| pending.received_in_epoch = None);
                let down_nanos = self.joiners_random_below(20) * MILLI;
                self.crash(member, CrashKind::Process, down_nanos);
                Ok(())
            }
            reply => {
                self.count("joins: move could not be recorded");
                if matches!(reply, JoinResponse::Rejected(_)) {
                    self.nodes[member].declined_id = Some(offer.member);
                }
                self.send_reply(request_id, reply);
                let reason = "the move to another cluster could not be recorded".to_owned();
                self.enqueue_input(member, StageInput::Log(LogInput::Failed { reason }))
            }
        }
    }

    fn joiners_random_below(&mut self, below: u64) -> u64 {
        self.joiners.as_mut().expect("this world has joining members").rng.below(below)
    }

    // ---- Requesting admission ----

    pub(super) fn begin_join_attempt(&mut self, node: usize) {
        let now = self.events.now();
        let name = self.member_name(node);
        let joiners = self.joiners.as_mut().expect("this world has joining members");
        let rng = &mut joiners.rng;
        let joiner = JoiningMember {
            name,
            incarnation: Incarnation(rng.draw().max(1)),
            peer_urls: vec![url(node)],
            client_urls: Vec::new(),
            auto_promote: false,
        };
        // Some of the configured peers may be down.
        let first = rng.below(self.plan.members as u64) as usize;
        let peers: Vec<String> =
            (0..self.plan.members).map(|at| url((first + at) % self.plan.members)).collect();
        let until = Monotonic(self.nodes[node].clock.monotonic(now)).plus(5 * SECOND);
        let (attempt, action) = JoinAttempt::begin(joiner, &peers, until);
        self.nodes[node].admission_request = Some(attempt);
        self.trace(|| format!("m{node} requests admission"));
        self.count("joins: admission requested");
        let JoinAction::Send { url, request } = action else { return };
        let epoch = self.nodes[node].epoch;
        self.send_join_request(JoinRequestSender::Joiner { node, epoch }, node, &url, request);
    }

    fn run_join_action(&mut self, node: usize, action: JoinAction) -> CheckResult {
        let epoch = self.nodes[node].epoch;
        match action {
            JoinAction::Send { url, request } => {
                self.send_join_request(JoinRequestSender::Joiner { node, epoch }, node, &url, request);
            }
            JoinAction::Pause { nanos } => {
                self.events.schedule_after(nanos, WorldEvent::RetryJoin { node, epoch });
            }
            JoinAction::Done(Ok(offer)) => {
                let now = self.events.now();
                let state = &mut self.nodes[node];
                state.admission_request = None;
                state.disk.begin_step(now);
                let disk: Arc<dyn Disk> = Arc::new(state.disk.clone());
                let result = record_cluster_switch(disk.as_ref(), &offer);
                let durable_at = state.disk.busy_until();
                self.trace(|| format!("m{node} was admitted as {}: {result:?}", offer.member));
                self.maybe_crash_soon(node);
                self.events.schedule_at(durable_at, WorldEvent::Restart { member: node });
            }
            JoinAction::Done(Err(rejection)) => {
                self.nodes[node].admission_request = None;
                self.trace(|| format!("m{node} was not admitted: {rejection:?}"));
                self.count("joins: not admitted, restarted");
                let wait = self.joiners_random_below(2_000) * MILLI;
                self.restart_after(node, wait);
            }
        }
        Ok(())
    }

    pub(super) fn retry_join(&mut self, node: usize, epoch: u64) -> CheckResult {
        let state = &mut self.nodes[node];
        let Some(attempt) = state.admission_request.as_mut().filter(|_| state.epoch == epoch) else {
            return Ok(());
        };
        let action = attempt.on_pause_elapsed();
        self.run_join_action(node, action)
    }
}
