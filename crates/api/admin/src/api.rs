//! Routes the requests of the admin API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::ORIGIN;
use http::request::Parts;
use http::{Method, Request, Response};
use percent_encoding::percent_decode_str;
use quorate_admin_wire::{About, AdminError, AuditPage, AuthSetting, ErrorCode, PREFIX, ServedApi};
use quorate_member::MemberHandle;
use quorate_net::audit::{self, AuditGuard};
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, Body, BodyBudget, CrossSiteAccess, RequestBody, ResponseFuture, ShutdownSignal,
    into_head_response, not_allowed, read_full_body,
};
use quorate_net::passwords::PasswordHasher;
use quorate_replica::LogIndex;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::sync::Semaphore;

use crate::access::{Caller, Challenges, PortPolicy, Privilege};
use crate::audit::AuditLog;
use crate::config::AdminConfig;
use crate::error::{error_response, invalid, json_response, request_error};
use crate::health;
use crate::peer_reports::PeerReports;

const BODY_BYTES_MAX: usize = 256 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const AUDIT_RECORDS_DEFAULT: usize = 100;
const AUDIT_RECORDS_MAX: usize = 10_000;

/// The state that the admin API shares between all ports and threads of a member.
pub(crate) struct AdminState {
    pub handle: MemberHandle,
    pub config: AdminConfig,
    /// The other APIs of all ports.
    pub apis: Vec<Arc<dyn Api>>,
    pub passwords: PasswordHasher,
    pub challenges: Challenges,
    /// Held while a backup is being sent.
    pub backup_permit: Arc<Semaphore>,
    pub peer_reports: PeerReports,
    audit: Arc<AuditLog>,
    bodies: BodyBudget,
}

impl AdminState {
    pub fn new(
        handle: MemberHandle,
        config: AdminConfig,
        audit: Arc<AuditLog>,
        bodies: BodyBudget,
        apis: Vec<Arc<dyn Api>>,
    ) -> Self {
        let (passwords, challenges) = (PasswordHasher::new(config.bcrypt_cost), Challenges::new());
        let (backup_permit, peer_reports) = (Arc::new(Semaphore::new(1)), PeerReports::default());
        Self { handle, config, apis, passwords, challenges, backup_permit, peer_reports, audit, bodies }
    }

    pub fn serves(&self, kind: ApiKind) -> bool {
        self.apis.iter().any(|api| api.kind() == Some(kind))
    }
}

impl Caller {
    /// Begins the audit record of a change by this caller.
    pub fn audit(&self, action: &'static str, object: String) -> AuditGuard {
        audit::change("admin", self.name.as_deref(), action, object)
    }
}

/// The admin API on one group of ports.
#[derive(Clone)]
pub(crate) struct AdminApi {
    state: Arc<AdminState>,
    policy: PortPolicy,
    /// The monitoring endpoints that the port's own API lacks.
    health_paths: &'static [&'static str],
    /// The member's APIs, as seen from these ports.
    served: Arc<[ServedApi]>,
}

impl AdminApi {
    pub fn new(
        state: Arc<AdminState>,
        policy: PortPolicy,
        health_paths: &'static [&'static str],
        served: Vec<ServedApi>,
    ) -> Self {
        Self { state, policy, health_paths, served: served.into() }
    }
}

impl Api for AdminApi {
    fn thread_handler(&self, stopping: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(AdminHandler { api: self.clone(), stopping: stopping.clone() })
    }
}

/// The admin API's handler on one network thread.
#[derive(Clone)]
struct AdminHandler {
    api: AdminApi,
    stopping: ShutdownSignal,
}

