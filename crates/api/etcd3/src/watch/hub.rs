//! The watchers of one net thread, for all its streams.
//!
//! One task takes each revision from the feed once and sends it to the watchers that match. Invariants:
//!
//! - A stream whose client does not keep up has its watchers *parked*: they hold nothing but the revision that they
//!   need next. Once the client has taken what waited for it, they go on from there, out of history.
//! - Watchers leave the set or are parked only between revisions, so nothing is lost and nothing comes twice.
//! - What a watcher's user may no longer read is not sent: its right is looked at again after events were taken and before
//!   they are queued, whenever users or roles have changed.
//! - Progress is told only after all events up to it are queued.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::AuthRevision;
use quorate_models::keys::watch::{WatchMatches, RevisionEvents, WatchId, WatchSet, Watcher};
use quorate_models::keys::{KeysError, RangeEnd, history_slice};
use quorate_net::grpc;
use quorate_net::listener::Outgoing;
use quorate_replica::VisibleState;
use tokio::sync::Notify;

use super::batch::{Batch, Share};
use crate::errors::{PERMISSION_DENIED, Status, WATCH_DUPLICATE_ID};
use crate::metrics::Sent;
use crate::{Shared, answers};

/// Revisions taken from the feed at once, and changes read from history under one hold of the store's lock.
const FEED_REVISIONS: usize = 64;
const HISTORY_CHANGES: usize = 256;
/// A stream is broken off when it holds so many times its bound, which only a revision that comes in parts can do.
const QUEUE_OVERFLOW: usize = 16;
/// The id that stands for no watcher, or for all of a stream's.
const NO_WATCH_ID: i64 = -1;

pub type StreamId = u64;

/// Who watches what, where clients are asked who they are.
pub struct Reader {
    pub user: String,
    pub key: Bytes,
    pub end: RangeEnd,
}

/// What a client asked to be created.
pub struct Create {
    /// `None`: nobody was asked.
    pub reader: Option<Reader>,
    pub watcher: Watcher,
    /// 0: the next free one.
    pub watch_id: i64,
    pub progress_notify: bool,
    pub fragment: bool,
}

/// The watchers of one net thread.
pub struct Hub {
    shared: Arc<Shared>,
    state: Mutex<State>,
    wake: Notify,
}

struct State {
    set: WatchSet,
    targets: HashMap<WatchId, Target>,
    streams: HashMap<StreamId, Stream>,
    next_stream: StreamId,
    /// Streams that wait to be told how far they are.
    progress_wanted: BTreeSet<StreamId>,
    /// The auth revision at which all watchers were allowed; 0: nobody was asked.
    judged_at: AuthRevision,
}

/// Whom a watcher's events go to.
#[derive(Clone, Copy)]
struct Target {
    stream: StreamId,
    watch_id: i64,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Since the last round of progress.
    was_sent: bool,
}

struct Stream {
    outgoing: Arc<Outgoing>,
    /// By the client's id.
    watchers: BTreeMap<i64, Place>,
    readers: BTreeMap<i64, Reader>,
    next_watch_id: i64,
    parked: Arc<Notify>,
}

enum Place {
    Watching(WatchId),
    Parked(Box<(Watcher, Target)>),
}

