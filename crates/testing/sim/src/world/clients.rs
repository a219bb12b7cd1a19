//! The simulated clients. Each has at most one request in flight, and one watch for its whole lifetime.
//!
//! Invariant: each request ends exactly once, with a result, a rejection (it was not applied) or an unknown
//! outcome.

use bytes::Bytes;
use quorate_ids::{LogIndex, RequestOrigin, Revision};
use quorate_models::accounts::users_state;
use quorate_models::keys::{
    self, Command, KeysError, KeysResult, LeaseQuery, LeaseStatus, RangeEnd, RangeQuery,
};
use quorate_models::tree::GetQuery;
use quorate_models::{Authorization, CommandResult as ModelReply, ModelId, Query, streams};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{AppliedResult, ProposalResult as Replied, RequestError};
use quorate_store::Pin;

use super::bootstrap::CLUSTER;
use super::loading::{load_range, load_reply};
use super::script::{RequestOutcome, ScriptedClient};
use super::stages::hash_tables;
use super::tree::TreeClient;
use super::{HEAL_NANOS_MAX, LEASES_END_NANOS_MAX, MILLI, SECOND, World, WorldEvent, WorldKind, memory};
use crate::oracle::{CheckResult, KeyWatchCursor, ObservedFloor, Violation, ensure};
use crate::rng::Rng;
use crate::workload::{
    ClientRequest, JobsMix, JobsWorkload, RequestGenerator, StagingWorkload, StreamsWorkload, TreeMix,
    UsersWorkload, WorkloadMix,
};

/// The clients' request timeout. Members time out sooner.
const REQUEST_TIMEOUT_NANOS: u64 = 12 * SECOND;
/// The number of operations that each member must serve after the faults have ended.
const SERVED_MIN: u64 = 5;

/// The outcome of a request, as a client receives it.
pub enum ClientResponse {
    Applied(Box<AppliedResult>),
    ReadIndex {
        index: LogIndex,
    },
    Lease(LeaseStatus),
    Rejected(RequestError),
    /// The member crashed.
    MemberCrashed,
    TimedOut,
}

/// A client's request in flight.
pub(super) enum PendingOperation {
    /// A command. The pin protects the previous values that the result will refer to, which are read when the
    /// result arrives.
    Command {
        origin: RequestOrigin,
        since: u64,
        pin: Pin,
    },
    Lease {
        id: i64,
        since: u64,
    },
    Read {
        query: RangeQuery,
        floor: ObservedFloor,
    },
    TreeRead {
        get: GetQuery,
        floor: ObservedFloor,
    },
}

/// A simulated client with its workloads, its request in flight and its watch.
pub struct SimClient {
    pub(super) rng: Rng,
    workload: RequestGenerator,
    /// The member to which the client sends its requests.
    pub(super) member: usize,
    /// The sequence number of the client's current request.
    pub(super) operation: u64,
    pub(super) pending: Option<PendingOperation>,
    pub(super) watched: KeyWatchCursor,
    pub(super) watch_member: usize,
    pub(super) tree: TreeClient,
    pub(super) jobs: JobsWorkload,
    pub(super) streams: StreamsWorkload,
    /// The authentication workload, in seeds that have users.
    pub(super) users: Option<UsersWorkload>,
    /// The state for sending commands in chunks.
    pub(super) staging: StagingWorkload,
    /// Set if a script controls this client, which then sends no requests of its own.
    pub(super) script: Option<ScriptedClient>,
}

impl SimClient {
    /// Creates clients that only renew leases. They use a separate random stream, so that seeds without them
    /// are unaffected.
    pub fn lease_renewers(seed: u64, first: usize, members: usize) -> Vec<Self> {
        let mut rng = Rng::new(seed ^ 0x6b65_6570);
        let renewer = |client| {
            let tree = TreeClient::new(seed, client, TreeMix::none());
            Self::new(rng.fork(client as u64), client, WorkloadMix::leases_only(), members, tree)
        };
        (first..first + 3).map(renewer).collect()
    }

