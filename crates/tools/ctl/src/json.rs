//! Formats responses as etcdctl's JSON: keys and values are base64-encoded, and zero or empty fields are
//! omitted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::client::{
    DeleteRangeResponse, DowngradeInfo, Event, EventKind, KeyValue, Member, OpResponse, PutResponse,
    RangeResponse, ResponseHeader, StatusResponse, TxnResponse, WatchResponse,
};
use serde_json::{Map, Value, json};

/// A builder for a JSON object that can omit zero, empty, false and null fields.
#[derive(Default)]
pub struct JsonObjectBuilder(Map<String, Value>);

impl JsonObjectBuilder {
    /// Adds a field unconditionally.
    pub fn field(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a field unless its value is zero, empty, false or null.
    pub fn field_if_set(self, name: &str, value: impl Into<Value>) -> Self {
        let value = value.into();
        let is_default = match &value {
            Value::Null => true,
            Value::Bool(value) => !value,
            Value::Number(number) => number.as_i64() == Some(0) || number.as_u64() == Some(0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(_) => false,
        };
        if is_default { self } else { self.field(name, value) }
    }

    pub fn finish(self) -> Value {
        Value::Object(self.0)
    }
}

pub fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Starts an object with the response header, if there is one.
pub fn with_header(response_header: Option<&ResponseHeader>) -> JsonObjectBuilder {
    JsonObjectBuilder::default().field_if_set(
        "header",
        response_header.is_some().then(|| with_header_fields(response_header).finish()),
    )
}

/// Starts an object with the header's fields inlined, as etcdctl prints lease responses.
pub fn with_header_fields(response_header: Option<&ResponseHeader>) -> JsonObjectBuilder {
    let header = response_header.copied().unwrap_or_default();
    JsonObjectBuilder::default()
        .field_if_set("cluster_id", header.cluster_id)
        .field_if_set("member_id", header.member_id)
        .field_if_set("revision", header.revision)
        .field_if_set("raft_term", header.raft_term)
}

pub fn key_value(kv: &KeyValue) -> Value {
    JsonObjectBuilder::default()
        .field_if_set("key", base64(&kv.key))
        .field_if_set("create_revision", kv.create_revision)
        .field_if_set("mod_revision", kv.mod_revision)
        .field_if_set("version", kv.version)
        .field_if_set("value", base64(&kv.value))
        .field_if_set("lease", kv.lease)
        .finish()
}

pub fn range(response: &RangeResponse) -> Value {
    with_header(response.header.as_ref())
        .field_if_set("kvs", response.kvs.iter().map(key_value).collect::<Vec<_>>())
        .field_if_set("more", response.more)
        .field_if_set("count", response.count)
        .finish()
}

pub fn put(response: &PutResponse) -> Value {
    with_header(response.header.as_ref())
        .field_if_set("prev_kv", response.prev_kv.as_ref().map(key_value))
        .finish()
}

pub fn delete(response: &DeleteRangeResponse) -> Value {
    with_header(response.header.as_ref())
        .field_if_set("deleted", response.deleted)
        .field_if_set("prev_kvs", response.prev_kvs.iter().map(key_value).collect::<Vec<_>>())
        .finish()
}

pub fn txn(reply: &TxnResponse) -> Value {
    let op_response = |op_response: &OpResponse| {
        let (name, inner) = match op_response {
            OpResponse::Get(reply) => ("ResponseRange", range(reply)),
            OpResponse::Put(reply) => ("ResponsePut", put(reply)),
            OpResponse::Delete(reply) => ("ResponseDeleteRange", delete(reply)),
            OpResponse::Txn(reply) => ("ResponseTxn", txn(reply)),
        };
        json!({ "Response": { name: inner } })
    };
    with_header(reply.header.as_ref())
        .field_if_set("succeeded", reply.succeeded)
        .field_if_set("responses", reply.responses.iter().map(op_response).collect::<Vec<_>>())
        .finish()
}

fn event(event: &Event) -> Value {
    JsonObjectBuilder::default()
        .field_if_set("type", u8::from(event.kind == EventKind::Delete))
        .field("kv", key_value(&event.kv))
        .field_if_set("prev_kv", event.previous.as_ref().map(key_value))
        .finish()
}

pub fn watch(response: &WatchResponse) -> Value {
    json!({
        "Header": { "revision": response.revision },
        "Events": response.events.iter().map(event).collect::<Vec<_>>(),
    })
}

pub fn member(member: &Member) -> Value {
    JsonObjectBuilder::default()
        .field("ID", member.id)
        .field_if_set("name", member.name.as_str())
        .field_if_set("peerURLs", member.peer_urls.clone())
        .field_if_set("clientURLs", member.client_urls.clone())
        .field_if_set("isLearner", member.is_learner)
        .finish()
}

pub fn members(response_header: Option<&ResponseHeader>, members: &[Member]) -> JsonObjectBuilder {
    with_header(response_header).field_if_set("members", members.iter().map(member).collect::<Vec<_>>())
}

pub fn status(response: &StatusResponse) -> Value {
    with_header(response.header.as_ref())
        .field_if_set("version", response.version.as_str())
        .field_if_set("dbSize", response.db_size)
        .field_if_set("leader", response.leader)
        .field_if_set("raftIndex", response.raft_index)
        .field_if_set("raftTerm", response.raft_term)
        .field_if_set("raftAppliedIndex", response.raft_applied_index)
        .field_if_set("errors", response.errors.clone())
        .field_if_set("dbSizeInUse", response.db_size_in_use)
        .field_if_set("isLearner", response.is_learner)
        .field_if_set("storageVersion", response.storage_version.as_str())
        .field_if_set("dbSizeQuota", response.db_size_quota)
        .field_if_set("downgradeInfo", response.downgrade_info.as_ref().map(downgrade))
        .finish()
}

fn downgrade(info: &DowngradeInfo) -> Value {
    JsonObjectBuilder::default()
        .field_if_set("enabled", info.enabled)
        .field_if_set("targetVersion", info.target_version.as_str())
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_etcdctl_and_zero_values_are_omitted() {
        let response = RangeResponse {
            header: Some(ResponseHeader { cluster_id: 1, member_id: 2, revision: 4, raft_term: 0 }),
            kvs: vec![KeyValue {
                key: "a".into(),
                create_revision: 2,
                mod_revision: 3,
                version: 2,
                value: "2".into(),
                lease: 0,
            }],
            more: false,
            count: 1,
        };
        let expected = r#"{"header":{"cluster_id":1,"member_id":2,"revision":4},"kvs":[{"key":"YQ==","create_revision":2,"mod_revision":3,"version":2,"value":"Mg=="}],"count":1}"#;
        assert_eq!(
            range(&response),
            serde_json::from_str::<Value>(expected).expect("the text is valid JSON")
        );
        assert_eq!(delete(&DeleteRangeResponse::default()), json!({}));
    }
}
