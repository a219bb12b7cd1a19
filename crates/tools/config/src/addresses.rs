//! Completes the addresses in a configuration to URLs, and decides which API owns the member's client URLs.
//!
//! Invariant: an address without a scheme uses TLS if and only if its port has a certificate.

use quorate::Url;
use quorate_api_etcd2::Dialect;

use crate::settings::{Api, Config, Gossip, Tls};

const PEER_PORT: u16 = 2380;

impl Api {
    /// All APIs.
    pub const ALL: [Self; 6] =
        [Self::Etcd3, Self::EventStore, Self::Etcd2, Self::Balsa, Self::Colonies, Self::Console];
    /// The APIs that have client ports, in the order in which one is chosen as the primary API.
    const WITH_CLIENT_PORTS: [Self; 5] =
        [Self::Etcd3, Self::EventStore, Self::Etcd2, Self::Balsa, Self::Colonies];

    /// Returns the API's name, which is also the name of its section.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd3 => "etcd3",
            Self::EventStore => "eventstore",
            Self::Etcd2 => "etcd2",
            Self::Balsa => "balsa",
            Self::Colonies => "colonies",
            Self::Console => "console",
        }
    }

    /// Returns the port on which the API listens by default.
    #[must_use]
    pub fn default_port(self) -> u16 {
        match self {
            Self::Etcd3 => 2379,
            Self::EventStore => 2113,
            Self::Etcd2 => 4001,
            Self::Balsa => 8000,
            Self::Colonies => 50080,
            Self::Console => 2384,
        }
    }
}

impl Tls {
    pub(crate) fn has_certificate(&self) -> bool {
        self.cert_file.is_some() || self.self_signed
    }
}

impl Gossip {
    pub(crate) fn is_enabled(&self) -> bool {
        !self.seeds.is_empty() || self.domain.is_some() || self.cluster_size > 1 || self.read_only
    }
}

/// Returns `HOST:PORT`, with brackets around an IPv6 address.
#[must_use]
pub fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Completes `HOST:PORT` to a URL, and returns a URL unchanged.
pub(crate) fn to_url(address: &str, has_tls: bool) -> String {
    match address.contains("://") || address.starts_with("unix:/") || address.starts_with("unixs:/") {
        true => address.to_owned(),
        false => format!("{}://{address}", if has_tls { "https" } else { "http" }),
    }
}

/// Returns the host and the port of a TCP URL.
pub(crate) fn tcp_address(url: &str) -> Option<(String, u16)> {
    match Url::parse(url) {
        Ok(Url::Tcp { host, port, .. }) => Some((host, port)),
        _ => None,
    }
}

/// An entry of `cluster.members`.
pub(crate) struct ListedMember {
    /// Empty if the entry has only an address.
    pub name: String,
    pub url: String,
}

impl Config {
    /// Returns whether the member serves `api`.
    #[must_use]
    pub fn serves(&self, api: Api) -> bool {
        self.apis.contains(&api)
    }

    /// Returns the settings that work only if their API owns the member's client URLs, if they are set.
    pub(crate) fn primary_claims(&self) -> Vec<(Api, &'static str)> {
        let claims = [
            (self.eventstore.gossip.is_enabled(), Api::EventStore, "eventstore.gossip"),
            (self.eventstore.unix_socket, Api::EventStore, "eventstore.unix_socket"),
            (self.eventstore.serve_console, Api::EventStore, "eventstore.serve_console"),
            (!self.eventstore.hidden_pages.is_empty(), Api::EventStore, "eventstore.hidden_pages"),
            (self.eventstore.admin_password.is_some(), Api::EventStore, "eventstore.admin_password"),
            (self.etcd2.machine.enabled, Api::Etcd2, "etcd2.machine.enabled"),
            (self.balsa.serve_etcd3, Api::Balsa, "balsa.serve_etcd3"),
            (self.balsa.first_node, Api::Balsa, "balsa.first_node"),
            (self.balsa.print_events, Api::Balsa, "balsa.print_events"),
        ];
        let claims = claims.into_iter().filter(|(is_set, api, _)| *is_set && self.serves(*api));
        claims.map(|(_, api, key)| (api, key)).collect()
    }

