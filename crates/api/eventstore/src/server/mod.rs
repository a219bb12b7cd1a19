//! Configures and starts a member that serves Event Store and KurrentDB clients.
//!
//! Nodes have no names of their own: a node is called by the address at which the others find it. Where there are to be several, a
//! node without data waits until a majority found each other, or joins the cluster that is there (module `gossip`).

mod gossip;
mod pledge;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_admin::backup::{self, BackupApi};
use quorate_member::{InitialState, JoinConfig, RunningMember};
use quorate_models::staged::COMMAND_BYTES_MAX;
use quorate_net::listener::{ByOwnNames, Face, Faces, ListenPort, Spoken};
use quorate_replica::joining::JoinPolicy;
use quorate_server::config::ServerConfig;
use quorate_server::plan::{ConfigError, Plan};
use quorate_server::ports::{FacePort, listen_config};
use quorate_server::server::{self, Composition, Server, SharedApis, Shows};
use quorate_server::tls;
use quorate_server::traces::Exporter;
use quorate_server::url::Url;
use quorate_tls::TlsError;
use tokio::sync::Notify;

use crate::{EventStore, FirstAccounts, Node, Projections};

pub use gossip::{GossipError, Seeds};

/// Learners that a cluster may have: nodes that join at the same time are learners all.
const LEARNERS_MAX: usize = 16;
/// How long a node asks to be let into a cluster that it found.
const JOIN_PATIENCE: Duration = Duration::from_secs(60);
/// Beside the events of an append: their ids and lists.
const BESIDE_EVENTS_BYTES: usize = 1 << 20;

/// What a node is started with. [`Settings::new`] has the defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `None`: in memory alone.
    pub data_dir: Option<PathBuf>,
    /// Where clients are listened for.
    pub external: Network,
    pub http_port: u16,
    /// Where the other nodes are listened for.
    pub internal: Network,
    pub peer_port: u16,
    /// Serves the same as `http_port`, on the network of the nodes; `None`: nothing does.
    pub internal_http_port: Option<u16>,
    /// Serves clients of the first generations over TCP, on the network for clients; `None`: nothing does.
    pub tcp_port: Option<u16>,
    /// Where the console for browsers is: see [`ServerConfig::console`].
    pub console: String,
    /// Names by which browsers may call it without TLS, beside `localhost` and those that it advertises.
    pub hosts: Vec<String>,
    /// Where traces of calls go; `None`: nothing is traced.
    pub traces: Option<quorate_server::traces::TraceSettings>,
    /// Nodes that a new cluster is to have: a majority of them founds it.
    pub cluster_size: usize,
    /// `None`: there are no others.
    pub seeds: Option<Seeds>,
    /// Between two questions to the others, as long as there is no cluster.
    pub gossip_interval: Duration,
    /// Never votes nor leads.
    pub read_only: bool,
    /// The node of the greatest one leads, while it can.
    pub priority: i32,
    /// The others are lost for good: the node goes on alone with what it has, and new ones join it.
    pub force_new_cluster: bool,
    pub event_bytes_max: usize,
    /// All events of one append. From 4 MiB on, twice as much is held in reserve on the disk.
    pub append_bytes_max: usize,
    /// `None`: the ports are plain text, and whoever reaches the peer port is taken for a node.
    pub certificates: Option<Certificates>,
    /// Clients are asked who they are; a new cluster begins with these accounts. `None`: whoever reaches the ports may do everything,
    /// unless accounts of the cluster say otherwise.
    pub accounts: Option<FirstAccounts>,
    /// Clients that do not say who they are may read and write ordinary streams.
    pub anonymous_streams: bool,
    /// `None`: this node neither runs nor shows any.
    pub projections: Option<Projections>,
    /// Told where an operator asks the node to stop, by a call: the program that runs it does so.
    pub stop: Arc<Notify>,
}

/// What a node proves itself with, to clients and to the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// PEM, the node's own certificate first.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// The CAs that other nodes' certificates are checked against: a file, or a folder of them.
    pub trusted_ca: PathBuf,
    /// The common name that makes a certificate one of a node: the same CA may sign those of clients. `None`: that of the node's
    /// own.
    pub node_common_name: Option<String>,
}

impl Certificates {
    fn own(&self) -> tls::Settings {
        tls::Settings {
            cert_file: Some(self.cert_file.clone()),
            key_file: Some(self.key_file.clone()),
            trusted_ca_file: Some(self.trusted_ca.clone()),
            ..tls::Settings::default()
        }
    }

