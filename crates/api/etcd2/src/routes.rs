//! Routes requests to their handlers in each dialect.

use std::sync::Arc;

use http::header::{CONTENT_LENGTH, HeaderValue, LOCATION};
use http::{Method, Response, StatusCode, request};
use quorate_net::forms::unescape;
use quorate_net::listener::{Body, BodyReservation, JSON, RequestBody, TEXT, not_allowed, not_found, reply};

use super::auth::RequiredPermission;
use super::errors::{Error, INVALID_FORM};
use super::form::{self, Form};
use super::json::quoted;
use super::params::{self, KeysRequest};
use super::{Dialect, Etcd2Thread, HandlerResult, VERSION_04, is_read, keys, set_header, text_response};

/// The factor by which percent-encoding can expand a value.
const ESCAPED_FACTOR: usize = 3;
/// The allowance for a form's other fields.
const FORM_EXTRA_BYTES: usize = 64 * 1024;
/// A larger form is read only after the request has been authorized.
const UNAUTHORIZED_FORM_BYTES_MAX: usize = 16 * 1024;

/// Returns whether a request has a form that is large or of unknown length.
fn may_have_large_form(head: &request::Parts) -> bool {
    let length = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    matches!(head.method, Method::PUT | Method::POST)
        && length.is_none_or(|length: usize| length > UNAUTHORIZED_FORM_BYTES_MAX)
}

/// Returns an error in the format that etcd 2.x uses outside `/v2/keys`.
pub(super) fn message_response(status: StatusCode, message: &str) -> Response<Body> {
    reply(status, JSON, format!(r#"{{"message":{}}}"#, quoted(message)))
}

/// Returns the part of `path` under `prefix`, which must not end with a slash.
fn strip_path_prefix<'a>(path: &'a [u8], prefix: &str) -> Option<&'a [u8]> {
    let rest = path.strip_prefix(prefix.as_bytes())?;
    (rest.is_empty() || rest.starts_with(b"/")).then_some(rest)
}

impl Etcd2Thread {
    /// Redirects the client to the same path on another machine.
    pub(super) fn redirect(to: &str, head: &request::Parts) -> Response<Body> {
        let path_and_query = head.uri.path_and_query().map_or("/", |path_and_query| path_and_query.as_str());
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        if let Ok(location) = HeaderValue::from_str(&format!("{}{path_and_query}", to.trim_end_matches('/')))
        {
            response.headers_mut().insert(LOCATION, location);
        }
        response
    }

    /// Returns this request's reservation in the memory budget for bodies.
    pub(super) fn body_reservation(&self, head: &request::Parts) -> BodyReservation {
        head.extensions
            .get::<BodyReservation>()
            .cloned()
            .unwrap_or_else(|| self.shared.config.bodies.reservation())
    }

    async fn form(&self, head: &request::Parts, body: RequestBody) -> Result<Form, Error> {
        let config = &self.shared.config;
        let reservation = self.body_reservation(head);
        let bytes_max =
            config.request_bytes_max.saturating_mul(ESCAPED_FACTOR).saturating_add(FORM_EXTRA_BYTES);
        let form = tokio::time::timeout(
            config.request_timeout,
            form::read_form(head, body, bytes_max, &reservation),
        )
        .await;
        form.unwrap_or_else(|_| {
            let timeout = Error::new(INVALID_FORM, "timed out reading the request");
            Err(timeout.with_status(StatusCode::REQUEST_TIMEOUT))
        })
    }

    /// Handles a `/v2/keys` request: reads its form and performs the requested operation.
    async fn handle_keys(
        self: &Arc<Self>,
        head: &request::Parts,
        key: &[u8],
        body: RequestBody,
    ) -> HandlerResult {
        if may_have_large_form(head)
            && let Err(error) = self.authorize_key(head, key).await
        {
            body.discard().await;
            return Err(error);
        }
        let parsed = async {
            let form = self.form(head, body).await?;
            let operation = params::parse_request(self.dialect(), &head.method, &form)?;
            Ok((operation, keys::parse_path(key)?))
        };
        let (operation, path) = parsed.await.map_err(|error: Error| self.with_dialect_index(error))?;
        let permission = RequiredPermission::for_key(head, key, &path, operation.is_recursive());
        if !matches!(operation, KeysRequest::Write(_)) {
            self.wait_until_readable().await?;
        }
        match operation {
            KeysRequest::Get(get) => self.get(head, path, get, &permission).await,
            KeysRequest::Watch(watch) => {
                self.authorize(head, &permission).await?;
                self.watch(head, path, watch).await
            }
            KeysRequest::Write(write) => self.write(head, path, write, &permission).await,
        }
    }

    /// Checks the permission that every request for `key` needs, regardless of its parameters.
    async fn authorize_key(&self, head: &request::Parts, key: &[u8]) -> Result<(), Error> {
        let path = keys::parse_path(key).map_err(|error| self.with_dialect_index(error))?;
        self.authorize(head, &RequiredPermission::for_key(head, key, &path, false)).await?;
        Ok(())
    }

    /// Adds the tree's index to a parse error in the 0.4 dialect. etcd 2.x does not report it for such
    /// errors.
    fn with_dialect_index(&self, error: Error) -> Error {
        match self.dialect() {
            Dialect::V04 => error.at_index(self.index()),
            Dialect::V2 => error,
        }
    }

