//! Renders AtomPub feeds and events in JSON and XML.

use std::fmt::Write as _;

use ::http::header::ACCEPT;
use ::http::{Request, Response, StatusCode};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_resp::{
    ReadEvent as DeliveredEvent, read_event,
};
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::uuid;
use quorate_net::listener::{Body, RequestBody, reply};
use serde_json::{Value, json};

use super::json_or_text;
use super::markup::{self, XML_DECLARATION, escape};
use crate::computed_streams::ComputedEvent;
use crate::reading::ReadStart;
use crate::record::LINK;

const AUTHOR: &str = "EventStore";
/// The characters that must be percent-encoded in a path segment.
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The representation that a client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Representation {
    AtomJson,
    AtomXml,
    /// An event with its metadata, in JSON.
    EventJson,
    /// Only the event's data.
    Data,
    /// Only the event's data, in XML.
    DataXml,
    EventXml,
    /// A description document with the URLs and content types of a stream's feeds.
    Description,
}

impl Representation {
    /// Chooses the representation from the `format` parameter, or from the first supported type in `Accept`.
    pub fn from_request(request: &Request<RequestBody>) -> Self {
        let format = request.uri().query().unwrap_or_default().split('&');
        match format.filter_map(|part| part.strip_prefix("format=")).next() {
            Some("atomxml") => return Self::AtomXml,
            Some("xml") => return Self::DataXml,
            Some("atom") => return Self::AtomJson,
            Some("json") => return Self::Data,
            _ => {}
        }
        let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let types = accept.unwrap_or_default().split(',');
        let types = types
            .map(|media_type| media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
        let parse_type = |media_type: String| match media_type
            .replace("vnd.kurrent.", "vnd.eventstore.")
            .as_str()
        {
            "application/vnd.eventstore.atom+json" | "application/vnd.eventstore.competingatom+json" => {
                Some(Self::AtomJson)
            }
            "application/atom+xml" | "application/vnd.eventstore.competingatom+xml" => Some(Self::AtomXml),
            "application/xml" | "text/xml" => Some(Self::DataXml),
            "application/vnd.eventstore.event+xml" | "application/vnd.eventstore.events+xml" => {
                Some(Self::EventXml)
            }
            "application/vnd.eventstore.streamdesc+json" => Some(Self::Description),
            "application/vnd.eventstore.event+json" | "application/vnd.eventstore.events+json" => {
                Some(Self::EventJson)
            }
            "application/json" | "text/json" | "application/octet-stream" => Some(Self::Data),
            _ => None,
        };
        types.filter_map(parse_type).next().unwrap_or(Self::Data)
    }
}

/// How much of each event a feed embeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Embed {
    None,
    Content,
    Rich,
    Body,
    /// Pretty-printed JSON.
    Pretty,
}

impl Embed {
    pub fn from_request(request: &Request<RequestBody>) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let embed = query.split('&').find_map(|part| part.strip_prefix("embed="));
        match embed.unwrap_or_default().to_ascii_lowercase().as_str() {
            "content" => Self::Content,
            "rich" => Self::Rich,
            "body" => Self::Body,
            "pretty" | "prettybody" | "tryharder" => Self::Pretty,
            _ => Self::None,
        }
    }
}

/// One page of a stream, newest event first.
pub(super) struct FeedPage {
    pub entries: Vec<ReadEvent>,
    /// The revision or position of the stream's newest event.
    pub last: u64,
    /// Whether the page reaches the newest event.
    pub is_head: bool,
    /// The start of the next newer page.
    pub newer: String,
    /// The start of the next older page, if there is one.
    pub older: Option<String>,
    /// The query string of a `$all/filtered` page, which links to neighboring pages repeat.
    pub filter_query: Option<String>,
}

impl FeedPage {
    /// Returns a page of a computed stream, which has only one event.
    pub fn of_computed(
        ComputedEvent { revision, event }: ComputedEvent,
        from: ReadStart,
        forward: bool,
    ) -> Self {
        let is_covered = match from {
            ReadStart::At(at) if forward => at <= revision,
            ReadStart::At(at) => at >= revision,
            ReadStart::Start | ReadStart::End => true,
        };
        Self {
            entries: is_covered.then_some(event).into_iter().collect(),
            last: revision,
            is_head: true,
            newer: (revision + 1).to_string(),
            older: None,
            filter_query: None,
        }
    }
}

