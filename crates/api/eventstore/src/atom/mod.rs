//! AtomPub: streams as feeds, for whoever speaks HTTP and nothing else.
//!
//! Facts: the HTTP API of EventStoreDB 5. Headers are known by their later names, too (`Kurrent-…`). Unlike there, an event that was
//! sent without an id gets one at once, instead of a redirect to where it can be sent again.

pub(super) mod feed;
mod given;
mod markup;

use std::time::Duration;

use ::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, ETAG, HeaderValue, IF_NONE_MATCH, LOCATION};
use ::http::{HeaderMap, Method, Request, Response, StatusCode};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_models::streams::{ExpectedState, StoredEvent, subscriptions, last_position, read_stream};
use quorate_net::grpc::Status;
use quorate_net::listener::{Body, BodyFault, RequestBody, TEXT, head_of, not_allowed, reply, whole};
use serde_json::Value;

use super::Call;
use super::access::{Need, Right};
use super::appending::{Appended, expected_of, number_of_revision};
use super::filter::Filter;
use super::http::refused_page;
use super::reading::{ALL, Begin, is_too_old};
use super::refused::Refused;
use super::shown::{ANSWER_BYTES_MAX, Form};
use feed::{Embed, Feed, Shape};

/// Entries of a feed, where a request does not say.
const PAGE: u64 = 20;
/// Entries that a request may ask for.
const PAGE_MAX: u64 = 4096;
/// How long a request may wait for an event.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Below `$all`: those of its events that the query names.
const FILTERED: &str = "filtered";
/// What never changes may be kept for a year.
const FOR_EVER: HeaderValue = HeaderValue::from_static("max-age=31536000, public");
/// The same where not everybody may read it.
const FOR_EVER_PRIVATE: HeaderValue = HeaderValue::from_static("max-age=31536000, private");
const FOR_NOW: HeaderValue = HeaderValue::from_static("max-age=0, no-cache, must-revalidate");

/// What a path names.
#[derive(Debug, PartialEq, Eq)]
enum Place {
    Stream,
    Metadata,
    Incoming([u8; 16]),
    Event(Begin),
    Page { from: Begin, forward: bool, count: u64 },
}

/// What a request that went wrong is told.
enum Fault {
    Refused(Refused),
    Body(BodyFault),
    /// The content type is none that events come in.
    Type,
    Missing,
}

impl From<Refused> for Fault {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

/// The stream and what follows it; `None`: it is no path of a stream.
fn place(path: &str) -> Option<(String, Place)> {
    let mut parts = path.strip_prefix("/streams/")?.trim_end_matches('/').split('/');
    let name = percent_decode_str(parts.next()?).decode_utf8().ok()?.into_owned();
    let rest: Vec<&str> = parts.collect();
    let (name, rest) = match &rest[..] {
        ["metadata", rest @ ..] if !rest.is_empty() => (format!("$${name}"), rest),
        [FILTERED, rest @ ..] if name == ALL => (name, rest),
        rest => (name, rest),
    };
    let count = |text: &str| text.parse().ok().filter(|count| (1..=PAGE_MAX).contains(count));
    let from = |text: &str| match text {
        "head" => Some(Begin::End),
        // Positions among all events are written twice, in hexadecimal digits.
        text if name == "$all" && text.len() == 32 => {
            u64::from_str_radix(text.get(..16)?, 16).ok().map(Begin::At)
        }
        text => text.parse().ok().map(Begin::At),
    };
    let place = match rest[..] {
        [] => Place::Stream,
        ["metadata"] => Place::Metadata,
        ["incoming", id] => Place::Incoming(super::record::id_from_text(id)?),
        [at] => Place::Event(from(at)?),
        [at, many] | [at, "backward", many] => {
            Place::Page { from: from(at)?, forward: false, count: count(many)? }
        }
        [at, "forward", many] => Place::Page { from: from(at)?, forward: true, count: count(many)? },
        _ => return None,
    };
    (!name.is_empty()).then_some((name, place))
}

/// A header by its name without what stands before it.
fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let value = ["es-", "kurrent-"].iter().find_map(|before| headers.get(format!("{before}{name}")));
    value.and_then(|value| value.to_str().ok())
}

