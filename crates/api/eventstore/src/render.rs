//! Builds the client representation of events, and resolves links.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::StreamIdentifier;
use quorate_eventstore_wire::eventstore::streams::read_resp::{ReadEvent, read_event};
use quorate_models::streams::{EventBody, EventId, StoredEvent, stream};
use quorate_net::grpc::{Code, Status};

use super::error::EventStoreError;
use super::reading::is_too_old;
use super::record::{EventContent, LINK, id_to_wire};
use super::virtual_streams::ListedEvent;
use super::{CallContext, EventStoreState};

pub(super) const NANOS_PER_TICK: u64 = 100;
/// Before it loads an event above this size, a request always yields to the thread's other requests.
const YIELD_BYTES: usize = 64 << 10;

/// The client's options for how events are returned.
#[derive(Clone, Copy, Debug)]
pub(super) struct EventFormat {
    pub structured_ids: bool,
    /// Whether to resolve links to the events that they refer to.
    pub resolve_links: bool,
}

impl EventFormat {
    fn linked_event(self, LinkTarget { stored, stream, content }: LinkTarget) -> read_event::RecordedEvent {
        self.recorded_event(&stored, stream, stored.row.revision(), &stored.row.id, content)
    }

    fn recorded_event(
        self,
        stored: &StoredEvent,
        stream: Bytes,
        revision: u64,
        id: &EventId,
        content: EventContent,
    ) -> read_event::RecordedEvent {
        let metadata = HashMap::from([
            ("type".to_owned(), content.kind().to_owned()),
            ("content-type".to_owned(), content.content_type().to_owned()),
            ("created".to_owned(), (stored.row.created / NANOS_PER_TICK).to_string()),
        ]);
        read_event::RecordedEvent {
            id: Some(id_to_wire(id, self.structured_ids)),
            stream_identifier: Some(StreamIdentifier { stream_name: stream }),
            stream_revision: revision,
            prepare_position: stored.position,
            commit_position: stored.position,
            metadata,
            custom_metadata: content.custom,
            data: content.data,
        }
    }
}

/// A response that is built in memory accepts no more events once it reaches this size.
pub(super) const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// Returns the ID of an event as read from the virtual stream `virtual_stream`, or from its own stream. In a
/// virtual stream it has a different but stable ID.
pub(super) fn event_id_in_stream(stored: &StoredEvent, virtual_stream: Option<&str>) -> EventId {
    let mut id = stored.row.id;
    let Some(virtual_stream) = virtual_stream else { return id };
    let mask =
        crc32c::crc32c_append(crc32c::crc32c(virtual_stream.as_bytes()), &stored.revision.to_be_bytes())
            .to_be_bytes();
    id[12..].iter_mut().zip(mask).for_each(|(byte, other)| *byte ^= other);
    id
}

impl EventStoreState {
    /// Loads the name of an event's stream and the event's content.
    pub(super) async fn content(
        &self,
        stored: &StoredEvent,
    ) -> Result<(Bytes, EventContent), EventStoreError> {
        // Loading from memory never waits, and one request may go through gigabytes of events.
        if stored.content_bytes() > YIELD_BYTES {
            tokio::task::yield_now().await;
        } else {
            tokio::task::consume_budget().await;
        }
        let reservation = self.responses.reserve(stored.content_bytes())?;
        let mut body = self.handle.load(stored.body).await?;
        if !stored.chunks.is_empty() {
            let mut assembled = Vec::from(body);
            assembled.reserve_exact(stored.chunks.iter().map(|chunk| chunk.len as usize).sum());
            for &chunk in &stored.chunks {
                assembled.extend_from_slice(&self.handle.load(chunk).await?);
                tokio::task::consume_budget().await;
            }
            body = assembled.into();
        }
        let body = reservation.attach_to(body);
        let read = EventBody::decode(&body).and_then(|EventBody { stream, record }| {
            // The event was reclaimed. Only its stream name remains, for virtual streams.
            let content =
                if record.is_empty() { EventContent::default() } else { EventContent::decode(record)? };
            Some((stream, content))
        });
        let unreadable = || {
            let message =
                format!("the event at position {} was not written by the Event Store API", stored.position);
            Status::with(Code::DataLoss, message).into()
        };
        read.ok_or_else(unreadable)
    }
}

