//! The AtomPub API: streams as feeds, for clients that use only HTTP.
//!
//! This follows the HTTP API of EventStoreDB 5, and also accepts the newer header names (`Kurrent-…`). One
//! difference is that an event sent without an ID is given one immediately, instead of being redirected to a
//! URL for idempotent retries.

pub(super) mod feed;
mod markup;
mod request_body;

use std::time::Duration;

use ::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION};
use ::http::{HeaderMap, Method, Request, Response, StatusCode};
use bytes::Bytes;
use futures_util::StreamExt as _;
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_models::streams::{ExpectedState, StoredEvent, last_position, subscriptions};
use quorate_net::grpc::Status;
use quorate_net::listener::{
    Body, BodyError, RequestBody, TEXT, into_head_response, not_allowed, read_full_body, reply,
};
use serde_json::Value;

use super::CallContext;
use super::access::{Requirement, StreamPermission};
use super::appending::{AppendOutcome, expected_from_number, number_of_revision};
use super::consistency::ReadConsistency;
use super::error::EventStoreError;
use super::filter::EventFilter;
use super::http::error_page;
use super::loading::LoadedEvent;
use super::reading::{ALL, ReadStart, is_too_old};
use super::render::{EventFormat, RESPONSE_BYTES_MAX};
use feed::{Embed, FeedPage, Representation};

/// The default number of entries in a feed page.
const PAGE_ENTRIES_DEFAULT: u64 = 20;
/// The maximum number of entries in a feed page.
const PAGE_ENTRIES_MAX: u64 = 4096;
/// The maximum duration of a long poll.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The path segment after `$all` that selects the events matching the query string.
const FILTERED: &str = "filtered";
/// Immutable resources may be cached for a year.
const CACHE_FOREVER: HeaderValue = HeaderValue::from_static("max-age=31536000, public");
/// The same, for resources that require authentication.
const CACHE_FOREVER_PRIVATE: HeaderValue = HeaderValue::from_static("max-age=31536000, private");
const NO_CACHE: HeaderValue = HeaderValue::from_static("max-age=0, no-cache, must-revalidate");

/// The resource that a path refers to.
#[derive(Debug, PartialEq, Eq)]
enum AtomResource {
    Stream,
    Metadata,
    Incoming([u8; 16]),
    Event(ReadStart),
    Page { from: ReadStart, forward: bool, count: u64 },
}

/// An error in an AtomPub request.
enum AtomError {
    Request(EventStoreError),
    Body(BodyError),
    /// The content type is not supported for events.
    UnsupportedType,
    NotFound,
}

impl From<EventStoreError> for AtomError {
    fn from(error: EventStoreError) -> Self {
        Self::Request(error)
    }
}

/// Parses a path into a stream name and a resource. Returns `None` if it is not a valid stream path.
fn parse_path(path: &str) -> Option<(String, AtomResource)> {
    let mut parts = path.strip_prefix("/streams/")?.trim_end_matches('/').split('/');
    let name = percent_decode_str(parts.next()?).decode_utf8().ok()?.into_owned();
    let rest: Vec<&str> = parts.collect();
    let (name, rest) = match &rest[..] {
        ["metadata", rest @ ..] if !rest.is_empty() => (format!("$${name}"), rest),
        [FILTERED, rest @ ..] if name == ALL => (name, rest),
        rest => (name, rest),
    };
    let count = |text: &str| text.parse().ok().filter(|count| (1..=PAGE_ENTRIES_MAX).contains(count));
    let from = |text: &str| match text {
        "head" => Some(ReadStart::End),
        // A position in `$all` is written twice (commit and prepare), in hexadecimal.
        text if name == "$all" && text.len() == 32 => {
            u64::from_str_radix(text.get(..16)?, 16).ok().map(ReadStart::At)
        }
        text => text.parse().ok().map(ReadStart::At),
    };
    let resource = match rest[..] {
        [] => AtomResource::Stream,
        ["metadata"] => AtomResource::Metadata,
        ["incoming", id] => AtomResource::Incoming(super::record::id_from_text(id)?),
        [at] => AtomResource::Event(from(at)?),
        [at, count_text] | [at, "backward", count_text] => {
            AtomResource::Page { from: from(at)?, forward: false, count: count(count_text)? }
        }
        [at, "forward", count_text] => {
            AtomResource::Page { from: from(at)?, forward: true, count: count(count_text)? }
        }
        _ => return None,
    };
    (!name.is_empty()).then_some((name, resource))
}

