//! Reads a number of events from one stream or from `$all`.

use ::http::Response;
use futures_util::StreamExt as _;
use quorate_eventstore_wire::eventstore::StreamIdentifier;
use quorate_eventstore_wire::eventstore::streams::read_req::options::{
    AllOptions, CountOption, FilterOption, ReadDirection, StreamOption, all_options, stream_options,
    uuid_option,
};
use quorate_eventstore_wire::eventstore::streams::{ReadReq, ReadResp, read_req, read_resp};
use quorate_models::streams::tables::EVENTS;
use quorate_models::streams::{StoredEvent, StreamRow, TOMBSTONE, read_all};
use quorate_net::fairness;
use quorate_net::grpc;
use quorate_net::listener::{Body, BodySender, ShutdownSignal, body_channel};
use quorate_store::{MissingLeaf, Tables};

use super::access::{Requirement, StreamPermission};
use super::appending::stream_name_of;
use super::computed_streams::ComputedEvent;
use super::consistency::ReadConsistency;
use super::error::EventStoreError;
use super::filter::EventFilter;
use super::loading::LoadedEvent;
use super::metadata::metadata_target;
use super::render::EventFormat;
use super::virtual_streams::indexes::check_not_index;
use super::{CallContext, RequestMessages, read_unary};

/// The number of events looked up at a time.
pub(super) const PAGE_EVENTS: usize = 128;
/// The name of the stream of all events.
pub(super) const ALL: &str = "$all";

/// The position at which a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadStart {
    Start,
    End,
    At(u64),
}

impl ReadStart {
    /// Converts a position, treating `u64::MAX` as the end.
    fn from_number(number: u64) -> Self {
        if number == u64::MAX { Self::End } else { Self::At(number) }
    }
}

pub(super) enum ReadSource {
    Stream(String),
    All(EventFilter),
}

/// A page of events from `$all`, and the position at which the next page starts.
pub(super) struct AllStreamPage {
    pub events: Vec<StoredEvent>,
    pub next: u64,
}

/// A parsed read or subscribe request.
pub(super) struct ReadRequest {
    pub source: ReadSource,
    pub from: ReadStart,
    pub format: EventFormat,
    /// The maximum number of events, or `None` for a subscription.
    count: Option<u64>,
    backwards: bool,
    /// Whether the client wants to be sent the stream's first and last positions.
    reports_bounds: bool,
}

fn invalid_options() -> EventStoreError {
    EventStoreError::invalid("The combination of options is invalid")
}

impl ReadRequest {
    fn new(options: read_req::Options) -> Result<Self, EventStoreError> {
        let backwards = options.read_direction == ReadDirection::Backwards as i32;
        let filter = match options.filter_option {
            Some(FilterOption::Filter(filter)) => Some(EventFilter::from_options(filter)?),
            Some(FilterOption::NoFilter(_)) | None => None,
        };
        let count = match options.count_option {
            Some(CountOption::Count(count)) => Some(count),
            Some(CountOption::Subscription(_)) if !backwards => None,
            _ => return Err(invalid_options()),
        };
        let (source, from) = match options.stream_option {
            Some(StreamOption::Stream(options)) if filter.is_none() => {
                let from = match options.revision_option {
                    Some(stream_options::RevisionOption::Revision(revision)) => {
                        ReadStart::from_number(revision)
                    }
                    Some(stream_options::RevisionOption::End(_)) => ReadStart::End,
                    Some(stream_options::RevisionOption::Start(_)) | None => ReadStart::Start,
                };
                (ReadSource::Stream(stream_name_of(options.stream_identifier)?), from)
            }
            Some(StreamOption::All(AllOptions { all_option })) => {
                let from = match all_option {
                    Some(all_options::AllOption::Position(position)) => {
                        ReadStart::from_number(position.commit_position)
                    }
                    Some(all_options::AllOption::End(_)) => ReadStart::End,
                    Some(all_options::AllOption::Start(_)) | None => ReadStart::Start,
                };
                if count.is_none() && filter.as_ref().is_some_and(|filter| filter.checkpoint_every == 0) {
                    return Err(EventStoreError::invalid(
                        "checkpointIntervalMultiplier must be greater than 0",
                    ));
                }
                (ReadSource::All(filter.unwrap_or_else(EventFilter::none)), from)
            }
            _ => return Err(invalid_options()),
        };
        let structured_ids = match options.uuid_option.and_then(|option| option.content) {
            Some(uuid_option::Content::Structured(_)) => true,
            Some(uuid_option::Content::String(_)) => false,
            None => return Err(invalid_options()),
        };
        let format = EventFormat { structured_ids, resolve_links: options.resolve_links };
        let reports_bounds = options.control_option.is_some_and(|control| control.compatibility >= 1);
        Ok(Self { source, from, format, count, backwards, reports_bounds })
    }

    /// Returns the permission that the request requires.
    pub fn requirements(&self) -> [Requirement; 1] {
        let stream = match &self.source {
            ReadSource::Stream(name) => name,
            ReadSource::All(_) => ALL,
        };
        [Requirement::Stream(StreamPermission::Read, stream.to_owned())]
    }
}

