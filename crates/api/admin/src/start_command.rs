//! The command that starts a new member, in the syntax of the mode in which its cluster runs.

use std::net::IpAddr;

use quorate_admin_wire::{Mode, NewMember};
use quorate_replica::Member;

use crate::config::{AdminConfig, ColoniesPorts};
use crate::status::client_urls;

/// The parts of an `http://` or `https://` URL that consists of a host and a port.
#[derive(Clone, Copy, Debug, Default)]
pub struct SplitUrl<'a> {
    pub scheme: &'a str,
    /// An IPv6 address keeps its brackets.
    pub host: &'a str,
    pub port: u16,
}

impl<'a> SplitUrl<'a> {
    #[must_use]
    pub fn parse(url: &'a str) -> Option<Self> {
        let (scheme, rest) =
            url.split_once("://").filter(|(scheme, _)| matches!(*scheme, "http" | "https"))?;
        let (host, port) = rest.rsplit_once(':')?;
        let is_host =
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._:[]".contains(c));
        Some(Self { scheme, host, port: port.parse().ok().filter(|port| is_host && *port != 0)? })
    }

    fn first(urls: &'a [String]) -> Self {
        urls.iter().find_map(|url| Self::parse(url)).unwrap_or_default()
    }

    /// Returns `HOST:PORT`.
    #[must_use]
    pub fn address(self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    #[must_use]
    pub fn bare_host(self) -> &'a str {
        self.host.trim_matches(['[', ']'])
    }

    /// Returns the IP address to listen on, which a host name does not reveal.
    #[must_use]
    pub fn listen_ip(self) -> &'a str {
        match self.bare_host() {
            "localhost" => "127.0.0.1",
            host if host.parse::<IpAddr>().is_ok() => host,
            _ => "0.0.0.0",
        }
    }

    #[must_use]
    pub fn listen_url(self) -> String {
        let host = if self.listen_ip() == self.bare_host() { self.host } else { self.listen_ip() };
        format!("{}://{host}:{}", self.scheme, self.port)
    }
}

pub(crate) fn scheme(urls: &[String]) -> &str {
    SplitUrl::first(urls).scheme
}

/// Quotes a word for a POSIX shell, if it needs that.
#[must_use]
pub fn quote(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.,:/=@".contains(c)) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

pub(crate) struct StartCommand {
    pub command: String,
    pub notes: Vec<String>,
}

fn command_line(program: &str, flags: &[(&str, String)]) -> String {
    flags.iter().fold(program.to_owned(), |line, (flag, value)| format!("{line} {flag} {}", quote(value)))
}

fn joined(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

fn member_name(member: &Member) -> String {
    if member.name.is_empty() { member.id.to_string() } else { member.name.clone() }
}

/// Returns the command for `new`. `members` includes it, unless members join by themselves in this mode.
pub(crate) fn build(
    config: &AdminConfig,
    new: &NewMember,
    members: &[Member],
    own_name: &str,
) -> StartCommand {
    let mut notes = Vec::new();
    let command = match config.mode {
        Mode::Server => server(new, members),
        Mode::Start => {
            let file =
                "quorate.toml is the new member's configuration file; 'quorate init --join' generates it.";
            let notes = vec![file.to_owned(), "Its data directory must be empty.".to_owned()];
            return StartCommand { command: native(new, members), notes };
        }
        Mode::Colonies => {
            notes.push(
                "Add --insecure or the TLS flags, and the COLONIES_... variables, as on the other servers."
                    .to_owned(),
            );
            colonies(config, new, members, own_name)
        }
        Mode::EventStore => eventstore(new, members),
        Mode::Etcd2 => {
            notes
                .push("It votes if the cluster's active size allows, and is a standby otherwise.".to_owned());
            etcd2(new, members)
        }
        Mode::Balsa => {
            notes.push(
                "Set HTTP_TOKEN if the other nodes do. Nodes with RAFT_CLOSED do not admit it.".to_owned(),
            );
            balsa(new, members)
        }
    };
    if scheme(&new.peer_urls) == "https" || scheme(&new.client_urls) == "https" {
        notes.push(
            "Add the TLS settings of the other members, with a certificate for the new one.".to_owned(),
        );
    }
    notes.push("Its data directory must be empty. Add any other settings that the members share.".to_owned());
    StartCommand { command, notes }
}

fn named_peer_urls(members: &[Member]) -> String {
    joined(
        members
            .iter()
            .flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member_name(member)))),
    )
}

fn native(new: &NewMember, members: &[Member]) -> String {
    command_line(
        "quorate start --config quorate.toml",
        &[
            ("--name", new.name.clone()),
            ("--cluster-state", "existing".to_owned()),
            ("--cluster-members", named_peer_urls(members)),
            ("--peer-advertise", new.peer_urls.join(",")),
        ],
    )
}

fn server(new: &NewMember, members: &[Member]) -> String {
    let listen = |urls: &[String]| {
        joined(urls.iter().filter_map(|url| SplitUrl::parse(url)).map(SplitUrl::listen_url))
    };
    command_line(
        "quorate server",
        &[
            ("--name", new.name.clone()),
            ("--initial-cluster-state", "existing".to_owned()),
            ("--initial-cluster", named_peer_urls(members)),
            ("--listen-peer-urls", listen(&new.peer_urls)),
            ("--initial-advertise-peer-urls", new.peer_urls.join(",")),
            ("--listen-client-urls", listen(&new.client_urls)),
            ("--advertise-client-urls", new.client_urls.join(",")),
        ],
    )
}

