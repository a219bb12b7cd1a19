//! Reads of streams and events. If a required leaf is not in memory, these functions return its location as
//! an error; see [`quorate_store::MissingLeaf`].

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_codec::ByteReader;
use quorate_store::{BodyLocation, MissingLeaf, Tables};

use super::append::decode_row;
use super::append::meta;
use super::chain::{jump_of, nearest_root};
use super::rows::{EventRow, StreamRow};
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

/// Returns the stream or virtual stream with this name.
#[must_use]
pub fn stream(tables: &Tables, name: &[u8]) -> Option<StreamRow> {
    super::append::stream(tables, name)
}

pub(super) fn last_revision(row: Option<&StreamRow>) -> Option<u64> {
    row?.count.checked_sub(1)
}

/// Returns the position of the newest event, or 0 if there is none.
#[must_use]
pub fn last_position(tables: &Tables) -> u64 {
    meta(tables).position
}

/// Returns the row of an event, and the location of its body unless that was reclaimed.
fn row_at(tables: &Tables, position: u64) -> Result<Option<(EventRow, Option<BodyLocation>)>, MissingLeaf> {
    let entry = tables.get_row(EVENTS, &position.to_be_bytes())?;
    Ok(entry.map(|entry| (decode_row::<EventRow>(&entry.row), entry.body)))
}

/// Returns the event at a position.
pub fn event(tables: &Tables, position: u64) -> Result<Option<StoredEvent>, MissingLeaf> {
    let Some((mut row, Some(body))) = row_at(tables, position)? else { return Ok(None) };
    (!row.take_reclaimed()).then(|| StoredEvent::new(tables, position, row.revision(), row, body)).transpose()
}

/// Returns the position and row of the event with this revision in the stream.
pub(super) fn find_by_revision(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
) -> Result<Option<(u64, EventRow)>, MissingLeaf> {
    let Some((mut current, mut position)) = nearest_root(stream.count, &stream.roots, revision) else {
        return Ok(None);
    };
    loop {
        let Some((row, _)) = row_at(tables, position)? else { return Ok(None) };
        if current == revision {
            return Ok(Some((position, row)));
        }
        let Some(link) = row.link_in(stream.number) else { return Ok(None) };
        (current, position) = match jump_of(current).filter(|to| *to >= revision) {
            Some(to) => (to, link.jump),
            None => (current - 1, link.previous),
        };
    }
}

/// Reads `max` revisions of a stream or virtual stream, forward or backward from `revision`. Reclaimed events
/// are omitted, except that the first event of each stream remains in virtual streams without its content.
/// The caller must stay within [`StreamRow::visible`].
pub fn read_stream(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
    max: u64,
    backwards: bool,
) -> Result<Vec<StoredEvent>, MissingLeaf> {
    let mut events = Vec::new();
    if max == 0 || revision >= stream.count {
        return Ok(events);
    }
    // Events link only backward, so always start at the last one.
    let (first, last) = if backwards {
        (revision.saturating_sub(max - 1), revision)
    } else {
        (revision, revision.saturating_add(max - 1).min(stream.count - 1))
    };
    let Some((mut position, _)) = find_by_revision(tables, stream, last)? else { return Ok(events) };
    for current in (first..=last).rev() {
        let Some((mut row, body)) = row_at(tables, position)? else { break };
        let Some(link) = row.link_in(stream.number) else { break };
        let before = link.previous;
        // A reclaimed first event is still visible in virtual streams.
        let is_reclaimed = row.take_reclaimed() && !stream.is_virtual;
        if let Some(body) = body.filter(|_| !is_reclaimed) {
            events.push(StoredEvent::new(tables, position, current, row, body)?);
        }
        position = before;
    }
    if !backwards {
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
            let mut row: EventRow = decode_row(entry.row);
            if !row.take_reclaimed() {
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
