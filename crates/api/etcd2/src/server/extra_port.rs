//! The v2 API on a member that is not a machine of an etcd 0.4 cluster.

use std::sync::Arc;

use quorate_member::MemberHandle;
use quorate_net::listener::Api;
use quorate_server::ports::{ApiPort, PortServices};
use quorate_server::validation::ValidatedConfig;

use crate::{Config, Dialect, Etcd2Api};

/// The index after which the v2 tree starts. etcd 2.x and 3.4 store their members and version in the same
/// tree as client data, so a single etcd 3.4 member has used three indexes before the first client request.
const V2_INITIAL_INDEX: u64 = 3;

/// Returns ports for etcd 0.4 clients at `urls`. Writes are forwarded to the leader. Clients cannot be
/// redirected, because the member list contains only the members' other ports.
pub fn extra_port(name: &str, urls: impl IntoIterator<Item = impl Into<String>>) -> ApiPort {
    let config = Config { forward: true, ..Config::new(Dialect::V04, name) };
    ApiPort::new("listen-etcd2-urls", urls, move |handle, bodies| {
        Etcd2Api::new(handle.clone(), Config { bodies: bodies.clone(), ..config.clone() })
    })
}

/// Creates the API of etcd 2.x for the client ports of an etcd v3 server.
#[must_use]
pub fn v2_api(
    handle: &MemberHandle,
    validated: &ValidatedConfig,
    history_events: Option<u64>,
    quota_bytes: u64,
) -> Arc<dyn Api> {
    let config = Config { history_events, quota_bytes, ..Config::new(Dialect::V2, "") };
    api(handle, validated, config)
}

/// Returns ports that serve the API with these options. Those that follow from the server's settings, such as
/// the name, are filled in at the start.
#[must_use]
pub fn api_port(urls: Vec<String>, config: Config) -> ApiPort {
    ApiPort::with_services("etcd2.listen", urls, move |handle, validated| PortServices {
        api: api(handle, validated, config.clone()),
        protocol: None,
    })
}

fn api(handle: &MemberHandle, validated: &ValidatedConfig, config: Config) -> Arc<dyn Api> {
    let member = &validated.config.member;
    let config = Config {
        name: member.name.clone(),
        initial_cluster_token: member.initial_cluster_token.clone(),
        request_bytes_max: member.request_bytes_max,
        client_cert_auth: validated.config.client_tls.client_cert_auth,
        initial_index: if config.dialect == Dialect::V2 { V2_INITIAL_INDEX } else { 0 },
        is_gated: validated.config.authentication.is_some(),
        bodies: validated.bodies.clone(),
        ..config
    };
    Arc::new(Etcd2Api::new(handle.clone(), config))
}
