//! The etcd v2 API over HTTP, in two dialects: that of etcd 0.4, where followers redirect to the leader, and
//! that of etcd 2.x, which later servers offer alongside v3.
//!
//! `params` parses requests, and `json` and `errors` serialize responses; none of them does I/O. The
//! response to a write is sent only after the write is committed and applied on this member.
//!
//! [`server`] starts a member as etcd 0.4 does, including discovery, and `settings` reads the flags,
//! environment variables and configuration file of etcd 0.4.

#![forbid(unsafe_code)]

mod audit;
mod auth;
mod cluster;
mod cors;
mod errors;
mod form;
#[doc(hidden)]
pub mod fuzzing;
mod go_time;
mod json;
mod keys;
mod locks;
mod members;
mod params;
pub mod peer;
mod quota;
mod routes;
pub mod server;
#[cfg(feature = "settings")]
pub mod settings;
mod speed;
mod stats;
mod v1;
mod watch;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use quorate_member::{CLUSTER_TOKEN_DEFAULT, MemberHandle};
use quorate_models::tree::{self, Tree};
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, Body, BodyBudget, CrossSiteAccess, MemoryBudget, RequestBody, ResponseFuture,
    ShutdownSignal, TEXT, reply,
};
use quorate_net::passwords::{COST_DEFAULT, PasswordHasher};
use quorate_replica::{RequestError, VisibleState};
use tokio::sync::Semaphore;

use self::errors::Error;

/// The version string of the etcd 0.4 release whose API is implemented here.
pub const VERSION_04: &str = "etcd 0.3.0+git";

/// The etcd version whose clients are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// etcd 0.4 and earlier. This API serves all paths on the client port.
    V04,
    /// etcd 2.x, and 3.x with `--enable-v2`. This API serves `/v2`, and another API serves the other paths.
    V2,
}

/// The configuration of the etcd v2 API.
#[derive(Clone, Debug)]
pub struct Config {
    pub dialect: Dialect,
    /// This machine's name.
    pub name: String,
    /// Whether to forward requests to the leader instead of redirecting clients to it. The 2.x dialect always
    /// forwards.
    pub forward: bool,
    /// The origins allowed by CORS, in addition to those that the port allows. `*` allows all.
    pub cors_origins: Vec<String>,
    /// The number of past events retained for watchers. `None` keeps the tree's current setting.
    pub history_events: Option<u64>,
    /// The index after which an unmodified tree starts. Clients that list and then watch treat index 0 as
    /// "from now on", so no state may have index 0, and etcd 2.x never reports it.
    pub initial_index: u64,
    /// The cluster token, which is an input to the IDs of added members.
    pub initial_cluster_token: String,
    /// The maximum size of a request once it is encoded as a command, in bytes.
    pub request_bytes_max: usize,
    /// The amount of live data, in bytes, at which writes that add data are rejected. 0 means unlimited.
    pub quota_bytes: u64,
    /// The time that a client may take to send a request.
    pub request_timeout: Duration,
    /// Whether a client without other credentials is authenticated as the user named in its certificate.
    pub client_cert_auth: bool,
    /// Whether the server admits no clients until it has enabled the authentication of this API.
    pub is_gated: bool,
    /// The memory budget for request bodies.
    pub bodies: BodyBudget,
}

impl Config {
    /// Returns the default configuration of a dialect.
    #[must_use]
    pub fn new(dialect: Dialect, name: impl Into<String>) -> Self {
        Self {
            dialect,
            name: name.into(),
            forward: dialect == Dialect::V2,
            cors_origins: Vec::new(),
            history_events: None,
            initial_index: 0,
            initial_cluster_token: CLUSTER_TOKEN_DEFAULT.to_owned(),
            request_bytes_max: 1536 * 1024,
            quota_bytes: quota::QUOTA_BYTES_DEFAULT,
            request_timeout: Duration::from_secs(300),
            client_cert_auth: false,
            is_gated: false,
            bodies: BodyBudget::default(),
        }
    }
}

/// The maximum number of large responses built concurrently, across all clients.
const LARGE_READS_MAX: usize = 8;
/// The memory budget for the responses to reads that have not been sent yet, across all clients.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The delay between attempts to apply a cluster-wide setting.
const SETTING_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum interval between checks whether only this API lacks authentication.
const AUTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The etcd v2 API. Register it with [`quorate_net::listener::serve`]. In the 2.x dialect, register it before
/// the API that serves the remaining paths.
pub struct Etcd2Api {
    shared: Arc<Etcd2State>,
}

