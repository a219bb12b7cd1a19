//! The nodes of the cluster as reported by gossip, and the features that they support.

use quorate_eventstore_wire::eventstore::gossip::member_info::VNodeState;
use quorate_eventstore_wire::eventstore::gossip::{ClusterInfo, EndPoint, MemberInfo};
use quorate_eventstore_wire::eventstore::server_features::{SupportedMethod, SupportedMethods};
use quorate_ids::{LogIndex, MemberId};
use quorate_replica::Member;
use quorate_server::advertised;

use super::bootstrap::BootstrapState;
use super::leadership::priority_of;
use super::reading::now_nanos;
use super::record::id_to_wire;
use super::render::NANOS_PER_TICK;
use super::{EventStoreState, VERSION};

/// The index of the first log entry of every cluster.
pub(super) const BOOTSTRAP_INDEX: LogIndex = LogIndex(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HostPort {
    pub host: String,
    pub port: u16,
}

/// The information about a node that clients use to choose one.
pub(super) struct NodeInfo {
    pub id: MemberId,
    pub state: VNodeState,
    /// Whether it is this node, or this node is connected to it.
    pub is_alive: bool,
    /// The address for clients.
    pub clients: HostPort,
    /// The HTTP address on the internal network, if that is different.
    pub internal: HostPort,
    /// The address for peers.
    pub peers: HostPort,
    /// The ports for legacy TCP clients, without and with TLS.
    pub tcp_port: Option<u16>,
    pub secure_tcp_port: Option<u16>,
    pub priority: i32,
}

/// The prefix of the pseudo-URL with which a node advertises its legacy TCP address among its client URLs.
/// Other APIs ignore such URLs.
pub const TCP_URL: &str = "unix://tcp/";
/// Like [`TCP_URL`], for a port with TLS.
pub const SECURE_TCP_URL: &str = "unix://secure-tcp/";

impl NodeInfo {
    /// Returns the node's instance ID, which is constant for a member.
    pub fn instance_id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.id.0.to_be_bytes());
        id[8..].copy_from_slice(&(!self.id.0).to_be_bytes());
        id
    }
}

