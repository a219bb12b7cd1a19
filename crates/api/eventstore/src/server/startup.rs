//! Starts a node from its validated settings: finds or joins its cluster, and opens its ports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::{InitialState, JoinConfig, ListenAddress, RunningMember};
use quorate_net::listener::{ApiSet, ListenPort, ProtocolSlot};
use quorate_server::config::ServerConfig;
use quorate_server::data_dir::reject_eventstore_data;
use quorate_server::ports::listen_config;
use quorate_server::server::{self, ApiBinder, Server, ServerParts, SharedApis};
use quorate_server::tls;
use quorate_server::traces::TraceExporter;
use quorate_server::url::Url;
use quorate_server::validation::{ConfigError, ValidatedConfig};
use quorate_tls::TlsAcceptor;

use super::{GossipError, GossipOptions, StartError, bootstrap_vote, gossip, url};
use crate::{EventStore, InitialAccounts};

/// How long a node retries its request to join a cluster that it has discovered.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the optional Unix socket in the data directory.
const UNIX_SOCKET: &str = "kurrent.sock";

/// The settings of a node besides those that every server has.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The options of the API. Those that follow from the server's settings are filled in at the start.
    pub api: crate::Config,
    /// The `IP:PORT` to listen on for the legacy TCP protocol.
    pub tcp_address: Option<String>,
    /// Whether `tcp_address` is served without TLS even if the HTTP ports use it.
    pub tcp_without_tls: bool,
    /// The `IP:PORT` to listen on for the legacy TCP protocol with TLS, even if the HTTP ports have none.
    pub secure_tcp_address: Option<String>,
    /// How a node without data finds its cluster. With `None`, the server's settings determine that.
    pub gossip: Option<GossipOptions>,
    /// The accounts that a new cluster starts with.
    pub accounts: Option<InitialAccounts>,
}

/// Like [`start`](super::start), with the settings that every server has given separately.
pub async fn start_node(
    mut config: ServerConfig,
    options: &NodeOptions,
    shared: SharedApis,
) -> Result<Server, StartError> {
    let mut options = options.clone();
    if let Some(gossip) = &options.gossip {
        // A read-only replica is not one of the nodes that may bootstrap a cluster.
        config.member.cluster_size = Some(if gossip.read_only { 1 } else { gossip.cluster_size });
        options.api.is_read_only = gossip.read_only;
    }
    let server = start_member(config.clone(), &options, shared).await?;
    bootstrap_vote::store(config.member.data_dir.as_deref(), None)?;
    if let Some(gossip) = options.gossip {
        let validated = config.check().map_err(server::StartError::from)?;
        let connector = tls::peer_tls(&validated).map_err(GossipError::from)?.connector;
        let connector = connector.filter(|_| validated.listen_client.has_tls());
        tokio::spawn(gossip::supply_peer_hints(server.handle_source(), gossip, connector));
    }
    if let Some(accounts) = options.accounts {
        tokio::spawn(crate::bootstrap_accounts(server.handle(), accounts));
    }
    Ok(server)
}

async fn start_member(
    config: ServerConfig,
    options: &NodeOptions,
    shared: SharedApis,
) -> Result<Server, StartError> {
    let validated = config.check().map_err(server::StartError::from)?;
    if let Some(dir) = &config.member.data_dir {
        reject_eventstore_data(dir).map_err(server::StartError::from)?;
    }
    let Some(gossip) =
        options.gossip.as_ref().filter(|_| !config.has_data() && !config.member.force_new_cluster)
    else {
        // An interrupted bootstrap resumes with the same initial members.
        let config = match bootstrap_vote::read(config.member.data_dir.as_deref())? {
            Some(vote) if config.has_data() => {
                ServerConfig { initial_peer_urls: vote.initial_members.into_iter().collect(), ..config }
            }
            _ => config,
        };
        return options.start_server(config, shared).await;
    };
    let serves_statistics = options.api.clients.anonymous_statistics || !options.api.requires_auth;
    let discovered = gossip::discover_cluster(gossip, &validated, serves_statistics).await?;
    let members = match discovered {
        gossip::DiscoveredCluster::New(peers) => {
            tracing::info!(?peers, "discovered the initial nodes of the cluster");
            let config = ServerConfig { initial_peer_urls: peers.into_iter().collect(), ..config };
            return options.start_server(config, shared).await;
        }
        gossip::DiscoveredCluster::Running(members) => members,
    };
    tracing::info!(?members, "discovered a running cluster");
    bootstrap_vote::store(config.member.data_dir.as_deref(), None)?;
    let mut joining = std::pin::pin!(join_running_cluster(options, config, &members, shared));
    if let Ok(joined) = tokio::time::timeout(JOIN_TIMEOUT / 6, &mut joining).await {
        return joined;
    }
    tracing::warn!(
        "this node has not been admitted yet; joining requires a quorum. If a majority of the nodes has \
         permanently lost its data, start a node that still has its data once with --force-new-cluster"
    );
    joining.await
}