pub(super) fn read_response(content: read_resp::Content) -> bytes::Bytes {
    grpc::framed(&ReadResp { content: Some(content) })
}

impl CallContext {
    /// Authorizes and parses a request, and checks that its stream can be read.
    async fn accept_read(
        &self,
        request: ReadReq,
        consistency: ReadConsistency,
    ) -> Result<ReadRequest, EventStoreError> {
        let options = request.options.ok_or_else(invalid_options)?;
        if matches!(options.filter_option, Some(FilterOption::Filter(_))) {
            // Parsing compiles the filter.
            self.authorize(&[Requirement::Stream(StreamPermission::Read, ALL.to_owned())]).await?;
        }
        let read = ReadRequest::new(options)?;
        self.prepare_read(consistency).await?;
        self.authorize(&read.requirements()).await?;
        if let ReadSource::Stream(name) = &read.source {
            self.readable_stream(name).await?;
        }
        Ok(read)
    }

    pub(super) async fn read(
        self,
        mut messages: RequestMessages,
        consistency: ReadConsistency,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        // Clients expect these errors before the response starts, not in its trailers.
        let accepting = async { self.accept_read(read_unary(&mut messages).await?, consistency).await };
        let read = match accepting.await {
            Ok(read) => read,
            Err(error) => return error.response(),
        };
        let admission = match self.responses.admit_call() {
            Ok(admission) => admission,
            Err(error) => return error.response(),
        };
        let (outgoing, body) = body_channel();
        let mut sending = Box::pin(async move {
            let _admission = admission;
            let responding = async {
                match read.count {
                    Some(count) => self.send_events(&read, count, &outgoing).await,
                    None => self.subscribe(&read, &outgoing).await,
                }
            };
            let ended = tokio::select! {
                ended = responding => ended,
                () = stopping.wait() => Err(super::error::STOPPED.into()),
                () = outgoing.disconnected() => return,
            };
            outgoing.finish(ended.map_or_else(|error| error.trailers(), |()| grpc::trailers_ok()));
        });
        // A short response completes immediately and is sent together with its headers.
        if futures_util::FutureExt::now_or_never(&mut sending).is_none() {
            fairness::spawn(sending);
        }
        grpc::response(body)
    }

    async fn send_events(
        &self,
        read: &ReadRequest,
        count: u64,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        match &read.source {
            ReadSource::Stream(name) => self.send_stream(read, name, count, outgoing).await,
            ReadSource::All(filter) => self.send_all(read, filter, count, outgoing).await,
        }
    }

    /// Returns the stream's row, or `None` if it does not exist or is soft-deleted. Fails if it is
    /// permanently deleted.
    pub(super) async fn readable_stream(&self, name: &str) -> Result<Option<StreamRow>, EventStoreError> {
        check_not_index(name)?;
        let row = self.stream_row(name).await?;
        let target = match metadata_target(name) {
            Some(target) => self.stream_row(target).await?,
            None => None,
        };
        if target.is_some_and(|target| target.is_tombstoned) {
            return Err(EventStoreError::deleted(name));
        }
        match row {
            Some(row) if row.is_tombstoned => Err(EventStoreError::deleted(name)),
            row => Ok(row.filter(|row| row.count > 0 && !row.is_deleted())),
        }
    }

    async fn send_stream(
        &self,
        read: &ReadRequest,
        name: &str,
        count: u64,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let Some(row) = self.readable_stream(name).await? else {
            if let Some(ComputedEvent { revision, event }) = self.computed_event(name, read.format).await? {
                if count > 0 && first_revision(read, &(revision..revision + 1)) == Some(revision) {
                    self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                }
                return Ok(());
            }
            let stream_identifier = Some(StreamIdentifier { stream_name: name.to_owned().into() });
            let missing = read_resp::StreamNotFound { stream_identifier };
            outgoing.push(read_response(read_resp::Content::StreamNotFound(missing)));
            return Ok(());
        };
        let visible = row.visible();
        let virtual_stream = row.is_virtual.then_some(name);
        let (mut next, mut remaining, mut sent) = (first_revision(read, &visible), count, 0_u64);
        while let Some(revision) = next.filter(|revision| remaining > 0 && visible.contains(revision)) {
            // Some of these revisions may have been reclaimed since the stream's row was read.
            let available =
                if read.backwards { revision - visible.start + 1 } else { visible.end - revision };
            let page = remaining.min(PAGE_EVENTS as u64).min(available);
            next = if read.backwards { revision.checked_sub(page) } else { Some(revision + page) };
            self.responses.apply_backpressure(outgoing).await;
            let _pin = self.handle.store().pin();
            let mut stored = self.read_events(&row, revision, page, read.backwards).await?;
            stored.retain(|stored| !is_too_old(&row, stored.row.created));
            let mut events = self.load_events(&stored);
            while let Some(loaded) = events.next().await {
                let LoadedEvent { stored, stream, content } = loaded?;
                let event = self.render_content(stored, stream, content, virtual_stream, read.format).await?;
                self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                (remaining, sent) = (remaining - 1, sent + 1);
                if self.responses.is_full(outgoing) {
                    next = if read.backwards {
                        stored.revision.checked_sub(1)
                    } else {
                        Some(stored.revision + 1)
                    };
                    break;
                }
            }
        }
        if read.reports_bounds {
            if sent == 0 && read.from != ReadStart::Start {
                outgoing.push(read_response(read_resp::Content::FirstStreamPosition(visible.start)));
            }
            outgoing.push(read_response(read_resp::Content::LastStreamPosition(row.count - 1)));
        }
        Ok(())
    }

