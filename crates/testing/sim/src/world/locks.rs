//! Clients that acquire a lock with the recipe of the client library and of etcd's own clients. Each client
//! creates its own key under a lease, the keys form a queue ordered by creation revision, and the creation
//! revision is the fencing token.
//!
//! The checked invariants are:
//!
//! - No client acquires the lock while another one may still believe that it holds it.
//! - Tokens increase from one holder to the next.
//! - A transaction that is guarded by a token changes nothing once a later token has been issued.
//! - After the faults end, every client acquires the lock, even if a holder crashed.

use bytes::Bytes;
use quorate_ids::{RequestOrigin, Revision};
use quorate_models::keys::{
    self, Command, Compare, CompareOp, CompareTarget, DeleteRange, KeysResult, LeaseStatus, Op, OpResult,
    Put, RangeEnd, RangeQuery, Txn,
};
use quorate_models::{BudgetShare, CommandResult as ModelReply, ModelId};
use quorate_replica::pipeline::{LogInput, StageInput};
use quorate_replica::{AppliedResult, ProposalResult as Replied, RequestError};

use super::clients::ClientResponse;
use super::loading::{load_range, load_reply};
use super::{MILLI, SECOND, World, WorldEvent};
use crate::oracle::{CheckResult, ObservedFloor, ensure};
use crate::rng::Rng;
use crate::world::clients::keep_alive;

/// The client number of the first lock client.
pub(super) const FIRST_LOCK_CLIENT: usize = 1 << 32;
const REQUEST_TIMEOUT_NANOS: u64 = 12 * SECOND;
/// The prefix of the lock queue. It sorts before the keys of all other clients, whose range deletes extend
/// beyond their own keys.
const QUEUE_PREFIX: &[u8] = b"a/lock/";
const GUARDED_KEY: &[u8] = b"a/guarded";

/// A request that a lock client has sent.
#[derive(Debug)]
enum LockRequest {
    Grant,
    Enqueue,
    ReadQueue(ObservedFloor),
    /// A write to the guarded key under `token`. `latest_token` is the latest token issued when the write was
    /// sent, which may be greater.
    Fenced {
        token: i64,
        latest_token: i64,
    },
    Release,
    KeepAlive,
}

struct PendingLockRequest {
    request: LockRequest,
    since: u64,
    origin: Option<RequestOrigin>,
}

/// A client that acquires the lock, holds it for a while, and then releases it or crashes.
pub struct LockClient {
    rng: Rng,
    member: usize,
    operation: u64,
    leases_granted: i64,
    pending: Option<PendingLockRequest>,
    /// The client's lease.
    lease: i64,
    /// The time until which the lease is guaranteed to be alive.
    alive_until: u64,
    /// The creation revision of the client's key in the queue.
    queue_revision: Option<i64>,
    holds_lock: bool,
    /// The keys and tokens that the client abandoned in a simulated crash.
    abandoned: Vec<(Bytes, i64)>,
    /// The number of times that the client has acquired and released the lock since the faults ended.
    acquisitions: u64,
}

/// All lock clients and the tokens issued to them.
pub struct LockClients {
    clients: Vec<LockClient>,
    /// The latest token issued.
    latest_token: i64,
    /// The token of each guarded write, by revision.
    guarded_writes: std::collections::BTreeMap<i64, i64>,
}

impl LockClients {
    /// Creates lock clients in one third of the seeds. It uses a separate random stream, so that the other
    /// seeds are unaffected.
    pub fn generate(seed: u64, members: usize) -> Option<Self> {
        let mut rng = Rng::new(seed ^ 0x6c6f_636b);
        if !rng.one_in(3) {
            return None;
        }
        let clients = (0..rng.between(2, 4)).map(|label| {
            let mut rng = rng.fork(label);
            let at = rng.below(members as u64) as usize;
            LockClient {
                rng,
                member: at,
                operation: 0,
                leases_granted: 0,
                pending: None,
                lease: 0,
                alive_until: 0,
                queue_revision: None,
                holds_lock: false,
                abandoned: Vec::new(),
                acquisitions: 0,
            }
        });
        Some(Self {
            clients: clients.collect(),
            latest_token: 0,
            guarded_writes: std::collections::BTreeMap::new(),
        })
    }

