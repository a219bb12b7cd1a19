//! Reads of streams and events. If a required leaf is not in memory, these functions return its location as
//! an error; see [`quorate_store::MissingLeaf`].

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use quorate_codec::ByteReader;
use quorate_store::{BodyLocation, MissingLeaf, Tables};

use super::append::decode_row;
use super::append::meta;
use super::index::{self, IndexEntry};
use super::rows::{EventRow, Retention, StreamRow};
use super::tables::EVENTS;

/// A readable event and the location of its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    pub position: u64,
    /// The revision in the stream or virtual stream that was read. When reading all events, the revision in
    /// the event's own stream.
    pub revision: u64,
    pub row: EventRow,
    pub body: BodyLocation,
    /// The chunks that continue the body, if the event was [uploaded](super::UploadCommand).
    pub chunks: Vec<BodyLocation>,
}

impl StoredEvent {
    /// Returns the size of the body and its chunks.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        std::iter::once(&self.body).chain(&self.chunks).map(|location| location.len as usize).sum()
    }

    fn new(
        tables: &Tables,
        position: u64,
        revision: u64,
        row: EventRow,
        body: BodyLocation,
    ) -> Result<Self, MissingLeaf> {
        let chunks = row.uploaded.map(|uploaded| uploaded.chunks(tables)).transpose()?;
        let chunks = chunks.into_iter().flatten().map(|(_, body)| body).collect();
        Ok(Self { position, revision, row, body, chunks })
    }
}

/// The decoded body of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBody {
    pub stream: Bytes,
    /// The content, as encoded by the API layer.
    pub record: Bytes,
}

impl EventBody {
    /// Decodes an event body. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(body: &Bytes) -> Option<Self> {
        let mut reader = ByteReader::new(body);
        let len = usize::try_from(reader.varint()?).ok()?;
        let start = body.len() - reader.rest().len();
        let end = start.checked_add(len).filter(|end| *end <= body.len())?;
        Some(Self { stream: body.slice(start..end), record: body.slice(end..) })
    }
}

pub(super) fn last_revision(row: Option<&StreamRow>) -> Option<u64> {
    row?.count.checked_sub(1)
}

/// Returns the position of the newest event, or 0 if there is none.
#[must_use]
pub fn last_position(tables: &Tables) -> u64 {
    meta(tables).position
}

/// Returns the row of an event, even if it was reclaimed.
pub(super) fn event_row(tables: &Tables, position: u64) -> Result<Option<EventRow>, MissingLeaf> {
    Ok(tables.get_row(EVENTS, &position.to_be_bytes())?.map(|entry| decode_row(&entry.row)))
}

/// Returns the event at a position if it has a body, which may have been reduced to the stream name.
fn event_with_body(tables: &Tables, position: u64) -> Result<Option<StoredEvent>, MissingLeaf> {
    let Some(entry) = tables.get_row(EVENTS, &position.to_be_bytes())? else { return Ok(None) };
    let row: EventRow = decode_row(&entry.row);
    entry.body.map(|body| StoredEvent::new(tables, position, row.revision, row, body)).transpose()
}

/// Returns the event at a position.
pub fn event(tables: &Tables, position: u64) -> Result<Option<StoredEvent>, MissingLeaf> {
    Ok(event_with_body(tables, position)?.filter(|event| event.row.retention != Retention::ReducedToName))
}

/// Returns the position of the event that has a revision in a stream or virtual stream, even if it was
/// reclaimed.
pub fn position_at(tables: &Tables, stream: &StreamRow, revision: u64) -> Result<Option<u64>, MissingLeaf> {
    Ok(index::lookup(tables, stream, revision..revision.saturating_add(1))?.pop().map(|entry| entry.position))
}

/// Returns the revisions that a read of `max` events covers, except those that are known to be reclaimed.
fn revisions_to_read(stream: &StreamRow, revision: u64, max: u64, backwards: bool) -> Range<u64> {
    if revision >= stream.count {
        return 0..0;
    }
    let (start, end) = if backwards {
        ((revision + 1).saturating_sub(max), revision + 1)
    } else {
        (revision, revision.saturating_add(max).min(stream.count))
    };
    start.max(stream.reclaimed_before)..end
}

/// Returns the leaves of event rows that [`read_stream`] needs for the same arguments and that are not in
/// memory, so that the caller can load them concurrently.
pub fn missing_event_leaves(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
    max: u64,
    backwards: bool,
) -> Result<BTreeSet<BodyLocation>, MissingLeaf> {
    let entries = index::lookup(tables, stream, revisions_to_read(stream, revision, max, backwards))?;
    let missing =
        entries.iter().filter_map(|entry| tables.get_row(EVENTS, &entry.position.to_be_bytes()).err());
    Ok(missing.map(|MissingLeaf(leaf)| leaf).collect())
}

/// Reads `max` revisions of a stream or virtual stream, forward or backward from `revision`. Reclaimed events
/// are omitted, except in virtual streams that are not [private](super::PRIVATE_PREFIX), where they remain
/// without their content.
/// The caller must stay within [`StreamRow::visible`].
pub fn read_stream(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
    max: u64,
    backwards: bool,
) -> Result<Vec<StoredEvent>, MissingLeaf> {
    let entries = index::lookup(tables, stream, revisions_to_read(stream, revision, max, backwards))?;
    let mut events = Vec::with_capacity(entries.len());
    for IndexEntry { revision, position } in entries {
        let stored =
            if stream.is_virtual { event_with_body(tables, position)? } else { event(tables, position)? };
        events.extend(stored.map(|stored| StoredEvent { revision, ..stored }));
    }
    if backwards {
        events.reverse();
    }
    Ok(events)
}

/// A page of events from the global order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    pub events: Vec<StoredEvent>,
    /// The position at which to continue, or `None` if there are no more events in this direction.
    pub next: Option<u64>,
}

/// The maximum number of rows visited for one page, including those of reclaimed events.
const ROWS_PER_PAGE: usize = 4096;

/// Returns up to `max` events of all streams, either forward from `position` or backward from just before it.
pub fn read_all(
    tables: &Tables,
    position: u64,
    max: usize,
    backwards: bool,
) -> Result<EventPage, MissingLeaf> {
    let mut page = EventPage { events: Vec::new(), next: None };
    if max == 0 {
        return Ok(EventPage { next: Some(position), ..page });
    }
    let start_key = position.to_be_bytes();
    let range = if backwards { (&[][..], Some(&start_key[..])) } else { (&start_key[..], None) };
    let (mut events, mut rows) = (Vec::new(), 0);
    tables.walk(EVENTS, range, backwards, &mut |key, entry| {
        let position = u64::from_be_bytes(key.try_into().expect("an event's key is its position"));
        rows += 1;
        if let Some(body) = entry.body {
            let row: EventRow = decode_row(entry.row);
            if row.retention != Retention::ReducedToName {
                events.push(StoredEvent::new(tables, position, row.revision(), row, body));
            }
        }
        if events.len() < max && rows < ROWS_PER_PAGE {
            return ControlFlow::Continue(());
        }
        page.next = Some(if backwards { position } else { position + 1 });
        ControlFlow::Break(())
    })?;
    page.events = events.into_iter().collect::<Result<_, _>>()?;
    Ok(page)
}
