//! Reads of single events, and of slices of a stream or of `$all`.

use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{FilterOptions, filter_options};
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::tcp::read_all_events_completed::ReadAllResult;
use quorate_eventstore_wire::eventstore::tcp::read_event_completed::ReadEventResult;
use quorate_eventstore_wire::eventstore::tcp::read_stream_events_completed::ReadStreamResult;
use quorate_eventstore_wire::eventstore::tcp::{
    self, EventRecord, ReadAllEventsCompleted, ReadEventCompleted, ReadStreamEventsCompleted, ResolvedEvent,
    ResolvedIndexedEvent,
};
use quorate_models::streams::last_position;
use quorate_net::grpc::Code;

use super::packages::{CorrelationId, package, swap_event_id_byte_order};
use super::{TcpSession, command, read};
use crate::CallContext;
use crate::access::{Requirement, StreamPermission};
use crate::computed_streams::ComputedEvent;
use crate::consistency::ReadConsistency;
use crate::error::EventStoreError;
use crate::filter::EventFilter;
use crate::loading::LoadedEvent;
use crate::reading::{ALL, is_too_old};
use crate::record::event_id as id_of;
use crate::render::{EventFormat, RESPONSE_BYTES_MAX};

/// The maximum number of events in a slice.
const SLICE_EVENTS_MAX: u64 = 4096;
/// The number of 100 ns ticks between the year 1, which is the epoch of these clients, and 1970.
const TICKS_BEFORE_1970: i64 = 621_355_968_000_000_000;
const TICKS_PER_MS: i64 = 10_000;

fn to_event_record(event: RecordedEvent) -> EventRecord {
    let is_json = event.metadata.get("content-type").is_some_and(|kind| kind == "application/json");
    let ticks = event.metadata.get("created").and_then(|ticks| ticks.parse::<i64>().ok()).unwrap_or(0);
    let stream = event.stream_identifier.map(|stream| stream.stream_name).unwrap_or_default();
    let id = id_of(event.id).and_then(|id| swap_event_id_byte_order(&id)).unwrap_or_default();
    EventRecord {
        event_stream_id: String::from_utf8_lossy(&stream).into_owned(),
        event_number: event.stream_revision.cast_signed(),
        event_id: Bytes::copy_from_slice(&id),
        event_type: event.metadata.get("type").cloned().unwrap_or_default(),
        data_content_type: i32::from(is_json),
        metadata_content_type: i32::from(is_json),
        data: event.data,
        metadata: Some(event.custom_metadata),
        created: Some(TICKS_BEFORE_1970.saturating_add(ticks)),
        created_epoch: Some(ticks / TICKS_PER_MS),
    }
}

/// Converts an event and the link that led to it. These clients always require an event, so a dangling link
/// is sent as the event itself.
pub(super) fn to_indexed_event(
    event: Option<RecordedEvent>,
    link: Option<RecordedEvent>,
) -> ResolvedIndexedEvent {
    let (event, link) = match (event, link) {
        (Some(event), link) => (to_event_record(event), link.map(to_event_record)),
        (None, Some(link)) => (to_event_record(link), None),
        (None, None) => (EventRecord::default(), None),
    };
    ResolvedIndexedEvent { event, link }
}

pub(super) fn to_resolved_event(read: ReadEvent) -> ResolvedEvent {
    let main = read.link.as_ref().or(read.event.as_ref());
    let position = main.map_or(0, |event| event.commit_position).cast_signed();
    let ResolvedIndexedEvent { event, link } = to_indexed_event(read.event, read.link);
    ResolvedEvent { event, link, commit_position: position, prepare_position: position }
}

fn event_format(resolve_links: bool) -> EventFormat {
    EventFormat { structured_ids: true, resolve_links }
}

