//! Responses of the balsa API, which are JSON or a raw value, and the mapping of errors to HTTP.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use quorate_models::keys::KeysError;
use quorate_net::HttpStatus as _;
use quorate_net::listener::{Body, BodyError, JSON};
use quorate_replica::RequestError;
use serde_json::{Value, json};

/// A response of the balsa API.
pub struct BalsaResponse {
    status: StatusCode,
    body: Body,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl std::fmt::Debug for BalsaResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BalsaResponse").field("status", &self.status).finish_non_exhaustive()
    }
}

impl BalsaResponse {
    fn new(status: StatusCode, content_type: &'static str, body: Body) -> Self {
        Self { status, body, headers: vec![(CONTENT_TYPE, HeaderValue::from_static(content_type))] }
    }

    pub(super) fn json(status: StatusCode, value: &Value) -> Self {
        Self::new(status, JSON, Body::full(format!("{value}\n").into()))
    }

    pub(super) fn ok(value: &Value) -> Self {
        Self::json(StatusCode::OK, value)
    }

    /// Returns a response whose body is a raw value.
    pub(super) fn value(bytes: Bytes) -> Self {
        Self::new(StatusCode::OK, "application/octet-stream", Body::full(bytes))
    }

    /// Returns a response with a streamed body.
    pub(super) fn stream(content_type: &'static str, body: Body) -> Self {
        Self::new(StatusCode::OK, content_type, body)
    }

    pub(super) fn with_header(mut self, name: &'static str, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((HeaderName::from_static(name), value));
        }
        self
    }

    pub(super) fn error(status: StatusCode, reason: impl std::fmt::Display) -> Self {
        Self::json(status, &json!({ "error": reason.to_string() }))
    }

    pub(super) fn bad_request(reason: &str) -> Self {
        Self::error(StatusCode::BAD_REQUEST, reason)
    }

    pub(super) fn too_large(reason: &str) -> Self {
        Self::error(StatusCode::PAYLOAD_TOO_LARGE, reason)
    }

    pub(super) fn conflict(reason: impl std::fmt::Display) -> Self {
        Self::error(StatusCode::CONFLICT, reason)
    }

    pub(super) fn unauthorized() -> Self {
        let reason = "this node requires a token: send 'Authorization: Bearer TOKEN' or the parameter token";
        Self::error(StatusCode::UNAUTHORIZED, reason).with_header("www-authenticate", "Bearer")
    }

    /// Returns the error for an operation that only the leader performs. `leader` is the leader's HTTP
    /// address, if it is known.
    pub(super) fn not_leader(leader: Option<&str>) -> Self {
        let value = json!({ "error": "not the leader", "leader": leader });
        let response = Self::json(StatusCode::MISDIRECTED_REQUEST, &value);
        if let Some(leader) = leader { response.with_header("location", leader) } else { response }
    }

    fn unavailable(value: &Value) -> Self {
        Self::json(StatusCode::SERVICE_UNAVAILABLE, value).with_header("retry-after", "1")
    }

    /// Converts an unknown outcome to a retryable error. Use it for a step of an operation that becomes
    /// visible only later, so that nothing has changed whatever the step's outcome.
    pub(super) fn into_retryable(self) -> Self {
        match self.status {
            StatusCode::GATEWAY_TIMEOUT => Self::unavailable(
                &json!({ "error": "the leader changed or did not respond; nothing was changed, try again" }),
            ),
            _ => self,
        }
    }

    /// Returns the error for a request that may or may not have been applied.
    pub(super) fn unknown_outcome(value: &Value) -> Self {
        Self::json(StatusCode::GATEWAY_TIMEOUT, value)
    }

    pub(super) fn no_leader() -> Self {
        Self::unavailable(&json!({ "error": "no leader" }))
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        response.headers_mut().extend(self.headers);
        response
    }
}

impl From<RequestError> for BalsaResponse {
    fn from(error: RequestError) -> Self {
        let text = error.to_string();
        match error.http_status() {
            _ if error == RequestError::NoLeader => Self::no_leader(),
            StatusCode::GATEWAY_TIMEOUT => {
                Self::unknown_outcome(&json!({ "error": text, "outcome": "unknown" }))
            }
            StatusCode::SERVICE_UNAVAILABLE => Self::unavailable(&json!({ "error": text })),
            status => Self::error(status, text),
        }
    }
}

impl From<BodyError> for BalsaResponse {
    fn from(error: BodyError) -> Self {
        match error.http_status() {
            StatusCode::SERVICE_UNAVAILABLE => Self::unavailable(&json!({ "error": error.to_string() })),
            status => Self::error(status, error),
        }
    }
}

impl From<KeysError> for BalsaResponse {
    fn from(error: KeysError) -> Self {
        match error {
            KeysError::MoveOntoKeys { .. } => Self::conflict(
                "the store already contains keys; remove them, or pass replace=true to replace them with \
                 the snapshot's keys; nothing was changed",
            ),
            KeysError::MoveIncomplete { .. } | KeysError::LeaseNotFound { .. } => Self::unavailable(&json!({
                "error": "the operation took so long that part of it expired; nothing was changed, try again",
            })),
            KeysError::KeyTooLong { .. } | KeysError::ValueTooLong { .. } => {
                Self::error(StatusCode::PAYLOAD_TOO_LARGE, error)
            }
            _ => Self::error(StatusCode::INTERNAL_SERVER_ERROR, error),
        }
    }
}