    pub fn len(&self) -> usize {
        self.clients.len()
    }

    /// Returns whether every client has acquired the lock since the faults ended.
    pub fn all_acquired(&self) -> bool {
        self.clients.iter().all(|lock_client| lock_client.acquisitions > 0)
    }
}

impl LockClient {
    fn key(&self) -> Bytes {
        Bytes::from([QUEUE_PREFIX, format!("{:x}", self.lease).as_bytes()].concat())
    }

    fn reset(&mut self) {
        (self.lease, self.alive_until, self.queue_revision, self.holds_lock) = (0, 0, None, false);
    }

    fn next_request(
        &mut self,
        latest_token: i64,
        new_lease_id: Option<i64>,
    ) -> (LockRequest, Option<Command>) {
        if let Some(id) = new_lease_id {
            let grant = Command::LeaseGrant { id, ttl_seconds: self.rng.between(2, 5) as i64 };
            return (LockRequest::Grant, Some(grant));
        }
        let Some(token) = self.queue_revision else {
            return (LockRequest::Enqueue, Some(enqueue(self.key(), self.lease)));
        };
        if let Some((key, token)) = self.abandoned.first().cloned().filter(|_| self.rng.one_in(6)) {
            return (
                LockRequest::Fenced { token, latest_token },
                Some(guarded_write(key, token, self.value())),
            );
        }
        if self.rng.one_in(3) {
            return (LockRequest::KeepAlive, None);
        }
        if !self.holds_lock {
            return (LockRequest::ReadQueue(ObservedFloor::default()), None);
        }
        if self.rng.one_in(5) {
            return (LockRequest::Release, Some(release(self.key(), token)));
        }
        (LockRequest::Fenced { token, latest_token }, Some(guarded_write(self.key(), token, self.value())))
    }

    fn value(&mut self) -> Bytes {
        Bytes::from(format!("{:x}", self.rng.draw()))
    }
}

fn has_create_revision(key: Bytes, revision: i64) -> Compare {
    let target = CompareTarget::Create(revision);
    Compare { key, end: RangeEnd::Single, op: CompareOp::Equal, target }
}

fn put(key: Bytes, value: Bytes, lease: i64) -> Op {
    Op::Put(Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false })
}

fn enqueue(key: Bytes, lease: i64) -> Command {
    let own = RangeQuery::new(key.clone(), RangeEnd::Single);
    Command::Txn(Txn {
        compare: vec![has_create_revision(key.clone(), 0)],
        success: vec![put(key, Bytes::from_static(b"owner"), lease)],
        failure: vec![Op::Range(own)],
    })
}

fn guarded_write(key: Bytes, token: i64, value: Bytes) -> Command {
    let success = vec![put(Bytes::from_static(GUARDED_KEY), value, 0)];
    Command::Txn(Txn { compare: vec![has_create_revision(key, token)], success, failure: Vec::new() })
}

fn release(key: Bytes, token: i64) -> Command {
    let delete = DeleteRange { key: key.clone(), end: RangeEnd::Single, prev_kv: false };
    Command::Txn(Txn {
        compare: vec![has_create_revision(key, token)],
        success: vec![Op::DeleteRange(delete)],
        failure: Vec::new(),
    })
}

fn queue_query() -> RangeQuery {
    RangeQuery::new(Bytes::from_static(QUEUE_PREFIX), RangeEnd::Before(Bytes::from_static(b"a/lock0")))
}

