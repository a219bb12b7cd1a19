//! Founding members by SRV records.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quorate_dns::{Record, Resolver};
use quorate_server::url::Url;

use super::{DiscoveryError, SrvError};
use crate::server::Config;

/// The settings of `config`, with the peer URLs that the records of `domain` name. Records have no names of members; each tells
/// its own once it runs.
pub(super) async fn complete(
    config: Config,
    domain: &str,
    suffix: &str,
    resolver: &Resolver,
) -> Result<Config, DiscoveryError> {
    let (mut founders, mut none) = (Vec::new(), None);
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = if suffix.is_empty() { service.to_owned() } else { format!("{service}-{suffix}") };
        match resolver.look_up(&service, domain).await {
            Ok(records) => founders.extend(records.into_iter().map(|record| (scheme, record))),
            Err(error @ SrvError::None(_)) => none = none.or(Some(error)),
            // A cluster that is founded by half of its records is another one.
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(error) = none.filter(|_| founders.is_empty()) {
        return Err(error.into());
    }
    let urls: Vec<String> = founders.iter().map(|(scheme, record)| url(scheme, record)).collect();
    tracing::info!(domain, ?urls, "found the founding members by their SRV records");
    let own = own_addrs(&config).await;
    for ((scheme, record), url) in founders.iter().zip(&urls) {
        let addrs = resolved(&record.host, record.port).await;
        if own.iter().any(|(tls, addr)| *tls == (*scheme == "https") && addrs.contains(addr)) {
            // The others know this member by what its record says.
            return Ok(config.advertise_peer_urls([url]).founding_peer_urls(&urls));
        }
    }
    let (own, found) = (config.base.own_peer_urls().join(","), urls.join(","));
    Err(DiscoveryError::NotAmongRecords { domain: domain.to_owned(), own, found })
}

fn url(scheme: &str, record: &Record) -> String {
    format!("{scheme}://{}:{}", record.host, record.port)
}

/// Where this member says that it is reached: with TLS or without, and the addresses.
async fn own_addrs(config: &Config) -> BTreeSet<(bool, SocketAddr)> {
    let mut addrs = BTreeSet::new();
    for text in config.base.own_peer_urls() {
        if let Ok(Url::Tcp { tls, host, port }) = Url::parse(text) {
            addrs.extend(resolved(&host, port).await.into_iter().map(|addr| (tls, addr)));
        }
    }
    addrs
}

/// Nothing where the name does not resolve: hosts of others may not be there yet.
async fn resolved(host: &str, port: u16) -> BTreeSet<SocketAddr> {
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

    async fn found(own: &str, suffix: &str) -> Result<Config, DiscoveryError> {
        let config = Config::new("m1").memory_only().advertise_peer_urls([own]);
        complete(config, "example.com", suffix, &name_server(RECORDS, false).await).await
    }

    #[tokio::test]
    async fn a_member_finds_itself_and_the_others() {
        let config = found("http://127.0.0.1:2380", "").await.expect("found");
        assert_eq!(config.base.own_peer_urls(), ["http://localhost:2380"]);
        let all = ["http://127.0.0.1:2480", "http://away.invalid:2380", "http://localhost:2380"];
        assert_eq!(config.base.founding_peer_urls, all);
        assert!(config.listen_peer_urls(["http://127.0.0.1:2380"]).check().is_ok());
        let blue = found("https://127.0.0.1:2380", "blue").await.expect("found");
        assert_eq!(blue.base.founding_peer_urls, ["https://localhost:2380"]);
    }

    #[tokio::test]
    async fn a_member_that_no_record_names_is_told() {
        let error = found("http://127.0.0.1:9", "").await.expect_err("no record").to_string();
        assert!(
            error.contains("(http://127.0.0.1:9)") && error.contains("http://away.invalid:2380"),
            "{error}"
        );
        let error = found("http://127.0.0.1:2380", "green").await.expect_err("no record").to_string();
        assert!(error.contains("_etcd-server-ssl-green._tcp.example.com"), "{error}");
    }
}