pub(crate) fn percent_encode(stream: &str) -> String {
    utf8_percent_encode(stream, PATH).to_string()
}

fn time(event: &RecordedEvent) -> String {
    let ticks = event.metadata.get("created").and_then(|ticks| ticks.parse::<i64>().ok()).unwrap_or(0);
    jiff::Timestamp::from_microsecond(ticks / 10).map(|time| time.to_string()).unwrap_or_default()
}

fn id(event: &RecordedEvent) -> String {
    match event.id.as_ref().and_then(|id| id.value.as_ref()) {
        Some(uuid::Value::String(text)) => text.clone(),
        _ => String::new(),
    }
}

fn stream(event: &RecordedEvent) -> String {
    let name = event.stream_identifier.as_ref().map(|identifier| identifier.stream_name.to_vec());
    String::from_utf8(name.unwrap_or_default()).unwrap_or_default()
}

fn is_json(event: &RecordedEvent) -> bool {
    event.metadata.get("content-type").is_some_and(|kind| kind == "application/json")
}

fn kind(event: &RecordedEvent) -> &str {
    event.metadata.get("type").map_or("", String::as_str)
}

/// Frees the data of an event that is only listed. The other fields are copied because they share its buffer.
pub(super) fn drop_data(event: &mut RecordedEvent) {
    if kind(event) != LINK {
        event.data = Bytes::new();
        event.custom_metadata = Bytes::copy_from_slice(&event.custom_metadata);
        if let Some(stream) = &mut event.stream_identifier {
            stream.stream_name = Bytes::copy_from_slice(&stream.stream_name);
        }
    }
}

/// Returns an event as a standalone JSON document.
fn content(event: &RecordedEvent) -> Value {
    json!({
        "eventStreamId": stream(event),
        "eventNumber": event.stream_revision,
        "eventType": kind(event),
        "eventId": id(event),
        "data": json_or_text(&event.data),
        "metadata": if event.custom_metadata.is_empty() { "".into() } else { json_or_text(&event.custom_metadata) },
    })
}

/// Returns the event that a feed lists: the event itself, or the link if its target no longer exists.
fn listed_event(read: &ReadEvent) -> Option<&RecordedEvent> {
    read.event.as_ref().or(read.link.as_ref())
}

/// Returns the stream and revision of an event, or of its target if it is a link.
fn stream_and_revision(event: &RecordedEvent) -> (String, u64) {
    let link_target = || {
        let (revision, name) = std::str::from_utf8(&event.data).ok()?.split_once('@')?;
        Some((name.to_owned(), revision.parse().ok()?))
    };
    let link_target = if kind(event) == LINK { link_target() } else { None };
    link_target.unwrap_or_else(|| (stream(event), event.stream_revision))
}

fn entry(base: &str, event: &RecordedEvent) -> Value {
    let (name, revision) = stream_and_revision(event);
    let uri = format!("{base}/streams/{}/{revision}", percent_encode(&name));
    json!({
        "title": format!("{revision}@{name}"),
        "id": uri,
        "updated": time(event),
        "author": { "name": AUTHOR },
        "summary": kind(event),
        "links": [{ "uri": uri, "relation": "edit" }, { "uri": uri, "relation": "alternate" }],
    })
}

/// Pretty-prints JSON.
fn pretty(data: &[u8]) -> String {
    let text = super::parse_json(data).and_then(|value| serde_json::to_string_pretty(&value).ok());
    text.unwrap_or_else(|| String::from_utf8_lossy(data).into_owned())
}

