//! Events as the commands print them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use quorate_command::output::JsonArgs;
use quorate_command::print;
use quorate_eventstore_wire::eventstore::streams::read_resp::read_event::RecordedEvent;
use quorate_eventstore_wire::eventstore::{StreamIdentifier, Uuid, uuid};
use serde::Serialize;
use serde_json::value::RawValue;

/// The name of the stream of all events.
pub(crate) const ALL: &str = "$all";
pub(crate) const JSON_CONTENT: &str = "application/json";
const NANOS_PER_TICK: i128 = 100;

pub(crate) fn identifier(stream: &str) -> StreamIdentifier {
    StreamIdentifier { stream_name: Bytes::copy_from_slice(stream.as_bytes()) }
}

/// An event as it was read, together with the link through which it was found.
#[derive(Debug)]
pub(crate) struct ReadEvent {
    /// The event, or the link if its event no longer exists.
    pub event: RecordedEvent,
    pub link: Option<RecordedEvent>,
}

impl ReadEvent {
    pub fn new(event: Option<RecordedEvent>, link: Option<RecordedEvent>) -> Option<Self> {
        match (event, link) {
            (Some(event), link) => Some(Self { event, link }),
            (None, link) => link.map(|event| Self { event, link: None }),
        }
    }

    /// Returns the record that is in the stream that was read.
    pub fn original(&self) -> &RecordedEvent {
        self.link.as_ref().unwrap_or(&self.event)
    }

    /// Returns the place of this event in `stream`: its position in `$all`, or else its revision.
    pub fn number_in(&self, stream: &str) -> u64 {
        if stream == ALL { self.original().commit_position } else { self.original().stream_revision }
    }

    pub fn event_type(&self) -> &str {
        self.event.metadata.get("type").map_or("", String::as_str)
    }

    /// Returns when the event was written, in RFC 3339 format.
    pub fn created(&self) -> Option<String> {
        let ticks: i128 = self.event.metadata.get("created")?.parse().ok()?;
        Some(format!("{:.3}", jiff::Timestamp::from_nanosecond(ticks.checked_mul(NANOS_PER_TICK)?).ok()?))
    }
}

/// The `--json` form of an event. `quorate stream append` accepts it too.
#[derive(Serialize)]
struct EventJson<'a> {
    stream: String,
    revision: u64,
    position: u64,
    id: &'a str,
    #[serde(rename = "type")]
    event_type: &'a str,
    created: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    link: Option<LinkJson>,
}

#[derive(Serialize)]
struct LinkJson {
    stream: String,
    revision: u64,
}

/// Returns `bytes` as JSON on one line, with its numbers and the order of its fields unchanged.
pub(crate) fn one_line_json(bytes: &[u8]) -> Option<Box<RawValue>> {
    let value: &RawValue = serde_json::from_slice(bytes).ok()?;
    // In valid JSON, these characters occur only between tokens.
    RawValue::from_string(value.get().replace(['\n', '\r', '\t'], " ")).ok()
}

fn stream_name(event: &RecordedEvent) -> String {
    let name = event.stream_identifier.as_ref().map_or(&[][..], |stream| &stream.stream_name);
    String::from_utf8_lossy(name).into_owned()
}

/// Escapes control characters, so that an event cannot break a line or control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars()
        .map(|char| if char.is_control() { char.escape_default().to_string() } else { char.into() })
        .collect()
}

impl<'a> EventJson<'a> {
    fn new(read: &'a ReadEvent) -> Self {
        let event = &read.event;
        let is_json = event.metadata.get("content-type").is_some_and(|content| content == JSON_CONTENT);
        let data = one_line_json(&event.data).filter(|_| is_json);
        let metadata = one_line_json(&event.custom_metadata);
        let has_binary_metadata = metadata.is_none() && !event.custom_metadata.is_empty();
        Self {
            stream: stream_name(event),
            revision: event.stream_revision,
            position: event.commit_position,
            id: match &event.id {
                Some(Uuid { value: Some(uuid::Value::String(id)) }) => id,
                _ => "",
            },
            event_type: read.event_type(),
            created: read.created(),
            data_base64: data.is_none().then(|| STANDARD.encode(&event.data)),
            metadata_base64: has_binary_metadata.then(|| STANDARD.encode(&event.custom_metadata)),
            data,
            metadata,
            link: read
                .link
                .as_ref()
                .map(|link| LinkJson { stream: stream_name(link), revision: link.stream_revision }),
        }
    }

    fn to_text(&self, read: &ReadEvent, stream: &str) -> String {
        let data = match (&self.data, std::str::from_utf8(&read.event.data)) {
            (Some(json), _) => json.get().to_owned(),
            (None, Ok(text)) => text.to_owned(),
            (None, Err(_)) => format!("({} bytes of binary data)", read.event.data.len()),
        };
        let source = if self.stream == stream {
            String::new()
        } else {
            format!("{}@{}  ", self.revision, self.stream)
        };
        let (number, created) = (read.number_in(stream), self.created.as_deref().unwrap_or("-"));
        printable(&format!("{number:<6} {created}  {source}{}  {data}", self.event_type))
    }
}

/// The flags that choose how events are printed.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct EventFormatArgs {
    /// Print only the data of each event, unchanged and followed by a newline
    #[arg(long, conflicts_with = "json")]
    data_only: bool,
}

impl EventFormatArgs {
    /// Prints an event that was read from `stream`.
    pub fn print(self, output: JsonArgs, stream: &str, read: &ReadEvent) -> anyhow::Result<()> {
        if self.data_only {
            return print::write(&[&read.event.data[..], b"\n"].concat());
        }
        let json = EventJson::new(read);
        output.print(&json, || json.to_text(read, stream))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(content_type: &str, data: &'static [u8]) -> ReadEvent {
        let metadata = [("type", "T"), ("created", "15000000000000000"), ("content-type", content_type)];
        let event = RecordedEvent {
            stream_identifier: Some(identifier("s")),
            metadata: metadata.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            data: data.into(),
            ..RecordedEvent::default()
        };
        ReadEvent { event, link: None }
    }

    #[test]
    fn json_keeps_its_numbers_and_stays_on_one_line() {
        let read = event(JSON_CONTENT, b"{\"z\":\n123456789012345678901234567890,\"a\":1.10}");
        let line = serde_json::to_string(&EventJson::new(&read)).expect("an event is serializable");
        assert!(line.contains(r#""data":{"z": 123456789012345678901234567890,"a":1.10}"#), "{line}");
        assert!(line.contains("2017-07-14T02:40:00.000Z"), "{line}");
    }

    #[test]
    fn other_data_is_encoded_and_cannot_control_the_terminal() {
        for content_type in [JSON_CONTENT, "application/octet-stream"] {
            let read = event(content_type, b"\x1b[2J\n");
            let json = EventJson::new(&read);
            assert_eq!(json.data_base64.as_deref(), Some("G1sySgo="));
            assert!(json.to_text(&read, ALL).ends_with("0@s  T  \\u{1b}[2J\\n"));
        }
    }
}
