//! The ports of a server's clients, and what they show of its member.
//!
//! Invariant: all ports show one member at a time: when it moves to another cluster, [`Shows::show`] gives all of them its new
//! handle.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::backup::{self, Backups};
use quorate_api_balsa::{self as balsa, Balsa};
use quorate_api_etcd2::{self as etcd2, Dialect, Etcd2};
use quorate_api_etcd3::{self as etcd3, Etcd3};
use quorate_member::{Handle, Place, Running};
use quorate_net::listener::{BodyBudget, Face, Faces, ListenConfig, ListenPort, Only};
use quorate_net::traces::Traces;
use quorate_tls::{Acceptor, TlsError};

use crate::config::Config;
use crate::plan::Plan;
use crate::server::Shows;
use crate::tls::{self, Places};

/// An interval of zero asks for no signs of life at all.
const KEEPALIVE_NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// Connections that ports for metrics and health may have when clients fill the member.
const METRICS_RESERVE: usize = 64;

type MakeFace = dyn Fn(&Handle, &BodyBudget) -> Arc<dyn Face> + Send + Sync;

/// Ports with a face of their own, besides those of etcd's clients: see [`Config::face_port`](crate::Config::face_port).
#[derive(Clone)]
pub struct FacePort {
    pub(crate) setting: &'static str,
    pub(crate) urls: Vec<String>,
    /// `None`: that of the other client ports.
    pub(crate) tls: Option<tls::Settings>,
    face: Arc<MakeFace>,
}

impl FacePort {
    /// Listens at `urls`, with the TLS of the other client ports where they start with `https://`. `setting` names them in
    /// errors. `face` makes what they show of a member: once at the start, and again where the member was joined to another
    /// cluster. It gets the memory that all clients of the member share for requests that have not come whole.
    pub fn new<F: Face>(
        setting: &'static str,
        urls: impl IntoIterator<Item = impl Into<String>>,
        face: impl Fn(&Handle, &BodyBudget) -> F + Send + Sync + 'static,
    ) -> Self {
        let urls = urls.into_iter().map(Into::into).collect();
        Self {
            setting,
            urls,
            tls: None,
            face: Arc::new(move |handle, bodies| Arc::new(face(handle, bodies))),
        }
    }

    /// TLS of its own, in place of that of the other client ports.
    #[must_use]
    pub fn tls(self, settings: tls::Settings) -> Self {
        Self { tls: Some(settings), ..self }
    }
}

impl fmt::Debug for FacePort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("FacePort").field("setting", &self.setting).field("urls", &self.urls).finish()
    }
}

/// The ports of `quorate server`, in the order that [`Addrs::new`] expects, and what has them show a member. `traces`: where
/// traces of calls go.
pub(crate) fn etcd_ports(
    plan: &Plan,
    tls: Option<&Arc<Acceptor>>,
    traces: Option<Traces>,
) -> Result<(ListenConfig, Box<dyn Shows>), TlsError> {
    // What all clients see that have no port of their own, and what those see who look after the member.
    let (clients, observation) = (Faces::default(), Faces::default());
    let own: Vec<Faces> = plan.listen_faces.iter().map(|_| Faces::default()).collect();
    let mut config = listen_config(plan, tls, &clients);
    let is_split = !plan.listen_http.is_empty();
    config.ports.iter_mut().for_each(|port| port.only = is_split.then_some(Only::Grpc));
    let mut http = ports(&plan.listen_http, tls, &clients);
    http.iter_mut().for_each(|port| port.only = Some(Only::Web));
    let mut metrics = ports(&plan.listen_metrics, tls, &observation);
    metrics.iter_mut().for_each(|port| port.reserve = METRICS_RESERVE);
    config.ports.extend(http.into_iter().chain(metrics));
    config.ports.iter_mut().for_each(|port| port.web = Some(plan.config.clients.web.clone()));
    for ((port, places), faces) in plan.config.face_ports.iter().zip(&plan.listen_faces).zip(&own) {
        let own = port.tls.clone().filter(|_| tls::has_tls(places));
        let own = own.map(|settings| tls::acceptor(plan, &tls::Listen { places: places.clone(), settings }));
        config.ports.extend(ports(places, own.transpose()?.as_ref().or(tls), faces));
    }
    let plan = plan.clone();
    let shows = move |member: &Running| {
        let handle = &member.handle();
        let (faces, observed) = etcd_faces(handle, &plan, traces.as_ref());
        clients.replace(faces);
        observation.replace(vec![observed]);
        for (port, faces) in plan.config.face_ports.iter().zip(&own) {
            faces.replace(vec![(port.face)(handle, &plan.bodies)]);
        }
        Ok(())
    };
    Ok((config, Box::new(shows)))
}