    /// Returns the APIs that have ports of their own. The first is the primary API, whose URLs the member
    /// publishes as its client URLs.
    pub(crate) fn port_apis(&self) -> Vec<Api> {
        let has_port = |api: &Api| self.serves(*api) && (*api != Api::Etcd2 || !self.etcd2_shares_ports());
        let mut apis: Vec<Api> = Api::WITH_CLIENT_PORTS.into_iter().filter(has_port).collect();
        let claimed = self.primary_claims().first().map(|(api, _)| *api);
        apis.sort_by_key(|api| *api != Api::Etcd3 && Some(*api) != claimed);
        apis
    }

    /// Returns whether the etcd v2 API is served on the ports of the etcd v3 API.
    pub(crate) fn etcd2_shares_ports(&self) -> bool {
        let is_shareable = self.etcd2.listen.is_empty() && self.etcd2.dialect == Dialect::V2;
        self.serves(Api::Etcd2) && self.serves(Api::Etcd3) && is_shareable
    }

    /// Returns the TLS section that applies to the ports of `api`, and its key.
    pub(crate) fn tls_of(&self, api: Api) -> (&'static str, &Tls) {
        match api {
            Api::Colonies if self.colonies.tls.has_certificate() => ("colonies.tls", &self.colonies.tls),
            _ => ("tls", &self.tls),
        }
    }

    /// Returns whether the peer port takes its certificate from the `tls` section.
    pub(crate) fn peer_inherits_tls(&self) -> bool {
        let listen = &self.peer.listen;
        let is_plaintext = |address: &String| Url::parse(address).is_ok_and(|url| !url.is_tls());
        let wants_plaintext = !listen.is_empty() && listen.iter().all(is_plaintext);
        self.tls.has_certificate() && !self.peer.tls.has_certificate() && !wants_plaintext
    }

    fn peer_has_tls(&self) -> bool {
        self.peer.tls.has_certificate() || self.peer_inherits_tls()
    }

    /// Returns the `listen` and `advertise` settings of an API.
    pub(crate) fn addresses_of(&self, api: Api) -> (&[String], &[String]) {
        match api {
            Api::Etcd3 => (&self.etcd3.listen, &self.etcd3.advertise),
            Api::EventStore => (&self.eventstore.listen, &self.eventstore.advertise),
            Api::Etcd2 => (&self.etcd2.listen, &self.etcd2.advertise),
            Api::Balsa => (&self.balsa.listen, &self.balsa.advertise),
            Api::Colonies => (&self.colonies.listen, &self.colonies.advertise),
            Api::Console => (self.console.listen.as_slice(), &[]),
        }
    }

    /// Completes listen addresses to URLs. A bare port listens on `bind`.
    pub(crate) fn complete_listen(&self, addresses: &[String], has_tls: bool) -> Vec<String> {
        let url = |address: &String| match address.strip_prefix(':').unwrap_or(address).parse() {
            Ok(port) => to_url(&host_and_port(&self.bind, port), has_tls),
            Err(_) => to_url(address, has_tls),
        };
        addresses.iter().map(url).collect()
    }

    fn listen_or_default(&self, addresses: &[String], port: u16, has_tls: bool) -> Vec<String> {
        let default = [port.to_string()];
        self.complete_listen(if addresses.is_empty() { &default } else { addresses }, has_tls)
    }

    /// Returns the URLs on which `api` listens.
    #[must_use]
    pub fn listen_urls(&self, api: Api) -> Vec<String> {
        let has_tls = self.tls_of(api).1.has_certificate();
        self.listen_or_default(self.addresses_of(api).0, api.default_port(), has_tls)
    }