fn entry_with_embed(base: &str, read: &ReadEvent, embed: Embed) -> Option<Value> {
    let event = listed_event(read)?;
    let mut entry = entry(base, event);
    if embed == Embed::Content {
        entry["content"] = content(event);
    }
    if matches!(embed, Embed::Rich | Embed::Body | Embed::Pretty) {
        let positioned = read.link.as_ref().unwrap_or(event);
        let name = stream(event);
        let extra = json!({
            "eventId": id(event),
            "eventType": kind(event),
            "eventNumber": event.stream_revision,
            "streamId": name,
            "isJson": is_json(event),
            "isMetaData": !event.custom_metadata.is_empty(),
            "isLinkMetaData": read.link.as_ref().is_some_and(|link| !link.custom_metadata.is_empty()),
            "positionEventNumber": positioned.stream_revision,
            "positionStreamId": stream(positioned),
        });
        merge(&mut entry, extra);
    }
    if matches!(embed, Embed::Body | Embed::Pretty) {
        let text = |data: &[u8]| match embed {
            Embed::Pretty => pretty(data),
            _ => String::from_utf8_lossy(data).into_owned(),
        };
        // Non-JSON data is omitted, because its encoding is unknown.
        if is_json(event) || kind(event) == LINK {
            merge(&mut entry, json!({ "data": text(&event.data) }));
        }
        if !event.custom_metadata.is_empty() {
            merge(&mut entry, json!({ "metaData": text(&event.custom_metadata) }));
        }
    }
    Some(entry)
}

fn merge(into: &mut Value, extra: Value) {
    if let (Value::Object(into), Value::Object(extra)) = (into, extra) {
        into.extend(extra);
    }
}

impl FeedPage {
    pub fn etag(&self, representation: Representation) -> String {
        format!("\"{};{}\"", self.last, representation as u8)
    }

    pub fn response(
        &self,
        base: &str,
        name: &str,
        count: u64,
        representation: Representation,
        embed: Embed,
    ) -> Response<Body> {
        let page = self.json(base, name, count, representation, embed);
        match representation {
            Representation::AtomXml | Representation::DataXml | Representation::EventXml => {
                reply(StatusCode::OK, "application/atom+xml; charset=utf-8", xml_feed(&page))
            }
            Representation::AtomJson => reply(
                StatusCode::OK,
                "application/vnd.eventstore.atom+json; charset=utf-8",
                format!("{page:#}\n"),
            ),
            Representation::EventJson | Representation::Data | Representation::Description => {
                reply(StatusCode::OK, "application/json; charset=utf-8", format!("{page:#}\n"))
            }
        }
    }

    fn json(
        &self,
        base: &str,
        name: &str,
        count: u64,
        representation: Representation,
        embed: Embed,
    ) -> Value {
        let self_url = format!("{base}/streams/{}", percent_encode(name));
        let link = |relation: &str, rest: &str| {
            let uri = match self.filter_query.as_ref().filter(|_| relation != "metadata") {
                Some(query) => format!("{self_url}/filtered{rest}?{query}"),
                None => format!("{self_url}{rest}"),
            };
            json!({ "uri": uri, "relation": relation })
        };
        let mut links = vec![link("self", ""), link("first", &format!("/head/backward/{count}"))];
        if let Some(older) = &self.older {
            links.push(link("last", &format!("/0/forward/{count}")));
            links.push(link("next", &format!("/{older}/backward/{count}")));
        }
        links.push(link("previous", &format!("/{}/forward/{count}", self.newer)));
        links.push(link("metadata", "/metadata"));
        let entries: Vec<Value> =
            self.entries.iter().filter_map(|read| entry_with_embed(base, read, embed)).collect();
        let updated = self.entries.first().and_then(listed_event).map(time).unwrap_or_default();
        json!({
            "title": format!("Event stream '{name}'"),
            "id": self_url,
            "updated": updated,
            "streamId": name,
            "author": { "name": AUTHOR },
            "headOfStream": self.is_head,
            "selfUrl": self_url,
            "eTag": self.etag(representation).trim_matches('"'),
            "links": links,
            "entries": entries,
        })
    }
}

