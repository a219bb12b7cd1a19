//! Configures and starts a member that serves Event Store and KurrentDB clients.
//!
//! Nodes have no configured names: a node is identified by the address that it advertises to the others. In a
//! cluster of several nodes, a node without data waits until a majority has discovered each other, or joins
//! the existing cluster (see the `gossip` module).

mod bootstrap_vote;
mod certificates;
mod clients;
mod gossip;
mod startup;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::ServerConfig;
use quorate_server::ports::{ApiPort, PortServices};
use quorate_server::server::{self, Server, SharedApis};
use quorate_server::validation::ConfigError;
use tokio::sync::Notify;

use crate::{EventStore, InitialAccounts, NodeAddress, ProjectionsConfig};

pub use certificates::{Certificates, PlaintextPorts};
pub use clients::{ClientOptions, KeepAlive};
pub use gossip::{GossipError, GossipOptions, GossipSeeds, is_live};
pub use startup::{NodeOptions, start_node};

/// The maximum number of learners in a cluster. Nodes that join concurrently are all learners at first.
const LEARNERS_MAX: usize = 16;
/// The allowance for an append's size beyond its events: their IDs and virtual stream entries.
const APPEND_OVERHEAD_BYTES: usize = 1 << 20;

/// The settings of an Event Store node. [`Settings::new`] provides the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The data directory. `None` keeps all data in memory.
    pub data_dir: Option<PathBuf>,
    /// The network on which the node listens for clients.
    pub external: NetworkAddress,
    /// The port for HTTP and gRPC clients (2113 by default). Port 0 selects a free port.
    pub http_port: u16,
    /// The network on which the node listens for the other nodes.
    pub internal: NetworkAddress,
    /// The port for the other nodes (1112 by default). Port 0 selects a free port.
    pub peer_port: u16,
    /// An optional port on the internal network that serves the same API as `http_port`.
    pub internal_http_port: Option<u16>,
    /// An optional port on the external network that serves the legacy TCP protocol.
    pub tcp_port: Option<u16>,
    /// Further options for the client ports.
    pub clients: ClientOptions,
    /// The address of the web console. See [`ServerConfig::console`].
    pub console: String,
    /// The host names that browsers may use to reach the node without TLS, besides `localhost` and the
    /// advertised hosts.
    pub hosts: Vec<String>,
    /// Where to export request traces. `None` disables tracing.
    pub traces: Option<quorate_server::traces::TraceSettings>,
    /// The number of nodes in a new cluster. A majority of them is required to bootstrap it.
    pub cluster_size: usize,
    /// Whether the operator has explicitly set a cluster size of 1. A data directory from a larger cluster then
    /// becomes a new single-node cluster.
    pub standalone: bool,
    /// Where to find the other nodes. `None` means that there are no others.
    pub seeds: Option<GossipSeeds>,
    /// The interval at which the other nodes are polled until a cluster exists.
    pub gossip_interval: Duration,
    /// Whether the node is a read-only replica, which never votes or leads.
    pub read_only: bool,
    /// The leader election priority. The available node with the highest priority leads.
    pub priority: i32,
    /// Forces a single-node cluster from this node's data, after the other nodes are permanently lost. New
    /// nodes can then join it.
    pub force_new_cluster: bool,
    /// The maximum size of one event, in bytes.
    pub event_bytes_max: usize,
    /// The maximum total size of the events in one append, in bytes. From 4 MiB upward, twice this amount is
    /// reserved on disk.
    pub append_bytes_max: usize,
    /// The node's certificates. With `None`, the ports are plaintext and anyone who can reach the peer port
    /// is treated as a node.
    pub certificates: Option<Certificates>,
    /// Whether the client ports use TLS with a generated, self-signed certificate if `certificates` is `None`.
    pub generates_certificate: bool,
    /// The ports that stay without TLS although the node has a certificate.
    pub plaintext: PlaintextPorts,
    /// Whether anyone who can reach a plaintext peer port may join as a node even though clients must
    /// authenticate, as in Event Store 5. Such a node receives all data.
    pub admits_any_node: bool,
    /// Enables authentication, with the accounts that a new cluster starts with. With `None`, anyone who can
    /// reach the ports has full access, unless the cluster's existing accounts restrict it.
    pub accounts: Option<InitialAccounts>,
    /// Whether unauthenticated clients may read and write ordinary streams.
    pub anonymous_streams: bool,
    /// When deleted events are scavenged automatically, and how long the history of scavenges is kept.
    pub scavenge: crate::ScavengeConfig,
    /// The projection settings. With `None`, this node neither runs projections nor serves their API.
    pub projections: Option<ProjectionsConfig>,
    /// Notified when an operator requests a shutdown through the API. The program that runs the node must
    /// then shut it down.
    pub stop: Arc<Notify>,
}

