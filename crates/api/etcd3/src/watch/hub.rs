//! The watchers of one user's streams on one network thread.
//!
//! One task reads each revision from the change feed once and sends it to the matching watchers. The
//! *feed* holds the recent revisions in memory. Older ones are read from the *history* in the tables.
//!
//! Invariants:
//!
//! - If a stream's client falls behind, its watchers are *parked*: they retain only the next revision that
//!   they need. Once the client has drained its queue, they resume from that revision in the history. The
//!   same happens if their events do not fit in the client's share of the memory budget.
//! - Watchers are removed or parked only between revisions, so no event is lost or duplicated.
//! - A watcher never receives an event that its user may no longer read. Whenever users or roles have
//!   changed, permissions are checked again after the events are read and before they are queued.
//! - Progress up to a revision is reported only after all events up to it are queued, and never if a
//!   client that resumes after it would receive events from before the start of its watch.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::AuthRevision;
use quorate_models::keys::watch::{
    BATCH_BYTES_MAX, FAN_OUT_MAX, RevisionEvents, WatchId, WatchMatches, WatchSet, Watcher,
};
use quorate_models::keys::{HistoryResume, KeyEvent, KeysError, RangeEnd, history_slice};
use quorate_net::grpc;
use quorate_net::listener::{BodySender, MemoryReservation};
use quorate_replica::VisibleState;
use tokio::sync::Notify;

use super::batch::{EventBatch, MessageOptions, WatcherEvents};
use crate::errors::{PERMISSION_DENIED, Status, WATCH_DUPLICATE_ID};
use crate::metrics::WatchSendTotals;
use crate::{Etcd3State, responses};

/// The number of revisions read from the feed in one step.
const FEED_REVISIONS: usize = 64;
/// The number of changes read from the history per acquisition of the store's lock.
const HISTORY_CHANGES: usize = 256;
/// A stream is aborted when its queue reaches this multiple of its limit. Only a revision that is too large
/// to be read at once can cause that, because a watcher cannot be parked between its parts.
const QUEUE_OVERFLOW_FACTOR: usize = 16;
/// The watch ID that means no watcher, or all watchers of a stream.
const NO_WATCH_ID: i64 = -1;

pub type StreamId = u64;

/// The user and key range of a watcher that was created with authentication enabled.
pub struct WatchPermission {
    pub user: String,
    pub key: Bytes,
    pub end: RangeEnd,
}

/// A request to create a watcher.
pub struct CreateWatcher {
    /// The user and range to authorize. `None` if authentication was disabled.
    pub permission: Option<WatchPermission>,
    pub watcher: Watcher,
    /// The watch ID that the client chose. 0 selects the next free ID.
    pub watch_id: i64,
    pub progress_notify: bool,
    pub fragment: bool,
    pub reservation: MemoryReservation,
}

/// A set of watch streams that one task serves.
pub struct WatchHub {
    shared: Arc<Etcd3State>,
    state: Mutex<HubState>,
    wake: Notify,
}

struct HubState {
    set: WatchSet,
    targets: HashMap<WatchId, WatchTarget>,
    streams: HashMap<StreamId, WatchStream>,
    next_stream: StreamId,
    /// The streams with a pending progress request.
    progress_requests: BTreeSet<StreamId>,
    /// The auth revision at which all watchers were last authorized. 0 means that authentication was
    /// disabled.
    authorized_at: AuthRevision,
}

/// The destination and options of a watcher's events.
#[derive(Clone, Copy)]
struct WatchTarget {
    stream: StreamId,
    watch_id: i64,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether an event was sent since the last round of progress notifications.
    was_sent: bool,
}

/// The hub's state for one client stream.
struct WatchStream {
    outgoing: Arc<BodySender>,
    /// The stream's watchers, by the watch ID that the client sees.
    watchers: BTreeMap<i64, WatcherSlot>,
    permissions: BTreeMap<i64, WatchPermission>,
    watcher_reservations: BTreeMap<i64, MemoryReservation>,
    /// The memory of the stream itself. Its client is also charged for the queued events.
    reservation: MemoryReservation,
    /// Whether a watcher is parked because of the memory budget.
    lacks_memory: bool,
    next_watch_id: i64,
    parked: Arc<Notify>,
}

/// A stream's watcher: either active in the watch set, or parked until the client drains its queue.
enum WatcherSlot {
    Active(WatchId),
    Parked(Box<(Watcher, WatchTarget)>),
}

/// Where a batch of events begins and ends.
#[derive(Clone, Copy)]
struct BatchBounds {
    /// Whether earlier parts of the first revision have been sent. A watcher that was parked now would
    /// receive them again.
    continues_revision: bool,
    /// The last revision that is complete after this batch.
    reached: Revision,
}

