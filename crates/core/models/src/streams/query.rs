//! Reads. Where a leaf of the events is not in memory, the answer is which: see [`quorate_store::Cold`].

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_codec::ByteReader;
use quorate_store::{Cold, Location, Tables};

use super::append::meta;
use super::append::read;
use super::chain::{jump_of, nearest_root};
use super::rows::{EventRow, StreamRow};
use super::tables::EVENTS;

/// An event that is there, and where what it says is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    pub position: u64,
    /// In the stream or list that was read; in all events, that of its own stream.
    pub revision: u64,
    pub row: EventRow,
    pub body: Location,
    /// What the body goes on with, where the event was [uploaded](super::Upload).
    pub pieces: Vec<Location>,
}

impl Found {
    fn new(
        tables: &Tables,
        position: u64,
        revision: u64,
        row: EventRow,
        body: Location,
    ) -> Result<Self, Cold> {
        let pieces = row.uploaded.map(|uploaded| uploaded.pieces(tables)).transpose()?;
        let pieces = pieces.into_iter().flatten().map(|(_, body)| body).collect();
        Ok(Self { position, revision, row, body, pieces })
    }
}

/// What the body of an event holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub stream: Bytes,
    /// As the face wrote it.
    pub record: Bytes,
}

impl Record {
    /// `None`: it is no body of an event.
    #[must_use]
    pub fn read(body: &Bytes) -> Option<Self> {
        let mut reader = ByteReader::new(body);
        let len = usize::try_from(reader.varint()?).ok()?;
        let start = body.len() - reader.rest().len();
        let end = start.checked_add(len).filter(|end| *end <= body.len())?;
        Some(Self { stream: body.slice(start..end), record: body.slice(end..) })
    }
}

/// A stream or a list by its name.
#[must_use]
pub fn stream(tables: &Tables, name: &[u8]) -> Option<StreamRow> {
    super::append::stream(tables, name)
}

pub(super) fn last_of(row: Option<&StreamRow>) -> Option<u64> {
    row?.count.checked_sub(1)
}

/// The position of the newest event; 0: there is none.
#[must_use]
pub fn last_position(tables: &Tables) -> u64 {
    meta(tables).position
}

/// The row of an event, and where what it says is, if it was not given up.
fn row_at(tables: &Tables, position: u64) -> Result<Option<(EventRow, Option<Location>)>, Cold> {
    let found = tables.look(EVENTS, &position.to_be_bytes())?;
    Ok(found.map(|found| (read::<EventRow>(&found.row), found.body)))
}

/// The event at a position.
pub fn event(tables: &Tables, position: u64) -> Result<Option<Found>, Cold> {
    let Some((mut row, Some(body))) = row_at(tables, position)? else { return Ok(None) };
    (!row.take_given_up()).then(|| Found::new(tables, position, row.revision(), row, body)).transpose()
}

/// The event of a revision, of a stream that has it.
pub(super) fn numbered(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
) -> Result<Option<(u64, EventRow)>, Cold> {
    let Some((mut at, mut position)) = nearest_root(stream.count, &stream.roots, revision) else {
        return Ok(None);
    };
    loop {
        let Some((row, _)) = row_at(tables, position)? else { return Ok(None) };
        if at == revision {
            return Ok(Some((position, row)));
        }
        let Some(stands) = row.in_stream(stream.number) else { return Ok(None) };
        (at, position) = match jump_of(at).filter(|to| *to >= revision) {
            Some(to) => (to, stands.jump),
            None => (at - 1, stands.before),
        };
    }
}

/// The events of a stream or list with `max` revisions from `revision` on, or back from it, in that order. Those that were
/// given up are not among them, but for the first event of each stream, which says nothing any more in a list. The caller
/// keeps within [`StreamRow::visible`].
pub fn of_stream(
    tables: &Tables,
    stream: &StreamRow,
    revision: u64,
    max: u64,
    backwards: bool,
) -> Result<Vec<Found>, Cold> {
    let mut found = Vec::new();
    if max == 0 || revision >= stream.count {
        return Ok(found);
    }
    // Events lead back alone.
    let (first, last) = if backwards {
        (revision.saturating_sub(max - 1), revision)
    } else {
        (revision, revision.saturating_add(max - 1).min(stream.count - 1))
    };
    let Some((mut position, _)) = numbered(tables, stream, last)? else { return Ok(found) };
    for at in (first..=last).rev() {
        let Some((mut row, body)) = row_at(tables, position)? else { break };
        let Some(stands) = row.in_stream(stream.number) else { break };
        let before = stands.before;
        // Lists have it still.
        let is_gone = row.take_given_up() && !stream.is_list;
        if let Some(body) = body.filter(|_| !is_gone) {
            found.push(Found::new(tables, position, at, row, body)?);
        }
        position = before;
    }
    if !backwards {
        found.reverse();
    }
    Ok(found)
}

/// Some events of all streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    pub events: Vec<Found>,
    /// Where to go on; `None`: there is nothing more in this direction.
    pub next: Option<u64>,
}

/// Rows that are looked at for one page, whether what they say is there or was given up.
const ROWS_PER_PAGE: usize = 4096;

/// Up to `max` events of all streams, from a position on, or from before it back.
pub fn all(tables: &Tables, position: u64, max: usize, backwards: bool) -> Result<Page, Cold> {
    let mut page = Page { events: Vec::new(), next: None };
    if max == 0 {
        return Ok(Page { next: Some(position), ..page });
    }
    let at = position.to_be_bytes();
    let range = if backwards { (&[][..], Some(&at[..])) } else { (&at[..], None) };
    let (mut events, mut rows) = (Vec::new(), 0);
    tables.walk(EVENTS, range, backwards, &mut |key, entry| {
        let position = u64::from_be_bytes(key.try_into().expect("events lie by their positions"));
        rows += 1;
        if let Some(body) = entry.body {
            let mut row: EventRow = read(entry.row);
            if !row.take_given_up() {
                events.push(Found::new(tables, position, row.revision(), row, body));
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