    /// Returns whether the client only renews leases.
    pub fn only_renews_leases(&self) -> bool {
        self.workload.is_lease_only()
    }

    /// Makes the client import the keys of another store before it sends any other request.
    pub fn begin_with_import(&mut self, rng: &mut Rng) {
        self.workload.begin_with_import(rng);
    }

    pub fn is_importing(&self) -> bool {
        self.workload.is_importing()
    }

    pub fn on_keep_alive_failed(&mut self) {
        self.workload.on_keep_alive_failed();
    }

    pub fn new(mut rng: Rng, client: usize, mix: WorkloadMix, members: usize, tree: TreeClient) -> Self {
        let member = rng.below(members as u64) as usize;
        let (key, end) = match rng.below(3) {
            0 => (Bytes::from_static(b"k000"), RangeEnd::Single),
            1 => (Bytes::from_static(b"k"), RangeEnd::Before(Bytes::from_static(b"k1"))),
            _ => (Bytes::from_static(b"\0"), RangeEnd::Unbounded),
        };
        Self {
            workload: RequestGenerator::new(rng.fork(1), client, mix),
            rng,
            member,
            operation: 0,
            pending: None,
            watched: KeyWatchCursor { key, end, next: Revision(2) },
            watch_member: member,
            tree,
            jobs: JobsWorkload::new(0, client, JobsMix::none()),
            streams: StreamsWorkload::none(),
            users: None,
            staging: StagingWorkload::none(),
            script: None,
        }
    }
}

impl World {
    /// Returns the member if clients may use it, that is, if it is serving and belongs to the original
    /// cluster.
    pub(super) fn serving_clients(&self, member: usize) -> Option<&super::member::SimMember> {
        let node = &self.nodes[member];
        node.serving(self.events.now()).filter(|_| node.identity.cluster == CLUSTER)
    }

    /// Sends a client's next request, unless it has one in flight or the run is draining.
    pub(super) fn step_client(&mut self, client: usize) -> CheckResult {
        let state = &self.clients[client];
        if self.draining || state.pending.is_some() || state.script.is_some() {
            return Ok(());
        }
        let members = self.plan.members as u64;
        let pinned_member = self.pinned_leader(client);
        let state = &mut self.clients[client];
        if state.rng.one_in(20) {
            state.member = state.rng.below(members) as usize;
        }
        state.member = pinned_member.unwrap_or(state.member);
        let member = state.member;
        let is_checked = !(self.options.mutant.affects_one_member() && member == 1);
        if self.serving_clients(member).is_none() || !is_checked {
            let state = &mut self.clients[client];
            state.member = state.rng.below(members) as usize;
            self.events.schedule_after(10 * MILLI, WorldEvent::Client { client });
            return Ok(());
        }
        let state = &mut self.clients[client];
        state.operation += 1;
        let operation = state.operation;
        if let Some(command) = self.next_emptying_command() {
            self.clients[client].staging.end();
            return self.propose(client, operation, member, ModelId::KEYS, keys::encode(&command));
        }
        let state = &mut self.clients[client];
        if let Some(command) = state.staging.next_command() {
            return self.propose(client, operation, member, ModelId::STAGED, command);
        }
        // The other clients wait for the import to finish, so the importing client spends every second
        // request on it.
        let is_for_import = state.is_importing() && operation.is_multiple_of(2);
        if !is_for_import && self.requests_erasure(operation) {
            let request = quorate_models::erasure::encode(&quorate_models::erasure::Command::Request);
            return self.propose(client, operation, member, ModelId::ERASURE, request);
        }
        if !is_for_import && let Some(result) = self.send_to_other_models(client, operation, member) {
            return result;
        }
        match self.clients[client].workload.next_request() {
            ClientRequest::Command(command) => {
                let command = self.with_keys_auth(client, member, command);
                self.propose_maybe_chunked(client, operation, member, ModelId::KEYS, keys::encode(&command))
            }
            ClientRequest::KeepAlive { lease } => {
                let (seq, _) = self.next_seq(member);
                self.clients[client].pending =
                    Some(PendingOperation::Lease { id: lease, since: self.events.now() });
                self.track_request(client, operation, member, seq);
                self.enqueue_input(member, StageInput::Log(LogInput::Query { seq, query: keep_alive(lease) }))
            }
            ClientRequest::Read { query, linearizable: true } => {
                let (seq, _) = self.next_seq(member);
                let floor = self.oracle.floor();
                self.clients[client].pending = Some(PendingOperation::Read { query, floor });
                self.track_request(client, operation, member, seq);
                self.enqueue_input(member, StageInput::Log(LogInput::Read { seq }))
            }
            ClientRequest::Read { query, linearizable: false } => {
                if self.serves_local_reads(member) {
                    self.read_keys(client, member, None, &query)?;
                }
                self.schedule_next_request(client);
                Ok(())
            }
        }
    }

