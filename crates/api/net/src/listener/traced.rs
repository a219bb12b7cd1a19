//! A span for a request of any face, by OpenTelemetry's conventions for HTTP and gRPC. It lasts to the end of the answer.
//!
//! Invariant: queries, headers and bodies, where values and passwords are, get into no span.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Request};

use super::{Answering, Body, RequestBody, ThreadFace, is_grpc};
use crate::grpc::{Code, status_of};
use crate::traces::{Open, Traces, Value};

/// An extension of requests that are traced: a face whose paths don't tell what is called says it here.
#[derive(Clone, Default)]
pub struct SpanName(pub Arc<OnceLock<String>>);

pub(super) fn call(traces: &Traces, face: &dyn ThreadFace, mut request: Request<RequestBody>) -> Answering {
    let begun = face.traced_as().and_then(|api| Some((api, traces.begin(request.headers())?)));
    let Some((api, mut span)) = begun else { return face.call(request) };
    span.set_text("quorate.face", api);
    let path = request.uri().path();
    match path.trim_start_matches('/').split_once('/').filter(|_| is_grpc(request.headers())) {
        Some((service, method)) => span.calls("grpc", service, method),
        None => {
            span.name(&format!("{} {}", request.method(), route(path)));
            span.set_text("http.request.method", request.method().as_str());
            span.set_text("url.path", path);
        }
    }
    let name = SpanName::default();
    request.extensions_mut().insert(name.clone());
    let answering = face.call(request);
    Box::pin(async move {
        let response = answering.await;
        if let Some(name) = name.0.get() {
            span.name(name);
        }
        span.set("http.response.status_code", Value::Number(response.status().as_u16().into()));
        if response.status().is_server_error() {
            span.fail(response.status().as_str());
        }
        note_status(&mut span, response.headers());
        match response.body() {
            Body::Whole { trailer, .. } => note_status(&mut span, &trailer.cloned().into_iter().collect()),
            Body::Queue(queue) => queue.keep(span),
        }
        response
    })
}

/// Notes gRPC's status, if these headers or trailers have one.
pub(super) fn note_status(span: &mut Open, headers: &HeaderMap) {
    if let Some(status) = status_of(headers) {
        span.answered(status.map_or_else(|status| status.code, |()| Code::Ok));
    }
}

/// A path without the names of keys and streams.
fn route(path: &str) -> &str {
    let parts = if path.starts_with("/v1/") || path.starts_with("/v2/") { 2 } else { 1 };
    path.match_indices('/').nth(parts).map_or(path, |(end, _)| &path[..end])
}
