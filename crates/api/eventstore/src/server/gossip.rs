//! Gossip discovery: a node without data finds the other nodes through its configured seed addresses. See
//! [`crate::bootstrap`] for how they agree on the initial members.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_dns::{Resolver, SrvRecord};
use quorate_http::HttpRequest;
use quorate_net::listener::{self, ApiSet, ListenError};
use quorate_server::ports::listen_config;
use quorate_server::server::HandleSource;
use quorate_server::tls;
use quorate_server::validation::ValidatedConfig;
use quorate_tls::{PortKind, TlsConnector, TlsError, TlsSettings};
use tokio::task::JoinSet;

use super::bootstrap_vote;
use crate::bootstrap::{BootstrapApi, BootstrapState, BootstrapStep, DiscoveryError, PATH};

/// The timeout for one gossip request to another node.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between progress messages while waiting for other nodes.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The gossip seeds: where to look for the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GossipSeeds {
    /// The `host:port` of each other node's HTTP port.
    Listed(Vec<String>),
    /// A DNS name that resolves to the addresses of all nodes, and their common HTTP port. A name that begins
    /// with an underscore is looked up as SRV records, which supply the ports.
    Domain { name: String, port: u16 },
}

/// How a node without data finds its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipOptions {
    pub seeds: GossipSeeds,
    /// The number of nodes in a new cluster. A majority of them is required to bootstrap it.
    pub cluster_size: usize,
    /// The interval at which the other nodes are polled until a cluster exists.
    pub interval: Duration,
    /// Whether the node joins as a read-only replica, which never votes or leads.
    pub read_only: bool,
}

/// An address at which a node may be listening.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seed {
    address: String,
    /// The name for which the node's certificate must be valid, if it differs from the host in `address`.
    tls_server_name: Option<String>,
}

impl From<String> for Seed {
    fn from(address: String) -> Self {
        Self { address, tls_server_name: None }
    }
}

/// The reason why a node cannot discover its cluster.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// A client port cannot be opened for gossip.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The TLS configuration cannot be built.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory contains an incomplete or unreadable restore.
    #[error(transparent)]
    Restored(#[from] quorate_member::RestoredDataError),
    /// The nodes cannot agree on a cluster.
    #[error(transparent)]
    NotFound(#[from] DiscoveryError),
    /// The file that stores this node's bootstrap vote cannot be read or written.
    #[error("cannot access {path}, which stores this node's bootstrap vote: {source}", path = .path.display())]
    VoteFile { path: std::path::PathBuf, source: std::io::Error },
}

/// The result of discovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveredCluster {
    /// The peer URLs of the nodes that bootstrap a new cluster together.
    New(BTreeSet<String>),
    /// The peer URLs of the members of a running cluster.
    Running(BTreeSet<String>),
}

impl GossipSeeds {
    async fn addresses(&self, resolver: &Resolver) -> Vec<Seed> {
        let (name, port) = match self {
            Self::Listed(seeds) => return seeds.iter().cloned().map(Seed::from).collect(),
            Self::Domain { name, port } => (name, *port),
        };
        let resolved = if name.starts_with('_') {
            let records = resolver.look_up_name(name.trim_end_matches('.')).await;
            let seed = |record: SrvRecord| Seed::from(format!("{}:{}", record.host, record.port));
            records.map(|records| records.into_iter().map(seed).collect()).map_err(|error| error.to_string())
        } else {
            let addresses = tokio::net::lookup_host((name.as_str(), port)).await;
            let seed =
                |addr: SocketAddr| Seed { address: addr.to_string(), tls_server_name: Some(name.clone()) };
            addresses.map(|resolved| resolved.map(seed).collect()).map_err(|error| error.to_string())
        };
        resolved.unwrap_or_else(|error| {
            tracing::warn!(name, "the DNS name does not resolve to any node yet: {error}");
            Vec::new()
        })
    }
}

/// Fetches another node's bootstrap status. If `tls` is given, the node's certificate is verified.
async fn fetch_status(seed: Seed, tls: Option<&TlsConnector>) -> Option<BootstrapState> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let request = HttpRequest::get(format!("{scheme}://{}{PATH}", seed.address));
    let request = HttpRequest { tls_server_name: seed.tls_server_name, ..request };
    let response = match tokio::time::timeout(GOSSIP_TIMEOUT, request.send(tls)).await.ok()? {
        Ok(response) => response,
        Err(error) => {
            // Failures are normal while the other nodes are still starting.
            tracing::debug!("{error}");
            return None;
        }
    };
    serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)
}

/// Fetches the bootstrap states of all nodes that respond.
async fn poll_seeds(
    seeds: &GossipSeeds,
    resolver: &Resolver,
    tls: Option<&Arc<TlsConnector>>,
) -> Vec<BootstrapState> {
    let fetch = |seed| {
        let tls = tls.cloned();
        async move { fetch_status(seed, tls.as_deref()).await }
    };
    let requests: JoinSet<_> = seeds.addresses(resolver).await.into_iter().map(fetch).collect();
    requests.join_all().await.into_iter().flatten().collect()
}

/// While the member has no leader, tells it the current peer URLs of the seeds, which may all have changed.
/// Ends with the server.
pub(super) async fn supply_peer_hints(
    member: HandleSource,
    gossip: GossipOptions,
    tls: Option<Arc<TlsConnector>>,
) {
    let GossipOptions { seeds, interval, .. } = gossip;
    let resolver = Resolver::from_system();
    while let Some(has_leader) = member.current().map(|handle| handle.status().leader.is_some()) {
        if !has_leader {
            let nodes = poll_seeds(&seeds, &resolver, tls.as_ref()).await;
            let voters = nodes.into_iter().filter(|node| !node.is_read_only);
            if let Some(handle) = member.current() {
                handle.set_peer_hints(voters.map(|node| node.own).collect());
            }
        }
        tokio::time::sleep(interval).await;
    }
}

