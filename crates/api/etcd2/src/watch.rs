//! etcd v2 watches, which return the next matching event or stream all matching events.
//!
//! Invariants:
//!
//! - An idle watcher costs one registry entry and no work until an event matches.
//! - A watcher sees each event exactly once and in order, including when it switches from the history to live
//!   events.
//! - A watcher that disconnects or falls behind leaves no state behind.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{Response, request};
use quorate_ids::TreeIndex;
use quorate_member::MemberHandle;
use quorate_models::tree::{self, FeedEvent, HistorySearch, WatchId, WatchSet};
use quorate_net::fairness;
use quorate_net::listener::{Body, BodySender, body_channel};
use quorate_replica::VisibleState;
use tokio::sync::Notify;

use super::errors::{DURING_ELECTION, Error, RAFT_INTERNAL};
use super::params::WatchOptions;
use super::{Etcd2Thread, HandlerResult, keys};

/// The maximum number of events queued for one stream. The stream of a slower client is closed.
const STREAM_EVENTS_MAX: usize = 100;
/// The maximum number of bytes buffered for one stream's connection.
const STREAM_BYTES_MAX: usize = 1 << 20;
/// The number of events read from the feed, or scanned in the history, in one step.
const SLICE_EVENTS: usize = 256;

/// A message delivered to a watcher.
enum WatchMessage {
    Event(Arc<FeedEvent>),
    /// Events were missed and must be read from the history, if it still has them.
    Missed,
    /// The watcher's queue overflowed.
    TooSlow,
}

/// The live events queued for one watcher.
struct WatcherQueue {
    from: TreeIndex,
    queue: VecDeque<Arc<FeedEvent>>,
    /// The capacity of `queue`.
    events_max: usize,
    end: Option<WatchMessage>,
    arrived: Arc<Notify>,
}

#[derive(Default)]
struct WatchersState {
    set: WatchSet,
    queues: BTreeMap<WatchId, WatcherQueue>,
    /// The index of the next event to dispatch.
    next: TreeIndex,
}

/// The watchers of one network thread.
#[derive(Default)]
pub(super) struct WatcherRegistry {
    state: Mutex<WatchersState>,
    /// Notified when the first watcher is added. While there are no watchers, writes do not wake this thread.
    first_added: Notify,
}

impl WatcherRegistry {
    fn lock(&self) -> MutexGuard<'_, WatchersState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of watchers.
    pub(super) fn len(&self) -> usize {
        self.lock().set.len()
    }

    /// Dispatches events as they are applied, until the member stops.
    pub(super) async fn run(
        self: Arc<Self>,
        handle: MemberHandle,
        mut visible: tokio::sync::watch::Receiver<VisibleState>,
    ) {
        loop {
            while self.dispatch_batch(&handle) {
                tokio::task::yield_now().await;
            }
            if self.len() == 0 {
                self.first_added.notified().await;
            } else if visible.changed().await.is_err() {
                return;
            }
        }
    }

    /// Dispatches one batch of events. Returns `false` if there were none.
    fn dispatch_batch(&self, handle: &MemberHandle) -> bool {
        let feed = handle.tree_feed();
        let mut state = self.lock();
        let state = &mut *state;
        if state.set.is_empty() {
            state.next = feed.next();
            return false;
        }
        match feed.since(state.next, SLICE_EVENTS) {
            Ok(events) => {
                for event in &events {
                    state.next = event.event.index.next();
                    for id in state.set.matches(&event.event) {
                        if let Some(watcher) = state.queues.get_mut(&id) {
                            watcher.push(event);
                        }
                    }
                }
                !events.is_empty()
            }
            Err(_) => {
                state.next = feed.next();
                for watcher in state.queues.values_mut() {
                    watcher.queue.clear();
                    watcher.end = Some(WatchMessage::Missed);
                    watcher.arrived.notify_one();
                }
                true
            }
        }
    }

