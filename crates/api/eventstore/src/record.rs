//! Events: as clients propose and see them, and as they lie in the log.

use std::collections::HashMap;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quorate_eventstore_wire::eventstore::{Uuid, uuid};
use quorate_models::streams::{NewEvent, EventId, NAME_BYTES_MAX};

use super::reading::ALL;
use super::refused::Refused;

const JSON: &str = "application/json";
const BINARY: &str = "application/octet-stream";
/// Says which events belong together.
const CORRELATION: &str = "$correlationId";
/// The type of an event that stands for another.
pub(super) const LINK: &str = "$>";

const IS_JSON: u8 = 1;

/// What an event says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub is_json: bool,
    pub kind: Bytes,
    pub custom: Bytes,
    pub data: Bytes,
}

impl Content {
    /// As the log has it; see `docs/formats/streams.md`.
    pub fn written(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(9 + self.kind.len() + self.custom.len() + self.data.len());
        out.put_u8(if self.is_json { IS_JSON } else { 0 });
        for part in [&self.kind, &self.custom] {
            out.put_u32_le(u32::try_from(part.len()).expect("requests are bounded"));
            out.extend_from_slice(part);
        }
        out.extend_from_slice(&self.data);
        out.freeze()
    }

    /// `None`: it was not written by this face.
    pub fn read(mut record: Bytes) -> Option<Self> {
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

/// One of the two forms in which clients send an id.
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

/// `None`: it is no UUID.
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

/// An id in the form that the client asked for.
pub(super) fn shown_id(id: &EventId, structured: bool) -> Uuid {
    let half = |at: usize| i64::from_be_bytes(id[at..at + 8].try_into().expect("an id has two halves"));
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

/// An event as a client proposes it.
pub(super) struct Proposed {
    pub id: Option<Uuid>,
    pub metadata: HashMap<String, String>,
    pub custom: Bytes,
    pub data: Bytes,
}

impl Proposed {
    pub fn new(id: Uuid, kind: &str, is_json: bool, custom: Bytes, data: Bytes) -> Self {
        let metadata = [("type", kind), ("content-type", if is_json { JSON } else { BINARY })];
        let metadata = metadata.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Self { id: Some(id), metadata, custom, data }
    }

    /// The event for a stream, in all lists that it belongs to.
    pub fn event(self, stream: &str, bytes_max: usize) -> Result<(NewEvent, Content), Refused> {
        let Self { id, mut metadata, custom, data } = self;
        let id = event_id(id).ok_or_else(|| Refused::invalid("an event has no id that is a UUID"))?;
        let mut taken = |name: &str| metadata.remove(name).ok_or_else(|| Refused::lacks_metadata(name));
        let (kind, content_type) = (taken("type")?, taken("content-type")?);
        let is_json = content_type == JSON;
        let content = Content { is_json, kind: kind.into(), custom, data };
        // What a type of an ordinary length takes does not count.
        let bytes =
            content.data.len() + content.custom.len() + content.kind.len().saturating_sub(NAME_BYTES_MAX);
        if bytes > bytes_max {
            return Err(Refused::event_too_large(&id_text(&id), bytes, bytes_max));
        }
        let record = content.written();
        Ok((NewEvent { id, virtual_streams: lists_of(stream, &content), record }, content))
    }
}

/// The stream that an event leads to, if it is a link.
pub(super) fn linked_stream<'a>(kind: &str, data: &'a [u8]) -> Option<&'a str> {
    if kind == LINK { Some(std::str::from_utf8(data).ok()?.split_once('@')?.1) } else { None }
}

/// The part of a stream's name before the first dash.
pub(super) fn category(stream: &str) -> Option<&str> {
    if stream.starts_with('$') { None } else { stream.split_once('-').map(|(category, _)| category) }
}

fn lists_of(stream: &str, content: &Content) -> Vec<Bytes> {
    if stream.starts_with('$') {
        return Vec::new();
    }
    let mut lists = Vec::new();
    lists.extend(category(stream).map(|category| format!("$ce-{category}")));
    if content.kind() != LINK {
        lists.push(format!("$et-{}", content.kind()));
    }
    if !content.custom.is_empty()
        && let Some(correlation) = quorate_net::json::field::<String>(&content.custom, CORRELATION)
    {
        lists.push(format!("$bc-{correlation}"));
    }
    lists.retain(|list| list.len() <= NAME_BYTES_MAX);
    lists.into_iter().map(Bytes::from).collect()
}

/// Lists that have the first event of each stream.
pub(super) fn lists_when_new(stream: &str) -> Vec<Bytes> {
    if stream.starts_with('$') {
        return Vec::new();
    }
    let of_category = category(stream).map(|category| format!("$category-{category}"));
    let of_category = of_category.filter(|list| list.len() <= NAME_BYTES_MAX);
    std::iter::once("$streams".to_owned()).chain(of_category).map(Bytes::from).collect()
}

/// Nobody writes to these: they follow from others.
pub(super) fn is_made(stream: &str) -> bool {
    stream == ALL
        || is_list(stream)
        || super::metadata::governed(stream).unwrap_or(stream).starts_with(super::projections::PREFIX)
}

/// Streams that have events of others, each by its place.
pub(super) fn is_list(stream: &str) -> bool {
    stream == "$streams"
        || ["$ce-", "$et-", "$bc-", "$category-"].iter().any(|prefix| stream.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_what_is_cut_is_not() {
        let content = Content {
            is_json: true,
            kind: Bytes::from_static(b"Ordered"),
            custom: Bytes::from_static(b"{\"$correlationId\": \"7\"}"),
            data: Bytes::from_static(b"{}"),
        };
        let written = content.written();
        assert_eq!(Content::read(written.clone()), Some(content.clone()));
        for len in 0..written.len() - 2 {
            assert_eq!(Content::read(written.slice(..len)), None, "{len}");
        }
        let lists = lists_of("order-5-a", &content);
        assert_eq!(lists, ["$ce-order", "$et-Ordered", "$bc-7"].map(Bytes::from));
        assert_eq!(lists_when_new("order-5"), ["$streams", "$category-order"].map(Bytes::from));
        assert!(lists_of("$settings", &content).is_empty());
    }

    #[test]
    fn ids_come_in_two_forms() {
        let text = "01234567-89ab-cdef-0123-456789abcdef";
        let id = event_id(Some(Uuid { value: Some(uuid::Value::String(text.to_owned())) })).expect("a UUID");
        assert_eq!(id_text(&id), text);
        for structured in [true, false] {
            assert_eq!(event_id(Some(shown_id(&id, structured))), Some(id));
        }
        let bad = Uuid { value: Some(uuid::Value::String("é".repeat(16))) };
        assert_eq!(event_id(Some(bad)), None);
    }
}