/// Translates a filter to its gRPC form, with a checkpoint every `window` events.
pub(super) fn filter_options(filter: tcp::Filter, window: u32) -> Result<FilterOptions, EventStoreError> {
    use filter_options::{Expression, Filter as FilterKind, Window};
    use tcp::filter::{Context, Kind};
    let expression = match (Kind::try_from(filter.kind), &filter.data[..]) {
        (Ok(Kind::Regex), [regex]) => Expression { regex: regex.clone(), prefix: Vec::new() },
        (Ok(Kind::Prefix), [_, ..]) => Expression { regex: String::new(), prefix: filter.data },
        _ => {
            return Err(EventStoreError::invalid(
                "a filter must have either one regular expression or at least one prefix",
            ));
        }
    };
    let filter = Context::try_from(filter.context).ok().map(|context| match context {
        Context::StreamId => FilterKind::StreamIdentifier(expression),
        Context::EventType => FilterKind::EventType(expression),
    });
    Ok(FilterOptions { filter, window: Some(Window::Max(window)), checkpoint_interval_multiplier: 1 })
}

/// The events that a read of one stream requests.
struct SliceRange {
    /// The first revision. A negative number means the end of the stream.
    from: i64,
    count: u64,
    backwards: bool,
}

/// A slice of a stream.
struct StreamSlice {
    events: Vec<ResolvedIndexedEvent>,
    next: i64,
    last: i64,
    is_end: bool,
}

impl TcpSession {
    pub(super) async fn read(
        &self,
        call: &CallContext,
        command: u8,
        id: &CorrelationId,
        body: Bytes,
    ) -> Result<(), EventStoreError> {
        // Only the encoded response is held while it waits for the connection.
        let response = match command {
            command::READ_EVENT => package(command + 1, id, &self.read_event(call, read(body)?).await?),
            command::READ_STREAM_FORWARD | command::READ_STREAM_BACKWARD => {
                let backwards = command == command::READ_STREAM_BACKWARD;
                package(command + 1, id, &self.read_stream(call, read(body)?, backwards).await?)
            }
            command::READ_FILTERED_FORWARD => {
                package(command + 1, id, &self.read_all_filtered(call, read(body)?, false).await?)
            }
            command::READ_FILTERED_BACKWARD => {
                let done = self.read_all_filtered(call, read(body)?, true).await?;
                package(command::READ_FILTERED_BACKWARD_COMPLETED, id, &done)
            }
            _ => {
                let backwards = command == command::READ_ALL_BACKWARD;
                let done = self.read_all(call, read(body)?, backwards, (None, 0)).await?;
                package(command + 1, id, &done)
            }
        };
        // If the connection is closed, the response is not needed.
        let _ = self.outgoing.send(call.responses.count(response)?).await;
        Ok(())
    }

    /// Reads a range of a stream. Returns `None` if the stream does not exist.
    async fn read_slice(
        &self,
        call: &CallContext,
        name: &str,
        SliceRange { from, count, backwards }: SliceRange,
        resolve_links: bool,
    ) -> Result<Option<StreamSlice>, EventStoreError> {
        call.authorize(&[Requirement::Stream(StreamPermission::Read, name.to_owned())]).await?;
        let Some(row) = call.readable_stream(name).await? else {
            let computed = call.computed_event(name, event_format(resolve_links)).await?;
            return Ok(computed.map(|ComputedEvent { revision, event }| {
                let last = revision.cast_signed();
                let is_covered = from < 0 || if backwards { from >= last } else { from <= last };
                let events = is_covered.then(|| to_indexed_event(event.event, None)).into_iter().collect();
                StreamSlice { events, next: if backwards { -1 } else { last + 1 }, last, is_end: true }
            }));
        };
        let (visible, last) = (row.visible(), row.count - 1);
        let from = u64::try_from(from).unwrap_or(last);
        let (from, available) = match backwards {
            true => (from.min(last), (from.min(last) + 1).saturating_sub(visible.start)),
            false => (from.max(visible.start), visible.end.saturating_sub(from.max(visible.start))),
        };
        let mut count = count.clamp(1, SLICE_EVENTS_MAX).min(available);
        let _pin = call.handle.store().pin();
        let mut stored = call.read_events(&row, from, count, backwards).await?;
        stored.retain(|stored| !is_too_old(&row, stored.row.created));
        let mut events = Vec::with_capacity(stored.len());
        let (mut loading, mut memory) = (call.load_events(&stored), call.responses.page());
        while let Some(loaded) = loading.next().await {
            let LoadedEvent { stored, stream, content } = loaded?;
            if memory.bytes() > RESPONSE_BYTES_MAX {
                count = stored.revision.abs_diff(from);
                break;
            }
            let rendered = call
                .render_content(
                    stored,
                    stream,
                    content,
                    row.is_virtual.then_some(name),
                    event_format(resolve_links),
                )
                .await?;
            memory.add(&rendered)?;
            events.push(to_indexed_event(rendered.event, rendered.link));
        }
        let is_end = count == available;
        let next = match (backwards, is_end) {
            (true, true) => -1,
            (true, false) => from.cast_signed() - count.cast_signed(),
            (false, _) => (from + count).cast_signed(),
        };
        Ok(Some(StreamSlice { events, next, last: last.cast_signed(), is_end }))
    }

