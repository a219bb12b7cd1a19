//! Which watchers receive which events of one revision.
//!
//! Invariant: the memory is at most linear in the watchers plus the events. Their product is never stored
//! beyond [`FAN_OUT_MAX`], because one client can make both large.

use std::ops::Range;

use super::set::{WatchId, Watcher};
use crate::keys::command::RangeEnd;
use crate::keys::result::{EventKind, KeyEvent};

/// The number of pairs of a watcher and an event that are handled at a time.
pub const FAN_OUT_MAX: usize = 1 << 16;

/// The watchers to which each event of a revision must be delivered.
#[derive(Debug, Default)]
pub struct WatchMatches {
    /// Pairs of watcher and event index, sorted so that each watcher's events are adjacent and in order.
    pairs: Vec<(WatchId, usize)>,
    /// Used instead of `pairs` if there would be too many.
    spans: Vec<WatcherSpan>,
    /// The index and kind of each event, in key order.
    by_key: Vec<(usize, EventKind)>,
}

/// The events in a watcher's range, as positions in `by_key`, and the watcher's filters.
#[derive(Debug)]
struct WatcherSpan {
    watch: WatchId,
    positions: Range<usize>,
    accepts_puts: bool,
    accepts_deletes: bool,
}

impl WatchMatches {
    pub(super) fn from_pairs(mut pairs: Vec<(WatchId, usize)>) -> Self {
        pairs.sort_unstable();
        Self { pairs, ..Self::default() }
    }

    /// `watchers` must be in the order of their IDs.
    pub(super) fn from_ranges<'a>(
        events: &[KeyEvent],
        watchers: impl Iterator<Item = (WatchId, &'a Watcher)>,
    ) -> Self {
        let mut by_key: Vec<_> = events.iter().map(|event| event.kind).enumerate().collect();
        by_key.sort_unstable_by_key(|(index, _)| &events[*index].kv.key);
        let keys: Vec<_> = by_key.iter().map(|(index, _)| &events[*index].kv.key).collect();
        let spans = watchers.map(|(watch, watcher)| {
            let start = keys.partition_point(|key| **key < watcher.key);
            let end = match &watcher.end {
                RangeEnd::Single => keys.partition_point(|key| **key <= watcher.key),
                RangeEnd::Before(end) => keys.partition_point(|key| *key < end),
                RangeEnd::Unbounded => keys.len(),
            };
            WatcherSpan {
                watch,
                positions: start..end,
                accepts_puts: watcher.accepts(EventKind::Put),
                accepts_deletes: watcher.accepts(EventKind::Delete),
            }
        });
        Self { pairs: Vec::new(), spans: spans.filter(|span| !span.positions.is_empty()).collect(), by_key }
    }

    /// Yields each watcher once, with the indexes of its events in [`super::RevisionEvents::events`]. A
    /// watcher whose filters reject all of its events may be yielded without any.
    pub fn by_watcher(&self) -> impl Iterator<Item = (WatchId, impl Iterator<Item = usize> + '_)> {
        let listed =
            self.pairs.chunk_by(|(a, _), (b, _)| a == b).map(|pairs| (pairs[0].0, pairs, Vec::new()));
        let spanned = self.spans.iter().map(|span| (span.watch, &self.pairs[..0], self.events_in(span)));
        listed
            .chain(spanned)
            .map(|(watch, pairs, spanned)| (watch, pairs.iter().map(|pair| pair.1).chain(spanned)))
    }

    /// Returns how many events [`Self::by_watcher`] examines to yield `watch`, beyond those that were matched
    /// in advance.
    #[must_use]
    pub fn examined_events(&self, watch: WatchId) -> usize {
        let index = self.spans.binary_search_by_key(&watch, |span| span.watch);
        index.map_or(0, |index| self.spans[index].positions.len())
    }

    fn events_in(&self, span: &WatcherSpan) -> Vec<usize> {
        let accepted = self.by_key[span.positions.clone()].iter().filter(|(_, kind)| match kind {
            EventKind::Put => span.accepts_puts,
            EventKind::Delete => span.accepts_deletes,
        });
        let mut indexes: Vec<usize> = accepted.map(|(index, _)| *index).collect();
        indexes.sort_unstable();
        indexes
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty() && self.spans.is_empty()
    }
}
