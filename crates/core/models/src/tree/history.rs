//! Reads past events from the history window.
//!
//! Invariant: every event from the start of the history to the current index can be read, once and in order.
//! The events are stored in tables, so they survive restarts and snapshots.

use std::ops::ControlFlow;

use quorate_ids::TreeIndex;
use quorate_store::Tables;

use super::change::value_created_at;
use super::result::{Node, TreeError, TreeEvent, Value};
use super::rows::{EventRow, TreeState, number_prefix_end, read_event_key};
use super::watch::Watch;
use crate::scans;
use crate::tree::tables::TREE_EVENTS;

/// Returns the first index in the history. It is greater than the current index only if the history is empty.
#[must_use]
pub fn history_start(tables: &Tables) -> TreeIndex {
    TreeIndex(TreeState::read(tables).history_start)
}

/// Returns the event with this index, or `None` if it is outside the history.
#[must_use]
pub fn event(tables: &Tables, index: TreeIndex) -> Option<TreeEvent> {
    let end = number_prefix_end(index.0);
    let range = (&index.0.to_be_bytes()[..], end.as_ref().map(|end| &end[..]));
    scans::first(tables, TREE_EVENTS, range, |key, entry| past_event(tables, key, entry.row))
}

/// Returns up to `budget` events in order, starting at index `from`.
pub fn events(tables: &Tables, from: TreeIndex, budget: usize) -> Result<Vec<TreeEvent>, TreeError> {
    check_start(tables, from)?;
    let range = (&from.0.to_be_bytes()[..], None);
    Ok(scans::take(tables, TREE_EVENTS, range, budget, |key, entry| past_event(tables, key, entry.row)))
}

/// The result of searching the history for a watch's first event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistorySearch {
    Event(Box<TreeEvent>),
    /// The budget is exhausted. Continue at this index.
    More(TreeIndex),
    /// No event matches so far. Wait for events starting at this index.
    NoMatch(TreeIndex),
}

/// Searches up to `budget` events, starting at `from`, for the first that matches `watch`. Its values may be
/// on disk; see [`super::load_event`].
pub fn first_match(
    tables: &Tables,
    watch: &Watch,
    from: TreeIndex,
    budget: usize,
) -> Result<HistorySearch, TreeError> {
    assert!(budget > 0, "the slice budget must be positive");
    check_start(tables, from)?;
    let current = TreeState::read(tables).index;
    let mut outcome = HistorySearch::NoMatch(TreeIndex(from.0.max(current + 1)));
    let mut visited = 0;
    tables.scan(TREE_EVENTS, &from.0.to_be_bytes(), None, &mut |key, entry| {
        let (index, path) = read_event_key(key);
        if visited == budget {
            outcome = HistorySearch::More(TreeIndex(index));
            return ControlFlow::Break(());
        }
        visited += 1;
        let row = EventRow::decode(index, entry.row);
        let previous_dir = row.previous.is_some_and(|previous| previous.dir);
        if row.refresh || !watch.matches_change(&path, row.action, previous_dir) {
            return ControlFlow::Continue(());
        }
        outcome = HistorySearch::Event(Box::new(past_event(tables, key, entry.row)));
        ControlFlow::Break(())
    });
    Ok(outcome)
}

fn check_start(tables: &Tables, from: TreeIndex) -> Result<(), TreeError> {
    let oldest = history_start(tables);
    if from < oldest { Err(TreeError::HistoryCleared { oldest, requested: from }) } else { Ok(()) }
}

fn past_event(tables: &Tables, key: &[u8], row: &[u8]) -> TreeEvent {
    let (index, path) = read_event_key(key);
    let row = EventRow::decode(index, row);
    let value = if row.dir || row.action.deletes() { Value::Absent } else { value_created_at(tables, index) };
    let (created, modified) = (TreeIndex(row.created), TreeIndex(index));
    let node =
        Node { path: path.clone(), dir: row.dir, value, created, modified, expiration: row.expiration };
    let previous = row.previous.map(|previous| {
        let value = if previous.dir { Value::Absent } else { value_created_at(tables, previous.modified) };
        let (created, modified) = (TreeIndex(previous.created), TreeIndex(previous.modified));
        Node { path, dir: previous.dir, value, created, modified, expiration: previous.expiration }
    });
    let (action, wall_time, refresh) = (row.action, row.wall_time, row.refresh);
    TreeEvent { action, index: TreeIndex(index), node, previous, wall_time, refresh }
}