/// Returns a header by its name without the `ES-` or `Kurrent-` prefix.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let value = ["es-", "kurrent-"].iter().find_map(|prefix| headers.get(format!("{prefix}{name}")));
    value.and_then(|value| value.to_str().ok())
}

/// Returns the event format for a request. Links are resolved unless the request disables that.
fn event_format(request: &Request<RequestBody>) -> EventFormat {
    let is_disabled =
        header(request.headers(), "resolvelinktos").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    EventFormat { structured_ids: false, resolve_links: !is_disabled }
}

/// Changes a response's content type to its `vnd.kurrent` name, for requests that use that name.
fn use_kurrent_content_type(headers: &mut HeaderMap) {
    let kind =
        headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).filter(|kind| kind.contains("+json"));
    if let Some(kind) = kind.map(|kind| kind.replace("vnd.eventstore.", "vnd.kurrent.")) {
        set_header(headers, CONTENT_TYPE.as_str(), &kind);
    }
}

/// Sets a header with both the `ES-` and the `Kurrent-` prefix.
fn set_prefixed_header(headers: &mut HeaderMap, name: &str, value: impl ToString) {
    for prefix in ["es-", "kurrent-"] {
        set_header(headers, &format!("{prefix}{name}"), &value.to_string());
    }
}

fn is_header_true(headers: &HeaderMap, name: &str) -> bool {
    header(headers, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn expected(headers: &HeaderMap) -> Result<ExpectedState, EventStoreError> {
    let Some(text) = header(headers, "expectedversion") else { return Ok(ExpectedState::Any) };
    let expected = text.trim().parse().ok().and_then(expected_from_number);
    expected.ok_or_else(|| EventStoreError::invalid(format!("invalid expected version {text:?}")))
}

impl AtomError {
    fn response(self) -> Response<Body> {
        match self {
            Self::Request(error) => error_page(&error),
            Self::Body(BodyError::TooLong { bytes_max }) => {
                let text = format!("the request is longer than {bytes_max} bytes\n");
                reply(StatusCode::PAYLOAD_TOO_LARGE, TEXT, text)
            }
            Self::Body(body_error) => reply(StatusCode::BAD_REQUEST, TEXT, format!("{body_error}\n")),
            Self::UnsupportedType => {
                let types = "the content type must be application/vnd.eventstore.events+json or +xml, \
                     application/json, application/xml or application/octet-stream\n";
                reply(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, types)
            }
            Self::NotFound => reply(StatusCode::NOT_FOUND, TEXT, "Not Found\n"),
        }
    }
}

impl CallContext {
    /// Returns the base URL to which the request was sent.
    pub(crate) fn base_url(&self, headers: &HeaderMap) -> String {
        let host = headers.get(::http::header::HOST).and_then(|host| host.to_str().ok());
        let scheme = if self.config.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", host.unwrap_or("127.0.0.1"))
    }

    pub(crate) async fn handle_atom_request(&self, request: Request<RequestBody>) -> Response<Body> {
        let Some((stream, resource)) = parse_path(request.uri().path()) else {
            return AtomError::NotFound.response();
        };
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let uses_kurrent_names = accept.is_some_and(|accept| accept.contains("vnd.kurrent."));
        let is_head = request.method() == Method::HEAD;
        let response = match (request.method(), resource) {
            (&Method::GET | &Method::HEAD, resource) => self.atom_get(&request, stream, resource).await,
            (
                &Method::POST,
                resource @ (AtomResource::Stream | AtomResource::Metadata | AtomResource::Incoming(_)),
            ) => self.atom_post(request, stream, resource).await,
            (&Method::DELETE, AtomResource::Stream) => self.atom_delete(&request, &stream).await,
            _ => return not_allowed("GET, HEAD, POST, DELETE"),
        };
        let mut response = response.unwrap_or_else(AtomError::response);
        let headers = response.headers_mut();
        if uses_kurrent_names {
            use_kurrent_content_type(headers);
        }
        if self.caller.name.is_some() && headers.get(CACHE_CONTROL) == Some(&CACHE_FOREVER) {
            headers.insert(CACHE_CONTROL, CACHE_FOREVER_PRIVATE);
        }
        set_header(headers, "vary", "Accept");
        // Browsers request XML, and would otherwise run scripts contained in an event.
        set_header(headers, "content-security-policy", "sandbox");
        if is_head { into_head_response(response) } else { response }
    }

    async fn atom_post(
        &self,
        request: Request<RequestBody>,
        stream: String,
        resource: AtomResource,
    ) -> Result<Response<Body>, AtomError> {
        let base = self.base_url(request.headers());
        let (head, body) = request.into_parts();
        let expected = expected(&head.headers)?;
        let id = match resource {
            AtomResource::Incoming(id) => Some(id),
            _ => {
                let id = header(&head.headers, "eventid").map(super::record::id_from_text);
                id.map(|id| id.ok_or_else(|| EventStoreError::invalid("the ES-EventId header is not a UUID")))
                    .transpose()?
            }
        };
        let (stream, kind) = match resource {
            AtomResource::Metadata => (format!("$${stream}"), Some("$metadata")),
            _ => (stream, header(&head.headers, "eventtype")),
        };
        self.authorize(&[Requirement::Stream(StreamPermission::Write, stream.clone())]).await?;
        let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let reservation = self.config.bodies.reservation();
        let body = read_full_body(body, self.config.append_bytes_max, &reservation)
            .await
            .map_err(AtomError::Body)?;
        let batch = request_body::parse_events(self, content_type.unwrap_or_default(), body, kind, id)?;
        let events = batch.len() as u64;
        match self.append_to(&stream, expected, batch).await? {
            AppendOutcome::Done { revision, position } => {
                let revision = revision.unwrap_or(0);
                let mut response = reply(StatusCode::CREATED, TEXT, "");
                let first = (revision + 1).saturating_sub(events.max(1));
                let location = format!("{base}/streams/{}/{first}", feed::percent_encode(&stream));
                set_header(response.headers_mut(), LOCATION.as_str(), &location);
                set_prefixed_header(response.headers_mut(), "position", position);
                set_prefixed_header(response.headers_mut(), "currentversion", revision);
                Ok(response)
            }
            AppendOutcome::WrongExpectedVersion(actual) => {
                Ok(wrong_expected_version(number_of_revision(actual)))
            }
        }
    }

    async fn atom_delete(
        &self,
        request: &Request<RequestBody>,
        stream: &str,
    ) -> Result<Response<Body>, AtomError> {
        let expected = expected(request.headers())?;
        let deleted = if is_header_true(request.headers(), "harddelete") {
            self.hard_delete(stream, expected).await
        } else {
            self.soft_delete(stream, expected).await
        };
        match deleted {
            Ok(_) => Ok(reply(StatusCode::NO_CONTENT, TEXT, "")),
            Err(error) if error.exception() == Some("wrong-expected-version") => {
                let actual = error.trailer("actual-version").and_then(|text| text.parse().ok());
                Ok(wrong_expected_version(actual.unwrap_or(-1)))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn atom_get(
        &self,
        request: &Request<RequestBody>,
        stream: String,
        resource: AtomResource,
    ) -> Result<Response<Body>, AtomError> {
        self.prepare_read(ReadConsistency::from_headers(request.headers())).await?;
        let permission = if resource == AtomResource::Metadata {
            StreamPermission::ReadMetadata
        } else {
            StreamPermission::Read
        };
        self.authorize(&[Requirement::Stream(permission, stream.clone())]).await?;
        let representation = Representation::from_request(request);
        match resource {
            AtomResource::Metadata => {
                let stored =
                    self.read_one_event(&format!("$${stream}"), ReadStart::End, event_format(request)).await;
                if let Ok(event) = &stored
                    && representation != Representation::Data
                {
                    return feed::event(&self.base_url(request.headers()), event, representation)
                        .ok_or(AtomError::NotFound);
                }
                let data = match stored {
                    Ok(event) => event.event.map(|event| event.data).unwrap_or_default(),
                    Err(AtomError::NotFound) => Bytes::from_static(b"{}"),
                    Err(error) => return Err(error),
                };
                Ok(reply(StatusCode::OK, "application/json", data))
            }
            AtomResource::Event(from) => {
                let event = self.read_one_event(&stream, from, event_format(request)).await?;
                let mut response = feed::event(&self.base_url(request.headers()), &event, representation)
                    .ok_or(AtomError::NotFound)?;
                let cache_control = if from == ReadStart::End { NO_CACHE } else { CACHE_FOREVER };
                response.headers_mut().insert(CACHE_CONTROL, cache_control);
                Ok(response)
            }
            AtomResource::Stream if representation == Representation::Description => {
                let all = subscriptions::list_subscriptions(&self.handle.store().read())
                    .into_iter()
                    .map(|(_, group)| group.name);
                let names: Vec<String> =
                    all.filter(|group| group.source == stream).map(|group| group.name).collect();
                Ok(feed::description(&stream, &names))
            }
            AtomResource::Stream => {
                self.feed_page_response(
                    request,
                    stream,
                    ReadStart::End,
                    false,
                    PAGE_ENTRIES_DEFAULT,
                    representation,
                )
                .await
            }
            AtomResource::Page { from, forward, count } => {
                self.feed_page_response(request, stream, from, forward, count, representation).await
            }
            AtomResource::Incoming(_) => Err(AtomError::NotFound),
        }
    }

    async fn read_one_event(
        &self,
        stream: &str,
        from: ReadStart,
        format: EventFormat,
    ) -> Result<ReadEvent, AtomError> {
        let Some(row) = self.readable_stream(stream).await? else {
            let computed = self.computed_event(stream, format).await?;
            let computed =
                computed.filter(|last| [ReadStart::End, ReadStart::At(last.revision)].contains(&from));
            return Ok(computed.ok_or(AtomError::NotFound)?.event);
        };
        let at = if let ReadStart::At(revision) = from { revision } else { row.count - 1 };
        if !row.visible().contains(&at) {
            return Err(AtomError::NotFound);
        }
        let _pin = self.handle.store().pin();
        let stored = self.read_events(&row, at, 1, false).await?;
        let stored = stored.first().filter(|stored| !is_too_old(&row, stored.row.created));
        let stored = stored.ok_or(AtomError::NotFound)?;
        Ok(self.render_event(stored, row.is_virtual.then_some(stream), format).await?)
    }

    async fn feed_page_response(
        &self,
        request: &Request<RequestBody>,
        stream: String,
        from: ReadStart,
        forward: bool,
        count: u64,
        representation: Representation,
    ) -> Result<Response<Body>, AtomError> {
        let wait = header(request.headers(), "longpoll").and_then(|text| text.parse().ok());
        let wait = Duration::from_secs(wait.unwrap_or(0)).min(WAIT_MAX);
        let deadline = tokio::time::Instant::now() + wait;
        let mut visible = self.handle.visible();
        let feed = loop {
            visible.borrow_and_update();
            let feed = match stream.as_str() {
                ALL => self.all_events(request, from, forward, count).await?,
                _ => self.stream_events(request, &stream, from, forward, count).await?,
            };
            if !feed.entries.is_empty() || !feed.is_head || !forward || wait.is_zero() {
                break feed;
            }
            match tokio::time::timeout_at(deadline, visible.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(EventStoreError::from(super::error::STOPPED).into()),
                Err(_) => break feed,
            }
        };
        if !wait.is_zero() {
            // Permissions may have been revoked during the wait.
            self.authorize(&[Requirement::Stream(StreamPermission::Read, stream.clone())]).await?;
        }
        let tag = feed.etag(representation);
        let is_cached = request
            .headers()
            .get(IF_NONE_MATCH)
            .is_some_and(|client_tag| client_tag.as_bytes() == tag.as_bytes());
        let mut response = match is_cached {
            true => reply(StatusCode::NOT_MODIFIED, TEXT, ""),
            false => feed.response(
                &self.base_url(request.headers()),
                &stream,
                count,
                representation,
                Embed::from_request(request),
            ),
        };
        let is_full = feed.entries.len() as u64 == count && from != ReadStart::End;
        response.headers_mut().insert(CACHE_CONTROL, if is_full { CACHE_FOREVER } else { NO_CACHE });
        set_header(response.headers_mut(), ETAG.as_str(), &tag);
        Ok(response)
    }

    async fn stream_events(
        &self,
        request: &Request<RequestBody>,
        stream: &str,
        from: ReadStart,
        forward: bool,
        count: u64,
    ) -> Result<FeedPage, AtomError> {
        let Some(row) = self.readable_stream(stream).await? else {
            let computed = self.computed_event(stream, event_format(request)).await?;
            return Ok(FeedPage::of_computed(computed.ok_or(AtomError::NotFound)?, from, forward));
        };
        let visible = row.visible();
        let last = row.count - 1;
        let (at, backwards) = match from {
            ReadStart::End | ReadStart::Start => (last, true),
            ReadStart::At(at) => (if forward { at.max(visible.start) } else { at.min(last) }, !forward),
        };
        let count = if backwards { count.min((at + 1).saturating_sub(visible.start)) } else { count };
        let _pin = self.handle.store().pin();
        let mut stored = self.read_events(&row, at, count, backwards).await?;
        if !backwards {
            stored.reverse();
        }
        // Compute the bounds of the neighboring pages, regardless of which events on this one are visible.
        let (oldest, newest) = match backwards {
            true => ((at + 1).saturating_sub(count), at + 1),
            false => (at, at.saturating_add(count).min(last + 1).max(at)),
        };
        stored.retain(|stored| !is_too_old(&row, stored.row.created));
        let entries = self.render_entries(request, &stored, row.is_virtual.then_some(stream)).await?;
        Ok(FeedPage {
            entries,
            last,
            is_head: newest > last,
            newer: newest.to_string(),
            older: (oldest > visible.start).then(|| (oldest - 1).to_string()),
            filter_query: None,
        })
    }

    async fn all_events(
        &self,
        request: &Request<RequestBody>,
        from: ReadStart,
        forward: bool,
        count: u64,
    ) -> Result<FeedPage, AtomError> {
        let last = last_position(&self.handle.store().read());
        let (at, backwards) = match from {
            ReadStart::End | ReadStart::Start => (last + 1, true),
            ReadStart::At(at) => (at.min(last + 1), !forward),
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let _pin = self.handle.store().pin();
        let is_filtered = request.uri().path().split('/').nth(3) == Some(FILTERED);
        let filtered = is_filtered.then(|| request.uri().query().unwrap_or_default().to_owned());
        let filter = filtered.as_deref().map(EventFilter::from_query).transpose()?;
        let window = if is_filtered { PAGE_ENTRIES_MAX as usize } else { count };
        // The neighboring pages start beyond the events that were examined.
        let (mut stored, mut oldest, mut newest) = (Vec::new(), at, at);
        for candidate in self.page_of_all(at, window, backwards).await?.events {
            if stored.len() == count {
                break;
            }
            (oldest, newest) = (oldest.min(candidate.position), newest.max(candidate.position + 1));
            if let Some(filter) = &filter {
                let (stream_name, content) = self.content(&candidate).await?;
                if !filter.matches(&stream_name, content.kind()) {
                    continue;
                }
            }
            stored.push(candidate);
        }
        if !backwards {
            stored.reverse();
        }
        let at = |position: u64| format!("{position:016X}{position:016X}");
        Ok(FeedPage {
            entries: self.render_entries(request, &stored, None).await?,
            last,
            is_head: newest > last,
            newer: at(newest),
            older: (oldest > 1).then(|| at(oldest)),
            filter_query: filtered,
        })
    }

    async fn render_entries(
        &self,
        request: &Request<RequestBody>,
        stored: &[StoredEvent],
        virtual_stream: Option<&str>,
    ) -> Result<Vec<ReadEvent>, EventStoreError> {
        let mut entries = Vec::with_capacity(stored.len());
        let (embed, mut memory) = (Embed::from_request(request), self.responses.page());
        let mut events = self.load_events(stored);
        while let Some(loaded) = events.next().await {
            if memory.bytes() > RESPONSE_BYTES_MAX {
                return Err(EventStoreError::invalid(
                    "the page is too large; request fewer events or omit embed",
                ));
            }
            let LoadedEvent { stored, stream, content } = loaded?;
            let mut read =
                self.render_content(stored, stream, content, virtual_stream, event_format(request)).await?;
            if matches!(embed, Embed::None | Embed::Rich) {
                read.event.iter_mut().for_each(feed::drop_data);
            }
            memory.add(&read)?;
            entries.push(read);
        }
        Ok(entries)
    }
}

pub(super) fn set_header(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) =
        (::http::HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value))
    {
        headers.insert(name, value);
    }
}

/// Returns the wrong-expected-version response. Clients match its exact reason phrase.
fn wrong_expected_version(actual: i64) -> Response<Body> {
    let mut response = reply(StatusCode::BAD_REQUEST, TEXT, "Wrong expected EventNumber\n");
    let reason = hyper::ext::ReasonPhrase::from_static(b"Wrong expected EventNumber");
    response.extensions_mut().insert(reason);
    set_prefixed_header(response.headers_mut(), "currentversion", actual);
    response
}

/// Parses JSON. Returns `None` if it is invalid or would use too much memory.
fn parse_json(data: &[u8]) -> Option<Value> {
    const TREE_BYTES_MAX: usize = 128 << 20;
    (quorate_net::json::estimated_tree_bytes(data) <= TREE_BYTES_MAX)
        .then(|| serde_json::from_slice(data).ok())?
}

/// Parses JSON, or returns the data as a string if that fails.
fn json_or_text(data: &[u8]) -> Value {
    parse_json(data).unwrap_or_else(|| String::from_utf8_lossy(data).into_owned().into())
}

impl From<Status> for AtomError {
    fn from(status: Status) -> Self {
        Self::Request(status.into())
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::grpc::Code;

    use super::*;

    #[test]
    fn paths_name_streams_events_and_pages() {
        let parse = |path: &str| parse_path(path);
        let named = |resource| Some(("a b".to_owned(), resource));
        assert_eq!(parse("/streams/a%20b"), named(AtomResource::Stream));
        assert_eq!(parse("/streams/a%20b/"), named(AtomResource::Stream));
        assert_eq!(parse("/streams/a%20b/metadata"), named(AtomResource::Metadata));
        assert_eq!(parse("/streams/a%20b/7"), named(AtomResource::Event(ReadStart::At(7))));
        assert_eq!(
            parse("/streams/a%20b/head/backward/5"),
            named(AtomResource::Page { from: ReadStart::End, forward: false, count: 5 })
        );
        let all =
            parse("/streams/%24all/000000000000000A000000000000000A/forward/1").expect("the path is valid");
        assert_eq!(all.1, AtomResource::Page { from: ReadStart::At(10), forward: true, count: 1 });
        for invalid in
            ["/streams/", "/streams/a/x", "/streams/a/0/sideways/1", "/streams/a/0/forward/0", "/a"]
        {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn expected_version_header_accepts_both_prefixes() {
        let with = |name: &'static str, value: &'static str| {
            let headers = HeaderMap::from_iter([(
                ::http::HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )]);
            expected(&headers).map_err(|error| error.status.code)
        };
        assert_eq!(with("es-expectedversion", "-1"), Ok(ExpectedState::NoStream));
        assert_eq!(with("kurrent-expectedversion", "7"), Ok(ExpectedState::Revision(7)));
        assert_eq!(with("es-expectedversion", "-9"), Err(Code::InvalidArgument));
        assert_eq!(expected(&HeaderMap::new()).ok(), Some(ExpectedState::Any));
    }
}
