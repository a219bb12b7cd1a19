//! The balsa API: a key-value store and its cluster management over plain HTTP, simple enough for curl.
//!
//! Each endpoint accepts any method, with its parameters in the query string or in a form (`parameters`).
//! Responses are JSON, except that a key's value is returned as it is. Keys are stored in the keys model
//! under a prefix, so etcd clients can see them too. `console` prints the status lines that balsa's users
//! know.
//!
//! Invariants:
//! - The response to a `/set` is sent only after its command is committed and applied.
//! - No client input terminates the process.
//! - An unknown parameter is rejected, so that a typo is never taken for a valid request.
//!
//! [`server`] configures and starts a node, and [`settings`] reads balsa's environment variables.

#![forbid(unsafe_code)]

mod access;
mod console;
#[doc(hidden)]
pub mod fuzzing;
mod keys;
mod log;
mod members;
mod parameters;
mod response;
pub mod server;
pub mod settings;
mod snapshot;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use quorate_member::MemberHandle;
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, Body, BodyBudget, BodyReservation, RequestBody, ResponseFuture, ShutdownSignal,
    read_full_body,
};
use quorate_net::passwords::{COST_DEFAULT, PasswordHasher};

use parameters::Parameters;

pub use console::{BalsaConsole, ConsoleSink, NullSink};
pub use response::BalsaResponse;

/// The configuration of the balsa API.
#[derive(Clone)]
pub struct Config {
    /// The prefix prepended to every key.
    pub prefix: String,
    /// The token that all requests must present, except health checks.
    pub token: Option<String>,
    /// Whether the API stays available while the cluster requires authentication. Requests must then present
    /// the token, or the password of a user with the root role.
    pub serves_authenticated_cluster: bool,
    /// The maximum size of a command, in bytes.
    pub request_bytes_max: usize,
    /// The election timeout. The minimum TTL is one and a half times this value.
    pub election_timeout: Duration,
    /// Whether the nodes' Raft addresses use `https`.
    pub raft_https: bool,
    pub console: Arc<BalsaConsole>,
    /// The memory budget for request bodies.
    pub bodies: BodyBudget,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            prefix: "balsa/".to_owned(),
            token: None,
            serves_authenticated_cluster: false,
            request_bytes_max: 1536 * 1024,
            election_timeout: Duration::from_secs(1),
            raft_https: false,
            console: Arc::new(BalsaConsole::new(Arc::new(NullSink), String::new())),
            bodies: BodyBudget::default(),
        }
    }
}

/// The time that a client may take to send a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a body. The largest bodies are snapshots to restore.
const BODY_BYTES_MAX: usize = 64 << 20;

/// The balsa API. On a port shared with the etcd v3 API, register it first. Both serve `/readyz`; to get
/// etcd's, register its [`MonitoringApi`](quorate_api_etcd3::MonitoringApi) before this API.
#[derive(Clone)]
pub struct BalsaApi(Arc<BalsaState>);

/// The state that the balsa API shares across network threads.
struct BalsaState {
    handle: MemberHandle,
    config: Config,
    lease_ids: AtomicU64,
    passwords: PasswordHasher,
    /// The start of the latest completed quorum round (ReadIndex); see [`BalsaState::last_quorum_round`].
    last_quorum_round: Mutex<Option<Instant>>,
}

impl BalsaApi {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        // Keep these lease IDs far from those of the etcd v3 API on the same member, whose counter starts at
        // the same time.
        const LEASE_ID_OFFSET: u64 = 1 << 47;
        let lease_ids =
            AtomicU64::new(quorate_api_etcd3::lease::first_id(handle.identity().member) ^ LEASE_ID_OFFSET);
        let last_quorum_round = Mutex::new(None);
        let passwords = PasswordHasher::new(COST_DEFAULT);
        Self(Arc::new(BalsaState { handle, config, lease_ids, passwords, last_quorum_round }))
    }
}

impl Api for BalsaApi {
    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::Balsa)
    }

    fn bearer_token(&self) -> Option<&str> {
        self.0.config.token.as_deref()
    }

    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for BalsaApi {
    fn trace_name(&self) -> Option<&'static str> {
        Some("balsa")
    }

    fn handles_path(&self, path: &str) -> bool {
        Endpoint::from_path(path).is_some()
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let state = Arc::clone(&self.0);
        Box::pin(async move { state.respond(request).await })
    }
}

/// An HTTP endpoint of the balsa API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Join,
    Set,
    Get,
    Keys,
    Remove,
    Leave,
    Status,
    Members,
    Leader,
    Log,
    Snapshot,
    Transfer,
    Healthz,
    Readyz,
}

impl Endpoint {
    fn from_path(path: &str) -> Option<Self> {
        // balsa's router matches paths exactly, but a trailing slash is common enough to accept.
        Some(match path.strip_suffix('/').unwrap_or(path) {
            "/join" => Self::Join,
            "/set" => Self::Set,
            "/get" => Self::Get,
            "/keys" => Self::Keys,
            "/remove" => Self::Remove,
            "/leave" => Self::Leave,
            "/status" => Self::Status,
            "/members" => Self::Members,
            "/leader" => Self::Leader,
            "/log" => Self::Log,
            "/snapshot" => Self::Snapshot,
            "/transfer" => Self::Transfer,
            "/healthz" => Self::Healthz,
            "/readyz" => Self::Readyz,
            _ => return None,
        })
    }

