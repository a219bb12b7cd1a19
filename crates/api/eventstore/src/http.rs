//! What clients and people ask of a node by HTTP: whether it lives, what it is, and who else there is.

use std::sync::Arc;

use ::http::header::{HOST, HeaderValue, ORIGIN, WWW_AUTHENTICATE};
use ::http::request::Parts;
use ::http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use quorate_eventstore_wire::eventstore::gossip::member_info::VNodeState;
use quorate_net::grpc::Code;
use quorate_net::listener::{Body, RequestBody, Stopping, TEXT, head_of, not_allowed, reply};
use serde_json::{Value, json};

use super::access::Claim;
use super::nodes::Seen;
use super::record::id_text;
use super::refused::Refused;
use super::{Call, Shared, VERSION, founding};

pub(super) const JSON: &str = "application/json; charset=utf-8";

pub(super) fn json_page(value: &Value) -> Response<Body> {
    reply(StatusCode::OK, JSON, format!("{value:#}\n"))
}

pub(super) fn of_query<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// What a path names below its first part.
pub(super) fn below(path: &str) -> Vec<String> {
    let parts = path.split('/').filter(|part| !part.is_empty()).skip(1);
    parts.map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).collect()
}

/// A browser adds the password that it remembers to the requests of any page.
fn is_of_foreign_page(head: &Parts) -> bool {
    let text = |name| head.headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let own = text(HOST).or(head.uri.authority().map(|authority| authority.as_str()));
    text(ORIGIN).is_some_and(|origin| origin.split_once("://").is_none_or(|(_, site)| Some(site) != own))
}

