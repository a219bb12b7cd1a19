//! `quorate stream append`, and the write that other commands share with it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use quorate_command::{AdminError, ErrorCode};
use quorate_eventstore_wire::eventstore::streams::AppendReq;
use quorate_eventstore_wire::eventstore::streams::append_req::options::ExpectedStreamRevision;
use quorate_eventstore_wire::eventstore::streams::append_req::{self, ProposedMessage};
use quorate_eventstore_wire::eventstore::streams::append_resp::{self, success, wrong_expected_version};
use quorate_eventstore_wire::eventstore::{Empty, Uuid, uuid};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::event::{JSON_CONTENT, identifier};
use crate::session::{Access, Session, read_argument};

const BINARY_CONTENT: &str = "application/octet-stream";

/// The state that a stream must be in for a write to succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedState {
    Any,
    NoStream,
    Exists,
    Revision(u64),
}

impl std::str::FromStr for ExpectedState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "any" => Ok(Self::Any),
            "no-stream" => Ok(Self::NoStream),
            "exists" => Ok(Self::Exists),
            number => number
                .parse()
                .map(Self::Revision)
                .map_err(|_| "expected any, no-stream, exists or a revision"),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct AppendArgs {
    stream: String,
    /// The event's type; or - to append the events on standard input atomically, one JSON object per line with
    /// the fields type, data, and optionally metadata and id
    #[arg(value_name = "TYPE")]
    event_type: String,
    /// The event's data as JSON, or - for standard input [default: {}]
    #[arg(allow_negative_numbers = true)]
    data: Option<String>,
    /// Store the data as bytes instead of JSON
    #[arg(long, requires = "data")]
    binary: bool,
    /// The event's metadata as JSON
    #[arg(long, value_name = "JSON")]
    metadata: Option<String>,
    /// The event's ID; repeating an append with the same ID has no effect [default: random]
    #[arg(long, value_name = "UUID")]
    id: Option<String>,
    /// Append only if the stream is in this state: any, no-stream, exists, or its last revision
    #[arg(long, value_name = "STATE", default_value = "any")]
    expect: ExpectedState,
}

/// One line of standard input. Other fields are ignored, so that the output of `read --json` is valid input.
#[derive(Deserialize)]
struct EventLine {
    #[serde(rename = "type")]
    event_type: String,
    id: Option<String>,
    #[serde(default, deserialize_with = "including_null")]
    data: Option<Box<RawValue>>,
    data_base64: Option<String>,
    metadata: Option<Box<RawValue>>,
    metadata_base64: Option<String>,
}

fn including_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::deserialize(deserializer).map(Some)
}

/// The result of an append.
#[derive(Debug, Serialize)]
pub(crate) struct AppendResult<'a> {
    stream: &'a str,
    events: usize,
    /// The revision of the last event.
    revision: Option<u64>,
    position: Option<u64>,
}

fn invalid(message: String) -> AdminError {
    ErrorCode::InvalidArgument.error(message)
}

/// Returns a random version 4 UUID.
fn random_id() -> String {
    let bits = (quorate_tls::random() & !((0xf << 76) | (0x3 << 62))) | (0x4 << 76) | (0x2 << 62);
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// Returns an event with JSON data, a random ID and no metadata.
pub(crate) fn json_event(event_type: &str, data: Vec<u8>) -> ProposedMessage {
    let properties = [("type", event_type), ("content-type", JSON_CONTENT)];
    ProposedMessage {
        id: Some(text_id(random_id())),
        metadata: properties.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        data: data.into(),
        ..ProposedMessage::default()
    }
}

fn text_id(id: String) -> Uuid {
    Uuid { value: Some(uuid::Value::String(id)) }
}

fn new_event(
    event_type: &str,
    id: Option<String>,
    data: Vec<u8>,
    is_json: bool,
    metadata: Vec<u8>,
) -> ProposedMessage {
    let mut event = ProposedMessage { custom_metadata: metadata.into(), ..json_event(event_type, data) };
    event.id = id.map(text_id).or(event.id);
    if !is_json {
        event.metadata.insert("content-type".to_owned(), BINARY_CONTENT.to_owned());
    }
    event
}

fn parse_line(line: &str) -> Result<ProposedMessage, String> {
    let line: EventLine = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let bytes = |json: Option<Box<RawValue>>, encoded: Option<String>, field: &str| match (json, encoded) {
        (Some(_), Some(_)) => Err(format!("it has both {field} and {field}_base64")),
        (Some(json), None) => Ok(Some(json.get().as_bytes().to_vec())),
        (None, encoded) => encoded
            .map(|text| STANDARD.decode(text))
            .transpose()
            .map_err(|error| format!("{field}_base64: {error}")),
    };
    let is_json = line.data.is_some();
    let data = bytes(line.data, line.data_base64, "data")?.ok_or("it has neither data nor data_base64")?;
    let metadata = bytes(line.metadata, line.metadata_base64, "metadata")?.unwrap_or_default();
    Ok(new_event(&line.event_type, line.id, data, is_json, metadata))
}

fn parse_lines(input: &[u8]) -> Result<Vec<ProposedMessage>, AdminError> {
    let text = std::str::from_utf8(input).map_err(|error| invalid(format!("standard input: {error}")))?;
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty());
    let events = lines.map(|(number, line): (u64, _)| {
        parse_line(line).map_err(|reason| invalid(format!("line {number} is not an event: {reason}")))
    });
    let events: Vec<_> = events.collect::<Result<_, _>>()?;
    if events.is_empty() { Err(invalid("standard input contains no events".to_owned())) } else { Ok(events) }
}