    /// Registers a watcher. Live events with an index of at least `from` are queued for it.
    fn add(
        self: &Arc<Self>,
        handle: &MemberHandle,
        watch: tree::Watch,
        from: TreeIndex,
        stream: bool,
    ) -> WatchRegistration {
        let mut state = self.lock();
        if state.set.is_empty() {
            state.next = handle.tree_feed().next();
            self.first_added.notify_one();
        }
        let arrived = Arc::new(Notify::new());
        let events_max = if stream { STREAM_EVENTS_MAX } else { 1 };
        let watcher = WatcherQueue {
            from,
            queue: VecDeque::new(),
            events_max,
            end: None,
            arrived: Arc::clone(&arrived),
        };
        let id = state.set.add(watch);
        state.queues.insert(id, watcher);
        WatchRegistration { watchers: Arc::clone(self), id, arrived }
    }
}

impl WatcherQueue {
    fn push(&mut self, event: &Arc<FeedEvent>) {
        if event.event.index < self.from || self.end.is_some() {
            return;
        }
        if self.queue.len() < self.events_max {
            self.queue.push_back(Arc::clone(event));
        } else if self.events_max > 1 {
            self.end = Some(WatchMessage::TooSlow);
        }
        self.arrived.notify_one();
    }
}

/// A watcher's registration, which is removed on drop.
struct WatchRegistration {
    watchers: Arc<WatcherRegistry>,
    id: WatchId,
    arrived: Arc<Notify>,
}

impl WatchRegistration {
    async fn next(&self) -> WatchMessage {
        loop {
            {
                let mut state = self.watchers.lock();
                let watcher = state
                    .queues
                    .get_mut(&self.id)
                    .expect("the queue exists until the registration is dropped");
                if let Some(event) = watcher.queue.pop_front() {
                    return WatchMessage::Event(event);
                }
                if let Some(end) = watcher.end.take() {
                    return end;
                }
            }
            self.arrived.notified().await;
        }
    }
}

impl Drop for WatchRegistration {
    fn drop(&mut self) {
        let mut state = self.watchers.lock();
        state.set.remove(self.id);
        state.queues.remove(&self.id);
    }
}

/// An event for a watcher, from the history or live.
enum WatchEvent {
    History(Box<tree::TreeEvent>),
    Live(Arc<FeedEvent>),
}

impl WatchEvent {
    fn event(&self) -> &tree::TreeEvent {
        match self {
            Self::History(event) => event,
            Self::Live(event) => &event.event,
        }
    }
}

/// A watcher's position, which advances through the history and then through live events.
struct WatchCursor {
    thread: Arc<Etcd2Thread>,
    watch: tree::Watch,
    registration: WatchRegistration,
    next: TreeIndex,
    /// Whether the history must still be scanned from `next`.
    is_behind: bool,
    /// An event that was read from the history but not yet returned.
    pending: Option<WatchEvent>,
}

impl WatchCursor {
    /// Returns the next matching event from the history, or `None` if the watcher has caught up.
    async fn next_from_history(&mut self) -> Result<Option<WatchEvent>, Error> {
        while self.is_behind {
            let scan = {
                let tables = self.thread.handle().store().read();
                let current = tree::current_index(&tables);
                tree::first_match(&tables, &self.watch, self.next, SLICE_EVENTS)
                    .map_err(|error| Error::from(error).at_index(current.0))?
            };
            match scan {
                HistorySearch::Event(event) => {
                    self.next = event.index.next();
                    return Ok(Some(WatchEvent::History(event)));
                }
                HistorySearch::More(next) => {
                    self.next = next;
                    tokio::task::yield_now().await;
                }
                HistorySearch::NoMatch(next) => {
                    self.next = next;
                    self.is_behind = false;
                }
            }
        }
        Ok(None)
    }

