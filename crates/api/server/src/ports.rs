//! The ports of a server's clients, and what they show of its member.
//!
//! Invariant: all ports show one member at a time: when it moves to another cluster, [`Shows::show`](crate::server::Shows::show) gives all of them its new
//! handle.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::{MemberHandle, ListenAddress};
use quorate_net::listener::{BodyBudget, Api, ApiSet, ListenConfig, ListenPort};
use quorate_tls::{TlsAcceptor, TlsError};

use crate::plan::Plan;
use crate::tls::{self, Places};

/// An interval of zero asks for no signs of life at all.
const KEEPALIVE_NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

type MakeFace = dyn Fn(&MemberHandle, &BodyBudget) -> Arc<dyn Api> + Send + Sync;

/// Ports with a face of their own, besides those of etcd's clients: see `Config::face_port`.
#[derive(Clone)]
pub struct FacePort {
    pub(crate) setting: &'static str,
    pub(crate) urls: Vec<String>,
    /// `None`: that of the other client ports.
    pub(crate) tls: Option<tls::TlsSettings>,
    face: Arc<MakeFace>,
}

impl FacePort {
    /// Listens at `urls`, with the TLS of the other client ports where they start with `https://`. `setting` names them in
    /// errors. `face` makes what they show of a member: once at the start, and again where the member was joined to another
    /// cluster. It gets the memory that all clients of the member share for requests that have not come whole.
    pub fn new<F: Api>(
        setting: &'static str,
        urls: impl IntoIterator<Item = impl Into<String>>,
        face: impl Fn(&MemberHandle, &BodyBudget) -> F + Send + Sync + 'static,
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
    pub fn tls(self, settings: tls::TlsSettings) -> Self {
        Self { tls: Some(settings), ..self }
    }
}

impl fmt::Debug for FacePort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("FacePort").field("setting", &self.setting).field("urls", &self.urls).finish()
    }
}

/// The additional ports of a server, one group for each [`FacePort`].
pub struct AdditionalPorts {
    groups: Vec<(FacePort, ApiSet)>,
    bodies: BodyBudget,
}

impl AdditionalPorts {
    /// Appends the ports to `config`. Those without TLS settings of their own use `tls`.
    pub fn add(
        plan: &Plan,
        tls: Option<&Arc<TlsAcceptor>>,
        config: &mut ListenConfig,
    ) -> Result<Self, TlsError> {
        let mut groups = Vec::new();
        for (port, places) in plan.config.face_ports.iter().zip(&plan.listen_faces) {
            let own = port.tls.clone().filter(|_| tls::has_tls(places));
            let own =
                own.map(|settings| tls::acceptor(plan, &tls::Listen { places: places.clone(), settings }));
            let faces = ApiSet::default();
            config.ports.extend(ports(places, own.transpose()?.as_ref().or(tls), &faces));
            groups.push((port.clone(), faces));
        }
        Ok(Self { groups, bodies: plan.bodies.clone() })
    }

    /// Makes all of the ports serve this member.
    pub fn serve(&self, handle: &MemberHandle) {
        for (port, faces) in &self.groups {
            faces.replace(vec![(port.face)(handle, &self.bodies)]);
        }
    }
}

/// Where a server's clients are listened for.
pub struct Addrs {
    pub clients: Vec<SocketAddr>,
    pub metrics: Vec<SocketAddr>,
    /// By the names of their settings.
    pub own: Vec<(&'static str, Vec<SocketAddr>)>,
}

impl Addrs {
    /// `bound` lists the bound addresses in this order: client ports, HTTP ports, metrics ports, additional ports.
    pub fn new(plan: &Plan, bound: &[ListenAddress]) -> Self {
        let mut rest = bound.iter();
        let mut next = |count: usize| rest.by_ref().take(count).filter_map(ListenAddress::addr).collect::<Vec<_>>();
        let own = plan.config.face_ports.iter().zip(&plan.listen_faces);
        Self {
            clients: next(plan.listen_client.places.len() + plan.listen_http.len()),
            metrics: next(plan.listen_metrics.len()),
            own: own.map(|(port, places)| (port.setting, next(places.len()))).collect(),
        }
    }
}

/// Returns a listener port for each address.
#[must_use]
pub fn ports(places: &Places, tls: Option<&Arc<TlsAcceptor>>, faces: &ApiSet) -> Vec<ListenPort> {
    let port = |(place, has_tls): &(ListenAddress, bool)| ListenPort {
        tls: tls.filter(|_| *has_tls).cloned(),
        ..ListenPort::plain(place.clone(), faces.clone())
    };
    places.iter().map(port).collect()
}

/// The ports of `listen-client-urls`, and the bounds of all.
pub fn listen_config(plan: &Plan, tls: Option<&Arc<TlsAcceptor>>, faces: &ApiSet) -> ListenConfig {
    let mut config = ListenConfig::with_ports(ports(&plan.listen_client.places, tls, faces));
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