impl World {
    pub(super) fn step_lock_client(&mut self, number: usize) -> CheckResult {
        let now = self.events.now();
        let members = self.plan.members as u64;
        let Some(lock_clients) = self.lock_clients.as_mut().filter(|_| !self.draining) else { return Ok(()) };
        let latest_token = lock_clients.latest_token;
        let state = &mut lock_clients.clients[number];
        let wait = state.rng.between(5, 80) * MILLI;
        self.events.schedule_after(wait, WorldEvent::LockClient { number });
        if state.pending.is_some() {
            return Ok(());
        }
        if state.lease != 0 && now >= state.alive_until {
            // The lease may have expired. The library reports this to the lock holder.
            state.reset();
        }
        if state.holds_lock && state.rng.one_in(25) {
            // Simulate a crash, after which the client's in-flight writes arrive late.
            state.abandoned = vec![(state.key(), state.queue_revision.unwrap_or_default())];
            state.reset();
            return Ok(());
        }
        let moves = state.rng.one_in(20);
        let member = state.member;
        if moves || self.serving_clients(member).is_none() || !self.is_checked(member) {
            let state = &mut self.lock_clients.as_mut().expect("the world has lock clients").clients[number];
            state.member = state.rng.below(members) as usize;
            return Ok(());
        }
        let state = &mut self.lock_clients.as_mut().expect("the world has lock clients").clients[number];
        let new_lease_id = (state.lease == 0).then(|| {
            state.leases_granted += 1;
            (FIRST_LOCK_CLIENT as i64 + number as i64) << 20 | state.leases_granted
        });
        let (request, command) = state.next_request(latest_token, new_lease_id);
        if let Some(id) = new_lease_id {
            state.lease = id;
            state.alive_until = u64::MAX;
        }
        self.send_lock_request(number, member, request, command)
    }

    fn send_lock_request(
        &mut self,
        number: usize,
        member: usize,
        request: LockRequest,
        command: Option<Command>,
    ) -> CheckResult {
        let since = self.events.now();
        let (seq, run_id) = self.next_seq(member);
        let origin = command.is_some().then(|| RequestOrigin { member: self.id_of(member), run_id, seq });
        let request = if matches!(request, LockRequest::ReadQueue(_)) {
            LockRequest::ReadQueue(self.oracle.floor())
        } else {
            request
        };
        if let Some(origin) = origin {
            self.oracle.started(origin);
        }
        let state = &mut self.lock_clients.as_mut().expect("the world has lock clients").clients[number];
        state.operation += 1;
        let (operation, lease) = (state.operation, state.lease);
        let input = match (&request, command) {
            (_, Some(command)) => LogInput::Propose {
                seq,
                model: ModelId::KEYS,
                share: BudgetShare::FULL,
                command: keys::encode(&command),
            },
            (LockRequest::KeepAlive, None) => LogInput::Query { seq, query: keep_alive(lease) },
            (_, None) => LogInput::Read { seq },
        };
        state.pending = Some(PendingLockRequest { request, since, origin });
        let epoch = self.nodes[member].epoch;
        let client = FIRST_LOCK_CLIENT + number;
        self.pending_requests.insert((member, epoch, seq), (client, operation));
        self.events.schedule_after(
            REQUEST_TIMEOUT_NANOS,
            WorldEvent::ClientOutcome { client, operation, response: ClientResponse::TimedOut },
        );
        self.enqueue_input(member, StageInput::Log(input))
    }

