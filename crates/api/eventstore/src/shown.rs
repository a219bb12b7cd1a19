//! Events as clients see them, with those that links stand for.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::StreamIdentifier;
use quorate_eventstore_wire::eventstore::streams::read_resp::{ReadEvent, read_event};
use quorate_models::streams::{EventId, StoredEvent, EventBody, StreamRow, read_stream, stream};
use quorate_net::grpc::{Code, Status};

use super::reading::is_too_old;
use super::record::{Content, LINK, shown_id};
use super::refused::Refused;
use super::{Call, Shared};

pub(super) const NANOS_PER_TICK: u64 = 100;

/// How a client wants to see events.
#[derive(Clone, Copy, Debug)]
pub(super) struct Form {
    pub structured_ids: bool,
    /// With what links stand for.
    pub resolves: bool,
}

impl Form {
    fn event(
        self,
        found: &StoredEvent,
        stream: Bytes,
        revision: u64,
        id: &EventId,
        content: Content,
    ) -> read_event::RecordedEvent {
        let metadata = HashMap::from([
            ("type".to_owned(), content.kind().to_owned()),
            ("content-type".to_owned(), content.content_type().to_owned()),
            ("created".to_owned(), (found.row.created / NANOS_PER_TICK).to_string()),
        ]);
        read_event::RecordedEvent {
            id: Some(shown_id(id, self.structured_ids)),
            stream_identifier: Some(StreamIdentifier { stream_name: stream }),
            stream_revision: revision,
            prepare_position: found.position,
            commit_position: found.position,
            metadata,
            custom_metadata: content.custom,
            data: content.data,
        }
    }
}

/// An answer that is put together in memory takes no further event once it has so much.
pub(super) const ANSWER_BYTES_MAX: usize = 32 << 20;

/// What clients call an event by that was read from `list`, or from its own stream. In a list it has another id, always the same.
pub(super) fn id_in(found: &StoredEvent, list: Option<&str>) -> EventId {
    let mut id = found.row.id;
    let Some(list) = list else { return id };
    let place =
        crc32c::crc32c_append(crc32c::crc32c(list.as_bytes()), &found.revision.to_be_bytes()).to_be_bytes();
    id[12..].iter_mut().zip(place).for_each(|(byte, other)| *byte ^= other);
    id
}

impl Shared {
    /// The name of an event's stream, and what the event says.
    pub(super) async fn content(&self, found: &StoredEvent) -> Result<(Bytes, Content), Refused> {
        let mut body = self.handle.load(found.body).await?;
        if !found.chunks.is_empty() {
            let mut whole = Vec::from(body);
            whole.reserve_exact(found.chunks.iter().map(|piece| piece.len as usize).sum());
            for &piece in &found.chunks {
                whole.extend_from_slice(&self.handle.load(piece).await?);
                tokio::task::consume_budget().await;
            }
            body = whole.into();
        }
        let read = EventBody::decode(&body).and_then(|EventBody { stream, record }| {
            // Nothing is left of it but the name of its stream, for lists.
            let content = if record.is_empty() { Content::default() } else { Content::read(record)? };
            Some((stream, content))
        });
        let unreadable = || {
            let message =
                format!("the event at position {} was not written by this interface", found.position);
            Status::with(Code::DataLoss, message).into()
        };
        read.ok_or_else(unreadable)
    }
}

/// The event that a link points to.
pub(super) struct LinkTarget {
    pub found: StoredEvent,
    /// The name of the stream that the event was appended to.
    pub stream: Bytes,
    pub content: Content,
}

impl Call {
    /// An event that was read from `list`, or from its own stream.
    pub(super) async fn show(
        &self,
        found: &StoredEvent,
        list: Option<&str>,
        form: Form,
    ) -> Result<ReadEvent, Refused> {
        let (own, content) = self.content(found).await?;
        self.show_content(found, own, content, list, form).await
    }

    pub(super) async fn show_content(
        &self,
        found: &StoredEvent,
        own: Bytes,
        content: Content,
        list: Option<&str>,
        form: Form,
    ) -> Result<ReadEvent, Refused> {
        let (mut event, mut link) = (None, None);
        if let Some(list) = list {
            let stands_for = format!("{}@{}", found.row.revision(), String::from_utf8_lossy(&own));
            let as_link = Content { kind: LINK.into(), data: stands_for.into(), ..Content::default() };
            let id = id_in(found, Some(list));
            let as_link =
                form.event(found, Bytes::copy_from_slice(list.as_bytes()), found.revision, &id, as_link);
            if form.resolves {
                if self.is_shown(&own, found).await? {
                    event = Some(form.event(found, own, found.row.revision(), &found.row.id, content));
                }
                link = Some(as_link);
            } else {
                event = Some(as_link);
            }
        } else if form.resolves && content.kind() == LINK {
            let target = self.linked(&content).await?;
            link = Some(form.event(found, own, found.revision, &found.row.id, content));
            if let Some(LinkTarget { found: target, stream, content }) = target {
                event = Some(form.event(&target, stream, target.row.revision(), &target.row.id, content));
            }
        } else {
            event = Some(form.event(found, own, found.row.revision(), &found.row.id, content));
        }
        let position = Some(read_event::Position::CommitPosition(found.position));
        Ok(ReadEvent { event, link, position })
    }

    /// Whether an event that was found in another way can be read in its own stream, too.
    pub(super) async fn is_shown(&self, own: &[u8], found: &StoredEvent) -> Result<bool, Refused> {
        let row: Option<StreamRow> = stream(&self.handle.store().read(), own);
        let is_there = row.is_some_and(|row| {
            let is_visible = !row.is_tombstoned && row.visible().contains(&found.row.revision());
            is_visible && !is_too_old(&row, found.row.created)
        });
        Ok(is_there && self.may_read(&String::from_utf8_lossy(own)).await?)
    }

    /// The event that a link names, if it can still be read.
    pub(super) async fn linked(&self, link: &Content) -> Result<Option<LinkTarget>, Refused> {
        let text = std::str::from_utf8(&link.data).unwrap_or_default();
        let Some((revision, name)) = text.split_once('@') else { return Ok(None) };
        let Ok(revision) = revision.parse::<u64>() else { return Ok(None) };
        let row: Option<StreamRow> = stream(&self.handle.store().read(), name.as_bytes());
        let Some(row) = row.filter(|row| !row.is_tombstoned && row.visible().contains(&revision)) else {
            return Ok(None);
        };
        let found = self.ask(|tables| read_stream(tables, &row, revision, 1, false)).await?.pop();
        let Some(found) = found.filter(|found| !is_too_old(&row, found.row.created)) else { return Ok(None) };
        if !self.may_read(name).await? {
            return Ok(None);
        }
        let (stream, content) = self.content(&found).await?;
        // An entry of a list is an event of another stream, which has rights and limits of its own.
        if row.is_virtual && !self.is_shown(&stream, &found).await? {
            return Ok(None);
        }
        Ok(Some(LinkTarget { found, stream, content }))
    }
}