/// The state that the etcd v2 API shares across network threads.
struct Etcd2State {
    handle: MemberHandle,
    config: Config,
    started: SystemTime,
    leadership: cluster::LeaderTracker,
    large_reads: Arc<Semaphore>,
    response_budget: MemoryBudget,
    passwords: PasswordHasher,
    reads: AtomicU64,
    failed_reads: AtomicU64,
    /// The watchers of each network thread.
    watchers: Mutex<Vec<Weak<watch::WatcherRegistry>>>,
    /// Whether the background tasks, which run once per API instance, have been started.
    tasks_started: AtomicBool,
}

impl Etcd2State {
    fn count_read(&self, found: bool) {
        let counter = if found { &self.reads } else { &self.failed_reads };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the current number of watchers.
    fn watcher_count(&self) -> usize {
        let watchers = self.watchers.lock().unwrap_or_else(PoisonError::into_inner);
        watchers.iter().filter_map(Weak::upgrade).map(|watchers| watchers.len()).sum()
    }

    /// Returns the command that sets the initial index, if one is configured and the tree has never been
    /// modified.
    fn initial_index_command(&self) -> Option<tree::Command> {
        let index = self.config.initial_index;
        let is_needed = index > 0 && tree::current_index(&self.handle.store().read()).0 == 0;
        is_needed.then_some(tree::Command::SetInitialIndex { index: quorate_ids::TreeIndex(index) })
    }

    /// Sets the tree's initial index, retrying until there is a leader.
    async fn set_initial_index(self: Arc<Self>) {
        while let Some(command) = self.initial_index_command() {
            match self.handle.propose::<Tree>(tree::encode(&command)).await {
                Ok(_) | Err(RequestError::Stopped { .. }) => return,
                // The command is idempotent, so retry.
                Err(_) => tokio::time::sleep(SETTING_RETRY_INTERVAL).await,
            }
        }
    }

    /// Sets the cluster's history window to `events`, unless it already has that value. A long history
    /// shrinks by one bounded step per command.
    async fn set_history_window(self: Arc<Self>, events: u64) {
        while tree::history_window(&self.handle.store().read()) != events {
            let command = tree::encode(&tree::Command::SetHistoryWindow { events });
            match self.handle.propose::<Tree>(command).await {
                Ok(applied) => {
                    if let tree::TreeResult::Rejected { error, .. } = applied.reply {
                        tracing::error!(events, %error, "cannot change the history window; keeping the previous value");
                        return;
                    }
                }
                Err(RequestError::Stopped { .. }) => return,
                // There may be no leader yet. The command is idempotent, so retry.
                Err(_) => tokio::time::sleep(SETTING_RETRY_INTERVAL).await,
            }
        }
    }
}

/// Logs a warning as soon as the other APIs require authentication and this one does not. It stays open, as
/// in etcd, because existing clusters serve v2 clients without credentials next to v3 users.
async fn warn_if_unprotected(
    shared: Weak<Etcd2State>,
    mut visible: tokio::sync::watch::Receiver<VisibleState>,
) {
    let is_unprotected = |shared: Arc<Etcd2State>| {
        shared.handle.feed().auth_check().enabled && !tree::auth_state(&shared.handle.store().read()).enabled
    };
    while let Some(is_unprotected) = shared.upgrade().map(is_unprotected) {
        if is_unprotected {
            tracing::warn!(
                "etcd v3 authentication is enabled, but anyone can read and write the keys of the v2 API; \
                 enable its authentication too (PUT /v2/auth/enable), or stop serving it"
            );
            return;
        }
        if visible.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(AUTH_CHECK_INTERVAL).await;
    }
}

impl Etcd2Api {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let shared = Etcd2State {
            handle,
            config,
            started: SystemTime::now(),
            leadership: cluster::LeaderTracker::default(),
            large_reads: Arc::new(Semaphore::new(LARGE_READS_MAX)),
            response_budget: MemoryBudget::new(RESPONSE_BYTES_MAX),
            passwords: PasswordHasher::new(COST_DEFAULT),
            reads: AtomicU64::new(0),
            failed_reads: AtomicU64::new(0),
            watchers: Mutex::default(),
            tasks_started: AtomicBool::new(false),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl Api for Etcd2Api {
    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::Etcd2)
    }

    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        let shared = Arc::clone(&self.shared);
        if !shared.tasks_started.swap(true, Ordering::Relaxed) {
            tokio::spawn(Arc::clone(&shared).set_initial_index());
            if !shared.config.is_gated {
                tokio::spawn(warn_if_unprotected(Arc::downgrade(&shared), shared.handle.visible()));
            }
            if let Some(events) = shared.config.history_events {
                tokio::spawn(Arc::clone(&shared).set_history_window(events));
            }
        }
        let watchers = Arc::new(watch::WatcherRegistry::default());
        shared.watchers.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&watchers));
        tokio::spawn(Arc::clone(&watchers).run(shared.handle.clone(), shared.handle.visible()));
        let visible = shared.handle.visible();
        Arc::new(Etcd2Handler(Arc::new(Etcd2Thread {
            shared,
            visible,
            watchers,
            stopping: stopping.clone(),
        })))
    }
}