    async fn read_event(
        &self,
        call: &CallContext,
        request: tcp::ReadEvent,
    ) -> Result<ReadEventCompleted, EventStoreError> {
        call.prepare_read(ReadConsistency::requiring_leader(request.require_leader)).await?;
        let (name, number) = (request.event_stream_id, request.event_number);
        let done = |result, event: Option<ResolvedIndexedEvent>, error| ReadEventCompleted {
            result: result as i32,
            event: event.unwrap_or_default(),
            error,
        };
        let range = SliceRange { from: number, count: 1, backwards: number < 0 };
        let slice = self.read_slice(call, &name, range, request.resolve_link_tos).await;
        Ok(match slice {
            Ok(Some(StreamSlice { mut events, .. })) => {
                let matching = events.pop().filter(|matching| {
                    let event_number = matching.link.as_ref().unwrap_or(&matching.event).event_number;
                    number < 0 || event_number == number
                });
                match matching {
                    Some(event) => done(ReadEventResult::Success, Some(event), None),
                    None => done(ReadEventResult::NotFound, None, None),
                }
            }
            Ok(None) => done(ReadEventResult::NoStream, None, None),
            Err(failure) if failure.status.code == Code::Unavailable => return Err(failure),
            Err(failure) => {
                let result = match (failure.exception(), failure.status.code) {
                    (Some("stream-deleted"), _) => ReadEventResult::StreamDeleted,
                    (_, Code::PermissionDenied) => ReadEventResult::AccessDenied,
                    _ => ReadEventResult::Error,
                };
                done(result, None, Some(failure.status.message.into_owned()))
            }
        })
    }

    async fn read_stream(
        &self,
        call: &CallContext,
        request: tcp::ReadStreamEvents,
        backwards: bool,
    ) -> Result<ReadStreamEventsCompleted, EventStoreError> {
        call.prepare_read(ReadConsistency::requiring_leader(request.require_leader)).await?;
        let count = u64::try_from(request.max_count).unwrap_or(1);
        let range = SliceRange { from: request.from_event_number, count, backwards };
        let slice = self.read_slice(call, &request.event_stream_id, range, request.resolve_link_tos).await;
        let last_commit_position = last_position(&call.handle.store().read()).cast_signed();
        let empty = |result, error| ReadStreamEventsCompleted {
            events: Vec::new(),
            result: result as i32,
            next_event_number: -1,
            last_event_number: -1,
            is_end_of_stream: true,
            last_commit_position,
            error,
        };
        Ok(match slice {
            Ok(Some(slice)) => ReadStreamEventsCompleted {
                events: slice.events,
                result: ReadStreamResult::Success as i32,
                next_event_number: slice.next,
                last_event_number: slice.last,
                is_end_of_stream: slice.is_end,
                last_commit_position,
                error: None,
            },
            Ok(None) => empty(ReadStreamResult::NoStream, None),
            Err(failure) if failure.status.code == Code::Unavailable => return Err(failure),
            Err(failure) => {
                let result = match (failure.exception(), failure.status.code) {
                    (Some("stream-deleted"), _) => ReadStreamResult::StreamDeleted,
                    (_, Code::PermissionDenied) => ReadStreamResult::AccessDenied,
                    _ => ReadStreamResult::Error,
                };
                empty(result, Some(failure.status.message.into_owned()))
            }
        })
    }