impl WatchHub {
    pub fn new(shared: &Arc<Etcd3State>) -> Self {
        let state = HubState {
            set: WatchSet::with_seed(shared.handle.feed().next_revision(), RandomState::new().hash_one(0)),
            targets: HashMap::new(),
            streams: HashMap::new(),
            next_stream: 0,
            progress_requests: BTreeSet::new(),
            authorized_at: AuthRevision(0),
        };
        Self { shared: Arc::clone(shared), state: Mutex::new(state), wake: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, HubState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a stream. `parked` is notified when one of its watchers is parked.
    pub fn open(
        &self,
        outgoing: Arc<BodySender>,
        parked: Arc<Notify>,
        reservation: MemoryReservation,
    ) -> StreamId {
        let mut state = self.lock();
        let id = state.next_stream;
        state.next_stream += 1;
        let stream = WatchStream {
            outgoing,
            watchers: BTreeMap::new(),
            permissions: BTreeMap::new(),
            watcher_reservations: BTreeMap::new(),
            reservation,
            lacks_memory: false,
            next_watch_id: 0,
            parked,
        };
        state.streams.insert(id, stream);
        self.shared.metrics.watch_streams.inc();
        id
    }

    pub fn close(&self, id: StreamId) {
        let mut state = self.lock();
        let state = &mut *state;
        state.progress_requests.remove(&id);
        let Some(stream) = state.streams.remove(&id) else { return };
        for slot in stream.watchers.into_values() {
            self.shared.metrics.watchers.dec();
            self.remove_watcher(&mut state.set, &mut state.targets, slot);
        }
        self.shared.metrics.watch_streams.dec();
    }

    fn remove_watcher(
        &self,
        set: &mut WatchSet,
        targets: &mut HashMap<WatchId, WatchTarget>,
        slot: WatcherSlot,
    ) {
        match slot {
            WatcherSlot::Active(watch) => {
                set.remove(watch);
                targets.remove(&watch);
            }
            WatcherSlot::Parked(_) => self.shared.metrics.slow_watchers.dec(),
        }
    }

    fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.shared.header(revision, self.shared.handle.visible().borrow().term)
    }

    fn send_response(&self, stream: &WatchStream, revision: Revision, response: pb::WatchResponse) {
        let response = pb::WatchResponse { header: Some(self.header(revision)), ..response };
        let message = grpc::framed(&response);
        self.shared.metrics.record_watch_sent(&WatchSendTotals {
            messages: 1,
            bytes: message.len() as u64,
            events: 0,
        });
        stream.outgoing.push(message);
    }

    /// Returns the latest revision in the feed. A watcher created now starts after it.
    fn latest_revision(&self) -> Revision {
        Revision(self.shared.handle.feed().next_revision().0 - 1)
    }

    pub fn reject(&self, id: StreamId, reason: &str) {
        let state = self.lock();
        let Some(stream) = state.streams.get(&id) else { return };
        self.send_response(stream, self.latest_revision(), rejection_response(reason));
    }

    pub fn create(&self, id: StreamId, create: CreateWatcher) {
        let mut state = self.lock();
        let state = &mut *state;
        let Some(stream) = state.streams.get_mut(&id) else { return };
        let rejection = if stream.watchers.contains_key(&create.watch_id) && create.watch_id != 0 {
            Some(WATCH_DUPLICATE_ID)
        } else if stream.watchers.len() >= self.shared.config.stream_watchers_max {
            Some("etcdserver: too many watchers on one stream")
        } else {
            None
        };
        let latest_revision = self.latest_revision();
        if let Some(reason) = rejection {
            return self.send_response(stream, latest_revision, rejection_response(reason));
        }
        let mut watch_id = create.watch_id;
        if watch_id == 0 {
            while stream.watchers.contains_key(&stream.next_watch_id) {
                stream.next_watch_id += 1;
            }
            watch_id = stream.next_watch_id;
            stream.next_watch_id += 1;
        }
        let mut watcher = create.watcher;
        if watcher.next_revision == Revision::ZERO {
            // Revisions already in the feed precede this watcher, even if this thread has not delivered them
            // yet.
            watcher.next_revision = latest_revision.next();
        }
        let target = WatchTarget {
            stream: id,
            watch_id,
            prev_kv: watcher.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
            was_sent: false,
        };
        if state.set.is_empty() {
            // The feed is not followed while there are no watchers, so skip ahead.
            state.set.skip_to(latest_revision.next().max(state.set.next_revision()));
        }
        let watch = state.set.add(watcher);
        state.targets.insert(watch, target);
        stream.watchers.insert(watch_id, WatcherSlot::Active(watch));
        stream.watcher_reservations.insert(watch_id, create.reservation);
        if let Some(permission) = create.permission {
            stream.permissions.insert(watch_id, permission);
        }
        self.shared.metrics.watchers.inc();
        self.send_response(
            stream,
            latest_revision,
            pb::WatchResponse { watch_id, created: true, ..Default::default() },
        );
        self.wake.notify_one();
    }

    /// Cancels a watcher. An unknown ID is ignored.
    pub fn cancel(&self, id: StreamId, watch_id: i64) {
        self.cancel_with_reason(&mut self.lock(), id, watch_id, String::new());
    }

    fn cancel_with_reason(&self, state: &mut HubState, id: StreamId, watch_id: i64, cancel_reason: String) {
        let Some(stream) = state.streams.get_mut(&id) else { return };
        let Some(slot) = stream.watchers.remove(&watch_id) else { return };
        stream.permissions.remove(&watch_id);
        stream.watcher_reservations.remove(&watch_id);
        self.remove_watcher(&mut state.set, &mut state.targets, slot);
        self.shared.metrics.watchers.dec();
        let response = pb::WatchResponse { watch_id, canceled: true, cancel_reason, ..Default::default() };
        self.send_response(stream, self.latest_revision(), response);
    }

    /// Cancels the watchers whose users may no longer read their range.
    fn reauthorize(&self, state: &mut HubState) {
        let handle = &self.shared.handle;
        let auth_revision = handle.feed().enforced_auth_revision();
        if state.authorized_at == auth_revision {
            return;
        }
        state.authorized_at = auth_revision;
        let mut denied = Vec::new();
        for (id, stream) in &state.streams {
            for watch_id in stream.watchers.keys() {
                let access = &self.shared.access;
                let allowed = match stream.permissions.get(watch_id) {
                    Some(permission) => {
                        access.may_still_read(handle, &permission.user, &permission.key, &permission.end)
                    }
                    // The watcher was created before authentication was enabled.
                    None => auth_revision == AuthRevision(0),
                };
                if !allowed {
                    denied.push((*id, *watch_id));
                }
            }
        }
        for (id, watch_id) in denied {
            self.cancel_with_reason(state, id, watch_id, PERMISSION_DENIED.to_rpc_error_string());
        }
    }

    pub fn request_progress(&self, id: StreamId) {
        self.lock().progress_requests.insert(id);
        self.wake.notify_one();
    }

    pub fn lacks_memory(&self, id: StreamId) -> bool {
        self.lock().streams.get(&id).is_some_and(|stream| stream.lacks_memory)
    }

    /// Resumes the stream's parked watchers.
    pub fn resume(&self, id: StreamId) {
        let mut state = self.lock();
        let state = &mut *state;
        let Some(stream) = state.streams.get_mut(&id) else { return };
        stream.lacks_memory = false;
        for slot in stream.watchers.values_mut() {
            if let WatcherSlot::Parked(parked) = slot {
                let (watcher, target) = (**parked).clone();
                let watch = state.set.add(watcher);
                state.targets.insert(watch, target);
                *slot = WatcherSlot::Active(watch);
                self.shared.metrics.slow_watchers.dec();
            }
        }
        self.wake.notify_one();
    }

    /// Delivers events until the member stops.
    pub async fn run(self: Arc<Self>, mut visible: tokio::sync::watch::Receiver<VisibleState>) {
        let mut progress = tokio::time::interval(self.shared.config.watch_progress_interval);
        progress.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        progress.reset();
        loop {
            self.reauthorize(&mut self.lock());
            let delivered = self.deliver().await;
            if !delivered {
                self.send_requested_progress();
            }
            let caught_up = self.catch_up().await;
            if delivered || caught_up {
                tokio::task::yield_now().await;
                continue;
            }
            // A thread without watchers is not woken by writes.
            let is_watched = {
                let state = self.lock();
                !state.set.is_empty() || state.streams.values().any(|stream| !stream.watchers.is_empty())
            };
            tokio::select! {
                changed = visible.changed(), if is_watched => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = self.wake.notified() => {}
                _ = progress.tick() => self.send_periodic_progress(),
            }
        }
    }

    /// Delivers the next revisions from the feed. Returns `false` if there are none.
    async fn deliver(&self) -> bool {
        let feed = self.shared.handle.feed();
        let (batch, reached) = {
            let mut state = self.lock();
            let from = state.set.next_revision();
            let latest_revision = feed.next_revision();
            if state.set.is_empty() {
                state.set.skip_to(latest_revision.max(from));
                return false;
            }
            match feed.since(from, FEED_REVISIONS) {
                Ok(revisions) if revisions.is_empty() => return false,
                Ok(mut revisions) => {
                    revisions.truncate(state.set.batch_len(revisions.iter().map(Arc::as_ref)));
                    let deliver = |revision: Arc<RevisionEvents>| (state.set.deliver(&revision), revision);
                    let mut bytes = 0;
                    let fits = |revision: &Arc<RevisionEvents>| {
                        let fits = bytes < BATCH_BYTES_MAX;
                        bytes += revision.events().iter().map(KeyEvent::loaded_bytes).sum::<usize>();
                        fits
                    };
                    let batch: Vec<_> = revisions.into_iter().take_while(fits).map(deliver).collect();
                    (batch, Revision(state.set.next_revision().0 - 1))
                }
                Err(_) => {
                    state.set.skip_to(latest_revision.max(from));
                    return true;
                }
            }
        };
        self.send(
            batch.iter().map(|(matches, revision)| (&**revision, matches)),
            BatchBounds { reached, continues_revision: false },
        )
        .await;
        true
    }

    /// Delivers one slice of history to the watchers that are furthest behind. Returns `false` if none is
    /// behind.
    async fn catch_up(&self) -> bool {
        let store = self.shared.handle.store();
        // The pin keeps the changes' values readable until they are sent.
        let _pin = store.pin();
        let (revisions, matches, bounds) = {
            let mut state = self.lock();
            let Some(from) = state.set.oldest_unsynced_position() else { return false };
            let to = Revision(state.set.next_revision().0 - 1);
            let mut next = from;
            match history_slice(&store.read(), &mut next, to, HISTORY_CHANGES) {
                Ok(mut revisions) => {
                    let len = state.set.batch_len(&revisions);
                    if let Some(deferred) = revisions.get(len) {
                        next = HistoryResume::from(deferred.revision);
                        revisions.truncate(len);
                    }
                    let matches = state.set.catch_up(from, &revisions, next);
                    let reached = Revision(next.revision().0 - 1);
                    let continues_revision = from != HistoryResume::from(from.revision());
                    (revisions, matches, BatchBounds { reached, continues_revision })
                }
                Err(KeysError::Compacted { oldest, .. }) => {
                    self.cancel_compacted(&mut state, oldest);
                    return true;
                }
                Err(error) => {
                    tracing::error!(%error, "cannot read the history for watchers");
                    return false;
                }
            }
        };
        self.send(revisions.iter().zip(&matches), bounds).await;
        true
    }

    fn cancel_compacted(&self, state: &mut HubState, oldest: Revision) {
        for watch in state.set.cancel_compacted(oldest) {
            let Some(target) = state.targets.remove(&watch) else { continue };
            let Some(stream) = state.streams.get_mut(&target.stream) else { continue };
            stream.watchers.remove(&target.watch_id);
            stream.permissions.remove(&target.watch_id);
            stream.watcher_reservations.remove(&target.watch_id);
            self.shared.metrics.watchers.dec();
            let response = pb::WatchResponse {
                watch_id: target.watch_id,
                canceled: true,
                compact_revision: responses::wire_revision(oldest),
                ..Default::default()
            };
            self.send_response(stream, Revision::ZERO, response);
        }
    }

    /// Sends the matched events. Values are loaded from disk without holding the lock.
    async fn send<'a>(
        &self,
        matched: impl Iterator<Item = (&'a RevisionEvents, &'a WatchMatches)>,
        bounds: BatchBounds,
    ) {
        let mut batch = EventBatch::default();
        for (revision, matches) in matched {
            let mut watchers = matches.by_watcher();
            loop {
                let mut recipients = Vec::new();
                let mut work = 0;
                {
                    let state = self.lock();
                    while work <= FAN_OUT_MAX
                        && let Some((watch, indexes)) = watchers.next()
                    {
                        work += matches.examined_events(watch);
                        if let Some(target) = state.targets.get(&watch) {
                            recipients.extend(indexes.map(|index| (watch, index, target.prev_kv)));
                        }
                    }
                }
                if !recipients.is_empty()
                    && let Err(status) = batch.add(&self.shared.handle, revision, &recipients).await
                {
                    tracing::error!(revision = %revision.revision, error = %status.message, "cannot read the events of a revision");
                    self.fail_streams(&recipients, &status);
                }
                if work <= FAN_OUT_MAX {
                    break;
                }
                // Such a revision is alone in its batch, so each watcher gets all of its events at once.
                self.distribute(std::mem::take(&mut batch), bounds);
                tokio::task::yield_now().await;
            }
        }
        self.distribute(batch, bounds);
    }

