//! Checks the addresses on which a member listens, those that it advertises, and those of its cluster.

use std::net::{IpAddr, SocketAddr};

use quorate::{InitialState, ListenAddress, Url};

use super::Checker;
use crate::addresses::{host_and_port, tcp_address, to_url};
use crate::settings::{Api, Config};

/// A URL on which the member listens.
pub(crate) struct ListenUrl {
    pub key: String,
    pub url: String,
    pub role: PortRole,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortRole {
    Peer,
    Clients(Api),
    Admin,
    Metrics,
}

impl ListenUrl {
    fn addr(&self) -> Option<SocketAddr> {
        Url::parse(&self.url).and_then(|url| url.listen_address()).ok().as_ref().and_then(ListenAddress::addr)
    }

    pub(super) fn has_tls(&self) -> bool {
        Url::parse(&self.url).is_ok_and(|url| url.is_tls())
    }

    pub(super) fn is_exposed(&self) -> bool {
        self.addr().is_some_and(|addr| !addr.ip().is_loopback()) && self.role != PortRole::Metrics
    }
}

impl Config {
    pub(super) fn all_listen_urls(&self) -> Vec<ListenUrl> {
        let has_tls = self.tls.has_certificate();
        let mut groups = vec![("peer.listen".to_owned(), self.peer_listen_urls(), PortRole::Peer)];
        for api in self.port_apis().into_iter().chain(self.serves(Api::Console).then_some(Api::Console)) {
            groups.push((format!("{}.listen", api.name()), self.listen_urls(api), PortRole::Clients(api)));
        }
        let http = self.complete_listen(&self.etcd3.listen_http, has_tls);
        let tcp = self.eventstore_tcp_url().into_iter().collect();
        let secure_tcp = self.eventstore_secure_tcp_url().into_iter().collect();
        groups.extend([
            ("admin.listen".to_owned(), self.admin_urls(), PortRole::Admin),
            ("eventstore.secure_tcp_listen".to_owned(), secure_tcp, PortRole::Clients(Api::EventStore)),
            ("etcd3.listen_http".to_owned(), http, PortRole::Clients(Api::Etcd3)),
            ("eventstore.tcp_listen".to_owned(), tcp, PortRole::Clients(Api::EventStore)),
            (
                "metrics.listen".to_owned(),
                self.complete_listen(&self.metrics.listen, has_tls),
                PortRole::Metrics,
            ),
        ]);
        let urls = |(key, urls, role): (String, Vec<String>, PortRole)| {
            urls.into_iter().map(move |url| ListenUrl { key: key.clone(), url, role })
        };
        groups.into_iter().flat_map(urls).collect()
    }
}

impl Checker<'_> {
    pub(super) fn check_listen_addresses(&mut self) {
        let bind = self.config.bind.trim_matches(['[', ']']);
        if bind != "localhost" && bind.parse::<IpAddr>().is_err() {
            return self.reject(
                true,
                "bind",
                "expected an IP address, such as 0.0.0.0; a host name belongs in host",
            );
        }
        let ports = self.config.all_listen_urls();
        for (index, port) in ports.iter().enumerate() {
            if let Err(reason) = Url::parse(&port.url).and_then(|url| url.listen_address()) {
                self.reject(
                    true,
                    &port.key,
                    format!("{:?} is not a valid listen address: {reason}", port.url),
                );
            }
            let (section, has_certificate) = match port.role {
                PortRole::Peer => ("tls", self.config.peer_tls().has_certificate()),
                PortRole::Clients(api) => {
                    (self.config.tls_of(api).0, self.config.tls_of(api).1.has_certificate())
                }
                PortRole::Admin | PortRole::Metrics => ("tls", self.config.tls.has_certificate()),
            };
            if port.has_tls() && !has_certificate {
                let message =
                    format!("{}: {} requires {section}.cert_file and {section}.key_file", port.key, port.url);
                self.report(&[&port.key, section], message);
            }
            let overlaps = |a: SocketAddr, b: SocketAddr| {
                let is_shared = a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified();
                a.port() != 0 && a.port() == b.port() && a.is_ipv4() == b.is_ipv4() && is_shared
            };
            let uses_same_port =
                |other: &&ListenUrl| other.addr().zip(port.addr()).is_some_and(|(a, b)| overlaps(a, b));
            if let Some(other) = ports[..index].iter().find(uses_same_port) {
                self.report(
                    &[&port.key, &other.key],
                    format!("{} and {} both use {}", port.key, other.key, port.url),
                );
            }
        }
    }