    /// Sends a request to a model other than the keys. Returns `None` if the client's next request is for the
    /// keys.
    fn send_to_other_models(&mut self, client: usize, operation: u64, member: usize) -> Option<CheckResult> {
        if let Some(request) = self.clients[client].tree.generator.next_request() {
            return Some(self.send_tree_request(client, operation, member, request));
        }
        if let Some(command) = self.clients[client].jobs.next_command() {
            return Some(self.propose_job_command(client, operation, member, &command));
        }
        if let Some(running) = &self.nodes[member].running {
            self.clients[client].streams.refresh(&running.stages.store.read());
        }
        let command = self.clients[client].streams.next_command()?;
        let command = self.with_streams_auth(client, member, command);
        Some(self.propose_maybe_chunked(
            client,
            operation,
            member,
            ModelId::STREAMS,
            streams::encode(&command),
        ))
    }

    /// Enables the authentication workload, except in worlds where other clients change keys without
    /// authenticating.
    pub(super) fn set_up_users(&mut self) {
        if self.lock_clients.is_none() && self.kind != WorldKind::Full {
            let users = UsersWorkload::generate(self.options.seed, self.clients.len()).into_iter().flatten();
            self.clients.iter_mut().zip(users).for_each(|(client, users)| client.users = Some(users));
        }
    }

    fn on_users_result(&mut self, client: usize, reply: &KeysResult) {
        let (counter, current) = match reply {
            KeysResult::UsersChanged { current, .. } => ("users: changed", current),
            KeysResult::StaleAuth { current, .. } => {
                ("users: command with an outdated auth revision", current)
            }
            _ => return,
        };
        self.count(counter);
        self.clients[client].users.iter_mut().for_each(|users| users.on_auth_revision(*current));
    }

    /// Adds the current auth revision for two clients in three. The others send bare commands, as a member
    /// does for itself.
    fn with_streams_auth(&self, client: usize, member: usize, command: streams::Command) -> streams::Command {
        let Some(running) = self.nodes[member].running.as_ref().filter(|_| !client.is_multiple_of(3)) else {
            return command;
        };
        let revision = users_state(&running.stages.store.read()).revision;
        let authority = Authorization { revision, user: None };
        streams::Command::Authorized { authorization: authority, command: Box::new(command) }
    }

    /// Attaches a user and auth revision to a command. Authentication is not used until an import has
    /// finished.
    fn with_keys_auth(&mut self, client: usize, member: usize, command: Command) -> Command {
        let is_importing = self.is_importing();
        let running =
            self.nodes[member].running.as_ref().expect("clients only send requests to running members");
        match &mut self.clients[client].users {
            Some(users) if !is_importing => {
                users.with_auth(command, users_state(&running.stages.store.read()).revision)
            }
            _ => command,
        }
    }

