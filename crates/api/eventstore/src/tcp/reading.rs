//! Single events, and slices of a stream or of all events.

use bytes::Bytes;
use prost::Message as _;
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
use quorate_models::streams::{last_position, read_stream};
use quorate_net::grpc::Code;

use super::packages::{Id, event_id};
use super::{Talk, command, read};
use crate::Call;
use crate::access::{Need, Right};
use crate::filter::Filter;
use crate::reading::{ALL, is_too_old};
use crate::record::event_id as id_of;
use crate::refused::Refused;
use crate::shown::{ANSWER_BYTES_MAX, Form};

/// Events of one slice.
const SLICE_MAX: u64 = 4096;
/// Ticks of 100 ns from the year 1 to 1970, which is when time begins for these clients.
const TICKS_BEFORE_1970: i64 = 621_355_968_000_000_000;
const TICKS_PER_MS: i64 = 10_000;

fn record(event: RecordedEvent) -> EventRecord {
    let is_json = event.metadata.get("content-type").is_some_and(|kind| kind == "application/json");
    let ticks = event.metadata.get("created").and_then(|ticks| ticks.parse::<i64>().ok()).unwrap_or(0);
    let stream = event.stream_identifier.map(|stream| stream.stream_name).unwrap_or_default();
    let id = id_of(event.id).and_then(|id| event_id(&id)).unwrap_or_default();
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

/// An event and the link that led to it. These clients want an event in any case: where a link leads nowhere, it is the event.
pub(super) fn indexed(event: Option<RecordedEvent>, link: Option<RecordedEvent>) -> ResolvedIndexedEvent {
    let (event, link) = match (event, link) {
        (Some(event), link) => (record(event), link.map(record)),
        (None, Some(link)) => (record(link), None),
        (None, None) => (EventRecord::default(), None),
    };
    ResolvedIndexedEvent { event, link }
}

pub(super) fn resolved(read: ReadEvent) -> ResolvedEvent {
    let main = read.link.as_ref().or(read.event.as_ref());
    let position = main.map_or(0, |event| event.commit_position).cast_signed();
    let ResolvedIndexedEvent { event, link } = indexed(read.event, read.link);
    ResolvedEvent { event, link, commit_position: position, prepare_position: position }
}

fn form(resolves: bool) -> Form {
    Form { structured_ids: true, resolves }
}

/// A filter as today's clients say it, with a checkpoint after each `window` events.
pub(super) fn filter_options(filter: tcp::Filter, window: u32) -> Result<FilterOptions, Refused> {
    use filter_options::{Expression, Filter as By, Window};
    use tcp::filter::{Context, Kind};
    let expression = match (Kind::try_from(filter.kind), &filter.data[..]) {
        (Ok(Kind::Regex), [regex]) => Expression { regex: regex.clone(), prefix: Vec::new() },
        (Ok(Kind::Prefix), [_, ..]) => Expression { regex: String::new(), prefix: filter.data },
        _ => return Err(Refused::invalid("a filter has one regular expression, or some prefixes")),
    };
    let filter = Context::try_from(filter.context).ok().map(|context| match context {
        Context::StreamId => By::StreamIdentifier(expression),
        Context::EventType => By::EventType(expression),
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

/// A part of a stream.
struct Slice {
    events: Vec<ResolvedIndexedEvent>,
    next: i64,
    last: i64,
    is_end: bool,
}

impl Talk {
    pub(super) async fn read(&self, call: &Call, command: u8, id: &Id, body: Bytes) -> Result<(), Refused> {
        call.fresh().await?;
        match command {
            command::READ_EVENT => {
                let done = self.event(call, read(body)?).await?;
                self.tell(command + 1, id, &done).await;
            }
            command::READ_STREAM_FORWARD | command::READ_STREAM_BACKWARD => {
                let done = self.stream(call, read(body)?, command == command::READ_STREAM_BACKWARD).await?;
                self.tell(command + 1, id, &done).await;
            }
            command::READ_FILTERED_FORWARD => {
                self.tell(command + 1, id, &self.filtered(call, read(body)?, false).await?).await;
            }
            command::READ_FILTERED_BACKWARD => {
                let done = self.filtered(call, read(body)?, true).await?;
                self.tell(command::READ_FILTERED_BACKWARD_COMPLETED, id, &done).await;
            }
            _ => {
                let backwards = command == command::READ_ALL_BACKWARD;
                let done = self.all(call, read(body)?, backwards, (&Filter::none(), 0)).await?;
                self.tell(command + 1, id, &done).await;
            }
        }
        Ok(())
    }

    /// Reads a range of a stream. Returns `None` if the stream does not exist.
    async fn slice(
        &self,
        call: &Call,
        name: &str,
        SliceRange { from, count, backwards }: SliceRange,
        resolves: bool,
    ) -> Result<Option<Slice>, Refused> {
        call.allow(&[Need::Stream(Right::Read, name.to_owned())]).await?;
        let Some(row) = call.readable(name)? else { return Ok(None) };
        let (visible, last) = (row.visible(), row.count - 1);
        let from = u64::try_from(from).unwrap_or(last);
        let (from, there) = match backwards {
            true => (from.min(last), (from.min(last) + 1).saturating_sub(visible.start)),
            false => (from.max(visible.start), visible.end.saturating_sub(from.max(visible.start))),
        };
        let mut count = count.clamp(1, SLICE_MAX).min(there);
        let _pin = call.handle.store().pin();
        let found = call.ask(|tables| read_stream(tables, &row, from, count, backwards)).await?;
        let kept = found.iter().filter(|found| !is_too_old(&row, found.row.created));
        let mut events = Vec::with_capacity(found.len());
        let mut bytes = 0;
        for found in kept {
            if bytes > ANSWER_BYTES_MAX {
                count = found.revision.abs_diff(from);
                break;
            }
            let shown = call.show(found, row.is_virtual.then_some(name), form(resolves)).await?;
            bytes += shown.encoded_len();
            events.push(indexed(shown.event, shown.link));
        }
        let is_end = count == there;
        let next = match (backwards, is_end) {
            (true, true) => -1,
            (true, false) => from.cast_signed() - count.cast_signed(),
            (false, _) => (from + count).cast_signed(),
        };
        Ok(Some(Slice { events, next, last: last.cast_signed(), is_end }))
    }

    async fn event(&self, call: &Call, request: tcp::ReadEvent) -> Result<ReadEventCompleted, Refused> {
        let (name, number) = (request.event_stream_id, request.event_number);
        let done = |result, event: Option<ResolvedIndexedEvent>, error| ReadEventCompleted {
            result: result as i32,
            event: event.unwrap_or_default(),
            error,
        };
        let range = SliceRange { from: number, count: 1, backwards: number < 0 };
        let slice = self.slice(call, &name, range, request.resolve_link_tos).await;
        Ok(match slice {
            Ok(Some(Slice { mut events, .. })) => {
                let found = events.pop().filter(|found| {
                    let at = found.link.as_ref().unwrap_or(&found.event).event_number;
                    number < 0 || at == number
                });
                match found {
                    Some(event) => done(ReadEventResult::Success, Some(event), None),
                    None => done(ReadEventResult::NotFound, None, None),
                }
            }
            Ok(None) => done(ReadEventResult::NoStream, None, None),
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => {
                let result = match (refused.exception(), refused.status.code) {
                    (Some("stream-deleted"), _) => ReadEventResult::StreamDeleted,
                    (_, Code::PermissionDenied) => ReadEventResult::AccessDenied,
                    _ => ReadEventResult::Error,
                };
                done(result, None, Some(refused.status.message.into_owned()))
            }
        })
    }

    async fn stream(
        &self,
        call: &Call,
        request: tcp::ReadStreamEvents,
        backwards: bool,
    ) -> Result<ReadStreamEventsCompleted, Refused> {
        let count = u64::try_from(request.max_count).unwrap_or(1);
        let what = SliceRange { from: request.from_event_number, count, backwards };
        let slice = self.slice(call, &request.event_stream_id, what, request.resolve_link_tos).await;
        let last_commit_position = last_position(&call.handle.store().read()).cast_signed();
        let nothing = |result, error| ReadStreamEventsCompleted {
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
            Ok(None) => nothing(ReadStreamResult::NoStream, None),
            Err(refused) if refused.status.code == Code::Unavailable => return Err(refused),
            Err(refused) => {
                let result = match (refused.exception(), refused.status.code) {
                    (Some("stream-deleted"), _) => ReadStreamResult::StreamDeleted,
                    (_, Code::PermissionDenied) => ReadStreamResult::AccessDenied,
                    _ => ReadStreamResult::Error,
                };
                nothing(result, Some(refused.status.message.into_owned()))
            }
        })
    }

    async fn filtered(
        &self,
        call: &Call,
        request: tcp::FilteredReadAllEvents,
        backwards: bool,
    ) -> Result<tcp::FilteredReadAllEventsCompleted, Refused> {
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
        let filter = if call.may_do_nothing() { Filter::none() } else { Filter::read(options)? };
        let done = self.all(call, plain, backwards, (&filter, window)).await?;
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

    /// Looks at `window` events, or at as many as are asked for if those are more.
    async fn all(
        &self,
        call: &Call,
        request: tcp::ReadAllEvents,
        backwards: bool,
        (filter, window): (&Filter, i32),
    ) -> Result<ReadAllEventsCompleted, Refused> {
        let (asked, count) = (request.commit_position, request.max_count);
        let done =
            |events: Vec<ResolvedEvent>, next: i64, result: ReadAllResult, error| ReadAllEventsCompleted {
                commit_position: asked,
                prepare_position: request.prepare_position,
                events,
                next_commit_position: next,
                next_prepare_position: next,
                result: Some(result as i32),
                error,
            };
        if let Err(refused) = call.allow(&[Need::Stream(Right::Read, ALL.to_owned())]).await {
            if refused.status.code != Code::PermissionDenied {
                return Err(refused);
            }
            let message = Some(refused.status.message.into_owned());
            return Ok(done(Vec::new(), asked, ReadAllResult::AccessDenied, message));
        }
        // Below 0 stands for the end.
        let end = if backwards { u64::MAX } else { last_position(&call.handle.store().read()) + 1 };
        let from = u64::try_from(asked).unwrap_or(end);
        let [count, window] = [count, window.max(count)]
            .map(|count| usize::try_from(count).unwrap_or(1).clamp(1, SLICE_MAX as usize));
        let _pin = call.handle.store().pin();
        let page = call.page_of_all(from, window, backwards).await?;
        let mut events = Vec::with_capacity(page.events.len());
        let (mut next, mut bytes) = (if page.next == u64::MAX { 0 } else { page.next }, 0);
        for found in &page.events {
            if bytes > ANSWER_BYTES_MAX || events.len() == count {
                next = found.position + u64::from(backwards);
                break;
            }
            let (own, content) = call.content(found).await?;
            if !filter.takes(&own, content.kind()) {
                continue;
            }
            let shown = call.show_content(found, own, content, None, form(request.resolve_link_tos)).await?;
            bytes += shown.encoded_len();
            events.push(resolved(shown));
        }
        Ok(done(events, next.cast_signed(), ReadAllResult::Success, None))
    }
}