    pub(super) async fn route_04(
        self: &Arc<Self>,
        head: &request::Parts,
        body: RequestBody,
    ) -> HandlerResult {
        let path =
            unescape(head.uri.path().as_bytes(), false).map_err(|bad| self.with_dialect_index(bad.into()))?;
        let method = &head.method;
        if let Some(key) = strip_path_prefix(&path, "/v2/keys") {
            let allowed = [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE];
            return if allowed.contains(method) {
                self.handle_keys(head, key, body).await
            } else {
                Ok(not_found())
            };
        }
        // etcd 0.4 has no users. If a 2.x port on the same tree has enabled authentication, these endpoints
        // must not bypass it.
        let key_endpoints = ["/v1/keys", "/v1/watch", "/mod/v2", "/v2/speedTest"];
        if key_endpoints.iter().any(|prefix| strip_path_prefix(&path, prefix).is_some()) {
            self.wait_until_readable().await?;
            self.authorize(head, &RequiredPermission::Root).await?;
        }
        if let Some(key) = strip_path_prefix(&path, "/v1/keys") {
            let form = self.form(head, body).await.map_err(|error| self.with_dialect_index(error))?;
            return self.v1_keys(head, keys::parse_path(key)?, &form).await;
        }
        if let Some(key) = strip_path_prefix(&path, "/v1/watch") {
            let form = self.form(head, body).await.map_err(|error| self.with_dialect_index(error))?;
            return self.v1_watch(method, keys::parse_path(key)?, &form).await;
        }
        if let Some(key) = strip_path_prefix(&path, "/mod/v2/lock") {
            return self.handle_lock(method, key, &self.form(head, body).await?).await;
        }
        if let Some(key) = strip_path_prefix(&path, "/mod/v2/leader") {
            return self.handle_leader(method, key, &self.form(head, body).await?).await;
        }
        if !is_read(method) {
            return Ok(not_found());
        }
        match head.uri.path() {
            "/health" => Ok(self.health().await),
            "/version" => Ok(text_response(VERSION_04)),
            "/v1/leader" | "/v2/leader" => self.leader_text().await,
            "/v1/machines" | "/v1/peers" | "/v2/machines" | "/v2/peers" => Ok(self.machines_text().await),
            "/v1/stats/self" | "/v2/stats/self" => self.self_stats().await,
            "/v1/stats/leader" | "/v2/stats/leader" => self.leader_stats(head).await,
            "/v1/stats/store" | "/v2/stats/store" => Ok(self.store_stats()),
            "/v2/speedTest" => self.speed_test().await,
            path if strip_path_prefix(path.as_bytes(), "/mod/dashboard").is_some() => Ok(reply(
                StatusCode::NOT_IMPLEMENTED,
                TEXT,
                "there is no dashboard; its data is available at /v2/stats/self, /v2/stats/leader and \
                 /v2/stats/store\n",
            )),
            path if strip_path_prefix(path.as_bytes(), "/debug").is_some() => {
                Ok(reply(StatusCode::NOT_IMPLEMENTED, TEXT, "tracing is not available on this port\n"))
            }
            _ => Ok(not_found()),
        }
    }

    /// Reports whether this machine can serve requests, in the format of later etcd versions. etcd 0.4 has no
    /// such endpoint.
    async fn health(&self) -> Response<Body> {
        let reason = match self.handle().check_progress() {
            Ok(()) => self.handle().read_index().await.err().map(|error| error.to_string()),
            Err(stall) => Some(stall.to_string()),
        };
        let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let (healthy, reason) = (reason.is_none(), quoted(reason.unwrap_or_default()));
        reply(status, JSON, format!(r#"{{"health":"{healthy}","reason":{reason}}}"#))
    }

    /// Adds the cluster ID header, which etcd 2.x includes in its responses.
    pub(super) fn with_cluster_id(&self, mut response: Response<Body>) -> Response<Body> {
        set_header(
            response.headers_mut(),
            "x-etcd-cluster-id",
            &self.handle().identity().cluster.to_string(),
        );
        response
    }

    pub(super) async fn route_2(self: &Arc<Self>, head: &request::Parts, body: RequestBody) -> HandlerResult {
        let path = unescape(head.uri.path().as_bytes(), false)?;
        let method = &head.method;
        if let Some(key) = strip_path_prefix(&path, "/v2/keys") {
            let allowed = [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE];
            let result = if allowed.contains(method) {
                self.handle_keys(head, key, body).await
            } else {
                return Ok(not_allowed("HEAD,GET,PUT,POST,DELETE"));
            };
            return Ok(self.with_cluster_id(result.unwrap_or_else(|error| error.response(Dialect::V2))));
        }
        if strip_path_prefix(&path, "/v2/members").is_some() {
            return Ok(self.handle_members(head, body).await);
        }
        if let Some(subject) = strip_path_prefix(&path, "/v2/auth") {
            return Ok(self.handle_auth(head, subject, body).await);
        }
        let get = method == Method::GET;
        match head.uri.path() {
            "/v2/machines" if is_read(method) => Ok(self.machines_text().await),
            "/v2/machines" => Ok(not_allowed("GET,HEAD")),
            "/v2/stats/self" if get => self.self_stats().await,
            "/v2/stats/leader" if get => self.leader_stats(head).await,
            "/v2/stats/store" if get => Ok(self.store_stats()),
            "/v2/stats/self" | "/v2/stats/leader" | "/v2/stats/store" => Ok(not_allowed("GET")),
            _ => Ok(not_found()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_matches_only_whole_path_segments() {
        for (path, rest) in [
            ("/v2/keys", Some("")),
            ("/v2/keys/", Some("/")),
            ("/v2/keys/a/b", Some("/a/b")),
            ("/v2/keysa", None),
            ("/v1/keys/a", None),
        ] {
            assert_eq!(strip_path_prefix(path.as_bytes(), "/v2/keys"), rest.map(str::as_bytes), "{path}");
        }
    }
}