    /// Returns the next events of `$all`. The page is empty if there are no more in this direction.
    pub(super) async fn page_of_all(
        &self,
        from: u64,
        max: usize,
        backwards: bool,
    ) -> Result<AllStreamPage, EventStoreError> {
        let mut next = from;
        loop {
            let page = self.query_tables(|tables| read_all(tables, next, max, backwards)).await?;
            match (page.events.last(), page.next) {
                // All events on this page were reclaimed.
                (None, Some(further)) => next = further,
                (None, None) => return Ok(AllStreamPage { events: Vec::new(), next }),
                (Some(last), further) => {
                    let after_last = if backwards { last.position } else { last.position + 1 };
                    return Ok(AllStreamPage { next: further.unwrap_or(after_last), events: page.events });
                }
            }
        }
    }

    /// Returns the next events of `$all` that may pass a filter.
    pub(super) async fn page_for_filter(
        &self,
        filter: &EventFilter,
        from: u64,
        backwards: bool,
    ) -> Result<AllStreamPage, EventStoreError> {
        match filter.index() {
            Some(index) => Box::pin(self.page_of_index(index, from, backwards)).await,
            None => self.page_of_all(from, PAGE_EVENTS, backwards).await,
        }
    }

    async fn send_all(
        &self,
        read: &ReadRequest,
        filter: &EventFilter,
        count: u64,
        outgoing: &BodySender,
    ) -> Result<(), EventStoreError> {
        let mut next = match (read.from, read.backwards) {
            (ReadStart::Start, false) => 0,
            // Unlike `$all`, an index includes the event at the position in both directions.
            (ReadStart::At(position), true) if filter.index().is_some() => position + 1,
            (ReadStart::At(position), _) => position,
            (ReadStart::End, true) => u64::MAX,
            (ReadStart::Start, true) | (ReadStart::End, false) => return Ok(()),
        };
        let mut remaining = count;
        while remaining > 0 {
            self.responses.apply_backpressure(outgoing).await;
            let _pin = self.handle.store().pin();
            let page = self.page_for_filter(filter, next, read.backwards).await?;
            if page.events.is_empty() {
                break;
            }
            next = page.next;
            for stored in page.events {
                let (stream_name, content) = self.content(&stored).await?;
                if !filter.matches(&stream_name, content.kind()) {
                    continue;
                }
                let event = self.render_content(&stored, stream_name, content, None, read.format).await?;
                self.responses.push(outgoing, read_response(read_resp::Content::Event(event)))?;
                remaining -= 1;
                if remaining == 0 || self.responses.is_full(outgoing) {
                    next = stored.position + u64::from(!read.backwards);
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Returns the first revision to read, or `None` if there is nothing in that direction.
fn first_revision(read: &ReadRequest, visible: &std::ops::Range<u64>) -> Option<u64> {
    match (read.from, read.backwards) {
        (ReadStart::Start, false) => Some(visible.start),
        (ReadStart::At(revision), false) => Some(revision.max(visible.start)),
        (ReadStart::At(revision), true) => Some(revision.min(visible.end.checked_sub(1)?)),
        (ReadStart::End, true) => visible.end.checked_sub(1),
        (ReadStart::Start, true) => Some(visible.start),
        (ReadStart::End, false) => None,
    }
}

/// Returns the number of events at these positions of `$all`, including reclaimed ones. Subtracting positions
/// would overstate it, because a migration leaves gaps.
pub(super) fn count_events(tables: &Tables, positions: std::ops::Range<u64>) -> Result<u64, MissingLeaf> {
    if positions.is_empty() {
        return Ok(0);
    }
    tables.count_rows(EVENTS, &positions.start.to_be_bytes(), Some(&positions.end.to_be_bytes()))
}

/// Returns whether an event exceeds its stream's maximum age.
pub(super) fn is_too_old(row: &StreamRow, created: u64) -> bool {
    const NANOS_PER_SECOND: u64 = 1_000_000_000;
    let age = row.limits.max_age_secs.saturating_mul(NANOS_PER_SECOND);
    age > 0 && created.saturating_add(age) < now_nanos()
}

pub(super) fn now_nanos() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

const _: () = assert!(TOMBSTONE < u64::MAX, "a revision must never equal the value that means the end");
