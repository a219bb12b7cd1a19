//! What faces and embedding programs hold of a running member.
//!
//! A [`Handle`] is cheap to clone and works from any thread and any async runtime. Invariants:
//!
//! - Each accepted request is answered exactly once: with its outcome, or with an error that says whether the outcome
//!   is known. A request is never proposed twice.
//! - What [`Handle::read_index`] returned is visible in the tables of [`Handle::store`].

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId};
use quorate_models::{Feeds, Leader, Listed, Model, keys, tree};
use quorate_replica::envelope::COMMAND_BYTES_MAX;
use quorate_replica::joining::Admits;
use quorate_replica::membership::{Member, MemberList, MembershipRequest};
use quorate_replica::pipeline::{LogInput, Mended, TransferInput};
use quorate_replica::{
    Applied, MemberIdentity, LogView, MembershipRefusal, Reply, RequestError, Statistics, Status, Visible,
};
use quorate_store::{BodyError, Location, Store};
use quorate_tls::Connector;
use tokio::sync::{broadcast, oneshot, watch};

use crate::large::Turns;
use crate::last_requests::LastRequests;
use crate::locks::locked;
use crate::metrics::Metrics;
use crate::shell::{Full, Inbox, LogQueue, Pool, is_lent};
use crate::waiting::{Queue, SharedRead, Waiter, Waiting};

/// A read of a damaged record waits for so long until a peer's copy is here.
pub const MENDING_PATIENCE: Duration = Duration::from_secs(5);
/// What became of so many damaged records is kept for those who wait for one.
pub(crate) const MENDED_KEPT: usize = 512;

/// What is asked of a model's leader, and what it answers.
type QuestionOf<M> = <<M as Model>::Leader as Leader<M>>::Question;
type AnswerOf<M> = <<M as Model>::Leader as Leader<M>>::Answer;

pub(crate) struct Shared {
    pub identity: MemberIdentity,
    pub store: Store,
    pub feeds: Feeds,
    pub metrics: Arc<Metrics>,
    pub log: Arc<LogQueue>,
    pub pool: Pool,
    pub transfer: Arc<Inbox<TransferInput>>,
    pub sequence: AtomicU64,
    pub waiting: Mutex<Waiting>,
    pub status: RwLock<Status>,
    pub members: RwLock<Arc<Vec<Member>>>,
    /// The same, with those that were removed.
    pub member_list: RwLock<Arc<MemberList>>,
    pub visible: watch::Sender<Visible>,
    pub leads: watch::Sender<bool>,
    /// Whether everything that an earlier run may have shown is visible again.
    pub replayed: watch::Sender<bool>,
    /// Tells what became of damaged records.
    pub mended: broadcast::Sender<(Location, Mended)>,
    pub request_timeout: Duration,
    pub request_bytes_max: usize,
    /// Commands that no entry of the log has room for.
    pub large: Turns,
    /// Pieces of them wait while the fronts of the store have less room than this.
    pub front_room_of_pieces: u64,
    pub election_timeout: Duration,
    pub admits: Admits,
    /// Dials peers that have TLS.
    pub connector: Option<Arc<Connector>>,
    /// Admissions that this member has in hand for newcomers.
    pub hosting: AtomicUsize,
    /// What proves this member to the others.
    pub passes: Arc<Mutex<quorate_replica::roster::Passes>>,
    /// `None`: its data is in memory.
    pub data_disk: Option<Arc<dyn quorate_disk::Disk>>,
}

impl Shared {
    /// Makes `members` the list that faces see.
    pub fn list(&self, members: &MemberList) {
        *self.members.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(members.to_vec());
        *self.member_list.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(members.clone());
    }
}

/// A running member, as faces see it.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
}

impl Handle {
    #[must_use]
    pub fn identity(&self) -> MemberIdentity {
        self.shared.identity
    }

    /// The tables, for reads. Pin a revision (see [`Self::visible`]) and hold the lock briefly.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    /// The shared histories of recent changes, one a model.
    #[must_use]
    pub fn feeds(&self) -> &Feeds {
        &self.shared.feeds
    }

    /// The shared history of recent changes of the keys model, for watchers.
    #[must_use]
    pub fn feed(&self) -> &Arc<keys::watch::Feed> {
        &self.shared.feeds.keys
    }