    fn distribute(&self, batch: EventBatch, bounds: BatchBounds) {
        if batch.is_empty() {
            return;
        }
        let header = self.header(bounds.reached);
        let mut state = self.lock();
        self.reauthorize(&mut state);
        let mut sent = WatchSendTotals::default();
        batch.distribute(&header, |watch, events| {
            self.enqueue(&mut state, watch, events, bounds.continues_revision, &mut sent)
        });
        self.shared.metrics.record_watch_sent(&sent);
    }

    fn enqueue(
        &self,
        state: &mut HubState,
        watch: WatchId,
        events: &mut WatcherEvents,
        continues_revision: bool,
        sent: &mut WatchSendTotals,
    ) {
        // The watcher may have been canceled in the meantime.
        let Some(target) = state.targets.get_mut(&watch) else { return };
        let Some(stream) = state.streams.get_mut(&target.stream) else { return };
        let config = &self.shared.config;
        let factor = if continues_revision { QUEUE_OVERFLOW_FACTOR } else { 1 };
        let has_capacity =
            stream.outgoing.queued_bytes() < config.watch_queue_bytes_max.saturating_mul(factor);
        let options = MessageOptions {
            watch_id: target.watch_id,
            fragment_bytes: target.fragment.then(|| config.message_bytes_max()),
            client: stream.reservation.client(),
        };
        let messages =
            if has_capacity { events.messages(options, &self.shared.watch_event_budget) } else { None };
        let Some(messages) = messages else {
            if continues_revision {
                return stream.outgoing.abort("the client is not reading its events".to_owned());
            }
            let target = *target;
            state.targets.remove(&watch);
            let Some(mut watcher) = state.set.remove(watch) else { return };
            watcher.next_revision = events.first_revision();
            stream.watchers.insert(target.watch_id, WatcherSlot::Parked(Box::new((watcher, target))));
            stream.lacks_memory |= has_capacity;
            stream.parked.notify_one();
            self.shared.metrics.slow_watchers.inc();
            return;
        };
        target.was_sent = true;
        for message in messages {
            sent.messages += 1;
            sent.bytes += message.len() as u64;
            stream.outgoing.push(message.clone());
        }
        sent.events += events.event_count();
    }

