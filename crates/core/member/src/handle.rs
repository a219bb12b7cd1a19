//! The interface through which the client APIs and embedding programs use a running member.
//!
//! A [`MemberHandle`] is cheap to clone and works from any thread and any async runtime.
//!
//! Invariants:
//!
//! - Every accepted request gets exactly one response: its result, or an error that says whether the outcome
//!   is known. A request is never proposed twice.
//! - The index returned by [`MemberHandle::read_index`] is visible in the tables of [`MemberHandle::store`].

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId};
use quorate_models::{BudgetShare, ChangeFeeds, LeaderState, Model, RegisteredModel, keys, tree};
use quorate_replica::envelope::COMMAND_BYTES_MAX;
use quorate_replica::joining::{ClusterOfCopies, JoinPolicy};
use quorate_replica::membership::{Member, MemberList, MembershipRequest};
use quorate_replica::pipeline::{LogInput, RepairOutcome, TransferInput};
use quorate_replica::{
    AppliedResult, LogView, MemberIdentity, MembershipRejection, ProposalResult, ReplicaStatus,
    ReplicationStatistics, RequestError, VisibleState,
};
use quorate_store::{BodyError, BodyLocation, Store, Tables};
use quorate_tls::TlsConnector;
use tokio::sync::{broadcast, oneshot, watch};

use crate::cost::MeteredResult;
use crate::large_commands::LargeCommandLimits;
use crate::locks::locked;
use crate::metrics::Metrics;
use crate::runtime::{BlockingPool, Inbox, InboxFull, LogQueue, runs_stages_inline};
use crate::shutdown_drain::ShutdownDrain;
use crate::waiters::{PendingRequests, RequestWaiter, SharedRead, WaiterSelector};
use crate::watchdog::Stall;

/// How long a read of a corrupt record waits for a peer's copy.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long monitoring waits for the tables' lock, and the interval at which it tries to take it.
const MONITORING_LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const MONITORING_LOCK_INTERVAL: Duration = Duration::from_millis(1);
/// The number of repair outcomes buffered for readers that are waiting for a repair.
pub(crate) const REPAIR_OUTCOMES_BUFFERED: usize = 512;

/// The query and result types of a model's leader state.
type LeaderQueryOf<M> = <<M as Model>::LeaderState as LeaderState<M>>::Query;
type LeaderQueryResultOf<M> = <<M as Model>::LeaderState as LeaderState<M>>::QueryResult;

/// The state shared between the member's threads and all clones of its handle.
pub(crate) struct SharedMemberState {
    pub identity: MemberIdentity,
    pub store: Store,
    pub feeds: ChangeFeeds,
    pub metrics: Arc<Metrics>,
    pub log: Arc<LogQueue>,
    pub pool: BlockingPool,
    pub transfer: Arc<Inbox<TransferInput>>,
    pub sequence: AtomicU64,
    pub pending: Mutex<PendingRequests>,
    pub status: RwLock<ReplicaStatus>,
    /// Published by the watchdog and not as part of `status`, because the log loop may be what is stalled.
    pub stall: Mutex<Option<Stall>>,
    pub members: RwLock<Arc<Vec<Member>>>,
    /// The same list as `members`, including the record of removed members.
    pub member_list: RwLock<Arc<MemberList>>,
    pub visible: watch::Sender<VisibleState>,
    pub is_leader: watch::Sender<bool>,
    /// Whether everything that may have been visible before the last restart is visible again.
    pub replayed: watch::Sender<bool>,
    /// Broadcasts the outcome of each repair of a corrupt record.
    pub repair_outcomes: broadcast::Sender<(BodyLocation, RepairOutcome)>,
    pub request_timeout: Duration,
    pub request_bytes_max: usize,
    /// The concurrency limits for commands that are too large for one log entry.
    pub large_command_limits: LargeCommandLimits,
    /// Chunks of large commands wait while the memtables have fewer free bytes than this.
    pub chunk_memtable_free_bytes_min: u64,
    pub election_timeout: Duration,
    pub join_policy: JoinPolicy,
    /// The connector for peers that use TLS.
    pub connector: Option<Arc<TlsConnector>>,
    /// The number of admissions of joining members that this member is currently running.
    pub active_admissions: AtomicUsize,
    /// The tokens that authenticate this member to its peers.
    pub peer_tokens: Arc<Mutex<quorate_replica::peering::PeerTokens>>,
    /// Peer URLs at which other nodes may be running. See [`MemberHandle::set_peer_hints`].
    pub peer_hints: Mutex<Vec<String>>,
    pub advertised_peer_urls: Vec<String>,
    /// The cluster that this member bootstraps when it resumes, if all nodes have a copy of its directory.
    pub cluster_of_copies: Mutex<Option<ClusterOfCopies>>,
    /// Whether this member has moved and is not a voter again yet.
    pub is_moving: AtomicBool,
    /// The disk that holds the data directory, or `None` if the data is in memory.
    pub data_disk: Option<Arc<dyn quorate_disk::Disk>>,
}

