//! Feeds and events as AtomPub shows them, in JSON and in XML.

use std::fmt::Write as _;

use ::http::header::ACCEPT;
use ::http::{Request, Response, StatusCode};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_eventstore_wire::eventstore::persistent_subscriptions::read_resp::{
    ReadEvent as GivenEvent, read_event,
};
use quorate_eventstore_wire::eventstore::streams::read_resp::ReadEvent;
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::uuid;
use quorate_net::listener::{Body, RequestBody, reply};
use serde_json::{Value, json};

use super::json_or_text;
use super::markup::{self, XML, escaped};
use crate::record::LINK;

const AUTHOR: &str = "EventStore";
/// What a part of a path may hold as it is.
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The form of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    AtomJson,
    AtomXml,
    /// An event with what is known of it.
    EventJson,
    /// What the event says, and nothing else.
    Data,
    /// The same in XML.
    DataXml,
    EventXml,
    /// Where a stream's feed is, and in which types.
    Description,
}

impl Shape {
    /// By the parameter `format`, or by the first type of `Accept` that there is.
    pub fn asked(request: &Request<RequestBody>) -> Self {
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
        let types = types.map(|one| one.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
        let known = |one: String| match one.replace("vnd.kurrent.", "vnd.eventstore.").as_str() {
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
        types.filter_map(known).next().unwrap_or(Self::Data)
    }
}

/// How much of its events a feed has in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Embed {
    Nothing,
    Content,
    Rich,
    Body,
    /// JSON with line breaks, for people.
    Pretty,
}

impl Embed {
    pub fn asked(request: &Request<RequestBody>) -> Self {
        let query = request.uri().query().unwrap_or_default();
        let embed = query.split('&').find_map(|part| part.strip_prefix("embed="));
        match embed.unwrap_or_default().to_ascii_lowercase().as_str() {
            "content" => Self::Content,
            "rich" => Self::Rich,
            "body" => Self::Body,
            "pretty" | "prettybody" | "tryharder" => Self::Pretty,
            _ => Self::Nothing,
        }
    }
}

/// One page of a stream, the newest event first.
pub(super) struct Feed {
    pub entries: Vec<ReadEvent>,
    /// The newest event of the stream.
    pub last: u64,
    /// The page has it.
    pub is_head: bool,
    /// Where the page of what is newer begins.
    pub newer: String,
    /// Where that of what is older does.
    pub older: Option<String>,
    /// The query of a page of `$all/filtered`: its neighbours have the same.
    pub filtered: Option<String>,
}

pub(crate) fn encoded(stream: &str) -> String {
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

/// Lets go of the memory of an event that is only listed: its parts share it.
pub(super) fn drop_data(event: &mut RecordedEvent) {
    if kind(event) != LINK {
        event.data = Bytes::new();
        event.custom_metadata = Bytes::copy_from_slice(&event.custom_metadata);
        if let Some(stream) = &mut event.stream_identifier {
            stream.stream_name = Bytes::copy_from_slice(&stream.stream_name);
        }
    }
}

/// An event as its own document.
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

/// What a feed lists, the event or the link to one that is gone.
fn main(read: &ReadEvent) -> Option<&RecordedEvent> {
    read.event.as_ref().or(read.link.as_ref())
}

/// Stream and revision of an event, or of the one that a link leads to.
fn place(event: &RecordedEvent) -> (String, u64) {
    let led_to = || {
        let (revision, name) = std::str::from_utf8(&event.data).ok()?.split_once('@')?;
        Some((name.to_owned(), revision.parse().ok()?))
    };
    let led_to = if kind(event) == LINK { led_to() } else { None };
    led_to.unwrap_or_else(|| (stream(event), event.stream_revision))
}

fn entry(base: &str, event: &RecordedEvent) -> Value {
    let (name, revision) = place(event);
    let uri = format!("{base}/streams/{}/{revision}", encoded(&name));
    json!({
        "title": format!("{revision}@{name}"),
        "id": uri,
        "updated": time(event),
        "author": { "name": AUTHOR },
        "summary": kind(event),
        "links": [{ "uri": uri, "relation": "edit" }, { "uri": uri, "relation": "alternate" }],
    })
}

/// A text of JSON, for people.
fn pretty(data: &[u8]) -> String {
    let text = super::tree(data).and_then(|value| serde_json::to_string_pretty(&value).ok());
    text.unwrap_or_else(|| String::from_utf8_lossy(data).into_owned())
}

fn embedded(base: &str, read: &ReadEvent, embed: Embed) -> Option<Value> {
    let event = main(read)?;
    let mut entry = entry(base, event);
    if embed == Embed::Content {
        entry["content"] = content(event);
    }
    if matches!(embed, Embed::Rich | Embed::Body | Embed::Pretty) {
        let at = read.link.as_ref().unwrap_or(event);
        let name = stream(event);
        let further = json!({
            "eventId": id(event),
            "eventType": kind(event),
            "eventNumber": event.stream_revision,
            "streamId": name,
            "isJson": is_json(event),
            "isMetaData": !event.custom_metadata.is_empty(),
            "isLinkMetaData": read.link.as_ref().is_some_and(|link| !link.custom_metadata.is_empty()),
            "positionEventNumber": at.stream_revision,
            "positionStreamId": stream(at),
        });
        merge(&mut entry, further);
    }
    if matches!(embed, Embed::Body | Embed::Pretty) {
        let text = |data: &[u8]| match embed {
            Embed::Pretty => pretty(data),
            _ => String::from_utf8_lossy(data).into_owned(),
        };
        // What is no JSON would have to be guessed.
        if is_json(event) || kind(event) == LINK {
            merge(&mut entry, json!({ "data": text(&event.data) }));
        }
        if !event.custom_metadata.is_empty() {
            merge(&mut entry, json!({ "metaData": text(&event.custom_metadata) }));
        }
    }
    Some(entry)
}

fn merge(into: &mut Value, further: Value) {
    if let (Value::Object(into), Value::Object(further)) = (into, further) {
        into.extend(further);
    }
}

impl Feed {
    pub fn tag(&self, shape: Shape) -> String {
        format!("\"{};{}\"", self.last, shape as u8)
    }

    pub fn response(&self, base: &str, name: &str, count: u64, shape: Shape, embed: Embed) -> Response<Body> {
        let page = self.json(base, name, count, shape, embed);
        match shape {
            Shape::AtomXml | Shape::DataXml | Shape::EventXml => {
                reply(StatusCode::OK, "application/atom+xml; charset=utf-8", xml_feed(&page))
            }
            Shape::AtomJson => reply(
                StatusCode::OK,
                "application/vnd.eventstore.atom+json; charset=utf-8",
                format!("{page:#}\n"),
            ),
            Shape::EventJson | Shape::Data | Shape::Description => {
                reply(StatusCode::OK, "application/json; charset=utf-8", format!("{page:#}\n"))
            }
        }
    }

    fn json(&self, base: &str, name: &str, count: u64, shape: Shape, embed: Embed) -> Value {
        let own = format!("{base}/streams/{}", encoded(name));
        let link = |relation: &str, rest: &str| {
            let uri = match self.filtered.as_ref().filter(|_| relation != "metadata") {
                Some(query) => format!("{own}/filtered{rest}?{query}"),
                None => format!("{own}{rest}"),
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
            self.entries.iter().filter_map(|read| embedded(base, read, embed)).collect();
        let updated = self.entries.first().and_then(main).map(time).unwrap_or_default();
        json!({
            "title": format!("Event stream '{name}'"),
            "id": own,
            "updated": updated,
            "streamId": name,
            "author": { "name": AUTHOR },
            "headOfStream": self.is_head,
            "selfUrl": own,
            "eTag": self.tag(shape).trim_matches('"'),
            "links": links,
            "entries": entries,
        })
    }
}

/// Where a stream is read: as a feed, and by these groups.
pub(super) fn description(name: &str, groups: &[String]) -> Response<Body> {
    let link = |href: String, types: &[&str]| json!({ "href": href, "supportedContentTypes": types });
    let of_groups =
        ["application/vnd.eventstore.competingatom+xml", "application/vnd.eventstore.competingatom+json"];
    let groups = groups
        .iter()
        .map(|group| link(format!("/subscriptions/{}/{}", encoded(name), encoded(group)), &of_groups));
    let (own, kind) = (format!("/streams/{}", encoded(name)), "application/vnd.eventstore.streamdesc+json");
    let page = json!({
        "title": format!("Description document for '{name}'"),
        "_links": {
            "self": link(own.clone(), &[kind]),
            "stream": link(own, &["application/atom+xml", "application/vnd.eventstore.atom+json"]),
            "streamSubscription": groups.collect::<Vec<_>>(),
        },
    });
    reply(StatusCode::OK, kind, format!("{page:#}\n"))
}

/// What a group gives to who asks by HTTP, the newest event first, and where to say what became of each. `own`: the group's address.
pub(crate) fn given(
    (base, own): (&str, &str),
    title: String,
    count: usize,
    events: &[GivenEvent],
    (shape, embed): (Shape, Embed),
) -> Response<Body> {
    let link = |uri: String, relation: &str| json!({ "uri": uri, "relation": relation });
    let (mut entries, mut ids) = (Vec::new(), Vec::new());
    for given in events {
        let read = ReadEvent { event: given.event.clone(), link: given.link.clone(), position: None };
        let Some(id) = read.link.as_ref().or(read.event.as_ref()).map(id) else { continue };
        let Some(mut entry) = embedded(base, &read, embed) else { continue };
        if let Some(links) = entry["links"].as_array_mut() {
            links.extend(["ack", "nack"].map(|what| link(format!("{own}/{what}/{id}"), what)));
        }
        if let Some(read_event::Count::RetryCount(tries)) = given.count {
            entry["retryCount"] = tries.into();
        }
        entries.insert(0, entry);
        ids.push(id);
    }
    let mut links = Vec::new();
    if !ids.is_empty() {
        let all = |what: &str| link(format!("{own}/{what}?ids={}", ids.join(",")), &format!("{what}All"));
        links.extend(["ack", "nack"].map(all));
    }
    links.extend([link(format!("{own}/{count}"), "previous"), link(own.to_owned(), "self")]);
    let updated = entries.first().map(|entry| entry["updated"].clone()).unwrap_or_default();
    let page = json!({
        "title": title,
        "id": own,
        "updated": updated,
        "author": { "name": AUTHOR },
        "headOfStream": false,
        "selfUrl": own,
        "links": links,
        "entries": entries,
    });
    match shape {
        Shape::AtomXml | Shape::DataXml => reply(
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

/// `None`: the link leads to an event that is gone.
pub(super) fn event(base: &str, read: &ReadEvent, shape: Shape) -> Option<Response<Body>> {
    let event = read.event.as_ref()?;
    let text = |page: &Value| format!("{page:#}\n");
    Some(match shape {
        Shape::Data if is_json(event) => reply(StatusCode::OK, "application/json", event.data.clone()),
        Shape::Data => reply(StatusCode::OK, "application/octet-stream", event.data.clone()),
        Shape::EventJson => reply(
            StatusCode::OK,
            "application/vnd.eventstore.event+json; charset=utf-8",
            text(&content(event)),
        ),
        Shape::DataXml if is_json(event) => {
            reply(StatusCode::OK, "application/xml", markup::document("data", &json_or_text(&event.data)))
        }
        Shape::DataXml => reply(StatusCode::OK, "application/xml", event.data.clone()),
        Shape::EventXml => reply(
            StatusCode::OK,
            "application/vnd.eventstore.event+xml; charset=utf-8",
            markup::document("event", &content(event)),
        ),
        Shape::AtomJson | Shape::Description => {
            let mut page = entry(base, event);
            page["content"] = content(event);
            reply(StatusCode::OK, "application/vnd.eventstore.atom+json; charset=utf-8", text(&page))
        }
        Shape::AtomXml => {
            let mut out = String::from(XML);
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

fn xml_links(out: &mut String, of: &Value) {
    for link in of["links"].as_array().into_iter().flatten() {
        let _ =
            write!(out, "<link href=\"{}\" rel=\"{}\" />", escaped(&link["uri"]), escaped(&link["relation"]));
    }
}

fn xml_head(out: &mut String, of: &Value) {
    for name in ["title", "id", "updated"] {
        let _ = write!(out, "<{name}>{}</{name}>", escaped(&of[name]));
    }
    let _ = write!(out, "<author><name>{AUTHOR}</name></author>");
}

fn xml_entry(out: &mut String, entry: &Value, content: Option<&Value>, attributes: &str) {
    let _ = write!(out, "<entry{attributes}>");
    xml_head(out, entry);
    let _ = write!(out, "<summary>{}</summary>", escaped(&entry["summary"]));
    xml_links(out, entry);
    if let Some(content) = content {
        out.push_str("<content type=\"application/xml\">");
        for name in ["eventStreamId", "eventNumber", "eventType", "eventId", "data", "metadata"] {
            markup::element(out, name, &content[name]);
        }
        out.push_str("</content>");
    }
    out.push_str("</entry>");
}

fn xml_feed(page: &Value) -> String {
    let mut out = format!("{XML}<feed xmlns=\"http://www.w3.org/2005/Atom\">");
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
    fn a_feed_leads_on_in_both_directions() {
        let feed = Feed {
            entries: vec![read()],
            last: 3,
            is_head: true,
            newer: "4".to_owned(),
            older: Some("2".to_owned()),
            filtered: None,
        };
        let page = feed.json("http://h:1", "a&b", 1, Shape::AtomJson, Embed::Body);
        let links: Vec<&str> = page["links"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|link| link["uri"].as_str())
            .collect();
        let own = "http://h:1/streams/a%26b";
        let expected = ["", "/head/backward/1", "/0/forward/1", "/2/backward/1", "/4/forward/1", "/metadata"];
        assert_eq!(links, expected.map(|rest| format!("{own}{rest}")));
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