    /// Ends the streams of watchers whose events cannot be read. Their clients know their last revision and
    /// can resume from it.
    fn fail_streams(&self, recipients: &[(WatchId, usize, bool)], status: &Status) {
        let state = self.lock();
        for (watch, ..) in recipients {
            let stream = state.targets.get(watch).and_then(|target| state.streams.get(&target.stream));
            if let Some(stream) = stream {
                stream.outgoing.finish(grpc::trailers(status));
            }
        }
    }

    /// Responds to the progress requests of streams that have caught up. It is called only after all
    /// revisions in the feed are delivered.
    fn send_requested_progress(&self) {
        let mut state = self.lock();
        let state = &mut *state;
        let reached = Revision(state.set.next_revision().0 - 1);
        state.progress_requests.retain(|id| {
            let Some(stream) = state.streams.get(id) else { return false };
            let synced = stream.watchers.values().all(|slot| match slot {
                WatcherSlot::Active(watch) => state.set.progress_of(*watch).is_some(),
                WatcherSlot::Parked(_) => false,
            });
            if synced {
                self.send_response(stream, reached, progress_response(NO_WATCH_ID));
            }
            !synced
        });
    }

    /// Sends a periodic progress notification to each watcher that requested them and had no event since the
    /// last round.
    fn send_periodic_progress(&self) {
        let mut state = self.lock();
        let state = &mut *state;
        let reached = Revision(state.set.next_revision().0 - 1);
        for (watch, target) in &mut state.targets {
            let was_sent = std::mem::replace(&mut target.was_sent, false);
            if !target.progress_notify || was_sent || state.set.progress_of(*watch).is_none() {
                continue;
            }
            if let Some(stream) = state.streams.get(&target.stream)
                && stream.outgoing.queued_bytes() < self.shared.config.watch_queue_bytes_max
            {
                self.send_response(stream, reached, progress_response(target.watch_id));
            }
        }
    }
}

/// Returns a progress notification, whose only content is the revision in its header.
fn progress_response(watch_id: i64) -> pb::WatchResponse {
    pb::WatchResponse { watch_id, ..Default::default() }
}

/// Returns the response that rejects the creation of a watcher.
fn rejection_response(reason: &str) -> pb::WatchResponse {
    pb::WatchResponse {
        watch_id: NO_WATCH_ID,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    }
}
