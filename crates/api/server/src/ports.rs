//! A server's client ports and the APIs that they serve.
//!
//! Invariant: all ports serve the same member. When that member moves to another cluster,
//! [`ApiBinder::bind`](crate::server::ApiBinder::bind) gives all of them its new handle.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::{ListenAddress, MemberHandle};
use quorate_net::listener::{Api, ApiSet, BodyBudget, ListenConfig, ListenPort};
use quorate_tls::{TlsAcceptor, TlsError};

use crate::tls::{self, ListenAddresses};
use crate::url::Url;
use crate::validation::ValidatedConfig;

/// The interval used when keep-alive pings are disabled by a configured interval of zero.
const KEEPALIVE_NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

type ApiFactory = dyn Fn(&MemberHandle, &BodyBudget) -> Arc<dyn Api> + Send + Sync;

/// Additional ports that serve their own API, besides the etcd client ports. See `Config::api_port`.
#[derive(Clone)]
pub struct ApiPort {
    pub(crate) setting: &'static str,
    pub(crate) urls: Vec<String>,
    /// The port's own TLS settings. `None` uses those of the other client ports.
    pub(crate) tls: Option<tls::TlsSettings>,
    host_names: Vec<String>,
    make_api: Arc<ApiFactory>,
}

impl ApiPort {
    /// Creates ports that listen at `urls`. URLs that start with `https://` use the TLS settings of the other
    /// client ports. `setting` identifies the ports in error messages.
    ///
    /// `make_api` builds the API for a member. It is called once at startup, and again if the member is
    /// merged into another cluster. It receives the memory budget for partially received requests, which all
    /// clients of the member share.
    pub fn new<F: Api>(
        setting: &'static str,
        urls: impl IntoIterator<Item = impl Into<String>>,
        make_api: impl Fn(&MemberHandle, &BodyBudget) -> F + Send + Sync + 'static,
    ) -> Self {
        let urls = urls.into_iter().map(Into::into).collect();
        Self {
            setting,
            urls,
            tls: None,
            host_names: Vec::new(),
            make_api: Arc::new(move |handle, bodies| Arc::new(make_api(handle, bodies))),
        }
    }

    /// Gives these ports their own TLS settings instead of those of the other client ports.
    #[must_use]
    pub fn tls(self, settings: tls::TlsSettings) -> Self {
        Self { tls: Some(settings), ..self }
    }

    /// Sets host names by which browsers may reach the server without TLS, in addition to IP addresses,
    /// `localhost` and the names that the server advertises.
    #[must_use]
    pub fn host_names(self, host_names: Vec<String>) -> Self {
        Self { host_names, ..self }
    }
}

impl fmt::Debug for ApiPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ApiPort").field("setting", &self.setting).field("urls", &self.urls).finish()
    }
}

/// The additional ports of a server, one group for each [`ApiPort`].
pub struct AdditionalPorts {
    groups: Vec<(ApiPort, ApiSet)>,
    bodies: BodyBudget,
}

impl AdditionalPorts {
    /// Appends the ports to `config`. Those without TLS settings of their own use `tls`.
    pub fn add(
        validated: &ValidatedConfig,
        tls: Option<&Arc<TlsAcceptor>>,
        config: &mut ListenConfig,
    ) -> Result<Self, TlsError> {
        let mut groups = Vec::new();
        for (port, addresses) in validated.config.api_ports.iter().zip(&validated.listen_apis) {
            let port_tls = port.tls.clone().filter(|_| tls::has_tls(addresses));
            let port_tls = port_tls.map(|settings| {
                tls::acceptor(validated, &tls::PortConfig { addresses: addresses.clone(), settings })
            });
            let apis = ApiSet::default();
            config.ports.extend(ports(addresses, port_tls.transpose()?.as_ref().or(tls), &apis));
            config.trusted_hosts.extend_from_slice(&port.host_names);
            groups.push((port.clone(), apis));
        }
        Ok(Self { groups, bodies: validated.bodies.clone() })
    }

    /// Makes all of the ports serve this member.
    pub fn serve(&self, handle: &MemberHandle) {
        for (port, apis) in &self.groups {
            apis.replace(vec![(port.make_api)(handle, &self.bodies)]);
        }
    }
}

/// The bound addresses of a server's client ports.
pub struct BoundAddrs {
    pub clients: Vec<SocketAddr>,
    pub metrics: Vec<SocketAddr>,
    /// The addresses of additional API ports, by the name of their setting.
    pub api_ports: Vec<(&'static str, Vec<SocketAddr>)>,
}

impl BoundAddrs {
    /// `bound` lists the bound addresses in this order: client ports, HTTP ports, metrics ports, additional
    /// ports.
    pub fn new(validated: &ValidatedConfig, bound: &[ListenAddress]) -> Self {
        let mut rest = bound.iter();
        let mut next =
            |count: usize| rest.by_ref().take(count).filter_map(ListenAddress::addr).collect::<Vec<_>>();
        let api_ports = validated.config.api_ports.iter().zip(&validated.listen_apis);
        Self {
            clients: next(validated.listen_client.addresses.len() + validated.listen_http.len()),
            metrics: next(validated.listen_metrics.len()),
            api_ports: api_ports.map(|(port, addresses)| (port.setting, next(addresses.len()))).collect(),
        }
    }
}

/// Returns a listener port for each address.
#[must_use]
pub fn ports(addresses: &ListenAddresses, tls: Option<&Arc<TlsAcceptor>>, apis: &ApiSet) -> Vec<ListenPort> {
    let port = |(address, has_tls): &(ListenAddress, bool)| ListenPort {
        tls: tls.filter(|_| *has_tls).cloned(),
        ..ListenPort::plain(address.clone(), apis.clone())
    };
    addresses.iter().map(port).collect()
}

/// Returns a listener configuration with the ports of `listen-client-urls` and the limits that apply to all
/// ports.
pub fn listen_config(
    validated: &ValidatedConfig,
    tls: Option<&Arc<TlsAcceptor>>,
    apis: &ApiSet,
) -> ListenConfig {
    let mut config = ListenConfig::with_ports(ports(&validated.listen_client.addresses, tls, apis));
    config.local = apis.clone();
    config.bodies = validated.bodies.clone();
    let advertised = validated.advertise_client.iter().flatten().filter_map(Url::host).map(str::to_owned);
    config.trusted_hosts = advertised.chain(validated.config.clients.web.hosts.iter().cloned()).collect();
    config.reuse_port = validated.config.clients.reuse_port;
    config.keepalive_interval = match validated.config.clients.keepalive_interval {
        Duration::ZERO => KEEPALIVE_NEVER,
        interval => interval,
    };
    config.keepalive_timeout = validated.config.clients.keepalive_timeout;
    if let Some(streams) = validated.config.clients.streams_max {
        config.streams_max = streams;
    }
    config
}
