//! How a node without data finds the others, by the addresses that it was given. See [`crate::founding`] for
//! what they agree on.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_dns::{Record, Resolver};
use quorate_http::Ask;
use quorate_net::listener::{self, Faces, ListenError};
use quorate_server::plan::Plan;
use quorate_server::ports::listen_config;
use quorate_server::tls;
use quorate_tls::{Connector, TlsError};

use super::{Settings, pledge};
use crate::founding::{Known, Next, NotFound, PATH, Waiting};

/// What a node has for an answer to another one that looks for its cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Between two lines that say who is missing.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Where other nodes are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seeds {
    /// `host:port` of the HTTP ports of all others.
    Listed(Vec<String>),
    /// A name that leads to the addresses of all nodes, and the HTTP port that they have. One that begins with an underscore has
    /// records of kind SRV, which say the port.
    Domain { name: String, port: u16 },
}

/// Where a node may be.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seed {
    address: String,
    /// What its certificate has to be for, if not the host of the address.
    name: Option<String>,
}

impl From<String> for Seed {
    fn from(address: String) -> Self {
        Self { address, name: None }
    }
}

/// Why a node does not find its cluster.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    NotFound(#[from] NotFound),
    #[error("{path}, which says whom this node founds a cluster with: {source}", path = .path.display())]
    Pledge { path: std::path::PathBuf, source: std::io::Error },
}

/// What the others came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// Peer URLs of those that found a cluster together.
    Founders(BTreeSet<String>),
    /// Peer URLs of the members of a cluster that serves.
    Members(BTreeSet<String>),
}

impl Seeds {
    async fn addresses(&self, resolver: &Resolver) -> Vec<Seed> {
        let (name, port) = match self {
            Self::Listed(seeds) => return seeds.iter().cloned().map(Seed::from).collect(),
            Self::Domain { name, port } => (name, *port),
        };
        let found = if name.starts_with('_') {
            let records = resolver.look_up_name(name.trim_end_matches('.')).await;
            let seed = |record: Record| Seed::from(format!("{}:{}", record.host, record.port));
            records.map(|records| records.into_iter().map(seed).collect()).map_err(|error| error.to_string())
        } else {
            let addresses = tokio::net::lookup_host((name.as_str(), port)).await;
            let seed = |addr: SocketAddr| Seed { address: addr.to_string(), name: Some(name.clone()) };
            addresses.map(|found| found.map(seed).collect()).map_err(|error| error.to_string())
        };
        found.unwrap_or_else(|error| {
            tracing::warn!(name, "the name leads to no node yet: {error}");
            Vec::new()
        })
    }
}

/// Asks a node, which has to prove that it is one where `tls` is given.
async fn ask(seed: Seed, tls: Option<&Connector>) -> Option<Known> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let asking = Ask::get(format!("{scheme}://{}{PATH}", seed.address));
    let asking = Ask { proven_name: seed.name, ..asking };
    let answer = match tokio::time::timeout(ANSWER_TIMEOUT, asking.send(tls)).await.ok()? {
        Ok(answer) => answer,
        Err(error) => {
            // Most are not there yet.
            tracing::debug!("{error}");
            return None;
        }
    };
    serde_json::from_slice(&answer.body).ok().filter(|_| answer.status == 200)
}

/// Asks the others again and again, and answers them on the client ports of `plan` meanwhile. These are free again when it returns.
pub(crate) async fn find(settings: &Settings, seeds: &Seeds, plan: &Plan) -> Result<Found, GossipError> {
    let (own, size, folder) = (settings.peer_url(), settings.cluster_size, settings.data_dir.as_deref());
    let mut known = Known {
        own: own.clone(),
        peers: BTreeSet::from([own]),
        pledge: pledge::read(folder)?,
        is_read_only: settings.read_only,
        ..Known::default()
    };
    let waiting = Waiting::default();
    waiting.tell(known.clone());
    let (shown, asks) = (tls::client(plan)?, tls::peers(plan)?.connector);
    let mut config = listen_config(plan, shown.as_ref(), &Faces::of(waiting.clone()));
    (config.net_threads, config.stop_timeout) = (1, Duration::ZERO);
    let serving = listener::serve(config)?;
    let resolver = Resolver::of_system();
    let mut told_at = None;
    let found = loop {
        let asking: Vec<_> = seeds
            .addresses(&resolver)
            .await
            .into_iter()
            .map(|seed| {
                let asks: Option<Arc<Connector>> = asks.clone();
                tokio::spawn(async move { ask(seed, asks.as_deref()).await })
            })
            .collect();
        let mut told = Vec::new();
        for one in asking {
            told.extend(one.await.ok().flatten());
        }
        match known.hear(&told, size, quorate_tls::random() as u64) {
            Ok(Next::Ask) => {}
            Ok(Next::Found(peers)) => break Ok(Found::Founders(peers)),
            Ok(Next::Join(peers)) => break Ok(Found::Members(peers)),
            Err(error) => break Err(error.into()),
        }
        if let Err(error) = pledge::keep(folder, known.pledge.as_ref()) {
            break Err(error);
        }
        waiting.tell(known.clone());
        if told_at.is_none_or(|at: tokio::time::Instant| at.elapsed() >= TOLD_EVERY) {
            told_at = Some(tokio::time::Instant::now());
            let nodes: Vec<&str> = known.peers.iter().map(String::as_str).collect();
            let pledged_to = known.pledge.as_ref().map(|pledge| &pledge.proposer);
            tracing::info!(size, ?nodes, pledged_to, "waiting for a cluster, or a majority to found one");
        }
        tokio::time::sleep(settings.gossip_interval).await;
    };
    // It waits for its threads.
    let _ = tokio::task::spawn_blocking(move || serving.stop()).await;
    found
}

#[cfg(test)]
mod tests {
    use quorate_dns::test_server::name_server;

    use super::*;

    #[tokio::test]
    async fn nodes_are_found_by_a_list_by_addresses_and_by_records_with_ports() {
        let records = &[
            ("_http._tcp.nodes.example", "a.example", 2113),
            ("_http._tcp.nodes.example", "b.example", 2114),
        ];
        let resolver = name_server(records, false).await;
        let found = async |seeds: Seeds| -> Vec<(String, Option<String>)> {
            let seeds = seeds.addresses(&resolver).await;
            seeds.into_iter().map(|seed| (seed.address, seed.name)).collect()
        };
        let domain = |name: &str| Seeds::Domain { name: name.to_owned(), port: 7 };
        let listed = Seeds::Listed(vec!["c:1".to_owned()]);
        assert_eq!(found(listed).await, [("c:1".to_owned(), None)]);
        let by_records = found(domain("_http._tcp.nodes.example.")).await;
        assert_eq!(by_records, [("a.example:2113".to_owned(), None), ("b.example:2114".to_owned(), None)]);
        assert_eq!(found(domain("_http._tcp.others.example")).await, []);
        // Certificates are for the name, not for what it leads to.
        let by_addresses = found(domain("localhost")).await;
        assert!(
            by_addresses.contains(&("127.0.0.1:7".to_owned(), Some("localhost".to_owned()))),
            "{by_addresses:?}"
        );
    }
}
