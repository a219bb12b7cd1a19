//! The administrative endpoints that etcd 0.4 serves on its peer port: versions, the list of machines, the
//! cluster settings, and removal of a machine.
//!
//! Quorate machines join through their own protocol on the same port. An etcd 0.4 machine cannot join, and
//! gets an error that says so.

mod leader;
mod registry;
mod settings;

use std::sync::Arc;

use http::{Method, Request, Response, StatusCode};
use quorate_admin::audit::change_membership;
use quorate_member::MemberHandle;
use quorate_net::listener::{
    Api, ApiHandler, Body, BodyBudget, JSON, RequestBody, ResponseFuture, ShutdownSignal, TEXT, not_found,
    reply,
};
use quorate_replica::{Member, MembershipRejection, MembershipRequest, RequestError};

use self::registry::{MACHINES, STANDBYS};
use super::audit::API;
use super::errors::{Error, KEY_NOT_FOUND, PROMOTION_FAILED, RAFT_INTERNAL};
use super::json::array;
use super::{Dialect, HandlerResult, form, method_not_allowed, text_response};

pub use self::leader::run_leader_duties;
pub use self::registry::{MachineRegistry, RegistryError, percent_encoded};
pub use self::settings::{ClusterSettings, ClusterSettingsError};

/// The store version, which etcd 0.4 machines compare before they join.
const STORE_VERSION: &str = "2";
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The memory budget for partially received request bodies.
const BODIES_BYTES_MAX: usize = 4 << 20;
const ADMIN: &str = "/v2/admin/";
const ADMIN_MACHINES: &str = "/v2/admin/machines";
/// The error message for an etcd 0.4 machine that tries to take part.
const ETCD_0_4_UNSUPPORTED: &str = "this cluster runs Quorate, which an etcd 0.4 machine cannot join; start 'quorate etcd2' with the \
     same flags and an empty data directory instead";

/// The configuration of the peer port's HTTP API.
#[derive(Clone, Debug)]
pub struct Config {
    /// This machine's name.
    pub name: String,
    /// The URL at which clients reach this machine.
    pub client_url: String,
    /// The settings with which the cluster was bootstrapped.
    pub bootstrap_settings: ClusterSettings,
    /// If set, all requests that would change the cluster are rejected.
    pub closed: bool,
}

/// The HTTP API of the peer port.
#[derive(Clone)]
pub struct PeerApi(Arc<PeerApiState>);

struct PeerApiState {
    handle: MemberHandle,
    registry: MachineRegistry,
    config: Config,
    bodies: BodyBudget,
}

impl PeerApi {
    #[must_use]
    pub fn new(handle: MemberHandle, config: Config) -> Self {
        let registry = MachineRegistry { handle: handle.clone() };
        Self(Arc::new(PeerApiState { handle, registry, config, bodies: BodyBudget::new(BODIES_BYTES_MAX) }))
    }
}

impl Api for PeerApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for PeerApi {
    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let state = Arc::clone(&self.0);
        Box::pin(async move {
            let result = state.route(request).await;
            result.unwrap_or_else(|error| error.response(Dialect::V04))
        })
    }
}

fn json(body: String) -> Response<Body> {
    reply(StatusCode::OK, JSON, body)
}

impl PeerApiState {
    /// Checks that the cluster may be changed through this port. The port has no authentication, so it allows
    /// changes only if clients need none either.
    async fn check_changes_allowed(&self) -> Result<(), Error> {
        self.handle.read_index().await.map_err(internal_error)?;
        let reason = if self.config.closed {
            "this machine was started with -closed and accepts no cluster changes"
        } else if quorate_models::is_auth_enabled(&self.handle.store().read()) {
            "this cluster requires authentication, which the peer port does not support; change the \
             membership as root on the client port"
        } else {
            return Ok(());
        };
        Err(Error::new(RAFT_INTERNAL, reason).with_status(StatusCode::FORBIDDEN))
    }