    /// Proposes a command, possibly in chunks. Chunks are only used while faults are active and no import is
    /// in progress.
    pub(super) fn propose_maybe_chunked(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        model: ModelId,
        command: Bytes,
    ) -> CheckResult {
        let may_split = self.faults_active && !self.is_importing();
        let now = self.events.now();
        let staging = &mut self.clients[client].staging;
        if may_split && staging.try_begin(model, &command, now) {
            let begin = staging.next_command().expect("a chunked command was just started");
            return self.propose(client, operation, member, ModelId::STAGED, begin);
        }
        self.propose(client, operation, member, model, command)
    }

    pub(super) fn propose(
        &mut self,
        client: usize,
        operation: u64,
        member: usize,
        model: ModelId,
        command: Bytes,
    ) -> CheckResult {
        let (seq, run_id) = self.next_seq(member);
        let origin = RequestOrigin { member: self.id_of(member), run_id, seq };
        let running =
            self.nodes[member].running.as_ref().expect("clients only send requests to running members");
        let pin = running.stages.store.pin();
        self.clients[client].pending =
            Some(PendingOperation::Command { origin, since: self.events.now(), pin });
        self.oracle.started(origin);
        self.track_request(client, operation, member, seq);
        let command = memory::copy_into_member(member, &command);
        let share = self.budget_share;
        self.enqueue_input(member, StageInput::Log(LogInput::Propose { seq, model, share, command }))
    }

    pub(super) fn next_seq(&mut self, member: usize) -> (u64, u64) {
        let running =
            self.nodes[member].running.as_mut().expect("clients only send requests to running members");
        running.next_seq += 1;
        (running.next_seq, running.run_id)
    }

    pub(super) fn track_request(&mut self, client: usize, operation: u64, member: usize, seq: u64) {
        let epoch = self.nodes[member].epoch;
        self.pending_requests.insert((member, epoch, seq), (client, operation));
        self.events.schedule_after(
            REQUEST_TIMEOUT_NANOS,
            WorldEvent::ClientOutcome { client, operation, response: ClientResponse::TimedOut },
        );
    }

    pub(super) fn schedule_next_request(&mut self, client: usize) {
        let wait = self.clients[client].rng.exponential(self.settings.think_nanos);
        self.events.schedule_after(wait, WorldEvent::Client { client });
    }

