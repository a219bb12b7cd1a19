//! The HTTP endpoints of a node: routing, liveness, node information and gossip.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::http::header::{HeaderValue, WWW_AUTHENTICATE};
use ::http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::gossip::member_info::VNodeState;
use quorate_net::grpc::Code;
use quorate_net::listener::{
    Body, RequestBody, ShutdownSignal, TEXT, into_head_response, not_allowed, reply,
};
use serde_json::{Value, json};

use super::access::{Caller, Credentials};
use super::error::EventStoreError;
use super::nodes::NodeInfo;
use super::record::id_text;
use super::{CallContext, EventStoreState, VERSION, bootstrap};

pub(super) const JSON: &str = "application/json; charset=utf-8";

/// How long `/health/live` waits for a starting node to catch up. Probes commonly time out after a second.
const READY_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn ping_page() -> Value {
    json!({ "msgTypeId": 0, "text": "Ping request successfully handled" })
}

pub(super) fn json_page(value: &Value) -> Response<Body> {
    reply(StatusCode::OK, JSON, format!("{value:#}\n"))
}

pub(super) fn query_parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the percent-decoded path segments after the first one.
pub(super) fn segments_after_first(path: &str) -> Vec<String> {
    let parts = path.split('/').filter(|part| !part.is_empty()).skip(1);
    parts.map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).collect()
}