impl AppendArgs {
    fn events(&self) -> anyhow::Result<Vec<ProposedMessage>> {
        if self.event_type == "-" {
            if self.data.is_some() || self.metadata.is_some() || self.id.is_some() {
                return Err(invalid(
                    "events on standard input carry their own data, metadata and IDs".to_owned(),
                )
                .into());
            }
            return Ok(parse_lines(&read_argument("-")?)?);
        }
        if self.event_type.starts_with(['{', '[']) && self.data.is_none() {
            return Err(invalid("the event's type is missing; write STREAM TYPE DATA".to_owned()).into());
        }
        let data = read_argument(self.data.as_deref().unwrap_or("{}"))?;
        if !self.binary
            && let Err(error) = serde_json::from_slice::<&RawValue>(&data)
        {
            return Err(
                invalid(format!("the data is not JSON ({error}); add --binary to store it anyway")).into()
            );
        }
        if let Some(Err(error)) = self.metadata.as_deref().map(serde_json::from_str::<&RawValue>) {
            return Err(invalid(format!("--metadata is not JSON: {error}")).into());
        }
        let metadata = self.metadata.clone().unwrap_or_default().into_bytes();
        Ok(vec![new_event(&self.event_type, self.id.clone(), data, !self.binary, metadata)])
    }

    pub async fn run(&self, session: &Session) -> anyhow::Result<()> {
        let appended = append(session, &self.stream, self.expect, self.events()?).await?;
        session.output.print(&appended, || {
            let (stream, revision) = (&self.stream, appended.revision.unwrap_or_default());
            match appended.events {
                1 => format!("appended revision {revision} to {stream}"),
                events => format!("appended {events} events to {stream}, up to revision {revision}"),
            }
        })
    }
}

/// Appends `events` atomically.
///
/// # Errors
/// Fails with [`ErrorCode::Rejected`] if the stream is not in the expected state.
pub(crate) async fn append<'a>(
    session: &Session,
    stream: &'a str,
    expected: ExpectedState,
    events: Vec<ProposedMessage>,
) -> Result<AppendResult<'a>, AdminError> {
    let expected = match expected {
        ExpectedState::Any => ExpectedStreamRevision::Any(Empty {}),
        ExpectedState::NoStream => ExpectedStreamRevision::NoStream(Empty {}),
        ExpectedState::Exists => ExpectedStreamRevision::StreamExists(Empty {}),
        ExpectedState::Revision(revision) => ExpectedStreamRevision::Revision(revision),
    };
    let options = append_req::Options {
        stream_identifier: Some(identifier(stream)),
        expected_stream_revision: Some(expected),
    };
    let count = events.len();
    let contents = events.into_iter().map(append_req::Content::ProposedMessage);
    let contents = std::iter::once(append_req::Content::Options(options)).chain(contents);
    let requests = tokio_stream::iter(contents.map(|content| AppendReq { content: Some(content) }));
    match session.call(Access::Write, session.streams().append(requests)).await?.into_inner().result {
        Some(append_resp::Result::Success(success)) => Ok(AppendResult {
            stream,
            events: count,
            revision: match success.current_revision_option {
                Some(success::CurrentRevisionOption::CurrentRevision(revision)) => Some(revision),
                _ => None,
            },
            position: match success.position_option {
                Some(success::PositionOption::Position(position)) => Some(position.commit_position),
                _ => None,
            },
        }),
        Some(append_resp::Result::WrongExpectedVersion(wrong)) => {
            let state = match wrong.current_revision_option {
                Some(wrong_expected_version::CurrentRevisionOption::CurrentRevision(revision)) => {
                    format!("is at revision {revision}")
                }
                _ => "does not exist".to_owned(),
            };
            Err(ErrorCode::Rejected.error(format!(
                "the stream {stream:?} {state}, which is not the expected state; nothing was appended"
            )))
        }
        None => Err(ErrorCode::OutcomeUnknown.error("the response to the append has no result")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_become_events_and_a_bad_one_is_named() {
        let input =
            b"{\"type\":\"A\",\"data\":null,\"revision\":3}\n\n{\"type\":\"B\",\"data_base64\":\"/w==\"}\n";
        let events = parse_lines(input).expect("the lines are valid");
        let contents: Vec<_> =
            events.iter().map(|event| (&event.data[..], event.metadata["content-type"].as_str())).collect();
        assert_eq!(contents, [(&b"null"[..], JSON_CONTENT), (b"\xff", BINARY_CONTENT)]);
        let error =
            parse_lines(&[&input[..], b"{\"type\":\"C\",\"dat\":1}"].concat()).expect_err("data is missing");
        assert!(error.message.starts_with("line 4"), "{error}");
        assert!(parse_lines(b"\n").is_err());
    }
}