impl Hub {
    /// Starts the task of this thread, in its runtime.
    pub fn start(shared: &Arc<Shared>) -> Arc<Self> {
        let state = State {
            set: WatchSet::new(shared.handle.feed().next_revision()),
            targets: HashMap::new(),
            streams: HashMap::new(),
            next_stream: 0,
            progress_wanted: BTreeSet::new(),
            judged_at: AuthRevision(0),
        };
        let hub =
            Arc::new(Self { shared: Arc::clone(shared), state: Mutex::new(state), wake: Notify::new() });
        tokio::spawn(Arc::clone(&hub).run(shared.handle.visible()));
        hub
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `parked` rings when a watcher of the stream was parked.
    pub fn open(&self, outgoing: Arc<Outgoing>, parked: Arc<Notify>) -> StreamId {
        let mut state = self.lock();
        let id = state.next_stream;
        state.next_stream += 1;
        let stream = Stream {
            outgoing,
            watchers: BTreeMap::new(),
            readers: BTreeMap::new(),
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
        state.progress_wanted.remove(&id);
        let Some(stream) = state.streams.remove(&id) else { return };
        for place in stream.watchers.into_values() {
            self.shared.metrics.watchers.dec();
            self.forget(&mut state.set, &mut state.targets, place);
        }
        self.shared.metrics.watch_streams.dec();
    }

    fn forget(&self, set: &mut WatchSet, targets: &mut HashMap<WatchId, Target>, place: Place) {
        match place {
            Place::Watching(watch) => {
                set.remove(watch);
                targets.remove(&watch);
            }
            Place::Parked(_) => self.shared.metrics.slow_watchers.dec(),
        }
    }

    fn header(&self, revision: Revision) -> pb::ResponseHeader {
        self.shared.header(revision, self.shared.handle.visible().borrow().term)
    }

    fn answer(&self, stream: &Stream, at: Revision, response: pb::WatchResponse) {
        let response = pb::WatchResponse { header: Some(self.header(at)), ..response };
        let message = grpc::framed(&response);
        self.shared.metrics.watch_sent(&Sent { messages: 1, bytes: message.len() as u64, events: 0 });
        stream.outgoing.push(message);
    }

    /// The newest revision that watchers created now do not get.
    fn newest(&self) -> Revision {
        Revision(self.shared.handle.feed().next_revision().0 - 1)
    }

    pub fn refuse(&self, id: StreamId, reason: &str) {
        let state = self.lock();
        let Some(stream) = state.streams.get(&id) else { return };
        self.answer(stream, self.newest(), refused(reason));
    }

    pub fn create(&self, id: StreamId, create: Create) {
        let mut state = self.lock();
        let state = &mut *state;
        let Some(stream) = state.streams.get_mut(&id) else { return };
        let refusal = if stream.watchers.contains_key(&create.watch_id) && create.watch_id != 0 {
            Some(WATCH_DUPLICATE_ID)
        } else if stream.watchers.len() >= self.shared.config.stream_watchers_max {
            Some("etcdserver: too many watchers on one stream")
        } else {
            None
        };
        let newest = self.newest();
        if let Some(reason) = refusal {
            return self.answer(stream, newest, refused(reason));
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
            // What is in the feed happened before, though this thread may not have delivered it yet.
            watcher.next_revision = newest.next();
        }
        let target = Target {
            stream: id,
            watch_id,
            prev_kv: watcher.prev_kv,
            fragment: create.fragment,
            progress_notify: create.progress_notify,
            was_sent: false,
        };
        if state.set.is_empty() {
            // Nobody followed the feed meanwhile.
            state.set.skip_to(newest.next().max(state.set.next_revision()));
        }
        let watch = state.set.add(watcher);
        state.targets.insert(watch, target);
        stream.watchers.insert(watch_id, Place::Watching(watch));
        if let Some(reader) = create.reader {
            stream.readers.insert(watch_id, reader);
        }
        self.shared.metrics.watchers.inc();
        self.answer(stream, newest, pb::WatchResponse { watch_id, created: true, ..Default::default() });
        self.wake.notify_one();
    }

    /// Cancels a watcher; one that is not there is no error.
    pub fn cancel(&self, id: StreamId, watch_id: i64) {
        self.end(&mut self.lock(), id, watch_id, String::new());
    }

    fn end(&self, state: &mut State, id: StreamId, watch_id: i64, cancel_reason: String) {
        let Some(stream) = state.streams.get_mut(&id) else { return };
        let Some(place) = stream.watchers.remove(&watch_id) else { return };
        stream.readers.remove(&watch_id);
        self.forget(&mut state.set, &mut state.targets, place);
        self.shared.metrics.watchers.dec();
        let response = pb::WatchResponse { watch_id, canceled: true, cancel_reason, ..Default::default() };
        self.answer(stream, self.newest(), response);
    }

    /// Ends the watchers whose users may no longer read what they watch.
    fn judge(&self, state: &mut State) {
        let handle = &self.shared.handle;
        let asks_at = handle.feed().enforced_auth_revision();
        if state.judged_at == asks_at {
            return;
        }
        state.judged_at = asks_at;
        let mut ended = Vec::new();
        for (id, stream) in &state.streams {
            for watch_id in stream.watchers.keys() {
                let access = &self.shared.access;
                let allowed = match stream.readers.get(watch_id) {
                    Some(reader) => access.may_still_read(handle, &reader.user, &reader.key, &reader.end),
                    // From before anybody was asked.
                    None => asks_at == AuthRevision(0),
                };
                if !allowed {
                    ended.push((*id, *watch_id));
                }
            }
        }
        for (id, watch_id) in ended {
            self.end(state, id, watch_id, PERMISSION_DENIED.in_words());
        }
    }

    pub fn want_progress(&self, id: StreamId) {
        self.lock().progress_wanted.insert(id);
        self.wake.notify_one();
    }

    /// The stream's parked watchers go on.
    pub fn resume(&self, id: StreamId) {
        let mut state = self.lock();
        let state = &mut *state;
        let Some(stream) = state.streams.get_mut(&id) else { return };
        for place in stream.watchers.values_mut() {
            if let Place::Parked(parked) = place {
                let (watcher, target) = (**parked).clone();
                let watch = state.set.add(watcher);
                state.targets.insert(watch, target);
                *place = Place::Watching(watch);
                self.shared.metrics.slow_watchers.dec();
            }
        }
        self.wake.notify_one();
    }

    async fn run(self: Arc<Self>, mut visible: tokio::sync::watch::Receiver<VisibleState>) {
        let mut progress = tokio::time::interval(self.shared.config.watch_progress_interval);
        progress.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        progress.reset();
        loop {
            self.judge(&mut self.lock());
            let delivered = self.deliver().await;
            if !delivered {
                self.tell_wanted_progress();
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
                _ = progress.tick() => self.tell_progress(),
            }
        }
    }

    /// Takes some revisions from the feed; false: there are none.
    async fn deliver(&self) -> bool {
        let feed = self.shared.handle.feed();
        let (batch, reached) = {
            let mut state = self.lock();
            let from = state.set.next_revision();
            let newest = feed.next_revision();
            if state.set.is_empty() {
                state.set.skip_to(newest.max(from));
                return false;
            }
            match feed.since(from, FEED_REVISIONS) {
                Ok(revisions) if revisions.is_empty() => return false,
                Ok(revisions) => {
                    let deliver = |revision: Arc<RevisionEvents>| (state.set.deliver(&revision), revision);
                    let batch: Vec<_> = revisions.into_iter().map(deliver).collect();
                    (batch, Revision(state.set.next_revision().0 - 1))
                }
                Err(_) => {
                    state.set.skip_to(newest.max(from));
                    return true;
                }
            }
        };
        self.send(batch.iter().map(|(matches, revision)| (&**revision, matches)), reached).await;
        true
    }

    /// Reads some history for the watchers that are furthest behind; false: none is behind.
    async fn catch_up(&self) -> bool {
        let store = self.shared.handle.store();
        // What the changes name stays readable until they are sent.
        let _pin = store.pin();
        let (revisions, matches, reached) = {
            let mut state = self.lock();
            let Some(from) = state.set.oldest_unsynced_position() else { return false };
            let to = Revision(state.set.next_revision().0 - 1);
            let mut next = from;
            match history_slice(&store.read(), &mut next, to, HISTORY_CHANGES) {
                Ok(revisions) => {
                    let matches = state.set.catch_up(from, &revisions, next);
                    (revisions, matches, Revision(next.revision().0 - 1))
                }
                Err(KeysError::Compacted { oldest, .. }) => {
                    self.cancel_compacted(&mut state, oldest);
                    return true;
                }
                Err(error) => {
                    tracing::error!(%error, "history can't be read for watchers");
                    return false;
                }
            }
        };
        self.send(revisions.iter().zip(&matches), reached).await;
        true
    }

    fn cancel_compacted(&self, state: &mut State, oldest: Revision) {
        for watch in state.set.cancel_compacted(oldest) {
            let Some(target) = state.targets.remove(&watch) else { continue };
            let Some(stream) = state.streams.get_mut(&target.stream) else { continue };
            stream.watchers.remove(&target.watch_id);
            stream.readers.remove(&target.watch_id);
            self.shared.metrics.watchers.dec();
            let response = pb::WatchResponse {
                watch_id: target.watch_id,
                canceled: true,
                compact_revision: answers::signed(oldest),
                ..Default::default()
            };
            self.answer(stream, Revision::ZERO, response);
        }
    }

    /// Sends the matched events. Whatever is read from the disk, is read without the lock.
    async fn send<'a>(
        &self,
        matched: impl Iterator<Item = (&'a RevisionEvents, &'a WatchMatches)>,
        reached: Revision,
    ) {
        let mut batch = Batch::default();
        let mut in_parts = false;
        for (revision, matches) in matched {
            in_parts |= !revision.complete;
            if matches.is_empty() {
                continue;
            }
            let wanted: Vec<_> = {
                let state = self.lock();
                let known = |(watch, places)| Some((watch, state.targets.get(&watch)?.prev_kv, places));
                let watchers = matches.by_watcher().filter_map(known);
                watchers
                    .flat_map(|(watch, prev_kv, places)| {
                        Iterator::map(places, move |place| (watch, place, prev_kv))
                    })
                    .collect()
            };
            if let Err(status) = batch.add(&self.shared.handle, revision, wanted).await {
                tracing::error!(revision = %revision.revision, error = %status.message, "events can't be read");
                self.break_off(matches, &status);
            }
        }
        if batch.is_empty() {
            return;
        }
        let header = self.header(reached);
        let mut state = self.lock();
        self.judge(&mut state);
        let mut sent = Sent::default();
        batch.deal(&header, |watch, share| self.enqueue(&mut state, watch, share, in_parts, &mut sent));
        self.shared.metrics.watch_sent(&sent);
    }

    fn enqueue(&self, state: &mut State, watch: WatchId, share: &mut Share, in_parts: bool, sent: &mut Sent) {
        // Canceled in the meantime.
        let Some(target) = state.targets.get_mut(&watch) else { return };
        let Some(stream) = state.streams.get_mut(&target.stream) else { return };
        let queued = stream.outgoing.queued_bytes();
        let queue_bytes_max = self.shared.config.watch_queue_bytes_max;
        if queued >= queue_bytes_max && !in_parts {
            let target = *target;
            state.targets.remove(&watch);
            let Some(mut watcher) = state.set.remove(watch) else { return };
            watcher.next_revision = share.first_revision();
            stream.watchers.insert(target.watch_id, Place::Parked(Box::new((watcher, target))));
            stream.parked.notify_one();
            self.shared.metrics.slow_watchers.inc();
            return;
        }
        if queued >= queue_bytes_max.saturating_mul(QUEUE_OVERFLOW) {
            stream.outgoing.break_off("the client does not take its events".to_owned());
            return;
        }
        target.was_sent = true;
        let fragment_bytes = target.fragment.then(|| self.shared.config.message_bytes_max());
        for message in share.messages(target.watch_id, fragment_bytes) {
            sent.messages += 1;
            sent.bytes += message.len() as u64;
            stream.outgoing.push(message.clone());
        }
        sent.events += share.events();
    }

    /// Ends the streams of watchers whose events can't be read: their clients know what they have and can go on.
    fn break_off(&self, matches: &WatchMatches, status: &Status) {
        let state = self.lock();
        for (watch, _) in matches.by_watcher() {
            let stream = state.targets.get(&watch).and_then(|target| state.streams.get(&target.stream));
            if let Some(stream) = stream {
                stream.outgoing.finish(grpc::trailers(status));
            }
        }
    }

    /// All revisions of the feed are delivered: tells the streams that asked and have everything how far that is.
    fn tell_wanted_progress(&self) {
        let mut state = self.lock();
        let state = &mut *state;
        let reached = Revision(state.set.next_revision().0 - 1);
        state.progress_wanted.retain(|id| {
            let Some(stream) = state.streams.get(id) else { return false };
            let synced = stream.watchers.values().all(|place| match place {
                Place::Watching(watch) => state.set.is_synced(*watch),
                Place::Parked(_) => false,
            });
            if synced {
                self.answer(stream, reached, progress_of(NO_WATCH_ID));
            }
            !synced
        });
    }

    /// Tells the watchers that want it, and had no event since the last time, how far they are.
    fn tell_progress(&self) {
        let mut state = self.lock();
        let state = &mut *state;
        let reached = Revision(state.set.next_revision().0 - 1);
        for (watch, target) in &mut state.targets {
            let was_sent = std::mem::replace(&mut target.was_sent, false);
            if !target.progress_notify || was_sent || !state.set.is_synced(*watch) {
                continue;
            }
            if let Some(stream) = state.streams.get(&target.stream)
                && stream.outgoing.queued_bytes() < self.shared.config.watch_queue_bytes_max
            {
                self.answer(stream, reached, progress_of(target.watch_id));
            }
        }
    }
}

/// An answer whose header says all.
fn progress_of(watch_id: i64) -> pb::WatchResponse {
    pb::WatchResponse { watch_id, ..Default::default() }
}

/// The answer to a watcher that is not made.
fn refused(reason: &str) -> pb::WatchResponse {
    pb::WatchResponse {
        watch_id: NO_WATCH_ID,
        created: true,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    }
}