impl ApiHandler for AdminHandler {
    fn trace_name(&self) -> Option<&'static str> {
        Some("admin")
    }

    fn handles_path(&self, path: &str) -> bool {
        path.starts_with(PREFIX) || self.api.health_paths.contains(&path)
    }

    fn ignores_request_filter(&self) -> bool {
        true
    }

    fn cross_site_access(&self, path: &str, _: Option<&str>) -> CrossSiteAccess {
        if path.starts_with(PREFIX) { CrossSiteAccess::Denied } else { CrossSiteAccess::SafeMethods }
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let handler = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let response = handler.respond(&head, body).await.unwrap_or_else(error_response);
            if head.method == Method::HEAD { into_head_response(response) } else { response }
        })
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    // serde's message may quote a value, which could be a password.
    serde_json::from_slice(if body.is_empty() { b"{}" } else { body }).map_err(|error| {
        let (line, column) = (error.line(), error.column());
        invalid(format!(
            "the body is not the JSON of this request at line {line}, column {column}; see docs/admin-api.md"
        ))
    })
}

fn query_parameter(head: &Parts, name: &str) -> Option<String> {
    let value = head.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

impl AdminHandler {
    async fn respond(&self, head: &Parts, body: RequestBody) -> Result<Response<Body>, AdminError> {
        let AdminApi { state, policy, .. } = &self.api;
        let Some(path) = head.uri.path().strip_prefix(PREFIX) else { return self.monitoring(head).await };
        // Even the origins that --cors allows must not administer the cluster.
        if head.headers.contains_key(ORIGIN) {
            return Err(ErrorCode::PermissionDenied.error("this request cannot be sent from a web page"));
        }
        if path == "about" {
            let version = env!("CARGO_PKG_VERSION").to_owned();
            let (mode, apis) = (state.config.mode, self.api.served.to_vec());
            return Ok(json_response(&About { version, challenge: state.challenges.issue(), mode, apis }));
        }
        let reservation = state.bodies.reservation();
        let body =
            tokio::time::timeout(BODY_TIMEOUT, read_full_body(body, BODY_BYTES_MAX, &reservation)).await;
        let body: Bytes = body
            .map_err(|_| invalid("timed out reading the request body"))?
            .map_err(|error| invalid(error.to_string()))?;
        let is_status = head.method == Method::GET && matches!(path, "status" | "members");
        // A paused member cannot catch up, and these requests are the way to recover it.
        let is_recovery = matches!(path, "backup" | "skip-entry") && state.handle.status().paused.is_some();
        if is_status || path == "audit" {
            // After a restart, the users may be missing until the log has been replayed.
            state.handle.replayed().await.or_else(|error| match state.handle.status().leader {
                None if is_status => Ok(()),
                _ => Err(request_error(error)),
            })?;
        } else if !is_recovery {
            health::confirm_quorum(&state.handle).await?;
        }
        let needed = match path {
            _ if is_status => Privilege::Status,
            // The audit log names keys and streams of all APIs.
            "backup" | "audit" => Privilege::Backup,
            _ => Privilege::Manage,
        };
        let caller = state.authorize(*policy, head, &body, needed).await?;
        self.route(head, path, &body, caller).await
    }

    async fn route(
        &self,
        head: &Parts,
        path: &str,
        body: &[u8],
        caller: Caller,
    ) -> Result<Response<Body>, AdminError> {
        let state = &self.api.state;
        let segments: Vec<_> =
            path.split('/').map(|part| percent_decode_str(part).decode_utf8_lossy()).collect();
        let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
        Ok(match (head.method.as_str(), &segments[..]) {
            ("GET", ["status"]) => json_response(&state.cluster_status().await),
            ("GET", ["members"]) => {
                json_response(&json!({ "members": state.cluster_status().await.members }))
            }
            ("POST", ["members"]) => json_response(&state.add_member(&caller, parse(body)?).await?),
            ("DELETE", ["members", name]) => json_response(&state.remove_member(&caller, name).await?),
            ("POST", ["members", name, "promote"]) => {
                json_response(&state.promote_member(&caller, name).await?)
            }
            ("POST", ["members", name, "replace"]) => {
                json_response(&state.replace_member(caller, name, parse(body)?).await?)
            }
            ("GET", ["users"]) => json_response(&state.users()),
            ("POST", ["users"]) => json_response(&state.add_user(&caller, parse(body)?).await?),
            ("GET", ["users", name]) => json_response(&state.user(name)?),
            ("PATCH", ["users", name]) => {
                json_response(&state.update_user(&caller, name, parse(body)?).await?)
            }
            ("DELETE", ["users", name]) => json_response(&state.remove_user(&caller, name).await?),
            ("GET", ["roles"]) => json_response(&state.roles()),
            ("POST", ["roles"]) => json_response(&state.add_role(&caller, parse(body)?).await?),
            ("GET", ["roles", name]) => json_response(&state.role(name)?),
            ("PATCH", ["roles", name]) => {
                json_response(&state.update_role(&caller, name, parse(body)?).await?)
            }
            ("DELETE", ["roles", name]) => json_response(&state.remove_role(&caller, name).await?),
            ("GET", ["auth"]) => {
                json_response(&AuthSetting { is_enabled: state.handle.feed().auth_check().enabled })
            }
            ("PUT", ["auth"]) => json_response(&state.set_auth(&caller, parse(body)?).await?),
            ("POST", ["erasures"]) => json_response(&state.request_erasure(&caller).await?),
            ("GET", ["erasures", number]) => json_response(&state.erasure_status(number).await?),
            ("GET", ["audit"]) => json_response(&self.audit_page(head).await?),
            ("POST", ["backup"]) => Arc::clone(state).backup(&caller, self.stopping.clone()).await?,
            ("POST", ["skip-entry"]) => self.skip_entry(head, &caller).await?,
            (_, ["backup" | "skip-entry"]) => not_allowed("POST"),
            (method, _) => {
                let message = format!("the admin API has no {method} {PREFIX}{path}; see docs/admin-api.md");
                return Err(ErrorCode::NotFound.error(message));
            }
        })
    }

    async fn monitoring(&self, head: &Parts) -> Result<Response<Body>, AdminError> {
        let AdminApi { state, policy, .. } = &self.api;
        Ok(match head.uri.path() {
            _ if !matches!(head.method, Method::GET | Method::HEAD) => not_allowed("GET, HEAD"),
            "/livez" => health::liveness(&state.handle),
            "/readyz" if state.config.requires_auth && !state.handle.feed().auth_check().enabled => {
                return Err(ErrorCode::Unavailable.error("the first users have not been created yet"));
            }
            "/readyz" => health::readiness(&state.handle).await,
            _ => {
                if policy.requires_token {
                    state.authorize(*policy, head, b"", Privilege::Status).await?;
                }
                health::metrics(&state.handle).await
            }
        })
    }

    /// Has the cluster skip the entry at which apply is paused. See "Apply is paused" in
    /// `docs/troubleshooting.md`.
    async fn skip_entry(&self, head: &Parts, caller: &Caller) -> Result<Response<Body>, AdminError> {
        let index: Option<u64> = query_parameter(head, "index").and_then(|index| index.parse().ok());
        let index = index.ok_or_else(|| invalid("the query must be index=N, where N is a log index"))?;
        tracing::warn!(index, "an operator requested to skip a log entry");
        let record = caller.audit("log.skip-entry", index.to_string());
        record.finish(self.api.state.handle.skip_entry(LogIndex(index)).await).map_err(request_error)?;
        Ok(json_response(&json!({ "skipped": index })))
    }

    async fn audit_page(&self, head: &Parts) -> Result<AuditPage, AdminError> {
        let limit =
            query_parameter(head, "limit").map_or(Some(AUDIT_RECORDS_DEFAULT), |limit| limit.parse().ok());
        let limit = limit
            .filter(|limit| *limit <= AUDIT_RECORDS_MAX)
            .ok_or_else(|| invalid(format!("the limit must be a number up to {AUDIT_RECORDS_MAX}")))?;
        let (log, text) =
            (Arc::clone(&self.api.state.audit), query_parameter(head, "match").unwrap_or_default());
        let read = tokio::task::spawn_blocking(move || log.recent(limit, &text)).await;
        let records = read.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        Ok(AuditPage {
            records: records
                .map_err(|error| ErrorCode::Failed.error(format!("cannot read the audit log: {error}")))?,
        })
    }
}