impl SharedMemberState {
    /// Publishes `members` as the member list that the client APIs see.
    pub fn publish_members(&self, members: &MemberList) {
        self.is_moving
            .store(members.get(self.identity.member).is_some_and(Member::is_moving), Ordering::Release);
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(members.to_vec());
        *self.member_list.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(members.clone());
    }
}

/// A handle to a running member.
#[derive(Clone)]
pub struct MemberHandle {
    pub(crate) shared: Arc<SharedMemberState>,
}

impl MemberHandle {
    /// Returns this member's identity.
    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        self.shared.identity
    }

    /// Returns the store, for reads. Callers should pin a revision (see [`Self::visible`]) and hold the lock
    /// only briefly.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    /// Returns the change feeds, one for each model.
    #[must_use]
    pub fn feeds(&self) -> &ChangeFeeds {
        &self.shared.feeds
    }

    /// Returns the change feed of the keys model, for watchers.
    #[must_use]
    pub fn feed(&self) -> &Arc<keys::watch::KeysFeed> {
        &self.shared.feeds.keys
    }

    /// Returns the change feed of the tree model, for watchers.
    #[must_use]
    pub fn tree_feed(&self) -> &Arc<tree::Feed> {
        &self.shared.feeds.tree
    }

    /// Returns this member's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Returns a receiver that tracks whether this member is the leader.
    #[must_use]
    pub fn watch_leadership(&self) -> watch::Receiver<bool> {
        self.shared.is_leader.subscribe()
    }

    /// Returns a receiver that tracks the state visible to reads.
    #[must_use]
    pub fn visible(&self) -> watch::Receiver<VisibleState> {
        self.shared.visible.subscribe()
    }

    /// Returns this member's local replication status.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let mut status = self.shared.status.read().unwrap_or_else(PoisonError::into_inner).clone();
        // The log loop learns the applied index with a delay, but a client that already has its response
        // expects the status to include its write.
        status.applied = status.applied.max(self.shared.visible.borrow().index);
        status.committed = status.committed.max(status.applied);
        status
    }

    /// Returns an error while a part of this member makes no progress. A health check must call this before
    /// it reads the tables or waits for the log, either of which may block during a stall.
    pub fn check_progress(&self) -> Result<(), Stall> {
        locked(&self.shared.stall).clone().map_or(Ok(()), Err)
    }

    /// Calls `read` with the tables, without ever blocking the thread. Returns `None` if their lock seems to
    /// be stuck. This is for health checks and metrics, which are needed most at that time.
    pub async fn try_read_tables<T>(&self, read: impl FnOnce(&Tables) -> T) -> Option<T> {
        let deadline = tokio::time::Instant::now() + MONITORING_LOCK_TIMEOUT;
        loop {
            if let Some(tables) = self.shared.store.try_read() {
                return Some(read(&tables));
            }
            if self.check_progress().is_err() || tokio::time::Instant::now() >= deadline {
                return None;
            }
            tokio::time::sleep(MONITORING_LOCK_INTERVAL).await;
        }
    }

    /// Returns the members of the cluster as this member knows them. The list may be stale.
    #[must_use]
    pub fn members(&self) -> Arc<Vec<Member>> {
        self.shared.members.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether `id` is this member or a peer that it is connected to.
    #[must_use]
    pub fn is_connected(&self, id: MemberId) -> bool {
        let local_id = self.identity().member;
        id == local_id || self.metrics().is_peer_connected(local_id, id)
    }

    /// Returns whether `id` is a former member, according to the local member list.
    #[must_use]
    pub fn was_removed(&self, id: MemberId) -> bool {
        self.shared.member_list.read().unwrap_or_else(PoisonError::into_inner).was_removed(id)
    }

    /// Proposes a command and waits until this member has applied it.
    ///
    /// Any member accepts proposals; a follower forwards them to the leader. `command` must use the encoding
    /// of the model `M`. A command that is too large for one log entry is sent in chunks.
    pub async fn propose<M: RegisteredModel>(
        &self,
        command: Bytes,
    ) -> Result<AppliedResult<M::CommandResult>, RequestError> {
        self.propose_metered::<M>(command, BudgetShare::FULL).await.map(|metered| metered.applied)
    }

    /// Like [`Self::propose`], but grants the command only `share` of the work budget, and also returns the cost
    /// of applying it. A command that is sent in chunks always has the whole budget.
    pub async fn propose_metered<M: RegisteredModel>(
        &self,
        command: Bytes,
        share: BudgetShare,
    ) -> Result<MeteredResult<M::CommandResult>, RequestError> {
        check_size(command.len(), self.shared.request_bytes_max)?;
        let MeteredResult { applied, cost } = if command.len() > COMMAND_BYTES_MAX {
            // Boxed so that the future for small commands stays small.
            Box::pin(self.propose_large(M::ID, command)).await?
        } else {
            self.submit_proposal(|seq| LogInput::Propose { seq, model: M::ID, share, command }).await?
        };
        Ok(MeteredResult { applied: into_model_result::<M>(applied), cost })
    }

    /// Returns the maximum size of a command that [`MemberHandle::propose`] accepts.
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        self.shared.request_bytes_max
    }

    /// Returns the time without a leader after which a member starts an election.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.shared.election_timeout
    }

    /// Returns a monitor for the requests that are still in flight during shutdown.
    #[must_use]
    pub fn shutdown_drain(&self) -> ShutdownDrain {
        ShutdownDrain { handle: self.clone(), leaderless_since: None }
    }

    /// Proposes a membership change and waits until this member has applied it.
    pub async fn change_membership(&self, request: MembershipRequest) -> Result<Vec<Member>, RequestError> {
        request.check_limits().map_err(|reason| RequestError::Rejected { reason })?;
        let metered = self.submit_proposal(|seq| LogInput::ChangeMembership { seq, request }).await?;
        match metered.applied.reply {
            ProposalResult::Members(members) => Ok(members),
            ProposalResult::Model(_) => unreachable!("a membership entry returns a member list"),
        }
    }

    /// Has the cluster skip the log entry at `index`, at which apply is paused, and waits until this member has
    /// resumed. The entry's command then has no effect on any member.
    ///
    /// The leader refuses if it is not paused at that entry, or if a reachable member has applied it. It cannot
    /// know whether an unreachable member or an earlier run did, and acknowledged the command to its client.
    pub async fn skip_entry(&self, index: LogIndex) -> Result<(), RequestError> {
        self.change_membership(MembershipRequest::SkipEntry { index }).await.map(drop)
    }

    /// Publishes this member's name and client URLs, unless the member list already has them. Call this once
    /// the member is ready to serve.
    pub async fn publish(&self, name: &str, client_urls: &[String]) -> Result<(), RequestError> {
        let id = self.identity().member;
        let is_up_to_date = |member: &Member| {
            member.id == id && member.name == name && member.client_urls == client_urls && !member.is_joining
        };
        if self.members().iter().any(is_up_to_date) {
            return Ok(());
        }
        let request =
            MembershipRequest::Publish { id, name: name.to_owned(), client_urls: client_urls.to_vec() };
        self.change_membership(request).await.map(|_| ())
    }

    pub(crate) async fn submit_proposal(
        &self,
        input: impl FnOnce(u64) -> LogInput,
    ) -> Result<MeteredResult, RequestError> {
        self.send_and_wait(|pending| &mut pending.proposals, input, self.shared.request_timeout).await
    }

    /// Sends an input to the log loop under a new sequence number and waits for the response.
    pub(crate) async fn send_and_wait<T>(
        &self,
        queue: WaiterSelector<T>,
        input: impl FnOnce(u64) -> LogInput,
        timeout: Duration,
    ) -> Result<T, RequestError> {
        let seq = self.shared.sequence.fetch_add(1, Ordering::Relaxed);
        let (waiter, outcome) = RequestWaiter::on_current_thread();
        queue(&mut locked(&self.shared.pending)).insert(seq, waiter);
        let guard = WaiterGuard { shared: &self.shared, seq, queue };
        self.shared.log.submit(input(seq)).map_err(|_| RequestError::Overloaded)?;
        let outcome = tokio::time::timeout(timeout, outcome).await;
        drop(guard);
        match outcome {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(RequestError::Stopped { reason: "the member stopped".to_owned() }),
            Err(_) => Err(RequestError::TimedOut),
        }
    }

    /// Waits until every write acknowledged by any member before this call is visible locally, and returns
    /// the read index.
    ///
    /// Only one quorum round is in flight at a time. All calls that arrive during a round share the next one.
    pub async fn read_index(&self) -> Result<LogIndex, RequestError> {
        let outcome = if runs_stages_inline() {
            SharedRead::join(self).outcome().await
        } else {
            // Boxed so that the futures of the API handlers stay small.
            Box::pin(self.read_index_unshared()).await
        };
        let outcome = match outcome {
            Ok(index) if self.is_moving() => Box::pin(self.wait_for_promotion()).await.map(|()| index),
            outcome => outcome,
        };
        match &outcome {
            Ok(_) => {}
            Err(RequestError::TimedOut) => self.shared.metrics.reads_timed_out.inc(),
            Err(_) => self.shared.metrics.reads_failed.inc(),
        }
        outcome
    }

    pub(crate) async fn read_index_unshared(&self) -> Result<LogIndex, RequestError> {
        self.send_and_wait(
            |pending| &mut pending.reads,
            |seq| LogInput::Read { seq },
            self.shared.request_timeout,
        )
        .await
    }

    /// Returns an error if this member has failed, for example because its data diverged from its peers'. A
    /// failed member must not serve reads. [`Self::read_index`] makes this check itself, so only reads that
    /// bypass it need to call this.
    pub fn check_serving(&self) -> Result<(), RequestError> {
        self.status().failed.map_or(Ok(()), |reason| Err(RequestError::Stopped { reason }))
    }

    /// Waits until the log has been replayed after a restart. Call this before any read that does not use
    /// [`Self::read_index`].
    ///
    /// A restarted member briefly exposes an older state than it did before the restart. That period ends
    /// when it has reapplied the log as far as it may have been applied before, or when it has had no leader
    /// for ten election timeouts. This function waits for at most the request timeout.
    pub async fn replayed(&self) -> Result<(), RequestError> {
        if *self.shared.replayed.borrow() {
            return Ok(());
        }
        let result =
            Box::pin(tokio::time::timeout(self.shared.request_timeout, self.wait_for_replay())).await;
        result.map_err(|_| RequestError::Replaying)
    }

    /// Returns the status once its indexes, and the revisions in the tables, are no lower than before a restart.
    /// It does not wait for a replay that is paused or stalled.
    pub async fn status_after_replay(&self) -> Result<ReplicaStatus, RequestError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(10);
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        loop {
            let status = self.status();
            if status.may_be_reported() || self.check_progress().is_err() {
                return Ok(status);
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(RequestError::Replaying);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits like [`Self::replayed`], but without a timeout.
    pub async fn wait_for_replay(&self) {
        // The sender lives as long as this handle, so the wait cannot fail.
        let _ = self.shared.replayed.subscribe().wait_for(|replayed| *replayed).await;
    }

    /// Queries the state of the model `M` that only the leader holds. Any member accepts the query. Queries
    /// are idempotent, so a lost one is retried until the request times out.
    pub async fn query_leader<M: RegisteredModel>(
        &self,
        query: LeaderQueryOf<M>,
    ) -> Result<LeaderQueryResultOf<M>, RequestError> {
        const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        loop {
            let input = |seq| LogInput::Query { seq, query: M::wrap_query(query) };
            match self.send_and_wait(|pending| &mut pending.queries, input, ATTEMPT_TIMEOUT).await {
                Err(RequestError::TimedOut) if tokio::time::Instant::now() < deadline => {}
                outcome => {
                    return outcome.map(|result| {
                        M::unwrap_query_result(result).expect("a query result belongs to the queried model")
                    });
                }
            }
        }
    }

    /// Transfers leadership to `to` and returns once `to` is the leader. Any member accepts the request; a
    /// follower forwards it to the leader. If the leader changes in the meantime, the request is sent to the
    /// new leader.
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), RequestError> {
        let is_voter = self.members().iter().any(|member| member.id == to && !member.is_learner);
        if !is_voter {
            return Err(RequestError::Rejected { reason: MembershipRejection::BadTransferee });
        }
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        let mut next_request_at = tokio::time::Instant::now();
        loop {
            let ReplicaStatus { leader, failed, .. } = self.status();
            let now = tokio::time::Instant::now();
            match failed {
                Some(reason) => return Err(RequestError::Stopped { reason }),
                None if leader == Some(to) => return Ok(()),
                None if now > deadline => return Err(RequestError::TimedOut),
                // A leader abandons a transfer after one election timeout, so repeating the request later is
                // harmless.
                None if leader.is_some() && now >= next_request_at => {
                    let input = LogInput::TransferLeadership { to };
                    self.shared.log.inbox.push(input).map_err(|InboxFull| RequestError::Overloaded)?;
                    next_request_at = now + 2 * self.shared.election_timeout;
                }
                None => {}
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the entries of this member's log starting at `from`, limited to `entries_max` entries and
    /// about one megabyte.
    pub async fn log_view(&self, from: LogIndex, entries_max: usize) -> Result<LogView, RequestError> {
        let input = |seq| LogInput::ReadLog { seq, from, entries_max };
        self.send_and_wait(|pending| &mut pending.logs, input, self.shared.request_timeout).await
    }

    /// Returns the append statistics that this member has collected since it started.
    pub async fn statistics(&self) -> Result<ReplicationStatistics, RequestError> {
        let input = |seq| LogInput::Statistics { seq };
        self.send_and_wait(|pending| &mut pending.statistics, input, self.shared.request_timeout).await
    }

    /// Requests a checkpoint that covers everything applied so far and waits until it is durable. Returns the
    /// index of the checkpoint.
    pub async fn checkpoint(&self) -> Result<LogIndex, RequestError> {
        let target_index = self.shared.visible.borrow().index;
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        while self.shared.store.durable_index() < target_index {
            self.check_serving()?;
            if tokio::time::Instant::now() > deadline {
                return Err(RequestError::TimedOut);
            }
            // The request is repeated because a checkpoint that was already running may cover a lower index.
            self.shared.log.inbox.push(LogInput::Checkpoint).map_err(|InboxFull| RequestError::Overloaded)?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(self.shared.store.durable_index())
    }

    /// Runs `work` on a thread that may block on disk I/O. Returns `None` if the member is stopping.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.shared.store.clone();
        let (sender, outcome) = oneshot::channel();
        self.shared.pool.run(move || {
            let _ = sender.send(work(&store));
        });
        outcome.await.ok()
    }

    /// Reads a body from memory if possible, and otherwise on a thread that may block on disk I/O.
    ///
    /// A corrupt body is requested from the other members. The read fails if no member has it or if the
    /// repair takes longer than `REPAIR_TIMEOUT`.
    pub async fn load(&self, location: BodyLocation) -> Result<Bytes, BodyError> {
        match self.shared.store.try_load(location) {
            Ok(Some(body)) => Ok(body),
            // Boxed so that the futures of the API handlers stay small.
            _ => Box::pin(self.load_or_repair(location)).await,
        }
    }

    async fn load_or_repair(&self, location: BodyLocation) -> Result<Bytes, BodyError> {
        let deadline = tokio::time::Instant::now() + REPAIR_TIMEOUT;
        let loaded = self.load_once(location).await;
        if matches!(loaded, Err(BodyError::Corrupt { .. })) && self.request_repair(location, deadline).await {
            return self.load_once(location).await;
        }
        loaded
    }

    async fn load_once(&self, location: BodyLocation) -> Result<Bytes, BodyError> {
        let loaded = self.blocking(move |store| store.load(location)).await;
        loaded.unwrap_or(Err(BodyError::SegmentDeleted { segment: location.segment }))
    }

    /// Requests the repair of the record at `location` and waits for it. Returns true if the record should be
    /// read again.
    async fn request_repair(&self, location: BodyLocation, deadline: tokio::time::Instant) -> bool {
        const BUSY_RETRY_DELAY: Duration = Duration::from_millis(200);
        let mut outcomes = self.shared.repair_outcomes.subscribe();
        self.shared.transfer.force_push(TransferInput::Repair(location));
        loop {
            match tokio::time::timeout_at(deadline, outcomes.recv()).await {
                Ok(Ok((repaired_location, outcome))) if repaired_location == location => match outcome {
                    RepairOutcome::Done => return true,
                    RepairOutcome::Lost => return false,
                    RepairOutcome::Busy => {
                        tokio::time::sleep(BUSY_RETRY_DELAY).await;
                        self.shared.transfer.force_push(TransferInput::Repair(location));
                    }
                },
                Ok(Ok(_)) => {}
                // The outcome may have been among the missed messages. Reading the record again shows whether
                // it was repaired.
                Ok(Err(broadcast::error::RecvError::Lagged(_))) => return true,
                Ok(Err(broadcast::error::RecvError::Closed)) | Err(_) => return false,
            }
        }
    }
}

fn check_size(bytes: usize, bytes_max: usize) -> Result<(), RequestError> {
    if bytes > bytes_max { Err(RequestError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
}

pub(crate) fn into_model_result<M: RegisteredModel>(
    applied: AppliedResult,
) -> AppliedResult<M::CommandResult> {
    let extract =
        |reply| if let ProposalResult::Model(reply) = reply { M::unwrap_result(reply) } else { None };
    applied.try_map(extract).expect("a command result belongs to the model of the command")
}

/// Removes a request's waiter when the caller cancels or times out, so that waiters do not accumulate.
struct WaiterGuard<'a, T> {
    shared: &'a SharedMemberState,
    seq: u64,
    queue: WaiterSelector<T>,
}

impl<T> Drop for WaiterGuard<'_, T> {
    fn drop(&mut self) {
        (self.queue)(&mut locked(&self.shared.pending)).remove(&self.seq);
    }
}