    /// Clients may show a certificate in place of a password.
    fn of_clients(&self) -> tls::Settings {
        tls::Settings { takes_no_certificate: true, ..self.own() }
    }

    fn of_nodes(&self) -> Result<tls::Settings, TlsError> {
        let names = match &self.node_common_name {
            Some(name) => vec![name.clone()],
            None => quorate_tls::common_names_in("certificate-file", &self.cert_file)?,
        };
        if names.is_empty() {
            let reason = "it has no common name by which nodes could know each other: certificate-reserved-node-common-name names one";
            return Err(TlsError::Unusable {
                setting: "certificate-file".to_owned(),
                path: self.cert_file.clone(),
                reason: reason.to_owned(),
            });
        }
        Ok(tls::Settings { client_cert_auth: true, allowed_common_names: names, ..self.own() })
    }
}

/// One of a node's two networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    /// The address that is listened on.
    pub ip: String,
    /// Where others reach it, if that is another.
    pub host: Option<String>,
    /// The port that others are told, if it is another; of the HTTP port outside, of the peer port inside.
    pub port: Option<u16>,
}

impl Network {
    #[must_use]
    pub fn new(ip: impl Into<String>) -> Self {
        Self { ip: ip.into(), host: None, port: None }
    }

    fn listened(&self, port: u16) -> String {
        address(&self.ip, port)
    }

    fn told(&self, port: u16) -> String {
        address(self.host.as_ref().unwrap_or(&self.ip), port)
    }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(transparent)]
    Server(#[from] server::StartError),
    #[error("a thread of the start ended early")]
    Thread,
}

impl Settings {
    /// A cluster of one on this machine.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        Self { data_dir: Some(data_dir.into()), ..Self::in_memory() }
    }

    /// The same, which keeps nothing.
    #[must_use]
    pub fn in_memory() -> Self {
        Self {
            data_dir: None,
            external: Network::new("127.0.0.1"),
            http_port: 2113,
            internal: Network::new("127.0.0.1"),
            peer_port: 1112,
            internal_http_port: None,
            tcp_port: None,
            console: String::new(),
            hosts: Vec::new(),
            traces: None,
            cluster_size: 1,
            seeds: None,
            gossip_interval: Duration::from_millis(500),
            read_only: false,
            priority: 0,
            force_new_cluster: false,
            event_bytes_max: 16 << 20,
            append_bytes_max: COMMAND_BYTES_MAX,
            certificates: None,
            accounts: None,
            anonymous_streams: false,
            projections: None,
            stop: Arc::default(),
        }
    }

    fn url(&self, address: &str) -> String {
        let scheme = if self.certificates.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Where the other nodes reach this one.
    fn peer_url(&self) -> String {
        self.url(&self.internal.told(self.internal.port.unwrap_or(self.peer_port)))
    }

    /// What a node is called.
    fn name(&self) -> String {
        match self.internal_http_port {
            Some(port) => self.internal.told(port),
            None => self.external.told(self.external.port.unwrap_or(self.http_port)),
        }
    }

    fn config(&self) -> Result<ServerConfig, ConfigError> {
        if self.accounts.as_ref().is_some_and(|accounts| !accounts.are_possible()) {
            return Err(ConfigError::FirstPasswords);
        }
        let mut config = ServerConfig::new(self.name());
        let (mut listened, mut told) = (
            vec![self.external.listened(self.http_port)],
            vec![self.external.told(self.external.port.unwrap_or(self.http_port))],
        );
        if let Some(port) = self.internal_http_port {
            listened.push(self.internal.listened(port));
            told.push(self.internal.told(port));
        }
        let urls = |addresses: Vec<String>| addresses.into_iter().map(|address| self.url(&address));
        let of_tcp = self.tcp_port.map(|port| format!("{}{}", crate::TCP_URL, self.external.told(port)));
        if let Some(certificates) = &self.certificates {
            config.client_tls = certificates.of_clients();
            config.peer_tls = certificates.of_nodes()?;
        }
        config.listen_client_urls = urls(listened).collect();
        config.listen_peer_urls = vec![self.url(&self.internal.listened(self.peer_port))];
        config.console = self.console.clone();
        config.traces = self.traces.clone();
        config.member.data_dir = self.data_dir.clone();
        config.member.initial_cluster_token = "eventstore".to_owned();
        config.member.learners_max = LEARNERS_MAX;
        config.member.force_new_cluster = self.force_new_cluster;
        config.member.request_bytes_max =
            self.append_bytes_max.saturating_add(BESIDE_EVENTS_BYTES).min(COMMAND_BYTES_MAX);
        config.member.join_policy = if self.certificates.is_some() { JoinPolicy::Authenticated } else { JoinPolicy::Anyone };
        let advertised = self.external.host.iter().chain(&self.internal.host);
        config.clients.web.hosts = advertised.chain(&self.hosts).cloned().collect();
        // Ports that the system chooses are told once they are known.
        if self.http_port != 0 {
            let advertised = urls(told).chain(of_tcp).chain(crate::priority_url(self.priority));
            config.advertise_client_urls = Some(advertised.collect());
        }
        if self.peer_port != 0 {
            config.advertise_peer_urls = Some(vec![self.peer_url()]);
        }
        Ok(config)
    }

    /// Checks everything that can be checked without opening a socket or changing a file.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.config()?.check().map(|_| ())
    }

    fn face(&self) -> crate::Config {
        crate::Config {
            event_bytes_max: self.event_bytes_max,
            append_bytes_max: self.append_bytes_max,
            asks: self.accounts.is_some(),
            has_tls: self.certificates.is_some(),
            anonymous_streams: self.anonymous_streams,
            projections: self.projections.clone(),
            stop: Arc::clone(&self.stop),
            ..crate::Config::default()
        }
    }
}