    /// The shared history of recent changes of the tree model, for watchers.
    #[must_use]
    pub fn tree_feed(&self) -> &Arc<tree::Feed> {
        &self.shared.feeds.tree
    }

    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Whether this member leads, and a way to wait for a change.
    #[must_use]
    pub fn leads(&self) -> watch::Receiver<bool> {
        self.shared.leads.subscribe()
    }

    /// What is visible now, and a way to wait for more.
    #[must_use]
    pub fn visible(&self) -> watch::Receiver<Visible> {
        self.shared.visible.subscribe()
    }

    #[must_use]
    pub fn status(&self) -> Status {
        let mut status = self.shared.status.read().unwrap_or_else(PoisonError::into_inner).clone();
        // The log loop hears of it at leisure; whoever was answered already may expect to find it here.
        status.applied = status.applied.max(self.shared.visible.borrow().index);
        status.committed = status.committed.max(status.applied);
        status
    }

    #[must_use]
    pub fn members(&self) -> Arc<Vec<Member>> {
        self.shared.members.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// True of this member, and of those that it has a connection to.
    #[must_use]
    pub fn is_connected(&self, id: MemberId) -> bool {
        let own = self.identity().member;
        id == own || self.metrics().is_peer_connected(own, id)
    }

    /// True for a member that once was in the list and is not any more, as far as this member knows.
    #[must_use]
    pub fn was_removed(&self, id: MemberId) -> bool {
        self.shared.member_list.read().unwrap_or_else(PoisonError::into_inner).was_removed(id)
    }

    /// Puts a command into the log and waits until this member has applied it. Any member takes it; a follower passes
    /// it to the leader. `command` is in the encoding of the model `M`; one that no entry has room for goes in pieces.
    pub async fn propose<M: Listed>(&self, command: Bytes) -> Result<Applied<M::Reply>, RequestError> {
        fits(command.len(), self.shared.request_bytes_max)?;
        let applied = if command.len() > COMMAND_BYTES_MAX {
            // On the heap, so that whoever has a small command does not carry room for this.
            Box::pin(self.propose_large(M::ID, command)).await?
        } else {
            self.request(|seq| LogInput::Propose { seq, model: M::ID, command }).await?
        };
        Ok(of_model::<M>(applied))
    }

    /// The longest command that [`Handle::propose`] takes.
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        self.shared.request_bytes_max
    }

    /// For the time in which a stop waits for requests that are under way.
    #[must_use]
    pub fn last_requests(&self) -> LastRequests {
        LastRequests { handle: self.clone(), alone_since: None }
    }

    /// Proposes a membership change and waits until this member has applied it.
    pub async fn change_membership(&self, request: MembershipRequest) -> Result<Vec<Member>, RequestError> {
        fits(request.encode().len(), COMMAND_BYTES_MAX)?;
        let applied = self.request(|seq| LogInput::ChangeMembership { seq, request }).await?;
        match applied.reply {
            Reply::Members(members) => Ok(members),
            Reply::Model(_) => unreachable!("a membership entry answers with members"),
        }
    }

    /// Makes this member known under its name and client URLs, if the list says otherwise. Call it once it is ready.
    pub async fn publish(&self, name: &str, client_urls: &[String]) -> Result<(), RequestError> {
        let id = self.identity().member;
        let is_known = |member: &Member| {
            member.id == id && member.name == name && member.client_urls == client_urls && !member.is_joining
        };
        if self.members().iter().any(is_known) {
            return Ok(());
        }
        let request =
            MembershipRequest::Publish { id, name: name.to_owned(), client_urls: client_urls.to_vec() };
        self.change_membership(request).await.map(|_| ())
    }

    pub(crate) async fn request(&self, input: impl FnOnce(u64) -> LogInput) -> Result<Applied, RequestError> {
        self.ask(|waiting| &mut waiting.proposals, input, self.shared.request_timeout).await
    }

    /// Sends an input under a new sequence number and waits for the answer to it.
    pub(crate) async fn ask<T>(
        &self,
        queue: Queue<T>,
        input: impl FnOnce(u64) -> LogInput,
        patience: Duration,
    ) -> Result<T, RequestError> {
        let seq = self.shared.sequence.fetch_add(1, Ordering::Relaxed);
        let (waiter, outcome) = Waiter::here();
        queue(&mut locked(&self.shared.waiting)).insert(seq, waiter);
        let forget = Forget { shared: &self.shared, seq, queue };
        self.shared.log.feed(input(seq)).map_err(|_| RequestError::Overloaded)?;
        let outcome = tokio::time::timeout(patience, outcome).await;
        drop(forget);
        match outcome {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(RequestError::Stopped { reason: "the member stopped".to_owned() }),
            Err(_) => Err(RequestError::TimedOut),
        }
    }

