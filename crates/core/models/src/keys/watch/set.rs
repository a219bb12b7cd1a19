//! The watchers of one thread.
//!
//! Invariants:
//!
//! - A *synced* watcher has received all of its events below [`WatchSet::next_revision`].
//! - An *unsynced* watcher has received all of its events below its own, lower, next revision, and is listed
//!   in `unsynced` under exactly that revision.
//! - Every watcher is indexed by key, so matching an event does not visit unrelated watchers.
//! - A watcher receives each event in its range once and in order. The events of a revision are delivered
//!   together, unless the history returns that revision in parts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_ids::Revision;

use super::feed::RevisionEvents;
use super::intervals::IntervalTree;
use super::matches::{FAN_OUT_MAX, WatchMatches};
use crate::keys::command::RangeEnd;
use crate::keys::history::HistoryResume;
use crate::keys::result::{EventKind, KeyEvent};

/// Identifies a watcher within its [`WatchSet`]. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

/// The key range, filters and start revision of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watcher {
    pub key: Bytes,
    pub end: RangeEnd,
    pub no_put: bool,
    pub no_delete: bool,
    /// Whether the watcher requested [`KeyEvent::previous`]. Events always include it, and the API layer
    /// omits it if this is false.
    pub prev_kv: bool,
    /// The first revision that the watcher has not received. When a watcher is added, 0 means the next
    /// revision.
    pub next_revision: Revision,
}

