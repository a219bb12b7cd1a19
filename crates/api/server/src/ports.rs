//! A server's client ports and the APIs that they serve.
//!
//! Invariant: all ports serve the same member. When that member moves to another cluster,
//! [`ApiBinder::bind`] gives all of them its new handle.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::{ListenAddress, MemberHandle, RunningMember};
use quorate_net::listener::{Api, ApiSet, BodyBudget, ListenConfig, ListenPort, Protocol, ProtocolSlot};
use quorate_tls::TlsAcceptor;

use crate::server::ApiBinder;
use crate::tls::{self, ListenAddresses};
use crate::url::Url;
use crate::validation::{ConfigError, ValidatedConfig};

/// The interval used when keep-alive pings are disabled by a configured interval of zero.
const KEEPALIVE_NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// The number of connections reserved for metrics and health ports when clients have exhausted the connection
/// limit.
const METRICS_RESERVED_CONNECTIONS: usize = 64;

/// The name of the setting that identifies the ports of [`ApiPort::admin`].
pub const ADMIN_PORT_SETTING: &str = "listen-admin-urls";

type ApiFactory = dyn Fn(&MemberHandle, &ValidatedConfig) -> PortServices + Send + Sync;

/// What an [`ApiPort`] serves.
pub struct PortServices {
    pub api: Arc<dyn Api>,
    /// The protocol for the ports of [`ApiPort::protocol_urls`].
    pub protocol: Option<Arc<dyn Protocol>>,
}

/// Additional ports that serve their own API, besides the etcd client ports. See `Config::api_port`.
#[derive(Clone)]
pub struct ApiPort {
    pub(crate) setting: &'static str,
    pub(crate) urls: Vec<String>,
    /// The port's own TLS settings. `None` uses those of the other client ports.
    pub(crate) tls: Option<tls::TlsSettings>,
    host_names: Vec<String>,
    pub(crate) protocol_urls: Vec<String>,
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
        Self::with_services(setting, urls, move |handle, validated| PortServices {
            api: Arc::new(make_api(handle, &validated.bodies)),
            protocol: None,
        })
    }

    /// Like [`ApiPort::new`], for an API that depends on the server's settings or has a second protocol.
    #[doc(hidden)]
    pub fn with_services(
        setting: &'static str,
        urls: impl IntoIterator<Item = impl Into<String>>,
        make_api: impl Fn(&MemberHandle, &ValidatedConfig) -> PortServices + Send + Sync + 'static,
    ) -> Self {
        let (urls, make_api) = (urls.into_iter().map(Into::into).collect(), Arc::new(make_api));
        Self { setting, urls, tls: None, host_names: Vec::new(), protocol_urls: Vec::new(), make_api }
    }

    /// Adds ports for [`PortServices::protocol`]. Each uses TLS if its URL starts with `https://`.
    #[doc(hidden)]
    #[must_use]
    pub fn protocol_urls(self, urls: Vec<String>) -> Self {
        Self { protocol_urls: urls, ..self }
    }

    /// Creates ports that serve only the admin API, health checks and metrics. Their setting name is
    /// [`ADMIN_PORT_SETTING`].
    pub fn admin(urls: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::new(ADMIN_PORT_SETTING, urls, |_, _| quorate_admin::AdminPortMarker)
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

    /// Returns the API that these ports serve for a member.
    pub(crate) fn api(&self, handle: &MemberHandle, validated: &ValidatedConfig) -> Arc<dyn Api> {
        (self.make_api)(handle, validated).api
    }
}

impl fmt::Debug for ApiPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ApiPort").field("setting", &self.setting).field("urls", &self.urls).finish()
    }
}

/// Returns the ports that serve only metrics and health checks.
#[must_use]
pub fn metrics_ports(
    validated: &ValidatedConfig,
    tls: Option<&Arc<TlsAcceptor>>,
    apis: &ApiSet,
) -> Vec<ListenPort> {
    let port =
        |port| ListenPort { reserved_connections: METRICS_RESERVED_CONNECTIONS, is_monitoring: true, ..port };
    ports(&validated.listen_metrics, tls, apis).into_iter().map(port).collect()
}

