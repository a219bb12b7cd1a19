//! Matches events to watchers, and buffers recent events once for all watchers of a member. A lagging reader
//! of the [`Feed`] reads the history instead. A [`WatchSet`] finds the watchers of an event without visiting
//! unrelated ones.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_ids::TreeIndex;

use super::path::Path;
use super::result::{TreeAction, TreeEvent, Value};
use crate::feed;

/// The default maximum number of events in a feed.
pub const FEED_EVENTS_MAX_DEFAULT: usize = 4096;

/// The target of a watch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch {
    pub path: Path,
    /// Whether to also watch all descendants that are not hidden from `path`.
    pub recursive: bool,
}

impl Watch {
    /// Returns whether the watcher receives this event. It receives events on its own node, on visible
    /// descendants if it is recursive, and the removal of a directory that contains its node.
    #[must_use]
    pub fn matches(&self, event: &TreeEvent) -> bool {
        let previous_dir = event.previous.as_ref().is_some_and(|previous| previous.dir);
        !event.refresh && self.matches_change(&event.node.path, event.action, previous_dir)
    }

    pub(super) fn matches_change(&self, path: &Path, action: TreeAction, previous_dir: bool) -> bool {
        *path == self.path
            || (self.recursive && path.is_below(&self.path) && !path.is_hidden_from(&self.path))
            || (action.deletes() && previous_dir && self.path.is_below(path))
    }
}

/// An event in the feed, with its wire encoding cached for all watchers.
#[derive(Debug)]
pub struct FeedEvent {
    pub event: Arc<TreeEvent>,
    encoded: OnceLock<Bytes>,
}

impl FeedEvent {
    /// Returns the event's wire encoding. The first caller encodes it and all others share the result, so a
    /// process must use only one encoding. `encode` returns `None` if the event cannot be encoded yet.
    pub fn encoded(&self, encode: impl FnOnce(&TreeEvent) -> Option<Bytes>) -> Option<Bytes> {
        if let Some(encoded) = self.encoded.get() {
            return Some(encoded.clone());
        }
        let bytes = encode(&self.event)?;
        Some(self.encoded.get_or_init(|| bytes).clone())
    }
}

impl feed::FeedEvent for FeedEvent {
    type Position = TreeIndex;

    fn position(&self) -> Option<TreeIndex> {
        Some(self.event.index)
    }

    /// The path and values count twice, to cover their encoded form.
    fn size_bytes(&self) -> usize {
        let value = |value: &Value| if let Value::Inline(value) = value { value.len() } else { 0 };
        let TreeEvent { node, previous, .. } = &*self.event;
        let previous = previous.as_ref().map_or(0, |previous| value(&previous.value));
        let text = node.path.as_bytes().len() + value(&node.value) + previous;
        size_of::<Self>() + size_of::<TreeEvent>() + 2 * text
    }
}

impl From<Arc<TreeEvent>> for FeedEvent {
    fn from(event: Arc<TreeEvent>) -> Self {
        Self { event, encoded: OnceLock::new() }
    }
}

/// The change feed of the tree model.
pub type Feed = feed::ChangeFeed<FeedEvent>;

/// Identifies a watcher within its [`WatchSet`]. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

/// A set of watchers, indexed by path.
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
        let ids = self.by_path.get_mut(&watch.path).expect("every watcher is indexed by its path");
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_path.remove(&watch.path);
        }
        Some(watch)
    }

    /// Returns the watchers that receive an event, in the order in which they were added.
    #[must_use]
    pub fn matches(&self, event: &TreeEvent) -> Vec<WatchId> {
        if event.refresh || self.is_empty() {
            return Vec::new();
        }
        let path = &event.node.path;
        let mut matched = Vec::new();
        let mut ancestor = Some(path.clone());
        while let Some(watched) = ancestor {
            matched.extend(self.by_path.get(&watched).into_iter().flatten());
            ancestor = watched.parent();
        }
        if event.action.deletes() && event.previous.as_ref().is_some_and(|previous| previous.dir) {
            let below = self
                .by_path
                .range(path..)
                .take_while(|(watched, _)| *watched == path || watched.is_below(path));
            matched.extend(below.filter(|(watched, _)| *watched != path).flat_map(|(_, ids)| ids));
        }
        matched.retain(|id| self.watches[id].matches(event));
        matched.sort_unstable();
        matched
    }
}