/// Returns the description document, which links to the stream's feed and to its persistent subscriptions.
pub(super) fn description(name: &str, subscriptions: &[String]) -> Response<Body> {
    let link = |href: String, types: &[&str]| json!({ "href": href, "supportedContentTypes": types });
    let subscription_types =
        ["application/vnd.eventstore.competingatom+xml", "application/vnd.eventstore.competingatom+json"];
    let subscriptions = subscriptions.iter().map(|subscription| {
        link(
            format!("/subscriptions/{}/{}", percent_encode(name), percent_encode(subscription)),
            &subscription_types,
        )
    });
    let (self_url, kind) =
        (format!("/streams/{}", percent_encode(name)), "application/vnd.eventstore.streamdesc+json");
    let page = json!({
        "title": format!("Description document for '{name}'"),
        "_links": {
            "self": link(self_url.clone(), &[kind]),
            "stream": link(self_url, &["application/atom+xml", "application/vnd.eventstore.atom+json"]),
            "streamSubscription": subscriptions.collect::<Vec<_>>(),
        },
    });
    reply(StatusCode::OK, kind, format!("{page:#}\n"))
}

/// Renders the events that a persistent subscription delivers over HTTP, newest first, with links to ack or
/// nack each. `self_url` is the subscription's URL.
pub(crate) fn subscription_feed(
    (base, self_url): (&str, &str),
    title: String,
    count: usize,
    events: &[DeliveredEvent],
    (representation, embed): (Representation, Embed),
) -> Response<Body> {
    let link = |uri: String, relation: &str| json!({ "uri": uri, "relation": relation });
    let (mut entries, mut ids) = (Vec::new(), Vec::new());
    for delivered in events {
        let read = ReadEvent { event: delivered.event.clone(), link: delivered.link.clone(), position: None };
        let Some(id) = read.link.as_ref().or(read.event.as_ref()).map(id) else { continue };
        let Some(mut entry) = entry_with_embed(base, &read, embed) else { continue };
        if let Some(links) = entry["links"].as_array_mut() {
            links.extend(["ack", "nack"].map(|action| link(format!("{self_url}/{action}/{id}"), action)));
        }
        if let Some(read_event::Count::RetryCount(retries)) = delivered.count {
            entry["retryCount"] = retries.into();
        }
        entries.insert(0, entry);
        ids.push(id);
    }
    let mut links = Vec::new();
    if !ids.is_empty() {
        let all = |action: &str| {
            link(format!("{self_url}/{action}?ids={}", ids.join(",")), &format!("{action}All"))
        };
        links.extend(["ack", "nack"].map(all));
    }
    links.extend([link(format!("{self_url}/{count}"), "previous"), link(self_url.to_owned(), "self")]);
    let updated = entries.first().map(|entry| entry["updated"].clone()).unwrap_or_default();
    let page = json!({
        "title": title,
        "id": self_url,
        "updated": updated,
        "author": { "name": AUTHOR },
        "headOfStream": false,
        "selfUrl": self_url,
        "links": links,
        "entries": entries,
    });
    match representation {
        Representation::AtomXml | Representation::DataXml => reply(
            StatusCode::OK,
            "application/vnd.eventstore.competingatom+xml; charset=utf-8",
            xml_feed(&page),
        ),
        _ => reply(
            StatusCode::OK,
            "application/vnd.eventstore.competingatom+json; charset=utf-8",
            format!("{page:#}\n"),
        ),
    }
}

/// Renders a single event. Returns `None` if it is a link whose target no longer exists.
pub(super) fn event(base: &str, read: &ReadEvent, representation: Representation) -> Option<Response<Body>> {
    let event = read.event.as_ref()?;
    let text = |page: &Value| format!("{page:#}\n");
    Some(match representation {
        Representation::Data if is_json(event) => {
            reply(StatusCode::OK, "application/json", event.data.clone())
        }
        Representation::Data => reply(StatusCode::OK, "application/octet-stream", event.data.clone()),
        Representation::EventJson => reply(
            StatusCode::OK,
            "application/vnd.eventstore.event+json; charset=utf-8",
            text(&content(event)),
        ),
        Representation::DataXml if is_json(event) => {
            reply(StatusCode::OK, "application/xml", markup::document("data", &json_or_text(&event.data)))
        }
        Representation::DataXml => reply(StatusCode::OK, "application/xml", event.data.clone()),
        Representation::EventXml => reply(
            StatusCode::OK,
            "application/vnd.eventstore.event+xml; charset=utf-8",
            markup::document("event", &content(event)),
        ),
        Representation::AtomJson | Representation::Description => {
            let mut page = entry(base, event);
            page["content"] = content(event);
            reply(StatusCode::OK, "application/vnd.eventstore.atom+json; charset=utf-8", text(&page))
        }
        Representation::AtomXml => {
            let mut out = String::from(XML_DECLARATION);
            xml_entry(
                &mut out,
                &entry(base, event),
                Some(&content(event)),
                " xmlns=\"http://www.w3.org/2005/Atom\"",
            );
            reply(StatusCode::OK, "application/atom+xml; charset=utf-8", out)
        }
    })
}