/// The addresses of a node on its external or internal network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkAddress {
    /// The IP address to listen on.
    pub ip: String,
    /// The advertised host, if it differs from `ip`.
    pub host: Option<String>,
    /// The advertised port, if it differs from the listen port. It applies to the HTTP port on the external
    /// network and to the peer port on the internal one.
    pub port: Option<u16>,
}

impl NetworkAddress {
    /// Returns an address that listens on and advertises `ip`.
    #[must_use]
    pub fn new(ip: impl Into<String>) -> Self {
        Self { ip: ip.into(), host: None, port: None }
    }

    fn listen_address(&self, port: u16) -> String {
        address(&self.ip, port)
    }

    fn advertised_address(&self, port: u16) -> String {
        address(self.host.as_ref().unwrap_or(&self.ip), port)
    }
}

fn url(is_plaintext: bool, address: &str) -> String {
    format!("{}://{address}", if is_plaintext { "http" } else { "https" })
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Discovery of the other nodes failed.
    #[error(transparent)]
    Gossip(#[from] GossipError),
    /// The underlying server failed to start.
    #[error(transparent)]
    Server(#[from] server::StartError),
    /// The thread that starts the server panicked or was cancelled.
    #[error("the startup thread exited unexpectedly")]
    Thread,
}

impl Settings {
    /// Returns the default settings: a single-node cluster that listens on loopback only.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(data_dir.into()), ..Self::in_memory() }
    }

    /// Returns the same defaults as [`Settings::new`], but keeps all data in memory.
    #[must_use]
    pub fn in_memory() -> Self {
        Self {
            data_dir: None,
            external: NetworkAddress::new("127.0.0.1"),
            http_port: 2113,
            internal: NetworkAddress::new("127.0.0.1"),
            peer_port: 1112,
            internal_http_port: None,
            tcp_port: None,
            clients: ClientOptions::default(),
            console: String::new(),
            hosts: Vec::new(),
            traces: None,
            cluster_size: 1,
            standalone: false,
            seeds: None,
            gossip_interval: Duration::from_millis(500),
            read_only: false,
            priority: 0,
            force_new_cluster: false,
            event_bytes_max: 16 << 20,
            append_bytes_max: COMMAND_BYTES_MAX,
            certificates: None,
            generates_certificate: false,
            plaintext: PlaintextPorts::default(),
            admits_any_node: false,
            accounts: None,
            anonymous_streams: false,
            scavenge: crate::ScavengeConfig::default(),
            projections: None,
            stop: Arc::default(),
        }
    }

    /// Returns the ports without TLS.
    fn plaintext_ports(&self) -> PlaintextPorts {
        match (&self.certificates, self.generates_certificate) {
            (Some(_), _) => self.plaintext,
            (None, true) => PlaintextPorts { peers: true, ..self.plaintext },
            (None, false) => PlaintextPorts { http: true, tcp: true, peers: true },
        }
    }

    /// Returns the URL at which the other nodes reach this one.
    fn peer_url(&self) -> String {
        let port = self.internal.port.unwrap_or(self.peer_port);
        url(self.plaintext_ports().peers, &self.internal.advertised_address(port))
    }

    /// Returns the client URLs of the member, from which every node builds its gossip.
    fn advertised_client_urls(&self) -> Vec<String> {
        let (clients, plaintext) = (&self.clients, self.plaintext_ports());
        let host =
            clients.advertised_host.as_ref().or(self.external.host.as_ref()).unwrap_or(&self.external.ip);
        let external =
            address(host, clients.advertised_port.or(self.external.port).unwrap_or(self.http_port));
        let internal = self.internal_http_port.map(|port| self.internal.advertised_address(port));
        let tcp_url = |prefix: &str, port: Option<u16>, advertised: Option<u16>| {
            port.map(|port| format!("{prefix}{}", address(host, advertised.unwrap_or(port))))
        };
        let tcp_prefix = if plaintext.tcp { crate::TCP_URL } else { crate::SECURE_TCP_URL };
        let http_urls = [external].into_iter().chain(internal).map(|address| url(plaintext.http, &address));
        http_urls
            .chain(tcp_url(tcp_prefix, self.tcp_port, clients.advertised_tcp_port))
            .chain(tcp_url(
                crate::SECURE_TCP_URL,
                clients.secure_tcp_port,
                clients.advertised_secure_tcp_port,
            ))
            .chain(crate::priority_url(self.priority))
            .collect()
    }

    /// Returns the node's name, which is its advertised HTTP address.
    fn name(&self) -> String {
        match self.internal_http_port {
            Some(port) => self.internal.advertised_address(port),
            None => self.external.advertised_address(self.external.port.unwrap_or(self.http_port)),
        }
    }

    /// Returns the settings that every server has.
    #[doc(hidden)]
    pub fn config(&self) -> Result<ServerConfig, ConfigError> {
        if self.accounts.as_ref().is_some_and(|accounts| !accounts.are_valid()) {
            return Err(ConfigError::DefaultPasswords);
        }
        let mut config = ServerConfig::new(self.name());
        let plaintext = self.plaintext_ports();
        config.client_tls.auto_tls = self.generates_certificate;
        if let Some(certificates) = &self.certificates {
            config.client_tls = certificates.client_tls();
            if !plaintext.peers {
                config.peer_tls = certificates.peer_tls(self.seeds.is_none())?;
            }
        }
        let internal = self.internal_http_port.map(|port| self.internal.listen_address(port));
        let listen_addresses = [self.external.listen_address(self.http_port)].into_iter().chain(internal);
        config.listen_client_urls = listen_addresses.map(|address| url(plaintext.http, &address)).collect();
        config.listen_peer_urls = vec![url(plaintext.peers, &self.internal.listen_address(self.peer_port))];
        config.clients.keepalive_interval = self.clients.grpc_keepalive.interval;
        config.clients.keepalive_timeout = self.clients.grpc_keepalive.timeout;
        config.console_on_client_port = self.clients.serves_console;
        config.console = self.console.clone();
        config.admin.mode = quorate_admin::Mode::EventStore;
        config.admin.requires_auth = self.accounts.is_some();
        config.traces = self.traces.clone();
        config.member.data_dir = self.data_dir.clone();
        config.member.initial_cluster_token = "eventstore".to_owned();
        config.member.learners_max = LEARNERS_MAX;
        config.member.is_named_after_address = true;
        config.member.standalone = self.standalone;
        config.member.force_new_cluster = self.force_new_cluster;
        config.member.request_bytes_max =
            self.append_bytes_max.saturating_add(APPEND_OVERHEAD_BYTES).min(COMMAND_BYTES_MAX);
        config.member.join_policy = if !plaintext.peers || self.admits_any_node {
            JoinPolicy::Authenticated
        } else {
            JoinPolicy::Anyone
        };
        let advertised =
            self.external.host.iter().chain(&self.internal.host).chain(&self.clients.advertised_host);
        config.clients.web.hosts = advertised.chain(&self.hosts).cloned().collect();
        // Ports chosen by the operating system are advertised after they are bound.
        if self.http_port != 0 {
            config.advertise_client_urls = Some(self.advertised_client_urls());
        }
        if self.peer_port != 0 {
            config.advertise_peer_urls = Some(vec![self.peer_url()]);
        }
        Ok(config)
    }

    /// Validates the settings without opening a socket or modifying a file.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] that names the invalid setting. Correct it and try again.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.config()?.check().map(|_| ())
    }

    /// Returns the settings that [`Self::config`] does not cover.
    #[doc(hidden)]
    #[must_use]
    pub fn options(&self) -> NodeOptions {
        let gossip = |seeds| GossipOptions {
            seeds,
            cluster_size: self.cluster_size,
            interval: self.gossip_interval,
            read_only: self.read_only,
        };
        NodeOptions {
            api: self.api_config(),
            tcp_address: self.tcp_port.map(|port| self.external.listen_address(port)),
            tcp_without_tls: self.plaintext_ports().tcp,
            secure_tcp_address: self.clients.secure_tcp_port.map(|port| self.external.listen_address(port)),
            gossip: self.seeds.clone().map(gossip),
            accounts: self.accounts.clone(),
        }
    }

    fn api_config(&self) -> crate::Config {
        crate::Config {
            event_bytes_max: self.event_bytes_max,
            append_bytes_max: self.append_bytes_max,
            requires_auth: self.accounts.is_some(),
            has_tls: !self.plaintext_ports().http,
            clients: self.clients.clone(),
            anonymous_streams: self.anonymous_streams,
            scavenge: self.scavenge,
            projections: self.projections.clone(),
            stop: Arc::clone(&self.stop),
            ..crate::Config::default()
        }
    }
}