/// Starts a node: finds its cluster where it has no data, opens its data, binds its ports. Returns before a leader is known. Whoever
/// does not want to wait for the other nodes any more drops the future.
pub async fn start(settings: &Settings, shared: SharedApis) -> Result<Server, StartError> {
    let server = start_member(settings, shared).await?;
    pledge::keep(settings.data_dir.as_deref(), None)?;
    if let Some(accounts) = settings.accounts.clone() {
        tokio::spawn(crate::found_accounts(server.handle(), accounts));
    }
    Ok(server)
}

async fn start_member(settings: &Settings, shared: SharedApis) -> Result<Server, StartError> {
    let config = settings.config().map_err(server::StartError::from)?;
    let plan = config.check().map_err(server::StartError::from)?;
    let Some(seeds) = settings.seeds.as_ref().filter(|_| !config.has_data() && !settings.force_new_cluster)
    else {
        // A founding that was cut short goes on with the same ones.
        let config = match pledge::read(settings.data_dir.as_deref())? {
            Some(pledge) if config.has_data() => {
                ServerConfig { founding_peer_urls: pledge.founders.into_iter().collect(), ..config }
            }
            _ => config,
        };
        return settings.compose(config, shared).await;
    };
    let found = gossip::find(settings, seeds, &plan).await?;
    let members = match found {
        gossip::Found::Founders(peers) => {
            tracing::info!(?peers, "the nodes of the cluster found each other");
            let config = ServerConfig { founding_peer_urls: peers.into_iter().collect(), ..config };
            return settings.compose(config, shared).await;
        }
        gossip::Found::Members(members) => members,
    };
    tracing::info!(?members, "found a cluster that serves");
    pledge::keep(settings.data_dir.as_deref(), None)?;
    let mut joining = std::pin::pin!(enter(settings, config, &members, shared));
    if let Ok(joined) = tokio::time::timeout(JOIN_PATIENCE / 6, &mut joining).await {
        return joined;
    }
    tracing::warn!(
        "this node was not let in yet: that takes a majority of the cluster. Where one has lost its data for good, start a node \
         that has them once with --force-new-cluster"
    );
    joining.await
}

/// Becomes one of a cluster that serves.
async fn enter(
    settings: &Settings,
    mut config: ServerConfig,
    members: &BTreeSet<String>,
    shared: SharedApis,
) -> Result<Server, StartError> {
    let own = settings.peer_url();
    // One that founded it and comes late is a member already.
    if members.contains(&own) && !settings.read_only {
        let mut late =
            ServerConfig { founding_peer_urls: members.iter().cloned().collect(), ..config.clone() };
        late.member.initial_state = InitialState::Existing;
        match settings.compose(late, shared).await {
            Err(StartError::Server(server::StartError::Member(
                quorate_member::StartError::Wiped { .. } | quorate_member::StartError::NotAdded { .. },
            ))) => {}
            other => return other,
        }
    }
    let join = JoinConfig::new(members.iter().filter(|url| **url != own).cloned());
    let join = JoinConfig { auto_promote: !settings.read_only, timeout: JOIN_PATIENCE, ..join };
    config.member.join = Some(join);
    settings.compose(config, shared).await
}