    fn changes_cluster(self, parameters: &Parameters) -> bool {
        match self {
            Self::Join | Self::Leave | Self::Transfer => true,
            Self::Remove => !parameters.has("key"),
            _ => false,
        }
    }

    /// Returns whether the endpoint needs no token. Health checks are public because process supervisors have
    /// no token.
    fn is_public(self) -> bool {
        matches!(self, Self::Healthz | Self::Readyz)
    }
}

impl BalsaState {
    async fn respond(self: Arc<Self>, request: Request<RequestBody>) -> Response<Body> {
        let Some(endpoint) = Endpoint::from_path(request.uri().path()) else {
            return BalsaResponse::error(StatusCode::NOT_FOUND, "404 page not found").into_response();
        };
        match self.serve(endpoint, request).await {
            Ok(response) | Err(response) => response.into_response(),
        }
    }

    async fn serve(
        self: &Arc<Self>,
        endpoint: Endpoint,
        request: Request<RequestBody>,
    ) -> Result<BalsaResponse, BalsaResponse> {
        let (head, body) = request.into_parts();
        let mut parameters = Parameters::default();
        parameters.add(head.uri.query().unwrap_or("").as_bytes())?;
        if endpoint.is_public() {
            // Anyone may call these endpoints, and they need no body.
            return self.dispatch(endpoint, &parameters, false, Bytes::new()).await;
        }
        let is_administrator = self.is_administrator(&head.headers).await;
        self.authorize(is_administrator, &head.headers, &parameters)?;
        let is_form = parameters::is_form(&head.headers)?;
        // Hold the reservation until the response is ready, because the body or data derived from it stays in
        // memory until then.
        let reservation = self.config.bodies.reservation();
        let body = self.read_body(body, is_form, &reservation).await?;
        if is_form {
            parameters.add_form(&body)?;
        }
        self.authorize(is_administrator, &head.headers, &parameters)?;
        if endpoint.changes_cluster(&parameters) {
            self.reject_if_any_auth_enabled().await?;
        }
        let user = is_administrator.then(|| quorate_net::passwords::basic_auth(&head.headers)).flatten();
        let dispatching = self.dispatch(endpoint, &parameters, is_form, body);
        let response = quorate_net::audit::as_user(user.map(|(name, _)| name), dispatching).await;
        // Check again: authentication may have been enabled while the request ran, and the result could
        // reflect later state.
        self.authorize(is_administrator, &head.headers, &parameters)?;
        response
    }

    /// Rejects a membership change if authentication is enabled for any API, because adding a member gives
    /// access to all data.
    async fn reject_if_any_auth_enabled(&self) -> Result<(), BalsaResponse> {
        self.handle.read_index().await?;
        if !quorate_models::is_auth_enabled(&self.handle.store().read()) {
            return Ok(());
        }
        let reason =
            "this cluster requires authentication; change the membership as root through the etcd API";
        Err(BalsaResponse::error(StatusCode::FORBIDDEN, reason))
    }

    async fn dispatch(
        self: &Arc<Self>,
        endpoint: Endpoint,
        parameters: &Parameters,
        is_form: bool,
        body: Bytes,
    ) -> Result<BalsaResponse, BalsaResponse> {
        match endpoint {
            Endpoint::Join => self.join(parameters).await,
            Endpoint::Set => self.set(parameters).await,
            Endpoint::Get => self.get(parameters).await,
            Endpoint::Keys => self.keys(parameters).await,
            Endpoint::Remove if parameters.has("key") => self.remove_key(parameters).await,
            Endpoint::Remove | Endpoint::Leave => {
                self.remove_node(parameters, endpoint == Endpoint::Leave).await
            }
            Endpoint::Status => self.status(parameters),
            Endpoint::Members => self.members(parameters),
            Endpoint::Leader => self.leader(parameters),
            Endpoint::Log => self.log(parameters).await,
            Endpoint::Snapshot => self.snapshot(parameters, if is_form { Bytes::new() } else { body }).await,
            Endpoint::Transfer => self.transfer(parameters).await,
            Endpoint::Healthz => self.healthz(),
            Endpoint::Readyz => self.readyz().await,
        }
    }

    /// Returns whether the request presents the token, or no token is required.
    fn has_valid_token(&self, headers: &http::HeaderMap, parameters: &Parameters) -> bool {
        let Some(token) = &self.config.token else { return true };
        let presented = headers
            .get(http::header::AUTHORIZATION)
            .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "))
            .or_else(|| parameters.get("token"));
        // A token in a form is visible only after the body has been read.
        match presented {
            Some(presented) => constant_time_eq(presented, token.as_bytes()),
            None => parameters::has_form(headers) && !parameters.includes_form(),
        }
    }

    async fn read_body(
        &self,
        body: RequestBody,
        is_form: bool,
        reservation: &BodyReservation,
    ) -> Result<Bytes, BalsaResponse> {
        // Form encoding can expand each byte to three.
        let form_bytes_max = self.config.request_bytes_max.saturating_mul(3);
        let bytes_max = if is_form { form_bytes_max } else { BODY_BYTES_MAX };
        match tokio::time::timeout(BODY_TIMEOUT, read_full_body(body, bytes_max, reservation)).await {
            Ok(result) => result.map_err(BalsaResponse::from),
            Err(_) => {
                Err(BalsaResponse::error(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body"))
            }
        }
    }
}

/// Compares in constant time, so that timing does not reveal how much of the token is correct.
fn constant_time_eq(presented: &[u8], token: &[u8]) -> bool {
    presented.len() == token.len()
        && presented.iter().zip(token).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}