/// Starts a node: discovers its cluster if it has no data, opens its data and binds its ports.
///
/// Returns before a leader is known. Discovery waits indefinitely for the other nodes; drop the future to
/// cancel it.
///
/// # Errors
/// Returns a [`StartError`] if the settings are invalid, discovery or the join fails, the data directory
/// cannot be used, or a port cannot be bound. Fix the cause named in the message and call it again.
pub async fn start(settings: &Settings, shared: SharedApis) -> Result<Server, StartError> {
    start_node(settings.config().map_err(server::StartError::from)?, &settings.options(), shared).await
}

/// Returns a port that serves the Event Store API, for adding to a member that also serves other APIs.
/// `nodes` gives, for each member name, the address at which clients reach this API.
#[must_use]
pub fn port(
    urls: impl IntoIterator<Item = impl Into<String>>,
    nodes: Vec<NodeAddress>,
    projections: Option<ProjectionsConfig>,
) -> ApiPort {
    let host_names = nodes.iter().map(|node| node.host.clone()).collect();
    ApiPort::new("eventstore-port", urls, move |handle, bodies| {
        let config = crate::Config {
            nodes: nodes.clone(),
            bodies: bodies.clone(),
            projections: projections.clone(),
            ..crate::Config::default()
        };
        EventStore::new(handle.clone(), config)
    })
    .host_names(host_names)
}

