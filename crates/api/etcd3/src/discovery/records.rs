//! Discovery of the initial members from SRV records.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_dns::{Resolver, SrvRecord};
use quorate_server::url::Url;

use super::{DiscoveryError, SrvError};
use crate::server::Config;

/// Returns `config` with the initial peer URLs from the SRV records of `domain`. The records carry no member
/// names, so each member publishes its name once it is running.
pub(super) async fn discover_initial_members(
    config: Config,
    domain: &str,
    suffix: &str,
    resolver: &Resolver,
) -> Result<Config, DiscoveryError> {
    let (mut members, mut not_found) = (Vec::new(), None);
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = if suffix.is_empty() { service.to_owned() } else { format!("{service}-{suffix}") };
        match resolver.look_up(&service, domain).await {
            Ok(records) => members.extend(records.into_iter().map(|record| (scheme, record))),
            Err(error @ SrvError::NoRecords(_)) => not_found = not_found.or(Some(error)),
            // Fail on any other error: bootstrapping from only some of the records would create a different
            // cluster.
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(error) = not_found.filter(|_| members.is_empty()) {
        return Err(error.into());
    }
    let urls: Vec<String> = members.iter().map(|(scheme, record)| record_url(scheme, record)).collect();
    tracing::info!(domain, ?urls, "discovered the initial members from SRV records");
    let own_urls = own_addrs(&config).await;
    for ((scheme, record), url) in members.iter().zip(&urls) {
        let addrs = resolve_host(&record.host, record.port).await;
        if own_urls.iter().any(|(tls, addr)| *tls == (*scheme == "https") && addrs.contains(addr)) {
            // The other members identify this one by the URL in its record.
            return Ok(config.advertise_peer_urls([url]).initial_peer_urls(&urls));
        }
    }
    let (own_urls, record_urls) = (config.base.effective_peer_urls().join(","), urls.join(","));
    Err(DiscoveryError::NotAmongRecords { domain: domain.to_owned(), own_urls, record_urls })
}

fn record_url(scheme: &str, record: &SrvRecord) -> String {
    format!("{scheme}://{}:{}", record.host, record.port)
}

/// Resolves this member's advertised peer URLs to addresses, each with a flag that says whether it uses TLS.
async fn own_addrs(config: &Config) -> BTreeSet<(bool, SocketAddr)> {
    let mut addrs = BTreeSet::new();
    for text in config.base.effective_peer_urls() {
        if let Ok(Url::Tcp { tls, host, port }) = Url::parse(text) {
            addrs.extend(resolve_host(&host, port).await.into_iter().map(|addr| (tls, addr)));
        }
    }
    addrs
}

/// Resolves a host name. The result is empty on failure, because the hosts of other members may not exist
/// yet.
async fn resolve_host(host: &str, port: u16) -> BTreeSet<SocketAddr> {
    tokio::net::lookup_host((host, port)).await.map(Iterator::collect).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use quorate_dns::test_server::name_server;

    use super::*;

    const RECORDS: &[(&str, &str, u16)] = &[
        ("_etcd-server-ssl-blue._tcp.example.com", "localhost", 2380),
        ("_etcd-server._tcp.example.com", "localhost", 2380),
        ("_etcd-server._tcp.example.com", "127.0.0.1", 2480),
        ("_etcd-server._tcp.example.com", "away.invalid", 2380),
    ];

    async fn discover(own_urls: &str, suffix: &str) -> Result<Config, DiscoveryError> {
        let config = Config::new("m1").memory_only().advertise_peer_urls([own_urls]);
        discover_initial_members(config, "example.com", suffix, &name_server(RECORDS, false).await).await
    }

    #[tokio::test]
    async fn member_discovers_itself_and_its_peers() {
        let config = discover("http://127.0.0.1:2380", "").await.expect("a record matches this member");
        assert_eq!(config.base.effective_peer_urls(), ["http://localhost:2380"]);
        let all = ["http://127.0.0.1:2480", "http://away.invalid:2380", "http://localhost:2380"];
        assert_eq!(config.base.initial_peer_urls, all);
        assert!(config.listen_peer_urls(["http://127.0.0.1:2380"]).check().is_ok());
        let blue = discover("https://127.0.0.1:2380", "blue").await.expect("a record matches this member");
        assert_eq!(blue.base.initial_peer_urls, ["https://localhost:2380"]);
    }

    #[tokio::test]
    async fn member_missing_from_the_records_gets_an_error() {
        let error = discover("http://127.0.0.1:9", "").await.expect_err("no record matches").to_string();
        assert!(
            error.contains("(http://127.0.0.1:9)") && error.contains("http://away.invalid:2380"),
            "{error}"
        );
        let error =
            discover("http://127.0.0.1:2380", "green").await.expect_err("no record matches").to_string();
        assert!(error.contains("_etcd-server-ssl-green._tcp.example.com"), "{error}");
    }
}