/// Links are seen with what they stand for, unless the request says no.
fn form(request: &Request<RequestBody>) -> Form {
    let says_no =
        header(request.headers(), "resolvelinktos").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    Form { structured_ids: false, resolves: !says_no }
}

/// An answer has the later name of its type where the request has.
fn rename_type(headers: &mut HeaderMap) {
    let kind =
        headers.get(CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).filter(|kind| kind.contains("+json"));
    if let Some(kind) = kind.map(|kind| kind.replace("vnd.eventstore.", "vnd.kurrent.")) {
        put(headers, CONTENT_TYPE.as_str(), &kind);
    }
}

/// Puts a header under both of its names.
fn tell(headers: &mut HeaderMap, name: &str, value: impl ToString) {
    for before in ["es-", "kurrent-"] {
        put(headers, &format!("{before}{name}"), &value.to_string());
    }
}

fn says_yes(headers: &HeaderMap, name: &str) -> bool {
    header(headers, name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn expected(headers: &HeaderMap) -> Result<ExpectedState, Refused> {
    let Some(text) = header(headers, "expectedversion") else { return Ok(ExpectedState::Any) };
    let expected = text.trim().parse().ok().and_then(expected_of);
    expected.ok_or_else(|| Refused::invalid(format!("the expected version {text:?} is none")))
}

impl Fault {
    fn response(self) -> Response<Body> {
        match self {
            Self::Refused(refused) => refused_page(&refused),
            Self::Body(BodyFault::TooLong { bytes_max }) => {
                let text = format!("the request is longer than {bytes_max} bytes\n");
                reply(StatusCode::PAYLOAD_TOO_LARGE, TEXT, text)
            }
            Self::Body(fault) => reply(StatusCode::BAD_REQUEST, TEXT, format!("{fault}\n")),
            Self::Type => {
                let types = "events come as application/vnd.eventstore.events+json or +xml, application/json, \
                             application/xml or application/octet-stream\n";
                reply(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, types)
            }
            Self::Missing => reply(StatusCode::NOT_FOUND, TEXT, "Not Found\n"),
        }
    }
}

impl Call {
    /// The address that the request was sent to.
    pub(crate) fn base(&self, headers: &HeaderMap) -> String {
        let host = headers.get(::http::header::HOST).and_then(|host| host.to_str().ok());
        let scheme = if self.config.has_tls { "https" } else { "http" };
        format!("{scheme}://{}", host.unwrap_or("127.0.0.1"))
    }

    pub(crate) async fn atom(&self, request: Request<RequestBody>) -> Response<Body> {
        let Some((stream, place)) = place(request.uri().path()) else { return Fault::Missing.response() };
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let is_later = accept.is_some_and(|accept| accept.contains("vnd.kurrent."));
        let is_head = request.method() == Method::HEAD;
        let answer = match (request.method(), place) {
            (&Method::GET | &Method::HEAD, place) => self.atom_get(&request, stream, place).await,
            (&Method::POST, place @ (Place::Stream | Place::Metadata | Place::Incoming(_))) => {
                self.atom_post(request, stream, place).await
            }
            (&Method::DELETE, Place::Stream) => self.atom_delete(&request, &stream).await,
            _ => return not_allowed("GET, HEAD, POST, DELETE"),
        };
        let mut answer = answer.unwrap_or_else(Fault::response);
        let headers = answer.headers_mut();
        if is_later {
            rename_type(headers);
        }
        if self.caller.name.is_some() && headers.get(CACHE_CONTROL) == Some(&FOR_EVER) {
            headers.insert(CACHE_CONTROL, FOR_EVER_PRIVATE);
        }
        put(headers, "vary", "Accept");
        // Browsers ask for XML, and would run the scripts that an event has in it.
        put(headers, "content-security-policy", "sandbox");
        if is_head { head_of(answer) } else { answer }
    }

    async fn atom_post(
        &self,
        request: Request<RequestBody>,
        stream: String,
        place: Place,
    ) -> Result<Response<Body>, Fault> {
        let base = self.base(request.headers());
        let (head, body) = request.into_parts();
        let expected = expected(&head.headers)?;
        let id = match place {
            Place::Incoming(id) => Some(id),
            _ => {
                let id = header(&head.headers, "eventid").map(super::record::id_from_text);
                id.map(|id| id.ok_or_else(|| Refused::invalid("the header ES-EventId is no UUID")))
                    .transpose()?
            }
        };
        let (stream, kind) = match place {
            Place::Metadata => (format!("$${stream}"), Some("$metadata")),
            _ => (stream, header(&head.headers, "eventtype")),
        };
        self.allow(&[Need::Stream(Right::Write, stream.clone())]).await?;
        let content_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let share = self.config.bodies.share();
        let body = whole(body, self.config.append_bytes_max, &share).await.map_err(Fault::Body)?;
        let batch = given::events(self, &stream, content_type.unwrap_or_default(), body, kind, id)?;
        let events = batch.len() as u64;
        match self.append_to(&stream, expected, batch).await? {
            Appended::Done { revision, position } => {
                let revision = revision.unwrap_or(0);
                let mut response = reply(StatusCode::CREATED, TEXT, "");
                let first = (revision + 1).saturating_sub(events.max(1));
                let location = format!("{base}/streams/{}/{first}", feed::encoded(&stream));
                put(response.headers_mut(), LOCATION.as_str(), &location);
                tell(response.headers_mut(), "position", position);
                tell(response.headers_mut(), "currentversion", revision);
                Ok(response)
            }
            Appended::Unexpected(actual) => Ok(unexpected(number_of_revision(actual))),
        }
    }

    async fn atom_delete(
        &self,
        request: &Request<RequestBody>,
        stream: &str,
    ) -> Result<Response<Body>, Fault> {
        let expected = expected(request.headers())?;
        let deleted = if says_yes(request.headers(), "harddelete") {
            self.end(stream, expected).await
        } else {
            self.remove(stream, expected).await
        };
        match deleted {
            Ok(_) => Ok(reply(StatusCode::NO_CONTENT, TEXT, "")),
            Err(refused) if refused.exception() == Some("wrong-expected-version") => {
                let actual = refused.text("actual-version").and_then(|text| text.parse().ok());
                Ok(unexpected(actual.unwrap_or(-1)))
            }
            Err(refused) => Err(refused.into()),
        }
    }

    async fn atom_get(
        &self,
        request: &Request<RequestBody>,
        stream: String,
        place: Place,
    ) -> Result<Response<Body>, Fault> {
        self.fresh().await?;
        let right = if place == Place::Metadata { Right::ReadMetadata } else { Right::Read };
        self.allow(&[Need::Stream(right, stream.clone())]).await?;
        let shape = Shape::asked(request);
        match place {
            Place::Metadata => {
                let found = self.one_event(&format!("$${stream}"), Begin::End, form(request)).await;
                if let Ok(event) = &found
                    && shape != Shape::Data
                {
                    return feed::event(&self.base(request.headers()), event, shape).ok_or(Fault::Missing);
                }
                let data = match found {
                    Ok(event) => event.event.map(|event| event.data).unwrap_or_default(),
                    Err(Fault::Missing) => Bytes::from_static(b"{}"),
                    Err(fault) => return Err(fault),
                };
                Ok(reply(StatusCode::OK, "application/json", data))
            }
            Place::Event(from) => {
                let event = self.one_event(&stream, from, form(request)).await?;
                let mut response =
                    feed::event(&self.base(request.headers()), &event, shape).ok_or(Fault::Missing)?;
                let kept = if from == Begin::End { FOR_NOW } else { FOR_EVER };
                response.headers_mut().insert(CACHE_CONTROL, kept);
                Ok(response)
            }
            Place::Stream if shape == Shape::Description => {
                let all =
                    subscriptions::list_subscriptions(&self.handle.store().read()).into_iter().map(|(_, group)| group.name);
                let own: Vec<String> =
                    all.filter(|group| group.source == stream).map(|group| group.name).collect();
                Ok(feed::description(&stream, &own))
            }
            Place::Stream => self.page_of(request, stream, Begin::End, false, PAGE, shape).await,
            Place::Page { from, forward, count } => {
                self.page_of(request, stream, from, forward, count, shape).await
            }
            Place::Incoming(_) => Err(Fault::Missing),
        }
    }

    async fn one_event(&self, stream: &str, from: Begin, form: Form) -> Result<ReadEvent, Fault> {
        let row = self.readable(stream)?.ok_or(Fault::Missing)?;
        let at = if let Begin::At(revision) = from { revision } else { row.count - 1 };
        if !row.visible().contains(&at) {
            return Err(Fault::Missing);
        }
        let _pin = self.handle.store().pin();
        let found = self.ask(|tables| read_stream(tables, &row, at, 1, false)).await?;
        let found = found.first().filter(|found| !is_too_old(&row, found.row.created));
        let found = found.ok_or(Fault::Missing)?;
        Ok(self.show(found, row.is_virtual.then_some(stream), form).await?)
    }

    async fn page_of(
        &self,
        request: &Request<RequestBody>,
        stream: String,
        from: Begin,
        forward: bool,
        count: u64,
        shape: Shape,
    ) -> Result<Response<Body>, Fault> {
        let wait = header(request.headers(), "longpoll").and_then(|text| text.parse().ok());
        let wait = Duration::from_secs(wait.unwrap_or(0)).min(WAIT_MAX);
        let until = tokio::time::Instant::now() + wait;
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
            match tokio::time::timeout_at(until, visible.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Refused::from(super::refused::STOPPED).into()),
                Err(_) => break feed,
            }
        };
        if !wait.is_zero() {
            // Rights may have been taken away while it waited.
            self.allow(&[Need::Stream(Right::Read, stream.clone())]).await?;
        }
        let tag = feed.tag(shape);
        let is_known =
            request.headers().get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
        let mut response = match is_known {
            true => reply(StatusCode::NOT_MODIFIED, TEXT, ""),
            false => {
                feed.response(&self.base(request.headers()), &stream, count, shape, Embed::asked(request))
            }
        };
        let is_full = feed.entries.len() as u64 == count && from != Begin::End;
        response.headers_mut().insert(CACHE_CONTROL, if is_full { FOR_EVER } else { FOR_NOW });
        put(response.headers_mut(), ETAG.as_str(), &tag);
        Ok(response)
    }

    async fn stream_events(
        &self,
        request: &Request<RequestBody>,
        stream: &str,
        from: Begin,
        forward: bool,
        count: u64,
    ) -> Result<Feed, Fault> {
        let row = self.readable(stream)?.ok_or(Fault::Missing)?;
        let visible = row.visible();
        let last = row.count - 1;
        let (at, backwards) = match from {
            Begin::End | Begin::Start => (last, true),
            Begin::At(at) => (if forward { at.max(visible.start) } else { at.min(last) }, !forward),
        };
        let count = if backwards { count.min((at + 1).saturating_sub(visible.start)) } else { count };
        let _pin = self.handle.store().pin();
        let mut found = self.ask(|tables| read_stream(tables, &row, at, count, backwards)).await?;
        if !backwards {
            found.reverse();
        }
        // Where the pages beside this one begin, whatever of it can be seen.
        let (oldest, newest) = match backwards {
            true => ((at + 1).saturating_sub(count), at + 1),
            false => (at, at.saturating_add(count).min(last + 1).max(at)),
        };
        found.retain(|found| !is_too_old(&row, found.row.created));
        let entries = self.shown(request, &found, row.is_virtual.then_some(stream)).await?;
        Ok(Feed {
            entries,
            last,
            is_head: newest > last,
            newer: newest.to_string(),
            older: (oldest > visible.start).then(|| (oldest - 1).to_string()),
            filtered: None,
        })
    }

    async fn all_events(
        &self,
        request: &Request<RequestBody>,
        from: Begin,
        forward: bool,
        count: u64,
    ) -> Result<Feed, Fault> {
        let last = last_position(&self.handle.store().read());
        let (at, backwards) = match from {
            Begin::End | Begin::Start => (last + 1, true),
            Begin::At(at) => (at.min(last + 1), !forward),
        };
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let _pin = self.handle.store().pin();
        let is_filtered = request.uri().path().split('/').nth(3) == Some(FILTERED);
        let filtered = is_filtered.then(|| request.uri().query().unwrap_or_default().to_owned());
        let filter = filtered.as_deref().map(Filter::of_query).transpose()?;
        let window = if is_filtered { PAGE_MAX as usize } else { count };
        // Pages beside this one begin beyond what was looked at.
        let (mut found, mut oldest, mut newest) = (Vec::new(), at, at);
        for one in self.page_of_all(at, window, backwards).await?.events {
            if found.len() == count {
                break;
            }
            (oldest, newest) = (oldest.min(one.position), newest.max(one.position + 1));
            if let Some(filter) = &filter {
                let (own, content) = self.content(&one).await?;
                if !filter.takes(&own, content.kind()) {
                    continue;
                }
            }
            found.push(one);
        }
        if !backwards {
            found.reverse();
        }
        let at = |position: u64| format!("{position:016X}{position:016X}");
        Ok(Feed {
            entries: self.shown(request, &found, None).await?,
            last,
            is_head: newest > last,
            newer: at(newest),
            older: (oldest > 1).then(|| at(oldest)),
            filtered,
        })
    }

    async fn shown(
        &self,
        request: &Request<RequestBody>,
        found: &[StoredEvent],
        list: Option<&str>,
    ) -> Result<Vec<ReadEvent>, Refused> {
        let mut shown = Vec::with_capacity(found.len());
        let (embed, mut bytes) = (Embed::asked(request), 0);
        for found in found {
            if bytes > ANSWER_BYTES_MAX {
                return Err(Refused::invalid(
                    "the page is too large: ask for fewer events, or without embed",
                ));
            }
            let mut read = self.show(found, list, form(request)).await?;
            if matches!(embed, Embed::Nothing | Embed::Rich) {
                read.event.iter_mut().for_each(feed::drop_data);
            }
            bytes += prost::Message::encoded_len(&read);
            shown.push(read);
        }
        Ok(shown)
    }
}