/// Returns ports that serve the Event Store API at `urls`, and the legacy TCP protocol at `tcp_urls`. The members
/// must advertise their URLs with [`quorate_server::advertised::api_attribute`].
#[must_use]
pub fn api_port(urls: Vec<String>, tcp_urls: Vec<String>, config: crate::Config) -> ApiPort {
    ApiPort::with_services("eventstore.listen", urls, move |handle, validated| {
        let data_dir = validated.config.member.data_dir.clone();
        let config = crate::Config { bodies: validated.bodies.clone(), data_dir, ..config.clone() };
        let api = Arc::new(EventStore::new(handle.clone(), config));
        PortServices { protocol: Some(api.tcp()), api }
    })
    .protocol_urls(tcp_urls)
}

#[cfg(test)]
mod tests {
    use quorate_tls::{PortKind, TlsConnector};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const NO_SHARED_APIS: SharedApis = SharedApis { in_process: None, console: None };

    #[test]
    fn node_is_named_after_its_advertised_address() {
        let with_internal_port =
            Settings { internal_http_port: Some(1113), http_port: 1114, ..Settings::in_memory() };
        assert_eq!(with_internal_port.name(), "127.0.0.1:1113");
        let external = NetworkAddress { host: Some("node1".to_owned()), ..NetworkAddress::new("0.0.0.0") };
        let with_advertised_host = Settings { external, ..Settings::in_memory() };
        assert_eq!(with_advertised_host.name(), "node1:2113");
        assert!(with_advertised_host.check().is_ok());
    }