/// Asks for a name and a password.
fn unauthorised() -> Response<Body> {
    let mut response = reply(StatusCode::UNAUTHORIZED, TEXT, "Unauthorized\n");
    let challenge = HeaderValue::from_static("Basic realm=\"Event Store\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    response
}

/// A refusal as people and scripts read it.
pub(super) fn refused_page(refused: &Refused) -> Response<Body> {
    let status = match (refused.exception(), refused.status.code) {
        (Some("stream-deleted"), _) => StatusCode::GONE,
        (Some("user-conflict"), _) | (_, Code::AlreadyExists) => StatusCode::CONFLICT,
        (Some("persistent-subscription-failed"), _) => StatusCode::BAD_REQUEST,
        (_, Code::PermissionDenied | Code::Unauthenticated) => return unauthorised(),
        (_, Code::NotFound) => StatusCode::NOT_FOUND,
        (_, Code::InvalidArgument | Code::FailedPrecondition) => StatusCode::BAD_REQUEST,
        (_, Code::Unimplemented) => StatusCode::NOT_IMPLEMENTED,
        (_, Code::Unavailable) => StatusCode::SERVICE_UNAVAILABLE,
        (_, Code::Aborted | Code::DeadlineExceeded) => StatusCode::REQUEST_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    reply(status, TEXT, format!("{}\n", refused.status.message))
}

impl Shared {
    pub(super) async fn web(
        self: Arc<Self>,
        request: Request<RequestBody>,
        stopping: Stopping,
    ) -> Response<Body> {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        if let Some(page) = self.open_page(path, query) {
            return match *request.method() {
                Method::GET => page,
                Method::HEAD => head_of(page),
                _ => not_allowed("GET, HEAD"),
            };
        }
        let (head, body) = request.into_parts();
        let caller = match self.caller(&Claim::of(&head)).await {
            Ok(caller) => Arc::new(caller),
            Err(refused) => return refused_page(&refused),
        };
        // Also where nobody is asked who he is: a page could start scripts, or stop the node.
        if !head.method.is_safe() && is_of_foreign_page(&head) {
            return reply(StatusCode::FORBIDDEN, TEXT, "pages of other sites may change nothing here\n");
        }
        let request = Request::from_parts(head, body);
        let call = Call { shared: self, caller };
        if call.may_do_nothing() {
            return unauthorised();
        }
        let first = request.uri().path().split('/').nth(1).unwrap_or_default().to_owned();
        let answer = match (first.as_str(), request.method()) {
            ("streams", _) => Ok(call.atom(request).await),
            ("users", _) => call.users_page(request).await,
            ("admin", _) => call.admin_page(&request).await,
            ("stats", &Method::GET) => call.stats_page(request.uri().path()).await,
            ("metrics", &Method::GET) => call.metrics_page().await,
            ("projections", _) => Box::pin(call.projections_page(request)).await,
            ("projection", _) => Box::pin(call.projection_page(request)).await,
            ("subscriptions", _) => call.groups_page(request, &stopping).await,
            ("stats" | "metrics", _) => Ok(not_allowed("GET")),
            _ => Ok(reply(
                StatusCode::NOT_FOUND,
                TEXT,
                "Pages: /admin, /gossip, /health/live, /info, /metrics, /ping, /projections, /stats, /streams/NAME, /subscriptions, /users\n",
            )),
        };
        answer.unwrap_or_else(|refused| refused_page(&refused))
    }

    /// What is shown to anybody. `None`: the page is not among it.
    fn open_page(&self, path: &str, query: &str) -> Option<Response<Body>> {
        Some(match path {
            "/health/live" if self.handle.status().failed.is_some() => {
                reply(StatusCode::SERVICE_UNAVAILABLE, TEXT, "")
            }
            "/health/live" => {
                let wanted = of_query(query, "liveCode");
                let status = wanted.and_then(|code| StatusCode::from_bytes(code.as_bytes()).ok());
                reply(status.unwrap_or(StatusCode::NO_CONTENT), TEXT, "")
            }
            "/ping" => json_page(&json!({ "msgTypeId": 0, "text": "Ping request successfully handled" })),
            "/info" => json_page(&self.info()),
            "/gossip" => json_page(&self.gossip_page(of_query(query, "format") == Some("json"))),
            founding::PATH => {
                reply(StatusCode::OK, JSON, serde_json::to_vec(&self.known()).unwrap_or_default())
            }
            _ => return None,
        })
    }

    fn info(&self) -> Value {
        let own = self.nodes().into_iter().find(|node| node.id == self.handle.identity().member);
        let state = state_name(own.map_or(VNodeState::Unknown, |own| own.state), false).to_ascii_lowercase();
        let is_asked = self.config.asks || self.handle.feed().auth_check().enabled;
        json!({
            "dbVersion": VERSION,
            "esVersion": VERSION,
            "state": state,
            "features": { "projections": self.config.projections.is_some(), "userManagement": true, "atomPub": true },
            "authentication": { "type": if is_asked { "internal" } else { "insecure" }, "properties": {} },
        })
    }

    /// `for_older`: as clients of the TCP protocol read it.
    fn gossip_page(&self, for_older: bool) -> Value {
        let (nodes, status) = (self.nodes(), self.handle.status());
        let time = jiff::Timestamp::now().to_string();
        let position = quorate_models::streams::last_position(&self.handle.store().read());

        let member = |node: &Seen| {
            let Seen { clients, inner, peers, .. } = node;
            let tcp = node.tcp.as_ref().map_or(0, |place| place.port);
            let (plain, secure) = if node.has_tls { (0, tcp) } else { (tcp, 0) };
            let mut page = json!({
                "instanceId": id_text(&node.instance()),
                "timeStamp": time,
                "state": state_name(node.state, for_older),
                "isAlive": node.is_alive,
                "internalTcpIp": peers.host, "internalTcpPort": peers.port, "internalSecureTcpPort": 0,
                "externalTcpIp": clients.host, "externalTcpPort": plain, "externalSecureTcpPort": secure,
                "internalHttpEndPointIp": inner.host, "internalHttpEndPointPort": inner.port,
                "httpEndPointIp": clients.host, "httpEndPointPort": clients.port,
                "lastCommitPosition": position, "writerCheckpoint": position, "chaserCheckpoint": position,
                "epochPosition": 0, "epochNumber": status.term.0, "epochId": id_text(&[0; 16]),
                "nodePriority": node.priority, "isReadOnlyReplica": node.state == VNodeState::ReadOnlyReplica,
            });
            if for_older {
                for (name, place) in [("internalHttp", inner), ("externalHttp", clients)] {
                    page[format!("{name}Ip")] = place.host.clone().into();
                    page[format!("{name}Port")] = place.port.into();
                }
            }
            page
        };
        let own = nodes.iter().find(|node| node.id == self.handle.identity().member);
        json!({
            "members": nodes.iter().map(member).collect::<Vec<_>>(),
            "serverIp": own.map_or("", |own| own.clients.host.as_str()),
            "serverPort": own.map_or(0, |own| own.clients.port),
            "date": time,
        })
    }
}

fn state_name(state: VNodeState, for_older: bool) -> &'static str {
    match state {
        VNodeState::Leader if for_older => "Master",
        VNodeState::Follower if for_older => "Slave",
        VNodeState::ReadOnlyReplica if for_older => "Clone",
        VNodeState::Leader => "Leader",
        VNodeState::Follower => "Follower",
        VNodeState::ReadOnlyReplica => "ReadOnlyReplica",
        VNodeState::CatchingUp => "CatchingUp",
        _ => "Unknown",
    }
}