    pub(super) fn check_advertised_addresses(&mut self) {
        let config = self.config;
        let mut groups = vec![("peer", &config.peer.advertise[..], config.peer_advertised_urls())];
        groups.extend(
            config
                .port_apis()
                .into_iter()
                .map(|api| (api.name(), config.addresses_of(api).1, config.advertised_urls(api))),
        );
        let mut is_host_missing = false;
        for (section, explicit, urls) in groups {
            for url in urls.unwrap_or_default() {
                let is_wildcard =
                    |(host, _): (String, u16)| host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
                is_host_missing |= explicit.is_empty() && tcp_address(&url).is_some_and(is_wildcard);
                if let Err(reason) = Url::parse(&url).and_then(|url| url.check_advertised())
                    && !explicit.is_empty()
                {
                    self.reject(
                        true,
                        &format!("{section}.advertise"),
                        format!("{url:?} is not a valid address: {reason}"),
                    );
                }
            }
        }
        let is_malformed = |host: &String| {
            tcp_address(&to_url(&host_and_port(host, 1), false)).is_none() || host.contains('/')
        };
        self.reject(
            config.host.as_ref().is_some_and(is_malformed),
            "host",
            "expected a host name or an IP address, without a port",
        );
        if is_host_missing {
            let message = "a member that listens on all addresses needs host, the name or address under which others reach it";
            self.report(&["bind", "host", "cluster.members"], message);
        }
    }

    pub(super) fn check_cluster(&mut self) {
        let config = self.config;
        let members = config.listed_members();
        let machine_peers = config
            .etcd2
            .machine
            .peers
            .iter()
            .map(|address| ("etcd2.machine.peers", config.peer_url(address)));
        let join = config.cluster.join.iter().map(|address| ("cluster.join", config.peer_url(address)));
        for (key, url) in members
            .iter()
            .map(|member| ("cluster.members", member.url.clone()))
            .chain(join)
            .chain(machine_peers)
        {
            if let Err(reason) = Url::parse(&url).and_then(|url| url.check_advertised()) {
                self.reject(true, key, format!("{url:?} is not a valid address: {reason}"));
            }
        }
        for (index, member) in members.iter().enumerate() {
            let is_repeated = members[..index].iter().any(|other| other.url == member.url);
            self.reject(is_repeated, "cluster.members", format!("{} is listed more than once", member.url));
        }
        let names: Vec<&str> =
            members.iter().map(|member| member.name.as_str()).filter(|name| !name.is_empty()).collect();
        self.reject(
            !names.is_empty() && names.len() < members.len(),
            "cluster.members",
            "each entry must be NAME=ADDRESS",
        );
        if !self.has_data {
            self.check_first_start(&names);
        }
    }

    /// Checks that a member without data has a place among the members with these names.
    fn check_first_start(&mut self, names: &[&str]) {
        let config = self.config;
        if !names.is_empty() && !names.contains(&config.name.as_str()) {
            let message = format!(
                "cluster.members has no member named {:?}; set name to one of {}",
                config.name,
                names.join(", ")
            );
            self.report(&["cluster.members", "name"], message);
        }
        let (mut listed, mut advertised) =
            (config.own_listed_urls(), config.peer_advertised_urls().unwrap_or_default());
        listed.sort();
        advertised.sort();
        if !listed.is_empty() && listed != advertised {
            let message = format!(
                "peer.advertise must match this member's entry in cluster.members, {}",
                listed.join(",")
            );
            self.report(&["peer.advertise", "cluster.members"], message);
        }
        if config.cluster.state == InitialState::Existing && config.cluster.members.len() < 2 {
            let message =
                "cluster.state \"existing\" requires cluster.members, as 'quorate member add' prints it";
            self.report(&["cluster.state", "cluster.members"], message);
        }
        let is_loopback = |url: &String| {
            tcp_address(url).is_some_and(|(host, _)| {
                host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            })
        };
        let is_remote_ip = |url: &String| {
            tcp_address(url).is_some_and(|(host, _)| host.parse().is_ok_and(|ip: IpAddr| !ip.is_loopback()))
        };
        if config.peer.listen.is_empty()
            && config.peer_listen_urls().iter().all(is_loopback)
            && listed.iter().any(is_remote_ip)
        {
            let message = "this member listens only on loopback, so the others cannot reach it; set bind, such as to 0.0.0.0";
            self.report(&["cluster.members", "bind"], message);
        }
    }
}