    /// Waits until everything that was acknowledged anywhere before this call is visible here; returns that index.
    /// One quorum round is in flight at a time; all calls that come meanwhile share the next.
    pub async fn read_index(&self) -> Result<LogIndex, RequestError> {
        let outcome = if is_lent() {
            SharedRead::join(self).outcome().await
        } else {
            // On the heap, so that the calls of faces do not carry room for it.
            Box::pin(self.read_alone()).await
        };
        match &outcome {
            Ok(_) => {}
            Err(RequestError::TimedOut) => self.shared.metrics.reads_timed_out.inc(),
            Err(_) => self.shared.metrics.reads_failed.inc(),
        }
        outcome
    }

    pub(crate) async fn read_alone(&self) -> Result<LogIndex, RequestError> {
        self.ask(|waiting| &mut waiting.reads, |seq| LogInput::Read { seq }, self.shared.request_timeout)
            .await
    }

    /// A member that has failed, because its data differ from the others' for one, shows nothing of them any more.
    /// [`Self::read_index`] says so by itself; who reads without it asks here.
    pub fn check_serving(&self) -> Result<(), RequestError> {
        self.status().failed.map_or(Ok(()), |reason| Err(RequestError::Stopped { reason }))
    }

    /// To be waited for before something is read that no [`Self::read_index`] was asked for. A member that was started
    /// again has less to show, for a moment, than it had before: until it has applied its log again as far as it may have
    /// been, or has heard of no leader for ten election timeouts. Waits for a request's time at most.
    pub async fn replayed(&self) -> Result<(), RequestError> {
        if *self.shared.replayed.borrow() {
            return Ok(());
        }
        let ended = Box::pin(tokio::time::timeout(self.shared.request_timeout, self.replay_ends())).await;
        ended.map_err(|_| RequestError::Replaying)
    }

    /// The same for who may wait for as long as it takes.
    pub async fn replay_ends(&self) {
        // The sender lives as long as this handle.
        let _ = self.shared.replayed.subscribe().wait_for(|replayed| *replayed).await;
    }

    /// Asks the leader what only it knows of the model `M`. Any member takes it; asking twice does no harm, so a question
    /// that got lost on its way is asked again until the request times out.
    pub async fn ask_leader<M: Listed>(&self, question: QuestionOf<M>) -> Result<AnswerOf<M>, RequestError> {
        const PATIENCE: Duration = Duration::from_secs(1);
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        loop {
            let input = |seq| LogInput::Ask { seq, question: M::question(question) };
            match self.ask(|waiting| &mut waiting.questions, input, PATIENCE).await {
                Err(RequestError::TimedOut) if tokio::time::Instant::now() < deadline => {}
                outcome => {
                    return outcome
                        .map(|answer| M::answer(answer).expect("a model answers its own questions"));
                }
            }
        }
    }