/// The API's state on one network thread.
struct Etcd2Thread {
    shared: Arc<Etcd2State>,
    visible: tokio::sync::watch::Receiver<VisibleState>,
    watchers: Arc<watch::WatcherRegistry>,
    stopping: ShutdownSignal,
}

/// The request handler of one network thread.
struct Etcd2Handler(Arc<Etcd2Thread>);

impl ApiHandler for Etcd2Handler {
    fn trace_name(&self) -> Option<&'static str> {
        Some("etcd2")
    }

    fn handles_path(&self, path: &str) -> bool {
        match self.0.dialect() {
            Dialect::V04 => true,
            Dialect::V2 => path == "/v2" || path.starts_with("/v2/"),
        }
    }

    fn cross_site_access(&self, path: &str, origin: Option<&str>) -> CrossSiteAccess {
        let is_allowed = |allowed: &String| allowed == "*" || Some(allowed.as_str()) == origin;
        if self.0.shared.config.cors_origins.iter().any(is_allowed) {
            CrossSiteAccess::Full
        } else if path == "/v2/speedTest" {
            // This endpoint writes keys in response to `GET`.
            CrossSiteAccess::Denied
        } else {
            CrossSiteAccess::SafeMethods
        }
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let thread = Arc::clone(&self.0);
        Box::pin(async move { thread.respond(request).await })
    }
}

/// The result of handling a request.
type HandlerResult = Result<Response<Body>, Error>;

/// Returns a plain-text response. An empty body has no content type, as with Go servers.
fn text_response(body: impl Into<bytes::Bytes>) -> Response<Body> {
    let body = body.into();
    let is_empty = body.is_empty();
    let mut response = reply(StatusCode::OK, TEXT, body);
    if is_empty {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    response
}

/// Returns a 405 response without an `Allow` header.
fn method_not_allowed() -> Response<Body> {
    reply(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n")
}

fn is_read(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

fn set_header(headers: &mut HeaderMap, name: &'static str, value: &str) {
    // Omit a value that is not valid in a header, such as a URL that contains a line break.
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(HeaderName::from_static(name), value);
    }
}

impl Etcd2Thread {
    fn handle(&self) -> &MemberHandle {
        &self.shared.handle
    }

    fn dialect(&self) -> Dialect {
        self.shared.config.dialect
    }

    async fn respond(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        // Hold the memory reservation until the response is ready, because the body or data derived from it
        // stays in memory until then.
        head.extensions.insert(self.shared.config.bodies.reservation());
        let (dialect, origins) = (self.dialect(), &self.shared.config.cors_origins);
        let cors_headers = cors::headers(dialect, origins, &head.headers);
        let mut response = if head.method == Method::OPTIONS && !origins.is_empty() {
            Response::new(Body::empty())
        } else {
            let result = match dialect {
                Dialect::V04 => self.route_04(&head, body).await,
                Dialect::V2 => self.route_2(&head, body).await,
            };
            result.unwrap_or_else(|error| error.response(dialect))
        };
        response.headers_mut().extend(cors_headers.unwrap_or_default());
        response
    }
}