    async fn route(&self, request: Request<RequestBody>) -> HandlerResult {
        let path = request.uri().path().to_owned();
        let method = request.method().clone();
        let is_cluster_endpoint =
            ["/promote", "/remove/", ADMIN].iter().any(|prefix| path.starts_with(prefix));
        if is_cluster_endpoint && !matches!(method, Method::GET | Method::HEAD) {
            self.check_changes_allowed().await?;
        }
        match path.as_str() {
            "/name" => return Ok(text_response(self.config.name.clone())),
            "/version" => return Ok(text_response(STORE_VERSION)),
            "/etcdURL" => return Ok(text_response(self.config.client_url.clone())),
            // The store always has the latest version, so there is nothing to upgrade.
            "/upgrade" => return Ok(text_response("")),
            "/v2/admin/config" => return self.handle_settings(method, request.into_body()).await,
            "/vote" | "/log" | "/log/append" | "/snapshot" | "/snapshotRecovery" => {
                return Ok(reply(StatusCode::NOT_IMPLEMENTED, TEXT, format!("{ETCD_0_4_UNSUPPORTED}\n")));
            }
            "/join" if method == Method::POST => {
                return Err(
                    Error::new(RAFT_INTERNAL, ETCD_0_4_UNSUPPORTED).with_status(StatusCode::BAD_REQUEST)
                );
            }
            "/promote" if method == Method::POST => return self.promote().await,
            "/join" | "/promote" => return Ok(method_not_allowed()),
            ADMIN_MACHINES if method == Method::GET => return Ok(json(self.machines())),
            ADMIN_MACHINES => return Ok(method_not_allowed()),
            _ => {}
        }
        if let Some(version) = path.strip_prefix("/version/").and_then(|rest| rest.strip_suffix("/check")) {
            let status = if version == STORE_VERSION { StatusCode::OK } else { StatusCode::FORBIDDEN };
            return Ok(reply(status, TEXT, ""));
        }
        if let Some(name) = path.strip_prefix("/remove/") {
            return match method {
                Method::DELETE => self.remove(name).await,
                _ => Ok(method_not_allowed()),
            };
        }
        if let Some(name) = path.strip_prefix(ADMIN_MACHINES).and_then(|rest| rest.strip_prefix('/')) {
            return match method {
                Method::GET => Ok(json(self.machine(name))),
                Method::DELETE => self.remove(name).await,
                // This is how an etcd 0.4 machine asks to join.
                Method::PUT => Err(internal_error(ETCD_0_4_UNSUPPORTED).with_status(StatusCode::BAD_REQUEST)),
                _ => Ok(method_not_allowed()),
            };
        }
        Ok(not_found())
    }

    // ---- machines ----

    fn machine_json(&self, member: &Member) -> String {
        let first =
            |urls: &[String]| serde_json::Value::from(urls.first().cloned().unwrap_or_default()).to_string();
        let (mode, state) = if member.is_learner {
            ("standby", "standby")
        } else if self.handle.status().leader == Some(member.id) {
            ("peer", "leader")
        } else {
            ("peer", "follower")
        };
        format!(
            "{{\"name\":{},\"mode\":\"{mode}\",\"state\":\"{state}\",\"clientURL\":{},\"peerURL\":{}}}",
            serde_json::Value::from(member.name.clone()),
            first(&member.client_urls),
            first(&member.peer_urls)
        )
    }

    fn machines(&self) -> String {
        let members = self.handle.members();
        let mut members: Vec<&Member> = members.iter().collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        array(members.into_iter().map(|member| self.machine_json(member)))
    }

    fn machine(&self, name: &str) -> String {
        let members = self.handle.members();
        members
            .iter()
            .find(|member| member.name == name)
            .map_or("null".to_owned(), |member| self.machine_json(member))
    }

    async fn remove(&self, name: &str) -> HandlerResult {
        self.handle.read_index().await.map_err(internal_error)?;
        let members = self.handle.members();
        let Some(member) = members.iter().find(|member| member.name == name) else {
            return Err(Error::new(KEY_NOT_FOUND, name.to_owned()));
        };
        tracing::info!(name, member = %member.id, "removing a machine as requested on the peer port");
        match change_membership(&self.handle, API, None, MembershipRequest::Remove { id: member.id }).await {
            // A concurrent request may already have removed the member.
            Ok(_) | Err(RequestError::Rejected { reason: MembershipRejection::NotFound }) => {}
            Err(error) => return Err(internal_error(error)),
        }
        for directory in [MACHINES, STANDBYS] {
            self.registry.remove(directory, name).await.map_err(internal_error)?;
        }
        Ok(text_response(""))
    }

    /// Promotes this machine to a voter if it is a standby.
    async fn promote(&self) -> HandlerResult {
        let this = self.handle.identity().member;
        if !self.handle.status().is_learner {
            return Ok(text_response(""));
        }
        match change_membership(&self.handle, API, None, MembershipRequest::Promote { id: this }).await {
            Ok(_) => Ok(text_response("")),
            Err(error) => Err(Error::new(PROMOTION_FAILED, error.to_string())),
        }
    }

    // ---- settings ----

    async fn handle_settings(&self, method: Method, body: RequestBody) -> HandlerResult {
        let stored = self.registry.settings(self.config.bootstrap_settings);
        if method == Method::GET {
            return Ok(json(stored.await.map_err(internal_error)?.json()));
        }
        if method != Method::PUT {
            return Ok(method_not_allowed());
        }
        let reservation = self.bodies.reservation();
        let body = form::read_body(body, BODY_BYTES_MAX, &reservation).await?;
        self.handle.read_index().await.map_err(internal_error)?;
        let changed = stored.await.map_err(internal_error)?.merged_with(&body);
        let changed = changed.map_err(|error| internal_error(error).with_status(StatusCode::BAD_REQUEST))?;
        let record = quorate_net::audit::change(API, None, "cluster.settings", changed.json());
        self.registry.put_settings(changed).await.map_err(internal_error)?;
        record.done();
        Ok(json(changed.json()))
    }
}

/// Converts a failure of the member or the tree to a v2 error.
fn internal_error(error: impl ToString) -> Error {
    Error::new(RAFT_INTERNAL, error.to_string())
}