    async fn read_all_filtered(
        &self,
        call: &CallContext,
        request: tcp::FilteredReadAllEvents,
        backwards: bool,
    ) -> Result<tcp::FilteredReadAllEventsCompleted, EventStoreError> {
        let tcp::FilteredReadAllEvents {
            commit_position,
            prepare_position,
            max_count,
            resolve_link_tos,
            require_leader,
            ..
        } = request;
        let plain = tcp::ReadAllEvents {
            commit_position,
            prepare_position,
            max_count,
            resolve_link_tos,
            require_leader,
        };
        let window = request.max_search_window();
        let options = filter_options(request.filter, 1)?;
        let done = self.read_all(call, plain, backwards, (Some(options), window)).await?;
        let next = done.next_commit_position;
        let is_denied = done.error.is_some();
        Ok(tcp::FilteredReadAllEventsCompleted {
            commit_position,
            prepare_position,
            events: done.events,
            next_commit_position: next,
            next_prepare_position: next,
            is_end_of_stream: is_denied
                || call.page_of_all(next.cast_unsigned(), 1, backwards).await?.events.is_empty(),
            result: done.result,
            error: done.error,
        })
    }

    /// Reads from `$all`, scanning `window` events or the requested count, whichever is larger.
    async fn read_all(
        &self,
        call: &CallContext,
        request: tcp::ReadAllEvents,
        backwards: bool,
        (filter, window): (Option<FilterOptions>, i32),
    ) -> Result<ReadAllEventsCompleted, EventStoreError> {
        call.prepare_read(ReadConsistency::requiring_leader(request.require_leader)).await?;
        let (requested, count) = (request.commit_position, request.max_count);
        let done =
            |events: Vec<ResolvedEvent>, next: i64, result: ReadAllResult, error| ReadAllEventsCompleted {
                commit_position: requested,
                prepare_position: request.prepare_position,
                events,
                next_commit_position: next,
                next_prepare_position: next,
                result: Some(result as i32),
                error,
            };
        if let Err(failure) =
            call.authorize(&[Requirement::Stream(StreamPermission::Read, ALL.to_owned())]).await
        {
            if failure.status.code != Code::PermissionDenied {
                return Err(failure);
            }
            let message = Some(failure.status.message.into_owned());
            return Ok(done(Vec::new(), requested, ReadAllResult::AccessDenied, message));
        }
        let filter = filter.map_or_else(|| Ok(EventFilter::none()), EventFilter::from_options)?;
        // A negative position means the end.
        let end = if backwards { u64::MAX } else { last_position(&call.handle.store().read()) + 1 };
        let from = u64::try_from(requested).unwrap_or(end);
        let [count, window] = [count, window.max(count)]
            .map(|count| usize::try_from(count).unwrap_or(1).clamp(1, SLICE_EVENTS_MAX as usize));
        let _pin = call.handle.store().pin();
        let page = call.page_of_all(from, window, backwards).await?;
        let mut events = Vec::with_capacity(page.events.len());
        let (mut next, mut memory) =
            (if page.next == u64::MAX { 0 } else { page.next }, call.responses.page());
        for stored in &page.events {
            if memory.bytes() > RESPONSE_BYTES_MAX || events.len() == count {
                next = stored.position + u64::from(backwards);
                break;
            }
            let (stream_name, content) = call.content(stored).await?;
            if !filter.matches(&stream_name, content.kind()) {
                continue;
            }
            let rendered = call
                .render_content(stored, stream_name, content, None, event_format(request.resolve_link_tos))
                .await?;
            memory.add(&rendered)?;
            events.push(to_resolved_event(rendered));
        }
        Ok(done(events, next.cast_signed(), ReadAllResult::Success, None))
    }
}
