//! The client ports of an etcd v3 server, and the APIs that they serve.

use std::sync::Arc;

use quorate_member::{MemberHandle, RunningMember};
use quorate_net::listener::{Api, ApiSet, ListenConfig, RequestFilter};
use quorate_net::traces::Tracer;
use quorate_server::ports::{listen_config, metrics_ports, ports};
use quorate_server::server::ApiBinder;
use quorate_server::validation;
use quorate_tls::TlsAcceptor;

use super::config::with_default_options;
use super::validation::ValidatedConfig;
use crate::{self as etcd3, Etcd3Api};

/// Creates the etcd v2 API for a member. The last arguments are the size of the watch history, if it is
/// configured, and the quota in bytes.
pub type MakeV2Api = fn(&MemberHandle, &validation::ValidatedConfig, Option<u64>, u64) -> Arc<dyn Api>;
/// Creates the balsa API for a member. The last argument is the key prefix.
pub type MakeBalsaApi = fn(&MemberHandle, &validation::ValidatedConfig, &str) -> Arc<dyn Api>;

/// Other APIs that can share the client ports. They live in other crates, so the caller supplies those that
/// are compiled in.
#[derive(Clone, Copy, Default)]
pub struct ClientPortApis {
    pub v2: Option<MakeV2Api>,
    pub balsa: Option<MakeBalsaApi>,
}

/// Returns the ports of `quorate server`, in the order that
/// [`BoundAddrs::new`](quorate_server::ports::BoundAddrs::new) expects, and the binder that attaches a
/// running member's APIs to them. `traces` receives the traces of calls.
pub(super) fn etcd_ports(
    validated: &ValidatedConfig,
    tls: Option<&Arc<TlsAcceptor>>,
    traces: Option<Tracer>,
    client_port_apis: ClientPortApis,
) -> (ListenConfig, Box<dyn ApiBinder>) {
    // The APIs of the ordinary client ports, and those of the metrics and health ports.
    let (clients, monitoring) = (ApiSet::default(), ApiSet::default());
    let mut config = listen_config(&validated.server, tls, &clients);
    let is_split = !validated.server.listen_http.is_empty();
    config.ports.iter_mut().for_each(|port| port.request_filter = is_split.then_some(RequestFilter::Grpc));
    let mut http = ports(&validated.server.listen_http, tls, &clients);
    http.iter_mut().for_each(|port| port.request_filter = Some(RequestFilter::Web));
    let metrics = metrics_ports(&validated.server, tls, &monitoring);
    config.ports.extend(http.into_iter().chain(metrics));
    config.ports.iter_mut().for_each(|port| port.web = Some(validated.config.clients.web.clone()));
    let validated = validated.clone();
    let api_binder = move |member: &RunningMember| {
        let handle = &member.handle();
        let (apis, monitoring_api) = etcd_apis(handle, &validated, traces.as_ref(), client_port_apis);
        clients.replace(apis);
        monitoring.replace(vec![monitoring_api]);
        Ok(())
    };
    (config, Box::new(api_binder))
}

/// The memory budget for responses, as a multiple of the largest request. Any value that was written must be
/// readable, also as JSON, which needs several copies.
const RESPONSE_BUDGET_FACTOR: usize = 6;

/// Returns the APIs served to etcd clients, and separately the metrics and health API.
fn etcd_apis(
    handle: &MemberHandle,
    validated: &ValidatedConfig,
    traces: Option<&Tracer>,
    client_port_apis: ClientPortApis,
) -> (Vec<Arc<dyn Api>>, Arc<dyn Api>) {
    let (member, clients) = (&validated.server.config.member, &validated.config.clients);
    let client_cert_auth = validated.server.config.client_tls.client_cert_auth;
    let etcd3_base = validated.config.etcd3.clone();
    let config = etcd3::Config {
        response_bytes_max: etcd3_base
            .response_bytes_max
            .max(RESPONSE_BUDGET_FACTOR * member.request_bytes_max),
        request_bytes_max: member.request_bytes_max,
        initial_cluster_token: member.initial_cluster_token.clone(),
        election_timeout: member.election_timeout,
        watch_progress_interval: clients.watch_progress_interval,
        json_gateway: clients.json_gateway,
        slow_request: clients.slow_request,
        traces: traces.cloned(),
        access: etcd3::AccessConfig {
            token_time_to_live: clients.token_time_to_live,
            bcrypt_cost: clients.bcrypt_cost,
            client_cert_auth,
            jwt: validated.jwt.clone(),
        },
        bodies: validated.server.bodies.clone(),
        ..etcd3_base
    };
    let etcd3 = Etcd3Api::new(handle.clone(), config);
    let monitoring: Arc<dyn Api> = Arc::new(etcd3.monitoring_api());
    let mut apis: Vec<Arc<dyn Api>> = Vec::new();
    // These APIs handle only their own paths. The etcd v3 API handles all others.
    if let Some(make) = client_port_apis.v2.filter(|_| validated.config.enable_v2) {
        apis.push(make(
            handle,
            &validated.server,
            validated.config.v2_history_events,
            validated.config.etcd3.quota_bytes,
        ));
    }
    if let Some((make, prefix)) = client_port_apis.balsa.zip(validated.config.balsa_prefix.as_deref()) {
        // Both etcd and balsa define `/readyz`. List etcd's first so that it takes precedence.
        apis.extend([Arc::clone(&monitoring), make(handle, &validated.server, prefix)]);
    }
    apis.push(Arc::new(etcd3));
    (apis, monitoring)
}

/// Returns the etcd v3 API with default options, for a server whose main protocol is
/// another one.
#[must_use]
pub fn default_apis(handle: &MemberHandle, server: &validation::ValidatedConfig) -> Vec<Arc<dyn Api>> {
    let validated = ValidatedConfig {
        config: with_default_options(server.config.clone()),
        server: server.clone(),
        jwt: None,
    };
    etcd_apis(handle, &validated, None, ClientPortApis::default()).0
}