    pub(super) fn on_response(
        &mut self,
        client: usize,
        operation: u64,
        response: ClientResponse,
    ) -> CheckResult {
        if let Some(number) = client.checked_sub(super::locks::FIRST_LOCK_CLIENT) {
            return self.on_lock_response(number, operation, response);
        }
        let state = &mut self.clients[client];
        if state.operation != operation {
            return Ok(());
        }
        let Some(pending) = state.pending.take() else { return Ok(()) };
        if matches!(response, ClientResponse::Rejected(RequestError::Overloaded)) {
            self.count("client: rejected, queue full");
        }
        if matches!(response, ClientResponse::TimedOut) {
            self.pending_requests.retain(|_, request| *request != (client, operation));
        }
        let state = &mut self.clients[client];
        let member = state.member;
        let switches_member = matches!(
            response,
            ClientResponse::Rejected(_) | ClientResponse::MemberCrashed | ClientResponse::TimedOut
        );
        if let Some(script) = &mut state.script {
            script.outcome = RequestOutcome::from_response(&response);
        }
        match (pending, response) {
            (PendingOperation::Command { origin, since, pin }, ClientResponse::Applied(applied)) => {
                let was_importing = self.is_importing();
                self.on_command_applied(client, member, origin, since, *applied)?;
                drop(pin);
                if was_importing && !self.is_importing() {
                    self.on_import_complete();
                }
            }
            (PendingOperation::Lease { id, since }, ClientResponse::Lease(result)) => {
                self.oracle.counts.keep_alives += 1;
                if let LeaseStatus::Alive { ttl_seconds, .. } = result {
                    self.oracle.record_lease_confirmed(id, since, ttl_seconds);
                }
            }
            (
                PendingOperation::Lease { .. },
                ClientResponse::Rejected(_) | ClientResponse::MemberCrashed | ClientResponse::TimedOut,
            ) => {
                self.on_keep_alive_failed(client);
            }
            (
                PendingOperation::Command { origin, .. },
                ClientResponse::Rejected(RequestError::RejectedByApply { reason }),
            ) => self.oracle.check_rejected_by_apply(origin, reason)?,
            (PendingOperation::Command { origin, .. }, ClientResponse::Rejected(error)) => {
                let is_definite = !matches!(
                    error,
                    RequestError::LeaderChanged
                        | RequestError::TimedOut
                        | RequestError::Stopped { .. }
                        | RequestError::ApplyPaused { .. }
                );
                self.trace(|| format!("client {client} {origin:?}: {error}"));
                match error {
                    RequestError::NoSpace => self.on_no_space_rejection(),
                    RequestError::UnsupportedCommand => self.check_version_rejection(member)?,
                    _ => {}
                }
                self.oracle.check_failure(origin, is_definite)?;
            }
            (
                PendingOperation::Command { origin, .. },
                ClientResponse::MemberCrashed | ClientResponse::TimedOut,
            ) => self.oracle.check_failure(origin, false)?,
            (PendingOperation::Read { query, floor }, ClientResponse::ReadIndex { index }) => {
                self.oracle.check_read_index(floor, index)?;
                self.read_keys(client, member, Some(floor), &query)?;
                self.nodes[member].served += u64::from(!self.faults_active);
            }
            (PendingOperation::TreeRead { get, floor }, ClientResponse::ReadIndex { index }) => {
                self.oracle.check_read_index(floor, index)?;
                self.read_tree(client, member, Some(floor), &get)?;
                self.nodes[member].served += u64::from(!self.faults_active);
            }
            (
                PendingOperation::Read { .. } | PendingOperation::TreeRead { .. },
                ClientResponse::Rejected(_) | ClientResponse::MemberCrashed | ClientResponse::TimedOut,
            ) => {}
            _ => {
                return Err(Violation(format!(
                    "member {member} sent client {client} a response of the wrong type"
                )));
            }
        }
        if switches_member {
            let faults_active = self.faults_active;
            self.clients[client].staging.on_failure(faults_active);
            let members = self.plan.members as u64;
            let state = &mut self.clients[client];
            state.member = state.rng.below(members) as usize;
        }
        self.move_to_least_served(client);
        self.schedule_next_request(client);
        self.drain_if_served();
        Ok(())
    }