/// Where a server's clients are listened for.
pub(crate) struct Addrs {
    pub clients: Vec<SocketAddr>,
    pub metrics: Vec<SocketAddr>,
    /// By the names of their settings.
    pub own: Vec<(&'static str, Vec<SocketAddr>)>,
}

impl Addrs {
    /// `bound` are the places of the ports of [`etcd_ports`].
    pub fn new(plan: &Plan, bound: &[Place]) -> Self {
        let mut rest = bound.iter();
        let mut next = |count: usize| rest.by_ref().take(count).filter_map(Place::addr).collect::<Vec<_>>();
        let own = plan.config.face_ports.iter().zip(&plan.listen_faces);
        Self {
            clients: next(plan.listen_client.places.len() + plan.listen_http.len()),
            metrics: next(plan.listen_metrics.len()),
            own: own.map(|(port, places)| (port.setting, next(places.len()))).collect(),
        }
    }
}

fn ports(places: &Places, tls: Option<&Arc<Acceptor>>, faces: &Faces) -> Vec<ListenPort> {
    let port = |(place, has_tls): &(Place, bool)| ListenPort {
        tls: tls.filter(|_| *has_tls).cloned(),
        ..ListenPort::plain(place.clone(), faces.clone())
    };
    places.iter().map(port).collect()
}

/// The ports of `listen-client-urls`, and the bounds of all.
pub(crate) fn listen_config(plan: &Plan, tls: Option<&Arc<Acceptor>>, faces: &Faces) -> ListenConfig {
    let mut config = ListenConfig::of(ports(&plan.listen_client.places, tls, faces));
    config.local = faces.clone();
    config.bodies = plan.bodies.clone();
    config.reuse_port = plan.config.clients.reuse_port;
    config.keepalive_interval = match plan.config.clients.keepalive_interval {
        Duration::ZERO => KEEPALIVE_NEVER,
        interval => interval,
    };
    config.keepalive_timeout = plan.config.clients.keepalive_timeout;
    if let Some(streams) = plan.config.clients.streams_max {
        config.streams_max = streams;
    }
    config
}

/// etcd 2.x and 3.4 keep their members and version in the tree of clients: alone, etcd 3.4 has taken three indices for them
/// before its first client comes.
const V2_BEGINS_AFTER: u64 = 3;

/// The memory for answers is so many times the largest request: what was put must come back, also as JSON, of which several
/// copies are made.
const ANSWERS_OF_LARGEST: usize = 6;

/// What etcd's clients see, and what of it those do who look after the member.
pub(crate) fn etcd_faces(
    handle: &Handle,
    plan: &Plan,
    traces: Option<&Traces>,
) -> (Vec<Arc<dyn Face>>, Arc<dyn Face>) {
    let Config { member, clients, .. } = &plan.config;
    let client_cert_auth = plan.config.client_tls.client_cert_auth;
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
        bodies: plan.bodies.clone(),
        ..of_etcd3
    };
    let etcd3 = Etcd3::new(handle.clone(), config);
    let observation: Arc<dyn Face> = Arc::new(etcd3.observation());
    // What further ports guard by keys of their own, as Colonies' does, is not given to strangers on this one.
    let is_exposed =
        |(place, _): &(quorate_member::Place, _)| place.addr().is_some_and(|addr| !addr.ip().is_loopback());
    let asks = !plan.listen_faces.is_empty() && plan.listen_client.places.iter().any(is_exposed);
    let of_backups = backup::Config { asks, takes_certificates: client_cert_auth };
    let mut faces: Vec<Arc<dyn Face>> = vec![Arc::new(Backups::new(handle.clone(), of_backups))];
    // These take their own paths alone; etcd3 takes the rest.
    if plan.config.enable_v2 {
        let config = etcd2::Config {
            initial_cluster_token: member.initial_cluster_token.clone(),
            request_bytes_max: member.request_bytes_max,
            history_events: plan.config.v2_history_events,
            client_cert_auth,
            begins_after: V2_BEGINS_AFTER,
            bodies: plan.bodies.clone(),
            ..etcd2::Config::new(Dialect::V2, member.name.clone())
        };
        faces.push(Arc::new(Etcd2::new(handle.clone(), config)));
    }
    if let Some(prefix) = &plan.config.balsa_prefix {
        let config = balsa::Config {
            prefix: prefix.clone(),
            request_bytes_max: member.request_bytes_max,
            election_timeout: member.election_timeout,
            raft_https: plan.listen_peer.has_tls(),
            bodies: plan.bodies.clone(),
            ..balsa::Config::default()
        };
        // Both have `/readyz`; here it is etcd's.
        faces.extend([Arc::clone(&observation), Arc::new(Balsa::new(handle.clone(), config))]);
    }
    faces.push(Arc::new(etcd3));
    (faces, observation)
}
