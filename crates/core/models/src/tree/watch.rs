//! Who wants which events, and the recent ones, held once for all watchers of a member. A reader of the [`Feed`] that lags reads
//! history instead. A [`WatchSet`] finds the watchers of an event without looking at the others.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_ids::TreeIndex;

use super::path::Path;
use super::reply::{Action, Event, Value};
use crate::feed;

/// Events that a feed holds at most, unless its owner says otherwise.
pub const FEED_EVENTS_MAX_DEFAULT: usize = 4096;

/// What is watched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch {
    pub path: Path,
    /// Also what lies below, except for what is hidden from there.
    pub recursive: bool,
}

impl Watch {
    /// Whether the watcher is told of this event: one of its own node; one below, if it is recursive and the node is
    /// not hidden from it; or the end of a directory that its node is in.
    #[must_use]
    pub fn wants(&self, event: &Event) -> bool {
        let previous_dir = event.previous.as_ref().is_some_and(|previous| previous.dir);
        !event.refresh && self.wants_change(&event.node.path, event.action, previous_dir)
    }

    pub(super) fn wants_change(&self, path: &Path, action: Action, previous_dir: bool) -> bool {
        *path == self.path
            || (self.recursive && path.is_below(&self.path) && !path.is_hidden_from(&self.path))
            || (action.deletes() && previous_dir && self.path.is_below(path))
    }
}

/// An event as the feed holds it, with the form that goes on the wire, made once for all watchers.
#[derive(Debug)]
pub struct FeedEvent {
    pub event: Arc<Event>,
    encoded: OnceLock<Bytes>,
}

impl FeedEvent {
    /// The event in the form that goes on the wire, made by the first caller, for all. One process has one such form.
    /// `None` from `encode`: it can't be made yet.
    pub fn encoded(&self, encode: impl FnOnce(&Event) -> Option<Bytes>) -> Option<Bytes> {
        if let Some(encoded) = self.encoded.get() {
            return Some(encoded.clone());
        }
        let made = encode(&self.event)?;
        Some(self.encoded.get_or_init(|| made).clone())
    }
}

impl feed::Held for FeedEvent {
    type At = TreeIndex;

    fn at(&self) -> Option<TreeIndex> {
        Some(self.event.index)
    }

    /// Its own form counts once, the encoded one again.
    fn bytes(&self) -> usize {
        let value = |value: &Value| if let Value::Here(value) = value { value.len() } else { 0 };
        let Event { node, previous, .. } = &*self.event;
        let previous = previous.as_ref().map_or(0, |previous| value(&previous.value));
        let text = node.path.as_bytes().len() + value(&node.value) + previous;
        size_of::<Self>() + size_of::<Event>() + 2 * text
    }
}

impl From<Arc<Event>> for FeedEvent {
    fn from(event: Arc<Event>) -> Self {
        Self { event, encoded: OnceLock::new() }
    }
}

/// The recent events.
pub type Feed = feed::Feed<FeedEvent>;

/// A watcher, within its [`WatchSet`]. Never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

/// Many watchers, found by the nodes that change.
#[derive(Debug, Default)]
pub struct WatchSet {
    watches: BTreeMap<WatchId, Watch>,
    by_path: BTreeMap<Path, Vec<WatchId>>,
    next_id: u64,
}

impl WatchSet {
    #[must_use]
    pub fn len(&self) -> usize {
        self.watches.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub fn add(&mut self, watch: Watch) -> WatchId {
        let id = WatchId(self.next_id);
        self.next_id += 1;
        self.by_path.entry(watch.path.clone()).or_default().push(id);
        self.watches.insert(id, watch);
        id
    }

    pub fn remove(&mut self, id: WatchId) -> Option<Watch> {
        let watch = self.watches.remove(&id)?;
        let ids = self.by_path.get_mut(&watch.path).expect("a watcher stands under its path");
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_path.remove(&watch.path);
        }
        Some(watch)
    }

    /// Who wants an event, in the order in which they were added.
    #[must_use]
    pub fn matches(&self, event: &Event) -> Vec<WatchId> {
        if event.refresh || self.is_empty() {
            return Vec::new();
        }
        let path = &event.node.path;
        let mut found = Vec::new();
        let mut above = Some(path.clone());
        while let Some(at) = above {
            found.extend(self.by_path.get(&at).into_iter().flatten());
            above = at.parent();
        }
        if event.action.deletes() && event.previous.as_ref().is_some_and(|previous| previous.dir) {
            let below = self.by_path.range(path..).take_while(|(at, _)| *at == path || at.is_below(path));
            found.extend(below.filter(|(at, _)| *at != path).flat_map(|(_, ids)| ids));
        }
        found.retain(|id| self.watches[id].wants(event));
        found.sort_unstable();
        found
    }
}