    fn on_command_applied(
        &mut self,
        client: usize,
        member: usize,
        origin: RequestOrigin,
        since: u64,
        applied: AppliedResult,
    ) -> CheckResult {
        if let Replied::Model(ModelReply::Staged(reply)) = applied.reply {
            let now = self.events.now();
            let is_tolerated = self.clients[client].staging.on_result(&reply, applied.index, now);
            ensure!(
                is_tolerated,
                "{origin:?} was lost at index {} although all of its chunks were accepted",
                applied.index
            );
            self.nodes[member].served += u64::from(!self.faults_active);
            return self.oracle.check_response(origin, applied.index, Some(&ModelReply::Staged(reply)));
        }
        self.clients[client].staging.end();
        let reply = match applied.reply {
            Replied::Model(ModelReply::Keys(reply)) => reply,
            Replied::Model(ModelReply::Staged(_)) => unreachable!("staged results are handled above"),
            Replied::Model(ModelReply::Tree(reply)) => {
                let reply = self.load_tree_result(client, member, since, reply)?;
                self.nodes[member].served += u64::from(!self.faults_active);
                return self.oracle.check_response(origin, applied.index, reply.as_ref());
            }
            Replied::Model(ModelReply::Jobs(reply)) => {
                self.on_job_result(client, &reply);
                self.nodes[member].served += u64::from(!self.faults_active);
                return self.oracle.check_response(origin, applied.index, Some(&ModelReply::Jobs(reply)));
            }
            Replied::Model(ModelReply::Streams(reply)) => {
                self.clients[client].streams.on_result(&reply);
                self.nodes[member].served += u64::from(!self.faults_active);
                return self.oracle.check_response(origin, applied.index, Some(&ModelReply::Streams(reply)));
            }
            Replied::Model(reply @ ModelReply::Erasure(_)) => {
                self.nodes[member].served += u64::from(!self.faults_active);
                return self.oracle.check_response(origin, applied.index, Some(&reply));
            }
            Replied::Model(ModelReply::Rejected(reason)) => {
                return Err(Violation(format!(
                    "{origin:?} was acknowledged, but with the rejection: {reason}"
                )));
            }
            Replied::Members(_) => {
                return Err(Violation(format!("{origin:?} unexpectedly returned a member list")));
            }
        };
        self.on_users_result(client, &reply);
        let Some(running) = &self.nodes[member].running else {
            return Err(Violation(format!(
                "{origin:?} received a response from a member that is not running"
            )));
        };
        if let KeysResult::LeaseGrant { id, ttl_seconds, .. } = &reply {
            self.oracle.record_lease_confirmed(*id, since, *ttl_seconds);
        }
        self.clients[client].workload.on_result(&reply);
        let is_put = matches!(reply, KeysResult::Put(_));
        let loaded = load_reply(&running.stages.store, reply);
        if is_put {
            self.on_put_succeeded();
        }
        self.clients[client].workload.seen_revision =
            self.oracle.revision_at(applied.index).max(self.clients[client].workload.seen_revision);
        self.nodes[member].served += u64::from(!self.faults_active);
        match loaded {
            Ok(reply) => self.oracle.check_response(
                origin,
                applied.index,
                Some(&quorate_models::CommandResult::Keys(reply)),
            ),
            Err(error) => {
                let is_tolerated = self.nodes[member].is_corrupted || self.nodes[member].has_io_errors;
                self.count("client: previous value unreadable");
                ensure!(
                    is_tolerated,
                    "the result of {origin:?} at index {} refers to an unreadable value: {error}",
                    applied.index
                );
                self.scrub_soon(member);
                self.oracle.check_response(origin, applied.index, None)
            }
        }
    }