fn colonies(config: &AdminConfig, new: &NewMember, members: &[Member], own_name: &str) -> String {
    let ports_of = |name: &str| {
        let known = config.colonies_ports.get(name).or(config.colonies_ports.get(own_name));
        let known = known.copied().unwrap_or_default();
        ColoniesPorts { api: new.colonies_port.filter(|_| name == new.name).unwrap_or(known.api), ..known }
    };
    let entry = |member: &Member| {
        let (peer, ports) = (SplitUrl::first(&member.peer_urls), ports_of(&member.name));
        format!("{}={}:{}:{}", member_name(member), peer.address(), ports.relay, ports.api)
    };
    let peer = SplitUrl::first(&new.peer_urls);
    command_line(
        "quorate colonies server start",
        &[
            ("--etcdname", new.name.clone()),
            ("--etcdhost", peer.listen_ip().to_owned()),
            ("--etcdclientport", SplitUrl::first(&new.client_urls).port.to_string()),
            ("--etcdpeerport", peer.port.to_string()),
            ("--relayport", ports_of(&new.name).relay.to_string()),
            ("--port", ports_of(&new.name).api.to_string()),
            ("--initial-cluster", joined(members.iter().map(entry))),
            ("--initial-cluster-state", "existing".to_owned()),
        ],
    )
}

fn eventstore(new: &NewMember, members: &[Member]) -> String {
    let (client, peer) = (SplitUrl::first(&new.client_urls), SplitUrl::first(&new.peer_urls));
    let seeds =
        members.iter().filter_map(|member| Some(SplitUrl::parse(client_urls(member).last()?)?.address()));
    let voters = members.iter().filter(|member| !member.is_learner).count() + usize::from(!new.is_learner);
    let mut flags = vec![
        ("--node-ip", client.listen_ip().to_owned()),
        ("--node-port", client.port.to_string()),
        ("--replication-ip", peer.listen_ip().to_owned()),
        ("--replication-port", peer.port.to_string()),
        // A size of 1 would make the node bootstrap a cluster of its own.
        ("--cluster-size", voters.max(2).to_string()),
        ("--gossip-seed", joined(seeds)),
    ];
    for (flag, url) in [("--node-host-advertise-as", client), ("--replication-host-advertise-as", peer)] {
        if url.listen_ip() != url.bare_host() {
            flags.push((flag, url.host.to_owned()));
        }
    }
    let insecure = if client.scheme == "http" { " --insecure" } else { "" };
    let replica = if new.is_learner { " --read-only-replica" } else { "" };
    command_line(&format!("quorate eventstore{insecure}{replica} --discover-via-dns=false"), &flags)
}

fn peer_addresses(members: &[Member]) -> String {
    joined(members.iter().map(|member| SplitUrl::first(&member.peer_urls).address()))
}

fn etcd2(new: &NewMember, members: &[Member]) -> String {
    command_line(
        "quorate etcd2",
        &[
            ("-name", new.name.clone()),
            ("-addr", SplitUrl::first(&new.client_urls).address()),
            ("-peer-addr", SplitUrl::first(&new.peer_urls).address()),
            ("-peers", peer_addresses(members)),
        ],
    )
}

fn balsa(new: &NewMember, members: &[Member]) -> String {
    let (client, peer) = (SplitUrl::first(&new.client_urls), SplitUrl::first(&new.peer_urls));
    let mut variables = vec![
        ("RAFT_NODE_ID", new.name.clone()),
        ("RAFT_VOLUME_DIR", format!("{}.balsa", new.name)),
        ("RAFT_JOIN", peer_addresses(members)),
        ("RAFT_SERVER_PORT", peer.port.to_string()),
        ("RAFT_BIND_ADDR", peer.listen_ip().to_owned()),
        ("RAFT_ADVERTISE_ADDR", peer.bare_host().to_owned()),
        ("HTTP_SERVER_PORT", client.port.to_string()),
        ("HTTP_BIND_ADDR", client.listen_ip().to_owned()),
        ("HTTP_ADVERTISE_ADDR", client.bare_host().to_owned()),
    ];
    variables.extend(new.is_learner.then(|| ("RAFT_VOTER", "false".to_owned())));
    let assignments = variables.iter().map(|(name, value)| format!("{name}={} ", quote(value)));
    assignments.collect::<String>() + "quorate balsa"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_inject_shell_syntax() {
        assert_eq!(quote("m1=http://a:1,m2"), "m1=http://a:1,m2");
        assert_eq!(quote("a'; rm x"), r"'a'\''; rm x'");
        assert_eq!(quote("http://[::1]:1"), "'http://[::1]:1'");
    }

    #[test]
    fn host_names_listen_on_all_addresses() {
        let listen = |url| SplitUrl::parse(url).map(SplitUrl::listen_url);
        assert_eq!(listen("https://node1:2380").as_deref(), Some("https://0.0.0.0:2380"));
        assert_eq!(listen("http://[::1]:7").as_deref(), Some("http://[::1]:7"));
        for invalid in ["node1:2380", "http://node1", "http://a/b:1", "http://:1", "http://a:0"] {
            assert_eq!(listen(invalid), None, "{invalid}");
        }
    }
}
