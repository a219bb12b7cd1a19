//! Installs the admin API on a server's ports, and decides what each port allows without credentials.
//!
//! Invariant: an unauthenticated client can do through the admin API only what the port's own protocol already
//! lets it do (see `docs/decisions/0053-one-admin-api.md`).

use std::sync::Arc;

use http::Request;
use quorate_admin_wire::{Mode, ServedApi};
use quorate_member::MemberHandle;
use quorate_net::listener::{
    Api, ApiHandler, ApiKind, ApiSet, BodyBudget, ListenConfig, RequestBody, ResponseFuture, ShutdownSignal,
    not_found,
};
use quorate_tls::TlsSettings;

use crate::access::{AnonymousAccess, PortPolicy};
use crate::api::{AdminApi, AdminState};
use crate::audit::AuditLog;
use crate::config::AdminConfig;

/// The ports that share one set of APIs.
struct PortGroup {
    apis: ApiSet,
    /// Whether other hosts can connect to one of the ports.
    is_exposed: bool,
    /// The number of the first port, or 0 if it has no fixed number, and whether that port uses TLS.
    port: u16,
    has_tls: bool,
}

/// The ports of a server, on which [`Self::serve`] installs the admin API.
pub struct AdminPorts {
    groups: Vec<PortGroup>,
    config: AdminConfig,
    audit: Arc<AuditLog>,
    bodies: BodyBudget,
    /// Whether the common name of a client certificate names a user on the main client ports.
    accepts_certificates: bool,
    /// Whether some ports serve another API than the main client ports do.
    has_other_apis: bool,
}

impl AdminPorts {
    #[must_use]
    pub fn new(
        listen: &ListenConfig,
        config: AdminConfig,
        audit: Arc<AuditLog>,
        client_tls: &TlsSettings,
        has_other_apis: bool,
    ) -> Self {
        let mut groups: Vec<PortGroup> = Vec::new();
        for port in &listen.ports {
            let is_exposed = port.address.addr().is_some_and(|addr| !addr.ip().is_loopback());
            match groups.iter_mut().find(|group| group.apis.is_same_set(&port.apis)) {
                Some(group) => group.is_exposed |= is_exposed,
                None => groups.push(PortGroup {
                    apis: port.apis.clone(),
                    is_exposed,
                    port: port.address.addr().map_or(0, |addr| addr.port()),
                    has_tls: port.tls.is_some(),
                }),
            }
        }
        let accepts_certificates = client_tls.client_cert_auth || client_tls.client_cert_optional;
        Self { groups, config, audit, bodies: listen.bodies.clone(), accepts_certificates, has_other_apis }
    }

    /// Makes the ports serve the admin API of this member. Call it after their own APIs are bound.
    pub fn serve(&self, handle: &MemberHandle) {
        let apis = self.groups.iter().flat_map(|group| group.apis.current()).collect();
        let (config, audit) = (self.config.clone(), Arc::clone(&self.audit));
        let state = Arc::new(AdminState::new(handle.clone(), config, audit, self.bodies.clone(), apis));
        for group in &self.groups {
            let kinds: Vec<ApiKind> = group.apis.current().iter().filter_map(|api| api.kind()).collect();
            // The console, the monitoring ports and the ports of an embedding program's own API have no kind.
            if let Some(&kind) = kinds.iter().min() {
                let (policy, served) = (self.policy(kind, group), self.served_apis(group));
                let api = AdminApi::new(Arc::clone(&state), policy, health_paths(kind), served);
                group.apis.set_first(Arc::new(api));
            }
        }
    }

    /// Returns the client APIs of all ports, beginning with those of `own`.
    fn served_apis(&self, own: &PortGroup) -> Vec<ServedApi> {
        let mut served = Vec::new();
        for group in &self.groups {
            let (port, has_tls, is_this_port) =
                (group.port, group.has_tls, group.apis.is_same_set(&own.apis));
            let names = group.apis.current().into_iter().filter_map(|api| api_name(api.kind()?));
            served.extend(names.map(|name| ServedApi { name: name.to_owned(), port, has_tls, is_this_port }));
        }
        served.retain(|api| api.is_this_port || api.port != 0);
        served.sort_by_key(|api| !api.is_this_port);
        served
    }

    /// Returns the policy of ports whose most capable API is `kind`.
    fn policy(&self, kind: ApiKind, group: &PortGroup) -> PortPolicy {
        let requires_token = group.apis.current().iter().any(|api| api.bearer_token().is_some());
        let anonymous = match kind {
            _ if requires_token => AnonymousAccess::Nothing,
            ApiKind::Colonies => AnonymousAccess::Nothing,
            ApiKind::Etcd2 if self.config.trusts_local_clients => AnonymousAccess::AllIfLocal,
            ApiKind::Etcd2 => AnonymousAccess::Status,
            ApiKind::EventStore if group.is_exposed && self.config.mode == Mode::Server => {
                AnonymousAccess::Status
            }
            // The other APIs may protect their data with their own keys, and a backup contains it.
            _ if group.is_exposed && self.has_other_apis => AnonymousAccess::AllButBackup,
            _ => AnonymousAccess::All,
        };
        let accepts_certificates = match kind {
            ApiKind::EventStore => true,
            // These ports have CAs of their own, whose certificates name no user.
            ApiKind::Colonies | ApiKind::Etcd2 => false,
            _ => self.accepts_certificates,
        };
        PortPolicy {
            anonymous,
            requires_token,
            accepts_certificates,
            any_user_sees_status: kind == ApiKind::Etcd3,
        }
    }
}

/// Returns the name of a client API, as in the setting `apis`.
fn api_name(kind: ApiKind) -> Option<&'static str> {
    match kind {
        ApiKind::Etcd3 => Some("etcd3"),
        ApiKind::EventStore => Some("eventstore"),
        ApiKind::Balsa => Some("balsa"),
        ApiKind::Etcd2 => Some("etcd2"),
        ApiKind::Colonies => Some("colonies"),
        ApiKind::Admin => None,
    }
}

/// Returns the monitoring endpoints that an API lacks.
fn health_paths(kind: ApiKind) -> &'static [&'static str] {
    match kind {
        ApiKind::Etcd3 => &[],
        ApiKind::EventStore => &["/livez", "/readyz"],
        ApiKind::Balsa => &["/livez", "/metrics"],
        ApiKind::Etcd2 | ApiKind::Colonies | ApiKind::Admin => &["/livez", "/readyz", "/metrics"],
    }
}

/// The only API of a port that is dedicated to administration. It serves nothing itself.
#[derive(Clone, Copy)]
pub struct AdminPortMarker;

impl Api for AdminPortMarker {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(*self)
    }

    fn kind(&self) -> Option<ApiKind> {
        Some(ApiKind::Admin)
    }
}

impl ApiHandler for AdminPortMarker {
    fn handles_path(&self, _: &str) -> bool {
        false
    }

    fn call(&self, _: Request<RequestBody>) -> ResponseFuture {
        Box::pin(std::future::ready(not_found()))
    }
}
