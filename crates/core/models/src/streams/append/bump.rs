//! Skips positions in a restored backup. See [`crate::bump`].

use quorate_store::Tables;

use super::{decode_row, meta, position_key, put_meta};
use crate::streams::RECENT_EVENTS;
use crate::streams::rows::RecentEvent;
use crate::streams::tables::EVENTS_RECENT;

/// Leaves a gap of `amount` positions after the newest event.
pub(crate) fn bump_position(tables: &mut Tables, amount: u64) {
    let mut meta = meta(tables);
    let last = meta.position;
    meta.position = meta.position.max(meta.first_new_position) + amount;
    put_meta(tables, &meta);
    // Each append evicts one recent event, so nothing else would evict those that the gap pushes out.
    let evicted_through = meta.position.saturating_sub(RECENT_EVENTS).min(last);
    for position in last.saturating_sub(RECENT_EVENTS)..=evicted_through {
        let key = position_key(position);
        let Some(id_key) = tables.get(EVENTS_RECENT, &key).map(|entry| entry.row.to_vec()) else { continue };
        tables.remove(EVENTS_RECENT, &key);
        let newest = tables.get(EVENTS_RECENT, &id_key).map(|entry| decode_row::<RecentEvent>(entry.row));
        if newest.is_some_and(|newest| newest.position == position) {
            tables.remove(EVENTS_RECENT, &id_key);
        }
    }
}