    /// Waits for the next event. Returns `None` if the watcher was too slow or the server is stopping.
    async fn next(&mut self) -> Result<Option<WatchEvent>, Error> {
        if self.pending.is_some() {
            return Ok(self.pending.take());
        }
        loop {
            if let Some(event) = self.next_from_history().await? {
                return Ok(Some(event));
            }
            let message = tokio::select! {
                message = self.registration.next() => message,
                () = self.thread.stopping.wait() => return Ok(None),
            };
            match message {
                // This event was already returned from the history.
                WatchMessage::Event(event) if event.event.index < self.next => {}
                WatchMessage::Event(event) => {
                    self.next = event.event.index.next();
                    return Ok(Some(WatchEvent::Live(event)));
                }
                WatchMessage::Missed => self.is_behind = true,
                WatchMessage::TooSlow => return Ok(None),
            }
        }
    }

    /// Waits for the next event and returns it serialized. All watchers of a live event share one
    /// serialization.
    async fn next_text(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(watch_event) = &self.next().await? else { return Ok(None) };
        if let WatchEvent::Live(event) = watch_event
            && let Some(text) = event.encoded(|_| None)
        {
            return Ok(Some(text));
        }
        let event = self.thread.load_event_values(watch_event.event()).await?;
        let dialect = self.thread.dialect();
        let text = Bytes::from(keys::to_event_json(dialect, &event).to_json(dialect));
        if let WatchEvent::Live(event) = watch_event {
            event.encoded(|_| Some(text.clone()));
        }
        Ok(Some(text))
    }

    /// Writes events to the response body until the watch ends.
    async fn send(mut self, outgoing: BodySender, stream: bool) {
        loop {
            let next = tokio::select! {
                next = self.next_text() => next,
                () = outgoing.disconnected() => return,
            };
            match next {
                Ok(Some(text)) => outgoing.push(text),
                Ok(None) => return outgoing.close(),
                Err(error) => return outgoing.abort(error.body()),
            };
            if !stream {
                return outgoing.close();
            }
            if !outgoing.wait_until_below(STREAM_BYTES_MAX).await {
                return;
            }
        }
    }
}

impl Etcd2Thread {
    fn open_cursor(
        self: &Arc<Self>,
        watch: tree::Watch,
        wait_index: u64,
        stream: bool,
    ) -> (u64, WatchCursor) {
        let index = self.index();
        let from = TreeIndex(if wait_index == 0 { index + 1 } else { wait_index });
        let registration = self.watchers.add(self.handle(), watch.clone(), from, stream);
        let thread = Arc::clone(self);
        (index, WatchCursor { thread, watch, registration, next: from, is_behind: true, pending: None })
    }

    /// Waits for the first matching event at or after `wait_index`. An index of 0 means the next event.
    pub(super) async fn await_event(
        self: &Arc<Self>,
        watch: tree::Watch,
        wait_index: u64,
    ) -> Result<tree::TreeEvent, Error> {
        self.check_serving()?;
        let (index, mut cursor) = self.open_cursor(watch, wait_index, false);
        match cursor.next().await? {
            Some(watch_event) => self.load_event_values(watch_event.event()).await,
            None => {
                Err(Error::new(RAFT_INTERNAL, "the watcher fell too far behind, or the server is stopping")
                    .at_index(index))
            }
        }
    }

    /// Handles a watch request.
    pub(super) async fn watch(
        self: &Arc<Self>,
        head: &request::Parts,
        path: tree::Path,
        options: WatchOptions,
    ) -> HandlerResult {
        if options.consistent
            && let Some(redirect) = self.redirect_to_leader(head, DURING_ELECTION).await?
        {
            return Ok(redirect);
        }
        self.check_serving()?;
        let watch = tree::Watch { path, recursive: options.recursive };
        let (index, mut cursor) = self.open_cursor(watch, options.index, options.stream);
        let headers = self.headers(index, None).await;
        // Check the history before the response starts, so that an index that is too old gets a proper error
        // response.
        cursor.pending = cursor.next_from_history().await?;
        let body = if options.stream || self.dialect() == super::Dialect::V2 {
            let (outgoing, body) = body_channel();
            fairness::spawn(cursor.send(outgoing, options.stream));
            body
        } else {
            cursor.next_text().await?.map_or_else(Body::empty, Body::full)
        };
        let mut response = Response::new(body);
        *response.headers_mut() = headers;
        Ok(response)
    }
}
