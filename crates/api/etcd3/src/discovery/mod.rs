//! Discovery of the initial members when they are not configured statically: through DNS, a running etcd v3
//! cluster, or a service that implements the etcd v2 API.
//!
//! Invariants:
//!
//! - All initial members arrive at the same list, with the same URLs for each member.
//! - A member that has data skips discovery, because its log determines the membership.

mod clients;
mod records;
mod service;
mod url;

use quorate_http::HttpError;
use quorate_replica::membership::member_id;
use quorate_server::initial_cluster;
use quorate_tls::TlsError;

use crate::server::Config;

pub use clients::{EndpointTrust, clients};
pub use quorate_dns::{Resolver, SrvError, SrvRecord};
pub use quorate_http::system_cas;
pub use service::DiscoveryService;

/// The method used to discover the initial members.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// DNS SRV records of a domain: `_etcd-server-ssl._tcp` and `_etcd-server._tcp`. If `suffix` is not
    /// empty, `-suffix` is appended to each service name.
    Records { domain: String, suffix: String, resolver: Resolver },
    /// A cluster that serves the etcd v3 API, in which the initial members register under a shared token.
    Service(DiscoveryService),
    /// The URL of a directory in the etcd v2 API that the initial members share. `proxy` is the address of an
    /// HTTP proxy, or empty.
    Url { url: String, proxy: String },
}

/// The reason why discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// The SRV lookup failed.
    #[error(transparent)]
    Srv(#[from] SrvError),
    /// No SRV record resolves to this member's advertised peer URLs.
    #[error(
        "discovery-srv: no SRV record of {domain} resolves to this member's initial-advertise-peer-urls \
         ({own_urls}); the records list {record_urls}"
    )]
    NotAmongRecords { domain: String, own_urls: String, record_urls: String },
    /// A request to the v3 discovery service failed.
    #[error(transparent)]
    Client(#[from] quorate_client::Error),
    /// A request to the v2 discovery service failed.
    #[error(transparent)]
    Web(#[from] HttpError),
    /// The discovery URL is malformed.
    #[error("discovery: {0:?} must be an http:// or https:// URL with a path")]
    InvalidUrl(String),
    /// The v2 discovery service responded with an unexpected HTTP status.
    #[error("discovery: {url} responded with status {status}: {text}")]
    Status { url: String, status: u16, text: String },
    /// The v2 discovery service's response is not in etcd's JSON format.
    #[error("discovery: the response from {0} is not valid etcd JSON")]
    InvalidJson(String),
    /// The key that holds the cluster size does not exist.
    #[error("discovery: size key not found: write the number of initial members to {0}")]
    NoSize(String),
    /// The cluster size is not a positive integer.
    #[error(
        "discovery: size key is bad: {key} contains {text:?}, which is not a valid number of initial members"
    )]
    BadSize { key: String, text: String },
    /// The expected number of members has already registered.
    #[error(
        "discovery: cluster is full: {size} members have already registered. Add this member to the \
         running cluster with 'member add', and start it with --initial-cluster-state existing"
    )]
    Full { size: usize },
    /// The registrations do not form a valid list of initial members.
    #[error("discovery: the registered members do not form a valid cluster: {0}")]
    InvalidMembers(String),
    /// The TLS configuration for reaching the service or an endpoint cannot be built.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A member's registration with a discovery service.
struct Registration {
    /// The member ID, which is the name of the registration key.
    id: String,
    /// Comma-separated `name=url` pairs, one for each peer URL.
    peer_urls: String,
}

impl Registration {
    fn new(config: &Config, token: &str) -> Self {
        let urls = config.base.effective_peer_urls();
        let pairs: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name())).collect();
        Self { id: member_id(urls, token, None).to_string(), peer_urls: pairs.join(",") }
    }
}

impl Discovery {
    /// Discovers the initial members and returns `config` with them filled in. Waits indefinitely for members
    /// that have not registered yet.
    ///
    /// If the member already has data, `config` is returned unchanged.
    ///
    /// # Errors
    /// - [`DiscoveryError::Full`]: the cluster is complete without this member. Add it with `member add` and
    ///   start it as an existing member.
    /// - Any other error: fix the DNS records, the service or the setting named in the message, and call it
    ///   again.
    pub async fn complete(&self, config: Config) -> Result<Config, DiscoveryError> {
        if config.base.has_data() {
            tracing::info!(
                "skipping discovery because the data directory already records the cluster's membership"
            );
            return Ok(config);
        }
        let (token, initial_cluster) = match self {
            Self::Records { domain, suffix, resolver } => {
                return records::discover_initial_members(config, domain, suffix, resolver).await;
            }
            Self::Service(service) => {
                let registration = Registration::new(&config, &service.token);
                (&service.token, service.register_and_wait(&registration).await?)
            }
            Self::Url { url, proxy } => {
                let registration = Registration::new(&config, url);
                (url, url::DiscoveryDirectory::new(url, proxy)?.register_and_wait(&registration).await?)
            }
        };
        tracing::info!(initial_cluster, "discovered the initial members");
        initial_cluster::parse(&initial_cluster)
            .map_err(|error| DiscoveryError::InvalidMembers(error.to_string()))?;
        Ok(config.initial_cluster(initial_cluster).initial_cluster_token(token))
    }
}

/// Returns the `initial-cluster` string formed by the first `size` registrations, or `None` if fewer have
/// registered. Each element of `registrations` is `(creation index, member ID, peer URLs)`.
fn select_initial_members(
    size: usize,
    registration: &Registration,
    mut registrations: Vec<(i64, String, String)>,
) -> Result<Option<String>, DiscoveryError> {
    registrations.sort();
    registrations.truncate(size);
    if registrations.len() < size {
        return Ok(None);
    }
    if !registrations.iter().any(|(_, id, _)| *id == registration.id) {
        return Err(DiscoveryError::Full { size });
    }
    let texts: Vec<String> = registrations.into_iter().map(|(_, _, text)| text).collect();
    Ok(Some(texts.join(",")))
}

fn parse_size(key: &str, text: &str) -> Result<usize, DiscoveryError> {
    let bad_size = || DiscoveryError::BadSize { key: key.to_owned(), text: text.to_owned() };
    text.trim().parse().ok().filter(|size| *size > 0).ok_or_else(bad_size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_members_to_register_bootstrap_the_cluster() {
        let registration = Registration { id: "b".into(), peer_urls: "b=http://h:2".into() };
        let all = |ids: &[(i64, &str)]| {
            ids.iter()
                .map(|(index, id)| (*index, id.to_string(), format!("{id}=http://h:{index}")))
                .collect::<Vec<_>>()
        };
        assert!(matches!(select_initial_members(3, &registration, all(&[(7, "b"), (5, "a")])), Ok(None)));
        let initial_cluster = select_initial_members(2, &registration, all(&[(9, "c"), (7, "b"), (5, "a")]))
            .expect("this member is among the first two");
        assert_eq!(initial_cluster.as_deref(), Some("a=http://h:5,b=http://h:7"));
        assert!(matches!(
            select_initial_members(2, &registration, all(&[(9, "b"), (7, "c"), (5, "a")])),
            Err(DiscoveryError::Full { size: 2 })
        ));
    }
}
