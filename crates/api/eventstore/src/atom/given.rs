//! Events as requests of HTTP bring them.

use bytes::Bytes;
use quorate_eventstore_wire::eventstore::{Uuid, uuid};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Fault, markup};
use crate::Shared;
use crate::appending::Batch;
use crate::record::{Proposed, id_text};
use crate::refused::Refused;

const JSON: &str = "application/json";
const BINARY: &str = "application/octet-stream";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Given<'a> {
    #[serde(alias = "EventId")]
    event_id: String,
    #[serde(alias = "EventType")]
    event_type: String,
    #[serde(borrow, alias = "Data")]
    data: Option<&'a RawValue>,
    #[serde(borrow, alias = "Metadata", alias = "metaData")]
    metadata: Option<&'a RawValue>,
}

fn named(id: String) -> Uuid {
    Uuid { value: Some(uuid::Value::String(id)) }
}

/// An event of a list in XML; what it says is kept as JSON.
fn of_element(element: &Value) -> Result<Proposed, Refused> {
    let text = |name: &str| {
        element[name]
            .as_str()
            .map(str::trim)
            .ok_or_else(|| Refused::invalid(format!("an event has no {name}")))
    };
    let json = |name: &str| element.get(name).map(Value::to_string).unwrap_or_default().into();
    Ok(Proposed::new(
        named(text("EventId")?.to_owned()),
        text("EventType")?,
        true,
        json("Metadata"),
        json("Data"),
    ))
}

/// The events of a body. `kind` and `id` are those that stand beside it, for a body that is one event itself.
pub(super) fn events(
    shared: &Shared,
    stream: &str,
    content_type: &str,
    body: Bytes,
    kind: Option<&str>,
    id: Option<[u8; 16]>,
) -> Result<Batch, Fault> {
    let content_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let mut batch = Batch::default();
    let malformed = |error| Refused::invalid(format!("the body is no list of events in JSON: {error}"));
    match content_type.as_str() {
        "application/vnd.eventstore.events+json" | "application/vnd.kurrent.events+json" => {
            let given: Vec<Given<'_>> = serde_json::from_slice(&body).map_err(malformed)?;
            let raw = |value: Option<&RawValue>| {
                value.map(|value| Bytes::copy_from_slice(value.get().as_bytes())).unwrap_or_default()
            };
            for one in given {
                let Given { event_id, event_type, data, metadata } = one;
                let proposed = Proposed::new(named(event_id), &event_type, true, raw(metadata), raw(data));
                batch.add(shared, stream, proposed)?;
            }
        }
        "application/vnd.eventstore.events+xml" => {
            let given = match markup::read(&body)?.get_mut("Event").map(Value::take) {
                Some(Value::Array(all)) => all,
                Some(one) => vec![one],
                None => return Err(Refused::invalid("the body has no element Event within its root").into()),
            };
            for one in &given {
                batch.add(shared, stream, of_element(one)?)?;
            }
        }
        JSON | BINARY | "application/xml" | "text/xml" => {
            if content_type.ends_with("xml") {
                markup::read(&body)?;
            }
            let kind = kind.ok_or_else(|| {
                Refused::invalid("the header ES-EventType is missing, which says of what type the event is")
            })?;
            if content_type == JSON
                && let Err(error) = serde_json::from_slice::<serde::de::IgnoredAny>(&body)
            {
                return Err(Refused::invalid(format!("the body is no JSON: {error}")).into());
            }
            let id = id_text(&id.unwrap_or_else(|| quorate_tls::random().to_be_bytes()));
            let proposed = Proposed::new(named(id), kind, content_type == JSON, Bytes::new(), body);
            batch.add(shared, stream, proposed)?;
        }
        _ => return Err(Fault::Type),
    }
    Ok(batch)
}
