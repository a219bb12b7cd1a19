//! The client ports of an etcd v3 server, and the APIs that they serve.

use std::sync::Arc;

use quorate_admin::backup::{self, BackupApi};
use quorate_member::{MemberHandle, RunningMember};
use quorate_net::listener::{Face, Faces, ListenConfig, Only};
use quorate_net::traces::Traces;
use quorate_server::plan;
use quorate_server::ports::{AdditionalPorts, listen_config, ports};
use quorate_server::server::Shows;
use quorate_tls::{Acceptor, TlsError};

use super::config::with_default_options;
use super::plan::Plan;
use crate::{self as etcd3, Etcd3};

/// Connections that ports for metrics and health may have when clients fill the member.
const METRICS_RESERVE: usize = 64;

/// Creates the etcd v2 API for a member. The last argument is the size of the watch history, if it is configured.
pub type MakeV2Api = fn(&MemberHandle, &plan::Plan, Option<u64>) -> Arc<dyn Face>;
/// Creates the balsa API for a member. The last argument is the key prefix.
pub type MakeBalsaApi = fn(&MemberHandle, &plan::Plan, &str) -> Arc<dyn Face>;

/// Other APIs that can share the client ports. They live in other crates, so the caller supplies those that are compiled in.
#[derive(Clone, Copy, Default)]
pub struct ClientPortApis {
    pub v2: Option<MakeV2Api>,
    pub balsa: Option<MakeBalsaApi>,
}

/// The ports of `quorate server`, in the order that [`Addrs::new`](quorate_server::ports::Addrs::new) expects, and what has them show a member. `traces`: where
/// traces of calls go.
pub(super) fn etcd_ports(
    plan: &Plan,
    tls: Option<&Arc<Acceptor>>,
    traces: Option<Traces>,
    others: ClientPortApis,
) -> Result<(ListenConfig, Box<dyn Shows>), TlsError> {
    // What all clients see that have no port of their own, and what those see who look after the member.
    let (clients, observation) = (Faces::default(), Faces::default());
    let mut config = listen_config(&plan.server, tls, &clients);
    let is_split = !plan.server.listen_http.is_empty();
    config.ports.iter_mut().for_each(|port| port.only = is_split.then_some(Only::Grpc));
    let mut http = ports(&plan.server.listen_http, tls, &clients);
    http.iter_mut().for_each(|port| port.only = Some(Only::Web));
    let mut metrics = ports(&plan.server.listen_metrics, tls, &observation);
    metrics.iter_mut().for_each(|port| port.reserve = METRICS_RESERVE);
    config.ports.extend(http.into_iter().chain(metrics));
    config.ports.iter_mut().for_each(|port| port.web = Some(plan.config.clients.web.clone()));
    let additional = AdditionalPorts::add(&plan.server, tls, &mut config)?;
    let plan = plan.clone();
    let shows = move |member: &RunningMember| {
        let handle = &member.handle();
        let (faces, observed) = etcd_faces(handle, &plan, traces.as_ref(), others);
        clients.replace(faces);
        observation.replace(vec![observed]);
        additional.serve(handle);
        Ok(())
    };
    Ok((config, Box::new(shows)))
}

/// The memory for answers is so many times the largest request: what was put must come back, also as JSON, of which several
/// copies are made.
const ANSWERS_OF_LARGEST: usize = 6;

/// What etcd's clients see, and what of it those do who look after the member.
fn etcd_faces(
    handle: &MemberHandle,
    plan: &Plan,
    traces: Option<&Traces>,
    others: ClientPortApis,
) -> (Vec<Arc<dyn Face>>, Arc<dyn Face>) {
    let (member, clients) = (&plan.server.config.member, &plan.config.clients);
    let client_cert_auth = plan.server.config.client_tls.client_cert_auth;
    let of_etcd3 = plan.config.etcd3.clone();
    let config = etcd3::Config {
        answer_bytes_max: of_etcd3.answer_bytes_max.max(ANSWERS_OF_LARGEST * member.request_bytes_max),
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
            jwt: plan.jwt.clone(),
        },
        bodies: plan.server.bodies.clone(),
        ..of_etcd3
    };
    let etcd3 = Etcd3::new(handle.clone(), config);
    let observation: Arc<dyn Face> = Arc::new(etcd3.observation());
    // What further ports guard by keys of their own, as Colonies' does, is not given to strangers on this one.
    let is_exposed =
        |(place, _): &(quorate_member::ListenAddress, _)| place.addr().is_some_and(|addr| !addr.ip().is_loopback());
    let asks =
        !plan.server.listen_faces.is_empty() && plan.server.listen_client.places.iter().any(is_exposed);
    let of_backups = backup::Config { requires_auth, accepts_certificates: client_cert_auth };
    let mut faces: Vec<Arc<dyn Face>> = vec![Arc::new(BackupApi::new(handle.clone(), of_backups))];
    // These take their own paths alone; etcd3 takes the rest.
    if let Some(make) = others.v2.filter(|_| plan.config.enable_v2) {
        faces.push(make(handle, &plan.server, plan.config.v2_history_events));
    }
    if let Some((make, prefix)) = others.balsa.zip(plan.config.balsa_prefix.as_deref()) {
        // Both have `/readyz`; here it is etcd's.
        faces.extend([Arc::clone(&observation), make(handle, &plan.server, prefix)]);
    }
    faces.push(Arc::new(etcd3));
    (faces, observation)
}

/// Returns the etcd v3 API with default options and the backup endpoint, for a server whose main protocol is another one.
#[must_use]
pub fn default_apis(handle: &MemberHandle, server: &plan::Plan) -> Vec<Arc<dyn Face>> {
    let plan =
        Plan { config: with_default_options(server.config.clone()), server: server.clone(), jwt: None };
    etcd_faces(handle, &plan, None, ClientPortApis::default()).0
}