/// Adds the metrics ports to `listen` unless the server's own API serves them, and returns a binder that also
/// serves them.
pub(crate) fn add_metrics_ports(
    validated: &ValidatedConfig,
    listen: &mut ListenConfig,
    inner: Box<dyn ApiBinder>,
) -> Result<Box<dyn ApiBinder>, ConfigError> {
    if validated.listen_metrics.is_empty() || listen.ports.iter().any(|port| port.is_monitoring) {
        return Ok(inner);
    }
    let acceptor = match listen.ports.iter().find_map(|port| port.tls.clone()) {
        None if tls::has_tls(&validated.listen_metrics) => {
            Some(tls::acceptor(validated, &validated.listen_client)?)
        }
        shared => shared,
    };
    let (apis, index) = (ApiSet::default(), tls::sockets(&validated.listen_client.addresses).len());
    listen.ports.splice(index..index, metrics_ports(validated, acceptor.as_ref(), &apis));
    Ok(Box::new(move |member: &RunningMember| {
        apis.replace(vec![Arc::new(quorate_admin::health::HealthApi(member.handle()))]);
        inner.bind(member)
    }))
}

/// Adds the ports of every [`ApiPort`] to `listen`, in the order that [`BoundAddrs::new`] expects, and returns
/// a binder that also serves them.
pub(crate) fn add_api_ports(
    validated: &ValidatedConfig,
    listen: &mut ListenConfig,
    inner: Box<dyn ApiBinder>,
) -> Result<Box<dyn ApiBinder>, ConfigError> {
    let mut shared_tls = listen.ports.iter().find_map(|port| port.tls.clone());
    let mut index = [&validated.listen_client.addresses, &validated.listen_http, &validated.listen_metrics]
        .map(|addresses| tls::sockets(addresses).len())
        .iter()
        .sum::<usize>();
    let mut groups = Vec::new();
    for (port, addresses) in validated.config.api_ports.iter().zip(&validated.listen_apis) {
        let protocol_addresses =
            validated.config.extra_client_addresses(port.setting, &port.protocol_urls)?;
        let acceptor = match port.tls.clone() {
            _ if !tls::has_tls(addresses) && !tls::has_tls(&protocol_addresses) => None,
            Some(settings) => {
                Some(tls::acceptor(validated, &tls::PortConfig { addresses: addresses.clone(), settings })?)
            }
            None => {
                if shared_tls.is_none() {
                    shared_tls = Some(tls::acceptor(validated, &validated.listen_client)?);
                }
                shared_tls.clone()
            }
        };
        let (apis, protocol) = (ApiSet::default(), ProtocolSlot::default());
        listen.ports.splice(index..index, ports(addresses, acceptor.as_ref(), &apis));
        index += tls::sockets(addresses).len();
        for port in ports(&protocol_addresses, acceptor.as_ref(), &ApiSet::default()) {
            listen.ports.push(ListenPort { raw_protocol: Some(protocol.clone()), ..port });
        }
        listen.trusted_hosts.extend_from_slice(&port.host_names);
        groups.push((port.clone(), apis, protocol));
    }
    let validated = validated.clone();
    Ok(Box::new(move |member: &RunningMember| {
        inner.bind(member)?;
        for (port, apis, protocol) in &groups {
            let services = (port.make_api)(&member.handle(), &validated);
            apis.replace(vec![services.api]);
            services.protocol.into_iter().for_each(|served| protocol.replace(served));
        }
        Ok(())
    }))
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
        let mut next = |addresses: &ListenAddresses| {
            let count = tls::sockets(addresses).len();
            rest.by_ref().take(count).filter_map(ListenAddress::addr).collect::<Vec<_>>()
        };
        let api_ports = validated.config.api_ports.iter().zip(&validated.listen_apis);
        Self {
            clients: [next(&validated.listen_client.addresses), next(&validated.listen_http)].concat(),
            metrics: next(&validated.listen_metrics),
            api_ports: api_ports.map(|(port, addresses)| (port.setting, next(addresses))).collect(),
        }
    }
}

/// Returns a listener port for each address. An address that is listed with and without TLS serves both.
#[must_use]
pub fn ports(addresses: &ListenAddresses, tls: Option<&Arc<TlsAcceptor>>, apis: &ApiSet) -> Vec<ListenPort> {
    let port = |(address, has_tls): &(ListenAddress, bool)| ListenPort {
        tls: tls.filter(|_| *has_tls).cloned(),
        accepts_plaintext: tls::has_both_schemes(addresses, address),
        ..ListenPort::plain(address.clone(), apis.clone())
    };
    tls::sockets(addresses).iter().map(port).collect()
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
