//! The tables of the streams model, all of them equal on all members. `docs/formats/streams.md` specifies the rows.

use quorate_store::TableId;

use super::Streams;
use super::codec::APPEND;
use crate::{Model, Table};

/// The next position, and the next number of a stream.
pub const STREAMS_META: TableId = TableId(0x40);
/// Streams by name.
pub const STREAMS: TableId = TableId(0x41);
/// Events by position.
pub const EVENTS: TableId = TableId(0x42);
/// The newest events by their ids, and by their positions.
pub const EVENTS_RECENT: TableId = TableId(0x43);

/// Subscription groups by their numbers.
pub const GROUPS: TableId = TableId(0x44);
/// Consumers, by their groups and their own numbers.
pub const GROUPS_CONSUMERS: TableId = TableId(0x45);
/// Events that no consumer holds any more, by groups.
pub const GROUPS_WAITING: TableId = TableId(0x46);
/// Until when nodes are taken to live that serve consumers.
pub const GROUPS_SESSIONS: TableId = TableId(0x47);

/// Streams by name, of which the first events were given up: up to which revision.
pub const STREAMS_FREED: TableId = TableId(0x48);

/// Uploads that are open, by their names.
pub const UPLOADS: TableId = TableId(0x49);
/// What events say that were uploaded: by upload, event and number.
pub const EVENTS_PIECES: TableId = TableId(0x4a);

const fn table(id: TableId) -> Table {
    Table::compared(id, Streams::ID).filled_by(APPEND)
}

pub(super) const TABLES: &[Table] = &[
    table(STREAMS_META),
    table(STREAMS),
    table(EVENTS).larger_than_memory(),
    table(EVENTS_RECENT),
    table(GROUPS),
    table(GROUPS_CONSUMERS),
    table(GROUPS_WAITING),
    table(GROUPS_SESSIONS),
    table(STREAMS_FREED),
    table(UPLOADS),
    table(EVENTS_PIECES).larger_than_memory(),
];