/// Starts the node as a member of a running cluster.
async fn join_running_cluster(
    options: &NodeOptions,
    mut config: ServerConfig,
    members: &BTreeSet<String>,
    shared: SharedApis,
) -> Result<Server, StartError> {
    let own_url = config.effective_peer_urls()[0].clone();
    let read_only = options.gossip.as_ref().is_some_and(|gossip| gossip.read_only);
    // An initial member that starts late is already in the member list.
    if members.contains(&own_url) && !read_only {
        let mut as_initial_member =
            ServerConfig { initial_peer_urls: members.iter().cloned().collect(), ..config.clone() };
        as_initial_member.member.initial_state = InitialState::Existing;
        match options.start_server(as_initial_member, shared).await {
            Err(StartError::Server(server::StartError::Member(
                quorate_member::StartError::Wiped { .. } | quorate_member::StartError::NotAdded { .. },
            ))) => {}
            other => return other,
        }
    }
    let join = JoinConfig::new(members.iter().filter(|url| **url != own_url).cloned());
    let join = JoinConfig { auto_promote: !read_only, timeout: JOIN_TIMEOUT, ..join };
    config.member.join = Some(join);
    options.start_server(config, shared).await
}

impl NodeOptions {
    async fn start_server(&self, config: ServerConfig, shared: SharedApis) -> Result<Server, StartError> {
        let options = self.clone();
        let starting = tokio::task::spawn_blocking(move || start_server_blocking(&options, &config, shared));
        Ok(starting.await.map_err(|_| StartError::Thread)??)
    }

    /// Returns the ports of the legacy TCP protocol. `client_tls` is that of the HTTP ports, if they have any.
    fn tcp_ports(
        &self,
        validated: &ValidatedConfig,
        client_tls: Option<&Arc<TlsAcceptor>>,
        protocol: &ProtocolSlot,
    ) -> Result<Vec<ListenPort>, ConfigError> {
        let port = |(text, is_plaintext): (String, bool)| {
            let address = Url::parse(&url(true, &text)).and_then(|url| url.listen_address());
            let address =
                address.map_err(|reason| ConfigError::Url { setting: "ext-tcp-port", text, reason })?;
            let tls = match client_tls {
                _ if is_plaintext => None,
                Some(acceptor) => Some(Arc::clone(acceptor)),
                None => Some(tls::acceptor(validated, &validated.listen_client)?),
            };
            Ok(ListenPort {
                raw_protocol: Some(protocol.clone()),
                tls,
                ..ListenPort::plain(address, ApiSet::default())
            })
        };
        let ordinary =
            self.tcp_address.clone().map(|text| (text, self.tcp_without_tls || client_tls.is_none()));
        ordinary
            .into_iter()
            .chain(self.secure_tcp_address.clone().map(|text| (text, false)))
            .map(port)
            .collect()
    }
}

/// Assembles and starts the server, blocking the calling thread.
fn start_server_blocking(
    options: &NodeOptions,
    config: &ServerConfig,
    shared: SharedApis,
) -> Result<Server, server::StartError> {
    let validated = config.check()?;
    let client_tls = tls::client_acceptor(&validated).map_err(ConfigError::from)?;
    let peer_tls = tls::peer_tls(&validated).map_err(ConfigError::from)?;
    let member = validated.member_config(peer_tls);
    let apis = ApiSet::default();
    let mut listen = listen_config(&validated, client_tls.as_ref(), &apis);
    let exporter = TraceExporter::from_config(&validated)?;
    let api_config = crate::Config {
        bodies: validated.bodies.clone(),
        data_dir: validated.config.member.data_dir.clone(),
        traces: exporter.as_ref().map(TraceExporter::traces),
        ..options.api.clone()
    };
    let tcp_protocol = ProtocolSlot::default();
    listen.ports[0].hidden_paths.clone_from(&options.api.clients.hidden_pages);
    listen.ports.extend(options.tcp_ports(&validated, client_tls.as_ref(), &tcp_protocol)?);
    if let Some(dir) = config.member.data_dir.as_ref().filter(|_| options.api.clients.unix_socket) {
        listen.ports.push(ListenPort::plain(ListenAddress::Unix(dir.join(UNIX_SOCKET)), apis.clone()));
    }
    let api_binder = Box::new(NodeApiBinder {
        validated: validated.clone(),
        api_config,
        apis,
        tcp_protocol,
        local: ApiSet::default(),
        shared,
    });
    listen.local = api_binder.local.clone();
    Server::compose(ServerParts { validated, member, listen, api_binder, exporter, shared })
}

/// Binds the APIs of a node's ports to its member.
struct NodeApiBinder {
    validated: ValidatedConfig,
    api_config: crate::Config,
    apis: ApiSet,
    /// The protocol served on the legacy TCP port.
    tcp_protocol: ProtocolSlot,
    /// The APIs served to in-process clients.
    local: ApiSet,
    shared: SharedApis,
}

impl ApiBinder for NodeApiBinder {
    fn bind(&self, member: &RunningMember) -> Result<(), server::StartError> {
        let handle = member.handle();
        self.local.replace(self.shared.in_process_apis(&handle, &self.validated));
        let api = Arc::new(EventStore::new(handle, self.api_config.clone()));
        self.tcp_protocol.replace(api.tcp());
        self.apis.replace(vec![api]);
        Ok(())
    }
}
