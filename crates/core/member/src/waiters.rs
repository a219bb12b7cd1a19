//! Pending requests and the delivery of their results.
//!
//! Invariant: each of the member's threads is woken only once per iteration, no matter how many of its
//! requests complete.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use quorate_ids::LogIndex;
use quorate_models::QueryResult;
use quorate_replica::{LogView, ReplicationStatistics, RequestError};
use tokio::runtime;
use tokio::sync::{Notify, oneshot};

use crate::cost::MeteredResult;
use crate::handle::{MemberHandle, SharedMemberState};
use crate::locks::locked;
use crate::runtime::runs_stages_inline;

pub(crate) type RequestResult<T> = Result<T, RequestError>;

/// The waiters of one kind, by sequence number.
pub(crate) type Waiters<T> = HashMap<u64, RequestWaiter<T>>;

/// A selector for one of the maps in [`PendingRequests`].
pub(crate) type WaiterSelector<T> = fn(&mut PendingRequests) -> &mut Waiters<T>;

/// The waiters of all requests that have been sent to the log loop and have no result yet.
#[derive(Default)]
pub(crate) struct PendingRequests {
    pub proposals: Waiters<MeteredResult>,
    pub reads: Waiters<LogIndex>,
    pub queries: Waiters<QueryResult>,
    pub logs: Waiters<LogView>,
    pub statistics: Waiters<ReplicationStatistics>,
}

/// The channel on which one request receives its result.
pub(crate) struct RequestWaiter<T> {
    sender: oneshot::Sender<RequestResult<T>>,
    /// The runtime that the waiter runs on, if that is one of the member's threads.
    runtime: Option<runtime::Handle>,
}

impl<T> RequestWaiter<T> {
    pub fn on_current_thread() -> (Self, oneshot::Receiver<RequestResult<T>>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, runtime: runs_stages_inline().then(runtime::Handle::current) }, receiver)
    }

    pub fn complete(self, outcome: RequestResult<T>) {
        // The caller may have stopped waiting.
        let _ = self.sender.send(outcome);
    }
}

impl SharedMemberState {
    /// Delivers results to the requests that are still waiting for them.
    pub fn complete_requests<T: Send + 'static>(
        &self,
        select: WaiterSelector<T>,
        outcomes: Vec<(u64, RequestResult<T>)>,
    ) {
        if outcomes.is_empty() {
            return;
        }
        let mut by_thread: Vec<Vec<(RequestWaiter<T>, RequestResult<T>)>> = Vec::new();
        let runtime = |waiter: &RequestWaiter<T>| waiter.runtime.as_ref().map(runtime::Handle::id);
        let mut pending = locked(&self.pending);
        for (seq, outcome) in outcomes {
            let Some(waiter) = select(&mut pending).remove(&seq) else { continue };
            match by_thread.iter_mut().find(|batch| runtime(&batch[0].0) == runtime(&waiter)) {
                Some(batch) => batch.push((waiter, outcome)),
                None => by_thread.push(vec![(waiter, outcome)]),
            }
        }
        drop(pending);
        for mut batch in by_thread {
            let runtime = batch[0].0.runtime.take().filter(|_| batch.len() > 1);
            let complete_all = || batch.into_iter().for_each(|(waiter, outcome)| waiter.complete(outcome));
            match runtime {
                Some(runtime) => drop(runtime.spawn(async move { complete_all() })),
                None => complete_all(),
            }
        }
    }

    /// Fails all pending requests because the member has stopped and will deliver no more results.
    pub fn fail_pending_requests(&self, reason: &str) {
        fn fail_waiters<T>(waiters: Waiters<T>, reason: &str) {
            for waiter in waiters.into_values() {
                waiter.complete(Err(RequestError::Stopped { reason: reason.to_owned() }));
            }
        }
        let PendingRequests { proposals, reads, queries, logs, statistics } =
            std::mem::take(&mut *locked(&self.pending));
        fail_waiters(proposals, reason);
        fail_waiters(reads, reason);
        fail_waiters(queries, reason);
        fail_waiters(logs, reason);
        fail_waiters(statistics, reason);
    }
}

/// A group of reads that arrived on one thread together and share one request to the log loop.
pub(crate) struct SharedRead {
    handle: MemberHandle,
    outcome: OnceLock<RequestResult<LogIndex>>,
    completed: Notify,
}

thread_local! {
    /// The shared read that has not been submitted yet. Its confirmation round therefore starts after every
    /// read that joins it.
    static UNSUBMITTED: RefCell<Option<Arc<SharedRead>>> = const { RefCell::new(None) };
}

impl SharedRead {
    /// Joins the current thread's shared read, which is submitted after the thread's other ready tasks have
    /// run. Must be called on one of the member's threads.
    pub fn join(handle: &MemberHandle) -> Arc<Self> {
        let unsubmitted = UNSUBMITTED.with_borrow(Clone::clone);
        if let Some(read) = unsubmitted.filter(|read| Arc::ptr_eq(&read.handle.shared, &handle.shared)) {
            return read;
        }
        let read =
            Arc::new(Self { handle: handle.clone(), outcome: OnceLock::new(), completed: Notify::new() });
        UNSUBMITTED.set(Some(read.clone()));
        let submitted = read.clone();
        tokio::spawn(async move {
            UNSUBMITTED.take();
            let outcome = submitted.handle.read_index_unshared().await;
            submitted.outcome.get_or_init(|| outcome);
            submitted.completed.notify_waiters();
        });
        read
    }

    pub async fn outcome(&self) -> RequestResult<LogIndex> {
        let completed = self.completed.notified();
        if self.outcome.get().is_none() {
            completed.await;
        }
        self.outcome.get().expect("the result is set before waiters are notified").clone()
    }
}
