//! How founding members find each other that are not told beforehand who they are: by DNS, by a cluster that runs already, or
//! by a service that speaks etcd's v2 API.
//!
//! Invariants: all founders come to the same list, in which each has the same URLs; a member that has data asks nobody, because
//! its log knows the cluster.

mod clients;
mod records;
mod service;
mod url;

use quorate_http::WebError;
use quorate_replica::membership::member_id;
use quorate_server::cluster;
use quorate_tls::TlsError;

use crate::server::Config;

pub use clients::{Trust, clients};
pub use quorate_dns::{Record, Resolver, SrvError};
pub use quorate_http::system_cas;
pub use service::Service;

/// Where founding members are found.
#[derive(Clone, Debug)]
pub enum Discovery {
    /// SRV records of a domain: `_etcd-server-ssl._tcp` and `_etcd-server._tcp`, each with `-suffix` if there is one.
    Records { domain: String, suffix: String, resolver: Resolver },
    /// A cluster that speaks etcd v3, under a token that the founders share.
    Service(Service),
    /// The URL of a directory in etcd's v2 API that the founders share. `proxy` is that of an HTTP proxy, or empty.
    Url { url: String, proxy: String },
}

/// Why the founding members were not found.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error(transparent)]
    Srv(#[from] SrvError),
    #[error(
        "discovery-srv: none of the records of {domain} leads to this member's initial-advertise-peer-urls ({own}); they name \
         {found}"
    )]
    NotAmongRecords { domain: String, own: String, found: String },
    #[error(transparent)]
    Client(#[from] quorate_client::Error),
    #[error(transparent)]
    Web(#[from] WebError),
    #[error("discovery: {0:?} must be an http:// or https:// URL with a path")]
    NoUrl(String),
    #[error("discovery: {url} answered with status {status}: {text}")]
    Status { url: String, status: u16, text: String },
    #[error("discovery: {0} answered with something else than etcd's JSON")]
    NoJson(String),
    #[error("discovery: size key not found: put the number of founding members at {0}")]
    NoSize(String),
    #[error("discovery: size key is bad: {at} holds {text:?}, not the number of founding members")]
    BadSize { at: String, text: String },
    #[error(
        "discovery: cluster is full: {size} members have registered already. Add this one to the running cluster with 'member \
         add', and start it with --initial-cluster-state existing"
    )]
    Full { size: usize },
    #[error("discovery: what the members registered makes no cluster: {0}")]
    Founders(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A member as it registers with a service.
struct Registered {
    /// The name of its key: its member id.
    id: String,
    /// `name=url`, once for each URL.
    text: String,
}

impl Registered {
    fn new(config: &Config, token: &str) -> Self {
        let urls = config.base.own_peer_urls();
        let pairs: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name())).collect();
        Self { id: member_id(urls, token, None).to_string(), text: pairs.join(",") }
    }
}

impl Discovery {
    /// Finds the founding members, and returns settings that name them. It waits for those that have not registered yet, as
    /// long as they take.
    pub async fn complete(&self, config: Config) -> Result<Config, DiscoveryError> {
        if config.base.has_data() {
            tracing::info!("discovery is over for this member: its data folder knows the cluster");
            return Ok(config);
        }
        let (token, founders) = match self {
            Self::Records { domain, suffix, resolver } => {
                return records::complete(config, domain, suffix, resolver).await;
            }
            Self::Service(service) => {
                let me = Registered::new(&config, &service.token);
                (&service.token, service.founders(&me).await?)
            }
            Self::Url { url, proxy } => {
                let me = Registered::new(&config, url);
                (url, url::Directory::new(url, proxy)?.founders(&me).await?)
            }
        };
        tracing::info!(founders, "discovery found the founding members");
        cluster::parse(&founders).map_err(|error| DiscoveryError::Founders(error.to_string()))?;
        Ok(config.initial_cluster(founders).initial_cluster_token(token))
    }
}

/// What the first `size` of the members registered, in the order in which they did: (when, id, text). `None`: more are to come.
fn first(
    size: usize,
    me: &Registered,
    mut all: Vec<(i64, String, String)>,
) -> Result<Option<String>, DiscoveryError> {
    all.sort();
    all.truncate(size);
    if all.len() < size {
        return Ok(None);
    }
    if !all.iter().any(|(_, id, _)| *id == me.id) {
        return Err(DiscoveryError::Full { size });
    }
    let texts: Vec<String> = all.into_iter().map(|(_, _, text)| text).collect();
    Ok(Some(texts.join(",")))
}

fn size(at: &str, text: &str) -> Result<usize, DiscoveryError> {
    let bad = || DiscoveryError::BadSize { at: at.to_owned(), text: text.to_owned() };
    text.trim().parse().ok().filter(|size| *size > 0).ok_or_else(bad)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_to_register_found_the_cluster() {
        let me = Registered { id: "b".into(), text: "b=http://h:2".into() };
        let all = |ids: &[(i64, &str)]| {
            ids.iter()
                .map(|(at, id)| (*at, id.to_string(), format!("{id}=http://h:{at}")))
                .collect::<Vec<_>>()
        };
        assert!(matches!(first(3, &me, all(&[(7, "b"), (5, "a")])), Ok(None)));
        let founders = first(2, &me, all(&[(9, "c"), (7, "b"), (5, "a")])).expect("complete");
        assert_eq!(founders.as_deref(), Some("a=http://h:5,b=http://h:7"));
        assert!(matches!(
            first(2, &me, all(&[(9, "b"), (7, "c"), (5, "a")])),
            Err(DiscoveryError::Full { size: 2 })
        ));
    }
}