impl Settings {
    async fn compose(&self, config: ServerConfig, shared: SharedApis) -> Result<Server, StartError> {
        let (face, tcp) = (self.face(), self.tcp_port.map(|port| self.external.listened(port)));
        let starting = tokio::task::spawn_blocking(move || compose_now(&config, face, tcp, shared));
        Ok(starting.await.map_err(|_| StartError::Thread)??)
    }
}

/// `tcp`: where clients of the first generations are listened for.
fn compose_now(
    config: &ServerConfig,
    face: crate::Config,
    tcp: Option<String>,
    shared: SharedApis,
) -> Result<Server, server::StartError> {
    let plan = config.check()?;
    let client_tls = tls::client(&plan).map_err(ConfigError::from)?;
    let peer_tls = tls::peers(&plan).map_err(ConfigError::from)?;
    let member = plan.member(peer_tls);
    let faces = Faces::default();
    let mut listen = listen_config(&plan, client_tls.as_ref(), &faces);
    let exporter = Exporter::of(&plan)?;
    let face = crate::Config {
        bodies: plan.bodies.clone(),
        traces: exporter.as_ref().map(Exporter::traces),
        ..face
    };
    let spoken = Spoken::default();
    if let Some(addr) = tcp {
        let bad = |reason| ConfigError::Url { setting: "ext-tcp-port", text: addr.clone(), reason };
        let place = Url::parse(&format!("http://{addr}")).and_then(|url| url.place()).map_err(bad)?;
        let port = ListenPort::plain(place, Faces::default());
        listen.ports.push(ListenPort { spoken: Some(spoken.clone()), tls: client_tls.clone(), ..port });
    }
    let shows =
        Box::new(NodePorts { plan: plan.clone(), face, faces, spoken, local: Faces::default(), shared });
    listen.local = shows.local.clone();
    Server::compose(Composition { plan, member, listen, shows, exporter, shared })
}

/// The HTTP ports of a node.
struct NodePorts {
    plan: Plan,
    face: crate::Config,
    faces: Faces,
    /// What the port for older clients speaks.
    spoken: Spoken,
    /// What this program itself sees.
    local: Faces,
    shared: SharedApis,
}

impl Shows for NodePorts {
    fn show(&self, member: &RunningMember) -> Result<(), server::StartError> {
        let handle = member.handle();
        self.local.replace(self.shared.in_process_apis(&handle, &self.plan));
        let backups =
            BackupApi::new(handle.clone(), backup::Config { requires_auth: self.face.asks, accepts_certificates: true });
        let face = Arc::new(EventStore::new(handle, self.face.clone()));
        self.spoken.replace(face.tcp());
        let guarded = |face: Arc<dyn Face>| -> Arc<dyn Face> {
            let names = self.plan.config.clients.web.hosts.clone();
            if self.face.has_tls { face } else { Arc::new(ByOwnNames { face, names }) }
        };
        self.faces.replace(vec![guarded(Arc::new(backups)), guarded(face)]);
        Ok(())
    }
}

/// The same interface on a port of a member that has others, too. `nodes`: where clients find it at all members, by their names.
#[must_use]
pub fn port(
    urls: impl IntoIterator<Item = impl Into<String>>,
    nodes: Vec<Node>,
    projections: Option<Projections>,
) -> FacePort {
    FacePort::new("eventstore-port", urls, move |handle, bodies| {
        let config = crate::Config {
            nodes: nodes.clone(),
            bodies: bodies.clone(),
            projections: projections.clone(),
            ..crate::Config::default()
        };
        let face: Arc<dyn Face> = Arc::new(EventStore::new(handle.clone(), config));
        ByOwnNames { face, names: nodes.iter().map(|node| node.host.clone()).collect() }
    })
}

#[cfg(test)]
mod tests {
    use quorate_tls::{Connector, Port};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const NO_SHARED_APIS: SharedApis = SharedApis { in_process: None, console: None };