fn xml_links(out: &mut String, node: &Value) {
    for link in node["links"].as_array().into_iter().flatten() {
        let _ =
            write!(out, "<link href=\"{}\" rel=\"{}\" />", escape(&link["uri"]), escape(&link["relation"]));
    }
}

fn xml_head(out: &mut String, node: &Value) {
    for name in ["title", "id", "updated"] {
        let _ = write!(out, "<{name}>{}</{name}>", escape(&node[name]));
    }
    let _ = write!(out, "<author><name>{AUTHOR}</name></author>");
}

fn xml_entry(out: &mut String, entry: &Value, content: Option<&Value>, attributes: &str) {
    let _ = write!(out, "<entry{attributes}>");
    xml_head(out, entry);
    let _ = write!(out, "<summary>{}</summary>", escape(&entry["summary"]));
    xml_links(out, entry);
    if let Some(content) = content {
        out.push_str("<content type=\"application/xml\">");
        for name in ["eventStreamId", "eventNumber", "eventType", "eventId", "data", "metadata"] {
            markup::write_element(out, name, &content[name]);
        }
        out.push_str("</content>");
    }
    out.push_str("</entry>");
}

fn xml_feed(page: &Value) -> String {
    let mut out = format!("{XML_DECLARATION}<feed xmlns=\"http://www.w3.org/2005/Atom\">");
    xml_head(&mut out, page);
    xml_links(&mut out, page);
    for entry in page["entries"].as_array().into_iter().flatten() {
        xml_entry(&mut out, entry, entry.get("content"), "");
    }
    out.push_str("</feed>");
    out
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn read() -> ReadEvent {
        let event = RecordedEvent {
            stream_identifier: Some(quorate_eventstore_wire::eventstore::StreamIdentifier {
                stream_name: "a&b".into(),
            }),
            stream_revision: 3,
            metadata: HashMap::from([
                ("type".to_owned(), "Ordered".to_owned()),
                ("content-type".to_owned(), "application/json".to_owned()),
                ("created".to_owned(), "10000000".to_owned()),
            ]),
            data: "{\"a\":1}".into(),
            ..RecordedEvent::default()
        };
        ReadEvent { event: Some(event), ..ReadEvent::default() }
    }

    #[test]
    fn feed_links_to_both_neighboring_pages() {
        let feed = FeedPage {
            entries: vec![read()],
            last: 3,
            is_head: true,
            newer: "4".to_owned(),
            older: Some("2".to_owned()),
            filter_query: None,
        };
        let page = feed.json("http://h:1", "a&b", 1, Representation::AtomJson, Embed::Body);
        let links: Vec<&str> = page["links"]
            .as_array()
            .expect("the links are an array")
            .iter()
            .filter_map(|link| link["uri"].as_str())
            .collect();
        let self_url = "http://h:1/streams/a%26b";
        let expected = ["", "/head/backward/1", "/0/forward/1", "/2/backward/1", "/4/forward/1", "/metadata"];
        assert_eq!(links, expected.map(|rest| format!("{self_url}{rest}")));
        let entry = &page["entries"][0];
        assert_eq!((entry["title"].as_str(), entry["data"].as_str()), (Some("3@a&b"), Some("{\"a\":1}")));
        assert_eq!(entry["updated"], "1970-01-01T00:00:01Z");
        let metadata = HashMap::from([("type".to_owned(), LINK.to_owned())]);
        let link = RecordedEvent { metadata, data: "0@gone".into(), ..RecordedEvent::default() };
        assert_eq!(super::entry("", &link)["title"], "0@gone");
        let xml = xml_feed(&page);
        assert!(xml.contains("<title>3@a&amp;b</title>") && !xml.contains("a&b"), "{xml}");
    }
}