pub(super) fn put(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) =
        (::http::HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(value))
    {
        headers.insert(name, value);
    }
}

/// Clients look for these words.
fn unexpected(actual: i64) -> Response<Body> {
    let mut response = reply(StatusCode::BAD_REQUEST, TEXT, "Wrong expected EventNumber\n");
    let reason = hyper::ext::ReasonPhrase::from_static(b"Wrong expected EventNumber");
    response.extensions_mut().insert(reason);
    tell(response.headers_mut(), "currentversion", actual);
    response
}

/// `None`: it is no JSON, or would take too much memory.
fn tree(data: &[u8]) -> Option<Value> {
    const TREE_BYTES_MAX: usize = 128 << 20;
    (quorate_net::json::tree_bytes(data) <= TREE_BYTES_MAX).then(|| serde_json::from_slice(data).ok())?
}

/// What a text of JSON says; text that is none stays text.
fn json_or_text(data: &[u8]) -> Value {
    tree(data).unwrap_or_else(|| String::from_utf8_lossy(data).into_owned().into())
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        Self::Refused(status.into())
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::grpc::Code;

    use super::*;

    #[test]
    fn paths_name_streams_events_and_pages() {
        let of = |path: &str| place(path);
        let named = |place| Some(("a b".to_owned(), place));
        assert_eq!(of("/streams/a%20b"), named(Place::Stream));
        assert_eq!(of("/streams/a%20b/"), named(Place::Stream));
        assert_eq!(of("/streams/a%20b/metadata"), named(Place::Metadata));
        assert_eq!(of("/streams/a%20b/7"), named(Place::Event(Begin::At(7))));
        assert_eq!(
            of("/streams/a%20b/head/backward/5"),
            named(Place::Page { from: Begin::End, forward: false, count: 5 })
        );
        let all = of("/streams/%24all/000000000000000A000000000000000A/forward/1").expect("a page");
        assert_eq!(all.1, Place::Page { from: Begin::At(10), forward: true, count: 1 });
        for none in ["/streams/", "/streams/a/x", "/streams/a/0/sideways/1", "/streams/a/0/forward/0", "/a"] {
            assert_eq!(of(none), None, "{none}");
        }
    }

    #[test]
    fn what_is_expected_is_known_by_both_names() {
        let with = |name: &'static str, value: &'static str| {
            let headers = HeaderMap::from_iter([(
                ::http::HeaderName::from_static(name),
                HeaderValue::from_static(value),
            )]);
            expected(&headers).map_err(|refused| refused.status.code)
        };
        assert_eq!(with("es-expectedversion", "-1"), Ok(ExpectedState::NoStream));
        assert_eq!(with("kurrent-expectedversion", "7"), Ok(ExpectedState::Revision(7)));
        assert_eq!(with("es-expectedversion", "-9"), Err(Code::InvalidArgument));
        assert_eq!(expected(&HeaderMap::new()).ok(), Some(ExpectedState::Any));
    }
}
