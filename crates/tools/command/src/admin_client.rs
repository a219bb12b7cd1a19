//! The client of the admin API (see `docs/admin-api.md`), with failover between the endpoints.
//!
//! Invariant: a request that changes something is repeated only if it certainly had no effect. It is sent only
//! on a connection on which the member has just responded, so a dead or frozen member costs no certainty.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use quorate::client::{Channel, ErrorKind};
use quorate_admin_wire::{About, AdminError, ErrorBody, ErrorCode, PREFIX, SIGNATURE_SCHEME, signed_text};
use quorate_colonies_wire::PrivateKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};
use tonic::codegen::Service as _;

use crate::connection::ConnectionSettings;

const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The number of characters of a foreign error response that are quoted.
const QUOTED_CHARS_MAX: usize = 300;
/// The pause between two rounds through all endpoints.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Percent-encodes a name for use as one segment of a path.
#[must_use]
pub fn path_segment(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// A request to the admin API, or to another HTTP API on the same port.
#[derive(Clone, Debug)]
pub struct AdminRequest {
    method: Method,
    target: String,
    body: Bytes,
    timeout: Option<Duration>,
}

impl AdminRequest {
    /// Creates a request. `path` may have a query, and is relative to `/quorate/v1/` unless it starts with `/`.
    #[must_use]
    pub fn new(method: Method, path: &str) -> Self {
        let target = if path.starts_with('/') { path.to_owned() } else { format!("{PREFIX}{path}") };
        Self { method, target, body: Bytes::new(), timeout: None }
    }

    /// Sets the body.
    #[must_use]
    pub fn json(self, body: &impl Serialize) -> Self {
        Self { body: serde_json::to_vec(body).expect("a request is serializable").into(), ..self }
    }

    /// Waits at least this long for the response to begin, for a request that is known to be slow.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

/// A connection on which a member has just responded.
pub struct MemberConnection {
    pub endpoint: String,
    /// The transport for gRPC and HTTP requests. It adds the user's password or the token to each.
    pub channel: Channel,
    /// The member's description of itself.
    pub about: About,
}

/// A client of one cluster. Clones share the choice of the endpoint.
#[derive(Clone, Debug)]
pub struct AdminClient {
    settings: ConnectionSettings,
    /// The index of the endpoint that responded last.
    preferred: Arc<AtomicUsize>,
}

impl AdminClient {
    /// Creates a client. It does not connect until the first request.
    #[must_use]
    pub fn new(settings: ConnectionSettings) -> Self {
        Self { settings, preferred: Arc::default() }
    }

    #[must_use]
    pub fn settings(&self) -> &ConnectionSettings {
        &self.settings
    }

    /// Returns the endpoint that responded last, or the first one.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.settings.endpoints[self.preferred.load(Ordering::Relaxed)]
    }

    /// Returns a client with the same credentials that tries only `endpoint`, and only once.
    #[must_use]
    pub fn only(&self, endpoint: &str) -> Self {
        let endpoints = vec![endpoint.to_owned()];
        Self::new(ConnectionSettings { endpoints, command_timeout: Duration::ZERO, ..self.settings.clone() })
    }

    /// Sends a `GET` request and parses the response. See [`AdminRequest::new`] for `path`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, AdminError> {
        self.call(&AdminRequest::new(Method::GET, path)).await
    }

    /// Sends a request and parses the response as JSON.
    pub async fn call<T: DeserializeOwned>(&self, request: &AdminRequest) -> Result<T, AdminError> {
        let body = self.read_body(self.send(request).await?).await?;
        serde_json::from_slice(&body).map_err(|error| {
            ErrorCode::Failed
                .error(format!("the response is not the expected JSON: {error}"))
                .about(self.endpoint())
        })
    }

    /// Sends a request, and returns a successful response as soon as its headers have arrived.
    ///
    /// # Errors
    /// Fails with the member's error, or with the cause why no member could be reached. A change may have taken
    /// effect only if the code is [`ErrorCode::OutcomeUnknown`].
    pub async fn send(&self, request: &AdminRequest) -> Result<Response<Incoming>, AdminError> {
        self.with_failover(async |connection| self.send_on(connection, request).await).await
    }

    /// Connects to the first member that responds, for requests to its other APIs.
    pub async fn connect(&self) -> Result<MemberConnection, AdminError> {
        self.with_failover(async |connection| Ok(connection)).await
    }

    /// Reads a whole response body of at most 64 MiB.
    pub async fn read_body(&self, response: Response<Incoming>) -> Result<Bytes, AdminError> {
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect();
        let reason = match timeout(self.settings.response_timeout, body).await {
            Ok(Ok(body)) => return Ok(body.to_bytes()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        Err(ErrorCode::OutcomeUnknown.error(format!("cannot read the response: {reason}")))
    }

    /// Runs `attempt` against each endpoint in turn until the command timeout, as long as it has had no effect.
    async fn with_failover<T>(
        &self,
        attempt: impl AsyncFn(MemberConnection) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        let (endpoints, deadline) =
            (&self.settings.endpoints, Instant::now() + self.settings.command_timeout);
        let first = self.preferred.load(Ordering::Relaxed);
        loop {
            let mut errors = Vec::new();
            for index in (first..endpoints.len()).chain(0..first) {
                let error = match self.open(&endpoints[index]).await {
                    Ok(connection) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        match attempt(connection).await {
                            Err(error) if is_transient(error.code) => error,
                            result => return result,
                        }
                    }
                    Err(error) => error,
                };
                errors.push(error);
            }
            if Instant::now() + RETRY_INTERVAL >= deadline
                || !errors.iter().any(|error| is_transient(error.code))
            {
                // A member that responded knows more about the cause than one that is down.
                errors.sort_by_key(|error| error.code == ErrorCode::Unreachable);
                return Err(errors.into_iter().next().expect("there is at least one endpoint"));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Connects to an endpoint and checks that a member responds there.
    async fn open(&self, endpoint: &str) -> Result<MemberConnection, AdminError> {
        let opened = timeout(self.settings.dial_timeout, self.open_without_timeout(endpoint)).await;
        let error = match opened {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => error,
            Err(_) => {
                let message = format!("no response within {:?} (--dial-timeout)", self.settings.dial_timeout);
                return Err(ErrorCode::Unreachable.error(message).about(endpoint));
            }
        };
        let diagnosis =
            if error.code == ErrorCode::Unreachable { self.settings.diagnose(endpoint).await } else { None };
        Err(diagnosis.unwrap_or_else(|| error.about(endpoint)))
    }

    async fn open_without_timeout(&self, endpoint: &str) -> Result<MemberConnection, AdminError> {
        let settings = &self.settings;
        let (url, tls) = (settings.url(endpoint), settings.tls.clone().unwrap_or_default());
        let opened = Channel::open_within(&url, &tls, settings.authorization(), settings.dial_timeout).await;
        let mut channel = opened.map_err(|error| match error.kind() {
            ErrorKind::Config => ErrorCode::InvalidArgument.error(error.message()),
            _ => ErrorCode::Unreachable
                .error(format!("{}; check --endpoints, and that the member is running", error.message())),
        })?;
        let request = Request::get(format!("{PREFIX}about")).body(tonic::body::Body::empty());
        let response = channel.call(request.expect("the path is valid")).await.map_err(|error| {
            ErrorCode::Unreachable
                .error(format!("{error}; check that this is a client port, not a peer port"))
        })?;
        let (status, body) = (response.status(), self.read_body(response).await.unwrap_or_default());
        match serde_json::from_slice(&body) {
            Ok(about) => Ok(MemberConnection { endpoint: endpoint.to_owned(), channel, about }),
            Err(_) if status == StatusCode::NOT_FOUND || status.is_success() => Err(ErrorCode::WrongEndpoint
                .error(
                    "this port does not serve the admin API; name a client port of a running Quorate member",
                )),
            // For example, an Event Store node that is still looking for its cluster.
            Err(_) if status == StatusCode::SERVICE_UNAVAILABLE => {
                Err(AdminError { code: ErrorCode::Unavailable, ..response_error(status, &body) })
            }
            Err(_) => Err(response_error(status, &body)),
        }
    }

    async fn send_on(
        &self,
        MemberConnection { endpoint, mut channel, about: About { challenge, .. } }: MemberConnection,
        request: &AdminRequest,
    ) -> Result<Response<Incoming>, AdminError> {
        let mut builder = Request::builder().method(&request.method).uri(&request.target);
        if !request.body.is_empty() {
            builder = builder.header(CONTENT_TYPE, "application/json");
        }
        if let Some(key) =
            self.settings.server_key.as_ref().filter(|_| self.settings.authorization().is_none())
        {
            let key: PrivateKey = key.parse().map_err(|_| {
                ErrorCode::InvalidArgument.error("the Colonies server key must be 64 hexadecimal digits")
            })?;
            let text = signed_text(&challenge, request.method.as_str(), &request.target, &request.body);
            builder =
                builder.header(AUTHORIZATION, format!("{SIGNATURE_SCHEME} {challenge} {}", key.sign(&text)));
        }
        let message = builder
            .body(tonic::body::Body::new(Full::new(request.body.clone())))
            .map_err(|error| ErrorCode::InvalidArgument.error(format!("{}: {error}", request.target)))?;
        let time_limit = self.settings.response_timeout.max(request.timeout.unwrap_or_default());
        let reason = match timeout(time_limit, channel.call(message)).await {
            Ok(Ok(response)) if response.status().is_success() => return Ok(response),
            Ok(Ok(response)) => {
                let (status, body) = (response.status(), self.read_body(response).await.unwrap_or_default());
                return Err(response_error(status, &body).about(&endpoint));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {time_limit:?}"),
        };
        let error = if request.method.is_safe() {
            ErrorCode::Unreachable.error(reason)
        } else {
            ErrorCode::OutcomeUnknown.error(format!("{reason}; the request may have taken effect"))
        };
        Err(error.about(&endpoint))
    }
}

/// Returns whether a request had no effect, and may succeed on another member or a moment later.
fn is_transient(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::Unreachable | ErrorCode::NoQuorum | ErrorCode::Unavailable)
}

/// Converts an error response. The APIs other than the admin API have no codes, so their status decides.
fn response_error(status: StatusCode, body: &[u8]) -> AdminError {
    if let Ok(ErrorBody { error }) = serde_json::from_slice(body) {
        return error;
    }
    let code = match status.as_u16() {
        400 => ErrorCode::InvalidArgument,
        401 => ErrorCode::AuthenticationFailed,
        403 => ErrorCode::PermissionDenied,
        404 | 410 => ErrorCode::NotFound,
        408 | 504 => ErrorCode::OutcomeUnknown,
        409 => ErrorCode::Rejected,
        _ => ErrorCode::Failed,
    };
    let text: String = String::from_utf8_lossy(body).trim().chars().take(QUOTED_CHARS_MAX).collect();
    code.error(format!("{status}: {text}"))
}
