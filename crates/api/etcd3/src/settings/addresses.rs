//! Interprets listen and advertise URLs as etcd does, where that depends on the host or on DNS.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use quorate_server::initial_cluster;
use quorate_server::url::Url;

use super::values::FlagValues;

/// The value of `initial-cluster` in etcd's sample files. etcd treats it as unset, whatever the member's name.
const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";

/// Returns the URLs of a listen flag. In Go, `0.0.0.0` means all addresses including those of IPv6, and charts
/// rely on that in IPv6 networks.
pub(super) fn listen_urls(values: &FlagValues, flag: &str) -> Vec<String> {
    let urls = values.list(flag);
    let has_ipv6 = urls.iter().any(|url| url.contains('['));
    let widen = |url: String| match url.split_once("://0.0.0.0:") {
        Some((scheme, port)) if !has_ipv6 && has_dual_stack_sockets() => format!("{scheme}://[::]:{port}"),
        _ => url,
    };
    urls.into_iter().map(widen).collect()
}

/// Returns whether a socket that listens on `[::]` also accepts IPv4 connections on this host.
fn has_dual_stack_sockets() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|setting| setting.trim() == "0")
        && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

/// Returns the initial members. An empty string means this member alone.
pub(super) fn initial_members(values: &FlagValues) -> String {
    let text = values.text("initial-cluster");
    if text == DEFAULT_CLUSTER { String::new() } else { text }
}

/// Returns the peer URLs to advertise. `initial-cluster` may give this member's URLs with other host names that
/// resolve to the same addresses. Its spelling is used then, because all members derive their IDs from it.
pub(super) fn advertised_peer_urls(values: &FlagValues) -> Vec<String> {
    let (advertised, name) = (values.list("initial-advertise-peer-urls"), values.text("name"));
    let members = initial_cluster::parse(&initial_members(values)).unwrap_or_default();
    let Some(listed) = members.into_iter().find(|member| member.name == name) else { return advertised };
    let parsed: Vec<Url> = advertised.iter().filter_map(|url| Url::parse(url).ok()).collect();
    let has_match = |url: &Url, others: &[Url]| others.iter().any(|other| is_same_endpoint(url, other));
    let is_equivalent = parsed.len() == advertised.len()
        && parsed != listed.peer_urls
        && parsed.iter().all(|url| has_match(url, &listed.peer_urls))
        && listed.peer_urls.iter().all(|url| has_match(url, &parsed));
    if is_equivalent { listed.peer_urls.iter().map(ToString::to_string).collect() } else { advertised }
}

fn is_same_endpoint(first: &Url, second: &Url) -> bool {
    let resolve = |url: &Url| -> BTreeSet<SocketAddr> {
        let Url::Tcp { host, port, .. } = url else { return BTreeSet::new() };
        (host.as_str(), *port).to_socket_addrs().into_iter().flatten().collect()
    };
    first == second || (first.is_tls() == second.is_tls() && !resolve(first).is_disjoint(&resolve(second)))
}