impl Watcher {
    pub(super) fn accepts(&self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

struct WatcherState {
    watcher: Watcher,
    synced: bool,
}

/// A revision that the history returns in parts, and the watchers that received its first part.
struct PartialRevision {
    revision: Revision,
    watchers: BTreeSet<WatchId>,
    /// The start of the next part.
    resume: HistoryResume,
}

/// A set of watchers, indexed by the keys that they watch.
pub struct WatchSet {
    watchers: BTreeMap<WatchId, WatcherState>,
    exact: BTreeMap<Bytes, BTreeSet<WatchId>>,
    ranges: IntervalTree,
    unsynced: BTreeSet<(Revision, WatchId)>,
    next_revision: Revision,
    next_id: u64,
    partial_revision: Option<PartialRevision>,
}

impl WatchSet {
    /// Creates an empty set. `next_revision` is the feed's next revision, the first that the caller will
    /// deliver.
    #[must_use]
    pub fn new(next_revision: Revision) -> Self {
        Self::with_seed(next_revision, 0)
    }

    /// Creates an empty set for the watchers of clients, who must not be able to guess `seed`. It determines
    /// the shape of an index, but no result.
    #[must_use]
    pub fn with_seed(next_revision: Revision, seed: u64) -> Self {
        Self {
            watchers: BTreeMap::new(),
            exact: BTreeMap::new(),
            ranges: IntervalTree::new(seed),
            unsynced: BTreeSet::new(),
            next_revision,
            next_id: 0,
            partial_revision: None,
        }
    }

    /// Returns the revision that [`Self::deliver`] expects next.
    #[must_use]
    pub fn next_revision(&self) -> Revision {
        self.next_revision
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.watchers.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Adds a watcher. It is unsynced if it starts before [`Self::next_revision`].
    pub fn add(&mut self, mut watcher: Watcher) -> WatchId {
        let id = WatchId(self.next_id);
        self.next_id += 1;
        if watcher.next_revision == Revision::ZERO {
            watcher.next_revision = self.next_revision;
        }
        match &watcher.end {
            RangeEnd::Single => _ = self.exact.entry(watcher.key.clone()).or_default().insert(id),
            _ => self.ranges.add(&watcher.key, &watcher.end, id),
        }
        let synced = watcher.next_revision >= self.next_revision;
        if !synced {
            self.unsynced.insert((watcher.next_revision, id));
        }
        self.watchers.insert(id, WatcherState { watcher, synced });
        id
    }

    /// Removes a watcher. Its `next_revision` is the revision from which it could resume.
    pub fn remove(&mut self, id: WatchId) -> Option<Watcher> {
        let WatcherState { mut watcher, synced } = self.watchers.remove(&id)?;
        if synced {
            watcher.next_revision = watcher.next_revision.max(self.next_revision);
        } else {
            self.unsynced.remove(&(watcher.next_revision, id));
        }
        if let Some(partial_revision) = &mut self.partial_revision {
            partial_revision.watchers.remove(&id);
            if partial_revision.watchers.is_empty() {
                self.partial_revision = None;
            }
        }
        let was_indexed = if watcher.end == RangeEnd::Single {
            let ids = self.exact.get_mut(&watcher.key).expect("every watcher is indexed");
            ids.remove(&id);
            if ids.is_empty() {
                self.exact.remove(&watcher.key);
            }
            true
        } else {
            self.ranges.remove(&watcher.key, &watcher.end, id)
        };
        assert!(was_indexed, "every watcher must be indexed");
        Some(watcher)
    }

    #[must_use]
    pub fn get(&self, id: WatchId) -> Option<&Watcher> {
        self.watchers.get(&id).map(|state| &state.watcher)
    }

    /// Returns whether a watcher has received everything below [`Self::next_revision`].
    #[must_use]
    pub fn is_synced(&self, id: WatchId) -> bool {
        self.watchers.get(&id).is_some_and(|state| state.synced)
    }

    /// Returns the revision for a progress notification to a watcher, or `None` if it must not get one now.
    ///
    /// Clients resume after that revision. The watcher must therefore have everything up to it, and must not
    /// start later than the one after it.
    #[must_use]
    pub fn progress_of(&self, id: WatchId) -> Option<Revision> {
        let has_started = self.get(id)?.next_revision <= self.next_revision
            || crate::mutants::planted!(ProgressBeforeStart);
        (self.is_synced(id) && has_started).then(|| Revision(self.next_revision.0 - 1))
    }

    /// Accepts the feed's next revision, and returns which synced watchers get which events.
    pub fn deliver(&mut self, events: &RevisionEvents) -> WatchMatches {
        assert_eq!(events.revision, self.next_revision, "revisions must be delivered in sequence");
        assert!(events.events.is_some() && events.complete, "the feed must contain only complete revisions");
        self.next_revision = events.revision.next();
        self.match_events(events, |_, state| state.synced && state.watcher.next_revision <= events.revision)
    }

    /// Continues delivery at `next` because the feed has evicted [`Self::next_revision`]. Watchers that would
    /// miss the skipped revisions become unsynced.
    pub fn skip_to(&mut self, next: Revision) {
        assert!(next >= self.next_revision, "the feed must not move backward");
        for (id, state) in &mut self.watchers {
            let from = state.watcher.next_revision.max(self.next_revision);
            if state.synced && from < next {
                state.synced = false;
                state.watcher.next_revision = from;
                self.unsynced.insert((from, *id));
            }
        }
        self.next_revision = next;
    }

    /// Returns the history position of the watchers that are furthest behind, or `None` if all are synced.
    #[must_use]
    pub fn oldest_unsynced_position(&self) -> Option<HistoryResume> {
        match &self.partial_revision {
            Some(partial_revision) => Some(partial_revision.resume),
            None => self.unsynced.first().map(|(revision, _)| HistoryResume::from(*revision)),
        }
    }

    /// Accepts the revisions read from `from` (as returned by [`Self::oldest_unsynced_position`]) up to
    /// `next`. They come from [`crate::keys::history_slice`] or, as complete revisions, from the feed.
    /// Returns which watchers get which events, for each revision.
    pub fn catch_up<'a>(
        &mut self,
        from: HistoryResume,
        revisions: impl IntoIterator<Item = &'a RevisionEvents>,
        next: HistoryResume,
    ) -> Vec<WatchMatches> {
        let partial_revision = self.partial_revision.take();
        // Skip watchers that were added in the meantime with an earlier start, or after the first part of a
        // split revision. A later call delivers everything to them.
        let is_eligible = |id: WatchId, state: &WatcherState| {
            let needed_revision = state.watcher.next_revision;
            let joined_late = partial_revision.as_ref().is_some_and(|partial_revision| {
                needed_revision <= partial_revision.revision && !partial_revision.watchers.contains(&id)
            });
            !state.synced && needed_revision >= from.revision() && !joined_late
        };
        let mut matches = Vec::new();
        let mut complete = true;
        for events in revisions {
            let matched = self.match_events(events, |id, state| {
                is_eligible(id, state) && state.watcher.next_revision <= events.revision
            });
            matches.push(matched);
            complete = events.complete;
        }
        let until = if complete { next.revision() } else { next.revision().next() };
        let reached: Vec<_> = self
            .unsynced
            .range((from.revision(), WatchId(0))..(until, WatchId(0)))
            .copied()
            .filter(|(_, id)| is_eligible(*id, &self.watchers[id]))
            .collect();
        if complete {
            reached.into_iter().for_each(|(old, id)| self.advance(id, old, next.revision()));
        } else {
            // These watchers have everything below this revision, and stay unsynced until they have the rest
            // of it.
            let revision = next.revision();
            for (old, id) in &reached {
                self.unsynced.remove(&(*old, *id));
                self.unsynced.insert((revision, *id));
                let state = self.watchers.get_mut(id).expect("every unsynced watcher is registered");
                state.watcher.next_revision = revision;
            }
            let watchers: BTreeSet<_> = reached.into_iter().map(|(_, id)| id).collect();
            self.partial_revision =
                (!watchers.is_empty()).then_some(PartialRevision { revision, watchers, resume: next });
        }
        matches
    }

    fn advance(&mut self, id: WatchId, old: Revision, next: Revision) {
        self.unsynced.remove(&(old, id));
        let state = self.watchers.get_mut(&id).expect("every unsynced watcher is registered");
        state.watcher.next_revision = next;
        state.synced = next >= self.next_revision;
        if !state.synced {
            self.unsynced.insert((next, id));
        }
    }

    /// Removes and returns the watchers whose next revision is below `compacted`.
    pub fn cancel_compacted(&mut self, compacted: Revision) -> Vec<WatchId> {
        let cancelled: Vec<_> = self.unsynced.range(..(compacted, WatchId(0))).map(|(_, id)| *id).collect();
        for id in &cancelled {
            self.remove(*id);
        }
        cancelled
    }

    /// Returns how many of the first `revisions` to deliver together: at least one, and more only while their
    /// events concern at most [`FAN_OUT_MAX`] watchers in total.
    #[must_use]
    pub fn batch_len<'a>(&self, revisions: impl IntoIterator<Item = &'a RevisionEvents>) -> usize {
        let mut fan_out = 0;
        revisions.into_iter().take_while(|events| self.add_fan_out(events, &mut fan_out)).count().max(1)
    }

    /// Adds the number of watchers of each event to `fan_out`. Stops and returns `false` beyond the limit.
    fn add_fan_out(&self, events: &RevisionEvents, fan_out: &mut usize) -> bool {
        events.events().iter().all(|event| {
            self.watchers_of(event, &mut |ids| *fan_out += ids.len());
            *fan_out <= FAN_OUT_MAX
        })
    }

    fn match_events(
        &self,
        events: &RevisionEvents,
        is_eligible: impl Fn(WatchId, &WatcherState) -> bool,
    ) -> WatchMatches {
        if !self.add_fan_out(events, &mut 0) {
            let eligible = self.watchers.iter().filter(|(id, state)| is_eligible(**id, state));
            return WatchMatches::from_ranges(
                events.events(),
                eligible.map(|(id, state)| (*id, &state.watcher)),
            );
        }
        let mut pairs = Vec::new();
        for (index, event) in events.events().iter().enumerate() {
            self.watchers_of(event, &mut |ids| {
                for id in ids {
                    let state = &self.watchers[id];
                    if state.watcher.accepts(event.kind) && is_eligible(*id, state) {
                        pairs.push((*id, index));
                    }
                }
            });
        }
        WatchMatches::from_pairs(pairs)
    }

    fn watchers_of(&self, event: &KeyEvent, visit: &mut dyn FnMut(&BTreeSet<WatchId>)) {
        let key = &event.kv.key;
        if let Some(ids) = self.exact.get(key) {
            visit(ids);
        }
        self.ranges.visit_covering(key, visit);
    }
}
