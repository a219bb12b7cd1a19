//! Converts events between their client representation and the record stored in the log.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quorate_eventstore_wire::eventstore::{Uuid, uuid};
use quorate_models::streams::{EventId, NAME_BYTES_MAX, NewEvent};

use super::error::EventStoreError;
use super::reading::ALL;
use super::virtual_streams::is_virtual_stream;

const JSON: &str = "application/json";
const BINARY: &str = "application/octet-stream";
/// The type of a link event, which refers to another event.
pub(super) const LINK: &str = "$>";
/// The type of an event that refers to a whole stream.
pub(super) const STREAM_REFERENCE: &str = "$@";

const IS_JSON: u8 = 1;

/// The type, custom metadata and data of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EventContent {
    pub is_json: bool,
    pub kind: Bytes,
    pub custom: Bytes,
    pub data: Bytes,
}

impl EventContent {
    /// Encodes the content as stored in the log; see `docs/formats/streams.md`.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(9 + self.kind.len() + self.custom.len() + self.data.len());
        out.put_u8(if self.is_json { IS_JSON } else { 0 });
        for part in [&self.kind, &self.custom] {
            out.put_u32_le(u32::try_from(part.len()).expect("request sizes are limited"));
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&self.data);
        out.freeze()
    }

    /// Decodes a record. Returns `None` if it was not written by this API.
    pub fn decode(mut record: Bytes) -> Option<Self> {
        let part = |record: &mut Bytes| {
            let len = if record.len() < 4 { return None } else { record.get_u32_le() as usize };
            (len <= record.len()).then(|| record.split_to(len))
        };
        if record.is_empty() {
            return None;
        }
        let is_json = record.get_u8() & IS_JSON != 0;
        let (kind, custom) = (part(&mut record)?, part(&mut record)?);
        Some(Self { is_json, kind, custom, data: record })
    }

    pub fn kind(&self) -> &str {
        std::str::from_utf8(&self.kind).unwrap_or_default()
    }

    pub fn content_type(&self) -> &'static str {
        if self.is_json { JSON } else { BINARY }
    }
}

/// Parses an event ID from either of the two forms that clients send.
pub(super) fn event_id(id: Option<Uuid>) -> Option<EventId> {
    match id?.value? {
        uuid::Value::Structured(parts) => {
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&parts.most_significant_bits.to_be_bytes());
            bytes[8..].copy_from_slice(&parts.least_significant_bits.to_be_bytes());
            Some(bytes)
        }
        uuid::Value::String(text) => id_from_text(&text),
    }
}

/// Parses a UUID. Returns `None` if it is invalid.
pub(super) fn id_from_text(text: &str) -> Option<EventId> {
    let digits: String = text.chars().filter(|char| *char != '-').collect();
    let id = if digits.len() == 32 { u128::from_str_radix(&digits, 16).ok()? } else { return None };
    Some(id.to_be_bytes())
}

pub(super) fn id_text(id: &EventId) -> String {
    let digits = format!("{:032x}", u128::from_be_bytes(*id));
    let parts = [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]];
    parts.join("-")
}

/// Converts an ID to the form that the client requested.
pub(super) fn id_to_wire(id: &EventId, structured: bool) -> Uuid {
    let half =
        |offset: usize| i64::from_be_bytes(id[offset..offset + 8].try_into().expect("an ID has 16 bytes"));
    let value = if structured {
        uuid::Value::Structured(uuid::Structured {
            most_significant_bits: half(0),
            least_significant_bits: half(8),
        })
    } else {
        uuid::Value::String(id_text(id))
    };
    Uuid { value: Some(value) }
}

/// An event as a client submits it.
pub(super) struct ProposedEvent {
    pub id: Option<Uuid>,
    pub metadata: HashMap<String, String>,
    pub custom: Bytes,
    pub data: Bytes,
}

impl ProposedEvent {
    pub fn new(id: Uuid, kind: &str, is_json: bool, custom: Bytes, data: Bytes) -> Self {
        let metadata = [("type", kind), ("content-type", if is_json { JSON } else { BINARY })];
        let metadata = metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Self { id: Some(id), metadata, custom, data }
    }

    /// Validates the event and encodes it for the log.
    pub fn into_event(self, bytes_max: usize) -> Result<(NewEvent, EventContent), EventStoreError> {
        let Self { id, mut metadata, custom, data } = self;
        let id = event_id(id).ok_or_else(|| EventStoreError::invalid("the event's ID is not a UUID"))?;
        let mut take_required =
            |name: &str| metadata.remove(name).ok_or_else(|| EventStoreError::missing_metadata(name));
        let (kind, content_type) = (take_required("type")?, take_required("content-type")?);
        let is_json = content_type == JSON;
        let content = EventContent { is_json, kind: kind.into(), custom, data };
        // An event type of ordinary length does not count toward the limit.
        let bytes =
            content.data.len() + content.custom.len() + content.kind.len().saturating_sub(NAME_BYTES_MAX);
        if bytes > bytes_max {
            return Err(EventStoreError::event_too_large(&id_text(&id), bytes, bytes_max));
        }
        let record = content.encode();
        Ok((NewEvent { id, virtual_streams: Vec::new(), record }, content))
    }
}

/// Returns the stream that a link event refers to, or `None` if the event is not a link.
pub(super) fn linked_stream<'a>(kind: &str, data: &'a [u8]) -> Option<&'a str> {
    if kind == LINK { Some(std::str::from_utf8(data).ok()?.split_once('@')?.1) } else { None }
}

/// Returns whether the server generates this stream, so that clients may not write to it.
pub(super) fn is_server_generated(stream: &str) -> bool {
    stream == ALL
        || is_virtual_stream(stream)
        || super::computed_streams::is_always_computed(stream)
        || super::metadata::metadata_target(stream).unwrap_or(stream).starts_with(super::projections::PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_round_trips_and_truncated_records_are_rejected() {
        let content = EventContent {
            is_json: true,
            kind: Bytes::from_static(b"Ordered"),
            custom: Bytes::from_static(b"{\"$correlationId\": \"7\"}"),
            data: Bytes::from_static(b"{}"),
        };
        let encoded = content.encode();
        assert_eq!(EventContent::decode(encoded.clone()), Some(content.clone()));
        for len in 0..encoded.len() - 2 {
            assert_eq!(EventContent::decode(encoded.slice(..len)), None, "{len}");
        }
    }

    #[test]
    fn ids_come_in_two_forms() {
        let text = "01234567-89ab-cdef-0123-456789abcdef";
        let id = event_id(Some(Uuid { value: Some(uuid::Value::String(text.to_owned())) }))
            .expect("the UUID is valid");
        assert_eq!(id_text(&id), text);
        for structured in [true, false] {
            assert_eq!(event_id(Some(id_to_wire(&id, structured))), Some(id));
        }
        let bad = Uuid { value: Some(uuid::Value::String("é".repeat(16))) };
        assert_eq!(event_id(Some(bad)), None);
    }
}