    /// Reads from a member's tables as an API does: after the read index is applied, or immediately for a
    /// serializable read.
    fn read_keys(
        &mut self,
        client: usize,
        member: usize,
        floor: Option<ObservedFloor>,
        query: &RangeQuery,
    ) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let store = &running.stages.store;
        let _pin = store.pin();
        let result = keys::range(store, query).and_then(|reply| load_range(store, reply));
        if let Err(KeysError::Unreadable { reason }) = &result {
            let is_tolerated = self.nodes[member].is_corrupted || self.nodes[member].has_io_errors;
            ensure!(is_tolerated, "member {member} cannot read a value: {reason}");
            self.count("client: value unreadable");
            self.scrub_soon(member);
            return Ok(());
        }
        if let Some(script) = &mut self.clients[client].script {
            script.outcome = Some(match &result {
                Ok(reply) => RequestOutcome::Read(reply.clone()),
                Err(error) => RequestOutcome::ReadRejected(error.clone()),
            });
        }
        if let Ok(reply) = &result {
            self.check_monotonic_read(member, Some(reply.revision), None)?;
            let state = &mut self.clients[client];
            state.workload.seen_revision = state.workload.seen_revision.max(reply.revision);
            if query.end == RangeEnd::Single && query.revision.0 == 0 && !query.count_only {
                let at = reply.kvs.first().map_or(Revision::ZERO, |kv| kv.meta.mod_revision);
                state.workload.last_read = Some((query.key.clone(), at));
            }
        }
        self.oracle.check_read(member, floor, query, result)
    }

    // ---- After the faults ----

    /// Moves a client to the member that has served the fewest operations since the faults ended.
    fn move_to_least_served(&mut self, client: usize) {
        if self.faults_active {
            return;
        }
        let least = (0..self.plan.members)
            .filter(|member| self.nodes[*member].running.is_some() && self.is_checked(*member))
            .filter(|member| self.operator.is_none() || self.is_member(*member))
            .min_by_key(|member| self.nodes[*member].served);
        if let Some(member) = least {
            self.clients[client].member = member;
        }
    }

    /// Stops the clients once every member has served enough operations after the faults.
    fn drain_if_served(&mut self) {
        let served = |(member, node): (usize, &super::SimNode)| {
            if self.operator.is_some() {
                return !self.is_member(member) || node.served >= SERVED_MIN;
            }
            node.failed_permanently || node.served >= SERVED_MIN || !self.is_checked(member)
        };
        let full = self.disk_fill.as_ref().is_some_and(|disk_fill| !disk_fill.has_resumed_puts());
        let changing = self.operator.as_ref().is_some_and(|_| !self.all_members_running());
        // Do not wait for the lock clients in two cases. Locks need transactions, which stay disabled if a
        // permanently failed member's feature version is unknown. And if a queue has only one or two slots,
        // other clients may always fill it first.
        let unknown_version =
            self.plan.is_rolling_upgrade() && self.nodes.iter().any(|node| node.failed_permanently);
        let locks_done = unknown_version
            || self.settings.has_tiny_queues()
            || self.lock_clients.as_ref().is_none_or(super::locks::LockClients::all_acquired);
        let staging = self.clients.iter().any(|client| client.staging.is_in_progress());
        if !self.faults_active
            && !staging
            && locks_done
            && !changing
            && !full
            && !self.draining
            && !self.is_importing()
            && self.nodes.iter().enumerate().all(served)
        {
            self.trace(|| "all members serve again; draining".to_owned());
            self.draining = true;
            self.events.schedule_after(LEASES_END_NANOS_MAX, WorldEvent::LeasesExpired);
        }
    }

    /// Checks that all members hold the same state and that it matches the log, and that the watchers receive
    /// all remaining events. All members must have applied the same index.
    pub(super) fn check_final_state(&mut self) -> CheckResult {
        let everything = RangeQuery::new(Bytes::from_static(b"\0"), RangeEnd::Unbounded);
        self.check_other_clusters()?;
        if self.operator.is_some() {
            for member in (0..self.plan.members).filter(|member| !self.is_member(*member)).collect::<Vec<_>>()
            {
                self.nodes[member].running = None;
            }
        }
        let end = self.oracle.committed_index();
        for member in 0..self.plan.members {
            let Some(running) = self.nodes[member].running.as_ref().filter(|_| self.is_checked(member))
            else {
                continue;
            };
            let store = &running.stages.store;
            let tables = store.read();
            let hash = hash_tables(&tables);
            drop(tables);
            self.oracle.check_tables_hash(member, end, hash)?;
            self.read_keys(0, member, Some(self.oracle.floor()), &everything)?;
        }
        self.check_final_trees()?;
        self.check_final_jobs()?;
        self.check_final_streams()?;
        for client in 0..self.clients.len() {
            for _ in 0..HEAL_NANOS_MAX {
                let before = self.clients[client].watched.next;
                if !self.oracle.reference().has_changed_since(before) {
                    break;
                }
                self.poll_watch(client)?;
                let member = self.clients[client].watch_member;
                let stuck =
                    self.clients[client].watched.next == before && self.nodes[member].running.is_some();
                let node = &self.nodes[member];
                let is_tolerated = node.is_corrupted || node.has_io_errors || !self.is_checked(member);
                ensure!(
                    !stuck || is_tolerated,
                    "the watch of client {client} receives nothing from revision {before} onwards on \
                     member {member}"
                );
                if stuck {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Returns the query that renews a lease.
pub(super) fn keep_alive(lease: i64) -> Query {
    Query::Keys(LeaseQuery { lease, renew: true })
}