    pub(super) fn on_lock_response(
        &mut self,
        number: usize,
        operation: u64,
        response: ClientResponse,
    ) -> CheckResult {
        let members = self.plan.members as u64;
        let Some(lock_clients) = &mut self.lock_clients else { return Ok(()) };
        let state = &mut lock_clients.clients[number];
        if state.operation != operation {
            return Ok(());
        }
        let Some(PendingLockRequest { request, since, origin }) = state.pending.take() else { return Ok(()) };
        let member = state.member;
        self.pending_requests.retain(|_, request| *request != (FIRST_LOCK_CLIENT + number, operation));
        self.trace(|| {
            format!(
                "lock client {number} receives the result of {request:?}: {}",
                describe_response(&response)
            )
        });
        match response {
            ClientResponse::Applied(applied) => {
                self.on_lock_command_applied(number, member, request, since, origin, *applied)
            }
            ClientResponse::ReadIndex { index } => {
                let LockRequest::ReadQueue(floor) = request else { return Ok(()) };
                self.oracle.check_read_index(floor, index)?;
                self.read_lock_queue(number, member, floor)
            }
            ClientResponse::Lease(result) => {
                let state =
                    &mut self.lock_clients.as_mut().expect("the world has lock clients").clients[number];
                match result {
                    LeaseStatus::Alive { ttl_seconds, .. } => {
                        state.alive_until = state.alive_until.max(guaranteed_alive_until(since, ttl_seconds));
                        let lease = state.lease;
                        self.oracle.record_lease_confirmed(lease, since, ttl_seconds);
                    }
                    LeaseStatus::NotFound => state.reset(),
                }
                Ok(())
            }
            ClientResponse::Rejected(_) | ClientResponse::MemberCrashed | ClientResponse::TimedOut => {
                let state =
                    &mut self.lock_clients.as_mut().expect("the world has lock clients").clients[number];
                state.member = state.rng.below(members) as usize;
                // A grant, put or delete with an unknown outcome may have been applied. A grant is never
                // retried with the same ID.
                if matches!(request, LockRequest::Grant) {
                    state.reset();
                }
                if matches!(request, LockRequest::Release) {
                    state.abandoned.clear();
                    state.reset();
                }
                let Some(origin) = origin else { return Ok(()) };
                let is_definite = matches!(&response, ClientResponse::Rejected(error) if !matches!(
                    error,
                    RequestError::LeaderChanged | RequestError::TimedOut | RequestError::Stopped { .. }
                ));
                self.oracle.check_failure(origin, is_definite)
            }
        }
    }

    fn on_lock_command_applied(
        &mut self,
        number: usize,
        member: usize,
        request: LockRequest,
        since: u64,
        origin: Option<RequestOrigin>,
        applied: AppliedResult,
    ) -> CheckResult {
        let (Some(origin), Replied::Model(ModelReply::Keys(reply))) = (origin, applied.reply) else {
            return Ok(());
        };
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let loaded = load_reply(&running.stages.store, reply.clone()).ok();
        let reply = loaded.clone().unwrap_or_else(|| reply.outline().clone());
        let checked = loaded.map(quorate_models::CommandResult::Keys);
        self.oracle.check_response(origin, applied.index, checked.as_ref())?;
        let faults_active = self.faults_active;
        let Some(lock_clients) = &mut self.lock_clients else { return Ok(()) };
        let state = &mut lock_clients.clients[number];
        match (request, reply) {
            (LockRequest::Grant, KeysResult::LeaseGrant { id, ttl_seconds, .. }) => {
                state.alive_until = guaranteed_alive_until(since, ttl_seconds);
                self.oracle.record_lease_confirmed(id, since, ttl_seconds);
            }
            (LockRequest::Enqueue, KeysResult::Txn(txn)) if txn.succeeded => {
                state.queue_revision = Some(txn.revision.0 as i64)
            }
            (LockRequest::Enqueue, KeysResult::Txn(txn)) => {
                // The key was already created by a request whose response was lost.
                let own = txn.responses.first().and_then(|response| match response {
                    OpResult::Range(range) => range.kvs.first().map(|kv| kv.meta.create_revision.0 as i64),
                    _ => None,
                });
                state.queue_revision = own;
            }
            (LockRequest::Fenced { token, latest_token }, KeysResult::Txn(txn)) => {
                if txn.succeeded {
                    return self.check_guarded_write(number, txn.revision, token, latest_token);
                }
                if state.queue_revision == Some(token) {
                    state.reset();
                } else {
                    state.abandoned.clear();
                    self.count("locks: stale commit rejected");
                }
            }
            (LockRequest::Release, KeysResult::Txn(_)) => {
                state.reset();
                state.acquisitions += u64::from(!faults_active);
                self.count("locks: released");
            }
            // The lease has expired.
            (_, KeysResult::Rejected { .. }) => state.reset(),
            _ => {}
        }
        Ok(())
    }