/// The event that a link points to.
pub(super) struct LinkTarget {
    pub stored: StoredEvent,
    /// The name of the stream that the event was appended to.
    pub stream: Bytes,
    pub content: EventContent,
}

impl CallContext {
    /// Builds an event that was read from the virtual stream `virtual_stream`, or from its own stream.
    pub(super) async fn render_event(
        &self,
        stored: &StoredEvent,
        virtual_stream: Option<&str>,
        format: EventFormat,
    ) -> Result<ReadEvent, EventStoreError> {
        let (stream_name, content) = self.content(stored).await?;
        self.render_content(stored, stream_name, content, virtual_stream, format).await
    }

    pub(super) async fn render_content(
        &self,
        stored: &StoredEvent,
        stream_name: Bytes,
        content: EventContent,
        virtual_stream: Option<&str>,
        format: EventFormat,
    ) -> Result<ReadEvent, EventStoreError> {
        let event;
        let mut link = None;
        if let Some(virtual_stream) = virtual_stream {
            let stream = std::str::from_utf8(&stream_name).unwrap_or_default();
            let listed =
                ListedEvent { virtual_stream: Some(virtual_stream), stored, stream, content: &content };
            let entry = listed.entry();
            let resolves = format.resolve_links && entry.kind() == LINK;
            let target = if !resolves {
                None
            } else if entry.data == listed.link_data() {
                let is_readable = self.is_readable_in_own_stream(&stream_name, stored).await?;
                is_readable.then(|| LinkTarget { stored: stored.clone(), stream: stream_name, content })
            } else {
                Box::pin(self.resolve_link(&entry)).await?
            };
            let name = Bytes::copy_from_slice(virtual_stream.as_bytes());
            let id = event_id_in_stream(stored, Some(virtual_stream));
            let entry = Some(format.recorded_event(stored, name, stored.revision, &id, entry));
            if resolves {
                (event, link) = (target.map(|target| format.linked_event(target)), entry);
            } else {
                event = entry;
            }
        } else if format.resolve_links && content.kind() == LINK {
            let target = self.resolve_link(&content).await?;
            link = Some(format.recorded_event(stored, stream_name, stored.revision, &stored.row.id, content));
            event = target.map(|target| format.linked_event(target));
        } else {
            event = Some(format.recorded_event(
                stored,
                stream_name,
                stored.row.revision(),
                &stored.row.id,
                content,
            ));
        }
        let position = Some(read_event::Position::CommitPosition(stored.position));
        Ok(ReadEvent { event, link, position })
    }

    /// Returns whether an event that was reached indirectly is also readable by the caller in its own stream.
    pub(super) async fn is_readable_in_own_stream(
        &self,
        stream_name: &[u8],
        stored: &StoredEvent,
    ) -> Result<bool, EventStoreError> {
        let row = self.query_tables(|tables| stream(tables, stream_name)).await?;
        let exists = row.is_some_and(|row| {
            let is_visible = !row.is_tombstoned && row.visible().contains(&stored.row.revision());
            is_visible && !is_too_old(&row, stored.row.created)
        });
        Ok(exists && self.may_read(&String::from_utf8_lossy(stream_name)).await?)
    }

    /// Returns the event that a link refers to, if it is still readable.
    pub(super) async fn resolve_link(
        &self,
        link: &EventContent,
    ) -> Result<Option<LinkTarget>, EventStoreError> {
        let text = std::str::from_utf8(&link.data).unwrap_or_default();
        let Some((revision, name)) = text.split_once('@') else { return Ok(None) };
        let Ok(revision) = revision.parse::<u64>() else { return Ok(None) };
        let row = self.stream_row(name).await?;
        let Some(row) = row.filter(|row| !row.is_tombstoned && row.visible().contains(&revision)) else {
            return Ok(None);
        };
        let stored = self.read_events(&row, revision, 1, false).await?.pop();
        let Some(stored) = stored.filter(|stored| !is_too_old(&row, stored.row.created)) else {
            return Ok(None);
        };
        if !self.may_read(name).await? {
            return Ok(None);
        }
        let (stream, content) = self.content(&stored).await?;
        // An entry of a virtual stream is an event of another stream, which has its own permissions and
        // limits.
        if row.is_virtual && !self.is_readable_in_own_stream(&stream, &stored).await? {
            return Ok(None);
        }
        Ok(Some(LinkTarget { stored, stream, content }))
    }
}