/// Returns a 401 response with a Basic authentication challenge.
fn unauthorized() -> Response<Body> {
    let mut response = reply(StatusCode::UNAUTHORIZED, TEXT, "Unauthorized\n");
    let challenge = HeaderValue::from_static("Basic realm=\"Event Store\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    response
}

/// Converts an error to a plain-text HTTP response.
pub(super) fn error_page(error: &EventStoreError) -> Response<Body> {
    let status = match (error.exception(), error.status.code) {
        (Some("stream-deleted"), _) => StatusCode::GONE,
        (Some("user-conflict"), _) | (_, Code::AlreadyExists) => StatusCode::CONFLICT,
        (Some("persistent-subscription-failed"), _) => StatusCode::BAD_REQUEST,
        (_, Code::PermissionDenied | Code::Unauthenticated) => return unauthorized(),
        (_, Code::NotFound) => StatusCode::NOT_FOUND,
        (_, Code::InvalidArgument | Code::FailedPrecondition) => StatusCode::BAD_REQUEST,
        (_, Code::Unimplemented) => StatusCode::NOT_IMPLEMENTED,
        (_, Code::Unavailable) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Code::Aborted | Code::DeadlineExceeded) => StatusCode::REQUEST_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    reply(status, TEXT, format!("{}\n", error.status.message))
}

impl EventStoreState {
    pub(super) async fn handle_http(
        self: Arc<Self>,
        request: Request<RequestBody>,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        if let Some(page) = self.public_page(path, query).await {
            return match *request.method() {
                Method::GET => page,
                Method::HEAD => into_head_response(page),
                _ => not_allowed("GET, HEAD"),
            };
        }
        let is_statistics = matches!(path.split('/').nth(1), Some("stats" | "metrics"));
        let (head, body) = request.into_parts();
        let caller = if is_statistics && self.config.clients.anonymous_statistics {
            Ok(Caller::node(self.handle.feed().auth_check().revision))
        } else {
            self.authenticate(&Credentials::from_request(&head)).await
        };
        let caller = match caller {
            Ok(caller) => Arc::new(caller),
            Err(error) => return error_page(&error),
        };
        let request = Request::from_parts(head, body);
        let call = CallContext { shared: self, caller };
        if call.is_denied_everything() {
            return unauthorized();
        }
        let first = request.uri().path().split('/').nth(1).unwrap_or_default().to_owned();
        let (shared, is_read) = (Arc::clone(&call.shared), request.method().is_safe());
        let response = match (first.as_str(), request.method()) {
            ("streams", _) => Ok(call.handle_atom_request(request).await),
            ("gossip", _) if call.caller.is_anonymous() => Ok(unauthorized()),
            ("gossip", &Method::GET) if request.uri().path() == "/gossip" => {
                Ok(call.gossip_response(request.uri().query().unwrap_or_default()).await)
            }
            ("users", _) => call.users_page(request).await,
            ("admin", _) => call.admin_page(&request).await,
            ("stats", &Method::GET) => Box::pin(call.stats_page(request.uri())).await,
            ("metrics", &Method::GET) => call.metrics_page().await,
            ("projections", _) => Box::pin(call.handle_projections_request(request)).await,
            ("projection", _) => Box::pin(call.handle_projection_request(request)).await,
            ("subscriptions", _) => call.handle_subscriptions_request(request, &stopping).await,
            ("stats" | "metrics", _) => Ok(not_allowed("GET")),
            _ => Ok(reply(
                StatusCode::NOT_FOUND,
                TEXT,
                "Pages: /admin, /gossip, /health/live, /info, /metrics, /ping, /projections, /stats, /streams/NAME, /subscriptions, /users\n",
            )),
        };
        let response =
            if is_read { response.and_then(|page| shared.responses.count_response(page)) } else { response };
        response.unwrap_or_else(|error| error_page(&error))
    }

    /// Serves the pages that need no authentication. Returns `None` for any other path.
    async fn public_page(&self, path: &str, query: &str) -> Option<Response<Body>> {
        Some(match path {
            "/health/live" if self.handle.status().failed.is_some() => {
                reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "")
            }
            "/health/live" => {
                if let Err(stall) = self.handle.check_progress() {
                    return Some(reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{stall}\n")));
                }
                if !self.has_started_serving().await {
                    let reason = "the node is not ready: it is waiting for a leader or for its users\n";
                    return Some(reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, reason));
                }
                let live_code = query_parameter(query, "liveCode");
                let status = live_code.and_then(|code| StatusCode::from_bytes(code.as_bytes()).ok());
                reply(status.unwrap_or(StatusCode::NO_CONTENT), TEXT, "")
            }
            "/ping" => json_page(&ping_page()),
            "/info" => json_page(&self.info()),
            "/gossip" if self.config.clients.anonymous_gossip => self.gossip_response(query).await,
            bootstrap::PATH => {
                reply(StatusCode::OK, JSON, serde_json::to_vec(&self.bootstrap_state()).unwrap_or_default())
            }
            _ => return None,
        })
    }

    /// Returns whether the node has become able to serve calls since it started. As in KurrentDB, it stays
    /// true when the quorum is lost later, so that a liveness probe does not restart the remaining nodes.
    async fn has_started_serving(&self) -> bool {
        if self.has_served.load(Ordering::Relaxed) {
            return true;
        }
        // Clients connect only to a node that gossip lists.
        let is_listed = self.nodes().iter().any(|node| node.id == self.handle.identity().member);
        let is_ready = is_listed
            && self.handle.status().leader.is_some()
            && matches!(tokio::time::timeout(READY_CHECK_TIMEOUT, self.read_index()).await, Ok(Ok(())))
            && (!self.config.requires_auth || self.handle.feed().auth_check().enabled);
        self.has_served.fetch_or(is_ready, Ordering::Relaxed) || is_ready
    }

    async fn gossip_response(&self, query: &str) -> Response<Body> {
        Box::pin(self.refresh_peer_positions()).await;
        json_page(&self.gossip_page(query_parameter(query, "format") == Some("json")))
    }

    fn info(&self) -> Value {
        let local_node = self.nodes().into_iter().find(|node| node.id == self.handle.identity().member);
        let state = state_name(local_node.map_or(VNodeState::Unknown, |local_node| local_node.state), false)
            .to_ascii_lowercase();
        let requires_auth = self.config.requires_auth || self.handle.feed().auth_check().enabled;
        json!({
            "dbVersion": VERSION,
            "esVersion": VERSION,
            "state": state,
            "features": { "projections": self.config.projections.is_some(), "userManagement": true, "atomPub": true },
            "authentication": { "type": if requires_auth { "internal" } else { "insecure" }, "properties": {} },
        })
    }

    /// Builds the gossip page. `is_legacy` selects the format that legacy TCP clients expect.
    pub(super) fn gossip_page(&self, is_legacy: bool) -> Value {
        let (nodes, status) = (self.nodes(), self.handle.status());
        let time = jiff::Timestamp::now().to_string();
        let own_position = quorate_models::streams::last_position(&self.handle.store().read());

        let member = |node: &NodeInfo| {
            let NodeInfo { clients, internal: inner, peers, .. } = node;
            let (plain, secure) = (node.tcp_port.unwrap_or(0), node.secure_tcp_port.unwrap_or(0));
            let is_own = node.id == self.handle.identity().member;
            let position = if is_own { Some(own_position) } else { self.statistics.peer_position(node.id) };
            let position = position.map_or(-1, u64::cast_signed);
            let mut page = json!({
                "instanceId": id_text(&node.instance_id()),
                "timeStamp": time,
                "state": state_name(node.state, is_legacy),
                "isAlive": node.is_alive,
                "internalTcpIp": peers.host, "internalTcpPort": peers.port, "internalSecureTcpPort": 0,
                "externalTcpIp": clients.host, "externalTcpPort": plain, "externalSecureTcpPort": secure,
                "internalHttpEndPointIp": inner.host, "internalHttpEndPointPort": inner.port,
                "httpEndPointIp": clients.host, "httpEndPointPort": clients.port,
                "lastCommitPosition": position, "writerCheckpoint": position, "chaserCheckpoint": position,
                "epochPosition": 0, "epochNumber": status.term.0, "epochId": id_text(&[0; 16]),
                "nodePriority": node.priority, "isReadOnlyReplica": node.state == VNodeState::ReadOnlyReplica,
            });
            if is_legacy {
                for (name, address) in [("internalHttp", inner), ("externalHttp", clients)] {
                    page[format!("{name}Ip")] = address.host.clone().into();
                    page[format!("{name}Port")] = address.port.into();
                }
            }
            page
        };
        let local_node = nodes.iter().find(|node| node.id == self.handle.identity().member);
        json!({
            "members": nodes.iter().map(member).collect::<Vec<_>>(),
            "serverIp": local_node.map_or("", |local_node| local_node.clients.host.as_str()),
            "serverPort": local_node.map_or(0, |local_node| local_node.clients.port),
            "date": time,
        })
    }
}

pub(super) fn state_name(state: VNodeState, is_legacy: bool) -> &'static str {
    match state {
        VNodeState::Leader if is_legacy => "Master",
        VNodeState::Follower if is_legacy => "Slave",
        VNodeState::ReadOnlyReplica if is_legacy => "Clone",
        VNodeState::Leader => "Leader",
        VNodeState::Follower => "Follower",
        VNodeState::ReadOnlyReplica => "ReadOnlyReplica",
        VNodeState::CatchingUp => "CatchingUp",
        _ => "Unknown",
    }
}