    /// Checks that the tokens of guarded writes increase with their revisions, and that no write succeeds
    /// after a later holder acquired the lock.
    fn check_guarded_write(
        &mut self,
        number: usize,
        revision: Revision,
        token: i64,
        latest_token: i64,
    ) -> CheckResult {
        self.count("locks: guarded write");
        ensure!(
            token >= latest_token,
            "lock client {number} wrote the guarded key with token {token} after token {latest_token} \
             was issued"
        );
        let Some(lock_clients) = &mut self.lock_clients else { return Ok(()) };
        let at = revision.0 as i64;
        let before = lock_clients.guarded_writes.range(..at).next_back().map(|(_, token)| *token);
        let after = lock_clients.guarded_writes.range(at + 1..).next().map(|(_, token)| *token);
        ensure!(
            before.is_none_or(|before| before <= token) && after.is_none_or(|after| token <= after),
            "the write with token {token} at revision {at} is out of order between tokens {before:?} and \
             {after:?}"
        );
        lock_clients.guarded_writes.insert(at, token);
        Ok(())
    }

    /// Reads the lock queue. The client whose key is first holds the lock.
    fn read_lock_queue(&mut self, number: usize, member: usize, floor: ObservedFloor) -> CheckResult {
        let now = self.events.now();
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let store = &running.stages.store;
        let _pin = store.pin();
        let result = keys::range(store, &queue_query()).and_then(|reply| load_range(store, reply));
        let Ok(reply) = &result else { return Ok(()) };
        let first = reply.kvs.iter().min_by_key(|kv| kv.meta.create_revision);
        let first = first.map(|kv| (kv.key.clone(), kv.meta.create_revision.0 as i64));
        let Some(lock_clients) = &mut self.lock_clients else { return Ok(()) };
        let state = &lock_clients.clients[number];
        let own_entry = (state.key(), state.queue_revision.unwrap_or_default());
        let is_queued = reply.kvs.iter().any(|kv| kv.key == own_entry.0);
        self.oracle.check_read(member, Some(floor), &queue_query(), result)?;
        let state = &mut lock_clients.clients[number];
        if first.as_ref() != Some(&own_entry) {
            if !is_queued {
                state.reset();
            }
            return Ok(());
        }
        if now >= state.alive_until {
            return Ok(());
        }
        state.holds_lock = true;
        let token = own_entry.1;
        for (other, lock_client) in
            lock_clients.clients.iter().enumerate().filter(|(other, _)| *other != number)
        {
            ensure!(
                !lock_client.holds_lock || lock_client.alive_until <= now || lock_client.is_releasing(),
                "lock client {number} acquired the lock while lock client {other} definitely holds it"
            );
        }
        ensure!(
            token > lock_clients.latest_token,
            "token {token} was issued after token {}",
            lock_clients.latest_token
        );
        lock_clients.latest_token = token;
        self.count("locks: acquired");
        Ok(())
    }
}

impl LockClient {
    fn is_releasing(&self) -> bool {
        matches!(&self.pending, Some(PendingLockRequest { request: LockRequest::Release, .. }))
    }
}

fn describe_response(response: &ClientResponse) -> String {
    match response {
        ClientResponse::Applied(applied) => format!("{:?}", applied.reply),
        ClientResponse::ReadIndex { index } => format!("read index {index}"),
        ClientResponse::Lease(result) => format!("{result:?}"),
        ClientResponse::Rejected(error) => error.to_string(),
        ClientResponse::MemberCrashed => "the member crashed".to_owned(),
        ClientResponse::TimedOut => "timed out".to_owned(),
    }
}

/// Returns the time until which a lease that was requested at `since` is guaranteed to be alive. Clocks drift
/// by less than 0.5%.
fn guaranteed_alive_until(since: u64, ttl_seconds: i64) -> u64 {
    since + ttl_seconds.unsigned_abs() * 995 * MILLI
}
