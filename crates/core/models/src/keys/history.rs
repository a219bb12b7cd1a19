//! Reads past changes in order, for watchers that have fallen behind the in-memory feed.
//!
//! Invariants:
//!
//! - Every change from the compacted revision onward is returned exactly once, in order.
//! - A change includes the previous version of its key unless that version is compacted.
//! - The progress of physical compaction on a member is never visible.

use std::ops::ControlFlow;

use quorate_ids::Revision;
use quorate_store::{BodyError, Store, Tables};

use super::command::RangeQuery;
use super::query::{check_compacted, load_value, unreadable_error, value_at, value_in};
use super::range_reader::range;
use super::result::{EventKind, KeyEvent, KeyMeta, KeyValue, KeysError, Value};
use super::rows::{HistoryRow, Rev, compacted_revision, current_revision, history_key};
use super::watch::{BATCH_BYTES_MAX, REVISION_LOADED_BYTES_MAX, RevisionEvents};
use crate::keys::tables::HISTORY;

/// The position at which a history read resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryResume {
    next: Rev,
}

impl HistoryResume {
    #[must_use]
    pub fn from(revision: Revision) -> Self {
        Self { next: Rev { main: revision.0, sub: 0 } }
    }

    /// Returns the revision of the next change. Some changes of that revision may already have been returned
    /// (see [`RevisionEvents::complete`]).
    #[must_use]
    pub fn revision(&self) -> Revision {
        Revision(self.next.main)
    }
}

/// Returns up to `budget` changes, grouped by revision, from `resume` through revision `to` (capped at the
/// current one). It returns fewer if their values are large.
///
/// A revision is returned in full unless it alone exceeds the budget. It is then split into parts, and all
/// but the last are marked incomplete. An empty result means that no changes remain through `to`.
pub fn history_slice(
    tables: &Tables,
    resume: &mut HistoryResume,
    to: Revision,
    budget: usize,
) -> Result<Vec<RevisionEvents>, KeysError> {
    assert!(budget > 0, "the slice budget must be positive");
    check_compacted(tables, resume.revision())?;
    let compacted = compacted_revision(tables).0;
    // A command in progress has rows above the current revision, which must not be visible yet.
    let to = to.min(current_revision(tables));
    if to < resume.revision() {
        return Ok(Vec::new());
    }
    let end = Rev { main: to.0 + 1, sub: 0 };
    let mut revisions: Vec<(u64, Vec<KeyEvent>)> = Vec::new();
    let (mut visited, mut bytes, mut first_unread) = (0, 0, None);
    tables.scan(HISTORY, &resume.next.key(), Some(&end.key()), &mut |key, entry| {
        let rev = Rev::from_key(key);
        let continues_revision = revisions.last().is_some_and(|(main, _)| *main == rev.main);
        let bytes_max = if continues_revision { REVISION_LOADED_BYTES_MAX } else { BATCH_BYTES_MAX };
        if visited >= budget || bytes >= bytes_max {
            first_unread = Some(rev);
            return ControlFlow::Break(());
        }
        visited += 1;
        let row = HistoryRow::decode(rev, entry.row);
        let event = past_event(tables, rev, &row, entry.body, compacted);
        bytes += event.loaded_bytes();
        match revisions.last_mut() {
            Some((main, events)) if *main == rev.main => events.push(event),
            _ => revisions.push((rev.main, vec![event])),
        }
        ControlFlow::Continue(())
    });
    // If the last revision was cut off, defer it to the next slice, unless it is the only one.
    let mut complete = true;
    resume.next = first_unread.unwrap_or(end);
    if let Some(first_unread) = first_unread
        && revisions.last().is_some_and(|(main, _)| *main == first_unread.main)
    {
        if revisions.len() > 1 {
            revisions.pop();
            resume.next = Rev { main: first_unread.main, sub: 0 };
        } else {
            complete = false;
        }
    }
    let revision_events = |(main, events)| RevisionEvents::partial(Revision(main), events, complete);
    Ok(revisions.into_iter().map(revision_events).collect())
}

fn past_event(
    tables: &Tables,
    rev: Rev,
    row: &HistoryRow<'_>,
    body: Option<quorate_store::BodyLocation>,
    compacted: u64,
) -> KeyEvent {
    let key = history_key(tables, rev, row);
    let (meta, value) = match row.kind {
        EventKind::Put => (row.meta(rev), value_at(tables, body.expect("a version has a body"))),
        EventKind::Delete => {
            (KeyMeta { mod_revision: Revision(rev.main), ..KeyMeta::default() }, Value::Absent)
        }
    };
    // A version superseded at the compacted revision may already have been removed, so omit it on every
    // member.
    let previous = row.previous.filter(|_| rev.main > compacted).and_then(|previous| {
        let entry = tables.get(HISTORY, &previous.key())?;
        let row = HistoryRow::decode(previous, entry.row);
        let location = entry.body.filter(|_| row.kind == EventKind::Put)?;
        Some(KeyValue { key: key.clone(), meta: row.meta(previous), value: Value::Stored(location) })
    });
    KeyEvent { kind: row.kind, kv: KeyValue { key, meta, value }, previous }
}

/// Loads an event's [`KeyEvent::previous`] with its value, for an API that sends it. Returns `None` if there
/// was no previous version or it has since been compacted. This may read from disk, so never call it while
/// holding the store's lock.
///
/// Records can move, so a buffered event can outlive the file that its location refers to. In that case the
/// version is looked up again at the revision before the event.
pub fn load_previous(store: &Store, event: &KeyEvent) -> Result<Option<KeyValue>, KeysError> {
    let Some(previous) = &event.previous else { return Ok(None) };
    let _pin = store.pin();
    let with_value = |kv: &KeyValue, value| Ok(Some(KeyValue { value: Value::Inline(value), ..kv.clone() }));
    match &previous.value {
        // A version created and superseded within one revision was never visible. Use the version before that
        // revision instead.
        _ if previous.meta.mod_revision == event.kv.meta.mod_revision => {}
        Value::Stored(location) => match store.load(*location) {
            Err(BodyError::SegmentDeleted { .. }) => {}
            Err(error) => return Err(unreadable_error(error)),
            Ok(body) => return with_value(previous, value_in(&body)?),
        },
        value => return with_value(previous, load_value(store, value)?),
    }
    let before = Revision(event.kv.meta.mod_revision.0 - 1);
    let query = RangeQuery { revision: before, ..RangeQuery::point(previous.key.clone()) };
    match range(store, &query) {
        Ok(result) => match result.kvs.first() {
            Some(kv) => with_value(kv, load_value(store, &kv.value)?),
            None => Ok(None),
        },
        Err(KeysError::Compacted { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
