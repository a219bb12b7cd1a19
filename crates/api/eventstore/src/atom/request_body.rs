//! Parses the events in the body of an HTTP request.

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::{Uuid, uuid};
use quorate_models::streams::EVENTS_PER_APPEND_MAX;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{AtomError, markup};
use crate::EventStoreState;
use crate::appending::AppendBatch;
use crate::error::EventStoreError;
use crate::record::{ProposedEvent, id_text};

const JSON: &str = "application/json";
const BINARY: &str = "application/octet-stream";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonEvent<'a> {
    #[serde(alias = "EventId")]
    event_id: String,
    #[serde(alias = "EventType")]
    event_type: String,
    #[serde(borrow, alias = "Data")]
    data: Option<&'a RawValue>,
    #[serde(borrow, alias = "Metadata", alias = "metaData")]
    metadata: Option<&'a RawValue>,
}

/// Parses a list of events. Of a list that is too long for an append, it retains only enough to show that.
fn parse_json_events(body: &[u8]) -> serde_json::Result<Vec<JsonEvent<'_>>> {
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let events = deserializer.deserialize_seq(EventListVisitor)?;
    deserializer.end().map(|()| events)
}

struct EventListVisitor;

impl<'de> Visitor<'de> for EventListVisitor {
    type Value = Vec<JsonEvent<'de>>;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut events = Vec::new();
        while events.len() <= EVENTS_PER_APPEND_MAX {
            let Some(event) = list.next_element()? else { return Ok(events) };
            events.push(event);
        }
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(events)
    }
}

fn uuid_from_string(id: String) -> Uuid {
    Uuid { value: Some(uuid::Value::String(id)) }
}

/// Converts an event in an XML list. Its data and metadata are stored as JSON.
fn from_xml_element(element: &Value) -> Result<ProposedEvent, EventStoreError> {
    let text = |name: &str| {
        element[name]
            .as_str()
            .map(str::trim)
            .ok_or_else(|| EventStoreError::invalid(format!("an event has no {name}")))
    };
    let json = |name: &str| element.get(name).map(Value::to_string).unwrap_or_default().into();
    Ok(ProposedEvent::new(
        uuid_from_string(text("EventId")?.to_owned()),
        text("EventType")?,
        true,
        json("Metadata"),
        json("Data"),
    ))
}

/// Parses the events in a body. `kind` and `id` come from the headers or path, and apply if the body is a
/// single event.
pub(super) fn parse_events(
    shared: &EventStoreState,
    content_type: &str,
    body: Bytes,
    kind: Option<&str>,
    id: Option<[u8; 16]>,
) -> Result<AppendBatch, AtomError> {
    let content_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let mut batch = AppendBatch::default();
    let malformed =
        |error| EventStoreError::invalid(format!("the body is not a JSON list of events: {error}"));
    match content_type.as_str() {
        "application/vnd.eventstore.events+json" | "application/vnd.kurrent.events+json" => {
            let parsed = parse_json_events(&body).map_err(malformed)?;
            let raw = |value: Option<&RawValue>| {
                value.map(|value| Bytes::copy_from_slice(value.get().as_bytes())).unwrap_or_default()
            };
            for event in parsed {
                let JsonEvent { event_id, event_type, data, metadata } = event;
                let proposed = ProposedEvent::new(
                    uuid_from_string(event_id),
                    &event_type,
                    true,
                    raw(metadata),
                    raw(data),
                );
                batch.add(shared, proposed)?;
            }
        }
        "application/vnd.eventstore.events+xml" => {
            let parsed = match markup::parse(&body)?.get_mut("Event").map(Value::take) {
                Some(Value::Array(all)) => all,
                Some(event) => vec![event],
                None => {
                    return Err(
                        EventStoreError::invalid("the body has no Event element inside its root").into()
                    );
                }
            };
            for event in &parsed {
                batch.add(shared, from_xml_element(event)?)?;
            }
        }
        JSON | BINARY | "application/xml" | "text/xml" => {
            if content_type.ends_with("xml") {
                markup::parse(&body)?;
            }
            let kind = kind.ok_or_else(|| {
                EventStoreError::invalid("the ES-EventType header is required to specify the event type")
            })?;
            let id = id_text(&id.unwrap_or_else(|| quorate_tls::random().to_be_bytes()));
            let proposed =
                ProposedEvent::new(uuid_from_string(id), kind, content_type == JSON, Bytes::new(), body);
            batch.add(shared, proposed)?;
        }
        _ => return Err(AtomError::UnsupportedType),
    }
    Ok(batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_beyond_the_limit_are_not_retained() {
        let retained = |count| {
            let body = format!("[{}]", vec![r#"{"eventId": "", "eventType": ""}"#; count].join(","));
            parse_json_events(body.as_bytes()).expect("the list is valid").len()
        };
        assert_eq!([0, 2, 3 * EVENTS_PER_APPEND_MAX].map(retained), [0, 2, EVENTS_PER_APPEND_MAX + 1]);
        assert!(parse_json_events(b"[] x").is_err());
    }
}
