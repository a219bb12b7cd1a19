//! The web console, which is served on its own port (see `docs/console.md`).
//!
//! The console's pages are ordinary clients. A request under `/api/NAME/` is passed to the [`ApiKind`] of
//! that name that the member serves on another port, with the caller's own token, password, signature or
//! certificate. Only the cluster overview is produced here.
//!
//! Invariants:
//!
//! - The console has no permissions, users or sessions of its own.
//! - A page on another site cannot make it perform or disclose anything (see `guard`).
//! - A browser never interprets stored data as a page or a script.

#![forbid(unsafe_code)]

mod cluster;
mod files;
mod guard;
mod mounted;
pub mod port;

use std::sync::{Arc, Once, OnceLock};

use http::{Method, Request, Response, StatusCode, Uri};
use quorate_member::MemberHandle;
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, ApiSet, Body, CrossSiteAccess, FromConsole, JSON, RequestBody, ResponseFuture,
    ShutdownSignal, into_head_response, not_allowed, not_found, reply,
};
use serde_json::json;

use cluster::StatusHistory;

/// The API that serves the web console.
pub struct WebConsole(Arc<ConsoleState>);

struct ConsoleState {
    handle: MemberHandle,
    /// The available APIs, sorted by [`ApiKind`].
    apis: Vec<(ApiKind, Arc<dyn Api>)>,
    /// The APIs of the first client port, whose admin API decides access where no other API can.
    client_port: ApiSet,
    history: Arc<StatusHistory>,
    sampling: Once,
}

impl WebConsole {
    /// Creates a console for those of `apis` that identify themselves with an [`ApiKind`].
    #[must_use]
    pub fn new(handle: MemberHandle, apis: Vec<Arc<dyn Api>>, client_port: ApiSet) -> Self {
        let mut apis: Vec<_> =
            apis.into_iter().filter_map(|handler| Some((handler.kind()?, handler))).collect();
        apis.retain(|(api, _)| *api != ApiKind::Admin);
        apis.sort_by_key(|(api, _)| *api);
        apis.dedup_by_key(|(api, _)| *api);
        Self(Arc::new(ConsoleState {
            handle,
            apis,
            client_port,
            history: Arc::default(),
            sampling: Once::new(),
        }))
    }
}

impl Api for WebConsole {
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        let state = Arc::clone(&self.0);
        state.sampling.call_once(|| {
            tokio::spawn(cluster::sample(state.handle.clone(), Arc::downgrade(&state.history)));
        });
        let handlers = state.apis.iter().map(|_| OnceLock::new()).collect();
        Arc::new(ConsoleHandler(Arc::new(ConsoleThread { state, handlers, stopping: stopping.clone() })))
    }
}

/// The console's state on one network thread.
struct ConsoleThread {
    state: Arc<ConsoleState>,
    /// This thread's handler for each API, created on first use.
    handlers: Vec<OnceLock<Arc<dyn ApiHandler>>>,
    stopping: ShutdownSignal,
}

struct ConsoleHandler(Arc<ConsoleThread>);

impl ApiHandler for ConsoleHandler {
    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn cross_site_access(&self, path: &str, _: Option<&str>) -> CrossSiteAccess {
        if path.starts_with("/api/") { CrossSiteAccess::Denied } else { CrossSiteAccess::SafeMethods }
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let thread = Arc::clone(&self.0);
        Box::pin(async move { guard::with_security_headers(thread.respond(request).await) })
    }
}

fn api_name(api: ApiKind) -> &'static str {
    match api {
        ApiKind::Etcd3 => "etcd3",
        ApiKind::EventStore => "eventstore",
        ApiKind::Balsa => "balsa",
        ApiKind::Etcd2 => "etcd2",
        ApiKind::Colonies => "colonies",
        ApiKind::Admin => "admin",
    }
}

/// Returns the request with which an API reports its member's status. None of these requests needs a leader.
fn status_request(api: ApiKind) -> Option<(Method, &'static str)> {
    match api {
        ApiKind::Etcd3 => Some((Method::POST, "/v3/maintenance/status")),
        ApiKind::EventStore => Some((Method::GET, "/stats")),
        ApiKind::Balsa => Some((Method::GET, "/status")),
        ApiKind::Etcd2 => Some((Method::GET, "/v2/stats/self")),
        ApiKind::Colonies | ApiKind::Admin => None,
    }
}

impl ConsoleThread {
    async fn respond(&self, request: Request<RequestBody>) -> Response<Body> {
        let uri = request.uri().clone();
        let call = uri.path_and_query().and_then(|all| all.as_str().strip_prefix("/api/"));
        if let Some(rejection) = guard::check_request(&request, call.is_some()) {
            return rejection;
        }
        match (uri.path(), call, request.method()) {
            ("/api/about", ..) => self.about(),
            ("/api/cluster", ..) => self.cluster(request).await,
            (_, Some(call), _) => {
                let (requested_api, path) = call.split_at(call.find('/').unwrap_or(0));
                let index = self.state.apis.iter().position(|(api, _)| api_name(*api) == requested_api);
                match index.zip(path.parse().ok()) {
                    Some((index, uri)) => self.forward(index, uri, request).await,
                    None => not_found(),
                }
            }
            (path, None, &Method::GET) => files::serve_file(path),
            (path, None, &Method::HEAD) => into_head_response(files::serve_file(path)),
            _ => not_allowed("GET, HEAD"),
        }
    }

    async fn forward(&self, index: usize, uri: Uri, mut request: Request<RequestBody>) -> Response<Body> {
        let handler =
            self.handlers[index].get_or_init(|| self.state.apis[index].1.thread_handler(&self.stopping));
        if !handler.handles_path(uri.path()) {
            return not_found();
        }
        *request.uri_mut() = uri;
        request.extensions_mut().insert(FromConsole);
        guard::into_opaque_response(handler.call(request).await)
    }

    /// Returns basic information that the other ports also disclose without authentication.
    fn about(&self) -> Response<Body> {
        let ConsoleState { handle, apis, .. } = &*self.state;
        let about = json!({
            "apis": apis.iter().map(|(api, _)| api_name(*api)).collect::<Vec<_>>(),
            "asks": handle.feed().auth_check().enabled,
            "hasLeader": handle.status().leader.is_some(),
            "now": jiff::Timestamp::now().as_millisecond(),
        });
        reply(StatusCode::OK, JSON, about.to_string())
    }

    /// Returns the cluster overview, if the caller is authorized to make the first API's status request.
    async fn cluster(&self, mut request: Request<RequestBody>) -> Response<Body> {
        let ConsoleState { handle, apis, history, .. } = &*self.state;
        let after = request.uri().query().and_then(|query| query.strip_prefix("after=")?.parse().ok());
        let status_response = match apis.first().and_then(|(api, _)| status_request(*api)) {
            Some((method, path)) => {
                *request.method_mut() = method;
                self.forward(0, Uri::from_static(path), request).await
            }
            // The Colonies API has no request that a password could authorize.
            None => {
                let Some(admin) = self.state.client_port.first() else { return not_found() };
                *request.uri_mut() = Uri::from_static("/quorate/v1/status");
                guard::into_opaque_response(admin.thread_handler(&self.stopping).call(request).await)
            }
        };
        if status_response.status() != StatusCode::OK {
            return status_response;
        }
        reply(StatusCode::OK, JSON, "").map(|_| history.overview_body(handle, after.unwrap_or(0)))
    }
}
