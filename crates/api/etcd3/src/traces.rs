//! The spans that etcd emits: one for each call, and a child span for the operation that it requests.

use ::http::HeaderMap;
use bytes::Bytes;
use quorate_net::traces::{self, Tracer};

use super::errors::Code;
use super::methods::Method;
use super::request_summary::summarize;

/// The spans of a traced call.
#[derive(Debug)]
pub(super) struct CallSpans {
    method: Method,
    operation_span: Option<traces::ActiveSpan>,
    call_span: traces::ActiveSpan,
}

impl CallSpans {
    /// Starts the call's span, or returns `None` if the call is not sampled.
    pub fn begin(tracer: &Tracer, method: Method, headers: &HeaderMap) -> Option<Box<Self>> {
        let mut call_span = *tracer.start_span(headers)?;
        call_span.set_rpc("grpc", method.entry().service, method.entry().name);
        Some(Box::new(Self { method, operation_span: None, call_span }))
    }

    /// Starts the child span for the request message of a unary call.
    pub fn record_request(&mut self, message: &Bytes) {
        let Some(summary) = summarize(self.method, message) else { return };
        let operation_span = self.operation_span.insert(self.call_span.child(summary.name));
        summary.attributes.into_iter().for_each(|(name, value)| operation_span.set(name, value));
    }

    pub fn end(mut self, code: Code) {
        self.call_span.set_grpc_status(code);
    }
}

#[cfg(test)]
mod tests {
    use quorate_net::traces::{SpanValue, attribute, traces};
    use quorate_otlp::StatusCode;

    use super::*;

    const TRACED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn call_span_has_a_child_span_for_its_operation() {
        let (traces, mut finished) = traces(0);
        let mut headers = ::http::HeaderMap::new();
        headers.insert("traceparent", ::http::HeaderValue::from_static(TRACED));
        let mut spans = CallSpans::begin(&traces, Method::Put, &headers).expect("the call is sampled");
        let put = quorate_etcd3_wire::etcdserverpb::PutRequest { key: "k".into(), ..Default::default() };
        spans.record_request(&prost::Message::encode_to_vec(&put).into());
        spans.end(Code::Unavailable);
        let (operation_span, call_span) = (
            finished.spans.try_recv().expect("the child span has finished"),
            finished.spans.try_recv().expect("the call span has finished"),
        );
        assert_eq!((operation_span.name.as_str(), call_span.name.as_str()), ("put", "etcdserverpb.KV/Put"));
        assert_eq!(operation_span.parent_span_id, call_span.span_id);
        assert_eq!(call_span.parent_span_id[..], [0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31]);
        assert_eq!(operation_span.attributes, [attribute("key", SpanValue::Text("k".into()))]);
        assert_eq!(call_span.status.expect("a failed call has a status").code, i32::from(StatusCode::Error));
    }
}