    #[test]
    fn a_node_is_called_by_where_the_others_find_it() {
        let page = Settings { internal_http_port: Some(1113), http_port: 1114, ..Settings::in_memory() };
        assert_eq!(page.name(), "127.0.0.1:1113");
        let external = Network { host: Some("node1".to_owned()), ..Network::new("0.0.0.0") };
        let later = Settings { external, ..Settings::in_memory() };
        assert_eq!(later.name(), "node1:2113");
        assert!(later.check().is_ok());
    }

    /// One CA may sign for nodes and for clients.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_clients_certificate_makes_nobody_a_node() {
        let folder = tempfile::tempdir().expect("a folder");
        let ca = quorate_interop::Ca::new(folder.path(), "ca");
        let certificates = |name: &str| {
            let (cert_file, key_file) = ca.sign(folder.path(), name);
            let node_common_name = Some("node".to_owned());
            Certificates { cert_file, key_file, trusted_ca: ca.file.clone(), node_common_name }
        };
        let peer_port = quorate_interop::free_port();
        let certified = Some(certificates("node"));
        let settings = Settings { peer_port, http_port: 0, certificates: certified, ..Settings::in_memory() };
        let node = start(&settings, NO_SHARED_APIS).await.expect("started");
        let refusal = async |name: &str| {
            let settings = certificates(name).of_nodes().expect("files that can be read");
            let identity = settings.identity(Port::Peer, None, &[]).expect("a certificate");
            let connector = Connector::new(Port::Peer, &settings, identity.as_ref(), &[]).expect("a CA");
            let stream = TcpStream::connect(("127.0.0.1", peer_port)).await.expect("the port is open");
            let stream = connector.connect("127.0.0.1", stream, Duration::from_secs(30)).await;
            let mut stream = stream.expect("the other side is a node");
            // It makes no sense, but only who was let in gets so far that it is looked at.
            let _ = stream.write_all(&[0; 64]).await;
            let answer = stream.read(&mut [0; 64]).await;
            answer.err().and_then(|error| connector.explain(&error))
        };
        assert_eq!(refusal("node").await, None);
        assert!(refusal("somebody").await.is_some());
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_that_starts_again_stands_by_its_pledge() {
        let (folder, port) = (tempfile::tempdir().expect("a folder"), quorate_interop::free_ports(3));
        let seeds = Some(Seeds::Listed(vec![format!("127.0.0.1:{}", port + 2)]));
        let settings = Settings {
            http_port: port,
            peer_port: port + 1,
            cluster_size: 3,
            seeds,
            ..Settings::new(folder.path())
        };
        let proposer = "http://proposer:1".to_owned();
        let pledged = crate::founding::Pledge {
            founders: [proposer.clone(), settings.peer_url()].into(),
            proposer,
            id: 7,
        };
        pledge::keep(Some(folder.path()), Some(&pledged)).expect("kept");
        let starting = tokio::spawn(async move { start(&settings, NO_SHARED_APIS).await.map(drop) });
        let told = || quorate_interop::http_get(&format!("127.0.0.1:{port}"), crate::founding::PATH);
        quorate_interop::wait_until("an answer", || told().is_ok()).expect("it answers");
        let known: crate::founding::Known =
            serde_json::from_str(&told().expect("an answer").1).expect("JSON");
        assert_eq!((known.pledge, known.cluster), (Some(pledged), None));
        starting.abort();
    }

    /// Three nodes that are told of each other alone; one that lost its memory comes back, and a fourth one joins.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_find_each_other_and_come_back_without_memory() {
        let first = quorate_interop::free_ports(12);
        let port = |number: u16, which: u16| first + number * 3 + which;
        let settings = |number: u16| Settings {
            peer_port: port(number, 0),
            internal_http_port: Some(port(number, 1)),
            http_port: port(number, 2),
            cluster_size: 3,
            seeds: Some(Seeds::Listed(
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
        let mut nodes = vec![one.expect("started"), two.expect("started"), three.expect("started")];
        for node in &nodes {
            node.ready().await.expect("it serves");
        }
        assert_eq!(nodes[0].cluster_id(), nodes[2].cluster_id());
        // Two may have founded it without the third.
        let voters = || nodes[0].handle().members().iter().filter(|member| !member.is_learner).count();
        quorate_interop::wait_until("three voters", || voters() == 3).expect("all vote");
        let before = nodes[2].member_id();
        nodes.pop().expect("three").shutdown().await;
        for number in [2, 3] {
            let node = start(&all[number], NO_SHARED_APIS).await.expect("started");
            node.ready().await.expect("it serves");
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