/// Returns whether a node at one of `urls` reports that it is live. Its certificate is not verified.
pub async fn is_live(urls: &[String]) -> bool {
    let unverified = TlsSettings { auto_tls: true, ..TlsSettings::default() };
    let connector = TlsConnector::new(PortKind::Client, &unverified, None, &[]).ok();
    for url in urls {
        let request = HttpRequest::get(format!("{url}/health/live")).send(connector.as_ref());
        if let Ok(Ok(response)) = tokio::time::timeout(GOSSIP_TIMEOUT, request).await
            // A port with TLS answers a plaintext request with this status.
            && response.status != 400
        {
            return response.status == 204;
        }
    }
    false
}

/// Polls the other nodes until a cluster is agreed on or found, and meanwhile responds to their polls on the
/// client ports. The ports are released before it returns.
pub(crate) async fn discover_cluster(
    options: &GossipOptions,
    validated: &ValidatedConfig,
    serves_statistics: bool,
) -> Result<DiscoveredCluster, GossipError> {
    let (seeds, size) = (&options.seeds, options.cluster_size);
    let own_url = validated.config.effective_peer_urls()[0].clone();
    let dir = validated.config.member.data_dir.as_deref();
    let restored = dir.map(quorate_member::read_restored_data).transpose()?.flatten();
    let mut status = BootstrapState {
        restored: restored.map(|restored| restored.digest_hex()),
        own: own_url.clone(),
        peers: BTreeSet::from([own_url]),
        vote: bootstrap_vote::read(dir)?,
        is_read_only: options.read_only,
        ..BootstrapState::default()
    };
    let status_api = BootstrapApi::new(serves_statistics);
    status_api.publish(status.clone());
    let (acceptor, connector) = (tls::client_acceptor(validated)?, tls::peer_tls(validated)?.connector);
    let connector = connector.filter(|_| acceptor.is_some());
    let mut config = listen_config(validated, acceptor.as_ref(), &ApiSet::of(status_api.clone()));
    (config.net_threads, config.stop_timeout) = (1, Duration::ZERO);
    let serving = listener::serve(config)?;
    let resolver = Resolver::from_system();
    let mut last_logged_at = None;
    let result = loop {
        let responses = poll_seeds(seeds, &resolver, connector.as_ref()).await;
        match status.process_round(&responses, size, quorate_tls::random() as u64) {
            Ok(BootstrapStep::Poll) => {}
            Ok(BootstrapStep::Bootstrap(peers)) => break Ok(DiscoveredCluster::New(peers)),
            Ok(BootstrapStep::Join(peers)) => break Ok(DiscoveredCluster::Running(peers)),
            Err(error) => break Err(error.into()),
        }
        if let Err(error) = bootstrap_vote::store(dir, status.vote.as_ref()) {
            break Err(error);
        }
        status_api.publish(status.clone());
        if last_logged_at.is_none_or(|at: tokio::time::Instant| at.elapsed() >= PROGRESS_LOG_INTERVAL) {
            last_logged_at = Some(tokio::time::Instant::now());
            let nodes: Vec<&str> = status.peers.iter().map(String::as_str).collect();
            let voted_for = status.vote.as_ref().map(|vote| &vote.proposer);
            tracing::info!(
                size,
                ?nodes,
                voted_for,
                "waiting for a running cluster, or for a majority of the nodes to bootstrap one"
            );
        }
        tokio::time::sleep(options.interval).await;
    };
    // Stopping joins the listener's threads, so it must not run on the async runtime.
    let _ = tokio::task::spawn_blocking(move || serving.stop()).await;
    result
}

#[cfg(test)]
mod tests {
    use quorate_dns::test_server::name_server;

    use super::*;

    #[tokio::test]
    async fn seeds_resolve_from_a_list_address_records_and_srv_records() {
        let records = &[
            ("_http._tcp.nodes.example", "a.example", 2113),
            ("_http._tcp.nodes.example", "b.example", 2114),
        ];
        let resolver = name_server(records, false).await;
        let resolve = async |seeds: GossipSeeds| -> Vec<(String, Option<String>)> {
            let seeds = seeds.addresses(&resolver).await;
            seeds.into_iter().map(|seed| (seed.address, seed.tls_server_name)).collect()
        };
        let domain = |name: &str| GossipSeeds::Domain { name: name.to_owned(), port: 7 };
        let listed = GossipSeeds::Listed(vec!["c:1".to_owned()]);
        assert_eq!(resolve(listed).await, [("c:1".to_owned(), None)]);
        let by_records = resolve(domain("_http._tcp.nodes.example.")).await;
        assert_eq!(by_records, [("a.example:2113".to_owned(), None), ("b.example:2114".to_owned(), None)]);
        assert_eq!(resolve(domain("_http._tcp.others.example")).await, []);
        // Certificates are verified against the DNS name, not against the addresses it resolves to.
        let by_addresses = resolve(domain("localhost")).await;
        assert!(
            by_addresses.contains(&("127.0.0.1:7".to_owned(), Some("localhost".to_owned()))),
            "{by_addresses:?}"
        );
    }
}
