//! The plain HTTP endpoints that accompany the gRPC services.

use std::sync::Arc;

use ::http::{Method, Request, Response, StatusCode};
use quorate_net::grpc;
use quorate_net::listener::{
    Body, FromConsole, JSON, RequestBody, into_head_response, not_allowed, not_found, reply,
};
use serde_json::json;

use super::{ETCD_CLUSTER_VERSION, ETCD_VERSION, Etcd3Thread, gateway, methods, monitoring, variables};

/// Handles a request that is not gRPC.
pub async fn handle_request(thread: Arc<Etcd3Thread>, request: Request<RequestBody>) -> Response<Body> {
    let is_head = request.method() == Method::HEAD;
    let response = respond(thread, request).await;
    if is_head { into_head_response(response) } else { response }
}

async fn respond(thread: Arc<Etcd3Thread>, request: Request<RequestBody>) -> Response<Body> {
    let path = request.uri().path();
    if monitoring::is_monitoring_path(path) {
        return thread.shared.serve_monitoring(&request).await;
    }
    if methods::at_path(path).is_some() {
        return grpc::response_not_grpc();
    }
    let is_gateway_enabled =
        thread.shared.config.json_gateway || request.extensions().get::<FromConsole>().is_some();
    if is_gateway_enabled && gateway::is_gateway_path(path) {
        return gateway::handle_request(thread, request).await;
    }
    match path {
        "/version" | "/debug/vars" if !matches!(*request.method(), Method::GET | Method::HEAD) => {
            not_allowed("GET, HEAD")
        }
        "/version" => version(),
        "/debug/vars" => {
            reply(StatusCode::OK, "application/json; charset=utf-8", variables::debug_vars_json(&thread))
        }
        _ => not_found(),
    }
}

fn version() -> Response<Body> {
    let version = json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_CLUSTER_VERSION,
        "storage": ETCD_CLUSTER_VERSION,
        "quorate": env!("CARGO_PKG_VERSION"),
    });
    reply(StatusCode::OK, JSON, version.to_string())
}
