//! Encodes events and watch responses.
//!
//! Invariant: a message never contains only part of a revision, unless the client requested fragments.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::encoded_len_varint;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_member::MemberHandle;
use quorate_models::keys::watch::RevisionEvents;
use quorate_models::keys::{EventKind, KeyEvent, KeyValue, Value, load_previous};
use quorate_net::grpc;

use crate::errors::Status;
use crate::responses;

mod tag {
    pub const EVENT_TYPE: u32 = 1;
    pub const EVENT_KV: u32 = 2;
    pub const EVENT_PREV_KV: u32 = 3;
    pub const RESPONSE_EVENTS: u32 = 11;
}

/// Events of several revisions are combined into one message until it reaches this size.
const MESSAGE_BYTES: usize = 1 << 20;

/// An encoded event for one watcher, with the encoded previous version if the watcher requested it.
#[derive(Clone)]
pub struct EncodedEvent {
    pub event: Bytes,
    pub previous: Bytes,
}

impl EncodedEvent {
    fn len(&self) -> usize {
        self.event.len() + self.previous.len()
    }

    /// Returns the encoded length, including the field's tag and length prefix.
    pub fn encoded_len(&self) -> usize {
        1 + encoded_len_varint(self.len() as u64) + self.len()
    }
}

/// Encodes the events of one revision. If all values are in memory, the result is cached for all watchers.
pub async fn events(handle: &MemberHandle, revision: &RevisionEvents) -> Result<Vec<Bytes>, Status> {
    let is_in_memory = |event: &KeyEvent| !matches!(event.kv.value, Value::Stored(_));
    if revision.events().iter().all(is_in_memory) {
        let encode = |events: &[KeyEvent]| {
            let value = |event: &KeyEvent| event.kv.value.inline_or_location().unwrap_or_default();
            events.iter().map(|event| encode_event(event, &value(event))).collect()
        };
        return Ok(revision.encoded(encode).to_vec());
    }
    let mut encoded = Vec::with_capacity(revision.events().len());
    for event in revision.events() {
        let value = responses::value(handle, event.kv.value.clone()).await?;
        encoded.push(encode_event(event, &value));
    }
    Ok(encoded)
}

fn encode_event(event: &KeyEvent, value: &[u8]) -> Bytes {
    let kv_len = responses::key_value_len(&event.kv, value.len());
    let mut out = BytesMut::with_capacity(kv_len + 16);
    responses::put_number(&mut out, tag::EVENT_TYPE, u64::from(event.kind == EventKind::Delete));
    responses::put_len(&mut out, tag::EVENT_KV, kv_len);
    responses::put_key_value(&mut out, &event.kv, value);
    out.freeze()
}

/// Encodes the version that preceded an event. The result is empty if there was none or it has been
/// compacted.
pub async fn previous(handle: &MemberHandle, event: &KeyEvent) -> Result<Bytes, Status> {
    let Some(previous_kv) = &event.previous else { return Ok(Bytes::new()) };
    let is_resolved = previous_kv.meta.mod_revision != event.kv.meta.mod_revision;
    let loaded =
        if is_resolved { responses::value(handle, previous_kv.value.clone()).await.ok() } else { None };
    let (kv, value) = match loaded {
        Some(value) => (previous_kv.clone(), value),
        // An event can outlive the file that it refers to, so look the version up again.
        None => {
            let event = event.clone();
            let reloaded = handle.blocking(move |store| load_previous(store, &event)).await;
            match reloaded.transpose()?.flatten() {
                Some(KeyValue { value: Value::Inline(value), key, meta }) => {
                    (KeyValue { key, meta, value: Value::Absent }, value)
                }
                _ => return Ok(Bytes::new()),
            }
        }
    };
    let kv_len = responses::key_value_len(&kv, value.len());
    let mut out = BytesMut::with_capacity(kv_len + 8);
    responses::put_len(&mut out, tag::EVENT_PREV_KV, kv_len);
    responses::put_key_value(&mut out, &kv, &value);
    Ok(out.freeze())
}

/// Builds framed messages from events grouped by revision. `fragment_bytes` is the size at which a message is
/// split, if the client requested fragments.
pub fn messages(
    header: &pb::ResponseHeader,
    watch_id: i64,
    revisions: &[(Revision, Vec<EncodedEvent>)],
    fragment_bytes: Option<usize>,
) -> Vec<Bytes> {
    let mut out = Vec::new();
    let mut index = 0;
    while index < revisions.len() {
        let mut len = 0;
        let start = index;
        while index < revisions.len() && (index == start || len < MESSAGE_BYTES) {
            len += revisions[index].1.iter().map(EncodedEvent::encoded_len).sum::<usize>();
            index += 1;
        }
        let events: Vec<&EncodedEvent> =
            revisions[start..index].iter().flat_map(|(_, events)| events).collect();
        match fragment_bytes {
            Some(max) if len > max => push_fragments(header, watch_id, &events, max, &mut out),
            _ => out.push(message(header, watch_id, &events, false)),
        }
    }
    out
}