    /// The same CA may sign both node and client certificates.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn client_certificate_is_rejected_on_the_peer_port() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let ca = quorate_interop::Ca::new(dir.path(), "ca");
        let certificates = |name: &str| {
            let (cert_file, key_file) = ca.sign(dir.path(), name);
            let node_common_name = Some("node".to_owned());
            Certificates { node_common_name, ..Certificates::new(cert_file, key_file, ca.file.clone()) }
        };
        let peer_port = quorate_interop::free_port();
        let certified = Some(certificates("node"));
        let settings = Settings { peer_port, http_port: 0, certificates: certified, ..Settings::in_memory() };
        let node = start(&settings, NO_SHARED_APIS).await.expect("the node starts");
        let rejection = async |name: &str| {
            let settings = certificates(name).peer_tls(false).expect("the certificate files are readable");
            let identity = settings.identity(PortKind::Peer, None, &[]).expect("the certificate is valid");
            let connector = TlsConnector::new(PortKind::Peer, &settings, identity.as_ref(), &[])
                .expect("the CA is valid");
            let stream = TcpStream::connect(("127.0.0.1", peer_port)).await.expect("the port is open");
            let stream = connector.connect("127.0.0.1", stream, Duration::from_secs(30)).await;
            let mut stream = stream.expect("the server presents a node certificate");
            // The bytes are not a valid handshake, but only a connection that passed TLS authentication gets
            // far enough for them to be read.
            let _ = stream.write_all(&[0; 64]).await;
            let response = stream.read(&mut [0; 64]).await;
            response.err().and_then(|error| connector.explain(&error))
        };
        assert_eq!(rejection("node").await, None);
        assert!(rejection("somebody").await.is_some());
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn restarted_node_keeps_its_bootstrap_vote() {
        let (dir, port) = (
            tempfile::tempdir().expect("a temporary directory can be created"),
            quorate_interop::free_ports(3),
        );
        let seeds = Some(GossipSeeds::Listed(vec![format!("127.0.0.1:{}", port + 2)]));
        let settings = Settings {
            http_port: port,
            peer_port: port + 1,
            cluster_size: 3,
            seeds,
            ..Settings::new(dir.path())
        };
        let proposer = "http://proposer:1".to_owned();
        let vote = crate::bootstrap::BootstrapVote {
            initial_members: [proposer.clone(), settings.peer_url()].into(),
            proposer,
            id: 7,
        };
        bootstrap_vote::store(Some(dir.path()), Some(&vote)).expect("the vote can be stored");
        let starting = tokio::spawn(async move { start(&settings, NO_SHARED_APIS).await.map(drop) });
        let fetch_status = || quorate_interop::http_get(&format!("127.0.0.1:{port}"), crate::bootstrap::PATH);
        quorate_interop::wait_until("a gossip response", || fetch_status().is_ok())
            .expect("the node responds");
        let status: crate::bootstrap::BootstrapState =
            serde_json::from_str(&fetch_status().expect("the node responds").1)
                .expect("the response is a bootstrap state");
        assert_eq!((status.vote, status.cluster), (Some(vote), None));
        starting.abort();
    }

    /// Three nodes bootstrap knowing only each other's addresses. Then one restarts without its data, and a
    /// fourth joins.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_discover_each_other_and_rejoin_after_losing_their_data() {
        let first = quorate_interop::free_ports(12);
        let port = |number: u16, offset: u16| first + number * 3 + offset;
        let settings = |number: u16| Settings {
            peer_port: port(number, 0),
            internal_http_port: Some(port(number, 1)),
            http_port: port(number, 2),
            cluster_size: 3,
            seeds: Some(GossipSeeds::Listed(
                (0..3)
                    .filter(|other| *other != number)
                    .map(|other| format!("127.0.0.1:{}", port(other, 1)))
                    .collect(),
            )),
            gossip_interval: Duration::from_millis(50),
            append_bytes_max: 1 << 20,
            ..Settings::in_memory()
        };
        let all = [settings(0), settings(1), settings(2), settings(3)];
        let (one, two, three) = tokio::join!(
            start(&all[0], NO_SHARED_APIS),
            start(&all[1], NO_SHARED_APIS),
            start(&all[2], NO_SHARED_APIS)
        );
        let mut nodes = vec![
            one.expect("the first node starts"),
            two.expect("the second node starts"),
            three.expect("the third node starts"),
        ];
        for node in &nodes {
            node.ready().await.expect("the node becomes ready");
        }
        assert_eq!(nodes[0].cluster_id(), nodes[2].cluster_id());
        // Two nodes may have bootstrapped the cluster without the third.
        let voters = || nodes[0].handle().members().iter().filter(|member| !member.is_learner).count();
        quorate_interop::wait_until("three voters", || voters() == 3).expect("all nodes become voters");
        let before = nodes[2].member_id();
        nodes.pop().expect("there are three nodes").shutdown().await;
        for number in [2, 3] {
            let node = start(&all[number], NO_SHARED_APIS).await.expect("the node starts");
            node.ready().await.expect("the node becomes ready");
            assert_eq!(node.cluster_id(), nodes[0].cluster_id());
            assert_ne!(node.member_id(), before);
            nodes.push(node);
        }
        assert_eq!(nodes[0].handle().members().len(), 4);
        for node in nodes {
            node.shutdown().await;
        }
    }
}