    /// Returns each API that has clients with the URLs on which it listens.
    #[must_use]
    pub fn served_urls(&self) -> Vec<(Api, Vec<String>)> {
        let shared = self.etcd2_shares_ports().then(|| (Api::Etcd2, self.listen_urls(Api::Etcd3)));
        self.port_apis().into_iter().map(|api| (api, self.listen_urls(api))).chain(shared).collect()
    }

    pub(crate) fn peer_listen_urls(&self) -> Vec<String> {
        self.listen_or_default(&self.peer.listen, PEER_PORT, self.peer_has_tls())
    }

    /// Completes the address of another member to a URL.
    pub(crate) fn peer_url(&self, address: &str) -> String {
        let has_port = address.contains('/')
            || address.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let address = if has_port { address.to_owned() } else { host_and_port(address, PEER_PORT) };
        to_url(&address, self.peer_has_tls())
    }

    pub(crate) fn listed_members(&self) -> Vec<ListedMember> {
        let member = |entry: &String| {
            let (name, address) = entry.split_once('=').unwrap_or(("", entry));
            ListedMember { name: name.trim().to_owned(), url: self.peer_url(address.trim()) }
        };
        self.cluster.members.iter().map(member).collect()
    }

    pub(crate) fn own_listed_urls(&self) -> Vec<String> {
        self.listed_members()
            .into_iter()
            .filter(|member| member.name == self.name)
            .map(|member| member.url)
            .collect()
    }

    /// Returns the host under which others reach this member, if the configuration names one.
    pub(crate) fn public_host(&self) -> Option<String> {
        self.host.clone().or_else(|| Some(tcp_address(self.own_listed_urls().first()?)?.0))
    }

    /// Returns the URLs to advertise for ports that listen at `listen`, or `None` if they are known only after
    /// the operating system has chosen a port.
    pub(crate) fn advertised(&self, explicit: &[String], listen: &[String]) -> Option<Vec<String>> {
        let has_tls = listen.first().is_some_and(|url| url.starts_with("https://"));
        if !explicit.is_empty() {
            return Some(explicit.iter().map(|address| to_url(address, has_tls)).collect());
        }
        match (listen.first().and_then(|url| tcp_address(url)), self.public_host()) {
            (Some((_, 0)), _) => None,
            (Some((_, port)), Some(host)) => Some(vec![to_url(&host_and_port(&host, port), has_tls)]),
            _ => Some(listen.to_vec()),
        }
    }

    /// Returns the URLs under which clients reach `api`.
    #[must_use]
    pub fn advertised_urls(&self, api: Api) -> Option<Vec<String>> {
        self.advertised(self.addresses_of(api).1, &self.listen_urls(api))
    }

    pub(crate) fn peer_advertised_urls(&self) -> Option<Vec<String>> {
        let listed = self.own_listed_urls();
        if self.peer.advertise.is_empty() && !listed.is_empty() {
            return Some(listed);
        }
        self.advertised(&self.peer.advertise, &self.peer_listen_urls())
    }

    /// Returns the URL on which the legacy TCP protocol of Event Store listens, if it is enabled.
    pub(crate) fn eventstore_tcp_url(&self) -> Option<String> {
        let has_tls = self.listen_urls(Api::EventStore).iter().any(|url| url.starts_with("https://"));
        let has_tls = has_tls && !self.eventstore.tcp_plaintext;
        self.complete_listen(self.eventstore.tcp_listen.as_slice(), has_tls).pop()
    }

    pub(crate) fn eventstore_secure_tcp_url(&self) -> Option<String> {
        self.complete_listen(self.eventstore.secure_tcp_listen.as_slice(), true).pop()
    }

    pub(crate) fn admin_urls(&self) -> Vec<String> {
        self.complete_listen(&self.admin.listen, self.tls.has_certificate())
    }
}

/// Returns a URL without its scheme.
pub(crate) fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}