/// Extracts the host and port from a URL.
fn parse_host_port(url: &str) -> Option<HostPort> {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let (host, port) = rest.trim_end_matches('/').rsplit_once(':')?;
    Some(HostPort { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
}

impl EventStoreState {
    pub(super) fn nodes(&self) -> Vec<NodeInfo> {
        let status = self.handle.status();
        let info_of = |member: &Member| {
            let configured = self.config.nodes.iter().find(|node| node.name == member.name);
            let urls = match advertised::api_url(&member.client_urls, "eventstore") {
                Some(url) => vec![url.to_owned()],
                None => advertised::without_attributes(&member.client_urls),
            };
            let clients = match configured {
                Some(node) => HostPort { host: node.host.clone(), port: node.port },
                None => parse_host_port(urls.first()?)?,
            };
            let port_after = |prefix: &str| {
                member
                    .client_urls
                    .iter()
                    .find_map(|url| Some(parse_host_port(url.strip_prefix(prefix)?)?.port))
            };
            let second_url = urls.get(1).filter(|_| configured.is_none());
            let internal = second_url.and_then(|url| parse_host_port(url)).unwrap_or_else(|| clients.clone());
            let peers = member.peer_urls.first().and_then(|url| parse_host_port(url)).unwrap_or_default();
            let state = match () {
                () if status.leader == Some(member.id) => VNodeState::Leader,
                () if member.is_learner && member.auto_promote => VNodeState::CatchingUp,
                () if member.is_learner => VNodeState::ReadOnlyReplica,
                () if status.leader.is_some() => VNodeState::Follower,
                () => VNodeState::Unknown,
            };
            let is_alive = self.handle.is_connected(member.id);
            Some(NodeInfo {
                id: member.id,
                state,
                is_alive,
                clients,
                internal,
                peers,
                tcp_port: port_after(TCP_URL),
                secure_tcp_port: port_after(SECURE_TCP_URL),
                priority: priority_of(member),
            })
        };
        self.handle.members().iter().filter_map(info_of).collect()
    }

    pub(super) fn gossip(&self) -> ClusterInfo {
        let member = |node: &NodeInfo| MemberInfo {
            instance_id: Some(id_to_wire(&node.instance_id(), true)),
            time_stamp: (now_nanos() / NANOS_PER_TICK).cast_signed(),
            state: node.state.into(),
            is_alive: node.is_alive,
            http_end_point: Some(EndPoint {
                address: node.clients.host.clone(),
                port: node.clients.port.into(),
            }),
        };
        ClusterInfo { members: self.nodes().iter().map(member).collect() }
    }

    /// Returns this node's bootstrap state, for nodes that are looking for their cluster.
    pub(super) fn bootstrap_state(&self) -> BootstrapState {
        let (members, status, identity) =
            (self.handle.members(), self.handle.status(), self.handle.identity());
        let url = |member: &Member| member.peer_urls.first().cloned();
        BootstrapState {
            own: self.handle.advertised_peer_urls().first().cloned().unwrap_or_default(),
            peers: members.iter().filter_map(url).collect(),
            cluster: Some(identity.cluster.to_string()),
            is_read_only: self.config.is_read_only,
            serves: status.leader.is_some() || status.committed > BOOTSTRAP_INDEX,
            ..BootstrapState::default()
        }
    }
}

/// Returns the supported methods. Clients do not use features that are not listed here.
pub(super) fn supported_methods() -> SupportedMethods {
    const STREAMS: &str = "event_store.client.streams.streams";
    const SUBSCRIPTIONS: &str = "event_store.client.persistent_subscriptions.persistentsubscriptions";
    let stream_methods: [(&str, &str, &[&str]); 7] = [
        ("read", STREAMS, &["position", "events"]),
        ("append", STREAMS, &[]),
        ("batchappend", STREAMS, &["deadline_duration"]),
        ("delete", STREAMS, &[]),
        ("tombstone", STREAMS, &[]),
        ("read", "event_store.client.gossip.gossip", &[]),
        ("getsupportedmethods", "event_store.client.server_features.serverfeatures", &[]),
    ];
    let method = |(method, service, features): (&str, &str, &[&str])| SupportedMethod {
        method_name: method.to_owned(),
        service_name: service.to_owned(),
        features: features.iter().map(|&feature| feature.to_owned()).collect(),
    };
    let subscription_methods: [&str; 9] = [
        "create",
        "update",
        "delete",
        "read",
        "getinfo",
        "replayparked",
        "truncateparked",
        "list",
        "restartsubsystem",
    ];
    let subscription_methods = subscription_methods.map(|name| (name, SUBSCRIPTIONS, &["stream", "all"][..]));
    const SESSIONS: &str = "kurrentdb.protocol.v2.streams.streamsservice";
    let session_methods = ["appendsession", "appendrecords"].map(|name| (name, SESSIONS, &[][..]));
    const PROJECTIONS: &str = "event_store.client.projections.projections";
    let projection_methods = super::projections::METHODS
        .map(|name| (name, PROJECTIONS, if name == "create" { &["track_emitted_streams"][..] } else { &[] }));
    SupportedMethods {
        methods: stream_methods
            .into_iter()
            .chain(subscription_methods)
            .chain(session_methods)
            .chain(projection_methods)
            .map(method)
            .collect(),
        event_store_server_version: VERSION.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_parsed_from_urls() {
        let expected = |host: &str| Some(HostPort { host: host.to_owned(), port: 2113 });
        assert_eq!(parse_host_port("http://10.0.0.1:2113"), expected("10.0.0.1"));
        assert_eq!(parse_host_port("https://[::1]:2113/"), expected("::1"));
        assert_eq!(parse_host_port("unix://here"), None);
    }
}