fn push_fragments(
    header: &pb::ResponseHeader,
    watch_id: i64,
    events: &[&EncodedEvent],
    bytes_max: usize,
    out: &mut Vec<Bytes>,
) {
    let mut rest = events;
    while !rest.is_empty() {
        let mut len = 0;
        let fits = rest.iter().take_while(|event| {
            len += event.encoded_len();
            len <= bytes_max
        });
        let (fragment, remaining) = rest.split_at(fits.count().max(1));
        out.push(message(header, watch_id, fragment, !remaining.is_empty()));
        rest = remaining;
    }
}

fn message(header: &pb::ResponseHeader, watch_id: i64, events: &[&EncodedEvent], fragment: bool) -> Bytes {
    let response = pb::WatchResponse { header: Some(*header), watch_id, fragment, ..Default::default() };
    let len = response.encoded_len() + events.iter().map(|event| event.encoded_len()).sum::<usize>();
    let mut out = Vec::with_capacity(grpc::PREFIX_BYTES + len);
    grpc::put_prefix(&mut out, len);
    response.encode_raw(&mut out);
    for event in events {
        responses::put_len(&mut out, tag::RESPONSE_EVENTS, event.len());
        out.put_slice(&event.event);
        out.put_slice(&event.previous);
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use quorate_etcd3_wire::mvccpb;
    use quorate_models::keys::KeyMeta;

    use super::*;

    fn event(key: &str, value: &str, revision: u64) -> KeyEvent {
        let meta = KeyMeta {
            create_revision: Revision(revision),
            mod_revision: Revision(revision),
            version: 1,
            lease: -7,
        };
        let kv = KeyValue { key: key.to_owned().into(), meta, value: Value::Inline(value.to_owned().into()) };
        KeyEvent { kind: EventKind::Put, kv, previous: None }
    }

    fn decode(framed: &Bytes) -> pb::WatchResponse {
        pb::WatchResponse::decode(&framed[grpc::PREFIX_BYTES..]).expect("the message is valid")
    }

    fn encoded(event: &KeyEvent) -> EncodedEvent {
        let Value::Inline(value) = &event.kv.value else { panic!("the value is not in memory") };
        EncodedEvent { event: encode_event(event, value), previous: Bytes::new() }
    }

    #[test]
    fn event_round_trips() {
        let revisions = [(Revision(9), vec![encoded(&event("key", "value", 9))])];
        let header = pb::ResponseHeader { revision: 12, ..Default::default() };
        let messages = messages(&header, 5, &revisions, None);
        assert_eq!(messages.len(), 1);
        let response = decode(&messages[0]);
        let kv = mvccpb::KeyValue {
            key: "key".into(),
            value: "value".into(),
            create_revision: 9,
            mod_revision: 9,
            version: 1,
            lease: -7,
        };
        let event = mvccpb::Event { r#type: 0, kv: Some(kv), prev_kv: None };
        let expected = pb::WatchResponse {
            header: Some(header),
            watch_id: 5,
            events: vec![event],
            ..Default::default()
        };
        assert_eq!(response, expected);
    }

    #[test]
    fn all_fragments_but_the_last_are_marked() {
        let value = "v".repeat(100);
        let events = (0..10).map(|i| encoded(&event(&format!("k{i}"), &value, 3))).collect();
        let messages = messages(&pb::ResponseHeader::default(), 1, &[(Revision(3), events)], Some(250));
        let responses: Vec<_> = messages.iter().map(decode).collect();
        assert_eq!(responses.len(), 10, "two events exceed the fragment size");
        assert!(responses[..9].iter().all(|response| response.fragment) && !responses[9].fragment);
        assert_eq!(responses.iter().map(|response| response.events.len()).sum::<usize>(), 10);
    }

    #[test]
    fn revision_is_not_split_unless_fragments_are_requested() {
        let value = "v".repeat(MESSAGE_BYTES);
        let revisions: Vec<_> = (2..5)
            .map(|revision| {
                (
                    Revision(revision),
                    vec![encoded(&event("a", &value, revision)), encoded(&event("b", "", revision))],
                )
            })
            .collect();
        let messages = messages(&pb::ResponseHeader::default(), 1, &revisions, None);
        let counts: Vec<_> = messages.iter().map(|message| decode(message).events.len()).collect();
        assert_eq!(counts, [2, 2, 2]);
    }
}
