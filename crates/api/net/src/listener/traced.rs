//! Creates a span for a request to any API, following OpenTelemetry's conventions for HTTP and gRPC. The span
//! lasts until the response ends.
//!
//! Invariant: no span contains query strings, headers or bodies, which may hold values and passwords.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Request};

use super::{ApiHandler, Body, RequestBody, ResponseFuture, is_grpc};
use crate::grpc::{Code, status_of};
use crate::traces::{ActiveSpan, SpanValue, Tracer};

/// An extension of traced requests. An API whose paths do not identify the operation sets the span's name
/// here.
#[derive(Clone, Default)]
pub struct SpanName(pub Arc<OnceLock<String>>);

pub(super) fn call_traced(
    traces: &Tracer,
    handler: &dyn ApiHandler,
    mut request: Request<RequestBody>,
) -> ResponseFuture {
    let started = handler.trace_name().and_then(|api| Some((api, traces.start_span(request.headers())?)));
    let Some((api, mut span)) = started else { return handler.call(request) };
    span.set_text("quorate.api", api);
    let path = request.uri().path();
    match path.trim_start_matches('/').split_once('/').filter(|_| is_grpc(request.headers())) {
        Some((service, method)) => span.set_rpc("grpc", service, method),
        None => {
            span.set_name(&format!("{} {}", request.method(), route(path)));
            span.set_text("http.request.method", request.method().as_str());
            span.set_text("url.path", path);
        }
    }
    let name = SpanName::default();
    request.extensions_mut().insert(name.clone());
    let response_future = handler.call(request);
    Box::pin(async move {
        let response = response_future.await;
        if let Some(name) = name.0.get() {
            span.set_name(name);
        }
        span.set("http.response.status_code", SpanValue::Number(response.status().as_u16().into()));
        if response.status().is_server_error() {
            span.fail(response.status().as_str());
        }
        record_grpc_status(&mut span, response.headers());
        match response.body() {
            Body::Full { trailer, .. } => {
                record_grpc_status(&mut span, &trailer.cloned().into_iter().collect())
            }
            Body::Streamed(queue) => queue.attach_span(span),
        }
        response
    })
}

/// Records the gRPC status in the span, if these headers or trailers have one.
pub(super) fn record_grpc_status(span: &mut ActiveSpan, headers: &HeaderMap) {
    if let Some(status) = status_of(headers) {
        span.set_grpc_status(status.map_or_else(|status| status.code, |()| Code::Ok));
    }
}

/// Returns a path without the names of keys or streams.
fn route(path: &str) -> &str {
    let parts = if path.starts_with("/v1/") || path.starts_with("/v2/") { 2 } else { 1 };
    path.match_indices('/').nth(parts).map_or(path, |(end, _)| &path[..end])
}