    /// Hands leadership to `to`; returns once `to` leads. Any member takes it, a follower asks its leader; where the
    /// leader changes meanwhile, the next one is asked.
    pub async fn transfer_leadership(&self, to: MemberId) -> Result<(), RequestError> {
        let known = self.members().iter().any(|member| member.id == to && !member.is_learner);
        if !known {
            return Err(RequestError::Refused { reason: MembershipRefusal::BadTransferee });
        }
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        let mut ask_at = tokio::time::Instant::now();
        loop {
            let Status { leader, failed, .. } = self.status();
            let now = tokio::time::Instant::now();
            match failed {
                Some(reason) => return Err(RequestError::Stopped { reason }),
                None if leader == Some(to) => return Ok(()),
                None if now > deadline => return Err(RequestError::TimedOut),
                // A leader gives a transfer up after an election timeout; asking again then is harmless.
                None if leader.is_some() && now >= ask_at => {
                    let wanted = LogInput::TransferLeadership { to };
                    self.shared.log.inbox.push(wanted).map_err(|Full| RequestError::Overloaded)?;
                    ask_at = now + 2 * self.shared.election_timeout;
                }
                None => {}
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// What stands in this member's log from `from` on: at most `entries_max` entries, of about a megabyte.
    pub async fn log_view(&self, from: LogIndex, entries_max: usize) -> Result<LogView, RequestError> {
        let input = |seq| LogInput::ReadLog { seq, from, entries_max };
        self.ask(|waiting| &mut waiting.logs, input, self.shared.request_timeout).await
    }

    /// What this member has counted of its appends since its start.
    pub async fn statistics(&self) -> Result<Statistics, RequestError> {
        let input = |seq| LogInput::Statistics { seq };
        self.ask(|waiting| &mut waiting.statistics, input, self.shared.request_timeout).await
    }

    /// Asks for a checkpoint of what is applied now, and waits until one is durable; returns the index it is at.
    pub async fn checkpoint(&self) -> Result<LogIndex, RequestError> {
        let wanted = self.shared.visible.borrow().index;
        let deadline = tokio::time::Instant::now() + self.shared.request_timeout;
        while self.shared.store.durable_index() < wanted {
            self.check_serving()?;
            if tokio::time::Instant::now() > deadline {
                return Err(RequestError::TimedOut);
            }
            // Asked again: a checkpoint that was under way already may hold less.
            self.shared.log.inbox.push(LogInput::Checkpoint).map_err(|Full| RequestError::Overloaded)?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(self.shared.store.durable_index())
    }

    /// Runs `work` on a thread that may wait for the disk. `None`: the member is stopping.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.shared.store.clone();
        let (answer, outcome) = oneshot::channel();
        self.shared.pool.run(move || {
            let _ = answer.send(work(&store));
        });
        outcome.await.ok()
    }

    /// Reads a body, from memory where it is there, else on a thread that may wait for the disk. A damaged one is asked
    /// for at the other members; where that takes longer than [`MENDING_PATIENCE`], or none has it, it is an error.
    pub async fn load(&self, at: Location) -> Result<Bytes, BodyError> {
        match self.shared.store.try_load(at) {
            Ok(Some(body)) => Ok(body),
            // On the heap, so that the calls of faces do not carry room for it.
            _ => Box::pin(self.load_or_mend(at)).await,
        }
    }

    async fn load_or_mend(&self, at: Location) -> Result<Bytes, BodyError> {
        let deadline = tokio::time::Instant::now() + MENDING_PATIENCE;
        let loaded = self.load_once(at).await;
        if matches!(loaded, Err(BodyError::Corrupt { .. })) && self.mended(at, deadline).await {
            return self.load_once(at).await;
        }
        loaded
    }

    async fn load_once(&self, at: Location) -> Result<Bytes, BodyError> {
        let loaded = self.blocking(move |store| store.load(at)).await;
        loaded.unwrap_or(Err(BodyError::Gone { segment: at.segment }))
    }

    /// Has the record at `at` mended; true once it was.
    async fn mended(&self, at: Location, deadline: tokio::time::Instant) -> bool {
        const BUSY_PAUSE: Duration = Duration::from_millis(200);
        let mut ended = self.shared.mended.subscribe();
        self.shared.transfer.report(TransferInput::Mend(at));
        loop {
            match tokio::time::timeout_at(deadline, ended.recv()).await {
                Ok(Ok((place, outcome))) if place == at => match outcome {
                    Mended::Done => return true,
                    Mended::Lost => return false,
                    Mended::Busy => {
                        tokio::time::sleep(BUSY_PAUSE).await;
                        self.shared.transfer.report(TransferInput::Mend(at));
                    }
                },
                Ok(Ok(_)) => {}
                // Too many at once to tell: a look at the record does.
                Ok(Err(broadcast::error::RecvError::Lagged(_))) => return true,
                Ok(Err(broadcast::error::RecvError::Closed)) | Err(_) => return false,
            }
        }
    }
}

fn fits(bytes: usize, bytes_max: usize) -> Result<(), RequestError> {
    if bytes > bytes_max { Err(RequestError::TooLarge { bytes, bytes_max }) } else { Ok(()) }
}

pub(crate) fn of_model<M: Listed>(applied: Applied) -> Applied<M::Reply> {
    let own = |reply| if let Reply::Model(reply) = reply { M::reply(reply) } else { None };
    applied.of(own).expect("a model answers its own commands")
}

/// Forgets a request whose caller went away or gave up, so that nothing piles up.
struct Forget<'a, T> {
    shared: &'a Shared,
    seq: u64,
    queue: Queue<T>,
}

impl<T> Drop for Forget<'_, T> {
    fn drop(&mut self) {
        (self.queue)(&mut locked(&self.shared.waiting)).remove(&self.seq);
    }
}
