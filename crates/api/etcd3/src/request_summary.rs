//! Short summaries of requests, for the slow-request log and for traces. The names match those of etcd's
//! spans.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::request_op::Request;
use quorate_net::traces::SpanValue;

use super::methods::Method;

/// The maximum number of characters of a key that a summary includes.
const KEY_CHARS_MAX: usize = 256;

/// A request's name and its notable attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSummary {
    pub name: &'static str,
    pub attributes: Vec<(&'static str, SpanValue)>,
}

impl fmt::Display for RequestSummary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name)?;
        for (name, value) in &self.attributes {
            match value {
                SpanValue::Text(text) => write!(out, " {name}={text:?}")?,
                SpanValue::Number(number) => write!(out, " {name}={number}")?,
                SpanValue::Flag(flag) => write!(out, " {name}={flag}")?,
            }
        }
        Ok(())
    }
}

fn key_attribute(bytes: &[u8]) -> SpanValue {
    SpanValue::Text(String::from_utf8_lossy(bytes).chars().take(KEY_CHARS_MAX).collect())
}

fn count_attribute<T>(items: &[T]) -> SpanValue {
    SpanValue::Number(i64::try_from(items.len()).unwrap_or(i64::MAX))
}

/// Summarizes a request. Returns `None` if its method has no summary or the message is malformed.
pub fn summarize(method: Method, message: &Bytes) -> Option<RequestSummary> {
    fn decode<M: Message + Default>(message: &Bytes) -> Option<M> {
        M::decode(message.clone()).ok()
    }
    let (name, attributes) = match method {
        Method::Range => {
            let range: pb::RangeRequest = decode(message)?;
            let attributes = vec![
                ("range_begin", key_attribute(&range.key)),
                ("range_end", key_attribute(&range.range_end)),
                ("rev", SpanValue::Number(range.revision)),
                ("limit", SpanValue::Number(range.limit)),
                ("count_only", SpanValue::Flag(range.count_only)),
                ("keys_only", SpanValue::Flag(range.keys_only)),
            ];
            ("range", attributes)
        }
        Method::Put => ("put", vec![("key", key_attribute(&decode::<pb::PutRequest>(message)?.key))]),
        Method::DeleteRange => {
            let range: pb::DeleteRangeRequest = decode(message)?;
            (
                "delete_range",
                vec![
                    ("range_begin", key_attribute(&range.key)),
                    ("range_end", key_attribute(&range.range_end)),
                ],
            )
        }
        Method::Txn => ("txn", txn(&decode(message)?)),
        Method::Compact => {
            let compaction: pb::CompactionRequest = decode(message)?;
            let (physical, revision) =
                (SpanValue::Flag(compaction.physical), SpanValue::Number(compaction.revision));
            ("compact", vec![("is_physical", physical), ("rev", revision)])
        }
        Method::LeaseGrant => {
            let lease: pb::LeaseGrantRequest = decode(message)?;
            ("lease_grant", vec![("id", SpanValue::Number(lease.id)), ("ttl", SpanValue::Number(lease.ttl))])
        }
        Method::LeaseRevoke => {
            let lease: pb::LeaseRevokeRequest = decode(message)?;
            ("lease_revoke", vec![("id", SpanValue::Number(lease.id))])
        }
        _ => return None,
    };
    Some(RequestSummary { name, attributes })
}

fn txn(txn: &pb::TxnRequest) -> Vec<(&'static str, SpanValue)> {
    let first = txn.success.first().and_then(|op| op.request.as_ref());
    let (kind, first_key, lease) = match first {
        None => ("", &[][..], 0),
        Some(Request::RequestRange(range)) => ("range", &range.key[..], 0),
        Some(Request::RequestPut(put)) => ("put", &put.key[..], put.lease),
        Some(Request::RequestDeleteRange(range)) => ("delete_range", &range.key[..], 0),
        Some(Request::RequestTxn(_)) => ("txn", &[][..], 0),
    };
    let ops = || txn.success.iter().chain(&txn.failure);
    let is_read_only = ops().all(|op| matches!(op.request, Some(Request::RequestRange(_))));
    vec![
        ("compare_first_key", key_attribute(txn.compare.first().map_or(&[][..], |compare| &compare.key[..]))),
        ("success_first_key", key_attribute(first_key)),
        ("success_first_type", SpanValue::Text(kind.to_owned())),
        ("success_first_lease", SpanValue::Number(lease)),
        ("compare_len", count_attribute(&txn.compare)),
        ("success_len", count_attribute(&txn.success)),
        ("failure_len", count_attribute(&txn.failure)),
        ("read_only", SpanValue::Flag(is_read_only)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_keys_but_no_values_or_passwords() {
        let range = pb::RangeRequest { key: "a".into(), limit: 5, ..Default::default() };
        let summary = summarize(Method::Range, &range.encode_to_vec().into())
            .expect("a range request has a summary")
            .to_string();
        assert_eq!(
            summary,
            "range range_begin=\"a\" range_end=\"\" rev=0 limit=5 count_only=false keys_only=false"
        );
        let put =
            pb::PutRequest { key: vec![b'k'; 1000].into(), value: "secret".into(), ..Default::default() };
        let op = |request| pb::RequestOp { request: Some(request) };
        let txn = pb::TxnRequest { success: vec![op(Request::RequestPut(put))], ..Default::default() };
        let summary = summarize(Method::Txn, &txn.encode_to_vec().into())
            .expect("a transaction has a summary")
            .to_string();
        assert!(
            summary.contains("success_first_type=\"put\"") && summary.ends_with("read_only=false"),
            "{summary}"
        );
        assert!(summary.len() < 500 && !summary.contains("secret"), "{summary}");
        assert_eq!(
            summarize(Method::Authenticate, &Bytes::new()),
            None,
            "requests with passwords are not summarized"
        );
        assert_eq!(summarize(Method::Put, &Bytes::from_static(&[255])), None);
    }
}
