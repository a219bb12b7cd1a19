//! etcd's spans: one for each call, and within it one for what it asked for.

use ::http::HeaderMap;
use bytes::Bytes;
use quorate_net::traces::{self, Traces};

use super::described::describe;
use super::errors::Code;
use super::methods::Method;

/// A call that is traced.
#[derive(Debug)]
pub(super) struct Open {
    method: Method,
    inner: Option<traces::Open>,
    outer: traces::Open,
}

impl Open {
    /// `None`: it is not traced.
    pub fn begin(traces: &Traces, method: Method, headers: &HeaderMap) -> Option<Box<Self>> {
        let mut outer = *traces.begin(headers)?;
        outer.calls("grpc", method.entry().service, method.entry().name);
        Some(Box::new(Self { method, inner: None, outer }))
    }

    /// The message of a unary call has come.
    pub fn carries(&mut self, message: &Bytes) {
        let Some(described) = describe(self.method, message) else { return };
        let inner = self.inner.insert(self.outer.within(described.name));
        described.attributes.into_iter().for_each(|(name, value)| inner.set(name, value));
    }

    pub fn end(mut self, code: Code) {
        self.outer.answered(code);
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::traces::{Value, attribute, traces};
    use quorate_otlp::StatusCode;

    use super::*;

    const TRACED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn a_call_has_a_span_and_what_it_asked_for_one_within() {
        let (traces, mut ended) = traces(0);
        let mut headers = ::http::HeaderMap::new();
        headers.insert("traceparent", ::http::HeaderValue::from_static(TRACED));
        let mut open = Open::begin(&traces, Method::Put, &headers).expect("traced");
        let put = quorate_etcd3_wire::etcdserverpb::PutRequest { key: "k".into(), ..Default::default() };
        open.carries(&prost::Message::encode_to_vec(&put).into());
        open.end(Code::Unavailable);
        let (inner, outer) = (ended.spans.try_recv().expect("one"), ended.spans.try_recv().expect("two"));
        assert_eq!((inner.name.as_str(), outer.name.as_str()), ("put", "etcdserverpb.KV/Put"));
        assert_eq!(inner.parent_span_id, outer.span_id);
        assert_eq!(outer.parent_span_id[..], [0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31]);
        assert_eq!(inner.attributes, [attribute("key", Value::Text("k".into()))]);
        assert_eq!(outer.status.expect("failed").code, i32::from(StatusCode::Error));
    }
}
