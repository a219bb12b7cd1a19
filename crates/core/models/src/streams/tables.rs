//! The tables of the streams model, which are identical on all members. `docs/formats/streams.md` specifies
//! the rows.

use quorate_store::TableId;

use super::Streams;
use super::codec::APPEND;
use crate::{Model, TableSpec};

/// The counters for positions and stream numbers.
pub const STREAMS_META: TableId = TableId(0x40);
/// Streams and virtual streams, by [key](super::stream_key).
pub const STREAMS: TableId = TableId(0x41);
/// Events by position.
pub const EVENTS: TableId = TableId(0x42);
/// The most recent events, by ID and by position.
pub const EVENTS_RECENT: TableId = TableId(0x43);

/// Persistent subscriptions by number.
pub const SUBSCRIPTIONS: TableId = TableId(0x44);
/// Consumers, by subscription and consumer number.
pub const SUBSCRIPTIONS_CONSUMERS: TableId = TableId(0x45);
/// Events that no consumer holds any more, by subscription.
pub const SUBSCRIPTIONS_WAITING: TableId = TableId(0x46);
/// The session deadlines of the nodes that serve consumers.
pub const SUBSCRIPTIONS_SESSIONS: TableId = TableId(0x47);

/// The streams that have unreadable events to reclaim, or events that expire by age.
pub const STREAMS_RECLAIMABLE: TableId = TableId(0x48);

/// Open uploads by ID.
pub const UPLOADS: TableId = TableId(0x49);
/// The content of uploaded events, by upload, event and chunk number.
pub const EVENTS_CHUNKS: TableId = TableId(0x4a);

/// Blocks of event positions, by stream number and revision.
pub const STREAMS_INDEX: TableId = TableId(0x4b);
/// The numbers of persistent subscriptions, by a hash of their source and name.
pub const SUBSCRIPTIONS_NAMES: TableId = TableId(0x4c);

const fn table(id: TableId) -> TableSpec {
    TableSpec::compared(id, Streams::ID).filled_by(APPEND)
}

pub(super) const TABLES: &[TableSpec] = &[
    table(STREAMS_META),
    table(STREAMS).larger_than_memory(),
    table(EVENTS).larger_than_memory(),
    table(EVENTS_RECENT),
    table(SUBSCRIPTIONS),
    table(SUBSCRIPTIONS_CONSUMERS),
    table(SUBSCRIPTIONS_WAITING),
    table(SUBSCRIPTIONS_SESSIONS),
    table(STREAMS_RECLAIMABLE).larger_than_memory(),
    table(UPLOADS),
    table(EVENTS_CHUNKS).larger_than_memory(),
    table(STREAMS_INDEX).larger_than_memory(),
    table(SUBSCRIPTIONS_NAMES),
];
